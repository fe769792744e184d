//! The documents that a scan has met, where an index can list one several times.

use std::collections::BTreeSet;

/// Memory of an id in the set, besides its bytes.
const ID_OVERHEAD_BYTES: usize = 48;

/// A set of keys of `_id`.
#[derive(Clone, Debug, Default)]
pub struct SeenIds {
    ids: BTreeSet<Box<[u8]>>,
    bytes: usize,
}

impl SeenIds {
    /// Adds a key. Returns whether it is new.
    pub fn insert(&mut self, id: &[u8]) -> bool {
        let is_new = self.ids.insert(id.into());
        self.bytes += if is_new { id.len() + ID_OVERHEAD_BYTES } else { 0 };
        is_new
    }

    /// Whether the set has this key.
    pub fn contains(&self, id: &[u8]) -> bool {
        self.ids.contains(id)
    }

    /// Returns an estimate of the memory that the set takes.
    pub fn memory_bytes(&self) -> usize {
        self.bytes
    }
}
