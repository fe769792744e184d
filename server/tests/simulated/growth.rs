//! A single node grows to three: what it held gains replicas, and health waits for them.

use crate::{
    nodes::{Nodes, has_joined, is_healthy},
    schedule::Schedule,
    wait::Wait,
};
use millpond_runtime::NodeId;
use millpond_wire::messages::{CreateTopic, Kind, TopicReply};
use std::time::Duration;

#[test]
fn grown_cluster_is_healthy_only_with_three_replicas_of_older_topics() {
    let all = [1, 2, 3].map(NodeId);
    let schedule = Schedule { nodes: all.into(), steps: Vec::new(), ..Schedule::generate(0) };
    let nodes = Nodes::new(&schedule, |_| ());
    let first = nodes.address(all[0]);
    nodes.boot(all[0]);
    for (name, replication) in [("chosen", 1), ("older", 0)] {
        let request = CreateTopic { name: name.into(), replication, ..CreateTopic::default() };
        nodes.until("the topic is created", || {
            nodes.call::<TopicReply>(first, Kind::CreateTopic, request.clone())
        });
    }
    all[1..].iter().for_each(|node| nodes.boot(*node));
    nodes.until("three nodes are healthy", || {
        nodes.health(|it| has_joined(it, 3) && is_healthy(it))
    });
    nodes.sim.crash(all[0]);
    // `until` would restart the node.
    nodes.run_for(Duration::from_secs(10));
    nodes.health(|it| it.leaderless.iter().map(|it| &it.topic).eq(["chosen"])).unwrap();
}

#[test]
fn node_that_is_killed_before_it_has_the_catalog_still_joins() {
    let [first, second] = [1, 2].map(NodeId);
    for lifetime in (0..100).step_by(10).map(Duration::from_millis) {
        let schedule =
            Schedule { nodes: vec![first, second], steps: Vec::new(), ..Schedule::generate(0) };
        let nodes = Nodes::new(&schedule, |_| ());
        nodes.boot(first);
        nodes.until("the first node is up", || nodes.health(|it| has_joined(it, 1)));
        nodes.boot(second);
        let core = || nodes.cores.all().into_iter().find(|(node, _)| *node == second);
        while core().is_none() {
            nodes.run_for(Duration::from_millis(1));
        }
        nodes.run_for(lifetime);
        nodes.sim.kill(second);
        nodes.until("the second node has the catalog", || {
            core().is_some_and(|(_, core)| core.catalog.borrow().nodes().count() == 2)
        });
    }
}
