//! Deletes the expired documents of time series and clustered collections: `expireAfterSeconds`.
//!
//! Each node does this for the collections whose first shard it leads, with ordinary deletes.

use super::{Writes, write::Recipient};
use crate::{collection::options_of, error::Result, op::Caller, router::Router};
use millpond_bson::{Value, ValueRef, doc};
use millpond_metadata::catalog::{Namespace, Topic};
use millpond_runtime::{Rt, SchedulingClass, rt::timeout};
use millpond_shard::{Action, Modify, Write};
use std::{rc::Rc, time::Duration};

const OPTION: &str = "expireAfterSeconds";

impl Router {
    /// Starts the task that deletes expired documents. Call it on one core of the node.
    pub(crate) fn expire_collections(self: &Rc<Self>) {
        let (rt, router) = (self.rt.clone(), Rc::downgrade(self));
        let mut period = self.expiry_period.subscribe();
        self.rt.spawn("expire collections", SchedulingClass::Background, async move {
            loop {
                let pause = Duration::from_secs((*period.borrow_and_update()).into());
                if let Ok(Err(_)) = timeout(&rt, pause, period.changed()).await {
                    return;
                }
                let running = router.upgrade().filter(|router| !router.cluster().is_stopping());
                let Some(router) = running else { return };
                for namespace in router.expiring_collections() {
                    if let Err(error) =
                        Writes::new(&router, &Caller::default()).expire(&namespace).await
                    {
                        tracing::warn!(%namespace, %error, "failed to delete expired documents");
                    }
                }
            }
        });
    }

    fn expiring_collections(&self) -> Vec<Namespace> {
        let expiring = |topic: &Topic| {
            let collection = topic
                .collection
                .as_ref()
                .filter(|_| !topic.is_dropped() && topic.restored_by == 0)?;
            let leader =
                || topic.partitions.first().map(|it| self.cluster().leader_or_preferred(it));
            let is_due = options_of(collection).contains_key(OPTION)
                && leader().is_some_and(|leader| leader.0 == self.node.0);
            is_due.then(|| collection.namespace.clone())
        };
        self.catalog.borrow().topics().filter_map(expiring).collect()
    }
}

impl Writes<'_> {
    async fn expire(self, namespace: &Namespace) -> Result<()> {
        let Some(target) = self.metadata().resolve(namespace).await? else { return Ok(()) };
        let options = options_of(&target.collection);
        let Some(seconds) = options.get(OPTION).and_then(ValueRef::as_i64) else { return Ok(()) };
        let time_field = || options.get("timeseries")?.as_document()?.get("timeField")?.as_str();
        let field = time_field().unwrap_or("_id");
        let Some(now_ms) = self.cluster().expiry_ms() else { return Ok(()) };
        let end = Value::DateTime(now_ms.saturating_sub(seconds.saturating_mul(1000)));
        let delete =
            Modify { multi: true, ..Modify::new(doc! {field: {"$lt": end}}, Action::Delete) };
        let write = Write { statements: vec![delete.into()], ..Write::default() };
        let mut written = self.write_to(Recipient::Exactly(&target), write).await?;
        written.outcomes.pop().and_then(|it| it.error).map_or(Ok(()), |error| Err((*error).into()))
    }
}
