//! Whether a store is open and undamaged, and waiting for changes of its state.

use crate::error::{Result, StoreError};
use std::cell::{Cell, RefCell};
use tokio::sync::Notify;

#[derive(Default)]
pub(crate) struct Status {
    /// Signalled for everything that a task can wait for, but not for each write.
    changed: Notify,
    is_closed: Cell<bool>,
    damage: RefCell<Option<StoreError>>,
    tasks: Cell<usize>,
}

impl Status {
    pub(crate) fn notify(&self) {
        self.changed.notify_waiters();
    }

    /// Calls `check` now and after each notification, until it returns a value or the store closes.
    pub(crate) async fn wait_for<T>(&self, mut check: impl FnMut() -> Option<T>) -> Result<T> {
        loop {
            self.check_open()?;
            match check() {
                Some(value) => return Ok(value),
                None => self.changed.notified().await,
            }
        }
    }

    /// Waits until `condition` holds. Fails if the store is closed.
    pub(crate) async fn wait_until(&self, condition: impl Fn() -> bool) -> Result<()> {
        self.wait_for(|| condition().then_some(())).await
    }

    /// Waits for `timer`, or until `condition` holds. Fails if the store is closed.
    pub(crate) async fn sleep_unless(
        &self,
        timer: impl Future<Output = ()>,
        condition: impl Fn() -> bool,
    ) -> Result<()> {
        let elapsed = async {
            timer.await;
            Ok(())
        };
        futures_lite::future::or(self.wait_until(condition), elapsed).await
    }

    pub(crate) fn check_open(&self) -> Result<()> {
        if self.is_closed.get() { Err(StoreError::Closed) } else { Ok(()) }
    }

    pub(crate) fn close(&self) {
        self.is_closed.set(true);
        self.notify();
    }

    pub(crate) fn damage(&self) -> Option<StoreError> {
        self.damage.borrow().clone()
    }

    /// Records the first damage.
    pub(crate) fn set_damage(&self, error: &StoreError) {
        if self.damage.borrow().is_none() {
            tracing::error!(%error, "the document store is damaged");
            self.damage.replace(Some(error.clone()));
            self.notify();
        }
    }

    pub(crate) fn clear_damage(&self) {
        self.damage.take();
        self.notify();
    }

    pub(crate) fn has_tasks(&self) -> bool {
        self.tasks.get() > 0
    }

    pub(crate) fn task_started(&self) {
        self.tasks.update(|tasks| tasks + 1);
    }

    pub(crate) fn task_ended(&self) {
        self.tasks.update(|tasks| tasks - 1);
        self.notify();
    }

    pub(crate) async fn join_tasks(&self) {
        while self.has_tasks() {
            self.changed.notified().await;
        }
    }
}
