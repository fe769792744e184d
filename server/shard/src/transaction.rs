//! The messages of multi-document transactions, and the record of a prepared one.
//!
//! A shard keeps the changes of an open transaction in the memory of its leader. The commit has up
//! to three steps. Each goes to all participants at once, and begins when all have finished the
//! previous one:
//!
//! ```text
//!   Prepare   the changes enter the log, hidden; the client receives its reply after this step
//!   Resolve   the changes become ordinary records, and the events are appended to their topics
//!   End       the shard releases its locks and forgets the transaction
//! ```
//!
//! If all its partitions are unreplicated and share a journal, [`Command::CommitLocally`] replaces
//! the three steps.
//!
//! A transaction is committed once all participants have prepared it. Its commit time is the latest
//! of their times. So any node can complete it: see [`decide`]. Decision 0035 gives the reasons.

use crate::{kind::ChangeKind, time::CommitTime};
use bytes::{Bytes, BytesMut};
use millpond_batch::{Builder, Compression, Producer};
use millpond_bson::Document;
use millpond_query::{Code, Error};
use millpond_runtime::{GroupId, NodeId, Offset};

/// A session of one user. Users that choose the same UUID do not share a session.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SessionId {
    /// The `id` of the `lsid`.
    pub uuid: [u8; 16],
    /// The first bytes of a cryptographic hash of the user's name.
    pub user: [u8; 8],
}

impl SessionId {
    /// The `user` of the sessions in which the server runs projections.
    pub const PROJECTIONS: [u8; 8] = *b"\0project";
}

/// The identity of a transaction or of a retryable write.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct TransactionId {
    /// The session.
    pub session: SessionId,
    /// The `txnNumber`, which increases within the session.
    pub number: u64,
}

/// The open transaction that a request belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Membership {
    /// The transaction.
    pub id: TransactionId,
    /// Its start. Of two transactions that wait for each other, the later one fails.
    pub began: CommitTime,
    /// The node that receives its commands.
    pub router: NodeId,
    /// The state that it reads.
    pub view: View,
    /// Whether it holds locks at any shard.
    pub holds_locks: bool,
    /// Whether it holds locks at this shard. The request fails if they are lost.
    pub has_joined: bool,
    /// The number of its writes so far, at all shards and with this request.
    pub write_number: u32,
}

/// The state that a transaction reads, besides its own changes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct View {
    /// The time of its snapshot.
    pub time: CommitTime,
    /// Whether it has read a document without locking it. Until then, the snapshot advances when a
    /// write meets a later version, which otherwise is a conflict.
    pub is_pinned: bool,
}

impl View {
    /// Combines the views of two concurrent requests. Fails if one has advanced beyond the time at
    /// which the other has read.
    pub fn merge(self, other: Self) -> Result<Self, Error> {
        let time = self.time.max(other.time);
        if [self, other].iter().any(|view| view.is_pinned && view.time < time) {
            return Err(write_conflict("a document has changed since the transaction began"));
        }
        Ok(Self { time, is_pinned: self.is_pinned || other.is_pinned })
    }
}

/// What a write has done to its transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Joined {
    /// The view after the write.
    pub view: View,
    /// Whether the shard has become a participant, or remains one.
    pub holds_locks: bool,
}

/// An idempotent request about one transaction. The response is its [`Status`].
#[derive(Clone, Debug, PartialEq)]
pub enum Command {
    /// Makes the shard a participant of the request's [`Membership`], although it has no changes.
    Join,
    /// Writes the changes to the log, at a time after the given one. A small transaction without
    /// events or other participants commits in that one entry.
    Prepare(CommitTime, Manifest),
    /// Changes nothing, except that it aborts a transaction that is still open.
    Query,
    /// Makes the prepared changes visible at the commit time.
    Resolve(CommitTime),
    /// Forgets the transaction. That aborts it, unless it was resolved.
    End,
    /// Commits the transaction at all participants and appends its events, in one journal commit of
    /// this shard's log directory. Changes nothing if that is not possible.
    CommitLocally(CommitTime, Manifest),
}

/// The state of a transaction at one shard. It is durable.
#[derive(Clone, Debug, PartialEq)]
pub enum Status {
    /// The response to commands that report no state.
    Done,
    /// [`Command::CommitLocally`] has changed nothing.
    Declined,
    /// The shard has prepared the transaction at this time.
    Prepared(CommitTime, Manifest),
    /// The transaction has committed at this time.
    Committed(CommitTime),
    /// The shard has not prepared the transaction, and never will.
    Aborted(Error),
}

/// What the completion of a transaction needs to know.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Manifest {
    /// The shards that must prepare it. Unlike the id of a topic, a group survives a rename.
    pub participants: Vec<GroupId>,
    /// Only the first participant has these.
    pub outputs: Outputs,
}

impl Manifest {
    /// Whether the transaction changes nothing but one shard.
    #[must_use]
    pub fn has_one_part(&self) -> bool {
        self.participants.len() == 1 && self.outputs.is_empty()
    }
}

/// What a transaction changes outside of its participants, once it has committed.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Outputs {
    /// Its events.
    pub events: Vec<Events>,
    /// The offsets that it commits.
    pub offsets: Vec<GroupOffset>,
}

impl Outputs {
    /// Whether the transaction changes only documents.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.events.is_empty() && self.offsets.is_empty()
    }
}

/// An offset of a consumer group in one partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupOffset {
    /// The name of the group.
    pub group: String,
    /// The id of the topic.
    pub topic_id: u64,
    /// The partition.
    pub partition: u32,
    /// The offset of the next record to process.
    pub offset: u64,
}

/// The events of a transaction for one partition. They become one batch.
#[derive(Clone, Debug, PartialEq)]
pub struct Events {
    /// The id of the topic.
    pub topic_id: u64,
    /// The partition.
    pub partition: u32,
    /// The identity by which the partition recognises a repeated batch.
    pub publisher: Publisher,
    /// The records.
    pub records: Vec<Event>,
}

impl Events {
    /// Returns the batch, which is the same whichever node completes the transaction.
    #[must_use]
    pub fn batch(&self, time: CommitTime) -> Bytes {
        let Publisher { id, epoch } = self.publisher;
        self.build(time, Producer { id, epoch: epoch as i16, base_sequence: 0 }).freeze()
    }

    /// Returns the batch without its publisher, for an append that is never repeated.
    #[must_use]
    pub fn plain_batch(&self, time: CommitTime) -> BytesMut {
        self.build(time, Producer::LOCAL_PUBLISHER)
    }

    fn build(&self, time: CommitTime, producer: Producer) -> BytesMut {
        let bytes = self.records.iter().map(Event::bytes_max).sum();
        let mut batch = Builder::new(Compression::None, bytes);
        for Event { key, value, headers } in &self.records {
            batch.append(time.ms(), key.as_deref(), value.as_deref(), headers);
        }
        batch.build(Some(producer)).expect("the batch is not compressed")
    }
}

/// A record for a topic.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Event {
    /// The key.
    pub key: Option<Bytes>,
    /// The value; `None` for a tombstone.
    pub value: Option<Bytes>,
    /// The headers.
    pub headers: Vec<(Bytes, Option<Bytes>)>,
}

impl Event {
    /// An upper bound of its size in a batch.
    #[must_use]
    pub fn bytes_max(&self) -> usize {
        Builder::record_len_max(self.key.as_deref(), self.value.as_deref(), &self.headers)
    }
}

/// An idempotent producer (KIP-98) that serves one transaction in each epoch.
///
/// The next epoch begins only after all events of the previous one are durable. So a batch that a
/// partition refuses for its epoch is already there.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Publisher {
    /// The producer id.
    pub id: i64,
    /// The producer epoch.
    pub epoch: u16,
}

impl Publisher {
    /// Returns the first epoch of a random id.
    #[must_use]
    pub fn new(random: u64) -> Self {
        Self { id: Producer::PUBLISHER_PREFIX << 56 | (random >> 8) as i64, epoch: 0 }
    }

    /// Returns the next epoch, unless this is the last.
    #[must_use]
    pub fn next(self) -> Option<Self> {
        (self.epoch < i16::MAX as u16).then_some(Self { epoch: self.epoch + 1, ..self })
    }
}

/// The contents of a [`ChangeKind::Prepare`] record.
#[derive(Clone, Debug, PartialEq)]
pub struct Prepared {
    /// The transaction.
    pub id: TransactionId,
    /// Its other parts.
    pub manifest: Manifest,
    /// Its changes at this shard, in the order of its statements.
    pub intents: Vec<Intent>,
}

/// A change that has no place in the log yet. The fields are those of a record.
#[derive(Clone, Debug, PartialEq)]
pub struct Intent {
    /// What it does.
    pub kind: ChangeKind,
    /// The encoded `_id`.
    pub key: Bytes,
    /// The document after the change; for a delete, `{_id: ...}`.
    pub document: Document,
    /// For an update: its description.
    pub description: Option<Document>,
    /// The record of the version that the transaction found, if this is its first change of it.
    pub previous: Option<Offset>,
    /// The statement, if the transaction executes a retryable write.
    pub origin: Option<Origin>,
    /// The [`Membership::write_number`] of the write that made it.
    pub write_number: u32,
    /// For a collection that is replicated to other regions.
    pub provenance: Option<Box<crate::provenance::Provenance>>,
}

impl Intent {
    /// Returns the document after the change.
    #[must_use]
    pub fn after(&self) -> Option<&Document> {
        (self.kind != ChangeKind::Delete).then_some(&self.document)
    }
}

/// What follows from the statuses of all participants.
#[derive(Clone, Debug, PartialEq)]
pub enum Decision {
    /// All have prepared the transaction. It has committed at this time, and must be resolved.
    Resolve(CommitTime, Outputs),
    /// A participant has ended it, so all have resolved it. It has committed at this time.
    Committed(CommitTime),
    /// It cannot commit any more.
    Aborted(Error),
}

/// Decides a transaction from the responses to [`Command::Prepare`] or [`Command::Query`].
#[must_use]
pub fn decide(statuses: impl IntoIterator<Item = Status>) -> Decision {
    let (mut time, mut outputs, mut refusal) = (CommitTime::default(), Outputs::default(), None);
    for status in statuses {
        match status {
            Status::Committed(time) => return Decision::Committed(time),
            Status::Prepared(prepared, mut manifest) => {
                time = time.max(prepared);
                outputs.events.append(&mut manifest.outputs.events);
                outputs.offsets.append(&mut manifest.outputs.offsets);
            }
            Status::Aborted(why) => refusal = refusal.or(Some(why)),
            Status::Done | Status::Declined => {
                refusal = refusal.or(Some(no_such_transaction("it has ended")))
            }
        }
    }
    refusal.map_or(Decision::Resolve(time, outputs), Decision::Aborted)
}

/// Returns the error of a transaction that has not committed and can be run again.
#[must_use]
pub fn no_such_transaction(why: &str) -> Error {
    Error::new(Code::NO_SUCH_TRANSACTION, format!("the transaction was aborted: {why}"))
}

/// Returns the error of a transaction that has lost against another write.
#[must_use]
pub fn write_conflict(why: &str) -> Error {
    Error::new(Code::WRITE_CONFLICT, format!("write conflict: {why}; retry the transaction"))
}

/// A transaction that has not come further for a while.
pub enum Overdue {
    /// It is open, and this node has received its commands.
    Open(NodeId),
    /// It is prepared, and has these participants.
    Prepared(Vec<GroupId>),
}

/// The statement of a retryable write that made a change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Origin {
    /// The write.
    pub transaction: TransactionId,
    /// The id of the statement.
    pub statement: u32,
    /// Whether this is the first change of the write in this shard.
    pub is_first: bool,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commit_time_is_the_latest_time_of_a_prepare() {
        let prepared = |time| Status::Prepared(CommitTime(time), Manifest::default());
        let aborted = || Status::Aborted(no_such_transaction(""));
        let resolve = Decision::Resolve(CommitTime(9), Outputs::default());
        assert_eq!(decide([prepared(4), prepared(9), prepared(5)]), resolve);
        assert!(matches!(decide([prepared(4), aborted()]), Decision::Aborted(_)));
        // A participant may have forgotten an outcome that another still has.
        let ended = [aborted(), prepared(4), Status::Committed(CommitTime(9))];
        assert_eq!(decide(ended), Decision::Committed(CommitTime(9)));
    }

    #[test]
    fn a_pinned_view_does_not_advance() {
        let view = |time, is_pinned| View { time: CommitTime(time), is_pinned };
        assert_eq!(view(1, false).merge(view(2, true)), Ok(view(2, true)));
        assert!(view(1, true).merge(view(2, false)).is_err());
        assert!(view(2, false).merge(view(1, true)).is_err());
    }
}
