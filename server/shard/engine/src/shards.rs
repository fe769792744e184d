//! The shards of all log directories of a core.

use crate::{directory::Directory, execution::Resources, failure, storage::Contents};
use millpond_resources::MemoryPlan;
use millpond_runtime::{GroupId, Runtime, rt::timeout};
use millpond_telemetry::metrics::DocumentSnapshot;
use std::{rc::Rc, time::Duration};

/// Time allowed for the last flush of a store, which only shortens the next start.
const FLUSH_WITHIN: Duration = Duration::from_secs(2);

/// The shards of all log directories of a core.
pub struct Shards {
    rt: Runtime,
    directories: Vec<Rc<Directory>>,
    resources: Resources,
}

impl Shards {
    /// Joins the log directories of a core, whose requests share the memory in `plan`.
    pub fn new(rt: Runtime, directories: Vec<Rc<Directory>>, plan: &MemoryPlan) -> Self {
        Self { rt, directories, resources: Resources::new(plan) }
    }

    /// Returns what the requests of all shards share.
    pub fn resources(&self) -> &Resources {
        &self.resources
    }

    /// Returns the log directory that holds a shard; `None` if the group is not a local shard.
    pub fn directory(&self, group: GroupId) -> Option<&Rc<Directory>> {
        self.directories.iter().find(|directory| directory.holds(group))
    }

    /// Whether the store has a group's whole log, and nothing is staged or prepared. That holds for
    /// any group that is no shard.
    pub fn is_settled(&self, group: GroupId) -> bool {
        self.directory(group).is_none_or(|directory| directory.is_settled(group))
    }

    /// Drops the documents of a group whose log was dropped.
    pub fn remove(&self, group: GroupId) {
        self.directories.iter().for_each(|directory| directory.remove(group));
    }

    /// Returns the shards whose leaders have documents to expire or an index to complete.
    pub fn to_sweep(&self) -> Vec<GroupId> {
        self.directories.iter().flat_map(|directory| directory.to_sweep()).collect()
    }

    /// Returns the log directories.
    pub fn directories(&self) -> &[Rc<Directory>] {
        &self.directories
    }

    /// Offers the caches of the stores the part of the core's memory that is unused at the moment.
    pub fn set_idle_memory(&self, bytes: usize) {
        self.directories.iter().for_each(|it| it.set_idle_memory(bytes / self.directories.len()));
    }

    /// Returns the metrics of the shards and their stores.
    #[must_use]
    pub fn snapshot(&self) -> DocumentSnapshot {
        let mut snapshot = self.resources.snapshot();
        self.directories.iter().for_each(|directory| directory.report(&mut snapshot));
        snapshot
    }

    /// Copies all that the local replica of a shard stores; `None` if it cannot be read, or an index
    /// is not built. The memory is not bounded: this is for tests and simulation.
    pub async fn contents(&self, group: GroupId) -> Option<Contents> {
        let replica = self.directory(group)?.replica(group).ok()?;
        let (storage, mut indexes) = (replica.storage(), Vec::new());
        let set = replica.indexes().current(storage).await.ok()?;
        for (definition, tree) in set.iter() {
            tree.is_built().then_some(())?;
            indexes.push((definition.index.spec().clone(), tree.incarnation));
        }
        storage.contents(indexes).await.ok()
    }

    /// Flushes the stores that hold any of these shards.
    pub async fn flush(&self, groups: &[GroupId]) -> Result<(), millpond_shard::Error> {
        for directory in &self.directories {
            if groups.iter().any(|group| directory.holds(*group)) {
                directory.store().flush().await.map_err(failure::of_store)?;
            }
        }
        Ok(())
    }

    /// Flushes and closes the stores.
    pub async fn close(&self) {
        for store in self.directories.iter().map(|directory| directory.store()) {
            // The next start replays whatever is not flushed.
            let _ = timeout(&self.rt, FLUSH_WITHIN, store.flush()).await;
            store.close().await;
        }
    }
}
