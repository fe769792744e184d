//! Waits until the journal is durable up to an LSN.

use super::Journal;
use crate::{
    error::{LogError, Result},
    lsn::Lsn,
};
use millpond_runtime::Rt;
use std::{
    pin::Pin,
    task::{Context, Poll},
};

impl<R: Rt> Journal<R> {
    /// Waits until everything up to `lsn` is synced. Fails if the journal stops first.
    pub(crate) async fn synced(&self, lsn: Lsn) -> Result<()> {
        Synced { journal: self, lsn, ticket: None }.await
    }
}

/// Future that waits for a sync. Deregisters its waker when dropped.
struct Synced<'a, R: Rt> {
    journal: &'a Journal<R>,
    lsn: Lsn,
    ticket: Option<u64>,
}

impl<R: Rt> Future for Synced<'_, R> {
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

impl<R: Rt> Drop for Synced<'_, R> {
    fn drop(&mut self) {
        if let Some(ticket) = self.ticket {
            self.journal.state.borrow_mut().waiters.withdraw(self.lsn, ticket);
        }
    }
}
