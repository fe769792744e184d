//! The callbacks through which a driver reports events to its owner.

use millpond_runtime::{GroupId, Index, NodeId, Term};
use raft::eraftpb::Entry;
use std::cell::RefCell;

/// Callback for each locally committed entry, in order. It must not call the driver.
type OnCommitted = Box<dyn Fn(GroupId, &Entry)>;

/// Callback for leader changes, with the leader's node and term if known. It must not call the
/// driver.
type OnLeader = Box<dyn Fn(GroupId, Option<(NodeId, Term)>)>;

/// Callback for each locally installed snapshot. It must not call the driver.
type OnInstalled = Box<dyn Fn(GroupId, Index)>;

/// The registered callbacks, at most one per event.
#[derive(Default)]
pub(crate) struct Callbacks {
    committed: RefCell<Option<OnCommitted>>,
    leader: RefCell<Option<OnLeader>>,
    installed: RefCell<Option<OnInstalled>>,
}

impl Callbacks {
    pub(crate) fn set_committed(&self, callback: OnCommitted) {
        *self.committed.borrow_mut() = Some(callback);
    }

    pub(crate) fn set_leader(&self, callback: OnLeader) {
        *self.leader.borrow_mut() = Some(callback);
    }

    pub(crate) fn set_installed(&self, callback: OnInstalled) {
        *self.installed.borrow_mut() = Some(callback);
    }

    /// Reports a committed entry.
    #[inline]
    pub(crate) fn notify_committed(&self, group: GroupId, entry: &Entry) {
        if let Some(callback) = &*self.committed.borrow() {
            callback(group, entry);
        }
    }

    /// Reports a group's current leader.
    pub(crate) fn notify_leader(&self, group: GroupId, leader: Option<(NodeId, Term)>) {
        if let Some(callback) = &*self.leader.borrow() {
            callback(group, leader);
        }
    }

    /// Reports an installed snapshot.
    pub(crate) fn notify_installed(&self, group: GroupId, index: Index) {
        if let Some(callback) = &*self.installed.borrow() {
            callback(group, index);
        }
    }
}
