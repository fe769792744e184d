//! The settings of the balancer, and the nodes of each zone.

use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// The nodes of each zone, by its name.
pub type Zones = BTreeMap<String, BTreeSet<u64>>;

/// What the balancer may do, and when.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Balancing {
    /// Whether it begins no step.
    pub is_paused: bool,
    /// Whether it also splits and merges shards, and moves them between cores.
    pub splits: bool,
    /// The part of its time from which a core counts as busy, in millionths.
    pub busy_millionths: u32,
    /// The size of its documents at which a shard is split.
    pub split_bytes: u64,
    /// How long a node may be silent before others get its replicas, in milliseconds.
    pub repair_after_ms: u64,
    /// The rate at which each core sends copies, in bytes per second. With 0 it adapts to the latency
    /// of writes.
    pub copy_bytes_per_s: u64,
}

impl Default for Balancing {
    fn default() -> Self {
        Self {
            is_paused: false,
            splits: true,
            busy_millionths: 500_000,
            split_bytes: 4 << 30,
            repair_after_ms: 10 * 60_000,
            copy_bytes_per_s: 0,
        }
    }
}
