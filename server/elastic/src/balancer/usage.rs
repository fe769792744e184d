//! The loads and sizes of all groups in the last rounds, in 40 bytes for each that is in use. No
//! I/O.

use super::report::{Replica, WHOLE};
use bytes::Bytes;
use millpond_runtime::GroupId;
use std::collections::BTreeMap;

/// The rounds over which loads are averaged.
pub(super) const ROUNDS: usize = 3;

/// A load in each round, the newest first.
type Recent = [u32; ROUNDS];

/// What the replicas of a group have reported.
#[derive(Clone, Copy, Default)]
pub(super) struct GroupUsage {
    pub(super) leader: Recent,
    /// The sum of all followers.
    pub(super) followers: Recent,
    /// The largest log in the last round.
    pub(super) bytes: u64,
}

/// What those of a shard have also reported.
#[derive(Default)]
pub(super) struct ShardUsage {
    pub(super) scattered: Recent,
    pub(super) sequential: Recent,
    pub(super) document_bytes: u64,
    pub(super) keys: [Vec<Bytes>; ROUNDS],
}

/// Has no entry for a group that is idle and small.
#[derive(Default)]
pub(super) struct Usage {
    /// Ordered by group.
    groups: Vec<(GroupId, GroupUsage)>,
    shards: BTreeMap<GroupId, ShardUsage>,
}

/// Returns the mean of a load, as a part of one core.
pub(super) fn mean(recent: Recent) -> f64 {
    recent.into_iter().map(f64::from).sum::<f64>() / WHOLE / ROUNDS as f64
}

fn aged(mut recent: Recent) -> Recent {
    recent.rotate_right(1);
    recent[0] = 0;
    recent
}

impl Usage {
    pub(super) fn of_group(&self, group: GroupId) -> GroupUsage {
        let found = self.groups.binary_search_by_key(&group, |it| it.0);
        found.map_or_else(|_| GroupUsage::default(), |at| self.groups[at].1)
    }

    pub(super) fn of_shard(&self, group: GroupId) -> Option<&ShardUsage> {
        self.shards.get(&group)
    }

    /// Takes in the replicas of a round, and forgets the oldest round.
    pub(super) fn advance<'a>(&mut self, replicas: impl Iterator<Item = &'a Replica>) {
        for (_, it) in &mut self.groups {
            *it = GroupUsage { leader: aged(it.leader), followers: aged(it.followers), bytes: 0 };
        }
        self.groups
            .retain(|(_, it)| it.leader != Recent::default() || it.followers != Recent::default());
        self.shards.retain(|_, it| {
            it.keys.rotate_right(1);
            (it.scattered, it.sequential) = (aged(it.scattered), aged(it.sequential));
            (it.keys[0], it.document_bytes) = (Vec::new(), 0);
            mean(it.scattered) + mean(it.sequential) > 0.0
                || it.keys.iter().any(|it| !it.is_empty())
        });
        for replica in replicas {
            let mut usage = GroupUsage { bytes: replica.bytes, ..GroupUsage::default() };
            *if replica.leads { &mut usage.leader[0] } else { &mut usage.followers[0] } =
                replica.load;
            self.groups.push((replica.group, usage));
            self.add_shard(replica);
        }
        self.groups.sort_unstable_by_key(|it| it.0);
        self.groups.dedup_by(|(group, next), (kept_group, kept)| {
            if group == kept_group {
                for at in 0..ROUNDS {
                    kept.leader[at] = kept.leader[at].saturating_add(next.leader[at]);
                    kept.followers[at] = kept.followers[at].saturating_add(next.followers[at]);
                }
                kept.bytes = kept.bytes.max(next.bytes);
            }
            group == kept_group
        });
        self.groups.shrink_to_fit();
    }

    fn add_shard(&mut self, replica: &Replica) {
        let Replica { scattered, sequential, document_bytes, ref keys, .. } = *replica;
        if (scattered, sequential, document_bytes, keys.len()) == (0, 0, 0, 0) {
            return;
        }
        let shard = self.shards.entry(replica.group).or_default();
        shard.document_bytes = shard.document_bytes.max(document_bytes);
        // A key that shared the bytes of its report would keep all of that in memory.
        shard.keys[0].extend(keys.iter().map(|key| Bytes::copy_from_slice(key)));
        if replica.leads {
            (shard.scattered[0], shard.sequential[0]) = (scattered, sequential);
        }
    }
}
