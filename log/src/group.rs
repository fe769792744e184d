//! In-memory state of one group. No I/O: both `Log` and recovery apply appends, control frames and
//! syncs here, so they reach the same state.
//!
//! ```text
//!   start_offset                  flushed.next_offset     synced_offset           end_offset
//!   | in segments, perhaps cached | in the tail, synced   | in the tail, unsynced |
//! ```

use crate::{
    config::GroupConfig,
    deadlines::NEVER,
    entry::EntryKind,
    error::{FormatError, LogError},
    producers::Producers,
    replica::{HardState, Replica, Truncation},
    tail::{ENTRY_OVERHEAD_BYTES, Tail, TailEntry},
    types::{Flushed, Location},
};
use bytes::Bytes;
use millpond_batch::{Header, Marker, scan::batch_max_timestamp};
use millpond_runtime::{GroupId, Index, Offset, Term};
use std::{ops::Range, path::PathBuf};

/// Term of all entries of an unreplicated group, which holds no elections.
pub const TERM: Term = Term(1);

/// Converts a term to a Kafka leader epoch, saturating at `i32::MAX`.
#[must_use]
pub fn epoch_of(term: Term) -> i32 {
    i32::try_from(term.0).unwrap_or(i32::MAX)
}

/// A spilled entry whose copy in the journal is corrupt.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CorruptEntry {
    /// The entry.
    pub index: Index,
    /// The journal file.
    pub file: PathBuf,
    /// The damaged bytes of that file.
    pub bytes: Range<u64>,
    /// What was found.
    pub what: String,
}

impl CorruptEntry {
    /// Returns the error for an operation that the entry prevents.
    #[must_use]
    pub fn error(&self) -> LogError {
        LogError::Corrupt {
            file: self.file.clone(),
            position: self.bytes.start,
            len: self.bytes.end - self.bytes.start,
            what: format!("{}; appends are refused until these records are deleted", self.what),
        }
    }
}

/// In-memory state of one group's log.
#[derive(Debug)]
pub struct Group {
    /// Its id.
    pub id: GroupId,
    /// Its settings.
    pub config: GroupConfig,
    /// First offset that is retained.
    pub start_offset: Offset,
    /// Log start offset before the last retention trim, and the time (Unix milliseconds) until
    /// which reads of the trimmed range continue at the new start. See [`Group::readable_from`].
    pub former_start: Option<(Offset, i64)>,
    /// The last appended entry.
    pub last_index: Index,
    /// The offset after the last appended record.
    pub end_offset: Offset,
    /// The largest timestamp appended.
    pub max_timestamp: Option<i64>,
    /// The last synced entry.
    pub synced_index: Index,
    /// The offset after the last synced record.
    pub synced_offset: Offset,
    /// Flush position recorded in the journal, including frames not yet synced.
    pub flushed: Flushed,
    /// Base offset of the active segment according to the newest synced control frame. Compaction
    /// skips it and all newer segments.
    pub synced_active_base: Option<Offset>,
    /// Producers and their sequences, up to `last_index`.
    pub producers: Producers,
    /// The newest entries.
    pub tail: Tail,
    /// The journal batch that last touched this group, and the group's position in it.
    pub slot: (u64, usize),
    /// The last journal file known to hold the group's state, for checkpoints in steps; or 0.
    pub listed_in: u64,
    /// Whether the group is in the flush queue.
    pub queued: bool,
    /// Whether the group is in the spill queue.
    pub spill_queued: bool,
    /// The last spilled entry that a flush could not read. See [`Group::flush_blocker`].
    pub unreadable: Option<Box<CorruptEntry>>,
    /// Time of the next retention check, in Unix milliseconds. See [`crate::deadlines`].
    pub retain_at_ms: i64,
    /// Time of the next compaction check, in Unix milliseconds.
    pub compact_at_ms: i64,
    /// End of the compacted range. It is read from segments, because the tail may still hold
    /// removed records.
    pub compacted: Offset,
    /// Raft state; `None` for an unreplicated group, whose entries are committed once synced.
    pub replica: Option<Box<Replica>>,
}

impl Group {
    /// An empty group.
    #[must_use]
    pub fn new(id: GroupId, config: GroupConfig) -> Self {
        Self {
            id,
            config,
            start_offset: Offset(0),
            former_start: None,
            last_index: Index(0),
            end_offset: Offset(0),
            max_timestamp: None,
            synced_index: Index(0),
            synced_offset: Offset(0),
            flushed: Flushed::default(),
            synced_active_base: None,
            producers: Producers::default(),
            tail: Tail::default(),
            slot: (0, 0),
            listed_in: 0,
            queued: false,
            spill_queued: false,
            unreadable: None,
            retain_at_ms: NEVER,
            compact_at_ms: NEVER,
            compacted: Offset(0),
            replica: None,
        }
    }

    /// Appends a Raft entry, or a stamped batch with its header whose producer sequence has been
    /// checked.
    pub fn push(
        &mut self,
        term: Term,
        payload: Bytes,
        header: Option<&Header>,
        location: Location,
        now_ms: i64,
    ) {
        let base_offset = self.end_offset;
        let index = self.last_index.next();
        if let Some(replica) = &mut self.replica {
            replica.push_undo(index, base_offset, self.max_timestamp, header, &self.producers);
            replica.terms.push(index, term);
        }
        self.last_index = index;
        if let Some(header) = header {
            self.producers.record(header, Marker::of(&payload, header), base_offset, now_ms);
            self.end_offset = base_offset.plus(header.record_span());
        }
        let max_timestamp = header.and_then(|header| batch_max_timestamp(&payload, header));
        self.max_timestamp = self.max_timestamp.max(max_timestamp);
        let kind = if header.is_some() { EntryKind::Batch } else { EntryKind::Raft };
        self.tail.push(TailEntry {
            index,
            term,
            kind,
            base_offset,
            next_offset: self.end_offset,
            max_timestamp: max_timestamp.unwrap_or(i64::MIN),
            arrived_ms: now_ms,
            location,
            payload: Some(payload),
        });
    }

    /// Adds a spilled entry of a retained journal file, if it is the newest unflushed entry that
    /// the tail lacks. Returns whether it was added. Fails if it does not fit its neighbours.
    pub fn restore(&mut self, entry: TailEntry) -> Result<bool, FormatError> {
        let after = self.tail.first().map(|first| (first.index, first.base_offset));
        let (index, offset) = after.unwrap_or((self.last_index.next(), self.end_offset));
        if entry.index.0 != index.0 - 1 || entry.index <= self.flushed.index {
            return Ok(false);
        }
        let is_oldest = entry.index == self.flushed.index.next();
        if entry.next_offset != offset
            || (is_oldest && entry.base_offset != self.flushed.next_offset)
        {
            return Err(FormatError::Invalid {
                what: format!(
                    "entry {} of group {} has offsets {}..{}, which its neighbours contradict",
                    entry.index, self.id, entry.base_offset, entry.next_offset
                ),
            });
        }
        let index = entry.index;
        self.tail.push_spilled_front(entry);
        // Only committed entries are retained.
        self.commit(index);
        Ok(true)
    }

    /// Whether the group is a topic without compaction whose unflushed entries have at least
    /// `entry_bytes_min` bytes on average.
    #[must_use]
    pub fn has_large_batches(&self, entry_bytes_min: usize) -> bool {
        let (entries, cost) =
            (self.tail.unflushed(), entry_bytes_min.saturating_add(ENTRY_OVERHEAD_BYTES));
        entries > 0
            && self.tail.unflushed_bytes() >= entries.saturating_mul(cost)
            && !self.config.compact
            && !self.config.is_collection()
    }

    /// Whether the group's unflushed entries may be spilled and stay in retained journal files.
    ///
    /// That holds for a group that has spilled entries even if its batches are no longer large:
    /// its new entries cannot be flushed before those.
    #[must_use]
    pub fn is_deferred(&self, entry_bytes_min: usize) -> bool {
        self.tail.spilled() > 0 || self.has_large_batches(entry_bytes_min)
    }

    /// Returns the corrupt entry that blocks the group's flush, until it is trimmed.
    #[must_use]
    pub fn flush_blocker(&self) -> Option<&CorruptEntry> {
        self.unreadable.as_deref().filter(|corrupt| corrupt.index > self.flushed.index)
    }

    /// Whether the group has committed and synced entries that a flush can move.
    #[must_use]
    pub fn can_flush(&self) -> bool {
        self.durable_index() > self.flushed.index && self.flush_blocker().is_none()
    }

    /// Returns about `bytes_max` bytes of the committed, synced and unflushed entries up to `upto`.
    pub fn flushable(&self, upto: Index, bytes_max: usize) -> impl Iterator<Item = &TailEntry> {
        self.tail.range(self.flushed.index, self.durable_index().min(upto), bytes_max)
    }

    /// Whether all entries up to the end of journal file `file_seq` are committed and synced.
    #[must_use]
    pub fn is_durable_through(&self, file_seq: u64) -> bool {
        let last = self.tail.in_files(0, file_seq).next_back();
        last.is_none_or(|last| last.index <= self.durable_index())
    }

    /// Converts an unreplicated group to a replica; its entries become committed in `TERM`. Fails
    /// if it is already a replica.
    pub fn replicate(&mut self, members: Bytes) -> Result<(), FormatError> {
        if self.replica.is_some() {
            return Err(FormatError::Invalid {
                what: format!("group {} is already a replica", self.id),
            });
        }
        self.replica = Some(Box::new(Replica::from_unreplicated(
            members,
            TERM,
            self.last_index,
            self.end_offset,
        )));
        Ok(())
    }

    /// The last entry that is both committed and synced.
    #[must_use]
    pub fn durable_index(&self) -> Index {
        self.replica
            .as_ref()
            .map_or(self.synced_index, |replica| replica.committed.min(self.synced_index))
    }

    /// Returns the offset after the last committed and synced record, which bounds reads.
    #[must_use]
    pub fn high_watermark(&self) -> Offset {
        self.replica
            .as_ref()
            .map_or(self.synced_offset, |replica| replica.committed_offset.min(self.synced_offset))
    }

    /// Returns the last stable offset: no open transaction has records before it.
    #[must_use]
    pub fn stable_offset(&self) -> Offset {
        let high_watermark = self.high_watermark();
        self.producers
            .first_open()
            .map_or(high_watermark, |first| first.max(self.start_offset).min(high_watermark))
    }

    /// Like [`Group::stable_offset`], but a transaction counts as open until Raft has committed its
    /// marker. The outcomes before this offset are final once the journal is synced.
    #[must_use]
    pub fn decided_offset(&self) -> Offset {
        let stable = self.stable_offset();
        let Some(replica) = self.replica.as_ref().filter(|r| r.committed < self.last_index) else {
            return stable;
        };
        // Without undo records, a truncation might reopen any transaction.
        let Some(undone) = replica.truncation(replica.committed) else { return Offset(0) };
        let reopened = undone.producers.iter().filter_map(|(_, state)| state.as_ref()?.view().open);
        reopened.fold(stable, Offset::min)
    }

    /// Returns the truncation count. Sync notifications from an earlier incarnation are stale.
    #[must_use]
    pub fn incarnation(&self) -> u32 {
        self.replica.as_ref().map_or(0, |replica| replica.truncations)
    }

    /// Validates a change of the hard state.
    pub fn check_hard(&self, hard: &HardState) -> Result<(), String> {
        let Some(replica) = &self.replica else { return Err("is not a replica".into()) };
        let before = replica.hard;
        if hard.term < before.term
            || (hard.term == before.term && before.vote != 0 && hard.vote != before.vote)
        {
            return Err(format!(
                "voted for {} in term {}, and now for {} in term {}",
                before.vote, before.term, hard.vote, hard.term
            ));
        }
        if hard.commit < before.commit || hard.commit > self.last_index {
            return Err(format!(
                "committed up to {}, outside {}..={}",
                hard.commit, before.commit, self.last_index
            ));
        }
        Ok(())
    }

    /// Stores a validated hard state.
    pub fn apply_hard(&mut self, hard: HardState) {
        if let Some(replica) = &mut self.replica {
            replica.hard = hard;
        }
    }

    /// Advances the commit index, at most to the last entry. Ignores an index before the tail.
    pub fn commit(&mut self, index: Index) {
        let index = index.min(self.last_index);
        let end = if index == self.flushed.index {
            Some(self.flushed.next_offset)
        } else {
            self.tail.entry(index).map(|e| e.next_offset)
        };
        if let (Some(replica), Some(end)) = (&mut self.replica, end) {
            replica.commit(index, end);
        }
    }

    /// Truncates a suffix of the log. Fails if the truncation contradicts the group's state.
    pub fn apply_truncation(&mut self, truncation: &Truncation) -> Result<(), FormatError> {
        let id = self.id;
        let wrong = |what: String| {
            Err(FormatError::Invalid {
                what: format!("group {id} truncated to entry {}: {what}", truncation.last_index),
            })
        };
        let Some(replica) = &mut self.replica else { return wrong("not a replica".into()) };
        if truncation.last_index >= self.last_index || truncation.end_offset > self.end_offset {
            return wrong(format!(
                "it ends with {} at offset {}",
                self.last_index, self.end_offset
            ));
        }
        let commit_floor = self.flushed.index.max(replica.hard.commit).max(replica.committed);
        if truncation.last_index < commit_floor || truncation.end_offset < self.flushed.next_offset
        {
            return wrong(format!(
                "entries up to {commit_floor} are committed, and flushed up to offset {}",
                self.flushed.next_offset
            ));
        }
        // Check the frame's end offset against the entry in memory.
        let ends = self
            .tail
            .entry(truncation.last_index)
            .map_or(truncation.end_offset, |last| last.next_offset);
        if ends != truncation.end_offset
            || truncation.end_offset < replica.committed_offset
            || truncation.end_offset < self.start_offset
        {
            return wrong(format!("offset {} is not where that entry ends", truncation.end_offset));
        }
        replica.truncate(truncation.last_index);
        for (producer, before) in &truncation.producers {
            self.producers.restore(*producer, before.clone());
        }
        self.producers.truncate(truncation.end_offset);
        (self.last_index, self.end_offset, self.max_timestamp) =
            (truncation.last_index, truncation.end_offset, truncation.max_timestamp);
        if self.synced_index > truncation.last_index {
            (self.synced_index, self.synced_offset) =
                (truncation.last_index, truncation.end_offset);
        }
        self.tail.truncate(truncation.last_index);
        Ok(())
    }

    /// Returns the offset at which a read from `from` starts, or `None` if it is out of range.
    ///
    /// Retention may advance between a consumer's lookup of the log start offset and its first
    /// fetch. The consumer would then reset its position, by default to the log end. For a grace
    /// period it continues at the new start instead, as it does at a compaction gap.
    #[must_use]
    pub fn readable_from(&self, from: Offset, now_ms: i64) -> Option<Offset> {
        let (start, end) = (self.start_offset, self.high_watermark());
        if (start..=end).contains(&from) {
            return Some(from);
        }
        let (former, until_ms) = self.former_start?;
        ((former..start).contains(&from) && start < end && now_ms < until_ms).then_some(start)
    }

    /// Returns the flush position after a trim to `start`, or `None` if the log already starts
    /// there or later.
    ///
    /// Entries that end before `start` count as flushed, since they will never be written. If no
    /// flushed data remains, the next flush starts a new segment.
    #[must_use]
    pub fn trimmed(&self, start: Offset) -> Option<Flushed> {
        if start <= self.start_offset {
            return None;
        }
        if start < self.flushed.next_offset {
            return Some(self.flushed);
        }
        let overtaken = self
            .tail
            .last_before(start, self.durable_index())
            .filter(|last| last.index > self.flushed.index);
        let flushed = overtaken.map_or(self.flushed, |last| Flushed {
            index: last.index,
            term: last.term,
            next_offset: last.next_offset,
            segment: None,
        });
        Some(Flushed { segment: None, ..flushed })
    }

    /// Advances the log start offset. [`Tail::trim`] frees the memory once the trim is synced.
    pub fn apply_trim(&mut self, start: Offset, flushed: Flushed) -> Result<(), FormatError> {
        let inside = start > self.start_offset && start <= self.end_offset;
        if !inside
            || flushed.index < self.flushed.index
            || flushed.index > self.last_index
            || flushed.next_offset > self.end_offset
        {
            return Err(FormatError::Invalid {
                what: format!(
                    "group {} trimmed to {start} and flushed up to {}, outside {}..={}",
                    self.id, flushed.next_offset, self.start_offset, self.end_offset
                ),
            });
        }
        self.start_offset = start;
        self.producers.trim(start);
        self.flushed = flushed;
        if let (Some(replica), None) = (&mut self.replica, flushed.segment) {
            // Nothing before it is left.
            replica.terms.trim(flushed.index);
        }
        Ok(())
    }

    /// Replaces the replica's state with a snapshot, all of it flushed and committed. Fails if the
    /// snapshot contradicts the current state.
    ///
    /// The high watermark does not advance until [`Group::installed`] or recovery.
    pub fn apply_install(&mut self, new: Self) -> Result<(), FormatError> {
        let id = self.id;
        let wrong = |what: String| {
            Err(FormatError::Invalid {
                what: format!("group {id} as of entry {}: {what}", new.last_index),
            })
        };
        let (Some(before), Some(after)) = (&self.replica, &new.replica) else {
            return wrong("not a replica".into());
        };
        let (index, end) = (new.last_index, new.end_offset);
        if after.installs != before.installs.wrapping_add(1) {
            return wrong(format!("snapshot {} follows {}", after.installs, before.installs));
        }
        if index <= before.committed.max(before.hard.commit).max(self.flushed.index)
            || new.start_offset < self.start_offset
        {
            let (committed, start) = (before.committed, self.start_offset);
            return wrong(format!(
                "it is committed up to entry {committed} already, and begins at offset {start}"
            ));
        }
        if (new.flushed.index, new.flushed.next_offset, after.hard.commit) != (index, end, index)
            || after.terms.last() != Some(new.flushed.term)
            || after.members.index > index
        {
            return wrong("the snapshot is not fully flushed and committed".into());
        }
        let (old, hard) = (before.hard, after.hard);
        if hard.term < old.term
            || (hard.term == old.term && hard.vote != old.vote)
            || hard.term < new.flushed.term
        {
            return wrong(format!(
                "voted for {} in term {}, and now for {} in term {}",
                old.vote, old.term, hard.vote, hard.term
            ));
        }
        let incarnation = before.truncations.wrapping_add(1);
        let seen = (self.durable_index(), self.high_watermark().max(new.start_offset));
        let (retain_at_ms, compact_at_ms) = (self.retain_at_ms, self.compact_at_ms);
        let Self { slot, queued, spill_queued, .. } = *self;
        *self = Self { slot, queued, spill_queued, retain_at_ms, compact_at_ms, ..new };
        (self.synced_index, self.synced_offset) = seen;
        if let Some(replica) = &mut self.replica {
            replica.truncations = incarnation;
            replica.commit(index, end);
        }
        Ok(())
    }

    /// Makes an installed snapshot readable once its control frame is synced.
    pub fn installed(&mut self) {
        if self.synced_index < self.flushed.index {
            (self.synced_index, self.synced_offset) =
                (self.flushed.index, self.flushed.next_offset);
        }
        self.synced_active_base =
            self.synced_active_base.max(self.flushed.segment.map(|s| s.base_offset));
    }

    /// Advances the flush position. Fails if the new position is out of range.
    pub fn apply_flushed(&mut self, flushed: Flushed) -> Result<(), FormatError> {
        // A roll to an empty segment changes only the segment.
        let begun = |new: Flushed| {
            new.segment.map(|s| s.base_offset) > self.flushed.segment.map(|s| s.base_offset)
        };
        let follows = flushed.index > self.flushed.index
            || (Flushed { segment: self.flushed.segment, ..flushed } == self.flushed
                && begun(flushed));
        if !follows || flushed.index > self.last_index || flushed.next_offset > self.end_offset {
            return Err(FormatError::Invalid {
                what: format!(
                    "group {} flushed up to entry {}, which lies outside {}..={}",
                    self.id, flushed.index, self.flushed.index, self.last_index
                ),
            });
        }
        self.flushed = flushed;
        Ok(())
    }

    /// Marks all entries as synced, after recovery has read them.
    pub fn sync_all(&mut self) {
        self.synced_active_base = self.flushed.segment.map(|s| s.base_offset);
        self.synced_index = self.last_index;
        self.synced_offset = self.end_offset;
        // Flushed entries are committed, even if the journal has no record of that.
        let committed =
            self.replica.as_ref().map_or(self.last_index, |replica| replica.hard.commit);
        self.commit(committed.max(self.flushed.index));
        // So is the entry at the log start offset: only committed entries are trimmed.
        if self.high_watermark() < self.start_offset
            && let Some(first) = self.tail.ending_from(self.start_offset)
        {
            self.commit(first);
        }
    }

    /// Returns the unflushed bytes, synced or not.
    #[must_use]
    pub fn unflushed_bytes(&self) -> usize {
        self.tail.unflushed_bytes()
    }

    /// Checks that no position is past the log end and that the counters are far from overflow.
    pub fn validate(&self) -> Result<(), FormatError> {
        let bound = i64::MAX as u64;
        let wrong = if self.start_offset > self.end_offset {
            "starts after its end"
        } else if self.flushed.index > self.last_index || self.flushed.next_offset > self.end_offset
        {
            "is flushed past its end"
        } else if self.replica.as_ref().is_some_and(|replica| replica.hard.commit > self.last_index)
        {
            "is committed past its end"
        } else if self
            .replica
            .as_ref()
            .is_some_and(|replica| replica.terms.begins() > self.last_index)
        {
            "has terms of entries past its end"
        } else if self.end_offset.0 > bound || self.last_index.0 > bound {
            "exceeds the maximum offset or index"
        } else {
            return Ok(());
        };
        Err(FormatError::Invalid { what: format!("group {} {wrong}", self.id) })
    }

    /// Asserts the invariants.
    pub fn check(&self) {
        self.validate().expect("group state was validated during recovery and must stay valid");
        assert!(
            self.synced_index <= self.last_index && self.synced_offset <= self.end_offset,
            "group {} synced past its end",
            self.id
        );
        if let Some(replica) = &self.replica {
            let (flushed, committed) = (self.flushed.index, replica.committed);
            assert!(
                flushed <= committed && committed <= self.last_index,
                "group {}: {flushed} flushed, {committed} committed",
                self.id
            );
            assert!(
                self.tail.entry(committed.next()).is_none_or(|e| e.payload.is_some()),
                "group {} has spilled an uncommitted entry",
                self.id
            );
            assert!(
                replica.committed_offset <= self.end_offset,
                "group {} is committed past its end",
                self.id
            );
            assert!(
                self.last_index.0 == 0 || replica.terms.last().is_some(),
                "group {} has entries without terms",
                self.id
            );
        }
        self.tail.check();
    }
}

#[cfg(test)]
mod tests;
