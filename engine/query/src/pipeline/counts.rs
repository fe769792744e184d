//! The work that the parts of a running query have done.

use std::ops::{AddAssign, Sub};

/// The reads of a query or of several.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Work {
    /// Index entries read.
    pub keys: u64,
    /// Documents read.
    pub documents: u64,
    /// Subqueries started, at any depth.
    pub subqueries: u64,
    /// Those of them that read a whole collection.
    pub collection_scans: u64,
}

impl Work {
    fn combine(self, other: Self, with: fn(u64, u64) -> u64) -> Self {
        Self {
            keys: with(self.keys, other.keys),
            documents: with(self.documents, other.documents),
            subqueries: with(self.subqueries, other.subqueries),
            collection_scans: with(self.collection_scans, other.collection_scans),
        }
    }
}

impl AddAssign for Work {
    fn add_assign(&mut self, other: Self) {
        *self = self.combine(other, u64::saturating_add);
    }
}

impl Sub for Work {
    type Output = Self;

    fn sub(self, other: Self) -> Self {
        self.combine(other, u64::saturating_sub)
    }
}

/// What one stage of a plan has done.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StageCounts {
    /// The documents that it has passed on.
    pub returned: u64,
    /// The work of its subqueries.
    pub subqueries: Work,
}

/// The counts of the operators of a pipeline. The default counts nothing.
#[derive(Debug, Default)]
pub(super) struct Tally {
    /// For each stage, the index behind its last operator.
    ends: Vec<usize>,
    /// The input of the first operator, and then the output of each.
    counts: Vec<StageCounts>,
}

impl Tally {
    /// Starts the counts for stages that have so many operators each.
    pub(super) fn new(lengths: impl Iterator<Item = usize>) -> Self {
        let mut end = 0;
        let ends = lengths.map(|length| {
            end += length;
            end
        });
        Self { ends: ends.collect(), counts: vec![StageCounts::default(); end + 1] }
    }

    /// Counts documents on their way to the operator `index`.
    #[inline]
    pub(super) fn count_inputs(&mut self, index: usize, documents: usize) {
        if let Some(counts) = self.counts.get_mut(index) {
            counts.returned += documents as u64;
        }
    }

    pub(super) fn count_subqueries(&mut self, operator: usize, work: Work) {
        if let Some(counts) = self.counts.get_mut(operator + 1) {
            counts.subqueries += work;
        }
    }

    pub(super) fn by_stage(&self) -> Vec<StageCounts> {
        let mut start = 0;
        let of_stage = |&end: &usize| {
            let mut subqueries = Work::default();
            self.counts[start + 1..end + 1].iter().for_each(|it| subqueries += it.subqueries);
            start = end;
            StageCounts { returned: self.counts[end].returned, subqueries }
        };
        self.ends.iter().map(of_stage).collect()
    }

    pub(super) fn clear(&mut self) {
        self.counts.fill(StageCounts::default());
    }
}
