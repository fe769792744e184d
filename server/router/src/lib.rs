//! The router: executes commands on documents, for any protocol, at the leaders of their shards.
//!
//! Each core has one [`Router`]. It knows neither logs nor stores: it reaches the shards, and all
//! else of its node, through the trait [`Cluster`].
//!
//! Each module uses only those listed after it:
//! - [`documents`]: the operations, as one [`Caller`] uses them
//! - [`router`]: the state of a core, and what it needs of its node
//! - [`cursors`]: the state of queries; [`transactions`]: that of transactions
//! - [`renames`], [`deleted_topics`]: recent changes of names
//! - [`collection`]: the options in the catalog; [`error`]: why a command fails

mod address;
mod collection;
mod cursors;
mod deleted_topics;
mod documents;
mod error;
mod renames;
mod router;
pub mod transactions;

pub use collection::{PROJECTION_OPTION, options_of, shard_key_of};
pub use cursors::List;
pub use documents::*;
pub use error::{DocumentError, Result};
pub use router::{Change, Cluster, Config, Job, Parts, Route, Router};
pub use transactions::Presence;
