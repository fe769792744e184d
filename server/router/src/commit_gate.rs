//! Holds commits back for a moment, so that a region finds a state that divides no transaction.
//!
//! The gate only makes such a state likely. Its user verifies that it has found one.

use millpond_runtime::{Nanos, Rt, Runtime, rt::timeout};
use std::{cell::Cell, time::Duration};
use tokio::sync::Notify;

/// The gate of one core, for the transactions that write to topics or collections with a home.
#[derive(Default)]
pub struct CommitGate {
    closed_until: Cell<Nanos>,
    running: Cell<usize>,
    opened: Notify,
    drained: Notify,
}

/// A commit that has passed the gate. Dropping this ends it.
pub struct Admission<'a>(&'a CommitGate);

impl Drop for Admission<'_> {
    fn drop(&mut self) {
        self.0.running.update(|count| count - 1);
        self.0.drained.notify_waiters();
    }
}

impl CommitGate {
    /// Waits until the gate is open, if it applies to the commit.
    pub async fn admit(&self, rt: &Runtime, applies: bool) -> Option<Admission<'_>> {
        if !applies {
            return None;
        }
        while let left @ 1.. = self.closed_until.get().saturating_sub(rt.mono()) {
            // The gate also opens by itself.
            let _ = timeout(rt, Duration::from_nanos(left), self.opened.notified()).await;
        }
        self.running.update(|count| count + 1);
        Some(Admission(self))
    }

    /// Closes the gate until a monotonic time, and waits until the commits behind it have ended.
    pub async fn close(&self, until: Nanos) {
        self.closed_until.set(until);
        while self.running.get() > 0 {
            self.drained.notified().await;
        }
    }

    /// Opens the gate.
    pub fn open(&self) {
        self.closed_until.set(0);
        self.opened.notify_waiters();
    }
}
