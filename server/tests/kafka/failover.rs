//! Kafka's clients on three nodes, while nodes are killed.

use super::{epochs, ids, is_full_suite, java, python};
use crate::harness::{Cluster, wait::until};
use millpond_client::NewTopic;

/// One of three nodes is killed during a transactional consume-transform-produce loop. Each record
/// must appear in the output once and in order. Then the clients' transaction tests run on the
/// cluster; those of the pure Python clients only in the full suite.
#[test]
fn transactions_outlive_a_node() {
    let mut nodes = Cluster::start(3);
    let servers = nodes.bootstrap();
    let (kills, records, program_count) =
        if is_full_suite() { (9, "3000", 3) } else { (1, "1500", 1) };
    for n in 0..kills {
        let victim = &mut nodes[n % 3];
        python("exactly_once.py", &[&servers, &format!("once-{n}"), records])
            .run_with(|_| victim.kill());
        victim.serve();
        nodes.settle();
    }
    java::CLIENT.run("Transactions", &[&servers, "java", "3"]);
    let programs = ["transactions.py", "kafka_python_transactions.py", "aiokafka_transactions.py"];
    for program in &programs[..program_count] {
        python(program, &[&servers, program.split('_').next().unwrap_or("tag"), "3"]).run();
    }
}

/// Kills the group coordinator of a three-node cluster, once per group protocol. Consumption
/// continues with no rebalance, loss or duplicates.
#[test]
fn group_survives_coordinator_failure() {
    let mut nodes = Cluster::start(3);
    let servers = nodes.addresses();
    for sort in ["classic", "consumer"] {
        python("failover.py", &[&servers.join(","), sort]).run_with(|line| {
            let coordinator: usize = line.parse().expect("the number of a node");
            nodes[coordinator - 1].kill();
        });
        nodes.serve();
        nodes.settle();
    }
    // Any node accepts requests that only one node can execute.
    for node in nodes.iter() {
        java::CLIENT.run("Administration", &[&node.address(), "3"]);
    }
    java::TOOLS.run("Tools", &[&servers.join(","), "3"]);
}

/// Kills the leader in a three-node cluster.
///
/// All nodes, with or without a replica, report the same leader and epoch. The epoch increases, and
/// each epoch's offset range is known. Clients keep reading; those that resume from an earlier
/// epoch request its end offset.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_epoch_increases_on_failover_and_clients_keep_reading() {
    let mut nodes = Cluster::start(3);
    let (servers, admin) = (nodes.addresses(), nodes.client().await);
    for (topic, replicas) in [("everywhere", 3), ("somewhere", 1)] {
        admin
            .admin()
            .create_topic(NewTopic::new(topic).partitions(1).replication(replicas))
            .await
            .expect("created");
    }
    for topic in ["everywhere", "somewhere", "__consumer_offsets"] {
        epochs::agreed_leader(&servers, topic, 0);
    }
    admin.admin().delete_topic("somewhere", false).await.expect("deleted");
    let before = epochs::agreed_leader(&servers, "everywhere", 0);
    epochs::PartitionClient::new(&servers[before.0 as usize - 1], "everywhere").produce(5);
    nodes[before.0 as usize - 1].kill();
    let rest: Vec<&String> = servers
        .iter()
        .enumerate()
        .filter(|(n, _)| *n as i32 + 1 != before.0)
        .map(|(_, server)| server)
        .collect();
    let now = epochs::agreed_leader(&rest, "everywhere", before.1);
    assert_ne!(now.0, before.0);
    let mut at = epochs::PartitionClient::new(&servers[now.0 as usize - 1], "everywhere");
    at.produce(3);
    let ((_, old), (_, new)) = (before, now);
    assert_eq!(
        at.fetch(0, new, -1),
        (epochs::NONE, (-1, -1), [vec![old; 5], vec![new; 3]].concat())
    );
    assert_eq!(
        (at.fetch(0, old, -1).0, at.fetch(0, new + 1, -1).0),
        (epochs::FENCED_LEADER_EPOCH, epochs::NOT_LEADER_OR_FOLLOWER)
    );
    assert_eq!(
        (at.list(-1, new), at.list(-2, new)),
        ((epochs::NONE, new, 8), (epochs::NONE, old, 0))
    );
    assert_eq!(
        (at.end_of(old, new), at.end_of(new, new)),
        ((epochs::NONE, old, 5), (epochs::NONE, new, 8))
    );
    assert_eq!(at.end_of(new + 1, new), (epochs::NONE, -1, -1));
    assert!(
        matches!(at.end_of(old - 1, new), (epochs::NONE, epoch, 0) if epoch < old),
        "it has no records of earlier ones"
    );
    assert_eq!(
        at.end_of(new - 1, new),
        (epochs::NONE, old, 5),
        "the latest epoch up to the requested one"
    );
    assert_eq!(
        at.fetch(6, new, old),
        (epochs::NONE, (old, 5), vec![]),
        "no record of that epoch was there"
    );
    assert_eq!(at.fetch(5, new, old), (epochs::NONE, (-1, -1), vec![new; 3]));
    assert_eq!(at.current_leader, (-1, -1), "no leader hint on success");
    let other =
        rest.iter().find(|server| ***server != servers[now.0 as usize - 1]).expect("there are two");
    let mut follower = epochs::PartitionClient::new(other, "everywhere");
    assert_eq!(follower.end_of(old, new).0, epochs::NOT_LEADER_OR_FOLLOWER);
    assert_eq!(follower.fetch(0, new, -1).0, epochs::NOT_LEADER_OR_FOLLOWER);
    assert_eq!(follower.current_leader, now, "the follower returns a leader hint");
    ids::follower_returns_leader_hint(other, "everywhere", now, &servers[now.0 as usize - 1]);
    // A restarted node learns the new epoch, and epochs survive a restart of all nodes.
    nodes[before.0 as usize - 1].serve();
    nodes.settle();
    let again =
        epochs::PartitionClient::new(&servers[before.0 as usize - 1], "everywhere").leader();
    assert!(again.1 >= new, "{again:?} after {now:?}");
    nodes.kill();
    nodes.serve();
    nodes.settle();
    let result = epochs::PartitionClient::new(&servers[0], "everywhere").leader_after((-1, new));
    assert!(result.1 > new);
    // Try all nodes, since leadership may be moving to the preferred leader.
    let ends = [old, new].map(|epoch| {
        until("a node leads", || {
            let end_of = |server: &String| {
                epochs::PartitionClient::new(server, "everywhere").end_of(epoch, -1)
            };
            servers.iter().map(end_of).find(|end| end.0 == epochs::NONE).ok_or_else(String::new)
        })
    });
    assert_eq!(
        ends,
        [(epochs::NONE, old, 5), (epochs::NONE, new, 8)],
        "epoch end offsets survive a restart"
    );
    for client in ["java", "librdkafka"] {
        let mut gone = 0;
        let mut kill = |line: &str| {
            gone = line.parse::<usize>().expect("the number of a node") - 1;
            nodes[gone].kill();
        };
        match client {
            "java" => java::CLIENT.run_with("Epochs", &[&servers.join(",")], &mut kill),
            _ => python("epochs.py", &[&servers.join(",")]).run_with(&mut kill),
        }
        nodes[gone].serve();
        nodes.settle();
    }
}
