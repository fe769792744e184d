//! The record of a classic group.

use bytes::Bytes;
use prost::Message;

/// A generation with its assignments, or its remaining members after some have left.
#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct StoredGroup {
    #[prost(int32, tag = "1")]
    pub(crate) generation: i32,
    #[prost(string, tag = "2")]
    pub(crate) protocol_type: String,
    #[prost(string, tag = "3")]
    pub(crate) protocol: String,
    #[prost(string, tag = "4")]
    pub(crate) leader: String,
    #[prost(message, repeated, tag = "5")]
    pub(crate) members: Vec<StoredMember>,
    /// Whether members have left since this generation started, so that a rebalance is needed.
    #[prost(bool, tag = "6")]
    pub(crate) rebalancing: bool,
}

/// Stored form of a member.
#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct StoredMember {
    #[prost(string, tag = "1")]
    pub(crate) id: String,
    #[prost(string, optional, tag = "2")]
    pub(crate) instance: Option<String>,
    #[prost(string, tag = "3")]
    pub(crate) client_id: String,
    #[prost(string, tag = "4")]
    pub(crate) host: String,
    #[prost(uint32, tag = "5")]
    pub(crate) session_timeout_ms: u32,
    #[prost(uint32, tag = "6")]
    pub(crate) rebalance_timeout_ms: u32,
    /// The selected protocol. `metadata` is the member's metadata for it.
    #[prost(string, tag = "7")]
    pub(crate) protocol: String,
    #[prost(bytes = "bytes", tag = "8")]
    pub(crate) metadata: Bytes,
    #[prost(bytes = "bytes", tag = "9")]
    pub(crate) assignment: Bytes,
}
