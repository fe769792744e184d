//! Applies committed records to the store. Shards take turns of bounded size.
//!
//! Records in segments have a task of their own, so that a rebuild never makes the writes of other
//! shards wait for the disk. Both tasks may read the same records; the store applies them once.

use super::Directory;
use crate::{
    failure::{Result, of_log, of_store, unavailable},
    replica::Replica,
};
use millpond_log::{ReadLimits, ReadOut};
use millpond_runtime::{GroupId, Offset, Rt};
use millpond_shard::{record::Change, time::FUTURE_MS_MAX};
use std::rc::Rc;

const MEMORY_TURN: ReadLimits = ReadLimits { bytes_max: 256 << 10, end: Offset(u64::MAX) };
const SEGMENT_TURN: ReadLimits = ReadLimits { bytes_max: 1 << 20, ..MEMORY_TURN };
/// Unapplied records above which a replica that reads segments is building, and should not lead.
const LAG_RECORDS_MAX: u64 = 50_000;

impl Directory {
    /// The task that applies the records in the log's tail.
    pub(super) async fn apply_from_memory(self: Rc<Self>) {
        loop {
            self.rt().yield_if_needed().await;
            let group = self.advanced.pop().await;
            let Some(replica) = self.lagging(group) else { continue };
            match self.log.read_tail(group, replica.applied(), MEMORY_TURN) {
                Some(read) => {
                    self.end_turn(group, &replica, self.apply(group, &replica, read).await)
                }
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
            let result = match self.read_segments(group, &replica).await {
                Ok(Some(read)) => self.apply(group, &replica, read).await,
                other => other.map(drop),
            };
            self.end_turn(group, &replica, result);
        }
    }

    /// Reads the next records of a replica. Returns `None` if a snapshot has replaced its log.
    pub(super) async fn read_next(
        &self,
        group: GroupId,
        replica: &Replica,
    ) -> Result<Option<ReadOut>> {
        match self.log.read_tail(group, replica.applied(), MEMORY_TURN) {
            _ if self.is_replaced(group, replica) => Ok(None),
            None => self.read_segments(group, replica).await,
            read => Ok(read),
        }
    }

    async fn read_segments(&self, group: GroupId, replica: &Replica) -> Result<Option<ReadOut>> {
        let from = replica.applied();
        if from.plus(LAG_RECORDS_MAX) < self.high_watermark(group) {
            self.driver.set_building(group, true);
        }
        match self.log.read(group, from, SEGMENT_TURN).await {
            _ if self.is_replaced(group, replica) => Ok(None),
            Ok(read) if read.next <= from => Err(unavailable("its log returned no records")),
            read => read.map(Some).map_err(of_log),
        }
    }

    /// Whether a snapshot has replaced the log. The next turn then starts over with a new replica.
    pub(super) fn is_replaced(&self, group: GroupId, replica: &Replica) -> bool {
        self.log.installs(group) != Some(replica.installs())
    }

    /// Whether a replica has records to apply, or indexes to build.
    pub(super) fn has_work(&self, group: GroupId, replica: &Replica) -> bool {
        replica.applied() < self.high_watermark(group)
            || replica.indexes().has_work(replica.storage())
    }

    /// Returns the replica of a shard that has records for the shared tasks to apply.
    fn lagging(self: &Rc<Self>, group: GroupId) -> Option<Rc<Replica>> {
        let replica = self.replica(group).ok()?;
        if let Err(failure) = replica.storage().skip_to(self.log.start_offset(group)?) {
            replica.set_failure(Some(failure));
            return None;
        }
        if !self.has_work(group, &replica) {
            replica.set_failure(None);
            self.driver.set_building(group, false);
        } else if replica.indexes().need_task(replica.storage()) {
            self.start_indexing(group, &replica);
        } else {
            return Some(replica);
        }
        None
    }

    /// Applies records, up to one that defines indexes. The shard's own task continues from there.
    async fn apply(&self, group: GroupId, replica: &Replica, read: ReadOut) -> Result<()> {
        let storage = replica.storage();
        for batch in &read.batches {
            self.store.ready().await.map_err(of_store)?;
            if replica.indexes().need_task(storage) {
                return Ok(());
            }
            self.apply_changes(group, replica, &storage.new_changes(batch)?)?;
            self.rt().yield_if_needed().await;
        }
        if replica.indexes().need_task(storage) { Ok(()) } else { storage.skip_to(read.next) }
    }

    /// Writes changes to the store, and wakes the writes and the change streams that wait for them.
    pub(super) fn apply_changes(
        &self,
        group: GroupId,
        replica: &Replica,
        changes: &[(Offset, Change)],
    ) -> Result<()> {
        replica.storage().apply_changes(changes)?;
        self.records_applied.update(|records| records + changes.len() as u64);
        // The leader has counted its changes when it staged them, and old ones take no new space.
        if !replica.leads() {
            let since_ms = self.rt().wall_ms() - FUTURE_MS_MAX;
            let new = changes.iter().filter(|(_, change)| change.time.ms() >= since_ms);
            new.for_each(|(_, change)| self.note_written(change));
        }
        if replica.is_watched() {
            let mut recent = self.recent.borrow_mut();
            changes.iter().for_each(|(offset, change)| recent.add(group, *offset, change));
        }
        replica.note_applied();
        Ok(())
    }

    /// Queues the next turn. After a failure, the next maintenance tick does that.
    pub(super) fn end_turn(&self, group: GroupId, replica: &Rc<Replica>, result: Result<()>) {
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
