//! A core's two run queues, and the inbox for wake-ups from other threads.
//!
//! ```text
//!   a task of this core wakes another  ->  its queue, serve or background
//!   another thread wakes a task        ->  inbox, and the core if it is asleep -> its queue
//! ```
//!
//! The queues are bounded by the number of tasks, since a task is queued at most once.
//!
//! Before sleeping, a core sets a flag ([`Inbox::prepare_park`]) and then checks the inbox again. A
//! waker pushes its task and then checks the flag. Both use sequentially consistent fences, so at
//! least one side sees the other's write.

use crate::SchedulingClass;
use async_task::Runnable;
use crossbeam::queue::SegQueue;
use std::{
    cell::RefCell,
    collections::VecDeque,
    rc::Rc,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering, fence},
    },
};

/// A task that is ready.
pub(super) type Task = Runnable<SchedulingClass>;

/// The core's own queues.
#[derive(Default)]
pub(super) struct Ready {
    serve: RefCell<VecDeque<Task>>,
    background: RefCell<VecDeque<Task>>,
}

impl Ready {
    fn of(&self, class: SchedulingClass) -> &RefCell<VecDeque<Task>> {
        match class {
            SchedulingClass::First | SchedulingClass::Serve => &self.serve,
            SchedulingClass::Background => &self.background,
        }
    }

    /// Enqueues a task at the back. A [`SchedulingClass::First`] task goes to the front unless it
    /// yielded.
    pub(super) fn push(&self, task: Task, yields: bool) {
        let class = *task.metadata();
        let mut queue = self.of(class).borrow_mut();
        if class == SchedulingClass::First && !yields {
            queue.push_front(task);
        } else {
            queue.push_back(task);
        }
    }

    pub(super) fn pop(&self, class: SchedulingClass) -> Option<Task> {
        self.of(class).borrow_mut().pop_front()
    }

    pub(super) fn is_empty(&self, class: SchedulingClass) -> bool {
        self.of(class).borrow().is_empty()
    }
}

thread_local! {
    /// The inbox and the queues of the core that this thread runs.
    static HERE: RefCell<Option<(Arc<Inbox>, Rc<Ready>)>> = const { RefCell::new(None) };
}

/// Registers this thread as the executor of `inbox` until the guard is dropped.
pub(super) fn enter(inbox: &Arc<Inbox>, ready: &Rc<Ready>) -> EnterGuard {
    let before = HERE.replace(Some((Arc::clone(inbox), Rc::clone(ready))));
    assert!(before.is_none(), "a thread runs one core");
    EnterGuard
}

/// Guard returned by [`enter`].
pub(super) struct EnterGuard;

impl Drop for EnterGuard {
    fn drop(&mut self) {
        HERE.take();
    }
}

/// Queue of a core's tasks that other threads have woken.
pub(super) struct Inbox {
    tasks: SegQueue<Task>,
    asleep: AtomicBool,
    closed: AtomicBool,
    wake: Box<dyn Fn() + Send + Sync>,
}

impl Inbox {
    /// Creates an inbox. `wake` unparks the core and may be called from any thread.
    pub(super) fn new(wake: impl Fn() + Send + Sync + 'static) -> Arc<Self> {
        let (asleep, closed) = (AtomicBool::new(false), AtomicBool::new(false));
        Arc::new(Self { tasks: SegQueue::new(), asleep, closed, wake: Box::new(wake) })
    }

    /// Schedules a task from any thread. `yields` means that the task woke itself.
    pub(super) fn schedule(self: &Arc<Self>, task: Task, yields: bool) {
        let mut task = Some(task);
        // The thread-local is unavailable during thread exit; treat that as a cross-thread wake-up.
        let _ = HERE.try_with(|here| {
            if let Some((inbox, ready)) = &*here.borrow()
                && Arc::ptr_eq(inbox, self)
            {
                task.take().into_iter().for_each(|task| ready.push(task, yields));
            }
        });
        if let Some(task) = task {
            self.put(task);
        }
    }

    fn put(&self, task: Task) {
        if self.closed.load(Ordering::Acquire) {
            // A task may be dropped on its own core only, and that has ended.
            return std::mem::forget(task);
        }
        self.tasks.push(task);
        fence(Ordering::SeqCst);
        if self.asleep.load(Ordering::Relaxed) && self.asleep.swap(false, Ordering::Relaxed) {
            (self.wake)();
        }
    }

    /// Whether the inbox has no tasks.
    pub(super) fn is_empty(&self) -> bool {
        self.tasks.is_empty()
    }

    /// Pops the next task woken by another thread.
    pub(super) fn take(&self) -> Option<Task> {
        self.tasks.pop()
    }

    /// Marks the core as sleeping. Returns false if it must stay awake because the inbox is not
    /// empty.
    pub(super) fn prepare_park(&self) -> bool {
        self.asleep.store(true, Ordering::Relaxed);
        fence(Ordering::SeqCst);
        if self.tasks.is_empty() {
            return true;
        }
        self.awake();
        false
    }

    /// Marks the core as awake.
    pub(super) fn awake(&self) {
        self.asleep.store(false, Ordering::Relaxed);
    }

    /// Marks the core as stopped. Tasks woken from now on are leaked.
    pub(super) fn close(&self) {
        self.closed.store(true, Ordering::Release);
        while let Some(task) = self.tasks.pop() {
            std::mem::forget(task);
        }
    }
}
