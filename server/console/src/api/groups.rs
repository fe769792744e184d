//! Consumer groups, their lag, and resets of their offsets.

use super::{
    listing::{Selection, optional},
    topics::{Named, count_in},
};
use crate::{failure::Result, session::Caller};
use axum::Json;
use futures_util::future::join_all;
use millpond_client::{
    Client, Position,
    messages::{self, DescribeGroupReply, GroupPosition, MemberInfo, TopicPartitions},
};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::collections::{BTreeSet, HashMap};

fn topics(group: &DescribeGroupReply) -> BTreeSet<&String> {
    let committed = group.offsets.iter().flat_map(|it| &it.position).map(|it| &it.topic);
    committed.chain(group.members.iter().flat_map(|it| &it.owned).map(|it| &it.topic)).collect()
}

pub(super) async fn list(Caller(client): Caller, Json(selection): Json<Selection>) -> Result {
    let admin = client.admin();
    let page = selection.apply(admin.list_groups().await?, |group| &group.group);
    let rows = page.rows.iter().map(async |listed| {
        let group = optional(admin.describe_group(&listed.group)).await;
        json!({
            "name": listed.group, "state": listed.state, "members": listed.members,
            "lag": group.as_ref().map(|group| group.offsets.iter().map(GroupPosition::lag).sum::<u64>()),
            "topics": group.as_ref().map(topics).unwrap_or_default(),
        })
    });
    Ok(Json(json!({ "rows": join_all(rows).await, "total": page.total })))
}

/// Describes the partitions that members own, and in which the group has no offset.
async fn uncommitted(client: &Client, group: &DescribeGroupReply) -> Result<Vec<Value>> {
    let positions = group.offsets.iter().flat_map(|it| &it.position);
    let committed = BTreeSet::from_iter(positions.map(|it| (&it.topic, it.partition)));
    let mut rows = Vec::new();
    for TopicPartitions { topic, partitions } in group.members.iter().flat_map(|it| &it.owned) {
        let lacking = partitions.iter().copied().filter(|it| !committed.contains(&(topic, *it)));
        let ends = |partition| [Position::Earliest, Position::Latest].map(|end| (partition, end));
        let found =
            client.offsets_at(topic, &Vec::from_iter(lacking.clone().flat_map(ends))).await?;
        let described = client.admin().describe_topic(topic).await?.0;
        rows.extend(lacking.zip(found.as_chunks().0).map(|(partition, [start, end])| {
            let records = count_in(&described, partition, *start..*end);
            json!({
                "topic": topic, "partition": partition, "start": start, "end": end,
                "records": records,
            })
        }));
    }
    Ok(rows)
}

pub(super) async fn describe(Caller(client): Caller, Json(Named { name }): Json<Named>) -> Result {
    let group = client.admin().describe_group(&name).await?;
    let uncommitted = optional(uncommitted(&client, &group)).await.unwrap_or_default();
    let member = |it: &MemberInfo| {
        let owned =
            it.owned.iter().map(|TopicPartitions { topic, partitions }| (topic, partitions));
        let owned = Vec::from_iter(owned);
        json!({ "id": it.member_id, "client": it.client_id, "host": it.host, "owned": owned })
    };
    let offset = |it: &GroupPosition| {
        let at = it.position.clone().unwrap_or_default();
        json!({
            "topic": at.topic, "partition": at.partition, "committed": at.offset,
            "start": it.start_offset, "end": it.end_offset, "lag": it.lag(),
        })
    };
    Ok(Json(json!({
        "state": group.state, "protocol": group.sort, "topics": topics(&group),
        "members": Vec::from_iter(group.members.iter().map(member)),
        "offsets": Vec::from_iter(group.offsets.iter().map(offset).chain(uncommitted)),
    })))
}

/// Where a reset moves the offsets. A time is in milliseconds since 1970.
#[derive(Clone, Copy, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Target {
    Earliest,
    Latest,
    Time(i64),
    Offset(u64),
    Shift(i64),
}

#[derive(Deserialize)]
pub(super) struct Reset {
    name: String,
    topics: Vec<String>,
    to: Target,
}

/// The reset of one partition.
#[derive(Serialize, Deserialize)]
struct Change {
    topic: String,
    partition: u32,
    before: Option<u64>,
    after: u64,
    /// The lag afterwards.
    #[serde(default)]
    lag: u64,
}

/// Returns the changes that a reset would make. [`commit`] makes them.
pub(super) async fn preview(Caller(client): Caller, Json(reset): Json<Reset>) -> Result {
    let committed = client.admin().committed_offsets(&reset.name).await?;
    let mut changes = Vec::new();
    for topic in &reset.topics {
        changes.extend(changes_in(&client, topic, reset.to, &committed).await?);
    }
    Ok(Json(json!({ "changes": changes })))
}

async fn changes_in(
    client: &Client,
    topic: &str,
    to: Target,
    committed: &HashMap<(String, u32), u64>,
) -> Result<Vec<Change>> {
    let described = client.admin().describe_topic(topic).await?.0;
    let partitions = 0..described.partitions.len() as u32;
    let before = |partition| committed.get(&(topic.to_owned(), partition)).copied();
    let target = |partition| match to {
        Target::Earliest => Position::Earliest,
        Target::Latest => Position::Latest,
        Target::Time(ms) => Position::Time(ms),
        Target::Offset(offset) => Position::Offset(offset),
        Target::Shift(by) => {
            Position::Offset(before(partition).unwrap_or(0).saturating_add_signed(by))
        }
    };
    let lookups =
        |it| [Position::Earliest, target(it), Position::Latest].map(|position| (it, position));
    let found =
        client.offsets_at(topic, &Vec::from_iter(partitions.clone().flat_map(lookups))).await?;
    let change = |(partition, [start, wanted, end]): (u32, &[u64; 3])| {
        let after = *wanted.min(end).max(start);
        let lag = count_in(&described, partition, after..*end);
        Change { topic: topic.into(), partition, before: before(partition), after, lag }
    };
    let applies = |it: &Change| it.before.is_some() || !matches!(to, Target::Shift(_));
    Ok(partitions.zip(found.as_chunks().0).map(change).filter(applies).collect())
}

#[derive(Deserialize)]
pub(super) struct Commit {
    name: String,
    changes: Vec<Change>,
}

pub(super) async fn commit(Caller(client): Caller, Json(request): Json<Commit>) -> Result {
    let position = |Change { topic, partition, after: offset, .. }| messages::Position {
        topic,
        partition,
        offset,
        ..messages::Position::default()
    };
    let offsets = request.changes.into_iter().map(position).collect();
    client.admin().commit_offsets(&request.name, offsets).await?;
    Ok(Json(json!({})))
}

pub(super) async fn delete(Caller(client): Caller, Json(Named { name }): Json<Named>) -> Result {
    client.admin().delete_group(&name).await?;
    Ok(Json(json!({})))
}
