//! Validates produced batches without trusting their headers.
//!
//! The checks are those of Kafka's `LogValidator`: the checksum, each field of the header, and
//! every record, decompressed where it is compressed. The largest timestamp is computed from the
//! records, since retention and lookups by time depend on it. [`Validated::apply`] then corrects
//! the header.
//!
//! Validation reads the batch once, in steps of bounded work between which the caller may let other
//! tasks run. It keeps no record: decompressed bytes pass through a window of [`WINDOW_BYTES`] and
//! are dropped.

mod parser;

use crate::{
    BatchError, Compression, DecompressLimits, HEADER_BYTES, Header, TimestampType,
    compress::{self, Scratch},
    header::{self, CRC_FROM},
};
use parser::RecordParser;
use std::io::Read;

/// Size of the buffer for decompressed records.
pub const WINDOW_BYTES: usize = 64 * 1024;
/// Approximate number of decompressed bytes per step.
const STEP_BYTES: usize = 2 * WINDOW_BYTES;
/// Approximate number of keys, values and headers per step.
const STEP_FIELDS: u32 = 32 * 1024;
/// Bytes checksummed per step.
const STEP_CRC_BYTES: usize = 1024 * 1024;

/// A topic's constraints on produced records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rules {
    /// Whether every record needs a key, as in a compacted topic.
    pub needs_keys: bool,
    /// Whether the topic uses `LogAppendTime`. Producers must then not set that timestamp type
    /// themselves.
    pub append_time: bool,
    /// The earliest timestamp that is accepted, in milliseconds since 1970.
    pub timestamp_min: i64,
    /// The latest accepted timestamp.
    pub timestamp_max: i64,
    /// Whether the batch comes from another log. It then has its offsets, may have lost records to
    /// compaction, keeps its timestamps, and must belong to no producer.
    pub is_import: bool,
}

impl Rules {
    /// Records with any timestamp, with or without keys.
    pub const ANY: Self = Self {
        needs_keys: false,
        append_time: false,
        timestamp_min: i64::MIN,
        timestamp_max: i64::MAX,
        is_import: false,
    };
}

/// The validation of one batch.
#[derive(Debug)]
pub struct Validation<'a> {
    batch: &'a [u8],
    header: Header,
    /// Bytes of the batch that the checksum covers so far.
    summed: usize,
    crc: u32,
    limits: DecompressLimits,
    walk: RecordParser,
    input: Input<'a>,
}

/// Where the records come from.
enum Input<'a> {
    /// Not opened yet, because the checksum is verified first.
    Closed(&'a mut Scratch),
    /// The batch itself, from this byte on.
    Plain(usize),
    /// A decompressor.
    Stream(Stream<'a>),
}

/// Decompressed bytes on their way through the window.
struct Stream<'a> {
    source: Box<dyn Read + 'a>,
    window: &'a mut Vec<u8>,
    /// Bytes in the window that are not parsed yet.
    filled: usize,
    /// Bytes decompressed so far, limited by `bytes_max`.
    bytes: usize,
    bytes_max: usize,
}

/// Result of a successful validation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Validated {
    header: Header,
    /// The header with what the producer may not set, or may have got wrong, corrected.
    corrected: Header,
}

impl std::fmt::Debug for Input<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Closed(_) => "Closed",
            Self::Plain(_) => "Plain",
            Self::Stream(_) => "Stream",
        })
    }
}

impl<'a> Validation<'a> {
    /// Starts validating `batch`, which must be exactly one batch. Parses the header immediately.
    pub fn begin(
        batch: &'a [u8],
        rules: Rules,
        limits: DecompressLimits,
        scratch: &'a mut Scratch,
    ) -> Result<Self, BatchError> {
        let header = Header::parse(batch)?;
        if header.batch_len != batch.len() {
            return Err(BatchError::Length {
                claimed: header.batch_len as i64,
                found: batch.len(),
            });
        }
        let walk = RecordParser::new(&header, rules);
        Ok(Self {
            batch,
            header,
            summed: CRC_FROM,
            crc: 0,
            limits,
            walk,
            input: Input::Closed(scratch),
        })
    }

    /// Whether the batch holds memory of a decompressor between steps.
    #[must_use]
    pub fn holds_memory(&self) -> bool {
        matches!(self.input, Input::Stream(_))
    }

    /// Does the next step, of a fraction of a millisecond. Returns the result once the whole batch
    /// was checked.
    pub fn step(&mut self) -> Result<Option<Validated>, BatchError> {
        if let Input::Closed(_) = self.input {
            if !self.sum()? {
                return Ok(None);
            }
            match self.walk.rules() {
                Rules { is_import: true, .. } => check_imported_header(&self.header)?,
                rules => check_header(&self.header, rules.append_time)?,
            }
            self.open()?;
        }
        let is_done = match &mut self.input {
            Input::Closed(_) => false,
            Input::Plain(at) => {
                *at += self.walk.feed(&self.batch[*at..], true, STEP_FIELDS)?;
                self.walk.is_done() && end_of_records(self.batch.len() - *at)?
            }
            Input::Stream(stream) => stream.step(&mut self.walk)?,
        };
        if !is_done {
            return Ok(None);
        }
        let (header, is_import) = (self.header, self.walk.rules().is_import);
        let max_timestamp = self.walk.finish()?;
        if is_import {
            let is_stamped = header.timestamp_type() == TimestampType::LogAppend;
            let corrected = if is_stamped { header } else { Header { max_timestamp, ..header } };
            return Ok(Some(Validated { header, corrected }));
        }
        if max_timestamp < 0 && self.header.base_timestamp >= 0 {
            // The header has a timestamp but no record does. The log would mistake this for an
            // unvalidated batch.
            return Err(BatchError::Field {
                field: "baseTimestamp",
                value: self.header.base_timestamp,
            });
        }
        let attributes = header.attributes & header::PRODUCER_ATTRIBUTES;
        Ok(Some(Validated { header, corrected: Header { attributes, max_timestamp, ..header } }))
    }

    /// Advances the checksum by one step. Returns true once it is verified.
    fn sum(&mut self) -> Result<bool, BatchError> {
        let to = self.batch.len().min(self.summed + STEP_CRC_BYTES);
        self.crc = crc32c::crc32c_append(self.crc, &self.batch[self.summed..to]);
        self.summed = to;
        if to < self.batch.len() {
            return Ok(false);
        }
        if self.crc != self.header.crc {
            return Err(BatchError::Crc { expected: self.header.crc, found: self.crc });
        }
        Ok(true)
    }

    fn open(&mut self) -> Result<(), BatchError> {
        let codec = self.header.compression()?;
        let Input::Closed(scratch) = std::mem::replace(&mut self.input, Input::Plain(HEADER_BYTES))
        else {
            return Ok(());
        };
        if codec == Compression::None {
            return Ok(());
        }
        let body = &self.batch[HEADER_BYTES..];
        let bytes_max = compress::stream_limit(codec, body, self.limits);
        scratch.window.resize(WINDOW_BYTES, 0);
        let source = compress::stream(codec, body, self.limits, &mut scratch.zstd)?;
        self.input = Input::Stream(Stream {
            source,
            window: &mut scratch.window,
            filled: 0,
            bytes: 0,
            bytes_max,
        });
        Ok(())
    }
}

impl Stream<'_> {
    /// Decompresses and checks about [`STEP_BYTES`]; true at the end of the last record.
    fn step(&mut self, walk: &mut RecordParser) -> Result<bool, BatchError> {
        let step_end = self.bytes + STEP_BYTES;
        loop {
            let is_last = self.fill(walk)?;
            let parsed = walk.feed(&self.window[..self.filled], is_last, u32::MAX)?;
            self.window.copy_within(parsed..self.filled, 0);
            self.filled -= parsed;
            if walk.is_done() {
                // The end of the stream is read as well: some codecs have a checksum there.
                return end_of_records(if self.filled == 0 && !is_last {
                    self.read(walk)?
                } else {
                    self.filled
                });
            }
            if is_last {
                return Err(walk.short());
            }
            if self.bytes >= step_end {
                return Ok(false);
            }
        }
    }

    /// Fills the window; true if nothing more will come.
    fn fill(&mut self, walk: &RecordParser) -> Result<bool, BatchError> {
        while self.filled < self.window.len() {
            let n = self.read(walk)?;
            if n == 0 {
                return Ok(true);
            }
            self.filled += n;
        }
        Ok(false)
    }

    fn read(&mut self, walk: &RecordParser) -> Result<usize, BatchError> {
        let n = self
            .source
            .read(&mut self.window[self.filled..])
            .map_err(|e| compress::decompress_error(walk.codec(), e))?;
        self.bytes += n;
        if self.bytes > self.bytes_max {
            return Err(BatchError::TooLarge { limit: self.bytes_max });
        }
        Ok(n)
    }
}

fn end_of_records(left: usize) -> Result<bool, BatchError> {
    if left == 0 { Ok(true) } else { Err(BatchError::Trailing(left)) }
}

/// Checks the header fields set by the producer. Leader-assigned fields are ignored, except that
/// the base offset must be 0, as in Kafka.
fn check_header(header: &Header, append_time: bool) -> Result<(), BatchError> {
    let field = |field, value| Err(BatchError::Field { field, value });
    if header.base_offset != 0 {
        return field("baseOffset", header.base_offset as i64);
    }
    if header.count == 0 || u64::from(header.count) != header.record_span() {
        return Err(BatchError::Count { count: header.count, offsets: header.record_span() });
    }
    if header.is_control() {
        return Err(BatchError::Control);
    }
    if append_time && header.timestamp_type() == TimestampType::LogAppend {
        return Err(BatchError::AppendTime);
    }
    if !header.is_idempotent() {
        return if header.is_transactional() {
            field("producerId", header.producer_id)
        } else {
            Ok(())
        };
    }
    if header.producer_epoch < 0 {
        return field("producerEpoch", i64::from(header.producer_epoch));
    }
    if header.base_sequence < 0 {
        return field("baseSequence", i64::from(header.base_sequence));
    }
    Ok(())
}

fn check_imported_header(header: &Header) -> Result<(), BatchError> {
    if header.count == 0 || u64::from(header.count) > header.record_span() {
        Err(BatchError::Count { count: header.count, offsets: header.record_span() })
    } else if header.is_control() {
        Err(BatchError::Control)
    } else if header.is_transactional() || (header.producer_id, header.producer_epoch) != (-1, -1) {
        Err(BatchError::Field { field: "producerId", value: header.producer_id })
    } else {
        Ok(())
    }
}

impl Validated {
    /// Corrects the max timestamp and clears attributes that producers may not set. Returns the
    /// updated header. `batch` must be the validated batch.
    pub fn apply(self, batch: &mut [u8]) -> Header {
        if self.corrected == self.header { self.header } else { self.corrected.rewrite(batch) }
    }
}

#[cfg(test)]
mod tests;
