//! The fields by which a result of `$merge` matches a document, and their unique index.

use super::Queries;
use crate::{
    collection::shard_key_of,
    error::{DocumentError, Result},
};
use millpond_bson::{Document, DocumentBuilder, ValueRef, doc};
use millpond_metadata::catalog::Namespace;
use millpond_query::Code;
use millpond_shard::{Action, Modify};

const ON_NULL: Code = Code(51132);
const WITHOUT_UNIQUE_INDEX: Code = Code(51183);
const ON_ARRAY: Code = Code(51185);

/// The option `on` of a `$merge`, which a unique index supports.
pub(crate) struct MergeKey {
    paths: Vec<String>,
    collation: Option<Document>,
    /// Whether the index leaves out documents without the fields.
    is_sparse: bool,
    /// Whether the collection has unique indexes besides that on `_id`.
    has_unique_indexes: bool,
}

impl Queries<'_> {
    /// Fails unless a unique index of `into` has exactly these fields and this collation.
    pub(super) async fn merge_key(
        self,
        into: &Namespace,
        paths: &[String],
        collation: Option<Document>,
    ) -> Result<MergeKey> {
        let is_set = |spec: &Document, option| spec.get(option).is_some_and(ValueRef::is_truthy);
        let mut unique = self.indexes().list_indexes(into).await?.unwrap_or_default();
        unique.retain(|index| is_set(&index.spec, "unique"));
        let (mut paths, has_unique_indexes) = (paths.to_vec(), !unique.is_empty());
        if paths == ["_id"] {
            // Only together with the shard key is an id unique in a sharded collection.
            let target = self.metadata().resolve(into).await?;
            let shard_key = target.as_ref().and_then(|found| shard_key_of(&found.collection));
            let fields = shard_key.iter().flatten().map(|(path, _)| path.to_string());
            paths.extend(fields.filter(|path| path != "_id"));
            // As in MongoDB, the collation of the aggregation does not apply.
            let collation = target.and_then(|target| target.collation());
            return Ok(MergeKey { paths, collation, is_sparse: false, has_unique_indexes });
        }
        let supports = |spec: &Document| {
            let part = |name| Some(spec.get(name)?.as_document()?.to_document());
            let pattern = part("key").unwrap_or_default();
            pattern.len() == paths.len()
                && paths.iter().all(|path| pattern.contains_key(path))
                && part("partialFilterExpression").is_none()
                && part("collation") == collation
        };
        let Some(index) = unique.iter().find(|index| index.is_ready && supports(&index.spec))
        else {
            let message = "$merge needs a unique index on exactly its `on` fields, with the \
                collation of the aggregation and without a partial filter";
            return Err(DocumentError::failed(WITHOUT_UNIQUE_INDEX, message));
        };
        let is_sparse = is_set(&index.spec, "sparse");
        Ok(MergeKey { paths, collation, is_sparse, has_unique_indexes })
    }
}

impl MergeKey {
    /// Whether every duplicate key is a match.
    pub(super) fn is_only_unique_key(&self) -> bool {
        !self.has_unique_indexes
    }

    /// Checks the key of a result. Sets its missing top-level fields to null, except for `_id`.
    pub(crate) fn complete(&self, result: Document) -> Result<Document> {
        let mut missing = Vec::new();
        for path in &self.paths {
            let (code, what) = match value_at(&result, path) {
                Some(ValueRef::Array(_)) => (ON_ARRAY, "an array"),
                Some(ValueRef::Undefined) => (ON_NULL, "undefined"),
                None | Some(ValueRef::Null) if self.is_sparse => (ON_NULL, "missing or null"),
                None if path != "_id" && !path.contains('.') => {
                    missing.push(path);
                    continue;
                }
                _ => continue,
            };
            let message = format!("the `on` field '{path}' of $merge cannot be {what}");
            return Err(DocumentError::failed(code, message));
        }
        if missing.is_empty() {
            return Ok(result);
        }
        let mut complete = DocumentBuilder::new();
        complete.append_all(&result);
        for name in missing {
            complete.append(name, ValueRef::Null);
        }
        Ok(complete.finish())
    }

    /// Returns the statement that applies `action` to the document that `result` matches.
    pub(crate) fn modify(&self, result: &Document, action: Action) -> Modify {
        let mut filter = DocumentBuilder::new();
        for path in &self.paths {
            match value_at(result, path) {
                // A result without an id would get a new one, which matches nothing.
                None if path == "_id" => filter.append(path, doc! { "$in": [] }),
                value => filter.append(path, doc! { "$eq": (value.unwrap_or_default()) }),
            };
        }
        let collation = self.collation.clone().or_else(|| Some(doc! { "locale": "simple" }));
        Modify { collation, ..Modify::new(filter.finish(), action) }
    }
}

/// Returns the value at a dotted path, or the first array on the way.
fn value_at<'a>(document: &'a Document, path: &str) -> Option<ValueRef<'a>> {
    path.split('.').try_fold(document.into(), |value: ValueRef<'a>, name| match value {
        ValueRef::Array(_) => Some(value),
        _ => value.as_document()?.get(name),
    })
}
