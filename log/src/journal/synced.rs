//! Waits until the journal is durable up to an LSN.

use super::Journal;
use crate::{
    error::{LogError, Result},
    lsn::Lsn,
};
use std::{
    pin::Pin,
    task::{Context, Poll},
};

impl Journal {
    /// Waits until everything up to `lsn` is synced. Fails if the journal stops first.
    pub(crate) async fn synced(&self, lsn: Lsn) -> Result<()> {
        Synced { journal: self, lsn, ticket: None }.await
    }
}

/// Future that waits for a sync. Deregisters its waker when dropped.
struct Synced<'a> {
    journal: &'a Journal,
    lsn: Lsn,
    ticket: Option<u64>,
}

impl Future for Synced<'_> {
    type Output = Result<()>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let mut state = self.journal.state.borrow_mut();
        if state.synced_lsn >= self.lsn {
            return Poll::Ready(Ok(()));
        }
        if let Some(why) = &state.stopped {
            return Poll::Ready(Err(LogError::Stopped { why: why.clone() }));
        }
        let ticket = state.waiters.register(self.lsn, self.ticket, cx.waker());
        drop(state);
        self.ticket = Some(ticket);
        Poll::Pending
    }
}

impl Drop for Synced<'_> {
    fn drop(&mut self) {
        if let Some(ticket) = self.ticket {
            self.journal.state.borrow_mut().waiters.withdraw(self.lsn, ticket);
        }
    }
}
