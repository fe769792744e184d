//! Work lists of the driver's background tasks. Each wakes its task when it stops being empty.

use millpond_log::Lsn;
use millpond_runtime::{GroupId, Index};
use std::{
    cell::RefCell,
    collections::{BTreeMap, BTreeSet},
};
use tokio::sync::Notify;

/// The groups that wait for a journal sync, ordered by journal position.
#[derive(Default)]
pub(crate) struct SyncQueue {
    due: RefCell<BTreeSet<(Lsn, GroupId)>>,
    added: Notify,
}

impl SyncQueue {
    /// Records that a group waits until the journal has synced up to `lsn`.
    #[inline]
    pub(crate) fn push(&self, lsn: Lsn, group: GroupId) {
        let mut due = self.due.borrow_mut();
        if due.is_empty() {
            self.added.notify_one();
        }
        due.insert((lsn, group));
    }

    /// Returns the lowest position that a group waits for.
    pub(crate) fn first(&self) -> Option<Lsn> {
        self.due.borrow().first().map(|(lsn, _)| *lsn)
    }

    /// Removes the next group whose position is at or before `synced`.
    #[inline]
    pub(crate) fn pop_until(&self, synced: Lsn) -> Option<GroupId> {
        let mut due = self.due.borrow_mut();
        due.first().filter(|(lsn, _)| *lsn <= synced)?;
        due.pop_first().map(|(_, group)| group)
    }

    /// Waits for a push to the empty list, or for [`Self::wake`].
    pub(crate) async fn wait(&self) {
        self.added.notified().await;
    }

    /// Wakes the waiting task, so that it can stop.
    pub(crate) fn wake(&self) {
        self.added.notify_waiters();
    }
}

/// A commit index that followers may not know yet.
#[derive(Clone, Copy)]
pub(crate) struct UnannouncedCommit {
    /// Entries up to this one are committed.
    pub(crate) upto: Index,
    /// Whether the announcement was already deferred once.
    pub(crate) deferred: bool,
}

/// Locally led groups whose followers may not know the commit index; see `driver/commits.rs`.
#[derive(Default)]
pub(crate) struct UnannouncedCommits {
    by_group: RefCell<BTreeMap<GroupId, UnannouncedCommit>>,
    added: Notify,
}

impl UnannouncedCommits {
    pub(crate) fn is_empty(&self) -> bool {
        self.by_group.borrow().is_empty()
    }

    /// Schedules an announcement, unless the group already has one.
    #[inline]
    pub(crate) fn push(&self, group: GroupId, upto: Index) {
        let mut by_group = self.by_group.borrow_mut();
        if by_group.is_empty() {
            self.added.notify_one();
        }
        by_group.entry(group).or_insert(UnannouncedCommit { upto, deferred: false });
    }

    /// Takes all scheduled announcements.
    pub(crate) fn take(&self) -> BTreeMap<GroupId, UnannouncedCommit> {
        self.by_group.take()
    }

    /// Puts a taken announcement back for the next round.
    pub(crate) fn defer(&self, group: GroupId, commit: UnannouncedCommit) {
        self.by_group.borrow_mut().entry(group).or_insert(commit).deferred = true;
    }

    /// Waits for a push to the empty list, or for [`Self::wake`].
    pub(crate) async fn wait(&self) {
        self.added.notified().await;
    }

    /// Wakes the waiting task, so that it can stop.
    pub(crate) fn wake(&self) {
        self.added.notify_waiters();
    }
}
