//! Backpressure: producers wait in FIFO order while the log has no capacity.
//!
//! Without the ordering, a connection that always has a batch ready would take the freed capacity
//! first and starve the others until they are rejected.

use crate::{log::Log, log_dir::LogDir};
use millpond_runtime::{Nanos, Rt, rt::timeout};
use std::{cell::Cell, time::Duration};
use tokio::sync::Mutex;

/// Interval at which a waiting producer checks for a full disk, which ends the wait.
const CHECK_EVERY: Duration = Duration::from_millis(500);

/// Queue of producers waiting for capacity in one log.
#[derive(Default)]
pub(crate) struct CapacityQueue {
    turn: Mutex<()>,
    waiting: Cell<usize>,
    /// Last time a waiting producer was admitted.
    last_admitted: Cell<Nanos>,
}

/// Guard that counts one waiting producer.
struct Waiting<'a>(&'a CapacityQueue);

impl<'a> Waiting<'a> {
    fn new(queue: &'a CapacityQueue) -> Self {
        queue.waiting.set(queue.waiting.get() + 1);
        Self(queue)
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.0.waiting.set(self.0.waiting.get() - 1);
    }
}

impl<R: Rt> LogDir<R> {
    fn is_disk_full(&self) -> bool {
        self.journal.state.borrow().disk_low.is_some()
    }
}

impl<R: Rt> Log<R> {
    /// Whether a producer may append without waiting: the log has capacity and the queue is empty.
    #[must_use]
    pub fn admits(&self) -> bool {
        self.log_dir.producers.waiting.get() == 0 && self.log_dir.has_capacity()
    }

    /// Waits in FIFO order for capacity. The caller must append before awaiting anything else.
    ///
    /// Returns without capacity if no producer was admitted for `stall_timeout`, the disk is full
    /// or the log stops; the append then reports the cause. No producer times out while the log
    /// makes progress.
    pub async fn wait_turn(&self, stall_timeout: Duration) {
        let (log_dir, queue) = (&self.log_dir, &self.log_dir.producers);
        let began = log_dir.rt.mono();
        let _waiting = Waiting::new(queue);
        let _turn = queue.turn.lock().await;
        while !log_dir.has_capacity() && !log_dir.is_disk_full() && !log_dir.stopping() {
            let until = began.max(queue.last_admitted.get()) + stall_timeout.as_nanos() as u64;
            let left = Duration::from_nanos(until.saturating_sub(log_dir.rt.mono()));
            if left.is_zero() {
                return;
            }
            // On timeout the loop checks again.
            let _ = timeout(&log_dir.rt, left.min(CHECK_EVERY), log_dir.wait_for_capacity()).await;
        }
        if log_dir.has_capacity() {
            queue.last_admitted.set(log_dir.rt.mono());
        }
    }
}
