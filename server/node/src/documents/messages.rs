//! The bodies of the messages on call links, in the encoding of [`millpond_shard::wire`].

use super::{batch::Batch, error::DocumentError};
use crate::{
    calls::CallClass,
    cursors::{CursorId, Owner},
};
use bytes::Bytes;
use millpond_metadata::catalog::{
    Alter, Closed, Closure, Collection, CollectionChange, Namespace, Rename, Sharding,
};
use millpond_runtime::Nanos;
use millpond_shard::{
    Malformed, Operation, Request, ShardId, TransactionId, Wire,
    transaction::{Command, GroupOffset},
    wire_enum, wire_struct,
};

/// Largest request of the class [`CallClass::SmallWrite`].
const SMALL_WRITE_BYTES: usize = 16 << 10;

/// A request to another node, which does not forward it.
#[derive(Clone, Debug, PartialEq)]
#[expect(clippy::large_enum_variant, reason = "the large variant is the common one")]
pub(super) enum Call {
    /// Executes on a shard. Returns `Result<Response, millpond_shard::Error>`.
    Shard(ShardId, Request),
    /// Returns `Result<Batch>`.
    GetMore(GetMore),
    /// Returns `Result<bool>`.
    Control(Control),
}

impl Call {
    /// The class of this call, whose encoding has `bytes` bytes.
    pub(super) fn class(&self, bytes: usize) -> CallClass {
        match self {
            Self::Shard(_, request) => match request.operation {
                Operation::Write(_) if bytes <= SMALL_WRITE_BYTES => CallClass::SmallWrite,
                Operation::Write(_) => CallClass::LargeWrite,
                Operation::Scan(_) | Operation::Stats(_) | Operation::Plan(_) => CallClass::Read,
                Operation::StableOffset
                | Operation::CheckUnexecuted { .. }
                | Operation::Indexes(_)
                | Operation::Reduce(..)
                | Operation::Changes(_) => CallClass::Read,
                Operation::Close { .. }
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
pub(super) struct GetMore {
    pub(super) id: CursorId,
    pub(super) owner: Owner,
    pub(super) documents_max: u64,
    pub(super) bytes_max: u32,
    pub(super) time_left: Option<Nanos>,
    /// How long a cursor with `awaitData` waits for documents.
    pub(super) wait: Option<Nanos>,
}

/// An idempotent request whose response holds no documents.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Control {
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
    /// Raises a group's offset to this one, at its coordinator.
    AdvanceOffset(GroupOffset),
    /// Returns whether the node is certain that it has returned no record of a recreated topic.
    IsUnread(String),
}

/// A [`CollectionChange`] with an encoding.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct CatalogChange(pub(super) CollectionChange);

wire_enum!(Call { 1 => Shard(shard, request), 2 => GetMore(request), 3 => Control(request) });
wire_enum!(Control {
    1 => Change(change), 2 => CatchUp, 3 => KillCursor(id, user),
    4 => KillSessions { users, sessions }, 16 => Account(change), 17 => IsAlive(id),
    18 => CheckOffset { first, user }, 19 => AdvanceOffset(next), 40 => IsUnread(topic)
});
wire_enum!(DocumentError {
    1 => Failed(error), 2 => Unavailable { why, maybe_applied }, 3 => TimedOut
});
wire_struct!(GetMore { id, owner, documents_max, bytes_max, time_left, wait });
wire_struct!(Owner { user, session, namespace });
wire_struct!(CursorId { 0 });

impl Wire for Batch {
    fn put(&self, out: &mut Vec<u8>) {
        self.cursor.put(out);
        self.time.put(out);
        self.snapshot.put(out);
        self.documents.put(out);
        self.foreign.put(out);
        self.resume_token.put(out);
    }

    fn take(input: &mut Bytes) -> Result<Self, Malformed> {
        Ok(Self {
            cursor: Wire::take(input)?,
            time: Wire::take(input)?,
            snapshot: Wire::take(input)?,
            documents: Wire::take(input)?,
            foreign: Wire::take(input)?,
            resume_token: Wire::take(input)?,
            permit: None,
        })
    }
}

impl Wire for CatalogChange {
    fn put(&self, out: &mut Vec<u8>) {
        match &self.0 {
            CollectionChange::Create(Collection { namespace, uuid, options, sharding }) => {
                out.push(1);
                namespace.to_string().put(out);
                uuid.put(out);
                options.put(out);
                sharding.as_ref().map(|sharding| sharding.key.clone()).put(out);
                sharding.iter().for_each(|sharding| sharding.shards.put(out));
            }
            CollectionChange::Replace { old, by, time } => {
                out.push(17);
                Sent(*old).put(out);
                by.put(out);
                time.put(out);
            }
            CollectionChange::Drop { all, time, ends_database } => {
                out.push(18);
                Vec::from_iter(all.iter().copied().map(Sent)).put(out);
                time.put(out);
                ends_database.put(out);
            }
            CollectionChange::Rename(Rename { source, to, replaced, attempt, time }) => {
                out.push(19);
                Sent(*source).put(out);
                to.to_string().put(out);
                replaced.map(Sent).put(out);
                attempt.put(out);
                time.put(out);
            }
            CollectionChange::Purge(topic_ids) => {
                out.push(20);
                topic_ids.put(out);
            }
            CollectionChange::Reopen { topic_id, generation } => {
                out.push(21);
                topic_id.put(out);
                generation.put(out);
            }
            CollectionChange::Alter(Alter { topic_id, expected, options }) => {
                out.push(16);
                topic_id.put(out);
                expected.put(out);
                options.put(out);
            }
        }
    }

    fn take(input: &mut Bytes) -> Result<Self, Malformed> {
        Ok(Self(match u8::take(input)? {
            1 => CollectionChange::Create(Collection {
                namespace: take_namespace(input)?,
                uuid: Wire::take(input)?,
                options: Wire::take(input)?,
                sharding: match <Option<Bytes> as Wire>::take(input)? {
                    Some(key) => Some(Sharding { key, shards: Wire::take(input)? }),
                    None => None,
                },
            }),
            17 => CollectionChange::Replace {
                old: Sent::take(input)?.0,
                by: Wire::take(input)?,
                time: Wire::take(input)?,
            },
            18 => CollectionChange::Drop {
                all: <Vec<Sent> as Wire>::take(input)?.into_iter().map(|it| it.0).collect(),
                time: Wire::take(input)?,
                ends_database: Wire::take(input)?,
            },
            19 => CollectionChange::Rename(Rename {
                source: Sent::take(input)?.0,
                to: take_namespace(input)?,
                replaced: <Option<Sent> as Wire>::take(input)?.map(|it| it.0),
                attempt: Wire::take(input)?,
                time: Wire::take(input)?,
            }),
            20 => CollectionChange::Purge(Wire::take(input)?),
            21 => CollectionChange::Reopen {
                topic_id: Wire::take(input)?,
                generation: Wire::take(input)?,
            },
            16 => CollectionChange::Alter(Alter {
                topic_id: Wire::take(input)?,
                expected: Wire::take(input)?,
                options: Wire::take(input)?,
            }),
            _ => return Err(Malformed("change of the catalog")),
        }))
    }
}

/// A [`Closed`] with an encoding.
struct Sent(Closed);

impl Wire for Sent {
    fn put(&self, out: &mut Vec<u8>) {
        self.0.topic_id.put(out);
        self.0.generation.put(out);
        out.push(self.0.closure as u8);
    }

    fn take(input: &mut Bytes) -> Result<Self, Malformed> {
        let (topic_id, generation) = Wire::take(input)?;
        let (all, tag) =
            ([Closure::Complete, Closure::Partial, Closure::Needless], u8::take(input)?);
        let closure = all.into_iter().find(|it| *it as u8 == tag).ok_or(Malformed("closure"))?;
        Ok(Self(Closed { topic_id, generation, closure }))
    }
}

fn take_namespace(input: &mut Bytes) -> Result<Namespace, Malformed> {
    Namespace::parse(&String::take(input)?).map_err(|_| Malformed("namespace"))
}
