//! Proposes entries on the leader and reports their outcome.

use super::Replica;
use crate::proposal::{ProposeError, Waiter};
use bytes::Bytes;
use millpond_log::Log;
use millpond_runtime::{Index, Nanos};
use raft::eraftpb::{Entry, Message, MessageType};

impl Replica {
    /// Fails with `NotLeader` unless the replica is the leader.
    pub(crate) fn require_leader(&self) -> Result<(), ProposeError> {
        if self.is_leader() {
            return Ok(());
        }
        let leader = self.leader().and_then(|id| self.node_of(id));
        Err(ProposeError::NotLeader { leader })
    }

    /// Proposes a batch that has its offset, and returns the index of its entry.
    pub(crate) fn propose(&mut self, batch: Bytes) -> Result<Index, ProposeError> {
        let mut proposal = Message { from: self.members.me, ..Message::default() };
        proposal.set_msg_type(MessageType::MsgPropose);
        proposal.entries.push(Entry { data: batch, ..Entry::default() });
        self.with_raft(|raw| raw.step(proposal)).map_err(|_| ProposeError::Busy)?;
        Ok(Index(self.raw.raft.raft_log.last_index()))
    }

    /// Registers a caller that waits for the last entry to commit.
    pub(crate) fn add_waiter(&mut self, waiter: Waiter) {
        self.waiters.push(waiter);
    }

    /// Completes the proposals whose entries are applied. `waited` receives each latency.
    pub(crate) fn complete_proposals(&mut self, log: &Log, now: Nanos, waited: impl FnMut(Nanos)) {
        self.waiters.complete(self.applied, now, |index| log.term_of(self.group, index), waited);
    }
}
