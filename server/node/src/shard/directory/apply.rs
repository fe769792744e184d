//! Applies committed records to the store. Shards take turns of bounded size.
//!
//! Records in segments have a task of their own, so that a rebuild never makes the writes of other
//! shards wait for the disk. Both tasks may read the same records; the store applies them once.

use super::Directory;
use crate::shard::{
    failure::{Result, of_log, of_store, unavailable},
    replica::Replica,
};
use millpond_log::{ReadLimits, ReadOut};
use millpond_runtime::{GroupId, Offset, Rt};
use std::rc::Rc;

const MEMORY_TURN: ReadLimits = ReadLimits { bytes_max: 256 << 10, end: Offset(u64::MAX) };
const SEGMENT_TURN: ReadLimits = ReadLimits { bytes_max: 1 << 20, ..MEMORY_TURN };
/// Unapplied records above which a replica that reads segments is building, and should not lead.
const LAG_RECORDS_MAX: u64 = 50_000;

impl<R: Rt> Directory<R> {
    /// The task that applies the records in the log's tail.
    pub(super) async fn apply_from_memory(self: Rc<Self>) {
        loop {
            self.rt().yield_if_needed().await;
            let group = self.advanced.pop().await;
            let Some(replica) = self.lagging(group) else { continue };
            match self.log.read_tail(group, replica.applied(), MEMORY_TURN) {
                Some(read) => self.end_turn(group, &replica, self.apply(&replica, read).await),
                None => self.behind.push(group),
            }
        }
    }

    /// The task that applies the records that have left the tail.
    pub(super) async fn apply_from_segments(self: Rc<Self>) {
        loop {
            self.rt().yield_if_needed().await;
            let group = self.behind.pop().await;
            let Some(replica) = self.lagging(group) else { continue };
            let from = replica.applied();
            if from.plus(LAG_RECORDS_MAX) < self.high_watermark(group) {
                self.driver.set_building(group, true);
            }
            let result = match self.log.read(group, from, SEGMENT_TURN).await {
                // The records may be those of a snapshot, which the next turn starts over with.
                _ if self.log.installs(group) != Some(replica.installs()) => Ok(()),
                Ok(read) if read.next <= from => Err(unavailable("its log returned no records")),
                Ok(read) => self.apply(&replica, read).await,
                Err(error) => Err(of_log(error)),
            };
            self.end_turn(group, &replica, result);
        }
    }

    /// Returns the replica of a shard that has records to apply. Any other has finished building.
    fn lagging(self: &Rc<Self>, group: GroupId) -> Option<Rc<Replica>> {
        let replica = self.replica(group).ok()?;
        if replica.applied() < self.high_watermark(group) {
            return Some(replica);
        }
        replica.set_failure(None);
        self.driver.set_building(group, false);
        None
    }

    async fn apply(&self, replica: &Replica, read: ReadOut) -> Result<()> {
        for batch in &read.batches {
            self.store.ready().await.map_err(of_store)?;
            let records = replica.storage().apply(batch)?;
            self.records_applied.set(self.records_applied.get() + records as u64);
            replica.note_applied();
            self.rt().yield_if_needed().await;
        }
        replica.storage().skip_to(read.next)
    }

    /// Queues the next turn. After a failure, the next maintenance tick does that.
    fn end_turn(&self, group: GroupId, replica: &Rc<Replica>, result: Result<()>) {
        let is_current = self.active.borrow().get(&group).is_some_and(|r| Rc::ptr_eq(r, replica));
        match &result {
            Ok(()) => self.advanced.push(group),
            Err(error) if is_current && !replica.has_failed() => {
                let offset = replica.applied().0;
                tracing::warn!(group = group.0, offset, %error, "failed to apply records");
                self.driver.set_building(group, true);
            }
            Err(_) => {}
        }
        replica.set_failure(result.err());
    }
}
