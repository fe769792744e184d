//! Raft settings and the timeouts derived from them.

use millpond_runtime::{GroupId, Nanos};
use raft::Config;
use std::time::Duration;

/// Raft settings, which should be the same on all nodes of a cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RaftConfig {
    /// Duration of one Raft tick.
    pub tick: Duration,
    /// Heartbeat interval, in ticks.
    pub heartbeat_ticks: usize,
    /// Election timeout, in ticks, randomized up to twice this value. Must exceed
    /// `heartbeat_ticks`.
    pub election_ticks: usize,
    /// Idle ticks after which a group quiesces: no ticks and no messages until its next activity.
    pub quiesce_ticks: usize,
    /// Delay before followers are sent a new commit index, if no other message has carried it.
    pub commit_notify_delay: Duration,
    /// Groups with an id below this value (the system groups) broadcast their commit index
    /// immediately.
    pub eager_commit_below: u64,
    /// Maximum clock drift between any two nodes, in percent; enables lease reads (see
    /// `replica/lease.rs`).
    ///
    /// With `None`, a majority confirms each read. Leases slow down failover after a leader crash.
    /// A group uses leases only if all its nodes enable them. A node that disables them must stay
    /// down for [`RaftConfig::election_ticks`].
    pub lease_drift_percent: Option<u8>,
    /// The most nodes among which each sends heartbeats to all. In a larger cluster only those do
    /// that share a group, and the leader of a larger group confirms reads in batches.
    pub mesh_nodes_max: usize,
    /// Seed for the randomized election timeouts.
    pub seed: u64,
    /// Maximum entry bytes per message; at least one entry is always sent.
    pub message_bytes_max: usize,
    /// Maximum number of unacknowledged append messages per follower.
    pub messages_in_flight_max: usize,
    /// Maximum uncommitted bytes per group; further proposals are rejected.
    pub uncommitted_bytes_max: usize,
    /// Maximum bytes queued for one node; further messages are dropped, which Raft tolerates.
    pub queue_bytes_max: usize,
    /// Maximum number of concurrent snapshot transfers in each direction; each holds one chunk in
    /// memory.
    pub snapshots_max: usize,
    /// Snapshot chunk size, in bytes: whole blocks, at most [`crate::wire::CHUNK_BYTES_MAX`].
    pub snapshot_chunk_bytes: usize,
    /// Total rate limit for entries sent to lagging replicas, in bytes per second. As with
    /// snapshots, the rate drops while write latency is elevated.
    pub catch_up_bytes_per_second: u64,
    /// Total rate limit for outgoing snapshots, in bytes per second. Chunks shrink if they would
    /// take too long at this rate.
    pub snapshot_bytes_per_second: u64,
    /// Ticks of inactivity after which a snapshot transfer is aborted.
    pub snapshot_timeout_ticks: usize,
}

impl Default for RaftConfig {
    fn default() -> Self {
        Self {
            tick: Duration::from_millis(50),
            heartbeat_ticks: 2,
            election_ticks: 8,
            quiesce_ticks: 8,
            commit_notify_delay: Duration::from_millis(20),
            eager_commit_below: 16,
            lease_drift_percent: None,
            mesh_nodes_max: 16,
            seed: 0,
            message_bytes_max: 1 << 20,
            messages_in_flight_max: 64,
            uncommitted_bytes_max: 32 << 20,
            queue_bytes_max: 32 << 20,
            snapshots_max: 4,
            snapshot_chunk_bytes: 512 << 10,
            catch_up_bytes_per_second: 16 << 20,
            snapshot_bytes_per_second: 64 << 20,
            snapshot_timeout_ticks: 100,
        }
    }
}

impl RaftConfig {
    /// Returns the settings for the `raft` crate.
    pub(crate) fn raft(&self) -> Config {
        Config {
            election_tick: self.election_ticks,
            heartbeat_tick: self.heartbeat_ticks,
            max_size_per_msg: self.message_bytes_max as u64,
            max_inflight_msgs: self.messages_in_flight_max,
            check_quorum: true,
            pre_vote: true,
            max_uncommitted_size: self.uncommitted_bytes_max as u64,
            max_committed_size_per_ready: 8 << 20,
            ..Config::default()
        }
    }

    /// Returns whether the group broadcasts its commit index immediately.
    pub(crate) fn has_eager_commit(&self, group: GroupId) -> bool {
        group.0 < self.eager_commit_below
    }

    /// Returns whether this node honours the leases of local and remote leaders.
    pub(crate) fn leases_enabled(&self) -> bool {
        self.lease_drift_percent.is_some()
    }

    /// Returns the minimum election timeout. It runs from a replica's start or the last leader
    /// message, including the tick in progress.
    pub(crate) fn election_timeout_ns(&self) -> Nanos {
        self.tick.as_nanos() as u64 * self.election_ticks as u64
    }

    /// Returns the duration of a leader lease, or `None` if leases are disabled.
    pub(crate) fn lease_ns(&self) -> Option<Nanos> {
        let drift = self.lease_drift_percent?;
        let without_drift = self.election_timeout_ns() - self.tick.as_nanos() as u64;
        Some(without_drift / 100 * u64::from(100_u8.saturating_sub(drift)))
    }

    /// Returns the inactivity timeout of a snapshot transfer.
    pub(crate) fn snapshot_timeout(&self) -> Duration {
        self.tick * self.snapshot_timeout_ticks as u32
    }

    /// Returns the time after which a chunk request is retried.
    pub(crate) fn chunk_timeout(&self) -> Duration {
        self.tick * (4 * self.heartbeat_ticks) as u32
    }
}
