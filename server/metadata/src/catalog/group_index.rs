//! Finds the topic of a group.
//!
//! The groups of a topic mostly have consecutive ids, so the index has one entry for each such run.

use super::Topic;
use millpond_runtime::GroupId;
use std::{collections::BTreeMap, ops::Range, sync::Arc};

/// The topic and the partition number of each group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct GroupIndex {
    /// The numbers of the partitions of each run, by its first group.
    runs: BTreeMap<GroupId, (Arc<Topic>, Range<u32>)>,
    len: usize,
}

impl GroupIndex {
    pub(super) fn get(&self, group: GroupId) -> Option<(&Topic, u32)> {
        let (first, (topic, numbers)) = self.runs.range(..=group).next_back()?;
        let number = u32::try_from(group.0 - first.0).ok()?.checked_add(numbers.start)?;
        numbers.contains(&number).then_some((topic, number))
    }

    /// The number of groups.
    pub(super) const fn len(&self) -> usize {
        self.len
    }

    /// Adds the groups of a topic, which must not be there.
    pub(super) fn insert(&mut self, topic: &Arc<Topic>) {
        self.runs.extend(runs(topic).map(|(first, numbers)| (first, (Arc::clone(topic), numbers))));
        self.len += topic.partitions.len();
    }

    /// Removes the groups of a topic, as it was inserted.
    pub(super) fn remove(&mut self, topic: &Topic) {
        runs(topic).for_each(|(first, _)| drop(self.runs.remove(&first)));
        self.len -= topic.partitions.len();
    }
}

fn runs(topic: &Topic) -> impl Iterator<Item = (GroupId, Range<u32>)> {
    let runs =
        topic.partitions.chunk_by(|one, next| one.group.0.checked_add(1) == Some(next.group.0));
    runs.scan(0, |end, run| {
        let start = std::mem::replace(end, *end + run.len() as u32);
        Some((run[0].group, start..*end))
    })
}
