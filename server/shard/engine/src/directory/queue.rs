//! A queue of groups for one task.

use millpond_runtime::{FxHashSet, GroupId};
use std::{cell::RefCell, collections::VecDeque};
use tokio::sync::Notify;

/// A FIFO queue that holds each group at most once.
#[derive(Default)]
pub(super) struct GroupQueue {
    order: RefCell<VecDeque<GroupId>>,
    members: RefCell<FxHashSet<GroupId>>,
    pushed: Notify,
}

impl GroupQueue {
    pub(super) fn push(&self, group: GroupId) {
        if self.members.borrow_mut().insert(group) {
            self.order.borrow_mut().push_back(group);
            self.pushed.notify_one();
        }
    }

    /// Waits for a group and removes it.
    pub(super) async fn pop(&self) -> GroupId {
        loop {
            if let Some(group) = self.order.borrow_mut().pop_front() {
                self.members.borrow_mut().remove(&group);
                return group;
            }
            self.pushed.notified().await;
        }
    }
}
