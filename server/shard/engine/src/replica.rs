//! A shard while it is in use. An idle shard has no [`Replica`]: all of its state is in the store.

use crate::{failure::Result, indexes::Indexes, leader::Leader, past::Pasts, storage::Storage};
use millpond_runtime::{Nanos, Offset, Term};
use millpond_shard::ErrorKind;
use std::{
    cell::{Cell, RefCell},
    rc::Rc,
};

/// Maintenance ticks without use after which a shard is idle. They must outlast a ceiling, or the
/// next [`Leader`] would begin ahead of the clock.
const IDLE_TICKS: u8 = 8;

/// The local replica of a shard, for one incarnation of its store.
pub(crate) struct Replica {
    storage: Storage,
    indexes: Indexes,
    /// The number of snapshots that the log had installed when the incarnation was created.
    installs: u32,
    leader: RefCell<Option<Rc<Leader>>>,
    /// Why the last attempt to apply records failed.
    failure: RefCell<Option<ErrorKind>>,
    unused_ticks: Cell<u8>,
    /// Whether a change stream has read the shard since it was last idle.
    is_watched: Cell<bool>,
    pasts: RefCell<Pasts>,
    /// At a follower: the last time at which it is known to have had all that was committed.
    pub(crate) current_at: Cell<Option<Nanos>>,
}

impl Replica {
    pub(crate) fn new(storage: Storage, indexes: Indexes, installs: u32) -> Self {
        Self {
            storage,
            indexes,
            installs,
            leader: RefCell::default(),
            failure: RefCell::default(),
            unused_ticks: Cell::new(0),
            is_watched: Cell::new(false),
            pasts: RefCell::default(),
            current_at: Cell::new(None),
        }
    }

    pub(crate) fn storage(&self) -> &Storage {
        &self.storage
    }

    pub(crate) fn indexes(&self) -> &Indexes {
        &self.indexes
    }

    pub(crate) fn pasts(&self) -> &RefCell<Pasts> {
        &self.pasts
    }

    pub(crate) fn installs(&self) -> u32 {
        self.installs
    }

    /// The offset of the next record to apply.
    pub(crate) fn applied(&self) -> Offset {
        self.storage.state().end
    }

    /// Returns the leader state of a replica that serves in `term` and whose log ends at `log_end`.
    /// `None` means that earlier records are still to be applied.
    pub(crate) fn lead(&self, term: Term, log_end: Offset) -> Result<Option<Rc<Leader>>> {
        if let Some(failure) = &*self.failure.borrow() {
            return Err(failure.clone());
        }
        self.note_term(Some(term));
        let mut leader = self.leader.borrow_mut();
        if leader.is_none() && self.applied() == log_end {
            self.storage.note_complete();
            *leader = Some(Rc::new(Leader::new(
                term,
                self.storage.state(),
                self.storage.backlog().count,
            )));
        }
        Ok(leader.clone())
    }

    /// Discards the leader state unless it is of `term`, in which the replica now serves.
    pub(crate) fn note_term(&self, term: Option<Term>) {
        let is_over = |leader: &mut Rc<Leader>| leader.has_ended() || Some(leader.term()) != term;
        if let Some(leader) = self.leader.borrow_mut().take_if(is_over) {
            leader.end(ErrorKind::NotLeader(None));
        }
    }

    /// Wakes the writes whose records the store has applied.
    pub(crate) fn note_applied(&self) {
        if let Some(leader) = &*self.leader.borrow() {
            leader.note_applied(self.applied());
        }
    }

    /// Sets why records cannot be applied, if so. Requests fail meanwhile.
    pub(crate) fn set_failure(&self, failure: Option<ErrorKind>) {
        if failure.is_some() {
            self.note_term(None);
        }
        self.failure.replace(failure);
    }

    pub(crate) fn leads(&self) -> bool {
        self.leader.borrow().is_some()
    }

    pub(crate) fn has_failed(&self) -> bool {
        self.failure.borrow().is_some()
    }

    /// Whether the shard has a prepared transaction, or its leader an open one.
    pub(crate) fn has_transactions(&self) -> bool {
        self.storage.backlog().count > 0
            || self.leader.borrow().as_ref().is_some_and(|leader| leader.has_transactions())
    }

    /// Whether its leader has changes that are not applied yet.
    pub(crate) fn has_staged(&self) -> bool {
        let is_ahead = |it: &Rc<Leader>| it.pending(|it| it.state().end > self.applied());
        self.leader.borrow().as_ref().is_some_and(|leader| is_ahead(leader).unwrap_or(false))
    }

    pub(crate) fn note_watched(&self) {
        self.is_watched.set(true);
    }

    pub(crate) fn is_watched(&self) -> bool {
        self.is_watched.get()
    }

    pub(crate) fn note_used(&self) {
        self.unused_ticks.set(0);
    }

    /// Counts a maintenance tick. Returns whether the replica is idle, and no task refers to it.
    pub(crate) fn tick(self: &Rc<Self>) -> bool {
        self.pasts.borrow_mut().tick();
        let is_writing = self.leader.borrow().as_ref().is_some_and(|l| Rc::strong_count(l) > 1);
        let is_used = is_writing || Rc::strong_count(self) > 1 || self.has_transactions();
        self.unused_ticks.set(if is_used { 0 } else { self.unused_ticks.get().saturating_add(1) });
        self.unused_ticks.get() >= IDLE_TICKS
    }
}
