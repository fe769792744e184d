//! Metrics of the replication between regions.

use std::collections::BTreeMap;

/// The regions, as one core sees them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RegionSnapshot {
    /// Whether the core may accept writes for a home.
    pub has_lease: bool,
    /// The conflicts that it has recorded.
    pub conflicts: u64,
    /// The partitions whose replication keeps failing, and the copies that are missing.
    pub stalled: u64,
    /// The other regions.
    pub peers: Vec<PeerRegionSnapshot>,
    /// Why clients should prefer another region.
    pub problem: Option<String>,
    /// For each replicated topic, why its writers should prefer another region. Only from core 0.
    pub topics: BTreeMap<String, Option<String>>,
}

/// The contact with another region.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PeerRegionSnapshot {
    /// Its name.
    pub name: String,
    /// Whether it has responded lately.
    pub is_reachable: bool,
    /// Whether a majority of the regions has lost contact with it.
    pub is_lost: bool,
    /// The time that its last heartbeat took.
    pub round_trip_ms: u64,
    /// The records that it lacks of the partitions that the core leads.
    pub lag_records: u64,
    /// The age of the oldest of these records.
    pub lag_ms: u64,
    /// The bytes of its responses.
    pub received_bytes: u64,
}
