//! The groups whose Raft membership may differ from the catalog.

use crate::core::reconcile_queue::promotion::PromotionTracker;
use millpond_runtime::{GroupId, Index};
use std::{cell::RefCell, collections::BTreeSet};

mod promotion;

/// Groups to reconcile at the next tick, and the progress of their learners.
#[derive(Default)]
pub(crate) struct ReconcileQueue {
    groups: RefCell<BTreeSet<GroupId>>,
    promotion: RefCell<PromotionTracker>,
}

impl ReconcileQueue {
    /// Queues a group for the next tick.
    pub(crate) fn push(&self, group: GroupId) {
        self.groups.borrow_mut().insert(group);
    }

    /// Removes and returns all queued groups.
    pub(crate) fn take(&self) -> BTreeSet<GroupId> {
        self.groups.take()
    }

    /// Records a group's applied index and returns the index that a learner must reach to vote.
    pub(crate) fn promotion_target(&self, group: GroupId, applied: Index) -> Index {
        self.promotion.borrow_mut().next_target(group, applied)
    }

    /// Discards the progress of groups that were not queued again during this tick.
    pub(crate) fn end_tick(&self) {
        self.promotion.borrow_mut().retain(|group| self.groups.borrow().contains(&group));
    }
}
