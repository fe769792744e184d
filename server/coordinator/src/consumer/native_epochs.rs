//! The epochs of a native member, which fence its delayed heartbeats and commits.
//!
//! Unlike a KIP-848 member epoch, a native epoch identifies one assignment: every response that
//! changes the assignment carries a new one, and no epoch is issued twice.

use super::requests::Slot;
use millpond_wire::messages::TopicPartitions;
use std::{cell::Cell, collections::BTreeMap};

/// The epochs issued to one native member.
#[derive(Clone, Debug, Default)]
pub(crate) struct NativeEpochs {
    /// The first epoch. Older ones belong to an earlier membership.
    pub(super) joined: i64,
    /// The newest epoch that the member has sent; at least `joined`.
    pub(super) acknowledged: i64,
    /// The newest epoch issued.
    pub(super) current: i64,
    /// The assignment that `current` identifies.
    pub(super) assignment: Vec<TopicPartitions>,
    /// An entry for each partition that is assigned or being revoked.
    pub(super) ownerships: BTreeMap<Slot, Ownership>,
}

/// A member's uninterrupted ownership of one partition.
#[derive(Clone, Debug)]
pub(super) struct Ownership {
    /// The epoch that assigned the partition. Commits with older ones are fenced (KIP-1251).
    pub(super) since_epoch: i64,
    /// The highest sequence number of a commit.
    pub(super) commit_sequence: Cell<u64>,
}

impl NativeEpochs {
    /// Starts `epoch` with a new assignment, of which `gained` are the added partitions.
    pub(super) fn issue<'a>(
        &mut self,
        epoch: i64,
        assignment: Vec<TopicPartitions>,
        gained: impl Iterator<Item = &'a Slot>,
    ) {
        if self.current == 0 {
            (self.joined, self.acknowledged) = (epoch, epoch);
        }
        (self.current, self.assignment) = (epoch, assignment);
        let ownership = Ownership { since_epoch: epoch, commit_sequence: Cell::new(0) };
        self.ownerships.extend(gained.map(|slot| (*slot, ownership.clone())));
    }
}
