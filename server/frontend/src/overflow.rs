//! Overflow reserve for whole frames, served newest first.
//!
//! Frames wait here when stalled connections hold the receive pool ([`super::receive_buffer`]). The
//! client of the newest frame is the most likely to be alive and sending; stalled ones sink to the
//! back, where they block nothing. A frame acquires all its memory at once, so no holder waits for
//! more. The reserve fits several small frames or one of the maximum size. Each connection has at
//! most one waiter.

use crate::signal::Signal;
use millpond_runtime::Nanos;
use std::{
    cell::{Cell, RefCell},
    rc::Rc,
};

/// A memory reserve that grants whole frames, newest first.
#[derive(Debug)]
pub(crate) struct OverflowPool {
    capacity: usize,
    free: Cell<usize>,
    waiting: RefCell<Vec<Waiter>>,
}

#[derive(Debug)]
struct Waiter {
    began: Nanos,
    bytes: usize,
    wake: Rc<Signal>,
}

/// Memory for a frame, until it is dropped.
#[derive(Debug)]
pub(crate) struct OverflowPermit {
    pool: Rc<OverflowPool>,
    bytes: usize,
}

impl Drop for OverflowPermit {
    fn drop(&mut self) {
        self.pool.free.set(self.pool.free.get() + self.bytes);
        self.pool.wake_next();
    }
}

/// Guard that removes a waiter from the queue on drop.
struct WaitGuard {
    pool: Rc<OverflowPool>,
    wake: Rc<Signal>,
}

impl Drop for WaitGuard {
    fn drop(&mut self) {
        self.pool.waiting.borrow_mut().retain(|waiter| !Rc::ptr_eq(&waiter.wake, &self.wake));
        // Pass the wake-up on: this waiter may have been cancelled after being woken, or memory may
        // be left.
        self.pool.wake_next();
    }
}

impl OverflowPool {
    /// Creates a reserve of `bytes` bytes, which must fit the largest frame.
    pub(crate) fn new(bytes: usize) -> Self {
        Self { capacity: bytes, free: Cell::new(bytes), waiting: RefCell::default() }
    }

    /// Bytes in use.
    pub(crate) fn used(&self) -> usize {
        self.capacity - self.free.get()
    }

    /// Waits for memory for a frame of `bytes` bytes that began at `began`.
    pub(crate) async fn take(self: &Rc<Self>, began: Nanos, bytes: usize) -> OverflowPermit {
        if bytes <= self.free.get() && self.waiting.borrow().is_empty() {
            return self.grant(bytes);
        }
        let guard = WaitGuard { pool: Rc::clone(self), wake: Rc::default() };
        self.waiting.borrow_mut().push(Waiter { began, bytes, wake: Rc::clone(&guard.wake) });
        // This frame may be the newest and fit, while older and larger ones wait.
        self.wake_next();
        while {
            guard.wake.wait().await;
            bytes > self.free.get()
        } {}
        self.grant(bytes)
    }

    fn grant(self: &Rc<Self>, bytes: usize) -> OverflowPermit {
        self.free.set(self.free.get() - bytes);
        OverflowPermit { pool: Rc::clone(self), bytes }
    }

    /// Wakes the waiter with the newest frame if that frame fits.
    fn wake_next(&self) {
        let waiting = self.waiting.borrow();
        let newest = waiting.iter().max_by_key(|waiter| waiter.began);
        if let Some(next) = newest.filter(|waiter| waiter.bytes <= self.free.get()) {
            next.wake.set();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::{
        future::Future,
        pin::{Pin, pin},
        task::{Context, Poll, Waker},
    };

    fn poll<F: Future>(future: Pin<&mut F>) -> Poll<F::Output> {
        future.poll(&mut Context::from_waker(Waker::noop()))
    }

    fn taken(polled: Poll<OverflowPermit>) -> OverflowPermit {
        match polled {
            Poll::Ready(permit) => permit,
            Poll::Pending => panic!("memory is available"),
        }
    }

    #[test]
    fn newest_frame_is_served_first() {
        let pool = Rc::new(OverflowPool::new(10));
        let first = taken(poll(pin!(pool.take(0, 6))));
        let (mut second, mut third) = (Box::pin(pool.take(1, 7)), Box::pin(pool.take(2, 7)));
        assert!(poll(second.as_mut()).is_pending() && poll(third.as_mut()).is_pending());
        drop(first);
        assert!(poll(second.as_mut()).is_pending());
        let permit = taken(poll(third.as_mut()));
        drop(third);
        assert!(poll(second.as_mut()).is_pending());
        drop(permit);
        drop(taken(poll(second.as_mut())));
    }

    #[test]
    fn small_frames_share_the_reserve() {
        let pool = Rc::new(OverflowPool::new(10));
        let all = taken(poll(pin!(pool.take(0, 10))));
        let (mut second, mut third) = (Box::pin(pool.take(1, 5)), Box::pin(pool.take(2, 5)));
        assert!(poll(second.as_mut()).is_pending() && poll(third.as_mut()).is_pending());
        drop(all);
        let permit = taken(poll(third.as_mut()));
        drop(third);
        let also = taken(poll(second.as_mut()));
        assert_eq!(pool.free.get(), 0);
        drop((permit, also));
        assert_eq!(pool.used(), 0);
    }

    #[test]
    fn newest_frame_that_fits_does_not_wait_behind_a_larger_one() {
        let pool = Rc::new(OverflowPool::new(10));
        let _stalled = taken(poll(pin!(pool.take(0, 6))));
        let mut large = pin!(pool.take(1, 7));
        assert!(poll(large.as_mut()).is_pending());
        drop(taken(poll(pin!(pool.take(2, 4)))));
    }

    #[test]
    fn cancelled_waiter_wakes_the_next() {
        let pool = Rc::new(OverflowPool::new(10));
        let first = taken(poll(pin!(pool.take(0, 10))));
        let (mut second, mut third) = (Box::pin(pool.take(1, 10)), Box::pin(pool.take(2, 10)));
        assert!(poll(second.as_mut()).is_pending() && poll(third.as_mut()).is_pending());
        drop(first);
        drop(third);
        drop(taken(poll(second.as_mut())));
        drop(second);
        drop(taken(poll(pin!(pool.take(0, 10)))));
    }
}
