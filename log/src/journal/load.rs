//! Measures the bulk load on the journal: large commits, whose duration is mostly transfer time.
//! No I/O.
//!
//! Small commits can keep the journal writer busy all the time while the disk has bandwidth to
//! spare, so they do not count. Time in which bulk appends wait for the journal, for example for
//! its next file, does count.

use millpond_runtime::Nanos;

/// Time over which the load is averaged.
const WINDOW: Nanos = 250_000_000;
/// Share of the time in large commits above which the disk is busy.
const BUSY_SHARE: f64 = 1.0 / 2.0;
/// Share of the time in large commits above which the load is bulk.
const BULK_SHARE: f64 = 1.0 / 16.0;

/// Time after which a stall no longer counts as load. Whatever causes a long stall, a flush must
/// not wait for its end.
const STALL_MAX: Nanos = 2_000_000_000;

/// Moving average of the time spent in large commits.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Load {
    /// Share of the time, from 0 to 1.
    share: f64,
    /// Time at which the share was computed.
    at: Nanos,
    /// Whether the journal has had no capacity for bulk appends since then.
    is_stalled: bool,
}

impl Load {
    /// Records a large commit that has just ended.
    pub(crate) fn record(&mut self, now: Nanos, took: Nanos) {
        let share = self.share(now) + took as f64 / WINDOW as f64;
        (self.share, self.at) = (share.min(1.0), now);
    }

    /// Records whether the journal has capacity for another append.
    pub(crate) fn record_capacity(&mut self, now: Nanos, has_capacity: bool) {
        let is_stalled = !has_capacity && self.is_bulk(now);
        if is_stalled != self.is_stalled {
            *self = Self { share: self.share(now), at: now, is_stalled };
        }
    }

    fn share(&self, now: Nanos) -> f64 {
        let elapsed = now.saturating_sub(self.at);
        let passed = (elapsed as f64 / WINDOW as f64).min(1.0);
        let stalled = if self.is_stalled && elapsed < STALL_MAX { passed } else { 0.0 };
        self.share * (1.0 - passed) + stalled
    }

    /// Whether large commits are frequent.
    pub(crate) fn is_bulk(&self, now: Nanos) -> bool {
        self.share(now) > BULK_SHARE
    }

    /// Whether a flush would take the disk, or the CPU, away from bulk appends.
    pub(crate) fn is_busy(&self, now: Nanos, is_cpu_contended: bool) -> bool {
        self.share(now) > if is_cpu_contended { BULK_SHARE } else { BUSY_SHARE }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Nanos = 1_000_000;

    /// Returns the load after a second with a commit of `took` every 10 ms.
    fn after_a_second(took: Nanos) -> Load {
        let mut load = Load::default();
        (1..=100).for_each(|n| load.record(n * 10 * MS, took));
        load
    }

    #[test]
    fn a_disk_is_busy_while_large_commits_take_most_of_its_time() {
        let load = after_a_second(8 * MS);
        assert!(load.is_busy(1000 * MS, false));
        assert!(!load.is_busy(1200 * MS, false) && !load.is_bulk(1300 * MS));
    }

    #[test]
    fn only_a_stall_of_bulk_appends_counts_as_load() {
        let (mut bulk, mut light) = (after_a_second(3 * MS), after_a_second(MS / 4));
        bulk.record_capacity(1000 * MS, false);
        light.record_capacity(1000 * MS, false);
        assert!(bulk.is_busy(2000 * MS, false) && !light.is_bulk(2000 * MS));
        assert!(!bulk.is_bulk(1000 * MS + STALL_MAX));
        bulk.record_capacity(2000 * MS, true);
        assert!(bulk.is_busy(2100 * MS, false) && !bulk.is_bulk(2300 * MS));
    }

    #[test]
    fn moderate_load_is_busy_only_on_a_contended_cpu() {
        let load = after_a_second(3 * MS);
        assert!(load.is_bulk(1000 * MS) && load.is_busy(1000 * MS, true));
        assert!(!load.is_busy(1000 * MS, false));
        assert!(!after_a_second(MS / 4).is_busy(1000 * MS, true));
    }
}
