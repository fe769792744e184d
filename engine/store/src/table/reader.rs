//! Reads blocks of tables through the cache, with bounds on open files and concurrent reads.

use super::{Handle, Table, bound, file_name};
use crate::{
    block::Block,
    cache::Cache,
    config::StoreConfig,
    disk::{Disk, DiskFile, ReadBytes},
    entry::{Entry, SortKey},
    error::{FormatError, Result, StoreError, ensure},
    filter::KeyHash,
    frame::{self, Address, Kind},
    stats::Counters,
    types::Direction,
};
use millpond_runtime::{
    Open,
    limits::{BLOCK_BYTES, block_up},
};
use std::{
    cell::{RefCell, RefMut},
    cmp::Ordering,
    ops::Range,
    rc::Rc,
};
use tokio::sync::Semaphore;

/// How a reader uses the cache.
#[derive(Clone, Copy, PartialEq, Eq)]
enum CacheUse {
    /// Blocks are added to the cache and count as used.
    Fill,
    /// As `Fill`, but a data block is added only if nothing must be evicted, and never counts as used.
    Spare,
    /// Cached blocks are read, and the cache stays as it is.
    Peek,
    /// All blocks come from the disk.
    Bypass,
}

/// The access pattern of one reader, and the bytes that it has read ahead.
pub(crate) struct Access {
    direction: Direction,
    cache_use: CacheUse,
    /// Extra bytes for the next read of a data block. They grow with each read.
    ahead_bytes: u64,
    ahead_bytes_max: u64,
    buffer: Option<(Address, ReadBytes)>,
}

impl Access {
    pub(crate) fn point() -> Self {
        Self::scan(Direction::Forward, 0)
    }

    pub(crate) fn scan(direction: Direction, ahead_bytes_max: usize) -> Self {
        let ahead_bytes_max = ahead_bytes_max as u64;
        Self { direction, cache_use: CacheUse::Fill, ahead_bytes: 0, ahead_bytes_max, buffer: None }
    }

    pub(crate) fn bulk(direction: Direction, ahead_bytes: usize) -> Self {
        let scan = Self::scan(direction, ahead_bytes);
        Self { cache_use: CacheUse::Spare, ahead_bytes: scan.ahead_bytes_max, ..scan }
    }

    pub(crate) fn compaction(ahead_bytes_max: usize) -> Self {
        Self { cache_use: CacheUse::Peek, ..Self::scan(Direction::Forward, ahead_bytes_max) }
    }

    pub(crate) fn verification(ahead_bytes_max: usize) -> Self {
        Self { cache_use: CacheUse::Bypass, ..Self::scan(Direction::Forward, ahead_bytes_max) }
    }

    fn buffered(&self, table: &Table, handle: Handle) -> Option<&[u8]> {
        let (start, bytes) = self.buffer.as_ref().filter(|(at, _)| at.file_id == table.number)?;
        let skip = handle.position.checked_sub(start.position)?;
        bytes.get(skip as usize..)?.get(..handle.len as usize)
    }

    /// Returns the aligned part of the file to read for a block.
    fn next_range(&mut self, table: &Table, handle: Handle, kind: Kind) -> Range<u64> {
        let (mut start, mut end) = (handle.position, handle.end());
        if kind == Kind::Data {
            match self.direction {
                Direction::Forward => end = (end + self.ahead_bytes).min(table.root.end()).max(end),
                Direction::Reverse => start = start.saturating_sub(self.ahead_bytes),
            }
            self.ahead_bytes = (3 * (end - start)).min(self.ahead_bytes_max);
        }
        start - start % BLOCK_BYTES as u64..block_up(end)
    }
}

pub(crate) struct TableReader {
    disk: Rc<dyn Disk>,
    counters: Counters,
    cache: RefCell<Cache>,
    /// Open tables with their numbers, the most recently used last.
    files: RefCell<Vec<(u64, Rc<dyn DiskFile>)>>,
    files_max: usize,
    reads: Semaphore,
}

impl TableReader {
    pub(crate) fn new(disk: Rc<dyn Disk>, counters: Counters, config: &StoreConfig) -> Self {
        Self {
            disk,
            counters,
            cache: RefCell::default(),
            files: RefCell::default(),
            files_max: config.open_tables_max(),
            reads: Semaphore::new(config.reads_max),
        }
    }

    pub(crate) fn cache(&self) -> RefMut<'_, Cache> {
        self.cache.borrow_mut()
    }

    pub(crate) fn open_tables(&self) -> usize {
        self.files.borrow().len()
    }

    /// Closes a table and removes its blocks from the cache.
    pub(crate) fn evict(&self, number: u64) {
        self.take_file(number);
        self.cache().remove_file(number);
    }

    /// Returns the index of the first table whose last entry is at or after `target`, or of the
    /// last table. `tables` is a part of a run, and not empty.
    pub(crate) async fn find(&self, tables: &[Rc<Table>], target: SortKey<'_>) -> Result<usize> {
        let (mut low, mut high) = (0, tables.len() - 1);
        while low < high {
            let middle = low.midpoint(high);
            let table = &tables[middle];
            let is_before = match (*table.last).cmp(bound(target.key)) {
                // A bound lacks the time and the end of a long key.
                Ordering::Equal => {
                    self.root(table, &mut Access::point()).await?.last().sort_key() < target
                }
                order => order.is_lt(),
            };
            (low, high) = if is_before { (middle + 1, high) } else { (low, middle) };
        }
        Ok(low)
    }

    /// Returns the only data block of `table` that can hold the version for `target`.
    pub(crate) async fn candidate_block(
        &self,
        table: &Table,
        target: SortKey<'_>,
        hash: KeyHash,
    ) -> Result<Option<Rc<Block>>> {
        let access = &mut Access::point();
        let root = self.root(table, access).await?;
        let Some(section) = root.seek(target) else { return Ok(None) };
        let filter = self.child(table, section, Kind::Filter, access).await?;
        if !hash.may_be_in(filter.last().payload()) {
            self.counters.borrow_mut().filter_skips += 1;
            return Ok(None);
        }
        let index = self.child(table, section, Kind::Index, access).await?;
        let Some(entry) = index.seek(target) else { return Ok(None) };
        self.child(table, entry, Kind::Data, access).await.map(Some)
    }

    pub(crate) async fn root(&self, table: &Table, access: &mut Access) -> Result<Rc<Block>> {
        self.block(table, table.root, Kind::Root, access).await
    }

    /// Returns the block of `kind` that an entry of a root or an index points to.
    pub(crate) async fn child(
        &self,
        table: &Table,
        parent: Entry<'_>,
        kind: Kind,
        access: &mut Access,
    ) -> Result<Rc<Block>> {
        let handle = Handle::of_child(parent.payload(), kind)
            .map_err(|error| self.locate(error, table, table.root.position))?;
        self.block(table, handle, kind, access).await
    }

    /// Adds the file and the byte to an error.
    pub(crate) fn locate(&self, error: FormatError, table: &Table, position: u64) -> StoreError {
        error.at(self.disk.dir().join(file_name(table.number)), position)
    }

    async fn block(
        &self,
        table: &Table,
        handle: Handle,
        kind: Kind,
        access: &mut Access,
    ) -> Result<Rc<Block>> {
        let address = Address { file_id: table.number, position: handle.position };
        match self.cached(address, kind, access).filter(|block| block.kind() == kind) {
            Some(block) => Ok(block),
            None => Box::pin(self.load(table, handle, kind, access)).await,
        }
    }

    fn cached(&self, address: Address, kind: Kind, access: &Access) -> Option<Rc<Block>> {
        let block = match access.cache_use {
            CacheUse::Peek | CacheUse::Bypass => return self.peek(address, access),
            CacheUse::Spare if kind == Kind::Data => self.peek(address, access),
            CacheUse::Spare | CacheUse::Fill => self.cache().get(address),
        };
        let mut counters = self.counters.borrow_mut();
        counters.cache_hits += u64::from(block.is_some());
        counters.cache_misses += u64::from(block.is_none());
        block
    }

    fn peek(&self, address: Address, access: &Access) -> Option<Rc<Block>> {
        self.cache().peek(address).filter(|_| access.cache_use != CacheUse::Bypass)
    }

    async fn load(
        &self,
        table: &Table,
        handle: Handle,
        kind: Kind,
        access: &mut Access,
    ) -> Result<Rc<Block>> {
        let address = Address { file_id: table.number, position: handle.position };
        if access.buffered(table, handle).is_none() {
            access.buffer = None;
            let _permit = self.reads.acquire().await;
            // Another reader may have loaded the block during the wait.
            if let Some(block) = self.peek(address, access).filter(|block| block.kind() == kind) {
                return Ok(block);
            }
            let Range { start, end } = access.next_range(table, handle, kind);
            let bytes = self.file(table).await?.read(start, (end - start) as usize).await?;
            access.buffer = Some((Address { position: start, ..address }, bytes));
        }
        let block =
            decode(table, address, kind, access.buffered(table, handle).unwrap_or_default())
                .map_err(|error| self.locate(error, table, handle.position))?;
        match access.cache_use {
            CacheUse::Fill => self.cache().insert(address, Rc::clone(&block)),
            CacheUse::Spare => self.cache().warm(address, Rc::clone(&block)),
            CacheUse::Peek | CacheUse::Bypass => {}
        }
        Ok(block)
    }

    async fn file(&self, table: &Table) -> Result<Rc<dyn DiskFile>> {
        let file = match self.take_file(table.number) {
            Some(file) => file,
            None => match self.disk.open(&file_name(table.number), Open::Read).await {
                Err(error) if error.is_not_found() => {
                    return Err(self.locate(FormatError::MISSING, table, 0));
                }
                // Another reader may have opened the table meanwhile.
                opened => self.take_file(table.number).map_or(opened, Ok)?,
            },
        };
        let mut files = self.files.borrow_mut();
        if files.len() == self.files_max {
            files.remove(0);
        }
        files.push((table.number, Rc::clone(&file)));
        Ok(file)
    }

    fn take_file(&self, number: u64) -> Option<Rc<dyn DiskFile>> {
        let mut files = self.files.borrow_mut();
        let index = files.iter().rposition(|(open, _)| *open == number)?;
        Some(files.remove(index).1)
    }
}

fn decode(
    table: &Table,
    address: Address,
    kind: Kind,
    bytes: &[u8],
) -> Result<Rc<Block>, FormatError> {
    let block = Block::decode(frame::decode(address, bytes)?)?;
    ensure(block.kind() == kind, "unexpected kind of block")?;
    let is_inside =
        *table.first <= *bound(block.entry(0).key) && *bound(block.last().key) <= *table.last;
    ensure(kind != Kind::Data || is_inside, "keys are outside the range in the manifest")?;
    Ok(Rc::new(block))
}
