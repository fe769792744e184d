//! A watchdog thread per executor that wakes it periodically, because glommio 0.9 can park an
//! executor that has runnable tasks.
//!
//! Before each iteration, `LocalExecutor::run` arms the preemption timer and then runs task queues
//! until preemption is due. If the thread is descheduled between the two steps for the length of
//! that timer, the iteration ends before the first task and reports that nothing ran, as if it were
//! idle. The executor then parks with tasks queued. Their timers have already fired, so even a task
//! that sleeps in a loop cannot wake it. Only an external wake-up can.
//!
//! If this happens in the first iteration there is no task to wake yet, so the thread is
//! interrupted with a signal.

use crate::sys::Sleeper;
use std::{
    future::poll_fn,
    io,
    sync::{
        Arc, Mutex, MutexGuard,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    task::{Poll, Waker},
    thread,
    time::Duration,
};

/// Interval between wake-ups, which bounds the length of a stall.
const BEAT: Duration = Duration::from_millis(10);
/// Interval once the core has been idle for [`IDLE_AFTER`] wake-ups. A wake-up costs up to 0.2 ms
/// of CPU, mostly in system calls around the sleep: 2 % of a CPU at a 10 ms interval.
const IDLE_BEAT: Duration = Duration::from_millis(50);
const IDLE_AFTER: u32 = 20;
/// Number of intervals before an unacknowledged wake-up is repeated. Each pending wake-up uses
/// memory.
const REPEAT: u32 = 16;

#[derive(Default)]
enum Heart {
    /// The core's thread has not started its executor yet.
    #[default]
    Early,
    /// The executor has started but has not run a task yet.
    Starting(Sleeper),
    Beating(Waker),
    /// The core has ended.
    Ended,
}

#[derive(Default)]
struct Shared {
    heart: Mutex<Heart>,
    /// Whether the core has acknowledged the last wake-up.
    noticed: AtomicBool,
    /// Number of tasks that the core had run by then, including the acknowledging task.
    ran: AtomicU64,
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, Heart> {
        self.heart.lock().expect("no code panics while it holds this lock")
    }
}

/// The watchdog of one core. Dropping it, on the core's thread, stops the wake-ups.
pub struct Pulse(Arc<Shared>);

impl Drop for Pulse {
    fn drop(&mut self) {
        *self.0.lock() = Heart::Ended;
    }
}

impl Pulse {
    /// Starts the thread, which ends when the pulse is dropped.
    pub(super) fn start() -> io::Result<Self> {
        let shared: Arc<Shared> = Arc::default();
        let pulse = Self(Arc::clone(&shared));
        thread::Builder::new().name("pulse".into()).spawn(move || beat(&shared))?;
        Ok(pulse)
    }

    /// To be called on the core's thread right before it runs its executor.
    pub(super) fn starting(&self) -> io::Result<()> {
        *self.0.lock() = Heart::Starting(Sleeper::here()?);
        Ok(())
    }

    /// Returns a task, to be spawned on the core, that acknowledges each wake-up and never
    /// completes. `ran` returns the number of tasks that the core has run.
    pub(super) fn heart(
        &self,
        ran: impl Fn() -> u64 + 'static,
    ) -> impl Future<Output = ()> + 'static {
        let shared = Arc::clone(&self.0);
        poll_fn(move |cx| {
            shared.ran.store(ran(), Ordering::Relaxed);
            shared.noticed.store(true, Ordering::Relaxed);
            let mut heart = shared.lock();
            if !matches!(*heart, Heart::Beating(_)) {
                *heart = Heart::Beating(cx.waker().clone());
            }
            Poll::Pending
        })
    }
}

/// The watchdog thread's view of the core.
#[derive(Clone, Default)]
struct Known {
    /// Intervals since the last acknowledged wake-up.
    unnoticed: u32,
    /// Tasks that it had run then.
    ran: u64,
    /// Consecutive wake-ups between which the core ran no other task.
    idle: u32,
}

fn beat(shared: &Shared) {
    let mut core = Known::default();
    loop {
        thread::sleep(if core.idle >= IDLE_AFTER { IDLE_BEAT } else { BEAT });
        // Held while waking, so that the core cannot end meanwhile.
        match &*shared.lock() {
            Heart::Early => {}
            Heart::Starting(thread) => {
                core.unnoticed += 1;
                if core.unnoticed.is_multiple_of(REPEAT) {
                    thread.interrupt();
                }
            }
            Heart::Ended => return,
            Heart::Beating(waker) => {
                if shared.noticed.swap(false, Ordering::Relaxed) {
                    let ran = shared.ran.load(Ordering::Relaxed);
                    core.idle = if ran - core.ran <= 1 { core.idle.saturating_add(1) } else { 0 };
                    (core.ran, core.unnoticed) = (ran, 0);
                } else {
                    core.unnoticed += 1;
                }
                if core.unnoticed.is_multiple_of(REPEAT) {
                    waker.wake_by_ref();
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::mpsc;

    /// Imitates an executor that parks in its first iteration: it blocks in its ring and has no
    /// task to wake.
    #[test]
    fn a_core_that_falls_asleep_before_its_first_task_is_interrupted() {
        let pulse = Pulse::start().expect("a thread");
        let (sender, receiver) = mpsc::channel();
        thread::spawn(move || {
            let ring = io_uring::IoUring::new(8).expect("a ring");
            pulse.starting().expect("a handler");
            let waited = ring.submit_and_wait(1).map_err(|e| e.kind());
            sender.send(waited).expect("the test waits");
        });
        let waited = receiver.recv_timeout(Duration::from_secs(30)).expect("it was interrupted");
        assert_eq!(waited, Err(io::ErrorKind::Interrupted));
    }
}
