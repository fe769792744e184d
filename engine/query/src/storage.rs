//! The rules that every stored document obeys: one legal `_id`, in front; bounded size and depth.

use millpond_bson::{DOCUMENT_BYTES_MAX, Document, DocumentBuilder, ObjectId, Timestamp, ValueRef};

use crate::{Code, Result, error::fail, path};

/// The deepest nesting of a stored document. It leaves some levels to commands and replies.
pub const STORED_DEPTH_MAX: usize = 180;
/// A level of nesting has at least a type, the end of a name, a length and an end.
const LEVEL_BYTES_MIN: usize = 7;

/// Returns `document` as it is stored, without a copy if nothing changes.
///
/// `_id` moves to the front or is generated. Top-level timestamps of zero become `now`, if given.
/// Fails if `_id` is illegal or repeated, or the result is too large or too deep.
pub fn prepare_insert(
    document: &Document,
    new_id: impl FnOnce() -> ObjectId,
    now: Option<Timestamp>,
) -> Result<Document> {
    normalize(document, || new_id().into(), now)
}

/// Does what [`prepare_insert`] does, with any default `_id`.
pub(crate) fn normalize<'a>(
    document: &'a Document,
    default_id: impl FnOnce() -> ValueRef<'a>,
    now: Option<Timestamp>,
) -> Result<Document> {
    let stamp = |value: ValueRef<'_>| now.filter(|_| value.as_timestamp() == Some(<_>::default()));
    let (mut id, mut changes) = (None, false);
    for (position, (name, value)) in document.iter().enumerate() {
        if name != "_id" {
            changes |= position == 0 || stamp(value).is_some();
        } else if id.replace(value).is_some() {
            fail!(Code::BAD_VALUE, "a document cannot have more than one _id field");
        }
    }
    changes |= id.is_none();
    let id = id.unwrap_or_else(default_id);
    check_id(id)?;
    if !changes {
        return within_limits(document.clone());
    }
    let mut out = DocumentBuilder::with_capacity(document.byte_len() + id.byte_len() + 5);
    out.append("_id", id);
    for (name, value) in document.iter().filter(|(name, _)| name != "_id") {
        out.append(name, stamp(value).map_or(value, ValueRef::Timestamp));
    }
    within_limits(out.finish())
}

fn within_limits(document: Document) -> Result<Document> {
    check_size(document.byte_len())?;
    let may_be_deep = document.byte_len() > STORED_DEPTH_MAX * LEVEL_BYTES_MIN;
    if may_be_deep && document.depth() > STORED_DEPTH_MAX {
        fail!(Code::OVERFLOW, "the document is nested more than {STORED_DEPTH_MAX} levels deep");
    }
    Ok(document)
}

/// Fails if a document of this size cannot be stored.
pub(crate) fn check_size(bytes: usize) -> Result<()> {
    if bytes > DOCUMENT_BYTES_MAX {
        fail!(
            Code::BSON_OBJECT_TOO_LARGE,
            "the document is too large: {bytes} bytes, and the maximum is {DOCUMENT_BYTES_MAX}"
        );
    }
    Ok(())
}

fn check_id(id: ValueRef<'_>) -> Result<()> {
    if let ValueRef::Array(_) | ValueRef::Regex { .. } | ValueRef::Undefined = id {
        fail!(Code::INVALID_ID_FIELD, "the '_id' value cannot be of type {}", id.kind());
    }
    let mut levels = Vec::from_iter(id.as_document().map(|id| id.iter()));
    while let Some(level) = levels.last_mut() {
        match level.next() {
            Some((name, _)) if path::is_operator(&name) => {
                fail!(Code::DOLLAR_PREFIXED_FIELD_NAME, "'_id' cannot contain the field '{name}'")
            }
            Some((_, ValueRef::Document(nested))) => levels.push(nested.iter()),
            Some((_, ValueRef::Array(nested))) => levels.push(nested.as_document().iter()),
            Some(_) => {}
            None => drop(levels.pop()),
        }
    }
    Ok(())
}
