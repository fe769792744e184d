//! Replies. A handler builds its own fields, and [`Envelope::seal`] adds those of every reply.

pub mod describe;
pub mod write;

use millpond_bson::{Array, Document, DocumentBuilder, Number, Timestamp, ValueRef};
use millpond_query::{Code, Error, Result};
use millpond_shard::CommitTime;

/// Capacity for the fields that surround the result in a reply.
pub const ENVELOPE_BYTES: usize = 256;
/// Maximum bytes that an array adds to an element: type, position and NUL.
const ELEMENT_BYTES: usize = 9;

/// The errors after which a driver may send a retryable write again.
const RETRYABLE: [Code; 13] = [
    Code::HOST_UNREACHABLE,
    Code::HOST_NOT_FOUND,
    Code::NETWORK_TIMEOUT,
    Code::SHUTDOWN_IN_PROGRESS,
    Code::READ_CONCERN_MAJORITY_NOT_AVAILABLE_YET,
    Code::PRIMARY_STEPPED_DOWN,
    Code::EXCEEDED_TIME_LIMIT,
    Code::SOCKET_EXCEPTION,
    Code::NOT_WRITABLE_PRIMARY,
    Code::INTERRUPTED_AT_SHUTDOWN,
    Code::INTERRUPTED_DUE_TO_REPL_STATE_CHANGE,
    Code::NOT_PRIMARY_NO_SECONDARY_OK,
    Code::NOT_PRIMARY_OR_SECONDARY,
];

/// The errors after which a whole transaction may succeed when it is run again.
const TRANSIENT: [Code; 6] = [
    Code::WRITE_CONFLICT,
    Code::LOCK_TIMEOUT,
    Code::NO_SUCH_TRANSACTION,
    Code::SNAPSHOT_TOO_OLD,
    Code::SNAPSHOT_UNAVAILABLE,
    Code::PREPARED_TRANSACTION_IN_PROGRESS,
];

/// Whether an error of a statement is a reason to run its transaction again.
#[must_use]
pub fn is_transient(code: Code) -> bool {
    TRANSIENT.contains(&code)
}

/// Returns the `errorLabels` of a `getMore` after whose failure a driver may resume its change
/// stream; `None` for other codes.
pub fn resumable_labels(code: Code) -> Option<Array> {
    // StaleEpoch, RetryChangeStream and StaleConfig have no constants.
    let others = [
        Code::STALE_SHARD_VERSION,
        Code::FAILED_TO_SATISFY_READ_PREFERENCE,
        Code(150),
        Code(234),
        Code(13388),
    ];
    (RETRYABLE.contains(&code) || others.contains(&code))
        .then(|| Array::from_iter(["ResumableChangeStreamError"]))
}

/// The parts of a reply that do not depend on the kind of command.
#[derive(Debug, Default)]
pub struct Envelope {
    /// The time of the state that the command read or wrote.
    pub operation_time: CommitTime,
    /// The latest time that the node has seen.
    pub cluster_time: CommitTime,
    /// Whether the command is a retryable write, a commit or an abort.
    pub is_retryable_write: bool,
    /// Whether the command belongs to a transaction.
    pub is_in_transaction: bool,
    /// Whether the command is known to have written nothing.
    pub wrote_nothing: bool,
    /// The reason why the write concern is not confirmed.
    pub write_concern_error: Option<Document>,
    /// Labels that replace the usual ones.
    pub labels: Option<Array>,
}

impl Envelope {
    /// Returns the complete reply for the result of a command.
    pub fn seal(self, result: Result<DocumentBuilder>) -> Document {
        let concern_code = || self.write_concern_error.as_ref()?.get("code")?.as_i32().map(Code);
        let (mut reply, code) = match result {
            Ok(mut reply) => {
                reply.append("ok", 1.0);
                (reply, concern_code())
            }
            Err(error) => (failure(&error), Some(error.code)),
        };
        reply.append_some("writeConcernError", self.write_concern_error.as_ref());
        let labels = code.map(|code| self.labels_of(code));
        reply.append_some("errorLabels", labels.filter(|labels| !labels.is_empty()));
        reply.document("$clusterTime", |gossip| {
            gossip
                .append("clusterTime", Timestamp::from(self.cluster_time.max(self.operation_time)));
            // Times are not signed: a node ignores those that are too far ahead of its clock.
            gossip.document("signature", |signature| {
                let hash = ValueRef::Binary { subtype: 0, bytes: &[0; 20] };
                signature.append("hash", hash).append("keyId", 0_i64);
            });
        });
        reply.append("operationTime", Timestamp::from(self.operation_time));
        reply.finish()
    }

    fn labels_of(&self, code: Code) -> Array {
        let retry = self.is_retryable_write && RETRYABLE.contains(&code);
        // With a write concern error, it is not certain that the transaction was aborted.
        let is_transient = self.is_in_transaction
            && self.write_concern_error.is_none()
            && (is_transient(code) || (!self.is_retryable_write && RETRYABLE.contains(&code)));
        let usual = [
            is_transient.then_some("TransientTransactionError"),
            retry.then_some("RetryableWriteError"),
            (retry && self.wrote_nothing).then_some("NoWritesPerformed"),
        ];
        self.labels.clone().unwrap_or_else(|| usual.into_iter().flatten().collect())
    }
}

/// Returns the fields of a failed command.
pub fn failure(error: &Error) -> DocumentBuilder {
    let mut reply = DocumentBuilder::new();
    reply.append("ok", 0.0).append_all(&error_fields(error));
    reply
}

/// Returns the fields that describe an error.
pub fn error_fields(error: &Error) -> Document {
    let mut fields = DocumentBuilder::new();
    fields.append("errmsg", error.message.as_str()).append("code", error.code.0);
    fields.append("codeName", &*error.code.name());
    if let Some(details) = &error.details {
        fields.append_all(details);
    }
    fields.finish()
}

/// Begins a reply with these fields.
pub fn with_fields(fields: &Document) -> DocumentBuilder {
    let mut reply = DocumentBuilder::with_capacity(fields.byte_len() + ENVELOPE_BYTES);
    reply.append_all(fields);
    reply
}

/// Returns a count as the narrowest integer type.
pub fn count(count: u64) -> Number {
    Number::narrowest(count.try_into().unwrap_or(i64::MAX))
}

/// One batch of a cursor.
#[derive(Debug)]
pub struct CursorBatch<'a> {
    /// Whether this is the reply to the command that opened the cursor.
    pub is_first: bool,
    /// The id of the cursor; 0 if it is finished.
    pub id: i64,
    /// The namespace that a `getMore` must name.
    pub namespace: &'a str,
    /// The documents.
    pub documents: Vec<Document>,
    /// The time of a snapshot read.
    pub snapshot: Option<CommitTime>,
    /// For a change stream: the position behind this batch.
    pub resume_token: Option<Document>,
}

impl CursorBatch<'_> {
    /// Returns the fields of the reply.
    pub fn into_reply(self) -> DocumentBuilder {
        let bytes: usize = self.documents.iter().map(|one| one.byte_len() + ELEMENT_BYTES).sum();
        let mut reply =
            DocumentBuilder::with_capacity(bytes + self.namespace.len() + 2 * ENVELOPE_BYTES);
        reply.document("cursor", |cursor| {
            let name = if self.is_first { "firstBatch" } else { "nextBatch" };
            cursor.array(name, |batch| batch.extend(self.documents));
            cursor.append_some("postBatchResumeToken", self.resume_token);
            cursor.append("id", self.id).append("ns", self.namespace);
            cursor.append_some("atClusterTime", self.snapshot.map(Timestamp::from));
        });
        reply
    }
}
