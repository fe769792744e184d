//! The intended send times of an open loop.
//!
//! One task per thread uses a microsecond timer to dispatch send times to the connections. A busy
//! connection takes them from its queue later, but its latencies still count from the intended
//! times. This avoids coordinated omission.

use super::Window;
use crate::{args::Arrivals, measure::record, sys::Timer};
use anyhow::{Context, Result};
use hdrhistogram::Histogram;
use rand::{Rng, SeedableRng, rngs::SmallRng};
use std::{
    cell::{Cell, RefCell},
    collections::VecDeque,
    rc::Rc,
    time::{Duration, Instant},
};
use tokio::sync::Notify;

/// Maximum number of send times dispatched before yielding and reading the clock again.
const DISPATCH_BATCH: usize = 64;

/// One connection's queue of send times that are due.
#[derive(Debug, Default)]
pub(crate) struct DueQueue {
    times: RefCell<VecDeque<Instant>>,
    over: Cell<bool>,
    changed: Notify,
}

impl DueQueue {
    /// Takes the next due send time.
    pub(crate) fn pop(&self) -> Option<Instant> {
        self.times.borrow_mut().pop_front()
    }

    /// Returns whether no send is due.
    pub(crate) fn is_empty(&self) -> bool {
        self.times.borrow().is_empty()
    }

    /// Returns whether the schedule has ended and the queue is empty.
    pub(crate) fn is_over(&self) -> bool {
        self.over.get() && self.is_empty()
    }

    /// Waits until a send may be due or the schedule has ended.
    pub(crate) async fn changed(&self) {
        if self.is_empty() && !self.over.get() {
            self.changed.notified().await;
        }
    }
}

/// Generates the intervals between sends.
pub(super) struct Gaps {
    mean_ns: f64,
    arrivals: Arrivals,
    rng: SmallRng,
}

impl Gaps {
    /// Creates a generator for `per_s` sends per second.
    pub(super) fn new(per_s: f64, arrivals: Arrivals, seed: u64) -> Self {
        Self { mean_ns: 1e9 / per_s, arrivals, rng: SmallRng::seed_from_u64(seed) }
    }

    /// Returns the next interval in nanoseconds.
    pub(super) fn next_ns(&mut self) -> f64 {
        match self.arrivals {
            Arrivals::Even => self.mean_ns,
            Arrivals::Poisson => -self.mean_ns * (1.0 - self.rng.random::<f64>()).ln(),
        }
    }

    /// Picks the connection for send `n`, round-robin or at random.
    fn pick_connection(&mut self, n: u64, of: usize) -> usize {
        match self.arrivals {
            Arrivals::Even => (n % of as u64) as usize,
            Arrivals::Poisson => self.rng.random_range(0..of),
        }
    }
}

/// Dispatches send times until the window ends, and records each dispatch delay in `late`.
pub(super) async fn dispatch(
    mut gaps: Gaps,
    window: Window,
    connections: Vec<Rc<DueQueue>>,
    late: Rc<RefCell<Histogram<u64>>>,
) -> Result<()> {
    let timer = Timer::new().context("creating a timer")?;
    let (mut at_ns, mut n) = (gaps.next_ns(), 0_u64);
    'all: loop {
        let now = Instant::now();
        for _ in 0..DISPATCH_BATCH {
            let send_at = window.begin + Duration::from_nanos(at_ns as u64);
            if send_at >= window.to {
                break 'all;
            }
            if send_at > now {
                timer.until(send_at).await.context("waiting for a timer")?;
                continue 'all;
            }
            if send_at >= window.from {
                record(&mut late.borrow_mut(), now - send_at);
            }
            let due = &connections[gaps.pick_connection(n, connections.len())];
            due.times.borrow_mut().push_back(send_at);
            due.changed.notify_one();
            n += 1;
            at_ns += gaps.next_ns();
        }
        tokio::task::yield_now().await;
    }
    for due in connections {
        due.over.set(true);
        due.changed.notify_one();
    }
    Ok(())
}
