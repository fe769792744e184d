//! Changes that are written together.

use crate::{
    entry::{self, Entry},
    error::{Result, check_len},
    types::{Incarnation, KEY_BYTES_MAX, Time, Tree, VALUE_BYTES_MAX},
};

/// Changes of one incarnation that become visible, and later durable, atomically.
///
/// The times of one key must never decrease, or reads may return any of its versions. A change
/// with the key and time of an earlier one replaces it.
#[derive(Clone, Debug)]
pub struct Batch {
    incarnation: Incarnation,
    encoded: Vec<u8>,
    time_max: Time,
}

impl Batch {
    /// Creates an empty batch.
    #[must_use]
    pub fn new(incarnation: Incarnation) -> Self {
        Self::with_capacity(incarnation, 0)
    }

    /// Creates an empty batch with memory for `bytes` of [encoded changes](Self::bytes).
    #[must_use]
    pub fn with_capacity(incarnation: Incarnation, bytes: usize) -> Self {
        Self { incarnation, encoded: Vec::with_capacity(bytes), time_max: Time::ZERO }
    }

    /// Sets a key from `time` on. Fails beyond [`KEY_BYTES_MAX`] or [`VALUE_BYTES_MAX`].
    pub fn put(&mut self, tree: Tree, key: &[u8], time: Time, value: &[u8]) -> Result<()> {
        self.push(tree, Entry { key, time, value: Some(value) })
    }

    /// Deletes a key from `time` on. Fails beyond [`KEY_BYTES_MAX`].
    pub fn delete(&mut self, tree: Tree, key: &[u8], time: Time) -> Result<()> {
        self.push(tree, Entry { key, time, value: None })
    }

    /// Returns the encoded size of the changes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.encoded.len()
    }

    /// Whether the batch has no changes.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.encoded.is_empty()
    }

    /// Removes all changes and keeps the memory.
    pub fn clear(&mut self) {
        self.encoded.clear();
        self.time_max = Time::ZERO;
    }

    /// Returns the entries in the order of their keys, as batches of about `bytes`. A memtable takes
    /// these faster. Entries with the same key keep their order.
    #[must_use]
    pub fn sorted_parts(&self, bytes: usize) -> Vec<Self> {
        // The first bytes of a key decide most comparisons.
        fn with_head(encoded: &[u8]) -> (u128, &[u8], &[u8]) {
            let (key, mut head) = (Entry::trusted(encoded).key, [0; 16]);
            let len = key.len().min(head.len());
            head[..len].copy_from_slice(&key[..len]);
            (u128::from_be_bytes(head), key, encoded)
        }
        let mut entries = Vec::from_iter(self.encoded_entries().map(with_head));
        entries.sort_by_key(|&(head, key, _)| (head, key));
        let mut parts = Vec::<Self>::new();
        for (_, _, encoded) in entries {
            match parts.last_mut().filter(|part| part.bytes() + encoded.len() <= bytes) {
                Some(part) => part.encoded.extend_from_slice(encoded),
                None => {
                    let mut part = Self::with_capacity(self.incarnation, bytes);
                    part.encoded.extend_from_slice(encoded);
                    parts.push(Self { time_max: self.time_max, ..part });
                }
            }
        }
        parts
    }

    fn push(&mut self, tree: Tree, entry: Entry<'_>) -> Result<()> {
        check_len("key", entry.key, KEY_BYTES_MAX)?;
        check_len("value", entry.payload(), VALUE_BYTES_MAX)?;
        entry.encode(&entry::prefix(self.incarnation, tree), &mut self.encoded);
        self.time_max = self.time_max.max(entry.time);
        Ok(())
    }

    pub(crate) fn incarnation(&self) -> Incarnation {
        self.incarnation
    }

    pub(crate) fn time_max(&self) -> Time {
        self.time_max
    }

    /// Returns the bytes of each entry, in the order of the changes.
    pub(crate) fn encoded_entries(&self) -> impl Iterator<Item = &[u8]> {
        let mut rest = &self.encoded[..];
        std::iter::from_fn(move || {
            let len = (!rest.is_empty()).then(|| Entry::trusted(rest).encoded_len())?;
            rest.split_off(..len)
        })
    }
}
