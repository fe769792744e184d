//! The LSM tree of one log directory: versioned keys and values for all of its shards.
//!
//! A [`Store`] has no write-ahead log. Its owner applies records of the log, and passes its
//! [`Progress`] with each [`Batch`]. After a crash the store returns to its last flush, and the
//! owner applies the log again from the progress of that flush.
//!
//! ```text
//!   write -> memtable -> frozen memtable --flush--> level 0 --compaction--> levels 1 to 6
//!                                           |                     |
//!                                           +----> manifest <-----+
//! ```
//!
//! ```
//! use millpond_runtime::{NodeId, Offset, sim::Sim};
//! use millpond_store::{Batch, Progress, Store, StoreConfig, Time, Tree};
//!
//! let found = Sim::new(1).block_on(NodeId(1), |rt| async move {
//!     let store = Store::open(&rt, "/store".as_ref(), StoreConfig::with_memory(8 << 20)).await?;
//!     let orders = store.create(b"orders")?;
//!     let mut batch = Batch::new(orders);
//!     batch.put(Tree(0), b"17", Time(5), b"placed")?;
//!     batch.put(Tree(0), b"17", Time(9), b"shipped")?;
//!     store.ready().await?;
//!     store.write(&batch, Progress { applied: Offset(2), ..Progress::default() })?;
//!     store.get(orders, Tree(0), b"17", Time(8)).await
//! })??;
//! assert_eq!(found.expect("the order exists at time 8").value, "placed");
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! # Modules
//!
//! Each layer uses only itself and the layers after it.
//!
//! 1. The [`store`] handle.
//! 2. Operations: [`write`](mod@write), [`get`], [`scan`], [`packed`], [`snapshot`], and the
//!    background [`tasks`].
//! 3. The [`shared`] state of an open store, its [`status`] and [`recovery`]; the [`cursor`].
//! 4. Files: [`manifest`], [`table`], the [`disk`] below them. [`inspect`] dumps them offline.
//! 5. State and decisions, without I/O: [`memtable`], [`memtables`], [`incarnations`], [`levels`],
//!    [`pick`], [`retention`], [`cache`], [`derived`], [`gaps`], [`empty_ranges`].
//! 6. Encodings: [`batch`], [`block`], [`entry`], [`filter`], [`frame`].
//! 7. Shared values: [`types`], [`config`], [`error`], [`stats`].

mod batch;
mod block;
mod cache;
mod config;
mod cursor;
mod derived;
mod disk;
mod empty_ranges;
mod entry;
mod error;
mod filter;
mod frame;
mod gaps;
mod get;
mod incarnations;
pub mod inspect;
mod levels;
mod manifest;
mod memtable;
mod memtables;
mod packed;
mod pick;
mod recovery;
mod retention;
mod scan;
mod shared;
mod snapshot;
mod stats;
mod status;
mod store;
mod table;
mod tasks;
#[cfg(test)]
mod tests;
mod types;
mod verify;
mod write;

pub use batch::Batch;
pub use config::{Expiry, MEMORY_BYTES_MIN, StoreConfig};
pub use error::{Result, StoreError};
pub use packed::PackedPage;
pub use scan::{Jump, Page, Row, Scan};
pub use snapshot::Snapshot;
pub use stats::StoreStats;
pub use store::Store;
pub use types::{
    Direction, INCARNATION_BYTES, Incarnation, IncarnationInfo, KEY_BYTES_MAX, OWNER_BYTES_MAX,
    Progress, STATE_BYTES_MAX, Time, Tree, VALUE_BYTES_MAX, Version,
};
