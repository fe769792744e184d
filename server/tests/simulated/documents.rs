//! Simulation of a collection on three nodes, with clients that use it through any core.
//!
//! Memtables and segments are tiny and the history is short, so that stores flush and compact, logs
//! are compacted, and replicas need snapshots. Under node, network, disk and clock faults:
//!
//! - The history of each document is linearizable, and no session reads behind what it has seen.
//! - A write takes effect at most once however often it is sent, and never after a refusal.
//! - A read returns exactly the state at its time, so a snapshot reads the same again.
//! - All replicas store the same bytes, and so does a store that is rebuilt from its log.
//! - Indexes that are created and dropped meanwhile hold exactly the keys of the documents.
//! - A change stream reports exactly the changes between its tokens, or that its history is lost.
//!
//! `SEED`, `SEEDS`, `FIRST` and `JOBS` select the runs as for the parent module.
//!
//! - [`schedule`]: the faults of a run
//! - [`cluster`]: the nodes, and the checks of their stores
//! - [`clients`]: the workload
//! - [`watchers`]: the change streams
//! - [`history`]: what was committed and what the clients saw, and its check
//! - [`deposed`]: a fixed scenario with a stale leader

mod clients;
mod cluster;
mod deposed;
mod history;
mod schedule;
mod watchers;

use super::{Outcome, env, run_seeds};
use cluster::Cluster;
use schedule::Plan;

const DEFAULT_SEEDS: u64 = 8;
/// Coverage marks that a run of the default seeds must hit.
const REQUIRED_MARKS: &[&str] = &[
    "ceilings",
    "clock jumps",
    "collections that began unreplicated",
    "indexes compared",
    "indexes created",
    "large documents",
    "leadership transfers",
    "log compactions",
    "power cuts",
    "racing retries",
    "rebuilds from compacted logs",
    "retries",
    "snapshots installed",
    "snapshots read again",
    "store compactions",
    "store files damaged",
    "store flushes",
    "streams behind the history",
    "streams continued",
    "streams resumed",
    "writes with an unknown outcome",
    "writes without a change",
];

fn run(seed: u64) -> Outcome {
    let plan = Plan::generate(seed);
    if env("SEED").is_some() {
        println!("{plan:?}");
    }
    let cluster = Cluster::start(&plan);
    for (wait, step) in &plan.steps {
        cluster.run_for(*wait);
        cluster.perform(step);
    }
    cluster.heal();
    cluster.check()
}

#[test]
fn documents_are_linearizable_and_stores_are_equal_under_faults() {
    run_seeds(run, DEFAULT_SEEDS, REQUIRED_MARKS);
}

#[test]
fn the_same_seed_gives_the_same_run() {
    assert_eq!(run(1), run(1));
}
