//! The start of the write path: proposes batches and membership changes.

use super::Driver;
use crate::{
    change::Change,
    proposal::{ProposeError, Proposed, Waiter},
    replica::Replica,
};
use bytes::BytesMut;
use millpond_batch::Header;
use millpond_log::DiskUse;
use millpond_runtime::{GroupId, Rt};
use tokio::sync::oneshot;

impl Driver {
    /// Proposes a batch, whose header has been parsed and checked. The batch gets its offset and
    /// goes to the journal and to followers.
    pub fn propose(
        &self,
        group: GroupId,
        batch: BytesMut,
        header: &Header,
    ) -> Result<Proposed, ProposeError> {
        self.propose_with(group, batch, header, DiskUse::Normal)
    }

    /// Proposes like [`Driver::propose`], within the disk space of `disk`. Only collections and the
    /// catalog can use the reserve.
    pub fn propose_with(
        &self,
        group: GroupId,
        mut batch: BytesMut,
        header: &Header,
        disk: DiskUse,
    ) -> Result<Proposed, ProposeError> {
        let log = &self.0.log;
        let disk = if disk == DiskUse::Reserve { log.replica_disk_use(group) } else { disk };
        self.with(group, |replica| {
            replica.require_leader()?;
            replica.wake();
            let (reply, committed) = oneshot::channel();
            if let Some(offset) = log.find_duplicate(group, header, self.0.rt.wall_ms())? {
                // The original batch is at or before the last entry, so wait for that entry.
                let last = log.replica(group).ok_or(ProposeError::Unknown(group))?;
                replica.add_waiter(Waiter {
                    index: last.last_index,
                    term: last.last_term,
                    began: self.0.rt.mono(),
                    reply,
                });
                self.complete_proposals(replica);
                return Ok(Proposed { offset, duplicate: true, committed });
            }
            if !log.has_capacity_for(disk) || batch.len() > log.entry_bytes_max() {
                log.admit_with(batch.len(), disk)?;
                return Err(ProposeError::Busy);
            }
            let (_, offset) = log.end_of(group).ok_or(ProposeError::Unknown(group))?;
            millpond_batch::stamp(&mut batch, offset.0, millpond_log::epoch_of(replica.term()));
            let index = replica.propose(batch.freeze())?;
            let term = replica.term();
            replica.add_waiter(Waiter { index, term, began: self.0.rt.mono(), reply });
            Ok(Proposed { offset, duplicate: false, committed })
        })
        .unwrap_or(Err(ProposeError::Unknown(group)))
    }

    /// Proposes a membership change. Fails while another change is in progress.
    pub fn change(&self, group: GroupId, changes: &[Change]) -> Result<(), ProposeError> {
        let change = crate::change::message(changes);
        self.with(group, |replica| {
            replica.require_leader()?;
            replica.wake();
            if replica.raft().has_pending_conf() {
                return Err(ProposeError::Busy);
            }
            replica
                .with_raft(|raw| raw.propose_conf_change(Vec::new(), change))
                .map_err(|_| ProposeError::Busy)
        })
        .unwrap_or(Err(ProposeError::Unknown(group)))
    }

    /// Completes the proposals whose entries are applied. Their latency controls the catch-up rate.
    pub(super) fn complete_proposals(&self, replica: &mut Replica) {
        let record = |nanos| self.0.throttle.record_latency(nanos);
        replica.complete_proposals(&self.0.log, self.0.rt.mono(), record);
    }
}
