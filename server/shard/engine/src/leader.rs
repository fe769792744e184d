//! The state that a shard has while it leads: its staged changes, and how far they have come.
//!
//! ```text
//!   ... applied | committed | appended | staged |
//! ```
//!
//! A [`Leader`] begins when the store has applied the whole log. It *ends* when the term changes or
//! a batch cannot be appended; the changes that were not appended by then never take effect.

use crate::{failure::Result, locks::Locks, workspace::Workspaces};
use bytes::Bytes;
use millpond_resources::MemoryPermit;
use millpond_runtime::{Offset, Term};
use millpond_shard::{CommitTime, ErrorKind, TransactionId, pending::Pending, state::State};
use std::cell::{Cell, RefCell};
use tokio::sync::Notify;

/// A shard's leadership in one term.
pub(crate) struct Leader {
    term: Term,
    locks: Locks,
    /// The staged changes, or why the leadership has ended.
    pending: RefCell<Result<Pending<MemoryPermit>>>,
    is_appending: Cell<bool>,
    appended: Cell<Offset>,
    /// Appended batches whose outcome is still to come.
    undecided: Cell<usize>,
    committed: Cell<Offset>,
    applied: Cell<Offset>,
    changed: Notify,
    /// In a capped collection: the key of a position up to which all documents are deleted.
    evicted_through: RefCell<Option<Bytes>>,
    /// The time of the first ballot's arrival. Earlier ballots may have gone to other leaders.
    ballots_since: Cell<Option<CommitTime>>,
    workspaces: RefCell<Workspaces>,
    /// Whether the workspaces include the transactions that earlier leaders have prepared.
    is_restored: Cell<bool>,
    /// The number of commands that wait for all transactions to end.
    drains: Cell<usize>,
    /// The writes outside of transactions that are executing their statements.
    running_writes: Cell<usize>,
    /// The number of commands that keep further ones from starting.
    write_holds: Cell<usize>,
}

/// One unit of a counter of a [`Leader`], until it is dropped.
pub(crate) struct Counted<'a> {
    leader: &'a Leader,
    counter: &'a Cell<usize>,
}

impl Drop for Counted<'_> {
    fn drop(&mut self) {
        // Only commands and the requests that they hold up wait for these counters.
        if self.leader.drains.get() + self.leader.write_holds.get() > 0 {
            self.leader.changed.notify_waiters();
        }
        self.counter.update(|count| count - 1);
    }
}

impl Leader {
    /// Begins after `state`, which must be that of the whole log, with so many prepared transactions.
    pub(crate) fn new(term: Term, state: State, prepared: u32) -> Self {
        Self {
            term,
            locks: Locks::default(),
            pending: RefCell::new(Ok(Pending::new(state, prepared))),
            is_appending: Cell::new(false),
            appended: Cell::new(state.end),
            undecided: Cell::new(0),
            committed: Cell::new(state.end),
            applied: Cell::new(state.end),
            changed: Notify::new(),
            evicted_through: RefCell::default(),
            ballots_since: Cell::new(None),
            workspaces: RefCell::default(),
            is_restored: Cell::new(prepared == 0),
            drains: Cell::new(0),
            running_writes: Cell::new(0),
            write_holds: Cell::new(0),
        }
    }

    pub(crate) fn term(&self) -> Term {
        self.term
    }

    pub(crate) fn locks(&self) -> &Locks {
        &self.locks
    }

    pub(crate) fn evicted_through(&self) -> Option<Bytes> {
        self.evicted_through.borrow().clone()
    }

    pub(crate) fn set_evicted_through(&self, position: Option<Bytes>) {
        self.evicted_through.replace(position);
    }

    /// Returns the time since which this leader knows all ballots. The first call sets it to `now`.
    pub(crate) fn ballots_since(&self, now: CommitTime) -> CommitTime {
        let since = self.ballots_since.get().unwrap_or(now);
        self.ballots_since.set(Some(since));
        since
    }

    /// Calls `access` with the staged changes. Fails once the leadership has ended.
    pub(crate) fn pending<T>(
        &self,
        access: impl FnOnce(&mut Pending<MemoryPermit>) -> T,
    ) -> Result<T> {
        self.pending.borrow_mut().as_mut().map(access).map_err(|cause| cause.clone())
    }

    /// Calls `access` with the transactions.
    pub(crate) fn workspaces<T>(&self, access: impl FnOnce(&mut Workspaces) -> T) -> T {
        access(&mut self.workspaces.borrow_mut())
    }

    pub(crate) fn has_transactions(&self) -> bool {
        !self.workspaces.borrow().is_empty()
    }

    /// Removes a transaction, and wakes the requests that wait for it.
    pub(crate) fn forget(&self, id: &TransactionId) {
        self.workspaces.borrow_mut().remove(id);
        self.changed.notify_waiters();
    }

    pub(crate) fn is_restored(&self) -> bool {
        self.is_restored.get()
    }

    pub(crate) fn set_restored(&self) {
        self.is_restored.set(true);
    }

    /// Whether new transactions must wait.
    pub(crate) fn is_draining(&self) -> bool {
        self.drains.get() > 0
    }

    /// Makes new transactions wait.
    pub(crate) fn hold_transactions(&self) -> Counted<'_> {
        self.count(&self.drains)
    }

    /// Makes new writes wait.
    pub(crate) fn hold_writes(&self) -> Counted<'_> {
        self.count(&self.write_holds)
    }

    /// Waits until a write may start, and counts it as running.
    pub(crate) async fn admit_write(&self) -> Result<Counted<'_>> {
        if self.write_holds.get() > 0 {
            Box::pin(self.wait_until(|| self.write_holds.get() == 0)).await?;
        }
        Ok(self.count(&self.running_writes))
    }

    pub(crate) fn has_running_writes(&self) -> bool {
        self.running_writes.get() > 0
    }

    fn count<'a>(&'a self, counter: &'a Cell<usize>) -> Counted<'a> {
        counter.update(|count| count + 1);
        Counted { leader: self, counter }
    }

    /// Waits until a condition on the transactions or the applied records holds. Fails once the
    /// leadership has ended.
    pub(crate) async fn wait_until(&self, holds: impl Fn() -> bool) -> Result<()> {
        loop {
            let changed = self.changed.notified();
            if self.pending(|_| ()).map(|()| holds())? {
                return Ok(());
            }
            changed.await;
        }
    }

    pub(crate) fn has_ended(&self) -> bool {
        self.pending.borrow().is_err()
    }

    /// Discards the staged changes, and fails the writes that need those not yet appended.
    pub(crate) fn end(&self, cause: ErrorKind) {
        if !self.has_ended() {
            *self.pending.borrow_mut() = Err(cause);
            self.changed.notify_waiters();
        }
    }

    /// Sets whether a task appends the staged batches, and returns whether one did before.
    pub(crate) fn set_appending(&self, is_appending: bool) -> bool {
        self.is_appending.replace(is_appending)
    }

    /// Records that the batch that ends at `end` is in the log.
    pub(crate) fn note_appended(&self, end: Offset) {
        self.appended.set(end);
        self.undecided.set(self.undecided.get() + 1);
    }

    /// Records the outcome of the batch that ends at `end`.
    pub(crate) fn note_decided(&self, end: Offset, outcome: Result<()>) {
        self.undecided.set(self.undecided.get() - 1);
        match outcome {
            Ok(()) => self.committed.set(self.committed.get().max(end)),
            Err(cause) => self.end(cause),
        }
        self.changed.notify_waiters();
    }

    /// Records that the store has the records before `end`. They may be those of a later leader.
    pub(crate) fn note_applied(&self, end: Offset) {
        self.applied.set(end);
        self.workspaces.borrow_mut().release(end);
        if self.pending(|pending| pending.release(end)).is_ok() {
            self.changed.notify_waiters();
        }
    }

    /// Whether the change that was staged at `offset` is in the log, or may still get there.
    pub(crate) fn may_commit(&self, offset: Offset) -> bool {
        offset < self.appended.get() || !self.has_ended()
    }

    /// Waits until the changes staged before `end` are committed, and visible to all later reads.
    ///
    /// They are visible once they are applied, or once the leadership has ended, because the next
    /// [`Leader`] applies them first. The batches of a leadership transfer commit that way.
    pub(crate) async fn wait_visible(&self, end: Offset) -> Result<()> {
        loop {
            let changed = self.changed.notified();
            if self.committed.get() >= end && (self.applied.get() >= end || self.has_ended()) {
                return Ok(());
            }
            if self.appended.get() < end || self.undecided.get() == 0 {
                self.pending(|_| ())?;
            }
            changed.await;
        }
    }

    /// Waits until the store has the changes staged before `end`.
    pub(crate) async fn wait_applied(&self, end: Offset) -> Result<()> {
        self.wait_visible(end).await?;
        self.pending(|_| ())
    }
}
