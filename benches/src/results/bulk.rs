//! The figures of `millpond bench bulk`, and their comparison with the targets. No I/O.

use super::{Row, Target, Turn, Value};
use crate::{
    machine::device::Counters,
    measure::Totals,
    units::{show_bytes, show_count, show_number},
};
use serde::Serialize;

/// Throughput as a share of the raw disk's.
const THROUGHPUT: Target = Target::AtLeast(0.75);
/// Device bytes written per acknowledged byte during the load.
const WRITTEN_IN_LOAD: Target = Target::AtMost(1.25);
/// The same, including the flush to segments after the load.
const WRITTEN_IN_TOTAL: Target = Target::AtMost(1.5);

/// The figures of one run.
#[derive(Clone, Debug, Default, Serialize)]
pub(crate) struct Bulk {
    /// The best of the raw disk's write measurements.
    pub disk_bytes_per_s: f64,
    /// Throughput of the load.
    pub bytes_per_s: f64,
    /// Utilization of the server's CPUs during the load, from 0 to 1.
    pub server_busy: f64,
    /// All batches of the load.
    pub acknowledged: Totals,
    /// Disk activity from the start of the load to its last ack.
    pub load: DiskUse,
    /// Disk activity from the start of the load to the end of the flush.
    pub total: DiskUse,
    /// Estimated part of `total` that the light traffic after the load wrote.
    pub light_bytes: u64,
    /// The flush to segments after the load.
    pub flush: Flush,
    /// Space that the data directory occupies after the flush.
    pub directory_bytes: u64,
    /// Records read back, including those of the light traffic.
    pub records_read: u64,
}

/// A sample of the counters of disk activity, or the difference of two samples.
#[derive(Clone, Copy, Debug, Default, Serialize)]
pub(crate) struct DiskUse {
    /// The counters of the whole device, if it is known.
    pub device: Option<Counters>,
    /// Bytes written by the server's process, without the file system's own writes.
    pub process_written_bytes: Option<u64>,
    /// Journal commits.
    pub journal_syncs: u64,
}

/// Result of the wait for the flush to segments.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize)]
pub(crate) struct Flush {
    /// How the wait ended.
    pub end: FlushEnd,
    /// Time from the end of the load to that end.
    pub seconds: f64,
    /// Bytes that still wait in the journal, if the server reports them.
    pub backlog_bytes: Option<u64>,
}

/// The end of the wait for the flush.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum FlushEnd {
    /// The server flushed nothing after the light traffic.
    #[default]
    BeforeWait,
    /// The server stopped flushing during the wait.
    Finished,
    /// The server was still flushing at the timeout.
    TimedOut,
}

impl DiskUse {
    /// Returns the change since `before`.
    #[must_use]
    pub(crate) fn since(self, before: Self) -> Self {
        let written = self.process_written_bytes.zip(before.process_written_bytes);
        Self {
            device: self.device.zip(before.device).map(|(now, before)| now.since(before)),
            process_written_bytes: written.map(|(now, before)| now.saturating_sub(before)),
            journal_syncs: self.journal_syncs.saturating_sub(before.journal_syncs),
        }
    }
}

impl Flush {
    fn describe(&self) -> String {
        let end = match self.end {
            FlushEnd::BeforeWait => "none after the light traffic, which ended",
            FlushEnd::Finished => "finished",
            FlushEnd::TimedOut => "NOT FINISHED, so the totals are too low; timed out",
        };
        format!("{end} {} s after the load", show_number(self.seconds))
    }
}

impl Bulk {
    /// Returns one row per target. A target that could not be measured has no row.
    #[must_use]
    pub(crate) fn rows(&self) -> Vec<Row> {
        let rows = [Some(self.throughput_row()), self.load_row(), self.total_row()];
        rows.into_iter().flatten().collect()
    }

    fn throughput_row(&self) -> Row {
        let sides = [self.bytes_per_s, self.disk_bytes_per_s].map(Value::BytesPerS);
        Row {
            what: "JSON batches at full speed, synced before each ack".into(),
            against: "the raw disk's best write figure".into(),
            core_counts: true,
            ..self.ratio_row("throughput", sides, THROUGHPUT)
        }
    }

    fn load_row(&self) -> Option<Row> {
        let bytes = self.load.device?.written_bytes;
        let what = "device bytes written during the load".into();
        Some(Row { what, ..self.written_row("written", bytes, WRITTEN_IN_LOAD) })
    }

    fn total_row(&self) -> Option<Row> {
        let device = self.total.device.filter(|_| self.flush.end != FlushEnd::TimedOut)?;
        let bytes = device.written_bytes.saturating_sub(self.light_bytes);
        let what = "device bytes written until the flush to segments ended".into();
        Some(Row { what, ..self.written_row("written in total", bytes, WRITTEN_IN_TOTAL) })
    }

    fn written_row(&self, name: &str, bytes: u64, wanted: Target) -> Row {
        let sides = [bytes, self.acknowledged.bytes].map(|bytes| Value::Bytes(bytes as f64));
        Row { against: "acknowledged bytes".into(), ..self.ratio_row(name, sides, wanted) }
    }

    fn ratio_row(&self, name: &str, [ours, other]: [Value; 2], wanted: Target) -> Row {
        Row {
            name: name.into(),
            what: String::new(),
            against: String::new(),
            how: "ours / other".into(),
            wanted,
            other_wanted: None,
            turns: vec![Turn { ours, other, result: ours.number() / other.number().max(1e-9) }],
            core: self.server_busy,
            core_counts: false,
            notes: Vec::new(),
        }
    }

    /// Returns the figures as labelled lines of text.
    #[must_use]
    pub(crate) fn lines(&self) -> Vec<(&'static str, String)> {
        let Totals { requests, bytes, .. } = self.acknowledged;
        let syncs = self.load.journal_syncs as f64 / requests.max(1) as f64;
        let batches = show_count(requests as f64);
        let mut lines = vec![
            ("acknowledged", format!("{} in {batches} batches", show_bytes(bytes))),
            ("journal syncs per batch", show_number(syncs)),
            ("per acknowledged byte, during the load", self.per_byte(self.load, 0)),
            ("per acknowledged byte, in total", self.per_byte(self.total, self.light_bytes)),
            ("subtracted from the total for light traffic", show_bytes(self.light_bytes)),
            ("flush to segments", self.flush.describe()),
        ];
        lines.extend(self.flush.backlog_bytes.map(|left| ("journal backlog", show_bytes(left))));
        lines.push(("data directory", show_bytes(self.directory_bytes)));
        lines.push(("records read back", show_count(self.records_read as f64)));
        lines
    }

    fn per_byte(&self, used: DiskUse, excluded_bytes: u64) -> String {
        let ratio = |bytes: u64| show_number(bytes as f64 / self.acknowledged.bytes.max(1) as f64);
        let written = |bytes: u64| ratio(bytes.saturating_sub(excluded_bytes));
        let device = used.device.map_or("device unknown".into(), |device| {
            let (written, read) = (written(device.written_bytes), ratio(device.read_bytes));
            format!("device wrote {written} and read {read}")
        });
        match used.process_written_bytes {
            Some(bytes) => format!("{device}; server process wrote {}", written(bytes)),
            None => device,
        }
    }
}

#[cfg(test)]
mod tests;
