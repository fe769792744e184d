//! Disk generations, which detect a data directory restored from a backup or a machine snapshot.
//!
//! A replica that returns with less data than it acknowledged is worse than a missing one: a quorum
//! may have relied on the lost entries. Each node therefore keeps a counter on disk, incremented at
//! every start and periodically while it runs, and the catalog stores the latest reported value.
//! The catalog leader and all peers reject a node with an older generation. A copy restored within
//! [`DISK_GENERATION_INTERVAL`] of being taken, with no restart in between, is not detected.

use serde::{Deserialize, Serialize};
use std::time::Duration;

/// Interval at which a running node increments its disk generation.
pub const DISK_GENERATION_INTERVAL: Duration = Duration::from_secs(60);

/// Generation of a node's disk, used to detect a restore from an older copy.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "(u64, u64)", into = "(u64, u64)")]
pub struct DiskGeneration {
    /// The counter stored on disk.
    pub count: u64,
    /// Random id of the process start that reached `count`. Distinguishes nodes that were started
    /// from copies of one disk and reach the same count.
    pub start: u64,
}

impl DiskGeneration {
    /// Returns whether the same process has reached `later` after this generation.
    pub(super) fn precedes(self, later: Self) -> bool {
        self.start == later.start && self.count < later.count
    }

    /// Returns whether this generation equals or succeeds `known`, so that the disk is not stale.
    #[must_use]
    pub fn is_at_least(self, known: Self) -> bool {
        self.count > known.count || self == known
    }
}

impl From<(u64, u64)> for DiskGeneration {
    fn from((count, start): (u64, u64)) -> Self {
        Self { count, start }
    }
}

impl From<DiskGeneration> for (u64, u64) {
    fn from(generation: DiskGeneration) -> Self {
        (generation.count, generation.start)
    }
}
