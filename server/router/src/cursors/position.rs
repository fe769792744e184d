//! How far the scan of a shard has come, and the request for its next page.

use crate::address::Address;
use bytes::Bytes;
use millpond_bson::{
    Document,
    key::{self, Direction},
};
use millpond_metadata::catalog::Collection;
use millpond_query::{
    KeyRange,
    index::IndexId,
    pipeline::{PhysicalPlan, ScanKind, ShardStages, Work},
    plan::{Access, Leg, Seeks},
};
use millpond_resources::SeenIds;
use millpond_shard::{CommitTime, Order, ReadConcern, Scan, Scanned};
use std::sync::Arc;

/// A page ends with the document that reaches this size.
const PAGE_BYTES: u32 = 512 << 10;
const PAGE_DOCUMENTS_MAX: u64 = 4096;
/// Maximum key ranges in one request, so that a huge `$in` is not sent again with every page.
pub(super) const PAGE_RANGES_MAX: usize = 256;
/// Memory of the ranges that are copied for each shard.
const COPIED_BYTES_MAX: usize = 32 << 10;

/// The position of a scan.
#[derive(Clone, Debug)]
pub(crate) struct Position {
    pub(crate) collection: Arc<Collection>,
    pub(crate) address: Address,
    /// The stages that the shard runs ahead of the pipeline, and the results of each so far.
    stages: Option<ShardStages>,
    stage_counts: Vec<u64>,
    /// The unfinished ranges; the next is the last.
    ranges: Vec<KeyRange>,
    ranges_bytes: usize,
    /// The index that the ranges are in, and the scans that follow; the next is the last.
    index: Option<IndexId>,
    later: Vec<Leg>,
    seeks: Seeks,
    /// The legs that the shard merges, in place of those.
    merge: Option<Box<Access>>,
    is_covered: bool,
    covers_filter: bool,
    /// The further documents that the query drops unread.
    dropped: u64,
    /// The documents so far, if one can occur again.
    seen: Option<SeenIds>,
    direction: Direction,
    order: Order,
    resume_after: Option<Bytes>,
    concern: ReadConcern,
    time: Option<CommitTime>,
    examined: u64,
    keys: u64,
}

impl Position {
    /// The start of a scan of `ranges`, which are ascending and disjoint.
    pub(crate) fn new(
        collection: Arc<Collection>,
        address: Address,
        mut ranges: Vec<KeyRange>,
        direction: Direction,
        concern: ReadConcern,
    ) -> Self {
        if direction == Direction::Ascending {
            ranges.reverse();
        }
        let ranges_bytes = ranges.iter().map(bytes_of).sum();
        let (resume_after, time, examined) = (None, None, 0);
        Self {
            collection,
            address,
            stages: None,
            stage_counts: Vec::new(),
            ranges,
            ranges_bytes,
            index: None,
            later: Vec::new(),
            seeks: Seeks::default(),
            merge: None,
            is_covered: false,
            covers_filter: false,
            dropped: 0,
            seen: None,
            direction,
            order: Order::Keys,
            resume_after,
            concern,
            time,
            examined,
            keys: 0,
        }
    }

    /// Makes a scan that has not begun follow the plan that its shard made at `time`.
    pub(crate) fn follow(&mut self, access: Access, time: CommitTime) {
        self.note_time(time);
        if self.order != Order::Keys && access.id_ranges().is_some() && !access.is_sorted {
            // Without an index, a capped collection is read in the order of insertion.
            return;
        }
        self.order = Order::Keys;
        let sought = access.legs.iter().flat_map(|leg| &leg.seeks.fields).flat_map(|it| &it.ranges);
        self.ranges_bytes =
            access.legs.iter().flat_map(|leg| &leg.ranges).chain(sought).map(bytes_of).sum();
        (self.direction, self.is_covered) = (access.direction, access.is_covered);
        self.seen = access.repeats.then(SeenIds::default);
        (self.ranges, self.covers_filter) = (Vec::new(), access.covers_filter);
        if let Some(first) = access.legs.first().filter(|_| !access.merge.is_empty()) {
            self.later = vec![Leg::new(first.index, vec![KeyRange::all()])];
            self.merge = Some(Box::new(access));
        } else {
            self.later = access.legs.into_iter().rev().collect();
        }
        self.skip_finished_legs();
    }

    /// Lets the shard spare itself the first documents of a scan that has not begun, which the query
    /// drops.
    pub(crate) fn set_dropped(&mut self, count: u64) {
        self.dropped = if self.covers_filter && !self.repeats() { count } else { 0 };
    }

    /// Whether the scan reads a secondary index.
    pub(crate) fn uses_index(&self) -> bool {
        self.index.is_some()
    }

    /// Returns what a scan that has not begun reads first.
    pub(crate) fn kind(&self) -> ScanKind {
        match (self.order, self.index) {
            (Order::Keys, Some(_)) => ScanKind::Index,
            (Order::Keys, None) => ScanKind::Documents,
            _ => ScanKind::Other,
        }
    }

    fn skip_finished_legs(&mut self) {
        while self.ranges.is_empty()
            && let Some(leg) = self.later.pop()
        {
            (self.index, self.ranges, self.seeks) = (leg.index, leg.ranges, leg.seeks);
            if self.direction == Direction::Ascending {
                self.ranges.reverse();
            }
        }
    }

    pub(crate) fn direction(&self) -> Direction {
        self.direction
    }

    /// Whether the shard may return a document more than once.
    pub(crate) fn repeats(&self) -> bool {
        self.seen.is_some()
    }

    /// Removes the documents that the scan has met before, under another key.
    pub(super) fn remove_repeats(&mut self, documents: &mut Vec<Document>) {
        documents.retain(|document| self.is_new(document));
    }

    /// Notes a document of the scan, and returns whether this is its first time.
    pub(super) fn is_new(&mut self, document: &Document) -> bool {
        let id = || key::encode(document.get("_id").unwrap_or_default());
        self.seen.as_mut().is_none_or(|seen| seen.insert(&id()))
    }

    /// Returns the same scan by `_id` of another shard. Many ranges are joined, because each copy
    /// would hold them all: the query still applies its filter.
    pub(crate) fn at(&self, address: Address, concern: ReadConcern) -> Self {
        let ranges = match &self.ranges[..] {
            [a, .., b] if self.ranges_bytes > COPIED_BYTES_MAX => vec![KeyRange {
                start: a.start.clone().min(b.start.clone()),
                end: a.end.clone().max(b.end.clone()),
            }],
            all if self.direction == Direction::Ascending => all.iter().rev().cloned().collect(),
            all => all.to_vec(),
        };
        Self::new(Arc::clone(&self.collection), address, ranges, self.direction, concern)
    }

    /// Returns a scan that has not begun as it would be at another shard.
    pub(super) fn moved_to(&self, address: Address, concern: ReadConcern) -> Self {
        Self { address, concern, dropped: 0, ..self.clone() }
    }

    pub(crate) fn concern(&self) -> ReadConcern {
        self.concern
    }

    /// Whether its shard has confirmed that it serves the scan, or the scan needs no shard.
    pub(super) fn has_begun(&self) -> bool {
        self.time.is_some() || self.is_finished()
    }

    /// Makes the shard pass each page of a scan that has not begun through its stages of a plan.
    pub(crate) fn set_stages(&mut self, plan: &PhysicalPlan) {
        self.stages.clone_from(&plan.at_shard);
        self.stage_counts = vec![0; self.stages.as_ref().map_or(0, |all| all.stages.len())];
        if !plan.shards_see_matches() {
            self.seeks.distinct_fields = 0;
        }
    }

    /// Makes a scan that has not begun read all of a capped collection, in the order of insertion.
    pub(crate) fn set_order(&mut self, order: Order) {
        (self.order, self.ranges) = (order, vec![KeyRange::all()]);
        (self.index, self.later, self.seen, self.merge) = (None, Vec::new(), None, None);
    }

    pub(crate) fn is_reversed(&self) -> bool {
        self.direction == Direction::Descending
    }

    /// Whether the scan continues at the end of its collection.
    pub(crate) fn is_tail(&self) -> bool {
        self.order == Order::Tail && !self.is_finished()
    }

    /// Returns the request for a page of at most `documents` documents.
    pub(crate) fn next_page(&self, documents: u64) -> Scan {
        let mut ranges = self.ranges[self.first_of_page()..].to_vec();
        if self.direction == Direction::Ascending {
            ranges.reverse();
        }
        Scan {
            index: self.index,
            is_covered: self.is_covered,
            ranges,
            direction: self.direction,
            resume_after: self.resume_after.clone(),
            stages: self.stages.clone(),
            documents_max: documents.clamp(1, PAGE_DOCUMENTS_MAX) as u32,
            bytes_max: PAGE_BYTES,
            concern: self.concern,
            order: self.order,
            seeks: self.seeks.clone(),
            merge: self.merge.clone(),
            dropped: self.dropped.min(PAGE_DOCUMENTS_MAX) as u32,
        }
    }

    /// Moves behind a page that [`Position::next_page`] requested.
    pub(super) fn advance(&mut self, page: &Scanned) {
        self.resume_after = page.resume_after.as_deref().map(Bytes::copy_from_slice);
        if self.resume_after.is_none() {
            self.ranges.truncate(self.first_of_page());
            self.skip_finished_legs();
        }
        self.note_time(page.time);
        self.dropped = self.dropped.saturating_sub(page.documents.len() as u64);
        self.examined += page.examined;
        self.keys += page.keys;
        add_counts(&mut self.stage_counts, &page.stage_counts);
    }

    pub(super) fn note_time(&mut self, time: CommitTime) {
        // No later page reads an older state, whichever replica serves it.
        self.concern = match self.concern {
            ReadConcern::Snapshot => ReadConcern::At(time),
            ReadConcern::At(fixed) => ReadConcern::At(fixed),
            _ => ReadConcern::After(time),
        };
        self.time = Some(time);
        // A scan that has begun ends at its shard, also if that is sealed meanwhile.
        self.address.is_for_owner = false;
    }

    fn first_of_page(&self) -> usize {
        self.ranges.len().saturating_sub(PAGE_RANGES_MAX)
    }

    pub(super) fn is_finished(&self) -> bool {
        self.ranges.is_empty()
    }

    /// The time of the last page; `None` before the first.
    pub(crate) fn time(&self) -> Option<CommitTime> {
        self.time
    }

    /// The reads so far.
    pub(super) fn work(&self) -> Work {
        Work { keys: self.keys, documents: self.examined, ..Work::default() }
    }

    /// Adds the number of results that each stage at the shard has had so far.
    pub(super) fn add_stage_counts(&self, totals: &mut Vec<u64>) {
        totals.resize(self.stage_counts.len(), 0);
        add_counts(totals, &self.stage_counts);
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        let seen = self.seen.as_ref().map_or(0, SeenIds::memory_bytes);
        self.ranges_bytes + seen + self.resume_after.as_ref().map_or(0, Bytes::len)
    }
}

fn add_counts(totals: &mut [u64], counts: &[u64]) {
    totals.iter_mut().zip(counts).for_each(|(total, count)| *total = total.saturating_add(*count));
}

fn bytes_of(range: &KeyRange) -> usize {
    2 * size_of_val(range) + range.start.len() + range.end.len()
}
