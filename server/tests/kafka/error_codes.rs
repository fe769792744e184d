//! Error codes of administrative requests, as Apache Kafka 4.1 returns them.
//!
//! To check the tables against Kafka, set `KAFKA_REFERENCE` to the HOST:PORT of a single broker
//! with ID 1 and default settings.

use crate::{harness::Node, kafka::raw::Raw};
use kafka_protocol::{
    messages::{
        alter_client_quotas_request as aq, alter_configs_request as ac,
        alter_partition_reassignments_request as ap, alter_user_scram_credentials_request as au,
        create_partitions_request as cp, create_topics_request as ct, delete_records_request as dr,
        delete_topics_request as dt, describe_client_quotas_request as dq,
        describe_configs_request as dc, describe_topic_partitions_request as tp,
        describe_user_scram_credentials_request as du, elect_leaders_request as el,
        incremental_alter_configs_request as ic, metadata_request as md, *,
    },
    protocol::StrBytes,
};

const NONE: i16 = 0;
const OFFSET_OUT_OF_RANGE: i16 = 1;
const UNKNOWN_TOPIC_OR_PARTITION: i16 = 3;
const INVALID_TOPIC_EXCEPTION: i16 = 17;
const UNSUPPORTED_SASL_MECHANISM: i16 = 33;
const UNSUPPORTED_VERSION: i16 = 35;
const TOPIC_ALREADY_EXISTS: i16 = 36;
const INVALID_PARTITIONS: i16 = 37;
const INVALID_REPLICATION_FACTOR: i16 = 38;
const INVALID_REPLICA_ASSIGNMENT: i16 = 39;
const INVALID_CONFIG: i16 = 40;
const INVALID_REQUEST: i16 = 42;
const POLICY_VIOLATION: i16 = 44;
const ELECTION_NOT_NEEDED: i16 = 84;
const NO_REASSIGNMENT_IN_PROGRESS: i16 = 85;
const RESOURCE_NOT_FOUND: i16 = 91;
const DUPLICATE_RESOURCE: i16 = 92;
const UNACCEPTABLE_CREDENTIAL: i16 = 93;
const UNKNOWN_TOPIC_ID: i16 = 100;

const TIMEOUT_MS: i32 = 10_000;
const TOPIC: i8 = 2;
const BROKER: i8 = 4;

fn text(text: &str) -> StrBytes {
    StrBytes::from_string(text.to_owned())
}

fn topic(name: &str) -> TopicName {
    TopicName(text(name))
}

/// The broker under test, and the mismatches found so far.
struct Broker {
    raw: Raw,
    is_reference: bool,
    faults: Vec<String>,
    _node: Option<Node>,
}

impl Broker {
    fn start() -> Self {
        let reference = std::env::var("KAFKA_REFERENCE").ok();
        let node = reference.is_none().then(Node::start);
        let address =
            node.as_ref().map_or_else(|| reference.clone().unwrap_or_default(), Node::address);
        Self {
            raw: Raw::connect(&address),
            is_reference: reference.is_some(),
            faults: Vec::new(),
            _node: node,
        }
    }

    /// Records a mismatch if the code is unexpected, or if `NONE` comes with an error message.
    fn expect(&mut self, what: &str, expected: i16, code: i16, message: Option<&StrBytes>) {
        // Kafka leaves the message empty in some responses.
        let is_silent = message.is_none_or(|message| self.is_reference && message.is_empty());
        if code != expected || (code == NONE && !is_silent) {
            self.faults.push(format!("{what}: {code} instead of {expected}, {message:?}"));
        }
    }

    fn end(self) {
        assert!(self.faults.is_empty(), "\n{}", self.faults.join("\n"));
    }

    fn call<R: kafka_protocol::protocol::Request>(
        &mut self,
        version: i16,
        request: &R,
    ) -> R::Response {
        self.raw.call(version, request).expect("a response")
    }

    fn create(
        &mut self,
        what: &str,
        expected: i16,
        topics: Vec<ct::CreatableTopic>,
        dry_run: bool,
    ) {
        let request = CreateTopicsRequest::default()
            .with_timeout_ms(TIMEOUT_MS)
            .with_validate_only(dry_run)
            .with_topics(topics);
        let response = self.call(7, &request);
        assert_eq!(response.topics.len(), 1, "{what}");
        self.expect(
            &format!("create {what}"),
            expected,
            response.topics[0].error_code,
            response.topics[0].error_message.as_ref(),
        );
    }

    /// Creates a one-partition topic and waits until it is visible. Kafka's brokers learn of it
    /// after the controller.
    fn create_and_wait(&mut self, name: &str) {
        self.create(name, NONE, vec![new(name)], false);
        let wanted = md::MetadataRequestTopic::default().with_name(Some(topic(name)));
        let request = MetadataRequest::default()
            .with_topics(Some(vec![wanted]))
            .with_allow_auto_topic_creation(false);
        while self.call(9, &request).topics[0].error_code == UNKNOWN_TOPIC_OR_PARTITION {}
    }
}

fn new(name: &str) -> ct::CreatableTopic {
    ct::CreatableTopic::default()
        .with_name(topic(name))
        .with_num_partitions(1)
        .with_replication_factor(1)
}

fn with(setting: &str, value: Option<&str>) -> ct::CreatableTopic {
    let config =
        ct::CreatableTopicConfig::default().with_name(text(setting)).with_value(value.map(text));
    new("new").with_configs(vec![config])
}

fn assigned(partitions: &[(i32, &[i32])]) -> ct::CreatableTopic {
    let assignment = |(partition, brokers): &(i32, &[i32])| {
        let brokers = brokers.iter().copied().map(BrokerId).collect();
        ct::CreatableReplicaAssignment::default()
            .with_partition_index(*partition)
            .with_broker_ids(brokers)
    };
    let topic = new("new").with_num_partitions(-1).with_replication_factor(-1);
    topic.with_assignments(partitions.iter().map(assignment).collect())
}

#[test]
fn topics_are_created_and_deleted_with_the_codes_of_kafka() {
    let mut broker = Broker::start();
    broker.create_and_wait("there");
    let long = "x".repeat(250);
    for (what, expected, topic) in [
        ("as it should be", NONE, new("new")),
        ("with a space", INVALID_TOPIC_EXCEPTION, new("a b")),
        ("without a name", INVALID_TOPIC_EXCEPTION, new("")),
        ("called ..", INVALID_TOPIC_EXCEPTION, new("..")),
        ("with a long name", INVALID_TOPIC_EXCEPTION, new(&long)),
        ("that exists", TOPIC_ALREADY_EXISTS, new("there").with_num_partitions(0)),
        ("of no partitions", INVALID_PARTITIONS, new("new").with_num_partitions(0)),
        ("of -2 partitions", INVALID_PARTITIONS, new("new").with_num_partitions(-2)),
        ("of many partitions", POLICY_VIOLATION, new("new").with_num_partitions(10_001)),
        (
            "of default partitions",
            NONE,
            new("new").with_num_partitions(-1).with_replication_factor(-1),
        ),
        ("of no replicas", INVALID_REPLICATION_FACTOR, new("new").with_replication_factor(0)),
        (
            "of more replicas than brokers",
            INVALID_REPLICATION_FACTOR,
            new("new").with_replication_factor(2),
        ),
        ("with an unknown setting", INVALID_CONFIG, with("no.such.setting", Some("1"))),
        (
            "with an unknown setting and no partitions",
            INVALID_CONFIG,
            with("no.such.setting", Some("1")).with_num_partitions(0),
        ),
        ("with a word for a number", INVALID_CONFIG, with("retention.ms", Some("week"))),
        ("with a setting out of bounds", INVALID_CONFIG, with("retention.ms", Some("-5"))),
        ("with a setting without a value", INVALID_CONFIG, with("retention.ms", None)),
        ("with a setting of an empty value", INVALID_CONFIG, with("retention.ms", Some(""))),
        ("with an unknown compression", INVALID_CONFIG, with("compression.type", Some("bzip2"))),
        ("with remote storage", INVALID_CONFIG, with("remote.storage.enable", Some("true"))),
        ("with assigned replicas", NONE, assigned(&[(0, &[1]), (1, &[1])])),
        (
            "with assigned and counted partitions",
            INVALID_REQUEST,
            assigned(&[(0, &[1])]).with_num_partitions(1),
        ),
        (
            "with assigned and counted replicas",
            INVALID_REQUEST,
            assigned(&[(0, &[1])]).with_replication_factor(1),
        ),
        ("on an unknown broker", INVALID_REPLICA_ASSIGNMENT, assigned(&[(0, &[9])])),
        ("on a broker twice", INVALID_REPLICA_ASSIGNMENT, assigned(&[(0, &[1, 1])])),
        ("on no broker", INVALID_REPLICA_ASSIGNMENT, assigned(&[(0, &[])])),
        (
            "with a partition assigned twice",
            INVALID_REPLICA_ASSIGNMENT,
            assigned(&[(0, &[1]), (0, &[1])]),
        ),
        ("without partition 1", INVALID_REPLICA_ASSIGNMENT, assigned(&[(0, &[1]), (2, &[1])])),
    ] {
        broker.create(what, expected, vec![topic], true);
    }
    broker.create("named twice", INVALID_REQUEST, vec![new("new"), new("new")], true);
    for (what, expected, names) in [
        ("unknown", UNKNOWN_TOPIC_OR_PARTITION, vec!["new"]),
        ("with a space", UNKNOWN_TOPIC_OR_PARTITION, vec!["a b"]),
        ("named twice", INVALID_REQUEST, vec!["there", "there"]),
        ("that is there", NONE, vec!["there"]),
    ] {
        let request = DeleteTopicsRequest::default().with_timeout_ms(TIMEOUT_MS);
        let response =
            broker.call(5, &request.with_topic_names(names.into_iter().map(topic).collect()));
        assert_eq!(response.responses.len(), 1, "{what}");
        broker.expect(
            &format!("delete {what}"),
            expected,
            response.responses[0].error_code,
            response.responses[0].error_message.as_ref(),
        );
    }
    broker.end();
}

#[test]
fn topics_are_deleted_by_their_ids() {
    let mut broker = Broker::start();
    broker.create_and_wait("there");
    let item = md::MetadataRequestTopic::default().with_name(Some(topic("there")));
    let id = broker.call(12, &MetadataRequest::default().with_topics(Some(vec![item]))).topics[0]
        .topic_id;
    let by = |name: Option<&str>, id| {
        dt::DeleteTopicState::default().with_name(name.map(topic)).with_topic_id(id)
    };
    let (nil, other) = (uuid::Uuid::nil(), uuid::Uuid::from_u128(5));
    for (what, expected, wanted) in [
        ("by an unknown id", UNKNOWN_TOPIC_ID, by(None, other)),
        ("by name and id", INVALID_REQUEST, by(Some("there"), id)),
        ("by nothing", INVALID_REQUEST, by(None, nil)),
        ("by its id", NONE, by(None, id)),
        ("by the id of a deleted topic", UNKNOWN_TOPIC_ID, by(None, id)),
        ("by an unknown name", UNKNOWN_TOPIC_OR_PARTITION, by(Some("there"), nil)),
    ] {
        let response = broker.call(
            6,
            &DeleteTopicsRequest::default().with_timeout_ms(TIMEOUT_MS).with_topics(vec![wanted]),
        );
        broker.expect(
            &format!("delete {what}"),
            expected,
            response.responses[0].error_code,
            response.responses[0].error_message.as_ref(),
        );
    }
    broker.end();
}

/// Clients fail immediately on an invalid name, but retry an unknown topic until they time out.
#[test]
fn metadata_rejects_invalid_topic_names() {
    let mut broker = Broker::start();
    for create in [true, false] {
        for (name, expected) in [
            ("a b", INVALID_TOPIC_EXCEPTION),
            ("", INVALID_TOPIC_EXCEPTION),
            (".", INVALID_TOPIC_EXCEPTION),
            ("unknown", if create { NONE } else { UNKNOWN_TOPIC_OR_PARTITION }),
        ] {
            if create && expected == NONE && broker.is_reference {
                continue; // It is created later.
            }
            let name = format!("{name}{}", if expected == NONE { "-made" } else { "" });
            let wanted = md::MetadataRequestTopic::default().with_name(Some(topic(&name)));
            let request = MetadataRequest::default()
                .with_topics(Some(vec![wanted]))
                .with_allow_auto_topic_creation(create);
            let code = broker.call(9, &request).topics[0].error_code;
            broker.expect(
                &format!("metadata of `{name}`, created: {create}"),
                expected,
                code,
                None,
            );
        }
    }
    for (name, expected) in
        [("a b", INVALID_TOPIC_EXCEPTION), ("unknown", UNKNOWN_TOPIC_OR_PARTITION)]
    {
        let wanted = tp::TopicRequest::default().with_name(topic(name));
        let request = DescribeTopicPartitionsRequest::default()
            .with_topics(vec![wanted])
            .with_response_partition_limit(10);
        let code = broker.call(0, &request).topics[0].error_code;
        broker.expect(&format!("partitions of `{name}`"), expected, code, None);
    }
    broker.end();
}

/// `--num-partitions` and `--auto-create-topics-enable`, which DescribeConfigs returns under
/// Kafka's names.
#[test]
fn topic_auto_creation_follows_node_settings() {
    for (options, expected, partitions) in [
        (["--num-partitions", "3"], NONE, 3),
        (["--auto-create-topics-enable", "false"], UNKNOWN_TOPIC_OR_PARTITION, 0),
    ] {
        let mut node = Node::new();
        node.args = options.map(str::to_owned).to_vec();
        node.serve();
        let mut raw = Raw::connect(&node.address());
        let wanted = md::MetadataRequestTopic::default().with_name(Some(topic("used")));
        let request = MetadataRequest::default()
            .with_topics(Some(vec![wanted]))
            .with_allow_auto_topic_creation(true);
        let used = raw.call(9, &request).expect("a response").topics.remove(0);
        assert_eq!((used.error_code, used.partitions.len()), (expected, partitions), "{options:?}");
        let resource = dc::DescribeConfigsResource::default()
            .with_resource_type(BROKER)
            .with_resource_name(text("1"));
        let request = DescribeConfigsRequest::default()
            .with_resources(vec![resource.with_configuration_keys(None)]);
        let configs = raw.call(4, &request).expect("a response").results.remove(0).configs;
        let name = options[0].trim_start_matches("--").replace('-', ".");
        let set = configs.iter().find(|config| *config.name == *name).expect("it is described");
        assert!(
            set.value.as_deref() == Some(options[1]) && set.read_only && set.config_source == 4,
            "{set:?}"
        );
    }
}

#[test]
fn partitions_are_added_with_the_codes_of_kafka() {
    let mut broker = Broker::start();
    broker.create_and_wait("grown");
    let on = |brokers: &[&[i32]]| {
        let one = |brokers: &&[i32]| {
            cp::CreatePartitionsAssignment::default()
                .with_broker_ids(brokers.iter().copied().map(BrokerId).collect())
        };
        Some(brokers.iter().map(one).collect())
    };
    for (what, expected, name, count, assignments) in [
        ("one more", NONE, "grown", 2, None),
        ("none", INVALID_PARTITIONS, "grown", 1, None),
        ("fewer", INVALID_PARTITIONS, "grown", -1, None),
        ("to an unknown topic", UNKNOWN_TOPIC_OR_PARTITION, "unknown", 2, None),
        ("assigned", NONE, "grown", 3, on(&[&[1], &[1]])),
        ("assigned in part", INVALID_REPLICA_ASSIGNMENT, "grown", 3, on(&[&[1]])),
        ("assigned to an unknown broker", INVALID_REPLICA_ASSIGNMENT, "grown", 2, on(&[&[7]])),
        ("assigned to a broker twice", INVALID_REPLICA_ASSIGNMENT, "grown", 2, on(&[&[1, 1]])),
        ("assigned to nothing", INVALID_REPLICA_ASSIGNMENT, "grown", 2, on(&[&[]])),
    ] {
        let item = cp::CreatePartitionsTopic::default()
            .with_name(topic(name))
            .with_count(count)
            .with_assignments(assignments);
        let request = CreatePartitionsRequest::default()
            .with_timeout_ms(TIMEOUT_MS)
            .with_topics(vec![item])
            .with_validate_only(true);
        let response = broker.call(3, &request);
        broker.expect(
            &format!("partitions, {what}"),
            expected,
            response.results[0].error_code,
            response.results[0].error_message.as_ref(),
        );
    }
    broker.end();
}

const SET: i8 = 0;
const DELETE: i8 = 1;
const APPEND: i8 = 2;

#[test]
fn settings_are_altered_with_the_codes_of_kafka() {
    let mut broker = Broker::start();
    broker.create_and_wait("set");
    for (what, expected, (kind, name), changes) in [
        ("a topic's", NONE, (TOPIC, "set"), vec![("retention.ms", SET, Some("5"))]),
        (
            "an unknown topic's",
            UNKNOWN_TOPIC_OR_PARTITION,
            (TOPIC, "unknown"),
            vec![("retention.ms", SET, Some("5"))],
        ),
        (
            "an impossible topic's",
            INVALID_TOPIC_EXCEPTION,
            (TOPIC, "a b"),
            vec![("retention.ms", SET, Some("5"))],
        ),
        (
            "an unknown one",
            INVALID_CONFIG,
            (TOPIC, "set"),
            vec![("no.such.setting", SET, Some("5"))],
        ),
        (
            "an unknown one that is deleted",
            NONE,
            (TOPIC, "set"),
            vec![("no.such.setting", DELETE, None)],
        ),
        (
            "to a word for a number",
            INVALID_CONFIG,
            (TOPIC, "set"),
            vec![("retention.ms", SET, Some("week"))],
        ),
        (
            "to an empty value",
            INVALID_CONFIG,
            (TOPIC, "set"),
            vec![("retention.ms", SET, Some(""))],
        ),
        ("to nothing", INVALID_REQUEST, (TOPIC, "set"), vec![("retention.ms", SET, None)]),
        (
            "a number that is appended to",
            INVALID_CONFIG,
            (TOPIC, "set"),
            vec![("retention.ms", APPEND, Some("5"))],
        ),
        (
            "a list that is appended to",
            NONE,
            (TOPIC, "set"),
            vec![("cleanup.policy", APPEND, Some("compact"))],
        ),
        (
            "one twice",
            INVALID_REQUEST,
            (TOPIC, "set"),
            vec![("retention.ms", SET, Some("5")), ("retention.ms", SET, Some("6"))],
        ),
        ("a broker's", INVALID_REQUEST, (BROKER, "1"), vec![("num.partitions", SET, Some("5"))]),
        (
            "all brokers'",
            INVALID_REQUEST,
            (BROKER, ""),
            vec![("auto.create.topics.enable", SET, Some("false"))],
        ),
        (
            "another broker's",
            INVALID_REQUEST,
            (BROKER, "9"),
            vec![("num.partitions", SET, Some("5"))],
        ),
        ("none of a broker", NONE, (BROKER, "1"), vec![]),
        ("of an unknown kind", INVALID_REQUEST, (99, "x"), vec![("a", SET, Some("b"))]),
    ] {
        let change = |(name, operation, value): &(&str, i8, Option<&str>)| {
            ic::AlterableConfig::default()
                .with_name(text(name))
                .with_config_operation(*operation)
                .with_value(value.map(text))
        };
        let resource = ic::AlterConfigsResource::default()
            .with_resource_type(kind)
            .with_resource_name(text(name));
        let request = IncrementalAlterConfigsRequest::default().with_validate_only(true);
        let response = broker.call(
            1,
            &request
                .with_resources(vec![resource.with_configs(changes.iter().map(change).collect())]),
        );
        let response = &response.responses[0];
        broker.expect(
            &format!("alter {what}"),
            expected,
            response.error_code,
            response.error_message.as_ref(),
        );
        if changes.iter().any(|(_, operation, _)| *operation != SET) {
            continue;
        }
        let config = |(name, _, value): &(&str, i8, Option<&str>)| {
            ac::AlterableConfig::default().with_name(text(name)).with_value(value.map(text))
        };
        let resource = ac::AlterConfigsResource::default()
            .with_resource_type(kind)
            .with_resource_name(text(name));
        let request = AlterConfigsRequest::default().with_validate_only(true);
        let response = broker.call(
            2,
            &request
                .with_resources(vec![resource.with_configs(changes.iter().map(config).collect())]),
        );
        let response = &response.responses[0];
        broker.expect(
            &format!("alter all, {what}"),
            expected,
            response.error_code,
            response.error_message.as_ref(),
        );
    }
    broker.end();
}

#[test]
fn settings_are_described_with_the_codes_of_kafka() {
    let mut broker = Broker::start();
    broker.create_and_wait("described");
    for (what, expected, kind, name) in [
        ("a topic", NONE, TOPIC, "described"),
        ("an unknown topic", UNKNOWN_TOPIC_OR_PARTITION, TOPIC, "unknown"),
        ("an impossible topic", INVALID_TOPIC_EXCEPTION, TOPIC, "a b"),
        ("a broker", NONE, BROKER, "1"),
        ("all brokers", NONE, BROKER, ""),
        ("another broker", INVALID_REQUEST, BROKER, "9"),
        ("no broker", INVALID_REQUEST, BROKER, "x"),
    ] {
        let resource = dc::DescribeConfigsResource::default()
            .with_resource_type(kind)
            .with_resource_name(text(name));
        let response = broker.call(
            4,
            &DescribeConfigsRequest::default()
                .with_resources(vec![resource.with_configuration_keys(None)]),
        );
        let result = &response.results[0];
        broker.expect(
            &format!("describe {what}"),
            expected,
            result.error_code,
            result.error_message.as_ref(),
        );
    }
    for (kinds, expected) in
        [(vec![], NONE), (vec![TOPIC, BROKER], NONE), (vec![99], UNSUPPORTED_VERSION)]
    {
        let response = broker
            .call(1, &ListConfigResourcesRequest::default().with_resource_types(kinds.clone()));
        broker.expect(
            &format!("resources of kinds {kinds:?}"),
            expected,
            response.error_code,
            None,
        );
    }
    broker.end();
}

#[test]
fn replicas_are_moved_and_records_deleted_with_the_codes_of_kafka() {
    let mut broker = Broker::start();
    broker.create_and_wait("moved");
    for (what, expected, name, partition, on) in [
        ("where it is", NONE, "moved", 0, Some(vec![1])),
        ("of an unknown topic", UNKNOWN_TOPIC_OR_PARTITION, "unknown", 0, Some(vec![1])),
        ("of an unknown partition", UNKNOWN_TOPIC_OR_PARTITION, "moved", 7, Some(vec![1])),
        ("to an unknown broker", INVALID_REPLICA_ASSIGNMENT, "moved", 0, Some(vec![9])),
        ("to one broker twice", INVALID_REPLICA_ASSIGNMENT, "moved", 0, Some(vec![1, 1])),
        ("to no broker", INVALID_REPLICA_ASSIGNMENT, "moved", 0, Some(vec![])),
        ("no longer", NO_REASSIGNMENT_IN_PROGRESS, "moved", 0, None),
    ] {
        let on = on.map(|on| on.into_iter().map(BrokerId).collect());
        let item =
            ap::ReassignablePartition::default().with_partition_index(partition).with_replicas(on);
        let item =
            ap::ReassignableTopic::default().with_name(topic(name)).with_partitions(vec![item]);
        let response = broker.call(
            0,
            &AlterPartitionReassignmentsRequest::default()
                .with_timeout_ms(TIMEOUT_MS)
                .with_topics(vec![item]),
        );
        broker.expect("reassignments", NONE, response.error_code, response.error_message.as_ref());
        let result = &response.responses[0].partitions[0];
        broker.expect(
            &format!("move {what}"),
            expected,
            result.error_code,
            result.error_message.as_ref(),
        );
    }
    let response = broker.call(
        0,
        &ListPartitionReassignmentsRequest::default().with_timeout_ms(TIMEOUT_MS).with_topics(None),
    );
    broker.expect("list reassignments", NONE, response.error_code, response.error_message.as_ref());
    for (what, expected, kind, name, partition) in [
        ("needlessly", ELECTION_NOT_NEEDED, 0, "moved", 0),
        ("uncleanly and needlessly", ELECTION_NOT_NEEDED, 1, "moved", 0),
        ("in an unknown topic", UNKNOWN_TOPIC_OR_PARTITION, 0, "unknown", 0),
        ("in an unknown partition", UNKNOWN_TOPIC_OR_PARTITION, 0, "moved", 9),
        ("in an unknown way", INVALID_REQUEST, 7, "moved", 0),
    ] {
        let item =
            el::TopicPartitions::default().with_topic(topic(name)).with_partitions(vec![partition]);
        let request =
            ElectLeadersRequest::default().with_timeout_ms(TIMEOUT_MS).with_election_type(kind);
        let response = broker.call(2, &request.with_topic_partitions(Some(vec![item])));
        let result = &response.replica_election_results[0].partition_result[0];
        broker.expect(
            &format!("elect {what}"),
            expected,
            result.error_code,
            result.error_message.as_ref(),
        );
    }
    for (what, expected, name, partition, offset) in [
        ("none", NONE, "moved", 0, 0),
        ("all", NONE, "moved", 0, -1),
        ("beyond the end", OFFSET_OUT_OF_RANGE, "moved", 0, 10),
        ("before -2", OFFSET_OUT_OF_RANGE, "moved", 0, -2),
        ("of an unknown topic", UNKNOWN_TOPIC_OR_PARTITION, "unknown", 0, 0),
        ("of an unknown partition", UNKNOWN_TOPIC_OR_PARTITION, "moved", 9, 0),
    ] {
        let item = dr::DeleteRecordsPartition::default()
            .with_partition_index(partition)
            .with_offset(offset);
        let item =
            dr::DeleteRecordsTopic::default().with_name(topic(name)).with_partitions(vec![item]);
        let response = broker.call(
            2,
            &DeleteRecordsRequest::default().with_timeout_ms(TIMEOUT_MS).with_topics(vec![item]),
        );
        broker.expect(
            &format!("delete records, {what}"),
            expected,
            response.topics[0].partitions[0].error_code,
            None,
        );
    }
    broker.end();
}

#[test]
fn quotas_and_users_are_administered_with_the_codes_of_kafka() {
    let mut broker = Broker::start();
    for (what, expected, entity, (key, value, remove)) in [
        ("a user's", NONE, vec![("user", "ann")], ("producer_byte_rate", 1000.0, false)),
        ("without an entity", INVALID_REQUEST, vec![], ("producer_byte_rate", 1000.0, false)),
        (
            "of an unknown kind",
            INVALID_REQUEST,
            vec![("planet", "x")],
            ("producer_byte_rate", 1000.0, false),
        ),
        (
            "of a user without a name",
            INVALID_REQUEST,
            vec![("user", "")],
            ("producer_byte_rate", 1000.0, false),
        ),
        ("of zero", INVALID_REQUEST, vec![("user", "ann")], ("producer_byte_rate", 0.0, false)),
        (
            "of half a byte",
            INVALID_REQUEST,
            vec![("user", "ann")],
            ("producer_byte_rate", 1.5, false),
        ),
        (
            "of something unknown",
            INVALID_REQUEST,
            vec![("user", "ann")],
            ("no_such_rate", 5.0, false),
        ),
        (
            "that is not there and removed",
            NONE,
            vec![("user", "ann")],
            ("producer_byte_rate", 0.0, true),
        ),
        (
            "of something unknown that is removed",
            NONE,
            vec![("user", "ann")],
            ("no_such_rate", 0.0, true),
        ),
    ] {
        let of = |(kind, name): &(&str, &str)| {
            aq::EntityData::default()
                .with_entity_type(text(kind))
                .with_entity_name(Some(text(name)))
        };
        let op = aq::OpData::default().with_key(text(key)).with_value(value).with_remove(remove);
        let entry = aq::EntryData::default()
            .with_entity(entity.iter().map(of).collect())
            .with_ops(vec![op]);
        let response = broker.call(
            1,
            &AlterClientQuotasRequest::default().with_entries(vec![entry]).with_validate_only(true),
        );
        broker.expect(
            &format!("quota {what}"),
            expected,
            response.entries[0].error_code,
            response.entries[0].error_message.as_ref(),
        );
    }
    const EXACT: i8 = 0;
    const DEFAULT: i8 = 1;
    for (what, expected, components) in [
        ("all", NONE, vec![]),
        ("a user's", NONE, vec![("user", EXACT, Some("ann"))]),
        ("of an unknown kind", UNSUPPORTED_VERSION, vec![("planet", EXACT, Some("x"))]),
        ("of no kind", INVALID_REQUEST, vec![("", EXACT, Some("x"))]),
        ("by an unknown match", INVALID_REQUEST, vec![("user", 7, None)]),
        ("of a user without a name", INVALID_REQUEST, vec![("user", EXACT, None)]),
        ("of a default with a name", INVALID_REQUEST, vec![("user", DEFAULT, Some("ann"))]),
        (
            "of two users",
            INVALID_REQUEST,
            vec![("user", EXACT, Some("ann")), ("user", EXACT, Some("bob"))],
        ),
    ] {
        let component = |(kind, by, name): &(&str, i8, Option<&str>)| {
            dq::ComponentData::default()
                .with_entity_type(text(kind))
                .with_match_type(*by)
                .with_match(name.map(text))
        };
        let request = DescribeClientQuotasRequest::default()
            .with_components(components.iter().map(component).collect());
        let response = broker.call(1, &request);
        broker.expect(
            &format!("describe quotas, {what}"),
            expected,
            response.error_code,
            response.error_message.as_ref(),
        );
    }
    for (what, expected, name, mechanism, iterations) in [
        ("as it should be", NONE, "ann", 1, 4096),
        ("of an unknown mechanism", UNSUPPORTED_SASL_MECHANISM, "ann", 9, 4096),
        ("of few iterations", UNACCEPTABLE_CREDENTIAL, "ann", 1, 10),
        ("of many iterations", UNACCEPTABLE_CREDENTIAL, "ann", 1, 100_000),
        ("without a name", UNACCEPTABLE_CREDENTIAL, "", 1, 4096),
    ] {
        let upsertion = au::ScramCredentialUpsertion::default()
            .with_name(text(name))
            .with_mechanism(mechanism)
            .with_iterations(iterations);
        let upsertion =
            upsertion.with_salt(b"salt".as_slice().into()).with_salted_password(vec![7; 32].into());
        let response = broker
            .call(0, &AlterUserScramCredentialsRequest::default().with_upsertions(vec![upsertion]));
        broker.expect(
            &format!("user {what}"),
            expected,
            response.results[0].error_code,
            response.results[0].error_message.as_ref(),
        );
    }
    for (what, expected, names) in [
        ("one", NONE, vec!["ann"]),
        ("an unknown one", RESOURCE_NOT_FOUND, vec!["bob"]),
        ("one twice", DUPLICATE_RESOURCE, vec!["ann", "ann"]),
    ] {
        let names =
            names.into_iter().map(|name| du::UserName::default().with_name(text(name))).collect();
        let response =
            broker.call(0, &DescribeUserScramCredentialsRequest::default().with_users(Some(names)));
        broker.expect("describe users", NONE, response.error_code, response.error_message.as_ref());
        let result = &response.results[0];
        broker.expect(
            &format!("describe users, {what}"),
            expected,
            result.error_code,
            result.error_message.as_ref(),
        );
    }
    for (what, expected) in [("that is there", NONE), ("that is gone", RESOURCE_NOT_FOUND)] {
        let deletion =
            au::ScramCredentialDeletion::default().with_name(text("ann")).with_mechanism(1);
        let response = broker
            .call(0, &AlterUserScramCredentialsRequest::default().with_deletions(vec![deletion]));
        broker.expect(
            &format!("delete a user {what}"),
            expected,
            response.results[0].error_code,
            response.results[0].error_message.as_ref(),
        );
    }
    let response = broker.call(1, &DescribeClusterRequest::default().with_endpoint_type(1));
    broker.expect(
        "describe the cluster",
        NONE,
        response.error_code,
        response.error_message.as_ref(),
    );
    let acls = DescribeAclsRequest::default()
        .with_resource_type_filter(1)
        .with_pattern_type_filter(1)
        .with_operation(1)
        .with_permission_type(1);
    let response = broker.call(3, &acls);
    if !broker.is_reference {
        broker.expect("describe ACLs", NONE, response.error_code, response.error_message.as_ref());
    }
    let find = FindCoordinatorRequest::default().with_coordinator_keys(vec![text("group")]);
    let coordinators = broker.call(4, &find).coordinators;
    if !broker.is_reference {
        broker.expect(
            "find a coordinator",
            NONE,
            coordinators[0].error_code,
            coordinators[0].error_message.as_ref(),
        );
    }
    broker.end();
}
