//! Walks over the data blocks of a run of tables.

use super::{
    Table,
    reader::{Access, TableReader},
};
use crate::{
    block::Block,
    entry::{Entry, SortKey},
    error::{Result, ensure},
    frame::Kind,
    types::Direction,
};
use std::rc::Rc;

/// A block with one of its entries selected.
#[derive(Clone)]
pub(crate) struct BlockCursor {
    block: Rc<Block>,
    index: usize,
}

impl BlockCursor {
    /// Selects the first entry in `direction`.
    pub(crate) fn start(block: Rc<Block>, direction: Direction) -> Self {
        Self { index: direction.start(block.len()), block }
    }

    /// Selects the first entry at or after `target`, or else the last entry.
    fn near(block: Rc<Block>, target: SortKey<'_>) -> Self {
        Self { index: block.rank(target).min(block.len() - 1), block }
    }

    #[inline]
    pub(crate) fn entry(&self) -> Entry<'_> {
        self.block.entry(self.index)
    }

    /// Returns the block, and the index of the selected entry.
    #[inline]
    pub(crate) fn place(&self) -> (&Rc<Block>, usize) {
        (&self.block, self.index)
    }

    /// Returns the selected entry and those after it.
    #[inline]
    pub(crate) fn rest(&self) -> impl DoubleEndedIterator<Item = Entry<'_>> + Clone {
        (self.index..self.block.len()).map(|index| self.block.entry(index))
    }

    /// Selects a later one of the [rest](Self::rest).
    pub(crate) fn skip(&mut self, entries: usize) {
        self.index += entries;
    }

    /// Selects the first entry at or after `target`, or in reverse the last entry before it.
    /// Returns false, and stays, if the block has none.
    pub(crate) fn seek(&mut self, target: SortKey<'_>, direction: Direction) -> bool {
        let is_forward = direction == Direction::Forward;
        let is_beyond = |entry: Entry<'_>| (entry.sort_key() >= target) == is_forward;
        if is_beyond(self.entry()) {
            return true;
        } else if !is_beyond(self.block.entry(direction.reversed().start(self.block.len()))) {
            return false;
        }
        let rank = self.block.rank(target);
        self.index = if is_forward { rank } else { rank - 1 };
        true
    }

    /// Selects the next entry. Returns false, and stays, at the end of the block.
    pub(crate) fn step(&mut self, direction: Direction) -> bool {
        let next = direction.step(self.index, self.block.len());
        self.index = next.unwrap_or(self.index);
        next.is_some()
    }
}

/// The way from a run to one of its data blocks.
struct Path {
    table: usize,
    root: BlockCursor,
    index: BlockCursor,
}

pub(crate) struct RunCursor<'a> {
    reader: &'a TableReader,
    /// Not empty.
    tables: &'a [Rc<Table>],
    access: Access,
    path: Option<Path>,
}

impl<'a> RunCursor<'a> {
    pub(crate) fn new(reader: &'a TableReader, tables: &'a [Rc<Table>], access: Access) -> Self {
        Self { reader, tables, access, path: None }
    }

    /// Moves to the first entry at or after `target`, or to the last entry before it.
    pub(crate) async fn seek_near(&mut self, target: SortKey<'_>) -> Result<BlockCursor> {
        let table = self.reader.find(self.tables, target).await?;
        let root = BlockCursor::near(self.root(table).await?, target);
        let index = BlockCursor::near(self.child(table, &root, Kind::Index).await?, target);
        let data = self.child(table, &index, Kind::Data).await?;
        self.path = Some(Path { table, root, index });
        Ok(BlockCursor::near(data, target))
    }

    /// Moves to the block that follows the current one, which ends with `edge`.
    pub(crate) async fn next_block(
        &mut self,
        edge: SortKey<'_>,
        direction: Direction,
    ) -> Result<Option<BlockCursor>> {
        let Some(Path { mut table, mut root, mut index }) = self.path.take() else {
            return Ok(None);
        };
        if !index.step(direction) {
            if !root.step(direction) {
                let Some(next) = direction.step(table, self.tables.len()) else { return Ok(None) };
                table = next;
                root = BlockCursor::start(self.root(table).await?, direction);
            }
            index = BlockCursor::start(self.child(table, &root, Kind::Index).await?, direction);
        }
        let data = BlockCursor::start(self.child(table, &index, Kind::Data).await?, direction);
        self.path = Some(Path { table, root, index });
        data.block.prefetch();

        let table = &self.tables[table];
        ensure(direction.precedes(edge, data.entry().sort_key()), "blocks are out of order")
            .map_err(|error| self.reader.locate(error, table, table.root.position))?;
        Ok(Some(data))
    }

    async fn root(&mut self, table: usize) -> Result<Rc<Block>> {
        self.reader.root(&self.tables[table], &mut self.access).await
    }

    async fn child(&mut self, table: usize, parent: &BlockCursor, kind: Kind) -> Result<Rc<Block>> {
        self.reader.child(&self.tables[table], parent.entry(), kind, &mut self.access).await
    }
}
