//! Raft state of a replicated group. No I/O.
//!
//! ```text
//!   indexes   flushed <= committed <= last, and of these the synced ones are on stable media
//!             | final              | may be replaced by entries of another leader |
//! ```
//!
//! A new leader may truncate and replace uncommitted entries. Only committed entries are therefore
//! readable or flushed. Each entry keeps an undo record of its side effects (end offset, producer
//! state) until it commits.

use crate::{
    error::FormatError,
    producers::{Producers, State},
};
use bytes::{BufMut, Bytes};
use millpond_batch::Header;
use millpond_runtime::{Index, Offset, Term, codec::Reader};
use std::collections::VecDeque;

/// Maximum size of a group's encoded membership, in bytes.
pub const MEMBERS_BYTES_MAX: usize = 64 << 10;
/// Maximum number of term changes in one log.
const TERMS_MAX: u32 = 1 << 20;

/// Persistent Raft state (Ongaro and Ousterhout, "In search of an understandable consensus
/// algorithm", figure 2) plus the known commit index.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HardState {
    /// The newest term it has seen.
    pub term: Term,
    /// Node voted for in that term; 0 for none.
    pub vote: u64,
    /// An entry up to which the log is committed.
    pub commit: Index,
}

impl HardState {
    pub(crate) fn encode(&self, out: &mut impl BufMut) {
        out.put_u64_le(self.term.0);
        out.put_u64_le(self.vote);
        out.put_u64_le(self.commit.0);
    }

    pub(crate) fn decode(r: &mut Reader<'_>) -> Result<Self, FormatError> {
        Ok(Self { term: Term(r.u64()?), vote: r.u64()?, commit: Index(r.u64()?) })
    }
}

/// Group membership, as encoded by Raft, with the entry that established it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Members {
    /// Index of that entry; 0 for the initial membership.
    pub index: Index,
    /// At most [`MEMBERS_BYTES_MAX`].
    pub bytes: Bytes,
}

impl Members {
    pub(crate) fn encode(&self, out: &mut impl BufMut) {
        out.put_u64_le(self.index.0);
        out.put_u32_le(self.bytes.len() as u32);
        out.put_slice(&self.bytes);
    }

    pub(crate) fn decode(r: &mut Reader<'_>) -> Result<Self, FormatError> {
        let (index, len) = (Index(r.u64()?), r.u32()? as usize);
        if len > MEMBERS_BYTES_MAX {
            return Err(FormatError::Invalid {
                what: format!("members in {len} bytes, at most {MEMBERS_BYTES_MAX} are kept"),
            });
        }
        Ok(Self { index, bytes: Bytes::copy_from_slice(r.take(len)?) })
    }
}

/// The term of each entry, as runs: where each term begins.
///
/// Invariants: indexes and terms increase from run to run.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Terms(VecDeque<(Index, Term)>);

impl Terms {
    /// Records the term of a newly appended entry. The term must not decrease.
    pub(crate) fn push(&mut self, index: Index, term: Term) {
        match self.0.back() {
            Some((_, last)) if *last == term => {}
            last => {
                assert!(
                    last.is_none_or(|(first, last)| *first < index && *last < term),
                    "terms must not decrease"
                );
                self.0.push_back((index, term));
            }
        }
    }

    /// Returns the term of an entry; `None` before the first run.
    #[must_use]
    pub fn of(&self, index: Index) -> Option<Term> {
        // Fast path: most lookups are in the newest term.
        match self.0.back() {
            Some((first, term)) if *first <= index => Some(*term),
            _ => self
                .0
                .partition_point(|(first, _)| *first <= index)
                .checked_sub(1)
                .map(|run| self.0[run].1),
        }
    }

    /// Returns the first index with a term greater than `term`, if any.
    pub(crate) fn begins_after(&self, term: Term) -> Option<Index> {
        self.0.get(self.0.partition_point(|(_, of)| *of <= term)).map(|(first, _)| *first)
    }

    /// Returns the largest term that is at most `term`.
    pub(crate) fn upto(&self, term: Term) -> Option<Term> {
        let after = self.0.partition_point(|(_, of)| *of <= term);
        after.checked_sub(1).map(|run| self.0[run].1)
    }

    /// Returns the first index of the newest term; 0 if there is none.
    pub(crate) fn begins(&self) -> Index {
        self.0.back().map_or(Index(0), |(first, _)| *first)
    }

    /// The newest term.
    #[must_use]
    pub fn last(&self) -> Option<Term> {
        self.0.back().map(|(_, term)| *term)
    }

    /// Drops the runs that start after `index`.
    pub(crate) fn truncate(&mut self, index: Index) {
        while self.0.back().is_some_and(|(first, _)| *first > index) {
            self.0.pop_back();
        }
    }

    /// Drops the runs that end before `index`.
    pub(crate) fn trim(&mut self, index: Index) {
        while self.0.get(1).is_some_and(|(first, _)| *first <= index) {
            self.0.pop_front();
        }
    }

    pub(crate) fn encode(&self, out: &mut impl BufMut) {
        out.put_u32_le(self.0.len() as u32);
        for (first, term) in &self.0 {
            out.put_u64_le(first.0);
            out.put_u64_le(term.0);
        }
    }

    pub(crate) fn decode(r: &mut Reader<'_>) -> Result<Self, FormatError> {
        let n = r.u32()?;
        let mut terms = Self::default();
        for _ in 0..n.min(TERMS_MAX) {
            let (first, term) = (Index(r.u64()?), Term(r.u64()?));
            if terms.0.back().is_some_and(|(index, last)| *index >= first || *last >= term) {
                return Err(FormatError::Invalid {
                    what: format!("term {term} from entry {first} on is out of order"),
                });
            }
            terms.0.push_back((first, term));
        }
        if n > TERMS_MAX {
            Err(FormatError::Invalid { what: format!("too many term changes: {n}") })
        } else {
            Ok(terms)
        }
    }
}

/// A producer's id and state before an entry; `None` if it was unknown.
pub(crate) type ProducerUndo = (i64, Option<State>);

/// State to restore if an uncommitted entry is truncated.
#[derive(Clone, Debug)]
struct Undo {
    index: Index,
    end_offset: Offset,
    max_timestamp: Option<i64>,
    producer: Option<ProducerUndo>,
}

/// Log end and producer states after a truncation. Stored in the journal, so replay does not need
/// the removed entries.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Truncation {
    /// The last entry that stays.
    pub last_index: Index,
    /// The offset after its last record.
    pub end_offset: Offset,
    /// The largest timestamp of the remaining records.
    pub max_timestamp: Option<i64>,
    pub(crate) producers: Vec<ProducerUndo>,
}

impl Truncation {
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        out.put_u64_le(self.last_index.0);
        out.put_u64_le(self.end_offset.0);
        out.put_i64_le(self.max_timestamp.unwrap_or(i64::MIN));
        out.put_u32_le(self.producers.len() as u32);
        for (id, state) in &self.producers {
            out.put_i64_le(*id);
            out.put_u8(u8::from(state.is_some()));
            state.iter().for_each(|state| state.encode(out));
        }
    }

    pub(crate) fn decode(r: &mut Reader<'_>) -> Result<Self, FormatError> {
        let (last_index, end_offset, max) = (Index(r.u64()?), Offset(r.u64()?), r.i64()?);
        let n = r.u32()?;
        let mut producers = Vec::new();
        for _ in 0..n {
            let id = r.i64()?;
            let state = match r.u8()? {
                0 => None,
                1 => Some(State::decode(id, r)?),
                other => {
                    return Err(FormatError::Invalid {
                        what: format!("producer {id} has invalid presence flag {other}"),
                    });
                }
            };
            producers.push((id, state));
        }
        Ok(Self {
            last_index,
            end_offset,
            max_timestamp: (max != i64::MIN).then_some(max),
            producers,
        })
    }
}

/// Raft state of a group, with undo records for its uncommitted entries.
#[derive(Clone, Debug, Default)]
pub struct Replica {
    /// Hard state recorded in the journal, possibly not yet synced.
    pub hard: HardState,
    /// Group membership.
    pub members: Members,
    /// The term of each entry that is retained.
    pub terms: Terms,
    /// The last entry known to be committed.
    pub committed: Index,
    /// The offset after its last record.
    pub committed_offset: Offset,
    /// Number of truncations, including snapshot installs.
    pub truncations: u32,
    /// Number of installed snapshots; part of the segment directory's name.
    pub installs: u32,
    undo: VecDeque<Undo>,
}

impl Replica {
    /// A replica without entries.
    #[must_use]
    pub fn new(members: Bytes) -> Self {
        Self { members: Members { index: Index(0), bytes: members }, ..Self::default() }
    }

    /// Creates the state for a previously unreplicated group. Its entries up to `last`, ending at
    /// offset `end`, are all committed in `term`.
    pub(crate) fn from_unreplicated(members: Bytes, term: Term, last: Index, end: Offset) -> Self {
        let mut this = Self::new(members);
        if last > Index(0) {
            this.terms.push(Index(1), term);
            this.hard = HardState { term, vote: 0, commit: last };
            (this.committed, this.committed_offset) = (last, end);
        }
        this
    }

    /// Creates the state for a snapshot. The caller commits its entries.
    pub(crate) fn from_snapshot(
        hard: HardState,
        members: Members,
        terms: Terms,
        installs: u32,
    ) -> Self {
        Self { hard, members, terms, installs, ..Self::default() }
    }

    /// Saves an undo record for the entry at `index`; `header` is set for a batch.
    pub(crate) fn push_undo(
        &mut self,
        index: Index,
        end_offset: Offset,
        max_timestamp: Option<i64>,
        header: Option<&Header>,
        producers: &Producers,
    ) {
        let producer = header
            .filter(|h| h.is_idempotent())
            .map(|h| (h.producer_id, producers.get(h.producer_id).cloned()));
        self.undo.push_back(Undo { index, end_offset, max_timestamp, producer });
    }

    /// Computes the removal of all entries after `index`; `None` if one is committed or has no undo
    /// record.
    pub(crate) fn truncation(&self, index: Index) -> Option<Truncation> {
        let from = self.undo.partition_point(|undo| undo.index <= index);
        let first = self.undo.get(from).filter(|first| first.index == index.next())?;
        let mut producers: Vec<ProducerUndo> = Vec::new();
        // Use the oldest saved state of each producer.
        for before in self.undo.range(from..).filter_map(|undo| undo.producer.as_ref()) {
            if producers.iter().all(|(id, _)| *id != before.0) {
                producers.push(before.clone());
            }
        }
        Some(Truncation {
            last_index: index,
            end_offset: first.end_offset,
            max_timestamp: first.max_timestamp,
            producers,
        })
    }

    /// Drops the undo records and terms after `index`.
    pub(crate) fn truncate(&mut self, index: Index) {
        self.undo.truncate(self.undo.partition_point(|undo| undo.index <= index));
        self.terms.truncate(index);
        self.truncations = self.truncations.wrapping_add(1);
    }

    /// Entries up to `index`, which end at `offset`, are committed.
    pub(crate) fn commit(&mut self, index: Index, offset: Offset) {
        if index > self.committed {
            (self.committed, self.committed_offset) = (index, offset);
            while self.undo.pop_front_if(|undo| undo.index <= index).is_some() {}
        }
    }

    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        self.hard.encode(out);
        self.members.encode(out);
        self.terms.encode(out);
        if self.installs > 0 {
            out.put_u32_le(self.installs);
        }
    }

    pub(crate) fn decode(r: &mut Reader<'_>) -> Result<Self, FormatError> {
        let mut this = Self {
            hard: HardState::decode(r)?,
            members: Members::decode(r)?,
            terms: Terms::decode(r)?,
            ..Self::default()
        };
        if r.left() > 0 {
            this.installs = r.u32()?;
            if this.installs == 0 || r.left() > 0 {
                return Err(FormatError::Invalid {
                    what: format!(
                        "invalid replica state: {} snapshots installed, {} trailing bytes",
                        this.installs,
                        r.left()
                    ),
                });
            }
        }
        Ok(this)
    }
}

#[cfg(test)]
mod tests;
