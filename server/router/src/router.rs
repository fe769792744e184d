//! What a core keeps to execute commands on documents.

mod cluster;

pub use cluster::{Change, Cluster, Job, Route};

use crate::{
    cursors::CursorTable,
    deleted_topics::DeletedTopics,
    error::{DocumentError, Result},
    renames::Renames,
    transaction::TransactionTable,
};
use millpond_calls::{Links, ServingPools};
use millpond_metadata::catalog::{Catalog, Topic};
use millpond_resources::{
    Budget, MemoryPlan, Pool,
    evaluator::{Evaluator, Turn},
};
use millpond_runtime::{CoreId, GroupId, Nanos, NodeId, Rt, Runtime};
use millpond_shard::{CommitTime, SessionId, TransactionId, transaction::Publisher};
use millpond_telemetry::activity::Activity;
use std::{
    cell::{Cell, RefCell},
    collections::{BTreeMap, BTreeSet},
    path::PathBuf,
    rc::{Rc, Weak},
    sync::Arc,
    time::Duration,
};
use tokio::sync::{oneshot, watch};

/// The temporary files of a core's queries may be this many times as large as their memory.
const SPILL_FACTOR: usize = 128;

/// The settings of a node that concern its routers.
#[derive(Clone, Debug)]
pub struct Config {
    /// Identifies the cluster in the handshakes of call links.
    pub cluster_id: u64,
    /// The number of the node's cores.
    pub cores: usize,
    /// The data directory, below which queries write their temporary files.
    pub data: PathBuf,
    /// The free space that temporary files leave on the disk.
    pub disk_reserve_bytes: u64,
    /// The host name under which clients reach the node.
    pub advertise: String,
    /// Its port, until the catalog has one.
    pub port: u16,
    /// Whether the rights of users are checked.
    pub authorizes: bool,
    /// How long a dropped collection is kept.
    pub drop_grace: Duration,
}

/// What a router shares with the rest of its core, and with the other cores.
pub struct Parts {
    /// The core's copy of the catalog, which the router only reads.
    pub catalog: Rc<RefCell<Catalog>>,
    /// Memory for unsent responses.
    pub responses: Rc<Pool>,
    /// The commands that the core's clients run.
    pub activity: Rc<Activity>,
    /// The transactions of the node.
    pub transactions: Arc<TransactionTable>,
    /// The node's right to evaluate off the cores.
    pub turn: Turn,
    /// The seconds between two searches for expired documents: `ttlMonitorSleepSecs`.
    pub expiry_period: watch::Sender<u32>,
}

/// A core's cursors, call links and lease on the catalog.
pub struct Router {
    pub(crate) rt: Runtime,
    pub(crate) node: NodeId,
    pub(crate) config: Config,
    cluster: Weak<dyn Cluster>,
    pub(crate) catalog: Rc<RefCell<Catalog>>,
    pub(crate) responses: Rc<Pool>,
    pub(crate) activity: Rc<Activity>,
    pub(crate) transactions: Arc<TransactionTable>,
    turn: Turn,
    pub(crate) expiry_period: watch::Sender<u32>,
    pub(crate) renames: Renames,
    pub(crate) deleted_topics: DeletedTopics,
    pub(crate) cursors: CursorTable,
    /// Whether the task that expires cursors is running.
    pub(crate) expires_cursors: Cell<bool>,
    /// Memory for sorts, groups and cursors.
    pub query_memory: Rc<Budget>,
    /// Disk space for the temporary files of queries.
    pub(crate) spill_space: Rc<Budget>,
    pub(crate) links: Links,
    /// Memory for the calls of other nodes.
    pub serving: ServingPools,
    /// Until when the local catalog may be used to find a collection.
    pub(crate) lease_end: Cell<Nanos>,
    /// When the lease is next renewed in the background, if it is in use.
    pub(crate) lease_renewal: Cell<Nanos>,
    /// Lets the region hold commits back.
    pub commits: crate::commit_gate::CommitGate,
    /// The publishers that no commit is using. There are as many as commits ever ran at once.
    pub(crate) publishers: RefCell<Vec<Publisher>>,
    /// The overdue transactions of this core's shards that a task is looking after.
    pub(crate) recovering: RefCell<BTreeSet<(GroupId, TransactionId)>>,
    /// For a departure from a name and a session: a write that the former holder has not executed.
    pub(crate) asked_predecessors: RefCell<BTreeMap<(u64, SessionId), u64>>,
    /// For a topic and a session: the time of a handover, and a write that has asked its sources.
    pub(crate) asked_sources: RefCell<BTreeMap<(u64, SessionId), (u64, u64)>>,
    /// The sessions of this core's own transactions that are free, each with its next number.
    pub(crate) own_sessions: RefCell<Vec<TransactionId>>,
    /// The followers that have failed to respond, and when they get reads again.
    pub(crate) avoided_until: RefCell<BTreeMap<NodeId, Nanos>>,
}

impl Router {
    /// Creates the router of a core. `cluster` owns it, and must outlive the core's running tasks.
    #[must_use]
    pub fn new(
        rt: Runtime,
        node: NodeId,
        config: Config,
        plan: &MemoryPlan,
        parts: Parts,
        cluster: Weak<dyn Cluster>,
    ) -> Rc<Self> {
        let Parts { catalog, responses, activity, transactions, turn, expiry_period } = parts;
        Rc::new(Self {
            cursors: CursorTable::default(),
            expires_cursors: Cell::new(false),
            query_memory: Budget::new(plan.queries),
            spill_space: Budget::new(plan.queries.saturating_mul(SPILL_FACTOR)),
            links: Links::new(config.cluster_id, plan.calls / 4),
            serving: ServingPools::new(plan.calls / 4 * 3, plan.regions / 2),
            commits: <_>::default(),
            lease_end: Cell::new(0),
            lease_renewal: Cell::new(0),
            publishers: RefCell::default(),
            recovering: RefCell::default(),
            asked_predecessors: RefCell::default(),
            asked_sources: RefCell::default(),
            own_sessions: RefCell::default(),
            avoided_until: RefCell::default(),
            renames: Renames::default(),
            deleted_topics: DeletedTopics::default(),
            rt,
            node,
            config,
            cluster,
            catalog,
            responses,
            activity,
            transactions,
            turn,
            expiry_period,
        })
    }

    /// Notes that a topic has lost its name.
    pub fn note_deletion(&self, name: &str, topic_id: u64) {
        self.deleted_topics.add(name, topic_id, self.rt.mono());
    }

    /// Whether [`Self::note_read`] can have an effect.
    #[must_use]
    pub fn knows_deletions(&self) -> bool {
        !self.deleted_topics.is_empty()
    }

    /// Notes that a fetch returns records of the topic that has this name now.
    pub fn note_read(&self, name: &str) {
        self.deleted_topics.note_read(name);
    }

    /// Notes that a topic has got a vacant name. No snapshot so far has a time after `now`. Returns
    /// whether that was a rename, after which new snapshots need a later time.
    pub fn note_naming(&self, topic: &Topic, now: CommitTime) -> bool {
        self.renames.add(topic, now)
    }

    pub(crate) fn cluster(&self) -> Rc<dyn Cluster> {
        self.cluster.upgrade().expect("a core outlives its running tasks")
    }

    pub(crate) fn evaluator(&self) -> Evaluator<'_> {
        Evaluator { rt: &self.rt, turn: &self.turn }
    }

    pub(crate) fn core_ids(&self) -> impl Iterator<Item = CoreId> + use<> {
        (0..self.config.cores).map(|number| CoreId(number as u16))
    }

    /// Runs `call` on any core, to its end even if this future is dropped.
    pub(crate) async fn at<T: Send + 'static, F: Future<Output = T> + 'static>(
        &self,
        core: CoreId,
        call: impl FnOnce(Rc<Self>) -> F + Send + 'static,
    ) -> Result<T> {
        let (reply, replied) = oneshot::channel();
        // The caller may have dropped the receiver.
        let job: Job = Box::new(|router| Box::pin(async { drop(reply.send(call(router).await)) }));
        self.cluster().spawn_at(core, job).await;
        replied.await.map_err(|_| DocumentError::core_stopped())
    }

    /// Runs `call` on any core, and cancels it if this future is dropped.
    pub(crate) async fn watch_at<T: Send + 'static, F: Future<Output = T> + 'static>(
        &self,
        core: CoreId,
        call: impl FnOnce(Rc<Self>) -> F + Send + 'static,
    ) -> Result<T> {
        let (_waiting, left) = oneshot::channel::<()>();
        let watched = |router| {
            futures_lite::future::or(async { Some(call(router).await) }, async {
                left.await.ok().and(None)
            })
        };
        self.at(core, watched).await?.ok_or_else(DocumentError::core_stopped)
    }
}
