//! The state of a shard as a whole, after a prefix of its log.

use crate::{
    codec::Wire,
    error::Malformed,
    fence::Fence,
    record::{Change, ChangeKind},
    response::Totals,
    time::CommitTime,
};
use bytes::Bytes;
use millpond_runtime::Offset;

/// What a prefix of the log amounts to, besides the documents. Log compaction does not change the
/// state at the end of the log, because it keeps the last record, ceiling, definitions and fence.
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
    /// The last fence. The encoding of the state is older than this field, and leaves it out.
    pub fence: Option<Fence>,
    /// Whether that is a freeze. The encoding leaves this out too, and the next field.
    pub is_frozen: bool,
    /// The time of the last order record. Of the other fields, such a record changes only `end`.
    pub ordered_until: Option<CommitTime>,
}

impl Wire for State {
    fn put(&self, out: &mut Vec<u8>) {
        self.end.put(out);
        self.time.put(out);
        self.totals.put(out);
        self.ceiling.put(out);
        self.ceiling_offset.put(out);
        self.indexes_offset.put(out);
    }

    fn take(input: &mut Bytes) -> Result<Self, Malformed> {
        let (end, time, totals) = (Wire::take(input)?, Wire::take(input)?, Wire::take(input)?);
        // Earlier releases closed a shard by a ceiling at the end of time.
        let ceiling = Some(CommitTime::take(input)?).filter(|it| *it != CommitTime::END);
        let (ceiling_offset, indexes_offset) = (Wire::take(input)?, Wire::take(input)?);
        let ceiling = ceiling.unwrap_or(time);
        Ok(Self { end, time, totals, ceiling, ceiling_offset, indexes_offset, ..Self::default() })
    }
}

impl State {
    /// Returns the fence, if it has closed this generation.
    #[must_use]
    pub fn fence_of(&self, generation: u64) -> Option<Fence> {
        self.fence.filter(|fence| generation <= fence.generation)
    }

    /// Extends the prefix by the record at `offset`.
    pub fn advance(&mut self, offset: Offset, change: &Change) {
        self.end = offset.plus(1);
        if change.kind == ChangeKind::Order {
            self.ordered_until = Some(change.time);
            return;
        }
        (self.time, self.totals) = (change.time, change.totals);
        if let Some(ceiling) = change.ceiling() {
            (self.ceiling, self.ceiling_offset) = (ceiling, Some(offset));
        } else if change.kind == ChangeKind::Indexes {
            self.indexes_offset = Some(offset);
        } else if let Some(generation) = change.fenced_generation() {
            self.fence = Some(Fence { generation, time: change.time });
            self.is_frozen = change.is_freeze();
        }
    }
}
