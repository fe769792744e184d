//! The columns of consecutive documents or index entries, which the store keeps until one of them is
//! written.

use crate::{
    execution::Execution,
    failure::{Result, of_store, unavailable},
    reader::Reader,
};
use bytes::Bytes;
use millpond_bson::{Document, DocumentRef, Str};
use millpond_query::{
    KeyRange,
    batch::{Batch, ROWS_MAX},
};
use millpond_shard::{entry::Entry, indexes::IndexEntry};
use millpond_store::{PackedPage, Scan};
use std::{collections::BTreeMap, ops::Bound, rc::Rc};

/// Size of the documents at which a row group ends.
const BYTES_MAX: usize = 256 << 10;
/// A row group with fewer rows is not kept if it is all of its range: most such reads never recur.
const KEPT_ROWS_MIN: usize = 32;

/// All rows in a range of keys.
pub(crate) struct RowGroup {
    pub(crate) range: KeyRange,
    pub(crate) batch: Batch,
    /// The keys of the rows, each of which ends at its place in `ends`.
    keys: Vec<u8>,
    ends: Vec<u32>,
}

impl RowGroup {
    pub(crate) fn rows(&self) -> usize {
        self.ends.len()
    }

    pub(crate) fn key(&self, row: usize) -> &[u8] {
        let start = row.checked_sub(1).map_or(0, |previous| self.ends[previous]);
        &self.keys[start as usize..self.ends[row] as usize]
    }

    /// Returns the number of rows before a key.
    pub(crate) fn rank(&self, key: &[u8]) -> usize {
        let (mut low, mut high) = (0, self.rows());
        while low < high {
            let middle = low.midpoint(high);
            (low, high) = if self.key(middle) < key { (middle + 1, high) } else { (low, middle) };
        }
        low
    }
}

/// The documents from which a row group was just made.
pub(crate) struct Documents {
    page: PackedPage,
    is_index: bool,
    /// By their rows: those that the page does not hold.
    pub(crate) loaded: BTreeMap<usize, Document>,
}

impl Documents {
    #[inline]
    fn inline(&self, row: usize) -> Option<DocumentRef<'_>> {
        self.held_in(self.page.value(row))
    }

    #[inline]
    fn held_in<'v>(&self, value: &'v [u8]) -> Option<DocumentRef<'v>> {
        if self.is_index { IndexEntry::copy_in(value) } else { Entry::inline_document(value) }
    }

    /// Returns the document of a row, in a buffer of its own.
    pub(crate) fn copy(&self, shard: &Execution<'_>, row: usize) -> Document {
        let inline = || shard.copy(self.inline(row).unwrap_or_default());
        self.loaded.get(&row).cloned().unwrap_or_else(inline)
    }
}

/// The row groups of the tree that a reader scans, at its time.
pub(crate) struct RowGroups<'a> {
    shard: &'a Execution<'a>,
    reader: &'a Reader<'a>,
    scan: Scan,
}

impl<'a> RowGroups<'a> {
    /// Returns `None` if the reader sees other versions than the stored ones.
    pub(crate) fn of(shard: &'a Execution<'a>, reader: &'a Reader<'a>) -> Option<Self> {
        let scan = reader.stored_scan()?;
        let scan = Scan { rows_max: ROWS_MAX, bytes_max: BYTES_MAX, is_bulk: true, ..scan };
        Some(Self { shard, reader, scan })
    }

    /// Returns the kept row group whose range contains a key.
    pub(crate) fn kept(&self, key: &[u8]) -> Option<Rc<RowGroup>> {
        let Scan { incarnation, tree, at, .. } = self.scan;
        self.shard.replica.storage().store().kept(incarnation, tree, key, at)?.downcast().ok()
    }

    /// Reads the first row group of a range. It has at least the columns `names`.
    pub(crate) async fn read(
        &self,
        range: &KeyRange,
        names: &[Str],
    ) -> Result<(Rc<RowGroup>, Documents)> {
        let store = self.shard.replica.storage().store();
        let scan = Scan { lower: Bound::Included(range.start.clone().into()), ..self.scan.clone() };
        let page = store.scan_packed(&scan, &range.end).await.map_err(of_store)?;
        let documents = self.complete(page).await?;
        let page = &documents.page;
        let (mut views, mut ends) =
            (Vec::with_capacity(page.len()), Vec::with_capacity(page.len()));
        let mut keys =
            Vec::with_capacity(page.len() * page.rows().next().map_or(0, |it| it.0.len()));
        for (row, (key, value)) in page.rows().enumerate() {
            let loaded = || Some(documents.loaded.get(&row)?.view());
            views.push(documents.held_in(value).or_else(loaded).unwrap_or_default());
            keys.extend_from_slice(key);
            ends.push(keys.len() as u32);
        }
        keys.shrink_to_fit();
        let mut batch = Batch::of(names, &views);
        let covered = KeyRange { start: range.start.clone(), end: page.end().to_vec() };
        let earlier = self.kept(&covered.start).filter(|it| it.range == covered);
        earlier.iter().for_each(|earlier| batch.extend(&earlier.batch));
        let bytes = size_of::<RowGroup>()
            + covered.start.len()
            + covered.end.len()
            + keys.len()
            + size_of_val(&ends[..])
            + batch.memory_bytes();
        let is_kept = ends.len() >= KEPT_ROWS_MIN || covered.end < range.end || earlier.is_some();
        let group = Rc::new(RowGroup { range: covered, batch, keys, ends });
        // An update that keeps the key does not write an index entry that lacks a copy.
        if is_kept && (!documents.is_index || documents.loaded.is_empty()) {
            store.keep(page, Rc::clone(&group) as _, bytes);
        }
        Ok((group, documents))
    }

    /// Loads the documents that a page lacks, and ends the page where they reach the size limit.
    async fn complete(&self, page: PackedPage) -> Result<Documents> {
        let is_index = self.reader.index().is_some();
        let (mut documents, mut bytes) = (Documents { page, is_index, loaded: BTreeMap::new() }, 0);
        for row in 0..documents.page.len() {
            if documents.inline(row).is_some() {
                continue;
            }
            let [key, value] =
                [documents.page.key(row), documents.page.value(row)].map(Bytes::copy_from_slice);
            let entry = match is_index {
                true => {
                    self.reader
                        .stored(&IndexEntry::decode(key, value).map_err(unavailable)?.id)
                        .await?
                }
                false => Entry::decode(value).map_err(unavailable)?,
            };
            documents.loaded.insert(row, self.shard.examine(&entry).await?.0);
            bytes += entry.bytes;
            if bytes >= BYTES_MAX {
                documents.page.end_with(row);
                break;
            }
        }
        Ok(documents)
    }
}
