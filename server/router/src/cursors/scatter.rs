//! The scans of several shards, merged into one sequence of pages.
//!
//! Each shard has a buffer of documents with their merge keys. The document with the smallest key
//! is next, but only while every unfinished shard has one in its buffer. Nothing is merged before all
//! shards have responded, so the query can still begin again if one of them has handed its keys over.
//!
//! If the buffers grow too large for an order that the query does not need, the shards are read *in turn*.
//! That is still the order of `_id` unless the collection has a shard key.

use super::position::Position;
use millpond_bson::{Document, key::Direction};
use millpond_query::pipeline::MergeOrder;
use millpond_shard::{CommitTime, Scan, Scanned, entry::detach_inline};
use std::{
    cmp::Reverse,
    collections::{BinaryHeap, VecDeque},
};

/// Size of one page of each shard together, within the limits of a page.
const PAGES_BYTES: usize = 2 << 20;
const PAGE_BYTES_MIN: usize = 4 << 10;
const PAGE_BYTES_MAX: usize = 256 << 10;
/// Size of the buffers beyond which an order that the query does not need is given up.
const BUFFERS_BYTES_MAX: usize = 8 << 20;
/// Size of a page that only large documents reach.
const LARGE_PAGE_BYTES: usize = 1 << 20;
/// Limits of a merged page.
const MERGED_BYTES_MAX: usize = 512 << 10;
const MERGED_DOCUMENTS_MAX: usize = 4096;
/// Memory of a buffered document besides its bytes and those of its key.
const ENTRY_BYTES: usize = 128;

/// The scan of one shard.
#[derive(Debug)]
struct Stream {
    position: Position,
    buffer: VecDeque<(Vec<u8>, Document)>,
    /// Documents of the last page.
    page_documents: usize,
}

impl From<Position> for Stream {
    fn from(position: Position) -> Self {
        Self { position, buffer: VecDeque::new(), page_documents: 0 }
    }
}

/// The position of a scan of several shards.
#[derive(Debug)]
pub(crate) struct Scatter {
    streams: Vec<Stream>,
    order: MergeOrder,
    is_in_turn: bool,
    /// Size of the largest page that was read last, which limits how many are read at once.
    pub(crate) largest_page: usize,
    buffered_bytes: usize,
    /// The next page, until the cursor has taken it.
    merged: Vec<Document>,
}

impl Scatter {
    /// The start of the scans at `positions`, of which there is at least one.
    pub(crate) fn new(positions: Vec<Position>) -> Self {
        let order = MergeOrder::Natural(Direction::Ascending);
        let streams = positions.into_iter().map(Stream::from).collect();
        Self {
            streams,
            order,
            is_in_turn: false,
            largest_page: 0,
            buffered_bytes: 0,
            merged: Vec::new(),
        }
    }

    /// Sets the order in which the shards return their documents, before the first page.
    pub(crate) fn set_order(&mut self, order: MergeOrder) {
        self.order = order;
    }

    pub(crate) fn order(&self) -> &MergeOrder {
        &self.order
    }

    pub(crate) fn positions(&self) -> impl Iterator<Item = &Position> {
        self.streams.iter().map(|stream| &stream.position)
    }

    pub(crate) fn positions_mut(&mut self) -> impl Iterator<Item = &mut Position> {
        self.streams.iter_mut().map(|stream| &mut stream.position)
    }

    /// Returns the streams to read from now; none if a page can be merged without that.
    ///
    /// Buffers that are running low are refilled together with the empty ones. Otherwise the
    /// shards would be read one after the other.
    pub(crate) fn to_read(&self, count_max: usize) -> Vec<usize> {
        let has_not_begun = |index: &usize| !self.streams[*index].position.has_begun();
        let first = Vec::from_iter((0..self.streams.len()).filter(has_not_begun).take(count_max));
        if !first.is_empty() {
            return first;
        }
        if self.is_in_turn {
            let needs_page =
                |index: &usize| self.merged.is_empty() && self.streams[*index].buffer.is_empty();
            return Vec::from_iter(self.current().filter(needs_page));
        }
        let unfinished = |index: &usize| !self.streams[*index].position.is_finished();
        let (mut empty, mut low): (Vec<_>, Vec<_>) = (0..self.streams.len())
            .filter(unfinished)
            .partition(|index| self.streams[*index].buffer.is_empty());
        let is_unordered = matches!(self.order, MergeOrder::Any);
        if empty.is_empty() || !self.merged.is_empty() || (is_unordered && self.buffered_bytes > 0)
        {
            return Vec::new();
        }
        low.retain(|index| {
            2 * self.streams[*index].buffer.len() <= self.streams[*index].page_documents
        });
        empty.append(&mut low);
        empty.truncate(count_max);
        empty
    }

    /// Returns the stream whose turn it is.
    fn current(&self) -> Option<usize> {
        let has_more = |it: &Stream| !it.buffer.is_empty() || !it.position.is_finished();
        match self.order {
            MergeOrder::Natural(Direction::Descending) => self.streams.iter().rposition(has_more),
            _ => self.streams.iter().position(has_more),
        }
    }

    /// Returns what is left of `bytes_max` for first pages, unless all shards have responded or the query
    /// needs a document of each.
    pub(crate) fn first_room(&self, bytes_max: usize) -> Option<usize> {
        (self.may_take_turns() && !self.positions().all(Position::has_begun))
            .then(|| bytes_max.saturating_sub(self.buffered_bytes))
    }

    fn may_take_turns(&self) -> bool {
        matches!(self.order, MergeOrder::Natural(_) | MergeOrder::Any)
    }

    /// Notes that a stream has returned a page of this time and size, for which there was no room.
    pub(crate) fn discard(&mut self, index: usize, time: CommitTime, bytes: usize) {
        self.streams[index].position.note_time(time);
        self.is_in_turn |= self.may_take_turns() && bytes >= LARGE_PAGE_BYTES;
    }

    /// Returns the request for a stream's share of `documents` documents, and its position.
    pub(crate) fn next_page(&self, index: usize, documents: u64) -> (&Position, Scan) {
        let (stream, count) = (&self.streams[index], self.streams.len());
        // A shard may have more than its share, so each of its pages is larger than the last.
        let share = (documents / count as u64).saturating_add(2).saturating_mul(2);
        let mut scan =
            stream.position.next_page(share.max(2 * stream.page_documents as u64).min(documents));
        scan.bytes_max = match self.order {
            MergeOrder::Any if stream.position.has_begun() => PAGE_BYTES_MAX,
            _ => (PAGES_BYTES / count).clamp(PAGE_BYTES_MIN, PAGE_BYTES_MAX),
        } as u32;
        (&stream.position, scan)
    }

    /// Takes in the page that [`Scatter::next_page`] requested, with the key of each document.
    pub(crate) fn push(&mut self, index: usize, page: Scanned, keys: Vec<Vec<u8>>) {
        let stream = &mut self.streams[index];
        stream.position.advance(&page);
        stream.page_documents = page.documents.len();
        for (key, document) in keys.into_iter().zip(page.documents) {
            if stream.position.is_new(&document) {
                self.buffered_bytes += ENTRY_BYTES + key.len() + document.byte_len();
                stream.buffer.push_back((key, detach_inline(document)));
            }
        }
        self.is_in_turn |=
            self.buffered_bytes > BUFFERS_BYTES_MAX && matches!(self.order, MergeOrder::Natural(_));
    }

    /// Returns the next page, and the same one until [`Scatter::advance`]. It may be empty.
    pub(crate) fn page(&mut self) -> Scanned {
        if self.merged.is_empty() {
            self.merge();
        }
        let time = self.time().unwrap_or_default();
        Scanned { documents: self.merged.clone(), time, ..Scanned::default() }
    }

    fn merge(&mut self) {
        let turn = self.current().filter(|_| self.is_in_turn);
        let is_ordered = turn.is_none() && !matches!(self.order, MergeOrder::Any);
        let blocks = |stream: &Stream| {
            is_ordered && stream.buffer.is_empty() && !stream.position.is_finished()
        };
        if self.streams.iter().any(|stream| blocks(stream) || !stream.position.has_begun()) {
            return;
        }
        // The heap borrows the keys of the first documents.
        let head = |(index, stream): (usize, &mut Stream)| {
            Some(Reverse((std::mem::take(&mut stream.buffer.front_mut()?.0), index)))
        };
        let due =
            self.streams.iter_mut().enumerate().filter(|(at, _)| turn.is_none_or(|it| it == *at));
        let mut heads: BinaryHeap<_> = due.filter_map(head).collect();
        let mut bytes = 0;
        while bytes < MERGED_BYTES_MAX
            && self.merged.len() < MERGED_DOCUMENTS_MAX
            && let Some(Reverse((key, index))) = heads.pop()
        {
            let stream = &mut self.streams[index];
            let (_, document) = stream.buffer.pop_front().expect("each head is in its buffer");
            self.buffered_bytes -= ENTRY_BYTES + key.len() + document.byte_len();
            bytes += document.byte_len();
            self.merged.push(document);
            if blocks(stream) {
                break;
            }
            heads.extend(head((index, stream)));
        }
        for Reverse((key, index)) in heads {
            self.streams[index].buffer[0].0 = key;
        }
    }

    /// Moves behind the page that [`Scatter::page`] returned.
    pub(super) fn advance(&mut self) {
        self.merged = Vec::new();
    }

    pub(super) fn is_finished(&self) -> bool {
        self.buffered_bytes == 0
            && self.merged.is_empty()
            && self.positions().all(Position::is_finished)
    }

    /// The latest time of any page; `None` before the first.
    pub(crate) fn time(&self) -> Option<CommitTime> {
        self.positions().filter_map(Position::time).max()
    }

    pub(super) fn memory_bytes(&self) -> usize {
        let merged: usize = self.merged.iter().map(Document::byte_len).sum();
        let positions: usize = self.positions().map(Position::memory_bytes).sum();
        size_of_val(self.streams.as_slice()) + positions + self.buffered_bytes + merged
    }
}
