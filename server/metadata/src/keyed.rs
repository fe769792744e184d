//! Keyed records, which persist state in the compacted internal topics.
//!
//! `__meta` holds the [`crate::catalog`], and `__consumer_offsets` holds the committed offsets of
//! `millpond_coordinator`. Both are pure state machines: a *plan* returns records, the node appends
//! them atomically **as one batch**, waits for the sync, and then passes each to `apply`. Replaying
//! the topic from its start through `apply` produces the same state, with or without compaction.

use bytes::Bytes;

/// One record: the last value of a key is the state of that key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    /// Record key. Never empty.
    pub key: Bytes,
    /// The new state; `None` is a tombstone and deletes it.
    pub value: Option<Bytes>,
}

/// A record that cannot be applied: corrupt despite a valid checksum, or written by a newer
/// version.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("record {key} of {topic} cannot be read: {why}")]
pub struct BadRecord {
    /// The internal topic.
    pub topic: &'static str,
    /// Record key, lossily converted to UTF-8.
    pub key: String,
    /// Reason why the record is invalid.
    pub why: String,
}

impl BadRecord {
    /// Returns advice for the operator.
    #[must_use]
    pub fn advice(&self) -> &'static str {
        "the data directory was written by a newer version of Millpond, or is damaged: start \
         the version that wrote it, or restore a copy"
    }

    /// Creates the error for the record of `topic` that has this key.
    pub fn new(topic: &'static str, key: &[u8], why: impl Into<String>) -> Self {
        Self { topic, key: String::from_utf8_lossy(key).into_owned(), why: why.into() }
    }
}
