//! Cache of open segment files, indexes and blocks, shared by all groups of a log directory.
//!
//! Open files, including active segments, are limited by an LRU so that ten thousand partitions do
//! not need ten thousand descriptors. Indexes of sealed segments are larger and have their own
//! limit. Cached blocks and readahead each have a byte budget.

use super::{
    file::{Bound, SegmentFile},
    format::BlockIndex,
    lru::Lru,
    opened::{BlockKey, Key, Opened},
    read_limiter::ReadLimiter,
    readahead::{Readahead, Run},
};
use crate::{error::Result, trash::Trash};
use bytes::Bytes;
use millpond_batch::DecompressLimits;
use millpond_runtime::{Open, Runtime, budget::Budget};
use std::{
    cell::{Cell, RefCell},
    path::PathBuf,
    rc::Rc,
};

/// Compaction memory as a multiple of the block cache size.
const WORK_FACTOR: usize = 8;
/// Minimum compaction memory, in bytes.
const WORK_BYTES_MIN: usize = 4 << 20;
/// Bytes per key in the key offset map, which gets a quarter of the compaction memory.
const KEY_BYTES: usize = 27;
/// Maximum cached indexes of sealed segments; each takes about 60 bytes per block.
const INDEXES_MAX: usize = 256;

/// Open files, indexes and blocks of the segments of a log directory.
pub struct SegmentCache {
    rt: Runtime,
    open_max: usize,
    cache_bytes_max: usize,
    /// Decompression memory limit of one compaction.
    work_bytes: usize,
    open: RefCell<Lru<Key, Rc<SegmentFile>>>,
    /// Indexes of recently read sealed segments, open or not.
    indexes: RefCell<Lru<Key, Rc<Vec<BlockIndex>>>>,
    /// Number of `forget` calls, to detect a deletion during an open.
    forgotten: Cell<u64>,
    /// Last assigned segment set id.
    last_set_id: Cell<u64>,
    cache: RefCell<Cache>,
    readahead: Readahead,
    /// Shared by the reads of all files.
    read_limiter: Rc<ReadLimiter>,
    budget: Rc<Budget>,
    /// Receives deleted files.
    trash: Rc<Trash>,
}

#[derive(Default)]
struct Cache {
    blocks: Lru<BlockKey, Bytes>,
    bytes: usize,
}

impl SegmentCache {
    /// At most `open_max` open files (one at least), and `cache_bytes_max` bytes of unpacked
    /// blocks, half of them for reading ahead.
    pub fn new(rt: Runtime, trash: Rc<Trash>, open_max: usize, cache_bytes_max: usize) -> Self {
        let half = cache_bytes_max / 2;
        let read_limiter = Rc::new(ReadLimiter::new(rt.clone()));
        Self {
            budget: Rc::new(Budget::new(rt.clone())),
            rt,
            open_max: open_max.max(1),
            cache_bytes_max: half,
            work_bytes: (cache_bytes_max * WORK_FACTOR).max(WORK_BYTES_MIN),
            open: RefCell::default(),
            indexes: RefCell::default(),
            forgotten: Cell::new(0),
            last_set_id: Cell::new(0),
            cache: RefCell::default(),
            readahead: Readahead::new(half),
            read_limiter,
            trash,
        }
    }

    /// Returns the runtime.
    pub fn rt(&self) -> &Runtime {
        &self.rt
    }

    /// Allocates an id for a new segment set; see [`Key`].
    pub(super) fn next_set_id(&self) -> u64 {
        self.last_set_id.set(self.last_set_id.get() + 1);
        self.last_set_id.get()
    }

    /// Returns the decompression limits for compaction. Larger batches are kept unchanged.
    pub(super) fn unpack_limits(&self) -> DecompressLimits {
        let usual = DecompressLimits::default();
        DecompressLimits { bytes_max: usual.bytes_max.min(self.work_bytes), ..usual }
    }

    /// Returns the capacity of a compaction's key offset map.
    pub(super) fn keys_max(&self) -> usize {
        self.work_bytes / 4 / KEY_BYTES
    }

    /// Returns the number of dead offsets that a compaction collects at once.
    pub(super) fn offsets_max(&self) -> usize {
        self.work_bytes / 4 / size_of::<u64>()
    }

    /// Whether the index of a sealed segment is cached.
    pub(super) fn has_index(&self, key: Key) -> bool {
        self.indexes.borrow().peek(&key).is_some()
    }

    /// A segment's file, opened if it is not.
    pub async fn file(
        &self,
        key: Key,
        how: Open,
        path: impl FnOnce() -> PathBuf,
    ) -> Result<Rc<SegmentFile>> {
        if let Some(file) = self.open.borrow_mut().get(&key) {
            return Ok(Rc::clone(file));
        }
        let forgotten = self.forgotten.get();
        let path = path();
        let guard = self.trash.guard(&path);
        let file = Rc::new(
            SegmentFile::open(&self.rt, path, how, key.0)
                .await?
                .with_limiter(&self.read_limiter)
                .with_guard(guard),
        );
        // Do not cache a file deleted during the open: a later file may reuse its name.
        if self.forgotten.get() == forgotten {
            self.insert_file(key, Rc::clone(&file), None);
        }
        Ok(file)
    }

    /// A sealed segment's file and index.
    pub async fn sealed(&self, key: Key, path: impl FnOnce() -> PathBuf) -> Result<Opened> {
        let file = self.file(key, Open::Read, path).await?;
        let known = self.indexes.borrow_mut().get(&key).cloned();
        if let Some(index) = known {
            return Ok(Opened { key, file, index });
        }
        let index = Rc::new(file.index(&self.rt, Bound::Sealed).await?);
        // It may have been deleted meanwhile.
        if self.open.borrow().peek(&key).is_some_and(|held| Rc::ptr_eq(held, &file)) {
            self.insert_index(key, Rc::clone(&index));
        }
        Ok(Opened { key, file, index })
    }

    /// Caches an open file, and its index if sealed, evicting the least recently used above the
    /// limit.
    pub fn insert_file(&self, key: Key, file: Rc<SegmentFile>, index: Option<Rc<Vec<BlockIndex>>>) {
        let mut open = self.open.borrow_mut();
        open.insert(key, file);
        while open.len() > self.open_max {
            open.pop_oldest();
        }
        if let Some(index) = index {
            self.insert_index(key, index);
        }
    }

    fn insert_index(&self, key: Key, index: Rc<Vec<BlockIndex>>) {
        let mut indexes = self.indexes.borrow_mut();
        indexes.insert(key, index);
        while indexes.len() > INDEXES_MAX {
            indexes.pop_oldest();
        }
    }

    /// Returns a cached, decompressed block.
    pub fn cached(&self, key: Key, position: u64) -> Option<Bytes> {
        self.cache.borrow_mut().blocks.get(&(key, position)).cloned()
    }

    /// Caches a decompressed block.
    pub fn insert_block(&self, key: Key, index: &BlockIndex, block: &Bytes) {
        if block.len() > self.cache_bytes_max / 4 {
            return;
        }
        // Copy an uncompressed block, which would otherwise pin the whole read buffer.
        let block = if index.is_raw() { Bytes::copy_from_slice(block) } else { block.clone() };
        self.insert_bytes(key, index.position, block);
    }

    /// Caches a block or a page of the footer under its file position.
    pub(super) fn insert_bytes(&self, key: Key, position: u64, block: Bytes) {
        let cache = &mut *self.cache.borrow_mut();
        cache.bytes += block.len();
        cache.bytes -= cache.blocks.insert((key, position), block).map_or(0, |before| before.len());
        while cache.bytes > self.cache_bytes_max
            && let Some(gone) = cache.blocks.pop_oldest()
        {
            cache.bytes -= gone.len();
        }
    }

    /// Takes about `bytes` of prefetched blocks starting at block `first`, if available.
    pub(super) async fn read_ahead(
        &self,
        opened: &Opened,
        first: usize,
        bytes: usize,
    ) -> Option<Run> {
        self.readahead.take(opened, first, bytes).await
    }

    /// Records a read of blocks `first..next` and, if it was sequential, prefetches runs of
    /// `bytes`.
    pub(super) fn record_read(&self, opened: &Opened, first: usize, next: usize, bytes: usize) {
        self.readahead.record_read(&self.rt, opened, first, next, bytes);
    }

    /// Returns the read limiter shared by all files.
    pub(crate) fn read_limiter(&self) -> &Rc<ReadLimiter> {
        &self.read_limiter
    }

    /// Returns the rate limit of the log directory's background work.
    pub(crate) fn budget(&self) -> &Rc<Budget> {
        &self.budget
    }

    /// Returns the trash for deleted files.
    pub(crate) fn trash(&self) -> &Rc<Trash> {
        &self.trash
    }

    /// Evicts everything cached for a deleted segment.
    pub fn forget(&self, key: Key) {
        self.forgotten.set(self.forgotten.get() + 1);
        self.open.borrow_mut().remove(&key);
        self.indexes.borrow_mut().remove(&key);
        self.readahead.forget(key);
        let cache = &mut *self.cache.borrow_mut();
        for gone in cache.blocks.remove_where(|(k, _)| *k == key) {
            cache.bytes -= gone.len();
        }
    }

    /// Returns the uncompressed bytes of completed and in-flight readahead.
    pub fn readahead_bytes(&self) -> usize {
        self.readahead.bytes()
    }

    /// Files open, and bytes of blocks kept or read ahead.
    pub fn used(&self) -> (usize, usize) {
        (self.open.borrow().len(), self.cache.borrow().bytes + self.readahead.bytes())
    }
}
