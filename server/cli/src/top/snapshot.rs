//! The data of one frame.

use crate::{fail::Result, health, problem, remote::Remote};
use millpond_client::Activity;
use millpond_wire::messages::{
    DescribeClusterReply, NodeActivity, OpenTransaction, Sample, SlowCommand,
};
use serde_json::{Value, json};
use std::cmp::Reverse;

/// How far back the samples reach, in seconds.
const HISTORY_S: u32 = 300;

/// The responses of a cluster. Either request may fail while the other succeeds.
pub(super) struct Snapshot {
    pub(super) cluster: Result<DescribeClusterReply>,
    pub(super) activity: Result<Activity>,
}

impl Snapshot {
    pub(super) async fn fetch(remote: &Remote) -> Self {
        let request = NodeActivity {
            history_s: HISTORY_S,
            topics: true,
            lags: true,
            transactions: true,
            slow_commands: true,
            ..NodeActivity::default()
        };
        let (cluster, activity) =
            tokio::join!(remote.describe_cluster(), remote.client.activity(request));
        Self { cluster, activity: activity.map_err(Into::into) }
    }

    /// Fails if both requests have failed.
    pub(super) fn unless_empty(self) -> Result<Self> {
        match self {
            Self { cluster: Err(fail), activity: Err(_) } => Err(fail),
            snapshot => Ok(snapshot),
        }
    }

    /// Returns the problems of the cluster and the failed requests, one sentence each.
    pub(super) fn problems(&self) -> Vec<String> {
        let cluster = match &self.cluster {
            Ok(cluster) => cluster,
            Err(fail) => return vec![fail.message.clone()],
        };
        let mut problems = problem::sentences(cluster);
        match &self.activity {
            Err(fail) => problems.push(fail.message.clone()),
            // Otherwise the problems of the cluster explain the missing nodes.
            Ok(activity) if problems.is_empty() => problems.extend(
                activity
                    .missing
                    .keys()
                    .map(|node| format!("node {node} has not sent its activity")),
            ),
            Ok(_) => {}
        }
        problems
    }

    /// Returns the snapshot as JSON, with only the newest sample.
    pub(super) fn to_json(&self) -> Value {
        let (problems, none) = (self.problems(), Activity::default());
        let activity = self.activity.as_ref().unwrap_or(&none);
        let mut json = match &self.cluster {
            Ok(cluster) => health::to_json(cluster, &problems),
            Err(_) => json!({ "healthy": false, "problems": problems }),
        };
        json["sample"] = activity.samples().last().map(sample_json).into();
        json["topics"] = (activity.topics().iter())
            .map(|it| json!({ "topic": it.topic, "records_per_s": it.records_per_s }))
            .collect();
        json["groups"] = (activity.lags().iter())
            .map(|it| json!({ "group": it.group, "lag": it.records }))
            .collect();
        json["transactions"] = (transactions(activity).iter())
            .map(|it| json!({ "id": it.id, "state": it.state, "age_ms": it.age_ms }))
            .collect();
        json["slow_commands"] = slow_commands(activity).into_iter().map(slow_json).collect();
        json
    }
}

/// Returns the open transactions of all nodes, the oldest first.
pub(super) fn transactions(activity: &Activity) -> Vec<&OpenTransaction> {
    let mut all = Vec::from_iter(activity.nodes.values().flat_map(|node| &node.transactions));
    all.sort_by_key(|transaction| Reverse(transaction.age_ms));
    all
}

/// Returns the slow commands of all nodes, the latest first.
pub(super) fn slow_commands(activity: &Activity) -> Vec<&SlowCommand> {
    let mut all = Vec::from_iter(activity.nodes.values().flat_map(|node| &node.slow_commands));
    all.sort_by_key(|command| Reverse(command.time_ms));
    all
}

fn slow_json(command: &SlowCommand) -> Value {
    json!({
        "time_ms": command.time_ms,
        "command": command.name,
        "namespace": command.namespace,
        "duration_ms": command.duration_ms,
        "user": command.user,
    })
}

fn sample_json(sample: &Sample) -> Value {
    json!({
        "time_ms": sample.time_ms,
        "bytes_in_per_s": sample.bytes_in,
        "bytes_out_per_s": sample.bytes_out,
        "records_in_per_s": sample.records_in,
        "records_out_per_s": sample.records_out,
        "document_writes_per_s": sample.document_writes,
        "document_reads_per_s": sample.document_reads,
        "write_p99_ms": sample.write_p99_ms,
        "query_p99_ms": sample.query_p99_ms,
        "cpu": sample.cpu,
        "disk": sample.disk,
        "memory_bytes": sample.memory_bytes,
        "connections": sample.connections,
        "lag": sample.lag,
    })
}
