//! The bodies of the messages on call links, in the encoding of [`millpond_shard::proto`].

use crate::{
    batch::Batch,
    cursors::{CursorId, Owner},
    error::DocumentError,
};
use bytes::Bytes;
use millpond_calls::CallClass;
use millpond_metadata::catalog::{
    Alter, Closed, Closure, Collection, CollectionChange, Namespace, Rename, Sharding,
};
use millpond_runtime::Nanos;
use millpond_shard::{
    CommitTime, Malformed, Operation, Request, ShardId, TransactionId,
    proto::{Decoded, Proto, Raw},
    proto_enums, proto_newtypes, proto_structs,
    transaction::{Command, GroupOffset},
};

/// Largest request of the class [`CallClass::SmallWrite`].
const SMALL_WRITE_BYTES: usize = 16 << 10;

/// A request to another node, which does not forward it.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Call {
    /// Executes on a shard. Returns `Result<Response, millpond_shard::Error>`.
    Shard(ShardId, Request),
    /// Returns `Result<Batch>`.
    GetMore(GetMore),
    /// Returns `Result<bool>`.
    Control(Control),
}

impl Call {
    /// The class of this call, whose encoding has `bytes` bytes.
    pub(crate) fn class(&self, bytes: usize) -> CallClass {
        match self {
            Self::Shard(_, request) => match request.operation {
                Operation::Write(_) if bytes <= SMALL_WRITE_BYTES => CallClass::SmallWrite,
                Operation::Write(_) | Operation::Adopt(_) | Operation::Replay(_) => {
                    CallClass::LargeWrite
                }
                Operation::Scan(_) | Operation::Stats(_) | Operation::Plan(_) => CallClass::Read,
                Operation::StableOffset
                | Operation::CheckUnexecuted { .. }
                | Operation::LastExecuted(_)
                | Operation::ReadTimes(_)
                | Operation::ReadLog(_)
                | Operation::ProbeKeys(_)
                | Operation::Indexes(_)
                | Operation::Changes(_) => CallClass::Read,
                Operation::Close { .. }
                | Operation::Freeze(_)
                | Operation::AwaitTransactions
                | Operation::Transaction(_, Command::Join) => CallClass::SmallWrite,
                Operation::Transaction(..) | Operation::Publish(_) => CallClass::Commit,
            },
            Self::GetMore(_) => CallClass::Cursor,
            Self::Control(_) => CallClass::Control,
        }
    }
}

/// A request for the next batch of a cursor.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct GetMore {
    pub(crate) id: CursorId,
    pub(crate) owner: Owner,
    pub(crate) documents_max: u64,
    pub(crate) bytes_max: u32,
    pub(crate) time_left: Option<Nanos>,
    /// How long a cursor with `awaitData` waits for documents.
    pub(crate) wait: Option<Nanos>,
}

/// An idempotent request whose response holds no documents.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Control {
    /// Changes the catalog, at its leader.
    Change(CatalogChange),
    /// Waits until the node's catalog is current.
    CatchUp,
    /// Closes a cursor of this user. Returns whether it existed.
    KillCursor(CursorId, String),
    /// Closes the cursors of sessions. Both lists are sorted, and an empty one matches everything.
    KillSessions { users: Vec<String>, sessions: Vec<[u8; 16]> },
    /// Changes users, at the catalog's leader. Holds an encoded `AccountChange`.
    Account(Bytes),
    /// Returns whether the node may still commit a transaction that it has started.
    IsAlive(TransactionId),
    /// Returns whether a group's offset is not beyond this one, at its coordinator.
    CheckOffset { first: GroupOffset, user: String },
    /// Raises a group's offset to this one, at its coordinator, as of a commit time.
    /// Earlier releases send none.
    AdvanceOffset(GroupOffset, Option<CommitTime>),
    /// Returns whether the node is certain that it has returned no record of a recreated topic.
    IsUnread(String),
    /// Changes the shards of a collection, at the catalog's leader. Holds an encoded `ShardChange`.
    Shards(Bytes),
}

/// A [`CollectionChange`] with an encoding.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct CatalogChange(pub(crate) CollectionChange);

proto_enums! {
    Call { 1 => Shard(1: shard, 2: request), 2 => GetMore(1: request), 3 => Control(1: request) }
    Control {
        1 => Change(1: change), 2 => CatchUp, 3 => KillCursor(1: id, 2: user),
        4 => KillSessions { 1: users, 2: sessions }, 16 => Account(1: change), 17 => IsAlive(1: id),
        18 => CheckOffset { 1: first, 2: user }, 19 => AdvanceOffset(1: next, 2: time),
        40 => IsUnread(1: topic), 41 => Shards(1: change),
    }
    DocumentError {
        1 => Failed(1: error), 2 => Unavailable { 1: why, 2: maybe_applied }, 3 => TimedOut,
    }
    SentChange {
        1 => Create { 1: namespace, 2: uuid, 3: options, 4: sharding },
        2 => Drop { 1: all, 2: time, 3: ends_database }, 3 => Purge(1: topic_ids),
        4 => Reopen { 1: topic_id, 2: generation }, 5 => Replace { 1: old, 2: by, 3: time },
        6 => Rename { 1: source, 2: to, 3: replaced, 4: attempt, 5: time },
        7 => Alter { 1: topic_id, 2: expected, 3: options },
    }
    SentClosure { 1 => Complete, 2 => Partial, 3 => Needless }
}

proto_structs! {
    Batch {
        1: cursor, 2: time, 3: snapshot, 4: documents, 5: foreign, 6: resume_token, 7: origin,
        8: examined, 9: awaits_data; permit
    }
    Sent { 1: topic_id, 2: generation, 3: closure }
    GetMore { 1: id, 2: owner, 3: documents_max, 4: bytes_max, 5: time_left, 6: wait }
    Owner { 1: user, 2: session, 3: namespace }
}

proto_newtypes!(CursorId);

/// A [`CollectionChange`] as it is sent. Its own crate does not know the encoding.
enum SentChange {
    Create { namespace: String, uuid: [u8; 16], options: Bytes, sharding: Option<(Bytes, u32)> },
    Drop { all: Vec<Sent>, time: u64, ends_database: bool },
    Purge(Vec<u64>),
    Reopen { topic_id: u64, generation: u64 },
    Replace { old: Sent, by: u64, time: u64 },
    Rename { source: Sent, to: String, replaced: Option<Sent>, attempt: u64, time: u64 },
    Alter { topic_id: u64, expected: Bytes, options: Bytes },
}

impl Proto for CatalogChange {
    fn put_as(&self, number: u32, out: &mut Vec<u8>) {
        let sent = match self.0.clone() {
            CollectionChange::Create(Collection { namespace, uuid, options, sharding, .. }) => {
                let sharding = sharding.map(|it| (it.key, it.partitions));
                SentChange::Create { namespace: namespace.to_string(), uuid, options, sharding }
            }
            CollectionChange::Drop { all, time, ends_database } => {
                let all = all.into_iter().map(Into::into).collect();
                SentChange::Drop { all, time, ends_database }
            }
            CollectionChange::Purge(topic_ids) => SentChange::Purge(topic_ids),
            CollectionChange::Reopen { topic_id, generation } => {
                SentChange::Reopen { topic_id, generation }
            }
            CollectionChange::Replace { old, by, time } => {
                SentChange::Replace { old: old.into(), by, time }
            }
            CollectionChange::Rename(Rename { source, to, replaced, attempt, time }) => {
                let (source, replaced) = (source.into(), replaced.map(Into::into));
                SentChange::Rename { source, to: to.to_string(), replaced, attempt, time }
            }
            CollectionChange::Alter(Alter { topic_id, expected, options }) => {
                SentChange::Alter { topic_id, expected, options }
            }
        };
        sent.put_as(number, out);
    }

    fn from_raw(raw: Raw<'_>) -> Decoded<Self> {
        let parse = |name: &str| Namespace::parse(name).map_err(|_| Malformed("namespace"));
        Ok(Self(match SentChange::from_raw(raw)? {
            SentChange::Create { namespace, uuid, options, sharding } => {
                let namespace = parse(&namespace)?;
                let sharding = sharding
                    .map(|(key, shards)| {
                        Sharding::even(key, shards).ok_or(Malformed("number of shards"))
                    })
                    .transpose()?;
                CollectionChange::Create(Collection::new(namespace, uuid, options, sharding))
            }
            SentChange::Drop { all, time, ends_database } => {
                let all = all.into_iter().map(Into::into).collect();
                CollectionChange::Drop { all, time, ends_database }
            }
            SentChange::Purge(topic_ids) => CollectionChange::Purge(topic_ids),
            SentChange::Reopen { topic_id, generation } => {
                CollectionChange::Reopen { topic_id, generation }
            }
            SentChange::Replace { old, by, time } => {
                CollectionChange::Replace { old: old.into(), by, time }
            }
            SentChange::Rename { source, to, replaced, attempt, time } => {
                let (source, replaced) = (source.into(), replaced.map(Into::into));
                CollectionChange::Rename(Rename {
                    source,
                    to: parse(&to)?,
                    replaced,
                    attempt,
                    time,
                })
            }
            SentChange::Alter { topic_id, expected, options } => {
                CollectionChange::Alter(Alter { topic_id, expected, options })
            }
        }))
    }
}

/// A [`Closed`] as it is sent.
struct Sent {
    topic_id: u64,
    generation: u64,
    closure: SentClosure,
}

enum SentClosure {
    Complete,
    Partial,
    Needless,
}

impl From<Closed> for Sent {
    fn from(Closed { topic_id, generation, closure }: Closed) -> Self {
        let closure = match closure {
            Closure::Complete => SentClosure::Complete,
            Closure::Partial => SentClosure::Partial,
            Closure::Needless => SentClosure::Needless,
        };
        Self { topic_id, generation, closure }
    }
}

impl From<Sent> for Closed {
    fn from(Sent { topic_id, generation, closure }: Sent) -> Self {
        let closure = match closure {
            SentClosure::Complete => Closure::Complete,
            SentClosure::Partial => Closure::Partial,
            SentClosure::Needless => Closure::Needless,
        };
        Self { topic_id, generation, closure }
    }
}
