//! Scans the offsets and timestamps of records, skipping keys and values.
//!
//! The batch is decompressed as a stream and discarded, so memory use does not grow with its
//! decompressed size. Skipped bytes are not validated.

use crate::{BatchError, DecompressLimits, HEADER_BYTES, Header, TimestampType, compress};
use bytes::Bytes;
use std::{
    cell::Cell,
    io::{BufRead, BufReader, Read},
};

/// Read buffer size, in bytes.
const PIECE_BYTES: usize = 16 * 1024;

/// Returns the offset and timestamp (Unix milliseconds) of the first record for which `wanted` is
/// true.
///
/// # Errors
/// If the batch cannot be decompressed up to that record within `limits`, or an earlier record is
/// malformed.
pub fn find(
    batch: &Bytes,
    limits: DecompressLimits,
    wanted: impl Fn(u64, i64) -> bool,
) -> Result<Option<(u64, i64)>, BatchError> {
    let header = Header::parse(batch)?;
    if header.batch_len != batch.len() {
        return Err(BatchError::Length { claimed: header.batch_len as i64, found: batch.len() });
    }
    let codec = header.compression()?;
    let mut context = None;
    let mut stream = BufReader::with_capacity(
        PIECE_BYTES,
        compress::stream(codec, &batch[HEADER_BYTES..], limits, &mut context)?,
    );
    let failed = |e: std::io::Error| BatchError::Decompress { codec, message: e.to_string() };
    for _ in 0..header.count {
        let len = varint(&mut stream, "record length", failed)?;
        let len = u64::try_from(len)
            .map_err(|_| BatchError::Field { field: "record length", value: len })?;
        let mut record = (&mut stream).take(len);
        let mut attributes = [0];
        record.read_exact(&mut attributes).map_err(failed)?;
        let time = varint(&mut record, "timestampDelta", failed)?;
        let offset = varint(&mut record, "offsetDelta", failed)?;
        let offset = u32::try_from(offset)
            .ok()
            .filter(|offset| *offset <= header.last_offset_delta)
            .ok_or(BatchError::Field { field: "offsetDelta", value: offset })?;
        let offset = header.base_offset + u64::from(offset);
        let timestamp = match header.timestamp_type() {
            TimestampType::LogAppend => header.max_timestamp,
            TimestampType::Create => header.base_timestamp.wrapping_add(time),
        };
        if wanted(offset, timestamp) {
            return Ok(Some((offset, timestamp)));
        }
        skip(&mut record).map_err(failed)?;
        if record.limit() > 0 {
            return Err(BatchError::Short {
                what: "record",
                wanted: len as usize,
                left: (len - record.limit()) as usize,
            });
        }
    }
    Ok(None)
}

/// Whether the header has no max timestamp although the first record has a timestamp. Such batches
/// were stored before [`crate::validate`] began to correct them.
#[must_use]
pub fn lacks_max_timestamp(header: &Header) -> bool {
    header.max_timestamp < 0
        && header.base_timestamp >= 0
        && header.timestamp_type() == TimestampType::Create
}

/// Returns the largest timestamp of a batch in Unix milliseconds, or `None` if its records have
/// none. Scans the records if the header [omits it](lacks_max_timestamp).
#[must_use]
pub fn batch_max_timestamp(batch: &Bytes, header: &Header) -> Option<i64> {
    if !lacks_max_timestamp(header) {
        return Some(header.max_timestamp).filter(|ms| *ms >= 0);
    }
    let newest = Cell::new(header.max_timestamp);
    // On a parse error, use the maximum of the preceding records.
    let _ = find(batch, DecompressLimits::default(), |_, timestamp| {
        newest.set(newest.get().max(timestamp));
        false
    });
    Some(newest.get()).filter(|ms| *ms >= 0)
}

/// Discards the rest of the stream.
fn skip(stream: &mut impl BufRead) -> std::io::Result<()> {
    loop {
        let n = stream.fill_buf()?.len();
        if n == 0 {
            return Ok(());
        }
        stream.consume(n);
    }
}

fn varint(
    stream: &mut impl Read,
    field: &'static str,
    failed: impl Fn(std::io::Error) -> BatchError,
) -> Result<i64, BatchError> {
    let mut z = 0_u64;
    for n in 0..10 {
        let mut byte = [0];
        stream.read_exact(&mut byte).map_err(&failed)?;
        // The tenth byte can hold only one bit.
        if n == 9 && byte[0] > 1 {
            break;
        }
        z |= u64::from(byte[0] & 0x7f) << (7 * n);
        if byte[0] & 0x80 == 0 {
            return Ok((z >> 1) as i64 ^ -((z & 1) as i64));
        }
    }
    Err(BatchError::Field { field, value: i64::MAX })
}

#[cfg(test)]
mod tests;
