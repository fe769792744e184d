//! Cluster metrics of one core: replicas, replication counters and peers.

use millpond_raft::{Counters, ReplicaCounts};

/// Maximum number of peers that one core reports individually.
pub const PEERS_MAX: usize = 256;

/// Cluster metrics of one core. Values aggregated over Raft groups may be a few seconds old.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ClusterSnapshot {
    /// Whether the node is still catching up on cluster metadata.
    pub catching_up: bool,
    /// How far the clock of this node differs from the cluster's, in milliseconds.
    pub clock_error_ms: u64,
    /// Whether the cluster time is uncertain.
    pub clock_uncertain: bool,
    /// Counts of this core's replicas.
    pub replica_counts: ReplicaCounts,
    /// Number of partitions in the cluster. Only core 0 reports it.
    pub known: u64,
    /// Partitions led by this core, including unreplicated ones.
    pub led: u64,
    /// Led partitions with a missing, unresponsive or lagging replica.
    pub under_replicated: u64,
    /// Raft counters of this core's replicas.
    pub counters: Counters,
    /// The other nodes, at most [`PEERS_MAX`].
    pub peers: Vec<PeerSnapshot>,
    /// Topics with partitions led by this core: a subset of [`super::CoreSnapshot::topics`], at
    /// most [`super::TOPICS_MAX`].
    pub topics: Vec<LedSnapshot>,
}

/// State of a peer node as seen by one core.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct PeerSnapshot {
    /// Node ID.
    pub node: u64,
    /// Whether all log directories of the core have recently received a message from the peer.
    pub reachable: bool,
    /// Connections to the peer, for replication and for requests.
    pub connections: u64,
    /// Raft messages queued for the peer.
    pub waiting_messages: u64,
    /// Size of the queued messages.
    pub waiting_bytes: u64,
}

/// Metrics of the partitions of one topic that a core leads.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct LedSnapshot {
    /// The topic.
    pub topic: String,
    /// Partitions led by this core.
    pub led: u64,
    /// Led partitions with a missing, unresponsive or lagging replica.
    pub under_replicated: u64,
    /// Lag of the slowest replica of these partitions, in entries.
    pub lag_entries_max: u64,
}
