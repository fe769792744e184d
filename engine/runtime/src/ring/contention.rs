//! Detects contention for this core's CPU.
//!
//! Busy-polling (see [`super::idle_poll`]) takes CPU time from other threads. When all CPUs are
//! busy, that lowers their throughput and makes batches smaller. Linux reports each thread's run
//! time and run queue wait time as the first two numbers of `/proc/thread-self/schedstat` (ns; see
//! `Documentation/scheduler/sched-stats.rst`). A pinned thread waits only for its own CPU, so a
//! high ratio of wait time to work time means that the CPU is shared. Without `CONFIG_SCHED_INFO`,
//! contention is never reported.

use std::{fs::File, os::unix::fs::FileExt};

/// Sampling interval, in ns.
const WINDOW: u64 = 10_000_000;
/// The moving sums decay by 1/n with each sample.
const DECAY_DIVISOR: u64 = 8;
/// The CPU is contended if wait time exceeds 1/n of work time. A dedicated CPU stays below this
/// even though kernel threads complete disk I/O on it.
const THRESHOLD_DIVISOR: u64 = 4;

/// CPU contention detector for the thread that created it.
#[derive(Debug)]
pub(super) struct Contention {
    schedstat: Option<File>,
    /// Total time spent busy-polling, in ns.
    polled_ns: u64,
    estimator: Estimator,
}

/// Cumulative scheduler times of a thread, in ns.
#[derive(Clone, Copy, Debug, Default)]
struct Times {
    /// Run time, excluding busy-polling.
    worked: u64,
    /// Time spent waiting on the run queue.
    waited: u64,
}

/// The contention estimate, without I/O.
#[derive(Debug, Default)]
struct Estimator {
    /// Time of the last sample, whose values are in `done`.
    at: u64,
    done: Times,
    /// Exponentially decaying sums over recent windows.
    lately: Times,
}

impl Contention {
    pub(super) fn new() -> Self {
        Self {
            schedstat: File::open("/proc/thread-self/schedstat").ok(),
            polled_ns: 0,
            estimator: Estimator::default(),
        }
    }

    /// Whether this CPU has recently been contended.
    pub(super) fn is_contended(&mut self, now: u64) -> bool {
        if now.saturating_sub(self.estimator.at) >= WINDOW {
            // Treat an unreadable or invalid sample as no activity.
            let done = self.schedstat.as_ref().and_then(read).unwrap_or(self.estimator.done);
            self.estimator
                .sample(now, Times { worked: done.worked.saturating_sub(self.polled_ns), ..done });
        }
        self.estimator.is_contended()
    }

    /// Records `ns` spent busy-polling.
    pub(super) const fn record_poll(&mut self, ns: u64) {
        self.polled_ns += ns;
    }
}

/// Reads the thread's cumulative times, including busy-polling.
fn read(schedstat: &File) -> Option<Times> {
    let mut text = [0; 64];
    let n = schedstat.read_at(&mut text, 0).ok()?;
    let mut numbers =
        std::str::from_utf8(&text[..n]).ok()?.split_ascii_whitespace().map(str::parse);
    Some(Times { worked: numbers.next()?.ok()?, waited: numbers.next()?.ok()? })
}

impl Estimator {
    fn sample(&mut self, now: u64, done: Times) {
        let add = |lately: u64, before: u64, now: u64| {
            lately - lately / DECAY_DIVISOR + now.saturating_sub(before)
        };
        self.lately.worked = add(self.lately.worked, self.done.worked, done.worked);
        self.lately.waited = add(self.lately.waited, self.done.waited, done.waited);
        (self.at, self.done) = (now, done);
    }

    const fn is_contended(&self) -> bool {
        self.lately.waited > self.lately.worked / THRESHOLD_DIVISOR
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::{
        sync::atomic::{AtomicUsize, Ordering},
        time::{Duration, Instant},
    };

    #[test]
    fn high_wait_ratio_means_contention() {
        let (mut estimator, mut done) = (Estimator::default(), Times::default());
        let mut windows = |estimator: &mut Estimator, n: u64, worked: u64, waited: u64| {
            for _ in 0..n {
                done = Times { worked: done.worked + worked, waited: done.waited + waited };
                estimator.sample(estimator.at + WINDOW, done);
            }
            estimator.is_contended()
        };
        assert!(
            !windows(&mut estimator, 100, 6_000_000, 1_000_000),
            "disk completion overhead is not contention"
        );
        assert!(
            !windows(&mut estimator, 1, 6_000_000, 2_500_000),
            "a single window is not contention"
        );
        assert!(windows(&mut estimator, 20, 6_000_000, 2_000_000));
        assert!(
            windows(&mut estimator, 20, 600_000, 200_000),
            "the ratio also applies at low load"
        );
        assert!(!windows(&mut estimator, 40, 6_000_000, 100_000), "the estimate decays");
        estimator.sample(estimator.at + WINDOW, Times::default());
        assert!(!estimator.is_contended(), "decreasing counters count as no activity");
    }

    /// Two threads that never sleep, on one CPU: each waits for about half of the time.
    #[test]
    fn two_threads_on_one_cpu_detect_contention() {
        let cpu = crate::sys::allowed_cpus().expect("the CPU affinity")[0];
        let (began, finished) = (Instant::now(), AtomicUsize::new(0));
        let is_hung = || began.elapsed() > Duration::from_secs(60);
        let spin = || {
            crate::sys::run_on(&[cpu]).expect("a CPU that we may run on");
            let mut contention = Contention::new();
            // Brings the thread's statistics up to date.
            std::thread::sleep(Duration::from_millis(1));
            // Without scheduler statistics the file is missing or all zeros.
            let times = contention.schedstat.as_ref().and_then(read);
            let has_statistics = times.is_some_and(|times| times.worked > 0);
            while contention.is_contended(crate::clock::now()) != has_statistics {
                assert!(!is_hung(), "contention was not detected");
            }
            // Keeps competing until the other thread has detected it too.
            finished.fetch_add(1, Ordering::Relaxed);
            while finished.load(Ordering::Relaxed) < 2 && !is_hung() {
                std::hint::spin_loop();
            }
        };
        std::thread::scope(|scope| {
            scope.spawn(spin);
            scope.spawn(spin);
        });
    }
}
