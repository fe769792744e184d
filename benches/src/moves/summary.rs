//! Final report of `millpond bench moves`.

use super::load::Measured;
use crate::{
    args::MovesArgs,
    chaos::replicas::CompareStats,
    crash::ledger::{Ledger, Totals},
    units::{show_bytes, show_count, show_ns, show_number},
};
use anyhow::{Result, bail};
use serde::Serialize;
use std::time::Duration;

/// Target: the longest partition stall while a drained node restarts.
const PAUSE_MAX: Duration = Duration::from_millis(50);
/// Target: the limit for p99 latency while replicas move, as a multiple of the baseline.
const P99_RATIO_MAX: f64 = 3.0;

/// The target that applies to a row.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Target {
    /// No target: the row is the baseline or is covered by another benchmark.
    Nothing,
    /// No pause above [`PAUSE_MAX`].
    NoPause,
    /// A 99th percentile below [`P99_RATIO_MAX`] times the baseline.
    Even,
}

/// Results of one operation.
#[derive(Clone, Debug, Serialize)]
pub(super) struct Row {
    name: String,
    wanted: Target,
    records: u64,
    failed: u64,
    read: u64,
    p50_ns: u64,
    p99_ns: u64,
    max_ns: u64,
    /// p99 latency relative to the baseline.
    p99_ratio: f64,
    pause_ns: u64,
    paused_partition: usize,
    /// Time until the cluster was healthy and stable, including the stable period.
    took_s: f64,
    /// Average number of CPUs used by all nodes.
    cpus: f64,
    is_met: bool,
}

impl Row {
    pub(super) fn of(
        name: &str,
        wanted: Target,
        took: Duration,
        cpu_s: f64,
        measured: &Measured,
    ) -> Self {
        let at = |share| measured.latency.value_at_quantile(share);
        Self {
            name: name.to_owned(),
            wanted,
            records: measured.latency.len(),
            failed: measured.failed,
            read: measured.read,
            p50_ns: at(0.5),
            p99_ns: at(0.99),
            max_ns: measured.latency.max(),
            p99_ratio: 1.0,
            pause_ns: measured.pause.as_nanos().try_into().unwrap_or(u64::MAX),
            paused_partition: measured.paused_partition,
            took_s: took.as_secs_f64(),
            cpus: cpu_s / took.as_secs_f64().max(1e-9),
            is_met: true,
        }
    }

    /// Formats the row as a table line.
    pub(super) fn line(&self) -> String {
        let ns = |ns: u64| show_ns(ns as f64);
        let verdict = match self.wanted {
            Target::Nothing => String::new(),
            Target::NoPause => format!("no pause above {PAUSE_MAX:?}: {}", met(self.is_met)),
            Target::Even => format!("p99 below {P99_RATIO_MAX} times: {}", met(self.is_met)),
        };
        format!(
            "{:<18} {:>8} {:>6} {:>9} {:>9} {:>9} {:>6} {:>9} {:>7} {:>5}  {verdict}",
            self.name,
            show_count(self.records as f64),
            self.failed,
            ns(self.p50_ns),
            ns(self.p99_ns),
            ns(self.max_ns),
            show_number(self.p99_ratio),
            ns(self.pause_ns),
            format!("{:.1} s", self.took_s),
            show_number(self.cpus),
        )
        .trim_end()
        .to_owned()
    }

    fn evaluate(&mut self, baseline_p99_ns: u64) {
        self.p99_ratio = self.p99_ns as f64 / baseline_p99_ns.max(1) as f64;
        let within_target = match self.wanted {
            Target::Nothing => true,
            Target::NoPause => self.pause_ns <= PAUSE_MAX.as_nanos() as u64,
            Target::Even => self.p99_ratio < P99_RATIO_MAX,
        };
        self.is_met = within_target && self.failed == 0;
    }
}

fn met(is_met: bool) -> &'static str {
    if is_met { "met" } else { "missed" }
}

/// Results of a run.
#[derive(Debug, Serialize)]
pub(super) struct Summary {
    partitions: usize,
    rate: usize,
    load_bytes: u64,
    rows: Vec<Row>,
    #[serde(flatten)]
    sums: Totals,
    replicas_compared: u64,
    bytes_compared: u64,
    /// Number of differences between acknowledged and stored data.
    differences: u64,
    differ: Vec<String>,
}

impl Summary {
    pub(super) fn new(args: &MovesArgs) -> Self {
        Self {
            partitions: args.partitions,
            rate: args.rate,
            load_bytes: args.load_bytes,
            rows: Vec::new(),
            sums: Totals::default(),
            replicas_compared: 0,
            bytes_compared: 0,
            differences: 0,
            differ: Vec::new(),
        }
    }

    /// Evaluates a row against the first one, which is the baseline, then adds and returns it.
    pub(super) fn add(&mut self, mut row: Row) -> &Row {
        let baseline = self.rows.first().map_or(row.p99_ns, |baseline| baseline.p99_ns);
        row.evaluate(baseline);
        let at = self.rows.len();
        self.rows.push(row);
        &self.rows[at]
    }

    pub(super) fn checked(&mut self, ledger: &Ledger, compared: &CompareStats) {
        self.sums.add(ledger.sums);
        (self.replicas_compared, self.bytes_compared) = (compared.replicas, compared.bytes);
        (self.differences, self.differ) =
            (ledger.violations.count, ledger.violations.listed.clone());
    }

    /// Returns the number of failed requests plus differences.
    pub(super) fn error_count(&self) -> u64 {
        self.differences + self.rows.iter().map(|row| row.failed).sum::<u64>()
    }

    /// Fails if data was lost or a request failed.
    pub(super) fn verdict(&self) -> Result<()> {
        if self.error_count() == 0 {
            return Ok(());
        }
        bail!(
            "{} requests failed, {} differences:\n  {}",
            self.error_count() - self.differences,
            self.differences,
            self.differ.join("\n  ")
        )
    }

    /// Formats the report.
    pub(super) fn text(&self) -> String {
        let count = |n: u64| show_count(n as f64);
        let mut out = format!(
            "{} records/s to {} partitions with {} in them\n",
            self.rate,
            self.partitions,
            show_bytes(self.load_bytes)
        );
        out += "                    records failed       p50       p99       max  ratio     \
                pause    took  CPUs\n";
        self.rows.iter().for_each(|row| out += &format!("{}\n", row.line()));
        let sums = &self.sums;
        out += &format!(
            "{} records acknowledged, {} read and compared; {} replicas compared, {} each time: \
             {}\n",
            count(sums.acked),
            count(sums.read),
            count(self.replicas_compared),
            show_bytes(self.bytes_compared),
            if self.differences == 0 {
                "nothing lost, repeated, reordered or changed"
            } else {
                "differences found"
            }
        );
        out
    }
}

#[cfg(test)]
mod tests;
