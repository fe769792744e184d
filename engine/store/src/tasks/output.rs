//! Writes a sequence of entries to files, and decides where each table ends.

use crate::{
    disk::DiskFile,
    entry::{Entry, incarnation_of},
    error::Result,
    levels::overlapping,
    pick::small_table_bytes,
    shared::Shared,
    table::{self, Table, builder::TableBuilder},
};
use millpond_runtime::Open;
use std::rc::{Rc, Weak};

/// Tables of the next level that a new table may overlap. This bounds its later compaction.
const OVERLAP_TABLES_MAX: usize = 10;

struct OpenTable<'a> {
    builder: TableBuilder<'a>,
    file: Rc<dyn DiskFile>,
    /// The key at which the table would overlap too much of the next level.
    key_limit: Option<&'a [u8]>,
}

/// The tables of one merge. Dropping it before it has finished moves them to the trash.
pub(super) struct Output<'a> {
    shared: &'a Shared,
    next_level: &'a [Rc<Table>],
    open: Option<OpenTable<'a>>,
    finished: Vec<Rc<Table>>,
    created: Vec<u64>,
}

impl<'a> Output<'a> {
    pub(super) fn new(shared: &'a Shared, next_level: &'a [Rc<Table>]) -> Self {
        Self { shared, next_level, open: None, finished: Vec::new(), created: Vec::new() }
    }

    pub(super) async fn add(&mut self, entry: Entry<'_>) -> Result<()> {
        if self.open.as_ref().is_none_or(|open| self.ends_before(open, entry.key)) {
            self.end_table().await?;
            self.start_table(entry.key).await?;
        }
        let open = self.open.as_mut().expect("a table was just started");
        open.builder.add(entry);
        if let Some(chunk) = open.builder.take_chunk(self.shared.config.io_bytes) {
            self.shared.pace(chunk.bytes.len()).await;
            open.file.write(chunk.position, &chunk.bytes).await?;
        }
        Ok(())
    }

    /// Returns the tables. Their contents are synced, but their names are not.
    pub(super) async fn finish(mut self) -> Result<Vec<Rc<Table>>> {
        self.end_table().await?;
        self.created.clear();
        Ok(std::mem::take(&mut self.finished))
    }

    fn ends_before(&self, open: &OpenTable<'_>, key: &[u8]) -> bool {
        let (config, last) = (&self.shared.config, open.builder.last_key());
        let bytes_max = if table::bound(key) == table::bound(last) {
            // Tables that share a bound must be compacted together, so avoid ending here.
            2 * config.table_bytes as u64
        } else if open.key_limit.is_some_and(|limit| key >= limit) {
            0
        } else if incarnation_of(key) != incarnation_of(last) {
            small_table_bytes(config)
        } else {
            config.table_bytes as u64
        };
        open.builder.raw_bytes() >= bytes_max || open.builder.is_full()
    }

    async fn start_table(&mut self, key: &[u8]) -> Result<()> {
        let shared = self.shared;
        let number = shared.allocate_table_number();
        self.created.push(number);
        let file = shared.disk.open(&table::file_name(number), Open::Create).await?;
        let warm = Box::new(|address, block| shared.reader.cache().warm(address, Rc::new(block)));
        let beyond = overlapping(self.next_level, key, key).start + OVERLAP_TABLES_MAX;
        self.open = Some(OpenTable {
            builder: TableBuilder::new(number, shared.config.block_bytes, warm),
            file,
            key_limit: self.next_level.get(beyond).map(|table| &*table.first),
        });
        Ok(())
    }

    async fn end_table(&mut self) -> Result<()> {
        let Some(OpenTable { builder, file, .. }) = self.open.take() else { return Ok(()) };
        let (table, chunk) = builder.finish();
        file.write(chunk.position, &chunk.bytes).await?;
        file.sync().await?;
        self.finished.push(Rc::new(table));
        Ok(())
    }
}

impl Drop for Output<'_> {
    fn drop(&mut self) {
        let unused = self.created.iter().map(|number| (*number, Weak::new()));
        self.shared.trash.borrow_mut().extend(unused);
        self.shared.status.notify();
    }
}
