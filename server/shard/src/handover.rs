//! The requests by which shards hand their keys over, and by which a partition orders their logs.

use crate::time::CommitTime;
use bytes::Bytes;
use millpond_bson::Document;
use millpond_runtime::Offset;

/// Adds copies to a shard that is filling. Each becomes one record, so a repeated or delayed request
/// skips those that the log has.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Adopt {
    /// The offset of the first copy.
    pub from: Offset,
    /// The copies.
    pub copies: Vec<Transfer>,
    /// A time that none of their originals exceeds. The copies get later ones.
    pub after: CommitTime,
    /// The size of the documents that are still to come. The request fails unless they fit on the disk.
    pub expected_bytes: u64,
}

/// What a target takes over from a source.
#[derive(Clone, Debug, PartialEq)]
pub enum Transfer {
    /// The specifications of all indexes. They precede the documents.
    Indexes(Vec<Document>),
    /// A version of a document, which replaces any other.
    Document(Document),
    /// The delete of the document with this `{_id: ...}`.
    Deletion(Document),
}

/// Closes a generation for a handover: see [`crate::fence::Fence`]. Unlike a drop, it makes reads wait
/// too, and fails rather than interrupt a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Freeze(pub u64);

/// The end of a shard's committed log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LogEnd {
    /// The offset after its last record.
    pub offset: Offset,
    /// The time of that record.
    pub time: CommitTime,
    /// The number of its documents.
    pub documents: u64,
}

/// Reads committed batches as they are stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReadLog {
    /// The first offset.
    pub from: Offset,
    /// The offset at which the read ends at the latest.
    pub end: Offset,
    /// The response ends with the batch that reaches this size.
    pub bytes_max: u32,
    /// The offset before which the response lists the records that are out of date.
    pub copies_end: Offset,
}

/// The response to [`ReadLog`].
#[derive(Clone, Debug, Default, PartialEq)]
pub struct LogPage {
    /// Whole batches, which may have records outside the requested offsets.
    pub batches: Vec<Bytes>,
    /// The offset at which the next read continues.
    pub next: Offset,
    /// Whether the log has further committed records.
    pub has_more: bool,
    /// The copies that are not the present version of a document. Those of several targets are not in
    /// the order of their time, so only the others may reach a consumer.
    pub replaced: Vec<Offset>,
}

/// Lists when the next changes of documents were committed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ReadTimes {
    /// Changes that were committed up to this time are left out.
    pub after: CommitTime,
    /// [`Times::next`] of the previous response. Without it, the shard searches for `after`.
    pub from: Option<Offset>,
    /// A time that the shard closes first, so that no further record gets it or an earlier one.
    pub close: Option<CommitTime>,
    /// Whether the shard first applies every write that was acknowledged.
    pub is_current: bool,
}

/// The place of a change among those of its partition, as in a change stream.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Place {
    /// Its commit time.
    pub time: CommitTime,
    /// See [`crate::record::Change::write_number`].
    pub write_number: u32,
    /// Its offset in its shard.
    pub offset: Offset,
}

/// The response to [`ReadTimes`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Times {
    /// The changes, in the order of the log.
    pub changes: Vec<Place>,
    /// The offset at which the next request continues.
    pub next: Offset,
    /// All changes from `next` on are committed after this time, under any leader.
    pub closed: CommitTime,
    /// Whether the shard has further records already.
    pub has_more: bool,
}
