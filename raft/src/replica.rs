//! The local replica of one group: the Raft state machine and its in-flight operations.
//!
//! A replica never waits or sends. The driver waits for the journal and sends the messages that the
//! replica returns.
//!
//! Invariants:
//! - Raft is not called between taking a `Ready` and advancing it.
//! - The commit index in the journal never exceeds the applied index, so the stored membership is
//!   never older than the commit index.
//! - Election timeouts are a function of seed, replica and term.

mod building;
mod heartbeats;
mod lease;
mod propose;
mod quiesce;
mod reads;
mod ready;
mod transfer;

pub use reads::ReadError;
pub(crate) use ready::PendingSync;

use crate::{
    config::RaftConfig,
    logger::of_group,
    members::{Membership, RaftId},
    proposal::Waiters,
    storage::{OpenError, Storage},
    wire::{Envelope, Payload},
};
use heartbeats::HeartbeatFilter;
use lease::Lease;
use millpond_log::{HardState, Log, Lsn};
use millpond_runtime::{GroupId, Index, Nanos, NodeId, Term};
use raft::{Raft, RawNode, StateRole, eraftpb::Message};
use reads::Reads;
use slog::Logger;
use std::collections::{BTreeMap, VecDeque};

/// Maximum number of remembered senders that are not known members.
const UNKNOWN_SENDERS_MAX: usize = 64;

/// A leader's id, term and node. A new replica may not know the node yet.
type LeaderInfo = (RaftId, Term, Option<NodeId>);

/// The local replica of one Raft group.
pub(crate) struct Replica {
    group: GroupId,
    members: Membership,
    /// Nodes of senders that are not known members: a lagging replica must respond to a leader
    /// missing from its membership.
    unknown_senders: BTreeMap<RaftId, NodeId>,
    raw: RawNode<Storage>,
    /// The hard state last appended to the journal, possibly not yet synced.
    hard: HardState,
    /// The last entry applied.
    applied: Index,
    /// Journal position of this group's last append.
    last_lsn: Lsn,
    /// Entry bytes appended since the replica was opened.
    appended_bytes: u64,
    /// Messages waiting for a sync, in journal order.
    pending_syncs: VecDeque<PendingSync>,
    /// Pending proposals, in index order.
    waiters: Waiters,
    /// Pending linearizable reads.
    reads: Reads,
    /// Whether the replica is quiescent; see `replica/quiesce.rs`.
    quiescent: bool,
    /// Ticks without activity other than heartbeats.
    idle_ticks: usize,
    /// Ticks since the current leadership transfer started; see `replica/transfer.rs`.
    transfer_ticks: Option<usize>,
    /// Suppresses redundant heartbeats.
    heartbeat_filter: HeartbeatFilter,
    /// The leader lease; see `replica/lease.rs`.
    lease: Lease,
    /// Time of the restart, or `None` for a newly created replica.
    restarted_at: Option<Nanos>,
    /// Whether the local store is building; see `replica/building.rs`.
    is_building: bool,
    /// The members whose last response reported that they are building.
    building_peers: Vec<RaftId>,
    was_leader: bool,
    /// The leader last reported to the driver.
    reported_leader: Option<LeaderInfo>,
    seed: u64,
    /// A term, and the ticks that replace the random part of the election timeout in that term.
    timeout_override: Option<(u64, usize)>,
}

impl Replica {
    /// Opens the replica stored in the log.
    pub(crate) fn open(
        log: &Log,
        group: GroupId,
        config: &raft::Config,
        seed: u64,
        logger: &Logger,
        restarted_at: Option<Nanos>,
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
            waiters: Waiters::default(),
            reads: Reads::default(),
            quiescent: false,
            idle_ticks: 0,
            transfer_ticks: None,
            heartbeat_filter: HeartbeatFilter::default(),
            lease: Lease::default(),
            restarted_at,
            is_building: false,
            building_peers: Vec::new(),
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
    pub(crate) fn with_raft<T>(&mut self, action: impl FnOnce(&mut RawNode<Storage>) -> T) -> T {
        let result = action(&mut self.raw);
        self.set_election_timeout();
        result
    }

    /// Advances the timers by one tick. Returns whether the replica has been idle long enough to
    /// quiesce.
    pub(crate) fn tick(&mut self, config: &RaftConfig, now: Nanos) -> bool {
        self.reads.expire(now.saturating_sub(2 * config.election_timeout_ns()));
        self.expire_transfer(2 * config.election_ticks);
        self.tick_raft();
        self.idle_ticks += 1;
        self.idle_ticks >= config.quiesce_ticks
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

    pub(crate) fn group(&self) -> GroupId {
        self.group
    }

    /// Returns the membership as of the last applied entry.
    pub(crate) fn members(&self) -> &Membership {
        &self.members
    }

    /// Returns the index of the last applied entry.
    pub(crate) fn applied(&self) -> Index {
        self.applied
    }

    /// Returns Raft's state for reading. Changes go through [`Self::with_raft`].
    pub(crate) fn raft(&self) -> &Raft<Storage> {
        &self.raw.raft
    }

    pub(crate) fn storage(&self) -> &Storage {
        self.raw.store()
    }

    /// Returns whether the leader is a known member on `node`.
    pub(crate) fn is_led_from(&self, node: NodeId) -> bool {
        self.leader().and_then(|leader| self.members.nodes.get(&leader)) == Some(&node)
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
        messages.into_iter().filter_map(move |mut message| {
            self.mark_building(&mut message);
            let node = self.node_of(message.to)?;
            Some((node, Envelope { group, payload: Payload::Raft(message) }))
        })
    }

    /// Handles role changes and returns whether the leader, its term or its node changed.
    ///
    /// A deposed leader fails its pending proposals. After a leadership transfer it keeps them,
    /// because the new leader has the entries and commits them.
    pub(crate) fn note_role(&mut self) -> bool {
        let (led, leads) = (self.was_leader, self.is_leader());
        self.was_leader = leads;
        match (led, leads) {
            (true, false) if self.transfer_ticks.is_some() => self.reads.fail_all(),
            (true, false) => self.fail_waiters(),
            // Waiters left from an earlier term as leader would break the index order.
            (false, true) => {
                self.waiters.fail_all();
                self.heartbeat_filter = HeartbeatFilter::default();
            }
            _ => {}
        }
        let follows = self.leader().map(|leader| (leader, self.term(), self.node_of(leader)));
        std::mem::replace(&mut self.reported_leader, follows) != follows
    }

    /// Fails all pending proposals and reads.
    pub(crate) fn fail_waiters(&mut self) {
        self.waiters.fail_all();
        self.reads.fail_all();
    }
}

/// Mixes the bits of `n` (the finalizer of splitmix64: Steele, Lea and Flood, "Fast splittable
/// pseudorandom number generators").
fn scatter(n: u64) -> u64 {
    let n = (n ^ (n >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let n = (n ^ (n >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    n ^ (n >> 31)
}
