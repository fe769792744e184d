//! Numbers the statements of a write on a sharded collection.
//!
//! A shard recognises a retried statement by its id, and stores one row for consecutive ids. The
//! numbering is therefore a format: a retry may reach a later release than the first attempt.
//!
//! A *sequence* is a stretch of an unordered write whose statements have one shard each. Each shard
//! counts its statements of a sequence from the position of the sequence. Any other statement has
//! its position as its id. So the ids at a shard increase in the order of execution.
//!
//! ```text
//!   position   0  1  2  3  4     5  6  7
//!   shard      A  B  A  A  A, B  B  A  B
//!   id         0  0  1  2  4     5  5  6
//! ```
//!
//! The shards here are the partitions of the topic, so a handover changes no id.

use millpond_shard::Write;
use std::collections::BTreeMap;

/// The ids of the statements of a write, as far as they were routed.
pub(super) struct StatementIds<'a> {
    write: &'a Write,
    /// By position.
    ids: Vec<u32>,
    /// The position at which the current sequence begins.
    sequence: usize,
    /// The number of statements of that sequence at each shard.
    counts: BTreeMap<u32, usize>,
}

impl<'a> StatementIds<'a> {
    pub(super) fn new(write: &'a Write) -> Self {
        Self { write, ids: Vec::new(), sequence: 0, counts: BTreeMap::new() }
    }

    /// Returns the id of a statement, which is the next one or has its id already. `only_shard` is `None`
    /// if the statement has several shards, or none.
    pub(super) fn assign(&mut self, position: usize, only_shard: Option<u32>) -> u32 {
        if let Some(id) = self.ids.get(position) {
            return *id;
        }
        assert_eq!(position, self.ids.len(), "statements are first routed in their order");
        let index = if let Some(shard) = only_shard.filter(|_| !self.write.ordered) {
            let count = self.counts.entry(shard).or_default();
            *count += 1;
            self.sequence + *count - 1
        } else {
            self.sequence = position + 1;
            self.counts.clear();
            position
        };
        self.ids.push(self.write.id_at(index));
        self.ids[position]
    }

    /// Returns the ids of the statements at these positions, which were assigned.
    pub(super) fn of(&self, positions: &[usize]) -> Vec<u32> {
        positions.iter().map(|position| self.ids[*position]).collect()
    }
}
