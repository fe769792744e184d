//! Streaming record parser that accepts chunks of any length and does not buffer them.
//!
//! ```text
//!   Record       | length | attributes | timestamp delta | offset delta | key len | key |
//!   Value        | value len | value |
//!   Headers      | n |, then n times:
//!   HeaderKey    | key len | key |
//!   HeaderValue  | value len | value |
//! ```

use super::Rules;
use crate::{
    BatchError, Compression, Header, RecordError, RecordFault, error::RECORD_ERRORS_MAX, varint,
};

/// Contiguous bytes needed to parse a record prefix: the length, the attribute byte and three more
/// varints.
const FIELDS_BYTES_MAX: usize = 4 * varint::BYTES_MAX + 1;
/// Sentinel for a missing timestamp.
const NO_TIMESTAMP: i64 = -1;

/// Next field to parse after the skipped bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Next {
    Record,
    Value,
    Headers,
    HeaderKey,
    HeaderValue,
    End,
}

/// Parser state between two chunks.
#[derive(Debug)]
pub(super) struct RecordParser {
    rules: Rules,
    codec: Compression,
    base_timestamp: i64,
    count: u32,
    /// The offset deltas that are still free.
    deltas: std::ops::Range<i64>,
    /// Records that were parsed to their end.
    records: u32,
    next: Next,
    /// Remaining key or value bytes to skip.
    skip: usize,
    /// Bytes of the current record that are left, those to skip included.
    left: usize,
    /// Headers of the current record that are left.
    headers: usize,
    max_timestamp: i64,
    errors: Vec<RecordError>,
    errors_count: u32,
}

impl RecordParser {
    pub(super) fn new(header: &Header, rules: Rules) -> Self {
        Self {
            rules,
            codec: header.compression().unwrap_or_default(),
            base_timestamp: header.base_timestamp,
            count: header.count,
            deltas: 0..header.record_span() as i64,
            records: 0,
            next: Next::Record,
            skip: 0,
            left: 0,
            headers: 0,
            max_timestamp: NO_TIMESTAMP,
            errors: Vec::new(),
            errors_count: 0,
        }
    }

    pub(super) fn rules(&self) -> Rules {
        self.rules
    }

    pub(super) fn codec(&self) -> Compression {
        self.codec
    }

    /// Whether the last record has ended.
    pub(super) fn is_done(&self) -> bool {
        self.records == self.count
    }

    /// Parses at most `fields_max` keys, values and headers from `piece` and returns the bytes
    /// consumed.
    ///
    /// The caller passes the remainder again, followed by more input.
    pub(super) fn feed(
        &mut self,
        piece: &[u8],
        is_last: bool,
        fields_max: u32,
    ) -> Result<usize, BatchError> {
        let mut rest = piece;
        let mut fields = 0;
        while self.records < self.count && fields < fields_max {
            fields += 1;
            if self.skip > 0 {
                let n = self.skip.min(rest.len());
                rest = &rest[n..];
                self.skip -= n;
                self.left -= n;
                if self.skip > 0 {
                    if is_last {
                        return Err(self.short());
                    }
                    break;
                }
            }
            if self.next != Next::End && rest.len() < FIELDS_BYTES_MAX && !is_last {
                break;
            }
            self.fields(&mut rest).map_err(|error| self.at_record(error))?;
        }
        Ok(piece.len() - rest.len())
    }

    /// Returns the error for a batch that ends inside a record or before the last one.
    pub(super) fn short(&self) -> BatchError {
        self.at_record(BatchError::Short { what: "record", wanted: self.skip.max(1), left: 0 })
    }

    fn at_record(&self, error: BatchError) -> BatchError {
        BatchError::Record { index: self.records, error: Box::new(error) }
    }

    /// Returns the max timestamp of the records, or the per-record errors.
    pub(super) fn finish(&mut self) -> Result<i64, BatchError> {
        if self.errors_count == 0 {
            return Ok(self.max_timestamp);
        }
        Err(BatchError::Records {
            count: self.errors_count,
            first: std::mem::take(&mut self.errors),
        })
    }

    /// Parses the fields up to the next key or value.
    fn fields(&mut self, rest: &mut &[u8]) -> Result<(), BatchError> {
        if self.next == Next::Record {
            let len = varint::take(rest, "record length")?;
            self.left = usize::try_from(len)
                .map_err(|_| BatchError::Field { field: "record length", value: len })?;
        }
        // A field does not reach beyond its record.
        let mut body = &rest[..self.left.min(rest.len())];
        let before = body.len();
        let skip = match self.next {
            Next::Record => self.record(&mut body)?,
            Next::Value => nullable(&mut body, "record value")?.unwrap_or(0),
            Next::Headers => {
                let count = varint::take(&mut body, "record headers count")?;
                // Each header takes two bytes at the least.
                let possible = (self.left - (before - body.len())) / 2;
                let fits = usize::try_from(count).ok().filter(|count| *count <= possible);
                self.headers =
                    fits.ok_or(BatchError::Field { field: "record headers count", value: count })?;
                0
            }
            Next::HeaderKey => nullable(&mut body, "record header key")?
                .ok_or(BatchError::Field { field: "record header key", value: -1 })?,
            Next::HeaderValue => {
                self.headers -= 1;
                nullable(&mut body, "record header value")?.unwrap_or(0)
            }
            Next::End => 0,
        };
        let taken = before - body.len();
        *rest = &rest[taken..];
        self.left -= taken;
        if skip > self.left {
            return Err(BatchError::Short { what: "record", wanted: skip, left: self.left });
        }
        self.skip = skip;
        self.next = match self.next {
            Next::Record => Next::Value,
            Next::Value => Next::Headers,
            Next::HeaderKey => Next::HeaderValue,
            Next::Headers | Next::HeaderValue if self.headers > 0 => Next::HeaderKey,
            // The value of the last header is still to be skipped.
            Next::HeaderValue if skip > 0 => Next::End,
            Next::Headers | Next::HeaderValue | Next::End => return self.end(),
        };
        Ok(())
    }

    fn end(&mut self) -> Result<(), BatchError> {
        if self.left > 0 {
            return Err(BatchError::Trailing(self.left));
        }
        self.next = Next::Record;
        self.records += 1;
        Ok(())
    }

    /// Parses a record up to its key and returns the key length.
    fn record(&mut self, body: &mut &[u8]) -> Result<usize, BatchError> {
        let (_attributes, mut rest) = body.split_first().ok_or(BatchError::Short {
            what: "record attributes",
            wanted: 1,
            left: 0,
        })?;
        let delta = varint::take(&mut rest, "timestampDelta")?;
        let offset = varint::take(&mut rest, "offsetDelta")?;
        let key = nullable(&mut rest, "record key")?;
        *body = rest;
        if offset != self.deltas.start && !self.rules.is_import || !self.deltas.contains(&offset) {
            return Err(BatchError::Field { field: "offsetDelta", value: offset });
        }
        self.deltas.start = offset + 1;
        // Wraps on overflow, as the reader does.
        let timestamp = self.base_timestamp.wrapping_add(delta);
        self.max_timestamp = self.max_timestamp.max(timestamp);
        let is_out_of_range =
            timestamp < self.rules.timestamp_min || timestamp > self.rules.timestamp_max;
        if self.rules.needs_keys && key.is_none() {
            self.refuse(RecordFault::NoKey);
        } else if is_out_of_range && timestamp != NO_TIMESTAMP {
            let Rules { timestamp_min: min, timestamp_max: max, .. } = self.rules;
            self.refuse(RecordFault::Timestamp { found: timestamp, min, max });
        }
        Ok(key.unwrap_or(0))
    }

    /// Notes a record that violates the topic's rules. Validation continues, so that the response
    /// can list the rejected records.
    #[cold]
    fn refuse(&mut self, fault: RecordFault) {
        self.errors_count += 1;
        if self.errors.len() < RECORD_ERRORS_MAX {
            self.errors.push(RecordError { index: self.records, fault });
        }
    }
}

/// The length of a key or value; `None` is null.
fn nullable(bytes: &mut &[u8], what: &'static str) -> Result<Option<usize>, BatchError> {
    match varint::take(bytes, what)? {
        -1 => Ok(None),
        len => usize::try_from(len)
            .map(Some)
            .map_err(|_| BatchError::Field { field: what, value: len }),
    }
}
