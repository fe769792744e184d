//! Reads documents at one time, in the order of their `_id` or of an index.

use super::{
    cursor::Cursor,
    execution::Execution,
    failure::{Result, unavailable},
};
use bytes::Bytes;
use millpond_bson::{Document, key::Direction};
use millpond_query::{Code, Error, plan::Leg};
use millpond_runtime::{Offset, Rt};
use millpond_shard::{CommitTime, entry::Entry};
use millpond_store::Snapshot;

/// A key that a [`Reader`] has reached.
pub(super) struct Found {
    /// The whole key, after which a later scan can resume.
    pub(super) key: Bytes,
    /// The key of the document's `_id`.
    pub(super) id: Bytes,
    /// The version, if the key is that of the document.
    version: Option<Entry>,
    /// The value of an index entry.
    pub(super) value: Bytes,
}

impl Found {
    /// Returns the fields that an index entry has copied, as if they were the document.
    pub(super) fn copy(&self) -> Option<Entry> {
        let copy = Document::from_bytes(self.value.clone()).ok()?;
        Some(Entry {
            offset: Offset(0),
            position: None,
            bytes: copy.byte_len(),
            document: Some(copy),
        })
    }
}

/// A scan of one [`Leg`] of a plan.
pub(super) struct Reader<'a, R: Rt> {
    shard: &'a Execution<'a, R>,
    cursor: Cursor<'a>,
    documents: Snapshot,
    index: Option<Snapshot>,
}

impl<'a, R: Rt> Reader<'a, R> {
    /// Opens a scan for a caller that expects to need `rows_expected` keys. Waits if this replica is
    /// still building the index.
    pub(super) async fn open(
        shard: &'a Execution<'a, R>,
        leg: Leg,
        direction: Direction,
        time: CommitTime,
        rows_expected: usize,
    ) -> Result<Self> {
        let storage = shard.replica.storage();
        let documents = storage.pin(time)?;
        let cursor = Cursor::new(storage, leg.ranges, direction, documents.time(), rows_expected);
        let Some(id) = leg.index else { return Ok(Self { shard, cursor, documents, index: None }) };
        let Some(tree) = Box::pin(shard.built_tree(id)).await? else {
            return Err(Error::new(Code::QUERY_PLAN_KILLED, "the query's index was dropped").into());
        };
        if tree.state().built_at > Some(time) {
            return Err(unavailable("its leader has built the index after the time of the read"));
        }
        let index = Some(storage.pin_index(tree.incarnation, time)?);
        Ok(Self { shard, cursor: cursor.in_index(tree.incarnation), documents, index })
    }

    /// Whether it is known, without a read, that no key remains.
    pub(super) fn is_finished(&self) -> bool {
        self.cursor.is_finished()
    }

    /// Returns the next key.
    pub(super) async fn next(&mut self) -> Result<Option<Found>> {
        let rt = self.shard.rt();
        Ok(if self.index.is_some() {
            let next = self.cursor.next_entry(rt).await?;
            next.map(|(key, entry)| Found { key, id: entry.id, version: None, value: entry.value })
        } else {
            let next = self.cursor.next(rt).await?;
            next.map(|(id, entry)| Found {
                key: id.clone(),
                id,
                version: Some(entry),
                value: Bytes::new(),
            })
        })
    }

    /// Returns the version of the document that has a key.
    pub(super) async fn fetch(&self, found: &mut Found) -> Result<Entry> {
        if let Some(version) = found.version.take() {
            return Ok(version);
        }
        let version = self.shard.replica.storage().get(&found.id, self.documents.time()).await?;
        version.ok_or_else(|| unavailable("an index entry has no document"))
    }
}
