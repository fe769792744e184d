//! The embedded consumer protocol: subscriptions and assignments (`ConsumerProtocolSubscription`,
//! `ConsumerProtocolAssignment`). The coordinator forwards them as opaque bytes; this module is for
//! code that inspects them.
//!
//! ```text
//!   | version i16 | topics: [string]                   | more ... |   a subscription
//!   | version i16 | topics: [string, partitions [i32]] | more ... |   an assignment
//! ```

use crate::{Reader, WireError, Writer};
use bytes::Bytes;
use millpond_wire::messages::TopicPartitions;

/// The protocol type of the groups that use this protocol.
pub const PROTOCOL_TYPE: &str = "consumer";
const PARTITIONS: &str = "assigned partitions";
const TOPICS: &str = "topics of a subscription";

/// Decodes the partitions of an assignment, ignoring later fields. Empty input is an empty
/// assignment.
pub fn assigned(bytes: &Bytes) -> Result<Vec<TopicPartitions>, WireError> {
    if bytes.is_empty() {
        return Ok(Vec::new());
    }
    let mut r = Reader::new(bytes.clone(), false);
    r.i16("version of an assignment")?;
    let topics = r.count(size_of::<i16>() + size_of::<i32>(), PARTITIONS)?;
    let mut all = Vec::new();
    for _ in 0..topics {
        let topic = r.string(PARTITIONS)?.to_string();
        let count = r.count(size_of::<i32>(), PARTITIONS)?;
        let mut partitions = Vec::with_capacity(count);
        for _ in 0..count {
            partitions.extend(u32::try_from(r.i32(PARTITIONS)?));
        }
        all.push(TopicPartitions { topic, partitions });
    }
    Ok(all)
}

/// Encodes an assignment in version 0, which every client can read.
#[must_use]
pub fn assignment(parts: &[TopicPartitions]) -> Bytes {
    let mut w = Writer::new(false);
    w.i16(0);
    w.count(parts.len());
    for part in parts {
        w.string(&part.topic);
        w.count(part.partitions.len());
        part.partitions.iter().for_each(|p| w.i32(*p as i32));
    }
    w.nullable_bytes(None);
    std::mem::take(w.raw()).freeze()
}

/// Encodes a subscription in version 0, without user data.
#[must_use]
pub fn subscription(topics: &[String]) -> Bytes {
    let mut w = Writer::new(false);
    w.i16(0);
    w.count(topics.len());
    topics.iter().for_each(|topic| w.string(topic));
    w.nullable_bytes(None);
    std::mem::take(w.raw()).freeze()
}

/// Decodes the topics of a subscription, ignoring later fields.
pub fn subscribed(bytes: &Bytes) -> Result<Vec<String>, WireError> {
    let mut r = Reader::new(bytes.clone(), false);
    r.i16("version of a subscription")?;
    let count = r.count(size_of::<i16>(), TOPICS)?;
    (0..count).map(|_| r.string(TOPICS).map(|topic| topic.to_string())).collect()
}

#[cfg(test)]
mod tests;
