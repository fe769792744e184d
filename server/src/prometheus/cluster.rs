//! Rendering of replica and peer metrics.

use super::{Column, Cores, Line, core, counter, family, gauge, with};
use millpond_telemetry::metrics::{LedSnapshot, PeerSnapshot};
use prometheus_client::{encoding::DescriptorEncoder, metrics::MetricType};
use std::fmt;

/// A per-peer or per-topic metric: name, help text and value accessor.
type ItemColumn<T> = (&'static str, &'static str, fn(&T) -> u64);

impl Cores {
    pub(super) fn replicas(&self, e: &mut DescriptorEncoder<'_>) -> fmt::Result {
        let list: [Column; 12] = [
            (
                "cluster_version",
                "The cluster version, which decides the formats that are written",
                |c| u64::from(c.cluster.version),
            ),
            (
                "cluster_version_max",
                "The newest cluster version that the node's release knows",
                |c| u64::from(c.cluster.version_max),
            ),
            ("learning", "1 while the node is catching up on cluster metadata", |c| {
                u64::from(c.cluster.catching_up)
            }),
            (
                "clock_error_milliseconds",
                "Difference between the node's clock and the median of all nodes",
                |c| c.cluster.clock_error_ms,
            ),
            (
                "clock_uncertain",
                "1 while time-based deletion is suspended because the time is in doubt",
                |c| u64::from(c.cluster.clock_uncertain),
            ),
            ("catalog_partitions", "Partitions in the cluster; reported only by core 0", |c| {
                c.cluster.known
            }),
            ("partitions_led", "Partitions led by the core", |c| c.cluster.led),
            (
                "partitions_under_replicated",
                "Led partitions with a missing, unresponsive or lagging replica",
                |c| c.cluster.under_replicated,
            ),
            ("replicas", "Replicas on the core", |c| c.cluster.replica_counts.replicas),
            (
                "replicas_resting",
                "Replicas that are quiescent because their partition is idle",
                |c| c.cluster.replica_counts.quiescent,
            ),
            ("replicas_leaderless", "Replicas without a known leader", |c| {
                c.cluster.replica_counts.leaderless
            }),
            ("replicas_broken", "Failed replicas, offline until they are repaired", |c| {
                c.cluster.replica_counts.broken
            }),
        ];
        for (name, help, of) in list {
            self.per_core(e, name, help, MetricType::Gauge, of, gauge)?;
        }
        let list: [Column; 16] = [
            ("elections", "Leader changes observed by the core's replicas", |c| {
                c.cluster.counters.elections
            }),
            ("member_changes", "Membership changes applied by the core's replicas", |c| {
                c.cluster.counters.changes
            }),
            ("replica_messages", "Outgoing Raft messages", |c| c.cluster.counters.messages),
            ("replica_rests", "Times that a partition led by the core quiesced", |c| {
                c.cluster.counters.quiesced
            }),
            (
                "replica_wakings",
                "Quiescent replicas woken because the leader's node was unresponsive or restarted",
                |c| c.cluster.counters.woken,
            ),
            (
                "lease_reads",
                "Reads served under a leader lease, without contacting other replicas",
                |c| c.cluster.counters.lease_reads,
            ),
            ("replica_restarts", "Replicas restarted because their log was out of space", |c| {
                c.cluster.counters.restarts
            }),
            ("replica_entries_refused", "Entries from leaders rejected for lack of space", |c| {
                c.cluster.counters.refused
            }),
            ("replica_catch_up_reads", "Segment reads for lagging replicas", |c| {
                c.cluster.counters.catch_up_reads
            }),
            ("replica_catch_up_gone", "Catch-up reads of entries that were already deleted", |c| {
                c.cluster.counters.catch_up_misses
            }),
            ("snapshots_offered", "Snapshots offered to other replicas", |c| {
                c.cluster.counters.snapshots_offered
            }),
            ("snapshots_installed", "Snapshots installed by the core's replicas", |c| {
                c.cluster.counters.snapshots_installed
            }),
            ("snapshots_failed", "Failed snapshot transfers, incoming or outgoing", |c| {
                c.cluster.counters.snapshots_failed
            }),
            ("snapshot_pieces", "Snapshot chunks sent", |c| c.cluster.counters.snapshot_chunks),
            ("snapshot_sent_bytes", "Bytes of snapshots sent", |c| {
                c.cluster.counters.snapshot_bytes
            }),
            ("snapshot_pieces_repeated", "Snapshot chunks requested again after a timeout", |c| {
                c.cluster.counters.snapshots_resumed
            }),
        ];
        list.iter().try_for_each(|(name, help, of)| {
            self.per_core(e, name, help, MetricType::Counter, *of, counter)
        })
    }

    pub(super) fn peers(&self, e: &mut DescriptorEncoder<'_>) -> fmt::Result {
        let list: [ItemColumn<PeerSnapshot>; 4] = [
            ("peer_heard", "1 while messages are being received from the peer", |p| {
                u64::from(p.reachable)
            }),
            ("peer_connections", "Connections to another node", |p| p.connections),
            ("peer_queue_messages", "Raft messages queued for the peer", |p| p.waiting_messages),
            ("peer_queue_bytes", "Bytes of Raft messages queued for the peer", |p| p.waiting_bytes),
        ];
        list.iter().try_for_each(|(name, help, of)| {
            family(e, name, help, MetricType::Gauge, self.each_peer(*of), gauge)
        })
    }

    pub(super) fn led(&self, e: &mut DescriptorEncoder<'_>) -> fmt::Result {
        let list: [ItemColumn<LedSnapshot>; 3] = [
            ("topic_partitions_led", "Partitions of a topic led by the core", |t| t.led),
            (
                "topic_partitions_under_replicated",
                "Led partitions of a topic with a missing, unresponsive or lagging replica",
                |t| t.under_replicated,
            ),
            (
                "topic_replica_lag_entries",
                "Lag of the slowest replica of a topic's led partitions, in entries",
                |t| t.lag_entries_max,
            ),
        ];
        list.iter().try_for_each(|(name, help, of)| {
            family(e, name, help, MetricType::Gauge, self.each_led(*of), gauge)
        })
    }

    fn each_peer(&self, of: fn(&PeerSnapshot) -> u64) -> impl Iterator<Item = Line<u64>> {
        self.cores.iter().flat_map(move |c| {
            c.cluster.peers.iter().map(move |p| (with(core(c), "peer", p.node.to_string()), of(p)))
        })
    }

    fn each_led(&self, of: fn(&LedSnapshot) -> u64) -> impl Iterator<Item = Line<u64>> {
        self.cores.iter().flat_map(move |c| {
            c.cluster.topics.iter().map(move |t| (with(core(c), "topic", t.topic.clone()), of(t)))
        })
    }
}
