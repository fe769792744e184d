//! Selects the segments of a collection to rewrite. No I/O.
//!
//! A rewrite normally frees at least as many bytes as it writes, whatever the size of the
//! collection. The exceptions are merges of small segments, overdue tombstones and a full disk.

use super::summary::{Contents, SAMPLES, Summary};
use crate::{config::COLLECTION_SEGMENT_RECORDS, deadlines::NEVER, segment::group::Sealed};
use millpond_runtime::Offset;
use std::{cmp::Reverse, ops::Range};

/// A segment is small if its live bytes are below the segment size divided by this.
const SMALL_DIVISOR: u64 = 8;
/// Number of small segments of similar size that are merged even without garbage.
const MERGE_MIN: usize = 4;
/// Maximum inputs of one rewrite.
const INPUTS_MAX: usize = 16;
/// Bytes that a rewrite may write per byte freed while disk space is short.
const COST_WHEN_SHORT: u64 = 7;

/// Settings of one pass.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Policy {
    /// Segments are merged up to this many uncompressed bytes.
    pub(crate) segment_bytes: u64,
    /// Tombstones before this offset may be removed. At most an earlier [`Survey::resolved`].
    pub(crate) expired: Offset,
    /// Tombstones with a timestamp up to this are removed whatever the cost.
    pub(crate) overdue_ms: i64,
    /// The end of the first segment that is too young to be rewritten. Later ones are as well.
    pub(crate) young_end: Offset,
    /// Whether the disk is full or nearly so.
    pub(crate) is_disk_short: bool,
}

impl Policy {
    fn is_worth(&self, written: u64, freed: u64) -> bool {
        freed > 0 && written <= freed * if self.is_disk_short { COST_WHEN_SHORT } else { 1 }
    }
}

/// A surveyed segment.
struct Segment {
    sealed: Sealed,
    contents: Contents,
    dead_records: u64,
    dead_samples: u64,
    /// Existing records that it names.
    names: u64,
}

impl Segment {
    /// Whether the records that `source` names in this segment still exist.
    fn predates(&self, source: &Sealed) -> bool {
        self.contents.horizon < source.next_offset
    }

    fn expired_bytes(&self, policy: &Policy) -> u64 {
        if self.sealed.next_offset <= policy.expired { self.contents.tombstone_bytes } else { 0 }
    }

    /// Estimates the uncompressed bytes that a rewrite frees.
    fn garbage(&self, policy: &Policy) -> u64 {
        let dead = self.contents.bytes * self.dead_samples.min(SAMPLES) / SAMPLES;
        (dead + self.expired_bytes(policy)).min(self.contents.bytes)
    }

    fn live(&self, policy: &Policy) -> u64 {
        self.contents.bytes - self.garbage(policy)
    }

    fn is_overdue(&self, policy: &Policy) -> bool {
        self.contents.oldest_tombstone_ms <= policy.overdue_ms
    }
}

/// A segment that may become an input.
struct Candidate<'a> {
    segment: &'a Segment,
    live: u64,
    garbage: u64,
    /// Whether it is rewritten even without its neighbours.
    is_selected: bool,
}

/// Consecutive segments that become one.
pub(super) struct Run {
    /// At least one.
    pub(super) inputs: Vec<Sealed>,
    pub(super) dead_records: u64,
    /// Estimated size of the output on disk.
    pub(super) output_bytes: u64,
    garbage: u64,
}

impl Run {
    fn of(all: &[Candidate<'_>]) -> Self {
        let on_disk = |c: &Candidate<'_>| {
            c.segment.sealed.bytes.saturating_mul(c.live) / (c.live + c.garbage).max(1)
        };
        Self {
            inputs: all.iter().map(|c| c.segment.sealed).collect(),
            dead_records: all.iter().map(|c| c.segment.dead_records).sum(),
            output_bytes: all.iter().map(on_disk).sum(),
            garbage: all.iter().map(|c| c.garbage).sum(),
        }
    }

    pub(super) fn offsets(&self) -> Range<u64> {
        self.inputs[0].name.base_offset.0..self.inputs[self.inputs.len() - 1].next_offset.0
    }
}

/// The segments before the horizon, with their dead records counted.
#[derive(Default)]
pub(crate) struct Survey {
    segments: Vec<Segment>,
}

impl Survey {
    /// Adds the next segment and counts the records that it names as dead.
    pub(super) fn add(&mut self, sealed: Sealed, Summary { contents, named }: Summary) {
        let own = self.segments.len();
        self.segments.push(Segment {
            sealed,
            contents,
            dead_records: 0,
            dead_samples: 0,
            names: 0,
        });
        let mut rest = &named[..];
        while let Some((at, dead)) = self.split_first(&mut rest) {
            let target = &mut self.segments[at];
            if target.predates(&sealed) {
                let is_dead = |sample: &&u64| dead.binary_search(sample).is_ok();
                target.dead_samples +=
                    target.contents.samples.iter().filter(is_dead).count() as u64;
                target.dead_records += dead.len() as u64;
                self.segments[own].names += dead.len() as u64;
            }
        }
    }

    /// Takes the leading `offsets` that lie in one segment, with the position of that segment.
    fn split_first<'a>(&self, offsets: &mut &'a [u64]) -> Option<(usize, &'a [u64])> {
        let first = *offsets.first()?;
        let at = self.segments.partition_point(|s| s.sealed.next_offset.0 <= first);
        let end = self.segments.get(at)?.sealed.next_offset.0;
        Some((at, offsets.split_off(..offsets.partition_point(|offset| *offset < end))?))
    }

    /// Filters the ascending offsets `named` by `source` for those whose records still exist.
    pub(super) fn existing(&self, source: &Sealed, mut named: &[u64]) -> impl Iterator<Item = u64> {
        std::iter::from_fn(move || self.split_first(&mut named))
            .filter(|(at, _)| self.segments[*at].predates(source))
            .flat_map(|(_, offsets)| offsets.iter().copied())
    }

    /// Records that the dead records of a run are durably removed.
    pub(super) fn mark_rewritten(&mut self, run: &Run) {
        let horizon = self.horizon();
        let first = self.segments.partition_point(|s| s.sealed.name < run.inputs[0].name);
        for segment in &mut self.segments[first..][..run.inputs.len()] {
            segment.contents.horizon = horizon;
        }
    }

    /// Returns the end of the surveyed segments.
    pub(crate) fn horizon(&self) -> Offset {
        self.segments.last().map_or(Offset(0), |last| last.sealed.next_offset)
    }

    /// Splits the segments before the first one that names an existing record.
    fn split_resolved(&self) -> (&[Segment], &[Segment]) {
        self.segments.split_at(self.segments.iter().take_while(|s| s.names == 0).count())
    }

    /// Returns the end of the last segment with tombstones before which no tombstone has an older
    /// version left, or 0.
    pub(crate) fn resolved(&self) -> Offset {
        let last = self.split_resolved().0.iter().rfind(|s| s.contents.tombstone_bytes > 0);
        last.map_or(Offset(0), |last| last.sealed.next_offset)
    }

    /// Returns the timestamp of the next tombstone to become overdue, or [`NEVER`].
    pub(crate) fn next_overdue_ms(&self, policy: &Policy) -> i64 {
        let waiting = self.segments.iter().filter(|s| !s.is_overdue(policy));
        waiting.map(|s| s.contents.oldest_tombstone_ms).min().unwrap_or(NEVER)
    }

    /// Whether to remove every dead record, so that the tombstones behind them can expire.
    fn should_purge(&self, policy: &Policy) -> bool {
        let blocked = self.split_resolved().1;
        let tombstones: u64 = blocked.iter().map(|s| s.contents.tombstone_bytes).sum();
        let blocking = self.segments.iter().filter(|s| s.dead_records > 0);
        policy.is_worth(blocking.map(|s| s.live(policy)).sum(), tombstones)
            || blocked.iter().any(|s| s.is_overdue(policy))
    }

    /// Returns the runs to rewrite, most garbage first.
    pub(super) fn plan(&self, policy: &Policy) -> Vec<Run> {
        let purges = self.should_purge(policy);
        let old = self.segments.iter().take_while(|it| it.sealed.next_offset < policy.young_end);
        let candidates = old.map(|segment| {
            let (live, garbage) = (segment.live(policy), segment.garbage(policy));
            let is_selected = policy.is_worth(live, garbage)
                || (purges && segment.dead_records > 0)
                || (segment.expired_bytes(policy) > 0 && segment.is_overdue(policy));
            Candidate { segment, live, garbage, is_selected }
        });
        let candidates: Vec<_> = candidates.collect();
        let stays =
            |c: &Candidate<'_>| !c.is_selected && c.live >= policy.segment_bytes / SMALL_DIVISOR;
        let mut runs = Vec::new();
        for mut rest in candidates.split(stays) {
            while let Some(fitting) = rest.split_off(..fitting_len(rest, policy)) {
                add_runs(fitting, &mut runs);
            }
        }
        runs.sort_by_key(|run| Reverse(run.garbage));
        runs
    }
}

/// Returns the number of leading candidates that fit in one output; at least one.
fn fitting_len(all: &[Candidate<'_>], policy: &Policy) -> usize {
    let (mut bytes, mut offsets) = (0, 0);
    let fitting = all.iter().take(INPUTS_MAX).take_while(|c| {
        bytes += c.live;
        // The records and the named offsets determine the memory of a rewrite.
        offsets += c.segment.contents.records + c.segment.names;
        bytes <= policy.segment_bytes && offsets <= 2 * COLLECTION_SEGMENT_RECORDS
    });
    fitting.count().max(1)
}

/// Adds `all` as one run if that pays, or else the parts around its largest unselected segment.
/// Recurses at most [`INPUTS_MAX`] deep.
fn add_runs(all: &[Candidate<'_>], runs: &mut Vec<Run>) {
    let live: u64 = all.iter().map(|c| c.live).sum();
    let is_paid = all.iter().map(|c| c.garbage).sum::<u64>() >= live.max(1);
    // A record takes part in few such merges, since each at least doubles its segment.
    let doubles = |largest: u64| all.len() >= MERGE_MIN && 2 * largest <= live;
    let unselected = all.iter().enumerate().filter(|(_, c)| !c.is_selected);
    match unselected.max_by_key(|(_, c)| c.live) {
        Some((at, largest)) if !is_paid && !doubles(largest.live) => {
            add_runs(&all[..at], runs);
            add_runs(&all[at + 1..], runs);
        }
        _ if all.is_empty() => {}
        _ => runs.push(Run::of(all)),
    }
}
