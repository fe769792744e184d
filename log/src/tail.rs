//! The newest entries of one group, in memory.
//!
//! ```text
//!   | cached: durably flushed           | unflushed: stored only in the journal      |
//!   ^ front                             ^ entries[cached]                            ^ back
//! ```
//!
//! Indexes have no gaps and offsets never decrease. Eviction (of cached entries) and trims remove
//! entries at the front; truncation removes them at the back. An entry becomes cached once the
//! journal frame that records its flush is synced.

use crate::{clock::UNKNOWN_MS, entry::Entry, types::ReadOut};
use bytes::Bytes;
use millpond_runtime::{Index, Offset};
use std::collections::VecDeque;

/// Approximate memory overhead per entry, in bytes.
pub const ENTRY_OVERHEAD_BYTES: usize = 128;

/// One entry in memory.
#[derive(Clone, Debug)]
pub struct TailEntry {
    /// The entry.
    pub entry: Entry,
    /// The offset after its last record.
    pub next_offset: Offset,
    /// Largest timestamp of its records; `i64::MIN` for an entry without records.
    pub max_timestamp: i64,
    /// Append time in Unix milliseconds. For a recovered entry, its max record timestamp, if any.
    pub arrived_ms: i64,
    /// The journal file that holds it.
    pub file_seq: u64,
}

impl TailEntry {
    /// Returns the entry's memory use in bytes.
    #[must_use]
    pub fn cost(&self) -> usize {
        self.entry.payload.len() + ENTRY_OVERHEAD_BYTES
    }
}

/// Change in a tail's memory use, for the log directory's accounting.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[must_use = "memory accounting depends on it"]
pub struct MemoryDelta {
    /// Unflushed bytes that were flushed or removed.
    pub unflushed: usize,
    /// Bytes added to the cache.
    pub cached_in: usize,
    /// Bytes removed from the cache.
    pub cached_out: usize,
}

/// The newest entries of a group: cached flushed entries followed by unflushed ones.
#[derive(Debug, Default)]
pub struct Tail {
    entries: VecDeque<TailEntry>,
    cached: usize,
    unflushed_bytes: usize,
    cached_bytes: usize,
}

impl Tail {
    /// Memory of unflushed entries.
    #[must_use]
    pub fn unflushed_bytes(&self) -> usize {
        self.unflushed_bytes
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

    /// Returns the first offset in memory.
    #[must_use]
    pub fn first_offset(&self) -> Option<Offset> {
        self.entries.front().map(|e| e.entry.base_offset)
    }

    /// Returns the journal file of the oldest unflushed entry. It and all later files must be kept.
    #[must_use]
    pub fn needed_file(&self) -> Option<u64> {
        self.entries.get(self.cached).map(|e| e.file_seq)
    }

    /// Returns the oldest entry that is not durably flushed.
    #[must_use]
    pub fn first_unflushed(&self) -> Option<Index> {
        self.entries.get(self.cached).map(|e| e.entry.index)
    }

    /// Appends the next entry.
    pub fn push(&mut self, entry: TailEntry) {
        if let Some(last) = self.entries.back() {
            assert!(
                entry.entry.index == last.entry.index.next(),
                "an entry was appended out of order"
            );
            assert!(
                entry.entry.base_offset >= last.next_offset,
                "an entry was appended below the end"
            );
        }
        self.unflushed_bytes += entry.cost();
        self.entries.push_back(entry);
    }

    /// Marks entries up to `index` as flushed and therefore cached.
    pub fn release(&mut self, index: Index) -> MemoryDelta {
        let mut moved = MemoryDelta::default();
        while let Some(entry) = self.entries.get(self.cached).filter(|e| e.entry.index <= index) {
            let cost = entry.cost();
            moved.unflushed += cost;
            moved.cached_in += cost;
            self.cached += 1;
        }
        self.unflushed_bytes -= moved.unflushed;
        self.cached_bytes += moved.cached_in;
        moved
    }

    /// Drops cached entries up to `index`.
    pub fn evict(&mut self, index: Index) -> MemoryDelta {
        let mut moved = MemoryDelta::default();
        while self.cached > 0 && self.entries.front().is_some_and(|e| e.entry.index <= index) {
            moved.cached_out += self.pop_cost();
            self.cached -= 1;
        }
        self.cached_bytes -= moved.cached_out;
        moved
    }

    /// Drops every entry up to `upto` that ends at or before `start`, flushed or not.
    pub fn trim(&mut self, start: Offset, upto: Index) -> MemoryDelta {
        let mut moved = MemoryDelta::default();
        while self.entries.front().is_some_and(|e| e.next_offset <= start && e.entry.index <= upto)
        {
            let cost = self.pop_cost();
            if self.cached > 0 {
                self.cached -= 1;
                moved.cached_out += cost;
            } else {
                moved.unflushed += cost;
            }
        }
        self.cached_bytes -= moved.cached_out;
        self.unflushed_bytes -= moved.unflushed;
        moved
    }

    fn pop_cost(&mut self) -> usize {
        self.entries.pop_front().map_or(0, |e| e.cost())
    }

    /// Drops every entry after `index`; none may be flushed.
    pub fn truncate(&mut self, index: Index) -> MemoryDelta {
        let mut moved = MemoryDelta::default();
        while self.entries.back().is_some_and(|e| e.entry.index > index) {
            assert!(self.entries.len() > self.cached, "a flushed entry cannot be truncated");
            moved.unflushed += self.entries.pop_back().map_or(0, |e| e.cost());
        }
        self.unflushed_bytes -= moved.unflushed;
        moved
    }

    /// The last entry up to `upto` that ends at or before `offset`.
    #[must_use]
    pub fn last_before(&self, offset: Offset, upto: Index) -> Option<&TailEntry> {
        let n = self.entries.partition_point(|e| e.next_offset <= offset && e.entry.index <= upto);
        n.checked_sub(1).and_then(|i| self.entries.get(i))
    }

    /// The first entry that ends at or after `offset`.
    #[must_use]
    pub fn ending_from(&self, offset: Offset) -> Option<Index> {
        let n = self.entries.partition_point(|e| e.next_offset < offset);
        self.entries.get(n).map(|e| e.entry.index)
    }

    /// Returns the entries that end after `offset`.
    pub fn from(&self, offset: Offset) -> impl Iterator<Item = &TailEntry> {
        self.entries.range(self.entries.partition_point(|e| e.next_offset <= offset)..)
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

    /// The first entry in memory.
    #[must_use]
    pub fn first_index(&self) -> Option<Index> {
        self.entries.front().map(|first| first.entry.index)
    }

    /// The entry that has the record at `offset`, if it is in memory.
    #[must_use]
    pub fn holding(&self, offset: Offset) -> Option<&TailEntry> {
        let n = self.entries.partition_point(|e| e.next_offset <= offset);
        self.entries.get(n).filter(|e| e.entry.base_offset <= offset)
    }

    /// The entry at `index`, if it is in memory.
    #[must_use]
    pub fn entry(&self, index: Index) -> Option<&TailEntry> {
        let first = self.entries.front()?.entry.index;
        self.entries.get(usize::try_from(index.0.checked_sub(first.0)?).ok()?)
    }

    /// Entries after `after` up to `upto`, at least one and about `bytes_max` bytes of them.
    pub fn range(
        &self,
        after: Index,
        upto: Index,
        bytes_max: usize,
    ) -> impl Iterator<Item = &TailEntry> {
        let first = self.first_index().unwrap_or_default();
        let skip = after.0.saturating_add(1).saturating_sub(first.0).min(self.entries.len() as u64)
            as usize;
        let mut bytes = 0;
        self.entries.range(skip..).take_while(move |e| {
            let is_first = bytes == 0;
            bytes += e.entry.payload.len();
            e.entry.index <= upto && (is_first || bytes <= bytes_max)
        })
    }

    /// Reads whole batches in `from..end`; `None` if `from` is not in memory.
    #[must_use]
    pub fn read(&self, from: Offset, end: Offset, bytes_max: usize) -> Option<ReadOut> {
        if self.first_offset().is_none_or(|first| from < first) {
            return None;
        }
        let mut out = ReadOut { batches: Vec::new(), next: from };
        let mut bytes = 0;
        let skip = self.entries.partition_point(|e| e.next_offset <= from);
        for entry in self.entries.range(skip..) {
            if entry.entry.base_offset >= end
                || (bytes > 0 && bytes + entry.entry.payload.len() > bytes_max)
            {
                break;
            }
            if entry.next_offset > entry.entry.base_offset {
                bytes += entry.entry.payload.len();
                out.batches.push(entry.entry.payload.clone());
            }
            out.next = entry.next_offset;
        }
        Some(out)
    }

    /// The first batch at or after `from`, before `end`, whose largest timestamp is at least `ms`,
    /// and the offset after it.
    #[must_use]
    pub fn find_time(&self, from: Offset, end: Offset, ms: i64) -> Option<(Bytes, Offset)> {
        let skip = self.entries.partition_point(|e| e.next_offset <= from);
        self.entries
            .range(skip..)
            .take_while(|e| e.entry.base_offset < end)
            .find(|e| e.max_timestamp >= ms && e.next_offset > e.entry.base_offset)
            .map(|e| (e.entry.payload.clone(), e.next_offset))
    }

    /// Asserts the invariants.
    pub fn check(&self) {
        assert!(self.cached <= self.entries.len(), "more cached entries than entries");
        let cost = |entries: &mut dyn Iterator<Item = &TailEntry>| {
            entries.map(TailEntry::cost).sum::<usize>()
        };
        assert!(
            cost(&mut self.entries.iter().take(self.cached)) == self.cached_bytes,
            "cached bytes are miscounted"
        );
        assert!(
            cost(&mut self.entries.iter().skip(self.cached)) == self.unflushed_bytes,
            "unflushed bytes are miscounted"
        );
        for (a, b) in self.entries.iter().zip(self.entries.iter().skip(1)) {
            assert!(b.entry.index == a.entry.index.next(), "a gap in the tail's indexes");
            assert!(b.entry.base_offset == a.next_offset, "a gap in the tail's offsets");
            assert!(b.file_seq >= a.file_seq, "the tail's entries go back in the journal");
        }
    }
}

#[cfg(test)]
mod tests;
