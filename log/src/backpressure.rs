//! Backpressure: the limits that reject an append, and waiting until the log has capacity.

use crate::{
    error::{LogError, Result},
    log::Log,
    spill::spill,
    types::DiskUse,
};
use millpond_runtime::{GroupId, Rt, rt::timeout};
use std::time::Duration;

/// Interval at which a waiting producer checks for a full disk, which ends the wait.
const CHECK_EVERY: Duration = Duration::from_millis(500);

impl Log {
    /// Fails if a batch of `len` bytes would exceed a limit; the error names the limit.
    pub fn admit(&self, len: usize) -> Result<()> {
        self.admit_with(len, DiskUse::Normal)
    }

    /// Checks like [`Log::admit`], within the disk space of `disk`.
    pub fn admit_with(&self, len: usize, disk: DiskUse) -> Result<()> {
        let config = self.log_dir.config();
        let max = config.entry_bytes_max();
        if len > max {
            return Err(LogError::BadBatch {
                what: format!("{len} bytes exceed the journal's limit of {max}"),
            });
        }
        let used = self.log_dir.groups.borrow().usage().unflushed_memory();
        let state = self.log_dir.journal.state.borrow();
        if let Some(why) = &state.stopped {
            return Err(LogError::Stopped { why: why.clone() });
        }
        if state.closing {
            return Err(LogError::Stopped { why: "closing".into() });
        }
        if let Some(free) = state.too_low_for(disk, config) {
            return Err(LogError::DiskFull {
                dir: self.log_dir.dir.clone(),
                free,
                reserve: config.disk_reserve_bytes,
            });
        }
        if used + len.min(config.tail_spare_bytes()) > self.log_dir.tail_bytes_max.get() {
            return Err(LogError::Full {
                what: "tail",
                used: used as u64,
                bound: self.log_dir.tail_bytes_max.get() as u64,
            });
        }
        if state.unsynced_bytes > config.unsynced_bytes_max {
            let (used, bound) = (state.unsynced_bytes as u64, config.unsynced_bytes_max as u64);
            return Err(LogError::Full { what: "disk write queue", used, bound });
        }
        Ok(())
    }

    /// Limits the tail to half of its configured memory, so that the owner can use the other half.
    pub fn halve_tail(&self) {
        self.log_dir.tail_bytes_max.set(self.log_dir.config().tail_bytes_max / 2);
        spill(&self.log_dir);
        self.log_dir.wake_flusher.notify_one();
    }

    /// Returns the size of the largest batch that the log accepts.
    #[must_use]
    pub fn entry_bytes_max(&self) -> usize {
        self.log_dir.config().entry_bytes_max()
    }

    /// Whether the log can accept another batch.
    #[must_use]
    pub fn has_capacity(&self) -> bool {
        self.log_dir.has_capacity()
    }

    /// Whether the log can accept another batch within the disk space of `disk`.
    #[must_use]
    pub fn has_capacity_for(&self, disk: DiskUse) -> bool {
        self.log_dir.has_capacity_after(0, 0, disk)
    }

    /// Whether a replica can accept another batch after `entries` more entries totalling `bytes`.
    #[must_use]
    pub fn has_capacity_after(&self, group: GroupId, entries: usize, bytes: usize) -> bool {
        self.log_dir.has_capacity_after(entries, bytes, self.replica_disk_use(group))
    }

    /// Returns the disk space for entries that a leader has admitted. A replica of a collection
    /// uses the reserve for all of them, because a delete needs the entries before it. So does the
    /// catalog.
    #[must_use]
    pub fn replica_disk_use(&self, group: GroupId) -> DiskUse {
        let is_catalog = self.log_dir.config().catalog_group == Some(group);
        if self.log_dir.is_disk_full() && (is_catalog || self.is_collection(group)) {
            DiskUse::Reserve
        } else {
            DiskUse::Normal
        }
    }

    /// Waits until the log has capacity or the journal stops.
    pub async fn wait_for_capacity(&self) {
        self.log_dir.wait_for_capacity().await;
    }

    /// Whether a producer may append without waiting: the log has capacity and the queue is empty.
    #[must_use]
    pub fn admits(&self) -> bool {
        self.log_dir.capacity_queue.is_empty() && self.log_dir.has_capacity()
    }

    /// Waits in FIFO order for capacity. The caller must append before awaiting anything else.
    ///
    /// Returns without capacity if no producer was admitted for `stall_timeout`, the disk is full
    /// or the log stops; the append then reports the cause. No producer times out while the log
    /// makes progress.
    pub async fn wait_turn(&self, stall_timeout: Duration) {
        let (log_dir, queue) = (&self.log_dir, &self.log_dir.capacity_queue);
        let began = log_dir.rt.mono();
        let _head = queue.wait_for_head().await;
        while !log_dir.has_capacity() && !log_dir.is_disk_full() && !log_dir.stopping() {
            let until = began.max(queue.last_admitted()) + stall_timeout.as_nanos() as u64;
            let left = Duration::from_nanos(until.saturating_sub(log_dir.rt.mono()));
            if left.is_zero() {
                return;
            }
            // On timeout the loop checks again.
            let _ = timeout(&log_dir.rt, left.min(CHECK_EVERY), log_dir.wait_for_capacity()).await;
        }
        if log_dir.has_capacity() {
            queue.record_admission(log_dir.rt.mono());
        }
    }
}
