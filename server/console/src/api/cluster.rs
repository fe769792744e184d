//! Nodes, their activity, and the placement of replicas.

use crate::{
    failure::{Failure, Result},
    session::Caller,
};
use axum::Json;
use millpond_bson::{
    Document,
    json::{Mode, to_string},
};
use millpond_client::{
    Activity, SlowQuery,
    messages::{
        NodeActivity, NodeActivityReply, NodeChange, NodeHealth, NodeLoad, OpenTransaction, Sample,
        SlowCommand, TopicPartitions,
    },
};
use serde::Deserialize;
use serde_json::{Value, json};

/// Partitions that a response names in one list.
const NAMED_MAX: usize = 100;

pub(super) async fn describe(Caller(client): Caller) -> Result {
    let cluster = client.admin().describe_cluster().await?;
    let node = |health: &NodeHealth| {
        let info = health.node.clone().unwrap_or_default();
        let disk = health.disk.map(
            |it| json!({ "free": it.free_bytes, "total": it.total_bytes, "isFull": it.is_full }),
        );
        json!({
            "id": info.node_id, "host": info.host, "port": info.port, "rack": info.rack,
            "state": info.state, "isUp": health.up, "replicas": health.replicas,
            "leads": health.leads, "leadsWithOthers": health.leads_with_others, "disk": disk,
            "release": info.release, "versionMax": info.version_max,
            "damaged": Vec::from_iter(health.damaged.iter().map(|it| &it.topic)),
        })
    };
    let summary = |topics: &[TopicPartitions]| {
        let count: usize = topics.iter().map(|topic| topic.partitions.len()).sum();
        let named = Vec::from_iter(topics.iter().take(NAMED_MAX).map(|topic| &topic.topic));
        json!({ "count": count, "topics": named })
    };
    Ok(Json(json!({
        "id": cluster.cluster_id, "controller": cluster.meta_leader, "version": cluster.version,
        "partitions": cluster.partitions, "nodes": Vec::from_iter(cluster.nodes.iter().map(node)),
        "leaderless": summary(&cluster.leaderless),
        "underReplicated": summary(&cluster.under_replicated),
    })))
}

/// The fields of [`NodeActivity`].
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct Wanted {
    seconds: u32,
    group: String,
    topics: bool,
    lags: bool,
    transactions: bool,
    slow_commands: bool,
}

pub(super) async fn activity(Caller(client): Caller, Json(wanted): Json<Wanted>) -> Result {
    let Wanted { seconds: history_s, group, topics, lags, transactions, slow_commands } = wanted;
    let request = NodeActivity {
        history_s,
        group,
        topics,
        lags,
        transactions,
        slow_commands,
        proposals: slow_commands,
    };
    let all = client.activity(request).await?;
    let topics = all.topics().into_iter().map(|it| json!([it.topic, it.records_per_s]));
    let lags = all.lags().into_iter().map(|it| json!([it.group, it.records]));
    Ok(Json(json!({
        "intervalMs": all.interval_ms(),
        "series": series(&all.samples()),
        "topics": Vec::from_iter(topics),
        "lags": Vec::from_iter(lags),
        "transactions": of_nodes(&all, |node| &node.transactions, transaction),
        "slowCommands": of_nodes(&all, |node| &node.slow_commands, slow_command),
        "slowQueries": Vec::from_iter(all.slow_queries().iter().map(slow_query)),
        "slowMs": all.nodes.values().map(|node| node.slow_ms).min(),
        "missing": Vec::from_iter(all.missing.keys()),
    })))
}

/// Returns a column for each metric, rounded to keep the response short.
fn series(samples: &[Sample]) -> Value {
    let column = |metric: fn(&Sample) -> Option<f32>| {
        let rounded = |value: f32| (f64::from(value) * 1e4).round() / 1e4;
        Vec::from_iter(samples.iter().map(|sample| metric(sample).map(rounded)))
    };
    json!({
        "time": Vec::from_iter(samples.iter().map(|sample| sample.time_ms)),
        "bytesIn": column(|it| Some(it.bytes_in)),
        "bytesOut": column(|it| Some(it.bytes_out)),
        "recordsIn": column(|it| Some(it.records_in)),
        "recordsOut": column(|it| Some(it.records_out)),
        "documentWrites": column(|it| Some(it.document_writes)),
        "documentReads": column(|it| Some(it.document_reads)),
        "writeMs": column(|it| it.write_p99_ms),
        "queryMs": column(|it| it.query_p99_ms),
        "cpu": column(|it| Some(it.cpu)),
        "disk": column(|it| Some(it.disk)),
        "lag": Vec::from_iter(samples.iter().map(|sample| sample.lag)),
    })
}

/// Describes the items of all nodes, each with the id of its node.
fn of_nodes<T>(
    activity: &Activity,
    items: impl Fn(&NodeActivityReply) -> &Vec<T>,
    describe: fn(u64, &T) -> Value,
) -> Vec<Value> {
    let nodes = activity.nodes.iter();
    nodes.flat_map(|(id, node)| items(node).iter().map(|item| describe(*id, item))).collect()
}

fn transaction(node: u64, it: &OpenTransaction) -> Value {
    json!({
        "node": node, "id": it.id, "isKafka": it.is_kafka, "state": it.state, "ageMs": it.age_ms,
        "timeoutMs": it.timeout_ms, "topics": it.topics,
    })
}

fn slow_command(node: u64, it: &SlowCommand) -> Value {
    json!({
        "node": node, "time": it.time_ms, "durationMs": it.duration_ms, "name": it.name,
        "namespace": it.namespace, "user": it.user, "client": it.client, "isOk": it.is_ok,
        "command": extended_json(&it.command), "plan": it.plan, "keysExamined": it.keys_examined,
        "documentsExamined": it.documents_examined, "returned": it.returned,
    })
}

fn slow_query(it: &SlowQuery) -> Value {
    json!({
        "namespace": it.namespace, "shape": extended_json(&it.shape), "plan": it.plan,
        "count": it.count, "totalMs": it.total_ms, "longestMs": it.longest_ms,
        "keysExamined": it.keys_examined, "documentsExamined": it.documents_examined,
        "returned": it.returned, "proposedIndex": extended_json(&it.proposed_index),
    })
}

/// Returns the text of a document; `None` if there is none.
fn extended_json(bson: &[u8]) -> Option<String> {
    Some(to_string(&Document::from_bytes(bson.to_vec()).ok()?, Mode::Canonical))
}

/// Lists the partitions whose replicas are being moved.
pub(super) async fn moves(Caller(client): Caller) -> Result {
    let topics = client.admin().placement(true).await?.topics;
    let all = topics.iter().flat_map(|topic| topic.partitions.iter().map(move |it| (topic, it)));
    let moving = all.filter(|(_, partition)| !partition.moving_to.is_empty());
    let named = moving.clone().take(NAMED_MAX).map(|(topic, it)| {
        let from = Vec::from_iter(it.replicas.iter().map(|replica| replica.node_id));
        json!({ "topic": topic.name, "partition": it.partition, "from": from, "to": it.moving_to })
    });
    Ok(Json(json!({ "moves": Vec::from_iter(named), "count": moving.count() })))
}

#[derive(Deserialize)]
pub(super) struct NodeAction {
    node: u64,
    action: String,
}

pub(super) async fn alter_node(Caller(client): Caller, Json(request): Json<NodeAction>) -> Result {
    let change = match request.action.as_str() {
        "drain" => NodeChange::Drain,
        "return" => NodeChange::Return,
        "decommission" => NodeChange::Leave,
        "remove" => NodeChange::Remove,
        _ => return Err(Failure::invalid("there is no such action on a node")),
    };
    client.admin().alter_node(request.node, change).await?;
    Ok(Json(json!({})))
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Rebalance {
    dry_run: bool,
}

pub(super) async fn rebalance(Caller(client): Caller, Json(request): Json<Rebalance>) -> Result {
    let plan = client.admin().rebalance(request.dry_run).await?;
    let load = |it: &NodeLoad| {
        let replicas = [it.replicas_before, it.replicas_after];
        let leads = [it.leads_before, it.leads_after];
        json!({ "node": it.node_id, "replicas": replicas, "leads": leads })
    };
    let loads = Vec::from_iter(plan.loads.iter().map(load));
    Ok(Json(json!({ "moves": plan.moves.len(), "leaders": plan.leaders, "loads": loads })))
}
