//! History of collections: decides how much of each log stays uncompacted. No I/O;
//! [`crate::tasks::collections`] applies the result.
//!
//! A collection keeps its configured history. If the histories of a log directory together exceed
//! their share of the disk, the oldest segments leave first, whichever collection they belong to.
//! No history is shorter than [`crate::LogConfig::history_min`], unless the disk runs out of space:
//! see [`Room`].

use crate::{
    clock::millis,
    config::GroupConfig,
    segment::group::{Sealed, Unsealed},
};
use millpond_runtime::Offset;
use std::cmp::Reverse;

/// A collection smaller than its segment size divided by this is not sealed early for disk space.
const SMALL_DIVISOR: u64 = 64;
/// While space is short, the shortest history is divided by this. A minute covers the retries of
/// drivers, which a rebuilt store recognises by the log, and the snapshots of transactions.
const SHORT_DIVISOR: i64 = 10;
/// Segments that a collection then seals within that history.
const SEALS_WHEN_SHORT: i64 = 6;

/// How much of the disk is free above the space that documents must leave.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Room {
    /// Next to nothing. A replaced version goes as soon as it is itself as old as the history.
    Full,
    /// Less than the reserve. The history is a tenth of the shortest.
    Short,
    /// The history has its usual limits.
    Ample,
}

impl Room {
    /// Returns the room on a disk with `free` bytes, of which documents must leave `floor`.
    pub(crate) fn of(free: u64, floor: u64, reserve: u64) -> Self {
        match free {
            _ if free < floor.saturating_add(reserve / 8) => Self::Full,
            _ if free < floor.saturating_add(reserve) => Self::Short,
            _ => Self::Ample,
        }
    }
}

/// A sealed segment as part of a history.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Aged {
    /// A time from its last write up to its sealing, in Unix milliseconds.
    pub(crate) sealed_ms: i64,
    pub(crate) next_offset: Offset,
    /// Its size, or 0 if it is compacted.
    pub(crate) bytes: u64,
}

/// Returns the ages of `sealed`. A segment was sealed when the next one was created; the active one
/// was created at `active_ms`.
pub(crate) fn ages(sealed: &[Sealed], active_ms: i64) -> Vec<Aged> {
    let next_created = sealed.iter().skip(1).map(|next| next.created_ms).chain([active_ms]);
    let aged = |(s, next_ms): (&Sealed, i64)| Aged {
        sealed_ms: s.arrived_ms.min(next_ms),
        next_offset: s.next_offset,
        bytes: if s.is_clean() { 0 } else { s.bytes },
    };
    sealed.iter().zip(next_created).map(aged).collect()
}

/// Returns the seal time up to which segments must leave, so that the rest fit in `bytes_max`.
pub(crate) fn cutoff_by_size(mut all: Vec<Aged>, bytes_max: u64) -> i64 {
    all.sort_unstable_by_key(|segment| Reverse(segment.sealed_ms));
    let mut bytes = 0;
    let over = all.iter().find(|segment| {
        bytes += segment.bytes;
        bytes > bytes_max
    });
    over.map_or(i64::MIN, |segment| segment.sealed_ms)
}

/// The limits of all histories of a log directory at one moment. Times in Unix milliseconds.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Limits {
    pub(crate) now_ms: i64,
    /// Length of the shortest history.
    pub(crate) min_ms: i64,
    /// Result of [`cutoff_by_size`].
    pub(crate) by_size_ms: i64,
    pub(crate) room: Room,
}

impl Limits {
    pub(crate) fn is_disk_short(&self) -> bool {
        self.room < Room::Ample
    }

    /// Returns the time after which no record is removed, whatever the room.
    pub(crate) fn kept_since_ms(&self) -> i64 {
        self.now_ms.saturating_sub(self.min_ms / SHORT_DIVISOR)
    }

    /// Returns the start of a collection's history if disk space is no concern.
    pub(crate) fn by_time_ms(&self, config: &GroupConfig) -> i64 {
        self.now_ms.saturating_sub(config.history_ms.map_or(i64::MAX, millis).max(self.min_ms))
    }

    /// Returns the start of a collection's history.
    pub(crate) fn start_ms(&self, config: &GroupConfig) -> i64 {
        let latest = self.now_ms.saturating_sub(self.min_ms);
        match self.room {
            Room::Full => self.now_ms,
            Room::Short => self.kept_since_ms(),
            Room::Ample => self.by_time_ms(config).max(self.by_size_ms).min(latest),
        }
    }

    /// Whether to seal the records of a collection of `bytes`, so that they can leave the history.
    pub(crate) fn should_seal(&self, unsealed: Unsealed, bytes: u64, config: &GroupConfig) -> bool {
        let is_small = bytes < config.segment_bytes / SMALL_DIVISOR;
        let often_ms = self.now_ms - (self.now_ms - self.kept_since_ms()) / SEALS_WHEN_SHORT;
        unsealed.since_ms
            <= match (is_small, self.room) {
                (true, _) => self.by_time_ms(config),
                (false, Room::Ample) => self.start_ms(config),
                (false, _) => often_ms,
            }
    }
}
