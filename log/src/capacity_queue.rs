//! FIFO queue in which producers wait while the log has no capacity.
//!
//! Without the ordering, a connection that always has a batch ready would take the freed capacity
//! first and starve the others until they are rejected.

use millpond_runtime::Nanos;
use std::cell::Cell;
use tokio::sync::Mutex;

/// Queue of producers waiting for capacity in one log.
#[derive(Default)]
pub(crate) struct CapacityQueue {
    turn: Mutex<()>,
    waiting: Cell<usize>,
    /// Last time a waiting producer was admitted.
    last_admitted: Cell<Nanos>,
}

impl CapacityQueue {
    /// Whether no producer is waiting.
    pub(crate) fn is_empty(&self) -> bool {
        self.waiting.get() == 0
    }

    /// Waits to reach the head of the queue. Dropping the returned guard leaves the queue.
    pub(crate) async fn wait_for_head(&self) -> impl Sized {
        let waiting = Waiting::new(self);
        (self.turn.lock().await, waiting)
    }

    /// Returns the last time a waiting producer was admitted.
    pub(crate) fn last_admitted(&self) -> Nanos {
        self.last_admitted.get()
    }

    /// Records that the producer at the head was admitted.
    pub(crate) fn record_admission(&self, now: Nanos) {
        self.last_admitted.set(now);
    }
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
