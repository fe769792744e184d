//! Linearizable reads on leaders and followers (read index; Ongaro's thesis, 6.4).
//!
//! The leader records its commit index and confirms its leadership with a round of heartbeats. The
//! reader waits until that index is applied. With leases (`driver/leases.rs`) one round covers the
//! leader's reads for a while, but they still wait until the commit index is applied.

use super::Driver;
use crate::replica::Replica;
use millpond_runtime::{GroupId, Index, Nanos, Rt};
use raft::ReadState;
use tokio::sync::oneshot;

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

/// A pending linearizable read.
pub(crate) struct Read {
    number: u64,
    began: Nanos,
    /// How far the log must be applied, once that is known.
    index: Option<Index>,
    reply: oneshot::Sender<Result<Index, ReadError>>,
}

/// Receiver of a read's result.
type ReadReceiver = oneshot::Receiver<Result<Index, ReadError>>;

/// Maximum number of pending reads per group; further reads fail with a retryable error.
const READS_MAX: usize = 4096;

impl<R: Rt> Driver<R> {
    /// Waits until this replica has applied everything acknowledged before the call, and returns
    /// the applied index.
    pub async fn read_index(&self, group: GroupId) -> Result<Index, ReadError> {
        if let Some(index) = self.leased(group) {
            self.count(|c| c.lease_reads += 1);
            return self.once_applied(group, index).await;
        }
        let waiting = self.with(group, |replica| {
            replica.wake();
            if replica.leader().is_none() {
                return Err(ReadError::Again);
            }
            let (number, receiver) = self.register_read(replica, None)?;
            replica.with_raft(|raw| raw.read_index(number.to_le_bytes().to_vec()));
            Ok(receiver)
        });
        waiting.unwrap_or(Err(ReadError::Unknown(group)))?.await.unwrap_or(Err(ReadError::Again))
    }

    /// Waits until the committed entry at `index` is applied locally.
    async fn once_applied(&self, group: GroupId, index: Index) -> Result<Index, ReadError> {
        let receiver = {
            let mut replicas = self.0.replicas.borrow_mut();
            let replica = replicas.get_mut(&group).ok_or(ReadError::Unknown(group))?;
            if replica.applied >= index {
                return Ok(replica.applied);
            }
            self.register_read(replica, Some(index))?.1
        };
        receiver.await.unwrap_or(Err(ReadError::Again))
    }

    /// Registers a pending read and returns its id and result receiver.
    fn register_read(
        &self,
        replica: &mut Replica<R>,
        index: Option<Index>,
    ) -> Result<(u64, ReadReceiver), ReadError> {
        if replica.reads.len() >= READS_MAX {
            return Err(ReadError::Again);
        }
        let (reply, receiver) = oneshot::channel();
        let number = self.read_number();
        replica.reads.push(Read { number, began: self.0.rt.mono(), index, reply });
        Ok((number, receiver))
    }

    /// Returns a read id that is unique across replicas and restarts, so that a stale response
    /// cannot match a new read.
    fn read_number(&self) -> u64 {
        self.0.rt.rand()
    }

    /// Records the read indexes that Raft has confirmed.
    pub(super) fn note_reads(&self, replica: &mut Replica<R>, states: Vec<ReadState>) {
        for state in states {
            if let Some(read) = replica
                .reads
                .iter_mut()
                .find(|read| read.number.to_le_bytes()[..] == state.request_ctx[..])
            {
                read.index = Some(Index(state.index));
                let began = read.began;
                self.renew_lease(replica, began);
            }
        }
        complete_reads(replica);
    }

    /// Fails pending reads that have timed out.
    pub(super) fn expire_reads(&self, replica: &mut Replica<R>) {
        let timeout_ns =
            self.0.config.tick.as_nanos() as u64 * 2 * self.0.config.election_ticks as u64;
        let since = self.0.rt.mono().saturating_sub(timeout_ns);
        for read in replica.reads.extract_if(.., |read| read.began < since) {
            // The caller may have dropped the receiver.
            let _ = read.reply.send(Err(ReadError::Again));
        }
    }
}

/// Completes the reads whose read index is applied.
pub(super) fn complete_reads<R: Rt>(replica: &mut Replica<R>) {
    let applied = replica.applied;
    for read in
        replica.reads.extract_if(.., |read| read.index.is_some_and(|index| index <= applied))
    {
        let _ = read.reply.send(Ok(applied));
    }
}
