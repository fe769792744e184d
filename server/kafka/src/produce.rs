//! Produce, 3 to 13: appends record batches.
//!
//! ```text
//!   request:    | transactional id, nullable | acks i16 | timeout ms i32 | topics | tags from 9 |
//!   topic:      | name to 12, id from 13 | partitions | tags from 9 |
//!   partition:  | index i32 | records, nullable | tags from 9 |
//!
//!   response:   | topics | throttle ms i32 | tags from 9: 0 node endpoints, from 10 |
//!   topic:      | name to 12, id from 13 | partitions | tags from 9 |
//!   partition:  | index i32 | error i16 | base offset i64 | append time i64 |
//!               | log start i64 from 5 |
//!               | bad records from 8, array of | index in the batch i32 | message, nullable |
//!               | tags from 9 | | message, nullable, from 8 |
//!               | tags from 9: 0 | leader i32 | its epoch i32 | tags |, from 10 |
//! ```
//!
//! Flexible from version 9. From version 10, a request to the wrong broker returns the current
//! leader (KIP-951). From version 12, a transactional batch implicitly adds its partition to the
//! transaction (KIP-890). Records are an unparsed slice of the request. Kafka's schemas:
//! ProduceRequest, ProduceResponse.
//!
//! Versions below 3 carried older message sets. They are advertised and refused, see
//! [`Api::advertised_min`].

use crate::{
    Api, CurrentLeader, Element, NodeEndpoint, Reader, StrBytes, Table, TopicKey, WireError,
    Writer, header::ResponseBody, table::least_bytes, versions::PRODUCE,
};
use bytes::Bytes;

/// First version that identifies topics by id instead of name.
const IDS_SINCE: i16 = 13;
/// First version whose response includes the current leader.
const LEADERS_SINCE: i16 = 10;

/// Body of a Produce request.
#[derive(Clone, Debug)]
pub struct ProduceRequest {
    /// The producer's transactional id, if any.
    pub transactional_id: Option<StrBytes>,
    /// Acknowledgement mode: 1 or -1 (all) responds once the batches are durable; 0 sends no
    /// response, even on errors.
    pub acks: i16,
    /// How long the client waits, in milliseconds.
    pub timeout_ms: i32,
    /// Data to append, per topic.
    pub topics: Table<ProduceTopic>,
}

/// Data to append to one topic.
#[derive(Clone, Debug)]
pub struct ProduceTopic {
    /// Topic name or id.
    pub topic: TopicKey,
    /// Data per partition.
    pub partitions: Table<ProducePartition>,
}

/// Data to append to one partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProducePartition {
    /// Partition index.
    pub index: i32,
    /// Record batches as an unparsed slice of the request. Kafka accepts exactly one.
    pub records: Option<Bytes>,
}

impl ProduceRequest {
    /// Reads a body.
    pub fn read(body: Bytes, version: i16) -> Result<Self, WireError> {
        PRODUCE.check(version)?;
        let r = &mut Reader::new(body, PRODUCE.is_flexible(version));
        let this = Self {
            transactional_id: r.nullable_string("TransactionalId")?,
            acks: r.i16("Acks")?,
            timeout_ms: r.i32("TimeoutMs")?,
            topics: Table::read(r, version, "TopicData")?,
        };
        r.skip_tags("ProduceRequest")?;
        Ok(this)
    }
}

impl Element for ProduceTopic {
    fn least_bytes(version: i16) -> usize {
        TopicKey::least_bytes_with_array(PRODUCE.is_flexible(version), version >= IDS_SINCE)
    }

    fn read(r: &mut Reader, version: i16) -> Result<Self, WireError> {
        let this = Self {
            topic: TopicKey::read(r, version >= IDS_SINCE)?,
            partitions: Table::read(r, version, "PartitionData")?,
        };
        r.skip_tags("TopicProduceData")?;
        Ok(this)
    }
}

impl Element for ProducePartition {
    fn least_bytes(version: i16) -> usize {
        least_bytes(PRODUCE.is_flexible(version), size_of::<i32>(), 0, 1)
    }

    fn read(r: &mut Reader, _: i16) -> Result<Self, WireError> {
        let this = Self { index: r.i32("Index")?, records: r.nullable_bytes("Records")? };
        r.skip_tags("PartitionProduceData")?;
        Ok(this)
    }
}

/// Body of a Produce response.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ProduceResponse {
    /// Results per topic.
    pub topics: Vec<ProduceTopicResponse>,
    /// Time for which the client is throttled, in milliseconds (KIP-219).
    pub throttle_time_ms: i32,
    /// Endpoints of the current leaders of partitions sent to the wrong broker, from version 10.
    pub node_endpoints: Vec<NodeEndpoint>,
}

/// Produce result for one topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProduceTopicResponse {
    /// Topic name or id, as in the request.
    pub topic: TopicKey,
    /// Results per partition.
    pub partitions: Vec<ProducePartitionResponse>,
}

/// Produce result for one partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProducePartitionResponse {
    /// Partition index.
    pub index: i32,
    /// Error code, 0 on success.
    pub error_code: i16,
    /// Offset of the first record (the original offset for a duplicate batch); -1 on error.
    pub base_offset: i64,
    /// Append time in Unix milliseconds if the topic uses `LogAppendTime`, otherwise -1.
    pub log_append_time_ms: i64,
    /// Log start offset, -1 if unknown.
    pub log_start_offset: i64,
    /// The records for which the batch was refused, from version 8 on.
    pub record_errors: Vec<RecordError>,
    /// Human-readable error message, from version 8.
    pub error_message: Option<StrBytes>,
    /// The current leader if the client's metadata is stale, or [`CurrentLeader::UNKNOWN`]; from
    /// version 10.
    pub current_leader: CurrentLeader,
}

/// A record for which a batch was refused (KIP-467).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecordError {
    /// The record's number in its batch.
    pub batch_index: i32,
    /// Reason the record is invalid.
    pub message: Option<StrBytes>,
}

impl ProducePartitionResponse {
    fn write(&self, w: &mut Writer, version: i16) {
        w.i32(self.index);
        w.i16(self.error_code);
        w.i64(self.base_offset);
        w.i64(self.log_append_time_ms);
        if version >= 5 {
            w.i64(self.log_start_offset);
        }
        if version >= 8 {
            w.array(&self.record_errors, |w, error| {
                w.i32(error.batch_index);
                w.nullable_string(error.message.as_deref());
                w.no_tags();
            });
            w.nullable_string(self.error_message.as_deref());
        }
        w.tags(|tags| {
            if version >= LEADERS_SINCE {
                self.current_leader.put(tags, 0);
            }
        });
    }
}

impl ResponseBody for ProduceResponse {
    const API: Api = PRODUCE;

    fn write(&self, w: &mut Writer, version: i16) {
        w.array(&self.topics, |w, topic| {
            topic.topic.write(w);
            w.array(&topic.partitions, |w, partition| partition.write(w, version));
            w.no_tags();
        });
        w.i32(self.throttle_time_ms);
        w.tags(|tags| {
            if version >= LEADERS_SINCE {
                NodeEndpoint::put_all(&self.node_endpoints, tags, 0);
            }
        });
    }
}

#[cfg(test)]
mod tests;
