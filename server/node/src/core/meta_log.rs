//! Progress of the metadata log. Only core 0 uses it.

use crate::core::lifecycle::Lifecycle;
use millpond_partition::CoreStopped;
use millpond_runtime::Offset;
use std::{
    cell::{Cell, RefCell},
    ops::Range,
};
use tokio::sync::Notify;

/// Serializes catalog changes and tracks how much of the metadata log all cores have applied.
#[derive(Default)]
pub(crate) struct MetaLog {
    change_lock: tokio::sync::Mutex<()>,
    applied_end: Cell<Offset>,
    /// Notified when `applied_end` advances or the core stops.
    changed: Notify,
    /// Set when a snapshot has replaced the log and the catalog has not been reloaded yet.
    replaced: Cell<bool>,
    /// Producer numbers that are reserved in the log and not yet used.
    producer_numbers: RefCell<Range<u64>>,
}

impl MetaLog {
    /// Acquires the lock that is held from planning a change until it is applied.
    pub(crate) async fn lock(&self) -> tokio::sync::MutexGuard<'_, ()> {
        self.change_lock.lock().await
    }

    /// The next offset to apply.
    pub(crate) fn applied_end(&self) -> Offset {
        self.applied_end.get()
    }

    /// Records that all cores have applied the log up to `end`, exclusive.
    pub(crate) fn set_applied_end(&self, end: Offset) {
        self.applied_end.set(end);
        self.wake();
    }

    /// Waits until the metadata log is applied up to `offset`, exclusive. Core 0 only.
    pub(crate) async fn wait_applied(
        &self,
        offset: Offset,
        lifecycle: &Lifecycle,
    ) -> Result<(), CoreStopped> {
        loop {
            let mut applied = std::pin::pin!(self.changed.notified());
            applied.as_mut().enable();
            if self.applied_end.get() >= offset {
                return Ok(());
            }
            if lifecycle.is_stopping() {
                return Err(CoreStopped);
            }
            applied.await;
        }
    }

    pub(super) fn wake(&self) {
        self.changed.notify_waiters();
    }

    pub(super) fn note_replaced(&self) {
        self.replaced.set(true);
    }

    /// Whether a snapshot has replaced the log since the last call.
    pub(crate) fn take_replaced(&self) -> bool {
        self.replaced.take()
    }

    pub(crate) fn next_producer_number(&self) -> Option<u64> {
        self.producer_numbers.borrow_mut().next()
    }

    pub(crate) fn has_producer_numbers(&self) -> bool {
        !self.producer_numbers.borrow().is_empty()
    }

    /// Makes numbers available whose reservation is committed.
    pub(crate) fn set_producer_numbers(&self, numbers: Range<u64>) {
        self.producer_numbers.replace(numbers);
    }
}
