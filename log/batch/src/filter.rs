//! Filters the records of a batch for compaction.
//!
//! As in Kafka, offsets, timestamps, producer fields and `lastOffsetDelta` are preserved, so offset
//! ranges can be read from the headers alone. The result may have no records.
//!
//! A tombstone must be retained for a while after its first compaction, or a consumer that read the
//! value could miss the deletion. The delete horizon is stored in the batch (KIP-534): an attribute
//! bit marks the base timestamp as the time from which tombstones may be removed, and the records'
//! deltas are relative to it.

use crate::{
    BatchError, DecompressLimits, HEADER_BYTES, Record, TimestampType, builder,
    header::{DELETE_HORIZON, Header},
    records,
};
use bytes::{BufMut, Bytes, BytesMut};

/// Rebuilds the batch with only the records that `keep` accepts. Returns `None` if nothing changes,
/// or if compression runs out of memory.
///
/// `horizon_ms` is stored as [`Header::delete_horizon`] if a retained record is a tombstone. Fails
/// if the batch cannot be parsed completely.
pub fn retain(
    batch: &Bytes,
    limits: DecompressLimits,
    horizon_ms: Option<i64>,
    mut keep: impl FnMut(&Record) -> bool,
) -> Result<Option<BytesMut>, BatchError> {
    let all = records(batch, limits)?;
    let mut header = *all.header();
    let mut kept = Vec::new();
    let mut dropped = false;
    for record in all {
        let record = record?;
        if keep(&record) {
            kept.push(record);
        } else {
            dropped = true;
        }
    }
    let horizon_ms = horizon_ms.filter(|_| kept.iter().any(Record::is_tombstone));
    if !dropped && horizon_ms.is_none() {
        return Ok(None);
    }
    if let Some(ms) = horizon_ms {
        header.base_timestamp = ms;
        header.attributes |= DELETE_HORIZON;
    }
    Ok(rebuild(header, &kept, batch.len()))
}

/// The batch of `header` with just these records; `None` if the codec fails.
fn rebuild(mut header: Header, kept: &[Record], capacity: usize) -> Option<BytesMut> {
    let mut bytes = BytesMut::with_capacity(capacity);
    bytes.put_bytes(0, HEADER_BYTES);
    for record in kept {
        let timestamp = match header.timestamp_type() {
            TimestampType::LogAppend => 0,
            TimestampType::Create => record.timestamp.wrapping_sub(header.base_timestamp),
        };
        let delta = (record.offset - header.base_offset) as u32;
        let headers: Vec<_> = record.headers().map(|h| (h.key, h.value)).collect();
        builder::put_record(
            &mut bytes,
            timestamp,
            delta,
            record.key.as_deref(),
            record.value.as_deref(),
            &headers,
        );
    }
    header.count = kept.len() as u32;
    if header.timestamp_type() == TimestampType::Create {
        header.max_timestamp = kept.iter().map(|r| r.timestamp).max().unwrap_or(-1);
    }
    let codec = header.compression().ok()?;
    builder::finish(bytes, header, codec).ok()
}
