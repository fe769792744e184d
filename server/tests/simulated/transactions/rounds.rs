//! The simulated time that a client waits for a commit.

use super::{
    clients::{LEDGER, namespace},
    cluster::Cluster,
};
use millpond_bson::doc;
use millpond_node::documents::Caller;
use millpond_runtime::Rt;
use millpond_shard::{ReadConcern, Statement, Write, transaction::Event};
use std::time::Duration;

/// Returns inserts that reach all shards.
fn inserts(round: u64, kind: &str) -> Write {
    let insert = |n| Statement::Insert(doc! {"_id": format!("{kind} {round} {n}")});
    Write { statements: (0..24).map(insert).collect(), ordered: false, ..Write::default() }
}

/// A plain write to three shards takes one round: to their leaders, to a majority, and back.
#[test]
fn commit_across_nodes_takes_as_long_as_one_write() {
    let cluster = Cluster::open(1);
    let (write_ns, commit_ns) = cluster.on_any_core("the writes are timed", async |core| {
        let caller = Caller { session: Some([1; 16]), ..Caller::default() };
        let (outside, mut write_ns, mut commit_ns) = (core.documents(&caller), 0, 0);
        for round in 0..40 {
            core.rt.sleep(Duration::from_millis(50)).await;
            let began = core.rt.mono();
            outside.write(&namespace(), inserts(round, "plain"), false).await.ok()?;
            write_ns += core.rt.mono() - began;

            core.rt.sleep(Duration::from_millis(50)).await;
            let id = caller.transaction_id(round + 1)?;
            let step = outside.start_transaction(id, ReadConcern::Committed).ok()?;
            let within = step.caller(&caller);
            let documents = core.documents(&within);
            documents.write(&namespace(), inserts(round, "atomic"), false).await.ok()?;
            documents
                .add_event(documents.destination(LEDGER).await.ok()?, None, Event::default())
                .ok()?;
            let began = core.rt.mono();
            outside.commit_transaction(id, step.succeed()).await.ok()?;
            commit_ns += core.rt.mono() - began;
        }
        Some((write_ns, commit_ns))
    });
    assert!(commit_ns < write_ns * 5 / 4, "commits took {commit_ns} ns, and writes {write_ns} ns");
}
