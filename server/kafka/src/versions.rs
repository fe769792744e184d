//! The known APIs and their supported versions.
//!
//! The ranges follow Kafka 4.1's message schemas. The maximum is lower where newer versions
//! identify topics only by id, which is not yet supported there. An entry means that the codec
//! supports the API. The frontend advertises only those it has a handler for
//! ([`ApiVersionsResponse`](super::api_versions::ApiVersionsResponse)).

use crate::WireError;

/// Sentinel for an API that has no flexible version.
pub const NEVER: i16 = i16::MAX;

/// Descriptor of one Kafka API.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Api {
    /// The API key.
    pub key: i16,
    /// Kafka's name for the API.
    pub name: &'static str,
    /// The oldest supported version.
    pub min: i16,
    /// The newest supported version.
    pub max: i16,
    /// The first version with compact lengths and tagged fields (KIP-482), [`NEVER`] if none has
    /// them.
    pub flexible: i16,
}

impl Api {
    const fn new(key: i16, name: &'static str, min: i16, max: i16, flexible: i16) -> Self {
        assert!(0 <= min && min <= max, "the versions of an API are a range");
        Self { key, name, min, max, flexible }
    }

    /// Whether a version is flexible.
    #[must_use]
    pub const fn is_flexible(&self, version: i16) -> bool {
        version >= self.flexible
    }

    /// Rejects unsupported versions.
    pub fn check(&self, version: i16) -> Result<(), WireError> {
        let Self { name, min, max, .. } = *self;
        if (min..=max).contains(&version) {
            Ok(())
        } else {
            Err(WireError::Version { name, version, min, max })
        }
    }

    /// Returns the oldest advertised version.
    ///
    /// For Produce this is 0, although 0 to 2 are rejected: otherwise librdkafka before 2.8
    /// disables compression or falls back to older message formats (KAFKA-18659). The same holds
    /// for SaslHandshake: without version 0, librdkafka assumes a broker older than Kafka 0.10.
    #[must_use]
    pub const fn advertised_min(&self) -> i16 {
        if self.key == PRODUCE.key || self.key == SASL_HANDSHAKE.key { 0 } else { self.min }
    }

    /// The version of its request headers: 2, with tagged fields, for flexible versions, else 1.
    #[must_use]
    pub const fn request_header(&self, version: i16) -> i16 {
        if self.is_flexible(version) { 2 } else { 1 }
    }

    /// Returns the response header version: 1, with tagged fields, for flexible versions,
    /// otherwise 0. ApiVersions always uses 0, because the client does not yet know what the server
    /// supports (KIP-511).
    #[must_use]
    pub const fn response_header(&self, version: i16) -> i16 {
        if self.is_flexible(version) && self.key != API_VERSIONS.key { 1 } else { 0 }
    }
}

/// Appends record batches. From 13 on by topic ids.
pub const PRODUCE: Api = Api::new(0, "Produce", 3, 13, 9);
/// Reads record batches. From 13 on by topic ids.
pub const FETCH: Api = Api::new(1, "Fetch", 4, 18, 12);
/// Looks up offsets by timestamp.
pub const LIST_OFFSETS: Api = Api::new(2, "ListOffsets", 1, 10, 6);
/// Describes brokers, topics and partition leaders.
pub const METADATA: Api = Api::new(3, "Metadata", 0, 12, 9);
/// Commits a group's offsets. Uses topic ids from version 10.
pub const OFFSET_COMMIT: Api = Api::new(8, "OffsetCommit", 2, 9, 8);
/// Returns committed offsets. Uses topic ids from version 10.
pub const OFFSET_FETCH: Api = Api::new(9, "OffsetFetch", 1, 9, 6);
/// Finds the coordinator of a group or transaction.
pub const FIND_COORDINATOR: Api = Api::new(10, "FindCoordinator", 0, 6, 3);
/// Joins a group.
pub const JOIN_GROUP: Api = Api::new(11, "JoinGroup", 0, 9, 6);
/// Keeps a group member's session alive.
pub const HEARTBEAT: Api = Api::new(12, "Heartbeat", 0, 4, 4);
/// Leaves a group.
pub const LEAVE_GROUP: Api = Api::new(13, "LeaveGroup", 0, 5, 4);
/// Distributes or fetches the assignments of group members.
pub const SYNC_GROUP: Api = Api::new(14, "SyncGroup", 0, 5, 4);
/// Selects a SASL mechanism. Version 0 is followed by bytes without a header.
pub const SASL_HANDSHAKE: Api = Api::new(17, "SaslHandshake", 1, 1, NEVER);
/// Carries the SASL authentication exchange.
pub const SASL_AUTHENTICATE: Api = Api::new(36, "SaslAuthenticate", 0, 2, 2);
/// Describes groups.
pub const DESCRIBE_GROUPS: Api = Api::new(15, "DescribeGroups", 0, 6, 5);
/// Lists groups.
pub const LIST_GROUPS: Api = Api::new(16, "ListGroups", 0, 5, 3);
/// Lists the supported APIs and versions.
pub const API_VERSIONS: Api = Api::new(18, "ApiVersions", 0, 4, 3);
/// Creates topics. Version 7 returns topic ids.
pub const CREATE_TOPICS: Api = Api::new(19, "CreateTopics", 2, 7, 5);
/// Deletes topics. From 6 on also by topic ids.
pub const DELETE_TOPICS: Api = Api::new(20, "DeleteTopics", 1, 6, 4);
/// Advances a partition's log start offset.
pub const DELETE_RECORDS: Api = Api::new(21, "DeleteRecords", 0, 2, 2);
/// Allocates an id for an idempotent or transactional producer.
pub const INIT_PRODUCER_ID: Api = Api::new(22, "InitProducerId", 0, 5, 2);
/// Returns the end offset of a leader epoch.
pub const OFFSET_FOR_LEADER_EPOCH: Api = Api::new(23, "OffsetForLeaderEpoch", 2, 4, 4);
/// Adds partitions to a transaction. Versions from 4 are only used between brokers.
pub const ADD_PARTITIONS_TO_TXN: Api = Api::new(24, "AddPartitionsToTxn", 0, 3, 3);
/// Adds a group's offsets to a transaction.
pub const ADD_OFFSETS_TO_TXN: Api = Api::new(25, "AddOffsetsToTxn", 0, 4, 3);
/// Ends a transaction. Uses transaction protocol V2 (KIP-890) from version 5.
pub const END_TXN: Api = Api::new(26, "EndTxn", 0, 5, 3);
/// Writes commit or abort markers to partitions.
pub const WRITE_TXN_MARKERS: Api = Api::new(27, "WriteTxnMarkers", 1, 1, 1);
/// Commits a group's offsets in a transaction. Uses transaction protocol V2 from version 5.
pub const TXN_OFFSET_COMMIT: Api = Api::new(28, "TxnOffsetCommit", 0, 5, 3);
/// Describes the producers of a partition.
pub const DESCRIBE_PRODUCERS: Api = Api::new(61, "DescribeProducers", 0, 0, 0);
/// Describes the state of transactions.
pub const DESCRIBE_TRANSACTIONS: Api = Api::new(65, "DescribeTransactions", 0, 0, 0);
/// Lists transactional ids, optionally by pattern from version 2.
pub const LIST_TRANSACTIONS: Api = Api::new(66, "ListTransactions", 0, 2, 0);
/// Lists ACLs.
pub const DESCRIBE_ACLS: Api = Api::new(29, "DescribeAcls", 1, 3, 2);
/// Creates ACLs.
pub const CREATE_ACLS: Api = Api::new(30, "CreateAcls", 1, 3, 2);
/// Deletes ACLs.
pub const DELETE_ACLS: Api = Api::new(31, "DeleteAcls", 1, 3, 2);
/// Describes topic and broker configurations.
pub const DESCRIBE_CONFIGS: Api = Api::new(32, "DescribeConfigs", 1, 4, 4);
/// Replaces the whole configuration of topics and brokers.
pub const ALTER_CONFIGS: Api = Api::new(33, "AlterConfigs", 0, 2, 2);
/// Gives topics more partitions.
pub const CREATE_PARTITIONS: Api = Api::new(37, "CreatePartitions", 0, 3, 2);
/// Describes the usage of a broker's log directories. Version 5 adds cordoned directories.
pub const DESCRIBE_LOG_DIRS: Api = Api::new(35, "DescribeLogDirs", 1, 4, 2);
/// Elects preferred leaders.
pub const ELECT_LEADERS: Api = Api::new(43, "ElectLeaders", 0, 2, 2);
/// Reassigns partition replicas.
pub const ALTER_PARTITION_REASSIGNMENTS: Api = Api::new(45, "AlterPartitionReassignments", 0, 1, 0);
/// Lists reassignments in progress.
pub const LIST_PARTITION_REASSIGNMENTS: Api = Api::new(46, "ListPartitionReassignments", 0, 0, 0);
/// Describes client quotas.
pub const DESCRIBE_CLIENT_QUOTAS: Api = Api::new(48, "DescribeClientQuotas", 0, 1, 1);
/// Alters client quotas.
pub const ALTER_CLIENT_QUOTAS: Api = Api::new(49, "AlterClientQuotas", 0, 1, 1);
/// Lists users and their SCRAM mechanisms.
pub const DESCRIBE_USER_SCRAM_CREDENTIALS: Api =
    Api::new(50, "DescribeUserScramCredentials", 0, 0, 0);
/// Alters users' SCRAM credentials.
pub const ALTER_USER_SCRAM_CREDENTIALS: Api = Api::new(51, "AlterUserScramCredentials", 0, 0, 0);
/// Returns the client metrics that the broker subscribes to.
pub const GET_TELEMETRY_SUBSCRIPTIONS: Api = Api::new(71, "GetTelemetrySubscriptions", 0, 0, 0);
/// Lists configurable resources.
pub const LIST_CONFIG_RESOURCES: Api = Api::new(74, "ListConfigResources", 0, 1, 0);
/// Describes topics and partition leaders, with pagination.
pub const DESCRIBE_TOPIC_PARTITIONS: Api = Api::new(75, "DescribeTopicPartitions", 0, 0, 0);
/// Deletes groups.
pub const DELETE_GROUPS: Api = Api::new(42, "DeleteGroups", 0, 2, 2);
/// Alters individual settings of topics and brokers.
pub const INCREMENTAL_ALTER_CONFIGS: Api = Api::new(44, "IncrementalAlterConfigs", 0, 1, 1);
/// Deletes a group's committed offsets.
pub const OFFSET_DELETE: Api = Api::new(47, "OffsetDelete", 0, 0, NEVER);
/// Lists the cluster's brokers.
pub const DESCRIBE_CLUSTER: Api = Api::new(60, "DescribeCluster", 0, 2, 0);

/// Joins, stays in or leaves a group with server-side assignment (KIP-848).
pub const CONSUMER_GROUP_HEARTBEAT: Api = Api::new(68, "ConsumerGroupHeartbeat", 0, 1, 0);
/// Describes KIP-848 consumer groups.
pub const CONSUMER_GROUP_DESCRIBE: Api = Api::new(69, "ConsumerGroupDescribe", 0, 1, 0);

/// All APIs, sorted by key.
pub const ALL: &[Api] = &[
    PRODUCE,
    FETCH,
    LIST_OFFSETS,
    METADATA,
    OFFSET_COMMIT,
    OFFSET_FETCH,
    FIND_COORDINATOR,
    JOIN_GROUP,
    HEARTBEAT,
    LEAVE_GROUP,
    SYNC_GROUP,
    DESCRIBE_GROUPS,
    LIST_GROUPS,
    SASL_HANDSHAKE,
    API_VERSIONS,
    CREATE_TOPICS,
    DELETE_TOPICS,
    DELETE_RECORDS,
    INIT_PRODUCER_ID,
    OFFSET_FOR_LEADER_EPOCH,
    ADD_PARTITIONS_TO_TXN,
    ADD_OFFSETS_TO_TXN,
    END_TXN,
    WRITE_TXN_MARKERS,
    TXN_OFFSET_COMMIT,
    DESCRIBE_ACLS,
    CREATE_ACLS,
    DELETE_ACLS,
    DESCRIBE_CONFIGS,
    ALTER_CONFIGS,
    DESCRIBE_LOG_DIRS,
    SASL_AUTHENTICATE,
    CREATE_PARTITIONS,
    DELETE_GROUPS,
    ELECT_LEADERS,
    INCREMENTAL_ALTER_CONFIGS,
    ALTER_PARTITION_REASSIGNMENTS,
    LIST_PARTITION_REASSIGNMENTS,
    OFFSET_DELETE,
    DESCRIBE_CLIENT_QUOTAS,
    ALTER_CLIENT_QUOTAS,
    DESCRIBE_USER_SCRAM_CREDENTIALS,
    ALTER_USER_SCRAM_CREDENTIALS,
    DESCRIBE_CLUSTER,
    DESCRIBE_PRODUCERS,
    DESCRIBE_TRANSACTIONS,
    LIST_TRANSACTIONS,
    CONSUMER_GROUP_HEARTBEAT,
    CONSUMER_GROUP_DESCRIBE,
    GET_TELEMETRY_SUBSCRIPTIONS,
    LIST_CONFIG_RESOURCES,
    DESCRIBE_TOPIC_PARTITIONS,
];

/// Returns the API with this key.
pub fn api(key: i16) -> Result<&'static Api, WireError> {
    ALL.iter().find(|api| api.key == key).ok_or(WireError::Api { key })
}

#[cfg(test)]
mod tests;
