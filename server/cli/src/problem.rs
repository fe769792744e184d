//! The problems of a cluster, and their descriptions.

use crate::units::Size;
use millpond_wire::messages::{
    Damage, DescribeClusterReply, DiskSpace, NodeHealth, TopicPartitions,
};
use std::collections::BTreeSet;

/// Maximum number of partitions listed in a message.
const NAMED_MAX: usize = 10;

/// A cluster health problem.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Problem {
    /// A node refuses writes because its disk is full.
    DiskFull { node: u64 },
    /// A node's copy of a partition has damaged data.
    Damaged { node: u64, topic: String, partition: u32, what: String },
    /// A node does not respond.
    NodeDown { node: u64 },
    /// A node responds to other nodes, but not to the queried one. Its disk and lag are unknown.
    LinkDown { node: u64 },
    /// The cluster has fewer nodes than it should.
    NodesMissing { wanted: usize },
    /// No node leads a partition.
    NoLeader { topic: String, partition: u32 },
    /// A replica of a partition is missing, unresponsive or lagging.
    UnderReplicated { topic: String, partition: u32 },
    /// The replication of a topic between regions keeps failing.
    Stalled { why: String },
}

/// Returns all current problems.
pub(crate) fn problems(cluster: &DescribeClusterReply) -> BTreeSet<Problem> {
    let id = |node: &NodeHealth| node.node.as_ref().map_or(0, |node| node.node_id);
    let full = cluster.nodes.iter().filter(|node| node.disk.is_some_and(|disk| disk.is_full));
    let down = cluster.nodes.iter().filter(|node| !node.up);
    let mut all: BTreeSet<Problem> =
        full.map(|node| Problem::DiskFull { node: id(node) }).collect();
    for node in &cluster.nodes {
        all.extend(node.damaged.iter().cloned().map(|Damage { topic, partition, what }| {
            Problem::Damaged { node: id(node), topic, partition, what }
        }));
    }
    all.extend(down.map(|node| Problem::NodeDown { node: id(node) }));
    let without_report = cluster.nodes.iter().filter(|node| node.up && node.disk.is_none());
    all.extend(without_report.map(|node| Problem::LinkDown { node: id(node) }));
    all.extend(
        each(&cluster.leaderless).map(|(topic, partition)| Problem::NoLeader { topic, partition }),
    );
    all.extend(
        each(&cluster.under_replicated)
            .map(|(topic, partition)| Problem::UnderReplicated { topic, partition }),
    );
    all
}

fn each(topics: &[TopicPartitions]) -> impl Iterator<Item = (String, u32)> + '_ {
    topics.iter().flat_map(|t| t.partitions.iter().map(|partition| (t.topic.clone(), *partition)))
}

/// Describes the problems, one sentence per kind. `persisted` is the duration suffix, such as
/// ` for 10s`.
pub(crate) fn describe(
    problems: &BTreeSet<Problem>,
    cluster: &DescribeClusterReply,
    persisted: &str,
) -> Vec<String> {
    let (mut lines, mut leaderless, mut behind) = (Vec::new(), Vec::new(), Vec::new());
    for problem in problems {
        match problem {
            Problem::DiskFull { node } => lines.push(full_disk(*node, cluster)),
            Problem::Damaged { node, topic, partition, what } => {
                lines.push(format!("{topic}-{partition} has damaged data on node {node}: {what}"))
            }
            Problem::NodeDown { node } => {
                lines.push(format!("node {node} has not answered{persisted}"))
            }
            Problem::LinkDown { node } => lines.push(format!(
                "node {node} is up, but the queried node has not reached it{persisted}"
            )),
            Problem::NodesMissing { wanted } => lines.push(format!(
                "the cluster has {} node(s), not {wanted}{persisted}",
                cluster.nodes.len()
            )),
            Problem::NoLeader { topic, partition } => {
                leaderless.push(format!("{topic}-{partition}"))
            }
            Problem::UnderReplicated { topic, partition } => {
                behind.push(format!("{topic}-{partition}"))
            }
            Problem::Stalled { why } => {
                lines.push(format!("replication between regions is stalled{persisted}: {why}"))
            }
        }
    }
    if !leaderless.is_empty() {
        lines.push(format!(
            "{} partition(s) without a leader{persisted}: {}",
            leaderless.len(),
            named(&leaderless)
        ));
    }
    if !behind.is_empty() {
        lines.push(format!(
            "{} partition(s) with a replica that is missing or behind{persisted}: {}",
            behind.len(),
            named(&behind)
        ));
    }
    lines
}

fn full_disk(node: u64, cluster: &DescribeClusterReply) -> String {
    let of_node = |health: &&NodeHealth| health.node.as_ref().is_some_and(|is| is.node_id == node);
    let DiskSpace { free_bytes, reserve_bytes, .. } =
        cluster.nodes.iter().find(of_node).and_then(|health| health.disk).unwrap_or_default();
    let (free, reserve) = (Size(free_bytes), Size(reserve_bytes));
    format!(
        "the disk of node {node} is full, and it refuses writes: {free} are free, {reserve} are \
         kept in reserve"
    )
}

fn named(partitions: &[String]) -> String {
    let more = partitions.len().saturating_sub(NAMED_MAX);
    let names = partitions[..partitions.len() - more].join(", ");
    if more > 0 { format!("{names} and {more} more") } else { names }
}

/// Describes all current problems.
pub(crate) fn sentences(cluster: &DescribeClusterReply) -> Vec<String> {
    describe(&problems(cluster), cluster, "")
}
