//! Simulation of complete nodes, from recovery to listeners, with clients that connect to them.
//!
//! The simulation tests of `millpond-raft` inspect logs and replicas directly and also inject disk
//! faults. These tests check only what clients observe. Under any node and network faults:
//!
//! - An acknowledged record is stored once, at its offset. A rejected record is never stored. All
//!   readers see the same record at an offset.
//! - An end offset covers all records acknowledged before it was requested.
//! - A committed offset is a linearizable register: a read returns the last acknowledged commit or
//!   a later one, and never goes back. This also holds when members share the partitions.
//! - An acknowledged topic creation (with its ID) or deletion is visible on all nodes.
//! - All clients make progress after the faults are healed.
//!
//! Run one seed with `make node-sim SEED=123`; `RUST_LOG=info` shows its log. `SEEDS=500`
//! runs many, starting at `FIRST` (default 0), on `JOBS` threads.
//!
//! Modules in reading order:
//!
//! - [`schedule`]: the fault schedule
//! - [`nodes`]: the nodes and fault injection
//! - [`bucket`]: the storage of backups
//! - [`rpc`]: requests to a node
//! - [`wait`]: waiting for a state
//! - [`clients`]: client workloads
//! - [`kafka`]: an idempotent producer that uses Kafka's protocol
//! - [`members`]: consumer group members
//! - [`history`]: results observed by clients
//! - [`check`]: final invariants
//! - [`deposed`]: stale leaders
//! - [`operators`]: lost disks and clock skew
//! - [`growth`]: from one node to three
//! - [`clocks`]: nodes that start with a wrong clock
//! - [`damage`]: corrupt segments
//! - [`documents`]: a collection under the same faults, and disk faults
//! - [`transactions`]: a bank with a ledger
//! - [`kafka_transactions`]: transactional producers
//! - [`full_disk`]: disks that fill up
//! - [`memory`]: queries that need more memory than there is
//! - [`quiet`]: the cost of queries after time has passed
//! - [`scale`]: large clusters, and the plan of capacity
//! - [`regions`]: replication between clusters
#![expect(clippy::unwrap_used, reason = "a test may fail anywhere")]

mod bucket;
mod check;
mod clients;
mod clocks;
mod damage;
mod deposed;
mod documents;
mod elastic;
mod full_disk;
mod growth;
mod history;
mod kafka;
mod kafka_transactions;
mod members;
mod memory;
mod nodes;
mod operators;
mod quiet;
mod regions;
mod rpc;
mod scale;
mod schedule;
mod transactions;
mod wait;

use nodes::Nodes;
use schedule::Schedule;
use std::{
    collections::BTreeMap,
    sync::{
        Mutex,
        atomic::{AtomicU64, Ordering},
    },
};

/// Seeds of a default run. Shorter runs need not reach all of [`REQUIRED_MARKS`].
const DEFAULT_SEEDS: u64 = 16;
/// Coverage marks that at least one run must hit.
const REQUIRED_MARKS: [&str; 23] = [
    "Kafka records acknowledged",
    "batches sent behind others",
    "cuts of links",
    "ends of partitions looked up",
    "kills",
    "members joined",
    "members left",
    "members that were forgotten, or fenced",
    "nodes cut off",
    "pauses of cores",
    "offsets committed",
    "offsets committed by members",
    "committed offsets read",
    "power cuts",
    "records acknowledged",
    "records refused",
    "records seen",
    "records with an unknown outcome",
    "duplicates detected",
    "redirects",
    "topics created",
    "topics deleted",
    "retries",
];

fn env(name: &str) -> Option<u64> {
    std::env::var(name).ok().and_then(|v| v.parse().ok())
}

/// Coverage counts and trace hash of a run.
type Outcome = (BTreeMap<&'static str, u64>, u64);

fn run(seed: u64) -> Outcome {
    let schedule = Schedule::generate(seed);
    let nodes = Nodes::start(&schedule);
    for (wait, what) in &schedule.steps {
        nodes.run_for(*wait);
        nodes.perform(what);
    }
    nodes.heal();
    nodes.check();
    (nodes.history.marks.borrow().clone(), nodes.sim.trace_hash())
}

#[test]
fn client_observations_are_consistent_under_faults() {
    if let Some(seed) = env("SEED") {
        println!("{:#?}", Schedule::generate(seed));
    }
    run_seeds(run, DEFAULT_SEEDS, &REQUIRED_MARKS);
}

/// Runs the seeds that the environment selects. `default_seeds` or more must hit all `required`.
#[expect(clippy::disallowed_methods, reason = "each thread runs simulations of its own")]
fn run_seeds(run: fn(u64) -> Outcome, default_seeds: u64, required: &[&str]) {
    if let Some(seed) = env("SEED") {
        let filter = tracing_subscriber::EnvFilter::from_default_env();
        let log = tracing_subscriber::fmt()
            .with_env_filter(filter)
            .with_test_writer()
            .with_ansi(false)
            .without_time();
        tracing::subscriber::with_default(log.finish(), || println!("{:#?}", run(seed)));
        return;
    }
    let (first, seeds) = (env("FIRST").unwrap_or(0), env("SEEDS").unwrap_or(default_seeds));
    let jobs = env("JOBS").map_or_else(
        || std::thread::available_parallelism().map_or(1, usize::from),
        |jobs| jobs as usize,
    );
    let (next, sum) =
        (AtomicU64::new(first), Mutex::new((BTreeMap::<&str, u64>::new(), Vec::new())));
    std::thread::scope(|scope| {
        for _ in 0..jobs.max(1) {
            scope.spawn(|| {
                loop {
                    let seed = next.fetch_add(1, Ordering::Relaxed);
                    if seed >= first + seeds || !sum.lock().unwrap().1.is_empty() {
                        return;
                    }
                    let ran = std::panic::catch_unwind(|| run(seed));
                    let mut sum = sum.lock().unwrap();
                    match ran {
                        Ok((marks, _)) => marks
                            .into_iter()
                            .for_each(|(mark, n)| *sum.0.entry(mark).or_default() += n),
                        Err(_) => sum.1.push(seed),
                    }
                }
            });
        }
    });
    let (marks, failed) = sum.into_inner().unwrap();
    println!("{seeds} seeds from {first} on: {marks:#?}");
    assert!(failed.is_empty(), "seeds {failed:?}: SEED={} runs one again", failed[0]);
    let missing: Vec<&str> =
        required.iter().copied().filter(|mark| !marks.contains_key(mark)).collect();
    assert!(missing.is_empty() || seeds < default_seeds, "coverage marks never hit: {missing:?}");
}

#[test]
fn the_same_seed_gives_the_same_run() {
    assert_eq!(run(1), run(1));
}
