//! Lets a sort order documents by a computed key, for `$setWindowFields` and `$bucketAuto`.
//!
//! A [`Keyer`] before the sort puts the key in front of each document's fields, and the stage after
//! the sort [`split`]s it off. The key is wrapped in a document, so that an array sorts as a whole.

use std::mem;

use millpond_bson::{Document, DocumentBuilder, Value, ValueRef, doc};

use crate::{
    Context, Expression, Path, Result, Sort, error::fail, expression::writer::COPY_BYTES_PER_STEP,
};

/// The field of the key. The sort of a client cannot name it.
const FIELD: &str = "$key";

/// The stage that adds the keys.
#[derive(Debug)]
pub(super) struct Keyer {
    key: Expression,
    purpose: Purpose,
}

#[derive(Debug)]
enum Purpose {
    Partitions,
    /// Holds the number of documents so far.
    Buckets(i64),
}

impl Keyer {
    /// Returns a stage that refuses arrays as keys.
    pub(super) fn for_partitions(key: Expression) -> Self {
        Self { key, purpose: Purpose::Partitions }
    }

    /// Returns a stage that ends with a header for [`announced_count`], which sorts first.
    pub(super) fn for_buckets(key: Expression) -> Self {
        Self { key, purpose: Purpose::Buckets(0) }
    }

    pub(super) fn push(&mut self, document: &Document, context: &Context) -> Result<Document> {
        let key = self.key.evaluate(document, context)?.unwrap_or_default();
        let bytes = key.byte_len() + document.byte_len();
        context.charge(bytes / COPY_BYTES_PER_STEP)?;
        match &mut self.purpose {
            Purpose::Buckets(count) => *count += 1,
            Purpose::Partitions if key.as_array().is_some() => {
                fail!(14, "the key of a partition cannot be an array, found {key}")
            }
            Purpose::Partitions => {}
        }
        let mut keyed = DocumentBuilder::with_capacity(bytes + 16);
        keyed.append(FIELD, doc! {"": key}).append_all(document);
        Ok(keyed.finish())
    }

    pub(super) fn pull(&mut self) -> Option<Document> {
        match &mut self.purpose {
            Purpose::Buckets(count @ 1..) => Some(doc! {(FIELD): mem::take(count)}),
            _ => None,
        }
    }
}

/// Returns the order by the keys, and then by `within`.
pub(super) fn sort(within: Option<Sort>) -> Result<Sort> {
    Ok(Sort::after(Path::split(FIELD)?, within))
}

/// Returns the number of documents that follow, if `keyed` is the header.
pub(super) fn announced_count(keyed: &Document) -> Option<i64> {
    keyed.first()?.1.as_i64()
}

/// Returns the key and the original document.
pub(super) fn split(keyed: &Document, context: &Context) -> Result<(Value, Document)> {
    context.charge(keyed.byte_len() / COPY_BYTES_PER_STEP)?;
    let mut fields = keyed.iter();
    let key = fields.next().and_then(|(_, wrapped)| wrapped.as_document()?.get(""));
    Ok((key.map(ValueRef::detach).unwrap_or_default(), fields.collect()))
}
