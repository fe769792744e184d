//! Slows the writers of documents as the disk fills, so that log compaction keeps up. No I/O.
//!
//! The rate is a fixed fraction of the spare space per second. That space then shrinks only
//! exponentially, and lasts for longer than the minute for which replaced versions must stay. With
//! ample space, the rate is beyond what a disk can write.

use millpond_runtime::Nanos;
use std::{cell::Cell, time::Duration};

/// The rate would use up the spare space in this many seconds.
const SPARE_SECONDS: u64 = 20;
/// The lowest rate in bytes per second: this, or the reserve divided by [`RESERVE_DIVISOR`]. Live
/// data must fill the disk in the end, and get an error.
const RATE_MIN: u64 = 16 << 10;
const RESERVE_DIVISOR: u64 = 1024;
/// Writers may be ahead of the rate by this time without a wait, and by at most that time.
const BURST_NS: Nanos = 1_000_000_000;
const AHEAD_NS_MAX: Nanos = 6 * BURST_NS;

/// The rate of a log directory, and how far its writers are ahead of it.
#[derive(Default)]
pub(super) struct Pace {
    /// In bytes per second; `None` until the disk was measured.
    rate: Cell<Option<u64>>,
    /// The time at which the rate has caught up with the bytes written.
    even_at: Cell<Nanos>,
}

impl Pace {
    /// Sets the rate from the directory's part of the spare space and of the reserve.
    pub(super) fn set_space(&self, spare_bytes: u64, reserve_bytes: u64) {
        let rate = (spare_bytes / SPARE_SECONDS).max(reserve_bytes / RESERVE_DIVISOR);
        self.rate.set(Some(rate.max(RATE_MIN)));
    }

    pub(super) fn note_written(&self, bytes: usize, now: Nanos) {
        let Some(rate) = self.rate.get() else { return };
        let cost = (bytes as u64).saturating_mul(1_000_000_000) / rate;
        self.even_at.set((self.even_at.get().max(now) + cost).min(now + AHEAD_NS_MAX));
    }

    /// Returns how long a writer must wait before it asks again.
    pub(super) fn delay(&self, now: Nanos) -> Option<Duration> {
        let left = self.even_at.get().saturating_sub(now + BURST_NS);
        (left > 0).then(|| Duration::from_nanos(left))
    }
}
