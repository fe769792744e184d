//! Log entries, as held in memory and on disk.

use bytes::Bytes;
use millpond_runtime::{Index, Offset, Term};

/// Type of an entry's payload.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum EntryKind {
    /// One record batch (RecordBatch v2), stamped with its base offset. Occupies the offsets its
    /// header declares.
    Batch = 1,
    /// A Raft election or configuration entry. Has no records and occupies no offsets.
    Raft = 2,
}

/// One entry of a group's log. Cheap to clone: the payload is shared.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// Index in the group's log; indexes have no gaps.
    pub index: Index,
    /// The term it was proposed in.
    pub term: Term,
    /// Payload type.
    pub kind: EntryKind,
    /// Offset of its first record; for an entry without records, the offset that the next record
    /// will have.
    pub base_offset: Offset,
    /// The bytes.
    pub payload: Bytes,
}
