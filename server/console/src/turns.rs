//! Bounds the memory of the requests that handle documents or records.
//!
//! Their size is known only once they have been read, so each request counts as the largest. One
//! may always run, and further ones only while the node's memory limit has room for all.

use crate::session::Node;
use axum::{
    extract::{Request, State},
    middleware::Next,
    response::Response,
};
use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};
use tokio::sync::Mutex;

/// What a request for a document or a record of 16 MiB holds while it waits: its frame and a copy.
const REQUEST_BYTES: usize = 32 << 20;
/// What the only thread of the console needs in addition while it converts one.
const CONVERSION_BYTES: usize = 64 << 20;
const RUNNING_MAX: usize = 8;
const RETRY_AFTER: Duration = Duration::from_millis(20);

/// The turns of a node.
pub(crate) struct Turns {
    node: Arc<dyn Node>,
    running: AtomicUsize,
    /// Held by the first request that waits.
    queue: Mutex<()>,
}

impl Turns {
    pub(crate) fn new(node: Arc<dyn Node>) -> Self {
        Self { node, running: AtomicUsize::new(0), queue: Mutex::new(()) }
    }

    fn has_room(&self) -> bool {
        let running = self.running.load(Ordering::Relaxed);
        let needed = CONVERSION_BYTES + (running + 1) * REQUEST_BYTES;
        running == 0 || running < RUNNING_MAX && needed <= self.node.spare_memory()
    }

    async fn take(&self) -> Turn<'_> {
        let _first = self.queue.lock().await;
        while !self.has_room() {
            tokio::time::sleep(RETRY_AFTER).await;
        }
        self.running.fetch_add(1, Ordering::Relaxed);
        Turn(&self.running)
    }
}

struct Turn<'a>(&'a AtomicUsize);

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Executes a request in its turn.
pub(crate) async fn in_turn(
    State(turns): State<Arc<Turns>>,
    request: Request,
    next: Next,
) -> Response {
    let _turn = turns.take().await;
    next.run(request).await
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Address;

    struct WithSpare(usize);

    impl Node for WithSpare {
        fn address(&self) -> Result<Address, String> {
            Err("starting".into())
        }

        fn spare_memory(&self) -> usize {
            self.0
        }
    }

    #[tokio::test]
    async fn spare_memory_decides_the_number_of_turns() {
        for (spare, expected) in [(0, 1), (160 << 20, 3), (usize::MAX, RUNNING_MAX)] {
            let (turns, mut held) = (Turns::new(Arc::new(WithSpare(spare))), Vec::new());
            while turns.has_room() {
                held.push(turns.take().await);
            }
            assert_eq!(held.len(), expected);
            held.pop();
            assert!(turns.has_room());
        }
    }
}
