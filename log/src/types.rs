//! Value types shared by the in-memory state, the journal, the segments and the public API.

use crate::error::{FormatError, Result};
use bytes::{BufMut, Bytes};
use millpond_batch::Record;
use millpond_runtime::{GroupId, Index, Offset, Term, codec::Reader};

/// Limits of a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReadLimits {
    /// Maximum bytes; at least one batch is returned regardless.
    pub bytes_max: usize,
    /// End offset (exclusive), capped at the high watermark.
    pub end: Offset,
}

/// Result of a read: whole stamped batches in offset order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReadOut {
    /// Whole batches. The first may begin before the offset asked for, the last may end after the
    /// limit's end.
    pub batches: Vec<Bytes>,
    /// Offset for the next read.
    pub next: Offset,
}

/// The disk space that an append may use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiskUse {
    /// The space above [`crate::LogConfig::disk_reserve_bytes`].
    Normal,
    /// Also half of that reserve: for deletes in collections, which free space later. The other
    /// half remains for flushes and compaction.
    Reserve,
}

/// Returns the offset of the version that a record of a collection replaces, if any. An error stops
/// the compaction of that collection.
pub type PreviousVersion = fn(&Record) -> Result<Option<Offset>, String>;

/// The part of a collection's log that its store does not need to replay.
#[derive(Clone, Copy, Debug)]
pub struct Floor {
    /// The store durably holds all records before this offset.
    pub offset: Offset,
    /// The value of [`crate::Log::installs`] while the store read these records.
    pub installs: u32,
    /// The decoder for the collection's records.
    pub previous: PreviousVersion,
}

/// A group's high watermark has moved.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Advance {
    /// The group.
    pub group: GroupId,
    /// Offset after its last synced record.
    pub high_watermark: Offset,
}

/// Segment and byte position at which a group's flushed entries end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SegmentMark {
    /// Base offset in the segment's name.
    pub base_offset: Offset,
    /// Generation in the segment's name.
    pub generation: u32,
    /// Synced bytes of the segment.
    pub position: u64,
}

/// Flush position of a group: the end of the data in its segments.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Flushed {
    /// The last flushed entry.
    pub index: Index,
    /// Its term.
    pub term: Term,
    /// The offset after its last record.
    pub next_offset: Offset,
    /// The active segment; `None` before the first flush and after everything was trimmed.
    pub segment: Option<SegmentMark>,
}

impl Flushed {
    /// Encodes the flush position.
    pub fn encode(&self, out: &mut impl BufMut) {
        out.put_u64_le(self.index.0);
        out.put_u64_le(self.term.0);
        out.put_u64_le(self.next_offset.0);
        out.put_u8(u8::from(self.segment.is_some()));
        if let Some(segment) = self.segment {
            out.put_u64_le(segment.base_offset.0);
            out.put_u32_le(segment.generation);
            out.put_u64_le(segment.position);
        }
    }

    /// Decodes a flush position.
    pub fn decode(r: &mut Reader<'_>) -> Result<Self, FormatError> {
        let (index, term, next_offset) = (Index(r.u64()?), Term(r.u64()?), Offset(r.u64()?));
        let segment = match r.u8()? {
            0 => None,
            1 => Some(SegmentMark {
                base_offset: Offset(r.u64()?),
                generation: r.u32()?,
                position: r.u64()?,
            }),
            other => return Err(FormatError::Invalid { what: format!("segment flag {other}") }),
        };
        Ok(Self { index, term, next_offset, segment })
    }
}

/// Place of an entry's frame in the journal.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Location {
    /// The journal file.
    pub file_seq: u64,
    /// Byte of the file at which the frame begins.
    pub position: u64,
    /// Length of the payload, in bytes.
    pub len: u32,
    /// Stamp of the frame's commit, which the checksums of its sectors depend on.
    pub stamp: u32,
}

/// A byte of the journal. Ordered as the journal is written.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct JournalPosition {
    /// The journal file.
    pub file_seq: u64,
    /// The byte in that file.
    pub position: u64,
}

/// Unit of expiry: a segment, or a batch of the tail.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Part {
    /// The offset after its last record.
    pub(crate) next_offset: Offset,
    /// The largest timestamp of its records; negative if they have none.
    pub(crate) max_timestamp: i64,
    /// When the last of its records arrived, or a later time if that is not known.
    pub(crate) arrived_ms: i64,
}
