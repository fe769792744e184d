//! The state of a shard as a whole, after a prefix of its log.

use crate::{
    record::{Change, ChangeKind},
    response::Totals,
    time::CommitTime,
    wire::wire_struct,
};
use millpond_runtime::Offset;

/// What a prefix of the log amounts to, besides the documents. Log compaction does not change the
/// state at the end of the log, because it keeps the last record, ceiling and definitions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct State {
    /// The offset after the last record.
    pub end: Offset,
    /// The time of the last record.
    pub time: CommitTime,
    /// The number and the size of the documents.
    pub totals: Totals,
    /// The latest time at which a snapshot may have been read. A new leader commits after it.
    pub ceiling: CommitTime,
    /// The record that set the ceiling.
    pub ceiling_offset: Option<Offset>,
    /// The record that defines the indexes.
    pub indexes_offset: Option<Offset>,
}

wire_struct!(State { end, time, totals, ceiling, ceiling_offset, indexes_offset });

impl State {
    /// Returns the time at which the shard was sealed, if it was. No record follows a seal.
    #[must_use]
    pub fn sealed_at(&self) -> Option<CommitTime> {
        (self.ceiling == CommitTime::END).then_some(self.time)
    }

    /// Extends the prefix by the record at `offset`.
    pub fn advance(&mut self, offset: Offset, change: &Change) {
        (self.end, self.time, self.totals) = (offset.plus(1), change.time, change.totals);
        if let Some(ceiling) = change.ceiling() {
            (self.ceiling, self.ceiling_offset) = (ceiling, Some(offset));
        } else if change.kind == ChangeKind::Indexes {
            self.indexes_offset = Some(offset);
        }
    }
}
