//! Operations on the log of a collection, for the shard whose store the log drives.
//!
//! The log always suffices to rebuild the store. The shard has three duties:
//! - Each update and delete names the offset of the version that it replaces.
//! - It reports how far its store is durable, with [`Log::set_floor`].
//! - It rebuilds its store from offset 0 whenever [`Log::installs`] changes, because the new log
//!   may lack tombstones that the store has not applied.
//!
//! [`crate::segment::dead`] describes the compaction.

use crate::{
    error::{LogError, Result},
    log::Log,
    spill,
    store::SEGMENT_TRIES,
    tail::TailEntry,
    types::Floor,
};
use bytes::Bytes;
use millpond_batch::{DecompressLimits, Record, records};
use millpond_runtime::{GroupId, Offset};

impl Log {
    /// Allows compaction of a collection below `floor`.
    ///
    /// The floor is kept in memory: after a start or a snapshot install, nothing is compacted until
    /// the next call. Has no effect if it would lower the floor, if a snapshot was installed since
    /// the store read the log, or if the group is not a collection.
    pub fn set_floor(&self, group: GroupId, floor: Floor) {
        if self.installs(group) == Some(floor.installs) {
            self.log_dir.groups.borrow_mut().raise_floor(group, floor);
        }
    }

    /// Sets the free disk space above the reserve that documents leave to their store. Histories
    /// become short before the writes of documents reach it.
    pub fn set_working_bytes(&self, bytes: u64) {
        self.log_dir.working_bytes.set(bytes);
    }

    /// Stops compaction of a collection until the next [`Log::set_floor`], and waits until a
    /// running rewrite has ended. Call it before rebuilding a store.
    pub async fn clear_floor(&self, group: GroupId) {
        self.log_dir.groups.borrow_mut().clear_floor(group);
        self.log_dir.store.wait_for_compaction(group).await;
    }

    /// Returns the number of snapshots that the group has installed; `None` if it is unknown.
    #[must_use]
    pub fn installs(&self, group: GroupId) -> Option<u32> {
        let groups = self.log_dir.groups.borrow();
        Some(groups.get(group)?.replica.as_ref().map_or(0, |replica| replica.installs))
    }

    /// Returns a time by which every record that compaction may have removed had arrived, in Unix
    /// milliseconds; `None` if no segment is compacted.
    #[must_use]
    pub fn compacted_until_ms(&self, group: GroupId) -> Option<i64> {
        let sealed = self.log_dir.store.get(group).ok()??.sealed();
        let last = sealed.iter().rposition(|segment| segment.is_clean())?;
        let next_created_ms = sealed.get(last + 1).map_or(i64::MAX, |next| next.created_ms);
        Some(sealed[last].arrived_ms.min(next_created_ms))
    }

    /// Reads the record at `offset`; `None` if compaction has removed it.
    ///
    /// Reads one block, without readahead. The record shares the memory of that block.
    ///
    /// # Errors
    /// [`LogError::OffsetOutOfRange`] before the log start offset and from the high watermark on.
    pub async fn read_record(&self, group: GroupId, offset: Offset) -> Result<Option<Record>> {
        let Some(batch) = self.read_batch(group, offset).await? else { return Ok(None) };
        let found = records(&batch, DecompressLimits::default()).and_then(|mut all| {
            all.find(|record| !record.as_ref().is_ok_and(|r| r.offset != offset.0)).transpose()
        });
        found.map_err(|error| LogError::Damaged {
            group,
            what: format!("the batch with offset {offset}: {error}"),
        })
    }

    /// Reads the batch whose range includes `offset`.
    async fn read_batch(&self, group: GroupId, offset: Offset) -> Result<Option<Bytes>> {
        let mut tries = SEGMENT_TRIES;
        loop {
            match self.batch_in_tail(group, offset)? {
                Some(TailEntry { payload: Some(batch), .. }) => {
                    self.log_dir.journal.state.borrow_mut().stats.reads_tail += 1;
                    return Ok(Some(batch));
                }
                // Recovery spills collections if the memory limit was lowered.
                Some(spilled) => match spill::read(&self.log_dir, group, &[spilled]).await?.pop() {
                    Some(entry) => return Ok(Some(entry.payload)),
                    None => continue,
                },
                None => {}
            }
            let segments =
                self.log_dir.store.get(group)?.ok_or(LogError::UnknownGroup { group })?;
            self.log_dir.journal.state.borrow_mut().stats.reads_segments += 1;
            match segments.read_batch(offset).await {
                // The segment was compacted, or replaced by a snapshot, during the read.
                Err(LogError::Io(error)) if error.is_not_found() && tries > 0 => tries -= 1,
                Ok(None) if segments.is_deleted() => {}
                read => return self.log_dir.record_read_error(group, read),
            }
        }
    }

    /// Checks that `offset` is readable, and returns its batch if the tail can serve it.
    fn batch_in_tail(&self, group: GroupId, offset: Offset) -> Result<Option<TailEntry>> {
        let groups = self.log_dir.groups.borrow();
        let g = groups.get(group).ok_or(LogError::UnknownGroup { group })?;
        let (start, end) = (g.start_offset, g.high_watermark());
        if !(start..end).contains(&offset) {
            return Err(LogError::OffsetOutOfRange { group, start, end, asked: offset });
        }
        Ok(g.tail.holding(offset).filter(|_| offset >= g.compacted).cloned())
    }
}
