//! How all nodes of a run are set up.

use millpond_log::{GroupConfig, LogConfig};
use millpond_raft::RaftConfig;
use millpond_runtime::sim::Draw;
use std::time::Duration;

#[derive(Clone, Debug, Default)]
pub(crate) struct Settings {
    pub(crate) log: LogConfig,
    pub(crate) raft: RaftConfig,
    pub(crate) group: GroupConfig,
    /// Log directories per node, each with its own log, driver, links and core.
    pub(crate) homes: u16,
    /// Multiplier for the pause between client operations.
    pub(crate) patience: u64,
    /// A replica trims its log in one of this many reconcile rounds; 0 means never.
    pub(crate) trim_once_in: u64,
}

impl Settings {
    /// Generates settings, often with little memory and few files, so that followers must catch up from segments.
    pub(crate) fn draw(draw: &mut Draw) -> Self {
        let log = LogConfig {
            journal_file_bytes: 512 << 10,
            journal_files_max: 6 + 10 * draw.below(2) as usize,
            flush_bytes_max: 128 << 10,
            unsynced_bytes_max: 256 << 10,
            tail_bytes_max: (512 << 10) << (2 * draw.below(3)),
            settle_bytes: (8 << 10) << draw.below(5),
            settle_run_bytes_max: (16 << 10) << draw.below(4),
            compression_level: draw.below(2) as i32,
            trash_step_bytes: 8 << 10,
            disk_reserve_bytes: 0,
            mark_after: Duration::from_micros(500),
            maintain_every: Duration::from_millis(500),
            ..LogConfig::default()
        };
        let raft = RaftConfig {
            seed: draw.below(1 << 40),
            message_bytes_max: (4 << 10) << (2 * draw.below(3)),
            messages_in_flight_max: 2 + 30 * draw.below(2) as usize,
            uncommitted_bytes_max: 128 << 10,
            queue_bytes_max: 256 << 10,
            quiet_ticks: 2 + draw.below(8) as usize,
            snapshots_max: 1 + draw.below(3) as usize,
            snapshot_piece_bytes: 4096 << draw.below(6),
            snapshot_bytes_per_second: (64 << 10) << (4 * draw.below(3)),
            snapshot_patience_ticks: 40 + draw.below(60) as usize,
            ..RaftConfig::default()
        };
        // Derived from the seed, so that the remaining random draws are unaffected.
        let raft = RaftConfig { prompt_below: if raft.seed.is_multiple_of(4) { 16 } else { 0 }, ..raft };
        // Simulated clocks drift by up to 5% in either direction.
        let raft = RaftConfig { lease_drift_percent: raft.seed.is_multiple_of(3).then_some(11), ..raft };
        // Small logs are flushed for their age as often as for their size.
        let segment_ms = if raft.seed.is_multiple_of(2) { 300 } else { GroupConfig::default().segment_ms };
        let group = GroupConfig {
            segment_ms,
            retention_ms: None,
            producer_expiry_ms: u64::MAX,
            segment_bytes: (8 << 10) << (2 * draw.below(5)),
            compact: draw.one_in(4),
            ..GroupConfig::default()
        };
        Self { log, raft, group, homes: 1 + draw.below(2) as u16, patience: 1 << draw.below(4), trim_once_in: draw.any(&[0, 20, 100, 400]) }
    }
}
