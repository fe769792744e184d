//! The newest entries of one group: all unflushed ones, and a cache of flushed ones before them.
//!
//! ```text
//!   | cached: flushed, in memory       | resident: unflushed, in memory |
//!   or
//!   | spilled: unflushed, not in memory | resident                      |
//!   ^ front                                                             ^ back
//! ```
//!
//! Every unflushed entry is in the journal. A *spilled* entry has dropped its payload, and what
//! remains is the index for reading it from there. Only committed and synced entries are spilled.
//!
//! Indexes have no gaps and offsets never decrease. Eviction (of cached entries) and trims remove
//! entries at the front; truncation removes them at the back. An entry counts as flushed once the
//! journal frame that records its flush is synced.

use crate::{
    clock::UNKNOWN_MS,
    entry::{Entry, EntryKind},
    types::{Location, ReadOut},
};
use bytes::Bytes;
use millpond_runtime::{Index, Offset, Term};
use std::collections::VecDeque;

/// Approximate memory overhead per entry, in bytes.
pub const ENTRY_OVERHEAD_BYTES: usize = 128;
/// Capacity, in entries, below which the tail does not return unused memory.
const SHRINK_FROM_ENTRIES: usize = 256;
/// A tail with spilled entries has spare capacity of about their number divided by this.
const SLACK_DIVISOR: usize = 8;

const _: () =
    assert!(size_of::<TailEntry>() * (SLACK_DIVISOR + 1) / SLACK_DIVISOR <= ENTRY_OVERHEAD_BYTES);

/// One entry of the tail. The first four fields are those of [`Entry`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TailEntry {
    /// Index in the group's log.
    pub index: Index,
    /// The term it was proposed in.
    pub term: Term,
    /// Payload type.
    pub kind: EntryKind,
    /// Offset of its first record.
    pub base_offset: Offset,
    /// The offset after its last record.
    pub next_offset: Offset,
    /// Largest timestamp of its records; `i64::MIN` for an entry without records.
    pub max_timestamp: i64,
    /// Append time in Unix milliseconds. For a recovered entry, its max record timestamp, if any.
    pub arrived_ms: i64,
    /// Its place in the journal, valid until it is flushed.
    pub location: Location,
    /// The bytes; `None` if the entry is spilled.
    pub payload: Option<Bytes>,
}

impl TailEntry {
    /// Returns the length of the payload, in bytes.
    #[must_use]
    pub fn payload_len(&self) -> usize {
        self.location.len as usize
    }

    /// Returns the memory that the entry uses unless it is spilled, in bytes.
    #[must_use]
    pub fn cost(&self) -> usize {
        self.payload_len() + ENTRY_OVERHEAD_BYTES
    }

    /// Whether the entry occupies offsets.
    #[must_use]
    pub fn has_records(&self) -> bool {
        self.next_offset > self.base_offset
    }

    /// Returns the entry, unless it is spilled.
    #[must_use]
    pub fn resident(&self) -> Option<Entry> {
        Some(self.with_payload(self.payload.clone()?))
    }

    /// Returns the entry with the payload that was read from the journal.
    #[must_use]
    pub fn with_payload(&self, payload: Bytes) -> Entry {
        let Self { index, term, kind, base_offset, .. } = *self;
        Entry { index, term, kind, base_offset, payload }
    }
}

/// The newest entries of a group: cached or spilled entries, followed by resident ones.
#[derive(Debug, Default)]
pub struct Tail {
    entries: VecDeque<TailEntry>,
    /// Number of cached entries at the front.
    cached: usize,
    /// Number of spilled entries at the front; 0 if any are cached.
    spilled: usize,
    cached_bytes: usize,
    unflushed_bytes: usize,
    spilled_bytes: usize,
}

impl Tail {
    /// Returns the [cost](TailEntry::cost) of the unflushed entries, spilled or not.
    #[must_use]
    pub fn unflushed_bytes(&self) -> usize {
        self.unflushed_bytes
    }

    /// Returns the length of the spilled payloads.
    #[must_use]
    pub fn spilled_bytes(&self) -> usize {
        self.spilled_bytes
    }

    /// Memory of cached entries.
    #[must_use]
    pub fn cached_bytes(&self) -> usize {
        self.cached_bytes
    }

    /// Returns the number of unflushed entries.
    #[must_use]
    pub fn unflushed(&self) -> usize {
        self.entries.len() - self.cached
    }

    /// Returns the number of spilled entries.
    #[must_use]
    pub fn spilled(&self) -> usize {
        self.spilled
    }

    /// Returns the first offset of the tail.
    #[must_use]
    pub fn first_offset(&self) -> Option<Offset> {
        self.entries.front().map(|e| e.base_offset)
    }

    /// Returns the journal file of the oldest unflushed entry.
    #[must_use]
    pub fn needed_file(&self) -> Option<u64> {
        self.entries.get(self.cached).map(|e| e.location.file_seq)
    }

    /// Returns the oldest entry that is not durably flushed.
    #[must_use]
    pub fn first_unflushed(&self) -> Option<Index> {
        self.entries.get(self.cached).map(|e| e.index)
    }

    /// Appends the next entry, which must have its payload.
    pub fn push(&mut self, entry: TailEntry) {
        if let Some(last) = self.entries.back() {
            assert!(entry.index == last.index.next(), "an entry was appended out of order");
            assert!(entry.base_offset >= last.next_offset, "an entry was appended below the end");
        }
        self.unflushed_bytes += entry.cost();
        self.reserve_one();
        self.entries.push_back(entry);
    }

    /// Grows a tail with spilled entries in small steps: its entries are most of its memory.
    fn reserve_one(&mut self) {
        if self.spilled > 0 && self.entries.len() == self.entries.capacity() {
            self.entries.reserve_exact(self.entries.len() / SLACK_DIVISOR + 1);
        }
    }

    /// Adds a spilled entry before the first one. The tail must have no cached entries.
    pub fn push_spilled_front(&mut self, entry: TailEntry) {
        assert!(self.cached == 0, "an unflushed entry cannot precede a flushed one");
        self.unflushed_bytes += entry.cost();
        self.spilled_bytes += entry.payload_len();
        self.spilled += 1;
        self.reserve_one();
        self.entries.push_front(entry);
    }

    /// Spills the oldest resident entries while `may_spill` accepts them, until `bytes` are freed.
    /// Evicts the cached entries first. Returns the last spilled entry.
    pub fn spill(&mut self, bytes: usize, may_spill: impl Fn(&TailEntry) -> bool) -> Option<Index> {
        self.entries.get(self.cached + self.spilled).filter(|first| may_spill(first))?;
        self.evict(Index(u64::MAX));
        let (enough, mut last) = (self.spilled_bytes.saturating_add(bytes.max(1)), None);
        while self.spilled_bytes < enough
            && let Some(entry) = self.entries.get_mut(self.spilled).filter(|e| may_spill(e))
        {
            entry.payload = None;
            self.spilled_bytes += entry.payload_len();
            self.spilled += 1;
            last = Some(entry.index);
        }
        last
    }

    /// Marks entries up to `index` as flushed. Resident ones become cached; spilled ones are
    /// removed.
    pub fn release(&mut self, index: Index) {
        self.pop_while(|first| first.payload.is_none() && first.index <= index);
        while let Some(entry) = self.entries.get(self.cached).filter(|e| e.index <= index) {
            self.unflushed_bytes -= entry.cost();
            self.cached_bytes += entry.cost();
            self.cached += 1;
        }
    }

    /// Drops cached entries up to `index`.
    pub fn evict(&mut self, index: Index) {
        let unflushed = self.first_unflushed();
        self.pop_while(|first| first.index <= index && Some(first.index) != unflushed);
    }

    /// Drops every entry up to `upto` that ends at or before `start`, flushed or not.
    pub fn trim(&mut self, start: Offset, upto: Index) {
        self.pop_while(|first| first.next_offset <= start && first.index <= upto);
    }

    fn pop_while(&mut self, goes: impl Fn(&TailEntry) -> bool) {
        while let Some(first) = self.entries.pop_front_if(|first| goes(first)) {
            if self.cached > 0 {
                self.cached -= 1;
                self.cached_bytes -= first.cost();
                continue;
            }
            self.unflushed_bytes -= first.cost();
            if self.spilled > 0 {
                self.spilled -= 1;
                self.spilled_bytes -= first.payload_len();
            }
        }
        let len = self.entries.len();
        let slack = if self.spilled > 0 { len / SLACK_DIVISOR } else { 2 * len };
        if self.entries.capacity() > SHRINK_FROM_ENTRIES.max(len + 2 * slack) {
            self.entries.shrink_to(SHRINK_FROM_ENTRIES.max(len + slack));
        }
    }

    /// Drops every entry after `index`; all must be resident.
    pub fn truncate(&mut self, index: Index) {
        while let Some(last) = self.entries.pop_back_if(|last| last.index > index) {
            assert!(
                self.entries.len() >= self.cached + self.spilled,
                "a flushed or spilled entry cannot be truncated"
            );
            self.unflushed_bytes -= last.cost();
        }
    }

    /// The last entry up to `upto` that ends at or before `offset`.
    #[must_use]
    pub fn last_before(&self, offset: Offset, upto: Index) -> Option<&TailEntry> {
        let n = self.entries.partition_point(|e| e.next_offset <= offset && e.index <= upto);
        n.checked_sub(1).and_then(|i| self.entries.get(i))
    }

    /// The first entry that ends at or after `offset`.
    #[must_use]
    pub fn ending_from(&self, offset: Offset) -> Option<Index> {
        let n = self.entries.partition_point(|e| e.next_offset < offset);
        self.entries.get(n).map(|e| e.index)
    }

    /// Returns the entries that end after `offset`.
    pub fn from(&self, offset: Offset) -> impl Iterator<Item = &TailEntry> {
        self.entries.range(self.entries.partition_point(|e| e.next_offset <= offset)..)
    }

    /// Returns the unflushed entries in the journal files `first` to `last`, both included.
    pub fn in_files(&self, first: u64, last: u64) -> impl DoubleEndedIterator<Item = &TailEntry> {
        let from = self.entries.partition_point(|e| e.location.file_seq < first).max(self.cached);
        let to = self.entries.partition_point(|e| e.location.file_seq <= last).max(from);
        self.entries.range(from..to)
    }

    /// The oldest entry.
    #[must_use]
    pub fn first(&self) -> Option<&TailEntry> {
        self.entries.front()
    }

    /// The newest entry.
    #[must_use]
    pub fn last(&self) -> Option<&TailEntry> {
        self.entries.back()
    }

    /// Estimates the arrival time of the newest, just recovered entry from its record timestamps.
    pub fn estimate_last_arrival(&mut self) {
        if let Some(last) = self.entries.back_mut() {
            last.arrived_ms = if last.max_timestamp < 0 { UNKNOWN_MS } else { last.max_timestamp };
        }
    }

    /// Clamps unknown and future arrival times to `now_ms`.
    pub fn bound_arrivals(&mut self, now_ms: i64) {
        self.entries.iter_mut().for_each(|entry| entry.arrived_ms = now_ms.min(entry.arrived_ms));
    }

    /// The first entry whose payload is in memory.
    #[must_use]
    pub fn first_in_memory(&self) -> Option<Index> {
        self.entries.get(self.spilled).map(|first| first.index)
    }

    /// The entry that has the record at `offset`.
    #[must_use]
    pub fn holding(&self, offset: Offset) -> Option<&TailEntry> {
        self.from(offset).next().filter(|e| e.base_offset <= offset)
    }

    /// The entry at `index`.
    #[must_use]
    pub fn entry(&self, index: Index) -> Option<&TailEntry> {
        self.entries.get(self.position_of(index))
    }

    /// Entries after `after` up to `upto`, at least one and about `bytes_max` bytes of them.
    pub fn range(
        &self,
        after: Index,
        upto: Index,
        bytes_max: usize,
    ) -> impl Iterator<Item = &TailEntry> {
        let first = self.entries.front().map_or(0, |first| first.index.0);
        let skip = after.0.saturating_add(1).saturating_sub(first).min(self.entries.len() as u64);
        let entries = self.entries.range(skip as usize..).take_while(move |e| e.index <= upto);
        within(entries, bytes_max)
    }

    /// Returns the spilled entries from `from` on, at least one and about `bytes_max` bytes of
    /// them. Empty if the entry at `from` is not spilled.
    pub fn spilled_from(&self, from: Index, bytes_max: usize) -> impl Iterator<Item = &TailEntry> {
        let skip = self.spilled.min(self.position_of(from));
        within(self.entries.range(skip..self.spilled), bytes_max)
    }

    /// Returns the position of the entry at `index`; past the end if the tail lacks it.
    fn position_of(&self, index: Index) -> usize {
        let after_first = self.first().and_then(|first| index.0.checked_sub(first.index.0));
        after_first.and_then(|n| usize::try_from(n).ok()).unwrap_or(usize::MAX)
    }

    /// Reads whole batches in `from..end`; `None` if `from` is not in memory.
    #[must_use]
    pub fn read(&self, from: Offset, end: Offset, bytes_max: usize) -> Option<ReadOut> {
        self.entries.get(self.spilled).filter(|first| first.base_offset <= from)?;
        let mut out = ReadOut { batches: Vec::new(), next: from };
        let batches = self.from(from).filter(|e| e.has_records());
        for entry in within(batches.take_while(|e| e.base_offset < end), bytes_max) {
            out.batches.push(entry.payload.clone()?);
            out.next = entry.next_offset;
        }
        Some(out)
    }

    /// The first batch at or after `from`, before `end`, whose largest timestamp is at least `ms`.
    #[must_use]
    pub fn find_time(&self, from: Offset, end: Offset, ms: i64) -> Option<&TailEntry> {
        self.from(from)
            .take_while(|e| e.base_offset < end)
            .find(|e| e.max_timestamp >= ms && e.has_records())
    }

    /// Asserts the invariants.
    pub fn check(&self) {
        assert!(self.cached == 0 || self.spilled == 0, "cached entries precede spilled ones");
        let cached: usize = self.entries.range(..self.cached).map(TailEntry::cost).sum();
        assert!(cached == self.cached_bytes, "cached bytes are miscounted");
        let unflushed: usize = self.entries.range(self.cached..).map(TailEntry::cost).sum();
        assert!(unflushed == self.unflushed_bytes, "unflushed bytes are miscounted");
        let spilled: usize = self.entries.range(..self.spilled).map(TailEntry::payload_len).sum();
        assert!(spilled == self.spilled_bytes, "spilled bytes are miscounted");
        for (n, entry) in self.entries.iter().enumerate() {
            let len = (n >= self.spilled).then_some(entry.payload_len());
            assert!(entry.payload.as_ref().map(Bytes::len) == len, "a payload is misplaced");
        }
        for (a, b) in self.entries.iter().zip(self.entries.iter().skip(1)) {
            assert!(b.index == a.index.next(), "a gap in the tail's indexes");
            assert!(b.base_offset == a.next_offset, "a gap in the tail's offsets");
            assert!(
                b.location.file_seq >= a.location.file_seq,
                "the tail's entries go back in the journal"
            );
        }
    }
}

/// Takes the first entry, and further ones while all payloads fit in `bytes_max`.
fn within<'a>(
    entries: impl Iterator<Item = &'a TailEntry>,
    bytes_max: usize,
) -> impl Iterator<Item = &'a TailEntry> {
    let mut bytes = 0;
    entries.take_while(move |e| {
        let is_first = bytes == 0;
        bytes += e.payload_len();
        is_first || bytes <= bytes_max
    })
}

#[cfg(test)]
mod tests;
