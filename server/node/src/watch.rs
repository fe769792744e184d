//! A value that tasks of several cores wait for.
//!
//! Like tokio's `watch`, but waiters are woken in FIFO order. Tokio wakes them in random order,
//! which would make simulator runs nondeterministic.

use std::{
    pin::pin,
    sync::{Mutex, MutexGuard, PoisonError},
};
use tokio::sync::Notify;

/// A shared value whose changes can be awaited, with a deterministic wake-up order.
#[derive(Debug, Default)]
pub(crate) struct Watch<T> {
    value: Mutex<T>,
    changed: Notify,
}

impl<T> Watch<T> {
    pub(crate) fn new(value: T) -> Self {
        Self { value: Mutex::new(value), changed: Notify::new() }
    }

    fn lock(&self) -> MutexGuard<'_, T> {
        self.value.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Calls `f` with the current value.
    pub(crate) fn read<U>(&self, f: impl FnOnce(&T) -> U) -> U {
        f(&self.lock())
    }

    /// Modifies the value and wakes all waiters if `change` returns true.
    pub(crate) fn change(&self, change: impl FnOnce(&mut T) -> bool) {
        let changed = change(&mut self.lock());
        if changed {
            self.changed.notify_waiters();
        }
    }

    /// Waits until `find` returns `Some` for the value.
    pub(crate) async fn wait_for<U>(&self, mut find: impl FnMut(&T) -> Option<U>) -> U {
        loop {
            let mut changed = pin!(self.changed.notified());
            // From here on no change is missed.
            changed.as_mut().enable();
            let found = self.read(&mut find);
            match found {
                Some(found) => return found,
                None => changed.await,
            }
        }
    }
}
