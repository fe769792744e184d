//! The local replica of one group: the Raft state machine and its in-flight operations.
//!
//! Invariants:
//! - Raft is not called between taking a `Ready` and advancing it.
//! - The commit index in the journal never exceeds the applied index, so the stored membership is
//!   never older than the commit index.
//! - Election timeouts are a function of seed, replica and term.

use crate::{
    driver::{OutcomeUnknown, Read, commits::HeartbeatFilter, leases::Lease},
    logger::of_group,
    members::{Membership, RaftId},
    storage::{OpenError, Storage},
    wire::{Envelope, Payload},
};
use millpond_log::{HardState, Log, Lsn};
use millpond_runtime::{GroupId, Index, Nanos, NodeId, Rt, Term};
use raft::{RawNode, StateRole, eraftpb::Message};
use slog::Logger;
use std::collections::{BTreeMap, VecDeque};
use tokio::sync::oneshot;

/// Maximum number of remembered senders that are not known members.
const UNKNOWN_SENDERS_MAX: usize = 64;

/// Messages held until the journal has synced up to `lsn`.
pub(crate) struct PendingSync {
    pub(crate) lsn: Lsn,
    /// Number of the originating `Ready`.
    pub(crate) number: u64,
    /// Messages to send after the sync.
    pub(crate) messages: Vec<Message>,
}

/// A caller waiting for an entry to commit.
pub(crate) struct Waiter {
    pub(crate) index: Index,
    pub(crate) term: Term,
    pub(crate) began: Nanos,
    pub(crate) reply: oneshot::Sender<Result<(), OutcomeUnknown>>,
}

/// A leader's id, term and node. A new replica may not know the node yet.
type LeaderInfo = (RaftId, Term, Option<NodeId>);

/// The local replica of one Raft group.
pub(crate) struct Replica<R: Rt> {
    pub(crate) group: GroupId,
    pub(crate) members: Membership,
    /// Nodes of senders that are not known members: a lagging replica must respond to a leader
    /// missing from its membership.
    unknown_senders: BTreeMap<RaftId, NodeId>,
    pub(crate) raw: RawNode<Storage<R>>,
    /// The hard state last appended to the journal, possibly not yet synced.
    pub(crate) hard: HardState,
    /// The last entry applied.
    pub(crate) applied: Index,
    /// Journal position of this group's last append.
    pub(crate) last_lsn: Lsn,
    /// Entry bytes appended since the replica was opened.
    pub(crate) appended_bytes: u64,
    /// Messages waiting for a sync, in journal order.
    pub(crate) pending_syncs: VecDeque<PendingSync>,
    /// Pending proposals, in index order.
    pub(crate) waiters: VecDeque<Waiter>,
    /// Pending linearizable reads.
    pub(crate) reads: Vec<Read>,
    /// Whether the replica is quiescent; see `driver/quiesce.rs`.
    pub(crate) quiescent: bool,
    /// Ticks without activity other than heartbeats.
    pub(crate) idle_ticks: usize,
    /// Ticks since the current leadership transfer started; see `driver/transfer.rs`.
    pub(crate) transfer_ticks: Option<usize>,
    /// Suppresses redundant heartbeats; see `driver/commits.rs`.
    pub(crate) heartbeat_filter: HeartbeatFilter,
    /// The leader lease; see `driver/leases.rs`.
    pub(crate) lease: Lease,
    /// Time of the restart, or `None` for a newly created replica.
    pub(crate) restarted_at: Option<Nanos>,
    was_leader: bool,
    /// The leader last reported to the driver.
    reported_leader: Option<LeaderInfo>,
    seed: u64,
    /// A term, and the ticks that replace the random part of the election timeout in that term.
    timeout_override: Option<(u64, usize)>,
}

impl<R: Rt> Replica<R> {
    /// Opens the replica stored in the log.
    pub(crate) fn open(
        log: &Log<R>,
        group: GroupId,
        config: &raft::Config,
        seed: u64,
        logger: &Logger,
    ) -> Result<Self, OpenError> {
        let found = log.replica(group).ok_or(OpenError::Unknown)?;
        let (storage, members, applied) = Storage::new(log.clone(), group, &found)?;
        let config = raft::Config { id: members.me, applied: applied.0, ..config.clone() };
        let raw = RawNode::new(&config, storage, &of_group(logger, group))?;
        let mut this = Self {
            group,
            members,
            unknown_senders: BTreeMap::new(),
            raw,
            hard: found.hard,
            applied,
            last_lsn: Lsn(0),
            appended_bytes: 0,
            pending_syncs: VecDeque::new(),
            waiters: VecDeque::new(),
            reads: Vec::new(),
            quiescent: false,
            idle_ticks: 0,
            transfer_ticks: None,
            heartbeat_filter: HeartbeatFilter::default(),
            lease: Lease::default(),
            restarted_at: None,
            was_leader: false,
            reported_leader: None,
            timeout_override: None,
            seed,
        };
        this.set_election_timeout();
        Ok(this)
    }

    /// Runs `action` on the Raft node, then restores the deterministic election timeout in case
    /// Raft drew a random one.
    pub(crate) fn with_raft<T>(&mut self, action: impl FnOnce(&mut RawNode<Storage<R>>) -> T) -> T {
        let result = action(&mut self.raw);
        self.set_election_timeout();
        result
    }

    fn set_election_timeout(&mut self) {
        let raft = &mut self.raw.raft;
        let (min, span) = (raft.election_timeout(), raft.election_timeout() as u64);
        let drawn = scatter(self.seed ^ scatter(self.members.me ^ scatter(raft.term))) % span;
        let after = self
            .timeout_override
            .filter(|(term, _)| *term == raft.term)
            .map_or(drawn as usize, |(_, ticks)| ticks);
        raft.set_randomized_election_timeout(min + after);
    }

    /// Shortens the election timeout because the leader is known to be down.
    ///
    /// The replica grants votes from now on. A voter campaigns after `first` ticks, plus `stagger`
    /// ticks for each surviving voter with a lower id.
    pub(crate) fn shorten_election_timeout(&mut self, first: usize, stagger: usize) {
        let raft = &mut self.raw.raft;
        let ended = raft.leader_id;
        let before = self
            .members
            .conf
            .voters
            .iter()
            .filter(|id| **id != ended && **id < self.members.me)
            .count();
        raft.election_elapsed = raft.election_elapsed.max(raft.election_timeout());
        self.timeout_override =
            Some((raft.term, (first + before * stagger).min(raft.election_timeout() - 1)));
        self.set_election_timeout();
    }

    pub(crate) fn is_leader(&self) -> bool {
        self.raw.raft.state == StateRole::Leader
    }

    /// Returns whether the group has no other known member.
    pub(crate) fn is_sole_member(&self) -> bool {
        self.members.nodes.len() <= 1
    }

    /// Returns the current leader, if known.
    pub(crate) fn leader(&self) -> Option<RaftId> {
        Some(self.raw.raft.leader_id).filter(|id| *id != 0)
    }

    /// Returns a replica's node, from the membership or from its messages.
    pub(crate) fn node_of(&self, id: RaftId) -> Option<NodeId> {
        self.members.nodes.get(&id).or_else(|| self.unknown_senders.get(&id)).copied()
    }

    pub(crate) fn term(&self) -> Term {
        Term(self.raw.raft.term)
    }

    /// Records the node from which a replica sent a message.
    pub(crate) fn record_sender(&mut self, from: RaftId, node: NodeId) {
        if self.members.nodes.get(&from) != Some(&node) {
            if self.unknown_senders.len() >= UNKNOWN_SENDERS_MAX {
                self.unknown_senders.clear();
            }
            self.unknown_senders.insert(from, node);
        }
    }

    /// Pairs messages with their destination nodes, dropping those to unknown replicas.
    pub(crate) fn address(
        &self,
        messages: Vec<Message>,
    ) -> impl Iterator<Item = (NodeId, Envelope)> {
        let group = self.group;
        messages.into_iter().filter_map(move |message| {
            let node = self.node_of(message.to)?;
            Some((node, Envelope { group, payload: Payload::Raft(message) }))
        })
    }

    /// Completes the proposals whose entries are applied. `waited` receives each latency, and
    /// `term_of` looks up an entry's term.
    pub(crate) fn notify_applied(
        &mut self,
        now: Nanos,
        term_of: impl Fn(Index) -> Option<Term>,
        mut waited: impl FnMut(Nanos),
    ) {
        while let Some(waiter) = self.waiters.pop_front_if(|waiter| waiter.index <= self.applied) {
            let outcome = if term_of(waiter.index) == Some(waiter.term) {
                Ok(())
            } else {
                Err(OutcomeUnknown)
            };
            // The caller may have dropped the receiver.
            let _ = waiter.reply.send(outcome);
            waited(now.saturating_sub(waiter.began));
        }
    }

    /// Handles role changes and returns whether the leader, its term or its node changed.
    ///
    /// A deposed leader fails its pending proposals. After a leadership transfer it keeps them,
    /// because the new leader has the entries and commits them.
    pub(crate) fn note_role(&mut self) -> bool {
        let (led, leads) = (self.was_leader, self.is_leader());
        self.was_leader = leads;
        match (led, leads) {
            (true, false) if self.transfer_ticks.is_some() => self.reads.clear(),
            (true, false) => self.fail_waiters(),
            // Waiters left from an earlier term as leader would break the index order.
            (false, true) => {
                self.fail_proposals();
                self.heartbeat_filter = HeartbeatFilter::default();
            }
            _ => {}
        }
        let follows = self.leader().map(|leader| (leader, self.term(), self.node_of(leader)));
        std::mem::replace(&mut self.reported_leader, follows) != follows
    }

    pub(crate) fn fail_waiters(&mut self) {
        self.fail_proposals();
        // Dropping the senders fails the reads.
        self.reads.clear();
    }

    fn fail_proposals(&mut self) {
        for waiter in self.waiters.drain(..) {
            let _ = waiter.reply.send(Err(OutcomeUnknown));
        }
    }
}

/// Mixes the bits of `n` (the finalizer of splitmix64: Steele, Lea and Flood, "Fast splittable
/// pseudorandom number generators").
fn scatter(n: u64) -> u64 {
    let n = (n ^ (n >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let n = (n ^ (n >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    n ^ (n >> 31)
}
