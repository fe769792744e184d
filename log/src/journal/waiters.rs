//! Tasks waiting for a journal sync. They wake in LSN order; a cancelled waiter is removed.

use crate::lsn::Lsn;
use std::{collections::BTreeMap, task::Waker};

/// Wakers ordered by the LSN they wait for.
#[derive(Debug, Default)]
pub(crate) struct Waiters {
    waiting: BTreeMap<(Lsn, u64), Waker>,
    next_ticket: u64,
}

impl Waiters {
    /// Registers `waker` for `lsn`. Returns a ticket to update or withdraw the registration.
    pub(crate) fn register(&mut self, lsn: Lsn, ticket: Option<u64>, waker: &Waker) -> u64 {
        let ticket = ticket.unwrap_or_else(|| {
            self.next_ticket += 1;
            self.next_ticket
        });
        let held = self.waiting.entry((lsn, ticket)).or_insert_with(|| waker.clone());
        held.clone_from(waker);
        ticket
    }

    /// Cancels a registration.
    pub(crate) fn withdraw(&mut self, lsn: Lsn, ticket: u64) {
        self.waiting.remove(&(lsn, ticket));
    }

    /// Removes the wakers for LSNs up to `lsn`, in order. Wake them outside any borrow.
    pub(crate) fn take(&mut self, lsn: Lsn) -> impl Iterator<Item = Waker> + use<> {
        let later = self.waiting.split_off(&(lsn.next(), 0));
        std::mem::replace(&mut self.waiting, later).into_values()
    }

    /// Removes all wakers.
    pub(crate) fn take_all(&mut self) -> impl Iterator<Item = Waker> + use<> {
        std::mem::take(&mut self.waiting).into_values()
    }
}
