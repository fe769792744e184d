//! Linearizable reads on leaders and followers (read index; Ongaro's thesis, 6.4).
//!
//! The leader records its commit index and confirms its leadership with a round of heartbeats. The
//! reader waits until that index is applied. With leases (`replica/lease.rs`) one round covers the
//! leader's reads for a while, but they still wait until the commit index is applied.

use super::Replica;
use crate::{config::RaftConfig, peers::Peers};
use millpond_runtime::{GroupId, Index, Nanos, Rt, Runtime};
use raft::{ReadState, eraftpb::MessageType};
use tokio::sync::oneshot;

/// Maximum number of pending reads per group; further reads fail with a retryable error.
const READS_MAX: usize = 4096;

/// Reason a linearizable read failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    /// The group has no local replica, or the replica needs repair.
    #[error("group {0} is not served here")]
    Unknown(GroupId),
    /// There is no leader, the leader changed, or it could not confirm its leadership. Retryable.
    #[error("no leader is available to confirm the read")]
    Again,
}

/// Receiver of a read's result.
type ReadReceiver = oneshot::Receiver<Result<Index, ReadError>>;

/// A pending linearizable read.
struct Read {
    number: u64,
    began: Nanos,
    /// How far the log must be applied, once that is known.
    index: Option<Index>,
    reply: oneshot::Sender<Result<Index, ReadError>>,
}

/// The pending reads of one replica.
#[derive(Default)]
pub(super) struct Reads(Vec<Read>);

impl Reads {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Registers a read and returns its id and result receiver.
    fn register(
        &mut self,
        rt: &Runtime,
        index: Option<Index>,
    ) -> Result<(u64, ReadReceiver), ReadError> {
        if self.0.len() >= READS_MAX {
            return Err(ReadError::Again);
        }
        let (reply, receiver) = oneshot::channel();
        // The id is unique across replicas and restarts, so a stale response matches no new read.
        let number = rt.rand();
        self.0.push(Read { number, began: rt.mono(), index, reply });
        Ok((number, receiver))
    }

    /// Records a confirmed read index. Returns the start time of its read, if it is still pending.
    fn confirm(&mut self, state: &ReadState) -> Option<Nanos> {
        let read = self
            .0
            .iter_mut()
            .find(|read| read.number.to_le_bytes()[..] == state.request_ctx[..])?;
        read.index = Some(Index(state.index));
        Some(read.began)
    }

    /// Fails the reads that started before `since`.
    #[inline]
    pub(super) fn expire(&mut self, since: Nanos) {
        for read in self.0.extract_if(.., |read| read.began < since) {
            // The caller may have dropped the receiver.
            let _ = read.reply.send(Err(ReadError::Again));
        }
    }

    /// Fails all reads by dropping their senders.
    pub(super) fn fail_all(&mut self) {
        self.0.clear();
    }

    #[inline]
    fn complete(&mut self, applied: Index) {
        for read in self.0.extract_if(.., |read| read.index.is_some_and(|index| index <= applied)) {
            let _ = read.reply.send(Ok(applied));
        }
    }
}

impl Replica {
    /// Starts a read that the leader confirms with a majority.
    pub(crate) fn read_index(&mut self, rt: &Runtime) -> Result<ReadReceiver, ReadError> {
        self.wake();
        if self.leader().is_none() {
            return Err(ReadError::Again);
        }
        let (number, receiver) = self.reads.register(rt, None)?;
        self.with_raft(|raw| {
            raw.read_index(number.to_le_bytes().to_vec());
            // The response of a learner confirms nothing.
            let mut messages = std::mem::take(&mut raw.raft.msgs);
            let learners = raw.raft.prs().conf().learners();
            messages.retain(|it| {
                it.get_msg_type() != MessageType::MsgHeartbeat || !learners.contains(&it.to)
            });
            raw.raft.msgs = messages;
        });
        Ok(receiver)
    }

    /// Starts a read that only waits until `index` is applied.
    pub(crate) fn read_at(
        &mut self,
        rt: &Runtime,
        index: Index,
    ) -> Result<ReadReceiver, ReadError> {
        self.reads.register(rt, Some(index)).map(|(_, receiver)| receiver)
    }

    /// Records the read indexes that Raft has confirmed, which also renews the lease.
    pub(crate) fn confirm_reads(
        &mut self,
        config: &RaftConfig,
        peers: &Peers,
        states: &[ReadState],
    ) {
        for state in states {
            if let Some(began) = self.reads.confirm(state) {
                self.renew_lease(config, peers, began);
            }
        }
        self.complete_reads();
    }

    /// Completes the reads whose read index is applied.
    pub(crate) fn complete_reads(&mut self) {
        self.reads.complete(self.applied);
    }
}
