//! The event loop of a core: runs tasks, enters the kernel, and sleeps when idle.
//!
//! ```text
//!   inbox -> serving tasks (one slice) -> background tasks -> timers -> io_uring_enter -> ...
//! ```
//!
//! An iteration costs one system call, regardless of the number of tasks and operations. The call
//! does not block while any task is runnable. Otherwise the core sleeps in it until a completion,
//! the next timer, or a wake-up from another thread. It may busy-poll briefly first
//! ([`super::idle_poll`]), unless the pool is computing and may need the CPU, or the CPU is
//! contended ([`super::contention`]).
//!
//! [`SchedulingClass::First`] tasks run before other serving tasks. Background tasks run in short
//! slices when there is nothing to serve. Under load they get 1/[`BACKGROUND_PART`] of the serving
//! time.

use super::{
    contention::Contention,
    driver::{Driver, Op, RingStats},
    idle_poll::{IdlePoll, WaitKind},
    memory::Memory,
    tasks::{self, Inbox, Ready},
    timers::{Sleep, Timers},
};
use crate::{SchedulingClass, clock::now};
use std::{
    any::Any,
    cell::{Cell, RefCell},
    future::Future,
    io,
    ops::Range,
    os::fd::{AsFd, AsRawFd, RawFd},
    rc::Rc,
    sync::Arc,
    task::Waker,
    time::Duration,
};

/// Time slice of serving tasks between checks for completions, in ns.
const SERVE_SLICE: u64 = 200_000;
/// Time slice of background tasks, in ns.
const BACKGROUND_SLICE: u64 = 100_000;
/// Ratio of serving time to background time under load.
const BACKGROUND_PART: u64 = 10;
/// Maximum run time credit that background tasks can accumulate, in ns.
const CREDIT_MAX: u64 = 1_000_000;
/// Number of tasks run between clock reads.
const TASKS_PER_CLOCK_READ: u32 = 8;

/// Executor state shared by a core's tasks.
pub(super) struct Local {
    inbox: Arc<Inbox>,
    ready: Rc<Ready>,
    pub(super) driver: Rc<RefCell<Driver>>,
    timers: Rc<RefCell<Timers>>,
    /// End of the current time slice.
    slice_ends: Cell<u64>,
    /// Whether a task has found the current time slice expired.
    is_slice_expired: Cell<bool>,
    /// Time that tasks have run.
    busy: Cell<u64>,
    idle_poll: RefCell<IdlePoll>,
    contention: RefCell<Contention>,
}

impl Local {
    /// Spawns a detached task.
    pub(super) fn spawn(&self, class: SchedulingClass, task: impl Future<Output = ()> + 'static) {
        let inbox = Arc::clone(&self.inbox);
        let schedule = async_task::WithInfo(move |task, info: async_task::ScheduleInfo| {
            inbox.schedule(task, info.woken_while_running)
        });
        let (task, handle) =
            async_task::Builder::new().metadata(class).spawn_local(|_| task, schedule);
        handle.detach();
        task.schedule();
    }

    pub(super) fn sleep(&self, d: Duration) -> Sleep {
        Sleep::new(&self.timers, now, u64::try_from(d.as_nanos()).unwrap_or(u64::MAX))
    }

    /// Whether the current time slice has expired.
    pub(super) fn should_yield(&self) -> bool {
        self.is_slice_expired.set(now() >= self.slice_ends.get());
        self.is_slice_expired.get()
    }

    /// Yields if the current time slice has expired.
    pub(super) async fn yield_if_needed(&self) {
        if self.should_yield() {
            futures_lite::future::yield_now().await;
        }
    }

    /// Whether other threads compete for this core's CPU.
    pub(super) fn is_cpu_contended(&self) -> bool {
        self.contention.borrow_mut().is_contended(now())
    }

    pub(super) fn busy(&self) -> u64 {
        self.busy.get()
    }

    pub(super) fn stats(&self) -> RingStats {
        self.driver.borrow().stats
    }

    pub(super) fn read(
        &self,
        file: (RawFd, Rc<dyn Any>),
        position: u64,
        memory: Memory,
        into: usize,
        len: usize,
    ) -> Op {
        Op::read(&self.driver, file, position, memory, into, len)
    }

    pub(super) fn write(
        &self,
        file: (RawFd, Rc<dyn Any>),
        position: u64,
        memory: Memory,
        piece: Range<usize>,
        synced: bool,
    ) -> Op {
        Op::write(&self.driver, file, position, memory, piece, synced)
    }

    pub(super) fn sync(&self, file: (RawFd, Rc<dyn Any>)) -> Op {
        Op::sync(&self.driver, file)
    }

    pub(super) fn writable(&self, file: (RawFd, Rc<dyn Any>)) -> Op {
        Op::writable(&self.driver, file)
    }
}

/// The executor of one core, bound to the thread that created it.
pub struct Executor {
    local: Rc<Local>,
}

impl Executor {
    /// Creates the ring. An idle core busy-polls for up to `idle_poll` before it sleeps.
    pub(super) fn new(idle_poll: Duration) -> io::Result<Self> {
        let eventfd = crate::sys::eventfd()?;
        let wake_fd = std::fs::File::from(eventfd.as_fd().try_clone_to_owned()?);
        let wake_core = move || {
            // Fails only if the counter is full, in which case a wake-up is already pending.
            let _ = io::Write::write(&mut &wake_fd, &1_u64.to_ne_bytes());
        };
        let driver = Driver::new(eventfd)?;
        let local = Local {
            inbox: Inbox::new(wake_core),
            ready: Rc::default(),
            driver: Rc::new(RefCell::new(driver)),
            timers: Rc::default(),
            slice_ends: Cell::new(0),
            is_slice_expired: Cell::new(false),
            busy: Cell::new(0),
            idle_poll: RefCell::new(IdlePoll::new(idle_poll)),
            contention: RefCell::new(Contention::new()),
        };
        Ok(Self { local: Rc::new(local) })
    }

    pub(super) fn local(&self) -> &Rc<Local> {
        &self.local
    }

    /// Runs tasks until `main` completes. Unfinished tasks are then leaked, because the kernel may
    /// still write to their buffers and the process is about to exit. The core does not busy-poll
    /// while `pool_is_busy` returns true.
    pub(super) fn run<T: 'static>(
        self,
        main: impl Future<Output = T> + 'static,
        pool_is_busy: impl Fn() -> bool,
    ) -> io::Result<T> {
        let local = self.local;
        let outcome = Rc::new(RefCell::new(None));
        let place = Rc::clone(&outcome);
        let here = tasks::enter(&local.inbox, &local.ready);
        local.spawn(SchedulingClass::Serve, async move {
            let ended = main.await;
            *place.borrow_mut() = Some(ended);
        });
        let ended = event_loop(&local, &outcome, &pool_is_busy);
        local.inbox.close();
        drop(here);
        std::mem::forget(local);
        ended
    }
}

/// Runs the event loop until `outcome` is set.
fn event_loop<T>(
    local: &Rc<Local>,
    outcome: &RefCell<Option<T>>,
    pool_is_busy: &dyn Fn() -> bool,
) -> io::Result<T> {
    let (mut wake, mut credit): (Vec<Waker>, u64) = (Vec::new(), 0);
    loop {
        while let Some(task) = local.inbox.take() {
            local.ready.push(task, false);
        }
        let served = run_slice(local, SchedulingClass::Serve, SERVE_SLICE);
        if let Some(outcome) = outcome.borrow_mut().take() {
            return Ok(outcome);
        }
        let mut ran = served;
        credit = (credit + served / BACKGROUND_PART).min(CREDIT_MAX);
        if !local.ready.is_empty(SchedulingClass::Background) {
            if local.ready.is_empty(SchedulingClass::Serve) {
                ran += run_slice(local, SchedulingClass::Background, BACKGROUND_SLICE);
            } else if credit > 0 {
                let took =
                    run_slice(local, SchedulingClass::Background, credit.min(BACKGROUND_SLICE));
                (ran, credit) = (ran + took, credit.saturating_sub(took));
            }
        }
        local.busy.set(local.busy.get() + ran);
        poll_events(local, &mut wake, pool_is_busy)?;
        wake.drain(..).for_each(Waker::wake);
    }
}

/// Fires expired timers and polls the ring, blocking if no task is runnable.
fn poll_events(
    local: &Local,
    wake: &mut Vec<Waker>,
    pool_is_busy: &dyn Fn() -> bool,
) -> io::Result<()> {
    {
        let mut timers = local.timers.borrow_mut();
        if let Some(next) = timers.next() {
            let now = now();
            if next <= now {
                timers.due(now, wake);
            } else {
                local.driver.borrow_mut().alarm(next, now);
            }
        }
    }
    let idle = wake.is_empty()
        && local.ready.is_empty(SchedulingClass::Serve)
        && local.ready.is_empty(SchedulingClass::Background);
    let mut driver = local.driver.borrow_mut();
    if !idle {
        return if driver.is_idle() { Ok(()) } else { driver.enter(false, wake) };
    }
    if !pool_is_busy() && busy_poll(local, &mut driver, wake)? {
        return driver.enter(false, wake);
    }
    let sleep = local.inbox.prepare_park();
    let entered = driver.enter(sleep, wake);
    local.inbox.awake();
    entered
}

/// Submits pending entries and busy-polls if that is likely to pay off. Returns whether an event
/// arrived.
fn busy_poll(local: &Local, driver: &mut Driver, wake: &mut Vec<Waker>) -> io::Result<bool> {
    let what = if driver.awaits_disk() { WaitKind::Disk } else { WaitKind::Anything };
    let mut idle_poll = local.idle_poll.borrow_mut();
    let Some(ns) = idle_poll.next_poll(what) else { return Ok(false) };
    let began = now();
    if local.contention.borrow_mut().is_contended(began) {
        return Ok(false);
    }
    // Every completion counts, even one that wakes no task: an expired alarm must be re-armed
    // before the core sleeps.
    let completed = driver.stats.completed;
    if !driver.is_idle() {
        driver.enter(false, wake)?;
    }
    let until = began + ns;
    let timer = local.timers.borrow().next().unwrap_or(u64::MAX);
    let has_event = loop {
        if driver.stats.completed != completed || !local.inbox.is_empty() || !driver.is_idle() {
            break true;
        }
        let now = now();
        if now >= timer.min(until) {
            break now >= timer;
        }
        std::hint::spin_loop();
    };
    idle_poll.record_poll(what, has_event);
    local.contention.borrow_mut().record_poll(now().saturating_sub(began));
    Ok(has_event)
}

/// Runs the runnable tasks of a class for about `slice` ns and returns the elapsed time.
fn run_slice(local: &Local, class: SchedulingClass, slice: u64) -> u64 {
    if local.ready.is_empty(class) {
        return 0;
    }
    let began = now();
    let ends = began + slice;
    local.slice_ends.set(ends);
    local.is_slice_expired.set(false);
    let mut ran = 0_u32;
    while let Some(task) = local.ready.pop(class) {
        task.run();
        ran += 1;
        let reads_clock =
            class == SchedulingClass::Background || ran.is_multiple_of(TASKS_PER_CLOCK_READ);
        // A task that has yielded must not run again before completions and timers are checked.
        if local.is_slice_expired.get() || reads_clock && now() >= ends {
            break;
        }
    }
    now() - began
}

/// Returns a file's descriptor and a reference that keeps it open during an operation.
pub(super) fn handle<F: AsRawFd + 'static>(file: &Rc<F>) -> (RawFd, Rc<dyn Any>) {
    (file.as_raw_fd(), Rc::clone(file) as Rc<dyn Any>)
}
