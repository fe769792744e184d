//! The simulator's source of randomness: one seeded stream, with counts of the injected faults.

use super::{faults::FaultPlan, schedule_rng::ScheduleRng};
use std::{collections::BTreeMap, ops::RangeInclusive};

/// The random stream, the fault plan and the coverage counters.
#[derive(Debug)]
pub(crate) struct SimRng {
    stream: ScheduleRng,
    pub(crate) plan: FaultPlan,
    coverage: BTreeMap<&'static str, u64>,
}

impl SimRng {
    pub(crate) fn new(seed: u64, plan: FaultPlan) -> Self {
        Self {
            stream: ScheduleRng::new(seed ^ 0x6d69_6c6c_706f_6e64),
            plan,
            coverage: BTreeMap::new(),
        }
    }

    /// 64 fresh bits.
    pub(crate) fn bits(&mut self) -> u64 {
        self.stream.bits()
    }

    /// A number below `n`, which is not 0.
    pub(crate) fn below(&mut self, n: u64) -> u64 {
        self.stream.below(n)
    }

    /// An index into something of `len` elements, which is not 0.
    pub(crate) fn index(&mut self, len: usize) -> usize {
        self.below(len as u64) as usize
    }

    /// Returns a uniformly distributed number in the range.
    pub(crate) fn within(&mut self, range: RangeInclusive<u64>) -> u64 {
        let (low, high) = range.into_inner();
        low + self.below(high - low + 1)
    }

    /// Returns a roughly log-uniform number in the range, so small values are far more likely.
    pub(crate) fn skewed(&mut self, range: RangeInclusive<u64>) -> u64 {
        let (low, high) = range.into_inner();
        let doublings = (high / low.max(1)).max(1).ilog2();
        let shift = self.below(u64::from(doublings) + 1) as u32;
        let top = (low.max(1) << shift).saturating_mul(2).min(high);
        self.within(low..=top.max(low))
    }

    /// True half of the time.
    pub(crate) fn coin(&mut self) -> bool {
        self.bits() >> 63 == 1
    }

    /// True with probability `p`. Takes nothing from the stream when `p` is 0.
    pub(crate) fn chance(&mut self, p: f64) -> bool {
        p > 0.0 && ((self.bits() >> 11) as f64) < p * (1_u64 << 53) as f64
    }

    /// True with probability `p`, and counted under `name` then.
    pub(crate) fn fault(&mut self, name: &'static str, p: f64) -> bool {
        let happens = self.chance(p);
        if happens {
            self.count(name);
        }
        happens
    }

    /// Shuffles the elements.
    pub(crate) fn shuffle<T>(&mut self, items: &mut [T]) {
        for last in (1..items.len()).rev() {
            items.swap(last, self.index(last + 1));
        }
    }

    /// Increments the coverage counter `name`.
    pub(crate) fn count(&mut self, name: &'static str) {
        *self.coverage.entry(name).or_default() += 1;
    }

    pub(crate) fn coverage(&self) -> &BTreeMap<&'static str, u64> {
        &self.coverage
    }
}
