//! Parses and updates the 61-byte batch header.

use crate::{BatchError, Compression};

/// Bytes before the first record.
pub const HEADER_BYTES: usize = 61;
/// Bytes before the fields that `batch len` counts.
const LEN_END: usize = 12;
/// Byte position of the CRC.
const CRC_AT: usize = 17;
/// Where the CRC's coverage begins.
pub(crate) const CRC_FROM: usize = 21;

const COMPRESSION_MASK: u16 = 0x07;
const LOG_APPEND_TIME: u16 = 0x08;
const TRANSACTIONAL: u16 = 0x10;
pub(crate) const CONTROL: u16 = 0x20;
pub(crate) const DELETE_HORIZON: u16 = 0x40;
/// Attribute bits that a producer may set.
pub(crate) const PRODUCER_ATTRIBUTES: u16 = COMPRESSION_MASK | TRANSACTIONAL;

/// Source of a batch's timestamps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TimestampType {
    /// Set by the producer (`CreateTime`).
    Create,
    /// Set by the server on append (`LogAppendTime`); `max_timestamp` applies to all records.
    LogAppend,
}

/// Producer fields of an idempotent batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Producer {
    /// The producer id.
    pub id: i64,
    /// The producer epoch.
    pub epoch: i16,
    /// Sequence of the first record.
    pub base_sequence: i32,
}

impl Producer {
    /// The highest byte of the ids of publishers, which append the events of document transactions.
    pub const PUBLISHER_PREFIX: i64 = 0x7e;

    /// The fields of a batch of events that is never repeated. Like any batch without a producer,
    /// it has the id -1, for which clients ignore the epoch.
    pub const LOCAL_PUBLISHER: Self = Self { id: -1, epoch: -2, base_sequence: -1 };

    /// Whether an id is that of a publisher. A publisher may repeat a batch after any time.
    #[must_use]
    pub fn is_publisher(id: i64) -> bool {
        id >> 56 == Self::PUBLISHER_PREFIX
    }
}

/// The parsed header of a record batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Header {
    /// Offset of the first record.
    pub base_offset: u64,
    /// Length of the whole batch, in bytes, with this header.
    pub batch_len: usize,
    /// The leader's epoch.
    pub leader_epoch: i32,
    /// CRC-32C over everything from the attributes on.
    pub crc: u32,
    /// Compression, timestamp type, transactional, control.
    pub attributes: u16,
    /// Offset of the last record less that of the first.
    pub last_offset_delta: u32,
    /// Base of the records' timestamp deltas, in Unix milliseconds: the first record's timestamp
    /// or, after compaction, [`Header::delete_horizon`].
    pub base_timestamp: i64,
    /// The largest timestamp, in milliseconds since 1970.
    pub max_timestamp: i64,
    /// The idempotent producer, -1 if none.
    pub producer_id: i64,
    /// Its epoch, -1 if none.
    pub producer_epoch: i16,
    /// Sequence of the first record, -1 if none.
    pub base_sequence: i32,
    /// Records in the batch.
    pub count: u32,
}

fn array<const N: usize>(bytes: &[u8], at: usize) -> [u8; N] {
    let mut out = [0; N];
    out.copy_from_slice(&bytes[at..at + N]);
    out
}

fn field(name: &'static str, ok: bool, value: i64) -> Result<(), BatchError> {
    if ok { Ok(()) } else { Err(BatchError::Field { field: name, value }) }
}

impl Header {
    /// Returns the commit time of the events of a document transaction, in milliseconds since 1970.
    /// `None` for any other batch, and if compaction has replaced that time.
    #[must_use]
    pub fn event_ms(&self) -> Option<i64> {
        let Producer { id, epoch, .. } = Producer::LOCAL_PUBLISHER;
        let is_event = Producer::is_publisher(self.producer_id)
            || (self.producer_id, self.producer_epoch) == (id, epoch);
        (is_event && self.delete_horizon().is_none()).then_some(self.base_timestamp)
    }

    /// Parses a header and checks the ranges of its fields. The records and CRC are not checked,
    /// and `batch_len` may exceed `bytes.len()`.
    pub fn parse(bytes: &[u8]) -> Result<Self, BatchError> {
        if bytes.len() < HEADER_BYTES {
            return Err(BatchError::Short {
                what: "batch header",
                wanted: HEADER_BYTES,
                left: bytes.len(),
            });
        }
        let magic = bytes[16] as i8;
        if magic != 2 {
            return Err(BatchError::Magic(magic));
        }
        let base_offset = i64::from_be_bytes(array(bytes, 0));
        field("baseOffset", base_offset >= 0, base_offset)?;
        let len = i32::from_be_bytes(array(bytes, 8));
        field("batchLength", len >= (HEADER_BYTES - LEN_END) as i32, i64::from(len))?;
        let last_offset_delta = i32::from_be_bytes(array(bytes, 23));
        let count = i32::from_be_bytes(array(bytes, 57));
        field("lastOffsetDelta", last_offset_delta >= 0, i64::from(last_offset_delta))?;
        // A compacted batch may have fewer records than offsets, never more.
        field(
            "recordsCount",
            count >= 0 && i64::from(count) <= i64::from(last_offset_delta) + 1,
            i64::from(count),
        )?;
        let end = base_offset.checked_add(i64::from(last_offset_delta) + 1);
        field("baseOffset", end.is_some(), base_offset)?;
        Ok(Self {
            base_offset: base_offset as u64,
            batch_len: len as usize + LEN_END,
            leader_epoch: i32::from_be_bytes(array(bytes, 12)),
            crc: u32::from_be_bytes(array(bytes, 17)),
            attributes: u16::from_be_bytes(array(bytes, 21)),
            last_offset_delta: last_offset_delta as u32,
            base_timestamp: i64::from_be_bytes(array(bytes, 27)),
            max_timestamp: i64::from_be_bytes(array(bytes, 35)),
            producer_id: i64::from_be_bytes(array(bytes, 43)),
            producer_epoch: i16::from_be_bytes(array(bytes, 51)),
            base_sequence: i32::from_be_bytes(array(bytes, 53)),
            count: count as u32,
        })
    }

    /// Returns the number of offsets that the batch covers.
    #[must_use]
    pub fn record_span(&self) -> u64 {
        u64::from(self.last_offset_delta) + 1
    }

    /// Offset after the last record.
    #[must_use]
    pub fn next_offset(&self) -> u64 {
        self.base_offset + self.record_span()
    }

    /// How the records are compressed.
    pub fn compression(&self) -> Result<Compression, BatchError> {
        let bits = self.attributes & COMPRESSION_MASK;
        Compression::from_attributes(bits).ok_or(BatchError::Codec(bits as u8))
    }

    /// Returns the source of the timestamps.
    #[must_use]
    pub fn timestamp_type(&self) -> TimestampType {
        if self.attributes & LOG_APPEND_TIME == 0 {
            TimestampType::Create
        } else {
            TimestampType::LogAppend
        }
    }

    /// Whether the batch belongs to a transaction.
    #[must_use]
    pub fn is_transactional(&self) -> bool {
        self.attributes & TRANSACTIONAL != 0
    }

    /// Whether this is a control batch, which has no application records.
    #[must_use]
    pub fn is_control(&self) -> bool {
        self.attributes & CONTROL != 0
    }

    /// Returns the time from which compaction may remove the batch's tombstones, in Unix
    /// milliseconds (KIP-534). Only compaction sets it; a value from a producer must be ignored.
    #[must_use]
    pub fn delete_horizon(&self) -> Option<i64> {
        (self.attributes & DELETE_HORIZON != 0).then_some(self.base_timestamp)
    }

    /// Whether an idempotent producer sent it.
    #[must_use]
    pub fn is_idempotent(&self) -> bool {
        self.producer_id >= 0
    }

    /// Writes the header over that of a batch whose CRC is right, and corrects the CRC. Returns the
    /// header as it is now.
    pub(crate) fn rewrite(self, bytes: &mut [u8]) -> Self {
        reseal(bytes, |bytes| self.write(bytes));
        Self { crc: u32::from_be_bytes(array(bytes, CRC_AT)), ..self }
    }

    /// Writes the header over the first 61 bytes of `bytes`, as it is, with this CRC.
    pub(crate) fn write(&self, bytes: &mut [u8]) {
        bytes[0..8].copy_from_slice(&(self.base_offset as i64).to_be_bytes());
        bytes[8..12].copy_from_slice(&((self.batch_len - LEN_END) as i32).to_be_bytes());
        bytes[12..16].copy_from_slice(&self.leader_epoch.to_be_bytes());
        bytes[16] = 2;
        bytes[17..21].copy_from_slice(&self.crc.to_be_bytes());
        bytes[21..23].copy_from_slice(&self.attributes.to_be_bytes());
        bytes[23..27].copy_from_slice(&(self.last_offset_delta as i32).to_be_bytes());
        bytes[27..35].copy_from_slice(&self.base_timestamp.to_be_bytes());
        bytes[35..43].copy_from_slice(&self.max_timestamp.to_be_bytes());
        bytes[43..51].copy_from_slice(&self.producer_id.to_be_bytes());
        bytes[51..53].copy_from_slice(&self.producer_epoch.to_be_bytes());
        bytes[53..57].copy_from_slice(&self.base_sequence.to_be_bytes());
        bytes[57..61].copy_from_slice(&(self.count as i32).to_be_bytes());
    }
}

/// Checks one whole batch, all of `bytes`: the fields of its header, its length and its CRC.
///
/// Its records are not parsed: [`crate::validate`] does that with what clients produce.
pub fn check(bytes: &[u8]) -> Result<Header, BatchError> {
    let header = Header::parse(bytes)?;
    if header.batch_len != bytes.len() {
        return Err(BatchError::Length { claimed: header.batch_len as i64, found: bytes.len() });
    }
    header.compression()?;
    let found = crc32c::crc32c(&bytes[CRC_FROM..]);
    if found != header.crc {
        return Err(BatchError::Crc { expected: header.crc, found });
    }
    Ok(header)
}

/// Sets the leader-assigned fields, which the CRC does not cover. `bytes` must have passed
/// [`check`].
pub fn stamp(bytes: &mut [u8], base_offset: u64, leader_epoch: i32) {
    bytes[0..8].copy_from_slice(&(base_offset as i64).to_be_bytes());
    bytes[12..16].copy_from_slice(&leader_epoch.to_be_bytes());
}

/// Sets the log append time and updates the CRC. `bytes` must have passed [`check`].
pub fn stamp_append_time(bytes: &mut [u8], ms: i64) {
    reseal(bytes, |bytes| {
        let attributes = u16::from_be_bytes(array(bytes, 21)) | LOG_APPEND_TIME;
        bytes[21..23].copy_from_slice(&attributes.to_be_bytes());
        bytes[35..43].copy_from_slice(&ms.to_be_bytes());
    });
}

/// Replaces the producer fields and recomputes the CRC, for a resend in a new epoch. `bytes` must
/// come from [`Builder::build`](crate::Builder::build).
pub fn stamp_producer(bytes: &mut [u8], producer: Producer) {
    bytes[43..51].copy_from_slice(&producer.id.to_be_bytes());
    bytes[51..53].copy_from_slice(&producer.epoch.to_be_bytes());
    bytes[53..57].copy_from_slice(&producer.base_sequence.to_be_bytes());
    seal(bytes);
}

/// Makes a batch belong to no producer and no transaction. `bytes` must have passed [`check`].
pub fn strip_producer(bytes: &mut [u8]) {
    reseal(bytes, |bytes| {
        bytes[22] &= !0x10;
        bytes[43..57].fill(0xff);
    });
}

/// Modifies the header of a batch with a valid CRC and updates the CRC without reading the records.
/// A CRC is linear, so the change in the header's CRC determines the change in the batch's.
fn reseal(bytes: &mut [u8], change: impl FnOnce(&mut [u8])) {
    let of_header = |bytes: &[u8]| crc32c::crc32c(&bytes[CRC_FROM..HEADER_BYTES]);
    let (crc, before) = (u32::from_be_bytes(array(bytes, CRC_AT)), of_header(bytes));
    change(bytes);
    let changed = crc32c::crc32c_combine(before ^ of_header(bytes), 0, bytes.len() - HEADER_BYTES);
    bytes[CRC_AT..CRC_FROM].copy_from_slice(&(crc ^ changed).to_be_bytes());
}

/// Recomputes and stores the CRC after fields were changed in place. `bytes` must have passed
/// [`check`].
pub fn seal(bytes: &mut [u8]) {
    let crc = crc32c::crc32c(&bytes[CRC_FROM..]);
    bytes[17..21].copy_from_slice(&crc.to_be_bytes());
}

/// Iterates over concatenated batches, yielding each header and the batch's bytes. Stops after the
/// first error. CRCs are not checked.
pub fn split(bytes: &[u8]) -> impl Iterator<Item = Result<(Header, &[u8]), BatchError>> {
    let mut rest = bytes;
    std::iter::from_fn(move || {
        if rest.is_empty() {
            return None;
        }
        let header = match Header::parse(rest) {
            Ok(header) if header.batch_len <= rest.len() => header,
            Ok(header) => {
                let left = std::mem::take(&mut rest).len();
                return Some(Err(BatchError::Length {
                    claimed: header.batch_len as i64,
                    found: left,
                }));
            }
            Err(error) => {
                rest = &[];
                return Some(Err(error));
            }
        };
        let (batch, behind) = rest.split_at(header.batch_len);
        rest = behind;
        Some(Ok((header, batch)))
    })
}
