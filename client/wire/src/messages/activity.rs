//! What a node is doing, and has done in the last 24 hours.

use prost::Message;

/// Requests the chosen parts of a node's activity.
#[derive(Clone, PartialEq, Message)]
pub struct NodeActivity {
    /// How far back the samples reach, in seconds; 0 for none. Beyond an hour they are coarser.
    #[prost(uint32, tag = "1")]
    pub history_s: u32,
    /// The consumer group that [`Sample::lag`] describes; empty for all groups together.
    #[prost(string, tag = "2")]
    pub group: String,
    /// Whether to list the busiest topics.
    #[prost(bool, tag = "3")]
    pub topics: bool,
    /// Whether to list the groups with the largest lag.
    #[prost(bool, tag = "4")]
    pub lags: bool,
    /// Whether to list the open transactions.
    #[prost(bool, tag = "5")]
    pub transactions: bool,
    /// Whether to list the latest slow commands.
    #[prost(bool, tag = "6")]
    pub slow_commands: bool,
    /// Whether to propose indexes for them, for which the node lists the existing ones.
    #[prost(bool, tag = "7")]
    pub proposals: bool,
}

/// Response to [`NodeActivity`]. The lists omit what the client may not describe.
#[derive(Clone, PartialEq, Message)]
pub struct NodeActivityReply {
    /// The time between two samples, in milliseconds.
    #[prost(uint32, tag = "1")]
    pub interval_ms: u32,
    /// The samples, oldest first.
    #[prost(message, repeated, tag = "2")]
    pub samples: Vec<Sample>,
    /// The topics that received records lately, the busiest first.
    #[prost(message, repeated, tag = "3")]
    pub topics: Vec<TopicRate>,
    /// The groups that this node coordinates and that lag, the largest lag first.
    #[prost(message, repeated, tag = "4")]
    pub lags: Vec<GroupLag>,
    /// The open transactions that this node coordinates, the oldest first.
    #[prost(message, repeated, tag = "5")]
    pub transactions: Vec<OpenTransaction>,
    /// The slow commands, the latest first.
    #[prost(message, repeated, tag = "6")]
    pub slow_commands: Vec<SlowCommand>,
    /// The duration from which a command is slow, in milliseconds.
    #[prost(int32, tag = "7")]
    pub slow_ms: i32,
}

/// The key metrics of one interval. Rates are per second, and gauges are those at its end.
#[derive(Clone, Copy, PartialEq, Message)]
pub struct Sample {
    /// The end of the interval in milliseconds since 1970, a multiple of its length.
    #[prost(int64, tag = "1")]
    pub time_ms: i64,
    /// Rate of bytes received from clients.
    #[prost(float, tag = "2")]
    pub bytes_in: f32,
    /// Rate of bytes sent to clients.
    #[prost(float, tag = "3")]
    pub bytes_out: f32,
    /// Rate of produced records.
    #[prost(float, tag = "4")]
    pub records_in: f32,
    /// Rate of fetched records.
    #[prost(float, tag = "5")]
    pub records_out: f32,
    /// Rate of write requests at shards.
    #[prost(float, tag = "6")]
    pub document_writes: f32,
    /// Rate of read requests at shards.
    #[prost(float, tag = "7")]
    pub document_reads: f32,
    /// The 99th percentile of produce requests and MongoDB writes in milliseconds, if there were any.
    #[prost(float, optional, tag = "8")]
    pub write_p99_ms: Option<f32>,
    /// The same of MongoDB queries.
    #[prost(float, optional, tag = "9")]
    pub query_p99_ms: Option<f32>,
    /// The share of the time that the cores were busy, 0 to 1.
    #[prost(float, tag = "10")]
    pub cpu: f32,
    /// The used share of the fullest disk, 0 to 1.
    #[prost(float, tag = "11")]
    pub disk: f32,
    /// Accounted memory, in bytes.
    #[prost(uint64, tag = "12")]
    pub memory_bytes: u64,
    /// Open connections.
    #[prost(uint64, tag = "13")]
    pub connections: u64,
    /// The lag of consumer groups, in records.
    #[prost(uint64, tag = "14")]
    pub lag: u64,
}

/// The write rate of a topic.
#[derive(Clone, PartialEq, Message)]
pub struct TopicRate {
    /// The topic.
    #[prost(string, tag = "1")]
    pub topic: String,
    /// Records per second at this node's replicas, divided by the replication factor.
    #[prost(float, tag = "2")]
    pub records_per_s: f32,
}

/// The lag of a consumer group.
#[derive(Clone, PartialEq, Message)]
pub struct GroupLag {
    /// The group.
    #[prost(string, tag = "1")]
    pub group: String,
    /// The records after its committed offsets.
    #[prost(uint64, tag = "2")]
    pub records: u64,
}

/// A transaction that has not ended.
#[derive(Clone, PartialEq, Message)]
pub struct OpenTransaction {
    /// Kafka's transactional id, or the session and the number of a transaction on documents.
    #[prost(string, tag = "1")]
    pub id: String,
    /// Whether it belongs to a Kafka producer.
    #[prost(bool, tag = "2")]
    pub is_kafka: bool,
    /// The name of its state.
    #[prost(string, tag = "3")]
    pub state: String,
    /// The time since it began, in milliseconds.
    #[prost(uint64, tag = "4")]
    pub age_ms: u64,
    /// The age at which it is aborted, in milliseconds.
    #[prost(uint64, tag = "5")]
    pub timeout_ms: u64,
    /// The first few of the topics and collections that it writes to.
    #[prost(string, repeated, tag = "6")]
    pub topics: Vec<String>,
}

/// A MongoDB command that took long.
#[derive(Clone, PartialEq, Message)]
pub struct SlowCommand {
    /// Its end, in milliseconds since 1970.
    #[prost(int64, tag = "1")]
    pub time_ms: i64,
    /// Its duration, in milliseconds.
    #[prost(uint64, tag = "2")]
    pub duration_ms: u64,
    /// Its name.
    #[prost(string, tag = "3")]
    pub name: String,
    /// Its database and collection; empty if it names none.
    #[prost(string, tag = "4")]
    pub namespace: String,
    /// The principal that sent it.
    #[prost(string, tag = "5")]
    pub user: String,
    /// The name of the application.
    #[prost(string, tag = "6")]
    pub client: String,
    /// Whether it succeeded.
    #[prost(bool, tag = "7")]
    pub is_ok: bool,
    /// The command as BSON, cut to about 1 KiB; for a `getMore`, the one that has opened the
    /// cursor. Empty if it is another user's, and the client may not read the collection.
    #[prost(bytes = "bytes", tag = "8")]
    pub command: bytes::Bytes,
    /// Its query as BSON, with types in place of values. Empty if it has none, or if it is another
    /// user's and the client may not describe the collection.
    #[prost(bytes = "bytes", tag = "9")]
    pub shape: bytes::Bytes,
    /// Its plan, such as `COLLSCAN` or `IXSCAN { a: 1 }`; empty if it has read no shard.
    #[prost(string, tag = "10")]
    pub plan: String,
    /// The index entries that it has read.
    #[prost(uint64, tag = "11")]
    pub keys_examined: u64,
    /// The documents that it has read.
    #[prost(uint64, tag = "12")]
    pub documents_examined: u64,
    /// The documents that it has returned, inserted or matched.
    #[prost(uint64, tag = "13")]
    pub returned: u64,
    /// The key pattern of an index that would help, as BSON; empty if none would, or if it exists.
    #[prost(bytes = "bytes", tag = "14")]
    pub proposed_index: bytes::Bytes,
    /// The documents that have passed its filter, or an upper bound of that.
    #[prost(uint64, tag = "15")]
    pub matches: u64,
}
