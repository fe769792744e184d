//! Per-core metrics.
//!
//! Each core counts in its own plain integers ([`CoreSnapshot`], no atomics, no locks) and sends a
//! copy to the control thread about once a second. The binary turns the latest copy of every core
//! into OpenMetrics text.
//!
//! Counters are monotonic and start at 0 with the process; gauges have their value at the time of
//! the copy. Cardinality is bounded: the protocol fixes request kinds and error codes, and
//! per-topic series are limited to [`TOPICS_MAX`]. Omitted series are counted in
//! [`CoreSnapshot::topics_left_out`].

mod backup;
mod cluster;
mod documents;
mod history;
mod latency;
mod refused;
mod regions;
mod requests;

pub use backup::BackupSnapshot;
pub use cluster::{
    ClusterSnapshot, LedSnapshot, PEERS_MAX, PeerSnapshot, RaftCounters, ReplicaCounts,
};
pub use documents::DocumentSnapshot;
pub use history::History;
pub use latency::{BOUNDS_NS, Latency};
pub use refused::RefusedRecords;
pub use regions::{PeerRegionSnapshot, RegionSnapshot};
pub use requests::{RequestKind, Requests};

use millpond_runtime::limits::SYNC_BUCKETS_US;
use millpond_wire::messages::Code;

/// Number of error codes, including [`Code::Ok`].
pub const CODES: usize = Code::BadTimestamp as usize + 1;
/// Maximum number of topics, and of consumer lags, that one core reports individually.
pub const TOPICS_MAX: usize = 1_000;

/// Point-in-time metrics of one core.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct CoreSnapshot {
    /// Core index.
    pub core: u16,
    /// Smallest free space among the file systems of the core's log directories, in bytes.
    pub disk_free_bytes: u64,
    /// Total size of that file system, in bytes; 0 until first measured.
    pub disk_bytes: u64,
    /// Time it has been busy since the start, in ns. Its rate is the utilisation over any window.
    pub busy_ns: u64,
    /// Time since the start, in ns.
    pub up_ns: u64,
    /// Share of the last second that it was busy, 0 to 1.
    pub utilisation: f64,
    /// Every bounded queue that the core reads from or owns.
    pub queues: Vec<QueueSnapshot>,
    /// Sum over the core's journals.
    pub journal: JournalSnapshot,
    /// Its shards and their stores.
    pub documents: DocumentSnapshot,
    /// The verification of its files, and the damage in them.
    pub verification: VerificationSnapshot,
    /// Bytes in segments of its partitions.
    pub segment_bytes: u64,
    /// Segments of its partitions.
    pub segments: u64,
    /// Bytes of unflushed and cached entries in memory.
    pub tail_bytes: u64,
    /// Partitions it owns.
    pub partitions: u64,
    /// Accounted memory (tail, buffers, in-flight frames), in bytes.
    pub memory_bytes: u64,
    /// Memory budget, in bytes.
    pub memory_bytes_max: u64,
    /// Connections open now.
    pub connections: u64,
    /// Connections accepted.
    pub connections_accepted: u64,
    /// Connections refused or closed for breaking the protocol or a limit.
    pub connections_refused: u64,
    /// Failed authentication attempts.
    pub logins_refused: u64,
    /// Commands on documents that took `slowms` or longer.
    pub slow_commands: u64,
    /// Commands whose plan was a scan of a whole collection.
    pub collection_scans: u64,
    /// Bytes received from clients.
    pub bytes_in: u64,
    /// Bytes sent to clients.
    pub bytes_out: u64,
    /// Records appended.
    pub records_in: u64,
    /// Records sent by fetches.
    pub records_out: u64,
    /// Batches appended.
    pub batches_in: u64,
    /// Produced records that were refused.
    pub refused: RefusedRecords,
    /// Throttle time imposed by quotas, in ms.
    pub throttled_ms: u64,
    /// Request latencies, from complete request frame to complete response.
    pub requests: Requests,
    /// Error responses, indexed by [`Code`].
    pub errors: PerCode,
    /// Topics with partitions here, at most [`TOPICS_MAX`].
    pub topics: Vec<TopicSnapshot>,
    /// Consumer lag in this core's partitions, at most [`TOPICS_MAX`] entries.
    pub lags: Vec<LagSnapshot>,
    /// Replication and peer metrics.
    pub cluster: ClusterSnapshot,
    /// Replication between regions; `None` if the cluster is not a region.
    pub region: Option<RegionSnapshot>,
    /// The continuous backup; `None` unless this core makes its cuts.
    pub backup: Option<BackupSnapshot>,
    /// The topics that a restore has left paused. Only from the core that leads the catalog.
    pub restored_paused: u64,
    /// Topics and lags omitted because of the limit.
    pub topics_left_out: u64,
}

impl CoreSnapshot {
    /// All zeros, for core `core`.
    #[must_use]
    pub fn new(core: u16) -> Self {
        Self { core, ..Self::default() }
    }

    /// Records a request whose response was ready `ns` after the request was fully received.
    pub fn count_request(&mut self, kind: impl Into<RequestKind>, ns: u64) {
        self.requests.observe(kind.into(), ns);
    }

    /// Counts an appended batch of so many records.
    pub fn count_batch(&mut self, records: u64) {
        self.batches_in += 1;
        self.records_in += records;
    }

    /// Counts an error returned for a request or a part of one.
    pub fn count_error(&mut self, code: Code) {
        self.errors.0[code as usize] += 1;
    }
}

/// A count for each [`Code`].
#[derive(Clone, Debug, PartialEq)]
pub struct PerCode(pub [u64; CODES]);

impl Default for PerCode {
    fn default() -> Self {
        Self([0; CODES])
    }
}

/// A bounded queue.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct QueueSnapshot {
    /// Queue name, exported as the `queue` label.
    pub name: &'static str,
    /// Current depth.
    pub depth: u64,
    /// Capacity.
    pub depth_max: u64,
}

/// The verification of a core's files, and the damage that it or a read has found in its logs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct VerificationSnapshot {
    /// Completed passes over all files.
    pub passes: u64,
    /// Bytes that were read for verification in the background.
    pub bytes: u64,
    /// Times that damage was found in a partition that had none.
    pub damage_found: u64,
    /// Partitions that have damaged data now.
    pub damaged: u64,
}

/// A core's journal.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct JournalSnapshot {
    /// Completed journal commits (write and sync).
    pub syncs: u64,
    /// Commit latency from the start of the write to the end of the sync, by bucket of
    /// [`SYNC_BUCKETS_US`].
    pub sync_latency: [u64; SYNC_BUCKETS_US.len() + 1],
    /// Sum of the commit latencies, in µs.
    pub sync_latency_sum_us: u64,
    /// Entries written.
    pub entries: u64,
    /// Bytes written, padding and marks included.
    pub bytes: u64,
    /// Bytes flushed to segments.
    pub flushed_bytes: u64,
    /// Bytes of entries that are in no segment yet.
    pub backlog_bytes: u64,
    /// Disk space of all journal files.
    pub disk_bytes: u64,
    /// Current limit of background disk work, in bytes per second.
    pub background_rate: u64,
    /// Journal files in use, including the retained ones.
    pub files: u64,
    /// Files in the trash that are not yet removed from disk.
    pub trash_files: u64,
    /// Reads served from memory.
    pub reads_tail: u64,
    /// Reads from the journal, for consumers, replicas and flushes.
    pub reads_journal: u64,
    /// Reads served from segments.
    pub reads_segments: u64,
    /// Appended and not yet synced, in bytes.
    pub unsynced_bytes: u64,
    /// Whether appends are refused because the disk is full.
    pub disk_full: bool,
}

impl JournalSnapshot {
    /// Adds another journal of the same core.
    pub fn add(&mut self, other: &Self) {
        self.syncs += other.syncs;
        for (mine, theirs) in self.sync_latency.iter_mut().zip(other.sync_latency) {
            *mine += theirs;
        }
        self.sync_latency_sum_us += other.sync_latency_sum_us;
        self.entries += other.entries;
        self.bytes += other.bytes;
        self.flushed_bytes += other.flushed_bytes;
        self.backlog_bytes += other.backlog_bytes;
        self.disk_bytes += other.disk_bytes;
        self.background_rate += other.background_rate;
        self.reads_journal += other.reads_journal;
        self.files += other.files;
        self.trash_files += other.trash_files;
        self.reads_tail += other.reads_tail;
        self.reads_segments += other.reads_segments;
        self.unsynced_bytes += other.unsynced_bytes;
        self.disk_full |= other.disk_full;
    }
}

/// A topic's partitions on one core, added up.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct TopicSnapshot {
    /// The topic.
    pub topic: String,
    /// Its partitions here.
    pub partitions: u64,
    /// Their bytes on disk.
    pub bytes: u64,
    /// Sum of the partitions' high watermarks. Its rate is the topic's records per second.
    pub end_offsets: u64,
}

/// Lag of a consumer group in one partition.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct LagSnapshot {
    /// Consumer group.
    pub group: String,
    /// The topic.
    pub topic: String,
    /// The partition.
    pub partition: u32,
    /// Records between the committed offset and the end of the partition.
    pub records: u64,
}
