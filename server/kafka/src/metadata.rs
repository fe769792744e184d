//! Metadata, versions 0 to 12: brokers, topics and partition leaders.
//!
//! ```text
//!   request:  | topics, array or null of | id 16 B from 10 | name, nullable from 10 |
//!             | tags from 9 | | auto create bool from 4 |
//!             | cluster operations bool 8 to 10 | topic operations bool from 8 | tags from 9 |
//!
//!   response: | throttle ms i32 from 3 | brokers | cluster id, nullable, from 2 |
//!             | controller i32 from 1 | topics |
//!             | cluster operations i32 8 to 10 | tags from 9 |
//!   broker:   | id i32 | host | port i32 | rack, nullable, from 1 | tags from 9 |
//!   topic:    | error i16 | name, nullable in 12 | id 16 B from 10 | internal bool from 1 |
//!             | partitions | operations i32 from 8 | tags from 9 |
//!   partition: | error i16 | index i32 | leader i32 | leader epoch i32 from 7 | replicas |
//!              | in sync | offline from 5 | tags from 9 |
//! ```
//!
//! Flexible from 9 on. Kafka's schemas: MetadataRequest, MetadataResponse.

use crate::{
    Api, Element, Reader, StrBytes, Table, TopicId, WireError, Writer, header::ResponseBody,
    table::least_bytes, versions::METADATA,
};
use bytes::Bytes;

/// Sentinel for authorized operations that were not requested.
pub const OPERATIONS_UNKNOWN: i32 = i32::MIN;

/// Body of a Metadata request.
#[derive(Clone, Debug)]
pub struct MetadataRequest {
    /// The requested topics: `None` for all, an empty table for none. Version 0 has no null; its
    /// empty array means all and decodes as `None`.
    pub topics: Option<Table<MetadataRequestTopic>>,
    /// Whether to create missing topics if auto-creation is enabled. True below version 4.
    pub allow_auto_topic_creation: bool,
    /// Whether to return the client's authorized cluster operations.
    pub include_cluster_authorized_operations: bool,
    /// Whether to return the client's authorized topic operations.
    pub include_topic_authorized_operations: bool,
}

/// A requested topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MetadataRequestTopic {
    /// Topic id, from version 10, or [`TopicId::ZERO`]. Kafka uses it from version 12.
    pub topic_id: TopicId,
    /// Its name; `None` if the id is to be used.
    pub name: Option<StrBytes>,
}

impl Element for MetadataRequestTopic {
    fn least_bytes(version: i16) -> usize {
        least_bytes(
            METADATA.is_flexible(version),
            if version >= 10 { size_of::<TopicId>() } else { 0 },
            1,
            0,
        )
    }

    fn read(r: &mut Reader, version: i16) -> Result<Self, WireError> {
        let topic_id = if version >= 10 { r.topic_id("TopicId")? } else { TopicId::ZERO };
        let name = if version >= 10 { r.nullable_string("Name")? } else { Some(r.string("Name")?) };
        r.skip_tags("MetadataRequestTopic")?;
        Ok(Self { topic_id, name })
    }
}

impl MetadataRequest {
    /// Reads a body.
    pub fn read(body: Bytes, version: i16) -> Result<Self, WireError> {
        METADATA.check(version)?;
        let r = &mut Reader::new(body, METADATA.is_flexible(version));
        let topics = match version {
            0 => Some(Table::read(r, version, "Topics")?).filter(|topics| !topics.is_empty()),
            _ => Table::read_nullable(r, version, "Topics")?,
        };
        let allow_auto_topic_creation = version < 4 || r.bool("AllowAutoTopicCreation")?;
        let include_cluster_authorized_operations =
            (8..=10).contains(&version) && r.bool("IncludeClusterAuthorizedOperations")?;
        let include_topic_authorized_operations =
            version >= 8 && r.bool("IncludeTopicAuthorizedOperations")?;
        r.skip_tags("MetadataRequest")?;
        Ok(Self {
            topics,
            allow_auto_topic_creation,
            include_cluster_authorized_operations,
            include_topic_authorized_operations,
        })
    }
}

/// Body of a Metadata response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MetadataResponse {
    /// Time for which the client is throttled, in milliseconds (KIP-219).
    pub throttle_time_ms: i32,
    /// The brokers, with the addresses advertised to this client.
    pub brokers: Vec<Broker>,
    /// The cluster id.
    pub cluster_id: Option<StrBytes>,
    /// A broker that administrative requests may go to; it must be one of the brokers, or -1.
    pub controller_id: i32,
    /// The topics.
    pub topics: Vec<Topic>,
    /// The client's authorized cluster operations, or [`OPERATIONS_UNKNOWN`].
    pub cluster_authorized_operations: i32,
}

/// A broker as advertised to clients.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Broker {
    /// Broker id.
    pub node_id: i32,
    /// Host name or IP address.
    pub host: StrBytes,
    /// Its port.
    pub port: i32,
    /// The broker's rack.
    pub rack: Option<StrBytes>,
}

/// A topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Topic {
    /// Error code, 0 on success.
    pub error_code: i16,
    /// Topic name; `None` only for an unknown topic id, and encoded as empty below version 12.
    pub name: Option<StrBytes>,
    /// Its id.
    pub topic_id: TopicId,
    /// Whether the topic is internal.
    pub is_internal: bool,
    /// Its partitions.
    pub partitions: Vec<Partition>,
    /// The client's authorized operations on the topic, or [`OPERATIONS_UNKNOWN`].
    pub topic_authorized_operations: i32,
}

/// A partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Partition {
    /// Error code, 0 on success.
    pub error_code: i16,
    /// Partition index.
    pub partition_index: i32,
    /// Its leader, -1 if it has none.
    pub leader_id: i32,
    /// The leader's epoch, -1 if unknown; it must never go back (KIP-320).
    pub leader_epoch: i32,
    /// Brokers that host a replica.
    pub replica_nodes: Vec<i32>,
    /// In-sync replicas.
    pub isr_nodes: Vec<i32>,
    /// Offline replicas.
    pub offline_replicas: Vec<i32>,
}

impl Broker {
    fn write(&self, w: &mut Writer, version: i16) {
        w.i32(self.node_id);
        w.string(&self.host);
        w.i32(self.port);
        if version >= 1 {
            w.nullable_string(self.rack.as_deref());
        }
        w.no_tags();
    }
}

impl Topic {
    fn write(&self, w: &mut Writer, version: i16) {
        w.i16(self.error_code);
        match &self.name {
            None if version >= 12 => w.nullable_string(None),
            name => w.string(name.as_deref().unwrap_or_default()),
        }
        if version >= 10 {
            w.topic_id(self.topic_id);
        }
        if version >= 1 {
            w.bool(self.is_internal);
        }
        w.array(&self.partitions, |w, partition| partition.write(w, version));
        if version >= 8 {
            w.i32(self.topic_authorized_operations);
        }
        w.no_tags();
    }
}

impl Partition {
    fn write(&self, w: &mut Writer, version: i16) {
        w.i16(self.error_code);
        w.i32(self.partition_index);
        w.i32(self.leader_id);
        if version >= 7 {
            w.i32(self.leader_epoch);
        }
        w.array(&self.replica_nodes, |w, node| w.i32(*node));
        w.array(&self.isr_nodes, |w, node| w.i32(*node));
        if version >= 5 {
            w.array(&self.offline_replicas, |w, node| w.i32(*node));
        }
        w.no_tags();
    }
}

impl ResponseBody for MetadataResponse {
    const API: Api = METADATA;

    fn write(&self, w: &mut Writer, version: i16) {
        if version >= 3 {
            w.i32(self.throttle_time_ms);
        }
        w.array(&self.brokers, |w, broker| broker.write(w, version));
        if version >= 2 {
            w.nullable_string(self.cluster_id.as_deref());
        }
        if version >= 1 {
            w.i32(self.controller_id);
        }
        w.array(&self.topics, |w, topic| topic.write(w, version));
        if (8..=10).contains(&version) {
            w.i32(self.cluster_authorized_operations);
        }
        w.no_tags();
    }
}

#[cfg(test)]
mod tests;
