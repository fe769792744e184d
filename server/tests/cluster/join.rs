//! `serve --join` on data directories that were used before.

use super::{health_of, send, wait_for};
use crate::harness::{Cluster, Node, command::run};
use millpond_client::NewTopic;
use millpond_wire::messages::NodeChange;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn directory_of_another_cluster_is_refused() {
    let (mut lone, other) = (Node::start(), Node::start());
    lone.client().await.admin().create_topic(NewTopic::new("kept")).await.expect("created");
    lone.stop();
    lone.args = vec!["--join".into(), other.address()];
    let output = lone.fail_to_start();
    assert!(
        output.contains("already belongs to node 1 of cluster")
            && output.contains("with 1 topic(s); --join names cluster"),
        "{output}"
    );
    assert!(
        output.contains("give an empty directory with --data DIR to join, or leave out --join"),
        "{output}"
    );
    // Without the option it serves what it had.
    lone.args.clear();
    lone.serve();
    lone.client().await.admin().describe_topic("kept").await.expect("it is there");

    // A member of a cluster is refused by another one as well.
    let mut member = Node::join(&lone);
    member.stop();
    lone.stop();
    member.args = vec!["--join".into(), other.address()];
    let output = member.fail_to_start();
    assert!(output.contains("already belongs to node 2 of cluster"), "{output}");
}

/// A single-node cluster must not keep serving on its own when the nodes named by `--join` are
/// down.
#[test]
fn lone_node_does_not_serve_while_the_cluster_to_join_is_down() {
    let (mut lone, mut other) = (Node::start(), Node::start());
    lone.stop();
    other.stop();
    lone.args = vec!["--join".into(), other.address()];
    let output = lone.fail_to_start();
    assert!(
        output.contains("that cluster has no other node, and no address of --join answers"),
        "{output}"
    );
    // The node starts if the list includes its own address, so that all nodes can use the same
    // settings.
    lone.args = vec!["--join".into(), format!("{},{}", other.address(), lone.address())];
    lone.serve();
}

#[test]
fn members_restart_with_the_command_line_they_joined_with() {
    let mut nodes = Cluster::start(3);
    // The first one may have the option as well, once there are others.
    nodes[0].args = vec!["--join".into(), nodes[1].address()];
    nodes[0].stop();
    nodes[0].serve();
    // A name that no longer resolves does not prevent startup.
    nodes[1].args = vec!["--join".into(), "gone.invalid:7400".into()];
    nodes.stop();
    nodes.serve();
    nodes.settle();
}

/// All nodes get new addresses while they are down, as containers do: they find each other by the
/// names that they advertise.
#[test]
fn nodes_with_new_addresses_find_each_other_by_name() {
    let mut nodes = Cluster::start_with(3, |_, node| {
        node.ip = "127.0.0.2";
        node.set_args(&["--advertise", "localhost"]);
    });
    nodes.stop();
    nodes.iter_mut().for_each(|node| node.ip = "127.0.0.1");
    nodes.serve();
    nodes.settle();
}

/// Two of three nodes restart with new addresses and no host names. They discover each other
/// through the third node.
#[test]
fn two_nodes_with_new_addresses_find_each_other_by_the_third() {
    let mut nodes = Cluster::start(3);
    nodes[1..].iter_mut().for_each(|node| node.stop());
    nodes[1..].iter_mut().for_each(|node| node.ip = "127.0.0.2");
    nodes.serve();
    nodes.settle();
}

/// The first node loses its disk while the others are down, restarts first and bootstraps a new
/// cluster. It stops when the others return, which keep their data and continue to serve.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn founder_without_its_disk_stops_when_its_peers_return() {
    let mut nodes = Cluster::start(3);
    let client = nodes[1].client().await;
    client.admin().create_topic(NewTopic::new("t").partitions(2)).await.expect("created");
    nodes.settle();
    nodes.stop();
    std::fs::remove_dir_all(nodes[0].data()).expect("it was there");
    nodes[0].serve();
    nodes.serve();
    let topics = client.admin().list_topics(false).await.expect("two of three serve");
    assert_eq!(topics.len(), 1);
    nodes[0].wait_for_log("expects node 1 at this address");
    assert_eq!(nodes[0].wait_for_exit().code(), Some(1));
    nodes[0].args = vec!["--new-cluster".into()];
    nodes[0].serve();
}

#[test]
fn empty_directory_is_served_beyond_loopback_only_after_init() {
    let mut node = Node::new();
    node.ip = "0.0.0.0";
    node.args = ["--insecure", "--advertise", "127.0.0.1"].map(String::from).into();
    assert!(node.fail_to_start().contains("millpond init"));

    let data = node.data().display().to_string();
    run(&["init", "--data", &data]).ok();
    node.serve();
    node.stop();
    assert_eq!(run(&["init", "--data", &data]).code, 1, "the directory is in use");

    std::fs::remove_dir_all(node.data()).unwrap();
    assert!(node.fail_to_start().contains("--replace"));
}

/// A cluster shrinks to one node other than the bootstrap node, and keeps serving.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_shrinks_to_one_node() {
    let mut nodes = Cluster::start(3);
    let client = nodes[2].client().await;
    for id in [1, 2] {
        client.admin().alter_node(id, NodeChange::Leave).await.expect("known");
        wait_for(&client, "the node has no replicas", |state| {
            health_of(state, id).unwrap().replicas == 0
        })
        .await;
        client.admin().alter_node(id, NodeChange::Remove).await.expect("it has nothing");
    }
    nodes[..2].iter_mut().for_each(|node| node.stop());
    let refused =
        client.admin().alter_node(3, NodeChange::Leave).await.expect_err("it is the last one");
    assert!(refused.to_string().contains("the only node in service"), "{refused}");
    for _ in 0..2 {
        client
            .admin()
            .create_topic(NewTopic::new("t").partitions(2).if_not_exists())
            .await
            .expect("created");
        let producer = client.producer().build().await.expect("built");
        send(&producer, "t", 0..100).await;
        producer.close().await.expect("delivered");
        nodes[2].kill();
        nodes[2].serve();
    }
}
