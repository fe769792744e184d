//! State shared by the cores and the control thread: lifecycle stage, listener ports and metrics.

use crate::{addresses::Addresses, hosts::Hosts, watch::Watch};
use millpond_metadata::catalog::DiskGeneration;
use millpond_resources::evaluator::Turn;
use millpond_router::TransactionTable;
use millpond_telemetry::{
    metrics::{CoreSnapshot, History},
    profiler::Profiler,
};
use std::{
    fmt,
    sync::{
        Arc, Mutex, MutexGuard, OnceLock, PoisonError,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
};

/// A connection attempt by a node of another cluster that expects one of its members at this
/// address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ForeignContact {
    /// That cluster.
    pub cluster: u64,
    /// The connecting node.
    pub from: u64,
    /// The node it expected to reach.
    pub to: u64,
    /// Where it connected from.
    pub peer: String,
}

/// A node's ids and its number of log directories.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Identity {
    /// The cluster.
    pub cluster_id: u64,
    /// The node.
    pub node_id: u64,
    /// Number of log directories, named `core-00` to `core-NN`.
    pub log_dirs: u16,
}

impl Identity {
    /// The cluster id in hexadecimal.
    #[must_use]
    pub fn cluster(&self) -> String {
        format!("{:016x}", self.cluster_id)
    }
}

/// Lifecycle stage of the node. Only moves forward.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Stage {
    /// The node's identity is not known yet.
    Starting,
    /// The identity is established and journals are being recovered.
    Recovering(Identity),
    /// Clients are being served.
    Serving {
        /// The node's identity.
        identity: Identity,
        /// The port shared by all cores.
        port: u16,
        /// The dedicated port of each core.
        ports: Arc<[u16]>,
    },
    /// Shutting down: accepted requests complete, new ones are not accepted.
    Stopping,
}

impl Stage {
    /// Returns the node's identity if this stage carries it.
    fn identity(&self) -> Option<Identity> {
        match self {
            Self::Recovering(identity) | Self::Serving { identity, .. } => Some(*identity),
            Self::Starting | Self::Stopping => None,
        }
    }

    fn rank(&self) -> u8 {
        match self {
            Self::Starting => 0,
            Self::Recovering(_) => 1,
            Self::Serving { .. } => 2,
            Self::Stopping => 3,
        }
    }
}

/// Error that prevented a core from starting.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{doing}: {why}")]
pub struct StartFailed {
    /// The operation that failed.
    pub doing: String,
    /// The cause.
    pub why: String,
    /// Advice for the operator.
    pub advice: String,
}

impl StartFailed {
    /// Creates an error from the failed operation, its cause and advice for the operator.
    pub fn new(
        doing: impl Into<String>,
        why: impl fmt::Display,
        advice: impl Into<String>,
    ) -> Self {
        Self { doing: doing.into(), why: why.to_string(), advice: advice.into() }
    }
}

/// The listener ports of one core.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CorePorts {
    /// The port that it shares with all cores.
    pub all: u16,
    /// The core's dedicated port.
    pub own: u16,
}

/// State shared by all threads of a node. Locks are held briefly, about once a second, and not on
/// the request path, except for those of the last two fields.
#[derive(Debug)]
pub struct Shared {
    stage: Watch<Stage>,
    /// Set by the first stage that carries it, and kept during shutdown.
    identity: OnceLock<Identity>,
    drained: Watch<usize>,
    listeners: Watch<Vec<Option<CorePorts>>>,
    snapshots: Mutex<Vec<CoreSnapshot>>,
    history: Mutex<History>,
    catching_up: AtomicBool,
    /// When the latest successful catch-up with the catalog began, in monotonic ns; 0 for never.
    caught_up_at: AtomicU64,
    /// Disk generation counter.
    disk_generation: AtomicU64,
    /// Random id of this process start.
    start: AtomicU64,
    /// Addresses of the other nodes by their names.
    pub addresses: Addresses,
    /// Addresses of the nodes of other regions by their names.
    pub region_hosts: Hosts,
    /// The profile and the query statistics. Commands lock them only while they are switched on.
    pub profiler: Profiler,
    /// The seconds between two searches for expired documents: `ttlMonitorSleepSecs`.
    pub expiry_period: tokio::sync::watch::Sender<u32>,
    foreign_contact: Mutex<Option<ForeignContact>>,
    /// Unlike the other locks, this is awaited, and held for as long as an evaluation takes.
    pub(crate) evaluation_turn: Turn,
    pub(crate) transactions: Arc<TransactionTable>,
}

impl Default for Shared {
    fn default() -> Self {
        Self::new()
    }
}

impl Shared {
    /// Creates the state of a node that is starting.
    #[must_use]
    pub fn new() -> Self {
        Self {
            stage: Watch::new(Stage::Starting),
            transactions: Arc::new(TransactionTable::new()),
            identity: OnceLock::new(),
            drained: Watch::default(),
            listeners: Watch::default(),
            snapshots: Mutex::default(),
            history: Mutex::default(),
            catching_up: AtomicBool::new(false),
            caught_up_at: AtomicU64::new(0),
            disk_generation: AtomicU64::new(0),
            start: AtomicU64::new(0),
            addresses: Addresses::default(),
            region_hosts: Hosts::default(),
            profiler: Profiler::default(),
            expiry_period: tokio::sync::watch::Sender::new(60),
            evaluation_turn: Turn::default(),
            foreign_contact: Mutex::default(),
        }
    }

    /// Records that a node of another cluster expected one of its members at this address.
    pub fn record_foreign_contact(&self, contact: ForeignContact) {
        *self.foreign_contact.lock().expect("no code panics while it holds this lock") =
            Some(contact);
    }

    /// Returns the latest connection attempt by a node of another cluster.
    #[must_use]
    pub fn foreign_contact(&self) -> Option<ForeignContact> {
        self.foreign_contact.lock().expect("no code panics while it holds this lock").clone()
    }

    /// Records that all cores have each change of the catalog that was acknowledged before `time`.
    pub(crate) fn note_caught_up(&self, time: u64) {
        self.caught_up_at.fetch_max(time, Ordering::Release);
    }

    pub(crate) fn caught_up_at(&self) -> Option<u64> {
        Some(self.caught_up_at.load(Ordering::Acquire)).filter(|time| *time > 0)
    }

    /// Returns the current lifecycle stage.
    #[must_use]
    pub fn stage(&self) -> Stage {
        self.stage.read(Stage::clone)
    }

    /// Returns the node's identity once it is known.
    #[must_use]
    pub fn identity(&self) -> Option<Identity> {
        self.identity.get().copied()
    }

    /// Advances to `next` unless the node has already reached or passed it.
    pub fn advance(&self, next: Stage) {
        if let Some(identity) = next.identity() {
            // All stages carry the same identity.
            let _ = self.identity.set(identity);
        }
        self.stage.change(|now| {
            let forward = next.rank() > now.rank();
            if forward {
                *now = next;
            }
            forward
        });
    }

    /// Signals all cores to stop.
    pub fn stop(&self) {
        self.advance(Stage::Stopping);
    }

    /// Whether the node is shutting down.
    #[must_use]
    pub fn is_stopping(&self) -> bool {
        self.stage.read(|stage| matches!(stage, Stage::Stopping))
    }

    /// Waits until the stage is one that `enough` accepts, and returns it.
    pub async fn reached(&self, mut enough: impl FnMut(&Stage) -> bool) -> Stage {
        self.stage.wait_for(|stage| enough(stage).then(|| stage.clone())).await
    }

    /// Runs `work`; cancels it and returns `None` if shutdown starts first.
    pub async fn unless_stopping<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        let stopping = async {
            self.reached(|stage| *stage == Stage::Stopping).await;
            None
        };
        futures_lite::future::or(async { Some(work.await) }, stopping).await
    }

    /// Publishes the ports that `core`, one of `cores`, has bound.
    pub fn publish_ports(&self, cores: usize, core: u16, all: u16, own: u16) {
        self.listeners.change(|listeners| {
            listeners.resize(cores.max(listeners.len()), None);
            if let Some(slot) = listeners.get_mut(usize::from(core)) {
                *slot = Some(CorePorts { all, own });
            }
            true
        });
    }

    /// Waits until at least one core has published its ports and `enough` returns a value. Returns
    /// `None` if shutdown starts first.
    pub async fn wait_for_ports<T>(
        &self,
        mut enough: impl FnMut(&[Option<CorePorts>]) -> Option<T>,
    ) -> Option<T> {
        self.unless_stopping(
            self.listeners
                .wait_for(|listeners| if listeners.is_empty() { None } else { enough(listeners) }),
        )
        .await
    }

    /// Sets whether this node is catching up on metadata.
    pub fn set_catching_up(&self, catching_up: bool) {
        self.catching_up.store(catching_up, Ordering::Relaxed);
    }

    /// Whether this node is catching up on metadata, during which clients get a retriable error.
    #[must_use]
    pub fn is_catching_up(&self) -> bool {
        self.catching_up.load(Ordering::Relaxed)
    }

    /// Sets the disk generation.
    pub fn set_disk_generation(&self, generation: DiskGeneration) {
        self.start.store(generation.start, Ordering::Relaxed);
        self.disk_generation.store(generation.count, Ordering::Relaxed);
    }

    /// Returns the disk generation.
    #[must_use]
    pub fn disk_generation(&self) -> DiskGeneration {
        DiskGeneration {
            count: self.disk_generation.load(Ordering::Relaxed),
            start: self.start.load(Ordering::Relaxed),
        }
    }

    /// Records that one more core has no requests in flight.
    pub fn core_drained(&self) {
        self.drained.change(|n| {
            *n += 1;
            true
        });
    }

    /// Waits until `cores` cores have no request under way.
    pub async fn all_drained(&self, cores: usize) {
        self.drained.wait_for(|n| (*n >= cores).then_some(())).await;
    }

    fn table(&self) -> MutexGuard<'_, Vec<CoreSnapshot>> {
        self.snapshots.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Stores a core's latest metrics.
    pub fn report(&self, snapshot: CoreSnapshot) {
        let mut table = self.table();
        table.retain(|s| s.core != snapshot.core);
        table.push(snapshot);
        table.sort_by_key(|s| s.core);
    }

    /// Locks the node's history. The guard must not be held across an await.
    pub fn history(&self) -> MutexGuard<'_, History> {
        self.history.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Adds the latest metrics to the history, if a sample is due at `now_ms`.
    pub(crate) fn advance_history(&self, now_ms: i64) {
        self.history().advance(now_ms, &self.table());
    }

    /// Returns the latest metrics of each core.
    #[must_use]
    pub fn snapshots(&self) -> Vec<CoreSnapshot> {
        self.table().clone()
    }
}
