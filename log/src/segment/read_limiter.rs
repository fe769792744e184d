//! Limits concurrent reads of segments and journal files in a log directory.
//!
//! Allows enough reads to keep a fast disk busy, but only one while the journal is being written,
//! because a commit queues behind all reads already submitted.

use millpond_runtime::{Nanos, Rt, Runtime};
use std::cell::Cell;
use tokio::sync::{Semaphore, SemaphorePermit};

/// Maximum concurrent reads, each of up to [`READ_BYTES_MAX`](super::file::READ_BYTES_MAX).
const PERMITS: u32 = 8;
/// Time after a journal commit starts during which reads are serialized, in ns.
const THROTTLE_NS: Nanos = 20_000_000;

/// Semaphore for segment reads that gives priority to journal writes.
pub(crate) struct ReadLimiter {
    rt: Runtime,
    permits: Semaphore,
    /// Time until which reads are serialized.
    throttled_until: Cell<Nanos>,
}

/// Permit for one read.
pub(crate) type ReadPermit<'a> = SemaphorePermit<'a>;

impl ReadLimiter {
    /// Creates an unthrottled limiter.
    pub(super) fn new(rt: Runtime) -> Self {
        Self { rt, permits: Semaphore::new(PERMITS as usize), throttled_until: Cell::new(0) }
    }

    /// Serializes reads for a while; called before each journal write.
    pub(crate) fn throttle(&self) {
        self.throttled_until.set(self.rt.mono() + THROTTLE_NS);
    }

    /// Waits for a permit, in FIFO order.
    pub(crate) async fn acquire(&self) -> ReadPermit<'_> {
        let permits = if self.rt.mono() < self.throttled_until.get() { PERMITS } else { 1 };
        self.permits.acquire_many(permits).await.expect("the semaphore is never closed")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_lite::future::poll_once;
    use millpond_runtime::{NodeId, Runtime, sim::Sim};
    use std::time::Duration;

    #[test]
    fn reads_are_serialized_while_the_journal_is_written() {
        let reads = |rt: Runtime| async move {
            let limiter = ReadLimiter::new(rt.clone());
            let mut permits = Vec::new();
            while let Some(turn) = poll_once(limiter.acquire()).await {
                permits.push(turn);
            }
            assert_eq!(permits.len(), PERMITS as usize);
            permits.clear();
            limiter.throttle();
            let exclusive = limiter.acquire().await;
            assert!(poll_once(limiter.acquire()).await.is_none(), "another one is under way");
            drop(exclusive);
            rt.sleep(Duration::from_nanos(THROTTLE_NS)).await;
            let both = (limiter.acquire().await, limiter.acquire().await);
            drop(both);
        };
        Sim::new(1).block_on(NodeId(1), reads).expect("the simulation ends well");
    }
}
