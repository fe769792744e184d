//! Changes of leadership: campaigns, transfers, and the response to a failed peer node.

use super::{Driver, Replicas};
use crate::{members::RaftId, peers::new_incarnation};
use millpond_runtime::{GroupId, NodeId, Rt};

/// Ticks from the death of the leader's node until the first replica campaigns, so that the others
/// can notice too.
const FAST_ELECTION_TICKS: usize = 2;

/// Ticks between the campaigns of successive replicas.
const STAGGER_TICKS: usize = 4;

impl Driver {
    /// Starts an election without waiting for the election timeout. Has no effect if the other
    /// replicas have a live leader, if it could violate a lease, or if the store is building.
    pub fn campaign(&self, group: GroupId) {
        self.with(group, |replica| {
            if replica.avoids_leading()
                || replica.must_not_campaign(&self.0.config, || self.0.rt.mono())
            {
                return;
            }
            replica.wake();
            // Raft rejects this if the replica is not eligible to lead.
            let _ = replica.with_raft(|raw| raw.campaign());
        });
    }

    /// Starts a leadership transfer if this replica is the leader and `to` is nearly caught up.
    /// Returns whether the transfer started.
    pub fn transfer(&self, group: GroupId, to: RaftId) -> bool {
        self.with(group, |replica| replica.begin_transfer(to)).unwrap_or(false)
    }

    /// Returns whether a leadership transfer is in progress. The replica rejects proposals during
    /// this short time.
    #[must_use]
    pub fn is_transferring(&self, group: GroupId) -> bool {
        self.0.replicas.borrow().get(&group).is_some_and(|replica| replica.is_transferring())
    }

    /// Sets whether the store of the local replica is still building, until [`Driver::close`].
    ///
    /// A building replica does not campaign and is no target of a leadership transfer. It still
    /// becomes leader if it is the only voter, or after five election timeouts without a leader.
    pub fn set_building(&self, group: GroupId, is_building: bool) {
        let mut building = self.0.building.borrow_mut();
        let changed = if is_building { building.insert(group) } else { building.remove(&group) };
        drop(building);
        if changed {
            self.with(group, |replica| {
                let report = replica.set_building(is_building);
                self.post(replica, report.into_iter().collect());
            });
        }
    }

    /// Returns whether the store of the local replica is building.
    #[must_use]
    pub fn is_building(&self, group: GroupId) -> bool {
        self.0.building.borrow().contains(&group)
    }

    /// Returns whether replica `id` has reported to the local leader that its store is building.
    #[must_use]
    pub fn is_peer_building(&self, group: GroupId, id: RaftId) -> bool {
        self.0.replicas.borrow().get(&group).is_some_and(|replica| replica.is_peer_building(id))
    }

    /// Returns the current incarnation.
    pub(crate) fn incarnation(&self) -> u64 {
        self.0.incarnation.get()
    }

    /// Starts a new incarnation after a local leader was removed, which wakes quiescent followers
    /// on other nodes. The remaining leaders in `replicas` wake too and send heartbeats before
    /// their followers time out.
    pub(super) fn begin_incarnation(&self, replicas: &mut Replicas) {
        self.0.incarnation.set(new_incarnation(self.0.rt.rand(), self.0.config.leases_enabled()));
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
            if self.partners().is_none_or(|partners| partners.contains(&node)) {
                tracing::warn!(node = node.0, "peer node is not responding");
            }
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
        if self.0.config.leases_enabled() {
            // With leases, followers must wait out the election timeout even if the leader seems
            // dead.
            return;
        }
        for replica in self.0.replicas.borrow_mut().values_mut() {
            if replica.is_led_from(node) {
                replica.shorten_election_timeout(FAST_ELECTION_TICKS, STAGGER_TICKS);
            }
        }
    }

    /// Wakes the quiescent replicas whose leader is on `node`.
    fn wake_followers_of(&self, node: NodeId) {
        let mut woken = 0;
        for replica in self.0.replicas.borrow_mut().values_mut() {
            if replica.is_quiescent() && replica.is_led_from(node) {
                replica.wake();
                woken += 1;
            }
        }
        self.count(|c| c.woken += woken);
    }
}
