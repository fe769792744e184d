//! A core's view of cluster time, which [`crate::clock_sync`] sets.

use millpond_runtime::{Nanos, Rt, Runtime};
use std::cell::Cell;

/// Cluster time. Advances with the monotonic clock between updates.
pub struct Clock {
    rt: Runtime,
    /// The time of the cluster, in milliseconds since 1970, at a time of the monotonic clock.
    known: Cell<Option<(i64, Nanos)>>,
    /// Whether that time may be far ahead, so that nothing may expire by it.
    is_doubted: Cell<bool>,
}

impl Clock {
    pub(super) fn new(rt: Runtime) -> Self {
        Self { rt, known: Cell::new(None), is_doubted: Cell::new(false) }
    }

    /// Records that the cluster time was `cluster_ms` at the monotonic time `at`.
    pub(crate) fn set(&self, cluster_ms: i64, at: Nanos, is_doubted: bool) {
        self.known.set(Some((cluster_ms, at)));
        self.is_doubted.set(is_doubted);
    }

    /// The time that nodes agree on, in milliseconds since 1970; `None` until it is known.
    pub fn cluster_ms(&self) -> Option<i64> {
        let mono = self.rt.mono();
        self.known.get().map(|(ms, at)| ms + (mono.saturating_sub(at) / 1_000_000) as i64)
    }

    /// The time by which data expires; `None` while the cluster time is unknown or in doubt.
    pub fn expiry_ms(&self) -> Option<i64> {
        self.cluster_ms().filter(|_| !self.is_doubted.get())
    }

    /// By how much the wall clock differs from the time of the cluster, in milliseconds; 0 while
    /// that is not known.
    pub fn error_ms(&self) -> u64 {
        self.cluster_ms().map_or(0, |cluster_ms| self.rt.wall_ms().abs_diff(cluster_ms))
    }
}
