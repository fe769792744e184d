//! The messages of the native protocol.
//!
//! Requests and replies are prost messages. Record batches are not copied into them: they follow in
//! the frame's payload (see [`crate::frame`]), and the message gives their lengths.
//!
//! Fields are only ever added, with new tags. An absent field has its default value, as in proto3.

mod activity;
mod upgrade;

pub use activity::{
    GroupLag, NodeActivity, NodeActivityReply, OpenTransaction, Sample, SlowCommand, TopicRate,
};
pub use upgrade::{
    CanStop, CanStopReply, FinalizeUpgrade, FinalizeUpgradeReply, Hindrance, Obstacle, Quorum,
    Voter,
};

use prost::Message;
use std::ops::Range;

/// The request type, encoded in the frame header.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, prost::Enumeration)]
#[repr(i32)]
pub enum Kind {
    /// Invalid; always rejected.
    Unknown = 0,
    /// First frame of a connection: [`Hello`] → [`Welcome`].
    Hello = 1,
    /// [`Metadata`] → [`MetadataReply`].
    Metadata = 2,
    /// [`CreateTopic`] → [`TopicReply`].
    CreateTopic = 3,
    /// [`AlterTopic`] → [`TopicReply`].
    AlterTopic = 4,
    /// [`DeleteTopic`] → [`Done`].
    DeleteTopic = 5,
    /// [`Produce`] → [`ProduceReply`].
    Produce = 6,
    /// [`Fetch`] → [`FetchReply`].
    Fetch = 7,
    /// [`ListOffsets`] → [`ListOffsetsReply`].
    ListOffsets = 8,
    /// [`DeleteRecords`] → [`DeleteRecordsReply`].
    DeleteRecords = 9,
    /// [`InitProducer`] → [`InitProducerReply`].
    InitProducer = 10,
    /// [`GroupHeartbeat`] → [`GroupHeartbeatReply`]. Joins, stays in and leaves a consumer group.
    GroupHeartbeat = 11,
    /// [`CommitOffsets`] → [`CommitOffsetsReply`].
    CommitOffsets = 12,
    /// [`FetchOffsets`] → [`FetchOffsetsReply`].
    FetchOffsets = 13,
    /// [`ListGroups`] → [`ListGroupsReply`].
    ListGroups = 14,
    /// [`DescribeGroup`] → [`DescribeGroupReply`].
    DescribeGroup = 15,
    /// [`DeleteGroup`] → [`Done`].
    DeleteGroup = 16,
    /// [`AlterQuota`] → [`Done`].
    AlterQuota = 17,
    /// [`ListQuotas`] → [`ListQuotasReply`].
    ListQuotas = 18,
    /// [`Ping`] → [`Pong`].
    Ping = 19,
    /// [`JoinCluster`] → [`JoinReply`]. Sent by a node to the cluster that it belongs to or wants
    /// to join.
    Join = 20,
    /// [`DescribeCluster`] → [`DescribeClusterReply`].
    DescribeCluster = 21,
    /// [`Moved`] → [`Done`]. From the leader of a group, or a node whose replica is broken, to the
    /// leader of the meta group.
    Moved = 22,
    /// [`AlterNode`] → [`Done`].
    AlterNode = 23,
    /// [`NodeReport`] → [`NodeReportReply`]. Handled by the receiving node, never forwarded.
    NodeReport = 24,
    /// [`Leads`] → [`Done`]. Announces to other nodes which groups the sender leads.
    Leads = 25,
    /// [`Rebalance`] → [`RebalanceReply`].
    Rebalance = 26,
    /// [`Starts`] → [`Starts`]. Sends a leader's log start offsets to a node with replicas of those
    /// groups, which returns its own.
    Starts = 27,
    /// [`JoinTransaction`] → [`JoinTransactionReply`]. From a partition leader or group coordinator
    /// to the transaction coordinator.
    JoinTransaction = 28,
    /// [`EndTransaction`] → [`EndTransactionReply`]. From the coordinator of a transaction to
    /// leaders of partitions and coordinators of groups.
    EndTransaction = 29,
    /// [`AlterUser`] → [`Done`].
    AlterUser = 30,
    /// [`ListUsers`] → [`ListUsersReply`].
    ListUsers = 31,
    /// [`AlterAcls`] → [`Done`].
    AlterAcls = 32,
    /// [`DisownTransaction`] → [`DisownTransactionReply`]. From the leader of a partition to all
    /// coordinators of transactions.
    DisownTransaction = 33,
    /// [`Leads`] → [`Leads`]. Requests another node's view of the leaders of these groups.
    WhoLeads = 34,
    /// [`Login`] → [`LoginReply`], twice. Authenticates the client before any other request.
    Login = 35,
    /// [`Done`] → [`Done`]. The payloads are a MongoDB command with its `$db`, and its reply, each
    /// one BSON document.
    Command = 36,
    /// [`NodeActivity`] → [`NodeActivityReply`]. Handled by the receiving node, never forwarded.
    NodeActivity = 37,
    /// [`ListAcls`] → [`ListAclsReply`].
    ListAcls = 38,
    /// [`CanStop`] → [`CanStopReply`].
    CanStop = 39,
    /// [`FinalizeUpgrade`] → [`FinalizeUpgradeReply`].
    FinalizeUpgrade = 40,
    /// Between nodes: a step of a backup or of a restore, as an [`Opaque`].
    Backup = 41,
    /// Between nodes: a report for the balancer, or a request to it, as an [`Opaque`].
    Balance = 42,
    /// [`Import`] → [`ProduceReply`] with one result.
    Import = 43,
}

impl Kind {
    /// The number of kinds, including [`Kind::Unknown`].
    pub const COUNT: usize = Self::Import as usize + 1;

    /// Whether this is an ordinary client request, as opposed to one for nodes and operators.
    #[must_use]
    pub fn is_for_clients(self) -> bool {
        let later = matches!(
            self,
            Self::AlterUser
                | Self::ListUsers
                | Self::AlterAcls
                | Self::ListAcls
                | Self::Login
                | Self::Command
                | Self::Import
        );
        later
            || !matches!(self, Self::Unknown | Self::Hello | Self::Ping)
                && (self as i32) < Self::Join as i32
    }

    /// Whether this request is only sent between nodes.
    #[must_use]
    pub fn is_for_nodes(self) -> bool {
        matches!(
            self,
            Self::Join
                | Self::Moved
                | Self::Leads
                | Self::Starts
                | Self::JoinTransaction
                | Self::EndTransaction
                | Self::DisownTransaction
                | Self::WhoLeads
                | Self::Backup
                | Self::Balance
        )
    }
}

/// A machine-readable error code. [`Failure::message`] and [`Failure::advice`] hold the
/// human-readable text.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, prost::Enumeration)]
#[repr(i32)]
pub enum Code {
    /// No error.
    Ok = 0,
    /// An internal server error; details are in the server's log.
    Internal = 1,
    /// The request is malformed. Retrying will not help.
    BadRequest = 2,
    /// A batch is corrupt or malformed.
    BadBatch = 3,
    /// A batch or frame is over the limit.
    TooLarge = 4,
    /// No such topic or partition.
    UnknownTopic = 5,
    /// A topic with this name already exists.
    TopicExists = 6,
    /// This core does not own the partition; the reply names the owner. Refresh metadata and retry.
    NotOwner = 7,
    /// The offset is below the start or above the end of the log.
    OffsetOutOfRange = 8,
    /// A producer's sequence has a gap.
    OutOfOrderSequence = 9,
    /// A newer epoch of this producer exists.
    ProducerFenced = 10,
    /// This producer id is not known here (expired or never given).
    UnknownProducer = 11,
    /// The group does not know this member, or knows it by another epoch: join again.
    UnknownMember = 12,
    /// The member's epoch is stale or ahead: join again.
    FencedMember = 13,
    /// No such consumer group.
    UnknownGroup = 14,
    /// The group still has members.
    GroupNotEmpty = 15,
    /// The server is at capacity; nothing took effect. Retry after `retry_after_ms`.
    Overloaded = 16,
    /// The disk is full; nothing took effect.
    DiskFull = 17,
    /// The server is starting or stopping; nothing took effect.
    Unavailable = 18,
    /// The server stopped while handling the request; the outcome is unknown.
    MaybeDone = 19,
    /// Stored data is corrupt; the message names the file and byte offset.
    Corrupt = 20,
    /// The server does not support the client's protocol version.
    UnsupportedVersion = 21,
    /// The name or setting is not allowed.
    InvalidArgument = 22,
    /// The request is based on stale metadata; nothing took effect. Refresh metadata and retry.
    Outdated = 23,
    /// The request's leader epoch is older than the server's. Refresh metadata and retry.
    LeaderFenced = 24,
    /// The request's leader epoch is newer than the server's. Retry.
    LeaderUnknown = 25,
    /// The client is not authorized for the operation.
    Forbidden = 26,
    /// The client has not authenticated, or authentication failed.
    Unauthenticated = 27,
    /// The partition has fewer replicas than the topic's `min.insync.replicas` requires.
    NotEnoughReplicas = 28,
    /// A batch's checksum does not match. It was corrupted in transit and may be resent.
    DamagedBatch = 29,
    /// Records of a batch have timestamps that the topic does not accept.
    BadTimestamp = 30,
}

/// The argument that caused a [`Code::InvalidArgument`] error.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, prost::Enumeration)]
#[repr(i32)]
pub enum Argument {
    /// Another argument, named in the message.
    Other = 0,
    /// The name of a topic, or a topic that only the system may change.
    Topic = 1,
    /// The name or the value of a setting.
    Setting = 2,
    /// The number of partitions.
    Partitions = 3,
    /// The number of replicas.
    Replication = 4,
    /// The nodes that replicas are assigned to.
    Placement = 5,
    /// No single argument: the request would exceed a cluster-wide limit.
    Limit = 6,
}

/// The error of a request or of one of its parts.
#[derive(Clone, PartialEq, Message)]
pub struct Failure {
    /// The machine-readable error code.
    #[prost(enumeration = "Code", tag = "1")]
    pub code: i32,
    /// A human-readable description.
    #[prost(string, tag = "2")]
    pub message: String,
    /// Advice on how to recover.
    #[prost(string, tag = "3")]
    pub advice: String,
    /// Minimum delay before a retry, in milliseconds; 0 if retrying is useless or needs no delay.
    #[prost(uint32, tag = "4")]
    pub retry_after_ms: u32,
    /// With [`Code::NotOwner`]: the owner's node id, or 0 if unknown.
    #[prost(uint64, tag = "5")]
    pub node_id: u64,
    /// With [`Code::NotOwner`]: the owner's host, or empty if unknown.
    #[prost(string, tag = "6")]
    pub host: String,
    /// With `Code::NotOwner`: the port of the owning core.
    #[prost(uint32, tag = "7")]
    pub port: u32,
    /// With [`Code::InvalidArgument`]: the invalid argument.
    #[prost(enumeration = "Argument", tag = "8")]
    pub argument: i32,
    /// With [`Code::BadBatch`] and [`Code::BadTimestamp`]: the first invalid records, if individual
    /// records caused the rejection.
    #[prost(message, repeated, tag = "9")]
    pub bad_records: Vec<BadRecord>,
}

/// A record that its topic does not accept.
#[derive(Clone, PartialEq, Message)]
pub struct BadRecord {
    /// The record's index in the batch.
    #[prost(uint32, tag = "1")]
    pub index: u32,
    /// A human-readable reason.
    #[prost(string, tag = "2")]
    pub message: String,
}

impl Failure {
    /// Whether clients treat the failure as final: it has no retry delay and is not a redirect.
    #[must_use]
    pub fn is_final(&self) -> bool {
        self.retry_after_ms == 0 && self.code() != Code::NotOwner
    }

    /// Creates a failure with a message and recovery advice.
    pub fn new(code: Code, message: impl Into<String>, advice: impl Into<String>) -> Self {
        Self {
            code: code as i32,
            message: message.into(),
            advice: advice.into(),
            retry_after_ms: 0,
            node_id: 0,
            host: String::new(),
            port: 0,
            argument: Argument::Other as i32,
            bad_records: Vec::new(),
        }
    }

    /// Sets the invalid argument.
    #[must_use]
    pub fn about(mut self, argument: Argument) -> Self {
        self.argument = argument as i32;
        self
    }

    /// Sets the minimum retry delay, in milliseconds.
    #[must_use]
    pub fn retry_after(mut self, ms: u32) -> Self {
        self.retry_after_ms = ms;
        self
    }
}

/// A reply without content.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct Done {}

/// First request of a connection.
#[derive(Clone, PartialEq, Message)]
pub struct Hello {
    /// Lowest protocol version that the client supports.
    #[prost(uint32, tag = "1")]
    pub version_min: u32,
    /// Highest protocol version that the client supports.
    #[prost(uint32, tag = "2")]
    pub version_max: u32,
    /// Names the application, for quotas, metrics and logs.
    #[prost(string, tag = "3")]
    pub client_id: String,
    /// The client software and its version.
    #[prost(string, tag = "4")]
    pub software: String,
    /// The sender's node id, or 0 for a client. Requests from nodes are not forwarded.
    #[prost(uint64, tag = "5")]
    pub from_node: u64,
}

/// Response to [`Hello`].
#[derive(Clone, PartialEq, Message)]
pub struct Welcome {
    /// The negotiated protocol version.
    #[prost(uint32, tag = "1")]
    pub version: u32,
    /// The server software and its version.
    #[prost(string, tag = "2")]
    pub software: String,
    /// The cluster id, as text.
    #[prost(string, tag = "3")]
    pub cluster_id: String,
    /// The responding node.
    #[prost(uint64, tag = "4")]
    pub node_id: u64,
    /// The core that serves this connection.
    #[prost(uint32, tag = "5")]
    pub core: u32,
    /// The largest frame that the server accepts, in bytes.
    #[prost(uint32, tag = "6")]
    pub frame_bytes_max: u32,
}

/// One client message of a SCRAM authentication exchange (RFC 5802).
#[derive(Clone, PartialEq, Message)]
pub struct Login {
    /// With the first message: `SCRAM-SHA-256` or `SCRAM-SHA-512`.
    #[prost(string, tag = "1")]
    pub mechanism: String,
    /// The SCRAM message.
    #[prost(bytes = "bytes", tag = "2")]
    pub message: bytes::Bytes,
}

/// Response to [`Login`].
#[derive(Clone, PartialEq, Message)]
pub struct LoginReply {
    /// The server's message.
    #[prost(bytes = "bytes", tag = "1")]
    pub message: bytes::Bytes,
}

/// Requests topic metadata and partition owners.
#[derive(Clone, PartialEq, Message)]
pub struct Metadata {
    /// The requested topics. Empty means all non-internal topics.
    #[prost(string, repeated, tag = "1")]
    pub topics: Vec<String>,
    /// Whether to include internal topics.
    #[prost(bool, tag = "2")]
    pub internal: bool,
    /// The client's rack, for [`PartitionInfo::rack_replica`]; empty if none.
    #[prost(string, tag = "3")]
    pub rack: String,
    /// Whether to omit the settings of the topics.
    #[prost(bool, tag = "4")]
    pub brief: bool,
}

/// The address of a core.
#[derive(Clone, PartialEq, Message)]
pub struct Endpoint {
    /// Node.
    #[prost(uint64, tag = "1")]
    pub node_id: u64,
    /// Core.
    #[prost(uint32, tag = "2")]
    pub core: u32,
    /// Host name or address to connect to.
    #[prost(string, tag = "3")]
    pub host: String,
    /// The core's own port.
    #[prost(uint32, tag = "4")]
    pub port: u32,
}

/// Metadata of one partition.
#[derive(Clone, PartialEq, Message)]
pub struct PartitionInfo {
    /// Number within the topic, from 0.
    #[prost(uint32, tag = "1")]
    pub partition: u32,
    /// The partition's Raft group.
    #[prost(uint64, tag = "2")]
    pub group: u64,
    /// The owner (leader), as an index into [`MetadataReply::endpoints`].
    #[prost(uint32, tag = "3")]
    pub endpoint: u32,
    /// The log start offset.
    #[prost(uint64, tag = "4")]
    pub start_offset: u64,
    /// Offset after the last committed record. Set only when the owner handles a describe request,
    /// not for plain metadata.
    #[prost(uint64, tag = "5")]
    pub end_offset: u64,
    /// Bytes on disk.
    #[prost(uint64, tag = "6")]
    pub bytes: u64,
    /// The partition's replicas; empty if it is unreplicated.
    #[prost(message, repeated, tag = "7")]
    pub replicas: Vec<ReplicaInfo>,
    /// A replica in the client's rack if the leader is in another, as an index into
    /// [`MetadataReply::endpoints`].
    #[prost(uint32, optional, tag = "8")]
    pub rack_replica: Option<u32>,
    /// The nodes to which its replicas are being moved; empty if there is no move.
    #[prost(uint64, repeated, tag = "9")]
    pub moving_to: Vec<u64>,
    /// The offsets that failovers between regions have skipped, ascending.
    #[prost(message, repeated, tag = "10")]
    pub gaps: Vec<Gap>,
}

/// Offsets that never have records.
#[derive(Clone, Copy, PartialEq, Message)]
pub struct Gap {
    /// The first.
    #[prost(uint64, tag = "1")]
    pub start: u64,
    /// The offset after the last.
    #[prost(uint64, tag = "2")]
    pub end: u64,
}

impl Gap {
    /// Returns the number of offsets in a range that are in none of the gaps.
    #[must_use]
    pub fn count(gaps: &[Self], Range { start, end }: Range<u64>) -> u64 {
        let skipped = gaps.iter().map(|gap| gap.end.min(end).saturating_sub(gap.start.max(start)));
        skipped.fold(end.saturating_sub(start), u64::saturating_sub)
    }

    /// Returns the offset from which `count` offsets before `end` are in none of the gaps, or 0.
    #[must_use]
    pub fn step_back(gaps: &[Self], end: u64, count: u64) -> u64 {
        let earlier = gaps.iter().rev().filter(|gap| gap.start < end);
        earlier.fold(end.saturating_sub(count), |from, gap| match gap.end.min(end) {
            last if from < last => from.saturating_sub(last.saturating_sub(gap.start)),
            _ => from,
        })
    }
}

/// A setting and its value as text.
#[derive(Clone, PartialEq, Message)]
pub struct Setting {
    /// Kafka's name for it, such as `retention.ms`.
    #[prost(string, tag = "1")]
    pub name: String,
    /// The value. In a request, an empty value restores the default.
    #[prost(string, tag = "2")]
    pub value: String,
    /// Whether it is the default. Ignored in requests.
    #[prost(bool, tag = "3")]
    pub is_default: bool,
}

/// Metadata of one topic.
#[derive(Clone, PartialEq, Message)]
pub struct TopicInfo {
    /// Name.
    #[prost(string, tag = "1")]
    pub name: String,
    /// The topic id. Changes when a topic with this name is recreated.
    #[prost(uint64, tag = "2")]
    pub topic_id: u64,
    /// Partitions by number.
    #[prost(message, repeated, tag = "3")]
    pub partitions: Vec<PartitionInfo>,
    /// All effective settings.
    #[prost(message, repeated, tag = "4")]
    pub settings: Vec<Setting>,
    /// Whether the topic is managed by the system.
    #[prost(bool, tag = "5")]
    pub internal: bool,
    /// Set if a topic requested by name could not be described. The only other field set is then
    /// `name`.
    #[prost(message, optional, tag = "6")]
    pub failure: Option<Failure>,
    /// The database and the name of the collection whose changes it holds; empty for a plain topic.
    #[prost(string, tag = "7")]
    pub collection: String,
}

/// Response to [`Metadata`].
#[derive(Clone, PartialEq, Message)]
pub struct MetadataReply {
    /// Every core of every node.
    #[prost(message, repeated, tag = "1")]
    pub endpoints: Vec<Endpoint>,
    /// The requested topics.
    #[prost(message, repeated, tag = "2")]
    pub topics: Vec<TopicInfo>,
    /// The catalog epoch. Increases with every placement change.
    #[prost(uint64, tag = "3")]
    pub epoch: u64,
    /// The cluster id, as text.
    #[prost(string, tag = "4")]
    pub cluster_id: String,
}

/// Creates a topic.
#[derive(Clone, PartialEq, Message)]
pub struct CreateTopic {
    /// The name: 1 to 249 characters of `a-zA-Z0-9._-`, and not `.` or `..`, as in Kafka.
    #[prost(string, tag = "1")]
    pub name: String,
    /// Partitions; 0 means the server's default.
    #[prost(uint32, tag = "2")]
    pub partitions: u32,
    /// Settings that differ from the defaults.
    #[prost(message, repeated, tag = "3")]
    pub settings: Vec<Setting>,
    /// Whether to return an existing topic unchanged instead of failing.
    #[prost(bool, tag = "4")]
    pub if_not_exists: bool,
    /// Whether to only validate the request.
    #[prost(bool, tag = "5")]
    pub dry_run: bool,
    /// Replicas of each partition; 0 means the server's default: three, or as many as there are
    /// nodes.
    #[prost(uint32, tag = "6")]
    pub replication: u32,
    /// The [`MetadataReply::epoch`] that the request is based on; 0 disables the check.
    ///
    /// The request fails with [`Code::Outdated`] if a topic was deleted since, so that a delayed
    /// request cannot recreate a deleted topic.
    #[prost(uint64, tag = "7")]
    pub as_of: u64,
    /// A unique idempotency token, or 0 for none. A retry with the same token returns the topic
    /// that the earlier attempt created.
    #[prost(uint64, tag = "8")]
    pub attempt: u64,
    /// Explicit replica placements, for all partitions or none. If set, `partitions` and
    /// `replication` are 0.
    #[prost(message, repeated, tag = "9")]
    pub placements: Vec<Placement>,
    /// Whether a collection may replace the topic until it is first written to or altered. Nodes
    /// set this when they create a topic automatically.
    #[prost(bool, tag = "10")]
    pub provisional: bool,
    /// A collection or a topic whose placement the partitions take, in turn; empty for none. The
    /// default of `partitions` is then its number of partitions.
    #[prost(string, tag = "11")]
    pub beside: String,
}

/// Changes a topic.
#[derive(Clone, PartialEq, Message)]
pub struct AlterTopic {
    /// Name.
    #[prost(string, tag = "1")]
    pub name: String,
    /// Settings to change.
    #[prost(message, repeated, tag = "2")]
    pub settings: Vec<Setting>,
    /// The new, larger partition count; 0 leaves it unchanged.
    #[prost(uint32, tag = "3")]
    pub partitions: u32,
    /// The new replication factor; 0 leaves it unchanged.
    #[prost(uint32, tag = "4")]
    pub replication: u32,
    /// Explicit replica placements. Must cover all or none of the added partitions.
    #[prost(message, repeated, tag = "5")]
    pub placements: Vec<Placement>,
    /// The [`MetadataReply::epoch`] that the request is based on; 0 disables the check.
    ///
    /// The request fails with [`Code::Outdated`] if the topic was created or altered since, so that
    /// a delayed request cannot undo a newer one.
    #[prost(uint64, tag = "6")]
    pub as_of: u64,
}

/// The desired nodes of a partition's replicas.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Placement {
    /// The partition.
    #[prost(uint32, tag = "1")]
    pub partition: u32,
    /// Distinct node ids, the preferred leader first. An empty list cancels any reassignment and
    /// keeps the current replicas.
    #[prost(uint64, repeated, tag = "2")]
    pub nodes: Vec<u64>,
}

/// Response to [`CreateTopic`] and [`AlterTopic`].
#[derive(Clone, PartialEq, Message)]
pub struct TopicReply {
    /// The topic as it is now.
    #[prost(message, optional, tag = "1")]
    pub topic: Option<TopicInfo>,
    /// False if the topic already existed (`if_not_exists`).
    #[prost(bool, tag = "2")]
    pub changed: bool,
}

/// Deletes a topic and its records.
#[derive(Clone, PartialEq, Message)]
pub struct DeleteTopic {
    /// Name.
    #[prost(string, tag = "1")]
    pub name: String,
    /// Whether to succeed if the topic does not exist.
    #[prost(bool, tag = "2")]
    pub if_exists: bool,
    /// The expected topic id, or 0 if the client knows no such topic. If absent, the id is not
    /// checked.
    ///
    /// The request fails with [`Code::Outdated`] on a mismatch, so that a delayed request cannot
    /// delete a newly created topic.
    #[prost(uint64, optional, tag = "3")]
    pub topic_id: Option<u64>,
}

/// The durability required before a produce request is acknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, prost::Enumeration)]
#[repr(i32)]
pub enum Acks {
    /// Every in-sync replica has synced. The default.
    All = 0,
    /// The leader has the bytes in memory, nothing is synced: a crash of the node loses them.
    Leader = 1,
    /// The server sends no response.
    None = 2,
}

/// Appends batches. Their bytes follow in the payload, in this order.
#[derive(Clone, PartialEq, Message)]
pub struct Produce {
    /// One per batch.
    #[prost(message, repeated, tag = "1")]
    pub batches: Vec<ProduceBatch>,
    /// The acknowledgement level.
    #[prost(enumeration = "Acks", tag = "2")]
    pub acks: i32,
}

/// Appends batches of another log at the offsets that they have, to a topic with `import.only`.
///
/// The batches follow in the payload, in ascending order, and belong to no producer. The offsets of
/// `from..to` that none of them takes stay without a record. What the log has already is skipped, so
/// the request can be repeated. The leader of the partition responds once all is committed.
#[derive(Clone, PartialEq, Message)]
pub struct Import {
    /// Topic.
    #[prost(string, tag = "1")]
    pub topic: String,
    /// Partition.
    #[prost(uint32, tag = "2")]
    pub partition: u32,
    /// The offset up to which the log must be complete already.
    #[prost(uint64, tag = "3")]
    pub from: u64,
    /// The offset up to which it is complete afterwards.
    #[prost(uint64, tag = "4")]
    pub to: u64,
}

/// The destination and length of one produced batch.
#[derive(Clone, PartialEq, Message)]
pub struct ProduceBatch {
    /// Topic.
    #[prost(string, tag = "1")]
    pub topic: String,
    /// Partition.
    #[prost(uint32, tag = "2")]
    pub partition: u32,
    /// Length of the batch in the payload, in bytes, its header included.
    #[prost(uint32, tag = "3")]
    pub len: u32,
}

/// Response to [`Produce`], one result per batch in the same order.
#[derive(Clone, PartialEq, Message)]
pub struct ProduceReply {
    /// Results.
    #[prost(message, repeated, tag = "1")]
    pub results: Vec<ProduceResult>,
    /// The client's quota was exceeded: send nothing for this long.
    #[prost(uint32, tag = "2")]
    pub throttle_ms: u32,
}

/// Result of producing one batch.
#[derive(Clone, PartialEq, Message)]
pub struct ProduceResult {
    /// Offset of its first record.
    #[prost(uint64, tag = "1")]
    pub base_offset: u64,
    /// Whether an earlier attempt with the same producer id and sequence had already appended the
    /// batch.
    #[prost(bool, tag = "2")]
    pub duplicate: bool,
    /// The log append time if the topic uses it, otherwise -1.
    #[prost(sint64, tag = "3")]
    pub append_time_ms: i64,
    /// The error, if any.
    #[prost(message, optional, tag = "4")]
    pub failure: Option<Failure>,
    /// The log start offset at the time of the append.
    #[prost(uint64, tag = "5")]
    pub start_offset: u64,
}

/// Reads records, waiting for some if there are none.
#[derive(Clone, PartialEq, Message)]
pub struct Fetch {
    /// The partitions to read.
    #[prost(message, repeated, tag = "1")]
    pub partitions: Vec<FetchPartition>,
    /// The server responds once this many bytes are available (at least 1).
    #[prost(uint32, tag = "2")]
    pub bytes_min: u32,
    /// Approximate limit on the total response size. At least one whole batch is always returned.
    #[prost(uint32, tag = "3")]
    pub bytes_max: u32,
    /// Maximum wait in milliseconds, after which the server returns the available data.
    #[prost(uint32, tag = "4")]
    pub wait_ms_max: u32,
    /// Approximate limit on the total record count, in whole batches; 0 for no limit.
    #[prost(uint32, tag = "5")]
    pub records_max: u32,
    /// Marks a full-speed read of history, which may be scheduled at lower priority.
    #[prost(bool, tag = "6")]
    pub replay: bool,
    /// Whether a follower may respond, with the records it knows to be committed. Otherwise only
    /// leaders do.
    #[prost(bool, tag = "7")]
    pub any_replica: bool,
    /// Read-committed isolation: stops at the last stable offset and lists aborted transactions.
    #[prost(bool, tag = "8")]
    pub committed: bool,
}

/// One partition of a fetch request.
#[derive(Clone, PartialEq, Message)]
pub struct FetchPartition {
    /// Topic.
    #[prost(string, tag = "1")]
    pub topic: String,
    /// Partition.
    #[prost(uint32, tag = "2")]
    pub partition: u32,
    /// First offset wanted. Batches are whole, so the first one may begin before it.
    #[prost(uint64, tag = "3")]
    pub offset: u64,
    /// At most about this many bytes from this partition.
    #[prost(uint32, tag = "4")]
    pub bytes_max: u32,
    /// The client's current leader epoch. The request fails if it does not match; if absent, it is
    /// not checked.
    #[prost(sint32, optional, tag = "5")]
    pub leader_epoch: Option<i32>,
    /// The leader epoch of the client's record before `offset`. If the server's log differs, no
    /// records are returned.
    #[prost(sint32, optional, tag = "6")]
    pub last_epoch: Option<i32>,
}

/// Response to [`Fetch`]. The batches follow in the payload, partition after partition in this
/// order.
#[derive(Clone, PartialEq, Message)]
pub struct FetchReply {
    /// One result per requested partition, in request order.
    #[prost(message, repeated, tag = "1")]
    pub partitions: Vec<FetchedPartition>,
    /// The client's quota was exceeded: send nothing for this long.
    #[prost(uint32, tag = "2")]
    pub throttle_ms: u32,
}

/// The fetch result of one partition.
#[derive(Clone, PartialEq, Message)]
pub struct FetchedPartition {
    /// Bytes of whole batches in the payload.
    #[prost(uint32, tag = "1")]
    pub len: u32,
    /// The next offset to fetch: after the last returned batch, or past a gap left by compaction.
    #[prost(uint64, tag = "2")]
    pub next_offset: u64,
    /// The log start offset.
    #[prost(uint64, tag = "3")]
    pub start_offset: u64,
    /// Offset after the last committed record.
    #[prost(uint64, tag = "4")]
    pub end_offset: u64,
    /// The error, if any.
    #[prost(message, optional, tag = "5")]
    pub failure: Option<Failure>,
    /// The last stable offset: no earlier record belongs to an open transaction.
    #[prost(uint64, tag = "6")]
    pub stable_offset: u64,
    /// With read-committed isolation, the aborted transactions that have records in the returned
    /// batches.
    #[prost(message, repeated, tag = "7")]
    pub aborted: Vec<AbortedTransaction>,
    /// Set if the client's log diverges from the server's: the epoch and offset up to which they
    /// may agree.
    #[prost(message, optional, tag = "8")]
    pub diverging: Option<EpochEnd>,
}

/// The end offset of a leader epoch.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct EpochEnd {
    /// The epoch.
    #[prost(sint32, tag = "1")]
    pub epoch: i32,
    /// The offset after its last record.
    #[prost(uint64, tag = "2")]
    pub end_offset: u64,
}

/// An aborted transaction. It covers the producer's records from `first_offset` up to the abort
/// marker.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct AbortedTransaction {
    /// The producer id.
    #[prost(uint64, tag = "1")]
    pub producer_id: u64,
    /// Offset of the transaction's first record.
    #[prost(uint64, tag = "2")]
    pub first_offset: u64,
}

/// Looks up offsets by timestamp.
#[derive(Clone, PartialEq, Message)]
pub struct ListOffsets {
    /// The lookups.
    #[prost(message, repeated, tag = "1")]
    pub partitions: Vec<ListOffset>,
}

/// One look-up.
#[derive(Clone, PartialEq, Message)]
pub struct ListOffset {
    /// Topic.
    #[prost(string, tag = "1")]
    pub topic: String,
    /// Partition.
    #[prost(uint32, tag = "2")]
    pub partition: u32,
    /// Milliseconds since 1970: the first record at or after it. -1 is the end, -2 the start, -3
    /// the record of the largest timestamp, as in Kafka (KIP-734).
    #[prost(sint64, tag = "3")]
    pub time_ms: i64,
    /// Read-committed isolation: the log ends at the last stable offset.
    #[prost(bool, tag = "4")]
    pub committed: bool,
    /// The client's current leader epoch. The request fails if it does not match; if absent, it is
    /// not checked.
    #[prost(sint32, optional, tag = "5")]
    pub leader_epoch: Option<i32>,
}

/// Response to [`ListOffsets`], in the same order.
#[derive(Clone, PartialEq, Message)]
pub struct ListOffsetsReply {
    /// One per look-up.
    #[prost(message, repeated, tag = "1")]
    pub results: Vec<ListedOffset>,
}

/// Result of one offset lookup.
#[derive(Clone, PartialEq, Message)]
pub struct ListedOffset {
    /// The offset found, or the end offset if no record has such a late timestamp.
    #[prost(uint64, tag = "1")]
    pub offset: u64,
    /// The timestamp of the record there, -1 where there is none.
    #[prost(sint64, tag = "2")]
    pub time_ms: i64,
    /// The error, if any.
    #[prost(message, optional, tag = "3")]
    pub failure: Option<Failure>,
    /// The leader epoch of the record at that offset, or the current epoch at the end of the log.
    #[prost(sint32, optional, tag = "4")]
    pub leader_epoch: Option<i32>,
}

/// Deletes the oldest records of a partition.
#[derive(Clone, PartialEq, Message)]
pub struct DeleteRecords {
    /// Topic.
    #[prost(string, tag = "1")]
    pub topic: String,
    /// Partition.
    #[prost(uint32, tag = "2")]
    pub partition: u32,
    /// Records below this offset are deleted. Must not exceed the end offset.
    #[prost(uint64, tag = "3")]
    pub before: u64,
    /// The expected topic id, so that a delayed request cannot delete the records of a newer topic
    /// with the same name. If absent, the id is not checked.
    #[prost(uint64, optional, tag = "4")]
    pub topic_id: Option<u64>,
}

/// Response to [`DeleteRecords`].
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct DeleteRecordsReply {
    /// The log start offset.
    #[prost(uint64, tag = "1")]
    pub start_offset: u64,
}

/// Requests a producer id, for idempotence. Sent to any core.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct InitProducer {}

/// Response to [`InitProducer`].
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct InitProducerReply {
    /// The producer id. Never reused.
    #[prost(uint64, tag = "1")]
    pub producer_id: u64,
    /// Its first epoch.
    #[prost(uint32, tag = "2")]
    pub epoch: u32,
}

/// A topic's partitions, by number.
#[derive(Clone, PartialEq, Eq, Hash, Message)]
pub struct TopicPartitions {
    /// Topic.
    #[prost(string, tag = "1")]
    pub topic: String,
    /// Partitions.
    #[prost(uint32, repeated, tag = "2")]
    pub partitions: Vec<u32>,
}

/// A group member's heartbeat (modelled on KIP-848). Reports the owned partitions; the response
/// carries the assignment.
#[derive(Clone, PartialEq, Message)]
pub struct GroupHeartbeat {
    /// Consumer group.
    #[prost(string, tag = "1")]
    pub group: String,
    /// A random id that the member chooses and keeps for its lifetime.
    #[prost(string, tag = "2")]
    pub member_id: String,
    /// 0 to join, the last epoch received to stay, -1 to leave.
    #[prost(sint64, tag = "3")]
    pub member_epoch: i64,
    /// The subscribed topics. Sent with every heartbeat.
    #[prost(string, repeated, tag = "4")]
    pub topics: Vec<String>,
    /// The partitions that the member owns and may still be reading.
    #[prost(message, repeated, tag = "5")]
    pub owned: Vec<TopicPartitions>,
    /// Time without a heartbeat after which the member is removed, in ms; 0 means 45,000.
    #[prost(uint32, tag = "6")]
    pub session_timeout_ms: u32,
    /// The client id, for display.
    #[prost(string, tag = "7")]
    pub client_id: String,
}

/// Response to [`GroupHeartbeat`].
#[derive(Clone, PartialEq, Message)]
pub struct GroupHeartbeatReply {
    /// To be sent with the next heartbeat and with commits.
    #[prost(sint64, tag = "1")]
    pub member_epoch: i64,
    /// The member's assignment. The member revokes and commits all other partitions, then sends the
    /// next heartbeat immediately.
    #[prost(message, repeated, tag = "2")]
    pub assigned: Vec<TopicPartitions>,
    /// Send the next heartbeat within this time, in ms.
    #[prost(uint32, tag = "3")]
    pub heartbeat_ms: u32,
}

/// A consumer group's offset in one partition.
#[derive(Clone, PartialEq, Message)]
pub struct Position {
    /// Topic.
    #[prost(string, tag = "1")]
    pub topic: String,
    /// Partition.
    #[prost(uint32, tag = "2")]
    pub partition: u32,
    /// The next offset to read.
    #[prost(uint64, tag = "3")]
    pub offset: u64,
    /// Free text, at most 4,096 bytes.
    #[prost(string, tag = "4")]
    pub metadata: String,
    /// The leader epoch of the preceding record, if known.
    #[prost(sint32, optional, tag = "5")]
    pub leader_epoch: Option<i32>,
}

/// Commits a consumer group's offsets.
#[derive(Clone, PartialEq, Message)]
pub struct CommitOffsets {
    /// Consumer group.
    #[prost(string, tag = "1")]
    pub group: String,
    /// The member id. Empty for a non-member commit (offset reset, plain offset storage), which
    /// requires an empty group.
    #[prost(string, tag = "2")]
    pub member_id: String,
    /// The member's epoch; 0 with an empty id.
    #[prost(sint64, tag = "3")]
    pub member_epoch: i64,
    /// The offsets to commit.
    #[prost(message, repeated, tag = "4")]
    pub offsets: Vec<Position>,
    /// The client's commit sequence number, or 0 if unused. Increases with each commit and stays
    /// the same on a retry. The server discards a commit that a newer one has overtaken.
    #[prost(uint64, tag = "5")]
    pub sequence: u64,
    /// For a non-member commit, the random client id that `sequence` belongs to; 0 if unused.
    #[prost(uint64, tag = "6")]
    pub committer: u64,
}

/// Response to [`CommitOffsets`]. Has no failures if all offsets were stored and synced.
#[derive(Clone, PartialEq, Message)]
pub struct CommitOffsetsReply {
    /// The offsets that were not committed.
    #[prost(message, repeated, tag = "1")]
    pub failures: Vec<CommitFailure>,
}

/// An offset that could not be committed.
#[derive(Clone, PartialEq, Message)]
pub struct CommitFailure {
    /// Index into the request's offsets.
    #[prost(uint32, tag = "1")]
    pub position: u32,
    /// The error.
    #[prost(message, optional, tag = "2")]
    pub failure: Option<Failure>,
}

/// Requests a group's committed offsets.
#[derive(Clone, PartialEq, Message)]
pub struct FetchOffsets {
    /// Consumer group.
    #[prost(string, tag = "1")]
    pub group: String,
    /// The requested partitions. Empty means all.
    #[prost(message, repeated, tag = "2")]
    pub partitions: Vec<TopicPartitions>,
}

/// Response to [`FetchOffsets`]. Omits partitions without a committed offset.
#[derive(Clone, PartialEq, Message)]
pub struct FetchOffsetsReply {
    /// The committed offsets.
    #[prost(message, repeated, tag = "1")]
    pub offsets: Vec<Position>,
}

/// Requests all consumer groups.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct ListGroups {}

/// Response to [`ListGroups`].
#[derive(Clone, PartialEq, Message)]
pub struct ListGroupsReply {
    /// Groups by name.
    #[prost(message, repeated, tag = "1")]
    pub groups: Vec<GroupListing>,
}

/// Summary of a consumer group.
#[derive(Clone, PartialEq, Message)]
pub struct GroupListing {
    /// Name.
    #[prost(string, tag = "1")]
    pub group: String,
    /// `empty`, `stable` or `reconciling`; a classic group is `preparing-rebalance` and
    /// `completing-rebalance` instead of the last.
    #[prost(string, tag = "2")]
    pub state: String,
    /// Number of members.
    #[prost(uint32, tag = "3")]
    pub members: u32,
    /// The protocol type of a Kafka classic group (client-side assignment), such as `consumer`;
    /// otherwise empty.
    #[prost(string, tag = "4")]
    pub classic: String,
    /// The group protocol of the members: `native`, Kafka's `classic` or Kafka's newer `consumer`;
    /// empty if there are none.
    #[prost(string, tag = "5")]
    pub sort: String,
}

/// Requests the description of a consumer group.
#[derive(Clone, PartialEq, Message)]
pub struct DescribeGroup {
    /// Consumer group.
    #[prost(string, tag = "1")]
    pub group: String,
}

/// Response to [`DescribeGroup`].
#[derive(Clone, PartialEq, Message)]
pub struct DescribeGroupReply {
    /// Name.
    #[prost(string, tag = "1")]
    pub group: String,
    /// `empty`, `stable` or `reconciling`; a classic group is `preparing-rebalance` and
    /// `completing-rebalance` instead of the last.
    #[prost(string, tag = "2")]
    pub state: String,
    /// The group epoch. Increases with every membership or subscription change.
    #[prost(sint64, tag = "3")]
    pub epoch: i64,
    /// Members.
    #[prost(message, repeated, tag = "4")]
    pub members: Vec<MemberInfo>,
    /// The committed offsets, with each partition's end offset for computing lag.
    #[prost(message, repeated, tag = "5")]
    pub offsets: Vec<GroupPosition>,
    /// The protocol type of a Kafka classic group (client-side assignment), such as `consumer`;
    /// otherwise empty.
    #[prost(string, tag = "6")]
    pub classic: String,
    /// The group protocol of the members: `native`, Kafka's `classic` or Kafka's newer `consumer`;
    /// empty if there are none.
    #[prost(string, tag = "7")]
    pub sort: String,
}

/// One member of a group.
#[derive(Clone, PartialEq, Message)]
pub struct MemberInfo {
    /// Its id.
    #[prost(string, tag = "1")]
    pub member_id: String,
    /// The client id.
    #[prost(string, tag = "2")]
    pub client_id: String,
    /// The client's host.
    #[prost(string, tag = "3")]
    pub host: String,
    /// Its epoch.
    #[prost(sint64, tag = "4")]
    pub epoch: i64,
    /// The partitions that the member currently owns.
    #[prost(message, repeated, tag = "5")]
    pub owned: Vec<TopicPartitions>,
    /// The member's target assignment.
    #[prost(message, repeated, tag = "6")]
    pub assigned: Vec<TopicPartitions>,
}

/// A group's committed offset in one partition, with the partition's offset range.
#[derive(Clone, PartialEq, Message)]
pub struct GroupPosition {
    /// The committed offset.
    #[prost(message, optional, tag = "1")]
    pub position: Option<Position>,
    /// The log start offset.
    #[prost(uint64, tag = "2")]
    pub start_offset: u64,
    /// Offset after the last committed record.
    #[prost(uint64, tag = "3")]
    pub end_offset: u64,
    /// As in [`PartitionInfo`].
    #[prost(message, repeated, tag = "4")]
    pub gaps: Vec<Gap>,
}

impl GroupPosition {
    /// Returns the number of offsets after the committed one that are still in the log.
    #[must_use]
    pub fn lag(&self) -> u64 {
        let next = self.position.as_ref().map_or(0, |at| at.offset.max(self.start_offset));
        Gap::count(&self.gaps, next..self.end_offset)
    }
}

/// Deletes an empty group and its committed offsets.
#[derive(Clone, PartialEq, Message)]
pub struct DeleteGroup {
    /// Consumer group.
    #[prost(string, tag = "1")]
    pub group: String,
}

/// Sets the quota of a client id. A rate of 0 removes that limit.
#[derive(Clone, PartialEq, Message)]
pub struct AlterQuota {
    /// The client id. Empty sets the default for clients without their own quota.
    #[prost(string, tag = "1")]
    pub client_id: String,
    /// Produce limit in bytes per second, per core.
    #[prost(uint64, tag = "2")]
    pub produce_bytes_per_s: u64,
    /// Fetch limit in bytes per second, per core.
    #[prost(uint64, tag = "3")]
    pub fetch_bytes_per_s: u64,
    /// The user, for a user quota. Empty sets the default for users without their own quota.
    #[prost(string, optional, tag = "4")]
    pub user: Option<String>,
    /// With a user: whether all of the user's clients share the quota. `client_id` is then ignored.
    #[prost(bool, tag = "5")]
    pub all_clients: bool,
}

/// Requests all quotas.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct ListQuotas {}

/// Response to [`ListQuotas`].
#[derive(Clone, PartialEq, Message)]
pub struct ListQuotasReply {
    /// Quotas by client id.
    #[prost(message, repeated, tag = "1")]
    pub quotas: Vec<AlterQuota>,
}

/// A user's SCRAM credential. The password itself is never sent.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct UserCredential {
    /// Kafka's number of the mechanism: 1 SCRAM-SHA-256, 2 SCRAM-SHA-512.
    #[prost(uint32, tag = "1")]
    pub mechanism: u32,
    /// Iterations of PBKDF2, from 4,096 to 16,384.
    #[prost(uint32, tag = "2")]
    pub iterations: u32,
    /// The salt. Empty in responses.
    #[prost(bytes = "vec", tag = "3")]
    pub salt: Vec<u8>,
    /// SCRAM's StoredKey. Empty in responses.
    #[prost(bytes = "vec", tag = "4")]
    pub stored_key: Vec<u8>,
    /// SCRAM's ServerKey. Empty in responses.
    #[prost(bytes = "vec", tag = "5")]
    pub server_key: Vec<u8>,
}

/// Atomically sets and deletes a user's credentials. A user without credentials ceases to exist.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct AlterUser {
    /// The user: 1 to 255 bytes.
    #[prost(string, tag = "1")]
    pub name: String,
    /// Credentials to store. Each replaces the existing one of the same mechanism.
    #[prost(message, repeated, tag = "2")]
    pub keep: Vec<UserCredential>,
    /// Mechanisms whose credentials are deleted. The request fails if one does not exist.
    #[prost(uint32, repeated, tag = "3")]
    pub forget: Vec<u32>,
    /// Marks a retry that may already have been applied. Deleting a missing credential is then not
    /// an error.
    #[prost(bool, tag = "4")]
    pub again: bool,
}

/// Requests all users.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct ListUsers {}

/// A user.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct UserInfo {
    /// Its name.
    #[prost(string, tag = "1")]
    pub name: String,
    /// The user's credentials, without salts and keys.
    #[prost(message, repeated, tag = "2")]
    pub credentials: Vec<UserCredential>,
}

/// Response to [`ListUsers`].
#[derive(Clone, PartialEq, Eq, Message)]
pub struct ListUsersReply {
    /// Users by name.
    #[prost(message, repeated, tag = "1")]
    pub users: Vec<UserInfo>,
}

/// An ACL entry that allows or denies an operation. The numeric codes are Kafka's.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct AclEntry {
    /// The resource type: 2 topic, 3 group, 4 cluster, 5 transactional id.
    #[prost(int32, tag = "1")]
    pub resource: i32,
    /// The resource name or prefix.
    #[prost(string, tag = "2")]
    pub name: String,
    /// The pattern type: 3 literal (`*` matches any name), 4 prefixed.
    #[prost(int32, tag = "3")]
    pub pattern: i32,
    /// `User:` and a name, or `*`.
    #[prost(string, tag = "4")]
    pub principal: String,
    /// An address, or `*`.
    #[prost(string, tag = "5")]
    pub host: String,
    /// The operation: 2 all, 3 read, 4 write, and so on.
    #[prost(int32, tag = "6")]
    pub operation: i32,
    /// The permission type: 2 deny, 3 allow.
    #[prost(int32, tag = "7")]
    pub permission: i32,
}

/// Atomically adds and removes ACLs. Adding an existing entry or removing a missing one has no
/// effect.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct AlterAcls {
    /// The entries to add.
    #[prost(message, repeated, tag = "1")]
    pub add: Vec<AclEntry>,
    /// The entries to remove.
    #[prost(message, repeated, tag = "2")]
    pub remove: Vec<AclEntry>,
}

/// Lists all ACLs.
#[derive(Clone, Copy, PartialEq, Message)]
pub struct ListAcls {}

/// Response to [`ListAcls`].
#[derive(Clone, PartialEq, Message)]
pub struct ListAclsReply {
    /// The ACLs.
    #[prost(message, repeated, tag = "1")]
    pub acls: Vec<AclEntry>,
}

/// An empty request, used for keep-alive and to measure round-trip time.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct Ping {}

/// Response to [`Ping`].
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct Pong {
    /// The server's clock, in milliseconds since 1970; 0 from servers that do not send it.
    #[prost(int64, tag = "1")]
    pub wall_ms: i64,
}

/// A node's identity, addresses and state.
#[derive(Clone, PartialEq, Message)]
pub struct NodeInfo {
    /// The node id, or 0 if none is assigned yet.
    #[prost(uint64, tag = "1")]
    pub node_id: u64,
    /// The host name or address advertised to clients.
    #[prost(string, tag = "2")]
    pub host: String,
    /// The address that other nodes connect to.
    #[prost(string, tag = "3")]
    pub ip: String,
    /// The port shared by all cores.
    #[prost(uint32, tag = "4")]
    pub port: u32,
    /// Each core's own port.
    #[prost(uint32, repeated, tag = "5")]
    pub ports: Vec<u32>,
    /// The node's rack; empty if none.
    #[prost(string, tag = "6")]
    pub rack: String,
    /// The state: `in`, `drained` (leads nothing until it restarts) or `leaving` (its replicas are
    /// being moved away).
    #[prost(string, tag = "7")]
    pub state: String,
    /// Number of log directories.
    #[prost(uint32, tag = "8")]
    pub log_dirs: u32,
    /// The disk generation: a counter that increases at each start and while the node runs.
    #[prost(uint64, tag = "9")]
    pub disk_generation: u64,
    /// The random id of the process start that reached this disk generation.
    #[prost(uint64, tag = "10")]
    pub start: u64,
    /// The release that the node runs, such as `0.1.0`; empty if it is unknown.
    #[prost(string, tag = "11")]
    pub release: String,
    /// The oldest cluster version that the release knows; 0 stands for 1.
    #[prost(uint32, tag = "12")]
    pub version_min: u32,
    /// The newest cluster version that the release knows; 0 stands for 1.
    #[prost(uint32, tag = "13")]
    pub version_max: u32,
}

/// One replica of a group.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct ReplicaInfo {
    /// The Raft replica id. Never reused.
    #[prost(uint64, tag = "1")]
    pub id: u64,
    /// The node that hosts the replica.
    #[prost(uint64, tag = "2")]
    pub node_id: u64,
}

/// A node's request to join the cluster or to update its address.
#[derive(Clone, PartialEq, Message)]
pub struct JoinCluster {
    /// The node.
    #[prost(message, optional, tag = "1")]
    pub node: Option<NodeInfo>,
    /// The node's cluster id as text; empty for a new node.
    #[prost(string, tag = "2")]
    pub cluster_id: String,
    /// The id of the node that this new node replaces; 0 for none.
    #[prost(uint64, tag = "3")]
    pub replaces: u64,
    /// Another node has forwarded this request to the leader of the catalog.
    #[prost(bool, tag = "4")]
    pub is_forwarded: bool,
}

/// Response to [`JoinCluster`].
#[derive(Clone, PartialEq, Message)]
pub struct JoinReply {
    /// The cluster.
    #[prost(uint64, tag = "1")]
    pub cluster_id: u64,
    /// The node's id.
    #[prost(uint64, tag = "2")]
    pub node_id: u64,
    /// The id of the node's meta group replica.
    #[prost(uint64, tag = "3")]
    pub meta_replica: u64,
    /// The initial replicas of the meta group.
    #[prost(message, repeated, tag = "4")]
    pub meta_first: Vec<ReplicaInfo>,
    /// All nodes.
    #[prost(message, repeated, tag = "5")]
    pub nodes: Vec<NodeInfo>,
    /// Number of log directories on every node.
    #[prost(uint32, tag = "6")]
    pub log_dirs: u32,
}

/// Requests the cluster's status.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct DescribeCluster {}

/// Response to [`DescribeCluster`].
#[derive(Clone, PartialEq, Message)]
pub struct DescribeClusterReply {
    /// The cluster id, as text.
    #[prost(string, tag = "1")]
    pub cluster_id: String,
    /// The node that leads the meta group; 0 if unknown.
    #[prost(uint64, tag = "2")]
    pub meta_leader: u64,
    /// All nodes.
    #[prost(message, repeated, tag = "3")]
    pub nodes: Vec<NodeHealth>,
    /// Number of partitions.
    #[prost(uint64, tag = "4")]
    pub partitions: u64,
    /// Partitions without a leader, according to the nodes that responded.
    #[prost(message, repeated, tag = "5")]
    pub leaderless: Vec<TopicPartitions>,
    /// Partitions with a desired replica that is missing, unresponsive or lagging.
    #[prost(message, repeated, tag = "6")]
    pub under_replicated: Vec<TopicPartitions>,
    /// The cluster version, which decides the formats that the nodes write.
    #[prost(uint32, tag = "7")]
    pub version: u32,
}

/// A node in [`DescribeClusterReply`].
#[derive(Clone, PartialEq, Message)]
pub struct NodeHealth {
    /// The node.
    #[prost(message, optional, tag = "1")]
    pub node: Option<NodeInfo>,
    /// Whether the node responded.
    #[prost(bool, tag = "2")]
    pub up: bool,
    /// Number of replicas assigned to the node.
    #[prost(uint64, tag = "3")]
    pub replicas: u64,
    /// Number of groups that the node leads.
    #[prost(uint64, tag = "4")]
    pub leads: u64,
    /// Number of groups led by the node that another node could lead.
    #[prost(uint64, tag = "5")]
    pub leads_with_others: u64,
    /// Disk space of the data directory; absent if the node did not respond.
    #[prost(message, optional, tag = "6")]
    pub disk: Option<DiskSpace>,
    /// The partitions that have damaged data on the node.
    #[prost(message, repeated, tag = "7")]
    pub damaged: Vec<Damage>,
}

/// Damaged data in one node's copy of a partition.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Damage {
    /// The topic.
    #[prost(string, tag = "1")]
    pub topic: String,
    /// The partition.
    #[prost(uint32, tag = "2")]
    pub partition: u32,
    /// The file, the byte, and what is wrong there.
    #[prost(string, tag = "3")]
    pub what: String,
}

/// Spreads replicas and leaders evenly over the nodes.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct Rebalance {
    /// Whether to only return the plan.
    #[prost(bool, tag = "1")]
    pub dry_run: bool,
}

/// Response to [`Rebalance`]: the planned moves, which run online.
#[derive(Clone, PartialEq, Message)]
pub struct RebalanceReply {
    /// Replicas that move.
    #[prost(message, repeated, tag = "1")]
    pub moves: Vec<ReplicaMove>,
    /// Number of partitions whose preferred leader changes.
    #[prost(uint64, tag = "2")]
    pub leaders: u64,
    /// Each node's load before and after.
    #[prost(message, repeated, tag = "3")]
    pub loads: Vec<NodeLoad>,
}

/// One replica that moves.
#[derive(Clone, PartialEq, Message)]
pub struct ReplicaMove {
    /// Topic.
    #[prost(string, tag = "1")]
    pub topic: String,
    /// Partition.
    #[prost(uint32, tag = "2")]
    pub partition: u32,
    /// The source node.
    #[prost(uint64, tag = "3")]
    pub from: u64,
    /// The destination node.
    #[prost(uint64, tag = "4")]
    pub to: u64,
}

/// A node's load before and after a [`Rebalance`].
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct NodeLoad {
    /// The node.
    #[prost(uint64, tag = "1")]
    pub node_id: u64,
    /// Replicas before.
    #[prost(uint64, tag = "2")]
    pub replicas_before: u64,
    /// Replicas after.
    #[prost(uint64, tag = "3")]
    pub replicas_after: u64,
    /// Number of partitions that prefer this node as leader, before.
    #[prost(uint64, tag = "4")]
    pub leads_before: u64,
    /// Number of partitions that prefer this node as leader, after.
    #[prost(uint64, tag = "5")]
    pub leads_after: u64,
}

/// Reports groups whose replica set has changed or needs repair.
#[derive(Clone, PartialEq, Message)]
pub struct Moved {
    /// Groups whose replica set has changed.
    #[prost(message, repeated, tag = "1")]
    pub groups: Vec<MovedGroup>,
    /// Replicas that have stopped because their data is corrupt and must be rebuilt.
    #[prost(message, repeated, tag = "2")]
    pub broken: Vec<MovedGroup>,
}

/// A group and its replicas in a [`Moved`] request.
#[derive(Clone, PartialEq, Message)]
pub struct MovedGroup {
    /// The group.
    #[prost(uint64, tag = "1")]
    pub group: u64,
    /// Its replicas.
    #[prost(message, repeated, tag = "2")]
    pub replicas: Vec<ReplicaInfo>,
}

/// A change to a node's state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, prost::Enumeration)]
#[repr(i32)]
pub enum NodeChange {
    /// Moves the node's replicas to other nodes.
    Leave = 0,
    /// Returns the node to service.
    Return = 1,
    /// Removes the node from the cluster. It must have no replicas.
    Remove = 2,
    /// Transfers all leadership away from the node until it restarts.
    Drain = 3,
}

/// Changes a node's state.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct AlterNode {
    /// The node.
    #[prost(uint64, tag = "1")]
    pub node_id: u64,
    /// The change to apply.
    #[prost(enumeration = "NodeChange", tag = "2")]
    pub change: i32,
}

/// Requests the status of a node's replicas.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct NodeReport {
    /// Whether to fill in [`NodeReportReply::quorums`].
    #[prost(bool, tag = "1")]
    pub quorums: bool,
}

/// Response to [`NodeReport`].
#[derive(Clone, PartialEq, Message)]
pub struct NodeReportReply {
    /// The groups that the node leads.
    #[prost(uint64, repeated, tag = "1")]
    pub leads: Vec<u64>,
    /// Number of groups in `leads` that another node could lead.
    #[prost(uint64, tag = "4")]
    pub leads_with_others: u64,
    /// The groups in `leads` with a desired replica that is missing, unresponsive or lagging.
    #[prost(uint64, repeated, tag = "2")]
    pub behind: Vec<u64>,
    /// The groups whose local replica has stopped until it is repaired.
    #[prost(uint64, repeated, tag = "3")]
    pub broken: Vec<u64>,
    /// The disk of the data directory.
    #[prost(message, optional, tag = "5")]
    pub disk: Option<DiskSpace>,
    /// The other nodes from which this node receives messages.
    #[prost(uint64, repeated, tag = "6")]
    pub live_peers: Vec<u64>,
    /// The partitions that have damaged data on this node.
    #[prost(message, repeated, tag = "7")]
    pub damaged: Vec<Damage>,
    /// The voters of the replicated groups in `leads`, if they were requested.
    #[prost(message, repeated, tag = "8")]
    pub quorums: Vec<Quorum>,
    /// Whether the node has caught up on metadata, and is not shutting down.
    #[prost(bool, tag = "9")]
    pub is_serving: bool,
}

/// Space on the file system where a node keeps its data.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct DiskSpace {
    /// Free bytes.
    #[prost(uint64, tag = "1")]
    pub free_bytes: u64,
    /// Size in bytes.
    #[prost(uint64, tag = "2")]
    pub total_bytes: u64,
    /// Free bytes below which writes are refused.
    #[prost(uint64, tag = "3")]
    pub reserve_bytes: u64,
    /// Writes are refused.
    #[prost(bool, tag = "4")]
    pub is_full: bool,
}

/// The leaders of a set of groups.
#[derive(Clone, PartialEq, Message)]
pub struct Leads {
    /// The groups.
    #[prost(uint64, repeated, tag = "1")]
    pub groups: Vec<u64>,
    /// The leader's term for each group; 0 if the leader is unknown.
    #[prost(uint64, repeated, tag = "2")]
    pub terms: Vec<u64>,
    /// The leader's node for each group; empty if the sender leads them.
    #[prost(uint64, repeated, tag = "3")]
    pub nodes: Vec<u64>,
}

/// The log start offsets of a set of groups.
#[derive(Clone, PartialEq, Message)]
pub struct Starts {
    /// The groups.
    #[prost(uint64, repeated, tag = "1")]
    pub groups: Vec<u64>,
    /// The log start offset of each group, in the same order.
    #[prost(uint64, repeated, tag = "2")]
    pub offsets: Vec<u64>,
}

/// Adds partitions and consumer groups to a transaction, or verifies that they are part of it.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct JoinTransaction {
    /// The transactional id.
    #[prost(string, tag = "1")]
    pub transactional_id: String,
    /// The producer id.
    #[prost(uint64, tag = "2")]
    pub producer_id: u64,
    /// The producer epoch.
    #[prost(uint32, tag = "3")]
    pub epoch: u32,
    /// Partitions that records are written to.
    #[prost(message, repeated, tag = "4")]
    pub partitions: Vec<TopicPartitions>,
    /// The consumer groups whose offsets the transaction commits.
    #[prost(string, repeated, tag = "5")]
    pub groups: Vec<String>,
    /// Whether to add the partitions and groups. Otherwise they must already be in the transaction.
    #[prost(bool, tag = "6")]
    pub add: bool,
}

/// The error of a transaction request. The values are Kafka's error codes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, prost::Enumeration)]
#[repr(i32)]
pub enum TransactionRefusal {
    /// No error.
    None = 0,
    /// The coordinator does not know a partition yet. Retriable.
    Unknown = 3,
    /// The request is invalid, for example because a name is too long.
    Invalid = 42,
    /// The transaction's state does not allow the operation.
    State = 48,
    /// The transactional id is unknown or maps to another producer id.
    Producer = 49,
    /// The transaction timeout is too long.
    Timeout = 50,
    /// The previous transaction is still completing. Retriable.
    Concurrent = 51,
    /// The limit on the number of transactions is reached. Retriable.
    Full = 15,
    /// A newer producer with the same transactional id exists.
    Fenced = 90,
}

/// Response to [`JoinTransaction`].
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct JoinTransactionReply {
    /// The error, if any.
    #[prost(enumeration = "TransactionRefusal", tag = "1")]
    pub refusal: i32,
    /// The producer's transaction number.
    #[prost(uint32, tag = "2")]
    pub number: u32,
}

/// Commits or aborts a transaction in partitions and consumer groups.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct EndTransaction {
    /// The producer id.
    #[prost(uint64, tag = "1")]
    pub producer_id: u64,
    /// The producer epoch for the transaction marker.
    #[prost(uint32, tag = "2")]
    pub epoch: u32,
    /// The producer's transaction number.
    #[prost(uint32, tag = "3")]
    pub number: u32,
    /// True to commit, false to abort.
    #[prost(bool, tag = "4")]
    pub commit: bool,
    /// The partitions to write markers to.
    #[prost(message, repeated, tag = "5")]
    pub partitions: Vec<TopicPartitions>,
    /// The consumer groups with offsets in the transaction.
    #[prost(string, repeated, tag = "6")]
    pub groups: Vec<String>,
    /// The commit time, in milliseconds since 1970; 0 if there is none.
    #[prost(int64, tag = "7")]
    pub commit_ms: i64,
}

/// Checks with the producer's coordinator whether it will end a transaction that is open in a
/// partition.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct DisownTransaction {
    /// The producer id.
    #[prost(uint64, tag = "1")]
    pub producer_id: u64,
    /// The topic in which the transaction is open.
    #[prost(string, tag = "2")]
    pub topic: String,
    /// The partition in which the transaction is open.
    #[prost(uint32, tag = "3")]
    pub partition: u32,
    /// The number of the producer's last completed transaction in the partition; 0 for none.
    #[prost(uint32, tag = "4")]
    pub ended: u32,
}

/// Response to [`DisownTransaction`], covering the coordinators on the responding node.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct DisownTransactionReply {
    /// The partitions of `__consumer_offsets` that this response covers.
    #[prost(uint32, repeated, tag = "1")]
    pub coordinators: Vec<u32>,
    /// The reason that the requester must not end the transaction, if any.
    #[prost(enumeration = "TransactionRefusal", tag = "2")]
    pub refusal: i32,
    /// A transaction number that the producer has never used and never will; 0 if no coordinator
    /// here manages the producer.
    #[prost(uint32, tag = "3")]
    pub number: u32,
}

/// Response to [`EndTransaction`]: the partitions and groups where the request must be retried.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct EndTransactionReply {
    /// Partitions.
    #[prost(message, repeated, tag = "1")]
    pub partitions: Vec<TopicPartitions>,
    /// Groups.
    #[prost(string, repeated, tag = "2")]
    pub groups: Vec<String>,
}

/// A request or a response whose encoding only the nodes know.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Opaque {
    /// The encoded message.
    #[prost(bytes = "bytes", tag = "1")]
    pub body: bytes::Bytes,
}
