//! A position among the entries of a memtable or of a run of tables.
//!
//! Both sources deliver blocks, so a step within a block does not depend on the source. A memtable
//! delivers copies, and can therefore be written while a cursor waits for the disk.

use crate::{
    entry::{Entry, SortKey},
    error::Result,
    memtable::{SEEK_COPY_BYTES, STEP_COPY_BYTES},
    memtables::SharedMemtable,
    table::run_cursor::{BlockCursor, RunCursor},
    types::Direction,
};
use std::rc::Rc;

enum Source<'a> {
    Memtable(SharedMemtable),
    Run(RunCursor<'a>),
}

pub(crate) struct Cursor<'a> {
    source: Source<'a>,
    /// `None` before the first seek and after the last entry.
    current: Option<BlockCursor>,
}

impl<'a> Cursor<'a> {
    pub(crate) fn of_memtable(memtable: &SharedMemtable) -> Self {
        Self { source: Source::Memtable(Rc::clone(memtable)), current: None }
    }

    pub(crate) fn of_run(run: RunCursor<'a>) -> Self {
        Self { source: Source::Run(run), current: None }
    }

    #[inline]
    pub(crate) fn entry(&self) -> Option<Entry<'_>> {
        self.current.as_ref().map(BlockCursor::entry)
    }

    #[inline]
    pub(crate) fn position(&self) -> Option<&BlockCursor> {
        self.current.as_ref()
    }

    /// Moves forward to a later entry of the same block.
    pub(crate) fn skip_in_block(&mut self, entries: usize) {
        self.current.iter_mut().for_each(|current| current.skip(entries));
    }

    /// Moves to the first entry at or after `target`, or in reverse to the last entry before it.
    pub(crate) async fn seek(&mut self, target: SortKey<'_>, direction: Direction) -> Result<()> {
        match &mut self.source {
            Source::Memtable(memtable) => {
                self.current = copy(memtable, |other| other < target, direction, SEEK_COPY_BYTES);
            }
            Source::Run(run) => {
                let near = self.current.insert(Box::pin(run.seek_near(target)).await?);
                let is_before = near.entry().sort_key() < target;
                if is_before == (direction == Direction::Forward) {
                    self.step(direction).await?;
                }
            }
        }
        Ok(())
    }

    /// Seeks a target beyond all entries that the cursor has passed, within its block if possible.
    pub(crate) async fn skip_to(
        &mut self,
        target: SortKey<'_>,
        direction: Direction,
    ) -> Result<()> {
        if self.current.as_mut().is_none_or(|current| current.seek(target, direction)) {
            return Ok(());
        }
        self.seek(target, direction).await
    }

    /// Moves to the next entry in `direction`.
    pub(crate) async fn step(&mut self, direction: Direction) -> Result<()> {
        let Some(current) = &mut self.current else { return Ok(()) };
        if current.step(direction) {
            return Ok(());
        }
        let edge = current.entry().sort_key();
        self.current = match &mut self.source {
            Source::Memtable(memtable) => match direction {
                Direction::Forward => {
                    copy(memtable, |other| other <= edge, direction, STEP_COPY_BYTES)
                }
                Direction::Reverse => {
                    copy(memtable, |other| other < edge, direction, STEP_COPY_BYTES)
                }
            },
            Source::Run(run) => Box::pin(run.next_block(edge, direction)).await?,
        };
        Ok(())
    }
}

fn copy(
    memtable: &SharedMemtable,
    is_before: impl Fn(SortKey<'_>) -> bool,
    direction: Direction,
    bytes_max: usize,
) -> Option<BlockCursor> {
    let block = memtable.borrow().copy(is_before, direction, bytes_max)?;
    Some(BlockCursor::start(Rc::new(block), direction))
}
