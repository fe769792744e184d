//! The memtable that takes writes and the one being flushed.

use crate::memtable::Memtable;
use millpond_runtime::Nanos;
use std::{cell::RefCell, rc::Rc};

/// A memtable that cursors can hold while they wait for the disk.
pub(crate) type SharedMemtable = Rc<RefCell<Memtable>>;

pub(crate) struct Memtables {
    active: SharedMemtable,
    frozen: Option<SharedMemtable>,
    /// When the active memtable was first written.
    dirty_since: Option<Nanos>,
    is_flush_requested: bool,
    /// Number of completed flushes.
    flushes: u64,
    bytes_max: usize,
}

impl Memtables {
    /// Creates an empty memtable. `bytes_max` applies to each memtable.
    pub(crate) fn new(bytes_max: usize) -> Self {
        Self {
            active: Rc::new(RefCell::new(Memtable::new(bytes_max))),
            frozen: None,
            dirty_since: None,
            is_flush_requested: false,
            flushes: 0,
            bytes_max,
        }
    }

    /// Returns the memtables, the newest first.
    pub(crate) fn iter(&self) -> impl Iterator<Item = &SharedMemtable> {
        std::iter::once(&self.active).chain(&self.frozen)
    }

    pub(crate) fn frozen(&self) -> Option<SharedMemtable> {
        self.frozen.clone()
    }

    pub(crate) fn dirty_since(&self) -> Option<Nanos> {
        self.dirty_since
    }

    pub(crate) fn flushes(&self) -> u64 {
        self.flushes
    }

    pub(crate) fn has_capacity(&self) -> bool {
        !self.active.borrow().is_full()
    }

    /// Changes the active memtable. Returns whether the flush task must be woken.
    pub(crate) fn write(
        &mut self,
        now: impl FnOnce() -> Nanos,
        change: impl FnOnce(&mut Memtable),
    ) -> bool {
        change(&mut self.active.borrow_mut());
        let was_clean = self.dirty_since.is_none();
        self.dirty_since.get_or_insert_with(now);
        self.freeze_if_due() || was_clean
    }

    /// Requests a flush, and returns the number of flushes at which all writes so far are durable.
    pub(crate) fn request_flush(&mut self) -> u64 {
        self.is_flush_requested = self.dirty_since.is_some();
        self.freeze_if_due();
        self.flushes + u64::from(self.frozen.is_some()) + u64::from(self.is_flush_requested)
    }

    /// Releases the frozen memtable, whose entries are in tables now.
    pub(crate) fn finish_flush(&mut self) {
        self.frozen = None;
        self.flushes += 1;
        self.freeze_if_due();
    }

    fn freeze_if_due(&mut self) -> bool {
        let is_due = self.frozen.is_none() && (self.is_flush_requested || !self.has_capacity());
        if is_due {
            let frozen = Some(Rc::clone(&self.active));
            *self = Self { frozen, flushes: self.flushes, ..Self::new(self.bytes_max) };
        }
        is_due
    }
}
