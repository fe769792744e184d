//! Proposals: the caller's handle ([`Proposed`]) and the replica's side of it ([`Waiter`]).

use millpond_log::LogError;
use millpond_runtime::{GroupId, Index, Nanos, NodeId, Offset, Term};
use std::collections::VecDeque;
use tokio::sync::oneshot;

/// The outcome of a proposal is unknown: leadership changed, or another leader overwrote the entry.
///
/// An idempotent producer may resend the batch; it takes effect once.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the leader changed before the entry was committed: the outcome is unknown")]
pub struct OutcomeUnknown;

/// Reason a proposal was rejected. The proposal had no effect.
#[derive(Debug, thiserror::Error)]
pub enum ProposeError {
    /// The group has no local replica, or the replica needs repair.
    #[error("group {0} is not served here")]
    Unknown(GroupId),
    /// This replica is not the leader.
    #[error("this replica is not the leader of the group")]
    NotLeader {
        /// The leader's node, if known.
        leader: Option<NodeId>,
    },
    /// Too much data is uncommitted, or a leadership transfer is in progress. Retryable.
    #[error("the group is temporarily not accepting proposals")]
    Busy,
    /// The log rejected the proposal.
    #[error(transparent)]
    Log(#[from] LogError),
}

/// An in-flight proposal.
#[derive(Debug)]
pub struct Proposed {
    /// Offset of the first record.
    pub offset: Offset,
    /// Whether the log already contained the batch.
    pub duplicate: bool,
    pub(crate) committed: oneshot::Receiver<Result<(), OutcomeUnknown>>,
}

impl Proposed {
    /// Returns whether the outcome is available, so that [`Proposed::committed`] would not wait.
    #[must_use]
    pub fn is_decided(&self) -> bool {
        !self.committed.is_empty() || self.committed.is_terminated()
    }

    /// Returns the outcome of a decided proposal.
    pub fn outcome(&mut self) -> Result<(), OutcomeUnknown> {
        self.committed.try_recv().unwrap_or(Err(OutcomeUnknown))
    }

    /// Waits until a quorum has synced the entry.
    pub async fn committed(mut self) -> Result<Offset, OutcomeUnknown> {
        self.decided().await.map(|()| self.offset)
    }

    /// Waits like `committed` without consuming the proposal. Must be awaited to completion at most
    /// once.
    pub async fn decided(&mut self) -> Result<(), OutcomeUnknown> {
        (&mut self.committed).await.unwrap_or(Err(OutcomeUnknown))
    }
}

/// A caller waiting for an entry to commit.
pub(crate) struct Waiter {
    pub(crate) index: Index,
    pub(crate) term: Term,
    pub(crate) began: Nanos,
    pub(crate) reply: oneshot::Sender<Result<(), OutcomeUnknown>>,
}

/// The pending proposals of one replica, in index order.
#[derive(Default)]
pub(crate) struct Waiters(VecDeque<Waiter>);

impl Waiters {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Adds a waiter, whose index must not be below that of an earlier one.
    pub(crate) fn push(&mut self, waiter: Waiter) {
        self.0.push_back(waiter);
    }

    /// Completes the proposals whose entries are applied. `waited` receives each latency, and
    /// `term_of` looks up an entry's term.
    pub(crate) fn complete(
        &mut self,
        applied: Index,
        now: Nanos,
        term_of: impl Fn(Index) -> Option<Term>,
        mut waited: impl FnMut(Nanos),
    ) {
        while let Some(waiter) = self.0.pop_front_if(|waiter| waiter.index <= applied) {
            let outcome = if term_of(waiter.index) == Some(waiter.term) {
                Ok(())
            } else {
                Err(OutcomeUnknown)
            };
            // The caller may have dropped the receiver.
            let _ = waiter.reply.send(outcome);
            waited(now.saturating_sub(waiter.began));
        }
    }

    /// Fails all proposals with [`OutcomeUnknown`].
    pub(crate) fn fail_all(&mut self) {
        for waiter in self.0.drain(..) {
            let _ = waiter.reply.send(Err(OutcomeUnknown));
        }
    }
}
