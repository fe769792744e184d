//! Offset lookups by timestamp and by leader epoch.
//!
//! A Raft term is a leader epoch. Consumers use epochs to detect truncation (KIP-320).
//!
//! The first index of each term is in memory ([`crate::replica::Terms`]), as are the offsets of the
//! newest entries. Older offsets come from one segment's index, since a block holds only one term.

use crate::{
    error::{LogError, Result},
    group::TERM,
    log::Log,
    segment::{first_at, may_reach},
    spill,
    store::SEGMENT_TRIES,
};
use millpond_runtime::{GroupId, Index, Offset, Term};

/// Result of looking up the end of a term in memory.
enum TermEnd {
    /// The log has no entries of this term or a later one.
    Nothing,
    /// The term, and where it ends.
    End(Term, Offset),
    /// The term ends at the base offset of this entry, which is not in memory.
    Before(Term, Index),
}

impl Log {
    /// Returns the offset and timestamp of the first readable record with a timestamp of at least
    /// `ms`.
    pub async fn offset_for_time(&self, group: GroupId, ms: i64) -> Result<Option<(Offset, i64)>> {
        self.offset_for_time_from(group, ms, Offset(0)).await
    }

    /// Like [`Log::offset_for_time`], among the records from an offset on.
    pub async fn offset_for_time_from(
        &self,
        group: GroupId,
        ms: i64,
        from: Offset,
    ) -> Result<Option<(Offset, i64)>> {
        let mut tries = SEGMENT_TRIES;
        loop {
            match self.find_time(group, ms, from).await {
                Err(LogError::Io(error)) if error.is_not_found() && tries > 0 => tries -= 1,
                found => return self.log_dir.record_read_error(group, found),
            }
        }
    }

    /// Searches the segments, then the tail.
    async fn find_time(
        &self,
        group: GroupId,
        ms: i64,
        from: Offset,
    ) -> Result<Option<(Offset, i64)>> {
        let start = {
            let groups = self.log_dir.groups.borrow();
            let g = groups.get(group).ok_or(LogError::UnknownGroup { group })?;
            if g.max_timestamp.is_none_or(|max| !may_reach(max, ms)) {
                return Ok(None);
            }
            g.start_offset
        };
        let mut from = start.max(from);
        loop {
            if let Some(found) = self.find_time_in_segments(group, ms, from).await? {
                return Ok(Some(found));
            }
            let candidate = {
                let groups = self.log_dir.groups.borrow();
                let g = groups.get(group).ok_or(LogError::UnknownGroup { group })?;
                from = from.max(g.start_offset).max(g.compacted);
                g.tail.find_time(from, g.high_watermark(), ms).cloned()
            };
            let Some(candidate) = candidate else { return Ok(None) };
            let next = candidate.next_offset;
            // Later entries may leave the tail during this read, so the segments come first again.
            if let Some(batch) = spill::read(&self.log_dir, group, &[candidate]).await?.pop() {
                if let Some(found) = first_at(&batch.payload, ms, from) {
                    return Ok(Some(found));
                }
                from = next;
            }
        }
    }

    /// Searches from `searched` up to the first offset of the tail, or further.
    async fn find_time_in_segments(
        &self,
        group: GroupId,
        ms: i64,
        mut searched: Offset,
    ) -> Result<Option<(Offset, i64)>> {
        loop {
            // Search the compacted range in segments, even if it is still in memory.
            let first = self
                .log_dir
                .groups
                .borrow()
                .get(group)
                .and_then(|g| Some(g.tail.first_offset()?.max(g.compacted)));
            let Some(segments) = self
                .log_dir
                .store
                .get(group)?
                .filter(|_| first.is_none_or(|first| first > searched))
            else {
                break;
            };
            let Some(end) = segments.next_offset().filter(|end| *end > searched) else { break };
            let found = segments.find_time(ms, searched).await;
            let groups = self.log_dir.groups.borrow();
            let g = groups.get(group).ok_or(LogError::UnknownGroup { group })?;
            if let Some(found) = found?
                && found.0 >= g.start_offset
            {
                return Ok(Some(found));
            }
            // Entries may have been flushed and evicted during the search, so check the segments
            // again.
            searched = end;
        }
        Ok(None)
    }

    /// Returns the largest term up to `term` that has entries, and its end offset.
    ///
    /// The last term ends at the high watermark. If all retained entries have later terms, returns
    /// `term` and their first offset. If all have earlier terms, returns `None`.
    ///
    /// In a compacted range the end offset may be too high but never too low: a consumer that has
    /// read up to it has not diverged.
    pub async fn term_end(&self, group: GroupId, term: Term) -> Result<Option<(Term, Offset)>> {
        let mut tries = SEGMENT_TRIES;
        loop {
            let (of, index) = match self.known_end(group, term)? {
                TermEnd::Nothing => return Ok(None),
                TermEnd::End(of, end) => return Ok(Some((of, end))),
                TermEnd::Before(of, index) => (of, index),
            };
            let found = match self.log_dir.store.get(group)? {
                Some(segments) => self
                    .log_dir
                    .record_read_error(group, segments.offset_after_term(index, term).await),
                None => Ok(None),
            };
            match found {
                // Compaction replaced the segment.
                Err(LogError::Io(error)) if error.is_not_found() && tries > 0 => tries -= 1,
                Err(error) => return Err(error),
                Ok(found) => {
                    let state = self.state(group).ok_or(LogError::UnknownGroup { group })?;
                    // A trimmed term ends at the log start offset.
                    let end = found.map_or(state.high_watermark, |end| {
                        end.max(state.start_offset).min(state.high_watermark)
                    });
                    return Ok(Some((of, end)));
                }
            }
        }
    }

    fn known_end(&self, group: GroupId, term: Term) -> Result<TermEnd> {
        let groups = self.log_dir.groups.borrow();
        let g = groups.get(group).ok_or(LogError::UnknownGroup { group })?;
        let (start, end) = (g.start_offset, g.high_watermark());
        let Some(replica) = &g.replica else {
            // An unreplicated group has a single term.
            return Ok(match term.cmp(&TERM) {
                _ if g.last_index == Index(0) => TermEnd::Nothing,
                std::cmp::Ordering::Less => TermEnd::End(term, start),
                std::cmp::Ordering::Equal => TermEnd::End(term, end),
                std::cmp::Ordering::Greater => TermEnd::Nothing,
            });
        };
        let of = replica.terms.upto(term).unwrap_or(term);
        Ok(match replica.terms.begins_after(term) {
            None if replica.terms.last() == Some(term) => TermEnd::End(term, end),
            None => TermEnd::Nothing,
            Some(index) => match g.tail.entry(index) {
                Some(first) => TermEnd::End(of, first.base_offset.max(start).min(end)),
                None => TermEnd::Before(of, index),
            },
        })
    }

    /// Returns the term of the first retained record at or after `offset`; `None` at the high
    /// watermark.
    pub async fn term_at(&self, group: GroupId, offset: Offset) -> Result<Option<Term>> {
        let mut tries = SEGMENT_TRIES;
        loop {
            {
                let groups = self.log_dir.groups.borrow();
                let g = groups.get(group).ok_or(LogError::UnknownGroup { group })?;
                if offset >= g.high_watermark() {
                    return Ok(None);
                }
                if g.replica.is_none() {
                    return Ok(Some(TERM));
                }
                if let Some(holds) = g.tail.holding(offset) {
                    return Ok(Some(holds.term));
                }
            }
            let Some(segments) = self.log_dir.store.get(group)? else { return Ok(None) };
            match self.log_dir.record_read_error(group, segments.term_at(offset).await) {
                Err(LogError::Io(error)) if error.is_not_found() && tries > 0 => tries -= 1,
                found => return found,
            }
        }
    }
}
