//! Drives all Raft groups of one core: proposals, journal writes and messages to other nodes.
//!
//! All groups share the core's journal, so one write and one sync cover all their pending appends.
//! All their messages to a node share one queue ([`Queue`]) and are sent in one frame. Three
//! background tasks do the waiting: for ticks, for journal syncs, and to announce commits.
//!
//! State belongs to the components listed in [`Inner`], which never call the driver. The modules
//! here are the operations that combine them:
//!
//! - the write path: `propose`, then `ready`; on followers `incoming`, then `ready`; `commits`
//! - `reads`: linearizable reads
//! - `lifecycle`, `leadership`: opening and closing replicas; elections and failure detection
//! - `partners`: the nodes that get heartbeats
//! - `catch_up`, `snapshot_send`, `snapshot_receive`: lagging followers
//! - `damage`: corrupt replicas
//! - `inspect`: status and counters

mod catch_up;
mod commits;
mod damage;
mod incoming;
mod inspect;
mod leadership;
mod lifecycle;
mod partners;
mod propose;
mod reads;
mod ready;
mod snapshot_receive;
mod snapshot_send;

pub use crate::{
    config::RaftConfig,
    proposal::{OutcomeUnknown, ProposeError, Proposed},
    replica::ReadError,
    status::{Counters, PeerStatus, ReplicaCounts, Status},
};

use crate::{
    callbacks::Callbacks,
    early_votes::EarlyVotes,
    health::Health,
    logger::logger,
    peers::{Peers, new_incarnation},
    pending::{SyncQueue, UnannouncedCommits},
    queue::{Queue, SendQueues},
    replica::Replica,
    snapshot::{IncomingSnapshots, OutgoingSnapshots},
    throttle::Throttle,
    wire::{Envelope, Payload},
};
use futures_lite::future::or;
use millpond_log::Log;
use millpond_runtime::{
    FxHashMap, FxHashSet, GroupId, Index, NodeId, Rt, Runtime, SchedulingClass, Term,
};
use raft::eraftpb::{Entry, Message};
use std::{
    cell::{Cell, RefCell},
    rc::Rc,
    time::Duration,
};
use tokio::sync::Notify;

/// The pause between the ticks of an idle driver. They only look for corruption then.
const IDLE_PAUSE: Duration = Duration::from_secs(1);

/// Replicas by group. A hash map, because every message needs a lookup and a tree of thousands
/// would miss the CPU cache.
type Replicas = FxHashMap<GroupId, Box<Replica>>;

/// The environment and the components of a driver.
struct Inner {
    rt: Runtime,
    log: Log,
    config: RaftConfig,
    logger: slog::Logger,
    /// See [`crate::wire::Frame::incarnation`].
    incarnation: Cell<u64>,
    stopping: Cell<bool>,
    /// Ends the pause of an idle driver: it has its first peer, or a new replica.
    has_work: Notify,
    counters: Cell<Counters>,

    replicas: RefCell<Replicas>,
    health: RefCell<Health>,
    /// The groups whose store is building. Outlives restarts of their replicas.
    building: RefCell<FxHashSet<GroupId>>,
    early_votes: RefCell<EarlyVotes>,
    peers: RefCell<Peers>,
    /// The requests of followers for a read index that wait for the next batch of their group.
    batched_reads: RefCell<FxHashMap<GroupId, Vec<Message>>>,
    queues: SendQueues,
    syncs: SyncQueue,
    unannounced: UnannouncedCommits,
    outgoing_snapshots: RefCell<OutgoingSnapshots>,
    incoming_snapshots: IncomingSnapshots,
    throttle: Throttle,
    callbacks: Callbacks,
}

/// Driver of all Raft groups on one core. Cheap to clone.
pub struct Driver(Rc<Inner>);

impl Clone for Driver {
    fn clone(&self) -> Self {
        Self(Rc::clone(&self.0))
    }
}

impl Driver {
    /// Starts a driver without groups on this core's log. Its tasks run until [`Driver::stop`].
    #[must_use]
    pub fn start(rt: Runtime, log: Log, config: RaftConfig) -> Self {
        let inner = Inner {
            rt: rt.clone(),
            log,
            logger: logger(),
            incarnation: Cell::new(new_incarnation(rt.rand(), config.leases_enabled())),
            stopping: Cell::new(false),
            has_work: Notify::new(),
            counters: Cell::default(),
            replicas: RefCell::default(),
            health: RefCell::default(),
            building: RefCell::default(),
            early_votes: RefCell::default(),
            peers: RefCell::new(Peers::new(config.election_ticks as u64)),
            batched_reads: RefCell::default(),
            queues: SendQueues::new(config.queue_bytes_max),
            syncs: SyncQueue::default(),
            unannounced: UnannouncedCommits::default(),
            outgoing_snapshots: RefCell::new(OutgoingSnapshots::new(config.snapshots_max)),
            incoming_snapshots: IncomingSnapshots::new(config.snapshots_max),
            throttle: Throttle::default(),
            callbacks: Callbacks::default(),
            config,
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
        self.0.has_work.notify_one();
        self.0.syncs.wake();
        self.0.unannounced.wake();
        self.0.queues.wake_all();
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
    pub fn rt(&self) -> &Runtime {
        &self.0.rt
    }

    /// Registers a callback for each locally committed entry, in order. It must not call the
    /// driver.
    pub fn on_committed(&self, callback: impl Fn(GroupId, &Entry) + 'static) {
        self.0.callbacks.set_committed(Box::new(callback));
    }

    /// Registers a callback for leader changes, with the leader's node and term if known. It must
    /// not call the driver.
    pub fn on_leader(&self, callback: impl Fn(GroupId, Option<(NodeId, Term)>) + 'static) {
        self.0.callbacks.set_leader(Box::new(callback));
    }

    /// Registers a callback for each installed snapshot, called once the snapshot is durable. It
    /// must not call the driver.
    ///
    /// All entries up to the given index are committed and are not reported individually.
    pub fn on_installed(&self, callback: impl Fn(GroupId, Index) + 'static) {
        self.0.callbacks.set_installed(Box::new(callback));
    }

    /// Runs `action` on a replica, then processes Raft's resulting `Ready`.
    fn with<T>(&self, group: GroupId, action: impl FnOnce(&mut Replica) -> T) -> Option<T> {
        let mut replicas = self.0.replicas.borrow_mut();
        let replica = replicas.get_mut(&group)?;
        let led = replica.is_leader();
        let result = action(replica);
        let driven = self.drive(replica);
        for wanted in replica.storage().take_catch_up_reads() {
            let this = self.clone();
            self.0.rt.spawn("raft reads", SchedulingClass::Background, async move {
                this.fetch(group, wanted).await
            });
        }
        if replica.storage().wants_snapshot() {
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

    /// Runs all timers until the driver stops.
    async fn tick(&self) {
        let mut ticks = 0_usize;
        while !self.is_stopping() {
            if self.is_idle() {
                or(self.0.has_work.notified(), self.0.rt.sleep(IDLE_PAUSE)).await;
            }
            self.0.rt.sleep(self.0.config.tick).await;
            ticks += 1;
            if ticks.is_multiple_of(self.0.config.heartbeat_ticks) {
                self.send_heartbeats(ticks / self.0.config.heartbeat_ticks);
            }
            self.check_peers();
            self.handle_corruption();
            self.0.throttle.tick();
            self.send_snapshot_keepalives();
            self.expire_outgoing_snapshots();
            for group in self.groups(|replica| !replica.is_quiescent()) {
                self.with(group, |replica| {
                    let is_idle = replica.tick(&self.0.config, self.0.rt.mono());
                    if is_idle {
                        self.try_quiesce(replica);
                    }
                });
                self.0.rt.yield_if_needed().await;
            }
        }
    }

    /// Whether no timeout depends on the ticks: there is no other node, and no active group.
    fn is_idle(&self) -> bool {
        self.0.queues.is_empty() && self.0.replicas.borrow().values().all(|it| it.is_quiescent())
    }

    /// Returns the sorted ids of the groups whose local replica satisfies `which`.
    fn groups(&self, which: impl Fn(&Replica) -> bool) -> Vec<GroupId> {
        let replicas = self.0.replicas.borrow();
        let mut groups: Vec<GroupId> = replicas
            .iter()
            .filter(|(_, replica)| which(replica))
            .map(|(group, _)| *group)
            .collect();
        groups.sort_unstable();
        groups
    }

    fn count(&self, count: impl FnOnce(&mut Counters)) {
        let mut counters = self.0.counters.get();
        count(&mut counters);
        self.0.counters.set(counters);
    }

    /// Returns the send queue for a node.
    pub(crate) fn queue(&self, node: NodeId) -> Rc<Queue> {
        if self.0.queues.is_empty() {
            self.0.has_work.notify_one();
        }
        self.0.queues.get_or_create(node)
    }

    /// Queues a message that bypasses Raft.
    fn send(&self, node: NodeId, group: GroupId, payload: Payload) {
        self.queue(node).push(Envelope { group, payload });
    }
}
