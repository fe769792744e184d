//! Large clusters, and the plan of capacity.

use crate::{
    clients::append_once,
    env,
    nodes::{CLIENTS, Nodes, PORT, has_joined, is_healthy},
    quiet::on_node,
    schedule::Schedule,
    wait::Wait,
};
use millpond_bson::{Document, ValueRef, doc};
use millpond_elastic::{Balancer, Question, ScalingSettings, WhatIf};
use millpond_metadata::{catalog::Namespace, security::FakeCredentials};
use millpond_router::Caller;
use millpond_runtime::{CoreId, NodeId, Rt};
use millpond_shard::{Statement, Write};
use millpond_wire::messages::{CreateTopic, Kind, Setting, TopicReply};
use std::time::Duration;

const MINUTE: Duration = Duration::from_secs(60);
/// The host of a large cluster's first node.
const FIRST: u8 = 101;

fn schedule(nodes: Vec<NodeId>) -> Schedule {
    Schedule { seed: 1, nodes, cores: 1, partitions: 1, leases: false, steps: Vec::new() }
}

fn create_topic(nodes: &Nodes, request: &CreateTopic) {
    let at = nodes.history.servers[0];
    nodes.until("the topic is created", || {
        nodes.call::<TopicReply>(at, Kind::CreateTopic, request.clone())
    });
}

/// Returns the messages that each node of an idle cluster sends in a second, the fewest first.
fn idle_rates(count: u64, partitions_per_node: u32) -> Vec<f64> {
    let hosts = Vec::from_iter((0..count).map(|at| NodeId(u64::from(FIRST) + at)));
    let nodes = Nodes::new(&schedule(hosts.clone()), |config| {
        let first = ([10, 0, 0, FIRST], PORT).into();
        config.join = Vec::from_iter((config.listen != first).then_some(first));
        (config.verify_every, config.fake_credentials) = (None, FakeCredentials::new(&[0; 32]));
    });
    for host in &hosts {
        nodes.boot(*host);
        // Spreads the periodic work of the nodes over time, as in a real cluster.
        nodes.run_for(MINUTE / 4 / count as u32);
    }
    nodes.until("all nodes have joined", || nodes.health(|it| has_joined(it, hosts.len())));
    let partitions = partitions_per_node * count as u32;
    create_topic(&nodes, &CreateTopic { name: "events".into(), partitions, ..<_>::default() });
    nodes.until("the cluster is healthy", || nodes.health(is_healthy));
    nodes.run_for(Duration::from_secs(5));
    let sends = || hosts.iter().map(|host| nodes.sim.node(*host).sends());
    let before = Vec::from_iter(sends());
    // The longest period is that of disk generations.
    nodes.run_for(MINUTE);
    let mut rates =
        Vec::from_iter(sends().zip(before).map(|(now, before)| (now - before) as f64 / 60.0));
    nodes.health(is_healthy).unwrap();
    rates.sort_by(f64::total_cmp);
    rates
}

/// `PARTITIONS` sets the partitions for each node.
#[test]
fn idle_node_of_200_sends_as_much_as_one_of_50() {
    let [small, large] = [50, 200].map(|count| {
        let rates = idle_rates(count, env("PARTITIONS").unwrap_or(2) as u32);
        let (mean, median) = (rates.iter().sum::<f64>() / count as f64, rates[rates.len() / 2]);
        println!(
            "{count} nodes send a second: mean {mean:.1}, median {median:.1}, most {:.1?}",
            &rates[rates.len() - 2..]
        );
        mean
    });
    assert!((large / small - 1.0).abs() < 0.2);
}

fn ask(nodes: &Nodes, question: Question) -> Document {
    on_node(nodes, async |core| Ok(Balancer(&core).ask(question).await?))
}

#[test]
fn half_of_a_run_predicts_the_disk_at_its_end() {
    const HALF: Duration = Duration::from_secs(240);
    let node = NodeId(1);
    let nodes = Nodes::new(&schedule(vec![node]), |config| config.verify_every = None);
    nodes.boot(node);
    // One topic reaches its retention in the second half, one in the first, and one never.
    let topics = [("long", "300000"), ("short", "60000"), ("kept", "-1")];
    for (name, retention_ms) in topics {
        let settings = [
            ("retention.ms", retention_ms),
            ("segment.bytes", "1048576"),
            ("message.timestamp.type", "LogAppendTime"),
        ];
        let settings = settings.map(|(name, value)| Setting {
            name: name.into(),
            value: value.into(),
            ..<_>::default()
        });
        create_topic(
            &nodes,
            &CreateTopic { name: name.into(), settings: settings.into(), ..<_>::default() },
        );
    }
    ask(&nodes, Question::Status(ScalingSettings { day_ms: Some(2_880_000), ..<_>::default() }));
    let (at, (_, core)) = (nodes.address(node), nodes.cores.all().remove(0));
    nodes.sim.node(CLIENTS).start(CoreId(0), move |rt| async move {
        for topic in [0, 0, 1, 2].into_iter().cycle() {
            append_once(&rt, at, topics[topic].0, 1_999).await.unwrap();
            rt.sleep(Duration::from_millis(10)).await;
        }
    });
    nodes.sim.node(node).start(CoreId(0), move |rt| async move {
        let (caller, orders) = (Caller::default(), Namespace::parse("shop.orders").unwrap());
        loop {
            let text = String::from_iter((0..150).map(|_| format!("{:x}", rt.rand())));
            let write = Write {
                statements: vec![Statement::Insert(doc! {"text": text})],
                ..<_>::default()
            };
            core.documents(&caller).writes().write(&orders, write, true).await.unwrap();
            rt.sleep(Duration::from_millis(200)).await;
        }
    });
    let used = || nodes.sim.node(node).disk().files().iter().map(|it| it.1).sum::<u64>() as f64;
    nodes.run_for(HALF);
    let (halfway, horizon_ms) = (used(), Some(HALF.as_millis() as u64));
    let plan = ask(&nodes, Question::Plan(WhatIf { horizon_ms, ..WhatIf::default() }));
    let last = plan.get("periods").and_then(ValueRef::as_array).unwrap().iter().last().unwrap();
    let predicted = last.as_document().unwrap().get("storedBytes").unwrap().as_f64().unwrap();
    nodes.run_for(HALF);
    println!("{halfway} bytes halfway, {predicted:.0} predicted, {} at the end", used());
    assert!((predicted / used() - 1.0).abs() < 0.1 && used() > 1.25 * halfway, "{plan}");
}
