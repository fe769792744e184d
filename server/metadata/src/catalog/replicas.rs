//! The current and target replicas of one partition.

use super::Ids;
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// One replica of a Raft group: an id that is never reused, and its node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(from = "(u64, u64)", into = "(u64, u64)")]
pub struct Replica {
    /// The Raft member id.
    pub id: u64,
    /// The node.
    pub node: u64,
}

impl From<(u64, u64)> for Replica {
    fn from((id, node): (u64, u64)) -> Self {
        Self { id, node }
    }
}

impl From<Replica> for (u64, u64) {
    fn from(replica: Replica) -> Self {
        (replica.id, replica.node)
    }
}

/// The replicas of a partition. Lists that are equal share their memory.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Replicas {
    /// The initial members of the Raft group.
    pub first: Arc<[Replica]>,
    /// The current replicas, as last reported by the leader.
    pub now: Arc<[Replica]>,
    /// The target replicas. The first is the preferred leader.
    pub wanted: Arc<[Replica]>,
}

impl Replicas {
    /// Creates the replica set of a new group with these initial members.
    #[must_use]
    pub fn begin(all: Vec<Replica>) -> Self {
        let all = Arc::from(all);
        Self { first: Arc::clone(&all), now: Arc::clone(&all), wanted: all }
    }

    /// Returns the replicas of the same group at another time.
    #[must_use]
    pub(super) fn at(first: Arc<[Replica]>, now: &[Replica], wanted: &[Replica]) -> Self {
        let shared = |list: &[Replica], with: &Arc<[Replica]>| {
            if *list == **with { Arc::clone(with) } else { list.into() }
        };
        let now = shared(now, &first);
        Self { wanted: shared(wanted, &now), now, first }
    }

    /// Returns whether the current replicas equal the target replicas, ignoring order.
    #[must_use]
    pub fn is_converged(&self) -> bool {
        self.now.len() == self.wanted.len() && self.wanted.iter().all(|r| self.now.contains(r))
    }

    /// Sets new target replicas.
    ///
    /// A previous target may have become a voter without that being reported yet. It is added to
    /// `now`, so that it keeps its log until the next report.
    pub(super) fn set_target(&mut self, wanted: Vec<Replica>) {
        let before = std::mem::replace(&mut self.wanted, wanted.into());
        let is_unlisted = |r: &Replica| !self.now.contains(r) && !self.wanted.contains(r);
        self.now =
            self.now.iter().copied().chain(before.iter().copied().filter(is_unlisted)).collect();
    }

    /// Sets the target to these nodes, reusing target or current replicas and allocating new ones
    /// elsewhere.
    pub(super) fn set_target_nodes(&mut self, nodes: &[u64], ids: &mut Ids) {
        let wanted = nodes.iter().map(|node| {
            let known = self
                .wanted
                .iter()
                .find(|r| r.node == *node)
                .copied()
                .or_else(|| self.current_on(*node));
            known.unwrap_or_else(|| ids.replica_on(*node))
        });
        self.set_target(wanted.collect());
    }

    /// Returns the current replica on `node`. A node gets no second replica of a group until the
    /// first is removed, unless it is broken ([`Catalog::plan_rebuild`]).
    pub(super) fn current_on(&self, node: u64) -> Option<Replica> {
        self.now.iter().find(|r| r.node == node).copied()
    }

    /// Returns the replica whose log `node` must keep: its target replica, or else its current one.
    #[must_use]
    pub fn on(&self, node: u64) -> Option<Replica> {
        self.wanted.iter().chain(self.now.iter()).find(|r| r.node == node).copied()
    }
}

impl Ids {
    /// A new replica on a node.
    pub(super) fn replica_on(&mut self, node: u64) -> Replica {
        let id = self.replica;
        self.replica += 1;
        Replica { id, node }
    }
}
