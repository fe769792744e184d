//! Requests to the leader of a shard. Filters and updates travel as BSON and are parsed there.

use crate::{
    handover::{Adopt, ReadLog, ReadTimes},
    indexes::IndexCommand,
    time::CommitTime,
    transaction::{Command, Membership, TransactionId},
    unique::ProbeKeys,
};
use bytes::Bytes;
use millpond_bson::{Document, Value, key::Direction};
use millpond_query::{
    KeyRange,
    filter::has_text,
    index::IndexId,
    pipeline::ShardStages,
    plan::{Access, Hint, Hints, Seeks},
};
use millpond_runtime::Offset;
use std::ops::Range;

/// The identity of a shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ShardId {
    /// The id of its collection's topic, which a rename or a drop ends.
    pub topic_id: u64,
    /// Its number in the shard map or, for a plain topic, that of a partition.
    pub number: u32,
}

/// A request to one shard.
#[derive(Clone, Debug, PartialEq)]
pub struct Request {
    /// What to execute.
    pub operation: Operation,
    /// Time from the arrival at the shard until the request fails.
    pub timeout_ms: u32,
    /// The latest time that the sender has seen. A time too far ahead is ignored.
    pub cluster_time: CommitTime,
    /// The transaction within which a read or a write executes.
    pub membership: Option<Membership>,
    /// Whether the sender knows that the shard is sealed, and wants its last state.
    pub knows_seal: bool,
    /// Lets a follower serve a read, if it is at most so many milliseconds behind.
    pub stale_ms_max: Option<u32>,
}

/// What a request executes. Each variant has its variant of [`crate::Response`].
#[derive(Clone, Debug, PartialEq)]
pub enum Operation {
    /// Changes documents.
    Write(Write),
    /// Reads documents in the order of their `_id` or of an index.
    Scan(Scan),
    /// Returns the number and the size of the documents, without a scan.
    Stats(ReadConcern),
    /// Chooses the keys that the scans of a query read.
    Plan(Box<PlanRequest>),
    /// Lists or changes the indexes.
    Indexes(IndexCommand),
    /// Lets the running writes and transactions end, and adds a [fence](crate::fence::Fence).
    /// Responds as `Stats` does, with the time of the fence.
    Close {
        /// The generation to close.
        generation: u64,
        /// Whether a shard that has documents stays open.
        only_if_empty: bool,
    },
    /// Reads the log, for a change stream.
    Changes(ReadChanges),
    /// Takes a step towards the end of a transaction.
    Transaction(TransactionId, Command),
    /// Appends a batch of [events](crate::transaction::Events) once. The recipient is a partition of
    /// a plain topic. Responds as `Transaction` does.
    Publish(Bytes),
    /// Returns the last stable offset of any partition.
    StableOffset,
    /// Waits until the shard has no transactions. Responds as `Transaction` does.
    AwaitTransactions,
    /// Fails if the shard has executed one of so many statements of a retryable write, from the
    /// first id on. Responds as `Transaction` does.
    CheckUnexecuted {
        /// The write.
        retry_id: TransactionId,
        /// The id of the first statement.
        first: u32,
        /// The number of statements.
        count: u32,
    },
    /// Returns the id of the last statement of a retryable write that has changed a document.
    LastExecuted(TransactionId),
    /// See [`crate::handover::Freeze`].
    Freeze(u64),
    /// Adds copies to the target of a handover.
    Adopt(Adopt),
    /// Gives documents the states that their home has given them.
    Replay(crate::shipping::Replay),
    /// Reads stored batches.
    ReadLog(ReadLog),
    /// Lists the times of changes.
    ReadTimes(ReadTimes),
    /// Looks for keys of a unique index.
    ProbeKeys(Box<ProbeKeys>),
}

/// Statements that execute one after the other. The change of each document is atomic.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Write {
    /// The statements.
    pub statements: Vec<Statement>,
    /// Whether the first failed statement ends the write.
    pub ordered: bool,
    /// The command's `let`.
    pub variables: Option<Document>,
    /// The value of `$$NOW`, if several shards must agree on it.
    pub now_ms: Option<i64>,
    /// The time from which no statement may change a document, in milliseconds since 1970. A client
    /// that has had no response knows after it that the write cannot overtake its next one.
    pub not_after_ms: Option<i64>,
    /// Stores top-level timestamps of zero as they are (`bypassEmptyTsReplacement`).
    pub keep_empty_timestamps: bool,
    /// Makes the write retryable: each statement changes a document at most once.
    pub retry_id: Option<TransactionId>,
    /// Id of the first statement within the retryable write; the others follow.
    pub first_statement: u32,
    /// The id of each statement, in increasing order, if a split has left gaps between them.
    pub statement_ids: Vec<u32>,
    /// The options of the collection, if [`crate::rules::select`] finds any to enforce.
    pub rules: Option<Document>,
}

impl Operation {
    /// Returns the read concern if this is a read that a follower can serve.
    #[must_use]
    pub fn follower_concern(&self) -> Option<ReadConcern> {
        let concern = match self {
            Self::Scan(scan) if scan.order != Order::Tail => scan.concern,
            Self::Plan(query) => query.concern,
            _ => return None,
        };
        Some(concern).filter(|it| !matches!(it, ReadConcern::Linearizable | ReadConcern::Snapshot))
    }
}

impl Write {
    /// Returns the id of the statement at `index`.
    #[must_use]
    pub fn id_at(&self, index: usize) -> u32 {
        let following = || self.first_statement.saturating_add(index as u32);
        self.statement_ids.get(index).copied().unwrap_or_else(following)
    }

    /// Returns a range that has the ids of all statements.
    #[must_use]
    pub fn ids(&self) -> Range<u32> {
        let (first, last) = (self.id_at(0), self.statements.len().checked_sub(1));
        first..last.map_or(first, |last| self.id_at(last).saturating_add(1).max(first))
    }

    /// Whether a filter has `$text`, and so needs the collection's text index to be parsed.
    #[must_use]
    pub fn has_text(&self) -> bool {
        self.statements.iter().any(|statement| match statement {
            Statement::Insert(_) => false,
            Statement::Modify(modify) => has_text(modify.filter.view()) == Ok(true),
        })
    }
}

/// One statement of a write.
#[derive(Clone, Debug, PartialEq)]
pub enum Statement {
    /// Inserts a document. The shard validates it and adds a missing `_id`.
    Insert(Document),
    /// Updates, replaces or deletes the documents that match a filter.
    Modify(Box<Modify>),
}

impl Statement {
    /// Returns the document of an insert.
    #[must_use]
    pub fn inserted(&self) -> Option<&Document> {
        if let Self::Insert(document) = self { Some(document) } else { None }
    }

    /// Whether it is an insert or an upsert, which create a missing collection.
    #[must_use]
    pub fn may_insert(&self) -> bool {
        match self {
            Self::Insert(_) => true,
            Self::Modify(modify) => matches!(modify.action, Action::Update { upsert: true, .. }),
        }
    }
}

/// An update, a delete or a findAndModify.
#[derive(Clone, Debug, PartialEq)]
pub struct Modify {
    /// Selects the documents.
    pub filter: Document,
    /// What happens to them.
    pub action: Action,
    /// Whether all matches change, or only the first.
    pub multi: bool,
    /// Decides which match is the first. Without it, any match may be.
    pub sort: Option<Document>,
    /// The collation of the statement, or else that of the collection.
    pub collation: Option<Document>,
    /// The access path that the client demands.
    pub hint: Option<Hint>,
    /// For a findAndModify: the version to return.
    pub returns: Option<Image>,
    /// The projection that the caller applies to that version. If it would fail, nothing changes.
    pub fields: Option<Document>,
    /// The pattern of the collection's shard key, which the statement must not change.
    pub shard_key: Option<Document>,
    /// Set if several shards can match, and only one may change a document.
    pub step: Option<Step>,
    /// The keys of the shard map that a match must have, if other shards have executed the statement
    /// for the remaining keys of this one.
    pub within: Option<KeyRange>,
}

/// A step of a statement that changes one document at one of several shards.
#[derive(Clone, Debug, PartialEq)]
pub enum Step {
    /// Changes nothing, and responds with an [`Offer`](crate::Offer).
    Probe(Ballot),
    /// Executes the statement.
    Execute {
        /// The ballot of the probe.
        ballot: Ballot,
        /// A document that sorts after this rank does not match: another shard has a better one.
        rank_max: Option<Bytes>,
    },
}

/// The identity of one round of probes. Later rounds have higher ballots: see [`crate::ballot`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Ballot {
    /// The time at which the round began.
    pub time: CommitTime,
    /// Orders the rounds of one time.
    pub random: u64,
}

impl Modify {
    /// Returns a statement that changes the first match and returns no document.
    #[must_use]
    pub fn new(filter: Document, action: Action) -> Self {
        Self {
            filter,
            action,
            multi: false,
            sort: None,
            collation: None,
            hint: None,
            returns: None,
            fields: None,
            shard_key: None,
            step: None,
            within: None,
        }
    }
}

impl From<Modify> for Statement {
    fn from(modify: Modify) -> Self {
        Self::Modify(Box::new(modify))
    }
}

/// What a statement does to a match.
#[derive(Clone, Debug, PartialEq)]
pub enum Action {
    /// Updates or replaces it.
    Update {
        /// A document of operators, a replacement, or a pipeline.
        update: Value,
        /// The `arrayFilters`.
        array_filters: Vec<Document>,
        /// The statement's own variables (`c`). They are values, not expressions.
        constants: Option<Document>,
        /// Whether to insert a document if none matches.
        upsert: bool,
    },
    /// Deletes it.
    Delete,
}

/// A version of a document, relative to a change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Image {
    /// The version that the change replaced.
    Before,
    /// The version that the change wrote.
    After,
}

/// One page of a scan. A page is a consistent view at one time.
#[derive(Clone, Debug, PartialEq)]
pub struct Scan {
    /// The index to read; `None` for the documents themselves.
    pub index: Option<IndexId>,
    /// Whether the fields that an index entry has copied may stand for its document.
    pub is_covered: bool,
    /// Keys of the index or of `_id`: ascending and disjoint, whatever the direction.
    pub ranges: Vec<KeyRange>,
    /// The order of the documents.
    pub direction: Direction,
    /// [`crate::Scanned::resume_after`] of the previous page.
    pub resume_after: Option<Bytes>,
    /// The stages whose results take the place of the documents.
    pub stages: Option<ShardStages>,
    /// The page ends at this many documents; 0 counts as 1. A filter examines only a few times as
    /// many after its first match.
    pub documents_max: u32,
    /// The page ends with the document that reaches this size.
    pub bytes_max: u32,
    /// The state to read.
    pub concern: ReadConcern,
    /// What `direction` refers to.
    pub order: Order,
    /// What the scan may skip in an index.
    pub seeks: Seeks,
    /// The legs to merge, which take the place of the index, the ranges and the seeks.
    pub merge: Option<Box<Access>>,
    /// The first documents of the page, which the query drops. Copies may stand for them.
    pub dropped: u32,
}

/// The order of a scan.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Order {
    /// That of the keys in its ranges.
    #[default]
    Keys,
    /// That of the inserts into a capped collection. The ranges are ignored.
    Insertion,
    /// The same, without an end. The scan fails once the last document that it read is deleted.
    Tail,
}

/// A query whose documents a shard is about to read.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct PlanRequest {
    /// The argument of a `$vectorSearch`, which takes the place of filter, sort and hints.
    pub vector_search: Option<Document>,
    /// The condition on the documents.
    pub filter: Document,
    /// The collation of the filter and the sort.
    pub collation: Option<Document>,
    /// The command's `let`.
    pub variables: Option<Document>,
    /// The value of `$$NOW`.
    pub now_ms: i64,
    /// The order of the results; empty for any.
    pub sort: Document,
    /// What the client prescribes.
    pub hints: Hints,
    /// The top-level fields that the results are made of; `None` for whole documents.
    pub outputs: Option<Vec<String>>,
    /// The number of matches after which the query ends.
    pub limit: Option<u64>,
    /// A path such that, of the matches with one value at it, only the first matters.
    pub distinct: Option<String>,
    /// The number of random documents that the query takes, in place of all.
    pub sample: Option<u64>,
    /// Whether all nodes can serve a [merge](Scan::merge).
    pub can_merge: bool,
    /// The state that the query reads.
    pub concern: ReadConcern,
    /// Whether to describe the plans. The choice is then neither cached nor counted.
    pub explains: bool,
}

/// The state that a read sees. No read sees an uncommitted change.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ReadConcern {
    /// `local`, `available` and `majority`: the state of the leader, which may just be deposed.
    #[default]
    Committed,
    /// Includes every write that was acknowledged before the read began.
    Linearizable,
    /// `afterClusterTime`: includes every acknowledged write up to this time.
    After(CommitTime),
    /// Like `Linearizable`, at a time that [`ReadConcern::At`] can read again.
    Snapshot,
    /// `atClusterTime`: the state at this time, which is the same whenever it is read.
    At(CommitTime),
}

/// A request for the next committed changes of a shard.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ReadChanges {
    /// Changes up to this time are left out.
    pub after: CommitTime,
    /// [`crate::Changes::next`] of the previous response. Without it, the shard searches for `after`.
    pub from: Option<Offset>,
    /// A time that the shard closes first, so that no further change gets it or an earlier one.
    pub close: Option<CommitTime>,
    /// How long the shard waits for a change if it has none.
    pub wait_ms: u32,
    /// The response ends with the record that reaches this size. With 0 it has none.
    pub bytes_max: u32,
    /// Whether to include the versions of documents that the changes have replaced.
    pub wants_before: bool,
    /// Whether to include changes of the indexes.
    pub wants_indexes: bool,
    /// Whether to respond with [`crate::Changes::authors`] instead of changes.
    pub wants_authors: bool,
}
