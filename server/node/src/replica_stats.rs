//! Per-core replica and peer statistics for metrics.
//!
//! Groups are scanned in small chunks and only every few seconds. Each takes about a microsecond,
//! which is the only CPU cost of thousands of quiescent groups.

use crate::core::Core;
use millpond_raft::Driver;
use millpond_runtime::{CoreId, NodeId, Rt};
use millpond_telemetry::metrics::{
    ClusterSnapshot, LedSnapshot, PEERS_MAX, PeerSnapshot, ReplicaCounts, TOPICS_MAX,
};

/// Partitions scanned between yields.
const SCAN_CHUNK: usize = 64;

/// Collects the statistics that require a scan of every replica on this core.
pub(crate) async fn replica_stats(core: &Core) -> ClusterSnapshot {
    let millpond_raft::ReplicaCounts { replicas, quiescent, leaderless, broken } =
        core.log_dirs.replica_counts();
    let mut all = ClusterSnapshot {
        replica_counts: ReplicaCounts { replicas, quiescent, leaderless, broken },
        ..ClusterSnapshot::default()
    };
    if core.id() == CoreId(0) {
        all.known = core.catalog.borrow().partitions() as u64;
    }
    let names: Vec<String> = core.partitions.topics();
    for name in names {
        let mut sum = LedSnapshot { topic: name, ..LedSnapshot::default() };
        let mut from = 0;
        while scan_chunk(core, &mut sum, from) {
            from += SCAN_CHUNK;
            core.rt.yield_if_needed().await;
        }
        all.led += sum.led;
        all.under_replicated += sum.under_replicated;
        if sum.led > 0 && all.topics.len() < TOPICS_MAX {
            all.topics.push(sum);
        }
    }
    all
}

/// Adds one chunk of a topic's partitions, starting at `from`, to `sum`. Returns false if none
/// were left.
fn scan_chunk(core: &Core, sum: &mut LedSnapshot, from: usize) -> bool {
    let Some(route) = core.route(&sum.topic) else { return false };
    let catalog = core.catalog.borrow();
    let Some(topic) = catalog.topic(&sum.topic).filter(|it| from < it.partitions.len()) else {
        return false;
    };
    let replication_min = catalog.replication_min(topic);
    let some = route.groups().zip(&topic.partitions).skip(from).take(SCAN_CHUNK);
    for (_, partition) in
        some.filter(|(place, _)| place.here.as_ref().is_some_and(|here| here.serves().is_ok()))
    {
        sum.led += 1;
        let copies = core.replica_health(partition).unwrap_or_default();
        let too_few = partition.replication() < replication_min;
        sum.under_replicated += u64::from(copies.under_replicated || too_few);
        sum.lag_entries_max = sum.lag_entries_max.max(copies.lag_entries);
    }
    true
}

/// Returns the state of each peer that this core watches. Only log directories that exist on
/// all nodes count.
#[must_use]
pub(crate) fn peer_stats(core: &Core) -> Vec<PeerSnapshot> {
    let log_dirs = core.catalog.borrow().log_dirs(core.identity.log_dirs);
    let drivers: Vec<&Driver> = core
        .log_dirs
        .iter()
        .filter(|(log_dir, ..)| log_dir.0 < log_dirs)
        .map(|(.., driver)| driver)
        .collect();
    if drivers.is_empty() {
        return Vec::new();
    }
    let partners = Vec::from_iter(drivers.iter().map(|driver| driver.partners()));
    let watching = |node: NodeId| {
        let all = drivers.iter().zip(&partners);
        all.filter(move |(_, it)| it.as_ref().is_none_or(|it| it.contains(&node))).map(|it| it.0)
    };
    let snapshot_of = |node: NodeId| {
        let rpc_connections = core.peers.connections_to(node) as u64;
        let mut sum = PeerSnapshot {
            node: node.0,
            reachable: true,
            connections: rpc_connections,
            ..PeerSnapshot::default()
        };
        for is in watching(node).map(|driver| driver.peer(node)) {
            sum.reachable &= is.alive;
            sum.connections += u64::from(is.connected);
            sum.waiting_messages += is.waiting_messages;
            sum.waiting_bytes += is.waiting_bytes;
        }
        sum
    };
    let watched = core.peers.ids().into_iter().filter(|node| watching(*node).next().is_some());
    watched.take(PEERS_MAX).map(snapshot_of).collect()
}
