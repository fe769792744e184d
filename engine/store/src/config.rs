//! Settings of a store, and the division of its memory.

use crate::{
    error::{Result, StoreError},
    types::{Time, Tree},
};
use std::time::Duration;

/// The smallest memory budget, in bytes.
pub const MEMORY_BYTES_MIN: usize = 8 << 20;

/// Files that are open besides the tables being read: the manifest, its replacement, and one for
/// each background task.
const OTHER_FILES: usize = 5;

/// The lifetime of the entries of one tree, in every incarnation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Expiry {
    /// The tree.
    pub tree: Tree,
    /// An entry expires when its incarnation's horizon exceeds its own by more than this.
    pub after: u64,
}

/// Settings of a store. Memory is allocated as it is needed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoreConfig {
    /// Memory at which a memtable is flushed. At most two memtables exist.
    pub memtable_bytes: usize,
    /// Memory for data blocks, indexes, filters, derived values and the list of tables.
    pub cache_bytes: usize,
    /// Uncompressed size at which a block ends.
    pub block_bytes: usize,
    /// Uncompressed size at which a table ends.
    pub table_bytes: usize,
    /// Size of sequential reads and writes.
    pub io_bytes: usize,
    /// Maximum concurrent disk reads; further ones wait.
    pub reads_max: usize,
    /// Maximum concurrent scans; further ones wait.
    pub scans_max: usize,
    /// Maximum open files; the least recently used table is closed beyond it.
    pub open_files_max: usize,
    /// Age of the oldest unflushed write at which the memtable is flushed.
    pub flush_after: Duration,
    /// How long a replaced version stays readable at least. After that the store raises the horizon
    /// itself, where that frees much disk space. With `None`, only writes raise it.
    pub history: Option<Duration>,
    /// Free disk space that compaction leaves to flushes and to the log.
    pub disk_reserve_bytes: u64,
    /// Step by which a deleted table is truncated; rounded up to whole disk blocks.
    pub trash_step_bytes: usize,
    /// The trees whose entries expire. Raising a lifetime can bring expired versions back.
    pub expiry: Vec<Expiry>,
}

impl StoreConfig {
    /// Divides `bytes` of memory, at least [`MEMORY_BYTES_MIN`]. The two memtables and the I/O
    /// buffers get a quarter each, up to 32 MiB. The cache gets the rest.
    #[must_use]
    pub fn with_memory(bytes: usize) -> Self {
        let bytes = bytes.max(MEMORY_BYTES_MIN);
        let share = (bytes / 4).min(32 << 20);
        Self {
            memtable_bytes: share,
            cache_bytes: bytes - 3 * share,
            block_bytes: 8 << 10,
            table_bytes: share,
            io_bytes: (share / 64).min(256 << 10),
            reads_max: (share >> 17).min(32),
            scans_max: (share >> 20).min(8),
            open_files_max: 128,
            flush_after: Duration::from_secs(60),
            history: None,
            disk_reserve_bytes: 2 * share as u64,
            trash_step_bytes: 4 << 20,
            expiry: Vec::new(),
        }
    }

    /// Returns settings for simulations, with which a few KiB cause flushes and compactions.
    #[must_use]
    pub fn tiny() -> Self {
        Self {
            memtable_bytes: 4 << 10,
            cache_bytes: 16 << 10,
            block_bytes: 128,
            table_bytes: 2 << 10,
            io_bytes: 4 << 10,
            reads_max: 4,
            open_files_max: 16,
            flush_after: Duration::from_secs(2),
            disk_reserve_bytes: 16 << 10,
            trash_step_bytes: 4 << 10,
            ..Self::with_memory(MEMORY_BYTES_MIN)
        }
    }

    /// Returns the free disk space with which flushes and typical compactions can continue.
    #[must_use]
    pub fn working_disk_bytes(&self) -> u64 {
        self.disk_reserve_bytes + 14 * self.memtable_bytes.max(self.table_bytes) as u64
    }

    /// Returns how many tables stay open. Each read in progress may hold one more.
    pub(crate) fn open_tables_max(&self) -> usize {
        self.open_files_max - self.reads_max - OTHER_FILES
    }

    /// Returns the memory for ranges that scans can skip.
    pub(crate) fn empty_ranges_bytes(&self) -> usize {
        (self.memtable_bytes / 32).max(4 << 10)
    }

    /// Returns the time before which entries of `tree` have expired.
    pub(crate) fn expired_before(&self, tree: Tree, horizon: Time) -> Time {
        let expiry = self.expiry.iter().find(|expiry| expiry.tree == tree);
        expiry.map_or(Time::ZERO, |expiry| Time(horizon.0.saturating_sub(expiry.after)))
    }

    pub(crate) fn check(&self) -> Result<()> {
        let files_min = self.reads_max.saturating_add(OTHER_FILES + 1);
        for (name, value, min, max) in [
            ("memtable_bytes", self.memtable_bytes, 1 << 10, 1 << 30),
            ("block_bytes", self.block_bytes, 64, 64 << 10),
            ("table_bytes", self.table_bytes, 256, 1 << 30),
            ("io_bytes", self.io_bytes, 4 << 10, 4 << 20),
            ("reads_max", self.reads_max, 1, 1024),
            ("scans_max", self.scans_max, 1, 1024),
            ("open_files_max", self.open_files_max, files_min, 1 << 20),
            ("trash_step_bytes", self.trash_step_bytes, 1, 1 << 30),
        ] {
            if !(min..=max).contains(&value) {
                let what = format!("{name} is {value}, and must be between {min} and {max}");
                return Err(StoreError::Config { what });
            }
        }
        Ok(())
    }
}
