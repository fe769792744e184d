//! The request and the result of a fetch.

use bytes::Bytes;
use millpond_log::Aborted;
use millpond_partition::{EpochEnd, NodeError};
use millpond_resources::MemoryPermit;
use millpond_runtime::Offset;
use std::num::NonZeroU32;

/// A fetch from any number of partitions.
#[derive(Clone, Debug, Default)]
pub struct ReadRequest {
    /// The partitions to read.
    pub partitions: Vec<ReadPosition>,
    /// The fetch returns once this many bytes are available, and at least one.
    pub bytes_min: u32,
    /// Limit on the total size, which the first batch may exceed; `None` for the server's default.
    pub bytes_max: Option<NonZeroU32>,
    /// Approximate limit on the total number of records.
    pub records_max: Option<NonZeroU32>,
    /// Maximum wait for `bytes_min`, in milliseconds.
    pub wait_ms_max: u32,
    /// Whether this is a read of history, which runs at lower priority.
    pub replay: bool,
    /// Whether a follower may serve the fetch.
    pub any_replica: bool,
    /// Whether to stop at the last stable offset and list aborted transactions.
    pub committed: bool,
}

/// Where to read in one partition.
#[derive(Clone, Debug, Default)]
pub struct ReadPosition {
    /// Name of the topic.
    pub topic: String,
    /// Number of the partition.
    pub partition: u32,
    /// First offset wanted. Batches are whole, so the first one may begin before it.
    pub offset: Offset,
    /// Approximate limit on the bytes from this partition.
    pub bytes_max: Option<NonZeroU32>,
    /// The client's current leader epoch, which must match if it is given.
    pub leader_epoch: Option<i32>,
    /// The leader epoch of the client's record before `offset`, to detect divergence.
    pub last_epoch: Option<i32>,
}

/// A fetch response and the memory it holds.
#[derive(Debug)]
pub struct Fetched {
    /// The result for each partition, in request order.
    pub partitions: Vec<PartitionRead>,
    /// The batches, in the order of `partitions`.
    pub batches: Vec<Bytes>,
    /// Total size of the batches.
    pub bytes: usize,
    /// Number of records in the batches.
    pub records: u64,
    /// Permit to drop once the response is sent.
    pub memory: Option<MemoryPermit>,
    /// Whether the fetch returned empty because there was no memory to wait with. The client's next
    /// fetch should be delayed.
    pub returned_early: bool,
    /// Whether this is a replay read, which must not delay other requests.
    pub replay: bool,
}

/// Result of a fetch for one partition.
#[derive(Debug)]
pub struct PartitionRead {
    /// Size of this partition's batches in [`Fetched::batches`].
    pub bytes: usize,
    /// The next offset to fetch: after the last batch, or past a gap left by compaction.
    pub next_offset: Offset,
    /// The log start offset.
    pub start_offset: Offset,
    /// The offset after the last committed record.
    pub high_watermark: Offset,
    /// The last stable offset.
    pub stable_offset: Offset,
    /// With [`ReadRequest::committed`], the aborted transactions with records in the batches.
    pub aborted: Vec<Aborted>,
    /// Set if the client's log has diverged: up to where the logs may agree.
    pub diverging: Option<EpochEnd>,
    /// The error that ended the read. Batches read before it are still returned.
    pub error: Option<NodeError>,
}
