//! Iterates over the stored documents, or the entries of an index, in several key ranges.

use crate::{
    failure::{Result, of_store, unavailable},
    index_tree::ENTRIES,
    storage::Storage,
};
use bytes::Bytes;
use millpond_bson::key::Direction;
use millpond_query::{
    KeyRange,
    plan::{Seeks, boundary_after},
};
use millpond_runtime::{Rt, Runtime};
use millpond_shard::{entry::Entry, indexes::IndexEntry};
use millpond_store::{Incarnation, Row, Scan, Time};
use std::{collections::VecDeque, vec};

/// Limits of a page of the store, which is all that a cursor holds in memory.
const PAGE_ROWS_MAX: usize = 1024;
const PAGE_BYTES_MAX: usize = 64 * 1024;
/// Rows of the first page after a seek that has left most of a page unread.
const SOUGHT_ROWS: usize = 2;
/// The most distinct values that are read ahead.
const FIRSTS_MAX: usize = 256;
/// Rows, read or expected, from which a scan evicts nothing from the store's cache.
const BULK_ROWS: usize = 1000;

/// A position in the documents of a shard.
pub(crate) struct Cursor<'a> {
    storage: &'a Storage,
    /// The index that is read instead of the documents.
    index: Option<Incarnation>,
    direction: Direction,
    at: Time,
    /// Rows that the caller is expected to need, and that no page has had yet.
    rows_expected: usize,
    /// Rows of a page beyond the expected ones. Pages grow, because most callers stop early.
    page_rows: usize,
    page_bytes: usize,
    rows_read: usize,
    /// What remains: the rest of a page, and the ranges after it in the order of the scan.
    rows: vec::IntoIter<Row>,
    ranges: VecDeque<KeyRange>,
    firsts: Option<Box<Firsts>>,
}

/// The first rows of the next distinct values, which one page of the store has read ahead.
struct Firsts {
    seeks: Seeks,
    /// The boundary after the repeats of the last match.
    wanted: Option<Vec<u8>>,
    /// The first of them follows `start`, and each other one the repeats of its predecessor.
    rows: vec::IntoIter<Row>,
    start: Option<Vec<u8>>,
    /// Rows of the next page. Pages grow while all their rows are used.
    page_rows: usize,
}

impl<'a> Cursor<'a> {
    /// Creates a cursor over ascending, disjoint `ranges` for a caller that expects to need
    /// `rows_expected` documents.
    pub(crate) fn new(
        storage: &'a Storage,
        mut ranges: Vec<KeyRange>,
        direction: Direction,
        at: Time,
        rows_expected: usize,
    ) -> Self {
        ranges.retain(|range| range.start < range.end);
        if direction == Direction::Descending {
            ranges.reverse();
        }
        Self {
            storage,
            index: None,
            direction,
            at,
            rows_expected,
            page_rows: rows_expected.clamp(1, PAGE_ROWS_MAX),
            page_bytes: PAGE_BYTES_MAX,
            rows_read: 0,
            rows: vec::IntoIter::default(),
            ranges: ranges.into(),
            firsts: None,
        }
    }

    /// Makes the ranges those of an index.
    pub(crate) fn in_index(self, index: Incarnation) -> Self {
        Self { index: Some(index), ..self }
    }

    /// Whether it is known, without a read, that no document remains.
    pub(crate) fn is_finished(&self) -> bool {
        self.rows.len() == 0 && self.ranges.is_empty()
    }

    /// Makes it hold its part of the memory that one cursor would.
    pub(crate) fn share_among(&mut self, cursors: usize) {
        self.page_bytes = PAGE_BYTES_MAX / cursors.clamp(1, 32);
    }

    /// Skips the keys that a scan has passed at this boundary.
    pub(crate) fn seek(&mut self, boundary: &[u8]) {
        let is_passed =
            |row: &Row| (*row.key < *boundary) == (self.direction == Direction::Ascending);
        let passed = self.rows.as_slice().partition_point(is_passed);
        self.rows.by_ref().take(passed).for_each(drop);
        if self.rows.len() > 0 {
            return;
        } else if passed + 1 >= SOUGHT_ROWS {
            (self.rows_expected, self.page_rows) = (0, SOUGHT_ROWS);
        }
        while self.ranges.pop_front_if(|range| !range.skip_to(boundary, self.direction)).is_some() {
        }
    }

    /// Skips the keys that repeat the distinct fields of a match.
    pub(crate) fn skip_repeats(&mut self, key: &[u8], seeks: &Seeks) {
        let Some(boundary) = seeks.after_match(key, self.direction) else { return };
        self.seek(&boundary);
        let new = || {
            let (seeks, rows) = (seeks.clone(), vec::IntoIter::default());
            Box::new(Firsts { seeks, wanted: None, rows, start: None, page_rows: SOUGHT_ROWS })
        };
        self.firsts.get_or_insert_with(new).wanted = Some(boundary);
    }

    /// Returns the next key with its version.
    pub(crate) async fn next(&mut self, rt: &Runtime) -> Result<Option<(Bytes, Entry)>> {
        let Some((key, value)) = self.next_row(rt).await? else { return Ok(None) };
        Ok(Some((key, Entry::decode(value).map_err(unavailable)?)))
    }

    /// Returns the next entry of an index, with its whole key.
    pub(crate) async fn next_entry(&mut self, rt: &Runtime) -> Result<Option<(Bytes, IndexEntry)>> {
        let Some((key, value)) = self.next_row(rt).await? else { return Ok(None) };
        Ok(Some((key.clone(), IndexEntry::decode(key, value).map_err(unavailable)?)))
    }

    async fn next_row(&mut self, rt: &Runtime) -> Result<Option<(Bytes, Bytes)>> {
        while !self.is_finished() {
            rt.yield_if_needed().await;
            if let Some(row) = self.rows.next() {
                return Ok(Some((row.key, row.value)));
            } else if let Some(range) = self.ranges.pop_front() {
                let (Some(key), None) = (range.as_point(), self.index) else {
                    self.read_page(range).await?;
                    continue;
                };
                if let Some(value) = self.storage.value(key, self.at).await? {
                    return Ok(Some((range.start.into(), value)));
                }
            }
        }
        Ok(None)
    }

    /// Returns the request for the first page of a range.
    pub(crate) fn scan_of(&self, range: KeyRange) -> Scan {
        let direction = match self.direction {
            Direction::Ascending => millpond_store::Direction::Forward,
            Direction::Descending => millpond_store::Direction::Reverse,
        };
        let documents = self.storage.documents_in(range);
        let scan = Scan { direction, at: self.at, bytes_max: self.page_bytes, ..documents };
        match self.index {
            Some(incarnation) => Scan { incarnation, tree: ENTRIES, ..scan },
            None => scan,
        }
    }

    /// Returns the first row of a range that starts after the repeats of a match, if a page has it.
    async fn first_after_repeats(&mut self, range: &KeyRange) -> Result<Option<Row>> {
        let direction = self.direction;
        let start = if direction == Direction::Ascending { &range.start } else { &range.end };
        let Some(mut firsts) = self.firsts.take_if(|it| it.wanted.as_ref() == Some(start)) else {
            return Ok(None);
        };
        let jump = |key: &[u8]| firsts.seeks.after_match(key, direction);
        if firsts.start != firsts.wanted || firsts.rows.len() == 0 {
            let rows_max = if firsts.rows.len() == 0 { firsts.page_rows } else { 1 };
            let scan = Scan { rows_max, ..self.scan_of(range.clone()) };
            let page = self.storage.store().scan_jumping(&scan, &jump).await.map_err(of_store)?;
            firsts.rows = page.rows.into_iter();
            firsts.page_rows = (4 * rows_max).min(FIRSTS_MAX);
        }
        let row = firsts.rows.next();
        firsts.start = row.as_ref().and_then(|row| jump(&row.key));
        self.firsts = Some(firsts);
        Ok(row)
    }

    async fn read_page(&mut self, mut range: KeyRange) -> Result<()> {
        if self.firsts.is_some()
            && let Some(row) = Box::pin(self.first_after_repeats(&range)).await?
        {
            if range.skip_to(&boundary_after(&row.key, self.direction), self.direction) {
                self.ranges.push_front(range);
            }
            self.rows = vec![row].into_iter();
            return Ok(());
        }
        let mut scan = self.scan_of(range.clone());
        scan.rows_max = match self.rows_expected {
            0 => self.page_rows,
            expected => expected.min(PAGE_ROWS_MAX),
        };
        // An index is scanned in many short ranges, and is what the cache is for.
        scan.is_bulk = self.index.is_none() && self.rows_read + self.rows_expected >= BULK_ROWS;
        self.page_rows = (4 * self.page_rows).min(PAGE_ROWS_MAX);
        let page = self.storage.page(&scan).await?;
        self.rows_read += page.rows.len();
        self.rows_expected = self.rows_expected.saturating_sub(page.rows.len());
        self.rows = page.rows.into_iter();
        let rest = page.resume.map(|key| boundary_after(&key, self.direction));
        if rest.is_some_and(|boundary| range.skip_to(&boundary, self.direction)) {
            self.ranges.push_front(range);
        }
        Ok(())
    }
}
