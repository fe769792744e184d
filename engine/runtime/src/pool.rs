//! Thread pool for work that would stall a core: CPU-bound jobs (compression, verifying large
//! blocks) and blocking system calls (directory operations).
//!
//! ```text
//!   compute -> queue -> a fixed number of threads, as batch work
//!   call    -> queue -> a few threads
//! ```
//!
//! Compute threads run under `SCHED_BATCH`: they get a fair CPU share but do not preempt a core
//! when they wake up. A lower priority causes priority inversion, because cores and jobs share
//! locks, mainly the allocator's (a core frees what a job allocated). With nice 19 or `SCHED_IDLE`,
//! acknowledgements during a replay took 10 to 40 times longer.
//!
//! Blocking calls have separate threads because the journal waits for some of them. There are
//! several because removing or closing a large file can be slow; an append queued behind one waited
//! 0.7 s.
//!
//! Queues are bounded, and callers wait for capacity. A job that panics returns an error, and its
//! thread keeps running.
#![expect(clippy::disallowed_methods, reason = "the runtime spawns the threads for Rt::offload")]

use crate::{IoError, Result, sys};
use crossbeam::channel;
use std::{
    any::Any,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    thread,
};
use tokio::sync::{Semaphore, oneshot};

/// Number of threads for blocking calls.
const BLOCKING_THREADS: usize = 4;

type Job = Box<dyn FnOnce() + Send>;

/// A fixed number of threads and bounded queues. Threads end when the pool is dropped.
#[derive(Clone)]
pub struct Pool {
    computing: WorkQueue,
    calls: WorkQueue,
}

impl Pool {
    /// Starts `threads` compute threads (at least 1) and a few for blocking calls. Each kind queues
    /// up to `queue` jobs (at least 1). Each thread first calls `on_start` with its number, e.g. to
    /// set its CPU affinity.
    pub fn new(
        threads: usize,
        queue: usize,
        on_start: impl Fn(usize) + Send + Sync + 'static,
    ) -> std::io::Result<Self> {
        let threads = threads.max(1);
        let on_start = Arc::new(on_start);
        let start = Arc::clone(&on_start);
        let computing = WorkQueue::start("pool", threads, queue, move |n| {
            if let Err(why) = sys::set_sched_batch() {
                tracing::warn!(%why, "failed to set SCHED_BATCH; a pool thread may preempt cores");
            }
            start(n);
        })?;
        Ok(Self {
            computing,
            calls: WorkQueue::start("calls", BLOCKING_THREADS, queue, move |n| {
                on_start(threads + n)
            })?,
        })
    }

    /// Runs a CPU-bound job. The job is skipped if the future is dropped before it starts.
    pub async fn compute<T: Send + 'static>(
        &self,
        name: &'static str,
        job: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T> {
        self.computing.run(name, true, job).await
    }

    /// Runs a job that blocks in system calls and uses little CPU.
    pub async fn call<T: Send + 'static>(
        &self,
        name: &'static str,
        job: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T> {
        self.calls.run(name, false, job).await
    }

    /// Whether a compute job is running or queued.
    pub(crate) fn is_computing(&self) -> bool {
        self.computing.in_flight.load(Ordering::Relaxed) > 0
    }

    /// Runs a blocking job in the background, or inline if the queue is full.
    pub fn call_later(&self, job: impl FnOnce() + Send + 'static) {
        match Arc::clone(&self.calls.free_slots).try_acquire_owned() {
            Ok(permit) => self.calls.put(Box::new(move || {
                drop(permit);
                // The panic has been printed, and there is no caller to return it to.
                let _ = catch_unwind(AssertUnwindSafe(job));
            })),
            Err(_) => job(),
        }
    }
}

/// A job queue and its worker threads.
#[derive(Clone)]
struct WorkQueue {
    jobs: channel::Sender<Job>,
    free_slots: Arc<Semaphore>,
    /// Number of awaited jobs that are queued or running.
    in_flight: Arc<AtomicUsize>,
}

impl WorkQueue {
    fn start(
        name: &str,
        threads: usize,
        queue: usize,
        on_start: impl Fn(usize) + Send + Sync + 'static,
    ) -> std::io::Result<Self> {
        let queue = queue.max(1);
        let (jobs, work) = channel::bounded::<Job>(queue);
        let on_start = Arc::new(on_start);
        for n in 0..threads {
            let (work, on_start) = (work.clone(), Arc::clone(&on_start));
            thread::Builder::new().name(format!("{name}-{n}")).spawn(move || {
                on_start(n);
                while let Ok(job) = work.recv() {
                    job();
                }
            })?;
        }
        Ok(Self { jobs, free_slots: Arc::new(Semaphore::new(queue)), in_flight: Arc::default() })
    }

    /// Enqueues a job for which a permit has been acquired.
    fn put(&self, job: Job) {
        self.jobs.send(job).expect("the threads of the pool live as long as the pool");
    }

    /// Runs a job, unless `skips_if_dropped` and its caller is gone before a thread takes it.
    async fn run<T: Send + 'static>(
        &self,
        name: &'static str,
        skips_if_dropped: bool,
        job: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T> {
        let permit = Arc::clone(&self.free_slots)
            .acquire_owned()
            .await
            .expect("the pool never closes its semaphore");
        let (answer, outcome) = oneshot::channel();
        let in_flight = Arc::clone(&self.in_flight);
        in_flight.fetch_add(1, Ordering::Relaxed);
        let boxed: Job = Box::new(move || {
            drop(permit);
            if skips_if_dropped && answer.is_closed() {
                in_flight.fetch_sub(1, Ordering::Relaxed);
                return;
            }
            let outcome = catch_unwind(AssertUnwindSafe(job));
            in_flight.fetch_sub(1, Ordering::Relaxed);
            // A send error only means that the caller was dropped.
            let _ = answer.send(outcome);
        });
        self.put(boxed);
        match outcome.await {
            Ok(Ok(value)) => Ok(value),
            Ok(Err(panic)) => {
                Err(IoError::JobPanicked { job: name, message: panic_message(&*panic) })
            }
            Err(_) => Err(IoError::JobPanicked { job: name, message: "its thread ended".into() }),
        }
    }
}

/// Extracts the message from a panic payload.
pub(crate) fn panic_message(panic: &(dyn Any + Send)) -> String {
    panic
        .downcast_ref::<&str>()
        .map(|s| (*s).to_string())
        .or_else(|| panic.downcast_ref::<String>().cloned())
        .unwrap_or_else(|| "a panic without a message".into())
}

#[cfg(test)]
mod tests;
