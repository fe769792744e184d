//! The single-workload scenarios: produce, consume, end-to-end, replay, and produce during a
//! replay.

use super::bench::{Bench, wait};
use crate::{
    args::{AcksArg, Codec, LoadArgs, Payload, Rate, RateArgs, WorkArgs},
    batches::Shape,
    load::{
        EndToEnd, Plan,
        consume::Consume,
        produce::{LoopMode, Produce},
    },
    results::{Results, Run},
    system::{
        Acks, ReadMode, Topic,
        native::{Coverage, Native},
    },
    units::{show_bytes, show_count},
};
use anyhow::{Result, bail, ensure};
use std::{
    sync::Arc,
    time::{Duration, Instant},
};

/// Read mode of a replay: one pass at background priority.
const REPLAY: ReadMode = ReadMode::Once { background: true };
/// Requests in flight per connection while preloading.
const LOAD_IN_FLIGHT: usize = 8;

/// Returns the report's rows on replication and on the partitions that the connections reach.
fn coverage_settings(
    system: &Native,
    topics: &[Topic],
    connections: usize,
) -> Result<Vec<(String, String)>> {
    let Coverage { replicas, partitions, partitions_used } =
        wait(system.coverage(topics, connections))?;
    let mut rows = vec![("replicas".to_owned(), replicas.to_string())];
    if partitions_used < partitions {
        let used = format!("only {partitions_used} of {partitions}: fewer connections than cores");
        rows.push(("partitions used".to_owned(), used));
    }
    Ok(rows)
}

/// Returns the producer settings for the report.
fn producer_settings(work: &WorkArgs, produce: &Produce) -> Result<Vec<(String, String)>> {
    let Produce { shape, mode: pace, .. } = produce;
    let acks = match work.acks {
        AcksArg::All => "all: every replica has synced (fdatasync) before the ack",
        AcksArg::Leader => "leader: in memory, not synced",
    };
    let payload = match work.payload {
        Payload::Realistic => "JSON events",
        Payload::Incompressible => "random bytes",
        Payload::Compressible => "one repeated line",
    };
    let loop_of = match pace {
        LoopMode::Closed { in_flight } => {
            format!("closed loop, {in_flight} in flight per connection")
        }
        LoopMode::Open { per_s, arrivals } => {
            format!("open loop, {} batches/s, {arrivals:?} arrivals", show_count(*per_s))
                .to_lowercase()
        }
    };
    let codec = if work.compression == Codec::None {
        "none".into()
    } else {
        format!("{:?}", work.compression).to_lowercase()
    };
    let row = |name: &str, value: String| (name.to_owned(), value);
    let mut rows = vec![
        row("acks", acks.into()),
        row("load", loop_of),
        row("connections", work.connections.to_string()),
        row("topics × partitions", format!("{} × {}", work.topics, work.partitions)),
        row("batch", format!("{} records of {} B ({})", shape.records, shape.value_bytes, payload)),
        row(
            "keys",
            if shape.keys == 0 {
                "none".into()
            } else {
                format!("{} {:?}", shape.keys, shape.distribution).to_lowercase()
            },
        ),
        row("producer's compression", codec),
        row("idempotent", work.idempotent.to_string()),
    ];
    rows.extend(coverage_settings(&produce.system, &produce.topics, produce.connections)?);
    Ok(rows)
}

/// Builds the producer workload from the command-line options.
pub(super) fn producers(
    bench: &Bench,
    work: &WorkArgs,
    topics: &[Topic],
    pace: LoopMode,
) -> Result<Produce> {
    let produce = Produce {
        system: bench.system.clone(),
        topics: topics.to_vec(),
        shape: Shape::of(work)?,
        connections: work.connections,
        mode: pace,
        acks: match work.acks {
            AcksArg::All => Acks::Synced,
            AcksArg::Leader => Acks::Leader,
        },
        idempotent: work.idempotent,
        stamp_since: None,
        bytes_total: None,
    };
    produce.check()?;
    Ok(produce)
}

/// Builds the consumer workload from the command-line options.
pub(super) fn consumers(
    bench: &Bench,
    work: &WorkArgs,
    topics: &[Topic],
    reading: ReadMode,
) -> Consume {
    let all = topics.iter().map(|topic| topic.partitions).sum();
    Consume {
        system: bench.system.clone(),
        topics: topics.to_vec(),
        connections: work.connections.min(all),
        reading,
        fetch_bytes: usize::try_from(work.fetch_bytes).unwrap_or(usize::MAX),
        verify: work.verify,
        stamps: None,
        producing: Arc::default(),
    }
}

/// One run of producers.
pub(super) fn produce_run(
    bench: &Bench,
    name: &str,
    work: &WorkArgs,
    topics: &[Topic],
    pace: LoopMode,
    plan: &Plan,
) -> Result<Run> {
    let produce = producers(bench, work, topics, pace)?;
    let mut run = bench.measure(name, &produce, plan)?;
    run.on = producer_settings(work, &produce)?;
    run.offered_per_s = offered(&produce.mode);
    Ok(run)
}

fn offered(pace: &LoopMode) -> Option<f64> {
    if let LoopMode::Open { per_s, .. } = pace { Some(*per_s) } else { None }
}

/// Preloads the topics with `bytes` bytes at full speed.
pub(super) fn load(bench: &Bench, work: &WorkArgs, topics: &[Topic], bytes: u64) -> Result<Run> {
    let mut produce =
        producers(bench, work, topics, LoopMode::Closed { in_flight: LOAD_IN_FLIGHT })?;
    produce.bytes_total = Some(bytes);
    let name = format!("load {}", show_bytes(bytes));
    let mut run =
        bench.measure(&name, &produce, &bench.plan(Duration::ZERO, Duration::from_secs(1)))?;
    ensure!(
        run.refused == 0,
        "the server refused {} batches while {} were loaded",
        run.refused,
        show_bytes(bytes)
    );
    run.on = producer_settings(work, &produce)?;
    Ok(run)
}

/// Returns the name and mode of each step. `of_max` measures the closed-loop rate.
pub(super) fn steps(
    pace: &RateArgs,
    in_flight: usize,
    mut of_max: impl FnMut() -> Result<f64>,
) -> Result<Vec<(String, LoopMode)>> {
    if pace.rate.is_empty() {
        return Ok(vec![("closed loop".into(), LoopMode::Closed { in_flight })]);
    }
    let mut max = None;
    let mut out = Vec::new();
    for rate in &pace.rate {
        let per_s = match rate {
            Rate::PerSecond(per_s) => *per_s,
            Rate::OfMax(share) => {
                let max = match max {
                    Some(max) => max,
                    None => *max.insert(of_max()?),
                };
                share * max
            }
        };
        out.push((
            format!("{}/s", show_count(per_s)),
            LoopMode::Open { per_s, arrivals: pace.arrivals },
        ));
    }
    Ok(out)
}

/// Returns the steps of `--rate`. If one is relative, adds a closed-loop run to `runs` first.
fn calibrate(
    bench: &Bench,
    args: &LoadArgs,
    topics: &[Topic],
    plan: &Plan,
    runs: &mut Vec<Run>,
) -> Result<Vec<(String, LoopMode)>> {
    let closed = LoopMode::Closed { in_flight: args.work.in_flight };
    steps(&args.pace, args.work.in_flight, || {
        let run = produce_run(bench, "produce, closed loop", &args.work, topics, closed, plan)?;
        let max = run.requests_per_s();
        runs.push(run);
        Ok(max)
    })
}

pub(super) fn produce(mut bench: Bench, args: &LoadArgs) -> Result<Results> {
    let topics = bench.topics(args.work.topics, args.work.partitions)?;
    let plan = bench.plan(args.pace.warm_up, args.pace.duration);
    let mut runs = Vec::new();
    for (name, pace) in calibrate(&bench, args, &topics, &plan, &mut runs)? {
        let name = format!("produce, {name}");
        runs.push(produce_run(&bench, &name, &args.work, &topics, pace, &plan)?);
    }
    finish(bench, args, &topics, runs)
}

pub(super) fn consume(mut bench: Bench, args: &LoadArgs) -> Result<Results> {
    let topics = bench.topics(args.work.topics, args.work.partitions)?;
    let loaded = load(&bench, &args.work, &topics, args.work.load_bytes)?;
    let consume = consumers(&bench, &args.work, &topics, ReadMode::Repeat { background: false });
    let mut run =
        bench.measure("consume", &consume, &bench.plan(args.pace.warm_up, args.pace.duration))?;
    run.on = consumer_settings(&args.work, &consume, "from the start to the end, again and again")?;
    finish(bench, args, &topics, vec![loaded, run])
}

/// Returns the consumer settings for the report.
pub(super) fn consumer_settings(
    work: &WorkArgs,
    consume: &Consume,
    what: &str,
) -> Result<Vec<(String, String)>> {
    let row = |name: &str, value: String| (name.to_owned(), value);
    let mut rows = vec![
        row("reading", what.into()),
        row("connections", consume.connections.to_string()),
        row("fetch", show_bytes(work.fetch_bytes)),
        row("checksums checked by the reader", work.verify.to_string()),
    ];
    rows.extend(coverage_settings(&consume.system, &consume.topics, consume.connections)?);
    Ok(rows)
}

pub(super) fn end_to_end(mut bench: Bench, args: &LoadArgs) -> Result<Results> {
    let topics = bench.topics(args.work.topics, args.work.partitions)?;
    let plan = bench.plan(args.pace.warm_up, args.pace.duration);
    let mut runs = Vec::new();
    for (name, pace) in calibrate(&bench, args, &topics, &plan, &mut runs)? {
        let since = Instant::now();
        let mut produce = producers(&bench, &args.work, &topics, pace)?;
        ensure!(
            produce.shape.supports_stamps(),
            "end-to-end latency requires values of at least 8 bytes and no producer compression"
        );
        produce.stamp_since = Some(since);
        let mut follow = consumers(&bench, &args.work, &topics, ReadMode::Tail);
        follow.stamps = Some((produce.shape.clone(), since));
        let both = EndToEnd::new(produce, follow);
        let mut run = bench.measure(&format!("end to end, {name}"), &both, &plan)?;
        run.on = producer_settings(&args.work, &both.producers)?;
        run.on.push(("followers".into(), both.consumers.connections.to_string()));
        run.offered_per_s = offered(&both.producers.mode);
        runs.push(run);
    }
    finish(bench, args, &topics, runs)
}

pub(super) fn replay(mut bench: Bench, args: &LoadArgs) -> Result<Results> {
    let topics = bench.topics(args.work.topics, args.work.partitions)?;
    let loaded = load(&bench, &args.work, &topics, args.work.load_bytes)?;
    let cold = bench.restart(false)?;
    let (run, _) =
        replay_run(&bench, &args.work, &topics, if cold { "replay, cold" } else { "replay" })?;
    ensure!(
        run.totals.records == loaded.totals.records,
        "{} records were loaded, {} came back",
        loaded.totals.records,
        run.totals.records
    );
    finish(bench, args, &topics, vec![loaded, run])
}

/// Reads everything once.
pub(super) fn replay_run(
    bench: &Bench,
    work: &WorkArgs,
    topics: &[Topic],
    name: &str,
) -> Result<(Run, usize)> {
    let consume = consumers(bench, work, topics, REPLAY);
    let mut run =
        bench.measure(name, &consume, &bench.plan(Duration::ZERO, Duration::from_secs(1)))?;
    run.on = consumer_settings(work, &consume, "everything once, as a replay")?;
    Ok((run, consume.connections))
}

/// Runs producers concurrently with a full-speed replay on low-priority threads.
pub(super) fn produce_with_replay(
    bench: &Bench,
    work: &WorkArgs,
    (live, old): (&[Topic], &[Topic]),
    pace: LoopMode,
    plan: &Plan,
) -> Result<(Run, Run)> {
    let mut consume = consumers(bench, work, old, ReadMode::Repeat { background: true });
    consume.connections = consume.connections.min(4);
    let longer = Plan {
        warm_up: Duration::ZERO,
        duration: plan.warm_up + plan.duration + Duration::from_secs(1),
        low_priority: true,
        ..plan.clone()
    };
    std::thread::scope(|scope| {
        let replay = scope.spawn(|| bench.measure("replay beside produce", &consume, &longer));
        let run = produce_run(bench, "produce beside a replay", work, live, pace, plan);
        let mut replay =
            replay.join().unwrap_or_else(|_| bail!("the thread of the replay panicked"))?;
        replay.on = consumer_settings(work, &consume, "everything again and again, as a replay")?;
        Ok((run?, replay))
    })
}

fn finish(mut bench: Bench, args: &LoadArgs, topics: &[Topic], runs: Vec<Run>) -> Result<Results> {
    if args.work.keep {
        bench.keep_data();
    } else {
        bench.drop_topics(topics)?;
    }
    bench.results.runs = runs;
    bench.finish()
}
