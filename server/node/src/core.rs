//! Per-core state: logs, partitions, routing tables and memory pools.

use crate::{
    NodeConfig, Shared,
    budget::{Pool, RequestPools},
    clock::Clock,
    cluster::Cluster,
    config::MemoryPlan,
    groups::CoordinatorHandle,
    mesh::Call,
    metrics::CoreSnapshot,
    partition::Partition,
    produce::{ForwardedQueue, ProduceRules, Validator},
    shared::Identity,
    transfer_queue::TransferQueues,
};
use millpond_log::Log;
use millpond_metadata::{
    catalog::{Catalog, LogDirId},
    quota::Quotas,
};
use millpond_raft::{Driver, RaftConfig};
use millpond_runtime::{CoreId, FxHashMap, GroupId, Offset, Rt, mailbox::Sender};
use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    rc::Rc,
    sync::Arc,
};
use tokio::sync::Notify;

/// Routing entry of one partition, for the hot path.
pub struct PartitionRoute<R: Rt> {
    /// Its log.
    pub group: GroupId,
    /// The core that owns it.
    pub core: CoreId,
    /// Whether this node has it, or a replica of it.
    pub is_local: bool,
    /// The partition, if this core owns it.
    pub here: Option<Rc<Partition<R>>>,
    /// Whether `min.insync.replicas` exceeds the replication factor.
    pub lacks_replicas: bool,
}

/// Routing entry of one topic, for the hot path.
pub struct Route<R: Rt> {
    /// Whether the topic is internal, and so read-only for clients.
    pub internal: bool,
    /// Validation rules for produced batches.
    pub accepts: ProduceRules,
    /// Routing entries, indexed by partition number.
    pub partitions: Vec<PartitionRoute<R>>,
}

/// State owned by one core. Cells are borrowed only briefly, never across an await.
pub struct Core<R: Rt> {
    /// The runtime.
    pub rt: R,
    /// Startup configuration.
    pub config: Arc<NodeConfig>,
    /// State shared with the other threads.
    pub shared: Arc<Shared>,
    /// Identity of this node.
    pub identity: Identity,
    /// Logs owned by this core, by log directory.
    pub logs: BTreeMap<LogDirId, Log<R>>,
    /// Raft driver of each log directory.
    pub drivers: BTreeMap<LogDirId, Driver<R>>,
    /// Peers and cached leaders.
    pub cluster: Cluster,
    /// Cluster time.
    pub clock: Clock,
    /// Partitions owned by this core.
    pub partitions: RefCell<FxHashMap<GroupId, Rc<Partition<R>>>>,
    /// This core's copy of the cluster metadata.
    pub catalog: RefCell<Catalog>,
    /// Routing table derived from the catalog, by topic name.
    pub routes: RefCell<BTreeMap<String, Rc<Route<R>>>>,
    /// Coordinators on this core, by partition of `__consumer_offsets`.
    pub coordinators: RefCell<BTreeMap<u32, Rc<CoordinatorHandle>>>,
    /// Set when the catalog has changed and the coordinators have not been updated yet.
    pub(crate) coordinators_behind: Cell<bool>,
    /// Client quotas.
    pub quotas: RefCell<Quotas>,
    /// Metrics of this core.
    pub counters: RefCell<CoreSnapshot>,
    /// How the core's memory is divided.
    pub plan: MemoryPlan,
    /// Memory for batches on their way to other cores.
    pub(crate) forwarding: Pool,
    /// Memory for unsent fetch responses.
    pub fetch_responses: Pool,
    /// Memory for executing requests and their responses.
    pub requests: RequestPools,
    /// Set once the core stops accepting requests.
    pub stopping: Cell<bool>,
    pub(crate) validator: Validator,
    pub(crate) forwarded: ForwardedQueue,
    pub(crate) transfer_queues: TransferQueues,
    pub(crate) mesh: Vec<Sender<Call<R>>>,
    pub(crate) meta_lock: tokio::sync::Mutex<()>,
    /// Held while a coordinator is loaded.
    pub(crate) coordinator_load_lock: tokio::sync::Mutex<()>,
    /// Next offset of the metadata log to apply; core 0 only.
    pub(crate) meta_next: Cell<Offset>,
    /// Notified when `meta_next` advances.
    pub(crate) meta_applied: Notify,
    pub(crate) producer_ids: RefCell<std::ops::Range<u64>>,
}

impl<R: Rt> Core<R> {
    /// Creates a core that owns `logs`, with an empty catalog.
    #[must_use]
    pub fn new(
        rt: R,
        config: Arc<NodeConfig>,
        shared: Arc<Shared>,
        identity: Identity,
        logs: BTreeMap<LogDirId, Log<R>>,
        mesh: Vec<Sender<Call<R>>>,
    ) -> Rc<Self> {
        let plan = config.memory_plan(mesh.len(), usize::from(identity.log_dirs));
        let drive = |log: &Log<R>| {
            Driver::start(
                rt.clone(),
                log.clone(),
                RaftConfig { seed: rt.rand(), ..config.raft.clone() },
            )
        };
        let drivers = logs.iter().map(|(log_dir, log)| (*log_dir, drive(log))).collect();
        let core = Rc::new(Self {
            drivers,
            cluster: Cluster::default(),
            clock: Clock::default(),
            counters: RefCell::new(CoreSnapshot::new(rt.core().0)),
            rt,
            shared,
            identity,
            logs,
            partitions: RefCell::default(),
            catalog: RefCell::new(Catalog::new()),
            routes: RefCell::default(),
            coordinators: RefCell::default(),
            coordinators_behind: Cell::new(false),
            quotas: RefCell::new(Quotas::new()),
            plan,
            forwarding: Pool::new(plan.forwarding),
            fetch_responses: Pool::new(plan.fetch_responses),
            requests: RequestPools::new(&plan),
            stopping: Cell::new(false),
            validator: Validator::default(),
            forwarded: ForwardedQueue::default(),
            transfer_queues: TransferQueues::default(),
            mesh,
            meta_lock: tokio::sync::Mutex::new(()),
            coordinator_load_lock: tokio::sync::Mutex::new(()),
            meta_next: Cell::new(Offset(0)),
            meta_applied: Notify::new(),
            producer_ids: RefCell::new(0..0),
            config,
        });
        for log in core.logs.values() {
            let weak = Rc::downgrade(&core);
            log.on_advance(move |advances| {
                let Some(core) = weak.upgrade() else { return };
                let partitions = core.partitions.borrow();
                advances.iter().filter_map(|a| partitions.get(&a.group)).for_each(|p| p.wake());
            });
        }
        core.watch_leaders();
        core.install_retention_rules();
        core
    }

    /// This core's number.
    #[must_use]
    pub fn id(&self) -> CoreId {
        self.rt.core()
    }

    /// How many cores there are.
    #[must_use]
    pub fn cores(&self) -> usize {
        self.mesh.len()
    }

    /// All cores.
    pub fn core_ids(&self) -> impl Iterator<Item = CoreId> + use<R> {
        (0..self.mesh.len()).map(|n| CoreId(n as u16))
    }

    /// Number of log directories across all cores.
    #[must_use]
    pub fn log_dirs(&self) -> u16 {
        self.identity.log_dirs
    }

    /// The core that owns a log directory.
    #[must_use]
    pub fn owner(&self, log_dir: LogDirId) -> CoreId {
        CoreId(log_dir.0 % self.mesh.len() as u16)
    }

    /// The topic of this name.
    #[must_use]
    pub fn route(&self, topic: &str) -> Option<Rc<Route<R>>> {
        self.routes.borrow().get(topic).cloned()
    }

    /// Returns the partition if this core owns it.
    #[must_use]
    pub fn partition(&self, group: GroupId) -> Option<Rc<Partition<R>>> {
        self.partitions.borrow().get(&group).cloned()
    }

    /// Number of queued calls from other cores.
    #[must_use]
    pub fn mesh_depth(&self) -> usize {
        self.mesh[usize::from(self.id().0)].depth()
    }

    /// Tracked memory of in-flight requests, in bytes: forwarded batches, executing requests and
    /// unsent responses.
    #[must_use]
    pub fn request_bytes(&self) -> u64 {
        (self.forwarding.used() + self.fetch_responses.used() + self.requests.used()) as u64
    }

    /// Stops accepting requests and wakes waiting fetches so that they return the available data.
    pub fn begin_stop(&self) {
        self.stopping.set(true);
        self.meta_applied.notify_waiters();
        self.partitions.borrow().values().for_each(|p| p.wake());
    }
}
