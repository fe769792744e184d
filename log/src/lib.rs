//! Durable, ordered logs of record batches.
//!
//! A [`Log`] is one log directory, owned by one core. It holds many *groups*: a group is the log of
//! one partition, either unreplicated or a Raft replica. All groups share one write-ahead journal,
//! so one sync covers the appends of all of them.
//!
//! ```text
//!   append -+-> journal: one per directory
//!           |     | spilled entries
//!           |     v
//!           +-> tail: per group, in memory --flush--> segments: per group, on disk
//!                 |                                     |
//!                 +--------------> read <---------------+
//! ```
//!
//! Small batches are flushed soon. Large ones form the [`backlog`] while the disk is busy: they
//! stay in the journal, and the tail keeps only their index.
//!
//! # Modules
//!
//! Each layer uses only itself and the layers after it.
//!
//! 1. Startup and background work: [`open`], [`tasks`].
//! 2. Operations: [`append`], [`read`], [`lookup`], [`trim`], [`flush`], [`lifecycle`],
//!    [`replication`], [`snapshot`], [`backpressure`], [`verify`], [`rewrite_uncommitted`],
//!    [`collection`], [`spill`], [`pinning`].
//! 3. The open directory: the [`log`] handle and the [`log_dir`] behind it, which owns the
//!    in-memory [`groups`] and the segment [`store`]; the [`retention`], [`history`],
//!    [`pins`] and [`backlog`] policies.
//! 4. Files: [`journal`], [`segment`], [`trash`]. [`inspect`] dumps them offline.
//! 5. State of one [`group`], without I/O: [`tail`], [`producers`], [`replica`], [`usage`].
//! 6. Shared values: [`types`], [`entry`], [`lsn`], [`clock`], [`config`], [`error`], [`stats`].

mod append;
mod backlog;
mod backpressure;
mod capacity_queue;
mod clock;
mod collection;
pub mod config;
mod damage;
pub mod deadlines;
pub mod entry;
pub mod error;
mod flush;
pub mod group;
pub mod groups;
mod history;
pub mod inspect;
mod join_all;
pub mod journal;
mod lifecycle;
pub mod log;
mod log_dir;
mod lookup;
pub mod lsn;
mod open;
mod pinning;
mod pins;
pub mod producers;
mod read;
pub mod replica;
mod replication;
mod retention;
mod rewrite_uncommitted;
pub mod segment;
pub mod snapshot;
mod spill;
pub mod stats;
mod store;
pub mod tail;
mod tasks;
mod trash;
mod trim;
mod types;
pub mod usage;
mod verify;

pub use append::Appended;
pub use config::{GroupConfig, HISTORY_MS_DEFAULT, LogConfig};
pub use entry::{Entry, EntryKind};
pub use error::LogError;
pub use group::{TERM as UNREPLICATED_TERM, epoch_of};
pub use journal::recovery::TornTail;
pub use log::{GroupState, Log};
pub use lsn::Lsn;
pub use open::Recovered;
pub use pins::Restraint;
pub use producers::{Aborted, Forgotten, ProducerView};
pub use replica::{HardState, Members};
pub use replication::ReplicaState;
pub use snapshot::{Manifest, Received, Receiving, Snapshot};
pub use stats::LogStats;
pub use types::{
    Advance, DiskUse, Floor, JournalPosition, Location, PreviousVersion, ReadLimits, ReadOut,
};
