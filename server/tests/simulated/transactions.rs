//! Simulation of a bank on three nodes or on one. A sharded collection holds the accounts, and a topic the
//! ledger. Each transfer also appends its id to a list in both accounts. Under node, network and
//! clock faults:
//!
//! - A transfer changes both accounts and has exactly one event, or does none of this.
//! - One that was acknowledged has committed, and one that was reported as aborted has not.
//! - A snapshot has exactly the transfers up to its time, so its balances have the same sum.
//! - The dependencies between transactions have no cycle that snapshot isolation forbids.
//! - A change stream reports each change once, in the order of the commit times.
//! - A projection of the ledger has each event once.
//! - Competing consumers process each offset of their group once.
//! - In the end no transaction is left prepared, and all replicas store the same documents.
//!
//! `SEED`, `SEEDS`, `FIRST` and `JOBS` select the runs as for the parent module.
//!
//! - [`cluster`]: the nodes and their faults
//! - [`clients`]: the workload
//! - [`history`]: what the clients saw, and its check
//! - [`receipts`]: a collection that is dropped, renamed and replaced meanwhile
//! - [`backups`]: restores of the bank to any time
//! - [`rounds`]: the duration and the syncs of a commit, without faults

mod backups;
mod clients;
mod cluster;
mod history;
mod receipts;
mod rounds;

use super::{Outcome, run_seeds};
use cluster::Cluster;

const DEFAULT_SEEDS: u64 = 6;
/// Coverage marks that a run of the default seeds must hit.
const REQUIRED_MARKS: &[&str] = &[
    "changes of receipts watched",
    "changes watched",
    "collections purged",
    "commits in doubt",
    "commits repeated on another node",
    "conflicts",
    "drops",
    "kills during commits",
    "leadership transfers",
    "offsets refused",
    "outputs",
    "power cuts",
    "renames",
    "retries found at a former holder of the name",
    "snapshots",
    "snapshots from the log",
    "snapshots of receipts repeated",
    "transactions completed by a shard",
    "transfers",
    "transfers in one entry",
];

fn run(seed: u64) -> Outcome {
    let cluster = Cluster::open(seed);
    cluster.start_clients();
    cluster.inject_faults();
    cluster.heal();
    cluster.check()
}

#[test]
fn transfers_and_their_events_are_atomic_under_faults() {
    run_seeds(run, DEFAULT_SEEDS, REQUIRED_MARKS);
}
