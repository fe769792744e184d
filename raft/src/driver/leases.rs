//! Leader leases: linearizable reads without a quorum round trip.
//!
//! For some time after a majority has responded to the leader, no other replica can be elected. The
//! leader's commit index then covers everything that was acknowledged or served by followers.
//!
//! A replica grants no vote within [`RaftConfig::election_ticks`](super::RaftConfig) of a leader's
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
//!   ([`Driver::on_connection_refused`]). This is disabled with leases, so failover takes longer.
//! - If any node of the group has leases disabled, no lease is granted. Nodes advertise support in
//!   the lowest bit of their incarnation.

use super::Driver;
use crate::replica::Replica;
use millpond_runtime::{GroupId, Index, Nanos, NodeId, Rt, Term};
use raft::eraftpb::{Message, MessageType};

/// Incarnation bit that advertises that a node honours leases.
const LEASE_BIT: u64 = 1;

/// Lease state of a leader.
#[derive(Default)]
pub(crate) struct Lease {
    /// Term and expiry time of the lease.
    until: Option<(Term, Nanos)>,
    /// Reads started before this time do not renew the lease.
    since: Nanos,
    /// Term in which the lease was revoked.
    revoked_in: Term,
}

impl Lease {
    /// Resets the lease after a membership change.
    pub(crate) fn reset(&mut self, now: Nanos) {
        (self.until, self.since) = (None, now);
    }

    /// Revokes the lease for the rest of `term`, for a leadership transfer.
    pub(crate) fn revoke(&mut self, term: Term) {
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

impl<R: Rt> Driver<R> {
    /// Generates an incarnation number; see [`crate::wire::Frame::incarnation`].
    pub(super) fn new_incarnation(rt: &R, leases_enabled: bool) -> u64 {
        rt.rand() & !LEASE_BIT | u64::from(leases_enabled)
    }

    /// Returns whether this node honours the leases of local and remote leaders.
    pub(super) fn leases_enabled(&self) -> bool {
        self.0.config.lease_drift_percent.is_some()
    }

    /// Returns the minimum election timeout. It runs from a replica's start or the last leader
    /// message, including the tick in progress.
    fn election_timeout_ns(&self) -> u64 {
        self.0.config.tick.as_nanos() as u64 * self.0.config.election_ticks as u64
    }

    /// Returns the read index if the lease is valid.
    ///
    /// The reader must wait until this index is applied: followers may be ahead, because a leader
    /// can commit entries that its own disk has not synced.
    pub(super) fn leased(&self, group: GroupId) -> Option<Index> {
        let replicas = self.0.replicas.borrow();
        let replica = replicas.get(&group)?;
        let may = self.leases_enabled()
            && replica.is_leader()
            && replica.transfer_ticks.is_none()
            && replica.lease.holds(replica.term(), self.0.rt.mono());
        may.then(|| Index(replica.raw.raft.raft_log.committed))
    }

    /// Renews the lease after a majority confirmed a read started at `began`.
    pub(super) fn renew_lease(&self, replica: &mut Replica<R>, began: Nanos) {
        let Some(drift) = self.0.config.lease_drift_percent else { return };
        let me = replica.members.me;
        let all_enabled = replica
            .members
            .nodes
            .iter()
            .all(|(id, node)| *id == me || self.peer_leases_enabled(*node));
        if replica.is_leader() && replica.raw.raft.lead_transferee.is_none() && all_enabled {
            let ns = (self.election_timeout_ns() - self.0.config.tick.as_nanos() as u64) / 100
                * u64::from(100_u8.saturating_sub(drift));
            let term = replica.term();
            replica.lease.renew(term, began, ns);
        }
    }

    /// Returns whether a vote request must be ignored because a lease granted before the replica
    /// restarted may still be valid.
    pub(super) fn must_withhold_vote(
        &self,
        replica: &Replica<R>,
        message: &Message,
        incarnation: u64,
    ) -> bool {
        let is_vote_request = matches!(
            message.get_msg_type(),
            MessageType::MsgRequestVote | MessageType::MsgRequestPreVote
        );
        is_vote_request
            && (self.leases_enabled() || incarnation & LEASE_BIT == LEASE_BIT)
            && self.recently_restarted(replica)
    }

    /// Returns whether the replica restarted less than an election timeout ago.
    pub(super) fn recently_restarted(&self, replica: &Replica<R>) -> bool {
        replica
            .restarted_at
            .is_some_and(|begun| self.0.rt.mono() < begun + self.election_timeout_ns())
    }

    fn peer_leases_enabled(&self, node: NodeId) -> bool {
        self.0
            .peers
            .borrow()
            .incarnation_of(node)
            .is_some_and(|incarnation| incarnation & LEASE_BIT == LEASE_BIT)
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
