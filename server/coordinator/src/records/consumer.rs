//! The records of a KIP-848 group. `consumer::stored` defines the encoding of partition sets.

use prost::Message;

/// The group's own record.
#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct StoredEpoch {
    #[prost(int32, tag = "1")]
    pub(crate) epoch: i32,
}

/// The record of one member.
#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct StoredMember {
    #[prost(string, optional, tag = "1")]
    pub(crate) instance: Option<String>,
    #[prost(string, optional, tag = "2")]
    pub(crate) rack: Option<String>,
    #[prost(string, tag = "3")]
    pub(crate) client_id: String,
    #[prost(string, tag = "4")]
    pub(crate) host: String,
    #[prost(uint32, tag = "5")]
    pub(crate) rebalance_timeout_ms: u32,
    #[prost(string, repeated, tag = "6")]
    pub(crate) names: Vec<String>,
    #[prost(string, optional, tag = "7")]
    pub(crate) regex: Option<String>,
    #[prost(string, optional, tag = "8")]
    pub(crate) assignor: Option<String>,
    #[prost(sint32, tag = "9")]
    pub(crate) epoch: i32,
    #[prost(sint32, tag = "10")]
    pub(crate) epoch_before: i32,
    #[prost(uint64, repeated, tag = "11")]
    pub(crate) assigned: Vec<u64>,
    #[prost(uint64, repeated, tag = "12")]
    pub(crate) revoking: Vec<u64>,
    /// Target partitions that are not in `assigned`. `to_go` holds the reverse difference.
    #[prost(uint64, repeated, tag = "13")]
    pub(crate) to_come: Vec<u64>,
    #[prost(uint64, repeated, tag = "14")]
    pub(crate) to_go: Vec<u64>,
}
