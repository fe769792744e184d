//! Node liveness. A quiescent group assumes its leader is alive while the leader's node is alive
//! with the same incarnation.

use millpond_runtime::NodeId;
use std::collections::BTreeMap;

/// Incarnation bit that advertises that a node honours leases.
const LEASE_BIT: u64 = 1;

/// Makes an incarnation from a random number; see [`crate::wire::Frame::incarnation`].
pub(crate) fn new_incarnation(random: u64, leases_enabled: bool) -> u64 {
    random & !LEASE_BIT | u64::from(leases_enabled)
}

/// Returns whether the node with this incarnation honours leases.
pub(crate) fn advertises_leases(incarnation: u64) -> bool {
    incarnation & LEASE_BIT == LEASE_BIT
}

/// Liveness state of a peer node.
pub(crate) struct Peer {
    pub(crate) incarnation: u64,
    /// Tick at which the last frame arrived.
    last_seen: u64,
    pub(crate) silent: bool,
}

/// Failure detector for peer nodes.
pub(crate) struct Peers {
    silent_ticks: u64,
    ticks: u64,
    known: BTreeMap<NodeId, Peer>,
}

impl Peers {
    /// Creates a detector that marks a node silent after more than `silent_ticks` without a frame.
    pub(crate) fn new(silent_ticks: u64) -> Self {
        Self { silent_ticks, ticks: 0, known: BTreeMap::new() }
    }

    /// Records a frame from a node and returns the node's previous state.
    pub(crate) fn record_frame(&mut self, node: NodeId, incarnation: u64) -> Option<Peer> {
        self.known.insert(node, Peer { incarnation, last_seen: self.ticks, silent: false })
    }

    /// Returns whether a frame arrived from the node recently.
    pub(crate) fn is_alive(&self, node: NodeId) -> bool {
        self.known.get(&node).is_some_and(|peer| !peer.silent)
    }

    /// Returns whether the node's last known incarnation honours leases.
    pub(crate) fn honours_leases(&self, node: NodeId) -> bool {
        self.known.get(&node).is_some_and(|peer| advertises_leases(peer.incarnation))
    }

    /// Marks a node as down and returns whether it was considered alive.
    pub(crate) fn mark_down(&mut self, node: NodeId) -> bool {
        self.known.get_mut(&node).is_some_and(|peer| !std::mem::replace(&mut peer.silent, true))
    }

    /// Advances by one tick and returns the nodes that just became silent.
    pub(crate) fn tick(&mut self) -> Vec<NodeId> {
        self.ticks += 1;
        let mut silent = Vec::new();
        for (node, peer) in &mut self.known {
            if !peer.silent && self.ticks - peer.last_seen > self.silent_ticks {
                peer.silent = true;
                silent.push(*node);
            }
        }
        silent
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn silent_node_is_reported_once_until_its_next_frame() {
        let mut peers = Peers::new(2);
        let receive = |peers: &mut Peers, incarnation| {
            peers
                .record_frame(NodeId(1), incarnation)
                .map(|before| (before.incarnation, before.silent))
        };
        assert_eq!(receive(&mut peers, 7), None, "it was not known");
        let missed: Vec<usize> = (0..5).map(|_| peers.tick().len()).collect();
        assert_eq!(missed, [0, 0, 1, 0, 0]);
        assert_eq!(
            (receive(&mut peers, 7), receive(&mut peers, 8)),
            (Some((7, true)), Some((7, false)))
        );
        let missed: Vec<usize> = (0..5).map(|_| peers.tick().len()).collect();
        assert_eq!(missed, [0, 0, 1, 0, 0]);
        assert_eq!(receive(&mut peers, 8), Some((8, true)));
        assert!(
            peers.mark_down(NodeId(1))
                && !peers.mark_down(NodeId(1))
                && !peers.mark_down(NodeId(2))
        );
        assert_eq!(peers.tick().len(), 0, "already marked down");
    }
}
