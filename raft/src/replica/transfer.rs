//! Leadership transfer, which changes the leader without an election timeout.
//!
//! The target must have the whole log except for in-flight entries, so new proposals wait only
//! briefly. The new leader has all earlier proposals and commits them; this replica observes that
//! as a follower and notifies the waiters. Callers should hold new proposals while
//! [`crate::Driver::is_transferring`] is true; afterwards the leader is known.

use super::Replica;
use crate::members::RaftId;
use raft::ProgressState;

/// Limit on the entries not yet sent to the target of a leadership transfer.
const UNSENT_MAX: u64 = 64;

impl Replica {
    /// Starts a leadership transfer if this replica is the leader and `to` is nearly caught up.
    /// Returns whether the transfer started.
    pub(crate) fn begin_transfer(&mut self, to: RaftId) -> bool {
        if self.transfer_ticks.is_some() || !self.may_transfer_to(to) {
            return false;
        }
        self.wake();
        self.revoke_lease();
        self.with_raft(|raw| raw.transfer_leader(to));
        self.transfer_ticks = self.raw.raft.lead_transferee.map(|_| 0);
        self.transfer_ticks.is_some()
    }

    /// Returns whether a transfer has started and the next leader is not known yet.
    pub(crate) fn is_transferring(&self) -> bool {
        self.transfer_ticks.is_some() && (self.is_leader() || self.leader().is_none())
    }

    /// Times out a stalled leadership transfer. Called on every tick.
    pub(super) fn expire_transfer(&mut self, ticks_max: usize) {
        let Some(ticks) = self.transfer_ticks else { return };
        self.transfer_ticks = Some(ticks + 1).filter(|ticks| *ticks <= ticks_max);
        if self.transfer_ticks.is_none() && !self.is_leader() {
            self.fail_waiters();
        }
    }

    fn may_transfer_to(&self, to: RaftId) -> bool {
        let raft = &self.raw.raft;
        let last = raft.raft_log.last_index();
        let caught_up = |progress: &raft::Progress| {
            progress.matched == last
                || (progress.state == ProgressState::Replicate
                    && progress.next_idx + UNSENT_MAX > last)
        };
        self.is_leader() && !self.is_peer_building(to) && raft.prs().get(to).is_some_and(caught_up)
    }

    /// Clears the transfer state once the transfer has ended. Called after processing `Ready`.
    pub(crate) fn update_transfer(&mut self) {
        let over = if self.is_leader() {
            self.raw.raft.lead_transferee.is_none()
        } else {
            self.leader().is_some() && self.waiters.is_empty()
        };
        if over {
            self.transfer_ticks = None;
        }
    }
}
