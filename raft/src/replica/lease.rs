//! Leader leases: linearizable reads without a quorum round trip.
//!
//! For some time after a majority has responded to the leader, no other replica can be elected. The
//! leader's commit index then covers everything that was acknowledged or served by followers.
//!
//! A replica grants no vote within [`RaftConfig::election_ticks`](crate::RaftConfig) of a leader's
//! message, and a new leader needs a vote from that majority (Ongaro's thesis, 6.4.1). The
//! heartbeats that confirm a read are sent after the read starts. So the lease runs from the start
//! of the read for the election timeout, minus one tick (a message may arrive just before a tick),
//! minus clock drift. Leases depend on clocks and are off by default.
//!
//! Cases that could cause an earlier vote:
//! - A restarted replica has forgotten its leader. It neither votes nor campaigns for one election
//!   timeout.
//! - A leadership transfer triggers an immediate vote. The leader has no lease for the rest of the
//!   term.
//! - A membership change invalidates responses from the previous members.
//! - A refused connection to the leader's node shortens the election timeout
//!   (`Driver::on_connection_refused`). This is disabled with leases, so failover takes longer.
//! - If any node of the group has leases disabled, no lease is granted. Nodes advertise support in
//!   the lowest bit of their incarnation.

use super::Replica;
use crate::{
    config::RaftConfig,
    peers::{Peers, advertises_leases},
};
use millpond_runtime::{Index, Nanos, Term};
use raft::eraftpb::{Message, MessageType};

/// Lease state of a leader.
#[derive(Default)]
pub(super) struct Lease {
    /// Term and expiry time of the lease.
    until: Option<(Term, Nanos)>,
    /// Reads started before this time do not renew the lease.
    since: Nanos,
    /// Term in which the lease was revoked.
    revoked_in: Term,
}

impl Lease {
    /// Resets the lease after a membership change.
    pub(super) fn reset(&mut self, now: Nanos) {
        (self.until, self.since) = (None, now);
    }

    /// Revokes the lease for the rest of `term`, for a leadership transfer.
    fn revoke(&mut self, term: Term) {
        (self.until, self.revoked_in) = (None, term);
    }

    /// Extends the lease to `began + ns` after a majority confirmed a read started at `began` in
    /// `term`.
    fn renew(&mut self, term: Term, began: Nanos, ns: u64) {
        if term == self.revoked_in || began < self.since {
            return;
        }
        let until = began + ns;
        self.until = Some(
            self.until
                .filter(|(of, before)| *of == term && *before > until)
                .unwrap_or((term, until)),
        );
    }

    fn holds(&self, term: Term, now: Nanos) -> bool {
        self.until.is_some_and(|(of, until)| of == term && now < until)
    }
}

impl Replica {
    /// Returns the read index if the lease is valid.
    ///
    /// The reader must wait until this index is applied: followers may be ahead, because a leader
    /// can commit entries that its own disk has not synced.
    pub(crate) fn leased_index(
        &self,
        config: &RaftConfig,
        now: impl FnOnce() -> Nanos,
    ) -> Option<Index> {
        let valid = config.leases_enabled()
            && self.is_leader()
            && self.transfer_ticks.is_none()
            && self.lease.holds(self.term(), now());
        valid.then(|| Index(self.raw.raft.raft_log.committed))
    }

    /// Renews the lease after a majority confirmed a read started at `began`.
    pub(super) fn renew_lease(&mut self, config: &RaftConfig, peers: &Peers, began: Nanos) {
        let Some(ns) = config.lease_ns() else { return };
        let me = self.members.me;
        let all_enabled =
            self.members.nodes.iter().all(|(id, node)| *id == me || peers.honours_leases(*node));
        if self.is_leader() && self.raw.raft.lead_transferee.is_none() && all_enabled {
            self.lease.renew(self.term(), began, ns);
        }
    }

    /// Revokes the lease for the rest of the term, for a leadership transfer.
    pub(crate) fn revoke_lease(&mut self) {
        self.lease.revoke(self.term());
    }

    /// Returns whether a vote request must be ignored because a lease granted before the replica
    /// restarted may still be valid.
    pub(crate) fn must_withhold_vote(
        &self,
        config: &RaftConfig,
        message: &Message,
        incarnation: u64,
        now: impl FnOnce() -> Nanos,
    ) -> bool {
        let is_vote_request = matches!(
            message.get_msg_type(),
            MessageType::MsgRequestVote | MessageType::MsgRequestPreVote
        );
        is_vote_request
            && (config.leases_enabled() || advertises_leases(incarnation))
            && self.recently_restarted(config, now)
    }

    /// Returns whether an early election could violate a lease.
    pub(crate) fn must_not_campaign(
        &self,
        config: &RaftConfig,
        now: impl FnOnce() -> Nanos,
    ) -> bool {
        config.leases_enabled()
            && !self.is_sole_member()
            && (self.leader().is_some() || self.recently_restarted(config, now))
    }

    /// Returns whether the replica restarted less than an election timeout ago.
    fn recently_restarted(&self, config: &RaftConfig, now: impl FnOnce() -> Nanos) -> bool {
        self.restarted_at.is_some_and(|at| now() < at + config.election_timeout_ns())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lease_runs_from_read_start_within_its_term() {
        let mut lease = Lease::default();
        assert!(!lease.holds(Term(3), 0));
        lease.renew(Term(3), 1_000, 300);
        assert!(
            lease.holds(Term(3), 1_299)
                && !lease.holds(Term(3), 1_300)
                && !lease.holds(Term(4), 1_100)
        );
        lease.renew(Term(3), 900, 300);
        assert!(lease.holds(Term(3), 1_299), "an older response does not shorten the lease");
        lease.reset(1_100);
        assert!(!lease.holds(Term(3), 1_100));
        lease.renew(Term(3), 1_099, 300);
        assert!(!lease.holds(Term(3), 1_100), "the read predates the membership change");
        lease.renew(Term(3), 1_100, 300);
        assert!(lease.holds(Term(3), 1_200));
        lease.revoke(Term(3));
        lease.renew(Term(3), 1_200, 300);
        assert!(!lease.holds(Term(3), 1_250), "leadership may have been transferred");
        lease.renew(Term(5), 1_200, 300);
        assert!(lease.holds(Term(5), 1_250));
    }
}
