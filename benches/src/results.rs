//! Benchmark results, as written to JSON and rendered by the reports.

pub(crate) mod bulk;
pub(crate) mod compared;

use crate::{
    limit::Limit,
    machine::{device::Counters, facts::Facts},
    measure::{Latency, Slot, Totals},
    server::{Placement, ServerUsage},
};
use serde::Serialize;

/// All results of one harness invocation.
#[derive(Clone, Debug, Default, Serialize)]
pub(crate) struct Results {
    /// The machine and build.
    pub facts: Facts,
    /// The system that was measured, and its version.
    pub system: String,
    /// CPU assignment; `None` for an external server.
    pub placement: Option<Placement>,
    /// The rows of the suite.
    pub rows: Vec<Row>,
    /// All runs, in order.
    pub runs: Vec<Run>,
    /// All raw disk measurements, in order.
    pub limits: Vec<Limit>,
    /// The comparison with another system, if one was run.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub compared: Option<compared::Comparison>,
    /// The figures of the bulk scenario, if it was run.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub bulk: Option<bulk::Bulk>,
}

/// One run of load.
#[derive(Clone, Debug, Default, Serialize)]
pub(crate) struct Run {
    /// The name of the run.
    pub name: String,
    /// The suite row that the run belongs to; empty outside the suite.
    pub row: String,
    /// Settings of the run: acks, syncs, replicas, sizes, connections.
    pub on: Vec<(String, String)>,
    /// The rate that was offered, in requests per second; `None` in a closed loop.
    pub offered_per_s: Option<f64>,
    /// Measured time, in seconds.
    pub seconds: f64,
    /// Totals of the measurement window.
    pub totals: Totals,
    /// All acknowledged batches, including those of the warm-up and those after the window.
    pub acknowledged: Totals,
    /// Latency from the intended send time to the response.
    pub latency: Latency,
    /// Latency from the intended send time to a tailing consumer, if there was one.
    pub end_to_end: Option<Latency>,
    /// Scheduling delay of the generator in an open loop.
    pub late: Option<Latency>,
    /// Requests rejected because the system was overloaded.
    pub refused: u64,
    /// Throughput and latency over time.
    pub series: Vec<Slot>,
    /// Resource usage of the server; `None` for an external server.
    pub server: Option<ServerUsage>,
    /// CPU time of the load generator, in seconds.
    pub client_cpu_s: f64,
    /// Disk activity during the run, including that of other processes.
    pub device: Option<Counters>,
}

impl Run {
    /// Requests per second.
    #[must_use]
    pub(crate) fn requests_per_s(&self) -> f64 {
        self.totals.requests as f64 / self.seconds.max(1e-9)
    }

    /// Records per second.
    #[must_use]
    pub(crate) fn records_per_s(&self) -> f64 {
        self.totals.records as f64 / self.seconds.max(1e-9)
    }

    /// Bytes of batches per second.
    #[must_use]
    pub(crate) fn bytes_per_s(&self) -> f64 {
        self.totals.bytes as f64 / self.seconds.max(1e-9)
    }

    /// Flushes of the device, and syncs of the journal, per request.
    #[must_use]
    pub(crate) fn flushes_per_request(&self) -> Option<(f64, f64)> {
        let requests = (self.totals.requests > 0).then_some(self.totals.requests as f64)?;
        Some((self.device?.flushes as f64 / requests, self.server.as_ref()?.syncs / requests))
    }
}

/// A value in its unit.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
#[serde(rename_all = "snake_case", tag = "unit", content = "value")]
pub(crate) enum Value {
    /// Bytes per second.
    BytesPerS(f64),
    /// Acks per second.
    AcksPerS(f64),
    /// Bytes.
    Bytes(f64),
    /// Nanoseconds.
    Ns(f64),
    /// A dimensionless number.
    Plain(f64),
}

impl Value {
    /// The bare number.
    #[must_use]
    pub(crate) fn number(self) -> f64 {
        match self {
            Self::BytesPerS(v)
            | Self::AcksPerS(v)
            | Self::Bytes(v)
            | Self::Ns(v)
            | Self::Plain(v) => v,
        }
    }

    /// Returns `number` in this value's unit.
    #[must_use]
    pub(crate) fn with(self, number: f64) -> Self {
        match self {
            Self::BytesPerS(_) => Self::BytesPerS(number),
            Self::AcksPerS(_) => Self::AcksPerS(number),
            Self::Bytes(_) => Self::Bytes(number),
            Self::Ns(_) => Self::Ns(number),
            Self::Plain(_) => Self::Plain(number),
        }
    }

    /// Formats the value with its unit.
    #[must_use]
    pub(crate) fn show(self) -> String {
        use crate::units::{show_bytes, show_count, show_ns, show_number, show_rate};
        match self {
            Self::BytesPerS(v) => show_rate(v),
            Self::AcksPerS(v) => format!("{} acks/s", show_count(v)),
            Self::Bytes(v) => show_bytes(v as u64),
            Self::Ns(v) => show_ns(v),
            Self::Plain(v) => show_number(v),
        }
    }
}

/// The target of a suite row.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Target {
    /// The result is at least this.
    AtLeast(f64),
    /// The result is at most this.
    AtMost(f64),
}

impl Target {
    /// Returns whether `result` meets the target.
    #[must_use]
    pub(crate) fn is_met(self, result: f64) -> bool {
        match self {
            Self::AtLeast(bound) => result >= bound,
            Self::AtMost(bound) => result <= bound,
        }
    }
}

/// One repetition of a row: the server and its baseline, measured back to back.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub(crate) struct Turn {
    /// The server's measurement.
    pub ours: Value,
    /// The baseline measurement.
    pub other: Value,
    /// The value compared with the target, usually `ours / other`.
    pub result: f64,
}

/// A row of the suite.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Row {
    /// The row's name, as accepted by `--only`.
    pub name: String,
    /// Description of the measurement.
    pub what: String,
    /// Description of the baseline.
    pub against: String,
    /// Formula of the result.
    pub how: String,
    /// The target.
    pub wanted: Target,
    /// A second target, for the median of [`Turn::other`]. Ignored if that was not measured.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub other_wanted: Option<Target>,
    /// All repetitions.
    pub turns: Vec<Turn>,
    /// CPU utilization of the server during the runs, from 0 to 1.
    pub core: f64,
    /// Whether a saturated core counts as meeting the target.
    pub core_counts: bool,
    /// Additional observations.
    pub notes: Vec<String>,
}

/// Utilization from which a core counts as saturated. Tick-based kernel accounting does not
/// reliably report more.
const SATURATED: f64 = 0.95;

impl Row {
    /// Returns the median result of all repetitions.
    #[must_use]
    pub(crate) fn result(&self) -> f64 {
        crate::measure::median(&self.turns.iter().map(|turn| turn.result).collect::<Vec<_>>())
    }

    /// The median of one side.
    #[must_use]
    pub(crate) fn side(&self, side: impl Fn(&Turn) -> Value) -> Option<Value> {
        let values: Vec<f64> = self.turns.iter().map(|turn| side(turn).number()).collect();
        self.turns.first().map(|turn| side(turn).with(crate::measure::median(&values)))
    }

    /// Returns whether the row meets its targets, ignoring core saturation.
    #[must_use]
    pub(crate) fn is_met(&self) -> bool {
        let other = self.side(|turn| turn.other).map(Value::number).filter(|n| !n.is_nan());
        self.wanted.is_met(self.result())
            && self.other_wanted.zip(other).is_none_or(|(wanted, other)| wanted.is_met(other))
    }

    /// Returns whether the core was saturated and this row accepts saturation.
    #[must_use]
    pub(crate) fn is_saturated(&self) -> bool {
        self.core_counts && self.core >= SATURATED
    }

    /// `yes`, `core full` or `no`.
    #[must_use]
    pub(crate) fn verdict(&self) -> &'static str {
        match (self.is_met(), self.is_saturated()) {
            (true, _) => "yes",
            (false, true) => "core full",
            (false, false) => "no",
        }
    }
}
