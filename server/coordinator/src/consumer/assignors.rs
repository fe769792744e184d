//! Kafka's server-side assignors, `uniform` and `range`. Pure and deterministic.

use super::{
    member::Member,
    requests::{Assignor, Slot},
};
use crate::{
    Part, TopicView,
    assignor::{self, Subscriber},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

/// Returns the assignor that most members prefer.
pub(super) fn preferred(members: &BTreeMap<Arc<str>, Member>) -> Assignor {
    let votes = |assignor| members.values().filter(|m| m.assignor == Some(assignor)).count();
    if votes(Assignor::Range) > votes(Assignor::Uniform) {
        Assignor::Range
    } else {
        Assignor::Uniform
    }
}

/// Computes the target assignment, in member order.
pub(super) fn assign(
    topics: &BTreeMap<Arc<str>, TopicView>,
    members: &BTreeMap<Arc<str>, Member>,
) -> Vec<BTreeSet<Slot>> {
    match preferred(members) {
        Assignor::Uniform => uniform(topics, members),
        Assignor::Range => range(topics, members),
    }
}

fn uniform(
    topics: &BTreeMap<Arc<str>, TopicView>,
    members: &BTreeMap<Arc<str>, Member>,
) -> Vec<BTreeSet<Slot>> {
    let names: BTreeMap<u64, &Arc<str>> =
        topics.iter().map(|(name, view)| (view.topic_id, name)).collect();
    let part = |slot: &Slot| {
        Some(Part { topic: Arc::clone(names.get(&slot.topic_id)?), partition: slot.partition })
    };
    let had: Vec<BTreeSet<Part>> =
        members.values().map(|m| m.target.iter().filter_map(part).collect()).collect();
    let held: Vec<BTreeSet<Part>> =
        members.values().map(|m| m.held().filter_map(part).collect()).collect();
    let subscribers: Vec<Subscriber<'_>> = members
        .values()
        .zip(had.iter().zip(&held))
        .map(|(m, (had, holds))| Subscriber { topics: &m.topics, previous: had, holds })
        .collect();
    let counts = topics.iter().map(|(name, view)| (Arc::clone(name), view.partitions)).collect();
    let slot = |part: Part| {
        Some(Slot { topic_id: topics.get(&part.topic)?.topic_id, partition: part.partition })
    };
    assignor::assign(&counts, &subscribers)
        .into_iter()
        .map(|parts| parts.into_iter().filter_map(slot).collect())
        .collect()
}

fn range(
    topics: &BTreeMap<Arc<str>, TopicView>,
    members: &BTreeMap<Arc<str>, Member>,
) -> Vec<BTreeSet<Slot>> {
    let mut targets = vec![BTreeSet::new(); members.len()];
    // Sort static members first and by instance id, so that nothing moves when they rejoin with new
    // member ids.
    let mut order: Vec<(usize, (&Arc<str>, &Member))> = members.iter().enumerate().collect();
    order.sort_by_key(|(_, (id, m))| (m.instance.is_none(), m.instance.as_deref().unwrap_or(id)));
    let mut subscribers: BTreeMap<&Arc<str>, Vec<usize>> = BTreeMap::new();
    for (n, (_, member)) in order {
        member.topics.iter().for_each(|topic| subscribers.entry(topic).or_default().push(n));
    }
    for (topic, takers) in subscribers {
        let Some(view) = topics.get(topic) else { continue };
        let count = takers.len() as u32;
        let (each, more) = (view.partitions / count, view.partitions % count);
        let mut next = 0;
        for (place, n) in takers.into_iter().enumerate() {
            let end = next + each + u32::from((place as u32) < more);
            targets[n]
                .extend((next..end).map(|partition| Slot { topic_id: view.topic_id, partition }));
            next = end;
        }
    }
    targets
}
