//! Kafka protocol tests against a real server, with raw requests and real clients such as Debian's
//! kcat (librdkafka 2.0.2, which is strict about protocol errors).

mod authorization;
mod churn;
mod commits;
mod controller_failover;
mod epochs;
mod error_codes;
mod failover;
mod ids;
mod java;
mod late;
mod outlive;
mod racks;
mod raw;
mod records;
mod secure;
mod sessions;
mod unacknowledged;

use crate::harness::{
    Node,
    kcat::{Kcat, listed},
    program::Program,
};
use churn::GroupProtocol;
use kafka_protocol::{
    messages::{MetadataRequest, TopicName, metadata_request::MetadataRequestTopic},
    protocol::StrBytes,
};
use millpond_client::{NewTopic, ProducerRecord};
use raw::Raw;

fn python(script: &str, args: &[&str]) -> Program {
    Program::python("kafka", script, args)
}

/// Keys, nulls, headers (including a duplicate), timestamps and offsets are the same through both
/// protocols.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn kafka_clients_and_native_ones_read_what_the_other_wrote() {
    let node = Node::start();
    let kcat = Kcat::new(&node.address());
    let client = node.client().await;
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
    let client = node.client().await;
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
        python("confluent.py", &[&node.address(), strategy]).run();
    }
}

/// Offset commits with and without members, in transactions and outside of them.
#[test]
fn offset_commits_are_accepted_as_by_kafka() {
    let node = Node::start();
    commits::commit_validation_matches_kafka(&node.address());
    commits::negative_offsets_are_kept(&node.address());
    commits::producer_reinitialization_matches_kafka(&node.address());
    python("assigned.py", &[&node.address()]).run();
}

/// A clean shutdown persists which members have left.
#[test]
fn a_restarted_node_does_not_wait_for_members_that_had_left() {
    let mut node = Node::start();
    python("leaves.py", &[&node.address()]).run_with(|_| {
        node.stop();
        node.serve();
    });
}

/// librdkafka groups with server-side assignment (KIP-848): both assignors, regex subscriptions,
/// and a SIGKILL.
#[test]
fn librdkafka_kip_848_groups_survive_a_kill() {
    let mut node = Node::start();
    for assignor in ["uniform", "range"] {
        python("confluent.py", &[&node.address(), assignor, "consumer"]).run_with(|_| {
            node.kill();
            node.serve();
        });
    }
}

/// These clients use transaction protocol version 1.
#[test]
fn transactions_of_librdkafka_kafka_python_and_aiokafka() {
    let node = Node::start();
    for program in ["transactions.py", "kafka_python_transactions.py", "aiokafka_transactions.py"] {
        python(program, &[&node.address(), program.split('_').next().unwrap_or("tag")]).run();
    }
}

/// A raw client sends delayed transactional requests.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn late_transactional_requests_have_no_effect() {
    let node = Node::start();
    for topic in ["late", "given-up", "torn"] {
        node.client()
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
    let client = node.client().await;
    client.admin().create_topic(NewTopic::new("committed").partitions(1)).await.expect("created");
    late::native_clients_read_what_was_committed(&node.address(), &client, "committed").await;
}

/// Returns whether to run the full suite (`make kafka-compat`) instead of the short one.
fn is_full_suite() -> bool {
    std::env::var("KAFKA_COMPAT").is_ok_and(|what| what == "all")
}

#[test]
fn kafka_python_and_aiokafka_groups_rebalance_and_resume() {
    let node = Node::start();
    python("kafka_python.py", &[&node.address()]).run();
    python("aiokafka_group.py", &[&node.address()]).run();
}

/// A single node reports its leader epoch and that epoch's end offset, and rejects other epochs.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_epochs_are_reported_and_checked() {
    let node = Node::start();
    node.client()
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

/// A client that uses topic IDs does not confuse a topic with a recreated one of the same name.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn recreated_topic_has_a_new_id() {
    let node = Node::start();
    let admin = node.client().await;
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
    node.client()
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

/// Under heavy churn, no partition ever has two owners, every partition ends up with one, and
/// surviving members keep reading.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn kip_848_assignment_stays_exclusive_under_churn() {
    const PARTITIONS: u32 = 200;
    let node = Node::start();
    node.client()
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
    let described = node
        .client()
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
}

/// Batch headers are not trusted: records are validated before they are acknowledged.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn produced_batches_are_validated() {
    let node = Node::start();
    let client = node.client().await;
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
