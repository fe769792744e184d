//! Derives the metrics of a run and assigns their targets.

use super::driver::{Latencies, Measured};
use crate::results::compared::{Figure, Row, SystemInfo, Unit};

/// Relative deviation from the target rate above which a system is not keeping up. A higher rate
/// means it is working off a backlog.
const RATE_TOLERANCE: f64 = 0.05;

/// Target factors by which Millpond should outperform another system.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) struct Targets {
    /// Target for throughput.
    pub(super) throughput: Option<f64>,
    /// Target for p99 latency at a fixed rate.
    pub(super) p99: Option<f64>,
    /// Target for CPU time per record.
    pub(super) cpu: Option<f64>,
    pub(super) start: Option<f64>,
    pub(super) memory: Option<f64>,
}

/// One metric of a run.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Value {
    pub(super) name: String,
    pub(super) unit: Unit,
    pub(super) value: f64,
    /// The target that applies to this metric.
    pub(super) bound: Kind,
}

/// Selects the field of `Targets` that applies to a metric.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Throughput,
    P99,
    Cpu,
    Start,
    Memory,
    /// Informational: no target applies.
    None,
}

impl Targets {
    fn of(&self, kind: Kind) -> Option<f64> {
        match kind {
            Kind::Throughput => self.throughput,
            Kind::P99 => self.p99,
            Kind::Cpu => self.cpu,
            Kind::Start => self.start,
            Kind::Memory => self.memory,
            Kind::None => None,
        }
    }
}

impl Value {
    pub(super) fn new(name: impl Into<String>, unit: Unit, value: f64, bound: Kind) -> Self {
        Self { name: name.into(), unit, value, bound }
    }
}

/// Returns the metrics of a run at full speed.
pub(super) fn full_speed(client: &str, record_bytes: usize, measured: &Measured) -> Vec<Value> {
    let report = &measured.report;
    let millions = report.records as f64 / 1e6;
    let mut out = vec![
        Value::new(
            format!("{client}: throughput"),
            Unit::BytesPerS,
            (report.records * record_bytes as u64) as f64 / report.seconds,
            Kind::Throughput,
        ),
        Value::new(
            format!("{client}: server CPU per million records"),
            Unit::S,
            measured.system_cpu.total_s() / millions,
            Kind::Cpu,
        ),
        Value::new(
            format!("{client}: client CPU per million records"),
            Unit::S,
            measured.driver_cpu.total_s() / millions,
            Kind::None,
        ),
    ];
    out.extend(times(&format!("{client}: ack at full load"), &report.ack, Kind::None));
    out.push(Value::new(
        format!("{client}: memory at full load"),
        Unit::Bytes,
        measured.rss_bytes as f64,
        Kind::None,
    ));
    out
}

/// Returns the metrics of a run at a fixed rate.
pub(super) fn fixed_rate(client: &str, measured: &Measured) -> Vec<Value> {
    let report = &measured.report;
    let reached = report.records as f64 / report.seconds;
    let mut out = vec![Value::new(
        format!("{client}: reached at the rate"),
        Unit::RecordsPerS,
        reached,
        Kind::None,
    )];
    out.extend(times(&format!("{client}: ack at the rate"), &report.ack, Kind::P99));
    let end_to_end = report.end_to_end.iter().flat_map(|end_to_end| {
        times(&format!("{client}: end to end at the rate"), end_to_end, Kind::P99)
    });
    out.extend(end_to_end);
    out
}

fn times(name: &str, times: &Latencies, p99: Kind) -> [Value; 3] {
    let value =
        |part, ns: u64, bound| Value::new(format!("{name}, {part}"), Unit::Ns, ns as f64, bound);
    [
        value("p50", times.p50_ns, Kind::None),
        value("p99", times.p99_ns, p99),
        value("p99.9", times.p999_ns, Kind::None),
    ]
}

/// Builds the result rows from all runs.
///
/// `rounds[round][system]` holds the metrics of one run, in the same order for every run. `targets`
/// has one element per system; the first (Millpond's) is ignored.
pub(super) fn rows(rounds: &[Vec<Vec<Value>>], targets: &[Targets]) -> Vec<Row> {
    let Some(first) = rounds.first().and_then(|round| round.first()) else { return Vec::new() };
    let row = |(n, of): (usize, &Value)| {
        let figure = |(system, targets): (usize, &Targets)| {
            let turns = rounds
                .iter()
                .filter_map(|round| round.get(system)?.get(n))
                .map(|value| value.value)
                .collect();
            Figure { turns, wanted: if system > 0 { targets.of(of.bound) } else { None } }
        };
        Row {
            name: of.name.clone(),
            unit: of.unit,
            figures: targets.iter().enumerate().map(figure).collect(),
        }
    };
    first.iter().enumerate().map(row).collect()
}

/// Returns a remark for each system that missed the target rate, since its latencies then measure
/// its backlog.
pub(super) fn remarks(rows: &[Row], systems: &[SystemInfo], rate: usize) -> Vec<String> {
    let mut out = Vec::new();
    for row in rows.iter().filter(|row| row.unit == Unit::RecordsPerS) {
        for (n, side) in systems.iter().enumerate() {
            let Some(reached) = row
                .figure(n)
                .filter(|reached| (reached.median / rate as f64 - 1.0).abs() > RATE_TOLERANCE)
            else {
                continue;
            };
            let took = row.unit.show(reached.median);
            out.push(format!(
                "{} reached {took} at a target rate of {rate} ({}): its latencies include \
                 queueing delay",
                side.name, row.name
            ));
        }
    }
    out
}

#[cfg(test)]
mod tests;
