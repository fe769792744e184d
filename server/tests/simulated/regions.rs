//! Simulation of regions that replicate a topic and a collection in each mode, with clients in all
//! of them. Regions are cut off, delayed, lost and returned, homes move, and clocks disagree.
//!
//! - In the end all regions have the same documents, records, conflicts and committed offsets.
//! - An acknowledged write is in the result, was deleted, or is the loser of a conflict. It is no
//!   loser in quorum mode, nor in home mode unless a region was lost.
//! - A write takes effect once, and a refused one never. Counters are exact sums.
//! - A record is not both in its topic and in a conflict. Those of a producer keep their order.
//! - An offset never has two different records, in any region at any time.
//! - A consumer that moves between regions continues at its offset, and misses no record.
//! - All clients make progress after the faults are healed.
//!
//! `SEED`, `SEEDS`, `FIRST` and `JOBS` select the runs as for the parent module.
//!
//! - [`plan`]: the regions and the faults of a seed
//! - [`world`]: the nodes, the commands of the operator, and fault injection
//! - [`workload`]: what the clients share, and what they saw
//! - [`records`], [`transactions`], [`documents`]: the clients
//! - [`check`]: the final invariants
//! - [`scenarios`]: recovery point, recovery time and latency
//! - [`bank`]: transactions in failovers, with runs of its own
//! - [`losses`]: particular ways to lose, repeat or hide data

mod bank;
mod check;
mod documents;
mod losses;
mod plan;
mod records;
mod scenarios;
mod transactions;
mod workload;
mod world;

use super::{Outcome, env, run_seeds};
use plan::Plan;
use world::World;

const DEFAULT_SEEDS: u64 = 4;
/// A run of this many seeds must hit all of [`REQUIRED_MARKS`].
const COVERING_SEEDS: u64 = 100;
/// Coverage marks. The default seeds must hit the first [`COMMON_MARKS`].
const REQUIRED_MARKS: &[&str] = &[
    "Kafka records acknowledged",
    "batches sent behind others",
    "concurrent changes",
    "deletes",
    "failovers that skipped offsets",
    "offsets committed",
    "records seen",
    "switchovers",
    "writes acknowledged",
    "writes refused",
    "writes with an unknown outcome",
    "clock jumps",
    "consumers moved",
    "elements removed",
    "faults during moves",
    "regions added",
    "regions crashed",
    "regions cut off",
    "runs with moves and no lost region",
    "transactions",
    "transactions of producers",
    "unreplicated changes",
    "unreplicated records",
    "unreplicated transactions",
];
const COMMON_MARKS: usize = 11;

fn run(seed: u64) -> Outcome {
    let plan = Plan::generate(seed);
    let world = World::start(&plan);
    world.replicate_under_load();
    world.inject_faults();
    world.heal();
    world.check()
}

#[test]
fn regions_converge_and_keep_acknowledged_writes() {
    if let Some(seed) = env("SEED") {
        println!("{:?}", Plan::generate(seed));
    }
    let is_long = env("SEEDS").is_some_and(|seeds| seeds >= COVERING_SEEDS);
    let required = if is_long { REQUIRED_MARKS } else { &REQUIRED_MARKS[..COMMON_MARKS] };
    run_seeds(run, DEFAULT_SEEDS, required);
}

#[test]
fn the_same_seed_gives_the_same_run() {
    assert_eq!(run(1), run(1));
}
