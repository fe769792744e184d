//! State shared by the tasks of one log directory.

use crate::{
    backlog::{Backlog, Fill},
    capacity_queue::CapacityQueue,
    clock::Clock,
    config::LogConfig,
    error::{LogError, Result},
    groups::Groups,
    history::Room,
    journal::{
        Journal,
        batch::AfterSync,
        checkpoint::encode_group,
        format::{FRAME_HEAD_BYTES, FrameHead, FrameKind},
        layout::Class,
    },
    lsn::Lsn,
    pins::Pins,
    store::Store,
    types::{Advance, DiskUse},
};
use millpond_runtime::{GroupId, Rt, Runtime, SchedulingClass, budget::Budget};
use std::{
    cell::{Cell, RefCell},
    path::PathBuf,
    rc::Rc,
    time::Duration,
};
use tokio::sync::Notify;

type OnAdvance = Rc<dyn Fn(&[Advance])>;

/// Selects the groups that this node applies retention to.
type RetentionFilter = Box<dyn Fn(GroupId) -> bool>;

/// An open log directory: the journal, groups and segment store shared by its tasks.
pub(crate) struct LogDir {
    pub(crate) rt: Runtime,
    pub(crate) dir: PathBuf,
    pub(crate) journal: Journal,
    pub(crate) groups: RefCell<Groups>,
    pub(crate) store: Rc<Store>,
    /// The memory limit of the tail; at most the configured one.
    pub(crate) tail_bytes_max: Cell<usize>,
    pub(crate) backlog: Backlog,
    /// See [`crate::Log::set_working_bytes`].
    pub(crate) working_bytes: Cell<u64>,
    pub(crate) pins: Pins,
    /// Wakes the task that flushes the backlog.
    pub(crate) wake_backlog: Notify,
    /// Wakes the flusher.
    pub(crate) wake_flusher: Notify,
    /// Wakes the task that writes checkpoints in steps.
    pub(crate) wake_checkpointer: Notify,
    capacity: Notify,
    pub(crate) capacity_queue: CapacityQueue,
    callbacks: RefCell<Vec<OnAdvance>>,
    pub(crate) clock: Clock,
    retention_filter: RefCell<Option<RetentionFilter>>,
    tasks: Cell<usize>,
    task_ended: Notify,
    /// Wakes sleeping tasks on close.
    pub(crate) closing: Notify,
}

impl LogDir {
    pub(crate) fn new(
        rt: Runtime,
        dir: PathBuf,
        journal: Journal,
        groups: Groups,
        store: Rc<Store>,
    ) -> Self {
        Self {
            rt,
            dir,
            tail_bytes_max: Cell::new(journal.config.tail_bytes_max),
            journal,
            groups: RefCell::new(groups),
            store,
            backlog: Backlog::default(),
            working_bytes: Cell::new(0),
            pins: Pins::default(),
            wake_backlog: Notify::new(),
            wake_flusher: Notify::new(),
            wake_checkpointer: Notify::new(),
            capacity: Notify::new(),
            capacity_queue: CapacityQueue::default(),
            callbacks: RefCell::default(),
            clock: Clock::default(),
            retention_filter: RefCell::default(),
            tasks: Cell::new(0),
            task_ended: Notify::new(),
            closing: Notify::new(),
        }
    }

    pub(crate) fn config(&self) -> &LogConfig {
        &self.journal.config
    }

    /// Returns the rate limit of background work.
    pub(crate) fn budget(&self) -> &Rc<Budget> {
        self.store.cache().budget()
    }

    /// Spawns a task that `join` waits for.
    pub(crate) fn start(
        self: &Rc<Self>,
        name: &'static str,
        class: SchedulingClass,
        task: impl Future<Output = ()> + 'static,
    ) {
        let log_dir = self.clone();
        self.tasks.set(self.tasks.get() + 1);
        self.rt.spawn(name, class, async move {
            task.await;
            log_dir.tasks.set(log_dir.tasks.get() - 1);
            log_dir.task_ended.notify_waiters();
        });
    }

    /// Waits until at most `left` tasks run.
    pub(crate) async fn join(&self, left: usize) {
        loop {
            let ended = self.task_ended.notified();
            if self.tasks.get() <= left {
                return;
            }
            ended.await;
        }
    }

    pub(crate) fn stopping(&self) -> bool {
        let state = self.journal.state.borrow();
        state.closing || state.stopped.is_some()
    }

    /// Stops the journal and halts the node after an unrecoverable error.
    pub(crate) fn fail(&self, why: &str) -> ! {
        self.journal.stop(why);
        self.rt.halt(why)
    }

    pub(crate) fn set_retention_filter(&self, filter: RetentionFilter) {
        self.retention_filter.replace(Some(filter));
    }

    /// Whether this node applies retention to the group.
    pub(crate) fn decides_retention(&self, group: GroupId) -> bool {
        self.retention_filter.borrow().as_ref().is_none_or(|decides| decides(group))
    }

    pub(crate) fn on_advance(&self, callback: OnAdvance) {
        self.callbacks.borrow_mut().push(callback);
    }

    pub(crate) fn advanced(&self, advances: &[Advance]) {
        let callbacks = self.callbacks.borrow().clone();
        for callback in callbacks {
            callback(advances);
        }
    }

    /// Wakes tasks after a journal commit. `released` is set if the commit recorded flushed,
    /// trimmed or dropped entries.
    pub(crate) fn after_commit(&self, released: bool) {
        let pressure = self.pressure();
        if released || pressure.is_any() || self.groups.borrow().has_ready() {
            self.wake_flusher.notify_one();
        }
        let has_backlog = self.groups.borrow().usage().spilled > 0
            || self.journal.state.borrow().retained.len() > 0;
        let grew = self.groups.borrow_mut().take_backlog_grew();
        if grew || (has_backlog && (released || pressure.is_any())) {
            self.wake_backlog.notify_one();
        }
        if released || pressure.files {
            self.journal.files.notify_one();
        }
        self.capacity_changed();
    }

    /// Returns the reasons to flush groups below their threshold.
    pub(crate) fn pressure(&self) -> Pressure {
        let config = self.config();
        let (groups, journal) = (self.groups.borrow(), self.journal.state.borrow());
        // Appends continue near the reserve, and deletes within it, with the files that exist.
        let must_recycle = journal.lacks_file && journal.live.len() > 1;
        let usage = groups.usage();
        // Unsynced entries of deferred groups are spilled after their sync.
        let exempt = usage.spillable.min(self.spillable_bytes_min() + journal.unsynced_bytes);
        Pressure {
            memory: usage.unflushed_memory() - exempt > self.tail_bytes_max.get() / 2,
            files: must_recycle || journal.live.len() > config.journal_files_max / 2,
        }
    }

    /// Whether deferred groups should spill entries: unflushed entries take half of the tail.
    pub(crate) fn must_spill(&self) -> bool {
        let usage = self.groups.borrow().usage();
        usage.unflushed_memory() > self.tail_bytes_max.get() / 2
            && usage.spillable > self.spillable_bytes_min()
    }

    /// Returns the memory that deferred groups keep for consumers at the log end, however much the
    /// other groups use. It never takes the space that appends need.
    fn spillable_bytes_min(&self) -> usize {
        (self.tail_bytes_max.get() / 2).saturating_sub(self.config().tail_spare_bytes()) / 4
    }

    /// Returns the fill of the backlog, were another journal file retained.
    pub(crate) fn backlog_fill(&self) -> Fill {
        let journal = self.journal.state.borrow();
        if journal.lacks_file {
            return Fill::Full;
        }
        let disk_bytes = journal.retained.bytes() + self.config().journal_file_bytes;
        self.backlog.fill(
            disk_bytes,
            self.groups.borrow().usage().spilled_overhead,
            self.tail_bytes_max.get(),
        )
    }

    /// Whether the backlog has room for another journal file.
    pub(crate) fn may_retain(&self) -> bool {
        !self.journal.state.borrow().lacks_file
            && self.backlog.may_retain(self.backlog_fill(), self.config().journal_file_bytes)
    }

    /// Whether a batch of the maximum size would be accepted.
    pub(crate) fn has_capacity(&self) -> bool {
        self.has_capacity_after(0, 0, DiskUse::Normal)
    }

    /// Whether a batch of the maximum size would be accepted after `entries` more entries totalling
    /// `bytes`.
    pub(crate) fn has_capacity_after(&self, entries: usize, bytes: usize, disk: DiskUse) -> bool {
        let config = self.config();
        let spare = config.tail_spare_bytes();
        self.journal.has_capacity_after(entries, bytes, disk)
            && self.groups.borrow().usage().unflushed_memory() + bytes + spare
                <= self.tail_bytes_max.get()
    }

    pub(crate) fn capacity_changed(&self) {
        let has_capacity = self.has_capacity();
        let now = self.rt.mono();
        self.journal.state.borrow_mut().load.record_capacity(now, has_capacity);
        if has_capacity || self.stopping() {
            self.capacity.notify_waiters();
        }
    }

    pub(crate) async fn wait_for_capacity(&self) {
        loop {
            let changed = self.capacity.notified();
            if self.has_capacity() || self.stopping() {
                return;
            }
            changed.await;
        }
    }

    /// Whether the group exists and is a replica.
    pub(crate) fn is_replica(&self, group: GroupId) -> bool {
        self.groups.borrow().get(group).is_some_and(|g| g.replica.is_some())
    }

    /// Records a finding, unless the group has been dropped.
    pub(crate) fn add_finding(&self, group: GroupId, error: &LogError) {
        if self.groups.borrow().get(group).is_some() {
            self.store.damage.add_finding(group, error);
        }
    }

    /// Passes a read result through. Corruption makes a replica suspect, and is a finding if there
    /// is no other copy.
    pub(crate) fn record_read_error<T>(&self, group: GroupId, read: Result<T>) -> Result<T> {
        read.map_err(|error| {
            if !error.is_damage() {
                return error;
            }
            if !self.is_replica(group) || self.store.damage.is_only_copy(group) {
                self.add_finding(group, &error);
                return error;
            }
            self.store.damage.suspect(group);
            match error {
                LogError::Damaged { .. } => error,
                error => LogError::Damaged { group, what: error.to_string() },
            }
        })
    }

    /// Returns the frames that a new journal file begins with.
    pub(crate) fn opening_frames(&self) -> Vec<(FrameHead, Vec<u8>)> {
        let groups = self.groups.borrow();
        if groups.len() <= self.config().checkpoint_groups_max {
            return groups.checkpoint();
        }
        vec![(FrameHead::control(FrameKind::StepsBegin, GroupId(0)), Vec::new())]
    }

    /// Reserves journal space for a frame of `group` with `len` bytes of payload. If the file has
    /// its checkpoint in steps, first adds the group's state unless the file has it.
    pub(crate) fn reserve(&self, group: GroupId, len: usize, class: Class) -> Result<()> {
        let list = || {
            let in_steps = self.journal.state.borrow().in_steps;
            if !in_steps {
                return Ok(false);
            }
            self.list_group(group, self.journal.file_seq(), FRAME_HEAD_BYTES + len, class)
        };
        if !list()? {
            self.journal.reserve(len, class, || self.opening_frames())?;
            // That may have started a new file.
            list()?;
        }
        Ok(())
    }

    /// Reserves `len` bytes in one journal commit for entries of these groups.
    pub(crate) fn reserve_for_all(
        &self,
        groups: impl Iterator<Item = GroupId> + Clone,
        len: usize,
    ) -> Result<()> {
        loop {
            let (file, in_steps) = (self.journal.file_seq(), self.journal.state.borrow().in_steps);
            for group in groups.clone().filter(|_| in_steps) {
                self.list_group(group, file, 0, Class::Entry)?;
            }
            self.journal.reserve(len, Class::Entry, || self.opening_frames())?;
            // A new file needs the state of the groups again.
            if self.journal.file_seq() == file {
                return Ok(());
            }
        }
    }

    /// Adds a group's state to the journal and reserves `more` bytes after it. Returns false and
    /// does neither if the group is unknown, or has its state in `first_file` or a later one.
    pub(crate) fn list_group(
        &self,
        group: GroupId,
        first_file: u64,
        more: usize,
        class: Class,
    ) -> Result<bool> {
        let mut state = Vec::new();
        match self.groups.borrow().get(group) {
            Some(g) if g.listed_in < first_file => encode_group(g, &mut state),
            _ => return Ok(false),
        }
        self.journal.reserve(state.len() + more, class, || self.opening_frames())?;
        self.journal.put(&FrameHead::control(FrameKind::CheckpointGroup, group), &state, None);
        if let Some(g) = self.groups.borrow_mut().get_mut(group) {
            g.listed_in = self.journal.file_seq();
        }
        Ok(true)
    }

    /// Appends a control frame to the journal.
    pub(crate) fn put_control(
        &self,
        class: Class,
        kind: FrameKind,
        group: GroupId,
        payload: &[u8],
        then: Option<AfterSync>,
    ) -> Result<Lsn> {
        self.put_control_with(class, FrameHead::control(kind, group), payload, then)
    }

    /// Appends a control frame with the given head.
    pub(crate) fn put_control_with(
        &self,
        class: Class,
        head: FrameHead,
        payload: &[u8],
        then: Option<AfterSync>,
    ) -> Result<Lsn> {
        if self.journal.state.borrow().closing {
            return Err(LogError::Stopped { why: "closing".into() });
        }
        self.reserve(head.group, payload.len(), class)?;
        Ok(self.journal.put(&head, payload, then))
    }

    /// See [`crate::Log::close`].
    pub(crate) async fn close(&self) {
        self.journal.state.borrow_mut().closing = true;
        self.journal.work.notify_one();
        self.journal.files.notify_one();
        self.journal.idle.notify_one();
        self.wake_flusher.notify_one();
        self.wake_backlog.notify_one();
        self.wake_checkpointer.notify_one();
        self.closing.notify_waiters();
        self.capacity.notify_waiters();
        self.join(0).await;
    }

    /// Sleeps, waking early if the log closes.
    pub(crate) async fn sleep_or_close(&self, how_long: Duration) {
        let closing = self.closing.notified();
        if !self.stopping() {
            futures_lite::future::or(self.rt.sleep(how_long), closing).await;
        }
    }

    /// Whether the free space was below the reserve at the last check.
    pub(crate) fn is_disk_full(&self) -> bool {
        self.journal.state.borrow().disk_low.is_some()
    }

    /// Refreshes the free disk space. Appends are rejected while it is below the reserve, or too
    /// small for a journal that has no file to recycle.
    pub(crate) async fn check_disk_space(&self) {
        let reserve = self.config().disk_reserve_bytes;
        let Ok(space) = self.rt.space(&self.dir).await else { return };
        let room = Room::of(space.free, reserve.saturating_add(self.working_bytes.get()), reserve);
        self.pins.set_disk_short(room < Room::Ample);
        let before = self.backlog_fill();
        self.backlog.set_space(space, self.config());
        if self.backlog_fill() != before {
            self.journal.files.notify_one();
            self.wake_flusher.notify_one();
        }
        let low = space.free < reserve || self.journal.is_exhausted();
        let was_low = {
            let mut state = self.journal.state.borrow_mut();
            state.stats.disk_full = low;
            std::mem::replace(&mut state.disk_low, low.then_some(space.free)).is_some()
        };
        if low && !was_low {
            tracing::warn!(
                dir = %self.dir.display(),
                free = space.free,
                reserve,
                "the disk is full: appends are refused"
            );
        }
        if was_low && !low {
            tracing::info!(
                dir = %self.dir.display(),
                free = space.free,
                "disk space is available again"
            );
            self.journal.files.notify_one();
            self.wake_flusher.notify_one();
            self.capacity_changed();
        }
    }

    /// Fails if using `bytes` more of the disk would leave less than `reserve`.
    pub(crate) async fn ensure_disk_space(&self, bytes: u64, reserve: u64) -> Result<()> {
        let space = self.rt.space(&self.dir).await?;
        if space.free < bytes + reserve {
            return Err(LogError::DiskFull { dir: self.dir.clone(), free: space.free, reserve });
        }
        Ok(())
    }
}

/// Reasons to flush early.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Pressure {
    /// The tail takes too much memory.
    pub(crate) memory: bool,
    /// Too many journal files are live; the oldest should be freed.
    pub(crate) files: bool,
}

impl Pressure {
    pub(crate) const fn is_any(self) -> bool {
        self.memory || self.files
    }
}
