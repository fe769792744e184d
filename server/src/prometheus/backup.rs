//! Metrics of the backup. Only the node that leads the catalog has samples.

use super::{Cores, core, family, gauge};
use millpond_telemetry::metrics::BackupSnapshot;
use prometheus_client::{encoding::DescriptorEncoder, metrics::MetricType};
use std::fmt;

/// Name, help text and value accessor.
type Column = (&'static str, &'static str, fn(&BackupSnapshot) -> u64);

const GAUGES: [Column; 6] = [
    (
        "backup_restorable_timestamp_seconds",
        "The latest restorable time; 0 if there is none",
        |it| seconds(it.restorable_ms),
    ),
    ("backup_failing", "1 while the repository cannot be written", |it| it.is_failing.into()),
    ("backup_stored_bytes", "Size of the objects that the repository needs", |it| it.stored_bytes),
    ("backup_gaps", "Ranges of time that some partition cannot be restored to", |it| it.gaps),
    ("backup_drill_timestamp_seconds", "When the last drill ended; 0 before the first", |it| {
        it.drill.map_or(0, |(ms, _)| seconds(ms))
    }),
    ("backup_drill_failed", "1 if the last drill has failed", |it| {
        it.drill.is_some_and(|(_, has_failed)| has_failed).into()
    }),
];

fn seconds(ms: i64) -> u64 {
    ms.max(0) as u64 / 1000
}

impl Cores {
    pub(super) fn backup(&self, e: &mut DescriptorEncoder<'_>) -> fmt::Result {
        for (name, help, of) in GAUGES {
            let lines = self.cores.iter().filter_map(|c| Some((core(c), of(c.backup.as_ref()?))));
            family(e, name, help, MetricType::Gauge, lines, gauge)?;
        }
        let help = "Restored topics that wait for `restore finish`, up to 100";
        let paused = self.cores.iter().filter(|c| c.restored_paused > 0);
        let lines = paused.map(|c| (core(c), c.restored_paused));
        family(e, "restore_paused_topics", help, MetricType::Gauge, lines, gauge)
    }
}
