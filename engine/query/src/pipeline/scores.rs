//! Carries the [metadata](crate::metadata) of documents through the stages that hold documents.
//!
//! Before a sort, the metadata becomes the last field of its document. After the sort it returns to
//! the context. So it is counted and spilled with the document, and the sort does not know of it.

use millpond_bson::{Document, DocumentBuilder, ValueRef};

use crate::{Context, Result, expression::writer::SCAN_BYTES_PER_STEP};

/// No sort can name this field.
const FIELD: &str = "$meta";

/// What a stage does to the metadata of its input.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Treatment {
    /// It finishes each document before it takes the next, so the context stays right.
    Passes,
    /// It returns its documents later, as they were.
    Reorders,
    /// It can read the metadata, but its results have none.
    Consumes,
    /// It evaluates documents after it has taken later ones, so it cannot read their metadata.
    Loses,
}

impl Treatment {
    pub(super) fn of(stage: &[u8]) -> Self {
        match stage {
            b"$addFields" | b"$geoNear" | b"$graphLookup" | b"$limit" | b"$lookup" | b"$match"
            | b"$project" | b"$rankFusion" | b"$redact" | b"$replaceRoot" | b"$replaceWith"
            | b"$set" | b"$skip" | b"$unset" | b"$unwind" | b"$vectorSearch" => Self::Passes,
            b"$sample" | b"$sort" => Self::Reorders,
            b"$bucket" | b"$facet" | b"$group" | b"$sortByCount" => Self::Consumes,
            _ => Self::Loses,
        }
    }
}

/// Returns the document with the metadata of the context.
pub(super) fn attach(document: &Document, context: &Context) -> Result<Document> {
    let metadata = context.metadata().all();
    context.charge((document.byte_len() + metadata.byte_len()) / SCAN_BYTES_PER_STEP)?;
    let mut out = DocumentBuilder::with_capacity(document.byte_len() + metadata.byte_len() + 8);
    out.append_all(document).append(FIELD, metadata);
    Ok(out.finish())
}

/// Reverses [`attach`].
pub(super) fn detach(document: &Document, context: &Context) -> Result<Document> {
    context.charge(document.byte_len() / SCAN_BYTES_PER_STEP)?;
    let mut out = DocumentBuilder::with_capacity(document.byte_len());
    let mut fields = document.iter().peekable();
    while let Some((name, value)) = fields.next() {
        match (value, fields.peek()) {
            (ValueRef::Document(metadata), None) => {
                context.metadata().set(metadata.to_document().detach());
            }
            _ => _ = out.append(name, value),
        }
    }
    Ok(out.finish())
}
