//! Keeps the writes that lose, as documents of [`CONFLICTS`].
//!
//! The `_id` of a conflict follows from the write that has lost, and from the winner if the policy
//! can discard parts of that too. So recording it again, or in several regions, leaves one document.

use crate::{
    Regions,
    messages::{Address, Result, unavailable},
};
use bytes::Bytes;
use millpond_batch::{DecompressLimits, Header, Record, records};
use millpond_bson::{Array, DEPTH_MAX, Document, DocumentBuilder, Timestamp, Value, doc, key};
use millpond_metadata::{
    catalog::{
        CONFLICTS,
        regions::{Mode, RegionId},
    },
    security::fingerprint,
};
use millpond_partition::regional::Role;
use millpond_runtime::Rt;
use millpond_shard::{
    Action, CommitTime, Modify, Statement,
    version::{Conflict, Policy, Versioned},
};
use std::collections::{BTreeMap, BTreeSet};

/// The largest conflict that is one document, and the size of a larger one's parts.
const DOCUMENT_BYTES_MAX: usize = 4 << 20;

/// The `{_id: ...}` of a document, and the document before and after a transaction.
type Changed = (Document, [Option<Document>; 2]);

/// A transaction that a failover has left behind.
#[derive(Default)]
pub(crate) struct Unreplicated {
    name: String,
    time: CommitTime,
    topics: BTreeSet<String>,
    /// By shard and key.
    changes: BTreeMap<(Address, Vec<u8>), Changed>,
    /// The records that are not in a part yet, and their size.
    records: Vec<Document>,
    record_bytes: usize,
    /// The number of parts that are written.
    parts: usize,
    /// The consumer groups whose offsets it has committed.
    pub(crate) groups: BTreeSet<String>,
    /// Whether it may also have written to something that is local, active, or dropped since.
    pub(crate) is_partial: bool,
}

impl Unreplicated {
    /// `identity` tells it from others of its time. The ids of these conflicts sort by their times.
    pub(crate) fn new(time: CommitTime, identity: &str) -> Self {
        let name =
            format!("transaction/{:016x}-{:08x}", time.0, crc32c::crc32c(identity.as_bytes()));
        Self { name, time, ..Self::default() }
    }

    /// Adds the next change of a document.
    pub(crate) fn add_change(&mut self, to: &Address, id: &Document, conflict: &Conflict) {
        let key = (to.clone(), id.get("_id").map(key::encode).unwrap_or_default());
        let first = || (id.clone(), [conflict.winner.document.clone(), None]);
        self.changes.entry(key).or_insert_with(first).1[1].clone_from(&conflict.loser.document);
        self.topics.insert(to.topic.clone());
    }

    /// Adds the records of a batch. Many are written as parts at once, so they take little memory.
    pub(crate) async fn add_batch(
        &mut self,
        regions: &Regions,
        to: &Address,
        batch: &Bytes,
    ) -> Result<()> {
        self.topics.insert(to.topic.clone());
        for record in records(batch, DecompressLimits::default()).map_err(unavailable)? {
            let record = joined(
                &doc! {"topic": &to.topic},
                &describe(to.number, &record.map_err(unavailable)?),
            );
            self.record_bytes += record.byte_len();
            self.records.push(record);
            if self.record_bytes >= DOCUMENT_BYTES_MAX / 2 {
                let some = doc! {"records": Array::from_iter(std::mem::take(&mut self.records))};
                let parts = parts_of(&self.name, self.parts, &some);
                (self.parts, self.record_bytes) = (self.parts + parts.len(), 0);
                regions.insert_conflicts(0, parts).await?;
            }
        }
        Ok(())
    }
}

/// Returns the parts of a conflict that hold a document, numbered from `first`.
fn parts_of(name: &str, first: usize, contents: &Document) -> Vec<Document> {
    let part = |(n, bytes)| {
        let id = format!("{name}/{n}");
        doc! {"_id": id, "partOf": name, "bytes": Value::binary(0, bytes)}
    };
    (first..).zip(contents.as_bytes().chunks(DOCUMENT_BYTES_MAX)).map(part).collect()
}

impl Regions {
    pub(crate) fn name_of(&self, region: RegionId) -> String {
        self.core.catalog.borrow().regions().map.name_of(region)
    }

    /// Makes the conflict of a transaction of this region durable.
    pub(crate) async fn record_transaction(
        &self,
        region: RegionId,
        transaction: Unreplicated,
    ) -> Result<()> {
        let Unreplicated {
            name, time, topics, changes, records, groups, is_partial, parts, ..
        } = transaction;
        let first = topics.first().cloned().unwrap_or_default();
        let changes = changes.iter().map(|((to, _), (id, [before, after]))| {
            let (before, after) = (before.as_ref(), after.as_ref());
            doc! {"topic": &to.topic, "key": id.get("_id"), "before": before, "after": after}
        });
        let details = doc! {
            "topics": Array::from_iter(topics),
            "region": self.name_of(region),
            "time": Timestamp::from(time),
            "changes": Array::from_iter(changes),
            "records": Array::from_iter(records),
            "groups": Array::from_iter(groups),
            "partial": is_partial,
        };
        self.insert_conflicts(1, self.documents_of(&first, (&name, parts), "transaction", &details))
            .await
    }

    /// Makes the conflict of the document with this `{_id: ...}` durable. `refusal` is the error of
    /// the index that does not take the loser, if that is the cause.
    pub(crate) async fn record_conflict(
        &self,
        role: &Role,
        policy: &Policy,
        id: &Document,
        Conflict { winner, loser, fields }: Conflict,
        refusal: Option<String>,
    ) -> Result<()> {
        if role.topic == CONFLICTS {
            return Ok(());
        }
        let identity = |it: &Versioned| {
            (it.version.stamp, it.document.as_ref().map_or(0, |it| crc32c::crc32c(it.as_bytes())))
        };
        let discarded = (identity(&loser), (!policy.keeps_winner()).then(|| identity(&winner)));
        let write = format!("{:?}/{discarded:?}", id.get("_id").map(key::encode));
        let name = format!("{}/{:016x}", role.topic, u64::from_le_bytes(fingerprint(&write)));
        let side = |it: &Versioned| {
            let (stamp, region) = (it.version.stamp, self.name_of(it.version.stamp.region));
            doc! {"region": region, "time": Timestamp::from(stamp.time), "document": it.document.as_ref()}
        };
        let fields = Vec::from_iter(fields.into_iter().map(Value::from));
        let details = doc! {"key": id.get("_id"), "fields": fields, "winner": side(&winner), "loser": side(&loser)};
        let (name, kind, details) = match refusal {
            Some(reason) => (name + "r", "refused", joined(&details, &doc! {"reason": reason})),
            None if role.mode == Mode::Active => (name, "concurrent", details),
            None => (name, "unreplicated", details),
        };
        self.insert_conflicts(1, self.documents_of(&role.topic, (&name, 0), kind, &details)).await
    }

    /// Makes a conflict of each record of a batch that a failover has skipped.
    pub(crate) async fn record_unreplicated(&self, role: &Role, batch: &Bytes) -> Result<()> {
        let (mut documents, mut count) = (Vec::new(), 0);
        let header = Header::parse(batch).map_err(unavailable)?;
        for record in records(batch, DecompressLimits::default()).map_err(unavailable)? {
            let record = record.map_err(unavailable)?;
            let name = name_of_record(role, &header, record.offset);
            let details = doc! {"record": describe(role.number, &record)};
            documents.extend(self.documents_of(&role.topic, (&name, 0), "unreplicated", &details));
            count += 1;
            self.core.rt.yield_if_needed().await;
        }
        self.insert_conflicts(count, documents).await
    }

    /// Deletes the conflicts of a skipped batch, unless an operator has applied them.
    pub(crate) async fn withdraw_unreplicated(&self, role: &Role, batch: &Header) -> Result<()> {
        let mut statements = Vec::new();
        for offset in batch.base_offset..batch.base_offset.saturating_add(batch.count.into()) {
            // The range has the conflict and its parts: `0` is the character after `/`.
            let name = name_of_record(role, batch, offset);
            let ids = doc! {"$gte": &name, "$lt": format!("{name}0")};
            let filter = doc! {"_id": ids, "state": {"$ne": "applied"}};
            statements.push(Modify { multi: true, ..Modify::new(filter, Action::Delete) }.into());
            self.core.rt.yield_if_needed().await;
        }
        self.write_local(CONFLICTS, statements).await.map(drop)
    }

    /// Returns the documents of one conflict: one, or its parts followed by its head. The name
    /// comes with the number of parts that are written already.
    fn documents_of(
        &self,
        topic: &str,
        (name, written): (&str, usize),
        kind: &str,
        details: &Document,
    ) -> Vec<Document> {
        let head = doc! {
            "_id": name,
            "topic": topic,
            "kind": kind,
            "detectedIn": self.core.this_region().map(|me| self.name_of(me)),
            "detectedAt": Value::DateTime(self.core.record_ms()),
            "state": "open",
        };
        let whole = joined(&head, details);
        if written == 0
            && whole.byte_len() <= DOCUMENT_BYTES_MAX
            && Value::from(whole.clone()).depth() < DEPTH_MAX / 2
        {
            return vec![whole];
        }
        // The parts of two regions must not mix, since their heads differ.
        let whole = joined(&doc! {"_id": name, "topic": topic, "kind": kind}, details);
        let mut all = parts_of(name, written, &whole);
        // Lists select and sort by these.
        let time = details.get("time").or_else(|| details.get("loser")?.as_document()?.get("time"));
        let parts = (written + all.len()) as i32;
        let rest = doc! {"parts": parts, "time": time, "topics": details.get("topics")};
        all.push(joined(&head, &rest));
        all
    }

    async fn insert_conflicts(&self, count: u64, documents: Vec<Document>) -> Result<()> {
        let new = self
            .write_local(CONFLICTS, documents.into_iter().map(Statement::Insert).collect())
            .await?;
        self.contacts.conflicts.update(|all| all + new.min(count));
        Ok(())
    }
}

/// Whether another home would recognise a retry of the batch.
pub(crate) fn is_retriable(batch: &Header) -> bool {
    batch.is_idempotent() && !batch.is_transactional()
}

/// Returns the `_id` of a skipped record's conflict. If two failovers have each skipped an attempt
/// of one record, the `_id`s are equal up to their `@`.
fn name_of_record(role: &Role, batch: &Header, offset: u64) -> String {
    let partition = format!("{}/{:x}/{}", role.topic, role.stream, role.number);
    if !is_retriable(batch) {
        return format!("{partition}/{offset}");
    }
    let Header { producer_epoch, base_sequence, base_timestamp, .. } = batch;
    let (producer, index) = (role.producer_of(batch), offset.wrapping_sub(batch.base_offset));
    let record = format!("{producer}/{producer_epoch}/{base_sequence}/{base_timestamp}/{index}");
    format!("{partition}/{:016x}@{offset}", u64::from_le_bytes(fingerprint(&record)))
}

fn describe(partition: u32, record: &Record) -> Document {
    let binary = |bytes: &Option<Bytes>| bytes.as_ref().map(|bytes| Value::binary(0, bytes));
    let headers = record.headers().map(|header| {
        Value::from(doc! {"key": Value::binary(0, &header.key), "value": binary(&header.value)})
    });
    doc! {
        "partition": partition as i32,
        "offset": record.offset as i64,
        "timestamp": record.timestamp,
        "key": binary(&record.key),
        "value": binary(&record.value),
        "headers": Vec::from_iter(headers),
    }
}

fn joined(first: &Document, second: &Document) -> Document {
    let mut all = DocumentBuilder::new();
    for (name, value) in first.iter().chain(second.iter()) {
        all.append(name, value);
    }
    all.finish()
}
