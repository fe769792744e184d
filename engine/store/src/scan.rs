//! Range scans, in pages of bounded work.

use crate::{
    cursor::Cursor,
    disk::Pacer,
    entry::{self, Entry, PREFIX_BYTES, SortKey, successor},
    error::Result,
    gaps::{Gaps, KeyState},
    levels::{Levels, overlapping},
    shared::Shared,
    table::{reader::Access, run_cursor::RunCursor},
    types::{Direction, Incarnation, Time, Tree},
};
use bytes::Bytes;
use std::ops::{Bound, Range};

/// Bytes of entries, returned or not, at which a page ends.
const EXAMINED_BYTES_MAX: usize = 1 << 20;
/// Keys, returned or not, at which a page ends.
const EXAMINED_KEYS_MAX: usize = 4096;
/// Bytes of entries as which the skip of an empty range counts.
const SKIP_BYTES: usize = 4 << 10;
/// Versions of one key that a cursor steps over before it seeks instead.
const STEPS_MAX: usize = 8;
/// Bytes of further rows for which a page allocates memory when it copies its first one.
const RESERVED_BYTES_MAX: usize = 64 << 10;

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

/// The rows of a page, as places in one buffer.
pub(crate) struct Rows {
    pub(crate) buffer: Vec<u8>,
    pub(crate) places: Vec<Copied>,
    pub(crate) resume: Option<Bytes>,
    /// The time that was read.
    pub(crate) at: Time,
    /// Whether a key that was examined may have a version after `at`.
    pub(crate) has_later_versions: bool,
}

impl From<Rows> for Page {
    fn from(Rows { buffer, places, resume, .. }: Rows) -> Self {
        let buffer = Bytes::from(buffer.into_boxed_slice());
        let row = |Copied { time, key, value, .. }| Row {
            key: buffer.slice(key),
            time,
            value: buffer.slice(value),
        };
        Self { rows: places.into_iter().map(row).collect(), resume }
    }
}

pub(crate) async fn read_rows(shared: &Shared, scan: &Scan) -> Result<Rows> {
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
    let mut gaps = Gaps::new(&shared.empty_ranges, &watch, scan.direction, page.at, now);
    let (mut key, mut pacer, mut resume) = (Vec::new(), Pacer::new(&*shared.disk), None);
    let is_in_range = |key: &&[u8]| (&range.start[..]..&range.end[..]).contains(key);
    while let Some(next) = next_key(&cursors, scan.direction).filter(is_in_range) {
        if page.is_full() {
            resume = Some(Bytes::copy_from_slice(&key[PREFIX_BYTES..]));
            break;
        }
        next.clone_into(&mut key);
        let examined_before = page.examined_bytes;
        if let Some(edge) = gaps.skip(&key) {
            for cursor in &mut cursors {
                cursor.skip_to(SortKey::new(&edge, Time::LATEST), scan.direction).await?;
            }
            page.examined_bytes += SKIP_BYTES;
            shared.counters.borrow_mut().range_skips += 1;
        } else {
            for cursor in &mut cursors {
                page.pass_key(cursor, &key).await?;
            }
            gaps.pass(&key, page.end_key());
            if scan.direction == Direction::Forward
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
    let PageBuilder { buffer, rows: places, at, has_later_versions, .. } = page;
    Ok(Rows { buffer, places, resume, at, has_later_versions })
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

/// A version whose key and value have been copied to the page's buffer.
pub(crate) struct Copied {
    time: Time,
    is_tombstone: bool,
    pub(crate) key: Range<usize>,
    pub(crate) value: Range<usize>,
}

struct PageBuilder<'a> {
    scan: &'a Scan,
    /// The time to read at, which hides writes that arrive during the page.
    at: Time,
    /// The time of the incarnation at the start of the page.
    now: Time,
    expired_before: Time,
    buffer: Vec<u8>,
    rows: Vec<Copied>,
    /// The best version of the current key so far. It is at the end of the buffer.
    candidate: Option<Copied>,
    /// Whether the current key may have a version after `at`.
    has_later_version: bool,
    /// The same for all earlier keys.
    has_later_versions: bool,
    examined_entries: u64,
    examined_keys: usize,
    examined_bytes: usize,
}

impl<'a> PageBuilder<'a> {
    fn new(scan: &'a Scan, now: Time, expired_before: Time) -> Self {
        Self {
            scan,
            at: scan.at.min(now),
            now,
            expired_before,
            buffer: Vec::new(),
            rows: Vec::new(),
            candidate: None,
            has_later_version: false,
            has_later_versions: false,
            examined_entries: 0,
            examined_keys: 0,
            examined_bytes: 0,
        }
    }

    fn is_full(&self) -> bool {
        self.rows.len() >= self.scan.rows_max.max(1)
            || self.buffer.len() >= self.scan.bytes_max.max(1)
            || self.examined_keys >= EXAMINED_KEYS_MAX
            || self.examined_bytes >= EXAMINED_BYTES_MAX
    }

    /// Moves a cursor past all versions of `key`, and examines at least its visible one.
    async fn pass_key(&mut self, cursor: &mut Cursor<'_>, key: &[u8]) -> Result<()> {
        let direction = self.scan.direction;
        for _ in 0..STEPS_MAX {
            let Some(entry) = cursor.entry().filter(|entry| entry.key == key) else {
                return Ok(());
            };
            self.examine(entry);
            cursor.step(direction).await?;
        }
        // In reverse, the steps have passed only the oldest versions.
        self.has_later_version |= direction == Direction::Reverse && self.at < self.now;
        cursor.seek(SortKey::new(key, self.at), Direction::Forward).await?;
        if let Some(entry) = cursor.entry().filter(|entry| entry.key == key) {
            self.examine(entry);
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
        let (mut entries, before) = (cursors[first].rest_of_block()?, self.rows.len());
        let mut entry = entries.next()?;
        let is_within = entries.clone().next_back().is_some_and(|last| last.key < limit);
        while let Some(next) = entries.next()
            && (is_within || entry.key < limit)
            // Neighbours mostly differ at their ends, which spares a call.
            && (entry.key.last_chunk::<4>() != next.key.last_chunk() || entry.key != next.key)
            && entry.value.is_some()
            && (self.expired_before..=self.at).contains(&entry.time)
            && !self.is_full()
        {
            self.examine(entry);
            self.end_key();
            entry = next;
        }
        drop(entries);
        cursors[first].skip_in_block(self.rows.len() - before);
        self.rows[before..].last().map(|row| &self.buffer[row.key.clone()])
    }

    /// Makes `entry` the candidate if it is visible and newer. At equal times the first one stays.
    #[inline]
    fn examine(&mut self, entry: Entry<'_>) {
        self.examined_bytes += entry.encoded_len();
        self.examined_entries += 1;
        self.has_later_version |= entry.time > self.at;
        if entry.time > self.at || self.candidate.as_ref().is_some_and(|c| c.time >= entry.time) {
            return;
        }
        self.discard_candidate();
        if self.buffer.capacity() == 0 {
            self.reserve(entry.encoded_len());
        }
        let (key, value) = (self.copy(&entry.key[PREFIX_BYTES..]), self.copy(entry.payload()));
        let is_tombstone = entry.value.is_none();
        self.candidate = Some(Copied { time: entry.time, is_tombstone, key, value });
    }

    /// Allocates the buffer for rows of this size, because growing it would copy the rows again.
    fn reserve(&mut self, row_bytes: usize) {
        let further_bytes = self.scan.rows_max.saturating_sub(1).saturating_mul(row_bytes);
        let bytes_max = match self.scan.is_bulk {
            true => self.scan.bytes_max.min(EXAMINED_BYTES_MAX) + row_bytes,
            false => self.scan.bytes_max.min(RESERVED_BYTES_MAX),
        };
        self.buffer.reserve(row_bytes + further_bytes.min(bytes_max));
    }

    fn copy(&mut self, bytes: &[u8]) -> Range<usize> {
        self.buffer.extend_from_slice(bytes);
        self.buffer.len() - bytes.len()..self.buffer.len()
    }

    fn discard_candidate(&mut self) {
        if let Some(candidate) = self.candidate.take() {
            self.buffer.truncate(candidate.key.start);
        }
    }

    #[inline]
    fn end_key(&mut self) -> KeyState {
        self.examined_keys += 1;
        let is_row = |found: &mut Copied| !found.is_tombstone && found.time >= self.expired_before;
        self.rows.extend(self.candidate.take_if(is_row));
        let state = match &self.candidate {
            Some(dead) if !self.has_later_version => KeyState::Dead { since: dead.time },
            _ => KeyState::Live,
        };
        self.has_later_versions |= std::mem::take(&mut self.has_later_version);
        self.discard_candidate();
        state
    }
}
