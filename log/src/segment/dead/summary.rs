//! The summary of a collection's segment, and its encoding. No I/O.
//!
//! ```text
//!   | MPD1 | crc u32 | len u32 | horizon u64 | records u64 | bytes u64 | tombstone bytes u64 |
//!   | oldest tombstone i64 | samples | named offsets |
//!   list of offsets, ascending: | n u32 | n x difference to the previous one, LEB128 |
//! ```
//!
//! The CRC covers the `len` bytes after `len`. It starts with the group id and the segment's offset
//! range, which are not stored.

use crate::{deadlines::NEVER, segment::format::Damage};
use bytes::BufMut;
use millpond_batch::Record;
use millpond_runtime::{GroupId, Offset, codec::Reader};
use std::ops::Range;

const MAGIC: [u8; 4] = *b"MPD1";
/// Samples per segment. The estimate of its dead bytes has a standard error of at most 4.4 %.
pub(super) const SAMPLES: u64 = 128;
/// Assumed size of a record besides its key and value, in bytes.
const RECORD_OVERHEAD_BYTES: usize = 32;

/// The records of a segment in numbers. Sizes are uncompressed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Contents {
    /// Horizon of the pass that wrote the segment, or 0. No record before it names one in here.
    pub(super) horizon: Offset,
    pub(super) records: u64,
    pub(super) bytes: u64,
    pub(super) tombstone_bytes: u64,
    /// Lowest timestamp of a tombstone, or [`NEVER`].
    pub(super) oldest_tombstone_ms: i64,
    /// Ascending offsets that each stand for an equal share of `bytes`. Large records repeat.
    pub(super) samples: Vec<u64>,
}

/// Everything that compaction needs of a segment without reading its records.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Summary {
    pub(super) contents: Contents,
    /// Ascending offsets that its records, present or removed, name as their previous version.
    pub(super) named: Vec<u64>,
}

/// The segment that a summary belongs to.
pub(super) struct Owner {
    pub(super) group: GroupId,
    pub(super) offsets: Range<u64>,
}

impl Owner {
    fn crc(&self, body: &[u8]) -> u32 {
        let mut hash = crc32fast::Hasher::new();
        for n in [self.group.0, self.offsets.start, self.offsets.end] {
            hash.update(&n.to_le_bytes());
        }
        hash.update(body);
        hash.finalize()
    }
}

impl Summary {
    /// Returns the named offsets within `range`.
    pub(super) fn named_in(&self, range: Range<u64>) -> &[u64] {
        let from = &self.named[self.named.partition_point(|offset| *offset < range.start)..];
        &from[..from.partition_point(|offset| *offset < range.end)]
    }

    pub(super) fn encode(&self, owner: &Owner) -> Vec<u8> {
        let (contents, mut body) = (&self.contents, Vec::new());
        for n in [contents.horizon.0, contents.records, contents.bytes, contents.tombstone_bytes] {
            body.put_u64_le(n);
        }
        body.put_i64_le(contents.oldest_tombstone_ms);
        put_offsets(&contents.samples, &mut body);
        put_offsets(&self.named, &mut body);
        let (crc, len) = (owner.crc(&body).to_le_bytes(), (body.len() as u32).to_le_bytes());
        [&MAGIC[..], &crc, &len, &body].concat()
    }

    /// Decodes and checks a summary, which padding may follow.
    pub(super) fn decode(bytes: &[u8], owner: &Owner) -> Result<Self, Damage> {
        let mut r = Reader::new(bytes);
        let (magic, crc, len) = (r.take(4)?, r.u32()?, r.u32()?);
        let body = r.take(len as usize)?;
        if magic != MAGIC || crc != owner.crc(body) {
            return Err(Damage("the segment summary has a wrong magic or checksum".into()));
        }
        let mut r = Reader::new(body);
        let contents = Contents {
            horizon: Offset(r.u64()?),
            records: r.u64()?,
            bytes: r.u64()?,
            tombstone_bytes: r.u64()?,
            oldest_tombstone_ms: r.i64()?,
            samples: read_offsets(&mut r, owner.offsets.end)?,
        };
        if contents.records.max(contents.tombstone_bytes) > contents.bytes
            || contents.bytes > 1 << 40
            || contents.samples.len() as u64 > SAMPLES
        {
            return Err(Damage("the segment summary has impossible sizes".into()));
        }
        Ok(Self { contents, named: read_offsets(&mut r, owner.offsets.end)? })
    }
}

fn put_offsets(offsets: &[u64], out: &mut Vec<u8>) {
    out.put_u32_le(offsets.len() as u32);
    let mut before = 0;
    for &offset in offsets {
        let mut rest = offset - std::mem::replace(&mut before, offset);
        while rest >= 0x80 {
            out.push(rest as u8 | 0x80);
            rest >>= 7;
        }
        out.push(rest as u8);
    }
}

/// Reads a list of offsets, all below `end`.
fn read_offsets(r: &mut Reader<'_>, end: u64) -> Result<Vec<u64>, Damage> {
    let count = r.u32()? as usize;
    let (mut offsets, mut offset) = (Vec::with_capacity(count.min(r.left())), 0_u64);
    for _ in 0..count {
        for shift in (0..u64::BITS).step_by(7) {
            let byte = r.u8()?;
            offset = offset.saturating_add(u64::from(byte & 0x7f) << shift);
            if byte < 0x80 {
                break;
            }
        }
        if offset >= end {
            return Err(Damage(format!("the summary of a segment up to {end} lists {offset}")));
        }
        offsets.push(offset);
    }
    Ok(offsets)
}

/// Builds the summary of a segment from its records, in order.
pub(super) struct SummaryBuilder {
    summary: Summary,
    /// Offset of each record, with the bytes up to its end.
    ends: Vec<(u64, u64)>,
}

impl SummaryBuilder {
    pub(super) fn new(horizon: Offset) -> Self {
        let contents = Contents { horizon, oldest_tombstone_ms: NEVER, ..Contents::default() };
        Self { summary: Summary { contents, named: Vec::new() }, ends: Vec::new() }
    }

    pub(super) fn add(&mut self, record: &Record) {
        let contents = &mut self.summary.contents;
        let payload: usize = record.key.iter().chain(&record.value).map(|part| part.len()).sum();
        let bytes = (RECORD_OVERHEAD_BYTES + payload) as u64;
        contents.records += 1;
        contents.bytes += bytes;
        // A rewrite keeps the last record before the horizon, so that one must not cause another.
        if record.is_tombstone() && record.offset + 1 != contents.horizon.0 {
            contents.tombstone_bytes += bytes;
            contents.oldest_tombstone_ms = contents.oldest_tombstone_ms.min(record.timestamp);
        }
        self.ends.push((record.offset, contents.bytes));
    }

    /// Adds named offsets, in any order.
    pub(super) fn name(&mut self, offsets: impl IntoIterator<Item = u64>) {
        self.summary.named.extend(offsets);
    }

    /// Completes the summary. Sorts, so it belongs on the thread pool.
    pub(super) fn finish(self) -> Summary {
        let Self { mut summary, ends } = self;
        summary.named.sort_unstable();
        summary.named.dedup();
        let bytes = summary.contents.bytes;
        let sample = |n: u64| {
            // The jitter keeps a periodic workload from hitting all samples or none.
            let jitter = (n * n + bytes).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 56;
            let byte = bytes * (n * 256 + jitter) / (SAMPLES * 256);
            ends.get(ends.partition_point(|(_, end)| *end <= byte)).map(|(offset, _)| *offset)
        };
        summary.contents.samples = (0..SAMPLES).filter_map(sample).collect();
        summary.contents.samples.sort_unstable();
        summary
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn summary_round_trips_and_any_change_is_detected() {
        let owner = Owner { group: GroupId(3), offsets: 1 << 50..1 << 60 };
        let mut builder = SummaryBuilder::new(Offset(1 << 61));
        builder.name([(1 << 60) - 1, 0, 127, 255, 127]);
        let summary = builder.finish();
        assert_eq!(summary.named_in(1..256), [127, 255]);
        let bytes = summary.encode(&owner);
        assert_eq!(Summary::decode(&bytes, &owner), Ok(summary));
        for at in 0..bytes.len() {
            let mut changed = bytes.clone();
            changed[at] ^= 1;
            assert!(Summary::decode(&changed, &owner).is_err(), "byte {at}");
            assert!(Summary::decode(&bytes[..at], &owner).is_err(), "{at} bytes");
        }
        assert!(Summary::decode(&bytes, &Owner { group: GroupId(4), ..owner }).is_err());
    }
}
