//! The messages in the frames of a repository, as Protocol Buffers. Every later release reads them.
//!
//! Times are milliseconds since 1970. A log is named by its group, which survives a rename.

use bytes::Bytes;
use prost::Message;

/// The folder of the objects with blocks.
pub(crate) const DATA: &str = "data";
/// The folder of the cuts.
pub(crate) const CUTS: &str = "cuts";

pub(crate) fn cut_name(number: u64) -> String {
    format!("{CUTS}/{number:012}")
}

/// Returns the number of the cut that an object is, or was written for.
pub(crate) fn cut_of(name: &str) -> Option<u64> {
    name.split(['/', '-']).nth(1)?.parse().ok()
}

/// Consecutive batches of one log.
#[derive(Clone, PartialEq, Message)]
pub struct Block {
    /// The log.
    #[prost(uint64, tag = "1")]
    pub group: u64,
    /// The number of its [`Generation`].
    #[prost(uint64, tag = "2")]
    pub generation: u64,
    /// Counts the blocks of the generation, from 0.
    #[prost(uint64, tag = "3")]
    pub sequence: u64,
    /// The cut that it was uploaded for.
    #[prost(uint64, tag = "4")]
    pub cut: u64,
    /// When that cut found the batches committed.
    #[prost(int64, tag = "5")]
    pub time_ms: i64,
    /// The log start offset at that time.
    #[prost(uint64, tag = "6")]
    pub start: u64,
    /// The offset after the block.
    #[prost(uint64, tag = "7")]
    pub end: u64,
    /// When records arrived, by ascending offset.
    #[prost(message, repeated, tag = "8")]
    pub arrivals: Vec<Arrival>,
    /// The batches as the log has them, also those of aborted transactions. There may be none.
    #[prost(bytes = "bytes", repeated, tag = "9")]
    pub batches: Vec<Bytes>,
    /// The time from which the log had this start offset, at the latest.
    #[prost(int64, tag = "10")]
    pub start_ms: i64,
}

/// No record from an offset on was committed before a time.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct Arrival {
    /// The offset.
    #[prost(uint64, tag = "1")]
    pub offset: u64,
    /// The time.
    #[prost(int64, tag = "2")]
    pub ms: i64,
}

/// An object with blocks.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Message)]
pub struct ObjectId {
    /// The next cut when it was written.
    #[prost(uint64, tag = "1")]
    pub cut: u64,
    /// A random number.
    #[prost(fixed64, tag = "2")]
    pub nonce: u64,
    /// Its size.
    #[prost(uint64, tag = "3")]
    pub bytes: u64,
}

impl ObjectId {
    /// Returns its name in the repository.
    #[must_use]
    pub fn name(&self) -> String {
        format!("{DATA}/{:012}-{:016x}", self.cut, self.nonce)
    }
}

/// Consecutive blocks of a generation that are adjacent in one object.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct Extent {
    /// The object.
    #[prost(message, required, tag = "1")]
    pub object: ObjectId,
    /// The position of the first frame.
    #[prost(uint64, tag = "2")]
    pub at: u64,
    /// The size of the frames.
    #[prost(uint64, tag = "3")]
    pub bytes: u64,
    /// The sequence of the first block.
    #[prost(uint64, tag = "4")]
    pub first_block: u64,
    /// The sequence after the last block.
    #[prost(uint64, tag = "5")]
    pub end_block: u64,
    /// The [`Block::cut`] of the last block.
    #[prost(uint64, tag = "6")]
    pub cut: u64,
    /// The [`Block::time_ms`] of the last block.
    #[prost(int64, tag = "7")]
    pub time_ms: i64,
    /// The [`Block::start`] of the last block.
    #[prost(uint64, tag = "8")]
    pub start: u64,
    /// The [`Block::end`] of the last block.
    #[prost(uint64, tag = "9")]
    pub end: u64,
    /// How often its blocks were merged.
    #[prost(uint32, tag = "10")]
    pub level: u32,
}

/// One reading of a log, from its start on.
///
/// A log gets another generation when it has lost records that were not uploaded, and when
/// compaction has made it much smaller than its generation.
#[derive(Clone, PartialEq, Message)]
pub struct Generation {
    /// The log.
    #[prost(uint64, tag = "1")]
    pub group: u64,
    /// The cut with which it began.
    #[prost(uint64, tag = "2")]
    pub number: u64,
    /// The time of that cut.
    #[prost(int64, tag = "3")]
    pub began_ms: i64,
    /// The first [`Point::cut`] for which it had the whole log; 0 until then.
    #[prost(uint64, tag = "4")]
    pub first_point: u64,
    /// The earliest time that it can restore. It lacks records that were removed until then.
    #[prost(int64, tag = "5")]
    pub since_ms: i64,
    /// The latest time that it can restore; `None` while it grows.
    #[prost(int64, optional, tag = "6")]
    pub until_ms: Option<i64>,
    /// The offset before which no restorable time has records.
    #[prost(uint64, tag = "7")]
    pub base: u64,
    /// The log start offset of its last block.
    #[prost(uint64, tag = "8")]
    pub start: u64,
    /// The offset after its last block.
    #[prost(uint64, tag = "9")]
    pub end: u64,
    /// The sequence of the first block that has not expired.
    #[prost(uint64, tag = "10")]
    pub first_block: u64,
    /// The sequence after its last block.
    #[prost(uint64, tag = "11")]
    pub end_block: u64,
    /// The offset before which it may lack records that compaction had removed.
    #[prost(uint64, tag = "12")]
    pub compacted_end: u64,
    /// Names the state of the replica that it was last read from.
    #[prost(fixed64, tag = "13")]
    pub replica: u64,
    /// The number of the log's ranges that failovers between regions have hidden.
    #[prost(uint32, tag = "14")]
    pub gaps: u32,
    /// In a cut: whether the generation is deleted.
    #[prost(bool, tag = "15")]
    pub is_removed: bool,
    /// Its blocks. In a cut that is no checkpoint: those that are new, or have a new place.
    #[prost(message, repeated, tag = "16")]
    pub extents: Vec<Extent>,
    /// When a cut found that it cannot grow; 0 if none has.
    #[prost(int64, tag = "17")]
    pub ended_ms: i64,
}

impl Generation {
    /// Returns a copy without the extents, as the beginning of a change.
    #[must_use]
    pub fn head(&self) -> Self {
        Self { extents: Vec::new(), ..*self }
    }

    /// The size of its frames.
    #[must_use]
    pub fn stored_bytes(&self) -> u64 {
        self.extents.iter().map(|extent| extent.bytes).sum()
    }
}

/// A complete cut: with the cuts before it, it has all that was committed up to its time.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct Point {
    /// The number of the cut.
    #[prost(uint64, tag = "1")]
    pub cut: u64,
    /// The last millisecond that it covers.
    #[prost(int64, tag = "2")]
    pub time_ms: i64,
    /// The logs from this group on did not exist yet.
    #[prost(uint64, tag = "3")]
    pub groups_end: u64,
    /// Differs from that of the point before if the backup was off in between.
    #[prost(fixed64, tag = "4")]
    pub session: u64,
}

/// The result of a drill.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Drill {
    /// When it ended.
    #[prost(int64, tag = "1")]
    pub time_ms: i64,
    /// The logs that it has compared.
    #[prost(uint64, tag = "2")]
    pub partitions: u64,
    /// The records that it has compared.
    #[prost(uint64, tag = "3")]
    pub records: u64,
    /// Why it has failed.
    #[prost(string, optional, tag = "4")]
    pub error: Option<String>,
}

/// A step from one [`Manifest`](crate::Manifest) to the next.
#[derive(Clone, PartialEq, Message)]
pub struct Cut {
    /// Counts the cuts, from 1.
    #[prost(uint64, tag = "1")]
    pub number: u64,
    /// The latest cut that lists everything. It may be this one.
    #[prost(uint64, tag = "2")]
    pub checkpoint: u64,
    /// When it began.
    #[prost(int64, tag = "3")]
    pub time_ms: i64,
    /// The earliest restorable time; 0 before the first point.
    #[prost(int64, tag = "4")]
    pub first_ms: i64,
    /// Its point, if it is complete. A checkpoint has all points.
    #[prost(message, repeated, tag = "5")]
    pub points: Vec<Point>,
    /// The generations that have changed. A checkpoint has all.
    #[prost(message, repeated, tag = "6")]
    pub generations: Vec<Generation>,
    /// The latest drill.
    #[prost(message, optional, tag = "7")]
    pub drill: Option<Drill>,
    /// How long a time stays restorable.
    #[prost(int64, tag = "8")]
    pub keep_ms: i64,
    /// Whether it was written by a copy, which may have objects of later cuts already.
    #[prost(bool, tag = "9")]
    pub is_copy: bool,
}
