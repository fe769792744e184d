//! Key ranges in which scans have found only dead keys, so that later scans can skip them.
//!
//! A key is *dead* if its newest version is a tombstone or has expired. Scans report ranges through
//! [`crate::gaps`], and each put removes its key from them. So this always holds: a read at or
//! after the time of a range finds no row in it. Tombstones, flushes and compactions cannot add a
//! row, and leave the ranges alone. The ranges are only in memory, and any may be forgotten.
//!
//! Ranges that touch form a *chain*, which a scan skips with one seek. A chain is not merged into
//! one range, because that would have the time of the last delete, and a slightly earlier read
//! could skip nothing. A queue's chain has long ranges for old jobs and short ones for recent jobs:
//!
//! ```text
//!   | since 1000                    | since 1900   | 1990 | 1999 | live keys ...
//! ```

use crate::{
    entry::successor,
    types::{Direction, Time},
};
use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    ops::{Bound, Range},
    rc::{Rc, Weak},
};

/// Ranges of a chain beyond which two are merged.
const CHAIN_RANGES_MAX: usize = if cfg!(test) { 8 } else { 16 };
/// Estimated memory of a range without its keys.
const RANGE_BYTES: usize = 160;

/// The position just before a prefixed key.
pub(crate) type Edge = Rc<[u8]>;

#[derive(Clone)]
struct EmptyRange {
    keys: Range<Edge>,
    /// The earliest time at which a read may skip the range.
    since: Time,
    /// The lowest `since` of the ranges that were merged into this one.
    since_min: Time,
    /// The value of [`EmptyRanges::uses`] when a scan last reported or skipped the range.
    used: Cell<u64>,
}

impl EmptyRange {
    fn bytes(&self) -> usize {
        RANGE_BYTES + self.keys.start.len() + self.keys.end.len()
    }

    /// Returns the edges at which a scan enters and leaves the range.
    fn edges(&self, direction: Direction) -> Range<&Edge> {
        match direction {
            Direction::Forward => &self.keys.start..&self.keys.end,
            Direction::Reverse => &self.keys.end..&self.keys.start,
        }
    }

    fn merged(&self, next: &Self) -> Self {
        Self {
            keys: Rc::clone(&self.keys.start)..Rc::clone(&next.keys.end),
            since: self.since.max(next.since),
            since_min: self.since_min.min(next.since_min),
            used: Cell::new(self.used.get().max(next.used.get())),
        }
    }

    /// Returns the span of time in which reads lose by the merges, relative to the range's age.
    fn merge_cost(&self, now: Time) -> u128 {
        let age = u128::from(now.0.saturating_sub(self.since.0));
        (u128::from(self.since.0 - self.since_min.0) << 64) / (age + 1)
    }
}

/// The keys of a running scan. Its cursors may miss puts, so those are noted here.
pub(crate) struct Watch {
    pub(crate) keys: Range<Vec<u8>>,
    /// The smallest range that contains all puts into `keys` since the scan started.
    written: RefCell<Option<Range<Vec<u8>>>>,
}

impl Watch {
    fn note_put(&self, key: &[u8]) {
        if (&self.keys.start[..]..&self.keys.end[..]).contains(&key) {
            let (start, end) = (key.to_vec(), successor(key));
            self.written.replace(Some(match self.written.take() {
                Some(written) => written.start.min(start)..written.end.max(end),
                None => start..end,
            }));
        }
    }
}

/// What a scan can do at a key.
pub(crate) enum Advice {
    /// Skip the keys between two edges, in the scan's direction. `since` is the time of the
    /// last of their ranges.
    Skip { edges: Range<Edge>, since: Time },
    /// Read the keys up to an edge; without one, all further keys.
    Read { until: Option<Edge> },
}

pub(crate) struct EmptyRanges {
    /// Disjoint ranges, by their start.
    ranges: BTreeMap<Edge, EmptyRange>,
    /// At most one for each scan that can run at a time.
    watches: Vec<Weak<Watch>>,
    /// The number of reports and skips so far.
    uses: Cell<u64>,
    bytes: usize,
    bytes_max: usize,
}

impl EmptyRanges {
    /// Creates an empty set. Beyond `bytes_max`, it forgets its less recently used half.
    pub(crate) fn new(bytes_max: usize) -> Self {
        Self {
            ranges: BTreeMap::new(),
            watches: Vec::new(),
            uses: Cell::new(0),
            bytes: 0,
            bytes_max,
        }
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Notes the puts into `keys` until the result is dropped.
    pub(crate) fn watch(&mut self, keys: Range<Vec<u8>>) -> Rc<Watch> {
        let watch = Rc::new(Watch { keys, written: RefCell::new(None) });
        self.watches.retain(|watch| watch.strong_count() > 0);
        self.watches.push(Rc::downgrade(&watch));
        watch
    }

    /// Removes a key that receives a value from the ranges, also from those of running scans.
    pub(crate) fn note_put(&mut self, key: &[u8]) {
        self.watches.iter().filter_map(Weak::upgrade).for_each(|watch| watch.note_put(key));
        if self.containing(key).is_some() {
            self.cut(key..&successor(key));
            self.evict();
        }
    }

    /// Returns how a scan at time `at` continues at `key`.
    pub(crate) fn advise(&self, key: &[u8], direction: Direction, at: Time) -> Advice {
        let Some(first) = self.containing(key) else {
            let next = self.next_from(key, direction);
            return Advice::Read { until: next.map(|it| Rc::clone(it.edges(direction).start)) };
        };
        let Range { start, mut end } = first.edges(direction);
        if first.since > at {
            return Advice::Read { until: Some(Rc::clone(end)) };
        }
        let (mut since, used) = (first.since, self.next_use());
        for range in self.chain_from(first, direction).take_while(|range| range.since <= at) {
            range.used.set(used);
            (end, since) = (range.edges(direction).end, range.since);
        }
        Advice::Skip { edges: Rc::clone(start)..Rc::clone(end), since }
    }

    /// Remembers that the scan of `watch` has found `keys` dead from `since` on. `now` is the time
    /// of their incarnation.
    pub(crate) fn report(&mut self, watch: &Watch, keys: Range<&[u8]>, since: Time, now: Time) {
        match &*watch.written.borrow() {
            Some(written) => {
                self.add(keys.start..keys.end.min(&written.start), since, now);
                self.add(keys.start.max(&written.end)..keys.end, since, now);
            }
            None => self.add(keys, since, now),
        }
        self.evict();
    }

    fn add(&mut self, keys: Range<&[u8]>, since: Time, now: Time) {
        if keys.is_empty() {
            return;
        }
        self.cut(keys.clone());
        let keys = keys.start.into()..keys.end.into();
        let new = EmptyRange { keys, since, since_min: since, used: Cell::new(self.next_use()) };
        let mut chain = Vec::from_iter(self.chain_from(&new, Direction::Reverse).cloned());
        chain.reverse();
        chain.extend(self.chain_from(&new, Direction::Forward).skip(1).cloned());
        self.insert(new);
        while chain.len() > CHAIN_RANGES_MAX {
            let pairs = chain.windows(2).map(|pair| pair[0].merged(&pair[1])).enumerate();
            let cheapest = pairs.min_by_key(|(_, merged)| merged.merge_cost(now));
            let (index, merged) = cheapest.expect("a long chain has a pair");
            self.remove(&chain.remove(index + 1).keys.start);
            self.remove(&merged.keys.start);
            self.insert(merged.clone());
            chain[index] = merged;
        }
    }

    /// Removes `keys` from all ranges.
    fn cut(&mut self, keys: Range<&[u8]>) {
        let overlapping =
            self.starting_before(keys.end).take_while(|it| *it.keys.end > *keys.start);
        for range in Vec::from_iter(overlapping.cloned()) {
            let Range { start, end } = range.keys.clone();
            self.remove(&start);
            if *start < *keys.start {
                self.insert(EmptyRange { keys: start..keys.start.into(), ..range.clone() });
            }
            if *keys.end < *end {
                self.insert(EmptyRange { keys: keys.end.into()..end, ..range });
            }
        }
    }

    fn evict(&mut self) {
        while self.bytes > self.bytes_max {
            let mut ranges = Vec::from_iter(self.ranges.values().cloned());
            let middle = ranges.len() / 2;
            ranges.select_nth_unstable_by_key(middle, |range| range.used.get());
            ranges[..middle.max(1)].iter().for_each(|range| self.remove(&range.keys.start));
        }
    }

    /// Returns `first` and the ranges of its chain that follow it in `direction`.
    fn chain_from<'a>(
        &'a self,
        first: &'a EmptyRange,
        direction: Direction,
    ) -> impl Iterator<Item = &'a EmptyRange> {
        std::iter::successors(Some(first), move |range| {
            let edge = range.edges(direction).end;
            self.next_from(edge, direction).filter(|next| next.edges(direction).start == edge)
        })
    }

    /// Returns the first range in `direction` from an edge that is not inside a range.
    fn next_from(&self, edge: &[u8], direction: Direction) -> Option<&EmptyRange> {
        match direction {
            Direction::Forward => {
                let from = (Bound::Included(edge), Bound::Unbounded);
                self.ranges.range::<[u8], _>(from).next().map(|(_, range)| range)
            }
            Direction::Reverse => self.starting_before(edge).next(),
        }
    }

    /// Returns the ranges that start before `edge`, the last one first.
    fn starting_before(&self, edge: &[u8]) -> impl Iterator<Item = &EmptyRange> {
        let before = (Bound::Unbounded, Bound::Excluded(edge));
        self.ranges.range::<[u8], _>(before).rev().map(|(_, range)| range)
    }

    fn containing(&self, key: &[u8]) -> Option<&EmptyRange> {
        let up_to = (Bound::Unbounded, Bound::Included(key));
        let (_, range) = self.ranges.range::<[u8], _>(up_to).next_back()?;
        (*key < *range.keys.end).then_some(range)
    }

    fn next_use(&self) -> u64 {
        self.uses.replace(self.uses.get() + 1)
    }

    fn insert(&mut self, range: EmptyRange) {
        self.bytes += range.bytes();
        self.ranges.insert(Rc::clone(&range.keys.start), range);
    }

    fn remove(&mut self, start: &[u8]) {
        self.bytes -= self.ranges.remove(start).map_or(0, |range| range.bytes());
    }
}
