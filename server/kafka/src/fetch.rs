//! Fetch, 4 to 18: reads record batches.
//!
//! ```text
//!   request:    | replica i32 to 14 | max wait ms i32 | min bytes i32 | max bytes i32 |
//!               | isolation i8 | session i32 from 7 | its epoch i32 from 7 |
//!               | topics | forgotten from 7 | rack from 11 |
//!               | tags from 12: 0 cluster id, nullable, 1 | replica i32 | its epoch i64 | tags |
//!               | from 15 |
//!   topic:      | name to 12, id from 13 | partitions | tags from 12 |
//!   partition:  | index i32 | leader epoch i32 from 9 | offset i64 |
//!               | last fetched epoch i32 from 12 | log start i64 from 5 | max bytes i32 |
//!               | tags from 12 |
//!   forgotten:  | name to 12, id from 13 | array of i32 | tags from 12 |
//!
//!   response:   | throttle ms i32 | error i16 from 7 | session i32 from 7 | topics |
//!               | tags from 12: 0 node endpoints, from 16 |
//!   topic:      | name to 12, id from 13 | partitions | tags from 12 |
//!   partition:  | index i32 | error i16 | high watermark i64 | last stable offset i64 |
//!               | log start i64 from 5 |
//!               | aborted, array or null of | producer i64 | first offset i64 | tags from 12 | |
//!               | replica to read from i32 from 11 | records |
//!               | tags from 12: 0 | diverging epoch i32 | its end i64 | tags |, 1 | leader i32 |
//!               | its epoch i32 | tags | |
//! ```
//!
//! Flexible from version 12. The tagged partition fields of versions 17 and 18 are sent only by
//! replicas and are ignored. Records are separate buffers of the response, copied only if small.
//! Kafka's schemas: FetchRequest, FetchResponse.

use crate::{
    Api, CurrentLeader, Element, NodeEndpoint, Reader, StrBytes, Table, TopicKey, WireError,
    Writer, header::ResponseBody, table::least_bytes, versions::FETCH,
};
use bytes::Bytes;

/// Sentinel for an unknown epoch, offset or broker.
pub const UNKNOWN: i32 = -1;

/// First version that identifies topics by id instead of name.
const IDS_SINCE: i16 = 13;
/// First version with the replica id in a tagged field.
const REPLICAS_TAGGED_SINCE: i16 = 15;
/// First version whose response includes the leaders' endpoints.
const ENDPOINTS_SINCE: i16 = 16;

/// First version in which a replica sends its directory id. `WATERMARKS_SINCE` adds its high
/// watermark. Consumers send neither.
const DIRECTORIES_SINCE: i16 = 17;
const WATERMARKS_SINCE: i16 = 18;

/// Body of a Fetch request.
#[derive(Clone, Debug)]
pub struct FetchRequest {
    /// The expected cluster id, from version 12. Consumers omit it.
    pub cluster_id: Option<StrBytes>,
    /// The fetching replica, -1 for a consumer.
    pub replica_id: i32,
    /// Maximum time to wait for `min_bytes`, in milliseconds.
    pub max_wait_ms: i32,
    /// Minimum record bytes to accumulate before responding.
    pub min_bytes: i32,
    /// Maximum total record bytes. The first batch is returned even if it is larger (KIP-74).
    pub max_bytes: i32,
    /// Isolation level: 1 for `read_committed`, 0 for `read_uncommitted`.
    pub isolation_level: i8,
    /// Fetch session id (KIP-227), 0 for none.
    pub session_id: i32,
    /// The number of this request in its session; -1 for none, 0 for a new one.
    pub session_epoch: i32,
    /// Topics to fetch; in a session, only the changes.
    pub topics: Table<FetchTopic>,
    /// Partitions to remove from the session.
    pub forgotten: Table<ForgottenTopic>,
    /// The client's rack, empty if unset (KIP-392).
    pub rack_id: StrBytes,
}

/// Fetch parameters for one topic.
#[derive(Clone, Debug)]
pub struct FetchTopic {
    /// Topic name or id.
    pub topic: TopicKey,
    /// Partitions to fetch.
    pub partitions: Table<FetchPartition>,
}

/// Fetch parameters for one partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FetchPartition {
    /// Partition index.
    pub partition: i32,
    /// The leader's epoch as the client knows it, -1 if it does not (KIP-320).
    pub current_leader_epoch: i32,
    /// Offset to read from.
    pub fetch_offset: i64,
    /// The epoch of the record before, -1 if unknown (KIP-595).
    pub last_fetched_epoch: i32,
    /// Log start offset of the fetching replica, -1 for a consumer.
    pub log_start_offset: i64,
    /// Maximum record bytes for this partition.
    pub partition_max_bytes: i32,
}

/// Partitions of one topic to remove from a fetch session.
#[derive(Clone, Debug)]
pub struct ForgottenTopic {
    /// Topic name or id.
    pub topic: TopicKey,
    /// Partition indexes.
    pub partitions: Table<i32>,
}

impl FetchRequest {
    /// Reads a body.
    pub fn read(body: Bytes, version: i16) -> Result<Self, WireError> {
        FETCH.check(version)?;
        let r = &mut Reader::new(body, FETCH.is_flexible(version));
        let in_session = version >= 7;
        let mut this = Self {
            cluster_id: None,
            replica_id: if version < REPLICAS_TAGGED_SINCE { r.i32("ReplicaId")? } else { UNKNOWN },
            max_wait_ms: r.i32("MaxWaitMs")?,
            min_bytes: r.i32("MinBytes")?,
            max_bytes: r.i32("MaxBytes")?,
            isolation_level: r.i8("IsolationLevel")?,
            session_id: if in_session { r.i32("SessionId")? } else { 0 },
            session_epoch: if in_session { r.i32("SessionEpoch")? } else { UNKNOWN },
            topics: Table::read(r, version, "Topics")?,
            forgotten: if in_session {
                Table::read(r, version, "ForgottenTopicsData")?
            } else {
                Table::empty()
            },
            rack_id: if version >= 11 { r.string("RackId")? } else { StrBytes::new() },
        };
        r.tags("FetchRequest", |tag, r| {
            match tag {
                0 => this.cluster_id = r.nullable_string("ClusterId")?,
                1 if version >= REPLICAS_TAGGED_SINCE => {
                    this.replica_id = r.i32("ReplicaId")?;
                    r.i64("ReplicaEpoch")?;
                    r.skip_tags("ReplicaState")?;
                }
                _ => return Ok(false),
            }
            Ok(true)
        })?;
        Ok(this)
    }
}

impl Element for FetchTopic {
    fn least_bytes(version: i16) -> usize {
        TopicKey::least_bytes_with_array(FETCH.is_flexible(version), version >= IDS_SINCE)
    }

    fn read(r: &mut Reader, version: i16) -> Result<Self, WireError> {
        let this = Self {
            topic: TopicKey::read(r, version >= IDS_SINCE)?,
            partitions: Table::read(r, version, "Partitions")?,
        };
        r.skip_tags("FetchTopic")?;
        Ok(this)
    }
}

impl Element for FetchPartition {
    fn least_bytes(version: i16) -> usize {
        let later = [(5, size_of::<i64>()), (9, size_of::<i32>()), (12, size_of::<i32>())];
        let later = later
            .iter()
            .filter(|(from, _)| version >= *from)
            .map(|(_, bytes)| bytes)
            .sum::<usize>();
        least_bytes(
            FETCH.is_flexible(version),
            2 * size_of::<i32>() + size_of::<i64>() + later,
            0,
            0,
        )
    }

    fn read(r: &mut Reader, version: i16) -> Result<Self, WireError> {
        let this = Self {
            partition: r.i32("Partition")?,
            current_leader_epoch: if version >= 9 { r.i32("CurrentLeaderEpoch")? } else { UNKNOWN },
            fetch_offset: r.i64("FetchOffset")?,
            last_fetched_epoch: if version >= 12 { r.i32("LastFetchedEpoch")? } else { UNKNOWN },
            log_start_offset: if version >= 5 {
                r.i64("LogStartOffset")?
            } else {
                i64::from(UNKNOWN)
            },
            partition_max_bytes: r.i32("PartitionMaxBytes")?,
        };
        r.tags("FetchPartition", |tag, r| match tag {
            0 if version >= DIRECTORIES_SINCE => r.topic_id("ReplicaDirectoryId").map(|_| true),
            1 if version >= WATERMARKS_SINCE => r.i64("HighWatermark").map(|_| true),
            _ => Ok(false),
        })?;
        Ok(this)
    }
}

impl Element for ForgottenTopic {
    fn least_bytes(version: i16) -> usize {
        TopicKey::least_bytes_with_array(FETCH.is_flexible(version), version >= IDS_SINCE)
    }

    fn read(r: &mut Reader, version: i16) -> Result<Self, WireError> {
        let this = Self {
            topic: TopicKey::read(r, version >= IDS_SINCE)?,
            partitions: Table::read(r, version, "Partitions")?,
        };
        r.skip_tags("ForgottenTopic")?;
        Ok(this)
    }
}

/// Body of a Fetch response.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FetchResponse {
    /// Time for which the client is throttled, in milliseconds (KIP-219).
    pub throttle_time_ms: i32,
    /// Session error code or 0, from version 7.
    pub error_code: i16,
    /// Fetch session id, 0 for none. A server may always return 0.
    pub session_id: i32,
    /// Results per topic.
    pub topics: Vec<FetchedTopic>,
    /// Endpoints of the current leaders of partitions requested from the wrong broker, from
    /// version 16.
    pub node_endpoints: Vec<NodeEndpoint>,
}

/// Fetch result for one topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FetchedTopic {
    /// Topic name or id, as in the request.
    pub topic: TopicKey,
    /// Results per partition.
    pub partitions: Vec<FetchedPartition>,
}

/// Fetch result for one partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FetchedPartition {
    /// Partition index.
    pub partition_index: i32,
    /// Error code, 0 on success.
    pub error_code: i16,
    /// Offset after the last committed record, -1 if unknown.
    pub high_watermark: i64,
    /// Offset below which no transaction is open, -1 if unknown.
    pub last_stable_offset: i64,
    /// Log start offset, -1 if unknown; from version 5.
    pub log_start_offset: i64,
    /// End of the client's last fetched epoch if its log has diverged (KIP-595), or
    /// [`EpochEnd::UNKNOWN`]; from version 12.
    pub diverging_epoch: EpochEnd,
    /// The current leader if the client's metadata is stale, or [`CurrentLeader::UNKNOWN`]; from
    /// version 12.
    pub current_leader: CurrentLeader,
    /// Aborted transactions among the records; `None` for `read_uncommitted`.
    pub aborted_transactions: Option<Vec<AbortedTransaction>>,
    /// The replica the client should fetch from (KIP-392), -1 for none; from version 11.
    pub preferred_read_replica: i32,
    /// Complete, consecutive record batches in any number of slices. The first may start before the
    /// requested offset.
    pub records: Vec<Bytes>,
}

/// End offset of a leader epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EpochEnd {
    /// The epoch.
    pub epoch: i32,
    /// Offset after the epoch's last record.
    pub end_offset: i64,
}

impl EpochEnd {
    /// Sentinel for an unknown epoch end.
    pub const UNKNOWN: Self = Self { epoch: UNKNOWN, end_offset: UNKNOWN as i64 };
}

/// An aborted transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AbortedTransaction {
    /// The transaction's producer.
    pub producer_id: i64,
    /// Its first offset.
    pub first_offset: i64,
}

impl FetchedPartition {
    fn write(&self, w: &mut Writer, version: i16) {
        w.i32(self.partition_index);
        w.i16(self.error_code);
        w.i64(self.high_watermark);
        w.i64(self.last_stable_offset);
        if version >= 5 {
            w.i64(self.log_start_offset);
        }
        w.nullable_count(self.aborted_transactions.as_ref().map(Vec::len));
        for aborted in self.aborted_transactions.iter().flatten() {
            w.i64(aborted.producer_id);
            w.i64(aborted.first_offset);
            w.no_tags();
        }
        if version >= 11 {
            w.i32(self.preferred_read_replica);
        }
        w.records(Some(&self.records));
        w.tags(|tags| {
            tags.put(0, self.diverging_epoch, EpochEnd::UNKNOWN, |w, end| {
                w.i32(end.epoch);
                w.i64(end.end_offset);
                w.no_tags();
            });
            self.current_leader.put(tags, 1);
        });
    }
}

impl ResponseBody for FetchResponse {
    const API: Api = FETCH;

    fn write(&self, w: &mut Writer, version: i16) {
        w.i32(self.throttle_time_ms);
        if version >= 7 {
            w.i16(self.error_code);
            w.i32(self.session_id);
        }
        w.array(&self.topics, |w, topic| {
            topic.topic.write(w);
            w.array(&topic.partitions, |w, partition| partition.write(w, version));
            w.no_tags();
        });
        w.tags(|tags| {
            if version >= ENDPOINTS_SINCE {
                NodeEndpoint::put_all(&self.node_endpoints, tags, 0);
            }
        });
    }
}

#[cfg(test)]
mod tests;
