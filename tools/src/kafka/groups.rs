//! The positions of consumer groups. A group that has begun to read from Millpond keeps its own.

use super::{
    connection::check,
    source::{Partition, Source, Topics},
};
use crate::error::Result;
use kafka_protocol::messages::{ListGroupsRequest, OffsetFetchRequest};
use millpond_client::{Admin, messages::Position};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

const UNSTABLE_OFFSET_COMMIT: i16 = 88;
const GROUP_ID_NOT_FOUND: i16 = 69;

/// A group at the source.
#[derive(Clone, Default, PartialEq, Eq)]
pub(super) struct Group {
    /// The offset and the metadata that it has committed.
    pub(super) positions: BTreeMap<Partition, (i64, String)>,
    pub(super) has_members: bool,
    /// The partitions for which an open transaction has an offset. `positions` lacks them.
    pub(super) unstable: BTreeSet<Partition>,
}

pub(super) type Groups = BTreeMap<String, Group>;

/// Returns the groups that have a position in one of these topics.
pub(super) async fn read(source: &Source, topics: &Topics) -> Result<Groups> {
    let mut all = Groups::new();
    for broker in source.brokers() {
        let listed = source.call(broker, &ListGroupsRequest::default()).await?;
        check(listed.error_code)?;
        for listed in listed.groups {
            let (name, state) = (listed.group_id.to_string(), listed.group_state.as_str());
            let mut group =
                Group { has_members: !matches!(state, "" | "Empty" | "Dead"), ..Group::default() };
            let request =
                OffsetFetchRequest::default().with_group_id(listed.group_id).with_topics(None);
            let reply = source.call(broker, &request.with_require_stable(true)).await?;
            if reply.error_code != GROUP_ID_NOT_FOUND {
                check(reply.error_code).map_err(|it| it.about(format!("group {name}")))?;
            }
            for topic in reply.topics.into_iter().filter(|it| topics.contains_key(it.name.as_str()))
            {
                for found in topic.partitions {
                    if found.error_code == UNSTABLE_OFFSET_COMMIT {
                        group.unstable.insert((topic.name.to_string(), found.partition_index));
                    } else if check(found.error_code).map(|()| found.committed_offset >= 0)? {
                        let position = (
                            found.committed_offset,
                            found.metadata.unwrap_or_default().to_string(),
                        );
                        group
                            .positions
                            .insert((topic.name.to_string(), found.partition_index), position);
                    }
                }
            }
            if !group.unstable.is_empty() || !group.positions.is_empty() {
                all.insert(name, group);
            }
        }
    }
    Ok(all)
}

/// The offsets that the migration may have committed last, by group, topic and partition. Any other
/// offset at Millpond is a consumer's.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Ledger(BTreeMap<String, BTreeMap<String, [Option<i64>; 2]>>);

/// What a group needs.
#[derive(Default)]
pub(super) struct Plan {
    pub(super) commits: Vec<Position>,
    /// The records that it has read at the source, and that its own offsets at Millpond precede.
    pub(super) repeated: i64,
}

impl Ledger {
    /// Returns the commits that bring a group up to date, as far as `copied` allows, and notes them.
    /// The ledger must be saved before they are made. With `renews`, all are made, so that their
    /// retention starts again.
    pub(super) async fn plan(
        &mut self,
        admin: &Admin,
        name: &str,
        group: &Group,
        copied: &BTreeMap<Partition, i64>,
        renews: bool,
    ) -> Result<Plan> {
        let (found, mut plan) = (admin.committed_offsets(name).await?, Plan::default());
        let written = self.0.entry(name.into()).or_default();
        for (partition @ (topic, number), (offset, metadata)) in &group.positions {
            let Some(offset) = copied.get(partition).map(|end| *offset.min(end)) else { continue };
            let found = found.get(&(topic.clone(), *number as u32)).map(|it| *it as i64);
            let written = written.entry(format!("{topic}-{number}")).or_default();
            let is_ours = found.is_none() || written.contains(&found);
            let is_due = if found == Some(offset) { renews } else { is_ours };
            if is_due {
                *written = [found, Some(offset)];
                let (topic, partition, metadata) =
                    (topic.clone(), *number as u32, metadata.clone());
                plan.commits.push(Position {
                    topic,
                    partition,
                    offset: offset as u64,
                    metadata,
                    leader_epoch: None,
                });
            } else if found == Some(offset) {
                *written = [found, None];
            } else {
                plan.repeated += (offset - found.unwrap_or(0)).max(0);
            }
        }
        Ok(plan)
    }
}
