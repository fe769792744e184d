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
//! - indexes: [`indexes`] lists and changes them, [`sweep`] expires documents
//! - writes: [`mod@write`]; [`output`], [`merge_key`] and [`staging`] for `$out` and `$merge`
//! - reads: [`query`] and [`planning`] plan, [`batch`] executes, [`cursor`]
//!   continues, [`summaries`] reduces; [`subquery`] and [`spill`] serve the requests of stages
//! - transactions: [`transaction`] starts and aborts, [`events`] and [`offsets`] add to one,
//!   [`commit`] commits
//! - collections that are derived from topics: [`projections`]
//! - change streams: [`watch`]
//! - sharded collections: [`sharding`] makes them, [`distribute`] writes, [`gather`] reads
//! - administration: [`accounts`] changes users, [`inspect`] lists cursors and links
//! - other cores and nodes: [`routing`] calls, [`serve`] responds, with the types of [`messages`]
//! - [`concurrent`], [`retry`], [`reservation`] and [`error`] are shared by all of these

mod accounts;
mod batch;
mod capped;
mod close;
mod commit;
pub(crate) mod concurrent;
mod cursor;
mod ddl;
mod distribute;
mod dropped;
mod error;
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
mod projections;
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
mod sweep;
#[cfg(test)]
mod tests;
mod transaction;
mod views;
mod watch;
mod write;

pub use crate::cursors::List;
pub use crate::transactions::Presence;
pub use batch::Batch;
pub use cursor::{CursorOptions, Sessions};
pub use ddl::Created;
pub use dropped::Dropped;
pub(crate) use dropped::start_purging;
pub use error::DocumentError;
pub use events::{CARRIER as EVENT_CARRIER, Destination};
pub use inspect::{IdleCursor, LinkCounts};
pub use offsets::{LOCKS as OFFSET_LOCKS, OffsetOutcome, Source};
pub use projections::{Definition, PROJECTION_OPTION, PROJECTION_PROGRESS, ProjectionChange};
pub use query::{Access, Enclosing, Explained, Query, ReadOptions};
pub use resolve::{SYSTEM_VIEWS, options_of, shard_key_of};
pub use summaries::Computed;
pub use transaction::{RecoveryToken, Step};
pub use write::Written;

use crate::{core::Core, transactions::Transaction};
use error::Result;
use millpond_metadata::security::fingerprint;
use millpond_resources::Charge;
use millpond_runtime::{Nanos, NodeId, Rt, rt::timeout};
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
    core: &'a Rc<Core>,
    caller: &'a Caller,
}

impl Copy for Documents<'_> {}

impl Core {
    /// Returns the operations on documents for a caller.
    pub fn documents<'a>(self: &'a Rc<Self>, caller: &'a Caller) -> Documents<'a> {
        Documents { core: self, caller }
    }

    /// The number of open cursors on this core.
    #[must_use]
    pub fn open_cursors(&self) -> usize {
        self.router.cursors.count()
    }
}

impl Documents<'_> {
    fn this_node(self) -> NodeId {
        NodeId(self.core.identity.node_id)
    }

    fn charge(self) -> Charge {
        self.core.router.query_memory.charge(&self.caller.user)
    }

    fn time_left(self) -> Option<Nanos> {
        self.caller.deadline.map(|deadline| deadline.saturating_sub(self.core.rt.mono()))
    }

    /// Runs `work` until the caller's deadline. Boxes it, which keeps the callers' futures small.
    fn until_deadline<T>(
        self,
        work: impl Future<Output = Result<T>>,
    ) -> impl Future<Output = Result<T>> {
        let work = Box::pin(work);
        async move {
            match self.time_left() {
                None => work.await,
                Some(0) => Err(DocumentError::TimedOut),
                Some(left) => timeout(&self.core.rt, Duration::from_nanos(left), work)
                    .await
                    .unwrap_or(Err(DocumentError::TimedOut)),
            }
        }
    }
}
