//! What a core keeps to execute commands on documents; see [`crate::documents`].

use crate::cursors::CursorTable;
use millpond_calls::{Links, ServingPools};
use millpond_resources::{Budget, MemoryPlan};
use millpond_runtime::{GroupId, Nanos};
use millpond_shard::{SessionId, TransactionId, transaction::Publisher};
use std::{
    cell::{Cell, RefCell},
    collections::{BTreeMap, BTreeSet},
    rc::Rc,
};

/// The temporary files of a core's queries may be this many times as large as their memory.
const SPILL_FACTOR: usize = 128;

/// A core's cursors, call links and lease on the catalog.
pub(crate) struct Router {
    pub(crate) cursors: CursorTable,
    /// Whether the task that expires cursors is running.
    pub(crate) expires_cursors: Cell<bool>,
    pub(crate) query_memory: Rc<Budget>,
    /// Disk space for the temporary files of queries.
    pub(crate) spill_space: Rc<Budget>,
    pub(crate) links: Links,
    pub(crate) serving: ServingPools,
    /// Until when the local catalog may be used to find a collection.
    pub(crate) lease_end: Cell<Nanos>,
    /// When the lease is next renewed in the background, if it is in use.
    pub(crate) lease_renewal: Cell<Nanos>,
    /// The publishers that no commit is using. There are as many as commits ever ran at once.
    pub(crate) publishers: RefCell<Vec<Publisher>>,
    /// The overdue transactions of this core's shards that a task is looking after.
    pub(crate) recovering: RefCell<BTreeSet<(GroupId, TransactionId)>>,
    /// For a departure from a name and a session: a write that the former holder has not executed.
    pub(crate) asked_predecessors: RefCell<BTreeMap<(u64, SessionId), u64>>,
}

impl Router {
    pub(super) fn new(cluster: u64, plan: &MemoryPlan) -> Self {
        Self {
            cursors: CursorTable::default(),
            expires_cursors: Cell::new(false),
            query_memory: Budget::new(plan.queries),
            spill_space: Budget::new(plan.queries.saturating_mul(SPILL_FACTOR)),
            links: Links::new(cluster, plan.calls / 4),
            serving: ServingPools::new(plan.calls / 4 * 3, plan.regions / 2),
            lease_end: Cell::new(0),
            lease_renewal: Cell::new(0),
            publishers: RefCell::default(),
            recovering: RefCell::default(),
            asked_predecessors: RefCell::default(),
        }
    }
}
