//! Clocks that are far ahead when a node starts.

use crate::{clients::batch, history::TOPIC, nodes::Nodes, schedule::Schedule, wait::Wait};
use millpond_bson::{Value, doc};
use millpond_metadata::catalog::Namespace;
use millpond_node::{Core, meta::Change};
use millpond_query::{index::Index, pipeline::Find};
use millpond_router::{Caller, CursorOptions, DocumentError, ReadOptions};
use millpond_runtime::{NodeId, Rt};
use millpond_shard::{CommitTime, Statement, Write};
use millpond_wire::messages::CreateTopic;
use std::{rc::Rc, time::Duration};

const MONTH_MS: i64 = 30 * 86_400_000;

type SimCore = Rc<Core>;

impl Nodes {
    /// Runs `work` on a node, once that has started.
    fn on_node<T: 'static>(
        &self,
        node: NodeId,
        work: impl AsyncFnOnce(SimCore) -> T + 'static,
    ) -> T {
        let find = || self.cores.all().into_iter().find(|(id, _)| *id == node);
        while find().is_none() {
            self.run_for(crate::wait::POLL);
        }
        let (_, core) = find().unwrap();
        self.sim.block_on(node, |_| async move { work(core).await }).unwrap()
    }

    /// Cuts the power, and starts the node with its clock set forward by `jump_ms`.
    fn restart_after_jump(&self, node: NodeId, jump_ms: i64) {
        self.sim.crash(node);
        self.sim.node(node).jump_wall(jump_ms);
        self.up(node);
    }
}

fn schedule(nodes: u64) -> Schedule {
    let nodes = (1..=nodes).map(NodeId).collect();
    Schedule { seed: 1, nodes, cores: 1, partitions: 1, leases: false, steps: Vec::new() }
}

fn sessions() -> Namespace {
    Namespace::parse("shop.sessions").unwrap()
}

/// Inserts a document with the current date, and returns its commit time.
async fn insert(core: SimCore) -> Result<CommitTime, DocumentError> {
    let caller = Caller { deadline: Some(core.rt.mono() + 20_000_000_000), ..Caller::default() };
    let statement = Statement::Insert(doc! {"at": Value::DateTime(core.record_ms())});
    let write = Write { statements: vec![statement], ..Write::default() };
    Ok(core.documents(&caller).writes().write(&sessions(), write, true).await?.time)
}

/// Two of three nodes run, and their clocks differ by a month.
#[test]
fn leader_without_the_cluster_time_commits_nothing() {
    let nodes = Nodes::bootstrap(&schedule(3));
    let before = nodes.until("a write commits", || nodes.on_node(NodeId(1), insert));
    nodes.sim.crash(NodeId(3));
    nodes.restart_after_jump(NodeId(1), MONTH_MS);
    nodes.restart_after_jump(NodeId(2), 2 * MONTH_MS);
    assert!(nodes.on_node(NodeId(1), insert).is_err());
    nodes.sim.node(NodeId(1)).jump_wall(-MONTH_MS);
    nodes.sim.node(NodeId(2)).jump_wall(-2 * MONTH_MS);
    let after = nodes.until("a write commits", || nodes.on_node(NodeId(1), insert));
    assert!(after.ms() - before.ms() < MONTH_MS / 2);
}

/// Starts a single node with a record and a document that both expire after a week.
fn node_with_expiring_data(adjust: fn(&mut millpond_node::NodeConfig)) -> Nodes {
    let nodes = Nodes::new(&schedule(1), adjust);
    nodes.boot(NodeId(1));
    nodes.on_node(NodeId(1), async |core| {
        let topic = CreateTopic { name: TOPIC.into(), ..CreateTopic::default() };
        core.change(Change::Create(topic)).await.unwrap();
        insert(Rc::clone(&core)).await.unwrap();
        let spec = doc! {"name": "ttl", "key": {"at": 1}, "expireAfterSeconds": 7 * 86_400};
        let index = [Index::parse(&spec, None).unwrap()];
        core.documents(&Caller::default())
            .indexes()
            .create_indexes(&sessions(), &index)
            .await
            .unwrap();
    });
    nodes.with_client(|client| async move {
        while let Err(error) = client.produce(0, &batch(1, None)).await {
            client.back_off(error).await;
        }
    });
    nodes
}

/// Lets some minutes pass, and returns the numbers of records and of documents.
fn remaining_after(nodes: &Nodes, minutes: u64) -> (u64, usize) {
    nodes.run_for(Duration::from_secs(60 * minutes));
    nodes.on_node(NodeId(1), async |core| {
        let state = core.partition(core.locate(TOPIC, 0).unwrap().1).unwrap().state().unwrap();
        let (caller, name) = (Caller::default(), sessions());
        let documents = core.documents(&caller);
        let query = documents
            .queries()
            .find(&name, &Find::default(), &ReadOptions::default())
            .await
            .unwrap();
        let found = documents.queries().open(query, CursorOptions::default()).await.unwrap();
        (state.end_offset.0 - state.start_offset.0, found.documents.len())
    })
}

#[test]
fn single_node_that_starts_a_month_later_lets_nothing_expire_for_an_hour() {
    let nodes = node_with_expiring_data(|_| ());
    for jump_ms in [MONTH_MS, 0] {
        nodes.restart_after_jump(NodeId(1), jump_ms);
        assert_eq!(remaining_after(&nodes, 10), (1, 1));
    }
    nodes.sim.node(NodeId(1)).jump_wall(-MONTH_MS);
    assert_eq!(remaining_after(&nodes, 1), (1, 1), "the clock was corrected");
    assert!(nodes.on_node(NodeId(1), async |core| core.clock.expiry_ms().is_some()));
    nodes.restart_after_jump(NodeId(1), MONTH_MS);
    assert_eq!(remaining_after(&nodes, 75), (0, 0), "the clock was right");

    let nodes = node_with_expiring_data(|config| config.trust_clock = true);
    nodes.restart_after_jump(NodeId(1), MONTH_MS);
    assert_eq!(remaining_after(&nodes, 10), (0, 0));
}
