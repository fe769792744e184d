//! Limits concurrent segment reads in a log directory.
//!
//! Allows enough reads to keep a fast disk busy, but only one while the journal is being written, because a commit queues behind all reads already submitted.

use millpond_runtime::{Nanos, Rt};
use std::cell::Cell;
use tokio::sync::{Semaphore, SemaphorePermit};

/// Maximum concurrent reads, each of up to [`READ_BYTES_MAX`](super::file::READ_BYTES_MAX).
const TURNS: u32 = 8;
/// Time after a journal commit starts during which reads are serialized, in ns.
const MAKE_WAY_FOR: Nanos = 20_000_000;

/// Semaphore for segment reads that gives priority to journal writes.
pub(crate) struct Lane<R> {
    rt: R,
    turns: Semaphore,
    /// Time until which reads are serialized.
    makes_way: Cell<Nanos>,
}

/// Permit for one read.
pub(super) type Turn<'a> = SemaphorePermit<'a>;

impl<R: Rt> Lane<R> {
    /// Creates an unthrottled limiter.
    pub(super) fn new(rt: R) -> Self {
        Self { rt, turns: Semaphore::new(TURNS as usize), makes_way: Cell::new(0) }
    }

    /// Serializes reads for a while; called before each journal write.
    pub(crate) fn make_way(&self) {
        self.makes_way.set(self.rt.mono() + MAKE_WAY_FOR);
    }

    /// Waits for a permit, in FIFO order.
    pub(super) async fn turn(&self) -> Turn<'_> {
        let turns = if self.rt.mono() < self.makes_way.get() { TURNS } else { 1 };
        self.turns.acquire_many(turns).await.expect("the semaphore is never closed")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_lite::future::poll_once;
    use millpond_runtime::{
        NodeId,
        sim::{Sim, SimRt},
    };
    use std::time::Duration;

    #[test]
    fn reads_are_serialized_while_the_journal_is_written() {
        let reads = |rt: SimRt| async move {
            let lane = Lane::new(rt.clone());
            let mut turns = Vec::new();
            while let Some(turn) = poll_once(lane.turn()).await {
                turns.push(turn);
            }
            assert_eq!(turns.len(), TURNS as usize);
            turns.clear();
            lane.make_way();
            let alone = lane.turn().await;
            assert!(poll_once(lane.turn()).await.is_none(), "another one is under way");
            drop(alone);
            rt.sleep(Duration::from_nanos(MAKE_WAY_FOR)).await;
            let both = (lane.turn().await, lane.turn().await);
            drop(both);
        };
        Sim::new(1).block_on(NodeId(1), reads).expect("the simulation ends well");
    }
}
