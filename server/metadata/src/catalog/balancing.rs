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
    /// How the number of nodes follows the load.
    pub scaling: Scaling,
}

/// What is done with the number of nodes that the cluster wants.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ScalingMode {
    /// It is not calculated.
    Off,
    /// It is reported.
    #[default]
    Advise,
    /// The Kubernetes operator, or `millpond cluster scale run`, adds and removes nodes.
    On,
}

impl ScalingMode {
    /// Returns the mode with a name.
    #[must_use]
    pub fn named(name: &str) -> Option<Self> {
        [Self::Off, Self::Advise, Self::On].into_iter().find(|mode| mode.name() == name)
    }

    /// Its name for users.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Off => "off",
            Self::Advise => "advise",
            Self::On => "on",
        }
    }
}

/// The settings that decide how many nodes are wanted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Scaling {
    /// What is done with the result.
    pub mode: ScalingMode,
    /// The fewest nodes.
    pub nodes_min: u32,
    /// The most nodes; 0 if that was not chosen.
    pub nodes_max: u32,
    /// The part of their time that cores should be busy while a node is down, in millionths.
    pub target_millionths: u32,
    /// The length of a day, in milliseconds. Tests shorten it, and with it all periods of scaling.
    pub day_ms: u32,
}

impl Default for Scaling {
    fn default() -> Self {
        let mode = ScalingMode::default();
        Self { mode, nodes_min: 1, nodes_max: 0, target_millionths: 750_000, day_ms: 86_400_000 }
    }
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
            scaling: Scaling::default(),
        }
    }
}
