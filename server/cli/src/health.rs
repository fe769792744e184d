//! `millpond cluster health`: detects cluster problems and suggests fixes.
//!
//! A new partition briefly has no leader, and a restarting node does not respond. Such states are
//! faults only if they persist, so the command polls until they clear or `--wait` expires. A full
//! disk is reported immediately.

use crate::{
    fail::{Fail, Result},
    global::Global,
    out::Out,
    problem::{Problem, describe, problems},
    remote::Remote,
    upgrade,
};
use clap::Args;
use millpond_wire::messages::{Damage, DescribeClusterReply, NodeHealth, TopicPartitions};
use serde_json::{Value, json};
use std::{
    collections::BTreeSet,
    time::{Duration, Instant},
};

/// Poll interval while waiting for problems to clear.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Check the cluster: exit code 0 if it is healthy, 1 if not
///
/// A leaderless partition, an unresponsive node or a lagging or damaged replica is a problem only
/// if it persists for --wait: these states are briefly normal after a topic is created or a node
/// restarts. The command also waits for a server that is starting. A full disk is reported
/// immediately.
#[derive(Args)]
pub(crate) struct Health {
    /// How long a problem must persist to be reported; 0s reports the current state
    #[arg(
        long,
        default_value = "10s",
        value_name = "TIME",
        value_parser = humantime::parse_duration
    )]
    wait: Duration,
    /// Minimum number of nodes
    #[arg(long, default_value_t = 1, value_name = "N")]
    nodes: usize,
}

/// Returns advice for the problems. Never suggests removing data: an unresponsive node may hold the
/// only replicas.
fn advice(problems: &BTreeSet<Problem>) -> String {
    let has = |kind: fn(&Problem) -> bool| problems.iter().any(kind);
    let mut steps = Vec::new();
    if has(|p| matches!(p, Problem::DiskFull { .. })) {
        steps.push(
            "enlarge the file system of the data directory, or remove other files from it: \
             writes resume automatically",
        );
    }
    if has(|p| matches!(p, Problem::Damaged { .. })) {
        steps.push(
            "check the disk; a damaged replica is rebuilt automatically while two others are up, \
             and otherwise its data must be restored from a backup",
        );
    }
    if has(|p| matches!(p, Problem::NodeDown { .. })) {
        steps.push(
            "restart the unresponsive nodes with their data directories, or repair their network",
        );
    }
    if has(|p| matches!(p, Problem::LinkDown { .. })) {
        steps.push("check the network and the firewall between the nodes");
    }
    if has(|p| matches!(p, Problem::NodesMissing { .. })) {
        steps.push("start the missing nodes with `millpond serve --join HOST:PORT`");
    }
    if has(|p| matches!(p, Problem::UnderReplicated { .. }))
        && !has(|p| matches!(p, Problem::NodeDown { .. } | Problem::LinkDown { .. }))
    {
        steps.push(
            "new and lagging replicas catch up automatically; if there are fewer nodes than \
             replicas, add a node or lower `topic alter --replication`",
        );
    }
    if has(|p| matches!(p, Problem::Stalled { .. })) {
        steps.push("run `millpond region status` in each region");
    }
    if steps.is_empty() {
        steps.push("see `millpond cluster status` and the logs of the nodes");
    }
    steps.join("; ")
}

impl Health {
    pub(crate) async fn run(self, global: &Global, out: &mut Out) -> Result {
        let until = Instant::now() + self.wait;
        let remote = Remote::connect_until(global, until).await?;
        let mut cluster = remote.describe_cluster().await?;
        let mut now = self.problems(&remote, &cluster).await;
        let mut persisted = now.clone();
        while !now.is_empty() && !has_full_disk(&now) && Instant::now() < until {
            tokio::time::sleep(POLL_INTERVAL).await;
            cluster = remote.describe_cluster().await?;
            now = self.problems(&remote, &cluster).await;
            persisted = &persisted & &now;
        }
        let (found, time) = reported(now, persisted, self.wait);
        let lines = describe(&found, &cluster, &time);
        let json = to_json(&cluster, &lines);
        if lines.is_empty() {
            let note = upgrade::State::of(&cluster).note().map(|note| format!("; {note}"));
            return out.either(
                &json,
                format!(
                    "healthy: {} node(s), {} partition(s){}",
                    cluster.nodes.len(),
                    cluster.partitions,
                    note.unwrap_or_default()
                ),
            );
        }
        if out.json {
            out.value(&json)?;
            out.flush()?;
        }
        Err(Fail::new(lines.join("; "), advice(&found)))
    }

    async fn problems(&self, remote: &Remote, cluster: &DescribeClusterReply) -> BTreeSet<Problem> {
        let missing = (cluster.nodes.len() < self.nodes)
            .then_some(Problem::NodesMissing { wanted: self.nodes });
        let local = BTreeSet::from_iter(problems(cluster).into_iter().chain(missing));
        if !local.is_empty() {
            return local;
        }
        let stalled = crate::region::stalled(&remote.client).await;
        stalled.into_iter().map(|why| Problem::Stalled { why }).collect()
    }
}

/// Returns the problems to report and their duration as text. `now` holds the current problems, and
/// `persisted` those seen in every poll.
///
/// A full disk suppresses other problems, since it explains them. If no single problem persisted,
/// the current ones are reported, because the cluster was never healthy.
fn reported(
    now: BTreeSet<Problem>,
    persisted: BTreeSet<Problem>,
    wait: Duration,
) -> (BTreeSet<Problem>, String) {
    if has_full_disk(&now) {
        return (
            now.into_iter().filter(|problem| matches!(problem, Problem::DiskFull { .. })).collect(),
            String::new(),
        );
    }
    if persisted.is_empty() || wait.is_zero() {
        return (now, String::new());
    }
    (persisted, format!(" for {}", humantime::format_duration(wait)))
}

fn has_full_disk(problems: &BTreeSet<Problem>) -> bool {
    problems.iter().any(|problem| matches!(problem, Problem::DiskFull { .. }))
}

/// Returns the cluster's status and problem descriptions as JSON.
pub(crate) fn to_json(cluster: &DescribeClusterReply, problems: &[String]) -> Value {
    let damage =
        |it: &Damage| json!({ "topic": it.topic, "partition": it.partition, "what": it.what });
    let node = |health: &NodeHealth| {
        let node = health.node.clone().unwrap_or_default();
        json!({
            "node": node.node_id,
            "state": node.state,
            "up": health.up,
            "address": format!("{}:{}", node.host, node.port),
            "rack": node.rack,
            "release": node.release,
            "cores": node.ports.len(),
            "replicas": health.replicas,
            "leads": health.leads,
            "disk_free_bytes": health.disk.map(|disk| disk.free_bytes),
            "disk_full": health.disk.map(|disk| disk.is_full),
            "damaged": Vec::from_iter(health.damaged.iter().map(damage)),
        })
    };
    let partitions = |all: &[TopicPartitions]| {
        all.iter()
            .map(|t| json!({ "topic": t.topic, "partitions": t.partitions }))
            .collect::<Vec<_>>()
    };
    json!({
        "cluster_id": cluster.cluster_id,
        "meta_leader": cluster.meta_leader,
        "cluster_version": cluster.version,
        "upgrade": upgrade::State::of(cluster).name(),
        "partitions": cluster.partitions,
        "nodes": cluster.nodes.iter().map(node).collect::<Vec<_>>(),
        "leaderless": partitions(&cluster.leaderless),
        "under_replicated": partitions(&cluster.under_replicated),
        "healthy": problems.is_empty(),
        "problems": problems,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use millpond_wire::messages::{DiskSpace, NodeInfo};

    fn node(node_id: u64, up: bool, disk: Option<DiskSpace>) -> NodeHealth {
        NodeHealth {
            node: Some(NodeInfo { node_id, ..NodeInfo::default() }),
            up,
            disk,
            ..NodeHealth::default()
        }
    }

    #[test]
    fn problems_that_follow_each_other_are_reported() {
        let wait = Duration::from_secs(10);
        let no_leader = Problem::NoLeader { topic: "t".into(), partition: 0 };
        let behind = Problem::UnderReplicated { topic: "t".into(), partition: 0 };
        let down = Problem::NodeDown { node: 2 };
        assert_eq!(
            reported([behind.clone()].into(), [].into(), wait),
            ([behind.clone()].into(), String::new())
        );
        assert_eq!(
            reported([behind.clone(), down.clone()].into(), [down.clone()].into(), wait),
            ([down].into(), " for 10s".into())
        );
        let full = Problem::DiskFull { node: 1 };
        assert_eq!(
            reported([no_leader, full.clone()].into(), [].into(), wait),
            ([full].into(), String::new())
        );
        assert_eq!(reported([].into(), [].into(), wait), ([].into(), String::new()));
    }

    #[test]
    fn cut_link_is_reported_as_a_network_problem() {
        let cluster = DescribeClusterReply {
            nodes: vec![node(1, true, Some(DiskSpace::default())), node(2, true, None)],
            under_replicated: vec![TopicPartitions { topic: "t".into(), partitions: vec![0] }],
            ..DescribeClusterReply::default()
        };
        let found = problems(&cluster);
        assert!(found.contains(&Problem::LinkDown { node: 2 }), "{found:?}");
        assert_eq!(advice(&found), "check the network and the firewall between the nodes");
    }

    #[test]
    fn advice_never_removes_data() {
        let full = DiskSpace {
            free_bytes: 1 << 20,
            total_bytes: 1 << 30,
            reserve_bytes: 256 << 20,
            is_full: true,
        };
        let partitions = vec![TopicPartitions { topic: "t".into(), partitions: (0..12).collect() }];
        let cluster = DescribeClusterReply {
            nodes: vec![node(1, true, Some(full)), node(2, false, None)],
            leaderless: partitions.clone(),
            under_replicated: partitions,
            ..DescribeClusterReply::default()
        };
        let found = problems(&cluster);
        let lines = describe(&found, &cluster, " for 10s");
        assert_eq!(
            lines[0],
            "the disk of node 1 is full, and it refuses writes: 1.0 MiB are free, 256.0 MiB are \
             kept in reserve"
        );
        assert_eq!(lines[1], "node 2 has not answered for 10s");
        assert!(
            lines[2].starts_with("12 partition(s) without a leader for 10s: t-0, ")
                && lines[2].ends_with("t-9 and 2 more"),
            "{lines:?}"
        );
        assert_eq!(lines.len(), 4);
        for some in [
            found.clone(),
            BTreeSet::from([Problem::NodeDown { node: 2 }]),
            BTreeSet::from([Problem::NoLeader { topic: "t".into(), partition: 0 }]),
        ] {
            let advice = advice(&some);
            assert!(
                ["decommission", "delete", "retention", "recover", "--replace"]
                    .iter()
                    .all(|word| !advice.contains(word)),
                "{advice}"
            );
        }
    }
}
