//! One partition on the core that owns it: leadership, appends, reads and waiting readers.
//!
//! A [`Partition`] hides whether its log is replicated. It knows nothing of other partitions, of
//! other cores, or of documents.
//!
//! - `partition`: the type, with a module for each operation; [`regional`] is its role among regions
//! - [`error`]: why an operation fails; [`failure`] converts that for the native protocol

pub mod error;
pub mod failure;
mod partition;

pub use error::{CoreStopped, NodeError};
pub use partition::{
    CAPACITY_WAIT, Demand, EpochEnd, FoundOffset, LAG_ENTRIES_MAX, OffsetTarget, Partition,
    Pending, Produced, VISIBLE_WAIT, check_length, empty_batch, regional, usage,
};
