//! The limits of the backlog: entries whose flush is deferred. No I/O.
//!
//! Flushing large batches while the disk is busy would halve their throughput, so they stay in the
//! journal. They are spilled from memory ([`crate::spill`]), and their files are retained
//! ([`crate::journal::retained`]). [`crate::tasks::backlog`] flushes them once the disk is quiet,
//! unless retention has removed them by then.
//!
//! The backlog takes disk space for the files and memory for the index. Near either limit it is
//! flushed even on a busy disk. At the limit, appends are paced by the flush.

use crate::config::LogConfig;
use millpond_runtime::Space;
use std::cell::Cell;

/// At the limit, one file is retained for each this many files' worth of flushed entries. Waiting
/// for a free file instead would stall appends until every group in it is flushed.
const FLUSHED_PER_RETAINED: u64 = 2;

/// How near the backlog is to its limits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Fill {
    /// The flush waits for a quiet disk.
    Low,
    /// Three quarters of a limit are used, so the flush does not wait.
    High,
    /// A limit is reached, so appends wait for the flush.
    Full,
}

impl Fill {
    fn of(used: u64, limit: u64) -> Self {
        match used {
            used if used > limit => Self::Full,
            used if used > limit / 4 * 3 => Self::High,
            _ => Self::Low,
        }
    }
}

/// The disk limit of the backlog, and the flush progress at that limit.
#[derive(Debug, Default)]
pub(crate) struct Backlog {
    /// Maximum bytes of retained files.
    disk_bytes_max: Cell<u64>,
    /// Bytes flushed from retained files since a file was last retained.
    flushed_bytes: Cell<u64>,
}

impl Backlog {
    /// Sets the disk limit. It shrinks with the free space, which the flush needs for segments.
    pub(crate) fn set_space(&self, space: Space, config: &LogConfig) {
        let share = (space.total / 1_000_000).saturating_mul(config.backlog_disk_millionths.into());
        let free = space.free.saturating_sub(config.disk_reserve_bytes);
        let of_node = config.backlog_bytes_max.min(share).min(free);
        self.disk_bytes_max.set(of_node / u64::from(config.log_dirs.max(1)));
    }

    /// Returns the fill with `disk_bytes` of retained files and `index_bytes` of a tail of
    /// `tail_bytes_max`. The index may take three eighths of the tail.
    pub(crate) fn fill(&self, disk_bytes: u64, index_bytes: usize, tail_bytes_max: usize) -> Fill {
        Fill::of(disk_bytes, self.disk_bytes_max.get())
            .max(Fill::of(index_bytes as u64, tail_bytes_max as u64 / 8 * 3))
    }

    /// Whether another file of `file_bytes` may be retained.
    pub(crate) fn may_retain(&self, fill: Fill, file_bytes: u64) -> bool {
        fill < Fill::Full || self.flushed_bytes.get() >= FLUSHED_PER_RETAINED * file_bytes
    }

    /// Records that `bytes` of entries in retained files were flushed at this `fill`.
    pub(crate) fn record_flush(&self, fill: Fill, bytes: u64) {
        let all = self.flushed_bytes.get().saturating_add(bytes);
        self.flushed_bytes.set(if fill == Fill::Full { all } else { 0 });
    }

    /// Records that a file was retained.
    pub(crate) fn record_retained(&self) {
        self.flushed_bytes.set(0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GB: u64 = 1_000_000_000;

    fn on_disk(free: u64, config: &LogConfig) -> Backlog {
        let backlog = Backlog::default();
        backlog.set_space(Space { free, total: 400 * GB }, config);
        backlog
    }

    #[test]
    fn the_disk_limit_is_the_least_of_setting_share_and_free_space() {
        let config = LogConfig { disk_reserve_bytes: GB, ..LogConfig::default() };
        let limit = |free, config| on_disk(free, config).disk_bytes_max.get();
        assert_eq!(limit(300 * GB, &config), 100 * GB);
        assert_eq!(limit(21 * GB, &config), 20 * GB);
        let of_four = LogConfig { log_dirs: 4, ..config.clone() };
        assert_eq!(limit(21 * GB, &of_four), 5 * GB);
        assert_eq!(limit(GB / 2, &config), 0);
        let with_setting = LogConfig { backlog_bytes_max: GB, ..config.clone() };
        assert_eq!(limit(300 * GB, &with_setting), GB);
    }

    #[test]
    fn the_fuller_of_disk_and_index_decides() {
        let backlog = on_disk(300 * GB, &LogConfig::default());
        let fill = |disk, index| backlog.fill(disk * GB, index, 800);
        assert_eq!([fill(70, 220), fill(80, 0), fill(0, 230)], [Fill::Low, Fill::High, Fill::High]);
        assert_eq!([fill(101, 0), fill(80, 301)], [Fill::Full; 2]);
    }

    #[test]
    fn a_full_backlog_grows_by_less_than_is_flushed() {
        let backlog = Backlog::default();
        assert!(backlog.may_retain(Fill::High, 100));
        backlog.record_flush(Fill::High, 1000);
        backlog.record_flush(Fill::Full, 199);
        assert!(!backlog.may_retain(Fill::Full, 100));
        backlog.record_flush(Fill::Full, 1);
        assert!(backlog.may_retain(Fill::Full, 100));
        backlog.record_retained();
        assert!(!backlog.may_retain(Fill::Full, 100));
    }
}
