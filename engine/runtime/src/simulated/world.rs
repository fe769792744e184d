//! The simulator's executor: one thread, virtual time, and all choices derived from the seed.
//!
//! Each step fires the due timers and polls a randomly chosen runnable task. A poll costs a few
//! hundred nanoseconds of virtual time. When no task is runnable, time jumps to the next timer.
//!
//! No `RefCell` of the world may be borrowed while a future, waker or event is polled, called or
//! dropped, because destructors re-enter it to close files, cancel timers or spawn tasks.
//!
//! A task belongs to one *incarnation* of its node. A crash or exit ends the incarnation, and a
//! restart begins the next. Calls through a handle of an ended incarnation (from a destructor or a
//! late event) are ignored.

use super::{disk::Disk, rng::SimRng, stopped::Stopped};
use crate::{CoreId, Nanos, NodeId};
use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    future::Future,
    mem,
    panic::{AssertUnwindSafe, catch_unwind},
    pin::Pin,
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
    task::{Context, Poll, Wake, Waker},
};

/// Number of steps in one run after which it is reported as a livelock.
const POLLS_IN_ONE_RUN_MAX: u64 = 50_000_000;

/// Payload of the panic by which `halt` leaves the poll.
pub(crate) struct Halting;

/// The model of a network, which the executor informs when a node stops or starts.
pub(crate) trait Network: Sized {
    /// Handles a power failure.
    fn node_lost_power(&mut self, node: NodeId, rng: &mut SimRng);
    /// Handles the exit of the node's process.
    fn node_exited(&mut self, world: &World<Self>, node: NodeId);
    /// Handles the start of the node's next incarnation.
    fn node_is_back(&mut self, world: &World<Self>, node: NodeId);
}

/// All state of a simulation. Uses interior mutability because tasks share it.
pub(crate) struct World<N> {
    pub(crate) seed: u64,
    pub(crate) now: Cell<Nanos>,
    pub(crate) rng: RefCell<SimRng>,
    pub(crate) nodes: RefCell<BTreeMap<NodeId, Node>>,
    pub(crate) net: RefCell<N>,
    trace: Cell<u64>,
    ready: Arc<Mutex<Vec<u64>>>,
    tasks: RefCell<BTreeMap<u64, Task>>,
    timers: RefCell<BTreeMap<TimerKey, Event<N>>>,
    next_id: Cell<u64>,
    failure: RefCell<Option<Stopped>>,
}

/// Ordering key of a timer: deadline, random tie-breaker, timer id.
pub(crate) type TimerKey = (Nanos, u32, u64);

type Call<N> = Box<dyn FnOnce(&World<N>)>;

pub(crate) enum Event<N> {
    Wake(Waker),
    Call(Call<N>),
}

/// One machine.
pub(crate) struct Node {
    /// Number of starts. Tasks, handles and connections of earlier incarnations are invalid.
    pub(crate) incarnation: u64,
    pub(crate) state: State,
    /// The halt message, until the next restart. Set during the poll, before the executor ends the
    /// incarnation.
    pub(crate) halted: Option<String>,
    /// Number of polls in this incarnation.
    pub(crate) polls: u64,
    /// Number of writes to sockets, in all incarnations.
    pub(crate) sends: u64,
    pub(crate) crash_at_poll: Option<u64>,
    pub(crate) kill_at_poll: Option<u64>,
    pub(crate) disk: Disk,
    pub(crate) clock: Clock,
    paused: BTreeMap<CoreId, Nanos>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum State {
    Up,
    /// Powered off: the machine does not respond.
    Off,
    /// The process has exited; the OS still responds.
    Exited,
}

impl Node {
    /// Whether the node is up and not halting.
    pub(crate) fn runs(&self) -> bool {
        self.state == State::Up && self.halted.is_none()
    }
}

/// A node's clocks, with their drift and offset.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Clock {
    pub(crate) booted_at: Nanos,
    pub(crate) mono_start: Nanos,
    /// Nanoseconds too many (or too few) per second.
    pub(crate) drift_ppb: i64,
    pub(crate) wall_offset_ms: i64,
}

struct Task {
    node: NodeId,
    core: CoreId,
    incarnation: u64,
    name: &'static str,
    /// Absent while it is being polled.
    future: Option<Pin<Box<dyn Future<Output = ()>>>>,
    waker: Arc<TaskWaker>,
}

struct TaskWaker {
    id: u64,
    queued: AtomicBool,
    ready: Arc<Mutex<Vec<u64>>>,
}

impl Wake for TaskWaker {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        if !self.queued.swap(true, Ordering::Relaxed) {
            self.ready.lock().unwrap_or_else(PoisonError::into_inner).push(self.id);
        }
    }
}

/// Result of one executor step.
pub(crate) enum Step {
    /// A task was polled.
    Ran,
    /// No task is runnable. Holds the next timer's deadline, if any.
    Idle(Option<Nanos>),
}

impl<N: Network> World<N> {
    pub(crate) fn new(seed: u64, rng: SimRng, net: N) -> Self {
        Self {
            seed,
            now: Cell::new(0),
            rng: RefCell::new(rng),
            nodes: RefCell::default(),
            net: RefCell::new(net),
            trace: Cell::new(seed),
            ready: Arc::default(),
            tasks: RefCell::default(),
            timers: RefCell::default(),
            next_id: Cell::new(1),
            failure: RefCell::default(),
        }
    }

    /// Returns a new unique id.
    pub(crate) fn id(&self) -> u64 {
        self.next_id.replace(self.next_id.get() + 1)
    }

    /// Takes an event into the rolling hash.
    pub(crate) fn trace(&self, kind: u8, facts: [u64; 3]) {
        let mut hash = self.trace.get() ^ self.now.get();
        for word in [u64::from(kind), facts[0], facts[1], facts[2]] {
            hash = (hash.rotate_left(5) ^ word).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        }
        self.trace.set(hash);
    }

    pub(crate) fn trace_hash(&self) -> u64 {
        self.trace.get()
    }

    // Time.

    /// Schedules `event` after `delay`.
    pub(crate) fn after(&self, delay: Nanos, event: Event<N>) -> TimerKey {
        let tie = self.rng.borrow_mut().bits() as u32;
        let key = (self.now.get().saturating_add(delay), tie, self.id());
        self.timers.borrow_mut().insert(key, event);
        key
    }

    pub(crate) fn call_after(&self, delay: Nanos, call: impl FnOnce(&Self) + 'static) {
        self.after(delay, Event::Call(Box::new(call)));
    }

    pub(crate) fn cancel(&self, key: TimerKey) {
        let event = self.timers.borrow_mut().remove(&key);
        drop(event);
    }

    fn fire_due(&self) {
        loop {
            let due = {
                let mut timers = self.timers.borrow_mut();
                match timers.first_entry() {
                    Some(first) if first.key().0 <= self.now.get() => first.remove(),
                    _ => return,
                }
            };
            match due {
                Event::Wake(waker) => waker.wake(),
                Event::Call(call) => call(self),
            }
        }
    }

    fn next_timer(&self) -> Option<Nanos> {
        self.timers.borrow().first_key_value().map(|(key, _)| key.0)
    }

    // Tasks.

    /// Whether the given incarnation of the node is still running.
    pub(crate) fn alive(&self, node: NodeId, incarnation: u64) -> bool {
        self.nodes
            .borrow()
            .get(&node)
            .is_some_and(|node| node.incarnation == incarnation && node.runs())
    }

    /// Spawns a task, or drops it if its incarnation has ended.
    pub(crate) fn spawn(
        &self,
        (node, core, incarnation): (NodeId, CoreId, u64),
        name: &'static str,
        future: Pin<Box<dyn Future<Output = ()>>>,
    ) {
        if !self.alive(node, incarnation) {
            return;
        }
        let id = self.id();
        let waker =
            Arc::new(TaskWaker { id, queued: AtomicBool::new(false), ready: self.ready.clone() });
        self.tasks.borrow_mut().insert(
            id,
            Task { node, core, incarnation, name, future: Some(future), waker: waker.clone() },
        );
        waker.wake();
    }

    /// Every task, as node/core/name.
    pub(crate) fn task_names(&self) -> Vec<String> {
        let name = |task: &Task| format!("n{}/c{}/{}", task.node, task.core, task.name);
        self.tasks.borrow().values().map(name).collect()
    }

    /// Runs until `stop`, called before each step, returns true or the time reaches `end`.
    pub(crate) fn run(
        &self,
        end: Nanos,
        mut stop: impl FnMut() -> bool,
    ) -> Result<RunEnd, Stopped> {
        for _ in 0..POLLS_IN_ONE_RUN_MAX {
            if let Some(failure) = self.failure.borrow().clone() {
                return Err(failure);
            }
            if stop() {
                return Ok(RunEnd::Stopped);
            }
            if self.now.get() >= end {
                return Ok(RunEnd::Time);
            }
            match self.step() {
                Step::Ran => {}
                Step::Idle(Some(next)) if next <= end => self.now.set(next),
                Step::Idle(Some(_)) => self.now.set(end),
                Step::Idle(None) if stop() => return Ok(RunEnd::Stopped),
                Step::Idle(None) => return Ok(RunEnd::Idle),
            }
        }
        Err(Stopped::Livelock { seed: self.seed, tasks: self.task_names() })
    }

    fn step(&self) -> Step {
        self.fire_due();
        while let Some(id) = self.pick() {
            if self.poll(id) {
                return Step::Ran;
            }
        }
        Step::Idle(self.next_timer())
    }

    fn pick(&self) -> Option<u64> {
        let mut ready = self.ready.lock().unwrap_or_else(PoisonError::into_inner);
        if ready.is_empty() {
            return None;
        }
        let any = self.rng.borrow_mut().index(ready.len());
        Some(ready.swap_remove(any))
    }

    /// Polls a task, or performs a scheduled crash or kill of its node instead. Returns false if
    /// the task no longer exists or its core is paused.
    fn poll(&self, id: u64) -> bool {
        let Some((node, core, incarnation, name, waker)) =
            self.tasks.borrow().get(&id).map(|task| {
                (task.node, task.core, task.incarnation, task.name, task.waker.clone())
            })
        else {
            return false;
        };
        if self.crash_is_due(node) {
            self.rng.borrow_mut().count("crash_at_poll");
            self.power_off(node);
            return true;
        }
        if self.kill_is_due(node) {
            self.exit(node, "kill_at_poll");
            return true;
        }
        waker.queued.store(false, Ordering::Relaxed);
        if let Some(until) = self.pause(node, core) {
            self.after(until.saturating_sub(self.now.get()), Event::Wake(Waker::from(waker)));
            return false;
        }
        let Some(mut future) =
            self.tasks.borrow_mut().get_mut(&id).and_then(|task| task.future.take())
        else {
            return false;
        };
        self.trace(b'p', [id, node.0, 0]);
        let cost = self.rng.borrow_mut().within(100..=1000);
        self.now.set(self.now.get() + cost);
        if let Some(node) = self.nodes.borrow_mut().get_mut(&node) {
            node.polls += 1;
        }
        let waker = Waker::from(waker);
        let polled = catch_unwind(AssertUnwindSafe(|| {
            let polled = future.as_mut().poll(&mut Context::from_waker(&waker));
            if polled.is_pending() && self.alive(node, incarnation) {
                return Some(future);
            }
            drop(future);
            None
        }));
        match polled {
            Ok(Some(future)) => {
                if let Some(task) = self.tasks.borrow_mut().get_mut(&id) {
                    task.future = Some(future);
                }
            }
            Ok(None) => self.forget(id),
            Err(payload) => {
                self.forget(id);
                self.record_panic(node, core, name, payload.as_ref());
            }
        }
        self.exit_if_halted(node);
        true
    }

    fn forget(&self, id: u64) {
        let task = self.tasks.borrow_mut().remove(&id);
        drop(task);
    }

    fn crash_is_due(&self, node: NodeId) -> bool {
        self.nodes
            .borrow()
            .get(&node)
            .is_some_and(|node| node.crash_at_poll.is_some_and(|at| node.polls >= at))
    }

    fn kill_is_due(&self, node: NodeId) -> bool {
        self.nodes
            .borrow()
            .get(&node)
            .is_some_and(|node| node.kill_at_poll.is_some_and(|at| node.polls >= at))
    }

    /// Returns the end of the core's pause, if it is paused.
    fn pause(&self, node: NodeId, core: CoreId) -> Option<Nanos> {
        let mut nodes = self.nodes.borrow_mut();
        let paused = &mut nodes.get_mut(&node)?.paused;
        let mut rng = self.rng.borrow_mut();
        let p = rng.plan.core_pause;
        if rng.fault("core_pause", p) {
            let until = self.now.get() + rng.skewed(100_000..=100_000_000);
            paused.insert(core, until);
        }
        paused.get(&core).copied().filter(|until| *until > self.now.get())
    }

    pub(crate) fn pause_core(&self, node: NodeId, core: CoreId, until: Nanos) {
        if let Some(node) = self.nodes.borrow_mut().get_mut(&node) {
            node.paused.insert(core, until);
            self.rng.borrow_mut().count("core_pause");
        }
    }

    /// Records a panic as the failure of the run, unless it was `halt` leaving its poll.
    fn record_panic(
        &self,
        node: NodeId,
        core: CoreId,
        task: &str,
        payload: &(dyn std::any::Any + Send),
    ) {
        if payload.is::<Halting>() {
            return;
        }
        let message = panic_message(payload);
        let task = format!("n{node}/c{core}/{task}");
        let failure = Stopped::Panicked { seed: self.seed, task, message: message.clone() };
        self.failure.borrow_mut().get_or_insert(failure);
        self.halt(node, &message);
    }

    // Nodes.

    pub(crate) fn boot(&self, id: NodeId) {
        let mut nodes = self.nodes.borrow_mut();
        let mut rng = self.rng.borrow_mut();
        let node = nodes.entry(id).or_insert_with(|| Node {
            incarnation: 0,
            state: State::Off,
            halted: None,
            polls: 0,
            sends: 0,
            crash_at_poll: None,
            kill_at_poll: None,
            disk: Disk::new(),
            clock: Clock::default(),
            paused: BTreeMap::new(),
        });
        assert!(node.state != State::Up, "node {id} runs already");
        node.incarnation += 1;
        node.state = State::Up;
        node.halted = None;
        node.polls = 0;
        node.crash_at_poll = None;
        node.kill_at_poll = None;
        node.paused.clear();
        node.clock.booted_at = self.now.get();
        node.clock.mono_start = rng.below(1 << 40);
        let ppb = (rng.plan.mono_drift * 1e9) as u64;
        node.clock.drift_ppb =
            if ppb > 0 { rng.within(0..=2 * ppb) as i64 - ppb as i64 } else { 0 };
        if ppb > 0 {
            rng.count("mono_drift");
        }
        drop((nodes, rng));
        self.trace(b'b', [id.0, 0, 0]);
        self.net.borrow_mut().node_is_back(self, id);
    }

    /// Cuts the node's power.
    pub(crate) fn power_off(&self, id: NodeId) {
        self.end_incarnation(id, State::Off);
        self.net.borrow_mut().node_lost_power(id, &mut self.rng.borrow_mut());
        if let Some(node) = self.nodes.borrow_mut().get_mut(&id) {
            node.disk.crash(&mut self.rng.borrow_mut());
        }
        self.rng.borrow_mut().count("crash");
    }

    /// Ends the node's process; the OS closes its sockets.
    pub(crate) fn exit(&self, id: NodeId, counted_as: &'static str) {
        self.rng.borrow_mut().count(counted_as);
        self.end_incarnation(id, State::Exited);
        self.net.borrow_mut().node_exited(self, id);
        if let Some(node) = self.nodes.borrow_mut().get_mut(&id) {
            node.disk.exit(&mut self.rng.borrow_mut());
        }
    }

    fn end_incarnation(&self, id: NodeId, state: State) {
        if let Some(node) = self.nodes.borrow_mut().get_mut(&id) {
            node.state = state;
            node.crash_at_poll = None;
            node.kill_at_poll = None;
        }
        self.trace(b'c', [id.0, 0, 0]);
        let mut dead = Vec::new();
        self.tasks.borrow_mut().retain(|_, task| {
            if task.node == id {
                dead.push((task.core, task.name, task.future.take()));
            }
            task.node != id
        });
        for (core, name, future) in dead {
            if let Err(payload) = catch_unwind(AssertUnwindSafe(|| drop(future))) {
                self.record_panic(id, core, name, payload.as_ref());
            }
        }
    }

    /// Marks a node as halted, which invalidates its handles. The executor ends the incarnation
    /// after the poll.
    pub(crate) fn halt(&self, id: NodeId, why: &str) {
        if let Some(node) = self.nodes.borrow_mut().get_mut(&id)
            && node.runs()
        {
            node.halted = Some(why.to_owned());
        }
    }

    fn exit_if_halted(&self, id: NodeId) {
        let halted = |node: &Node| node.state == State::Up && node.halted.is_some();
        if self.nodes.borrow().get(&id).is_some_and(halted) {
            self.exit(id, "halt");
        }
    }

    /// Drops all tasks and timers, outside any borrow.
    pub(crate) fn clear(&self) {
        for node in self.nodes.borrow_mut().values_mut() {
            node.state = State::Off;
        }
        let tasks = mem::take(&mut *self.tasks.borrow_mut());
        drop(tasks);
        let timers = mem::take(&mut *self.timers.borrow_mut());
        drop(timers);
    }
}

/// Why a run ended without a failure.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum RunEnd {
    Stopped,
    Time,
    Idle,
}

/// The text of a panic.
pub(crate) fn panic_message(payload: &(dyn std::any::Any + Send)) -> String {
    let text = payload.downcast_ref::<&str>().map(|text| (*text).to_owned());
    text.or_else(|| payload.downcast_ref::<String>().cloned())
        .unwrap_or_else(|| "(not a text)".to_owned())
}

/// A one-shot result slot shared by an event and a future.
pub(crate) struct Slot<T> {
    result: Option<T>,
    waker: Option<Waker>,
}

/// A future that resolves when an event fills its slot.
pub(crate) struct Later<T>(pub(crate) std::rc::Rc<RefCell<Slot<T>>>);

impl<T> Later<T> {
    pub(crate) fn new() -> Self {
        Self(std::rc::Rc::new(RefCell::new(Slot { result: None, waker: None })))
    }
}

impl<T> Slot<T> {
    /// Stores the result and wakes the waiter. Without a waiter the result is dropped with the
    /// slot, outside the borrow.
    pub(crate) fn fill(slot: &RefCell<Self>, result: T) {
        let (old, waker) = {
            let mut slot = slot.borrow_mut();
            (slot.result.replace(result), slot.waker.take())
        };
        drop(old);
        if let Some(waker) = waker {
            waker.wake();
        }
    }
}

impl<T> Future for Later<T> {
    type Output = T;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<T> {
        let mut slot = self.0.borrow_mut();
        match slot.result.take() {
            Some(result) => Poll::Ready(result),
            None => {
                slot.waker = Some(cx.waker().clone());
                Poll::Pending
            }
        }
    }
}
