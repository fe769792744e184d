//! Range scans, in pages of bounded work.

use crate::{
    block::Block,
    cursor::Cursor,
    disk::Pacer,
    entry::{self, Entry, HEADER_BYTES, PREFIX_BYTES, SortKey, successor},
    error::Result,
    gaps::{Gaps, KeyState},
    levels::{Levels, overlapping},
    shared::Shared,
    table::{
        reader::Access,
        run_cursor::{BlockCursor, RunCursor},
    },
    types::{Direction, Incarnation, Time, Tree},
};
use bytes::Bytes;
use std::{
    ops::{Bound, Range},
    rc::Rc,
};

/// Bytes of entries, returned or not, at which a page ends.
const EXAMINED_BYTES_MAX: usize = 1 << 20;
/// Keys, returned or not, at which a page ends.
const EXAMINED_KEYS_MAX: usize = 4096;
/// Bytes of entries as which the skip of an empty range counts.
const SKIP_BYTES: usize = 4 << 10;
/// Versions of one key that a cursor steps over before it seeks instead.
const STEPS_MAX: usize = 8;
/// Bytes of the blocks that hold a page's rows, at which it ends.
const HELD_BYTES_MAX: usize = 2 * EXAMINED_BYTES_MAX;
/// The latest blocks of a page among which the block of a further row is looked for.
const RECENT_BLOCKS: usize = 8;

/// A request for one page of a range of keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Scan {
    /// The incarnation to read.
    pub incarnation: Incarnation,
    /// The tree to read.
    pub tree: Tree,
    /// The smallest key, in either direction.
    pub lower: Bound<Bytes>,
    /// The largest key, in either direction.
    pub upper: Bound<Bytes>,
    /// The order of the rows.
    pub direction: Direction,
    /// The time to read at.
    pub at: Time,
    /// Rows at which the page ends. At least one key is examined.
    pub rows_max: usize,
    /// Bytes of keys and values at which the page ends. The last row may exceed them.
    pub bytes_max: usize,
    /// Whether the page is part of a long scan. It then reads ahead at once, and evicts no block.
    pub is_bulk: bool,
}

impl Scan {
    /// Returns a forward scan of the newest versions of a tree, with pages of 1024 rows or 256 KiB.
    #[must_use]
    pub fn all(incarnation: Incarnation, tree: Tree) -> Self {
        Self {
            incarnation,
            tree,
            lower: Bound::Unbounded,
            upper: Bound::Unbounded,
            direction: Direction::Forward,
            at: Time::LATEST,
            rows_max: 1024,
            bytes_max: 256 << 10,
            is_bulk: false,
        }
    }

    /// Narrows the range to the keys that follow `key` in the scan's direction.
    pub fn resume_after(&mut self, key: Bytes) {
        match self.direction {
            Direction::Forward => self.lower = Bound::Excluded(key),
            Direction::Reverse => self.upper = Bound::Excluded(key),
        }
    }

    /// Returns the range with prefixed keys. The incarnation must exist, so it is not `u32::MAX`.
    pub(crate) fn range(&self) -> Range<Vec<u8>> {
        let prefixed = |key: &[u8]| [&entry::prefix(self.incarnation, self.tree), key].concat();
        let start = match &self.lower {
            Bound::Included(key) => prefixed(key),
            Bound::Excluded(key) => successor(&prefixed(key)),
            Bound::Unbounded => prefixed(&[]),
        };
        let end = match &self.upper {
            Bound::Included(key) => successor(&prefixed(key)),
            Bound::Excluded(key) => prefixed(key),
            Bound::Unbounded => {
                let (tree, carry) = self.tree.0.overflowing_add(1);
                let incarnation = Incarnation(self.incarnation.0 + u32::from(carry));
                entry::prefix(incarnation, Tree(tree)).to_vec()
            }
        };
        start..end
    }
}

/// A key with its version at the time of the scan.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Row {
    /// The key.
    pub key: Bytes,
    /// The time of the write.
    pub time: Time,
    /// The value.
    pub value: Bytes,
}

/// The result of a [`Scan`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Page {
    /// The rows, which share one buffer. There may be none although the range continues.
    pub rows: Vec<Row>,
    /// The last key examined, for [`Scan::resume_after`]; `None` at the end of the range.
    pub resume: Option<Bytes>,
}

/// For the key of a row, the boundary at which its page continues; `None` ends the page. A forward
/// scan continues at or after the boundary, a reverse one before it. It must lie beyond the key.
pub type Jump<'a> = &'a dyn Fn(&[u8]) -> Option<Vec<u8>>;

/// The rows of a page, which remain in their blocks.
#[derive(Default)]
pub(crate) struct Rows {
    blocks: Vec<Rc<Block>>,
    /// For each row, the index of its block and that of its entry.
    pub(crate) places: Vec<(u32, u32)>,
    /// The size of the keys and values.
    pub(crate) bytes: usize,
    pub(crate) resume: Option<Bytes>,
    /// The time that was read.
    pub(crate) at: Time,
    /// Whether a key that was examined may have a version after `at`.
    pub(crate) has_later_versions: bool,
}

impl Rows {
    /// Returns a row, with the prefix of its key. Panics beyond the last.
    #[inline(always)]
    pub(crate) fn entry(&self, row: usize) -> Entry<'_> {
        let (block, index) = self.places[row];
        self.blocks[block as usize].entry(index as usize)
    }
}

impl From<Rows> for Page {
    fn from(rows: Rows) -> Self {
        let entries = (0..rows.places.len()).map(|row| rows.entry(row));
        let mut buffer = Vec::with_capacity(rows.bytes);
        for entry in entries.clone() {
            buffer.extend_from_slice(&entry.key[PREFIX_BYTES..]);
            buffer.extend_from_slice(entry.payload());
        }
        let mut buffer = Bytes::from(buffer);
        let row = |entry: Entry<'_>| Row {
            key: buffer.split_to(entry.key.len() - PREFIX_BYTES),
            time: entry.time,
            value: buffer.split_to(entry.payload().len()),
        };
        Self { rows: entries.map(row).collect(), resume: rows.resume }
    }
}

pub(crate) async fn read_rows(
    shared: &Shared,
    scan: &Scan,
    jump: Option<Jump<'_>>,
) -> Result<Rows> {
    let _permit = shared.scans.acquire().await;
    shared.status.check_open()?;
    let (horizon, now) = shared.incarnations.borrow().check_readable(scan.incarnation, scan.at)?;
    let (watch, levels) = (shared.empty_ranges.borrow_mut().watch(scan.range()), shared.levels());
    let range = &watch.keys;
    let mut cursors = open_cursors(shared, &levels, range, scan);
    let start = if scan.direction == Direction::Forward { &range.start } else { &range.end };
    for cursor in &mut cursors {
        cursor.seek(SortKey::new(start, Time::LATEST), scan.direction).await?;
    }

    let mut page = PageBuilder::new(scan, now, shared.config.expired_before(scan.tree, horizon));
    let mut gaps = Gaps::new(&shared.empty_ranges, &watch, scan.direction, page.rows.at, now);
    let (mut key, mut pacer, mut resume) = (Vec::new(), Pacer::new(&*shared.disk), None);
    let mut is_ended = false;
    let is_in_range = |key: &&[u8]| (&range.start[..]..&range.end[..]).contains(key);
    while let Some(next) = next_key(&cursors, scan.direction).filter(is_in_range) {
        if is_ended || page.is_full() {
            resume = Some(Bytes::copy_from_slice(&key[PREFIX_BYTES..]));
            break;
        }
        next.clone_into(&mut key);
        let examined_before = page.examined_bytes;
        if let Some(edge) = gaps.skip(&key) {
            skip_to(&mut cursors, &edge, scan.direction).await?;
            page.examined_bytes += SKIP_BYTES;
            shared.counters.borrow_mut().range_skips += 1;
        } else {
            for cursor in &mut cursors {
                page.pass_key(cursor, &key).await?;
            }
            let rows_before = page.rows.places.len();
            gaps.pass(&key, page.end_key());
            if let Some(jump) = jump {
                if page.rows.places.len() > rows_before && !page.is_full() {
                    let (prefix, own) = key.split_at(PREFIX_BYTES);
                    let edge = jump(own).map(|boundary| [prefix, &boundary].concat());
                    is_ended = edge.is_none();
                    if let Some(edge) = edge {
                        skip_to(&mut cursors, &edge, scan.direction).await?;
                    }
                }
            } else if scan.direction == Direction::Forward
                && let Some(last) = page.take_plain_rows(&mut cursors, &range.end)
            {
                key.truncate(PREFIX_BYTES);
                key.extend_from_slice(last);
                gaps.end_gap();
            }
        }
        pacer.tick(page.examined_bytes - examined_before).await;
    }
    gaps.end_gap();
    shared.counters.borrow_mut().scanned_entries += page.examined_entries;
    Ok(Rows { resume, ..page.rows })
}

async fn skip_to(cursors: &mut [Cursor<'_>], edge: &[u8], direction: Direction) -> Result<()> {
    for cursor in cursors {
        cursor.skip_to(SortKey::new(edge, Time::LATEST), direction).await?;
    }
    Ok(())
}

/// Returns cursors for everything that may hold keys of `range`, the newest data first.
fn open_cursors<'a>(
    shared: &'a Shared,
    levels: &'a Levels,
    range: &Range<Vec<u8>>,
    scan: &Scan,
) -> Vec<Cursor<'a>> {
    let mut cursors: Vec<_> = shared.memtables.borrow().iter().map(Cursor::of_memtable).collect();
    for (_, run) in levels.runs() {
        let tables = &run[overlapping(run, &range.start, &range.end)];
        if !tables.is_empty() {
            let ahead_bytes_max = shared.config.io_bytes / 2;
            let access = match scan.is_bulk {
                true => Access::bulk(scan.direction, ahead_bytes_max.min(scan.bytes_max / 2)),
                false => Access::scan(scan.direction, ahead_bytes_max),
            };
            cursors.push(Cursor::of_run(RunCursor::new(&shared.reader, tables, access)));
        }
    }
    cursors
}

#[inline]
fn next_key<'a>(cursors: &'a [Cursor<'_>], direction: Direction) -> Option<&'a [u8]> {
    let keys = cursors.iter().filter_map(|cursor| Some(cursor.entry()?.key));
    match direction {
        Direction::Forward => keys.min(),
        Direction::Reverse => keys.max(),
    }
}

struct PageBuilder<'a> {
    scan: &'a Scan,
    /// The time of the incarnation at the start of the page. Later writes are hidden.
    now: Time,
    expired_before: Time,
    rows: Rows,
    held_bytes: usize,
    /// The best version of the current key so far.
    candidate: Option<BlockCursor>,
    /// Whether the current key may have a version after the time of the page.
    has_later_version: bool,
    examined_entries: u64,
    examined_keys: usize,
    examined_bytes: usize,
}

impl<'a> PageBuilder<'a> {
    fn new(scan: &'a Scan, now: Time, expired_before: Time) -> Self {
        Self {
            scan,
            now,
            expired_before,
            rows: Rows { at: scan.at.min(now), ..Rows::default() },
            held_bytes: 0,
            candidate: None,
            has_later_version: false,
            examined_entries: 0,
            examined_keys: 0,
            examined_bytes: 0,
        }
    }

    fn is_full(&self) -> bool {
        self.rows_left() == 0 || self.bytes_left() == 0 || self.held_bytes >= HELD_BYTES_MAX
    }

    fn rows_left(&self) -> usize {
        let rows = self.scan.rows_max.max(1).saturating_sub(self.rows.places.len());
        rows.min(EXAMINED_KEYS_MAX.saturating_sub(self.examined_keys))
    }

    fn bytes_left(&self) -> usize {
        let bytes = self.scan.bytes_max.max(1).saturating_sub(self.rows.bytes);
        bytes.min(EXAMINED_BYTES_MAX.saturating_sub(self.examined_bytes))
    }

    /// Moves a cursor past all versions of `key`, and examines at least its visible one.
    async fn pass_key(&mut self, cursor: &mut Cursor<'_>, key: &[u8]) -> Result<()> {
        let direction = self.scan.direction;
        for _ in 0..STEPS_MAX {
            let Some(version) = cursor.position().filter(|it| it.entry().key == key) else {
                return Ok(());
            };
            self.examine(version);
            cursor.step(direction).await?;
        }
        // In reverse, the steps have passed only the oldest versions.
        self.has_later_version |= direction == Direction::Reverse && self.rows.at < self.now;
        cursor.seek(SortKey::new(key, self.rows.at), Direction::Forward).await?;
        if let Some(version) = cursor.position().filter(|it| it.entry().key == key) {
            self.examine(version);
        }
        let edge = if direction == Direction::Forward { &successor(key) } else { key };
        cursor.seek(SortKey::new(edge, Time::LATEST), direction).await
    }

    /// Takes the next rows while they are in one block, and each is the only version of its key, as
    /// most are. Returns the key of the last.
    fn take_plain_rows(&mut self, cursors: &mut [Cursor<'_>], end: &[u8]) -> Option<&[u8]> {
        let (mut first, mut lowest, mut limit) = (0, end, end);
        for (index, entry) in
            cursors.iter().enumerate().filter_map(|(i, it)| Some((i, it.entry()?)))
        {
            limit = limit.min(lowest.max(entry.key));
            if entry.key < lowest {
                (first, lowest) = (index, entry.key);
            }
        }
        let start = cursors[first].position()?;
        let (mut entries, visible) = (start.rest(), self.expired_before..=self.rows.at);
        let mut entry = entries.next()?;
        let is_within = entries.clone().next_back().is_some_and(|last| last.key < limit);
        let (rows_left, bytes_left) = (self.rows_left(), self.bytes_left());
        let (mut rows, mut bytes) = (0, 0);
        while let Some(next) = entries.next()
            && (is_within || entry.key < limit)
            // Neighbours mostly differ at their ends, which spares a call.
            && (entry.key.last_chunk::<4>() != next.key.last_chunk() || entry.key != next.key)
            && entry.value.is_some()
            && visible.contains(&entry.time)
            && rows < rows_left
            && bytes < bytes_left
        {
            (rows, bytes, entry) = (rows + 1, bytes + row_bytes(entry), next);
        }
        drop(entries);
        if rows == 0 {
            return None;
        }
        self.add_rows(start, rows, bytes);
        self.examined_keys += rows;
        self.examined_entries += rows as u64;
        self.examined_bytes += bytes + rows * (HEADER_BYTES + PREFIX_BYTES);
        cursors[first].skip_in_block(rows);
        Some(&self.rows.entry(self.rows.places.len() - 1).key[PREFIX_BYTES..])
    }

    /// Adds consecutive entries of a block, whose keys and values have `bytes`.
    fn add_rows(&mut self, start: &BlockCursor, rows: usize, bytes: usize) {
        let ((block, first), blocks) = (start.place(), &mut self.rows.blocks);
        let mut recent = (0..blocks.len()).rev().take(RECENT_BLOCKS);
        let held = recent.find(|held| Rc::ptr_eq(&blocks[*held], block)).unwrap_or_else(|| {
            self.held_bytes += block.bytes().len();
            blocks.push(Rc::clone(block));
            blocks.len() - 1
        });
        self.rows.places.extend((first..first + rows).map(|index| (held as u32, index as u32)));
        self.rows.bytes += bytes;
    }

    /// Makes a version the candidate if it is visible and newer. At equal times the first one stays.
    #[inline]
    fn examine(&mut self, version: &BlockCursor) {
        let entry = version.entry();
        self.examined_bytes += entry.encoded_len();
        self.examined_entries += 1;
        self.has_later_version |= entry.time > self.rows.at;
        let is_newer = self.candidate.as_ref().is_none_or(|best| best.entry().time < entry.time);
        if entry.time <= self.rows.at && is_newer {
            self.candidate = Some(version.clone());
        }
    }

    #[inline]
    fn end_key(&mut self) -> KeyState {
        self.examined_keys += 1;
        let has_later_version = std::mem::take(&mut self.has_later_version);
        self.rows.has_later_versions |= has_later_version;
        let Some(best) = self.candidate.take() else { return KeyState::Live };
        let entry = best.entry();
        if entry.value.is_some() && entry.time >= self.expired_before {
            self.add_rows(&best, 1, row_bytes(entry));
        } else if !has_later_version {
            return KeyState::Dead { since: entry.time };
        }
        KeyState::Live
    }
}

/// Returns the size of the key and the value that the owner sees.
#[inline]
fn row_bytes(entry: Entry<'_>) -> usize {
    entry.key.len() - PREFIX_BYTES + entry.payload().len()
}
