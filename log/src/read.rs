//! The read path: batches by offset for consumers, and entries by index for Raft.
//!
//! A read tries the group's tail in memory first, then its segments. It never reads the journal and
//! takes no lock, so it retries if retention or compaction removes a segment concurrently.

use crate::{
    entry::Entry,
    error::{LogError, Result},
    log::Log,
    producers::Aborted,
    store::SEGMENT_TRIES,
    types::{ReadLimits, ReadOut},
};
use millpond_runtime::{GroupId, Index, Offset, Rt};

impl<R: Rt> Log<R> {
    /// Reads whole batches from `from` on, from memory or from segments. Empty at the high
    /// watermark.
    pub async fn read(&self, group: GroupId, from: Offset, limits: ReadLimits) -> Result<ReadOut> {
        let (mut from, end) = self.readable(group, from)?;
        let limits = ReadLimits { end: limits.end.min(end), ..limits };
        if from >= limits.end {
            return Ok(ReadOut { batches: Vec::new(), next: from });
        }
        if let Some(out) = self.read_tail(group, from, limits) {
            return Ok(out);
        }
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

    /// Entries from `from` on, at least one and about `bytes_max` bytes of them, from memory or
    /// from a segment. `None` if they are not here any more: trimmed, or compacted.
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
        Some(g.tail.range(before, upto, bytes_max).map(|e| e.entry.clone()).collect())
    }

    /// Returns the first index in memory, or the next index if the tail is empty. `None` if the
    /// group is unknown.
    #[must_use]
    pub fn first_in_memory(&self, group: GroupId) -> Option<Index> {
        let groups = self.log_dir.groups.borrow();
        let g = groups.get(group)?;
        Some(g.tail.first_index().unwrap_or(g.last_index.next()))
    }
}
