//! Waits for linearizable reads. `replica/reads.rs` and `replica/lease.rs` describe the protocol.

use super::Driver;
use crate::replica::ReadError;
use millpond_runtime::{GroupId, Index, Rt};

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
