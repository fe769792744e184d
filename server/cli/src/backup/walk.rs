//! Reads a collection in an order that is the same for all its states.

use crate::fail::{Fail, Result};
use millpond_bson::{Document, ValueRef, key};
use millpond_client::{Collection, Cursor, bson};
use std::collections::BTreeMap;

/// The keys of a document's `_id`, and of the fields of its shard key. An `_id` alone is unique only
/// within a shard.
pub(super) type Identity = Vec<Vec<u8>>;

/// Returns the identity of a document in a collection with this shard key.
pub(super) fn identity(document: &Document, shard_key: &[String]) -> Identity {
    let at = |path: &str| {
        path.split('.').try_fold(ValueRef::from(document), |it, name| it.as_document()?.get(name))
    };
    let paths = ["_id"].into_iter().chain(shard_key.iter().map(String::as_str));
    paths.map(|path| key::encode(at(path).unwrap_or(ValueRef::Null))).collect()
}

/// The documents of a state, in the order of their identities.
pub(super) struct Walk<'a> {
    cursor: Cursor<bson::Document>,
    shard_key: &'a [String],
    /// What is read ahead: all documents with the next `_id`, and one more.
    ahead: BTreeMap<Identity, Document>,
}

impl<'a> Walk<'a> {
    pub(super) async fn open(
        state: &Collection<bson::Document>,
        shard_key: &'a [String],
    ) -> Result<Self> {
        let find = state.find(bson::doc! {}).sort(bson::doc! {"_id": 1});
        let cursor = find.collation(bson::doc! {"locale": "simple"}).await?;
        Ok(Self { cursor, shard_key, ahead: BTreeMap::new() })
    }

    /// Returns the identity of the next document.
    pub(super) async fn peek(&mut self) -> Result<Option<Identity>> {
        while self.ahead.keys().next().map(|it| &it[0])
            == self.ahead.keys().next_back().map(|it| &it[0])
            && let Some(document) = next(&mut self.cursor).await?
        {
            self.ahead.insert(identity(&document, self.shard_key), document);
        }
        Ok(self.ahead.keys().next().cloned())
    }

    /// Removes the next document if it has this identity. Call [`Walk::peek`] first.
    pub(super) fn take(&mut self, identity: &Identity) -> Option<Document> {
        self.ahead.remove(identity)
    }
}

/// Returns the documents that match a filter, under the collection's own collation.
pub(super) async fn find(
    state: &Collection<bson::Document>,
    filter: &Document,
    shard_key: &[String],
) -> Result<BTreeMap<Identity, Document>> {
    let filter = bson::Document::from_reader(filter.as_bytes()).map_err(invalid)?;
    let (mut cursor, mut found) = (state.find(filter).await?, BTreeMap::new());
    while let Some(document) = next(&mut cursor).await? {
        found.insert(identity(&document, shard_key), document);
    }
    Ok(found)
}

async fn next(cursor: &mut Cursor<bson::Document>) -> Result<Option<Document>> {
    cursor.try_next_bytes().await?.map(Document::from_bytes).transpose().map_err(invalid)
}

pub(super) fn invalid(why: impl std::fmt::Display) -> Fail {
    Fail::new(format!("a document is invalid: {why}"), "")
}
