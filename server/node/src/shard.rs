//! The shards of one core: partitions whose logs also drive a store.
//!
//! Every replica applies the committed records of its log to the store of its log directory. The
//! leader also executes requests. The log is the only write-ahead log: a store that is behind,
//! damaged or missing is brought up to date from it.
//!
//! ```text
//!   write: lock key -> newest version -> evaluate -> stage -> unlock ......... wait -> respond
//!                                                      |                        ^
//!                                                      '-> append -> commit -> apply
//! ```
//!
//! Each layer uses only those listed after it:
//! 1. Requests: [`mod@write`] with [`candidates`], [`index_candidates`], [`index_check`] and
//!    [`rules`]; [`read`] and [`reduce`]; [`changes`]; [`index_commands`]; [`close`]; [`commit`]
//!    and [`local_commit`]; [`merge`] for the changes of other regions. They share [`versions`],
//!    [`capped`], the [`planner`], the [`reader`] with [`time_travel`], [`isolation`]
//!    and an [`execution`].
//! 2. The shards of a log directory: [`directory`], its background tasks, and its [`recent`]
//!    records.
//! 3. One shard: [`replica`]; its [`leader`] state, with [`locks`], the [`workspace`] of each
//!    transaction and the task in [`append`]; its [`indexes`], and its [`past`].
//! 4. The shard's part of the store: [`storage`], [`cursor`], and each [`index_tree`], with the
//!    [`plan_cache`]. [`failure`] converts errors.

mod append;
mod candidates;
mod capped;
pub(crate) mod changes;
pub(crate) mod close;
pub(crate) mod commit;
mod cursor;
pub(crate) mod directory;
pub(crate) mod execution;
pub(crate) mod failure;
mod index_candidates;
mod index_check;
pub(crate) mod index_commands;
mod index_tree;
mod indexes;
pub(crate) mod isolation;
mod leader;
pub(crate) mod local_commit;
mod locks;
pub(crate) mod merge;
mod nearest;
mod past;
mod plan_cache;
mod planner;
pub(crate) mod read;
mod reader;
mod recent;
pub(crate) mod reduce;
mod replica;
mod rules;
mod storage;
mod time_travel;
mod versions;
mod workspace;
pub(crate) mod write;

pub use storage::Contents;
pub(crate) use storage::session_expiry;

use crate::config::MemoryPlan;
use directory::Directory;
use execution::Resources;
use millpond_runtime::{GroupId, Rt, Runtime, rt::timeout};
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
    pub(crate) fn new(rt: Runtime, directories: Vec<Rc<Directory>>, plan: &MemoryPlan) -> Self {
        Self { rt, directories, resources: Resources::new(plan) }
    }

    pub(crate) fn resources(&self) -> &Resources {
        &self.resources
    }

    /// Returns the log directory that holds a shard; `None` if the group is not a local shard.
    pub(crate) fn directory(&self, group: GroupId) -> Option<&Rc<Directory>> {
        self.directories.iter().find(|directory| directory.holds(group))
    }

    /// Drops the documents of a group whose log was dropped.
    pub(crate) fn remove(&self, group: GroupId) {
        self.directories.iter().for_each(|directory| directory.remove(group));
    }

    /// Returns the shards whose leaders have documents to expire or an index to complete.
    pub(crate) fn to_sweep(&self) -> Vec<GroupId> {
        self.directories.iter().flat_map(|directory| directory.to_sweep()).collect()
    }

    /// Returns the log directories.
    pub(crate) fn directories(&self) -> &[Rc<Directory>] {
        &self.directories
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
    pub(crate) async fn flush(&self, groups: &[GroupId]) -> Result<(), millpond_shard::Error> {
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
