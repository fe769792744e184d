//! Verifies a core's segments and tables in the background, to find damage that no client reads.
//!
//! A *pass* reads all files once. It starts at a random log, so that a node that restarts more
//! often than a pass takes still covers all of them. The log records what the pass finds, for the
//! health and the metrics, and [`crate::reconcile`] replaces the replica. A damaged store rebuilds
//! itself.
//!
//! A second task verifies the damaged logs again and again, and so notices when retention or a trim
//! has removed their damage.

use crate::Core;
use futures_lite::future::or;
use millpond_log::Log;
use millpond_runtime::{GroupId, Rt, SchedulingClass};
use std::{cell::Cell, rc::Rc, time::Duration};

/// Time from the start to the first pass, at most. Recovery and catching up come first.
const FIRST_PASS_AFTER: Duration = Duration::from_secs(600);
/// Pause between two verifications of the damaged logs, at most.
const RECHECK_AFTER: Duration = Duration::from_secs(60);
/// The lowest rate of a core, in bytes per second.
const RATE_MIN: u64 = 8 << 20;
/// Bytes that are read between two pauses.
const STEP_BYTES: u64 = 256 << 10;

/// Spawns the tasks, which run until the node stops.
pub fn start(core: &Rc<Core>) {
    let here = Rc::clone(core);
    core.rt.spawn("verify files", SchedulingClass::Background, async move {
        here.shared.unless_stopping(or(run_passes(&here), recheck_damage(&here))).await;
    });
}

async fn run_passes(core: &Core) {
    let Some(period) = core.config.verify_every else { return std::future::pending().await };
    core.rt.sleep(period.min(FIRST_PASS_AFTER)).await;
    loop {
        let began = core.rt.mono();
        let pacer = Pacer::new(core, rate(stored_bytes(core), period));
        let mut groups = Vec::new();
        for log in core.log_dirs.logs() {
            groups.extend(log.groups().into_iter().map(|group| (log, group)));
        }
        let first = core.rt.rand() as usize % groups.len().max(1);
        groups.rotate_left(first);
        for (log, group) in groups {
            pacer.verify(log, group).await;
        }
        for directory in core.shards.directories() {
            // The store reports its damage itself.
            let _ = directory.store().verify(&async |bytes| pacer.spend(bytes).await).await;
        }
        core.counters.borrow_mut().verification.passes += 1;
        core.rt.sleep(period.saturating_sub(Duration::from_nanos(core.rt.mono() - began))).await;
    }
}

async fn recheck_damage(core: &Core) {
    let pause = core.config.verify_every.unwrap_or(RECHECK_AFTER).min(RECHECK_AFTER);
    let (pacer, mut took) = (Pacer::new(core, RATE_MIN), Duration::ZERO);
    loop {
        // A large log must not be read all the time.
        core.rt.sleep(pause.max(4 * took)).await;
        let began = core.rt.mono();
        for log in core.log_dirs.logs() {
            for group in log.all_damage().into_keys() {
                pacer.verify(log, group).await;
            }
        }
        took = Duration::from_nanos(core.rt.mono() - began);
    }
}

/// Returns the size of the core's logs and tables.
fn stored_bytes(core: &Core) -> u64 {
    let of_log = |log: &Log| -> u64 {
        log.groups().into_iter().filter_map(|group| log.state(group)).map(|it| it.bytes).sum()
    };
    core.log_dirs.logs().map(of_log).sum::<u64>() + core.shards.snapshot().store_bytes
}

/// Returns the bytes per second with which the pauses of a pass take at most half of its period.
fn rate(bytes: u64, period: Duration) -> u64 {
    RATE_MIN.max(2 * bytes / period.as_secs().max(1))
}

/// Limits the rate of reads, and counts them.
struct Pacer<'a> {
    core: &'a Core,
    bytes_per_s: u64,
    /// Bytes since the last pause.
    unpaid_bytes: Cell<u64>,
}

impl<'a> Pacer<'a> {
    fn new(core: &'a Core, bytes_per_s: u64) -> Self {
        Self { core, bytes_per_s, unpaid_bytes: Cell::new(0) }
    }

    async fn verify(&self, log: &Log, group: GroupId) {
        // The log reports its damage itself.
        let _ = log.verify_paced(group, &async |bytes| self.spend(bytes).await).await;
        self.core.rt.yield_if_needed().await;
    }

    async fn spend(&self, bytes: u64) {
        self.core.counters.borrow_mut().verification.bytes += bytes;
        self.unpaid_bytes.update(|unpaid| unpaid + bytes);
        if self.unpaid_bytes.get() >= STEP_BYTES {
            let seconds = self.unpaid_bytes.take() as f64 / self.bytes_per_s as f64;
            self.core.rt.sleep(Duration::from_secs_f64(seconds)).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rate_rises_only_if_a_pass_would_outlast_half_of_its_period() {
        let period = Duration::from_secs(1 << 10);
        assert_eq!(rate(1 << 30, period), RATE_MIN);
        assert_eq!(rate(1 << 40, period), 2 << 30);
    }
}
