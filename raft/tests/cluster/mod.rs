//! Cluster simulation: the production log, driver and links on disks, clocks and a network with
//! seeded faults.
//!
//! Invariants:
//! - A term has one leader.
//! - A committed entry is the same on all replicas and never changes.
//! - An acknowledged write is present exactly once, at its offset.
//! - A linearizable read sees everything acknowledged before it started.
//! - A resent batch of an idempotent producer takes effect once.
//! - A replica's high watermark never goes back while its node is up, although replicas trim and
//!   compact independently, which forces snapshots.
//! - Disk corruption is detected or harmless.
//! - After healing, all replicas converge and the cluster accepts writes.
//!
//! Run one seed with `SEED=123 cargo test --workspace --test integration cluster:: --
//! --nocapture`, and select steps with `STEPS=1,4,7`. `SEEDS=5000` runs many, starting at `FIRST`
//! (default 0), on `JOBS` threads. `TABLE=file` writes the coverage table, and `SHRINK=0` disables
//! shrinking. See `docs/simulation.md`.
//!
//! Modules, in reading order:
//! - `schedule`: faults and their timing
//! - `settings`: node configuration
//! - `harness`: the nodes and fault injection
//! - `disks`: disk faults
//! - `node`: one incarnation of a node
//! - `load`: producers and readers
//! - `history`: their observations
//! - `check`: final checks
//! - `many`: running schedules
//! - `marks`: coverage
//! - [`shrink`](mod@shrink): minimizing a failing schedule

mod check;
mod disks;
mod harness;
mod history;
mod load;
mod many;
mod marks;
mod node;
mod schedule;
mod settings;
mod shrink;

use many::{Failure, many, run};
use schedule::Schedule;
use std::collections::BTreeSet;

/// Maximum number of runs spent on shrinking one failure.
const SHRINK_RUNS: u64 = 200;

fn env(name: &str) -> Option<u64> {
    std::env::var(name).ok().and_then(|v| v.parse().ok())
}

#[test]
fn acknowledged_writes_are_on_every_replica_exactly_once() {
    if let Some(seed) = env("SEED") {
        return one(seed);
    }
    let jobs = env("JOBS").map_or_else(
        || std::thread::available_parallelism().map_or(1, usize::from),
        |jobs| jobs as usize,
    );
    let sum = many(env("FIRST").unwrap_or(0), env("SEEDS").unwrap_or(40), jobs);
    let table = marks::table(&sum);
    println!("{table}");
    let mut places = BTreeSet::new();
    for (seed, failure) in &sum.failures {
        println!("seed {seed} fails at {failure}");
        if places.insert(&failure.at) {
            explain(&Schedule::draw(*seed), failure);
        }
    }
    if let Some((seed, failure)) = sum.failures.first_key_value() {
        panic!("seed {seed}: SEED={seed} runs it again: {failure}");
    }
    if let Ok(path) = std::env::var("TABLE") {
        write_table(&path, &table);
    }
    assert_eq!(
        marks::missing(&sum),
        Vec::<&str>::new(),
        "coverage marks not reached in {} seeds",
        sum.seeds
    );
    let each = |mark: &str| sum.marks.get(mark).map_or(0, |(times, _)| *times) / sum.seeds;
    assert!(
        sum.seeds < 20
            || (each("terms that committed something") > 4 && each("writes acknowledged") > 100),
        "too few terms or writes per run"
    );
}

/// Runs one seed, or some of its steps.
fn one(seed: u64) {
    let mut schedule = Schedule::draw(seed);
    if let Ok(steps) = std::env::var("STEPS") {
        let kept: Vec<usize> =
            steps.split(',').filter_map(|step| step.trim().parse().ok()).collect();
        schedule = schedule.with(&kept);
    }
    print(&schedule);
    match run(&schedule) {
        Ok(outcome) => println!(
            "holds after {:?}; trace {:016x}; {:#?}",
            outcome.elapsed, outcome.trace, outcome.marks
        ),
        Err(failure) => {
            if std::env::var("STEPS").is_err() {
                explain(&schedule, &failure);
            }
            panic!("seed {seed}: {failure}");
        }
    }
}

fn print(schedule: &Schedule) {
    println!("seed {}, {} nodes, {:?}", schedule.seed, schedule.nodes.len(), schedule.settings);
    for (number, step) in &schedule.steps {
        println!("{number:>3}: after {:?} {:?}", step.wait, step.what);
    }
}

/// Shrinks a failing schedule and prints the command that reproduces it.
fn explain(schedule: &Schedule, failure: &Failure) {
    let (least, failure, runs) =
        shrink::shrink(schedule, failure, env("SHRINK").unwrap_or(SHRINK_RUNS) as usize);
    println!(
        "{} of {} steps are enough, found in {runs} runs:",
        least.steps.len(),
        schedule.steps.len()
    );
    print(&least);
    println!("fails at {failure}");
    let steps: Vec<String> = least.steps.iter().map(|(number, _)| number.to_string()).collect();
    let steps = if steps.is_empty() { "none".to_owned() } else { steps.join(",") };
    println!("make cluster-sim SEED={} STEPS={steps}", least.seed);
}

#[expect(clippy::disallowed_methods, reason = "writes a documentation file, not node data")]
fn write_table(path: &str, table: &str) {
    let text = std::fs::read_to_string(path).unwrap_or_default();
    std::fs::write(path, marks::into_text(&text, table)).unwrap();
}

#[test]
fn the_same_seed_gives_the_same_run() {
    let some = [3, 561]
        .map(|seed| (run(&Schedule::draw(seed)).unwrap(), run(&Schedule::draw(seed)).unwrap()));
    assert!(some.iter().all(|(one, other)| one == other));
    assert!(
        some.iter().any(|(one, _)| one.marks.contains_key("snapshots installed")),
        "one of them installs snapshots"
    );
}
