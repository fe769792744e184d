//! Chooses the next compaction: a pure function of the tables and the free disk space.
//!
//! The last level holds most data. Each level above it may hold an eighth of the next, and stays
//! empty while that is less than a memtable (RocksDB's dynamic level sizes). In order of priority:
//!
//! 1. Tables of dropped incarnations are deleted without being read.
//! 2. The level that is furthest above its limit is merged into the next.
//! 3. Tables that consist mostly of tombstones or of versions that no read can return, or that end
//!    in a dropped incarnation, are merged.

use crate::{
    config::StoreConfig,
    levels::{LAST_LEVEL, Levels, overlapping},
    table::{Table, obsolete::Obsolete},
    types::{Incarnation, Time},
};
use std::{
    cmp::Reverse,
    ops::{Range, RangeInclusive},
    rc::Rc,
};

/// Runs in level 0 at which it is compacted.
const LEVEL0_RUNS: usize = 4;
/// Runs in level 0 at which flushes wait.
pub(crate) const LEVEL0_RUNS_MAX: usize = 8;
/// Size ratio of adjacent levels.
const GROWTH: u64 = 8;
/// Tombstones that a table needs to be compacted for their sake.
const TOMBSTONES_MIN: u64 = 1024;

/// The work that the compaction task does next.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Job {
    /// Remove tables that hold no live incarnation.
    Delete { tables: Vec<Rc<Table>> },
    /// Assign tables to a level in which they overlap nothing.
    Move { tables: Vec<Rc<Table>>, level: u8 },
    /// Replace parts of runs, listed newest first, with new tables in `level`.
    Merge { runs: Vec<Vec<Rc<Table>>>, level: u8 },
    /// A merge is due, but its output may not fit on the disk.
    WaitForSpace,
}

/// The facts that the choice depends on.
pub(crate) struct Picker<'a> {
    pub(crate) levels: &'a Levels,
    pub(crate) config: &'a StoreConfig,
    pub(crate) free_bytes: u64,
    pub(crate) is_any_live: &'a dyn Fn(RangeInclusive<Incarnation>) -> bool,
    /// Returns the earliest time of an incarnation that a merge keeps readable.
    pub(crate) oldest_read: &'a dyn Fn(Incarnation) -> Time,
}

/// Returns the uncompressed size below which a table is merged with its neighbours.
pub(crate) fn small_table_bytes(config: &StoreConfig) -> u64 {
    config.table_bytes as u64 / 4
}

/// Whether the obsolete entries for which `is_droppable` holds are half of a table, and not few.
pub(crate) fn is_worth_a_merge(
    table: &Table,
    config: &StoreConfig,
    is_droppable: impl Fn(&Obsolete) -> bool,
) -> bool {
    let Some(obsolete) = &table.obsolete else {
        // The table is from before a restart. A merge drops or counts its obsolete entries.
        return table.tombstones >= TOMBSTONES_MIN.max(table.entries / 4);
    };
    let bytes: u64 = obsolete.iter().filter(|it| is_droppable(it)).map(|it| it.bytes).sum();
    bytes >= (table.raw_bytes / 2).max(config.table_bytes as u64 / 64)
}

impl Picker<'_> {
    /// Returns the most urgent job that fits on the disk, or `None` if nothing is due.
    pub(crate) fn pick(&self) -> Option<Job> {
        let is_dead = |table: &&Rc<Table>| !(self.is_any_live)(table.incarnations());
        let tables: Vec<_> = self.levels.tables().filter(is_dead).cloned().collect();
        if !tables.is_empty() {
            return Some(Job::Delete { tables });
        }
        let for_size = self.full_levels().into_iter().filter_map(|level| self.shrink(level));
        let for_garbage = (0..=LAST_LEVEL).filter_map(|level| self.collect_garbage(level));
        let mut jobs = for_size.chain(for_garbage).peekable();
        jobs.peek()?;
        Some(jobs.find(|job| self.fits(job)).unwrap_or(Job::WaitForSpace))
    }

    /// Returns the uncompressed size that a level above the last may have.
    fn limit_bytes(&self, level: u8) -> u64 {
        let last = raw_bytes(self.levels.level(LAST_LEVEL));
        let limit = last / GROWTH.pow(u32::from(LAST_LEVEL - level));
        if limit < self.config.memtable_bytes as u64 { 0 } else { limit }
    }

    /// Returns the levels that have reached their limit, the fullest first.
    fn full_levels(&self) -> Vec<u8> {
        let percent = |level| match level {
            0 => (100 * self.levels.level0().count() / LEVEL0_RUNS) as u64,
            _ => 100 * raw_bytes(self.levels.level(level)) / self.limit_bytes(level).max(1),
        };
        let mut full: Vec<u8> = (0..LAST_LEVEL).filter(|level| percent(*level) >= 100).collect();
        full.sort_by_cached_key(|level| Reverse(percent(*level)));
        full
    }

    /// Compacts the tables of a level that overlap the least of the next level for their size.
    fn shrink(&self, level: u8) -> Option<Job> {
        if level == 0 {
            return self.compact_level0();
        }
        let next = self.levels.level(level + 1);
        let cost = |group: &&[Rc<Table>]| {
            100 * raw_bytes(&next[overlap(&[group], next)]) / raw_bytes(group).max(1)
        };
        let group = groups(self.levels.level(level)).min_by_key(cost)?;
        Some(self.try_move(group, level + 1).unwrap_or_else(|| self.merge(&[group], level + 1)))
    }

    /// Compacts level 0 into the first level in use; only its oldest run if space is short.
    fn compact_level0(&self) -> Option<Job> {
        let is_used =
            |level: &u8| !self.levels.level(*level).is_empty() || self.limit_bytes(*level) > 0;
        let level = (1..LAST_LEVEL).find(is_used).unwrap_or(LAST_LEVEL);
        let runs: Vec<_> = self.levels.level0().collect();
        let oldest = *runs.last()?;
        self.try_move(oldest, level)
            .or_else(|| Some(self.merge(&runs, level)).filter(|job| self.fits(job)))
            .or_else(|| Some(self.merge(&[oldest], level)))
    }

    fn collect_garbage(&self, level: u8) -> Option<Job> {
        let has_garbage = |tables: &[Rc<Table>]| tables.iter().any(|t| self.has_garbage(t, level));
        if level == 0 {
            return self.levels.level0().any(has_garbage).then(|| self.compact_level0())?;
        }
        let group = groups(self.levels.level(level)).find(|group| has_garbage(group))?;
        Some(match level {
            LAST_LEVEL => Job::Merge { runs: vec![group.to_vec()], level },
            _ => self.merge(&[group], level + 1),
        })
    }

    fn has_garbage(&self, table: &Table, level: u8) -> bool {
        // Only the last incarnation can fill much of a table: merges end a table after such a one.
        let last = *table.incarnations().end();
        // Tombstones in the last level were still needed, so only their times justify a merge.
        let has_tombstones =
            level < LAST_LEVEL && table.tombstones >= TOMBSTONES_MIN.max(table.entries / 2);
        let is_droppable = |it: &Obsolete| it.since <= (self.oldest_read)(it.incarnation);
        has_tombstones
            || is_worth_a_merge(table, self.config, is_droppable)
            || !(self.is_any_live)(last..=last)
    }

    fn try_move(&self, tables: &[Rc<Table>], level: u8) -> Option<Job> {
        let can_move = overlap(&[tables], self.levels.level(level)).is_empty()
            && raw_bytes(tables) >= small_table_bytes(self.config)
            && !tables.iter().any(|table| self.has_garbage(table, level - 1));
        can_move.then(|| Job::Move { tables: tables.to_vec(), level })
    }

    /// Merges `newer` with the tables that it overlaps in `level`, and with small neighbours.
    fn merge(&self, newer: &[&[Rc<Table>]], level: u8) -> Job {
        let run = self.levels.level(level);
        let Range { start, end } = overlap(newer, run);
        let small_len = |group: Option<&[Rc<Table>]>| {
            group
                .filter(|group| raw_bytes(group) < small_table_bytes(self.config))
                .map_or(0, <[_]>::len)
        };
        let start = start - small_len(groups(&run[..start]).next_back());
        let end = end + small_len(groups(&run[end..]).next());
        let runs = newer.iter().copied().chain([&run[start..end]]);
        Job::Merge { runs: runs.filter(|run| !run.is_empty()).map(<[_]>::to_vec).collect(), level }
    }

    /// Whether the output leaves the reserve free, even if it compresses somewhat worse.
    fn fits(&self, job: &Job) -> bool {
        let Job::Merge { runs, .. } = job else { return true };
        let input: u64 = runs.iter().flatten().map(|table| table.file_bytes()).sum();
        input + input / 8 <= self.free_bytes.saturating_sub(self.config.disk_reserve_bytes)
    }
}

fn raw_bytes(tables: &[Rc<Table>]) -> u64 {
    tables.iter().map(|table| table.raw_bytes).sum()
}

/// Splits a run into groups of tables that share bounds. A group is compacted as a whole, or an
/// older version of a key could stay above a newer one.
fn groups(run: &[Rc<Table>]) -> impl DoubleEndedIterator<Item = &[Rc<Table>]> {
    run.chunk_by(|a, b| a.last == b.first)
}

/// Returns the whole [`groups`] of `run` that overlap the key range of `newer`.
fn overlap(newer: &[&[Rc<Table>]], run: &[Rc<Table>]) -> Range<usize> {
    let tables = || newer.iter().copied().flatten();
    let first = tables().map(|table| &*table.first).min().unwrap_or_default();
    let last = tables().map(|table| &*table.last).max().unwrap_or_default();
    let splits_group = |at: usize| 0 < at && at < run.len() && run[at - 1].last == run[at].first;
    let mut range = overlapping(run, first, last);
    while splits_group(range.start) {
        range.start -= 1;
    }
    while splits_group(range.end) {
        range.end += 1;
    }
    range
}
