//! The collections `config.load` and `config.scaling`. The `_id` of each document is its time.
//!
//! Operators may import samples, so a field that is missing or absurd counts as 0.

use millpond_bson::{Array, Document, DocumentRef, ValueRef, doc};
use millpond_capacity::{
    DAY_MS,
    plan::{Logs, Retention, Sample},
};
use millpond_metadata::catalog::Namespace;
use millpond_node::Core;
use millpond_query::pipeline::Find;
use millpond_router::{Caller, ReadOptions, Result};
use millpond_shard::{Action, Modify, Statement, Write};

/// How long documents are kept.
const KEPT_MS: i64 = 400 * DAY_MS;
/// The most documents that are read at once: those of 400 days.
const READ_MAX: u64 = 400 * 288;
/// Above any real number of bytes.
const NUMBER_MAX: f64 = 1e21;

pub(super) const fn date(ms: i64) -> ValueRef<'static> {
    ValueRef::DateTime(ms)
}

fn namespace(name: &str) -> Namespace {
    Namespace::parse(name).expect("the name is a constant")
}

/// Inserts a document, and deletes those that are too old, unless the clock is in doubt.
pub(super) async fn append(core: &Core, name: &str, document: Document) -> Result<()> {
    let delete = core.clock.expiry_ms().map(|now_ms| {
        let old = doc! {"_id": {"$lt": date(now_ms - KEPT_MS)}};
        Modify { multi: true, ..Modify::new(old, Action::Delete) }.into()
    });
    let statements = [Statement::Insert(document)].into_iter().chain(delete).collect();
    let write = Write { statements, ..<_>::default() };
    let caller = Caller::default();
    let written = core.documents(&caller).writes().write(&namespace(name), write, true).await?;
    // Such as a validator's refusal, which a retry would meet again.
    if let Some(error) = written.outcomes.iter().find_map(|it| it.error.as_deref()) {
        tracing::warn!(%error, collection = name, "a document of the history was refused");
    }
    Ok(())
}

/// Passes the documents of the last `span_ms` to `visit` with their times, the oldest first. Of too
/// many, it leaves out the oldest.
pub(super) async fn read(
    core: &Core,
    name: &str,
    span_ms: i64,
    visit: impl FnMut(i64, &Document),
) -> Result<()> {
    let now_ms = core.record_ms();
    let find = |from_ms, order: i32, skip, limit| Find {
        filter: doc! {"_id": {"$gte": date(from_ms), "$lte": date(now_ms)}},
        sort: doc! {"_id": order},
        skip,
        limit: Some(limit),
        ..Find::default()
    };
    let mut from_ms = now_ms.saturating_sub(span_ms);
    let oldest = find(from_ms, -1, READ_MAX - 1, 1);
    for_each(core, name, &oldest, |time_ms, _| from_ms = time_ms).await?;
    for_each(core, name, &find(from_ms, 1, 0, READ_MAX), visit).await
}

async fn for_each(
    core: &Core,
    name: &str,
    find: &Find,
    mut visit: impl FnMut(i64, &Document),
) -> Result<()> {
    let caller = Caller::default();
    let queries = core.documents(&caller).queries();
    let query = queries.find(&namespace(name), find, &ReadOptions::default()).await?;
    let each = async |it: &Document| {
        it.get("_id").and_then(ValueRef::as_date_time).into_iter().for_each(|time| visit(time, it));
        Ok(())
    };
    queries.for_each(query, each).await.map(drop)
}

/// Returns a field that is a plausible number.
pub(super) fn number(of: DocumentRef<'_>, name: &str) -> Option<f64> {
    Some(of.get(name)?.as_number()?.to_f64()).filter(|it| (0.0..=NUMBER_MAX).contains(it))
}

/// Returns the document of a sample, with what the scaler has made of it.
pub(super) fn describe(sample: &Sample, forecast: Option<f64>, wanted: Option<u32>) -> Document {
    let logs = sample.logs.iter().map(|it| {
        doc! {
            "retentionMs": it.retention.ms.map(|ms| ms as f64),
            "bytesMax": it.retention.is_bounded.then_some(it.bytes_max),
            "bytes": it.bytes,
            "writtenPerSecond": it.written_per_s,
        }
    });
    doc! {
        "_id": date(sample.time_ms),
        "nodes": i64::from(sample.nodes),
        "cores": sample.cores,
        "load": sample.load,
        "bytesIn": sample.bytes_in,
        "bytesOut": sample.bytes_out,
        "storedBytes": sample.stored_bytes,
        "diskBytes": sample.disk_bytes,
        "partitions": sample.partitions,
        "logs": Array::from_iter(logs),
        "forecast": forecast,
        "nodesWanted": wanted.map(i64::from),
    }
}

pub(super) fn parse(time_ms: i64, document: &Document) -> Sample {
    let field = |name| number(document.view(), name).unwrap_or(0.0);
    let logs =
        document.get("logs").and_then(ValueRef::as_array).into_iter().flat_map(|it| it.iter());
    let logs = logs.filter_map(ValueRef::as_document).map(|it| {
        let (ms, bytes_max) =
            (number(it, "retentionMs").map(|ms| ms as u64), number(it, "bytesMax"));
        Logs {
            retention: Retention { ms, is_bounded: bytes_max.is_some() },
            bytes: number(it, "bytes").unwrap_or(0.0),
            bytes_max: bytes_max.unwrap_or(0.0),
            written_per_s: number(it, "writtenPerSecond").unwrap_or(0.0),
        }
    });
    Sample {
        time_ms,
        nodes: field("nodes") as u32,
        cores: field("cores"),
        load: field("load"),
        bytes_in: field("bytesIn"),
        bytes_out: field("bytesOut"),
        stored_bytes: field("storedBytes"),
        disk_bytes: field("diskBytes"),
        partitions: field("partitions"),
        logs: logs.take(32).collect(),
    }
}
