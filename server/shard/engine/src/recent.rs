//! The last records of the shards that change streams read.
//!
//! They are copied here as they are applied, so streams that keep up need not read the log, however
//! many they are. A committed record never changes, so no entry can become wrong.

use millpond_runtime::{GroupId, Offset};
use millpond_shard::{Changed, record::Change};
use std::collections::{BTreeMap, VecDeque};

/// Memory of the records of one log directory. The oldest make room.
const BYTES_MAX: usize = 1 << 20;

/// The last records of the watched shards of a log directory.
#[derive(Default)]
pub(crate) struct Recent {
    records: BTreeMap<(GroupId, Offset), Changed>,
    oldest_first: VecDeque<(GroupId, Offset)>,
    bytes: usize,
}

impl Recent {
    /// Adds a record, unless it would displace most others.
    pub(crate) fn add(&mut self, group: GroupId, offset: Offset, change: &Change) {
        if change.bytes_max() > BYTES_MAX / 2 || self.records.contains_key(&(group, offset)) {
            return;
        }
        let record = Changed::of(offset, change);
        self.bytes += record.memory_bytes();
        self.records.insert((group, offset), record);
        self.oldest_first.push_back((group, offset));
        while self.bytes > BYTES_MAX
            && let Some(key) = self.oldest_first.pop_front()
        {
            self.bytes -= self.records.remove(&key).map_or(0, |record| record.memory_bytes());
        }
    }

    pub(crate) fn get(&self, group: GroupId, offset: Offset) -> Option<Changed> {
        self.records.get(&(group, offset)).cloned()
    }
}
