//! How all nodes of a run are set up.

use millpond_log::{GroupConfig, LogConfig};
use millpond_raft::RaftConfig;
use millpond_runtime::sim::ScheduleRng;
use std::time::Duration;

#[derive(Clone, Debug, Default)]
pub(crate) struct Settings {
    pub(crate) log: LogConfig,
    pub(crate) raft: RaftConfig,
    pub(crate) group: GroupConfig,
    /// Log directories per node, each with its own log, driver, links and core.
    pub(crate) log_dirs: u16,
    /// Multiplier for the pause between client operations.
    pub(crate) pause_factor: u64,
    /// A replica trims its log in one of this many reconcile rounds; 0 means never.
    pub(crate) trim_once_in: u64,
}

impl Settings {
    /// Generates settings, often with little memory and few files, so that followers must catch up
    /// from segments.
    pub(crate) fn draw(rng: &mut ScheduleRng) -> Self {
        let log = LogConfig {
            journal_file_bytes: 512 << 10,
            journal_files_max: 6 + 10 * rng.below(2) as usize,
            deferred_entry_bytes_min: [1, 8 << 10][rng.below(2) as usize],
            backlog_bytes_max: [0, 2 << 20, u64::MAX][rng.below(3) as usize],
            commit_bytes_max: 128 << 10,
            unsynced_bytes_max: 256 << 10,
            tail_bytes_max: (512 << 10) << (2 * rng.below(3)),
            flush_threshold_bytes: (8 << 10) << rng.below(5),
            flush_run_bytes_max: (16 << 10) << rng.below(4),
            compression_level: rng.below(2) as i32,
            trash_step_bytes: 8 << 10,
            disk_reserve_bytes: 0,
            checkpoint_groups_max: 4096 * rng.below(2) as usize,
            mark_after: Duration::from_micros(500),
            maintain_every: Duration::from_millis(500),
            ..LogConfig::default()
        };
        let raft = RaftConfig {
            seed: rng.below(1 << 40),
            message_bytes_max: (4 << 10) << (2 * rng.below(3)),
            messages_in_flight_max: 2 + 30 * rng.below(2) as usize,
            uncommitted_bytes_max: 128 << 10,
            queue_bytes_max: 256 << 10,
            quiesce_ticks: 2 + rng.below(8) as usize,
            snapshots_max: 1 + rng.below(3) as usize,
            snapshot_chunk_bytes: 4096 << rng.below(6),
            snapshot_bytes_per_second: (64 << 10) << (4 * rng.below(3)),
            snapshot_timeout_ticks: 40 + rng.below(60) as usize,
            ..RaftConfig::default()
        };
        // Derived from the seed, so that the remaining random draws are unaffected.
        let raft = RaftConfig {
            eager_commit_below: if raft.seed.is_multiple_of(4) { 16 } else { 0 },
            ..raft
        };
        // Simulated clocks drift by up to 5% in either direction.
        let raft =
            RaftConfig { lease_drift_percent: raft.seed.is_multiple_of(3).then_some(11), ..raft };
        // Small logs are flushed for their age as often as for their size.
        let segment_ms =
            if raft.seed.is_multiple_of(2) { 300 } else { GroupConfig::default().segment_ms };
        let group = GroupConfig {
            segment_ms,
            retention_ms: None,
            producer_expiry_ms: u64::MAX,
            segment_bytes: (8 << 10) << (2 * rng.below(5)),
            compact: rng.one_in(4),
            ..GroupConfig::default()
        };
        Self {
            log,
            raft,
            group,
            log_dirs: 1 + rng.below(2) as u16,
            pause_factor: 1 << rng.below(4),
            trim_once_in: rng.any(&[0, 20, 100, 400]),
        }
    }
}
