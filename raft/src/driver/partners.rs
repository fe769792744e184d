//! Decides which nodes get heartbeats, so that their number does not grow with the cluster.
//!
//! The nodes of a small cluster form a *mesh*: each sends to all. In a large one, a log directory
//! sends only to its *partners*, which need to know whether it is alive: a leader to all members, a
//! voter to the other voters, and a learner to its leader. A message also starts the heartbeats, so
//! a new partner does not wait for the next search.

use super::Driver;
use crate::{queue::LINGER_HEARTBEATS, replica::Replica};
use millpond_runtime::{FxHashSet, NodeId};

/// Heartbeats between two searches for partners.
const SEARCH_EVERY: usize = LINGER_HEARTBEATS as usize / 2;

impl Driver {
    /// Sets the number of nodes in the cluster.
    pub fn set_cluster_size(&self, nodes: usize) {
        let was_mesh = self.is_mesh();
        self.0.queues.set_mesh(nodes <= self.0.config.mesh_nodes_max);
        if was_mesh {
            self.link_partners();
        }
    }

    /// Returns whether [`Driver::is_peer_alive`] holds for each node that is up, and not only for
    /// partners.
    #[must_use]
    pub fn is_mesh(&self) -> bool {
        self.0.queues.is_mesh()
    }

    /// Returns the nodes from which heartbeats are expected; `None` for all. Takes linear time.
    #[must_use]
    pub fn partners(&self) -> Option<FxHashSet<NodeId>> {
        (!self.is_mesh())
            .then(|| self.0.replicas.borrow().values().flat_map(|it| partners_of(it)).collect())
    }

    /// Sends the heartbeats with this number.
    pub(super) fn send_heartbeats(&self, number: usize) {
        if number.is_multiple_of(SEARCH_EVERY) {
            self.link_partners();
        }
        self.0.queues.request_heartbeats();
    }

    fn link_partners(&self) {
        let partners = self.partners().into_iter().flatten();
        partners.filter_map(|node| self.0.queues.get(node)).for_each(|queue| queue.keep_linked());
    }
}

fn partners_of(replica: &Replica) -> impl Iterator<Item = NodeId> {
    let members = replica.members();
    let votes = |id| members.conf.voters.contains(id) || members.conf.voters_outgoing.contains(id);
    let (leads, is_voter) = (replica.is_leader(), votes(&members.me));
    let others = members.nodes.iter().filter(move |(id, _)| **id != members.me);
    let others = others.filter(move |(id, _)| leads || is_voter && votes(id));
    let leader = replica.leader().filter(|_| !leads).and_then(|id| replica.node_of(id));
    others.map(|(_, node)| *node).chain(leader)
}
