//! The one way in which a collection loses its name: by a drop, a rename, `$out`,
//! `convertToCapped` or `shardCollection`. Decision 0041 gives the reasons.
//!
//! ```text
//!   close the shards -> change the catalog -> (a dropped one) wait for the grace period -> purge
//!          '-> the command fails -> reopen
//! ```
//!
//! Closing lets running writes and transactions end, and yields the last commit time under the name.
//! Later writes, snapshots and change streams wait for the catalog, and then look the name up again.
//! If the command's node dies, the first of them that has waited long enough reopens the collection.

use super::Namespaces;
use crate::{
    concurrent::try_join_all,
    error::{DocumentError, Result},
    op::Caller,
    router::Router,
    target::Target,
};
use millpond_metadata::catalog::{Closed, Closure, CollectionChange, Topic, is_hidden};
use millpond_runtime::{Rt, SchedulingClass, rt::timeout};
use millpond_shard::{CommitTime, call::Close};
use std::{rc::Rc, time::Duration};

/// How long a drop waits for the shards of a collection.
const DROP_WAIT: Duration = Duration::from_secs(5);

/// What a command needs of the shards of a collection.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Demand {
    /// Its documents live on, so all must close.
    All,
    /// All must close, and have no documents.
    Empty,
    /// It is dropped, so a shard that does not respond is left out.
    Reachable,
}

/// The collections that a command has closed. Those that still have their names when this is
/// dropped are reopened.
pub(crate) struct Closing {
    router: Rc<Router>,
    /// The collections in the order in which they were added.
    pub(crate) all: Vec<Closed>,
    /// A commit time that none of their changes exceeds, and that the clock has passed.
    pub(crate) time: CommitTime,
}

impl Drop for Closing {
    fn drop(&mut self) {
        let catalog = self.router.catalog.borrow();
        let remains = |it: &&Closed| {
            it.closure != Closure::Needless
                && catalog.topic_by_id(it.topic_id).is_some_and(|t| t.generation() == it.generation)
        };
        for &Closed { topic_id, generation, .. } in self.all.iter().filter(remains) {
            let router = Rc::clone(&self.router);
            self.router.rt.spawn("reopen a collection", SchedulingClass::Serve, async move {
                let reopen = CollectionChange::Reopen { topic_id, generation };
                // After a failure, the next request that meets the fence does this.
                let _ =
                    Namespaces::new(&router, &Caller::default()).metadata().change(reopen).await;
            });
        }
    }
}

impl Namespaces<'_> {
    /// Closes collections for the change that `plan` makes of them. Closes none if the catalog
    /// would refuse that change.
    pub(crate) async fn close(
        self,
        targets: &[(&Target, Demand)],
        plan: impl Fn(&[Closed], CommitTime) -> CollectionChange,
    ) -> Result<Closing> {
        self.metadata().catch_up().await?;
        let all = Vec::from_iter(targets.iter().map(|(target, _)| self.about_to_close(target)));
        {
            let catalog = self.router.catalog.borrow();
            let planned = catalog.plan_collection(&plan(&all, CommitTime::default()), 0, 1)?;
            catalog.check_replicated(&planned)?;
        }
        let mut closing =
            Closing { router: Rc::clone(self.router), all, time: CommitTime::default() };
        let each = targets.iter().zip(&mut closing.all);
        let closes = each.map(|((target, demand), closed)| self.close_one(target, *demand, closed));
        let times = try_join_all(&self.router.rt, closes).await?;
        closing.time = times.into_iter().fold(self.cluster().cluster_time(), CommitTime::max);
        self.pass(closing.time).await;
        Ok(closing)
    }

    fn about_to_close(self, target: &Target) -> Closed {
        let (topic_id, catalog) = (target.topic_id, self.router.catalog.borrow());
        let generation = catalog.topic_by_id(topic_id).map_or(topic_id, Topic::generation);
        let is_needless = target.is_view() || is_hidden(target.collection.namespace.database());
        let closure = if is_needless { Closure::Needless } else { Closure::Complete };
        Closed { topic_id, generation, closure }
    }

    /// Returns a time that no change of the collection exceeds.
    async fn close_one(
        self,
        target: &Target,
        demand: Demand,
        closed: &mut Closed,
    ) -> Result<CommitTime> {
        let shards = Vec::from_iter(target.shards());
        if closed.closure == Closure::Needless {
            let has_documents = demand != Demand::Reachable && !target.is_view();
            return self.shards().common_time(shards.into_iter().filter(|_| has_documents)).await;
        }
        let only_if_empty = demand == Demand::Empty;
        let close = Close { generation: closed.generation, only_if_empty };
        let responses = match demand {
            Demand::All | Demand::Empty => self.shards().at_shards(shards, &close).await?,
            Demand::Reachable => {
                let responded =
                    timeout(&self.router.rt, DROP_WAIT, self.shards().at_shards(shards, &close));
                responded.await.unwrap_or_else(|_| {
                    let namespace = &target.collection.namespace;
                    tracing::warn!(%namespace, "dropping a collection that could not be closed");
                    closed.closure = Closure::Partial;
                    Ok(None)
                })?
            }
        };
        let replies = responses.unwrap_or_default();
        if only_if_empty && replies.iter().any(|(totals, _)| totals.documents > 0) {
            return Err(DocumentError::not_empty());
        }
        let latest = replies.into_iter().map(|(_, time)| time).max().unwrap_or_default();
        // The times that a wrong clock gave a dropped collection must not pass to its name.
        if demand == Demand::Reachable && latest > self.latest_plausible_time() {
            closed.closure = Closure::Partial;
            return Ok(CommitTime::default());
        }
        Ok(latest)
    }
}
