//! The BSON that the catalog keeps of a collection.

use millpond_bson::Document;
use millpond_metadata::catalog::Collection;

/// The option of a collection that makes it a version of a projection.
pub const PROJECTION_OPTION: &str = "projection";

/// Returns the pattern that places a collection's documents, such as `{user: "hashed"}`; `None` for
/// ranges of `_id`.
#[must_use]
pub fn shard_key_of(collection: &Collection) -> Option<Document> {
    collection.shard_key().cloned().map(Document::from_trusted)
}

/// Returns the pattern that a collection was sharded by, which may be `{_id: 1}`.
#[must_use]
pub fn declared_key_of(collection: &Collection) -> Option<Document> {
    Some(Document::from_trusted(collection.sharding.as_ref()?.key.clone()))
}

/// Returns the options of a collection.
#[must_use]
pub fn options_of(collection: &Collection) -> Document {
    match &collection.options {
        options if options.is_empty() => Document::new(),
        options => Document::from_trusted(options.clone()),
    }
}
