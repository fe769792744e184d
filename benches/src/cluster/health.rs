//! Cluster health checks over raw native protocol frames.

use crate::system::native::conn::Conn;
use anyhow::{Context, Result, bail};
use millpond_wire::messages::{
    DescribeCluster, DescribeClusterReply, Kind, Metadata, MetadataReply, TopicPartitions,
};
use std::time::{Duration, Instant};
use tokio::time::{sleep, timeout};

/// Default replication factor, given enough nodes.
const REPLICAS: usize = 3;
/// Timeout of a health request, including the time the node waits for its peers.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);
/// Interval between health checks.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Waits until each node reports that all nodes are up, every partition has a leader and no replica
/// is missing or behind.
pub(crate) async fn wait_healthy(addresses: &[String], within: Duration) -> Result<()> {
    let until = Instant::now() + within;
    loop {
        let mut missing = Vec::new();
        for address in addresses {
            match timeout(RESPONSE_TIMEOUT, problem_at(address, addresses.len())).await {
                Ok(Ok(None)) => {}
                Ok(Ok(Some(what))) => missing.push(format!("{address}: {what}")),
                Ok(Err(error)) => missing.push(format!("{address}: {error:#}")),
                Err(_) => {
                    missing.push(format!("{address}: no response within {RESPONSE_TIMEOUT:?}"))
                }
            }
        }
        if missing.is_empty() {
            return Ok(());
        }
        if Instant::now() > until {
            bail!("the cluster is not healthy after {within:?}:\n  {}", missing.join("\n  "));
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Returns the first health problem that a node reports for a cluster of `nodes` nodes.
pub(crate) async fn problem_at(address: &str, nodes: usize) -> Result<Option<String>> {
    let mut conn = Conn::open(address).await?;
    let cluster: DescribeClusterReply =
        conn.request(Kind::DescribeCluster, &DescribeCluster {}).await?;
    let metadata = metadata(&mut conn).await?;
    Ok(find_problem(&cluster, &metadata, nodes))
}

/// Fetches the metadata of all topics, including internal ones.
pub(crate) async fn metadata(conn: &mut Conn) -> Result<MetadataReply> {
    conn.request(
        Kind::Metadata,
        &Metadata { topics: Vec::new(), internal: true, rack: String::new(), brief: false },
    )
    .await
    .context("fetching metadata")
}

fn find_problem(
    cluster: &DescribeClusterReply,
    metadata: &MetadataReply,
    nodes: usize,
) -> Option<String> {
    let up = cluster.nodes.iter().filter(|node| node.up).count();
    let named = |which: &[TopicPartitions]| {
        which
            .iter()
            .map(|t| format!("{} {:?}", t.topic, t.partitions))
            .collect::<Vec<_>>()
            .join(", ")
    };
    if up < nodes {
        return Some(format!("{up} of {nodes} nodes are up"));
    }
    if cluster.meta_leader == 0 {
        return Some("no leader for the meta group".into());
    }
    if !cluster.leaderless.is_empty() {
        return Some(format!("no leader for {}", named(&cluster.leaderless)));
    }
    if !cluster.under_replicated.is_empty() {
        return Some(format!(
            "replicas are missing or behind: {}",
            named(&cluster.under_replicated)
        ));
    }
    if nodes == 1 {
        return None;
    }
    // Right after the cluster grows, existing topics still need more replicas but are not yet
    // reported as under-replicated.
    let few = metadata
        .topics
        .iter()
        .find(|topic| topic.partitions.iter().any(|p| p.replicas.len() < nodes.min(REPLICAS)));
    few.map(|topic| format!("{} has too few replicas", topic.name))
}

#[cfg(test)]
mod tests;
