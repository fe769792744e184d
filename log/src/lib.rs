//! Records on disk: the journal of a core, the segments of a group, recovery, retention,
//! compaction, replay.

mod backpressure;
mod compaction;
pub mod config;
mod damage;
pub mod deadlines;
pub mod entry;
mod epochs;
pub mod error;
mod flush;
pub mod group;
pub mod groups;
pub mod inspect;
mod join_all;
pub mod journal;
pub mod log;
mod log_dir;
pub mod lsn;
pub mod producers;
pub mod replica;
mod replication;
mod retention;
mod rewrite_uncommitted;
pub mod segment;
pub mod snapshot;
mod start;
pub mod stats;
mod store;
pub mod tail;
mod trash;

pub use config::{GroupConfig, LogConfig};
pub use entry::{Entry, EntryKind};
pub use epochs::epoch_of;
pub use error::LogError;
pub use group::TERM as UNREPLICATED_TERM;
pub use log::{Advance, Appended, GroupState, Log, ReadLimits, ReadOut, Recovered, TornTail};
pub use lsn::Lsn;
pub use producers::{Aborted, ProducerView};
pub use replica::{HardState, Members};
pub use replication::ReplicaState;
pub use snapshot::{Manifest, Received, Receiving, Snapshot};
pub use stats::LogStats;
