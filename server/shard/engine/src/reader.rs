//! Reads documents at one time, in the order of their `_id` or of an index.
//!
//! A transaction reads its own versions in place of the stored ones. So does a read of a time that the
//! store no longer has, with the versions that [`time_travel`] finds.

use crate::{
    cursor::Cursor,
    execution::Execution,
    failure::{Result, snapshot_too_old, unavailable},
    isolation,
    past::Replaced,
    time_travel,
    workspace::Workspace,
};
use bytes::Bytes;
use millpond_bson::{Document, key::Direction};
use millpond_query::{
    Code, Error, KeyRange,
    index::Index,
    plan::{Leg, Seeks},
};
use millpond_runtime::{Offset, Rt};
use millpond_shard::{CommitTime, entry::Entry};
use millpond_store::{Scan, Snapshot};
use std::sync::Arc;

/// Bounds the work of one request for an earlier time, after which many documents were inserted.
const SKIPPED_MAX: u32 = 100_000;

/// A key that a [`Reader`] has reached.
pub(crate) struct Found {
    /// The whole key, after which a later scan can resume.
    pub(crate) key: Bytes,
    /// The key of the document's `_id`.
    pub(crate) id: Bytes,
    /// The version, if the key is that of the document.
    version: Option<Entry>,
    /// The value of an index entry.
    pub(crate) value: Bytes,
    /// Whether the key itself shows that it is not that of a match.
    pub(crate) is_excluded: bool,
}

impl Found {
    /// Returns the fields that an index entry has copied, as if they were the document.
    pub(crate) fn copy(&self) -> Option<Entry> {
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
pub(crate) struct Reader<'a> {
    shard: &'a Execution<'a>,
    cursor: Cursor<'a>,
    documents: Snapshot,
    index: Option<(Arc<Index>, Snapshot)>,
    seeks: Seeks,
    direction: Direction,
    /// The keys whose versions are not the stored ones, each with its document's; the next is the last.
    overlay: Vec<(Bytes, Bytes)>,
    /// For a time that the store no longer has: the source of `overlay`, key by key.
    replaced: Option<Replaced>,
    /// The next stored key, if one of `overlay` precedes it.
    ahead: Option<Found>,
    /// The keys that had no document yet at the time of the read.
    skipped: u32,
    /// The key at which the reader has ended early, because it has skipped too many.
    pub(crate) stopped_at: Option<Bytes>,
}

impl<'a> Reader<'a> {
    /// Opens a scan for a caller that expects to need `rows_expected` keys. Waits if this replica is
    /// still building the index.
    pub(crate) async fn open(
        shard: &'a Execution<'a>,
        leg: Leg,
        direction: Direction,
        time: CommitTime,
        rows_expected: usize,
    ) -> Result<Self> {
        let storage = shard.replica.storage();
        let (documents, replaced) = match storage.try_pin(time)? {
            Some(documents) => (documents, None),
            None => time_travel::open(shard, &leg, direction, time)
                .map(|(recent, replaced)| (recent, Some(replaced)))?,
        };
        let overlay = own_keys(shard, &leg, direction);
        // After each match, the repeats of its value are skipped.
        let rows_expected = if leg.seeks.distinct_fields > 0 { 1 } else { rows_expected };
        let cursor = Cursor::new(storage, leg.ranges, direction, documents.time(), rows_expected);
        let this = Self {
            shard,
            cursor,
            documents,
            index: None,
            seeks: leg.seeks,
            direction,
            overlay,
            replaced,
            ahead: None,
            skipped: 0,
            stopped_at: None,
        };
        let Some(id) = leg.index else { return Ok(this) };
        let tree = Box::pin(shard.built_tree(id)).await?;
        let index = shard.indexes().await?.get(id).map(|(it, _)| Arc::clone(&it.index));
        let Some((tree, index)) = tree.zip(index) else {
            return Err(Error::new(Code::QUERY_PLAN_KILLED, "the query's index was dropped").into());
        };
        if tree.state().built_at > Some(time) {
            return Err(unavailable("its leader has built the index after the time of the read"));
        }
        let index = Some((index, storage.pin_index(tree.incarnation, time)?));
        Ok(Self { cursor: this.cursor.in_index(tree.incarnation), index, ..this })
    }

    /// Returns the index that it reads.
    pub(crate) fn index(&self) -> Option<&Arc<Index>> {
        self.index.as_ref().map(|(index, _)| index)
    }

    /// Makes it hold its part of the memory that one reader would.
    pub(crate) fn share_among(&mut self, readers: usize) {
        self.cursor.share_among(readers);
    }

    /// Skips the keys that do not matter after this match.
    pub(crate) fn note_match(&mut self, found: &Found) {
        self.cursor.skip_repeats(&found.key, &self.seeks);
    }

    /// Whether it is known, without a read, that no key remains.
    pub(crate) fn is_finished(&self) -> bool {
        self.cursor.is_finished()
            && self.overlay.is_empty()
            && self.ahead.is_none()
            && self.replaced.as_ref().is_none_or(Replaced::is_finished)
    }

    /// Whether the reader returns each document of the store's pages, and no others.
    pub(crate) fn returns_whole_pages(&self) -> bool {
        self.index.is_none() && self.reads_stored_versions()
    }

    fn reads_stored_versions(&self) -> bool {
        self.replaced.is_none() && self.shard.membership.get().is_none()
    }

    /// Returns the next key; `None` at the end, and where the reader [stops](Self::stopped_at).
    pub(crate) async fn next(&mut self) -> Result<Option<Found>> {
        loop {
            while self.ahead.is_none()
                && let Some(stored) = self.next_stored().await?
            {
                self.ahead = self.shard.own_version(&stored.id).is_none().then_some(stored);
            }
            if let Some(replaced) = self.replaced.as_mut().filter(|_| self.overlay.is_empty()) {
                let key = time_travel::next_key(self.shard, replaced).await?;
                self.overlay.extend(key.map(|key| (key.clone(), key)));
            }
            let is_next = |(key, _): &mut (Bytes, Bytes)| {
                self.ahead.as_ref().is_none_or(|stored| match self.direction {
                    Direction::Ascending => *key <= stored.key,
                    Direction::Descending => *key >= stored.key,
                })
            };
            let Some((key, id)) = self.overlay.pop_if(is_next) else {
                return Ok(self.ahead.take());
            };
            self.ahead.take_if(|stored| stored.key == key);
            if self.replaced.as_ref().is_none_or(|replaced| replaced.record(&id).is_some()) {
                return Ok(Some(Found {
                    key,
                    id,
                    version: None,
                    value: Bytes::new(),
                    is_excluded: false,
                }));
            }
            self.skipped += 1;
            if self.skipped >= SKIPPED_MAX {
                self.stopped_at = Some(key);
                return Ok(None);
            }
            self.shard.rt().yield_if_needed().await;
        }
    }

    async fn next_stored(&mut self) -> Result<Option<Found>> {
        let rt = self.shard.rt();
        Ok(if self.index.is_some() {
            let Some((key, entry)) = self.cursor.next_entry(rt).await? else { return Ok(None) };
            let boundary = self.seeks.after_mismatch(&key, self.direction);
            let is_excluded = boundary.inspect(|it| self.cursor.seek(it)).is_some();
            Some(Found { key, id: entry.id, version: None, value: entry.value, is_excluded })
        } else {
            let next = self.cursor.next(rt).await?;
            next.map(|(id, entry)| Found {
                key: id.clone(),
                id,
                version: Some(entry),
                value: Bytes::new(),
                is_excluded: false,
            })
        })
    }

    /// Returns the version of the document that has a key.
    pub(crate) async fn fetch(&self, found: &mut Found) -> Result<Entry> {
        if let Some(version) = found.version.take().or_else(|| self.shard.own_version(&found.id)?) {
            return Ok(version);
        }
        if let Some(offset) = self.replaced.as_ref().and_then(|it| it.record(&found.id)) {
            let document = self.shard.read_from_log(offset).await?.ok_or_else(snapshot_too_old)?;
            let bytes = document.byte_len();
            return Ok(Entry { offset, bytes, document: Some(document.detach()), position: None });
        }
        isolation::check_joined(self.shard)?;
        self.stored(&found.id).await
    }

    /// Returns the stored version of a document that the reader has found.
    pub(crate) async fn stored(&self, id: &[u8]) -> Result<Entry> {
        let version = self.shard.replica.storage().get(id, self.documents.time()).await?;
        version.ok_or_else(|| unavailable("an index entry has no document"))
    }

    /// Returns a scan of all keys of its tree, unless it reads other versions than the stored ones.
    pub(crate) fn stored_scan(&self) -> Option<Scan> {
        self.reads_stored_versions().then(|| self.cursor.scan_of(KeyRange::all()))
    }
}

/// Returns the keys of a leg that the request's transaction has written, the first one last.
fn own_keys(shard: &Execution<'_>, leg: &Leg, direction: Direction) -> Vec<(Bytes, Bytes)> {
    if shard.membership.get().is_none() {
        return Vec::new();
    }
    let within = |own: &mut Workspace| {
        Vec::from_iter(leg.ranges.iter().flat_map(|range| own.keys_in(leg.index, range)))
    };
    let mut keys = shard.workspace(within).unwrap_or_default();
    if direction == Direction::Ascending {
        keys.reverse();
    }
    keys
}
