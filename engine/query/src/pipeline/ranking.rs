//! Values in the order of their keys, for sorts, samples and accumulators.
//!
//! A tree spreads the work of sorting over the insertions, so that no single step is long.

use std::collections::{BTreeMap, btree_map::Entry};

use millpond_bson::{Value, ValueRef};

use crate::{
    Context, Result,
    error::fail,
    expression::writer::{COPY_BYTES_PER_STEP, ENTRY_BYTES, ENTRY_STEPS},
};

/// Refuses a stage that holds too much memory.
pub(super) fn check_memory(stage: &str, bytes: usize, bytes_max: usize) -> Result<()> {
    if bytes > bytes_max {
        fail!(292, "{stage} exceeded memory limit of {bytes_max} bytes, and may not spill to disk");
    }
    Ok(())
}

/// Keeps copies of the values with the smallest or the largest keys, and drops the others.
#[derive(Debug, Default)]
pub(super) struct Ranking {
    entries: BTreeMap<Vec<u8>, Value>,
    count_max: u64,
    keeps_largest: bool,
    inserted: u64,
    memory_bytes: usize,
}

impl Ranking {
    /// The length of what [`insert`](Self::insert) appends to a key.
    pub(super) const SUFFIX_BYTES: usize = size_of::<u64>();

    pub(super) fn smallest(count_max: u64) -> Self {
        Self { count_max, ..Self::default() }
    }

    pub(super) fn largest(count_max: u64) -> Self {
        Self { count_max, keeps_largest: true, ..Self::default() }
    }

    /// Returns the number that the next [`insert`](Self::insert) appends to its key.
    pub(super) fn next_number(&self) -> u64 {
        self.inserted
    }

    /// Returns the largest key and its number, if a further value must displace one.
    pub(super) fn last_if_full(&self) -> Option<(&[u8], u64)> {
        let last = self
            .entries
            .keys()
            .next_back()
            .filter(|_| self.entries.len() as u64 >= self.count_max)?;
        last.split_last_chunk().map(|(key, number)| (key, u64::from_be_bytes(*number)))
    }

    /// Adds a value after those with an equal key. No key may be a prefix of another.
    pub(super) fn insert(
        &mut self,
        mut key: Vec<u8>,
        value: ValueRef<'_>,
        context: &Context,
    ) -> Result<()> {
        key.reserve_exact(Self::SUFFIX_BYTES);
        key.extend(self.inserted.to_be_bytes());
        self.inserted += 1;
        if self.entries.len() as u64 >= self.count_max {
            let entries = &mut self.entries;
            let worst =
                if self.keeps_largest { entries.first_entry() } else { entries.last_entry() };
            let Some(worst) = worst.filter(|worst| (key > *worst.key()) == self.keeps_largest)
            else {
                return Ok(());
            };
            // If the insertion is deferred, its repetition takes the place that this frees.
            let (key, value) = worst.remove_entry();
            self.memory_bytes -= entry_bytes(&key, value.view());
        }
        self.insert_unique(key, value, context)
    }

    /// Adds a value unless its key is present, without regard to the maximum count.
    pub(super) fn insert_unique(
        &mut self,
        key: Vec<u8>,
        value: ValueRef<'_>,
        context: &Context,
    ) -> Result<()> {
        context.charge(2 * ENTRY_STEPS + value.byte_len() / COPY_BYTES_PER_STEP)?;
        if let Entry::Vacant(entry) = self.entries.entry(key) {
            self.memory_bytes += entry_bytes(entry.key(), value);
            entry.insert(value.detach());
        }
        Ok(())
    }

    /// Removes the value with the smallest key.
    pub(super) fn pop(&mut self) -> Option<Value> {
        self.pop_entry().map(|(_, value)| value)
    }

    /// Removes the value with the smallest key, and returns both.
    pub(super) fn pop_entry(&mut self) -> Option<(Vec<u8>, Value)> {
        let (key, value) = self.entries.pop_first()?;
        self.memory_bytes -= entry_bytes(&key, value.view());
        Some((key, value))
    }

    pub(super) fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    pub(super) fn values(&self) -> impl DoubleEndedIterator<Item = ValueRef<'_>> {
        self.entries.values().map(Value::view)
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.memory_bytes
    }
}

fn entry_bytes(key: &[u8], value: ValueRef<'_>) -> usize {
    ENTRY_BYTES + key.len() + value.byte_len()
}
