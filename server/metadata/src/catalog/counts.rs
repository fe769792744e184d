//! Sums over all topics, kept up to date so that planning a topic does not visit the others.

use super::{FOUNDER, LogDirId, Partition, Topic};
use std::collections::BTreeMap;

/// Counts over all topics except `__meta`. No map holds a zero.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Counts {
    partitions: BTreeMap<LogDirId, usize>,
    replicas: BTreeMap<u64, usize>,
    leaders: BTreeMap<u64, usize>,
    collections: BTreeMap<String, usize>,
    options_bytes: usize,
}

impl Counts {
    pub(super) fn add(&mut self, topic: &Topic) {
        self.count(topic, 1);
    }

    pub(super) fn remove(&mut self, topic: &Topic) {
        self.count(topic, -1);
    }

    pub(super) fn partitions_in(&self, log_dir: LogDirId) -> usize {
        self.partitions.get(&log_dir).copied().unwrap_or(0)
    }

    /// Target replicas on a node.
    pub(super) fn replicas_on(&self, node: u64) -> usize {
        self.replicas.get(&node).copied().unwrap_or(0)
    }

    /// Preferred leaders on a node.
    pub(super) fn leaders_on(&self, node: u64) -> usize {
        self.leaders.get(&node).copied().unwrap_or(0)
    }

    /// The number of collections of each database.
    pub(super) fn collections(&self) -> &BTreeMap<String, usize> {
        &self.collections
    }

    /// Size of the options of all collections.
    pub(super) fn options_bytes(&self) -> usize {
        self.options_bytes
    }

    /// Adds a partition with the sign 1, and removes it with -1.
    pub(super) fn count_partition(&mut self, partition: &Partition, sign: isize) {
        adjust(&mut self.partitions, partition.log_dir, sign);
        adjust(&mut self.leaders, partition.preferred(), sign);
        match &partition.replicas {
            Some(all) => all.wanted.iter().for_each(|r| adjust(&mut self.replicas, r.node, sign)),
            None => adjust(&mut self.replicas, FOUNDER, sign),
        }
    }

    fn count(&mut self, topic: &Topic, sign: isize) {
        topic.partitions.iter().for_each(|partition| self.count_partition(partition, sign));
        if let Some(collection) = &topic.collection {
            adjust(&mut self.collections, collection.namespace.database().to_owned(), sign);
            let bytes = sign * collection.options.len() as isize;
            self.options_bytes = self.options_bytes.saturating_add_signed(bytes);
        }
    }
}

fn adjust<K: Ord>(counts: &mut BTreeMap<K, usize>, key: K, by: isize) {
    match counts.get(&key).unwrap_or(&0).saturating_add_signed(by) {
        0 => counts.remove(&key),
        count => counts.insert(key, count),
    };
}
