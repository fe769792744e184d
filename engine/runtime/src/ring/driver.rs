//! The io_uring driver of a core: in-flight operations and their wakers.
//!
//! ```text
//!   Op::start -> submission -> kernel -> one completion   -> the waker of the operation
//!   watch     -> submission -> kernel -> many completions -> the readiness of a socket
//! ```
//!
//! One system call per loop iteration submits entries and reaps completions ([`Driver::enter`]).
//! The driver owns an operation's buffer and file until it completes, even if its future is
//! dropped.
#![expect(
    unsafe_code,
    reason = "the kernel is given addresses, which stay valid because the ring owns what they \
              point to"
)]

use super::memory::Memory;
use io_uring::{IoUring, cqueue, opcode, squeue, types};
use slab::Slab;
use std::{
    any::Any,
    cell::{Cell, RefCell},
    collections::VecDeque,
    future::Future,
    io,
    ops::Range,
    os::fd::{AsRawFd, OwnedFd, RawFd},
    pin::Pin,
    rc::Rc,
    task::{Context, Poll, Waker},
    time::Duration,
};

/// Submission queue size. Excess entries wait for the next iteration.
const SUBMISSIONS: u32 = 1024;
/// Completion queue size. The kernel buffers any overflow.
const COMPLETIONS: u32 = 8192;

/// `user_data` values of completions that do not belong to a slot.
mod tag {
    /// Another thread has written to the core's eventfd.
    pub(super) const WOKEN: u64 = u64::MAX;
    /// The alarm has gone off.
    pub(super) const ALARM: u64 = u64::MAX - 1;
    /// A cancellation request. The cancelled operation has its own completion.
    pub(super) const CANCELLED: u64 = u64::MAX - 2;
}

/// Resources that must stay alive while an operation is in flight.
struct OpResources {
    /// The file or socket.
    _file: Rc<dyn Any>,
    /// The I/O buffer.
    memory: Option<Memory>,
}

enum Slot {
    /// A single-shot operation.
    Op {
        resources: OpResources,
        waker: Option<Waker>,
        progress: Progress,
        /// Whether the operation may never complete unless cancelled.
        endless: bool,
    },
    /// A multishot poll.
    Watch { fd: RawFd, readiness: Rc<Readiness>, stage: Stage },
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Progress {
    InFlight,
    /// In flight, but its future was dropped.
    Abandoned,
    /// It has completed with this result.
    Done(i32),
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    Watching,
    /// Cancelled; the final completion is pending.
    Cancelled,
    /// The kernel terminated the poll.
    Over,
}

/// Read readiness of a socket, as last reported by the kernel.
#[derive(Default)]
pub(super) struct Readiness {
    ready: Cell<bool>,
    /// The peer sends no more, or the socket is broken: it stays ready.
    over: Cell<bool>,
    /// The kernel refused to watch the socket, with this error number.
    refused: Cell<Option<i32>>,
    waiting: RefCell<Option<Waker>>,
}

impl Readiness {
    /// Waits until the socket may be readable.
    pub(super) fn poll(&self, cx: &Context<'_>) -> Poll<()> {
        if self.ready.get() {
            return Poll::Ready(());
        }
        let mut waiting = self.waiting.borrow_mut();
        if !waiting.as_ref().is_some_and(|w| w.will_wake(cx.waker())) {
            *waiting = Some(cx.waker().clone());
        }
        Poll::Pending
    }

    /// Clears readiness after the socket was drained. The kernel reports any later data.
    pub(super) fn emptied(&self) {
        self.ready.set(self.over.get());
    }

    /// Records the error with which the kernel rejected the poll.
    fn refuse(&self, errno: i32) {
        self.refused.set(Some(errno));
    }

    /// Returns the error if the poll was rejected. Such a socket can be read but must not be waited
    /// on.
    pub(super) fn refusal(&self) -> Option<io::Error> {
        self.refused.get().map(io::Error::from_raw_os_error)
    }
}

/// Counts since the core's start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RingStats {
    /// Number of `io_uring_enter` calls.
    pub enters: u64,
    /// Entries submitted.
    pub submitted: u64,
    /// Completions reaped.
    pub completed: u64,
}

/// A core's io_uring and the resources of its in-flight operations.
pub(super) struct Driver {
    ring: IoUring,
    slots: Slab<Slot>,
    /// Entries that did not fit into the submission queue.
    backlog: VecDeque<squeue::Entry>,
    /// Deadlines of armed timeouts, earliest last.
    alarms: Vec<u64>,
    /// Timeout arguments, kept until the kernel copies them on submission.
    timespecs: VecDeque<Box<types::Timespec>>,
    /// Buffer for reading the eventfd counter.
    woken: Box<u64>,
    eventfd: OwnedFd,
    /// A read of the eventfd is under way.
    listening: bool,
    /// Number of disk operations in flight.
    disk: usize,
    flags: u32,
    woke: Vec<Waker>,
    pub(super) stats: RingStats,
}

/// `io_uring_enter` waits for completions, or takes those that are ready.
const GETEVENTS: u32 = 1;
/// Accounts a waiting thread as idle instead of iowait.
const NO_IOWAIT: u32 = 1 << 7;

impl Driver {
    /// A ring that other threads wake by writing to `eventfd`.
    pub(super) fn new(eventfd: OwnedFd) -> io::Result<Self> {
        let plain = |builder: &mut io_uring::Builder| {
            builder.setup_cqsize(COMPLETIONS).setup_clamp().build(SUBMISSIONS)
        };
        // Defer completion work to `io_uring_enter` so that it never interrupts the core (Linux
        // 6.1). Older kernels get a plain ring.
        let ring = match plain(
            IoUring::builder().setup_single_issuer().setup_defer_taskrun().setup_taskrun_flag(),
        ) {
            Ok(ring) => ring,
            Err(_) => plain(&mut IoUring::builder())?,
        };
        Self::with_ring(ring, eventfd)
    }

    /// Fails if the kernel behind `ring` is too old.
    fn with_ring(ring: IoUring, eventfd: OwnedFd) -> io::Result<Self> {
        // Multishot poll needs Linux 5.13. It has no feature flag, so check one from the same
        // release.
        if !ring.params().is_feature_resource_tagging() {
            return Err(io::Error::new(
                io::ErrorKind::Unsupported,
                "the kernel does not support io_uring multishot poll: Linux 5.13 or newer is \
                 needed",
            ));
        }
        let flags =
            if ring.params().is_feature_no_iowait() { GETEVENTS | NO_IOWAIT } else { GETEVENTS };
        // Saves looking up the descriptor in each call; Linux 5.18.
        let _ = ring.submitter().register_ring_fd();
        Ok(Self {
            ring,
            slots: Slab::with_capacity(1024),
            backlog: VecDeque::new(),
            alarms: Vec::new(),
            timespecs: VecDeque::new(),
            woken: Box::new(0),
            eventfd,
            listening: false,
            disk: 0,
            flags,
            woke: Vec::new(),
            stats: RingStats::default(),
        })
    }

    fn push(&mut self, entry: squeue::Entry) {
        self.stats.submitted += 1;
        self.backlog.push_back(entry);
        self.fill();
    }

    /// Moves entries from the backlog to the submission queue, in order, until it is full.
    fn fill(&mut self) {
        let mut submission = self.ring.submission();
        while let Some(entry) = self.backlog.front() {
            // SAFETY: the driver owns everything the entry points to: buffers and files in the
            // operation's slot until completion, a timespec in `timespecs` until submission, and
            // the counter in `woken`. Dropping the driver leaks all three.
            if unsafe { submission.push(entry) }.is_err() {
                return;
            }
            self.backlog.pop_front();
        }
    }

    /// Starts the operation `entry` and keeps `resources` alive for it. An `endless` operation is
    /// cancelled when its future is dropped.
    fn start(&mut self, entry: squeue::Entry, resources: OpResources, endless: bool) -> usize {
        self.disk += usize::from(!endless);
        let key = self.slots.insert(Slot::Op {
            resources,
            waker: None,
            progress: Progress::InFlight,
            endless,
        });
        self.push(entry.user_data(key as u64));
        key
    }

    fn poll(&mut self, key: usize, cx: &Context<'_>) -> Poll<(i32, OpResources)> {
        let Slot::Op { waker, progress, .. } = &mut self.slots[key] else {
            unreachable!("an operation keeps its slot until it is taken")
        };
        let Progress::Done(result) = *progress else {
            match waker {
                Some(waker) => waker.clone_from(cx.waker()),
                none => *none = Some(cx.waker().clone()),
            }
            return Poll::Pending;
        };
        let Slot::Op { resources, .. } = self.slots.remove(key) else {
            unreachable!("matched above")
        };
        Poll::Ready((result, resources))
    }

    fn abandon(&mut self, key: usize) {
        let Slot::Op { waker, progress, endless, .. } = &mut self.slots[key] else {
            unreachable!("an operation keeps its slot until it is taken")
        };
        if matches!(progress, Progress::Done(_)) {
            drop(self.slots.remove(key));
            return;
        }
        (*waker, *progress) = (None, Progress::Abandoned);
        if *endless {
            self.cancel(key);
        }
    }

    fn cancel(&mut self, key: usize) {
        self.push(opcode::AsyncCancel::new(key as u64).build().user_data(tag::CANCELLED));
    }

    /// Sets `readiness` whenever the socket has data or a connection to accept, until
    /// [`Driver::unwatch`].
    pub(super) fn watch(&mut self, fd: RawFd, readiness: Rc<Readiness>) -> usize {
        let key = self.slots.insert(Slot::Watch { fd, readiness, stage: Stage::Watching });
        self.push(watching(fd, key));
        key
    }

    /// Cancels a watch. The kernel keeps the socket open until it processes the cancellation.
    pub(super) fn unwatch(&mut self, key: usize) {
        match &mut self.slots[key] {
            Slot::Watch { stage: Stage::Over, .. } => drop(self.slots.remove(key)),
            Slot::Watch { stage, .. } => {
                *stage = Stage::Cancelled;
                self.cancel(key);
            }
            Slot::Op { .. } => unreachable!("a watch keeps its slot until it is ended"),
        }
    }

    /// Ensures that the core wakes up by `deadline` (ns, same clock as `now`). Alarms are never
    /// cancelled, because arming one costs much more than a spurious wake-up.
    pub(super) fn alarm(&mut self, deadline: u64, now: u64) {
        if self.alarms.last().is_some_and(|next| *next <= deadline) {
            return;
        }
        let after = Duration::from_nanos(deadline.saturating_sub(now).max(1));
        let timespec = Box::new(types::Timespec::from(after));
        let entry = opcode::Timeout::new(&raw const *timespec).build().user_data(tag::ALARM);
        self.alarms.push(deadline);
        self.timespecs.push_back(timespec);
        self.push(entry);
    }

    /// Whether any disk operation is in flight.
    pub(super) fn awaits_disk(&self) -> bool {
        self.disk > 0
    }

    /// Whether there is nothing to submit and nothing to reap.
    pub(super) fn is_idle(&mut self) -> bool {
        let submission = self.ring.submission();
        let waits = !self.backlog.is_empty()
            || !submission.is_empty()
            || submission.taskrun()
            || submission.cq_overflow();
        drop(submission);
        !waits && self.ring.completion().is_empty()
    }

    /// Submits pending entries and reaps completions, appending their wakers to `wake`. With
    /// `sleep`, blocks until there is a completion.
    pub(super) fn enter(&mut self, sleep: bool, wake: &mut Vec<Waker>) -> io::Result<()> {
        if !self.listening {
            self.listening = true;
            let counter = (&raw mut *self.woken).cast::<u8>();
            let entry = opcode::Read::new(
                types::Fd(self.eventfd.as_raw_fd()),
                counter,
                size_of::<u64>() as u32,
            )
            .build();
            self.push(entry.user_data(tag::WOKEN));
        }
        self.fill();
        let sleep = sleep && self.backlog.is_empty() && self.ring.completion().is_empty();
        let waiting = self.ring.submission().len() as u32;
        self.stats.enters += 1;
        // SAFETY: without an argument this only works on the ring's own queues; see `push` for what
        // the entries point to.
        let entered = unsafe {
            self.ring.submitter().enter::<libc::sigset_t>(
                waiting,
                u32::from(sleep),
                self.flags,
                None,
            )
        };
        match entered {
            Ok(taken) if taken == waiting as usize && self.backlog.is_empty() => {
                self.timespecs.clear()
            }
            Ok(_) => {}
            // Transient errors: a signal, a full completion queue, or lack of memory.
            Err(e)
                if matches!(
                    e.raw_os_error(),
                    Some(libc::EINTR | libc::EBUSY | libc::EAGAIN | libc::ETIME)
                ) => {}
            Err(e) => return Err(e),
        }
        self.reap();
        wake.append(&mut self.woke);
        Ok(())
    }

    fn reap(&mut self) {
        loop {
            let next = self.ring.completion().next();
            let Some(entry) = next else { return };
            self.stats.completed += 1;
            match entry.user_data() {
                tag::WOKEN => self.listening = false,
                tag::ALARM => drop(self.alarms.pop()),
                tag::CANCELLED => {}
                key => self.completed(key as usize, entry.result(), cqueue::more(entry.flags())),
            }
        }
    }

    fn completed(&mut self, key: usize, result: i32, more: bool) {
        if let Slot::Op { endless: false, .. } = self.slots[key] {
            self.disk -= 1;
        }
        match &mut self.slots[key] {
            Slot::Op { progress: Progress::Abandoned, .. } => drop(self.slots.remove(key)),
            Slot::Op { waker, progress, .. } => {
                assert!(*progress == Progress::InFlight, "the kernel completed an operation twice");
                *progress = Progress::Done(result);
                self.woke.extend(waker.take());
            }
            Slot::Watch { fd, readiness, stage } => {
                let events = u32::try_from(result).unwrap_or_else(|_| {
                    readiness.refuse(-result);
                    libc::POLLERR as u32
                });
                if events & (libc::POLLRDHUP | libc::POLLHUP | libc::POLLERR) as u32 != 0 {
                    readiness.over.set(true);
                }
                readiness.ready.set(true);
                self.woke.extend(readiness.waiting.borrow_mut().take());
                match (*stage, more) {
                    (_, true) => {}
                    (Stage::Cancelled | Stage::Over, false) => drop(self.slots.remove(key)),
                    (Stage::Watching, false) if result < 0 => *stage = Stage::Over,
                    // A completion queue overflow ended the multishot poll; re-arm it.
                    (Stage::Watching, false) => {
                        let entry = watching(*fd, key);
                        self.push(entry);
                    }
                }
            }
        }
    }
}

impl Drop for Driver {
    /// Leaks the buffers of in-flight operations, because closing the ring does not wait for them
    /// to complete.
    fn drop(&mut self) {
        std::mem::forget((
            std::mem::take(&mut self.slots),
            std::mem::take(&mut self.timespecs),
            std::mem::take(&mut self.woken),
        ));
    }
}

fn watching(fd: RawFd, key: usize) -> squeue::Entry {
    let events = (libc::POLLIN | libc::POLLRDHUP) as u32;
    opcode::PollAdd::new(types::Fd(fd), events).multi(true).build().user_data(key as u64)
}

/// An in-flight operation. Resolves to the kernel's result: a count or an errno.
#[must_use = "an operation that is not awaited may or may not be executed"]
pub(super) struct Op {
    driver: Rc<RefCell<Driver>>,
    key: Option<usize>,
}

impl Op {
    fn start(
        driver: &Rc<RefCell<Driver>>,
        entry: squeue::Entry,
        resources: OpResources,
        endless: bool,
    ) -> Self {
        let key = driver.borrow_mut().start(entry, resources, endless);
        Self { driver: Rc::clone(driver), key: Some(key) }
    }

    /// Reads up to `len` bytes from `position` of the file into the memory, from byte `into` on.
    pub(super) fn read(
        driver: &Rc<RefCell<Driver>>,
        (fd, file): (RawFd, Rc<dyn Any>),
        position: u64,
        memory: Memory,
        into: usize,
        len: usize,
    ) -> Self {
        let entry = opcode::Read::new(types::Fd(fd), memory.ptr_at(into, len), len as u32)
            .offset(position)
            .build();
        Self::start(driver, entry, OpResources { _file: file, memory: Some(memory) }, false)
    }

    /// Writes the range `piece` of the buffer at `position`. With `synced`, completes once the data
    /// is durable.
    pub(super) fn write(
        driver: &Rc<RefCell<Driver>>,
        (fd, file): (RawFd, Rc<dyn Any>),
        position: u64,
        memory: Memory,
        piece: Range<usize>,
        synced: bool,
    ) -> Self {
        let (from, len) = (piece.start, piece.len());
        let flags = if synced { libc::RWF_DSYNC } else { 0 };
        let entry = opcode::Write::new(types::Fd(fd), memory.ptr_at(from, len), len as u32)
            .offset(position)
            .rw_flags(flags)
            .build();
        Self::start(driver, entry, OpResources { _file: file, memory: Some(memory) }, false)
    }

    /// fdatasync.
    pub(super) fn sync(driver: &Rc<RefCell<Driver>>, (fd, file): (RawFd, Rc<dyn Any>)) -> Self {
        let entry = opcode::Fsync::new(types::Fd(fd)).flags(types::FsyncFlags::DATASYNC).build();
        Self::start(driver, entry, OpResources { _file: file, memory: None }, false)
    }

    /// Waits until the socket is writable, connected or failed.
    pub(super) fn writable(driver: &Rc<RefCell<Driver>>, (fd, file): (RawFd, Rc<dyn Any>)) -> Self {
        let entry = opcode::PollAdd::new(types::Fd(fd), libc::POLLOUT as u32).build();
        Self::start(driver, entry, OpResources { _file: file, memory: None }, true)
    }
}

impl Future for Op {
    type Output = (io::Result<usize>, Option<Memory>);

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let key = self.key.expect("a future that has ended is not polled again");
        let polled = self.driver.borrow_mut().poll(key, cx);
        polled.map(|(result, resources)| {
            self.key = None;
            (
                usize::try_from(result).map_err(|_| io::Error::from_raw_os_error(-result)),
                resources.memory,
            )
        })
    }
}

impl Drop for Op {
    fn drop(&mut self) {
        if let Some(key) = self.key {
            self.driver.borrow_mut().abandon(key);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use io_uring::Parameters;
    use std::mem::transmute;

    /// Starts a driver on a real ring that reports only the first `count` feature flags.
    fn driver_with_features(count: u32) -> io::Result<Driver> {
        const FEATURES: usize = 5;
        let real = IoUring::new(8)?;
        // SAFETY: `Parameters` wraps the kernel's `io_uring_params`: 120 bytes of integers. They
        // still describe the ring, and the new `IoUring` owns a duplicate of its descriptor.
        let ring = unsafe {
            let mut words = transmute::<Parameters, [u32; 30]>(real.params().clone());
            words[FEATURES] &= (1 << count) - 1;
            IoUring::from_fd(libc::dup(real.as_raw_fd()), transmute::<[u32; 30], Parameters>(words))
        };
        Driver::with_ring(ring?, std::fs::File::open("/dev/null")?.into())
    }

    #[test]
    fn kernels_without_multishot_poll_are_refused_at_startup() {
        for (release, features) in [("5.5", 3), ("5.10", 7), ("5.12", 10)] {
            let error = driver_with_features(features).map(drop).expect_err(release);
            assert!(error.to_string().contains("Linux 5.13 or newer"), "{release}: {error}");
        }
        driver_with_features(11).expect("Linux 5.13 is accepted");
    }
}
