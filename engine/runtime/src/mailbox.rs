//! Bounded multi-producer, single-consumer queues between cores, and from other threads to a core.
//!
//! They depend only on wakers, so they work on every backend. When the queue is full, senders wait
//! in FIFO order; nothing is dropped. After the receiver is dropped, sending returns the message.
//! After the last sender is dropped and the queue is drained, the receiver gets `None`.

use crossbeam::queue::ArrayQueue;
use futures_util::task::AtomicWaker;
use std::{
    future::poll_fn,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering, fence},
    },
    task::Poll,
};
use tokio::sync::Semaphore;

struct Shared<M> {
    queue: ArrayQueue<M>,
    /// One permit per free slot.
    free_slots: Semaphore,
    receiver: AtomicWaker,
    senders: AtomicUsize,
    receiver_gone: AtomicBool,
}

/// The sending end. Cheap to clone.
pub struct Sender<M>(Arc<Shared<M>>);

/// The receiving end.
pub struct Receiver<M>(Arc<Shared<M>>);

/// Error of a non-blocking send. Contains the unsent message.
#[derive(Debug)]
pub enum TrySendError<M> {
    /// The queue is full.
    Full(M),
    /// The receiver was dropped.
    Closed(M),
}

/// Error sending to a dropped receiver. Contains the unsent message.
#[derive(Debug)]
pub struct Closed<M>(pub M);

/// A queue for at most `capacity` messages (at least 1).
pub fn mailbox<M: Send>(capacity: usize) -> (Sender<M>, Receiver<M>) {
    let capacity = capacity.max(1);
    let shared = Arc::new(Shared {
        queue: ArrayQueue::new(capacity),
        free_slots: Semaphore::new(capacity),
        receiver: AtomicWaker::new(),
        senders: AtomicUsize::new(1),
        receiver_gone: AtomicBool::new(false),
    });
    (Sender(Arc::clone(&shared)), Receiver(shared))
}

impl<M> Shared<M> {
    /// Enqueues a message for which a permit has been acquired.
    ///
    /// The receiver may be dropped at the same time. Each side first writes and then, behind a
    /// fence, reads what the other writes (the queue, the flag), so that at least one of the two
    /// sees the message and drops it. A message that stayed in the queue would keep its reply
    /// channel open, and its sender would wait for a reply for ever.
    fn enqueue(&self, message: M) {
        assert!(
            self.queue.push(message).is_ok(),
            "the queue is full although a permit was acquired"
        );
        fence(Ordering::SeqCst);
        if self.receiver_gone.load(Ordering::Relaxed) {
            return self.clear();
        }
        self.receiver.wake();
    }

    /// Drops all messages.
    fn clear(&self) {
        while self.queue.pop().is_some() {}
    }

    fn take(&self) -> Option<M> {
        let message = self.queue.pop()?;
        self.free_slots.add_permits(1);
        Some(message)
    }
}

impl<M: Send> Sender<M> {
    /// Sends without waiting.
    pub fn try_send(&self, message: M) -> Result<(), TrySendError<M>> {
        if self.0.receiver_gone.load(Ordering::Acquire) {
            return Err(TrySendError::Closed(message));
        }
        match self.0.free_slots.try_acquire() {
            Ok(permit) => {
                permit.forget();
                self.0.enqueue(message);
                Ok(())
            }
            Err(_) => Err(TrySendError::Full(message)),
        }
    }

    /// Sends a message, waiting for capacity. Cancel-safe: if dropped while waiting, nothing is
    /// sent.
    pub async fn send(&self, message: M) -> Result<(), Closed<M>> {
        match self.0.free_slots.acquire().await {
            Ok(permit) if !self.0.receiver_gone.load(Ordering::Acquire) => {
                permit.forget();
                self.0.enqueue(message);
                Ok(())
            }
            _ => Err(Closed(message)),
        }
    }

    /// Messages waiting to be received.
    #[must_use]
    pub fn depth(&self) -> usize {
        self.0.queue.len()
    }
}

impl<M> Clone for Sender<M> {
    fn clone(&self) -> Self {
        self.0.senders.fetch_add(1, Ordering::Relaxed);
        Self(Arc::clone(&self.0))
    }
}

impl<M> Drop for Sender<M> {
    fn drop(&mut self) {
        if self.0.senders.fetch_sub(1, Ordering::AcqRel) == 1 {
            self.0.receiver.wake();
        }
    }
}

impl<M: Send> Receiver<M> {
    /// The next message, or `None` once all senders are gone and the queue is empty. Dropping a
    /// pending call loses nothing.
    pub async fn recv(&mut self) -> Option<M> {
        poll_fn(|cx| {
            if let Some(message) = self.0.take() {
                return Poll::Ready(Some(message));
            }
            self.0.receiver.register(cx.waker());
            // Check again, so that a send or the drop of the last sender just before the
            // registration is not missed.
            let closed = self.0.senders.load(Ordering::Acquire) == 0;
            match self.0.take() {
                Some(message) => Poll::Ready(Some(message)),
                None if closed => Poll::Ready(None),
                None => Poll::Pending,
            }
        })
        .await
    }

    /// The next message, if one is there.
    pub fn try_recv(&mut self) -> Option<M> {
        self.0.take()
    }

    /// Waits for a message and appends it and up to `max - 1` more to `into`; 0 once all senders
    /// are gone.
    pub async fn recv_many(&mut self, into: &mut Vec<M>, max: usize) -> usize {
        let Some(first) = self.recv().await else { return 0 };
        into.push(first);
        let mut n = 1;
        while n < max
            && let Some(message) = self.0.take()
        {
            into.push(message);
            n += 1;
        }
        n
    }

    /// Messages waiting.
    #[must_use]
    pub fn depth(&self) -> usize {
        self.0.queue.len()
    }
}

impl<M> Drop for Receiver<M> {
    fn drop(&mut self) {
        self.0.receiver_gone.store(true, Ordering::Release);
        fence(Ordering::SeqCst);
        self.0.free_slots.close();
        self.0.clear();
    }
}

#[cfg(test)]
mod tests;
