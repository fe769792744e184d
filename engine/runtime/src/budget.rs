//! The rate limit that the background disk work of one log directory shares.
//!
//! The journal reports the duration of each commit. A commit that is much slower than the recent
//! normal of its size halves the rate, and the rate recovers while there are no such commits. It
//! never falls below a multiple of the journal's own rate, so the background work keeps up.
//!
//! Work that clients are waiting for is *urgent* and is not limited.

use crate::{Nanos, Rt, Runtime, limits::BLOCK_BYTES};
use std::{
    cell::{Cell, RefCell},
    time::Duration,
};

const SECOND: f64 = 1e9;
/// The lowest rate, in bytes per second.
const RATE_MIN: f64 = (16 << 20) as f64;
/// The highest rate, in bytes per second, unless the journal needs more.
const RATE_MAX: f64 = (1 << 30) as f64;
/// The rate stays above this multiple of the journal's rate: each byte is flushed and compacted.
const JOURNAL_FACTOR: f64 = 3.0;
/// Time over which the journal's rate is averaged, in seconds. It is short, so that the end of a
/// burst soon allows a low rate.
const JOURNAL_WINDOW: f64 = 0.1;
/// Time in which the rate doubles without slow commits.
const DOUBLES_IN: Nanos = 500_000_000;
/// Time after a reduction in which further slow commits count as the same event.
const REDUCE_EVERY: Nanos = 50_000_000;
/// A commit is slow if it takes this multiple of the normal duration, and [`SLOW_MIN`] more.
const SLOW_FACTOR: f64 = 3.0;
const SLOW_MIN: Nanos = 1_000_000;
/// Number of commits over which the normal duration is averaged.
const NORMAL_COMMITS: f64 = 64.0;
/// Commit sizes with their own normal duration: powers of two from one block on.
const SIZE_CLASSES: usize = 12;
/// Interval at which waiting work checks whether it has become urgent.
const POLL_EVERY: Nanos = 20_000_000;

/// Paces background work. Shared by the tasks of one core.
pub struct Budget {
    rt: Runtime,
    control: RefCell<RateControl>,
    /// Time at which the bytes spent so far are paid for.
    paid_at: Cell<Nanos>,
}

impl Budget {
    /// Creates a budget at the highest rate.
    pub fn new(rt: Runtime) -> Self {
        let control = RefCell::new(RateControl::new(rt.mono()));
        Self { rt, control, paid_at: Cell::new(0) }
    }

    /// Records a journal commit of `bytes` that has just ended and `took` that long.
    pub fn record_commit(&self, bytes: u64, took: Nanos) {
        self.control.borrow_mut().record_commit(self.rt.mono(), bytes, took);
    }

    /// Restarts from the lowest rate, for work that has been postponed until now.
    pub fn slow_start(&self) {
        self.control.borrow_mut().reduced = RateAt { rate: RATE_MIN, at: self.rt.mono() };
    }

    /// Returns the current rate, in bytes per second.
    pub fn rate(&self) -> u64 {
        self.control.borrow().rate(self.rt.mono()) as u64
    }

    /// Waits until earlier work is paid for, then charges `bytes`. Returns without a charge as soon
    /// as `is_urgent` returns true.
    pub async fn spend(&self, bytes: u64, is_urgent: impl Fn() -> bool) {
        while !is_urgent() {
            let (now, paid_at) = (self.rt.mono(), self.paid_at.get());
            if paid_at <= now {
                let price = bytes as f64 * SECOND / self.control.borrow().rate(now);
                self.paid_at.set(now + price as Nanos);
                return;
            }
            self.rt.sleep(Duration::from_nanos((paid_at - now).min(POLL_EVERY))).await;
        }
    }
}

/// A rate in bytes per second, as of a time.
#[derive(Clone, Copy)]
struct RateAt {
    rate: f64,
    at: Nanos,
}

/// Computes the rate from the durations of commits. No I/O.
struct RateControl {
    /// The rate right after the last reduction.
    reduced: RateAt,
    /// The journal's average rate at its last commit.
    journal: RateAt,
    /// Normal duration of a commit by size class; 0 before the first one.
    normal: [f64; SIZE_CLASSES],
}

impl RateControl {
    fn new(now: Nanos) -> Self {
        Self {
            reduced: RateAt { rate: RATE_MAX, at: now },
            journal: RateAt { rate: 0.0, at: now },
            normal: [0.0; SIZE_CLASSES],
        }
    }

    fn rate(&self, now: Nanos) -> f64 {
        let RateAt { rate, at } = self.reduced;
        let doublings = ((now - at) / DOUBLES_IN).min(16);
        let floor = RATE_MIN + JOURNAL_FACTOR * self.journal_rate(now);
        (rate * f64::from(1 << doublings)).min(RATE_MAX).max(floor)
    }

    /// Returns the recent rate of the journal, in bytes per second.
    fn journal_rate(&self, now: Nanos) -> f64 {
        let RateAt { rate, at } = self.journal;
        rate * (1.0 - (now - at) as f64 / SECOND / JOURNAL_WINDOW).max(0.0)
    }

    fn record_commit(&mut self, now: Nanos, bytes: u64, took: Nanos) {
        self.journal =
            RateAt { rate: self.journal_rate(now) + bytes as f64 / JOURNAL_WINDOW, at: now };
        let class = (bytes / BLOCK_BYTES as u64).max(1).ilog2() as usize;
        let normal = &mut self.normal[class.min(SIZE_CLASSES - 1)];
        let took = took as f64;
        if *normal == 0.0 {
            *normal = took;
        }
        let is_slow = took > SLOW_FACTOR * *normal + SLOW_MIN as f64;
        // An outlier must not become the norm, but a disk that stays slow must.
        *normal += (took.min(2.0 * *normal) - *normal) / NORMAL_COMMITS;
        if is_slow && now - self.reduced.at >= REDUCE_EVERY {
            self.reduced = RateAt { rate: self.rate(now) / 2.0, at: now };
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{NodeId, sim::Sim};

    const MS: Nanos = 1_000_000;

    /// Records a commit of `bytes` every 10 ms from `from` to `to`.
    fn commits(control: &mut RateControl, from: Nanos, to: Nanos, bytes: u64, took: Nanos) {
        for now in (from..to).step_by(10 * MS as usize) {
            control.record_commit(now, bytes, took);
        }
    }

    #[test]
    fn slow_commits_reduce_the_rate_until_they_end() {
        let mut control = RateControl::new(0);
        commits(&mut control, 0, 1000 * MS, 4096, MS / 4);
        assert_eq!(control.rate(1000 * MS), RATE_MAX);
        commits(&mut control, 1000 * MS, 1500 * MS, 4096, 20 * MS);
        assert!(control.rate(1500 * MS) < 1.1 * RATE_MIN);
        commits(&mut control, 1500 * MS, 6000 * MS, 4096, MS / 4);
        assert_eq!(control.rate(6000 * MS), RATE_MAX);
    }

    #[test]
    fn a_disk_that_stays_slow_becomes_the_norm() {
        let mut control = RateControl::new(0);
        commits(&mut control, 0, 1000 * MS, 4096, MS / 4);
        commits(&mut control, 1000 * MS, 9000 * MS, 4096, 8 * MS);
        assert_eq!(control.rate(9000 * MS), RATE_MAX);
    }

    #[test]
    fn large_commits_are_compared_with_their_own_size() {
        let mut control = RateControl::new(0);
        commits(&mut control, 0, 1000 * MS, 4096, MS / 4);
        commits(&mut control, 1000 * MS, 1200 * MS, 1 << 20, 8 * MS);
        assert_eq!(control.rate(1200 * MS), RATE_MAX);
    }

    #[test]
    fn the_rate_stays_above_that_of_the_journal() {
        let mut control = RateControl::new(0);
        commits(&mut control, 0, 4000 * MS, 1 << 20, MS);
        commits(&mut control, 4000 * MS, 4500 * MS, 1 << 20, 90 * MS);
        let journal_rate = f64::from(100 << 20);
        assert!((2.0 * journal_rate..4.0 * journal_rate).contains(&control.rate(4500 * MS)));
    }

    #[test]
    fn work_waits_for_earlier_work_unless_it_is_urgent() {
        let waits = Sim::new(1).block_on(NodeId(1), |rt| async move {
            let (budget, began) = (Budget::new(rt.clone()), rt.mono());
            budget.spend(RATE_MAX as u64, || false).await;
            budget.spend(RATE_MAX as u64, || true).await;
            let urgent = rt.mono() - began;
            budget.spend(1, || false).await;
            (urgent / (100 * MS), (rt.mono() - began + MS) / (100 * MS))
        });
        assert_eq!(waits.expect("the simulation ends well"), (0, 10));
    }
}
