//! Counters of a log directory, for `/metrics` and tests.

use millpond_runtime::limits::SYNC_BUCKETS_US;

/// Counters since the log was opened, and gauges of the moment. Sizes in bytes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct LogStats {
    /// Completed journal commits, each one device sync.
    pub syncs: u64,
    /// Commits that were only sync markers.
    pub marks: u64,
    /// Entries synced.
    pub entries_synced: u64,
    /// Bytes written to the journal, with headers and padding.
    pub bytes_journaled: u64,
    /// Bytes of entries appended.
    pub bytes_appended: u64,
    /// Bytes of entries moved into segments.
    pub bytes_flushed: u64,
    /// Flush runs recorded in the journal.
    pub flushes: u64,
    /// Rewrites of uncommitted entries to unpin the oldest journal file.
    pub uncommitted_rewrites: u64,
    /// Snapshots installed.
    pub installs: u64,
    /// Segments that were sealed for their age, however small, to be compacted.
    pub seals_for_compaction: u64,
    /// Compaction runs that rewrote something.
    pub compactions: u64,
    /// Bytes of segments written by the compaction of collections.
    pub bytes_rewritten: u64,
    /// Checkpoints that were written in steps.
    pub checkpoints_in_steps: u64,
    /// Compaction runs that discarded work because an input was trimmed or dropped.
    pub compactions_interrupted: u64,
    /// Histogram of commit latency (write and sync); bounds in [`SYNC_BUCKETS_US`].
    pub sync_latency: [u64; SYNC_BUCKETS_US.len() + 1],
    /// Sum of the latencies, in microseconds.
    pub sync_latency_sum_us: u64,
    /// Memory of unflushed entries.
    pub tail_unflushed_bytes: u64,
    /// Entries that are in no segment yet, in memory or not.
    pub backlog_bytes: u64,
    /// Of those, the payloads that are only in the journal.
    pub spilled_bytes: u64,
    /// Current limit of background disk work, per second.
    pub background_rate: u64,
    /// Memory of cached, flushed entries.
    pub tail_cached_bytes: u64,
    /// Appended, not synced yet.
    pub unsynced_bytes: u64,
    /// Journal files that recovery would replay.
    pub files_live: u64,
    /// Older journal files that are kept for their unflushed entries.
    pub files_retained: u64,
    /// Journal files that have been indexed and retained.
    pub files_indexed: u64,
    /// Disk space of all journal files, including the prepared and spare ones.
    pub journal_disk_bytes: u64,
    /// Journal files prepared for use.
    pub files_prepared: u64,
    /// Journal files created.
    pub files_made: u64,
    /// Of those, the files that bulk load left no time to fill with zeros.
    pub files_unfilled: u64,
    /// Files created beyond the configured maximum to drain a full journal.
    pub files_extra: u64,
    /// Journal files used again.
    pub files_recycled: u64,
    /// Deleted files whose space is not yet freed.
    pub files_in_trash: u64,
    /// Groups in this log directory.
    pub groups: u64,
    /// Whether appends are refused because the disk is full.
    pub disk_full: bool,
    /// Appends that repeated an earlier one and took no effect.
    pub duplicates: u64,
    /// Reads answered from memory.
    pub reads_tail: u64,
    /// Reads of spilled entries from the journal, for consumers, replicas and flushes.
    pub reads_journal: u64,
    /// Reads answered from segments.
    pub reads_segments: u64,
    /// Times that corruption was found in a group that had none.
    pub damage_found: u64,
}

impl LogStats {
    /// Records a commit that took `us` microseconds.
    pub(crate) fn record_sync(&mut self, us: u64) {
        let bucket =
            SYNC_BUCKETS_US.iter().position(|&bound| us <= bound).unwrap_or(SYNC_BUCKETS_US.len());
        self.sync_latency[bucket] += 1;
        self.sync_latency_sum_us += us;
        self.syncs += 1;
    }
}
