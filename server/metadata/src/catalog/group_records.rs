//! The record of one group, which spares a move the rewrite of a large topic's record.
//!
//! A topic's record has the replicas of all its groups, and replaces what earlier records of groups
//! have set. So the latest record counts, also in a compacted log. The record of a group that no
//! longer exists has no effect, and [`Catalog::plan_heal`] deletes it.

use super::{Catalog, ClusterVersion, Effect, META, Partition, Replicas, Topic, records};
use crate::keyed::Record;
use millpond_runtime::GroupId;
use std::sync::Arc;

/// A topic is rewritten if more than one in so many of its partitions change.
const REWRITE_RATIO: usize = 16;
/// The most records of groups that one change deletes.
const DELETIONS_MAX: usize = 4096;

impl Catalog {
    /// Returns the records that turn the topic of this name into `new`.
    pub(super) fn update_of(&self, new: &Topic) -> Vec<Record> {
        self.group_records(new).unwrap_or_else(|| vec![records::topic(new, self.version)])
    }

    /// Returns `None` unless only the replicas of a few partitions differ.
    fn group_records(&self, new: &Topic) -> Option<Vec<Record>> {
        let old =
            self.topic(&new.name).filter(|_| self.version >= ClusterVersion::GROUP_RECORDS)?;
        let changed =
            Vec::from_iter(new.partitions.iter().zip(&old.partitions).filter(|it| it.0 != it.1));
        let is_move = |(new, old): &(&Partition, &Partition)| {
            (new.group, new.log_dir) == (old.group, old.log_dir) && new.replicas.is_some()
        };
        let suffices = changed.len() * REWRITE_RATIO <= new.partitions.len()
            && new.partitions.len() == old.partitions.len()
            && changed.iter().all(is_move)
            && *new == Topic { partitions: new.partitions.clone(), ..old.clone() };
        let record = |(new, _): &(&Partition, _)| records::group(new.group, new.replicas.as_ref());
        suffices.then(|| changed.iter().map(record).collect())
    }

    /// Returns tombstones for records of groups that no longer exist.
    pub(super) fn stale_group_records(&self) -> Vec<Record> {
        let stale = self.recorded_groups.iter().filter(|group| self.groups.get(**group).is_none());
        stale.take(DELETIONS_MAX).map(|group| records::group(*group, None)).collect()
    }

    pub(super) fn put_group(&mut self, group: GroupId, replicas: Option<Replicas>) -> Vec<Effect> {
        if replicas.is_none() {
            self.recorded_groups.remove(&group);
            return Vec::new();
        }
        self.recorded_groups.insert(group);
        let found = self.groups.get(group).filter(|(topic, _)| topic.name != META);
        let Some((name, number)) = found.map(|(topic, number)| (topic.name.clone(), number)) else {
            return Vec::new();
        };
        let Some(mut topic) = self.unindex(&name) else { return Vec::new() };
        let partition = &mut Arc::make_mut(&mut topic).partitions[number as usize];
        self.counts.count_partition(partition, -1);
        partition.replicas = replicas;
        self.counts.count_partition(partition, 1);
        let effect = Effect::Create(partition.log_dir, group, topic.settings.clone());
        self.index(topic);
        vec![effect]
    }

    /// Returns the name of the topic that the record with this key changes, if there is one.
    #[must_use]
    pub fn topic_changed_by(&self, key: &[u8]) -> Option<String> {
        match std::str::from_utf8(key).ok()?.split_once('/') {
            Some(("topic", name)) => Some(name.into()),
            Some(("group", id)) => Some(self.groups.get(GroupId(id.parse().ok()?))?.0.name.clone()),
            Some(("node", _)) => Some(META.into()),
            _ => (key == b"meta").then(|| META.into()),
        }
    }
}
