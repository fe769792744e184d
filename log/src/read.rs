//! The read path: batches by offset for consumers, and entries by index for Raft.
//!
//! A read tries the group's tail first: entries in memory, or spilled ones in the journal. Older
//! entries are in segments. It takes no lock, so it retries if a flush, retention or compaction
//! removes a file concurrently.

use crate::{
    entry::Entry,
    error::{LogError, Result},
    log::Log,
    producers::Aborted,
    spill,
    store::SEGMENT_TRIES,
    tail::TailEntry,
    types::{ReadLimits, ReadOut},
};
use millpond_runtime::{GroupId, Index, Offset, Rt};

impl Log {
    /// Reads whole batches from `from` on, from memory, the journal or segments. Empty at the high
    /// watermark. Until the caller's next await, [`Log::aborted`] covers the batches.
    pub async fn read(&self, group: GroupId, from: Offset, limits: ReadLimits) -> Result<ReadOut> {
        let compacted =
            || self.log_dir.groups.borrow().get(group).map_or(Offset(0), |g| g.compacted);
        loop {
            let before = compacted();
            let out = self.read_once(group, from, limits).await?;
            // Otherwise the batches may belong to aborted transactions that are now forgotten.
            if compacted() <= before.max(from) {
                return Ok(out);
            }
        }
    }

    async fn read_once(&self, group: GroupId, from: Offset, limits: ReadLimits) -> Result<ReadOut> {
        loop {
            let (from, end) = self.readable(group, from)?;
            let limits = ReadLimits { end: limits.end.min(end), ..limits };
            if from >= limits.end {
                return Ok(ReadOut { batches: Vec::new(), next: from });
            }
            if let Some(out) = self.read_tail(group, from, limits) {
                return Ok(out);
            }
            let spilled = self.spilled_batches(group, from, limits);
            if spilled.is_empty() {
                return self.read_segments(group, from, limits).await;
            }
            let entries = spill::read(&self.log_dir, group, &spilled).await?;
            if let Some(last) = spilled[..entries.len()].last() {
                let batches = entries.into_iter().map(|entry| entry.payload).collect();
                return Ok(ReadOut { batches, next: last.next_offset });
            }
        }
    }

    /// Returns the spilled batches that a read from `from` begins with, if any.
    fn spilled_batches(&self, group: GroupId, from: Offset, limits: ReadLimits) -> Vec<TailEntry> {
        let groups = self.log_dir.groups.borrow();
        let Some((tail, first)) =
            groups.get(group).and_then(|g| Some((&g.tail, g.tail.holding(from)?.index)))
        else {
            return Vec::new();
        };
        tail.spilled_from(first, limits.bytes_max)
            .take_while(|entry| entry.base_offset < limits.end)
            .filter(|entry| entry.has_records())
            .cloned()
            .collect()
    }

    async fn read_segments(
        &self,
        group: GroupId,
        mut from: Offset,
        limits: ReadLimits,
    ) -> Result<ReadOut> {
        let mut tries = SEGMENT_TRIES;
        loop {
            let Some(segments) = self.log_dir.store.get(group)? else {
                return Err(LogError::UnknownGroup { group });
            };
            let out = self.log_dir.record_read_error(group, segments.read(from, limits).await);
            // The log may have been trimmed, dropped or compacted during the read.
            let before = from;
            (from, _) = self.readable(group, before)?;
            match out {
                Err(LogError::Io(error)) if error.is_not_found() && tries > 0 => tries -= 1,
                Ok(out) if out.next <= before && before < from => {
                    // The range was trimmed: continue at the new log start offset.
                    if from >= limits.end {
                        return Ok(ReadOut { batches: Vec::new(), next: from });
                    }
                }
                out => {
                    self.log_dir.journal.state.borrow_mut().stats.reads_segments += 1;
                    return out;
                }
            }
        }
    }

    /// Reads like `read`, but only from memory. Returns `None` if the tail cannot serve the read.
    #[must_use]
    pub fn read_tail(&self, group: GroupId, from: Offset, limits: ReadLimits) -> Option<ReadOut> {
        let groups = self.log_dir.groups.borrow();
        let g = groups.get(group)?;
        if from < g.start_offset || from > g.high_watermark() || from < g.compacted {
            return None;
        }
        let end = limits.end.min(g.high_watermark());
        if from >= end {
            return Some(ReadOut { batches: Vec::new(), next: from });
        }
        let out = g.tail.read(from, end, limits.bytes_max)?;
        self.log_dir.journal.state.borrow_mut().stats.reads_tail += 1;
        Some(out)
    }

    /// Returns the start offset of a read from `from`, and the high watermark.
    fn readable(&self, group: GroupId, from: Offset) -> Result<(Offset, Offset)> {
        let groups = self.log_dir.groups.borrow();
        let g = groups.get(group).ok_or(LogError::UnknownGroup { group })?;
        let (start, end) = (g.start_offset, g.high_watermark());
        let out_of_range = LogError::OffsetOutOfRange { group, start, end, asked: from };
        g.readable_from(from, self.log_dir.rt.wall_ms()).map(|from| (from, end)).ok_or(out_of_range)
    }

    /// Returns the aborted transactions that overlap `from..end`.
    #[must_use]
    pub fn aborted(&self, group: GroupId, from: Offset, end: Offset) -> Vec<Aborted> {
        self.log_dir
            .groups
            .borrow()
            .get(group)
            .map_or_else(Vec::new, |g| g.producers.aborted(from, end))
    }

    /// Entries from `from` on, at least one and about `bytes_max` bytes of them, from memory, the
    /// journal or a segment. `None` if they are not here any more: trimmed, or compacted.
    pub async fn read_entries(
        &self,
        group: GroupId,
        from: Index,
        bytes_max: usize,
    ) -> Result<Option<Vec<Entry>>> {
        let mut tries = SEGMENT_TRIES;
        loop {
            if let Some(entries) = self.entries_in_memory(group, from, Index(u64::MAX), bytes_max) {
                return Ok(Some(entries));
            }
            let spilled = self.spilled_entries(group, from, bytes_max);
            if !spilled.is_empty() {
                match spill::read(&self.log_dir, group, &spilled).await? {
                    entries if entries.is_empty() => continue,
                    entries => return Ok(Some(entries)),
                }
            }
            let Some(segments) = self.log_dir.store.get(group)? else { return Ok(None) };
            match self
                .log_dir
                .record_read_error(group, segments.read_entries(from, bytes_max).await)
            {
                // The segment was trimmed or compacted concurrently.
                Err(LogError::Io(error)) if error.is_not_found() && tries > 0 => tries -= 1,
                out => return out,
            }
        }
    }

    /// Returns about `bytes_max` bytes of spilled entries from `from` on, if that one is spilled.
    pub(crate) fn spilled_entries(
        &self,
        group: GroupId,
        from: Index,
        bytes_max: usize,
    ) -> Vec<TailEntry> {
        let groups = self.log_dir.groups.borrow();
        groups
            .get(group)
            .map_or_else(Vec::new, |g| g.tail.spilled_from(from, bytes_max).cloned().collect())
    }

    /// Entries from `from` up to `upto` (included), at least one and about `bytes_max` bytes of
    /// them, if they are in memory.
    #[must_use]
    pub fn entries_in_memory(
        &self,
        group: GroupId,
        from: Index,
        upto: Index,
        bytes_max: usize,
    ) -> Option<Vec<Entry>> {
        let groups = self.log_dir.groups.borrow();
        let g = groups.get(group)?;
        g.tail.entry(from)?;
        let before = Index(from.0.checked_sub(1)?);
        g.tail.range(before, upto, bytes_max).map(TailEntry::resident).collect()
    }

    /// Returns the first index in memory, or the next index if there is none. `None` if the
    /// group is unknown.
    #[must_use]
    pub fn first_in_memory(&self, group: GroupId) -> Option<Index> {
        let groups = self.log_dir.groups.borrow();
        let g = groups.get(group)?;
        Some(g.tail.first_in_memory().unwrap_or(g.last_index.next()))
    }
}
