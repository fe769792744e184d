//! The changes that an operator requests.

use millpond_metadata::catalog::Balancing;
use millpond_shard::proto_structs;

/// A node that joins or leaves a zone.
#[derive(Clone, Debug, Default)]
pub struct ZoneMember {
    /// The name of the zone.
    pub zone: String,
    /// The id of the node.
    pub node: u64,
    /// Whether it joins.
    pub is_member: bool,
}

/// The fields of [`Balancing`] to change, and a zone.
#[derive(Clone, Debug, Default)]
#[expect(missing_docs, reason = "they are those of `Balancing`")]
pub struct Settings {
    pub is_paused: Option<bool>,
    pub splits: Option<bool>,
    pub busy_millionths: Option<u32>,
    pub split_bytes: Option<u64>,
    pub repair_after_ms: Option<u64>,
    pub copy_bytes_per_s: Option<u64>,
    pub member: Option<ZoneMember>,
}

proto_structs! {
    Settings {
        1: is_paused, 2: splits, 3: busy_millionths, 4: split_bytes, 5: repair_after_ms, 6: copy_bytes_per_s,
        7: member,
    }
    ZoneMember { 1: zone, 2: node, 3: is_member }
}

impl Settings {
    pub(super) fn applied_to(&self, old: Balancing) -> Balancing {
        Balancing {
            is_paused: self.is_paused.unwrap_or(old.is_paused),
            splits: self.splits.unwrap_or(old.splits),
            busy_millionths: self.busy_millionths.unwrap_or(old.busy_millionths),
            split_bytes: self.split_bytes.unwrap_or(old.split_bytes),
            repair_after_ms: self.repair_after_ms.unwrap_or(old.repair_after_ms),
            copy_bytes_per_s: self.copy_bytes_per_s.unwrap_or(old.copy_bytes_per_s),
            scaling: old.scaling,
        }
    }
}
