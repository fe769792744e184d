//! Commands on documents, for any protocol: every core routes them to the leaders of the shards.
//!
//! ```text
//!   namespace -> catalog -> leader of the shard -> this core, the mesh, or a call link
//! ```
//!
//! A write is evaluated at the shard. A query runs on the caller's core, which reads pages from the
//! shard. The caller checks permissions. Decision 0025 gives the reasons.
//!
//! - collections: [`resolve`] finds them, [`ddl`] changes them, [`stats`] describes them
//! - the loss of a name: [`close`] prepares it, [`dropped`] keeps and purges, [`predecessors`]
//!   recognises retries
//! - their options: [`options`], [`views`], [`capped`], [`expiry`]
//! - indexes: [`indexes`] lists and changes them
//! - writes: [`mod@write`]; [`output`], [`merge_key`] and [`staging`] for `$out` and `$merge`
//! - reads: [`query`] and [`planning`] plan, [`batch`] executes, [`cursor`]
//!   continues, [`summaries`] reduces; [`subquery`] and [`spill`] serve the requests of stages
//! - transactions: [`transaction`] starts and aborts, [`events`] and [`offsets`] add to one,
//!   [`commit`] commits
//! - change streams: [`watch`]
//! - sharded collections: [`sharding`] makes them, [`distribute`] writes, [`gather`] reads
//! - administration: [`accounts`] changes users, [`inspect`] lists cursors and links
//! - other cores and nodes: [`routing`] calls, [`serve`] responds, with the types of [`messages`]
//! - [`concurrent`], [`retry`] and [`reservation`] are shared by all of these

mod accounts;
mod batch;
mod capped;
mod close;
mod commit;
pub mod concurrent;
mod cursor;
mod ddl;
mod distribute;
mod dropped;
mod events;
mod expiry;
mod gather;
mod indexes;
mod inspect;
mod merge_key;
mod messages;
mod offsets;
mod options;
mod output;
mod planning;
mod predecessors;
mod query;
mod reservation;
mod resolve;
mod retry;
mod routing;
mod search;
mod serve;
mod sharding;
mod spill;
mod staging;
mod stats;
mod subquery;
mod summaries;
mod transaction;
mod views;
mod watch;
mod write;

pub use batch::Batch;
pub use cursor::{CursorOptions, Sessions};
pub use ddl::Created;
pub use dropped::Dropped;
pub use events::{CARRIER as EVENT_CARRIER, Destination};
pub use inspect::{IdleCursor, LinkCounts};
pub use offsets::{LOCKS as OFFSET_LOCKS, OffsetOutcome, Source};
pub use query::{Access, Enclosing, Explained, Query, ReadOptions};
pub use resolve::{SYSTEM_VIEWS, Target};
pub use summaries::Computed;
pub use transaction::{RecoveryToken, Step};
pub use write::{Recipient, Written};

use crate::{
    error::{DocumentError, Result},
    router::Cluster,
    router::Router,
    transactions::Transaction,
};
use millpond_metadata::security::fingerprint;
use millpond_resources::Charge;
use millpond_runtime::{LocalBoxFuture, Nanos, NodeId, Rt, rt::timeout};
use millpond_shard::{SessionId, TransactionId};
use std::{rc::Rc, sync::Arc, time::Duration};

/// The client for which a command executes.
#[derive(Clone, Debug, Default)]
pub struct Caller {
    /// The principal. It owns the cursors, and is charged for the memory of queries.
    pub user: Rc<str>,
    /// The id of the client's session.
    pub session: Option<[u8; 16]>,
    /// The monotonic time at which the command fails with [`DocumentError::TimedOut`].
    pub deadline: Option<Nanos>,
    /// Whether the writes of the command ignore validators.
    pub bypasses_validation: bool,
    /// The transaction that the command belongs to: see [`Step::caller`].
    pub transaction: Option<Arc<Transaction>>,
}

impl Caller {
    /// Returns the identity of a transaction or a retryable write; `None` without a session.
    #[must_use]
    pub fn transaction_id(&self, number: u64) -> Option<TransactionId> {
        let session = SessionId { uuid: self.session?, user: fingerprint(&self.user) };
        Some(TransactionId { session, number })
    }
}

/// The documents of the cluster, as one caller uses them.
///
/// Operations wait through elections. Their futures may be dropped; a change may then still happen.
#[derive(Clone)]
pub struct Documents<'a> {
    router: &'a Rc<Router>,
    caller: &'a Caller,
}

impl Copy for Documents<'_> {}

impl Router {
    /// Returns the operations on documents for a caller.
    pub fn documents<'a>(self: &'a Rc<Self>, caller: &'a Caller) -> Documents<'a> {
        Documents { router: self, caller }
    }

    /// Removes what an earlier run has left, and starts the tasks that expire documents and purge
    /// dropped collections. Call it on one core of the node, before that serves clients.
    pub fn start_for_node(self: &Rc<Self>) -> LocalBoxFuture<'_, ()> {
        Box::pin(async move {
            self.drop_abandoned_staging();
            self.remove_spill_files().await;
            self.expire_collections();
            dropped::start_purging(self);
        })
    }

    /// The number of open cursors on this core.
    #[must_use]
    pub fn open_cursors(&self) -> usize {
        self.cursors.count()
    }
}

impl Documents<'_> {
    fn this_node(self) -> NodeId {
        self.router.node
    }

    fn cluster(self) -> Rc<dyn Cluster> {
        self.router.cluster()
    }

    /// Returns an empty charge against the caller's share of the memory for queries.
    #[must_use]
    pub fn charge(self) -> Charge {
        self.router.query_memory.charge(&self.caller.user)
    }

    fn time_left(self) -> Option<Nanos> {
        self.caller.deadline.map(|deadline| deadline.saturating_sub(self.router.rt.mono()))
    }

    /// Runs `work` until the caller's deadline. Boxes it, which keeps the callers' futures small.
    pub fn until_deadline<T>(
        self,
        work: impl Future<Output = Result<T>>,
    ) -> impl Future<Output = Result<T>> {
        let work = Box::pin(work);
        async move {
            match self.time_left() {
                None => work.await,
                Some(0) => Err(DocumentError::TimedOut),
                Some(left) => timeout(&self.router.rt, Duration::from_nanos(left), work)
                    .await
                    .unwrap_or(Err(DocumentError::TimedOut)),
            }
        }
    }
}
