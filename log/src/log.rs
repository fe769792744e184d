//! The [`Log`] handle and its state accessors. Each operation has a module of its own.

use crate::{
    config::GroupConfig,
    log_dir::LogDir,
    producers::{Forgotten, ProducerView},
    stats::LogStats,
    types::Advance,
};
use millpond_runtime::{GroupId, Index, Offset, budget::Budget};
use std::rc::Rc;

/// Current offsets and size of a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GroupState {
    /// First offset that is retained.
    pub start_offset: Offset,
    /// Offset that the next appended record gets.
    pub end_offset: Offset,
    /// Offset after the last synced and committed record. In an unreplicated group, synced implies
    /// committed.
    pub high_watermark: Offset,
    /// Last stable offset, which bounds `read_committed` consumers. At most the high watermark.
    pub stable_offset: Offset,
    /// Index of the last appended entry; 0 if there is none.
    pub last_index: Index,
    /// Bytes of the group's segments plus its unflushed entries.
    pub bytes: u64,
    /// Largest timestamp of the appended records, in milliseconds since 1970; `None` without
    /// records.
    pub max_timestamp: Option<i64>,
}

/// One log directory (`core-NN`) with all its groups. Cheap to clone; confined to one core.
pub struct Log {
    pub(crate) log_dir: Rc<LogDir>,
}

impl Clone for Log {
    fn clone(&self) -> Self {
        Self { log_dir: self.log_dir.clone() }
    }
}

impl Log {
    /// Returns the ids of all groups, in order.
    #[must_use]
    pub fn groups(&self) -> Vec<GroupId> {
        self.log_dir.groups.borrow().ids()
    }

    /// Returns a group's offsets and size.
    #[must_use]
    pub fn state(&self, group: GroupId) -> Option<GroupState> {
        let groups = self.log_dir.groups.borrow();
        let g = groups.get(group)?;
        Some(GroupState {
            start_offset: g.start_offset,
            end_offset: g.end_offset,
            high_watermark: g.high_watermark(),
            stable_offset: g.stable_offset(),
            last_index: g.last_index,
            bytes: self.log_dir.store.bytes(group) + g.unflushed_bytes() as u64,
            max_timestamp: g.max_timestamp,
        })
    }

    /// The first offset that a group retains.
    #[must_use]
    pub fn start_offset(&self, group: GroupId) -> Option<Offset> {
        self.log_dir.groups.borrow().get(group).map(|g| g.start_offset)
    }

    /// Returns the state of one producer in a group.
    #[must_use]
    pub fn producer(&self, group: GroupId, id: i64) -> Option<ProducerView> {
        self.log_dir.groups.borrow().get(group)?.producers.view(id)
    }

    /// Returns the state of all producers in a group.
    #[must_use]
    pub fn producers(&self, group: GroupId) -> Vec<(i64, ProducerView)> {
        self.log_dir.groups.borrow().get(group).map_or_else(Vec::new, |g| g.producers.views())
    }

    /// Returns the bounds of the batches whose publishers a group no longer remembers.
    #[must_use]
    pub fn forgotten(&self, group: GroupId) -> Forgotten {
        self.log_dir.groups.borrow().get(group).map(|g| g.producers.forgotten()).unwrap_or_default()
    }

    /// Whether a producer of a group has an open transaction.
    #[must_use]
    pub fn has_open_transaction(&self, group: GroupId) -> bool {
        self.log_dir.groups.borrow().get(group).is_some_and(|g| g.producers.first_open().is_some())
    }

    /// A group's settings.
    #[must_use]
    pub fn config(&self, group: GroupId) -> Option<GroupConfig> {
        self.log_dir.groups.borrow().get(group).map(|g| g.config.clone())
    }

    /// Whether the group exists and is the log of a collection.
    #[must_use]
    pub fn is_collection(&self, group: GroupId) -> bool {
        self.log_dir.groups.borrow().get(group).is_some_and(|g| g.config.is_collection())
    }

    /// Registers a callback that runs when a high watermark advances, before sync waiters wake. It
    /// must not call into the log except to read state.
    pub fn on_advance(&self, callback: impl Fn(&[Advance]) + 'static) {
        self.log_dir.on_advance(Rc::new(callback));
    }

    /// Returns the rate limit that other background work on this directory's disk should share.
    #[must_use]
    pub fn budget(&self) -> Rc<Budget> {
        self.log_dir.budget().clone()
    }

    /// Counters.
    #[must_use]
    pub fn stats(&self) -> LogStats {
        let groups = self.log_dir.groups.borrow();
        let state = self.log_dir.journal.state.borrow();
        let usage = groups.usage();
        LogStats {
            tail_unflushed_bytes: usage.unflushed_memory() as u64,
            tail_cached_bytes: usage.cached as u64,
            backlog_bytes: (usage.unflushed_memory() + usage.spilled) as u64,
            spilled_bytes: usage.spilled as u64,
            background_rate: self.log_dir.budget().rate(),
            journal_disk_bytes: state.retained.bytes()
                + state.files() as u64 * self.log_dir.config().journal_file_bytes,
            files_retained: state.retained.len() as u64,
            unsynced_bytes: state.unsynced_bytes as u64,
            files_live: state.live.len() as u64,
            files_in_trash: self.log_dir.store.cache().trash().len() as u64,
            files_prepared: (state.prepared.len() + state.spares.len()) as u64,
            groups: groups.len() as u64,
            damage_found: self.log_dir.store.damage.found(),
            ..state.stats.clone()
        }
    }

    /// Asserts all in-memory invariants. Expensive; for tests and simulation.
    pub fn check(&self) {
        self.log_dir.groups.borrow().check();
        self.log_dir.journal.check();
    }

    /// Writes and syncs what was appended, and stops the tasks. Appends fail from here on.
    pub async fn close(&self) {
        self.log_dir.close().await;
    }
}
