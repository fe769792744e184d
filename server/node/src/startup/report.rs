//! Publishes a core's metrics once a second, and offers its idle memory to the stores.

use crate::{
    Core, mesh,
    partition_info::Bounds,
    replica_stats::{peer_stats, replica_stats},
};
use millpond_log::LogStats;
use millpond_runtime::{Nanos, Rt, Runtime, SchedulingClass, rt::to_next};
use millpond_telemetry::metrics::{
    CoreSnapshot, JournalSnapshot, LagSnapshot, QueueSnapshot, RaftCounters, TOPICS_MAX,
    TopicSnapshot,
};
use millpond_wire::messages::DescribeGroup;
use std::{collections::BTreeMap, rc::Rc, time::Duration};

/// Idle memory that is left for what no budget counts, such as the free blocks of the allocator.
const NEVER_LENT_BYTES: u64 = 48 << 20;
/// Reporting interval.
const INTERVAL: Duration = Duration::from_secs(1);
/// Reports between refreshes of the expensive metrics: consumer lag (which calls other cores),
/// replica counts and disk space.
const EXPENSIVE_EVERY: u64 = 5;

/// Spawns the reporting task, which runs until the core is dropped.
pub fn start(core: &Rc<Core>, busy: fn(&Runtime) -> Nanos) {
    let (rt, here) = (core.rt.clone(), Rc::downgrade(core));
    core.rt.spawn("report", SchedulingClass::Serve, async move {
        let began = rt.mono();
        let mut before = (began, busy(&rt));
        for turn in 0_u64.. {
            let Some(core) = here.upgrade() else { return };
            let mut wide = None;
            if turn % EXPENSIVE_EVERY == 0 {
                wide = Some(lags(&core).await);
                let (cluster, disk) = (replica_stats(&core).await, core.disk_space().await);
                let mut counters = core.counters.borrow_mut();
                (counters.cluster, counters.disk_free_bytes, counters.disk_bytes) =
                    (cluster, disk.free_bytes, disk.total_bytes);
            }
            let mut snapshot = take_snapshot(&core).await;
            let now = (rt.mono(), busy(&rt));
            snapshot.up_ns = now.0 - began;
            snapshot.busy_ns = now.1;
            let (passed, worked) = (now.0.saturating_sub(before.0), now.1.saturating_sub(before.1));
            snapshot.utilisation =
                if passed == 0 { 0.0 } else { (worked as f64 / passed as f64).min(1.0) };
            before = now;
            if let Some((lags, left_out)) = wide {
                let mut counters = core.counters.borrow_mut();
                counters.lags.clone_from(&lags);
                (snapshot.lags, snapshot.topics_left_out) =
                    (lags, snapshot.topics_left_out + left_out);
            }
            let idle_bytes = snapshot.memory_bytes_max.saturating_sub(snapshot.memory_bytes);
            core.shards.set_idle_memory(idle_bytes.saturating_sub(NEVER_LENT_BYTES) as usize);
            core.shared.report(snapshot);
            if rt.core().0 == 0 {
                core.shared.advance_history(core.record_ms());
            }
            drop(core);
            rt.sleep(to_next(&rt, INTERVAL)).await;
        }
    });
}

/// The counters of this moment, with the gauges filled in.
async fn take_snapshot(core: &Rc<Core>) -> CoreSnapshot {
    let mut snapshot = core.counters.borrow().clone();
    let (mut journal, mut tail) = (JournalSnapshot::default(), 0);
    for log in core.log_dirs.logs() {
        let stats = log.stats();
        tail += stats.tail_unflushed_bytes + stats.tail_cached_bytes;
        journal.add(&journal_snapshot(&stats));
        snapshot.verification.damage_found += stats.damage_found;
        snapshot.verification.damaged += log.all_damage().len() as u64;
    }
    snapshot.cluster.catching_up = core.lifecycle.is_catching_up();
    (snapshot.cluster.clock_error_ms, snapshot.cluster.clock_uncertain) =
        (core.clock.error_ms(), core.clock.expiry_ms().is_none());
    snapshot.cluster.version = core.catalog.borrow().version().0;
    snapshot.cluster.version_max = core.config.release.newest.0;
    snapshot.cluster.counters = raft_counters(&core.log_dirs.replica_counters());
    snapshot.cluster.peers = peer_stats(core);
    snapshot.region = core.home.snapshot(core);
    snapshot.refused = core.validator.refused();
    snapshot.journal = journal;
    snapshot.tail_bytes = tail;
    snapshot.documents = core.shards.snapshot();
    snapshot.memory_bytes = tail
        + core.memory.used()
        + core.router.query_memory.used() as u64
        + snapshot.documents.memory_bytes;
    snapshot.memory_bytes_max = core.memory.total(core.log_dirs.len()) as u64;
    snapshot.queues = vec![QueueSnapshot {
        name: "mesh",
        depth: core.mesh.depth() as u64,
        depth_max: mesh::DEPTH as u64,
    }];
    snapshot.partitions = core.partitions.len() as u64;
    snapshot.segment_bytes = 0;
    let names: Vec<String> = core.partitions.topics();
    let mut topics: BTreeMap<String, TopicSnapshot> = BTreeMap::new();
    for name in names {
        let Some(route) = core.route(&name) else { continue };
        let mut sum = TopicSnapshot { topic: name, ..TopicSnapshot::default() };
        for partition in route.groups().filter_map(|p| p.here.as_ref()) {
            let Ok(state) = partition.state() else { continue };
            sum.partitions += 1;
            sum.bytes += state.bytes;
            // Order records only repeat the offsets of other shards.
            sum.end_offsets +=
                if partition.demand.is_ordered() { 0 } else { state.high_watermark.0 };
        }
        snapshot.segment_bytes += sum.bytes;
        if sum.partitions > 0 && topics.len() < TOPICS_MAX {
            topics.insert(sum.topic.clone(), sum);
        } else if sum.partitions > 0 {
            snapshot.topics_left_out += 1;
        }
        core.rt.yield_if_needed().await;
    }
    snapshot.topics = topics.into_values().collect();
    snapshot
}

/// Returns the consumer lag of this core's groups and the number of entries omitted by the limit.
async fn lags(core: &Rc<Core>) -> (Vec<LagSnapshot>, u64) {
    let handles: Vec<_> = core.coordinators.handles();
    let mut offsets = Vec::new();
    let mut left_out = 0;
    for handle in handles {
        let groups = handle.coordinator.borrow().list().groups;
        for group in groups {
            let described =
                handle.coordinator.borrow().describe(&DescribeGroup { group: group.group.clone() });
            let positions = described.map(|d| d.offsets).unwrap_or_default();
            for position in positions.into_iter().filter_map(|p| p.position) {
                if offsets.len() < TOPICS_MAX {
                    offsets.push((group.group.clone(), position));
                } else {
                    left_out += 1;
                }
            }
        }
        core.rt.yield_if_needed().await;
    }
    let partitions: Vec<(&str, u32)> =
        offsets.iter().map(|(_, p)| (p.topic.as_str(), p.partition)).collect();
    let bounds = core.bounds_of(&partitions).await;
    let lag = |((group, at), bounds): (
        &(String, millpond_wire::messages::Position),
        Result<Bounds, _>,
    )| {
        let gaps = core.catalog.borrow().listed_gaps(&at.topic, at.partition);
        let records = millpond_wire::messages::Gap::count(&gaps, at.offset..bounds.ok()?.end);
        Some(LagSnapshot {
            group: group.clone(),
            topic: at.topic.clone(),
            partition: at.partition,
            records,
        })
    };
    (offsets.iter().zip(bounds).filter_map(lag).collect(), left_out)
}

fn journal_snapshot(stats: &LogStats) -> JournalSnapshot {
    JournalSnapshot {
        syncs: stats.syncs,
        sync_latency: stats.sync_latency,
        sync_latency_sum_us: stats.sync_latency_sum_us,
        entries: stats.entries_synced,
        bytes: stats.bytes_journaled,
        flushed_bytes: stats.bytes_flushed,
        backlog_bytes: stats.backlog_bytes,
        disk_bytes: stats.journal_disk_bytes,
        background_rate: stats.background_rate,
        files: stats.files_live + stats.files_retained,
        trash_files: stats.files_in_trash,
        reads_tail: stats.reads_tail,
        reads_journal: stats.reads_journal,
        reads_segments: stats.reads_segments,
        unsynced_bytes: stats.unsynced_bytes,
        disk_full: stats.disk_full,
    }
}

fn raft_counters(raft: &millpond_raft::Counters) -> RaftCounters {
    RaftCounters {
        catch_up_reads: raft.catch_up_reads,
        catch_up_misses: raft.catch_up_misses,
        restarts: raft.restarts,
        refused: raft.refused,
        changes: raft.changes,
        snapshots_offered: raft.snapshots_offered,
        snapshots_installed: raft.snapshots_installed,
        snapshots_resumed: raft.snapshots_resumed,
        snapshots_failed: raft.snapshots_failed,
        snapshot_chunks: raft.snapshot_chunks,
        snapshot_bytes: raft.snapshot_bytes,
        elections: raft.elections,
        messages: raft.messages,
        quiesced: raft.quiesced,
        woken: raft.woken,
        lease_reads: raft.lease_reads,
    }
}
