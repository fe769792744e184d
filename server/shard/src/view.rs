//! A collection as consumers of its topic see it.
//!
//! A [`Rewriter`] turns stored batches into batches for one fetch response. Each change keeps its
//! offset, timestamp and leader epoch. The stored key, the header `m`, which names sessions, and
//! records that change no document are left out.

mod format;

pub use format::{ERROR_HEADER, Format, RECORD_BYTES_MAX};

use crate::{error::Malformed, record::Change};
use bytes::{Bytes, BytesMut};
use format::Rendered;
use millpond_batch::{
    Builder, Compression, DecompressLimits, HEADER_BYTES, Marker, Records, records, stamp,
};
use millpond_runtime::Offset;

/// Stored bytes that one step rewrites, in roughly 100 µs. A larger record is a step of its own.
const STEP_BYTES: usize = 48 << 10;
/// Bytes that a record needs besides its key and value, if it starts a batch. Also fits a marker.
const FRAMING_BYTES_MAX: usize = HEADER_BYTES + 128;

/// The limit of a [`Rewriter`]'s output.
#[derive(Clone, Copy, Debug)]
pub struct Limit {
    /// The size of all batches together.
    pub bytes: usize,
    /// Whether the first record may exceed `bytes`, so that the consumer makes progress.
    pub at_least_one: bool,
}

/// The output of a [`Rewriter`].
#[derive(Debug)]
pub struct Rewritten {
    /// Uncompressed batches.
    pub batches: Vec<Bytes>,
    /// The offset at which the next fetch continues.
    pub next: Offset,
}

/// What a record keeps when it is rewritten.
#[derive(Clone, Copy, Debug)]
struct Position {
    offset: u64,
    timestamp: i64,
    leader_epoch: i32,
}

/// A reader of the changes that consumers receive.
#[derive(Debug)]
struct Changes {
    batches: std::vec::IntoIter<Bytes>,
    records: Option<Records>,
    from: Offset,
}

impl Changes {
    fn read(&mut self) -> Result<Option<(Position, Change)>, Malformed> {
        loop {
            if let Some(records) = &mut self.records {
                let leader_epoch = records.header().leader_epoch;
                for record in records {
                    let record = record.map_err(|_| Malformed("record"))?;
                    let (offset, timestamp) = (record.offset, record.timestamp);
                    if offset >= self.from.0
                        && let change = Change::decode(&record)?
                        && change.kind.changes_document()
                    {
                        return Ok(Some((Position { offset, timestamp, leader_epoch }, change)));
                    }
                }
            }
            let Some(batch) = self.batches.next() else { return Ok(None) };
            let opened = records(&batch, DecompressLimits::default());
            self.records = Some(opened.map_err(|_| Malformed("batch"))?);
        }
    }

    /// Returns the last offset of the batch that was read last.
    fn last_position(&self) -> Option<Position> {
        self.records.as_ref().map(Records::header).map(|header| Position {
            offset: header.next_offset() - 1,
            timestamp: header.max_timestamp.max(0),
            leader_epoch: header.leader_epoch,
        })
    }
}

/// A writer of batches within a limit. Records of several stored batches share one batch.
#[derive(Debug)]
struct Output {
    rewritten: Rewritten,
    /// The batch being written, and the position of its first record.
    open: Option<(Position, Builder)>,
    /// What is left of the limit, without the open batch.
    limit: Limit,
}

impl Output {
    /// Returns the bytes left for the key and the value of one more record.
    fn room(&self) -> usize {
        let used = self.open.as_ref().map_or(0, |(_, batch)| batch.len()) + FRAMING_BYTES_MAX;
        if self.limit.at_least_one { usize::MAX } else { self.limit.bytes.saturating_sub(used) }
    }

    fn push(&mut self, at: Position, record: &Rendered) {
        let can_join = |(first, _): &(Position, Builder)| {
            first.leader_epoch == at.leader_epoch
                && (self.rewritten.next.0..first.offset + i32::MAX as u64).contains(&at.offset)
        };
        if !self.open.as_ref().is_some_and(can_join) {
            self.close_batch();
            self.rewritten.next = Offset(at.offset);
        }
        let (_, batch) = self.open.get_or_insert_with(|| (at, Builder::new(Compression::None, 0)));
        batch.skip_offsets((at.offset - self.rewritten.next.0) as u32);
        record.append_to(batch, at.timestamp);
        self.rewritten.next = Offset(at.offset + 1);
        self.limit.at_least_one = false;
    }

    /// Moves the consumer past `at` with a transaction marker, which all clients skip.
    ///
    /// A batch without records would not do: librdkafka takes a response that has no record as a
    /// sign that its fetch size is too small.
    fn skip_through(&mut self, at: Position) {
        if at.offset >= self.rewritten.next.0 && self.room() > 0 {
            self.push_batch(at, Marker::filler(at.timestamp));
            self.rewritten.next = Offset(at.offset + 1);
        }
    }

    fn close_batch(&mut self) {
        if let Some((first, batch)) = self.open.take() {
            self.push_batch(first, batch.build(None).expect("the batch is not compressed"));
        }
    }

    fn push_batch(&mut self, first: Position, mut batch: BytesMut) {
        stamp(&mut batch, first.offset, first.leader_epoch);
        self.limit.bytes = self.limit.bytes.saturating_sub(batch.len());
        // A response is charged by its length, so spare capacity is released.
        self.rewritten.batches.push(Vec::from(batch).into_boxed_slice().into());
    }
}

/// The rewriting of one partition's batches, in steps between which the caller can yield.
#[derive(Debug)]
pub struct Rewriter {
    format: Format,
    changes: Changes,
    /// The next change to rewrite.
    ahead: Result<Option<(Position, Change)>, Malformed>,
    output: Output,
    is_full: bool,
}

impl Rewriter {
    /// Starts to rewrite the records of `batches` from the offset `from`.
    #[must_use]
    pub fn new(format: Format, batches: Vec<Bytes>, from: Offset, limit: Limit) -> Self {
        let mut changes = Changes { batches: batches.into_iter(), records: None, from };
        let rewritten = Rewritten { batches: Vec::new(), next: from };
        let output = Output { rewritten, open: None, limit };
        Self { format, ahead: changes.read(), changes, output, is_full: false }
    }

    fn next_change(&self) -> Option<&(Position, Change)> {
        self.ahead.as_ref().ok()?.as_ref().filter(|_| !self.is_full)
    }

    /// Returns whether no step is left.
    #[must_use]
    pub fn is_done(&self) -> bool {
        self.next_change().is_none()
    }

    /// Returns whether the next step takes too long for a core.
    #[must_use]
    pub fn next_step_is_long(&self) -> bool {
        self.next_change().is_some_and(|(_, change)| change.bytes_max() > 2 * STEP_BYTES)
    }

    /// Returns an upper bound of the size of the next record after rewriting.
    #[must_use]
    pub fn next_record_bytes_max(&self) -> usize {
        FRAMING_BYTES_MAX
            + self.next_change().map_or(0, |(_, change)| self.format.bytes_max(change))
    }

    /// Rewrites the next records.
    pub fn step(&mut self) {
        let (mut record, mut read_bytes) = (Rendered::default(), 0);
        while let Some((at, change)) = self.next_change() {
            if read_bytes > 0 && read_bytes + change.bytes_max() > STEP_BYTES {
                break;
            }
            read_bytes += change.bytes_max();
            match self.format.render(change, self.output.room(), &mut record) {
                Ok(true) => {
                    let at = *at;
                    self.output.push(at, &record);
                    self.ahead = self.changes.read();
                }
                Ok(false) => self.is_full = true,
                Err(error) => self.ahead = Err(error),
            }
        }
        self.output.close_batch();
    }

    /// Returns what the steps have written.
    ///
    /// # Errors
    /// If the first record is not a change. A later one ends the output and fails the next fetch.
    pub fn finish(mut self) -> Result<Rewritten, Malformed> {
        match (self.ahead, self.changes.last_position()) {
            (Err(error), _) if self.output.rewritten.batches.is_empty() => return Err(error),
            (Ok(None), Some(last)) => self.output.skip_through(last),
            _ => {}
        }
        Ok(self.output.rewritten)
    }
}

#[cfg(test)]
mod tests;
