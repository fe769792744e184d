//! The status and counters that a driver reports.

use crate::members::RaftId;
use millpond_runtime::{Index, NodeId, Term};

/// Status of a replica.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Status {
    /// This replica's id.
    pub me: RaftId,
    /// Whether this replica is the leader.
    pub leads: bool,
    /// Whether this replica may serve requests: it is the leader and has applied an entry of its
    /// own term, and thus everything earlier leaders acknowledged (Ongaro's thesis, 6.4).
    pub serves: bool,
    /// The current leader, if known.
    pub leader: Option<RaftId>,
    /// The leader's node, if known.
    pub leader_node: Option<NodeId>,
    /// The highest term seen.
    pub term: Term,
    /// The last entry applied.
    pub applied: Index,
    /// Whether the replica is quiescent because the group is idle.
    pub quiescent: bool,
}

/// Status of a peer node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PeerStatus {
    /// Whether a frame arrived from the node recently.
    pub alive: bool,
    /// Whether there is a connection to it.
    pub connected: bool,
    /// Messages in the node's send queue.
    pub waiting_messages: u64,
    /// Bytes in the node's send queue.
    pub waiting_bytes: u64,
}

/// Counts of a driver's replicas by state.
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

/// Counts since the driver's start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counters {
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

impl Counters {
    /// Adds another driver's counters.
    pub fn add(&mut self, other: &Self) {
        // The exhaustive pattern forces new fields to be added here.
        let Self {
            catch_up_reads,
            catch_up_misses,
            restarts,
            refused,
            changes,
            snapshots_offered,
            snapshots_installed,
            snapshots_resumed,
            snapshots_failed,
            snapshot_chunks,
            snapshot_bytes,
            elections,
            messages,
            quiesced,
            woken,
            lease_reads,
        } = other;
        self.catch_up_reads += catch_up_reads;
        self.catch_up_misses += catch_up_misses;
        self.restarts += restarts;
        self.refused += refused;
        self.changes += changes;
        self.snapshots_offered += snapshots_offered;
        self.snapshots_installed += snapshots_installed;
        self.snapshots_resumed += snapshots_resumed;
        self.snapshots_failed += snapshots_failed;
        self.snapshot_chunks += snapshot_chunks;
        self.snapshot_bytes += snapshot_bytes;
        self.elections += elections;
        self.messages += messages;
        self.quiesced += quiesced;
        self.woken += woken;
        self.lease_reads += lease_reads;
    }
}
