//! Settings of a log directory and of a group, with their units, bounds and constraints.

use crate::error::{LogError, Result};
use millpond_runtime::GroupId;
use millpond_runtime::limits::{BATCH_BYTES_LIMIT, BLOCK_BYTES, ENTRY_BYTES_MAX, block_up};
use std::time::Duration;

/// Default history of a collection, in milliseconds: seven days.
pub const HISTORY_MS_DEFAULT: u64 = 7 * 24 * 3600 * 1000;
/// A block of a topic is closed once it holds this many raw bytes.
pub const TOPIC_BLOCK_BYTES: usize = 128 << 10;
/// A block of a collection is closed once it holds this many raw bytes.
pub(crate) const COLLECTION_BLOCK_BYTES: usize = 16 << 10;
/// A segment of a collection is sealed at this many records, which bounds compaction's memory.
pub(crate) const COLLECTION_SEGMENT_RECORDS: u64 = 1 << 18;
/// A segment of a collection is sealed at this many blocks, which bounds its index.
pub(crate) const COLLECTION_SEGMENT_BLOCKS: usize = 4096;

/// Settings of one log directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogConfig {
    /// Owning cluster; a log directory of another cluster is rejected.
    pub cluster_id: u64,
    /// Owning node; a log directory of another node is rejected.
    pub node_id: u64,
    /// Number of the log directory (`core-NN`). It does not change when another core opens the
    /// directory.
    pub log_dir: u16,
    /// Length of a journal file, in bytes; whole blocks. Files of another length are used up and
    /// then deleted.
    pub journal_file_bytes: u64,
    /// Maximum number of journal files, live and preallocated. One extra is created if no file can
    /// be freed otherwise. Retained files have their own limit, `backlog_bytes_max`.
    pub journal_files_max: usize,
    /// Average size of a topic's unflushed batches, in bytes, from which their flush waits for a
    /// quiet disk. Smaller batches would be slow to read from the journal.
    pub deferred_entry_bytes_min: usize,
    /// Maximum bytes of the node's retained journal files, which hold the entries whose flush was
    /// deferred. They also take no more of the disk than they leave free.
    pub backlog_bytes_max: u64,
    /// Maximum share of the disk for the node's retained journal files, in millionths.
    pub backlog_disk_millionths: u32,
    /// Number of the node's log directories, which have equal parts of those limits.
    pub log_dirs: u16,
    /// Maximum bytes of entries in one journal commit; a larger entry gets its own commit.
    ///
    /// Must fit several batches of the producers' default maximum size. Otherwise each batch, and
    /// each control frame between them, costs a separate sync.
    pub commit_bytes_max: usize,
    /// Maximum appended bytes awaiting sync; above it the log has no capacity.
    pub unsynced_bytes_max: usize,
    /// Memory limit of the tail, in bytes: unflushed entries, the index of spilled ones, and cached
    /// flushed ones.
    pub tail_bytes_max: usize,
    /// Unflushed bytes at which a group is flushed. The effective threshold varies down to half, to
    /// stagger groups that grow at the same rate.
    pub flush_threshold_bytes: usize,
    /// Maximum bytes of a group in one flush run.
    pub flush_run_bytes_max: usize,
    /// zstd level of segment blocks; 0 disables compression. Compression is also skipped under tail
    /// memory pressure or CPU contention.
    pub compression_level: i32,
    /// Free bytes of the file system below which appends are refused.
    pub disk_reserve_bytes: u64,
    /// A group that may use that reserve as collections do: the one that decides on deletions.
    pub catalog_group: Option<GroupId>,
    /// Step by which a deleted file is truncated, in bytes; a positive multiple of the block size.
    /// See [`crate::trash`].
    pub trash_step_bytes: u64,
    /// Idle time after which an empty commit is written to mark the last commit as synced.
    pub mark_after: Duration,
    /// Interval between checks of retention, compaction and free disk space.
    pub maintain_every: Duration,
    /// Open segment files in all groups; the least recently used are closed past it.
    pub open_segments_max: usize,
    /// Maximum groups whose checkpoint is written at once; that of more is written in steps.
    pub checkpoint_groups_max: usize,
    /// Shortest history of a collection, whatever its settings. A disk that is nearly full leaves a
    /// tenth of it.
    pub history_min: Duration,
    /// Share of the disk for the histories of this directory's collections, in millionths.
    pub history_disk_millionths: u32,
}

impl Default for LogConfig {
    fn default() -> Self {
        Self {
            cluster_id: 0,
            node_id: 0,
            log_dir: 0,
            journal_file_bytes: 64 << 20,
            journal_files_max: 16,
            deferred_entry_bytes_min: 8 << 10,
            backlog_bytes_max: u64::MAX,
            backlog_disk_millionths: 250_000,
            log_dirs: 1,
            commit_bytes_max: 8 << 20,
            unsynced_bytes_max: 16 << 20,
            tail_bytes_max: 256 << 20,
            flush_threshold_bytes: 4 << 20,
            flush_run_bytes_max: 4 << 20,
            compression_level: 1,
            disk_reserve_bytes: 256 << 20,
            catalog_group: None,
            trash_step_bytes: 4 << 20,
            mark_after: Duration::from_millis(5),
            maintain_every: Duration::from_secs(1),
            open_segments_max: 256,
            checkpoint_groups_max: 4096,
            history_min: Duration::from_secs(600),
            history_disk_millionths: 100_000,
        }
    }
}

impl LogConfig {
    /// Lowers the number of journal files, so that all log directories together take at most an
    /// eighth of a disk of `total` bytes, or four files each.
    #[must_use]
    pub fn fitted_to_disk(self, total: u64) -> Self {
        let fitting = total / 8 / u64::from(self.log_dirs.max(1)) / self.journal_file_bytes.max(1);
        Self {
            journal_files_max: (self.journal_files_max as u64).min(fitting.max(4)) as usize,
            ..self
        }
    }

    /// The largest entry payload, in bytes, that a journal of this configuration takes: a quarter
    /// of a file, or [`ENTRY_BYTES_MAX`] from the default file size on.
    #[must_use]
    pub fn entry_bytes_max(&self) -> usize {
        let quarter = self.journal_file_bytes as usize / 4;
        if quarter < BATCH_BYTES_LIMIT { quarter } else { ENTRY_BYTES_MAX }
    }

    /// Returns the tail memory that must be free to admit an entry of any size. A larger entry
    /// exceeds the limit until it is flushed.
    pub(crate) fn tail_spare_bytes(&self) -> usize {
        self.entry_bytes_max().min(self.tail_bytes_max / 4)
    }

    /// Returns the size from which a journal commit counts as bulk load, in bytes.
    pub(crate) fn bulk_commit_bytes(&self) -> u64 {
        (self.deferred_entry_bytes_min as u64).saturating_mul(8)
    }

    /// Returns the journal bytes reserved for flush control frames, so that a full journal can
    /// always be drained.
    #[must_use]
    pub(crate) fn control_reserve_bytes(&self) -> u64 {
        block_up((self.journal_file_bytes / 8).max(4 * BLOCK_BYTES as u64))
    }

    /// Validates the settings.
    pub fn check(&self) -> Result<()> {
        let refuse = |what: String| Err(LogError::Config { what });
        let block = BLOCK_BYTES as u64;
        if !self.journal_file_bytes.is_multiple_of(block) || self.journal_file_bytes < 16 * block {
            return refuse(format!(
                "journal_file_bytes {} must be whole blocks, at least {}",
                self.journal_file_bytes,
                16 * block
            ));
        }
        if self.journal_files_max < 3 {
            return refuse(format!(
                "journal_files_max {} must be at least 3",
                self.journal_files_max
            ));
        }
        if self.commit_bytes_max < BLOCK_BYTES
            || self.commit_bytes_max as u64 > self.journal_file_bytes / 4
        {
            return refuse(format!(
                "commit_bytes_max {} must be between one block and a quarter of a journal file",
                self.commit_bytes_max
            ));
        }
        if self.unsynced_bytes_max < self.commit_bytes_max
            || self.tail_bytes_max < self.unsynced_bytes_max
        {
            return refuse(
                "commit_bytes_max <= unsynced_bytes_max <= tail_bytes_max must hold".into(),
            );
        }
        if self.flush_threshold_bytes > self.tail_bytes_max / 2 || self.flush_run_bytes_max == 0 {
            return refuse(
                "flush_threshold_bytes must be at most half of tail_bytes_max, and \
                 flush_run_bytes_max not zero"
                    .into(),
            );
        }
        if !self.trash_step_bytes.is_multiple_of(block) || self.trash_step_bytes == 0 {
            return refuse(format!(
                "trash_step_bytes {} must be whole blocks, at least one",
                self.trash_step_bytes
            ));
        }
        Ok(())
    }
}

/// Settings of one group. Durations in milliseconds, sizes in bytes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupConfig {
    /// Segments whose newest record is older are deleted; `None` keeps them for ever.
    pub retention_ms: Option<u64>,
    /// The oldest segments are deleted while the group is larger; `None` keeps them.
    pub retention_bytes: Option<u64>,
    /// A segment is sealed when it has this many bytes.
    pub segment_bytes: u64,
    /// A segment is sealed when its first entry is this old.
    pub segment_ms: u64,
    /// Whether only the newest record of each key is kept.
    pub compact: bool,
    /// Whether retention applies.
    pub delete: bool,
    /// How long a compacted log keeps a tombstone.
    pub delete_retention_ms: u64,
    /// Records younger than this are not compacted.
    pub min_compaction_lag_ms: u64,
    /// Records older than this are compacted, however few there are.
    pub max_compaction_lag_ms: u64,
    /// Minimum dirty ratio that triggers compaction, in millionths.
    pub min_dirty_millionths: u32,
    /// Idle time after which a producer's state expires.
    pub producer_expiry_ms: u64,
    /// For a collection, how long replaced versions are kept; `None` for a topic.
    pub history_ms: Option<u64>,
}

impl GroupConfig {
    /// Returns the settings for the log of a collection, which has no retention and is compacted
    /// by dead offsets once its owner calls [`crate::Log::set_floor`].
    ///
    /// A deleted document is removed at the latest `max_compaction_lag_ms` after its tombstone left
    /// the history. The tombstone stays for another `delete_retention_ms`, or for the length of the
    /// history if that is shorter.
    #[must_use]
    pub fn collection(history_ms: u64) -> Self {
        Self {
            retention_ms: None,
            delete: false,
            segment_bytes: 64 << 20,
            max_compaction_lag_ms: 30 * 24 * 3600 * 1000,
            history_ms: Some(history_ms),
            ..Self::default()
        }
    }

    /// Whether the group is the log of a collection.
    #[must_use]
    pub fn is_collection(&self) -> bool {
        self.history_ms.is_some()
    }

    /// Returns the raw bytes at which a segment block is closed.
    pub(crate) fn block_bytes(&self) -> usize {
        if self.is_collection() { COLLECTION_BLOCK_BYTES } else { TOPIC_BLOCK_BYTES }
    }

    /// Validates the settings.
    pub(crate) fn check(&self) -> Result<()> {
        if self.is_collection() && (self.compact || self.delete) {
            let what = "a collection has neither retention nor key compaction".into();
            return Err(LogError::Config { what });
        }
        Ok(())
    }
}

impl Default for GroupConfig {
    fn default() -> Self {
        Self {
            retention_ms: Some(7 * 24 * 3600 * 1000),
            retention_bytes: None,
            segment_bytes: 1 << 30,
            segment_ms: 7 * 24 * 3600 * 1000,
            compact: false,
            delete: true,
            delete_retention_ms: 24 * 3600 * 1000,
            min_compaction_lag_ms: 0,
            max_compaction_lag_ms: i64::MAX as u64,
            min_dirty_millionths: 500_000,
            producer_expiry_ms: 24 * 3600 * 1000,
            history_ms: None,
        }
    }
}
