//! Topics, their partitions and their settings.

use super::listing::{Selection, optional};
use crate::{failure::Result, session::Caller};
use axum::Json;
use futures_util::future::join_all;
use millpond_client::{
    Client, NewTopic, OffsetSpec,
    messages::{AlterTopic, Gap, PartitionInfo, Setting, TopicInfo},
    setting,
};
use serde::Deserialize;
use serde_json::json;
use std::{collections::BTreeMap, ops::Range};

/// Returns the offsets of all partitions as their leaders know them, unless one does not respond.
async fn offsets(client: &Client, topic: &TopicInfo) -> Option<Vec<Range<u64>>> {
    let ends = |it: &PartitionInfo| {
        [OffsetSpec::Earliest, OffsetSpec::Latest].map(|end| (it.partition, end))
    };
    let lookups = Vec::from_iter(topic.partitions.iter().flat_map(ends));
    let found = optional(client.admin().list_offsets(&topic.name, &lookups)).await?;
    Some(found.chunks(2).map(|pair| pair[0].offset..pair[1].offset).collect())
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct List {
    #[serde(flatten)]
    selection: Selection,
    /// Whether to list internal topics and those of collections too.
    all: bool,
}

pub(super) async fn list(Caller(client): Caller, Json(request): Json<List>) -> Result {
    let mut topics = client.admin().placement(request.all).await?.topics;
    topics.retain(|topic| request.all || topic.collection.is_empty());
    let page = request.selection.apply(topics, |topic| &topic.name);
    let names = Vec::from_iter(page.rows.iter().map(|topic| topic.name.as_str()));
    // Only a request by name has sizes and settings.
    let detailed =
        if names.is_empty() { Vec::new() } else { client.metadata(&names).await?.topics };
    let rows = detailed.iter().filter(|topic| topic.failure.is_none()).map(async |topic| {
        let count = |ranges: Vec<Range<u64>>| {
            topic
                .partitions
                .iter()
                .zip(ranges)
                .map(|(it, all)| Gap::count(&it.gaps, all))
                .sum::<u64>()
        };
        let policy = topic.settings.iter().find(|setting| setting.name == "cleanup.policy");
        json!({
            "name": topic.name, "collection": topic.collection, "isInternal": topic.internal,
            "partitions": topic.partitions.len(), "replicas": replication(topic),
            "bytes": topic.partitions.iter().map(|partition| partition.bytes).sum::<u64>(),
            "records": offsets(&client, topic).await.map(count),
            "policy": policy.map(|setting| &setting.value),
        })
    });
    Ok(Json(json!({ "rows": join_all(rows).await, "total": page.total })))
}

/// Returns the number of offsets in a range of a partition that can have records.
pub(super) fn count_in(topic: &TopicInfo, partition: u32, offsets: Range<u64>) -> u64 {
    Gap::count(topic.partitions.get(partition as usize).map_or(&[], |it| &it.gaps), offsets)
}

fn replication(topic: &TopicInfo) -> usize {
    topic.partitions.iter().map(|partition| partition.replicas.len()).fold(1, usize::max)
}

#[derive(Deserialize)]
pub(super) struct Named {
    pub(super) name: String,
}

pub(super) async fn describe(Caller(client): Caller, Json(Named { name }): Json<Named>) -> Result {
    let (topic, endpoints) = client.admin().describe_topic(&name).await?;
    let offsets = offsets(&client, &topic).await;
    let partition = |(number, it): (usize, &PartitionInfo)| {
        let known = it.start_offset..it.end_offset;
        let Range { start, end } = offsets.as_ref().map_or(&known, |all| &all[number]);
        json!({
            "number": it.partition, "start": start, "end": end, "bytes": it.bytes,
            "records": Gap::count(&it.gaps, *start..*end),
            "leader": endpoints.get(it.endpoint as usize).map(|endpoint| endpoint.node_id),
            "replicas": Vec::from_iter(it.replicas.iter().map(|replica| replica.node_id)),
            "movingTo": it.moving_to,
        })
    };
    let setting =
        |it: &Setting| json!({ "name": it.name, "value": it.value, "isDefault": it.is_default });
    Ok(Json(json!({
        "collection": topic.collection, "isInternal": topic.internal,
        "replicas": replication(&topic), "areOffsetsCurrent": offsets.is_some(),
        "partitions": Vec::from_iter(topic.partitions.iter().enumerate().map(partition)),
        "settings": Vec::from_iter(topic.settings.iter().map(setting)),
    })))
}

/// The properties of a topic. 0 and absent settings keep the present value or the default.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct Properties {
    name: String,
    partitions: u32,
    replicas: u32,
    settings: BTreeMap<String, String>,
}

pub(super) async fn create(Caller(client): Caller, Json(request): Json<Properties>) -> Result {
    let Properties { name, partitions, replicas, settings } = request;
    let topic = NewTopic::new(name).partitions(partitions).replication(replicas);
    let topic = settings.into_iter().fold(topic, |topic, (name, value)| topic.set(name, value));
    client.admin().create_topic(topic).await?;
    Ok(Json(json!({})))
}

pub(super) async fn alter(Caller(client): Caller, Json(request): Json<Properties>) -> Result {
    let Properties { name, partitions, replicas: replication, settings } = request;
    let settings = settings.into_iter().map(|(name, value)| setting(name, value)).collect();
    let change = AlterTopic { name, settings, partitions, replication, ..AlterTopic::default() };
    client.admin().change_topic(change).await?;
    Ok(Json(json!({})))
}

pub(super) async fn delete(Caller(client): Caller, Json(Named { name }): Json<Named>) -> Result {
    client.admin().delete_topic(&name, false).await?;
    Ok(Json(json!({})))
}
