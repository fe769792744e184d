//! Reads a page of a scan as batches of columns, one [row group](crate::row_group) after the other.
//!
//! The page has the documents and the counts that it would have row by row. If the stages reduce it,
//! it is one row group, and has only the documents that they did not take as columns.

use crate::{
    execution::Execution,
    failure::Result,
    page_filter::{self, PAGE_NS},
    reader::Reader,
    row_group::{Documents, RowGroup, RowGroups},
};
use bytes::Bytes;
use millpond_bson::{Document, Str, key::Direction};
use millpond_query::{
    KeyRange,
    batch::Row,
    pipeline::{Remaining, ShardPipeline},
    plan::Seeks,
};
use millpond_runtime::Rt;
use millpond_shard::{Scan, Scanned};
use std::rc::Rc;

/// Rows at which a page ends.
const EXAMINED_MAX: usize = 1 << 20;
/// A smaller page would not use a row group.
const PAGE_BYTES_MIN: u32 = 4 << 10;
/// Getting a document by its key costs as much as reading so many rows.
const ROWS_PER_GET: usize = 8;

/// Whether batches can serve a request, as far as that does not depend on its time or transaction.
pub(crate) fn can_serve(scan: &Scan, stages: &ShardPipeline) -> bool {
    matches!(&scan.ranges[..], [range] if range.as_point().is_none())
        && scan.direction == Direction::Ascending
        && scan.merge.is_none()
        && scan.bytes_max >= PAGE_BYTES_MIN
        && stages.columns().is_some()
        && (scan.index.is_none()
            || scan.is_covered && scan.seeks == Seeks::default() && stages.needs_only_columns())
}

/// Reads a page of what remains of a range, without its time. Returns `None` if it has to be read row
/// by row.
pub(crate) async fn scan(
    shard: &Execution<'_>,
    (reader, mut rest): (&Reader<'_>, KeyRange),
    scan: &Scan,
    stages: &mut ShardPipeline,
) -> Result<Option<Scanned>> {
    let Some(groups) = RowGroups::of(shard, reader) else { return Ok(None) };
    let (names, deadline) =
        (stages.columns().unwrap_or_default().to_vec(), shard.rt().mono() + PAGE_NS);
    let mut page = Page {
        shard,
        reader,
        groups,
        scan,
        names,
        stages,
        documents: Vec::new(),
        bytes: 0,
        examined: 0,
        loaded: 0,
        first_match: None,
    };
    let mut resume_after = None;
    while rest.start < rest.end {
        let Some(passed) = page.add_group(&rest).await? else { break };
        // Only a key that was examined, or the one just before a boundary, can be a position.
        let position =
            passed.next.strip_suffix(&[0]).map(Bytes::copy_from_slice).or(passed.last_key);
        let can_end = position.is_some();
        (resume_after, rest.start) = (position.or(resume_after), passed.next);
        shard.rt().yield_if_needed().await;
        if can_end && (page.is_full() || shard.rt().mono() >= deadline) {
            break;
        }
    }
    let is_finished = rest.start >= rest.end;
    if !is_finished && resume_after.is_none() {
        return Ok(None);
    }
    let (examined, loaded) = (page.examined as u64, page.loaded as u64);
    let (keys, examined) = if scan.index.is_some() { (examined, loaded) } else { (0, examined) };
    shard.resources.count(|counters| counters.examined += examined.saturating_sub(loaded));
    let resume_after = resume_after.filter(|_| !is_finished);
    Ok(Some(Scanned {
        documents: page.documents,
        resume_after,
        examined,
        keys,
        ..Scanned::default()
    }))
}

/// How far a page has come in a row group.
struct Passed {
    /// The boundary at which the scan continues.
    next: Vec<u8>,
    last_key: Option<Bytes>,
}

struct Page<'a> {
    shard: &'a Execution<'a>,
    reader: &'a Reader<'a>,
    groups: RowGroups<'a>,
    scan: &'a Scan,
    names: Vec<Str>,
    stages: &'a mut ShardPipeline,
    documents: Vec<Document>,
    bytes: usize,
    examined: usize,
    /// The documents that were read by themselves, and are in the metrics already.
    loaded: usize,
    /// The rows before the first match.
    first_match: Option<usize>,
}

impl Page<'_> {
    /// Returns the rows that the page may examine in all.
    fn examined_max(&self) -> usize {
        let read_ahead = page_filter::read_ahead(self.scan.documents_max) as usize;
        self.first_match.map_or(EXAMINED_MAX, |first| first.saturating_add(read_ahead))
    }

    fn is_full(&self) -> bool {
        self.stages.reduces()
            || self.documents.len() >= self.scan.documents_max.max(1) as usize
            || self.bytes >= self.scan.bytes_max as usize
            || self.examined >= self.examined_max()
    }

    /// Reads a row group that contains the start of `rest`. `kept` is one that does not suffice.
    async fn read(
        &mut self,
        rest: &KeyRange,
        kept: Option<&RowGroup>,
    ) -> Result<(Rc<RowGroup>, Option<Documents>)> {
        let mut range = kept.map_or(rest, |kept| &kept.range);
        loop {
            let (group, documents) = self.groups.read(range, &self.names).await?;
            self.loaded += documents.loaded.len();
            if group.range.end > rest.start {
                self.shard.resources.count(|counters| counters.batches_read += 1);
                return Ok((group, Some(documents)));
            }
            range = rest;
        }
    }

    /// Takes the rows of the first row group of `rest`. Returns `None` if the filter gives them up.
    async fn add_group(&mut self, rest: &KeyRange) -> Result<Option<Passed>> {
        let (mut group, mut documents) = match self.groups.kept(&rest.start) {
            Some(kept) if kept.batch.select(&self.names).is_some() => (kept, None),
            kept => self.read(rest, kept.as_deref()).await?,
        };
        loop {
            let (start, mut end) = (group.rank(&rest.start), group.rank(&rest.end));
            let selected = group.batch.select(&self.names).and_then(|batch| {
                self.stages.select(&batch, start..end).map(|matches| (batch, matches))
            });
            let Some((batch, mut matches)) = selected else { return Ok(None) };
            let all = end;
            if !self.stages.reduces() {
                end = self.cut(&mut matches, start, end);
            }
            let needs_many =
                self.stages.needs_all_documents() && matches.len() * ROWS_PER_GET > group.rows();
            if documents.is_none() && needs_many {
                (group, documents) = self.read(rest, Some(&group)).await?;
                continue;
            }
            self.shard
                .resources
                .count(|counters| counters.batches_cached += u64::from(documents.is_none()));
            match self.stages.take(&batch, matches)? {
                Remaining::Documents(all) => all.into_iter().for_each(|it| self.push(it)),
                Remaining::Rows(rows) => {
                    for row in rows.into_iter().map(usize::from) {
                        let document = match &documents {
                            Some(documents) => documents.copy(self.shard, row),
                            None => self.get(group.key(row)).await?,
                        };
                        self.push(document);
                        if !self.stages.reduces() && self.bytes >= self.scan.bytes_max as usize {
                            end = row + 1;
                            break;
                        }
                    }
                }
            }
            self.examined += end - start;
            let last_key = (start < end).then(|| group.key(end - 1));
            let next = match last_key.filter(|_| end < all) {
                Some(key) => KeyRange::point(key).end,
                None => group.range.end.clone(),
            };
            return Ok(Some(Passed { next, last_key: last_key.map(Bytes::copy_from_slice) }));
        }
    }

    /// Removes the matches beyond the limits of the page, and returns the end of the rows before them.
    fn cut(&mut self, matches: &mut Vec<Row>, start: usize, end: usize) -> usize {
        let first = matches.first().map(|row| self.examined + usize::from(*row) - start);
        self.first_match = self.first_match.or(first);
        let wanted = (self.scan.documents_max.max(1) as usize).saturating_sub(self.documents.len());
        let full = matches.get(wanted.saturating_sub(1)).map_or(end, |last| usize::from(*last) + 1);
        let end = full.min(start + self.examined_max().saturating_sub(self.examined).max(1));
        matches.retain(|row| usize::from(*row) < end);
        end
    }

    async fn get(&mut self, key: &[u8]) -> Result<Document> {
        self.shard.rt().yield_if_needed().await;
        self.loaded += 1;
        Ok(self.shard.examine(&self.reader.stored(key).await?).await?.0)
    }

    fn push(&mut self, document: Document) {
        self.bytes += document.byte_len();
        self.documents.push(document);
    }
}
