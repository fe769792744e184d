//! A change as a record of the log.
//!
//! The key is the order-preserving encoding of `_id`. The value is the document after the change,
//! and null after a delete. The header `m` has the rest, little-endian:
//!
//! ```text
//!   | version u8 | kind u8 | flags u16 | time u64 | previous offset u64 | collection u32 |
//!   | documents u64 | bytes u64 |
//!   flag 1: | {_id: ...} |
//!   flag 2: | session 24 | txnNumber u64 | statement u32 |     flag 4: first of its txnNumber
//!   flag 8: | update description |
//!   flag 16384: | position u64 |
//!   flag 32: | session 24 | txnNumber u64 | commit time u64 |
//!   flag 64: | prepared transactions u32 | 0, or 1 and the time of the oldest unresolved one u64 |
//!   flag 16: | provenance |
//!   flag 128: | write number u32 |
//!   flag 256: | step u32 |
//! ```

pub use crate::{
    kind::ChangeKind,
    provenance::{Copied, Provenance},
    transaction::Origin,
};

use crate::{
    codec::{Wire, wire_struct},
    error::Malformed,
    response::Totals,
    time::CommitTime,
    transaction::{Intent, Prepared, TransactionId},
};
use bytes::Bytes;
use millpond_batch::{Builder, Record};
use millpond_bson::{Document, ValueRef, doc};
use millpond_runtime::Offset;

/// Name of the record header.
pub const HEADER: &[u8] = b"m";
const VERSION: u8 = 1;
const NO_PREVIOUS: Offset = Offset(u64::MAX);
/// Reserved for logs with several collections.
const COLLECTION: u32 = 0;
/// Bytes of a record besides its key and its documents, at most.
const OVERHEAD_BYTES_MAX: usize = 168;

/// The start of the key of a fence, before its generation. No `_id` has it.
const FENCE_PREFIX: &[u8] = b"\0fence";
/// The same if the fence freezes the source of a handover.
const FREEZE_PREFIX: &[u8] = b"\0freeze";

const HAS_ID: u16 = 1;
const HAS_ORIGIN: u16 = 2;
const IS_FIRST: u16 = 4;
const HAS_DESCRIPTION: u16 = 8;
const HAS_PROVENANCE: u16 = 16;
const HAS_TRANSACTION: u16 = 32;
const HAS_BACKLOG: u16 = 64;
const HAS_WRITE_NUMBER: u16 = 128;
const HAS_STEP: u16 = 256;
const HAS_POSITION: u16 = 1 << 14;
const KNOWN_FLAGS: u16 = (2 * HAS_STEP - 1) | HAS_POSITION;

/// The transaction that a record belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Committed {
    /// The transaction.
    pub transaction: TransactionId,
    /// The time from which its changes are visible. It is not later than the record's own.
    pub time: CommitTime,
}

/// The transactions that a shard has prepared and not ended.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Backlog {
    /// Their number.
    pub count: u32,
    /// The earliest time at which one was prepared whose changes are not all in the log.
    pub unresolved_since: Option<CommitTime>,
}

wire_struct!(Committed { transaction, time });
wire_struct!(Backlog { count, unresolved_since });

impl Backlog {
    /// Returns the time that all further commit times exceed, if all further records are logged
    /// after `logged`.
    #[must_use]
    pub fn closed(self, logged: CommitTime) -> CommitTime {
        self.unresolved_since.map_or(logged, |since| logged.min(since.previous()))
    }
}

/// The contents of a record.
#[derive(Clone, Debug, PartialEq)]
pub struct Change {
    /// What the record does.
    pub kind: ChangeKind,
    /// The encoded `_id`.
    pub key: Bytes,
    /// The document after the change.
    pub document: Option<Document>,
    /// The time of the record, which increases with its offset. See [`Change::commit_time`].
    pub time: CommitTime,
    /// The record that this one makes obsolete.
    pub previous: Option<Offset>,
    /// The totals of the shard after the change. Differences would not survive log compaction.
    pub totals: Totals,
    /// For a delete: `{_id: ...}` with the exact type, which the key does not keep.
    pub deleted_id: Option<Document>,
    /// For a retryable write: the statement.
    pub origin: Option<Origin>,
    /// For an update: `{updatedFields, removedFields, truncatedArrays}`, in the stored form
    /// that [`millpond_query::complete_description`] reads.
    pub description: Option<Document>,
    /// In a capped collection: the offset of the document's insert.
    pub position: Option<Offset>,
    /// For a change of a transaction, and for a [`ChangeKind::Commit`]: the transaction.
    pub committed: Option<Committed>,
    /// For a change of a transaction: its [`Intent::write_number`]. Otherwise 0.
    pub write_number: u32,
    /// For a change of a prepared transaction: its index in [`Prepared::intents`].
    pub step: Option<u32>,
    /// The prepared transactions of the shard after the record.
    pub backlog: Backlog,
    /// For a change of a collection that is replicated to other regions.
    pub provenance: Option<Box<Provenance>>,
}

impl From<Intent> for Change {
    fn from(intent: Intent) -> Self {
        let Intent { kind, key, document, description, provenance, origin, write_number, .. } =
            intent;
        let change = Self { description, provenance, origin, write_number, ..Self::new(kind, key) };
        match kind {
            ChangeKind::Delete => Self { deleted_id: Some(document), ..change },
            _ => Self { document: Some(document), ..change },
        }
    }
}

impl Change {
    /// The position of an insert until it is staged.
    pub const LAST_POSITION: Offset = Offset(u64::MAX);

    /// Returns a change that has neither a document nor a place in the log yet.
    #[must_use]
    pub fn new(kind: ChangeKind, key: Bytes) -> Self {
        Self {
            kind,
            key,
            document: None,
            time: CommitTime::default(),
            previous: None,
            totals: Totals::default(),
            deleted_id: None,
            origin: None,
            description: None,
            position: None,
            committed: None,
            write_number: 0,
            step: None,
            backlog: Backlog::default(),
            provenance: None,
        }
    }

    /// Returns a record about a transaction, without a value. No `_id` has its key.
    #[must_use]
    pub fn about(kind: ChangeKind, transaction: TransactionId) -> Self {
        let prefix: &[u8] = if kind == ChangeKind::Commit { b"\0commit" } else { b"\0prepare" };
        Self::new(kind, [prefix, &transaction.encode()].concat().into())
    }

    /// Returns the record that prepares a transaction.
    #[must_use]
    pub fn preparing(prepared: &Prepared) -> Self {
        let document = Some(doc! {"v": ValueRef::Binary { subtype: 0, bytes: &prepared.encode() }});
        Self { document, ..Self::about(ChangeKind::Prepare, prepared.id) }
    }

    /// Returns the change of a document as an intent to replace the version at `previous`.
    #[must_use]
    pub fn into_intent(self, previous: Option<Offset>, write_number: u32) -> Intent {
        let Self { kind, key, document, deleted_id, description, provenance, origin, .. } = self;
        // The copy does not keep the request in memory.
        let document = document.or(deleted_id).unwrap_or_default().detach();
        Intent { kind, key, document, description, previous, origin, write_number, provenance }
    }

    /// Returns the time from which the change is visible.
    #[must_use]
    pub fn commit_time(&self) -> CommitTime {
        self.committed.map_or(self.time, |committed| committed.time)
    }

    /// Returns the time that the commit times of all later records exceed.
    #[must_use]
    pub fn closed(&self) -> CommitTime {
        let closed = self.backlog.closed(self.time);
        // Further changes of a transaction may follow, with the same time.
        let committed = self.committed.filter(|_| self.kind.changes_document());
        committed.map_or(closed, |committed| closed.min(committed.time.previous()))
    }

    /// Returns the time that a [`ChangeKind::Ceiling`] reserves: one second after its own.
    #[must_use]
    pub fn ceiling(&self) -> Option<CommitTime> {
        (self.kind == ChangeKind::Ceiling).then(|| CommitTime(self.time.0.saturating_add(1 << 32)))
    }

    /// Returns the record that closes a generation of the collection.
    #[must_use]
    pub fn fence(generation: u64) -> Self {
        Self::new(ChangeKind::Fence, [FENCE_PREFIX, &generation.to_be_bytes()].concat().into())
    }

    /// Returns the fence that also freezes a shard.
    #[must_use]
    pub fn freeze(generation: u64) -> Self {
        Self::new(ChangeKind::Fence, [FREEZE_PREFIX, &generation.to_be_bytes()].concat().into())
    }

    /// Whether this is a [freeze](Self::freeze).
    #[must_use]
    pub fn is_freeze(&self) -> bool {
        self.key.starts_with(FREEZE_PREFIX)
    }

    /// Returns the generation that a [`ChangeKind::Fence`] closes.
    #[must_use]
    pub fn fenced_generation(&self) -> Option<u64> {
        let key = (self.kind == ChangeKind::Fence).then_some(&self.key)?;
        Some(u64::from_be_bytes(*key.last_chunk()?))
    }

    /// An upper bound of the record's size.
    #[must_use]
    pub fn bytes_max(&self) -> usize {
        let documents = [&self.document, &self.deleted_id, &self.description];
        let bytes: usize = documents.into_iter().flatten().map(Document::byte_len).sum();
        let provenance = self.provenance.as_ref().map_or(0, |it| it.bytes_max());
        OVERHEAD_BYTES_MAX + self.key.len() + bytes + provenance
    }

    /// Appends the record to a batch.
    pub fn append_to(&self, batch: &mut Builder) {
        let value = match self.kind {
            ChangeKind::Ceiling | ChangeKind::Fence => Some(&[][..]),
            _ => self.document.as_ref().map(Document::as_bytes),
        };
        batch.append(self.time.ms(), Some(&self.key), value, &[(HEADER, Some(self.header()))]);
    }

    fn header(&self) -> Vec<u8> {
        let flag = |flag, is_set| if is_set { flag } else { 0 };
        let flags: u16 = flag(HAS_ID, self.deleted_id.is_some())
            | flag(HAS_ORIGIN, self.origin.is_some())
            | flag(IS_FIRST, self.origin.is_some_and(|origin| origin.is_first))
            | flag(HAS_DESCRIPTION, self.description.is_some())
            | flag(HAS_PROVENANCE, self.provenance.is_some())
            | flag(HAS_POSITION, self.position.is_some())
            | flag(HAS_TRANSACTION, self.committed.is_some())
            | flag(HAS_WRITE_NUMBER, self.write_number > 0)
            | flag(HAS_STEP, self.step.is_some())
            | flag(HAS_BACKLOG, self.backlog.count > 0);
        let mut out = Vec::with_capacity(2 * OVERHEAD_BYTES_MAX);
        VERSION.put(&mut out);
        self.kind.put(&mut out);
        flags.put(&mut out);
        self.time.put(&mut out);
        self.previous.unwrap_or(NO_PREVIOUS).put(&mut out);
        COLLECTION.put(&mut out);
        self.totals.put(&mut out);
        if let Some(id) = &self.deleted_id {
            id.put(&mut out);
        }
        if let Some(origin) = &self.origin {
            origin.transaction.put(&mut out);
            origin.statement.put(&mut out);
        }
        if let Some(description) = &self.description {
            description.put(&mut out);
        }
        if let Some(position) = self.position {
            position.put(&mut out);
        }
        if let Some(committed) = self.committed {
            committed.put(&mut out);
        }
        if self.backlog.count > 0 {
            self.backlog.put(&mut out);
        }
        if let Some(provenance) = &self.provenance {
            provenance.put(&mut out);
        }
        if self.write_number > 0 {
            self.write_number.put(&mut out);
        }
        if let Some(step) = self.step {
            step.put(&mut out);
        }
        out
    }

    /// Decodes a record without copying. The document is not validated again.
    ///
    /// # Errors
    /// If the record is not a change, or has a version or a flag that this program does not know.
    pub fn decode(record: &Record) -> Result<Self, Malformed> {
        let header = record.headers().find(|header| header.key == HEADER);
        let input =
            &mut header.and_then(|header| header.value).ok_or(Malformed("change header"))?;
        if u8::take(input)? != VERSION {
            return Err(Malformed("change: unknown version"));
        }
        let (kind, flags) = (ChangeKind::take(input)?, u16::take(input)?);
        let (time, previous) = (CommitTime::take(input)?, Offset::take(input)?);
        if u32::take(input)? != COLLECTION || flags & !KNOWN_FLAGS != 0 {
            return Err(Malformed("change: unknown collection or flag"));
        }
        if record.value.is_none() != kind.is_tombstone() {
            return Err(Malformed("change: the value contradicts the kind"));
        }
        let has = |flag| flags & flag != 0;
        let origin = |input: &mut Bytes| {
            let (transaction, statement) = (Wire::take(input)?, Wire::take(input)?);
            Ok::<_, Malformed>(Origin { transaction, statement, is_first: has(IS_FIRST) })
        };
        let is_empty = matches!(kind, ChangeKind::Ceiling | ChangeKind::Fence);
        let value = record.value.clone().filter(|_| !is_empty);
        Ok(Self {
            kind,
            key: record.key.clone().ok_or(Malformed("change: no key"))?,
            document: value.map(Document::from_trusted),
            time,
            previous: (previous != NO_PREVIOUS).then_some(previous),
            totals: Totals::take(input)?,
            deleted_id: has(HAS_ID).then(|| Document::take(input)).transpose()?,
            origin: has(HAS_ORIGIN).then(|| origin(input)).transpose()?,
            description: has(HAS_DESCRIPTION).then(|| Document::take(input)).transpose()?,
            position: has(HAS_POSITION).then(|| Offset::take(input)).transpose()?,
            committed: has(HAS_TRANSACTION).then(|| Wire::take(input)).transpose()?,
            backlog: has(HAS_BACKLOG).then(|| Wire::take(input)).transpose()?.unwrap_or_default(),
            provenance: has(HAS_PROVENANCE).then(|| Wire::take(input)).transpose()?,
            write_number: if has(HAS_WRITE_NUMBER) { Wire::take(input)? } else { 0 },
            step: has(HAS_STEP).then(|| Wire::take(input)).transpose()?,
        })
    }
}

/// Decodes the value of a record that [`Change::preparing`] has made.
pub fn decode_prepared(value: Document) -> Result<Prepared, Malformed> {
    let whole = value.clone().into_bytes();
    let encoded = value.get("v").and_then(|encoded| encoded.as_binary());
    Prepared::decode(whole.slice_ref(encoded.ok_or(Malformed("prepared transaction"))?))
}

/// Returns the offset of the record that `record` makes obsolete, for log compaction.
pub fn previous_version(record: &Record) -> Result<Option<Offset>, String> {
    Change::decode(record).map(|change| change.previous).map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::SessionId;
    use millpond_batch::{Compression, DecompressLimits, HEADER_BYTES, records};
    use millpond_bson::doc;

    fn only_record(batch: Builder) -> Record {
        let batch = batch.build(None).expect("it is not compressed").freeze();
        let mut records = records(&batch, DecompressLimits::default()).expect("a valid batch");
        records.next().expect("one record").expect("a valid record")
    }

    #[test]
    fn changes_round_trip_within_their_size_bound() {
        let session = SessionId { uuid: [1; 16], user: [2; 8] };
        let transaction = TransactionId { session, number: 3 };
        let update = Change {
            document: Some(doc! { "_id": 1, "a": 2 }),
            time: CommitTime::from_ms(5_000),
            previous: Some(Offset(0)),
            totals: Totals { documents: 6, bytes: 7 },
            origin: Some(Origin { transaction, statement: 4, is_first: true }),
            description: Some(doc! { "updatedFields": { "a": 2 } }),
            position: Some(Offset(0)),
            ..Change::new(ChangeKind::Update, "key".into())
        };
        let deleted_id = Some(doc! { "_id": 1.0 });
        let delete = Change { deleted_id, ..Change::new(ChangeKind::Delete, "key".into()) };
        let backlog = Backlog { count: 2, unresolved_since: Some(CommitTime(8)) };
        let committed = Some(Committed { transaction, time: CommitTime(9) });
        let delete = Change { committed, backlog, write_number: 2, step: Some(0), ..delete };
        let ceiling = Change::new(ChangeKind::Ceiling, Bytes::new());
        for change in [update, delete, ceiling, Change::fence(7)] {
            let mut batch = Builder::new(Compression::None, 0);
            change.append_to(&mut batch);
            assert!(batch.len() <= HEADER_BYTES + change.bytes_max());
            assert_eq!(Change::decode(&only_record(batch)), Ok(change));
        }
    }

    #[test]
    fn unknown_version_kind_flag_and_collection_are_refused() {
        for at in [0, 1, 2, 3, 20] {
            let mut header = Change::new(ChangeKind::Delete, Bytes::new()).header();
            header[at] ^= 0x10;
            let mut batch = Builder::new(Compression::None, 0);
            batch.append(0, Some(b"key"), None, &[(HEADER, Some(header))]);
            assert!(Change::decode(&only_record(batch)).is_err(), "byte {at}");
        }
    }
}
