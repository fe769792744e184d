//! Transaction outcomes that a compaction run may rely on. No I/O.

use crate::{pins::Restraint, producers::Aborted};
use millpond_batch::Header;
use millpond_runtime::Offset;
use std::ops::Range;

/// Outcome of the transaction that a batch belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    /// Committed, or not transactional.
    Committed,
    Aborted,
    Unknown,
}

/// Final outcomes of the transactions in a range of offsets. The default knows none.
#[derive(Clone, Debug, Default)]
pub struct Outcomes {
    decided: Range<Offset>,
    /// Sorted by producer, then by offset.
    aborted: Vec<Aborted>,
    restraint: Restraint,
}

impl Outcomes {
    /// Every transaction with records in `decided` must have a committed and synced marker, and
    /// `aborted` must list all of them that aborted.
    #[must_use]
    pub fn new(decided: Range<Offset>, mut aborted: Vec<Aborted>) -> Self {
        aborted.sort_unstable_by_key(|aborted| (aborted.producer_id, aborted.marker));
        Self { decided, aborted, restraint: Restraint::default() }
    }

    /// Makes hidden records count as aborted, and keeps the tombstones that a region may lack.
    #[must_use]
    pub fn restrained(self, restraint: Restraint) -> Self {
        Self { restraint, ..self }
    }

    /// Whether the tombstone at an offset must not expire yet.
    pub(super) fn keeps_tombstone(&self, offset: Offset) -> bool {
        self.restraint.unreceived.is_some_and(|first| offset >= first)
    }

    /// Returns the outcome of a data batch.
    pub(super) fn of(&self, header: &Header) -> Outcome {
        if header.count > 0
            && self.restraint.hidden.iter().any(|it| it.contains(&header.base_offset))
        {
            return Outcome::Aborted;
        } else if !header.is_transactional() {
            return Outcome::Committed;
        }
        // The log start offset may lie inside a batch, so its last offset decides.
        let (id, last) = (header.producer_id, Offset(header.next_offset().saturating_sub(1)));
        if !header.is_idempotent() || !self.decided.contains(&last) {
            return Outcome::Unknown;
        }
        let next = self.aborted.partition_point(|a| (a.producer_id, a.marker) < (id, last));
        // Only a revocation, which is hidden, reaches back over other transactions of its producer.
        let candidates = if self.restraint.hidden.is_empty() { 1 } else { usize::MAX };
        let mut later =
            self.aborted[next..].iter().take(candidates).take_while(|it| it.producer_id == id);
        if later.any(|it| it.first <= last) { Outcome::Aborted } else { Outcome::Committed }
    }
}
