//! Leadership transfer, which changes the leader without an election timeout.
//!
//! The target must have the whole log except for in-flight entries, so new proposals wait only
//! briefly. The new leader has all earlier proposals and commits them; this replica observes that
//! as a follower and notifies the waiters. Callers should hold new proposals while
//! [`Driver::is_transferring`] is true; afterwards the leader is known.

use super::Driver;
use crate::{members::RaftId, replica::Replica};
use millpond_runtime::{GroupId, Rt};
use raft::ProgressState;

/// Limit on the entries not yet sent to the target of a leadership transfer.
const UNSENT_MAX: u64 = 64;

impl<R: Rt> Driver<R> {
    /// Starts a leadership transfer if this replica is the leader and `to` is nearly caught up.
    /// Returns whether the transfer started.
    pub fn transfer(&self, group: GroupId, to: RaftId) -> bool {
        let begun = self.with(group, |replica| {
            if replica.transfer_ticks.is_some() || !replica.may_transfer_to(to) {
                return false;
            }
            replica.wake();
            replica.lease.revoke(replica.term());
            replica.with_raft(|raw| raw.transfer_leader(to));
            replica.transfer_ticks = replica.raw.raft.lead_transferee.map(|_| 0);
            replica.transfer_ticks.is_some()
        });
        begun.unwrap_or(false)
    }

    /// Returns whether a leadership transfer is in progress. The replica rejects proposals during
    /// this short time.
    #[must_use]
    pub fn is_transferring(&self, group: GroupId) -> bool {
        let replicas = self.0.replicas.borrow();
        replicas
            .get(&group)
            .is_some_and(|r| r.transfer_ticks.is_some() && (r.is_leader() || r.leader().is_none()))
    }

    /// Times out a stalled leadership transfer. Called on every tick.
    pub(super) fn expire_transfer(&self, replica: &mut Replica<R>) {
        let Some(ticks) = replica.transfer_ticks else { return };
        replica.transfer_ticks =
            Some(ticks + 1).filter(|ticks| *ticks <= 2 * self.0.config.election_ticks);
        if replica.transfer_ticks.is_none() && !replica.is_leader() {
            replica.fail_waiters();
        }
    }
}

impl<R: Rt> Replica<R> {
    fn may_transfer_to(&self, to: RaftId) -> bool {
        let raft = &self.raw.raft;
        let last = raft.raft_log.last_index();
        let caught_up = |progress: &raft::Progress| {
            progress.matched == last
                || (progress.state == ProgressState::Replicate
                    && progress.next_idx + UNSENT_MAX > last)
        };
        self.is_leader() && raft.prs().get(to).is_some_and(caught_up)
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
