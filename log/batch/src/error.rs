//! Errors for invalid record batches.

use crate::Compression;
use std::fmt;

/// Maximum number of rejected records reported individually per batch.
pub const RECORD_ERRORS_MAX: usize = 10;

/// Reason why a batch is invalid. Every variant is caused by the input and is returned to the
/// sender.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum BatchError {
    /// The input is truncated.
    #[error("truncated {what}: need {wanted} bytes, {left} left")]
    Short {
        /// The item being read.
        what: &'static str,
        /// Bytes wanted.
        wanted: usize,
        /// Bytes left.
        left: usize,
    },
    /// The magic byte is not 2. Message sets from before Kafka 0.11 are not supported.
    #[error("record batch of magic {0}, only 2 is supported: use a client of Kafka 0.11 or newer")]
    Magic(i8),
    /// The length field and the bytes disagree.
    #[error("batch length mismatch: the header declares {claimed} bytes, found {found}")]
    Length {
        /// Total batch length declared by the header.
        claimed: i64,
        /// Actual length.
        found: usize,
    },
    /// CRC mismatch: the batch is corrupt.
    #[error("corrupt record batch: CRC-32C is {found:#010x}, expected {expected:#010x}")]
    Crc {
        /// CRC stored in the header.
        expected: u32,
        /// Computed CRC.
        found: u32,
    },
    /// A field has an invalid value.
    #[error("invalid {field}: {value}")]
    Field {
        /// Kafka's name of the field.
        field: &'static str,
        /// The invalid value.
        value: i64,
    },
    /// A codec number that Kafka does not have.
    #[error("compression codec {0} is unknown")]
    Codec(u8),
    /// Decompression failed.
    #[error("{codec} data cannot be decompressed: {message}")]
    Decompress {
        /// The codec.
        codec: Compression,
        /// The codec's error message.
        message: String,
    },
    /// More decompressed bytes than allowed.
    #[error("the batch decompresses to more than {limit} bytes")]
    TooLarge {
        /// The limit.
        limit: usize,
    },
    /// Bytes are left after the last record.
    #[error("{0} bytes follow the last record")]
    Trailing(usize),
    /// A produced batch is empty or has gaps in its offsets.
    #[error(
        "{count} records over {offsets} offsets: a produced batch must have at least one record \
         and no offset gaps"
    )]
    Count {
        /// Records.
        count: u32,
        /// Offsets.
        offsets: u64,
    },
    /// A client produced a control batch.
    #[error("clients are not allowed to write control records")]
    Control,
    /// A client set the timestamp type, which only the topic configuration determines.
    #[error("producers must not set the timestamp type to LogAppendTime")]
    AppendTime,
    /// A record is malformed.
    #[error("record {index} of the batch: {error}")]
    Record {
        /// Index of the record in the batch.
        index: u32,
        /// The parse error.
        error: Box<BatchError>,
    },
    /// The records are well-formed, but some violate the topic's rules.
    #[error(
        "{count} of the records are not accepted; record {}: {}",
        first[0].index, first[0].fault
    )]
    Records {
        /// Number of rejected records.
        count: u32,
        /// The first of them: at least one, at most [`RECORD_ERRORS_MAX`].
        first: Vec<RecordError>,
    },
}

/// A record that its topic does not accept.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RecordError {
    /// Index of the record in the batch.
    pub index: u32,
    /// Reason for the rejection.
    pub fault: RecordFault,
}

/// Why a topic does not accept a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RecordFault {
    /// The record has no key, and the topic is compacted.
    NoKey,
    /// Its timestamp is too far from the server's clock. All in milliseconds since 1970.
    Timestamp {
        /// The timestamp.
        found: i64,
        /// The earliest that is accepted.
        min: i64,
        /// The latest.
        max: i64,
    },
}

impl fmt::Display for RecordFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NoKey => f.write_str("a compacted topic does not accept records without a key"),
            Self::Timestamp { found, min, .. } if found < min => {
                write!(
                    f,
                    "timestamp {found} is too far in the past: the earliest that the topic \
                     accepts now is {min}"
                )
            }
            Self::Timestamp { found, max, .. } => {
                write!(
                    f,
                    "timestamp {found} is too far in the future: the latest that the topic \
                     accepts now is {max}"
                )
            }
        }
    }
}
