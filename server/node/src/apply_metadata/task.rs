//! The task on core 0 that reads committed metadata and has every local core apply it.

use crate::{apply_metadata::ApplyError, cluster_version, core::Core, internal_topic};
use millpond_log::LogError;
use millpond_metadata::{
    catalog::{Catalog, LogDirId, META_GROUP},
    keyed::Record,
};
use millpond_partition::Partition;
use millpond_runtime::{Offset, Rt, SchedulingClass};
use millpond_shard::CommitTime;
use std::{collections::BTreeSet, rc::Rc, time::Duration};
use tokio::sync::Notify;

/// Retry delay when the log has no capacity to persist the catalog's commit index.
const PERSIST_RETRY: Duration = Duration::from_millis(20);

impl Core {
    /// Starts applying the metadata log from `end`, up to which the catalog was loaded. Core 0
    /// only.
    pub fn start_meta_apply(self: &Rc<Self>, end: Offset) {
        self.meta_log.set_applied_end(end);

        let core = Rc::clone(self);
        self.rt.spawn("apply metadata", SchedulingClass::Serve, async move {
            while !core.lifecycle.is_stopping() {
                let waiter = Rc::new(Notify::new());
                let Some(meta) = core.partition(META_GROUP) else { return };
                meta.wait_on(&waiter);
                let end = meta.state().map_or(Offset(0), |state| state.high_watermark);
                if core.meta_log.take_replaced() {
                    core.reload_catalog(&meta).await;
                } else if core.meta_log.applied_end() < end {
                    core.apply_meta_until(&meta, end).await;
                } else if !core.lifecycle.is_stopping() {
                    waiter.notified().await;
                }
            }
        });
    }

    async fn apply_meta_until(self: &Rc<Self>, meta: &Partition, end: Offset) {
        let mut records: Vec<Record> = Vec::new();
        let read = internal_topic::replay_range(
            &self.rt,
            &meta.log,
            META_GROUP,
            (self.meta_log.applied_end(), end),
            |key, value| {
                let owned = |bytes: &[u8]| bytes::Bytes::copy_from_slice(bytes);
                records.push(Record { key: owned(key), value: value.map(owned) });
                Ok(())
            },
        );
        let changed_ms = read.await.unwrap_or_else(|failed| {
            self.rt.halt(&format!("the catalog cannot be read: {failed}"))
        });
        let mut topics: Vec<String> = records
            .iter()
            .filter_map(|it| self.catalog.borrow().topic_changed_by(&it.key))
            .collect();
        let mut seen = BTreeSet::new();
        topics.retain(|name| seen.insert(name.clone()));
        // Applying may drop logs. A restart must not load an older catalog and recreate them.
        if !self.persist_meta_commit().await {
            return;
        }
        let version = self.catalog.borrow().version();
        for core in self.core_ids() {
            let (records, topics) = (records.clone(), topics.clone());
            // This core is the first, so the others get the topics as it has changed them.
            let changed =
                self.catalog.borrow().share(&topics).filter(|_| core != self.id()).collect();
            let applied = self.at(core, move |core| async move {
                if core.backup.is_on() {
                    // A restore must not find a change before the topic that it belongs to.
                    core.observe_cluster_time(CommitTime::from_ms(changed_ms));
                }
                if let Err(error) = core.apply_metadata(&records, &topics).await {
                    core.halt_on_apply_error(&error);
                }
                core.catalog.adopt(changed);
            });
            if applied.await.is_err() {
                // The node stops.
                return;
            }
        }
        cluster_version::follow(self, version).await;
        tracing::debug!(
            epoch = self.catalog.borrow().epoch(),
            records = records.len(),
            until = end.0,
            "applied metadata"
        );
        self.meta_log.set_applied_end(end);
    }

    /// Reloads the whole catalog after a snapshot has replaced its log. Snapshots carry no
    /// deletions, so groups that the new catalog lacks are dropped.
    async fn reload_catalog(self: &Rc<Self>, meta: &Partition) {
        let mut catalog = Catalog::new();
        let read = internal_topic::replay(&self.rt, &meta.log, META_GROUP, |key, value| {
            catalog.apply(key, value).map(drop)
        })
        .await;
        let end = match read {
            Ok(end) => end,
            Err(failed) => self.rt.halt(&format!("the catalog cannot be read: {failed}")),
        };
        let version = self.catalog.borrow().version();
        for core in self.core_ids() {
            let catalog = catalog.clone();
            let begun = self.at(core, move |core| async move {
                let done = async {
                    core.install(catalog).await?;
                    core.drop_orphans().await
                };
                if let Err(error) = done.await {
                    core.halt_on_apply_error(&error);
                }
            });
            if begun.await.is_err() {
                // The node stops.
                return;
            }
        }
        cluster_version::follow(self, version).await;
        self.meta_log.set_applied_end(end);
    }

    /// Persists the metadata log's commit index for the next startup. Returns false if the node is
    /// stopping or the catalog's replica has failed.
    async fn persist_meta_commit(&self) -> bool {
        let Some((driver, meta)) =
            self.log_dirs.driver(LogDirId(0)).zip(self.partition(META_GROUP))
        else {
            return true;
        };
        while meta.log.is_replica(META_GROUP) {
            match driver.persist_commit(META_GROUP).await {
                Ok(()) => return true,
                Err(LogError::Stopped { .. }) => return false,
                Err(_) if self.lifecycle.is_stopping() || driver.broken(META_GROUP).is_some() => {
                    return false;
                }
                // The change is already committed: retry until there is capacity or the replica has
                // restarted.
                Err(_) => self.rt.sleep(PERSIST_RETRY).await,
            }
        }
        true
    }

    /// Halts the node: a core that cannot apply metadata must not serve.
    fn halt_on_apply_error(&self, error: &ApplyError) {
        self.rt.halt(&format!("core {} failed to apply metadata: {error}", self.id()));
    }
}
