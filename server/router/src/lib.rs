//! The router: executes commands on documents, for any protocol, at the leaders of their shards.
//!
//! ```text
//!   namespace -> catalog -> shard map -> leader of the shard -> this core, the mesh, or a call link
//! ```
//!
//! Each core has one [`Router`]. It knows neither logs nor stores: it reaches the shards, and all
//! else of its node, through the trait [`Cluster`]. Decisions 0025 and 0042 give the reasons.
//!
//! [`Documents`] leads to the *components*. Each declares the others that it uses, which are listed
//! after it here:
//! - [`Queries`], [`change_streams`], [`Transactions`], [`Writes`], [`Namespaces`]
//! - [`Parser`], [`Statistics`], [`Indexes`]
//! - [`Shards`] reaches a shard, [`Metadata`] the catalog, and [`calls`] another node
//!
//! [`serve`] responds to other nodes, with the types of [`messages`]. The state is below these:
//! - [`router`]: that of a core; [`op`]: that of a command
//! - [`cursors`]: that of queries; [`transaction`]: that of transactions
//! - [`renames`], [`deleted_topics`]: recent changes of names
//! - [`target`], [`address`], [`collection`], [`view`]: what the catalog has of a collection

mod address;
mod batch;
mod calls;
mod change_streams;
mod collection;
mod commit_gate;
pub mod concurrent;
mod cursors;
mod deleted_topics;
mod documents;
mod error;
mod followers;
mod indexes;
mod messages;
mod metadata;
mod namespaces;
mod op;
mod parser;
mod queries;
mod renames;
mod reservation;
mod retry;
mod router;
mod serve;
mod shards;
mod statistics;
mod target;
mod transaction;
mod transactions;
mod view;
mod writes;

pub use address::ReadPreference;
pub use batch::Batch;
pub use collection::{PROJECTION_OPTION, declared_key_of, options_of, shard_key_of};
pub use commit_gate::{Admission, CommitGate};
pub use cursors::List;
pub use documents::Documents;
pub use error::{DocumentError, Result};
pub use indexes::Indexes;
pub use metadata::Metadata;
pub use namespaces::{Namespaces, ddl::Created, dropped::Dropped};
pub use op::{Caller, OpContext};
pub use parser::{Enclosing, Parser, ReadOptions};
pub use queries::{
    Queries,
    cursor::{CursorOptions, Sessions},
    query::{Access, Explained, Query},
    summaries::Computed,
};
pub use router::{Change, Cluster, Config, Job, Parts, Route, Router};
pub use shards::Shards;
pub use statistics::{
    Statistics,
    inspect::{IdleCursor, LinkCounts},
};
pub use target::{SYSTEM_PROFILE, SYSTEM_VIEWS, Target};
pub use transaction::{Presence, Transaction, TransactionTable};
pub use transactions::{
    Transactions,
    events::Destination,
    offsets::{LOCKS as OFFSET_LOCKS, OffsetOutcome, Source},
    start::{RecoveryToken, Step},
};
pub use writes::{
    Writes,
    write::{Recipient, Written},
};
