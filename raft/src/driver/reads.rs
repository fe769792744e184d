//! Waits for linearizable reads. `replica/reads.rs` and `replica/lease.rs` describe the protocol.

use super::Driver;
use crate::replica::ReadError;
use millpond_runtime::{GroupId, Index, Rt, SchedulingClass};
use raft::eraftpb::{Message, MessageType};
use std::time::Duration;

/// How long the leader of a large group collects the reads of its followers.
const BATCH_DELAY: Duration = Duration::from_millis(5);
/// The most reads in a batch. Further ones are dropped, and time out.
const BATCHED_MAX: usize = 1 << 14;

impl Driver {
    /// Waits until this replica has applied everything acknowledged before the call, and returns
    /// the applied index.
    pub async fn read_index(&self, group: GroupId) -> Result<Index, ReadError> {
        if let Some(index) = self.leased(group) {
            self.count(|c| c.lease_reads += 1);
            return self.once_applied(group, index).await;
        }
        let waiting = self.with(group, |replica| replica.read_index(&self.0.rt));
        waiting.unwrap_or(Err(ReadError::Unknown(group)))?.await.unwrap_or(Err(ReadError::Again))
    }

    /// Responds to a follower's request for a read index together with those that follow shortly.
    /// One read of the leader, which begins after all have arrived, confirms them.
    pub(super) fn batch_read(&self, group: GroupId, request: Message) {
        let mut batches = self.0.batched_reads.borrow_mut();
        let batch = batches.entry(group).or_default();
        if batch.len() < BATCHED_MAX {
            batch.push(request);
        }
        if batch.len() > 1 {
            return;
        }
        let this = self.clone();
        self.0.rt.spawn("raft batched reads", SchedulingClass::Serve, async move {
            this.0.rt.sleep(BATCH_DELAY).await;
            let requests = this.0.batched_reads.borrow_mut().remove(&group).unwrap_or_default();
            let Ok(Index(index)) = this.read_index(group).await else { return };
            this.with(group, |replica| {
                let (from, term) = (replica.members().me, replica.term().0);
                let respond = |Message { from: to, entries, .. }| {
                    let mut response = Message { from, to, term, index, entries, ..<_>::default() };
                    response.set_msg_type(MessageType::MsgReadIndexResp);
                    response
                };
                // A follower commits the index if its entry has the term of the response. So that
                // must be the term in which this replica has committed it.
                if replica.is_leader() && replica.raft().raft_log.match_term(index, term) {
                    this.post(replica, requests.into_iter().map(respond).collect());
                }
            });
        });
    }

    /// Waits until the committed entry at `index` is applied locally.
    async fn once_applied(&self, group: GroupId, index: Index) -> Result<Index, ReadError> {
        let receiver = {
            let mut replicas = self.0.replicas.borrow_mut();
            let replica = replicas.get_mut(&group).ok_or(ReadError::Unknown(group))?;
            if replica.applied() >= index {
                return Ok(replica.applied());
            }
            replica.read_at(&self.0.rt, index)?
        };
        receiver.await.unwrap_or(Err(ReadError::Again))
    }

    /// Returns the read index if the local replica holds a valid lease.
    fn leased(&self, group: GroupId) -> Option<Index> {
        self.0.replicas.borrow().get(&group)?.leased_index(&self.0.config, || self.0.rt.mono())
    }
}
