//! The records and raw batches returned by consumers and replays.

use super::times::TimeRange;
use crate::error::{Error, Result};
use bytes::Bytes;
use millpond_batch::{BatchError, DecompressLimits, Header, HeaderRef, Record, records};
use serde::de::DeserializeOwned;
use std::sync::Arc;

/// A consumed record.
///
/// The record shares its buffer with the fetch response (a few MiB) and keeps all of it alive. Copy
/// data that is retained for long.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConsumerRecord {
    /// Topic.
    pub topic: Arc<str>,
    /// The id that the topic had when the consumer began to read the partition.
    pub topic_id: u64,
    /// Partition.
    pub partition: u32,
    /// Offset, timestamp, key, value and headers.
    pub record: Record,
}

impl ConsumerRecord {
    /// The record's offset in its partition.
    #[must_use]
    pub fn offset(&self) -> u64 {
        self.record.offset
    }

    /// The create time or log append time, depending on the topic, in milliseconds since 1970.
    #[must_use]
    pub fn timestamp_ms(&self) -> i64 {
        self.record.timestamp
    }

    /// The key.
    #[must_use]
    pub fn key(&self) -> Option<&Bytes> {
        self.record.key.as_ref()
    }

    /// The value; `None` is a tombstone in a compacted topic.
    #[must_use]
    pub fn value(&self) -> Option<&Bytes> {
        self.record.value.as_ref()
    }

    /// The headers, in the order they were given.
    pub fn headers(&self) -> impl Iterator<Item = HeaderRef> {
        self.record.headers()
    }

    /// Parses the value as JSON. A missing value is parsed as `null`.
    ///
    /// # Errors
    /// If the value is not valid JSON for `T`.
    pub fn json<T: DeserializeOwned>(&self) -> Result<T> {
        let value = self.record.value.as_deref().unwrap_or(b"null");
        serde_json::from_slice(value).map_err(|e| Error::Json {
            doing: "reading a value as JSON",
            why: format!("{}-{} at offset {}: {e}", self.topic, self.partition, self.record.offset),
        })
    }
}

/// A whole batch as it is in the log (Kafka's RecordBatch, version 2); its checksum was checked.
///
/// It may contain records outside the range of offsets or times that was requested;
/// [`RecordBatch::records`] leaves those out.
#[derive(Clone, Debug)]
pub struct RecordBatch {
    pub(crate) topic: Arc<str>,
    pub(crate) topic_id: u64,
    pub(crate) partition: u32,
    pub(crate) header: Header,
    pub(crate) bytes: Bytes,
    pub(crate) from: u64,
    pub(crate) end: u64,
    pub(crate) times: TimeRange,
}

impl RecordBatch {
    /// Topic.
    #[must_use]
    pub fn topic(&self) -> &Arc<str> {
        &self.topic
    }

    /// Partition.
    #[must_use]
    pub fn partition(&self) -> u32 {
        self.partition
    }

    /// The batch header.
    #[must_use]
    pub fn header(&self) -> &Header {
        &self.header
    }

    /// The encoded batch, including its header.
    #[must_use]
    pub fn bytes(&self) -> &Bytes {
        &self.bytes
    }

    /// Iterates over the records within the requested range. Uncompressed records are not copied.
    ///
    /// # Errors
    /// If the batch cannot be decompressed. If a record cannot be parsed, the iterator yields an
    /// error and ends.
    pub fn records(&self) -> Result<impl Iterator<Item = Result<ConsumerRecord>> + '_> {
        let damaged = |source: BatchError| self.damaged(source);
        let all = records(&self.bytes, DecompressLimits::default()).map_err(damaged)?;
        let in_range = |r: &Record| {
            (self.from..self.end).contains(&r.offset) && self.times.contains(r.timestamp)
        };
        let wanted = all.filter(move |r| r.as_ref().map_or(true, in_range));
        Ok(wanted.map(move |record| match record {
            Ok(record) => Ok(ConsumerRecord {
                topic: Arc::clone(&self.topic),
                topic_id: self.topic_id,
                partition: self.partition,
                record,
            }),
            Err(source) => Err(self.damaged(source)),
        }))
    }

    fn damaged(&self, source: BatchError) -> Error {
        damaged(&self.topic, self.partition, self.header.base_offset, source)
    }
}

pub(crate) fn damaged(topic: &str, partition: u32, offset: u64, source: BatchError) -> Error {
    Error::Damaged { topic: topic.to_owned(), partition, offset, source }
}
