//! Tracks the local replicas that are broken or suspected of corruption; see `driver/damage.rs`.

use crate::members::RaftId;
use millpond_runtime::GroupId;
use std::collections::{BTreeMap, BTreeSet};

/// Maximum number of addressed replica ids remembered per group.
const ADDRESSED_MAX: usize = 16;

/// The broken and suspect replicas of a driver.
#[derive(Default)]
pub(crate) struct Health {
    /// Replicas that must no longer participate, with the reason.
    broken: BTreeMap<GroupId, String>,
    /// Replica ids that peers have addressed in groups whose local replica is broken.
    addressed: BTreeMap<GroupId, BTreeSet<RaftId>>,
    /// Groups being checked for corruption.
    verifying: BTreeSet<GroupId>,
}

impl Health {
    /// Marks a replica as broken, replacing any earlier reason.
    pub(crate) fn mark_broken(&mut self, group: GroupId, why: String) {
        self.broken.insert(group, why);
    }

    /// Returns the reason a replica is broken, if it is.
    #[inline]
    pub(crate) fn why_broken(&self, group: GroupId) -> Option<&str> {
        self.broken.get(&group).map(String::as_str)
    }

    /// Returns the groups whose replica is broken, in order.
    pub(crate) fn broken_groups(&self) -> impl ExactSizeIterator<Item = GroupId> {
        self.broken.keys().copied()
    }

    /// Forgets a replica that was closed.
    pub(crate) fn forget(&mut self, group: GroupId) {
        self.broken.remove(&group);
        self.addressed.remove(&group);
    }

    /// Records the recipient of a message if the group's replica is broken.
    #[inline]
    pub(crate) fn note_addressed(&mut self, group: GroupId, to: RaftId) {
        if self.broken.contains_key(&group) {
            let addressed = self.addressed.entry(group).or_default();
            if addressed.len() < ADDRESSED_MAX {
                addressed.insert(to);
            }
        }
    }

    /// Returns whether a peer has addressed `id` while the group's replica was broken.
    pub(crate) fn is_addressed(&self, group: GroupId, id: RaftId) -> bool {
        self.addressed.get(&group).is_some_and(|addressed| addressed.contains(&id))
    }

    /// Starts a corruption check. Returns false if one is running or the replica is broken.
    pub(crate) fn begin_verifying(&mut self, group: GroupId) -> bool {
        !self.broken.contains_key(&group) && self.verifying.insert(group)
    }

    /// Ends a corruption check.
    pub(crate) fn end_verifying(&mut self, group: GroupId) {
        self.verifying.remove(&group);
    }
}
