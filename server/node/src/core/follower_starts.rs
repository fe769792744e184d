//! Log start offsets of the remote replicas of the partitions that a core leads.

use millpond_runtime::{FxHashMap, GroupId, NodeId, Offset, Term};
use std::cell::RefCell;

/// The last log start offset that each follower reported, with the term of the report.
#[derive(Default)]
pub(crate) struct FollowerStarts {
    reported: RefCell<FxHashMap<(GroupId, NodeId), (Term, Offset)>>,
}

impl FollowerStarts {
    pub(crate) fn record(&self, group: GroupId, node: NodeId, term: Term, start: Offset) {
        self.reported.borrow_mut().insert((group, node), (term, start));
    }

    /// Whether the follower on `node` has reported `start` in `term`.
    pub(crate) fn has(&self, group: GroupId, node: NodeId, term: Term, start: Offset) -> bool {
        self.reported.borrow().get(&(group, node)) == Some(&(term, start))
    }
}
