//! Node liveness. A quiescent group assumes its leader is alive while the leader's node is alive
//! with the same incarnation.

use super::{Driver, Replicas};
use millpond_runtime::{NodeId, Rt};
use std::collections::BTreeMap;

/// Ticks from the death of the leader's node until the first replica campaigns, so that the others
/// can notice too.
const FAST_ELECTION_TICKS: usize = 2;
/// Ticks between the campaigns of successive replicas.
const STAGGER_TICKS: usize = 4;

/// Liveness state of a peer node.
struct Peer {
    incarnation: u64,
    /// Tick at which the last frame arrived.
    last_seen: u64,
    silent: bool,
}

/// Status of a peer node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PeerStatus {
    /// Whether a frame arrived from the node recently.
    pub alive: bool,
    /// Whether there is a connection to it.
    pub connected: bool,
    /// Messages in the node's send queue.
    pub waiting_messages: u64,
    /// Bytes in the node's send queue.
    pub waiting_bytes: u64,
}

/// Failure detector for peer nodes.
pub(super) struct Peers {
    silent_ticks: u64,
    ticks: u64,
    known: BTreeMap<NodeId, Peer>,
}

impl Peers {
    /// Creates a detector that marks a node silent after more than `silent_ticks` without a frame.
    pub(super) fn new(silent_ticks: u64) -> Self {
        Self { silent_ticks, ticks: 0, known: BTreeMap::new() }
    }

    /// Records a frame from a node and returns the node's previous state.
    fn record_frame(&mut self, node: NodeId, incarnation: u64) -> Option<Peer> {
        self.known.insert(node, Peer { incarnation, last_seen: self.ticks, silent: false })
    }

    /// Returns a node's last known incarnation.
    pub(super) fn incarnation_of(&self, node: NodeId) -> Option<u64> {
        self.known.get(&node).map(|peer| peer.incarnation)
    }

    /// Marks a node as down and returns whether it was considered alive.
    fn mark_down(&mut self, node: NodeId) -> bool {
        self.known.get_mut(&node).is_some_and(|peer| !std::mem::replace(&mut peer.silent, true))
    }

    /// Advances by one tick and returns the nodes that just became silent.
    fn tick(&mut self) -> Vec<NodeId> {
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

impl<R: Rt> Driver<R> {
    /// Returns the current incarnation.
    pub(crate) fn incarnation(&self) -> u64 {
        self.0.incarnation.get()
    }

    /// Returns whether a frame arrived from the node recently.
    #[must_use]
    pub fn is_peer_alive(&self, node: NodeId) -> bool {
        self.0.peers.borrow().known.get(&node).is_some_and(|peer| !peer.silent)
    }

    /// Returns the status of a peer node.
    #[must_use]
    pub fn peer(&self, node: NodeId) -> PeerStatus {
        let queues = self.0.queues.borrow();
        let queue = queues.get(&node);
        let (messages, bytes) = queue.map_or((0, 0), |queue| queue.waiting());
        PeerStatus {
            alive: self.is_peer_alive(node),
            connected: queue.is_some_and(|queue| queue.is_connected()),
            waiting_messages: messages as u64,
            waiting_bytes: bytes as u64,
        }
    }

    /// Starts a new incarnation after a local leader was removed, which wakes quiescent followers
    /// on other nodes. The remaining leaders in `replicas` wake too and send heartbeats before
    /// their followers time out.
    pub(super) fn begin_incarnation(&self, replicas: &mut Replicas<R>) {
        self.0.incarnation.set(Self::new_incarnation(&self.0.rt, self.leases_enabled()));
        replicas
            .values_mut()
            .filter(|replica| replica.is_leader())
            .for_each(|replica| replica.wake());
    }

    /// Updates a node's liveness when a frame arrives.
    pub(super) fn on_peer_frame(&self, node: NodeId, incarnation: u64) {
        let before = self.0.peers.borrow_mut().record_frame(node, incarnation);
        if before.as_ref().is_none_or(|before| before.silent) {
            tracing::info!(node = node.0, again = before.is_some(), "peer node is alive");
        }
        if before.is_some_and(|before| before.incarnation != incarnation) {
            self.wake_followers_of(node);
        }
    }

    /// Detects peers that went silent. Called on every tick.
    pub(super) fn check_peers(&self) {
        let silent = self.0.peers.borrow_mut().tick();
        for node in silent {
            tracing::warn!(node = node.0, "peer node is not responding");
            self.wake_followers_of(node);
        }
    }

    /// Handles a refused connection, which means that the node's process has exited.
    ///
    /// Followers of its leaders skip the election timeout: they grant votes immediately and
    /// campaign one after another to avoid split votes.
    pub(crate) fn on_connection_refused(&self, node: NodeId) {
        if !self.0.peers.borrow_mut().mark_down(node) {
            return;
        }
        tracing::warn!(node = node.0, "peer node is down: connection refused");
        self.wake_followers_of(node);
        if self.leases_enabled() {
            // With leases, followers must wait out the election timeout even if the leader seems
            // dead.
            return;
        }
        for replica in self.0.replicas.borrow_mut().values_mut() {
            let there = replica.leader().and_then(|leader| replica.members.nodes.get(&leader))
                == Some(&node);
            if there {
                replica.shorten_election_timeout(FAST_ELECTION_TICKS, STAGGER_TICKS);
            }
        }
    }

    /// Wakes the quiescent replicas whose leader is on `node`.
    fn wake_followers_of(&self, node: NodeId) {
        let mut woken = 0;
        for replica in self.0.replicas.borrow_mut().values_mut() {
            let there = replica.leader().and_then(|leader| replica.members.nodes.get(&leader))
                == Some(&node);
            if replica.quiescent && there {
                replica.wake();
                woken += 1;
            }
        }
        self.count(|c| c.woken += woken);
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
