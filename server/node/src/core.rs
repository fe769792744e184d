//! The state of one core: [`Core`] and the components that it is made of.
//!
//! Each component owns its part behind private fields. Operations that span several components
//! live in the crate's other modules.

pub(crate) mod append_queues;
pub mod backup;
pub mod catalog;
pub mod clock;
pub mod coordinators;
pub mod extensions;
pub(crate) mod follower_starts;
pub(crate) mod home;
pub mod leaders;
pub mod lifecycle;
pub mod log_dirs;
pub mod memory;
pub mod mesh;
pub(crate) mod meta_log;
pub mod partitions;
pub mod peers;
pub(crate) mod reconcile_queue;
pub(crate) mod regional_batches;
pub mod validator;

use crate::{
    NodeConfig, Shared,
    config::log_dir_name,
    core::{
        append_queues::{ForwardedQueue, TransferQueues},
        backup::BackupLink,
        catalog::LocalCatalog,
        clock::Clock,
        coordinators::Coordinators,
        extensions::Extensions,
        follower_starts::FollowerStarts,
        home::Home,
        leaders::LeaderCache,
        lifecycle::Lifecycle,
        log_dirs::LogDirs,
        memory::Memory,
        mesh::{Call, Mesh},
        meta_log::MetaLog,
        partitions::{PartitionTable, Route},
        peers::Peers,
        reconcile_queue::ReconcileQueue,
        regional_batches::RegionalBatches,
        validator::Validator,
    },
    shared::Identity,
};
use millpond_log::Log;
use millpond_metadata::{
    catalog::{FOUNDER, Hold, LogDirId, META_GROUP, Replicas, regions::RegionId},
    quota::Quotas,
};
use millpond_partition::Partition;
use millpond_raft::Driver;
use millpond_resources::evaluator::Evaluator;
use millpond_router::{Caller, Documents, Parts, Router};
use millpond_runtime::{CoreId, GroupId, NodeId, Rt, Runtime, mailbox::Sender};
use millpond_shard_engine::{
    Shards,
    directory::{self, Directory},
};
use millpond_store::Store;
use millpond_telemetry::{activity::Activity, metrics::CoreSnapshot};
use std::{
    cell::RefCell,
    collections::BTreeMap,
    rc::{Rc, Weak},
    sync::Arc,
};

/// State owned by one core. Cells are borrowed only briefly, never across an await.
pub struct Core {
    /// The runtime.
    pub rt: Runtime,
    /// Startup configuration.
    pub config: Arc<NodeConfig>,
    /// State shared with the other threads.
    pub shared: Arc<Shared>,
    /// Identity of this node.
    pub identity: Identity,
    /// Whether the core is catching up, draining or stopping.
    pub lifecycle: Lifecycle,
    /// Memory for in-flight requests.
    pub memory: Memory,
    /// Client quotas.
    pub quotas: RefCell<Quotas>,
    /// Metrics of this core.
    pub counters: RefCell<CoreSnapshot>,
    /// The commands on documents that the clients of this core run.
    pub activity: Rc<Activity>,
    pub(crate) mesh: Mesh,

    /// Logs and Raft drivers.
    pub log_dirs: LogDirs,
    pub(crate) partitions: PartitionTable,
    /// The partitions of collections, and their stores.
    pub shards: Shards,
    pub(crate) validator: Validator,
    pub(crate) forwarded: ForwardedQueue,
    pub(crate) transfer_queues: TransferQueues,
    /// Group and transaction coordinators.
    pub coordinators: Coordinators,

    /// This core's copy of the cluster metadata.
    pub catalog: LocalCatalog,
    pub(crate) meta_log: MetaLog,
    /// The other nodes.
    pub peers: Peers,
    /// The replication between regions.
    pub home: Box<dyn Home>,
    pub(crate) regional_batches: RegionalBatches,
    /// The last known leader of each group.
    pub leaders: LeaderCache,
    /// Cluster time.
    pub clock: Clock,
    pub(crate) reconcile_queue: ReconcileQueue,
    pub(crate) follower_starts: FollowerStarts,
    /// Executes commands on documents.
    pub router: Rc<Router>,
    /// Its part in the continuous backup.
    pub backup: BackupLink,
    /// The state of the crates above the node.
    pub extensions: Extensions,
}

impl Core {
    /// Creates a core that owns `logs`, with an empty catalog.
    pub(crate) fn new(
        rt: Runtime,
        config: Arc<NodeConfig>,
        shared: Arc<Shared>,
        identity: Identity,
        logs: BTreeMap<LogDirId, (Log, Store)>,
        mesh: Vec<Sender<Call>>,
        home: Box<dyn Home>,
    ) -> Rc<Self> {
        let (logs, stores): (_, Vec<Store>) =
            logs.into_iter().map(|(id, (log, store))| ((id, log), store)).unzip();
        let log_dirs = LogDirs::start(&rt, logs, &config.raft);
        let plan = config.memory_plan(mesh.len(), usize::from(identity.log_dirs));
        let store_config = config.store_config(mesh.len(), usize::from(identity.log_dirs));
        let directories = log_dirs.iter().zip(stores).map(|((id, log, driver), store)| {
            let settings = directory::Settings {
                path: config.data.join(log_dir_name(id.0)),
                snapshot_window: config.documents.snapshot_window,
                disk_reserve_bytes: config.log.disk_reserve_bytes,
                log_dirs: identity.log_dirs,
                working_disk_bytes: store_config.working_disk_bytes(),
                turn: shared.evaluation_turn.clone(),
            };
            Directory::start(log.clone(), driver.clone(), store, settings)
        });
        let (node, catalog, memory) =
            (NodeId(identity.node_id), LocalCatalog::new(), Memory::new(plan));
        let activity = Rc::new(Activity::new(node, rt.core(), mesh.len()));
        let parts = Parts {
            catalog: catalog.share(),
            responses: Rc::clone(memory.fetch_responses()),
            activity: Rc::clone(&activity),
            transactions: Arc::clone(&shared.transactions),
            turn: shared.evaluation_turn.clone(),
            expiry_period: shared.expiry_period.clone(),
        };
        let router_config = config.router_config(identity.cluster_id, mesh.len());
        let directories = directories.collect();
        let core = Rc::new_cyclic(|core: &Weak<Self>| Self {
            router: Router::new(rt.clone(), node, router_config, &plan, parts, core.clone()),
            lifecycle: Lifecycle::default(),
            memory,
            quotas: RefCell::new(Quotas::new()),
            counters: RefCell::new(CoreSnapshot::new(rt.core().0)),
            activity,
            mesh: Mesh::new(rt.core(), mesh),
            shards: Shards::new(rt.clone(), directories, &plan),
            log_dirs,
            partitions: PartitionTable::new(identity.node_id),
            validator: Validator::default(),
            forwarded: ForwardedQueue::default(),
            transfer_queues: TransferQueues::default(),
            coordinators: Coordinators::default(),
            catalog,
            meta_log: MetaLog::default(),
            peers: Peers::new(rt.clone(), identity, Arc::clone(&shared)),
            home,
            regional_batches: RegionalBatches::new(plan.region_pool_bytes()),
            leaders: LeaderCache::new(NodeId(identity.node_id)),
            clock: Clock::new(rt.clone()),
            reconcile_queue: ReconcileQueue::default(),
            follower_starts: FollowerStarts::default(),
            backup: BackupLink::default(),
            extensions: Extensions::default(),
            rt,
            config,
            shared,
            identity,
        });
        core.install_wakeups();
        core.install_retention_rules();
        core
    }

    /// Wakes the tasks that wait on a partition when it grows, and the task that applies metadata
    /// or documents when a snapshot replaces a log.
    fn install_wakeups(self: &Rc<Self>) {
        for (_, log, driver) in self.log_dirs.iter() {
            let core = Rc::downgrade(self);
            log.on_advance(move |advances| {
                if let Some(core) = core.upgrade() {
                    core.partitions.wake(advances.iter().map(|advance| advance.group));
                }
            });
            let core = Rc::downgrade(self);
            driver.on_installed(move |group, _| {
                let Some(core) = core.upgrade() else { return };
                if let Some(directory) = core.shards.directory(group) {
                    directory.wake(group);
                } else if group == META_GROUP {
                    core.meta_log.note_replaced();
                    core.partitions.wake([group]);
                }
            });
        }
    }

    /// This core's number.
    #[must_use]
    pub fn id(&self) -> CoreId {
        self.rt.core()
    }

    /// How many cores there are.
    #[must_use]
    pub fn cores(&self) -> usize {
        self.mesh.cores()
    }

    /// All cores.
    pub fn core_ids(&self) -> impl Iterator<Item = CoreId> + use<> {
        (0..self.mesh.cores()).map(|n| CoreId(n as u16))
    }

    /// The core that owns a log directory.
    #[must_use]
    pub fn owner(&self, log_dir: LogDirId) -> CoreId {
        CoreId(log_dir.0 % self.mesh.cores() as u16)
    }

    /// Returns the evaluator, through which all use of the query language goes.
    #[must_use]
    pub fn evaluator(&self) -> Evaluator<'_> {
        Evaluator { rt: &self.rt, turn: &self.shared.evaluation_turn }
    }

    /// Returns the operations on documents for a caller.
    #[must_use]
    pub fn documents<'a>(&'a self, caller: &'a Caller) -> Documents<'a> {
        self.router.documents(caller)
    }

    /// The topic of this name.
    #[must_use]
    pub fn route(&self, topic: &str) -> Option<Rc<Route>> {
        self.partitions.route(topic)
    }

    /// Returns the partition if this core owns it.
    #[must_use]
    pub fn partition(&self, group: GroupId) -> Option<Rc<Partition>> {
        self.partitions.get(group)
    }

    /// Returns the partitions that this core owns.
    #[must_use]
    pub fn owned_partitions(&self) -> Vec<Rc<Partition>> {
        self.partitions.all()
    }

    /// Rebuilds the route of one topic from the catalog.
    pub(crate) fn refresh_route(&self, topic: &str) {
        let catalog = self.catalog.borrow();
        if catalog.topic(topic).is_some_and(|topic| topic.collection.is_some()) {
            self.memory.share_with_documents(&self.rt, self.log_dirs.logs());
        }
        self.partitions.refresh(topic, &catalog, &self.log_dirs, |dir| self.owner(dir));
    }

    /// Returns the remote node to contact for a group: the cached leader, or else the preferred
    /// leader.
    ///
    /// A node that joined later may have missed the announcement; the preferred leader can redirect
    /// it.
    pub(crate) fn remote_leader(&self, group: GroupId) -> Option<NodeId> {
        let preferred = || {
            let catalog = self.catalog.borrow();
            let (topic, number) = catalog.partition_of(group)?;
            topic.partitions[number as usize]
                .replicas
                .as_ref()?
                .wanted
                .first()
                .map(|first| NodeId(first.node))
        };
        self.leaders
            .leader_of(group)
            .or_else(preferred)
            .filter(|node| node.0 != self.identity.node_id)
    }

    /// Sets whether this core rejects clients with a retriable error because it is catching up on
    /// metadata.
    pub fn set_catching_up(&self, catching_up: bool) {
        self.lifecycle.set_catching_up(catching_up);
        if self.id() == CoreId(0) {
            // Cores are updated one after another; core 0 sets the node-wide flag.
            self.shared.set_catching_up(catching_up);
        }
    }

    /// Returns the Raft driver and the replica assignment of a replicated group on this core.
    pub(crate) fn replica_assignment(&self, group: GroupId) -> Option<(Driver, Replicas)> {
        let catalog = self.catalog.borrow();
        let (topic, number) = catalog.partition_of(group)?;
        let partition = &topic.partitions[number as usize];
        let replicas = partition.replicas.as_ref()?.clone();
        Some((self.log_dirs.driver(partition.log_dir)?.clone(), replicas))
    }

    /// The id of this cluster's region, if it is one.
    pub fn this_region(&self) -> Option<RegionId> {
        self.catalog.borrow().regions().me()
    }

    /// Returns the names of the topics that are replicated to other regions.
    #[must_use]
    pub fn replicated_topics(&self) -> Vec<String> {
        self.partitions.replicated_topics()
    }

    /// Whether this node bootstrapped its cluster.
    #[must_use]
    pub fn is_founder(&self) -> bool {
        self.identity.node_id == FOUNDER
    }

    /// Whether this node is in, or is joining, a multi-node cluster, so that its catalog is
    /// replicated.
    #[must_use]
    pub fn is_member(&self) -> bool {
        // Only core 0 has the log of the catalog.
        let is_replicated = match self.log_dirs.log(LogDirId(0)) {
            Some(log) => log.is_replica(META_GROUP),
            None => self.catalog.borrow().was_ever_multi_node(),
        };
        is_replicated || !self.is_founder()
    }

    /// The time for timestamps of records: that of the cluster, or the local one where there are no
    /// other nodes.
    pub fn record_ms(&self) -> i64 {
        let cluster_ms = if self.peers.is_empty() { None } else { self.clock.cluster_ms() };
        cluster_ms.unwrap_or_else(|| self.rt.wall_ms())
    }

    /// Configures this core's logs to apply retention by cluster time, and only on the leader.
    /// Followers adopt the leader's log start offset.
    fn install_retention_rules(self: &Rc<Self>) {
        for log in self.log_dirs.logs() {
            let (clock, decides) = (Rc::downgrade(self), Rc::downgrade(self));
            log.set_retention_rules(
                move || clock.upgrade()?.clock.expiry_ms(),
                move |group| {
                    let core = decides.upgrade();
                    core.and_then(|core| core.partition(group))
                        .is_some_and(|it| it.serves().is_ok() && it.hold.get() == Hold::None)
                },
            );
        }
    }

    /// Stops accepting requests and wakes waiting fetches so that they return the available data.
    pub fn begin_stop(&self) {
        self.lifecycle.begin_stop();
        self.meta_log.wake();
        self.partitions.wake(self.partitions.groups());
    }
}
