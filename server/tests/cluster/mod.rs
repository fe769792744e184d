//! Cluster tests with real processes and disks: membership changes, node failures and disk loss.

mod join;
mod upgrade;

use crate::harness::{
    Cluster, Node,
    cluster::{state_if, wait_fully_replicated, wait_healthy},
    command::{MILLPOND, run},
    program::Program,
    server,
    wait::{holds, until_async},
};
use millpond_client::{
    Client, Code, Consumer, NewTopic, OffsetReset, Producer, ProducerRecord,
    messages::{DescribeClusterReply, NodeChange, NodeHealth, TopicInfo},
};
use std::collections::{BTreeMap, BTreeSet};

/// Waits until `condition` holds for the state of the cluster.
async fn wait_for(client: &Client, what: &str, condition: impl Fn(&DescribeClusterReply) -> bool) {
    until_async(what, || state_if(client, &condition)).await;
}

/// Returns the entry of a node, unless the node has been removed.
fn health_of(state: &DescribeClusterReply, id: u64) -> Option<&NodeHealth> {
    state.nodes.iter().find(|health| health.node.as_ref().is_some_and(|node| node.node_id == id))
}

/// Removes a node that is leaving, as soon as it has no replicas.
async fn remove(client: &Client, id: u64) {
    until_async("the node has no replicas", || async {
        client.admin().alter_node(id, NodeChange::Remove).await.map_err(|e| e.to_string())
    })
    .await;
}

/// Returns a topic, and the node ids of its leaders.
pub(crate) async fn topic(client: &Client, name: &str) -> (TopicInfo, Vec<u64>) {
    let (topic, endpoints) = client.admin().describe_topic(name).await.expect("it is there");
    let leaders = topic.partitions.iter().map(|p| endpoints[p.endpoint as usize].node_id).collect();
    (topic, leaders)
}

/// Reads all values of a topic as numbers and asserts that offsets have no gaps.
async fn numbers(client: &Client, name: &str) -> Vec<u64> {
    let mut replay = client.replay(name).records().await.expect("begun");
    let (mut all, mut next) = (Vec::new(), BTreeMap::<u32, u64>::new());
    while let Some(record) = replay.next().await {
        let record = record.expect("read");
        let next = next.entry(record.partition).or_default();
        assert_eq!(record.offset(), *next, "partition {}", record.partition);
        *next += 1;
        all.push(
            std::str::from_utf8(record.value().expect("a value"))
                .expect("text")
                .parse()
                .expect("a number"),
        );
    }
    all
}

async fn send(producer: &Producer, name: &str, numbers: impl Iterator<Item = u64>) {
    for n in numbers {
        producer
            .send(
                ProducerRecord::to(name)
                    .key(n.to_string().as_bytes())
                    .value(n.to_string().as_bytes()),
            )
            .await
            .expect("enqueued");
    }
}

/// Asserts that `found` contains each of `0..count` exactly once.
fn assert_each_once(mut found: Vec<u64>, count: u64) {
    found.sort_unstable();
    assert_eq!(found.len() as u64, count, "records are missing or duplicated");
    assert!(found.iter().copied().eq(0..count), "unexpected records");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn any_node_serves_as_bootstrap_for_the_cluster() {
    let nodes = Cluster::start(3);
    // The bootstrap node forwards requests that it cannot serve.
    let mut all_leaders = BTreeSet::new();
    for (n, node) in nodes.iter().enumerate() {
        let client = node.client().await;
        let name = format!("t{n}");
        client.admin().create_topic(NewTopic::new(&name).partitions(4)).await.expect("created");
        let (made, leaders) = topic(&client, &name).await;
        assert!(made.partitions.iter().all(|p| p.replicas.len() == 3), "{made:?}");
        all_leaders.extend(leaders);
        let producer = client.producer().build().await.expect("built");
        send(&producer, &name, 0..2_000).await;
        producer.close().await.expect("delivered");
    }
    assert_eq!(all_leaders.len(), 3, "leaders are spread: {all_leaders:?}");
    let last = nodes[2].client().await;
    for name in ["t0", "t1", "t2"] {
        assert_each_once(numbers(&last, name).await, 2_000);
    }
    // Internal topics are replicated by now.
    assert!(wait_fully_replicated(&last, 3).await.partitions >= 13);
    // All nodes return the same committed offsets.
    let first = nodes[0].client().await;
    let mut consumer: Consumer = first
        .consumer()
        .group("g")
        .topics(["t0"])
        .offset_reset(OffsetReset::Earliest)
        .build()
        .await
        .expect("built");
    for _ in 0..500 {
        consumer.next().await.expect("not the end").expect("read");
    }
    consumer.commit().await.expect("kept");
    consumer.close().await.expect("left");
    let positions = |client: Client| async move {
        let state = client.admin().describe_group("g").await.expect("it is there");
        state.offsets.iter().filter_map(|p| p.position.as_ref()).map(|p| p.offset).sum::<u64>()
    };
    assert_eq!((positions(first).await, positions(last.clone()).await), (500, 500));
    assert_eq!(last.admin().list_groups().await.expect("listed").len(), 1);
    let refused = last
        .admin()
        .create_topic(NewTopic::new("many").replication(4))
        .await
        .expect_err("there are three nodes");
    assert_eq!(refused.code(), Some(Code::InvalidArgument), "{refused}");
}

/// Kills each node in turn under load. Every record must be stored exactly once.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn killing_nodes_loses_and_duplicates_no_records() {
    let mut nodes = Cluster::start(3);
    let client = nodes.client().await;
    client.admin().create_topic(NewTopic::new("t").partitions(6)).await.expect("created");
    wait_healthy(&client, 3).await;
    let producer = client.producer().batch_bytes(2 * 1024).build().await.expect("built");
    let mut sent = 0;
    for turn in 0..6 {
        send(&producer, "t", sent..sent + 3_000).await;
        sent += 3_000;
        nodes[turn % 3].kill();
        send(&producer, "t", sent..sent + 3_000).await;
        sent += 3_000;
        producer.flush().await.expect("two of three are enough");
        nodes[turn % 3].serve();
        wait_healthy(&client, 3).await;
    }
    producer.close().await.expect("delivered");
    assert_each_once(numbers(&client, "t").await, sent);
}

/// Kills all nodes at once, as in a power failure.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cluster_recovers_after_all_nodes_crash() {
    let mut nodes = Cluster::start(3);
    let client = nodes.client().await;
    client.admin().create_topic(NewTopic::new("t").partitions(3)).await.expect("created");
    let producer = client.producer().build().await.expect("built");
    send(&producer, "t", 0..5_000).await;
    producer.flush().await.expect("delivered");
    nodes.kill();
    nodes.serve();
    wait_healthy(&client, 3).await;
    send(&producer, "t", 5_000..6_000).await;
    producer.close().await.expect("delivered");
    assert_each_once(numbers(&client, "t").await, 6_000);
}

/// A single node is joined by three others and then leaves, without data loss.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_grows_into_a_cluster_and_leaves_it() {
    let mut nodes = Cluster::start(1);
    let single = nodes.client().await;
    single.admin().create_topic(NewTopic::new("t").partitions(4)).await.expect("created");
    let producer = single.producer().build().await.expect("built");
    send(&producer, "t", 0..4_000).await;
    producer.close().await.expect("delivered");
    assert!(
        topic(&single, "t").await.0.partitions.iter().all(|p| p.replicas.is_empty()),
        "partitions are unreplicated"
    );
    for _ in 0..3 {
        let next = Node::join(&nodes[0]);
        nodes.push(next);
    }
    let client = nodes.client().await;
    let producer = client.producer().build().await.expect("built");
    client.admin().replicate_topic("t", 3).await.expect("there are four nodes");
    send(&producer, "t", 4_000..8_000).await;
    wait_healthy(&client, 4).await;
    assert!(topic(&client, "t").await.0.partitions.iter().all(|p| p.replicas.len() == 3));
    // Decommission the bootstrap node.
    client.admin().alter_node(1, NodeChange::Leave).await.expect("there are three others");
    send(&producer, "t", 8_000..12_000).await;
    wait_for(&client, "node 1 has no replicas", |state| health_of(state, 1).unwrap().replicas == 0)
        .await;
    client.admin().alter_node(1, NodeChange::Remove).await.expect("it has nothing any more");
    nodes[0].kill();
    let state = wait_healthy(&client, 3).await;
    assert!(state.nodes.iter().all(|n| n.replicas == state.partitions), "{state:?}");
    send(&producer, "t", 12_000..13_000).await;
    producer.close().await.expect("delivered");
    assert_each_once(numbers(&client, "t").await, 13_000);
}

/// New replicas receive a snapshot if the log start offset has advanced.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_replicas_catch_up_from_a_trimmed_log() {
    let mut nodes = Cluster::start(1);
    let single = nodes.client().await;
    single.admin().create_topic(NewTopic::new("t").partitions(2)).await.expect("created");
    let producer = single.producer().batch_bytes(4 * 1024).build().await.expect("built");
    send(&producer, "t", 0..20_000).await;
    producer.close().await.expect("delivered");
    for partition in 0..2 {
        single.admin().delete_records("t", partition, 6_000).await.expect("deleted");
    }
    let read = |client: Client| async move {
        let mut replay = client.replay("t").records().await.expect("begun");
        let mut all = BTreeSet::new();
        while let Some(record) = replay.next().await {
            let record = record.expect("read");
            assert!(all.insert((
                record.partition,
                record.offset(),
                record.value().map(|value| value.to_vec())
            )));
        }
        all
    };
    let before = read(single.clone()).await;
    assert!(before.len() < 20_000 && before.iter().all(|(_, offset, _)| *offset >= 6_000));
    for _ in 0..2 {
        let next = Node::join(&nodes[0]);
        nodes.push(next);
    }
    let client = nodes.client().await;
    client.admin().replicate_topic("t", 3).await.expect("there are three nodes");
    wait_fully_replicated(&client, 3).await;
    nodes[0].kill();
    assert!(read(client).await == before, "the new replicas have different records");
}

/// Restarts the nodes one at a time under load.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rolling_restart_is_transparent_to_clients() {
    let mut nodes = Cluster::start(3);
    let client = nodes.client().await;
    client.admin().create_topic(NewTopic::new("t").partitions(6)).await.expect("created");
    wait_healthy(&client, 3).await;
    let producer = client.producer().build().await.expect("built");
    let mut sent = 0;
    for (n, node) in nodes.iter_mut().enumerate() {
        let id = n as u64 + 1;
        client.admin().alter_node(id, NodeChange::Drain).await.expect("there are two others");
        wait_for(&client, "the node leads nothing", |state| {
            health_of(state, id).unwrap().leads_with_others == 0
        })
        .await;
        until_async("metadata shows the new leaders", || async {
            let leaders = topic(&client, "t").await.1;
            holds(!leaders.contains(&id), leaders)
        })
        .await;
        send(&producer, "t", sent..sent + 1_000).await;
        node.stop();
        send(&producer, "t", sent + 1_000..sent + 2_000).await;
        producer.flush().await.expect("delivered");
        node.serve();
        sent += 2_000;
        let state = wait_healthy(&client, 3).await;
        assert!(
            state.nodes.iter().all(|n| n.node.as_ref().is_some_and(|n| n.state == "in")),
            "a restart clears the drained state: {state:?}"
        );
    }
    producer.close().await.expect("delivered");
    assert_each_once(numbers(&client, "t").await, sent);
}

/// A long catalog log reaches a new node in several messages. The node is not in its own catalog
/// until the last one.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_joins_a_cluster_with_a_long_history() {
    let mut nodes = Cluster::start(3);
    let client = nodes.client().await;
    // More than goes into one message.
    for n in 0..80 {
        client
            .admin()
            .create_topic(NewTopic::new(format!("t{n}")).partitions(200))
            .await
            .expect("created");
        client.admin().delete_topic(&format!("t{n}"), false).await.expect("deleted");
    }
    let fourth = Node::join(&nodes[0]);
    nodes.push(fourth);
    let last = nodes.last().expect("four");
    assert!(
        !last.log().contains("removed from its cluster")
            && !last.log().contains("has not caught up on cluster metadata"),
        "{}",
        last.log()
    );
    wait_healthy(&client, 4).await;
}

/// A node loses its disk. Starting a replacement node is enough to take over its replicas.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lost_disk_is_replaced_by_one_command() {
    let mut nodes = Cluster::start(3);
    let client = nodes.client().await;
    client.admin().create_topic(NewTopic::new("t").partitions(6)).await.expect("created");
    wait_fully_replicated(&client, 3).await;
    let producer = client.producer().build().await.expect("built");
    send(&producer, "t", 0..5_000).await;
    let mut new = Node::new();
    new.seed = Some(nodes[0].address());
    new.set_args(&["--replace", "2"]);
    new.launch();
    new.wait_for_log("node 2 is up");
    nodes[1].kill();
    send(&producer, "t", 5_000..10_000).await;
    producer.flush().await.expect("two of three are enough");
    new.kill();
    new.serve();
    nodes[1] = new;
    send(&producer, "t", 10_000..15_000).await;
    until_async("the replaced node is removed", || async {
        let state = wait_healthy(&client, 3).await;
        let ids: Vec<u64> =
            state.nodes.iter().filter_map(|n| Some(n.node.as_ref()?.node_id)).collect();
        holds(ids == [1, 3, 4], ids)
    })
    .await;
    // It has what the lost one had.
    wait_fully_replicated(&client, 3).await;
    producer.close().await.expect("delivered");
    assert_each_once(numbers(&client, "t").await, 15_000);
}

/// A node that is still waiting to join shuts down cleanly.
#[test]
fn node_waiting_to_join_stops_on_request() {
    let mut node = Node::new();
    node.seed = Some(Node::new().address());
    node.launch();
    node.wait_for_log("join request failed");
    node.stop();
}

/// Unknown and removed nodes are rejected.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unknown_and_removed_nodes_are_rejected() {
    let mut nodes = Cluster::start(2);
    let client = nodes.client().await;
    client.admin().alter_node(9, NodeChange::Drain).await.expect_err("there is no such node");
    let refused =
        client.admin().alter_node(2, NodeChange::Remove).await.expect_err("it has replicas");
    assert_eq!(refused.code(), Some(Code::InvalidArgument), "{refused}");
    client.admin().alter_node(2, NodeChange::Leave).await.expect("known");
    remove(&client, 2).await;
    let mut gone = nodes.pop().expect("two");
    gone.kill();
    gone.launch();
    gone.wait_for_log("node 2 was removed from this cluster");
}

/// A disk restored from before a later start is rejected, by the node's own log and by the cluster.
/// So is a disk without its journals. The node still starts with its current disk.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stale_disk_is_rejected() {
    let mut nodes = Cluster::start(3);
    let client = nodes[0].client().await;
    let node = &mut nodes[2];
    let (data, old, new) =
        (node.data(), node.data().with_extension("old"), node.data().with_extension("new"));
    node.stop();
    let copied = std::process::Command::new("cp").arg("-r").args([&data, &old]).status();
    assert!(copied.expect("cp is there").success());
    node.serve();
    wait_healthy(&client, 3).await;
    node.stop();
    let refused = |node: &mut Node, why: &'static str| {
        let output = node.fail_to_start();
        assert!(output.contains(why), "{output}");
    };
    // Both disks are started once after the copy, so they reach the same generation number but
    // differ.
    std::fs::rename(&data, &new).expect("renamed");
    std::fs::rename(&old, &data).expect("renamed");
    refused(node, "older than the cluster expects");
    // The node's own catalog records a newer generation than its disk.
    std::fs::remove_dir_all(&data).expect("removed");
    std::fs::rename(&new, &data).expect("renamed");
    let age = std::fs::read(data.join("age")).expect("there");
    std::fs::remove_file(data.join("age")).expect("removed");
    refused(node, "older than the cluster expects");
    std::fs::write(data.join("age"), age).expect("written");
    node.serve();
    wait_healthy(&client, 3).await;
    node.stop();
    for log_dir in std::fs::read_dir(&data)
        .expect("there")
        .map(|entry| entry.expect("read").path())
        .filter(|path| path.is_dir())
    {
        std::fs::remove_dir_all(log_dir).expect("removed");
    }
    refused(node, "its journals are gone");
}

/// A client with a rack reads history from replicas in that rack, and falls back to the leaders
/// when they fail.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn history_is_read_from_the_own_rack() {
    let mut nodes = Cluster::start_in_racks();
    let outside = nodes[0].client().await;
    outside
        .admin()
        .create_topic(NewTopic::new("t").partitions(9).replication(3))
        .await
        .expect("created");
    let producer = outside.producer().build().await.expect("built");
    send(&producer, "t", 0..20_000).await;
    producer.close().await.expect("delivered");
    nodes.settle();
    let in_rack = Client::builder()
        .bootstrap(&nodes.bootstrap())
        .rack("c")
        .connect()
        .await
        .expect("one serves");
    let state = in_rack.metadata(&["t"]).await.expect("metadata");
    for partition in &state.topics[0].partitions {
        let leader = state.endpoints[partition.endpoint as usize].node_id;
        let near = partition.rack_replica.map(|at| state.endpoints[at as usize].clone());
        assert_eq!(
            near.as_ref().map(|at| at.node_id),
            Some(3).filter(|_| leader != 3),
            "{partition:?}"
        );
        assert!(
            near.is_none_or(|at| at.core == state.endpoints[partition.endpoint as usize].core),
            "replicas use the same log directory index"
        );
    }
    let near = state.topics[0].partitions.iter().filter(|p| p.rack_replica.is_some()).count();
    assert!(near > 0, "others lead something");
    assert_each_once(numbers(&in_rack, "t").await, 20_000);
    let mut replay = in_rack
        .replay("t")
        .fetch_bytes(64 << 10)
        .buffer_bytes(128 << 10)
        .records()
        .await
        .expect("begun");
    let mut found = Vec::new();
    while let Some(record) = replay.next().await {
        let record = record.expect("read");
        found.push(
            std::str::from_utf8(record.value().expect("a value"))
                .expect("text")
                .parse()
                .expect("a number"),
        );
        if found.len() == 5_000 {
            nodes[2].kill();
        }
    }
    assert_each_once(found, 20_000);
}

/// After two of three disks are lost, there is no leader until unclean recovery is run on the
/// third.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unclean_recovery_restores_data_from_one_disk() {
    let mut nodes = Cluster::start(3);
    {
        let client = nodes.client().await;
        client
            .admin()
            .create_topic(NewTopic::new("t").partitions(4).replication(3))
            .await
            .expect("created");
        let producer = client.producer().build().await.expect("built");
        send(&producer, "t", 0..2_000).await;
        producer.close().await.expect("delivered");
        wait_fully_replicated(&client, 3).await;
    }
    nodes.kill();
    let mut left = nodes.pop().expect("three");
    drop(nodes);
    let data = left.data().display().to_string();
    let recover = |args| run(&[&["node", "recover", "--json", "--data", &data][..], args].concat());
    let looked = recover(&[]).ok().out;
    assert!(
        looked.contains(r#""topic":"t""#) && !looked.contains(r#""recovered":true"#),
        "{looked}"
    );
    recover(&["--unclean"]).fails_with("no partitions were selected");
    recover(&["--partition", "t/9", "--unclean"]).fails_with("no replica of t/9");
    let done = recover(&["--all", "--unclean"]).ok().out;
    assert!(
        done.contains(r#""recovered":true"#) && !done.contains(r#""recovered":false"#),
        "{done}"
    );
    left.serve();
    let client = left.client().await;
    until_async("the recovered topic is readable", || async {
        let found = client.replay("t").records().await.map_err(|e| e.to_string());
        drop(found?);
        Ok(())
    })
    .await;
    assert_each_once(numbers(&client, "t").await, 2_000);
    let producer = client.producer().build().await.expect("built");
    send(&producer, "t", 2_000..2_100).await;
    producer.close().await.expect("delivered");
    let more = Node::join(&left);
    // Mark both as leaving first; otherwise replica moves would wait for the other lost node.
    for lost in [1, 2] {
        client.admin().alter_node(lost, NodeChange::Leave).await.expect("known");
    }
    for lost in [1, 2] {
        remove(&client, lost).await;
    }
    wait_for(&client, "the topic is reported as under-replicated", |state| {
        state.under_replicated.iter().map(|one| &one.topic).eq(["t"])
            && state.nodes.iter().all(|n| n.replicas == state.partitions)
    })
    .await;
    client.admin().replicate_topic("t", 2).await.expect("there are two nodes");
    wait_fully_replicated(&client, 2).await;
    // The new node must not depend on the lost nodes.
    client.admin().alter_node(3, NodeChange::Drain).await.expect("known");
    until_async("the other one leads everything", || async {
        let state = wait_healthy(&client, 2).await;
        holds(state.nodes.iter().any(|n| n.leads == state.partitions), state)
    })
    .await;
    let producer = client.producer().build().await.expect("built");
    send(&producer, "t", 2_100..2_200).await;
    producer.close().await.expect("delivered");
    assert_each_once(numbers(&client, "t").await, 2_200);
    drop(more);
}

#[test]
fn replayed_day_grows_the_cluster_before_its_peak_and_shrinks_it_afterwards() {
    let directory = server::directory();
    let args = [MILLPOND, directory.path().to_str().unwrap(), &server::ports(40).to_string()];
    Program::python("cluster", "scaling.py", &args).run();
}

#[test]
fn large_cluster_finds_the_leaders_of_other_nodes() {
    let directory = server::directory();
    let args = [MILLPOND, directory.path().to_str().unwrap(), &server::ports(40).to_string()];
    Program::python("cluster", "large.py", &args).run();
}
