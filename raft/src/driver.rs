//! Drives all Raft groups of one core: proposals, journal writes and messages to other nodes.
//!
//! All groups share the core's journal, so one write and one sync cover all their pending appends.
//! All their messages to a node share one queue ([`Queue`]) and are sent in one frame. Waiting is
//! left to background tasks: one ticks, and one releases held messages (`PendingSync`) once the
//! journal has synced. `incoming` handles peer messages, and `ready` processes Raft's `Ready`.

pub(crate) mod catch_up;
pub(crate) mod commits;
mod damage;
mod incoming;
pub(crate) mod leases;
mod peers;
mod quiesce;
mod reads;
mod ready;
mod snapshot_receive;
mod snapshots;
mod transfer;
pub use peers::PeerStatus;
use peers::Peers;
pub(crate) use reads::Read;
pub use reads::ReadError;
use snapshots::Snapshots;

use crate::{
    change::Change,
    logger::logger,
    members::{Membership, RaftId},
    queue::Queue,
    replica::{Replica, Waiter},
    storage::OpenError,
    throttle::{CatchUpRate, RateLimiter},
};
use bytes::BytesMut;
use millpond_batch::Header;
use millpond_log::{GroupConfig, HardState, Log, LogError, Lsn};
use millpond_runtime::{
    FxHashMap, GroupId, Index, Nanos, NodeId, Offset, Rt, SchedulingClass, Term,
};
use raft::{
    Config,
    eraftpb::{Entry, Message, MessageType},
};
use std::{
    cell::{Cell, RefCell},
    collections::{BTreeMap, BTreeSet},
    rc::Rc,
    time::Duration,
};
use tokio::sync::{Notify, oneshot};

/// Raft settings, which should be the same on all nodes of a cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RaftConfig {
    /// Duration of one Raft tick.
    pub tick: Duration,
    /// Heartbeat interval, in ticks.
    pub heartbeat_ticks: usize,
    /// Election timeout, in ticks, randomized up to twice this value. Must exceed
    /// `heartbeat_ticks`.
    pub election_ticks: usize,
    /// Idle ticks after which a group quiesces: no ticks and no messages until its next activity.
    pub quiesce_ticks: usize,
    /// Delay before followers are sent a new commit index, if no other message has carried it.
    pub commit_notify_delay: Duration,
    /// Groups with an id below this value (the system groups) broadcast their commit index
    /// immediately.
    pub eager_commit_below: u64,
    /// Maximum clock drift between any two nodes, in percent; enables lease reads (see
    /// `driver/leases.rs`).
    ///
    /// With `None`, a majority confirms each read. Leases slow down failover after a leader crash.
    /// A group uses leases only if all its nodes enable them. A node that disables them must stay
    /// down for [`RaftConfig::election_ticks`].
    pub lease_drift_percent: Option<u8>,
    /// Seed for the randomized election timeouts.
    pub seed: u64,
    /// Maximum entry bytes per message; at least one entry is always sent.
    pub message_bytes_max: usize,
    /// Maximum number of unacknowledged append messages per follower.
    pub messages_in_flight_max: usize,
    /// Maximum uncommitted bytes per group; further proposals are rejected.
    pub uncommitted_bytes_max: usize,
    /// Maximum bytes queued for one node; further messages are dropped, which Raft tolerates.
    pub queue_bytes_max: usize,
    /// Maximum number of concurrent snapshot transfers in each direction; each holds one chunk in
    /// memory.
    pub snapshots_max: usize,
    /// Snapshot chunk size, in bytes: whole blocks, at most [`crate::wire::CHUNK_BYTES_MAX`].
    pub snapshot_chunk_bytes: usize,
    /// Total rate limit for entries sent to lagging replicas, in bytes per second. As with
    /// snapshots, the rate drops while write latency is elevated.
    pub catch_up_bytes_per_second: u64,
    /// Total rate limit for outgoing snapshots, in bytes per second. Chunks shrink if they would
    /// take too long at this rate.
    pub snapshot_bytes_per_second: u64,
    /// Ticks of inactivity after which a snapshot transfer is aborted.
    pub snapshot_timeout_ticks: usize,
}

impl Default for RaftConfig {
    fn default() -> Self {
        Self {
            tick: Duration::from_millis(50),
            heartbeat_ticks: 2,
            election_ticks: 8,
            quiesce_ticks: 8,
            commit_notify_delay: Duration::from_millis(20),
            eager_commit_below: 16,
            lease_drift_percent: None,
            seed: 0,
            message_bytes_max: 1 << 20,
            messages_in_flight_max: 64,
            uncommitted_bytes_max: 32 << 20,
            queue_bytes_max: 32 << 20,
            snapshots_max: 4,
            snapshot_chunk_bytes: 512 << 10,
            catch_up_bytes_per_second: 16 << 20,
            snapshot_bytes_per_second: 64 << 20,
            snapshot_timeout_ticks: 100,
        }
    }
}

impl RaftConfig {
    fn raft(&self) -> Config {
        Config {
            election_tick: self.election_ticks,
            heartbeat_tick: self.heartbeat_ticks,
            max_size_per_msg: self.message_bytes_max as u64,
            max_inflight_msgs: self.messages_in_flight_max,
            check_quorum: true,
            pre_vote: true,
            max_uncommitted_size: self.uncommitted_bytes_max as u64,
            max_committed_size_per_ready: 8 << 20,
            ..Config::default()
        }
    }
}

/// The outcome of a proposal is unknown: leadership changed, or another leader overwrote the entry.
///
/// An idempotent producer may resend the batch; it takes effect once.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the leader changed before the entry was committed: the outcome is unknown")]
pub struct OutcomeUnknown;

/// Reason a proposal was rejected. The proposal had no effect.
#[derive(Debug, thiserror::Error)]
pub enum ProposeError {
    /// The group has no local replica, or the replica needs repair.
    #[error("group {0} is not served here")]
    Unknown(GroupId),
    /// This replica is not the leader.
    #[error("this replica is not the leader of the group")]
    NotLeader {
        /// The leader's node, if known.
        leader: Option<NodeId>,
    },
    /// Too much data is uncommitted, or a leadership transfer is in progress. Retryable.
    #[error("the group is temporarily not accepting proposals")]
    Busy,
    /// The log rejected the proposal.
    #[error(transparent)]
    Log(#[from] LogError),
}

/// An in-flight proposal.
#[derive(Debug)]
pub struct Proposed {
    /// Offset of the first record.
    pub offset: Offset,
    /// Whether the log already contained the batch.
    pub duplicate: bool,
    committed: oneshot::Receiver<Result<(), OutcomeUnknown>>,
}

impl Proposed {
    /// Returns whether the outcome is available, so that [`Proposed::committed`] would not wait.
    #[must_use]
    pub fn is_decided(&self) -> bool {
        !self.committed.is_empty() || self.committed.is_terminated()
    }

    /// Returns the outcome of a decided proposal.
    pub fn outcome(&mut self) -> Result<(), OutcomeUnknown> {
        self.committed.try_recv().unwrap_or(Err(OutcomeUnknown))
    }

    /// Waits until a quorum has synced the entry.
    pub async fn committed(mut self) -> Result<Offset, OutcomeUnknown> {
        self.decided().await.map(|()| self.offset)
    }

    /// Waits like `committed` without consuming the proposal. Must be awaited to completion at most
    /// once.
    pub async fn decided(&mut self) -> Result<(), OutcomeUnknown> {
        (&mut self.committed).await.unwrap_or(Err(OutcomeUnknown))
    }
}

/// Status of a replica.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Status {
    /// This replica's id.
    pub me: RaftId,
    /// Whether this replica is the leader.
    pub leads: bool,
    /// Whether this replica may serve requests: it is the leader and has applied an entry of its
    /// own term, and thus everything earlier leaders acknowledged (Ongaro's thesis, 6.4).
    pub serves: bool,
    /// The current leader, if known.
    pub leader: Option<RaftId>,
    /// The leader's node, if known.
    pub leader_node: Option<NodeId>,
    /// The highest term seen.
    pub term: Term,
    /// The last entry applied.
    pub applied: Index,
    /// Whether the replica is quiescent because the group is idle.
    pub quiescent: bool,
}

/// Counts of a driver's replicas by state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ReplicaCounts {
    /// Running replicas.
    pub replicas: u64,
    /// Running replicas that are quiescent.
    pub quiescent: u64,
    /// Running replicas without a known leader.
    pub leaderless: u64,
    /// Replicas that no longer participate in their group.
    pub broken: u64,
}

/// Counts since the driver's start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counters {
    /// Catch-up reads for lagging followers, from segments or from a large in-memory backlog.
    pub catch_up_reads: u64,
    /// Catch-up reads whose entries were already deleted.
    pub catch_up_misses: u64,
    /// Replica restarts caused by a log without capacity.
    pub restarts: u64,
    /// Entries rejected because the log had no capacity.
    pub refused: u64,
    /// Membership changes applied.
    pub changes: u64,
    /// Snapshots offered to remote replicas.
    pub snapshots_offered: u64,
    /// Snapshots installed by local replicas.
    pub snapshots_installed: u64,
    /// Snapshot chunk requests retried after a timeout.
    pub snapshots_resumed: u64,
    /// Failed snapshot transfers, incoming or outgoing.
    pub snapshots_failed: u64,
    /// Snapshot chunks sent.
    pub snapshot_chunks: u64,
    /// Snapshot bytes sent.
    pub snapshot_bytes: u64,
    /// New leaders observed by local replicas, including themselves.
    pub elections: u64,
    /// Raft messages produced by local replicas.
    pub messages: u64,
    /// Times a group led by this node quiesced.
    pub quiesced: u64,
    /// Replicas woken because their leader's node went silent or changed its incarnation.
    pub woken: u64,
    /// Reads served under a leader lease, without a quorum round trip.
    pub lease_reads: u64,
}

impl Counters {
    /// Adds another driver's counters.
    pub fn add(&mut self, other: &Self) {
        // The exhaustive pattern forces new fields to be added here.
        let Self {
            catch_up_reads: lag_reads,
            catch_up_misses: lag_gone,
            restarts: begun_anew,
            refused,
            changes,
            snapshots_offered,
            snapshots_installed,
            snapshots_resumed,
            snapshots_failed,
            snapshot_chunks: snapshot_pieces,
            snapshot_bytes,
            elections,
            messages,
            quiesced: rests,
            woken,
            lease_reads,
        } = other;
        self.catch_up_reads += lag_reads;
        self.catch_up_misses += lag_gone;
        self.restarts += begun_anew;
        self.refused += refused;
        self.changes += changes;
        self.snapshots_offered += snapshots_offered;
        self.snapshots_installed += snapshots_installed;
        self.snapshots_resumed += snapshots_resumed;
        self.snapshots_failed += snapshots_failed;
        self.snapshot_chunks += snapshot_pieces;
        self.snapshot_bytes += snapshot_bytes;
        self.elections += elections;
        self.messages += messages;
        self.quiesced += rests;
        self.woken += woken;
        self.lease_reads += lease_reads;
    }
}

/// Callback for each locally committed entry, in order. It must not call the driver.
type OnCommitted = Box<dyn Fn(GroupId, &Entry)>;
/// Callback for each locally installed snapshot. It must not call the driver.
type OnInstalled = Box<dyn Fn(GroupId, Index)>;

/// Callback for leader changes, with the leader's node and term if known. It must not call the
/// driver.
type OnLeader = Box<dyn Fn(GroupId, Option<(NodeId, Term)>)>;

/// Replicas by group. A hash map, because every message needs a lookup and a tree of thousands
/// would miss the CPU cache.
type Replicas<R> = FxHashMap<GroupId, Box<Replica<R>>>;

struct Inner<R: Rt> {
    rt: R,
    log: Log<R>,
    config: RaftConfig,
    raft: Config,
    logger: slog::Logger,
    replicas: RefCell<Replicas<R>>,
    /// Replicas that must no longer participate, with the reason.
    broken: RefCell<BTreeMap<GroupId, String>>,
    /// Replica ids that peers have addressed in groups whose local replica is broken; see
    /// [`Driver::is_addressed`].
    addressed: RefCell<BTreeMap<GroupId, BTreeSet<RaftId>>>,
    /// Groups being checked for corruption.
    verifying: RefCell<BTreeSet<GroupId>>,
    queues: RefCell<BTreeMap<NodeId, Rc<Queue>>>,
    peers: RefCell<Peers>,
    /// See [`crate::wire::Frame::incarnation`].
    incarnation: Cell<u64>,
    /// Pending syncs of all groups, ordered by journal position.
    due: RefCell<BTreeSet<(Lsn, GroupId)>>,
    sync_pending: Notify,
    /// Locally led groups whose followers may not know the latest commit index; see
    /// `driver/commits.rs`.
    unannounced: RefCell<BTreeMap<GroupId, commits::UnannouncedCommit>>,
    committed: Notify,
    stopping: Cell<bool>,
    counters: Cell<Counters>,
    on_committed: RefCell<Option<OnCommitted>>,
    on_leader: RefCell<Option<OnLeader>>,
    on_installed: RefCell<Option<OnInstalled>>,
    snapshots: RefCell<Snapshots<R>>,
    /// Adaptive rate of traffic to lagging replicas.
    catch_up_rate: RefCell<CatchUpRate>,
    catch_up_limiter: RefCell<RateLimiter>,
    /// Held by the catch-up read that is next in line at the rate limiter.
    catch_up_order: tokio::sync::Mutex<()>,
}

/// Driver of all Raft groups on one core. Cheap to clone.
pub struct Driver<R: Rt>(Rc<Inner<R>>);

impl<R: Rt> Clone for Driver<R> {
    fn clone(&self) -> Self {
        Self(Rc::clone(&self.0))
    }
}

impl<R: Rt> Driver<R> {
    /// Starts a driver without groups on this core's log. Its tasks run until [`Driver::stop`].
    #[must_use]
    pub fn start(rt: R, log: Log<R>, config: RaftConfig) -> Self {
        let inner = Inner {
            raft: config.raft(),
            peers: RefCell::new(Peers::new(config.election_ticks as u64)),
            incarnation: Cell::new(Self::new_incarnation(
                &rt,
                config.lease_drift_percent.is_some(),
            )),
            logger: logger(),
            rt: rt.clone(),
            log,
            config,
            replicas: RefCell::default(),
            broken: RefCell::default(),
            addressed: RefCell::default(),
            verifying: RefCell::default(),
            queues: RefCell::default(),
            due: RefCell::default(),
            sync_pending: Notify::new(),
            unannounced: RefCell::default(),
            committed: Notify::new(),
            stopping: Cell::new(false),
            counters: Cell::default(),
            on_committed: RefCell::default(),
            on_leader: RefCell::default(),
            on_installed: RefCell::default(),
            snapshots: RefCell::default(),
            catch_up_rate: RefCell::default(),
            catch_up_limiter: RefCell::default(),
            catch_up_order: tokio::sync::Mutex::default(),
        };
        let this = Self(Rc::new(inner));
        let ticks = this.clone();
        rt.spawn("raft ticks", SchedulingClass::Serve, async move { ticks.tick().await });
        let syncs = this.clone();
        rt.spawn("raft pending syncs", SchedulingClass::Serve, async move {
            syncs.complete_syncs().await
        });
        let announcer = this.clone();
        rt.spawn("raft commits", SchedulingClass::Serve, async move {
            announcer.announce_commits().await
        });
        this
    }

    /// Stops the tasks of the driver and its links. The journal is not affected.
    pub fn stop(&self) {
        self.0.stopping.set(true);
        self.0.sync_pending.notify_waiters();
        self.0.committed.notify_waiters();
        self.0.queues.borrow().values().for_each(|queue| queue.wake());
        for replica in self.0.replicas.borrow_mut().values_mut() {
            replica.fail_waiters();
        }
    }

    /// Whether [`Driver::stop`] was called.
    #[must_use]
    pub fn is_stopping(&self) -> bool {
        self.0.stopping.get()
    }

    /// Returns the runtime.
    #[must_use]
    pub fn rt(&self) -> &R {
        &self.0.rt
    }

    /// Registers a callback for each locally committed entry, in order. It must not call the
    /// driver.
    pub fn on_committed(&self, callback: impl Fn(GroupId, &Entry) + 'static) {
        *self.0.on_committed.borrow_mut() = Some(Box::new(callback));
    }

    /// Registers a callback for leader changes, with the leader's node and term if known. It must
    /// not call the driver.
    pub fn on_leader(&self, callback: impl Fn(GroupId, Option<(NodeId, Term)>) + 'static) {
        *self.0.on_leader.borrow_mut() = Some(Box::new(callback));
    }

    /// Registers a callback for each installed snapshot, called once the snapshot is durable. It
    /// must not call the driver.
    ///
    /// All entries up to the given index are committed and are not reported individually.
    pub fn on_installed(&self, callback: impl Fn(GroupId, Index) + 'static) {
        *self.0.on_installed.borrow_mut() = Some(Box::new(callback));
    }

    /// Creates a replica of a group that never had one on this node.
    ///
    /// `members` is the group's initial membership, even if this replica was added later. The
    /// replica learns later changes from the log.
    pub fn create(
        &self,
        group: GroupId,
        config: GroupConfig,
        members: &Membership,
    ) -> Result<(), LogError> {
        self.0.log.create_replica(group, config, members.encode())?;
        self.start_replica(group, None)
            .map_err(|e| LogError::Replica { group, what: e.to_string() })
    }

    /// Opens a replica that exists in the log. All its data must be durable, as it is after
    /// startup. A corrupt replica is retired instead.
    pub fn open(&self, group: GroupId) -> Result<(), OpenError> {
        if let Some(what) = self.0.log.damaged(group) {
            self.retire(group, what);
            return Ok(());
        }
        self.start_replica(group, Some(self.0.rt.mono()))
    }

    /// Starts a replica that exists in the log. `restarted_at` is the current time if the replica
    /// has run before.
    fn start_replica(&self, group: GroupId, restarted_at: Option<Nanos>) -> Result<(), OpenError> {
        let inner = &self.0;
        let mut replica =
            Replica::open(&inner.log, group, &inner.raft, inner.config.seed, &inner.logger)?;
        replica.with_raft(|raw| raw.raft.skip_bcast_commit(!self.has_eager_commit(group)));
        replica.restarted_at = restarted_at;
        for node in replica.members.nodes.values() {
            self.queue(*node);
        }
        inner.replicas.borrow_mut().insert(group, Box::new(replica));
        Ok(())
    }

    /// Converts an unreplicated group into a Raft group. `members` must name only this replica,
    /// which becomes leader shortly.
    pub async fn adopt(&self, group: GroupId, members: &Membership) -> Result<(), LogError> {
        let lsn = self.0.log.replicate(group, members.encode())?;
        self.0.log.synced(lsn).await?;
        self.open(group).map_err(|e| LogError::Replica { group, what: e.to_string() })?;
        self.campaign(group);
        Ok(())
    }

    /// Starts an election without waiting for the election timeout. Has no effect if the other
    /// replicas have a live leader, or if it could violate a lease.
    pub fn campaign(&self, group: GroupId) {
        self.with(group, |replica| {
            if self.leases_enabled()
                && !replica.is_sole_member()
                && (replica.leader().is_some() || self.recently_restarted(replica))
            {
                return;
            }
            replica.wake();
            // Raft rejects this if the replica is not eligible to lead.
            let _ = replica.with_raft(|raw| raw.campaign());
        });
    }

    /// Persists the applied index as the commit index and waits until it is durable.
    ///
    /// Otherwise a restart may forget the commit index until a leader resends it. Call this before
    /// an irreversible action that depends on it.
    pub async fn persist_commit(&self, group: GroupId) -> Result<(), LogError> {
        let put = self.with(group, |replica| {
            if replica.applied > replica.hard.commit {
                let hard = HardState { commit: replica.applied, ..replica.hard };
                replica.last_lsn = self.0.log.set_hard_state(group, hard)?;
                replica.hard = hard;
            }
            Ok(replica.last_lsn)
        });
        self.0.log.synced(put.unwrap_or(Err(LogError::UnknownGroup { group }))?).await
    }

    /// Stops participating in a group. Its data stays in the log.
    pub fn close(&self, group: GroupId) {
        let mut replicas = self.0.replicas.borrow_mut();
        let gone = self.remove_replica(&mut replicas, group, false);
        drop(replicas);
        self.0.broken.borrow_mut().remove(&group);
        self.0.addressed.borrow_mut().remove(&group);
        if let Some(mut replica) = gone {
            replica.fail_waiters();
        }
    }

    /// Removes a replica, and wakes its quiescent followers if it is the leader or just was
    /// (`led`).
    fn remove_replica(
        &self,
        replicas: &mut Replicas<R>,
        group: GroupId,
        led: bool,
    ) -> Option<Box<Replica<R>>> {
        let gone = replicas.remove(&group)?;
        if led || gone.is_leader() {
            self.begin_incarnation(replicas);
        }
        self.notify_leader(group, None);
        Some(gone)
    }

    /// Returns the groups with a running local replica.
    #[must_use]
    pub fn all(&self) -> Vec<GroupId> {
        self.groups(|_| true)
    }

    /// Returns a replica's status, or `None` if it is absent or broken.
    #[must_use]
    pub fn status(&self, group: GroupId) -> Option<Status> {
        let replicas = self.0.replicas.borrow();
        let replica = replicas.get(&group)?;
        Some(Status {
            me: replica.members.me,
            leads: replica.is_leader(),
            serves: replica.is_leader()
                && self.0.log.term_of(group, replica.applied) == Some(replica.term()),
            leader: replica.leader(),
            leader_node: replica.leader().and_then(|leader| replica.node_of(leader)),
            term: replica.term(),
            applied: replica.applied,
            quiescent: replica.quiescent,
        })
    }

    /// Returns the counters since the driver started.
    #[must_use]
    pub fn counters(&self) -> Counters {
        self.0.counters.get()
    }

    fn count(&self, count: impl FnOnce(&mut Counters)) {
        let mut counters = self.0.counters.get();
        count(&mut counters);
        self.0.counters.set(counters);
    }

    /// Returns the membership the local replica has applied, or `None` if the replica is absent or
    /// broken.
    #[must_use]
    pub fn members(&self, group: GroupId) -> Option<Membership> {
        self.0.replicas.borrow().get(&group).map(|replica| replica.members.clone())
    }

    /// Returns each replica's match index, or `None` if the local replica is not the leader.
    #[must_use]
    pub fn matched(&self, group: GroupId) -> Option<BTreeMap<RaftId, Index>> {
        let replicas = self.0.replicas.borrow();
        let replica = replicas.get(&group).filter(|replica| replica.is_leader())?;
        Some(
            replica
                .raw
                .raft
                .prs()
                .iter()
                .map(|(id, progress)| (*id, Index(progress.matched)))
                .collect(),
        )
    }

    /// Returns the match index of replica `id`, or `None` if it is unknown or the local replica is
    /// not the leader.
    #[must_use]
    pub fn matched_by(&self, group: GroupId, id: RaftId) -> Option<Index> {
        let replicas = self.0.replicas.borrow();
        let replica = replicas.get(&group).filter(|replica| replica.is_leader())?;
        replica.raw.raft.prs().get(id).map(|progress| Index(progress.matched))
    }

    /// Counts the local replicas by state, in linear time.
    #[must_use]
    pub fn replica_counts(&self) -> ReplicaCounts {
        let mut counts = ReplicaCounts {
            broken: self.0.broken.borrow().len() as u64,
            ..ReplicaCounts::default()
        };
        for replica in self.0.replicas.borrow().values() {
            counts.replicas += 1;
            counts.quiescent += u64::from(replica.quiescent);
            counts.leaderless += u64::from(replica.leader().is_none());
        }
        counts
    }

    /// Returns the reason a replica is broken, if it is.
    #[must_use]
    pub fn broken(&self, group: GroupId) -> Option<String> {
        self.0.broken.borrow().get(&group).cloned()
    }

    /// Returns the groups whose local replica is broken.
    #[must_use]
    pub fn all_broken(&self) -> Vec<GroupId> {
        self.0.broken.borrow().keys().copied().collect()
    }

    /// Returns the send queue for a node.
    pub(crate) fn queue(&self, node: NodeId) -> Rc<Queue> {
        let new = || Rc::new(Queue::new(self.0.config.queue_bytes_max));
        Rc::clone(self.0.queues.borrow_mut().entry(node).or_insert_with(new))
    }

    /// Proposes a batch, whose header has been parsed and checked. The batch gets its offset and
    /// goes to the journal and to followers.
    pub fn propose(
        &self,
        group: GroupId,
        mut batch: BytesMut,
        header: &Header,
    ) -> Result<Proposed, ProposeError> {
        let log = &self.0.log;
        self.with(group, |replica| {
            require_leader(replica)?;
            replica.wake();
            let (reply, committed) = oneshot::channel();
            if let Some(offset) = log.find_duplicate(group, header, self.0.rt.wall_ms())? {
                // The original batch is at or before the last entry, so wait for that entry.
                let last = log.replica(group).ok_or(ProposeError::Unknown(group))?;
                replica.waiters.push_back(Waiter {
                    index: last.last_index,
                    term: last.last_term,
                    began: self.0.rt.mono(),
                    reply,
                });
                self.notify_applied(replica);
                return Ok(Proposed { offset, duplicate: true, committed });
            }
            if !log.has_capacity() {
                log.admit(batch.len())?;
                return Err(ProposeError::Busy);
            }
            let (_, offset) = log.end_of(group).ok_or(ProposeError::Unknown(group))?;
            millpond_batch::stamp(&mut batch, offset.0, millpond_log::epoch_of(replica.term()));
            let mut proposal = Message { from: replica.members.me, ..Message::default() };
            proposal.set_msg_type(MessageType::MsgPropose);
            proposal.entries.push(Entry { data: batch.freeze(), ..Entry::default() });
            replica.with_raft(|raw| raw.step(proposal)).map_err(|_| ProposeError::Busy)?;
            let (index, term) = (Index(replica.raw.raft.raft_log.last_index()), replica.term());
            replica.waiters.push_back(Waiter { index, term, began: self.0.rt.mono(), reply });
            Ok(Proposed { offset, duplicate: false, committed })
        })
        .unwrap_or(Err(ProposeError::Unknown(group)))
    }

    /// Proposes a membership change. Fails while another change is in progress.
    pub fn change(&self, group: GroupId, changes: &[Change]) -> Result<(), ProposeError> {
        let change = crate::change::message(changes);
        self.with(group, |replica| {
            require_leader(replica)?;
            replica.wake();
            if replica.raw.raft.has_pending_conf() {
                return Err(ProposeError::Busy);
            }
            replica
                .with_raft(|raw| raw.propose_conf_change(Vec::new(), change))
                .map_err(|_| ProposeError::Busy)
        })
        .unwrap_or(Err(ProposeError::Unknown(group)))
    }

    /// Runs `action` on a replica, then processes Raft's resulting `Ready`.
    fn with<T>(&self, group: GroupId, action: impl FnOnce(&mut Replica<R>) -> T) -> Option<T> {
        let mut replicas = self.0.replicas.borrow_mut();
        let replica = replicas.get_mut(&group)?;
        let led = replica.is_leader();
        let result = action(replica);
        let driven = self.drive(replica);
        for wanted in replica.raw.store().take_catch_up_reads() {
            let this = self.clone();
            self.0.rt.spawn("raft reads", SchedulingClass::Background, async move {
                this.fetch(group, wanted).await
            });
        }
        if replica.raw.store().wants_snapshot() {
            self.take_snapshot(group);
        }
        let broken = self.broken(group);
        if (broken.is_some() || driven.is_err())
            && let Some(gone) = self.remove_replica(&mut replicas, group, led)
        {
            match (broken, driven) {
                (Some(why), _) => {
                    let term = gone.term().0;
                    tracing::error!(
                        group = group.0,
                        term,
                        why,
                        "replica is offline until it is repaired"
                    );
                }
                (None, Err(error)) => self.on_write_rejected(*gone, group, &error),
                (None, Ok(())) => {}
            }
        }
        Some(result)
    }

    async fn tick(&self) {
        let mut ticks = 0_usize;
        while !self.is_stopping() {
            self.0.rt.sleep(self.0.config.tick).await;
            ticks += 1;
            if ticks.is_multiple_of(self.0.config.heartbeat_ticks) {
                self.0.queues.borrow().values().for_each(|queue| queue.request_heartbeat());
            }
            self.check_peers();
            self.handle_corruption();
            self.0.catch_up_rate.borrow_mut().tick();
            self.tick_snapshots();
            for group in self.groups(|replica| !replica.quiescent) {
                self.with(group, |replica| {
                    self.expire_reads(replica);
                    self.expire_transfer(replica);
                    replica.with_raft(|raw| raw.tick());
                    replica.idle_ticks += 1;
                    self.quiesce_if_idle(replica);
                });
                self.0.rt.yield_if_needed().await;
            }
        }
    }

    /// Returns the sorted ids of the groups whose local replica satisfies `which`.
    fn groups(&self, which: impl Fn(&Replica<R>) -> bool) -> Vec<GroupId> {
        let replicas = self.0.replicas.borrow();
        let mut groups: Vec<GroupId> = replicas
            .iter()
            .filter(|(_, replica)| which(replica))
            .map(|(group, _)| *group)
            .collect();
        groups.sort_unstable();
        groups
    }

    async fn complete_syncs(&self) {
        while !self.is_stopping() {
            let first = self.0.due.borrow().first().map(|(lsn, _)| *lsn);
            let Some(lsn) = first else {
                self.0.sync_pending.notified().await;
                continue;
            };
            if self.0.log.synced(lsn).await.is_err() {
                // The journal has stopped, so the node is about to stop too.
                return;
            }
            let synced = self.0.log.synced_lsn();
            while let Some((_, group)) = self.due_until(synced) {
                self.with(group, |replica| {
                    while let Some(pending) =
                        replica.pending_syncs.pop_front_if(|pending| pending.lsn <= synced)
                    {
                        self.complete_sync(replica, pending);
                    }
                });
                self.0.rt.yield_if_needed().await;
            }
        }
    }

    fn due_until(&self, synced: Lsn) -> Option<(Lsn, GroupId)> {
        let mut due = self.0.due.borrow_mut();
        let first = *due.first().filter(|(lsn, _)| *lsn <= synced)?;
        due.remove(&first);
        Some(first)
    }
}

/// Fails with `NotLeader` unless the replica is the leader.
fn require_leader<R: Rt>(replica: &Replica<R>) -> Result<(), ProposeError> {
    if replica.is_leader() {
        return Ok(());
    }
    let leader = replica.leader().and_then(|id| replica.node_of(id));
    Err(ProposeError::NotLeader { leader })
}
