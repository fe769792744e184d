//! Adaptive rate limit for catching up lagging or new replicas.
//!
//! Catch-up shares disks, links and CPUs with live writes. The driver reports commit latencies.
//! While the mean is well above the recent baseline, or some latencies are far above it, the rate
//! halves every tick down to a floor. Otherwise it rises slowly to the configured limit (after
//! LEDBAT, RFC 6817). It also starts low, to probe the spare capacity from below. [`Throttle`]
//! does the waiting; the controller and the limiters under it are pure.

use crate::config::RaftConfig;
use millpond_runtime::{Nanos, Rt, Runtime};
use std::{cell::RefCell, collections::VecDeque, time::Duration};

/// The full rate, in steps.
const FULL_STEPS: u64 = 64;
/// The rate at the start and after a pause, in steps.
const INITIAL_STEPS: u64 = 8;
/// Rate increase per tick, in steps.
const RISE: u64 = 1;
/// Ticks without catch-up traffic after which the rate resets.
const PAUSE_TICKS: u64 = 20;
/// Minimum rate in bytes per second, unless the configured rate is lower, so that a replica
/// eventually catches up.
const FLOOR: u64 = 1 << 20;
/// Factor and offset over the baseline beyond which the mean latency counts as elevated.
const ELEVATED: (Nanos, Nanos) = (2, 500_000);
/// Factor and offset over the baseline beyond which a write is late. The rate drops if more than
/// one in `LATE_ONE_IN` writes is late.
const LATE: (Nanos, Nanos) = (4, 1_000_000);
const LATE_ONE_IN: u64 = 20;
/// The writes on which a verdict rests, at least. The latencies of fewer are mostly chance.
const WRITES_MIN: u64 = 10;
/// Window length in ticks. The baseline is the lowest mean latency in the recent windows.
const WINDOW_TICKS: u64 = 200;
/// Number of windows in the baseline.
const WINDOWS: usize = 6;

/// Rate limits for the entries and snapshots that a driver sends to lagging replicas.
#[derive(Default)]
pub(crate) struct Throttle {
    rate: RefCell<CatchUpRate>,
    entries: RefCell<RateLimiter>,
    /// Held by the catch-up read that is next in line at the rate limiter.
    entries_order: tokio::sync::Mutex<()>,
    snapshots: RefCell<RateLimiter>,
}

impl Throttle {
    /// Records the commit latency of a write.
    #[inline]
    pub(crate) fn record_latency(&self, nanos: Nanos) {
        self.rate.borrow_mut().record_latency(nanos);
    }

    pub(crate) fn fix_rate(&self, bytes_per_second: u64) {
        self.rate.borrow_mut().fixed = bytes_per_second;
    }

    /// Adjusts the rates. Called on every tick.
    pub(crate) fn tick(&self) {
        self.rate.borrow_mut().tick();
    }

    /// Waits until `bytes` may be sent, in FIFO order and following rate changes. Unthrottled
    /// traffic does not count against the limit.
    pub(crate) async fn admit_entries(&self, rt: &Runtime, config: &RaftConfig, bytes: usize) {
        let _first = self.entries_order.lock().await;
        loop {
            let rate = self.rate.borrow_mut().allowed(config.catch_up_bytes_per_second);
            let wait = self.entries.borrow_mut().delay(rt.mono(), rate);
            if wait == 0 {
                return self.entries.borrow_mut().take(bytes);
            }
            rt.sleep(Duration::from_nanos(wait).min(config.tick)).await;
        }
    }

    /// Returns the current snapshot rate limit, in bytes per second.
    pub(crate) fn snapshot_rate(&self, config: &RaftConfig) -> u64 {
        self.rate.borrow_mut().allowed(config.snapshot_bytes_per_second)
    }

    /// Waits until the rate limit allows sending `bytes`.
    pub(crate) async fn admit_chunk(&self, rt: &Runtime, config: &RaftConfig, bytes: usize) {
        let wait = self.snapshots.borrow_mut().wait(rt.mono(), bytes, self.snapshot_rate(config));
        if wait > 0 {
            rt.sleep(Duration::from_nanos(wait)).await;
        }
    }
}

/// Controller that adapts the catch-up rate to commit latency.
#[derive(Debug)]
struct CatchUpRate {
    /// The rate that an operator has set, in bytes per second; 0 if it adapts.
    fixed: u64,
    share: u64,
    ticks: u64,
    /// Tick at which a sender last queried the rate.
    used: Option<u64>,
    /// Writes completed since the last verdict: count, late count and total latency.
    waited: (u64, u64, Nanos),
    /// The longest wait that is not late.
    late_from: Nanos,
    /// Lowest mean latency of each window; the last window is the current one.
    shortest: VecDeque<Nanos>,
}

impl Default for CatchUpRate {
    fn default() -> Self {
        Self {
            fixed: 0,
            share: INITIAL_STEPS,
            ticks: 0,
            used: None,
            waited: (0, 0, 0),
            late_from: Nanos::MAX,
            shortest: VecDeque::from([Nanos::MAX]),
        }
    }
}

impl CatchUpRate {
    /// Records the commit latency of a write.
    fn record_latency(&mut self, nanos: Nanos) {
        let (writers, late, total) = self.waited;
        self.waited =
            (writers + 1, late + u64::from(nanos > self.late_from), total.saturating_add(nanos));
    }

    /// Adjusts the rate. Called on every tick.
    fn tick(&mut self) {
        self.ticks += 1;
        let has_enough = self.waited.0 >= WRITES_MIN;
        let (writers, late, nanos) =
            if has_enough { std::mem::take(&mut self.waited) } else { (0, 0, 0) };
        let mean = nanos.checked_div(writers);
        let baseline = self.shortest.iter().copied().min().unwrap_or(Nanos::MAX);
        let threshold =
            |(times, offset): (Nanos, Nanos)| baseline.saturating_mul(times).saturating_add(offset);
        match mean {
            _ if self.used.is_none_or(|used| self.ticks - used > PAUSE_TICKS) => {
                self.share = INITIAL_STEPS
            }
            Some(mean) if mean > threshold(ELEVATED) || late * LATE_ONE_IN > writers => {
                self.share = (self.share / 2).max(1)
            }
            _ => self.share = (self.share + RISE).min(FULL_STEPS),
        }
        self.late_from = threshold(LATE);
        if let (Some(mean), Some(last)) = (mean, self.shortest.back_mut()) {
            *last = mean.min(*last);
        }
        if self.ticks.is_multiple_of(WINDOW_TICKS) {
            self.shortest.push_back(Nanos::MAX);
            if self.shortest.len() > WINDOWS {
                self.shortest.pop_front();
            }
        }
    }

    /// Returns the part of the configured rate that a sender may use now, in bytes per second.
    fn allowed(&mut self, bytes_per_second: u64) -> u64 {
        if self.fixed > 0 {
            return self.fixed;
        }
        self.used = Some(self.ticks);
        let share = u128::from(bytes_per_second) * u128::from(self.share) / u128::from(FULL_STEPS);
        (share as u64).max(FLOOR.min(bytes_per_second)).max(1)
    }
}

const SECOND: u128 = 1_000_000_000;

/// FIFO rate limiter whose rate may change between calls.
#[derive(Debug, Default)]
struct RateLimiter {
    /// Bytes taken but not yet covered by elapsed time, scaled by `SECOND`.
    owed: u128,
    /// Time at which `owed` was last updated.
    at: Nanos,
}

impl RateLimiter {
    /// Returns how long the next sender must wait at the given rate.
    fn delay(&mut self, now: Nanos, bytes_per_second: u64) -> Nanos {
        let rate = u128::from(bytes_per_second.max(1));
        self.owed = self.owed.saturating_sub(u128::from(now.saturating_sub(self.at)) * rate);
        self.at = now;
        Nanos::try_from(self.owed.div_ceil(rate)).unwrap_or(Nanos::MAX)
    }

    /// Charges `bytes` against the limit.
    fn take(&mut self, bytes: usize) {
        self.owed += bytes as u128 * SECOND;
    }

    /// Charges `bytes` and returns how long to wait before sending them.
    fn wait(&mut self, now: Nanos, bytes: usize, bytes_per_second: u64) -> Nanos {
        let wait = self.delay(now, bytes_per_second);
        self.take(bytes);
        wait
    }
}

#[cfg(test)]
mod tests;
