//! Decides which versions a flush or compaction keeps.

use crate::types::Time;

/// The times at which a tree can still be read.
#[derive(Clone, Debug, Default)]
pub(crate) struct Retention {
    /// Every time from this one on is readable.
    pub(crate) horizon: Time,
    /// Further readable times, ascending.
    pub(crate) snapshots: Vec<Time>,
    /// Versions before this time have expired.
    pub(crate) expired_before: Time,
}

impl Retention {
    /// Whether a read can return the version written at `time` and replaced at `replaced`.
    pub(crate) fn is_visible(&self, time: Time, replaced: Option<Time>) -> bool {
        time >= self.expired_before && replaced.is_none_or(|end| self.is_read_between(time, end))
    }

    /// Whether a read can precede `time`, so that older versions may be kept.
    pub(crate) fn is_read_before(&self, time: Time) -> bool {
        self.is_read_between(Time::ZERO, time)
    }

    fn is_read_between(&self, start: Time, end: Time) -> bool {
        let snapshot = self.snapshots.get(self.snapshots.partition_point(|at| *at < start));
        start < end && (self.horizon < end || snapshot.is_some_and(|at| *at < end))
    }
}
