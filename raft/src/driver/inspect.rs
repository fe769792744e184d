//! Reports the status of replicas and peers. Nothing here changes state.

use super::Driver;
use crate::{
    members::{Membership, RaftId},
    status::{Counters, PeerStatus, ReplicaCounts, Status},
};
use millpond_runtime::{GroupId, Index, NodeId};
use std::collections::BTreeMap;

impl Driver {
    /// Returns the groups with a running local replica.
    #[must_use]
    pub fn all(&self) -> Vec<GroupId> {
        self.groups(|_| true)
    }

    /// Returns a replica's status, or `None` if it is absent or broken.
    #[must_use]
    pub fn status(&self, group: GroupId) -> Option<Status> {
        let replicas = self.0.replicas.borrow();
        let replica = replicas.get(&group)?;
        Some(Status {
            me: replica.members().me,
            leads: replica.is_leader(),
            serves: replica.is_leader()
                && self.0.log.term_of(group, replica.applied()) == Some(replica.term()),
            leader: replica.leader(),
            leader_node: replica.leader().and_then(|leader| replica.node_of(leader)),
            term: replica.term(),
            applied: replica.applied(),
            quiescent: replica.is_quiescent(),
        })
    }

    /// Returns the counters since the driver started.
    #[must_use]
    pub fn counters(&self) -> Counters {
        self.0.counters.get()
    }

    /// Returns the membership the local replica has applied, or `None` if the replica is absent or
    /// broken.
    #[must_use]
    pub fn members(&self, group: GroupId) -> Option<Membership> {
        self.0.replicas.borrow().get(&group).map(|replica| replica.members().clone())
    }

    /// Returns each replica's match index, or `None` if the local replica is not the leader.
    #[must_use]
    pub fn matched(&self, group: GroupId) -> Option<BTreeMap<RaftId, Index>> {
        let replicas = self.0.replicas.borrow();
        let replica = replicas.get(&group).filter(|replica| replica.is_leader())?;
        Some(
            replica
                .raft()
                .prs()
                .iter()
                .map(|(id, progress)| (*id, Index(progress.matched)))
                .collect(),
        )
    }

    /// Returns the match index of replica `id`, or `None` if it is unknown or the local replica is
    /// not the leader.
    #[must_use]
    pub fn matched_by(&self, group: GroupId, id: RaftId) -> Option<Index> {
        let replicas = self.0.replicas.borrow();
        let replica = replicas.get(&group).filter(|replica| replica.is_leader())?;
        replica.raft().prs().get(id).map(|progress| Index(progress.matched))
    }

    /// Counts the local replicas by state, in linear time.
    #[must_use]
    pub fn replica_counts(&self) -> ReplicaCounts {
        let mut counts = ReplicaCounts {
            broken: self.0.health.borrow().broken_groups().len() as u64,
            ..ReplicaCounts::default()
        };
        for replica in self.0.replicas.borrow().values() {
            counts.replicas += 1;
            counts.quiescent += u64::from(replica.is_quiescent());
            counts.leaderless += u64::from(replica.leader().is_none());
        }
        counts
    }

    /// Returns the reason a replica is broken, if it is.
    #[must_use]
    pub fn broken(&self, group: GroupId) -> Option<String> {
        self.0.health.borrow().why_broken(group).map(str::to_owned)
    }

    /// Returns the groups whose local replica is broken.
    #[must_use]
    pub fn all_broken(&self) -> Vec<GroupId> {
        self.0.health.borrow().broken_groups().collect()
    }

    /// Returns whether a frame arrived from the node recently.
    #[must_use]
    pub fn is_peer_alive(&self, node: NodeId) -> bool {
        self.0.peers.borrow().is_alive(node)
    }

    /// Returns the status of a peer node.
    #[must_use]
    pub fn peer(&self, node: NodeId) -> PeerStatus {
        let queue = self.0.queues.get(node);
        let (messages, bytes) = queue.as_ref().map_or((0, 0), |queue| queue.waiting());
        PeerStatus {
            alive: self.is_peer_alive(node),
            connected: queue.is_some_and(|queue| queue.is_connected()),
            waiting_messages: messages as u64,
            waiting_bytes: bytes as u64,
        }
    }
}
