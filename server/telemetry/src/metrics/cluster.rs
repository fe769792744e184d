//! Cluster metrics of one core: replicas, replication counters and peers.

/// Maximum number of peers that one core reports individually.
pub const PEERS_MAX: usize = 256;

/// Cluster metrics of one core. Values aggregated over Raft groups may be a few seconds old.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ClusterSnapshot {
    /// Whether the node is still catching up on cluster metadata.
    pub catching_up: bool,
    /// The cluster version, as far as the core has applied the catalog.
    pub version: u32,
    /// The newest cluster version that the node's release knows.
    pub version_max: u32,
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
    pub counters: RaftCounters,
    /// The other nodes, at most [`PEERS_MAX`].
    pub peers: Vec<PeerSnapshot>,
    /// Topics with partitions led by this core: a subset of [`super::CoreSnapshot::topics`], at
    /// most [`super::TOPICS_MAX`].
    pub topics: Vec<LedSnapshot>,
}

/// The replicas of a core, by their state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ReplicaCounts {
    /// Running replicas.
    pub replicas: u64,
    /// Running replicas that are quiescent.
    pub quiescent: u64,
    /// Running replicas without a known leader.
    pub leaderless: u64,
    /// Replicas that no longer participate in their group.
    pub broken: u64,
}

/// Events of a core's replicas since the start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RaftCounters {
    /// Catch-up reads for lagging followers, from segments or from a large in-memory backlog.
    pub catch_up_reads: u64,
    /// Catch-up reads whose entries were already deleted.
    pub catch_up_misses: u64,
    /// Replica restarts caused by a log without capacity.
    pub restarts: u64,
    /// Entries rejected because the log had no capacity.
    pub refused: u64,
    /// Membership changes applied.
    pub changes: u64,
    /// Snapshots offered to remote replicas.
    pub snapshots_offered: u64,
    /// Snapshots installed by local replicas.
    pub snapshots_installed: u64,
    /// Snapshot chunk requests retried after a timeout.
    pub snapshots_resumed: u64,
    /// Failed snapshot transfers, incoming or outgoing.
    pub snapshots_failed: u64,
    /// Snapshot chunks sent.
    pub snapshot_chunks: u64,
    /// Snapshot bytes sent.
    pub snapshot_bytes: u64,
    /// New leaders observed by local replicas, including themselves.
    pub elections: u64,
    /// Raft messages produced by local replicas.
    pub messages: u64,
    /// Times a group led by this node quiesced.
    pub quiesced: u64,
    /// Replicas woken because their leader's node went silent or changed its incarnation.
    pub woken: u64,
    /// Reads served under a leader lease, without a quorum round trip.
    pub lease_reads: u64,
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
