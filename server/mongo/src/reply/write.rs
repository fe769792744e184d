//! Replies to writes.

use super::{ENVELOPE_BYTES, count, error_fields};
use crate::{command::write::Kind, ensure};
use millpond_bson::{ArrayBuilder, DOCUMENT_BYTES_MAX, Document, DocumentBuilder, doc};
use millpond_query::{Code, Error, Result};
use millpond_shard::Outcome;

/// Size of the errors of a reply beyond which further ones have only their code.
const DETAILED_BYTES_MAX: usize = 1 << 20;

fn describe_error(entry: &mut DocumentBuilder, error: &Error, bytes_so_far: usize) {
    let details = error.details.as_ref().map_or(0, Document::byte_len);
    if bytes_so_far + details < DETAILED_BYTES_MAX {
        entry.append_all(&error_fields(error));
    } else {
        entry.append("code", error.code.0).append("errmsg", "");
    }
}

/// Returns the reply to an `insert`, an `update` or a `delete`.
pub fn batch(kind: Kind, outcomes: &[Outcome]) -> Result<DocumentBuilder> {
    let (mut upserted, mut errors) = (ArrayBuilder::new(), ArrayBuilder::new());
    for (index, outcome) in (0_i32..).zip(outcomes) {
        if let Some(id) = outcome.upserted.as_deref() {
            upserted.push(doc! {"index": index, "_id": id});
        }
        if let Some(error) = &outcome.error {
            let bytes = errors.byte_len();
            errors.document(|entry| describe_error(entry.append("index", index), error, bytes));
        }
        ensure!(
            upserted.byte_len() + errors.byte_len() <= DOCUMENT_BYTES_MAX,
            Code::BSON_OBJECT_TOO_LARGE,
            "the statements were executed, but their results exceed 16 MiB"
        );
    }
    let mut reply =
        DocumentBuilder::with_capacity(upserted.byte_len() + errors.byte_len() + ENVELOPE_BYTES);
    reply.append("n", count(outcomes.iter().map(|outcome| outcome.count).sum()));
    for (name, entries) in [("upserted", upserted), ("writeErrors", errors)] {
        reply.append_some(name, (!entries.is_empty()).then(|| entries.finish()));
    }
    if kind == Kind::Update {
        reply.append("nModified", count(outcomes.iter().map(|outcome| outcome.modified).sum()));
    }
    Ok(reply)
}

/// Returns the reply to a `findAndModify`, for which a failed statement is a failed command.
pub fn find_and_modify(kind: Kind, outcome: Outcome) -> Result<DocumentBuilder> {
    if let Some(error) = outcome.error {
        return Err(*error);
    }
    let bytes = outcome.document.as_ref().map_or(0, Document::byte_len);
    let mut reply = DocumentBuilder::with_capacity(bytes + ENVELOPE_BYTES);
    reply.document("lastErrorObject", |status| {
        status.append("n", count(outcome.count));
        if kind == Kind::Update {
            status.append("updatedExisting", outcome.count > 0 && outcome.upserted.is_none());
        }
        status.append_some("upserted", outcome.upserted.as_deref());
    });
    reply.append("value", outcome.document);
    Ok(reply)
}

/// Returns the documents of the cursor of a `bulkWrite`.
pub fn bulk_results(kinds: &[Kind], outcomes: &[Outcome], errors_only: bool) -> Vec<Document> {
    let (mut results, mut error_bytes) = (Vec::new(), 0);
    for (index, (kind, outcome)) in (0_i32..).zip(kinds.iter().zip(outcomes)) {
        if errors_only && outcome.error.is_none() {
            continue;
        }
        let mut result = DocumentBuilder::new();
        result.append("ok", f64::from(outcome.error.is_none())).append("idx", index);
        if let Some(error) = &outcome.error {
            describe_error(&mut result, error, error_bytes);
            error_bytes += result.byte_len();
        }
        result.append("n", count(outcome.count));
        result.append_some("nModified", (*kind == Kind::Update).then(|| count(outcome.modified)));
        result.append_some("upserted", outcome.upserted.as_deref().map(|id| doc! {"_id": id}));
        results.push(result.finish());
    }
    results
}

/// Returns the totals of a `bulkWrite`.
pub fn bulk_totals(kinds: &[Kind], outcomes: &[Outcome]) -> Document {
    let [mut errors, mut inserted, mut matched, mut modified, mut upserted, mut deleted] = [0; 6];
    for (kind, outcome) in kinds.iter().zip(outcomes) {
        errors += u64::from(outcome.error.is_some());
        modified += outcome.modified;
        match kind {
            Kind::Insert => inserted += outcome.count,
            Kind::Update if outcome.upserted.is_some() => upserted += outcome.count,
            Kind::Update => matched += outcome.count,
            Kind::Delete => deleted += outcome.count,
        }
    }
    doc! {
        "nErrors": count(errors),
        "nInserted": count(inserted),
        "nMatched": count(matched),
        "nModified": count(modified),
        "nUpserted": count(upserted),
        "nDeleted": count(deleted),
    }
}
