//! Kafka protocol tests against a real server, with raw requests and real clients such as Debian's
//! kcat (librdkafka 2.0.2, which is strict about protocol errors).

mod authorization;
mod churn;
mod commits;
mod controller_failover;
mod epochs;
mod error_codes;
mod ids;
mod java;
mod kcat;
mod late;
mod outlive;
pub(crate) mod python;
mod racks;
mod raw;
mod records;
pub(crate) mod secure;
mod sessions;
mod unacknowledged;

use crate::node::Node;
use churn::GroupProtocol;
use kafka_protocol::{
    messages::{MetadataRequest, TopicName, metadata_request::MetadataRequestTopic},
    protocol::StrBytes,
};
use kcat::{Kcat, listed};
use millpond_client::{Client, NewTopic, ProducerRecord};
use raw::Raw;
use std::time::{Duration, Instant};

async fn client(node: &Node) -> Client {
    Client::builder()
        .bootstrap(&node.address())
        .client_id("tests")
        .connect()
        .await
        .expect("it serves")
}

/// Waits until each of the nodes has a replica of everything.
async fn wait_fully_replicated(client: &Client) {
    let end = Instant::now() + Duration::from_secs(60);
    // A replica that is assigned may not vote yet, so its partition would not survive a failure.
    while !client.admin().describe_cluster().await.is_ok_and(|state| {
        state.nodes.iter().all(|node| node.up && node.replicas >= state.partitions)
            && state.leaderless.is_empty()
            && state.under_replicated.is_empty()
    }) {
        assert!(Instant::now() < end, "timed out waiting for full replication");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

/// Starts a fully replicated three-node cluster. Returns the nodes, their addresses and a client.
async fn three_node_cluster() -> (Vec<Node>, Vec<String>, Client) {
    let mut nodes = vec![Node::start()];
    while nodes.len() < 3 {
        let next = Node::join(&nodes[0]);
        nodes.push(next);
    }
    let servers = nodes.iter().map(Node::address).collect();
    let client = client(&nodes[0]).await;
    wait_fully_replicated(&client).await;
    (nodes, servers, client)
}

/// Keys, nulls, headers (including a duplicate), timestamps and offsets are the same through both
/// protocols.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn kafka_clients_and_native_ones_read_what_the_other_wrote() {
    let node = Node::start();
    let kcat = Kcat::new(&node.address());
    let client = client(&node).await;
    client.admin().create_topic(NewTopic::new("both").partitions(1)).await.expect("created");
    kcat.produce(
        &["-t", "both", "-K:", "-Z", "-H", "trace=7", "-H", "trace=8"],
        "one:first\ntwo:\n",
    );
    let producer = client.producer().build().await.expect("built");
    let record = ProducerRecord::to("both")
        .key(b"three")
        .value(b"third")
        .timestamp_ms(1_700_000_000_123)
        .header("from", b"here");
    producer.send(record).await.expect("sent").await.expect("delivered");

    let mut replay = client.replay("both").records().await.expect("begun");
    let mut seen = Vec::new();
    while let Some(record) = replay.next().await {
        let record = record.expect("read");
        let headers: Vec<String> =
            record.headers().map(|h| format!("{}={}", text(Some(h.key)), text(h.value))).collect();
        seen.push(format!(
            "{} {} {} {}",
            record.offset(),
            text(record.key()),
            text(record.value()),
            headers.join(",")
        ));
    }
    assert_eq!(
        seen,
        ["0 one first trace=7,trace=8", "1 two null trace=7,trace=8", "2 three third from=here"]
    );

    let read = kcat.consume(&["-t", "both", "-Z", "-f", "%o %k %s %h\n"]);
    assert_eq!(
        read,
        "0 one first trace=7,trace=8\n1 two NULL trace=7,trace=8\n2 three third from=here\n"
    );
    assert_eq!(kcat.consume(&["-t", "both", "-o", "2", "-f", "%o %T\n"]), "2 1700000000123\n");
    assert_eq!(
        kcat.query("both:0:1700000000123"),
        "both [0] offset 0\n",
        "the first record that is not older"
    );
}

fn text(bytes: Option<impl AsRef<[u8]>>) -> String {
    bytes
        .map_or_else(|| "null".into(), |bytes| String::from_utf8_lossy(bytes.as_ref()).into_owned())
}

/// Acknowledged records survive SIGKILL with every codec, `acks=1` and `acks=all`, an idempotent
/// producer, and multiple batches.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn acknowledged_kcat_records_survive_a_kill() {
    let mut node = Node::start();
    let kcat = Kcat::new(&node.address());
    let numbers: String = (0..20_000).map(|n| format!("{n}\n")).collect();
    let settings: [&[&str]; 7] = [
        &["-X", "acks=all"],
        &["-X", "acks=1"],
        &["-X", "enable.idempotence=true"],
        &["-z", "gzip"],
        &["-z", "snappy"],
        &["-z", "lz4"],
        &["-z", "zstd"],
    ];
    for (n, setting) in settings.iter().enumerate() {
        kcat.produce(&[&["-t", &format!("topic-{n}")], *setting].concat(), &numbers);
    }
    node.kill();
    node.serve();
    for n in 0..settings.len() {
        let read = kcat.consume(&["-t", &format!("topic-{n}")]);
        assert!(
            read == numbers,
            "topic {n}: {} lines of {}",
            read.lines().count(),
            numbers.lines().count()
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn topics_are_auto_created_and_listed_with_their_partitions() {
    let node = Node::start();
    let kcat = Kcat::new(&node.address());
    let client = client(&node).await;
    client.admin().create_topic(NewTopic::new("wide").partitions(12)).await.expect("created");
    kcat.produce(&["-t", "made"], "x\n");
    let topics = listed(&kcat.list());
    assert_eq!(topics.get("wide"), Some(&12));
    assert_eq!(topics.get("made"), Some(&1));
    // Records without a key go anywhere, those of one key to one partition.
    kcat.produce(
        &["-t", "wide", "-K:"],
        &(0..600).map(|n| format!("key-{}:{n}\n", n % 60)).collect::<String>(),
    );
    let read = kcat.consume(&["-t", "wide", "-f", "%p %k\n"]);
    let mut places: Vec<&str> = read.lines().collect();
    assert_eq!(places.len(), 600);
    places.sort_unstable();
    places.dedup();
    assert_eq!(places.len(), 60, "each key in one partition");
}

/// librdkafka consumer groups with eager and cooperative rebalancing.
#[test]
fn librdkafka_groups_rebalance_resume_and_are_administered() {
    let node = Node::start();
    for strategy in ["range", "cooperative-sticky"] {
        python::run("confluent.py", &[&node.address(), strategy]);
    }
}

/// Offset commits with and without members, in transactions and outside of them.
#[test]
fn offset_commits_are_accepted_as_by_kafka() {
    let node = Node::start();
    commits::commit_validation_matches_kafka(&node.address());
    commits::negative_offsets_are_kept(&node.address());
    commits::producer_reinitialization_matches_kafka(&node.address());
    python::run("assigned.py", &[&node.address()]);
}

/// A clean shutdown persists which members have left.
#[test]
fn a_restarted_node_does_not_wait_for_members_that_had_left() {
    let mut node = Node::start();
    python::run_with("leaves.py", &[&node.address()], |_| {
        let mut child = node.child.take().expect("it runs");
        let result = std::process::Command::new("kill").arg(child.id().to_string()).status();
        assert!(
            result.is_ok_and(|result| result.success()) && child.wait().expect("it ends").success()
        );
        node.serve();
    });
}

/// Consumer groups of the Java client, including static members.
#[test]
fn java_groups_rebalance_resume_and_are_administered() {
    let node = Node::start();
    for assignor in ["RangeAssignor", "CooperativeStickyAssignor"] {
        java::CLIENT.run("Groups", &[&node.address(), assignor]);
    }
}

/// librdkafka groups with server-side assignment (KIP-848): both assignors, regex subscriptions,
/// and a SIGKILL.
#[test]
fn librdkafka_kip_848_groups_survive_a_kill() {
    let mut node = Node::start();
    for assignor in ["uniform", "range"] {
        python::run_with("confluent.py", &[&node.address(), assignor, "consumer"], |_| {
            node.kill();
            node.serve();
        });
    }
}

/// KIP-848 groups of the Java client, including static members and member epochs.
#[test]
fn java_kip_848_groups_survive_a_kill() {
    let mut node = Node::start();
    for assignor in ["uniform", "range"] {
        java::CLIENT.run_with("Groups", &[&node.address(), assignor, "consumer"], |_| {
            node.kill();
            node.serve();
        });
    }
}

/// Java client with transaction protocol version 2 (KIP-890): isolation, fencing, offset commits,
/// timeouts and admin queries.
#[test]
fn transactions_of_the_java_client() {
    let node = Node::start();
    java::CLIENT.run("Transactions", &[&node.address(), "java", "1"]);
}

/// These clients use transaction protocol version 1.
#[test]
fn transactions_of_librdkafka_kafka_python_and_aiokafka() {
    let node = Node::start();
    for program in ["transactions.py", "kafka_python_transactions.py", "aiokafka_transactions.py"] {
        python::run(program, &[&node.address(), program.split('_').next().unwrap_or("tag")]);
    }
}

/// A raw client sends delayed transactional requests.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn late_transactional_requests_have_no_effect() {
    let node = Node::start();
    for topic in ["late", "given-up", "torn"] {
        client(&node)
            .await
            .admin()
            .create_topic(NewTopic::new(topic).partitions(1))
            .await
            .expect("created");
    }
    tokio::task::spawn_blocking(move || {
        late::late_write_is_not_part_of_the_next_transaction(&node.address(), "late");
        late::aborted_transaction_is_reported_once(&node.address(), "given-up");
        late::external_markers_cannot_break_atomicity(&node.address(), "torn");
    })
    .await
    .expect("it ends");
}

/// Native clients read only committed records by default.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn native_clients_read_what_transactions_of_kafka_have_committed() {
    let node = Node::start();
    let client = client(&node).await;
    client.admin().create_topic(NewTopic::new("committed").partitions(1)).await.expect("created");
    late::native_clients_read_what_was_committed(&node.address(), &client, "committed").await;
}

/// Returns whether to run the full suite (`make kafka-compat`) instead of the short one.
fn is_full_suite() -> bool {
    std::env::var("KAFKA_COMPAT").is_ok_and(|what| what == "all")
}

/// Kafka Streams counts words exactly once, though the server is killed in the middle.
#[test]
fn kafka_streams_counts_exactly_once_over_a_kill() {
    let mut node = Node::start();
    let dir = tempfile::tempdir().expect("a directory");
    for n in 0..if is_full_suite() { 5 } else { 1 } {
        let at = dir.path().join(n.to_string()).display().to_string();
        java::STREAMS.run_with(
            "WordCount",
            &[&node.address(), &format!("words-{n}"), &at, "1"],
            |_| {
                node.kill();
                node.serve();
            },
        );
    }
}

/// One of three nodes is killed during a transactional consume-transform-produce loop. Each record
/// must appear in the output once and in order. Then the clients' transaction tests run on the
/// cluster; those of the pure Python clients only in the full suite.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn transactions_outlive_a_node() {
    let (mut nodes, servers, admin) = three_node_cluster().await;
    let servers = servers.join(",");
    let (kills, records, program_count) =
        if is_full_suite() { (9, "3000", 3) } else { (1, "1500", 1) };
    for n in 0..kills {
        let victim = &mut nodes[n % 3];
        python::run_with("exactly_once.py", &[&servers, &format!("once-{n}"), records], |_| {
            victim.kill()
        });
        victim.serve();
        wait_fully_replicated(&admin).await;
    }
    java::CLIENT.run("Transactions", &[&servers, "java", "3"]);
    let programs = ["transactions.py", "kafka_python_transactions.py", "aiokafka_transactions.py"];
    for program in &programs[..program_count] {
        python::run(program, &[&servers, program.split('_').next().unwrap_or("tag"), "3"]);
    }
}

/// kcat, current librdkafka, and Java with both group protocols run while three nodes are killed in
/// turn.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clients_outlive_nodes() {
    let (mut nodes, servers, client) = three_node_cluster().await;
    outlive::all_clients(&mut nodes, &servers.join(","), &client, is_full_suite()).await;
}

#[test]
fn topics_are_administered_by_the_java_client() {
    let node = Node::start();
    java::CLIENT.run("Administration", &[&node.address(), "1"]);
}

#[test]
fn kafka_python_and_aiokafka_groups_rebalance_and_resume() {
    let node = Node::start();
    python::run("kafka_python.py", &[&node.address()]);
    python::run("aiokafka_group.py", &[&node.address()]);
}

/// Kafka Connect stores its state in compacted topics and uses its own group protocol. After the
/// server is killed, a second worker resumes where the first stopped.
#[test]
fn kafka_connect_copies_files_and_resumes() {
    let mut node = Node::start();
    let dir = tempfile::tempdir().expect("a directory");
    let at = dir.path().display().to_string();
    java::TOOLS.run("Connect", &[&node.address(), &at, "0", "1000"]);
    node.kill();
    node.serve();
    java::TOOLS.run("Connect", &[&node.address(), &at, "1000", "2000"]);
}

/// Kills the group coordinator of a three-node cluster, once per group protocol. Consumption
/// continues with no rebalance, loss or duplicates.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn group_survives_coordinator_failure() {
    let (mut nodes, servers, _) = three_node_cluster().await;
    for sort in ["classic", "consumer"] {
        python::run_with("failover.py", &[&servers.join(","), sort], |line| {
            let coordinator: usize = line.parse().expect("the number of a node");
            nodes[coordinator - 1].kill();
        });
        nodes.iter_mut().filter(|node| node.child.is_none()).for_each(Node::serve);
    }
    // Any node accepts requests that only one node can execute.
    for node in &nodes {
        java::CLIENT.run("Administration", &[&node.address(), "3"]);
    }
    java::TOOLS.run("Tools", &[&servers.join(","), "3"]);
}

/// A single node reports its leader epoch and that epoch's end offset, and rejects other epochs.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_epochs_are_reported_and_checked() {
    let node = Node::start();
    client(&node)
        .await
        .admin()
        .create_topic(NewTopic::new("alone").partitions(1))
        .await
        .expect("created");
    tokio::task::spawn_blocking(move || {
        epochs::single_node_has_one_epoch(&node.address(), "alone")
    })
    .await
    .expect("it ends");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn forwarded_catalog_change_is_retried_on_the_next_leader() {
    let (nodes, servers, _) = three_node_cluster().await;
    controller_failover::forwarded_changes_survive_leader_failure(nodes, &servers);
}

/// Kills the leader in a three-node cluster.
///
/// All nodes, with or without a replica, report the same leader and epoch. The epoch increases, and
/// each epoch's offset range is known. Clients keep reading; those that resume from an earlier
/// epoch request its end offset.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_epoch_increases_on_failover_and_clients_keep_reading() {
    let (mut nodes, servers, admin) = three_node_cluster().await;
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
    wait_fully_replicated(&admin).await;
    let again =
        epochs::PartitionClient::new(&servers[before.0 as usize - 1], "everywhere").leader();
    assert!(again.1 >= new, "{again:?} after {now:?}");
    nodes.iter_mut().for_each(Node::kill);
    let started: Vec<_> = nodes.iter_mut().map(Node::launch).collect();
    started
        .iter()
        .for_each(|line| drop(line.recv_timeout(Duration::from_secs(60)).expect("it starts")));
    let admin = client(&nodes[0]).await;
    wait_fully_replicated(&admin).await;
    let result = epochs::PartitionClient::new(&servers[0], "everywhere").leader_after((-1, new));
    assert!(result.1 > new);
    // Try all nodes, since leadership may be moving to the preferred leader.
    let ends = [old, new].map(|epoch| {
        let mut responses = servers
            .iter()
            .cycle()
            .take(3 * 1_000)
            .map(|server| epochs::PartitionClient::new(server, "everywhere").end_of(epoch, -1));
        responses.find(|result| result.0 == epochs::NONE).expect("a leader")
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
            _ => python::run_with("epochs.py", &[&servers.join(",")], &mut kill),
        }
        nodes[gone].serve();
        wait_fully_replicated(&admin).await;
    }
}

/// A client that uses topic IDs does not confuse a topic with a recreated one of the same name.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn recreated_topic_has_a_new_id() {
    let node = Node::start();
    let admin = client(&node).await;
    let make = async || {
        admin.admin().create_topic(NewTopic::new("again").partitions(1)).await.expect("created")
    };
    make().await;
    tokio::task::block_in_place(|| {
        ids::old_id_does_not_match_recreated_topic(&node.address(), "again", || {
            tokio::runtime::Handle::current().block_on(async {
                admin.admin().delete_topic("again", false).await.expect("deleted");
                make().await;
            });
        });
    });
}

/// Fetch sessions with raw requests: unchanged partitions are omitted, and an unknown session is an
/// error.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn fetch_sessions_return_only_changes() {
    let node = Node::start();
    client(&node)
        .await
        .admin()
        .create_topic(NewTopic::new("kept").partitions(3))
        .await
        .expect("created");
    tokio::task::spawn_blocking(move || {
        sessions::only_changes_are_returned(&node.address(), "kept")
    })
    .await
    .expect("it ends");
}

/// The Java client reads 200 partitions in a fetch session. Its requests stay small, and it
/// continues after the session is lost with the connection.
#[test]
fn the_java_client_reads_in_a_session() {
    let mut node = Node::start();
    java::CLIENT.run_with("Sessions", &[&node.address()], |_| {
        node.kill();
        node.serve();
    });
}

/// Runs Kafka's command line tools against a single node.
#[test]
fn kafkas_command_line_tools_work() {
    let node = Node::start();
    java::TOOLS.run("Tools", &[&node.address(), "1"]);
}

/// Under heavy churn, no partition ever has two owners, every partition ends up with one, and
/// surviving members keep reading.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn kip_848_assignment_stays_exclusive_under_churn() {
    const PARTITIONS: u32 = 200;
    let node = Node::start();
    client(&node)
        .await
        .admin()
        .create_topic(NewTopic::new("wide").partitions(PARTITIONS))
        .await
        .expect("created");
    let mut raw = Raw::connect(&node.address());
    let named = MetadataRequestTopic::default()
        .with_name(Some(TopicName(StrBytes::from_static_str("wide"))));
    let result = raw
        .call(12, &MetadataRequest::default().with_topics(Some(vec![named])))
        .expect("a response");
    let topic_id = result.topics[0].topic_id;
    assert!(!topic_id.is_nil());
    // Lookup by ID finds the topic, and fails for an unknown ID.
    let by_id = |id| MetadataRequestTopic::default().with_topic_id(id).with_name(None);
    let unknown_id = TryFrom::try_from(vec![7; 16]).expect("sixteen bytes");
    let result = raw
        .call(
            12,
            &MetadataRequest::default().with_topics(Some(vec![by_id(topic_id), by_id(unknown_id)])),
        )
        .expect("a response");
    assert_eq!(result.topics[0].name.as_ref().map(|name| name.as_str()), Some("wide"));
    assert_eq!(result.topics[0].partitions.len(), PARTITIONS as usize);
    assert_eq!((result.topics[1].error_code, &result.topics[1].name), (100, &None));
    tokio::task::spawn_blocking(move || {
        churn::run(&node, "wide", PARTITIONS, GroupProtocol::Consumer(topic_id.into_bytes()))
    })
    .await
    .expect("it ends");
}

/// The churn test for classic groups with cooperative rebalancing.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn classic_assignment_stays_exclusive_under_churn() {
    let node = Node::start();
    tokio::task::spawn_blocking(move || churn::run(&node, "wide", 200, GroupProtocol::Classic))
        .await
        .expect("it ends");
}

/// A kcat group resumes after the node is killed, and the native client sees its committed offsets.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn kcat_group_resumes_after_a_kill() {
    let mut node = Node::start();
    let kcat = Kcat::new(&node.address());
    kcat.produce(&["-t", "numbers"], &(0..100).map(|n| format!("{n}\n")).collect::<String>());
    let first = kcat.group("cats", &["numbers"]);
    assert_eq!(first.lines().count(), 100);
    node.kill();
    node.serve();
    kcat.produce(&["-t", "numbers"], "100\n101\n");
    assert_eq!(kcat.group("cats", &["numbers"]), "100\n101\n");
    let described = client(&node)
        .await
        .admin()
        .describe_group("cats")
        .await
        .expect("the group has committed offsets");
    assert_eq!(
        described
            .offsets
            .iter()
            .filter_map(|at| at.position.as_ref())
            .map(|p| p.offset)
            .sum::<u64>(),
        102
    );
}

/// Responses are in request order, even if the requests arrive one byte at a time.
#[test]
fn responses_are_in_request_order() {
    let node = Node::start();
    let mut raw = Raw::connect(&node.address());
    let mut all = Vec::new();
    for number in 0..20 {
        all.extend(if number % 3 == 0 {
            raw::metadata(number)
        } else {
            raw::api_versions(number, 3)
        });
    }
    for byte in &all {
        raw.send(&[*byte]);
    }
    for number in 0..20 {
        assert_eq!(raw.receive().expect("a response").0, number);
    }
    // Trailing bytes are ignored, as in Kafka: librdkafka 2.16 sends three extra bytes after a
    // request for all topics.
    raw.send(&raw::request(20, 3, 4, &[0, 0, 0, 0, 1, 9, 9, 9]));
    assert_eq!(raw.receive().expect("a response").0, 20);
    // An unknown version gets a version 0 response that lists the supported versions (KIP-511).
    raw.send(&raw::api_versions(77, 99));
    let (number, body) = raw.receive().expect("a response");
    assert_eq!((number, &body[..2]), (77, &[0, 35][..]));
}

/// A malformed request closes its connection and does not affect others.
#[test]
fn malformed_request_closes_only_its_connection() {
    let node = Node::start();
    let mut bystander = Raw::connect(&node.address());
    let hello = raw::api_versions(1, 3);
    let frames: Vec<(&str, Vec<u8>)> = vec![
        ("no length", [&[0, 0, 0, 0][..], &hello[4..]].concat()),
        ("a negative length", [&[0xff, 0xff, 0xff, 0xff][..], &hello[4..]].concat()),
        ("a length of 2 GiB", [&[0x7f, 0xff, 0xff, 0xff][..], &hello[4..]].concat()),
        ("an API that is not known", raw::request(1, 254, 0, &[])),
        ("an unsupported API", raw::request(1, 17, 0, &[])),
        ("an unsupported version", raw::request(1, 3, 99, &[])),
        ("a truncated body", raw::request(1, 3, 4, &[0, 0, 0, 9])),
        ("i32::MAX topics", raw::request(1, 3, 4, &[0x7f, 0xff, 0xff, 0xff])),
        (
            "as many topics to list offsets of",
            raw::request(1, 2, 1, &[0xff, 0xff, 0xff, 0xff, 0x7f, 0xff, 0xff, 0xff]),
        ),
        ("as many topics to create", raw::request(1, 19, 2, &[0x7f, 0xff, 0xff, 0xff])),
        (
            "as many partitions to produce to",
            raw::request(1, 0, 3, &[0xff, 0xff, 0, 1, 0, 0, 0, 9, 0x7f, 0xff, 0xff, 0xff]),
        ),
    ];
    for (what, bytes) in frames {
        let mut raw = Raw::connect(&node.address());
        raw.send(&hello);
        assert_eq!(raw.receive().map(|(number, _)| number), Some(1), "{what}");
        raw.send(&bytes);
        assert!(raw.receive().is_none(), "{what}: the connection was not closed");
        bystander.send(&raw::api_versions(5, 3));
        assert_eq!(
            bystander.receive().map(|(number, _)| number),
            Some(5),
            "{what}: others are served"
        );
    }
    // Clients that stall mid-request and then disconnect do not block others.
    let began = Instant::now();
    let silent: Vec<Raw> = (0..200)
        .map(|n| {
            let mut raw = Raw::connect(&node.address());
            raw.send(&hello[..1 + n % (hello.len() - 1)]);
            raw
        })
        .collect();
    bystander.send(&raw::metadata(6));
    assert_eq!(bystander.receive().map(|(number, _)| number), Some(6));
    drop(silent);
    assert!(began.elapsed() < Duration::from_secs(30));
}

/// Java, current and Debian librdkafka, kafka-python, aiokafka and the native client, on three
/// nodes.
#[test]
fn all_clients_support_tls() {
    secure::all_clients_speak_tls();
}

/// Java, on three nodes with ACLs.
#[test]
fn users_are_authorized_by_acls() {
    secure::acls_are_enforced();
}

/// Java, Debian's librdkafka and the CLI.
#[test]
fn clients_authenticate_with_certificates() {
    secure::certificate_authentication();
}

/// The Kafka clients with SCRAM-SHA-256, SCRAM-SHA-512 and PLAIN.
#[test]
fn all_clients_authenticate_with_sasl() {
    secure::sasl_authentication();
}

/// Batch headers are not trusted: records are validated before they are acknowledged.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn produced_batches_are_validated() {
    let node = Node::start();
    let client = client(&node).await;
    let topics = [
        NewTopic::new("plain"),
        NewTopic::new("timeless"),
        NewTopic::new("stamped").set("message.timestamp.type", "LogAppendTime"),
        NewTopic::new("compacted").set("cleanup.policy", "compact"),
    ];
    for topic in topics {
        client.admin().create_topic(topic).await.expect("created");
    }
    let server = node.address();
    let checks = move || {
        records::malformed_batches_are_refused(&server, "plain");
        records::timestamps_far_from_the_clock_are_refused(&server, "plain", "stamped");
        records::compacted_topics_refuse_records_without_a_key(&server, "compacted");
        records::a_missing_largest_timestamp_is_computed(&server, "timeless");
    };
    tokio::task::spawn_blocking(checks).await.expect("all hold");
}
