//! The collections that `$out` and `shardCollection` prepare: `__staging.<node>-<random>`.
//!
//! No ACL gives access to that database. The node that creates such a collection also drops it if
//! the command fails, or at its next start.

use super::Namespaces;
use crate::{error::Result, op::Caller, router::Router, target::Target};
use millpond_metadata::catalog::{Collection, CollectionChange, Namespace, STAGING};
use millpond_runtime::{Rt, SchedulingClass};
use std::{rc::Rc, time::Duration};
use tokio::sync::oneshot;

/// Pause after a failure to drop staging collections.
const DROP_RETRY: Duration = Duration::from_secs(10);

/// A staging collection. It is dropped with this value, unless it was renamed.
pub(crate) struct Staging {
    pub(crate) target: Target,
    _in_use: oneshot::Sender<()>,
}

impl Namespaces<'_> {
    /// Creates a collection that is like `model`, except for its name.
    pub(crate) async fn create_staging(self, model: Collection) -> Result<Staging> {
        let name = format!("{}-{:032x}", self.this_node(), u128::from_be_bytes(self.new_uuid()));
        let namespace = Namespace::new(STAGING, &name)?;
        let target = self.create_exactly(Collection { namespace, ..model }).await?;
        let (router, left, (in_use, unused)) =
            (Rc::clone(self.router), target.clone(), oneshot::channel());
        self.router.rt.spawn("drop staging", SchedulingClass::Serve, async move {
            // The sender is only ever dropped.
            let _ = unused.await;
            router.drop_staging(vec![left]).await;
        });
        Ok(Staging { target, _in_use: in_use })
    }
}

impl Router {
    /// Starts to drop the staging collections of this node and of removed nodes. Call it before the
    /// node serves clients.
    pub(crate) fn drop_abandoned_staging(self: &Rc<Self>) {
        let catalog = self.catalog.borrow();
        let is_abandoned = |name: &Namespace| {
            let node = name.collection().split_once('-').and_then(|(node, _)| node.parse().ok());
            node.is_some_and(|node| node == self.node.0 || catalog.node(node).is_none())
        };
        let abandoned: Vec<Target> = catalog
            .collections_of(STAGING, None)
            .filter(|(_, collection)| is_abandoned(&collection.namespace))
            .filter_map(|(topic, _)| Target::of(topic))
            .collect();
        if !abandoned.is_empty() {
            self.rt.spawn(
                "drop staging",
                SchedulingClass::Serve,
                Rc::clone(self).drop_staging(abandoned),
            );
        }
    }

    async fn drop_staging(self: Rc<Self>, mut targets: Vec<Target>) {
        targets.retain(|target| self.catalog.borrow().topic_by_id(target.topic_id).is_some());
        while !self.cluster().is_stopping()
            && let Some(target) = targets.last()
        {
            let purge = CollectionChange::Purge(vec![target.topic_id]);
            match Namespaces::new(&self, &Caller::default()).metadata().change(purge).await {
                Ok(()) => drop(targets.pop()),
                Err(error) => {
                    tracing::warn!(%error, "failed to drop the staging collection of $out");
                    self.rt.sleep(DROP_RETRY).await;
                }
            }
        }
    }
}
