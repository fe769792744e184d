//! Per-core memory pools, accounted in KiB. Permits are granted in FIFO order and released on drop.
//!
//! While a pool has waiters, the frontend closes stalled connections that hold its memory sooner. A
//! task must not wait on a pool while holding a permit from it: that could deadlock.

use crate::plan::MemoryPlan;
use std::{cell::Cell, rc::Rc, sync::Arc};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Memory acquired from a pool; released on drop.
pub type MemoryPermit = OwnedSemaphorePermit;

const KIB: usize = 1024;
/// Requests with a memory estimate up to this size, in bytes, do not queue behind larger ones.
const SMALL_BYTES: usize = 16 * KIB;

/// A memory budget that grants permits in FIFO order.
#[derive(Debug)]
pub struct Pool {
    capacity_kib: Cell<usize>,
    free: Arc<Semaphore>,
    waiting: Rc<Cell<usize>>,
}

/// Guard that counts as one waiter until dropped.
struct Waiting(Rc<Cell<usize>>);

impl Drop for Waiting {
    fn drop(&mut self) {
        self.0.set(self.0.get() - 1);
    }
}

impl Pool {
    /// Creates a pool of `bytes` bytes, at least one KiB.
    #[must_use]
    pub fn new(bytes: usize) -> Self {
        let capacity_kib = (bytes / KIB).clamp(1, Semaphore::MAX_PERMITS.min(u32::MAX as usize));
        Self {
            capacity_kib: Cell::new(capacity_kib),
            free: Arc::new(Semaphore::new(capacity_kib)),
            waiting: Rc::default(),
        }
    }

    /// Rounds `bytes` up to whole KiB, capped at the pool's capacity.
    fn kib(&self, bytes: usize) -> usize {
        bytes.div_ceil(KIB).min(self.capacity_kib.get())
    }

    /// Acquires memory, waiting until it is available.
    pub async fn take(&self, bytes: usize) -> MemoryPermit {
        if let Some(permit) = self.try_take(bytes) {
            return permit;
        }
        self.waiting.set(self.waiting.get() + 1);
        let _waiting = Waiting(Rc::clone(&self.waiting));
        Arc::clone(&self.free)
            .acquire_many_owned(self.kib(bytes) as u32)
            .await
            .expect("the pool's semaphore is never closed")
    }

    /// Acquires memory if it is available and there are no waiters.
    #[must_use]
    pub fn try_take(&self, bytes: usize) -> Option<MemoryPermit> {
        if self.has_waiters() {
            return None;
        }
        Arc::clone(&self.free).try_acquire_many_owned(self.kib(bytes) as u32).ok()
    }

    /// Grows `permit` to at least `bytes`, as [`Pool::try_take`] would. Returns whether it did.
    pub fn try_grow(&self, permit: &mut MemoryPermit, bytes: usize) -> bool {
        match self.kib(bytes).saturating_sub(permit.num_permits()) {
            0 => true,
            missing => self.try_take(missing * KIB).map(|more| permit.merge(more)).is_some(),
        }
    }

    /// Releases the part of `permit` that exceeds `bytes`.
    pub fn shrink(&self, permit: &mut MemoryPermit, bytes: usize) {
        let spare = permit.num_permits().saturating_sub(self.kib(bytes));
        drop(permit.split(spare));
    }

    /// Changes `permit` to `bytes` if that needs no wait. Returns whether it did.
    pub fn try_resize(&self, permit: &mut MemoryPermit, bytes: usize) -> bool {
        self.shrink(permit, bytes);
        self.try_grow(permit, bytes)
    }

    /// Halves the capacity. The returned future removes the memory, after earlier waiters.
    pub fn halve(&self) -> impl Future<Output = ()> + use<> {
        let (removed_kib, free) = (self.capacity_kib.get() / 2, Arc::clone(&self.free));
        self.capacity_kib.set(self.capacity_kib.get() - removed_kib);
        async move {
            if let Ok(removed) = free.acquire_many(removed_kib as u32).await {
                removed.forget();
            }
        }
    }

    /// Whether any task is waiting for memory.
    #[must_use]
    pub fn has_waiters(&self) -> bool {
        self.waiting.get() > 0
    }

    /// Bytes in use.
    #[must_use]
    pub fn used(&self) -> usize {
        (self.capacity_kib.get() - self.free.available_permits().min(self.capacity_kib.get())) * KIB
    }
}

/// Memory pools for the requests that a core is executing.
#[derive(Debug)]
pub struct RequestPools {
    small: Pool,
    large: Pool,
    waits: Pool,
}

/// Memory of one request.
#[derive(Debug)]
pub struct RequestPermit {
    permit: MemoryPermit,
    bytes: usize,
    waits: bool,
}

impl RequestPools {
    /// Creates the pools, reserving a quarter of the request memory for small requests.
    #[must_use]
    pub fn new(plan: &MemoryPlan) -> Self {
        let small = plan.requests / 4;
        Self {
            small: Pool::new(small),
            large: Pool::new(plan.requests - small),
            waits: Pool::new(plan.waits),
        }
    }

    /// Waits for memory for a request estimated at `bytes`. A request larger than its pool takes
    /// the whole pool.
    pub async fn take(&self, bytes: usize) -> RequestPermit {
        let pool = if bytes <= SMALL_BYTES { &self.small } else { &self.large };
        RequestPermit { permit: pool.take(bytes).await, bytes, waits: false }
    }

    /// Moves the charge of a request that is about to block to the pool for waiting requests, so
    /// that runnable requests are not starved.
    ///
    /// Returns false if that pool is full; the request must then not block while holding its
    /// permit.
    pub fn may_wait(&self, working: &mut RequestPermit) -> bool {
        if !working.waits
            && let Some(permit) = self.waits.try_take(working.bytes)
        {
            *working = RequestPermit { permit, bytes: working.bytes, waits: true };
        }
        working.waits
    }

    /// Shrinks a request's permit to the size of its response, to be held until the response is
    /// sent.
    pub fn shrink_to_response(&self, working: RequestPermit, bytes: usize) -> MemoryPermit {
        let RequestPermit { mut permit, waits, bytes: weight } = working;
        let pool = match (waits, weight <= SMALL_BYTES) {
            (true, _) => &self.waits,
            (_, true) => &self.small,
            (_, false) => &self.large,
        };
        pool.shrink(&mut permit, bytes);
        permit
    }

    /// Whether any request is waiting for memory to execute.
    #[must_use]
    pub fn has_waiters(&self) -> bool {
        self.small.has_waiters() || self.large.has_waiters()
    }

    /// Bytes in use.
    #[must_use]
    pub fn used(&self) -> usize {
        self.small.used() + self.large.used() + self.waits.used()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::{
        future::Future,
        pin::pin,
        task::{Context, Poll, Waker},
    };

    fn poll<F: Future>(future: std::pin::Pin<&mut F>) -> Poll<F::Output> {
        future.poll(&mut Context::from_waker(Waker::noop()))
    }

    #[test]
    fn waiters_are_served_in_fifo_order() {
        let pool = Pool::new(10 * KIB);
        let first = pool.try_take(8 * KIB).expect("the pool has capacity");
        let mut large = pin!(pool.take(5 * KIB));
        assert!(poll(large.as_mut()).is_pending() && pool.has_waiters());
        assert!(pool.try_take(1).is_none(), "a waiter is queued");
        drop(first);
        let Poll::Ready(permit) = poll(large.as_mut()) else { panic!("the pool has capacity now") };
        assert!(!pool.has_waiters() && pool.used() == 5 * KIB);
        drop(permit);
        assert_eq!(pool.used(), 0);
    }

    #[test]
    fn halved_pool_still_serves_oversized_requests() {
        let pool = Pool::new(10 * KIB);
        let all = pool.try_take(10 * KIB);
        let mut halving = pin!(pool.halve());
        assert!(poll(halving.as_mut()).is_pending());
        drop(all);
        assert!(poll(halving).is_ready());
        let all = pool.try_take(10 * KIB).expect("an oversized request takes the whole pool");
        assert!(all.num_permits() == 5 && pool.try_take(1).is_none());
    }

    #[test]
    fn cancelled_waiter_is_not_counted() {
        let pool = Pool::new(KIB);
        let _all = pool.try_take(5 * KIB).expect("an oversized request takes the whole pool");
        {
            let mut waits = pin!(pool.take(1));
            assert!(poll(waits.as_mut()).is_pending() && pool.has_waiters());
        }
        assert!(!pool.has_waiters());
    }

    #[test]
    fn blocked_requests_do_not_starve_runnable_ones() {
        let plan = MemoryPlan { requests: 64 * KIB, waits: 16 * KIB, ..MemoryPlan::default() };
        let requests = RequestPools::new(&plan);
        let mut waiting = Vec::new();
        let mut refused = 0;
        for _ in 0..20 {
            let Poll::Ready(mut one) = poll(pin!(requests.take(2 * KIB)).as_mut()) else {
                panic!("the request pool has capacity")
            };
            if requests.may_wait(&mut one) {
                waiting.push(one);
            } else {
                refused += 1;
            }
        }
        assert_eq!((waiting.len(), refused), (8, 12));
        let mut rest = requests.shrink_to_response(waiting.pop().expect("some wait"), 1);
        assert_eq!(rest.num_permits(), 1);
        drop(rest.split(1));
    }
}
