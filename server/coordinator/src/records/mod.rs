//! Format of the records in `__consumer_offsets`.
//!
//! There is one record per committed offset, non-empty classic group, KIP-848 group, KIP-848
//! member, transactional id and pending transactional offset. A usage record per group tracks
//! whether it has members.
//!
//! Keys and values are a version byte followed by a protobuf message. Values have version 1. The
//! version of the key selects the kind of record:
//!
//! | version | record                       | key                | value                 |
//! |---------|------------------------------|--------------------|-----------------------|
//! | 1       | committed offset             | [`Key`]            | [`Value`]             |
//! | 2       | classic group                | [`GroupKey`]       | [`StoredGroup`]       |
//! | 3       | KIP-848 group                | [`GroupKey`]       | [`StoredEpoch`]       |
//! | 4       | KIP-848 member               | [`MemberKey`]      | [`StoredMember`]      |
//! | 5       | transactional id             | [`TransactionKey`] | [`StoredTransaction`] |
//! | 6       | pending transactional offset | [`PendingKey`]     | [`Pending`]           |
//! | 7       | group usage                  | [`GroupKey`]       | [`StoredUsage`]       |
//!
//! [`Value`] contains the topic id, so that an offset never carries over to a recreated topic.
//! `committer` and `sequence` are set for non-member commits, so that a delayed older commit from
//! the same client is detected even after a failover.

pub(crate) mod classic;
pub(crate) mod consumer;
pub(crate) mod transaction;

use self::{
    classic::StoredGroup,
    consumer::{StoredEpoch, StoredMember},
    transaction::StoredTransaction,
};
use bytes::{BufMut, Bytes};
use millpond_metadata::{
    catalog::OFFSETS,
    keyed::{BadRecord, Record},
};
use prost::Message;

const VERSION: u8 = 1;
const GROUP_KEY_VERSION: u8 = 2;
const EPOCH_KEY_VERSION: u8 = 3;
const MEMBER_KEY_VERSION: u8 = 4;
const TRANSACTION_KEY_VERSION: u8 = 5;
const PENDING_KEY_VERSION: u8 = 6;
const USAGE_KEY_VERSION: u8 = 7;

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Message)]
pub(crate) struct Key {
    #[prost(string, tag = "1")]
    pub(crate) group: String,
    #[prost(string, tag = "2")]
    pub(crate) topic: String,
    #[prost(uint32, tag = "3")]
    pub(crate) partition: u32,
}

/// A stored committed offset.
#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct Value {
    #[prost(uint64, tag = "1")]
    pub(crate) offset: u64,
    #[prost(string, tag = "2")]
    pub(crate) metadata: String,
    #[prost(uint64, tag = "3")]
    pub(crate) topic_id: u64,
    #[prost(uint64, tag = "4")]
    pub(crate) committer: u64,
    #[prost(uint64, tag = "5")]
    pub(crate) sequence: u64,
    /// The leader epoch sent by the client. Absent in records that predate this field.
    #[prost(sint32, optional, tag = "6")]
    pub(crate) leader_epoch: Option<i32>,
    /// Commit time in milliseconds since 1970; 0 if the record predates this field or the clock was
    /// not trusted.
    #[prost(int64, tag = "7")]
    pub(crate) committed_ms: i64,
    /// Expiry time, if the client specified a retention (OffsetCommit v2 to v4).
    #[prost(int64, optional, tag = "8")]
    pub(crate) expires_ms: Option<i64>,
    /// Set if a transaction has committed it: the id of its producer, or 0 for one on documents.
    #[prost(uint64, optional, tag = "9")]
    pub(crate) producer_id: Option<u64>,
    /// Whether it was committed in another region.
    #[prost(bool, tag = "10")]
    pub(crate) is_imported: bool,
}

/// Whether a group has members.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub(crate) struct StoredUsage {
    /// Time at which the last member left, in milliseconds since 1970. `None` while there are
    /// members.
    #[prost(int64, optional, tag = "1")]
    pub(crate) empty_since_ms: Option<i64>,
}

#[derive(Clone, PartialEq, Eq, Message)]
struct GroupKey {
    #[prost(string, tag = "1")]
    group: String,
}

#[derive(Clone, PartialEq, Eq, Message)]
struct MemberKey {
    #[prost(string, tag = "1")]
    group: String,
    #[prost(string, tag = "2")]
    member: String,
}

#[derive(Clone, PartialEq, Eq, Message)]
struct TransactionKey {
    #[prost(string, tag = "1")]
    id: String,
}

/// Key of a pending transactional offset, including the producer id.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Message)]
pub(crate) struct PendingKey {
    #[prost(string, tag = "1")]
    pub(crate) group: String,
    #[prost(string, tag = "2")]
    pub(crate) topic: String,
    #[prost(uint32, tag = "3")]
    pub(crate) partition: u32,
    #[prost(uint64, tag = "4")]
    pub(crate) producer_id: u64,
}

/// A pending offset and the number of the transaction that it belongs to.
#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct Pending {
    #[prost(message, required, tag = "1")]
    pub(crate) value: Value,
    #[prost(uint32, tag = "2")]
    pub(crate) number: u32,
}

/// A decoded record. A missing value is a tombstone.
pub(crate) enum Entry {
    /// A committed offset.
    Offset(Key, Option<Value>),
    /// A classic group's newest generation.
    Group(String, Option<StoredGroup>),
    /// The epoch of a KIP-848 group.
    Epoch(String, Option<StoredEpoch>),
    /// A KIP-848 member, keyed by group and member id.
    Member(String, String, Option<StoredMember>),
    /// The state of a transactional id.
    Transaction(String, Option<StoredTransaction>),
    /// A pending transactional offset.
    Pending(PendingKey, Option<Pending>),
    /// Whether a group has members.
    Usage(String, Option<StoredUsage>),
}

fn record<M: Message>(key_version: u8, key: &impl Message, value: Option<&M>) -> Record {
    Record { key: versioned(key_version, key), value: value.map(|value| versioned(VERSION, value)) }
}

pub(crate) fn write_transaction(id: &str, value: Option<&StoredTransaction>) -> Record {
    record(TRANSACTION_KEY_VERSION, &TransactionKey { id: id.to_owned() }, value)
}

pub(crate) fn write_pending(key: &PendingKey, value: Option<&Pending>) -> Record {
    record(PENDING_KEY_VERSION, key, value)
}

pub(crate) fn write_group(group: &str, value: Option<&StoredGroup>) -> Record {
    record(GROUP_KEY_VERSION, &GroupKey { group: group.to_owned() }, value)
}

pub(crate) fn write_epoch(group: &str, value: Option<&StoredEpoch>) -> Record {
    record(EPOCH_KEY_VERSION, &GroupKey { group: group.to_owned() }, value)
}

pub(crate) fn write_member(group: &str, member: &str, value: Option<&StoredMember>) -> Record {
    record(
        MEMBER_KEY_VERSION,
        &MemberKey { group: group.to_owned(), member: member.to_owned() },
        value,
    )
}

pub(crate) fn write_usage(group: &str, value: Option<&StoredUsage>) -> Record {
    record(USAGE_KEY_VERSION, &GroupKey { group: group.to_owned() }, value)
}

pub(crate) fn write(key: &Key, value: Option<&Value>) -> Record {
    record(VERSION, key, value)
}

pub(crate) fn read(key: &[u8], value: Option<&[u8]>) -> Result<Entry, BadRecord> {
    match key.first() {
        Some(&GROUP_KEY_VERSION) => {
            let GroupKey { group } = parse(key, GROUP_KEY_VERSION, key)?;
            Ok(Entry::Group(group, read_value(key, value)?))
        }
        Some(&EPOCH_KEY_VERSION) => {
            let GroupKey { group } = parse(key, EPOCH_KEY_VERSION, key)?;
            Ok(Entry::Epoch(group, read_value(key, value)?))
        }
        Some(&MEMBER_KEY_VERSION) => {
            let MemberKey { group, member } = parse(key, MEMBER_KEY_VERSION, key)?;
            Ok(Entry::Member(group, member, read_value(key, value)?))
        }
        Some(&TRANSACTION_KEY_VERSION) => {
            let TransactionKey { id } = parse(key, TRANSACTION_KEY_VERSION, key)?;
            Ok(Entry::Transaction(id, read_value(key, value)?))
        }
        Some(&USAGE_KEY_VERSION) => {
            let GroupKey { group } = parse(key, USAGE_KEY_VERSION, key)?;
            Ok(Entry::Usage(group, read_value(key, value)?))
        }
        Some(&PENDING_KEY_VERSION) => {
            Ok(Entry::Pending(parse(key, PENDING_KEY_VERSION, key)?, read_value(key, value)?))
        }
        _ => Ok(Entry::Offset(parse(key, VERSION, key)?, read_value(key, value)?)),
    }
}

fn read_value<M: Message + Default>(
    key: &[u8],
    value: Option<&[u8]>,
) -> Result<Option<M>, BadRecord> {
    value.map(|value| parse(key, VERSION, value)).transpose()
}

fn versioned(version: u8, message: &impl Message) -> Bytes {
    let mut bytes = Vec::with_capacity(1 + message.encoded_len());
    bytes.put_u8(version);
    bytes.extend_from_slice(&message.encode_to_vec());
    bytes.into()
}

fn parse<M: Message + Default>(key: &[u8], version: u8, bytes: &[u8]) -> Result<M, BadRecord> {
    match bytes.split_first() {
        Some((v, message)) if *v == version => {
            M::decode(message).map_err(|e| BadRecord::new(OFFSETS, key, e.to_string()))
        }
        Some((v, _)) => Err(BadRecord::new(
            OFFSETS,
            key,
            format!("unsupported record version {v}, expected {version}"),
        )),
        None => Err(BadRecord::new(OFFSETS, key, "empty key or value")),
    }
}
