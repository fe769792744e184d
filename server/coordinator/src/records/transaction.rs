//! The record of a transactional id.

use prost::Message;

/// Stored state of a transactional id.
#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct StoredTransaction {
    #[prost(uint64, tag = "1")]
    pub(crate) producer_id: u64,
    #[prost(sint32, tag = "2")]
    pub(crate) epoch: i32,
    #[prost(message, optional, tag = "3")]
    pub(crate) before: Option<StoredProducer>,
    #[prost(uint32, tag = "4")]
    pub(crate) timeout_ms: u32,
    /// The code of a `transactions::State`.
    #[prost(int32, tag = "5")]
    pub(crate) state: i32,
    #[prost(uint32, tag = "6")]
    pub(crate) number: u32,
    #[prost(message, optional, tag = "7")]
    pub(crate) ends_as: Option<StoredProducer>,
    #[prost(message, repeated, tag = "8")]
    pub(crate) partitions: Vec<StoredPart>,
    #[prost(string, repeated, tag = "9")]
    pub(crate) groups: Vec<String>,
    #[prost(sint64, tag = "10")]
    pub(crate) began_ms: i64,
    #[prost(sint64, tag = "11")]
    pub(crate) changed_ms: i64,
    #[prost(sint64, tag = "12")]
    pub(crate) commit_ms: i64,
}

#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub(crate) struct StoredProducer {
    #[prost(uint64, tag = "1")]
    pub(crate) producer_id: u64,
    #[prost(sint32, tag = "2")]
    pub(crate) epoch: i32,
}

#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct StoredPart {
    #[prost(string, tag = "1")]
    pub(crate) topic: String,
    #[prost(uint64, tag = "2")]
    pub(crate) topic_id: u64,
    #[prost(uint32, tag = "3")]
    pub(crate) partition: u32,
}
