//! Responses of a shard. Everything that they report is committed, or is their transaction's own.

use crate::{
    authors::Authors,
    handover::{LogEnd, LogPage, Times},
    indexes::IndexList,
    kind::ChangeKind,
    provenance::Copied,
    time::CommitTime,
    transaction::{Joined, Status, TransactionId},
    unique::KeyUses,
};
use bytes::Bytes;
use millpond_bson::{Document, Value};
use millpond_query::plan::{Access, PlanSummary};
use millpond_runtime::Offset;

/// The response to a [`crate::Request`].
#[derive(Clone, Debug, PartialEq)]
pub enum Response {
    /// The response to a write.
    Written(Written),
    /// The response to a scan.
    Scanned(Scanned),
    /// The totals of the shard, and the time at which they were read.
    Stats(Totals, CommitTime),
    /// The response to a request for a plan.
    Planned(Planned),
    /// The response to a command on indexes.
    Indexes(IndexList),
    /// The response to a read of the log.
    Changes(Changes),
    /// The response to a command on a transaction.
    Transaction(Status),
    /// The response to a request for an offset.
    Offset(Offset),
    /// The response to [`crate::Operation::LastExecuted`].
    Statement(Option<u32>),
    /// The response to a step of a handover.
    LogEnd(LogEnd),
    /// The response to a read of stored batches.
    Log(LogPage),
    /// The response to a request for the times of changes.
    Times(Times),
    /// To [`crate::Operation::ProbeKeys`].
    KeyUses(KeyUses),
}

/// The results of a write.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Written {
    /// One for each statement. An ordered write has none after the first error.
    pub outcomes: Vec<Outcome>,
    /// The `operationTime`: at or after every change that the write made or saw.
    pub time: CommitTime,
    /// Set for a write in a transaction.
    pub joined: Option<Joined>,
    /// What its updates and deletes have read. Earlier releases send none.
    pub examined: Option<Examined>,
}

/// What a command or a request has read to find its documents.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Examined {
    /// Index entries.
    pub keys: u64,
    /// Documents, whether or not they matched.
    pub documents: u64,
    /// The documents that the filters of its scans have accepted, or that these left to the router.
    pub matches: u64,
    /// The first of its plans.
    pub plan: Option<PlanSummary>,
}

impl Examined {
    /// Adds further reads.
    pub fn count(&mut self, keys: u64, documents: u64) {
        self.keys = self.keys.saturating_add(keys);
        self.documents = self.documents.saturating_add(documents);
    }

    /// Adds the reads of a later request.
    pub fn add(&mut self, later: &Self) {
        self.count(later.keys, later.documents);
        if self.plan.is_none() {
            self.plan.clone_from(&later.plan);
        }
    }
}

/// The result of one statement.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Outcome {
    /// MongoDB's `n`: documents inserted, deleted, matched by an update, or upserted.
    pub count: u64,
    /// Existing documents that an update changed.
    pub modified: u64,
    /// The `_id` of the document that an upsert inserted.
    pub upserted: Option<Box<Value>>,
    /// The whole document that a findAndModify returns.
    pub document: Option<Document>,
    /// Why the statement failed. One with `multi` keeps the changes that it had made.
    pub error: Option<Box<millpond_query::Error>>,
    /// The response to a [`Step`](crate::Step) that has not executed the statement.
    pub offer: Option<Box<Offer>>,
}

/// What a shard can do for a statement that changes one document at one of several shards.
#[derive(Clone, Debug, PartialEq)]
pub enum Offer {
    /// The shard has no match.
    Nothing,
    /// The shard's first match.
    Match {
        /// Its sort key; empty without a sort.
        rank: Bytes,
        /// The key of its `_id`.
        key: Bytes,
        /// Whether an earlier attempt has gone beyond the statement, which then changes nothing.
        is_passed: bool,
    },
    /// The ballot is too low. The next one must be later than this time.
    Outbid(CommitTime),
    /// The shard has no match, and an earlier attempt has gone beyond the statement.
    Passed,
}

/// A page of a scan.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Scanned {
    /// The documents, or the results of the stages. There may be none before the scan is finished.
    pub documents: Vec<Document>,
    /// The key of the last document examined; `None` if the scan is finished.
    pub resume_after: Option<Bytes>,
    /// Documents read, whether or not they matched.
    pub examined: u64,
    /// Index entries read.
    pub keys: u64,
    /// The time of the state that was read.
    pub time: CommitTime,
    /// The number of results of each of [`crate::Scan::stages`].
    pub stage_counts: Vec<u64>,
}

/// The response to a [`crate::PlanRequest`].
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Planned {
    /// The keys to read.
    pub access: Access,
    /// The time of the state that the plan is for. Scans must not read an earlier one.
    pub time: CommitTime,
    /// For `explain`: the stages of the chosen plan, followed by those of the rejected ones.
    pub plans: Vec<Document>,
}

/// The number and the size of a shard's documents.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Totals {
    /// Documents.
    pub documents: u64,
    /// Bytes of their BSON.
    pub bytes: u64,
}

/// The response to [`crate::ReadChanges`].
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Changes {
    /// The changes, in the order of the log.
    pub changes: Vec<Changed>,
    /// The offset at which the next request continues.
    pub next: Offset,
    /// All changes from `next` on are later than this time, under any leader.
    pub closed: CommitTime,
    /// Whether the shard has further changes already.
    pub has_more: bool,
    /// The summary of the log up to `next`, if it is requested.
    pub authors: Option<Authors>,
    /// Whether the first record of the log is among those read, and is later than the requested time.
    pub is_from_start: bool,
}

/// What change streams need of a record.
#[derive(Clone, Debug, PartialEq)]
pub struct Changed {
    /// The offset of the record.
    pub offset: Offset,
    /// Its commit time.
    pub time: CommitTime,
    /// The time at which it was written to the log. That is later for a change of a transaction.
    pub logged: CommitTime,
    /// All further records have a later commit time than this.
    pub closed: CommitTime,
    /// The transaction that has made it.
    pub transaction: Option<TransactionId>,
    /// Its place among the writes of that transaction at all shards; 0 without one.
    pub write_number: u32,
    /// What it does.
    pub kind: ChangeKind,
    /// Its value; for a delete, `{_id: ...}`.
    pub document: Document,
    /// For an update: the `updateDescription`, unless that is too large.
    pub description: Option<Document>,
    /// The record that it has made obsolete.
    pub previous: Option<Offset>,
    /// The value of that record, if it is requested and log compaction has not removed it.
    pub before: Option<Document>,
    /// Its source, if another region has authored it.
    pub copied: Option<Copied>,
    /// Whether more than one region has written its document.
    pub has_several_writers: bool,
}
