//! The benchmark suite behind the table in the README.
//!
//! Each row starts a new server and measures it and a baseline back to back on the same machine.
//! The result is usually the ratio of the two.

use super::{
    bench::Bench,
    load::{consumer_settings, consumers, load, produce_run, produce_with_replay, replay_run},
};
use crate::{
    args::{AcksArg, Arrivals, Codec, Common, Distribution, Payload, SuiteArgs, WorkArgs},
    limit::{self, Limit, LimitSpec},
    load::produce::LoopMode,
    measure::median,
    results::{Results, Row, Run, Target, Turn, Value},
    system::ReadMode,
};
use anyhow::{Context, Result, ensure};
use indicatif::ProgressBar;
use std::time::Duration;

/// File size for the raw disk measurements.
const LIMIT_FILE_BYTES: u64 = 1 << 30;
/// Maximum duration of each raw disk measurement.
const LIMIT_DURATION: Duration = Duration::from_secs(3);
/// Default server memory, which includes the in-memory tail.
const MEMORY: &str = "1GiB";
/// Data size of the `recent` row, which fits in the in-memory tail.
const RECENT_BYTES: u64 = 256 << 20;
/// Bytes written before each row, so that the measured server reuses journal files and memory
/// instead of allocating them.
const PRIME_BYTES: u64 = 768 << 20;
/// Pause between the steps of a row, for background work to finish.
const COOLDOWN: Duration = Duration::from_millis(300);

type Runner = fn(&mut Suite<'_>) -> Result<Row>;

/// All rows.
const ROWS: [(&str, Runner); 10] = [
    ("produce", produce),
    ("ack", ack),
    ("partitions", partitions),
    ("tail", tail),
    ("small", small),
    ("alone", single_connection),
    ("recent", recent),
    ("replay", replay),
    ("replay-json", replay_json),
    ("mixed", mixed),
];

struct Suite<'a> {
    args: &'a SuiteArgs,
    bench: Bench,
    name: &'static str,
    runs: Vec<Run>,
    limits: Vec<Limit>,
}

/// Runs the selected rows.
pub(super) fn run(args: &SuiteArgs, common: &Common, progress: &ProgressBar) -> Result<Results> {
    for name in &args.only {
        let known: Vec<&str> = ROWS.iter().map(|row| row.0).collect();
        ensure!(
            known.contains(&name.as_str()),
            "the suite has no row `{name}`, only {}",
            known.join(", ")
        );
    }
    let mut server = args.server.clone();
    server.server_memory.get_or_insert_with(|| MEMORY.to_owned());
    let bench = Bench::spawn(&server, progress)?;
    let mut suite = Suite { args, bench, name: "", runs: Vec::new(), limits: Vec::new() };
    let (mut rows, mut first) = (Vec::new(), true);
    for (name, runner) in ROWS {
        if !args.only.is_empty() && !args.only.iter().any(|only| only == name) {
            continue;
        }
        if !std::mem::take(&mut first) {
            suite.bench.restart(true)?;
        }
        suite.name = name;
        suite.prime()?;
        let row = runner(&mut suite).with_context(|| format!("in row {name}"))?;
        if !common.quiet {
            progress.println(crate::report::table::row_line(&row));
        }
        rows.push(row);
    }
    let Suite { mut bench, runs, limits, .. } = suite;
    (bench.results.rows, bench.results.runs, bench.results.limits) = (rows, runs, limits);
    bench.finish()
}

/// Returns the default workload: 16 KiB batches, 64 connections, 16 partitions.
pub(super) fn work() -> WorkArgs {
    WorkArgs {
        connections: 64,
        partitions: 16,
        topics: 1,
        message_size: 1000,
        batch_records: None,
        batch_bytes: 16 << 10,
        keys: 0.0,
        key_distribution: Distribution::Uniform,
        in_flight: 1,
        acks: AcksArg::All,
        compression: Codec::None,
        payload: Payload::Realistic,
        idempotent: false,
        fetch_bytes: 1 << 20,
        load_bytes: 0,
        verify: false,
        seed: 1,
        keep: false,
    }
}

/// One record of 1 KiB in each batch.
pub(super) fn single(connections: usize, partitions: usize) -> WorkArgs {
    WorkArgs { connections, partitions, message_size: 1024, batch_records: Some(1), ..work() }
}

const CLOSED: LoopMode = LoopMode::Closed { in_flight: 1 };

impl Suite<'_> {
    /// Warms up the server by writing up to [`PRIME_BYTES`].
    fn prime(&mut self) -> Result<()> {
        let topics = self.bench.topics(1, 16)?;
        let work = WorkArgs { batch_bytes: 64 << 10, ..work() };
        load(&self.bench, &work, &topics, PRIME_BYTES.min(self.args.load_bytes))?;
        self.bench.drop_topics(&topics)
    }

    /// Runs one produce measurement on temporary topics.
    fn produce(&mut self, name: &str, work: &WorkArgs, mode: LoopMode) -> Result<Run> {
        let topics = self.bench.topics(work.topics, work.partitions)?;
        std::thread::sleep(COOLDOWN);
        let plan = self.bench.plan(self.args.warm_up, self.args.duration);
        let run = produce_run(
            &self.bench,
            &format!("{}: {name}", self.name),
            work,
            &topics,
            mode,
            &plan,
        )?;
        self.bench.drop_topics(&topics)?;
        ensure!(run.totals.requests > 0, "nothing was acknowledged");
        Ok(self.keep(run))
    }

    fn keep(&mut self, mut run: Run) -> Run {
        run.row = self.name.to_owned();
        self.runs.push(run.clone());
        run
    }

    /// Measures the raw disk on the server's CPU while the server is idle.
    fn limit(&mut self, write_bytes: usize, writers: usize, reads: bool) -> Result<Limit> {
        std::thread::sleep(COOLDOWN);
        let spec = LimitSpec {
            dir: self.bench.dir().context("the suite requires a spawned server")?.to_owned(),
            write_bytes,
            writers,
            file_bytes: LIMIT_FILE_BYTES,
            duration: self.args.duration.min(LIMIT_DURATION),
            cpu: self
                .bench
                .placement
                .as_ref()
                .and_then(|placement| placement.server.first().copied()),
            writes: !reads,
            reads,
        };
        let limit =
            limit::run(&spec, |what| self.bench.set_status(format!("{}: {what}", self.name)))?;
        self.limits.push(limit.clone());
        Ok(limit)
    }

    fn row(&self, what: &str, against: &str, how: &str, wanted: Target) -> Row {
        Row {
            name: self.name.to_owned(),
            what: what.into(),
            against: against.into(),
            how: how.into(),
            wanted,
            other_wanted: None,
            turns: Vec::new(),
            core: 0.0,
            core_counts: false,
            notes: Vec::new(),
        }
    }
}

/// Returns the median CPU utilization of the server over `runs`.
fn median_utilization(runs: &[&Run]) -> f64 {
    let shares: Vec<f64> =
        runs.iter().filter_map(|run| Some(run.server.as_ref()?.utilization())).collect();
    median(&shares)
}

fn ratio(ours: Value, other: Value) -> Turn {
    Turn { ours, other, result: ours.number() / other.number().max(1e-9) }
}

fn produce(suite: &mut Suite<'_>) -> Result<Row> {
    let against = "raw io_uring: the same 64 writes, then one fdatasync (the faster of one batched \
             write and 64 concurrent ones)";
    let mut row = suite.row(
        "produce, 16 KiB × 64 connections, synced before each ack",
        against,
        "ours / limit",
        Target::AtLeast(0.8),
    );
    row.core_counts = true;
    let mut runs = Vec::new();
    for _ in 0..suite.args.turns {
        let limit = suite.limit(16 << 10, 64, false)?;
        let run = suite.produce("64 connections", &work(), CLOSED)?;
        let limit = limit.gathered.bytes_per_s.max(limit.side_by_side.bytes_per_s);
        row.turns.push(ratio(Value::BytesPerS(run.bytes_per_s()), Value::BytesPerS(limit)));
        runs.push(run);
    }
    // More requests in flight per connection show the cost of network round trips.
    let deep =
        suite.produce("64 connections, 8 in flight", &work(), LoopMode::Closed { in_flight: 8 })?;
    row.notes.push(format!(
        "with 8 requests in flight per connection: {}",
        Value::BytesPerS(deep.bytes_per_s()).show()
    ));
    row.core = median_utilization(&runs.iter().collect::<Vec<_>>());
    Ok(row)
}

fn ack(suite: &mut Suite<'_>) -> Result<Row> {
    let against = "raw io_uring: one 16 KiB write and its fdatasync, median";
    let how = "ours - limit, in µs";
    let mut row = suite.row(
        "ack of a 16 KiB batch, 1 connection, median",
        against,
        how,
        Target::AtMost(90.0),
    );
    let one = WorkArgs { connections: 1, partitions: 1, ..work() };
    for _ in 0..suite.args.turns {
        let limit = suite.limit(16 << 10, 1, false)?;
        let run = suite.produce("1 connection", &one, CLOSED)?;
        let (ours, raw) = (run.latency.p50_ns as f64, limit.one_by_one.latency.p50_ns as f64);
        row.turns.push(Turn {
            ours: Value::Ns(ours),
            other: Value::Ns(raw),
            result: (ours - raw) / 1e3,
        });
        row.core = row.core.max(median_utilization(&[&run]));
    }
    Ok(row)
}

fn partitions(suite: &mut Suite<'_>) -> Result<Row> {
    let mut row = suite.row(
        "1 KiB batches over 1,000 partitions, 64 connections",
        "the same to 1 partition",
        "ours / other",
        Target::AtLeast(0.7),
    );
    let mut runs = Vec::new();
    for _ in 0..suite.args.turns {
        let one = suite.produce("1 partition", &single(64, 1), CLOSED)?;
        let many = suite.produce("1,000 partitions", &single(64, 1000), CLOSED)?;
        row.turns.push(ratio(
            Value::AcksPerS(many.requests_per_s()),
            Value::AcksPerS(one.requests_per_s()),
        ));
        runs.push(many);
    }
    row.core = median_utilization(&runs.iter().collect::<Vec<_>>());
    Ok(row)
}

fn tail(suite: &mut Suite<'_>) -> Result<Row> {
    let what =
        "p99.9 of acks, 16 KiB × 64 connections, open loop at 70 % of the closed loop's rate";
    let mut row = suite.row(what, "p50 of the same run", "p99.9 / p50", Target::AtMost(10.0));
    let mut runs = Vec::new();
    for _ in 0..suite.args.turns {
        let closed = suite.produce("closed loop", &work(), CLOSED)?;
        let mode =
            LoopMode::Open { per_s: 0.7 * closed.requests_per_s(), arrivals: Arrivals::Even };
        let run = suite.produce("70 %", &work(), mode)?;
        row.turns.push(ratio(
            Value::Ns(run.latency.p999_ns as f64),
            Value::Ns(run.latency.p50_ns as f64),
        ));
        if let Some(late) = &run.late {
            row.notes.push(format!(
                "the generator itself was late by {} at p99.9",
                Value::Ns(late.p999_ns as f64).show()
            ));
        }
        runs.push(run);
    }
    row.core = median_utilization(&runs.iter().collect::<Vec<_>>());
    Ok(row)
}

fn small(suite: &mut Suite<'_>) -> Result<Row> {
    const FLUSHES_PER_ACK_MAX: f64 = 0.15;
    let what = "records of 1 KiB one by one, 16 connections, synced before each ack";
    let mut row = suite.row(
        what,
        &format!("device flushes per ack, at most {FLUSHES_PER_ACK_MAX}"),
        "acks per second",
        Target::AtLeast(31_000.0),
    );
    row.other_wanted = Some(Target::AtMost(FLUSHES_PER_ACK_MAX));
    let mut runs = Vec::new();
    for _ in 0..suite.args.turns {
        let run = suite.produce("16 connections", &single(16, 1), CLOSED)?;
        let acks = run.requests_per_s();
        let (device, journal) = run.flushes_per_request().unwrap_or((f64::NAN, f64::NAN));
        row.turns.push(Turn {
            ours: Value::AcksPerS(acks),
            other: Value::Plain(device),
            result: acks,
        });
        row.notes.push(format!(
            "flushes per ack: {device:.3} counted by the device, {journal:.3} syncs of the journal"
        ));
        runs.push(run);
    }
    row.core = median_utilization(&runs.iter().collect::<Vec<_>>());
    Ok(row)
}

fn single_connection(suite: &mut Suite<'_>) -> Result<Row> {
    let against = "raw io_uring: one 4 KiB write and its fdatasync, per second";
    let mut row = suite.row(
        "records of 1 KiB one by one, 1 connection, synced before each ack",
        against,
        "acks per second",
        Target::AtLeast(4_550.0),
    );
    for _ in 0..suite.args.turns {
        let limit = suite.limit(4 << 10, 1, false)?;
        let run = suite.produce("1 connection", &single(1, 1), CLOSED)?;
        let acks = run.requests_per_s();
        row.turns.push(Turn {
            ours: Value::AcksPerS(acks),
            other: Value::AcksPerS(limit.one_by_one.ops_per_s),
            result: acks,
        });
        row.core = row.core.max(median_utilization(&[&run]));
    }
    Ok(row)
}

fn recent(suite: &mut Suite<'_>) -> Result<Row> {
    let what = "bulk reads of recent data, 4 connections, fetches of 1 MiB";
    let mut row = suite.row(what, "one core", "GB/s per core", Target::AtLeast(1.8));
    row.core_counts = true;
    let load_work = WorkArgs { batch_bytes: 64 << 10, payload: Payload::Realistic, ..work() };
    let topics = suite.bench.topics(1, load_work.partitions)?;
    let bytes = RECENT_BYTES.min(suite.args.load_bytes);
    let loaded = load(&suite.bench, &load_work, &topics, bytes)?;
    suite.keep(loaded);
    let cores = suite.bench.placement.as_ref().map_or(1, |placement| placement.server.len()) as f64;
    let mut runs = Vec::new();
    for _ in 0..suite.args.turns {
        std::thread::sleep(COOLDOWN);
        let mut consume =
            consumers(&suite.bench, &load_work, &topics, ReadMode::Repeat { background: false });
        consume.connections = 4;
        let mut run = suite.bench.measure(
            "recent: bulk read",
            &consume,
            &suite.bench.plan(suite.args.warm_up, suite.args.duration),
        )?;
        run.on = consumer_settings(
            &load_work,
            &consume,
            "from memory, from the start to the end, again and again",
        )?;
        let run = suite.keep(run);
        let rate = run.bytes_per_s();
        row.turns.push(Turn {
            ours: Value::BytesPerS(rate),
            other: Value::Plain(cores),
            result: rate / 1e9 / cores,
        });
        let (memory, disk) = run.server.as_ref().map_or((0.0, 0.0), |used| used.reads);
        row.notes.push(format!("{memory:.0} reads from memory, {disk:.0} from segments"));
        runs.push(run);
    }
    suite.bench.drop_topics(&topics)?;
    row.core = median_utilization(&runs.iter().collect::<Vec<_>>());
    Ok(row)
}

fn replay(suite: &mut Suite<'_>) -> Result<Row> {
    cold(suite, "random bytes", Payload::Incompressible)
}

fn replay_json(suite: &mut Suite<'_>) -> Result<Row> {
    cold(suite, "JSON events, which segments hold compressed", Payload::Realistic)
}

fn cold(suite: &mut Suite<'_>, of: &str, payload: Payload) -> Result<Row> {
    let against = "raw io_uring: reading a file in order, 8 × 1 MiB in flight";
    let mut row = suite.row(
        &format!("cold replay from disk, {of}"),
        against,
        "ours / limit",
        Target::AtLeast(0.7),
    );
    row.core_counts = true;
    let load_work = WorkArgs { batch_bytes: 64 << 10, payload, connections: 4, ..work() };
    let topics = suite.bench.topics(1, load_work.partitions)?;
    let loaded = load(&suite.bench, &load_work, &topics, suite.args.load_bytes)?;
    let loaded = suite.keep(loaded);
    let mut runs = Vec::new();
    for _ in 0..suite.args.turns {
        // After a restart only unflushed entries are in memory, and file reads bypass the page
        // cache.
        suite.bench.restart(false)?;
        let limit = suite.limit(16 << 10, 1, true)?;
        let (run, _) = replay_run(
            &suite.bench,
            &load_work,
            &topics,
            &format!("{}: everything once", suite.name),
        )?;
        let run = suite.keep(run);
        let (replayed, written) = (run.totals.records, loaded.totals.records);
        ensure!(replayed == written, "{written} records were loaded, {replayed} came back");
        row.turns.push(ratio(
            Value::BytesPerS(run.bytes_per_s()),
            Value::BytesPerS(limit.read.bytes_per_s),
        ));
        if let Some(device) = run.device {
            row.notes.push(format!(
                "{} read from the device",
                crate::units::show_bytes(device.read_bytes)
            ));
        }
        runs.push(run);
    }
    suite.bench.drop_topics(&topics)?;
    row.core = median_utilization(&runs.iter().collect::<Vec<_>>());
    Ok(row)
}

fn mixed(suite: &mut Suite<'_>) -> Result<Row> {
    let what = "p99 of acks with a full-speed replay of another topic beside it, 16 KiB × 16 \
             connections, open loop at 30 %";
    let mut row =
        suite.row(what, "the same without the replay", "with / without", Target::AtMost(2.0));
    let live_work = WorkArgs { connections: 16, ..work() };
    let old_work = WorkArgs { batch_bytes: 64 << 10, ..work() };
    let old = suite.bench.topics(1, old_work.partitions)?;
    let loaded = load(&suite.bench, &old_work, &old, suite.args.load_bytes)?;
    suite.keep(loaded);
    suite.bench.restart(false)?;
    let max = suite.produce("closed loop", &live_work, CLOSED)?.requests_per_s();
    let mode = LoopMode::Open { per_s: 0.3 * max, arrivals: Arrivals::Even };
    for _ in 0..suite.args.turns {
        let without = suite.produce("without a replay", &live_work, mode)?;
        let live = suite.bench.topics(1, live_work.partitions)?;
        std::thread::sleep(COOLDOWN);
        let plan = suite.bench.plan(suite.args.warm_up, suite.args.duration);
        let (mut with, mut beside) =
            produce_with_replay(&suite.bench, &live_work, (&live, &old), mode, &plan)?;
        suite.bench.drop_topics(&live)?;
        (with.name, beside.name) = ("mixed: with a replay".into(), "mixed: the replay".into());
        row.turns.push(ratio(
            Value::Ns(with.latency.p99_ns as f64),
            Value::Ns(without.latency.p99_ns as f64),
        ));
        row.notes
            .push(format!("the replay ran at {}", Value::BytesPerS(beside.bytes_per_s()).show()));
        row.core = row.core.max(median_utilization(&[&with]));
        suite.keep(with);
        suite.keep(beside);
    }
    suite.bench.drop_topics(&old)?;
    Ok(row)
}
