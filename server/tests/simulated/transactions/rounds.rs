//! The cost of a commit: the simulated time that a client waits, and the journal syncs.

use super::{
    clients::{LEDGER, namespace},
    cluster::Cluster,
};
use millpond_bson::doc;
use millpond_metadata::catalog::Namespace;
use millpond_node::meta::Change;
use millpond_router::Caller;
use millpond_runtime::Rt;
use millpond_shard::{ReadConcern, Statement, Write, transaction::Event};
use millpond_wire::messages::CreateTopic;
use std::time::Duration;

/// Returns inserts that reach all shards.
fn inserts(round: u64, kind: &str) -> Write {
    let insert = |n| Statement::Insert(doc! {"_id": format!("{kind} {round} {n}")});
    Write { statements: (0..24).map(insert).collect(), ordered: false, ..Write::default() }
}

/// A plain write to three shards takes one round: to their leaders, to a majority, and back.
#[test]
fn commit_across_nodes_takes_as_long_as_one_write() {
    // The delays of links and disks are random, and differ between seeds.
    let times = [1, 4, 7, 10].map(|seed| time_writes_and_commits(&Cluster::open(seed)));
    let (write_ns, commit_ns) = times.iter().fold((0, 0), |sum, it| (sum.0 + it.0, sum.1 + it.1));
    assert!(commit_ns < write_ns * 5 / 4, "nanoseconds of writes and of commits: {times:?}");
}

fn time_writes_and_commits(cluster: &Cluster) -> (u64, u64) {
    cluster.on_any_core("the writes are timed", async |core| {
        let caller = Caller { session: Some([1; 16]), ..Caller::default() };
        let (outside, mut write_ns, mut commit_ns) = (core.documents(&caller), 0, 0);
        for round in 0..40 {
            core.rt.sleep(Duration::from_millis(50)).await;
            let began = core.rt.mono();
            outside.writes().write(&namespace(), inserts(round, "plain"), false).await.ok()?;
            write_ns += core.rt.mono() - began;

            core.rt.sleep(Duration::from_millis(50)).await;
            let id = caller.transaction_id(round + 1)?;
            let step = outside.transactions().start_transaction(id, ReadConcern::Committed).ok()?;
            let within = step.caller(&caller);
            let documents = core.documents(&within);
            documents.writes().write(&namespace(), inserts(round, "atomic"), false).await.ok()?;
            documents
                .transactions()
                .add_event(
                    documents.transactions().destination(LEDGER).await.ok()?,
                    None,
                    Event::default(),
                )
                .ok()?;
            let began = core.rt.mono();
            outside.transactions().commit_transaction(id, step.succeed()).await.ok()?;
            commit_ns += core.rt.mono() - began;
        }
        Some((write_ns, commit_ns))
    })
}

/// Each transaction changes `collection`, and appends an event to a topic beside it.
fn syncs_of_commits(cluster: &Cluster, collection: &Namespace, count: u64) -> u64 {
    let commit = |rounds: std::ops::Range<u64>| {
        cluster.on_any_core("the transactions commit", |core| {
            let (collection, rounds) = (collection.clone(), rounds.clone());
            async move {
                let caller = Caller { session: Some([1; 16]), ..Caller::default() };
                let outside = core.documents(&caller);
                for round in rounds {
                    let id = caller.transaction_id(round + 1)?;
                    let step = outside
                        .transactions()
                        .start_transaction(id, ReadConcern::Committed)
                        .unwrap();
                    let within = step.caller(&caller);
                    let documents = core.documents(&within);
                    let write = Write {
                        statements: vec![insert(round, 0), insert(round, 1)],
                        ..<_>::default()
                    };
                    documents.writes().write(&collection, write, true).await.unwrap();
                    if round == 0 {
                        let (name, beside) = ("placed".into(), collection.to_string());
                        let topic = CreateTopic { name, beside, ..CreateTopic::default() };
                        core.change(Change::Create(topic)).await.unwrap();
                    }
                    let topic = documents.transactions().destination("placed").await.unwrap();
                    documents.transactions().add_event(topic, None, Event::default()).unwrap();
                    outside.transactions().commit_transaction(id, step.succeed()).await.unwrap();
                }
                Some(())
            }
        })
    };
    commit(0..1);
    let before = cluster.syncs();
    commit(1..1 + count);
    cluster.syncs() - before
}

fn insert(round: u64, number: u64) -> Statement {
    Statement::Insert(doc! {"_id": format!("order {round} {number}")})
}

#[test]
fn commit_on_one_core_takes_one_sync() {
    assert_eq!(syncs_of_commits(&Cluster::with(1, 1, 1), &namespace(), 8), 8, "three shards");
    let orders = Namespace::parse("shop.orders").unwrap();
    assert_eq!(syncs_of_commits(&Cluster::with(1, 1, 4), &orders, 8), 8, "one core of four");
}
