//! Returns freed memory to the system.
//!
//! The allocator keeps what is freed, because the hot paths need it again at once. But each thread
//! keeps its own peak, and together these could exceed `--memory`. So freed memory is released when
//! the process nears its limit, and when it has become idle.
#![expect(clippy::disallowed_methods, reason = "this runs on the control thread")]

use millpond_runtime::sys;
use std::time::Duration;

const CHECK_EVERY: Duration = Duration::from_secs(1);
/// The CPU time between two checks below which the process is idle, in ticks of 10 ms.
const IDLE_TICKS_MAX: u64 = 2;

/// What the process uses.
#[derive(Clone, Copy, Default)]
pub(crate) struct Usage {
    pub(crate) resident_bytes: usize,
    cpu_ticks: u64,
}

impl Usage {
    /// Reads the present usage; see proc(5).
    pub(crate) fn now() -> Option<Self> {
        let read = |file| std::fs::read_to_string(format!("/proc/self/{file}")).ok();
        let (status, stat) = (read("status")?, read("stat")?);
        let kib = status.lines().find_map(|line| line.strip_prefix("VmRSS:"))?;
        let kib: usize = kib.trim_end_matches("kB").trim().parse().ok()?;
        let times = stat.rsplit_once(')')?.1.split_whitespace().skip(11).take(2);
        let cpu_ticks = times.map(|ticks| ticks.parse::<u64>().ok()).sum::<Option<_>>()?;
        Some(Self { resident_bytes: kib << 10, cpu_ticks })
    }

    /// Whether to release memory. `released` is the resident size after the last release.
    fn should_release(self, before: Self, released: usize, limit: usize) -> bool {
        let is_idle = self.cpu_ticks.saturating_sub(before.cpu_ticks) <= IDLE_TICKS_MAX;
        let has_grown = self.resident_bytes > released + limit / 16;
        has_grown && (is_idle || self.resident_bytes > limit / 4 * 3)
    }
}

/// Watches the process, whose limit is `limit` bytes, until the future is dropped.
pub(crate) async fn release_when_due(limit: usize) {
    let mut before = Usage::now().unwrap_or_default();
    let mut released = before.resident_bytes;
    loop {
        tokio::time::sleep(CHECK_EVERY).await;
        let Some(now) = Usage::now() else { continue };
        if now.should_release(before, released, limit) {
            sys::release_freed_memory();
            released = Usage::now().unwrap_or(now).resident_bytes;
        }
        before = now;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_is_released_near_the_limit_or_when_idle_but_only_after_growth() {
        let due = |resident_bytes, cpu_ticks, released| {
            Usage { resident_bytes, cpu_ticks }.should_release(Usage::default(), released, 160)
        };
        assert!(due(130, 100, 50) && due(70, 1, 50));
        assert!(!due(110, 100, 50) && !due(130, 100, 125) && !due(55, 0, 50));
        assert!(Usage::now().is_some_and(|usage| usage.resident_bytes > 1 << 20));
    }
}
