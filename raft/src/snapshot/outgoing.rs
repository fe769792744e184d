//! Tracks the snapshots that this node takes, holds, offers and serves. Time is an argument.

use crate::members::RaftId;
use millpond_log::Snapshot;
use millpond_runtime::{GroupId, Nanos, NodeId};
use std::{
    collections::{BTreeMap, BTreeSet},
    rc::Rc,
};

/// Maximum number of chunks served concurrently.
const SERVED_MAX: usize = 32;

/// A remote replica that receives a snapshot.
pub(crate) type Recipient = (GroupId, RaftId);

/// The outgoing snapshots of a driver.
pub(crate) struct OutgoingSnapshots {
    groups_max: usize,
    /// Groups whose snapshot is being taken.
    taking: BTreeSet<GroupId>,
    held: BTreeMap<GroupId, HeldSnapshot>,
    /// Offers whose outcome Raft is waiting for.
    offers: BTreeMap<Recipient, Offered>,
    /// Replicas for which a chunk is being read.
    serving: BTreeSet<Recipient>,
}

/// A snapshot retained for sending.
struct HeldSnapshot {
    number: u64,
    snapshot: Rc<Snapshot>,
    used: Nanos,
    /// Whether a follower has received the snapshot, so that it can be released unless other
    /// transfers use it.
    done: bool,
}

/// An outstanding snapshot offer.
struct Offered {
    number: u64,
    node: NodeId,
    /// Whether the replica has requested a chunk.
    begun: bool,
    last_activity: Nanos,
}

impl OutgoingSnapshots {
    /// Creates an empty set that refuses to take snapshots of more than `groups_max` groups.
    pub(crate) fn new(groups_max: usize) -> Self {
        Self {
            groups_max,
            taking: BTreeSet::new(),
            held: BTreeMap::new(),
            offers: BTreeMap::new(),
            serving: BTreeSet::new(),
        }
    }

    /// Starts taking a snapshot. Returns false at the limit, or if one is already being taken.
    pub(crate) fn begin_taking(&mut self, group: GroupId) -> bool {
        let others = self.held.keys().chain(&self.taking).filter(|other| **other != group).count();
        others < self.groups_max && self.taking.insert(group)
    }

    /// Ends taking a snapshot, successfully or not.
    pub(crate) fn end_taking(&mut self, group: GroupId) {
        self.taking.remove(&group);
    }

    /// Retains a snapshot for sending, in place of the group's previous one.
    pub(crate) fn hold(&mut self, group: GroupId, number: u64, snapshot: Snapshot, now: Nanos) {
        let held = HeldSnapshot { number, snapshot: Rc::new(snapshot), used: now, done: false };
        self.held.insert(group, held);
    }

    /// Records that snapshot `number` was offered to a replica on `node`.
    pub(crate) fn add_offer(&mut self, to: Recipient, node: NodeId, number: u64, now: Nanos) {
        self.offers.insert(to, Offered { number, node, begun: false, last_activity: now });
    }

    /// Returns whether an offer of snapshot `number` is outstanding.
    pub(crate) fn is_offered(&self, to: Recipient, number: u64) -> bool {
        self.offers.get(&to).is_some_and(|offered| offered.number == number)
    }

    /// Returns the outstanding offers with the time of their last activity.
    pub(crate) fn offers(&self) -> Vec<(Recipient, Nanos)> {
        self.offers.iter().map(|(to, offered)| (*to, offered.last_activity)).collect()
    }

    /// Returns the replicas on `node` that have an offer and have not requested a chunk.
    pub(crate) fn unstarted_offers(&self, node: NodeId) -> Vec<Recipient> {
        self.offers
            .iter()
            .filter(|(_, offered)| offered.node == node && !offered.begun)
            .map(|(to, _)| *to)
            .collect()
    }

    /// Forgets an offer that Raft no longer waits for.
    pub(crate) fn remove_offer(&mut self, to: Recipient) {
        self.offers.remove(&to);
    }

    /// Records that a follower has received the group's snapshot.
    pub(crate) fn mark_delivered(&mut self, group: GroupId) {
        if let Some(held) = self.held.get_mut(&group) {
            held.done = true;
        }
    }

    /// Records a chunk request or keepalive, and returns the snapshot if it is still held.
    pub(crate) fn record_request(
        &mut self,
        (group, from): Recipient,
        number: u64,
        now: Nanos,
    ) -> Option<Rc<Snapshot>> {
        let held = self.held.get_mut(&group).filter(|held| held.number == number)?;
        (held.used, held.done) = (now, false);
        if let Some(offered) =
            self.offers.get_mut(&(group, from)).filter(|offered| offered.number == number)
        {
            (offered.begun, offered.last_activity) = (true, now);
        }
        Some(Rc::clone(&held.snapshot))
    }

    /// Starts serving a chunk and returns how many are being served. Returns `None` at the limit,
    /// or if the replica is already being served.
    pub(crate) fn begin_serving(&mut self, to: Recipient) -> Option<usize> {
        let begun = self.serving.len() < SERVED_MAX && self.serving.insert(to);
        begun.then_some(self.serving.len())
    }

    /// Ends serving a chunk, successfully or not.
    pub(crate) fn end_serving(&mut self, to: Recipient) {
        self.serving.remove(&to);
    }

    /// Releases the delivered or idle snapshots that no transfer uses, and returns their groups.
    pub(crate) fn release_unused(&mut self, now: Nanos, idle_ns: Nanos) -> Vec<GroupId> {
        let mut released = Vec::new();
        self.held.retain(|group, held| {
            let is_used = (!held.done && now.saturating_sub(held.used) <= idle_ns)
                || self.offers.keys().chain(&self.serving).any(|(of, _)| of == group);
            if !is_used {
                released.push(*group);
            }
            is_used
        });
        released
    }
}
