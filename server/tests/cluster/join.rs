//! `serve --join` on data directories that were used before.

use super::{client, cluster, send, until, wait_fully_replicated};
use crate::node::Node;
use millpond_client::NewTopic;
use millpond_wire::messages::NodeChange;

/// Starts a node that must fail to start, and returns its new log output.
fn refused(node: &mut Node) -> String {
    let before = node.log_output().len();
    let ready = node.launch().recv().unwrap_or_default();
    assert_eq!(ready, "", "the node must not start");
    let ended = node.child.take().expect("it was started").wait().expect("it ends");
    assert_eq!(ended.code(), Some(1), "{}", node.log_output());
    node.log_output().split_off(before)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn directory_of_another_cluster_is_refused() {
    let (mut lone, other) = (Node::start(), Node::start());
    client(std::slice::from_ref(&lone))
        .await
        .admin()
        .create_topic(NewTopic::new("kept"))
        .await
        .expect("created");
    lone.stop();
    lone.extra_args = vec!["--join".into(), other.address()];
    let output = refused(&mut lone);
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
    lone.extra_args.clear();
    lone.serve();
    client(std::slice::from_ref(&lone))
        .await
        .admin()
        .describe_topic("kept")
        .await
        .expect("it is there");

    // A member of a cluster is refused by another one as well.
    let mut member = Node::join(&lone);
    member.stop();
    lone.stop();
    member.extra_args = vec!["--join".into(), other.address()];
    let output = refused(&mut member);
    assert!(output.contains("already belongs to node 2 of cluster"), "{output}");
}

/// A single-node cluster must not keep serving on its own when the nodes named by `--join` are
/// down.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lone_node_does_not_serve_while_the_cluster_to_join_is_down() {
    let (mut lone, mut other) = (Node::start(), Node::start());
    lone.stop();
    other.stop();
    lone.extra_args = vec!["--join".into(), other.address()];
    let output = refused(&mut lone);
    assert!(
        output.contains("that cluster has no other node, and no address of --join answers"),
        "{output}"
    );
    // The node starts if the list includes its own address, so that all nodes can use the same
    // settings.
    lone.extra_args = vec!["--join".into(), format!("{},{}", other.address(), lone.address())];
    lone.serve();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_restart_with_the_command_line_they_joined_with() {
    let mut nodes = cluster(3);
    wait_fully_replicated(&client(&nodes).await, 3).await;
    // The first one may have the option as well, once there are others.
    nodes[0].extra_args = vec!["--join".into(), nodes[1].address()];
    nodes[0].stop();
    nodes[0].serve();
    // A name that no longer resolves does not prevent startup.
    nodes[1].extra_args = vec!["--join".into(), "gone.invalid:7400".into()];
    nodes.iter_mut().for_each(Node::stop);
    std::thread::scope(|all| nodes.iter_mut().for_each(|node| drop(all.spawn(|| node.serve()))));
    wait_fully_replicated(&client(&nodes).await, 3).await;
}

/// All nodes get new addresses while they are down, as containers do: they find each other by the
/// names that they advertise.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_with_new_addresses_find_each_other_by_name() {
    let mut nodes: Vec<Node> = Vec::new();
    for _ in 0..3 {
        let mut node = Node::new(nodes.first().map(Node::address), None);
        node.ip = "127.0.0.2";
        node.extra_args = vec!["--advertise".into(), "localhost".into()];
        node.serve();
        nodes.push(node);
    }
    wait_fully_replicated(&client(&nodes).await, 3).await;
    nodes.iter_mut().for_each(Node::stop);
    nodes.iter_mut().for_each(|node| node.ip = "127.0.0.1");
    std::thread::scope(|all| nodes.iter_mut().for_each(|node| drop(all.spawn(|| node.serve()))));
    wait_fully_replicated(&client(&nodes).await, 3).await;
}

/// Two of three nodes restart with new addresses and no host names. They discover each other
/// through the third node.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_nodes_with_new_addresses_find_each_other_by_the_third() {
    let mut nodes = cluster(3);
    wait_fully_replicated(&client(&nodes).await, 3).await;
    nodes[1..].iter_mut().for_each(Node::stop);
    nodes[1..].iter_mut().for_each(|node| node.ip = "127.0.0.2");
    std::thread::scope(|all| {
        nodes[1..].iter_mut().for_each(|node| drop(all.spawn(|| node.serve())))
    });
    wait_fully_replicated(&client(&nodes[..1]).await, 3).await;
}

/// The first node loses its disk while the others are down, restarts first and bootstraps a new
/// cluster. It stops when the others return, which keep their data and continue to serve.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn founder_without_its_disk_stops_when_its_peers_return() {
    let mut nodes = cluster(3);
    let client = client(&nodes[1..]).await;
    wait_fully_replicated(&client, 3).await;
    client.admin().create_topic(NewTopic::new("t").partitions(2)).await.expect("created");
    wait_fully_replicated(&client, 3).await;
    nodes.iter_mut().for_each(Node::stop);
    std::fs::remove_dir_all(nodes[0].data()).expect("it was there");
    nodes[0].serve();
    std::thread::scope(|all| {
        nodes[1..].iter_mut().for_each(|node| drop(all.spawn(|| node.serve())))
    });
    let topics = client.admin().list_topics(false).await.expect("two of three serve");
    assert_eq!(topics.len(), 1);
    until("the second cluster has stopped", || async {
        let output = nodes[0].log_output();
        if output.contains("expects node 1 at this address") { Ok(()) } else { Err(output) }
    })
    .await;
    assert_eq!(nodes[0].child.take().unwrap().wait().unwrap().code(), Some(1));
    nodes[0].extra_args = vec!["--new-cluster".into()];
    nodes[0].serve();
}

#[test]
fn empty_directory_is_served_beyond_loopback_only_after_init() {
    let mut node = Node::new(None, None);
    node.ip = "0.0.0.0";
    node.extra_args = ["--insecure", "--advertise", "127.0.0.1"].map(String::from).into();
    assert!(refused(&mut node).contains("millpond init"));

    let mut init = std::process::Command::new(env!("CARGO_BIN_EXE_millpond"));
    init.args(["init", "--data"]).arg(node.data());
    assert!(init.output().unwrap().status.success());
    node.serve();
    node.stop();
    assert_eq!(init.output().unwrap().status.code(), Some(1), "the directory is in use");

    std::fs::remove_dir_all(node.data()).unwrap();
    assert!(refused(&mut node).contains("--replace"));
}

/// A cluster shrinks to one node other than the bootstrap node, and keeps serving.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_shrinks_to_one_node() {
    let mut nodes = cluster(3);
    let client = client(&nodes[2..]).await;
    wait_fully_replicated(&client, 3).await;
    for id in [1, 2] {
        client.admin().alter_node(id, NodeChange::Leave).await.expect("known");
        until("the node has no replicas", || async {
            let state = client.admin().describe_cluster().await.map_err(|e| e.to_string())?;
            let left = state
                .nodes
                .iter()
                .find(|n| n.node.as_ref().is_some_and(|n| n.node_id == id))
                .map_or(0, |n| n.replicas);
            if left == 0 { Ok(()) } else { Err(format!("{state:?}")) }
        })
        .await;
        client.admin().alter_node(id, NodeChange::Remove).await.expect("it has nothing");
    }
    nodes[..2].iter_mut().for_each(Node::stop);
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
