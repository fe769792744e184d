//! Counters and gauges of a store.

use std::{cell::RefCell, rc::Rc};

/// Counts since the store was opened, and its current size.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StoreStats {
    /// Syncs of files and directories. Only recovery and background tasks sync.
    pub syncs: u64,
    /// Bytes written to tables and the manifest.
    pub bytes_written: u64,
    /// Bytes read from disk, also by compaction.
    pub bytes_read: u64,
    /// Disk reads, also by compaction.
    pub reads: u64,
    /// Blocks that gets and scans found in the cache.
    pub cache_hits: u64,
    /// Blocks that gets and scans did not find in the cache.
    pub cache_misses: u64,
    /// Table lookups that a filter made unnecessary.
    pub filter_skips: u64,
    /// Versions and tombstones that scans have read, whether they returned them or not.
    pub scanned_entries: u64,
    /// Times that a scan skipped a range of dead keys.
    pub range_skips: u64,
    /// Completed flushes.
    pub flushes: u64,
    /// Completed compactions, including those that only move or delete tables.
    pub compactions: u64,
    /// Times that a writer waited for a flush.
    pub write_stalls: u64,
    /// Times that background work was postponed by an error or a full disk.
    pub retries: u64,
    /// Current number of tables.
    pub tables: u64,
    /// Current size of all tables on disk.
    pub disk_bytes: u64,
    /// Current memory of the memtables, the caches, the list of tables and the empty ranges.
    pub memory_bytes: u64,
    /// The part of that which holds derived values.
    pub derived_bytes: u64,
    /// Current number of tables that are open for reading.
    pub open_tables: u64,
    /// Current number of tables that await deletion.
    pub trash_files: u64,
}

/// The counters, shared by the components that raise them.
pub(crate) type Counters = Rc<RefCell<StoreStats>>;
