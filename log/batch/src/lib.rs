//! Kafka's RecordBatch v2: read, check, stamp and build, over plain bytes.
//!
//! All integers big-endian, as Kafka has them (Kafka protocol guide, "Record Batch"; KIP-98 for the
//! producer fields).
//!
//! ```text
//!   0             8           12             16          17    21     23
//!   | base offset | batch len | leader epoch | magic = 2 | crc | attr | last offset delta |
//!   27          35         43            51      53              57  61
//!   | base time | max time | producer id | epoch | base sequence | n | records ...
//! ```
//!
//! `batch len` counts the bytes after it; `crc` is CRC-32C over everything from `attr` on. The
//! leader can set the fields before `attr` without changing the CRC. Records are concatenated, use
//! varint fields, and are compressed together with the codec in `attr`.
//!
//! This crate does no I/O. It never panics on untrusted bytes and does not allocate by a declared
//! length before the data is present.
//!
//! Modules, in reading order:
//! - [`header`]: the first 61 bytes
//! - [`record`]: one record
//! - [`compress`]: the five codecs, with size limits
//! - [`records()`]: iterating over a batch's records
//! - [`scan`]: reading only offsets and timestamps
//! - [`builder`]: building batches
//! - [`filter`]: removing records for compaction
//! - [`marker`]: transaction markers
//! - [`partitioner`]: the partition of a key
//! - [`validate`]: validating produced batches

pub mod builder;
mod codec;
pub mod compress;
mod error;
pub mod filter;
pub mod header;
pub mod marker;
pub mod partitioner;
pub mod record;
pub mod records;
pub mod scan;
pub mod validate;
mod varint;

pub use builder::Builder;
pub use codec::Compression;
pub use compress::{DecompressLimits, Scratch};
pub use error::{BatchError, RECORD_ERRORS_MAX, RecordError, RecordFault};
pub use header::{
    HEADER_BYTES, Header, Producer, TimestampType, check, split, stamp, stamp_append_time,
    stamp_producer, strip_producer,
};
pub use marker::Marker;
pub use record::{HeaderRef, Record};
pub use records::{Records, records};
pub use validate::{Rules, Validated, Validation};

#[cfg(test)]
mod tests;
