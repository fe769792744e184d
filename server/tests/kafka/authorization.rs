//! ACL enforcement: every advertised API denies by default, allow rules grant access, and deny
//! rules take precedence.

use crate::{
    bounded::wire,
    harness::{
        Node,
        wait::{holds, until},
    },
    kafka::{ids, raw::Raw},
};
use bytes::Bytes;
use kafka_protocol::{
    messages::{
        add_partitions_to_txn_request as ap, alter_client_quotas_request as aq,
        alter_configs_request as ac, alter_user_scram_credentials_request as au,
        create_acls_request as ca, create_partitions_request as cp, create_topics_request as ct,
        delete_acls_request as da, delete_records_request as dr, describe_configs_request as dc,
        describe_producers_request as dpr, describe_topic_partitions_request as tp,
        elect_leaders_request as el, fetch_request as f, incremental_alter_configs_request as iac,
        leave_group_request as lg, list_offsets_request as lo, metadata_request as md,
        offset_commit_request as oc, offset_delete_request as od, offset_fetch_request as of,
        offset_for_leader_epoch_request as le, produce_request as p,
        txn_offset_commit_request as to, write_txn_markers_request as wm, *,
    },
    protocol::StrBytes,
};
use millpond_batch::{Builder, Compression, builder::NO_HEADERS};
use millpond_client::{Code, NewTopic, ProducerRecord};
use millpond_wire::messages::{DescribeGroup, DescribeGroupReply, Kind};

const TOPIC: i16 = 29;
const GROUP: i16 = 30;
const CLUSTER: i16 = 31;
const TRANSACTIONAL_ID: i16 = 53;

fn text(text: &str) -> StrBytes {
    StrBytes::from_string(text.to_owned())
}

fn topic(name: &str) -> TopicName {
    TopicName(text(name))
}

fn group(name: &str) -> GroupId {
    GroupId(text(name))
}

fn id(name: &str) -> TransactionalId {
    TransactionalId(text(name))
}

/// One record.
fn batch() -> Bytes {
    let mut builder = Builder::new(Compression::None, 100);
    builder.append(1_700_000_000_000, None, Some(b"a record"), NO_HEADERS);
    builder.build(None).expect("built").freeze()
}

/// Builds an ACL for the anonymous user on a topic (2), a group (3), the cluster (4) or a
/// transactional ID (5).
fn acl(resource: i8, name: &str, prefixed: bool, operation: i8, allow: bool) -> ca::AclCreation {
    let acl =
        ca::AclCreation::default().with_resource_type(resource).with_resource_name(text(name));
    let acl = acl
        .with_resource_pattern_type(3 + i8::from(prefixed))
        .with_principal(text("User:ANONYMOUS"))
        .with_host(text("127.0.0.1"));
    acl.with_operation(operation).with_permission_type(2 + i8::from(allow))
}

/// Starts a node, creates the topics and ACLs, and restarts it with authorization enabled.
async fn node(topics: &[&str], acls: Vec<ca::AclCreation>) -> Node {
    let mut node = Node::start();
    let admin = node.client().await.admin();
    for name in topics {
        admin.create_topic(NewTopic::new(*name).partitions(1)).await.expect("created");
    }
    let response = Raw::connect(&node.address())
        .call(3, &CreateAclsRequest::default().with_creations(acls))
        .expect("a response");
    assert!(response.results.iter().all(|result| result.error_code == 0), "{response:?}");
    node.kill();
    node.args = vec!["--authorize".into()];
    node.serve();
    node
}

/// Calls an API without any permissions and returns the error code of each response element.
/// Resources that are filtered out have none.
fn error_codes(raw: &mut Raw, key: i16) -> Vec<i16> {
    match key {
        0..=3 | 21 | 23 | 61 | 75 => of_topics(raw, key),
        8..=16 | 42 | 47 | 68 | 69 => of_groups(raw, key),
        22 | 24..=28 | 65 | 66 => of_transactions(raw, key),
        _ => of_the_cluster(raw, key),
    }
}

fn of_topics(raw: &mut Raw, key: i16) -> Vec<i16> {
    match key {
        0 => {
            let data = p::PartitionProduceData::default().with_records(Some(batch()));
            let data = p::TopicProduceData::default()
                .with_name(topic("t"))
                .with_partition_data(vec![data]);
            let request = ProduceRequest::default()
                .with_acks(-1)
                .with_timeout_ms(1_000)
                .with_topic_data(vec![data]);
            let response = raw.call(9, &request).expect("a response");
            let response = response
                .responses
                .iter()
                .flat_map(|t| &t.partition_responses)
                .map(|p| p.error_code)
                .collect::<Vec<_>>();
            let of_an_id =
                raw.call(9, &request.with_transactional_id(Some(id("tx")))).expect("a response");
            assert_eq!(of_an_id.responses[0].partition_responses[0].error_code, TRANSACTIONAL_ID);
            response
        }
        1 => {
            let some = f::FetchTopic::default()
                .with_topic(topic("t"))
                .with_partitions(vec![f::FetchPartition::default()]);
            let request = FetchRequest::default()
                .with_max_wait_ms(20_000)
                .with_min_bytes(1)
                .with_max_bytes(1_000)
                .with_topics(vec![some]);
            let response = raw.call(12, &request).expect("an answer at once");
            response.responses.iter().flat_map(|t| &t.partitions).map(|p| p.error_code).collect()
        }
        2 => {
            let some = lo::ListOffsetsTopic::default()
                .with_name(topic("t"))
                .with_partitions(vec![lo::ListOffsetsPartition::default()]);
            let response = raw
                .call(5, &ListOffsetsRequest::default().with_topics(vec![some]))
                .expect("a response");
            response.topics.iter().flat_map(|t| &t.partitions).map(|p| p.error_code).collect()
        }
        3 => {
            let all =
                raw.call(9, &MetadataRequest::default().with_topics(None)).expect("a response");
            assert!(all.topics.is_empty() && all.brokers.len() == 1, "{all:?}");
            let one = |name| md::MetadataRequestTopic::default().with_name(Some(topic(name)));
            let request = MetadataRequest::default()
                .with_topics(Some(vec![one("t"), one("new")]))
                .with_allow_auto_topic_creation(true);
            raw.call(9, &request).expect("a response").topics.iter().map(|t| t.error_code).collect()
        }
        21 => {
            let some = dr::DeleteRecordsTopic::default().with_name(topic("t"));
            let some =
                some.with_partitions(vec![dr::DeleteRecordsPartition::default().with_offset(-1)]);
            let response = raw
                .call(2, &DeleteRecordsRequest::default().with_topics(vec![some]))
                .expect("a response");
            response.topics.iter().flat_map(|t| &t.partitions).map(|p| p.error_code).collect()
        }
        23 => {
            let some = le::OffsetForLeaderTopic::default().with_topic(topic("t"));
            let some = some.with_partitions(vec![le::OffsetForLeaderPartition::default()]);
            let response = raw
                .call(4, &OffsetForLeaderEpochRequest::default().with_topics(vec![some]))
                .expect("a response");
            response.topics.iter().flat_map(|t| &t.partitions).map(|p| p.error_code).collect()
        }
        61 => {
            let some =
                dpr::TopicRequest::default().with_name(topic("t")).with_partition_indexes(vec![0]);
            let response = raw
                .call(0, &DescribeProducersRequest::default().with_topics(vec![some]))
                .expect("a response");
            response.topics.iter().flat_map(|t| &t.partitions).map(|p| p.error_code).collect()
        }
        _ => {
            let all = raw
                .call(
                    0,
                    &DescribeTopicPartitionsRequest::default().with_response_partition_limit(9),
                )
                .expect("a response");
            assert!(all.topics.is_empty(), "{all:?}");
            let request =
                DescribeTopicPartitionsRequest::default().with_response_partition_limit(9);
            let request =
                request.with_topics(vec![tp::TopicRequest::default().with_name(topic("t"))]);
            raw.call(0, &request).expect("a response").topics.iter().map(|t| t.error_code).collect()
        }
    }
}

fn of_groups(raw: &mut Raw, key: i16) -> Vec<i16> {
    match key {
        8 => {
            let some = oc::OffsetCommitRequestTopic::default().with_name(topic("t"));
            let some = some.with_partitions(vec![oc::OffsetCommitRequestPartition::default()]);
            let request = OffsetCommitRequest::default()
                .with_group_id(group("g"))
                .with_generation_id_or_member_epoch(-1)
                .with_topics(vec![some]);
            let response = raw.call(8, &request).expect("a response");
            response.topics.iter().flat_map(|t| &t.partitions).map(|p| p.error_code).collect()
        }
        9 => {
            let one =
                of::OffsetFetchRequestGroup::default().with_group_id(group("g")).with_topics(None);
            let response = raw
                .call(8, &OffsetFetchRequest::default().with_groups(vec![one]))
                .expect("a response");
            response.groups.iter().map(|g| g.error_code).collect()
        }
        10 => {
            let build = |kind| {
                FindCoordinatorRequest::default()
                    .with_key_type(kind)
                    .with_coordinator_keys(vec![text("g")])
            };
            let of_transactions = raw.call(4, &build(1)).expect("a response");
            assert_eq!(of_transactions.coordinators[0].error_code, TRANSACTIONAL_ID);
            raw.call(4, &build(0))
                .expect("a response")
                .coordinators
                .iter()
                .map(|c| c.error_code)
                .collect()
        }
        11 => {
            let request = JoinGroupRequest::default()
                .with_group_id(group("g"))
                .with_session_timeout_ms(6_000)
                .with_protocol_type(text("consumer"));
            vec![raw.call(5, &request).expect("a response").error_code]
        }
        12 => vec![
            raw.call(4, &HeartbeatRequest::default().with_group_id(group("g")))
                .expect("a response")
                .error_code,
        ],
        13 => {
            let request = LeaveGroupRequest::default()
                .with_group_id(group("g"))
                .with_members(vec![lg::MemberIdentity::default()]);
            vec![raw.call(4, &request).expect("a response").error_code]
        }
        14 => vec![
            raw.call(4, &SyncGroupRequest::default().with_group_id(group("g")))
                .expect("a response")
                .error_code,
        ],
        15 => {
            let response = raw
                .call(5, &DescribeGroupsRequest::default().with_groups(vec![group("g")]))
                .expect("a response");
            response.groups.iter().map(|g| g.error_code).collect()
        }
        16 => raw
            .call(4, &ListGroupsRequest::default())
            .expect("a response")
            .groups
            .iter()
            .map(|_| 0)
            .collect(),
        42 => {
            let response = raw
                .call(2, &DeleteGroupsRequest::default().with_groups_names(vec![group("g")]))
                .expect("a response");
            response.results.iter().map(|g| g.error_code).collect()
        }
        47 => {
            let some = od::OffsetDeleteRequestTopic::default().with_name(topic("t"));
            let request =
                OffsetDeleteRequest::default().with_group_id(group("g")).with_topics(vec![some]);
            vec![raw.call(0, &request).expect("a response").error_code]
        }
        68 => {
            let request = ConsumerGroupHeartbeatRequest::default()
                .with_group_id(group("g"))
                .with_member_id(text("m"));
            let request = request
                .with_rebalance_timeout_ms(1_000)
                .with_subscribed_topic_names(Some(vec![topic("t")]));
            vec![
                raw.call(0, &request.with_topic_partitions(Some(Vec::new())))
                    .expect("a response")
                    .error_code,
            ]
        }
        _ => {
            let response = raw
                .call(0, &ConsumerGroupDescribeRequest::default().with_group_ids(vec![group("g")]))
                .expect("a response");
            response.groups.iter().map(|g| g.error_code).collect()
        }
    }
}

fn of_transactions(raw: &mut Raw, key: i16) -> Vec<i16> {
    match key {
        22 => {
            let build = |id| {
                InitProducerIdRequest::default()
                    .with_transactional_id(id)
                    .with_transaction_timeout_ms(60_000)
            };
            [None, Some(id("tx"))]
                .map(|id| raw.call(4, &build(id)).expect("a response").error_code)
                .to_vec()
        }
        24 => {
            let some = ap::AddPartitionsToTxnTopic::default()
                .with_name(topic("t"))
                .with_partitions(vec![0]);
            let request =
                AddPartitionsToTxnRequest::default().with_v3_and_below_transactional_id(id("tx"));
            let response =
                raw.call(3, &request.with_v3_and_below_topics(vec![some])).expect("a response");
            response.results_by_topic_v3_and_below[0]
                .results_by_partition
                .iter()
                .map(|p| p.partition_error_code)
                .collect()
        }
        25 => {
            let request = AddOffsetsToTxnRequest::default()
                .with_transactional_id(id("tx"))
                .with_group_id(group("g"));
            vec![raw.call(3, &request).expect("a response").error_code]
        }
        26 => vec![
            raw.call(3, &EndTxnRequest::default().with_transactional_id(id("tx")))
                .expect("a response")
                .error_code,
        ],
        27 => {
            let some = wm::WritableTxnMarkerTopic::default()
                .with_name(topic("t"))
                .with_partition_indexes(vec![0]);
            let marker = wm::WritableTxnMarker::default()
                .with_producer_id(ProducerId(7))
                .with_topics(vec![some]);
            let response = raw
                .call(1, &WriteTxnMarkersRequest::default().with_markers(vec![marker]))
                .expect("a response");
            response
                .markers
                .iter()
                .flat_map(|m| &m.topics)
                .flat_map(|t| &t.partitions)
                .map(|p| p.error_code)
                .collect()
        }
        28 => {
            let some = to::TxnOffsetCommitRequestTopic::default().with_name(topic("t"));
            let some = some.with_partitions(vec![to::TxnOffsetCommitRequestPartition::default()]);
            let request = TxnOffsetCommitRequest::default()
                .with_transactional_id(id("tx"))
                .with_group_id(group("g"))
                .with_topics(vec![some]);
            let response = raw.call(3, &request).expect("a response");
            response.topics.iter().flat_map(|t| &t.partitions).map(|p| p.error_code).collect()
        }
        65 => {
            let response = raw
                .call(
                    0,
                    &DescribeTransactionsRequest::default().with_transactional_ids(vec![id("tx")]),
                )
                .expect("a response");
            response.transaction_states.iter().map(|t| t.error_code).collect()
        }
        _ => raw
            .call(0, &ListTransactionsRequest::default())
            .expect("a response")
            .transaction_states
            .iter()
            .map(|_| 0)
            .collect(),
    }
}

fn of_the_cluster(raw: &mut Raw, key: i16) -> Vec<i16> {
    match key {
        // Open to every client: version negotiation, authentication, telemetry, and the broker list
        // that Metadata also returns.
        17 | 18 | 36 | 60 | 71 => Vec::new(),
        19 => {
            let one = ct::CreatableTopic::default()
                .with_name(topic("new"))
                .with_num_partitions(1)
                .with_replication_factor(1);
            raw.call(5, &CreateTopicsRequest::default().with_topics(vec![one]))
                .expect("a response")
                .topics
                .iter()
                .map(|t| t.error_code)
                .collect()
        }
        20 => {
            let response = raw
                .call(4, &DeleteTopicsRequest::default().with_topic_names(vec![topic("t")]))
                .expect("a response");
            response.responses.iter().map(|t| t.error_code).collect()
        }
        29 => {
            let request = DescribeAclsRequest::default()
                .with_resource_type_filter(1)
                .with_pattern_type_filter(1);
            vec![
                raw.call(3, &request.with_operation(1).with_permission_type(1))
                    .expect("a response")
                    .error_code,
            ]
        }
        30 => {
            let response = raw
                .call(
                    3,
                    &CreateAclsRequest::default().with_creations(vec![acl(2, "t", false, 3, true)]),
                )
                .expect("a response");
            response.results.iter().map(|result| result.error_code).collect()
        }
        31 => {
            let filter = da::DeleteAclsFilter::default()
                .with_resource_type_filter(1)
                .with_pattern_type_filter(1);
            let filter = filter.with_operation(1).with_permission_type(1);
            let response = raw
                .call(3, &DeleteAclsRequest::default().with_filters(vec![filter]))
                .expect("a response");
            response.filter_results.iter().map(|result| result.error_code).collect()
        }
        32 => {
            let one = |kind, name| {
                dc::DescribeConfigsResource::default()
                    .with_resource_type(kind)
                    .with_resource_name(text(name))
            };
            let response = raw
                .call(
                    4,
                    &DescribeConfigsRequest::default()
                        .with_resources(vec![one(2, "t"), one(4, "1")]),
                )
                .expect("a response");
            response.results.iter().map(|r| r.error_code).collect()
        }
        33 => {
            let one = |kind, name| {
                ac::AlterConfigsResource::default()
                    .with_resource_type(kind)
                    .with_resource_name(text(name))
            };
            let response = raw
                .call(
                    2,
                    &AlterConfigsRequest::default().with_resources(vec![one(2, "t"), one(4, "1")]),
                )
                .expect("a response");
            response.responses.iter().map(|r| r.error_code).collect()
        }
        44 => {
            let one = |kind, name| {
                iac::AlterConfigsResource::default()
                    .with_resource_type(kind)
                    .with_resource_name(text(name))
            };
            let request = IncrementalAlterConfigsRequest::default()
                .with_resources(vec![one(2, "t"), one(4, "1")]);
            raw.call(1, &request)
                .expect("a response")
                .responses
                .iter()
                .map(|r| r.error_code)
                .collect()
        }
        35 => vec![
            raw.call(3, &DescribeLogDirsRequest::default().with_topics(None))
                .expect("a response")
                .error_code,
        ],
        37 => {
            let one = cp::CreatePartitionsTopic::default().with_name(topic("t")).with_count(2);
            let response = raw
                .call(2, &CreatePartitionsRequest::default().with_topics(vec![one]))
                .expect("a response");
            response.results.iter().map(|r| r.error_code).collect()
        }
        43 => {
            let some =
                el::TopicPartitions::default().with_topic(topic("t")).with_partitions(vec![0]);
            let response = raw
                .call(2, &ElectLeadersRequest::default().with_topic_partitions(Some(vec![some])))
                .expect("a response");
            let each = response
                .replica_election_results
                .iter()
                .flat_map(|t| &t.partition_result)
                .map(|p| p.error_code);
            each.chain([response.error_code]).collect()
        }
        45 => vec![
            raw.call(0, &AlterPartitionReassignmentsRequest::default())
                .expect("a response")
                .error_code,
        ],
        46 => vec![
            raw.call(0, &ListPartitionReassignmentsRequest::default().with_topics(None))
                .expect("a response")
                .error_code,
        ],
        48 => vec![
            raw.call(1, &DescribeClientQuotasRequest::default()).expect("a response").error_code,
        ],
        49 => {
            let entity = aq::EntityData::default()
                .with_entity_type(text("client-id"))
                .with_entity_name(Some(text("c")));
            let entry = aq::EntryData::default().with_entity(vec![entity]);
            let response = raw
                .call(1, &AlterClientQuotasRequest::default().with_entries(vec![entry]))
                .expect("a response");
            response.entries.iter().map(|e| e.error_code).collect()
        }
        50 => vec![
            raw.call(0, &DescribeUserScramCredentialsRequest::default().with_users(None))
                .expect("a response")
                .error_code,
        ],
        51 => {
            let kept = au::ScramCredentialUpsertion::default()
                .with_name(text("u"))
                .with_mechanism(1)
                .with_iterations(4_096);
            let kept = kept
                .with_salt(Bytes::from_static(b"salt"))
                .with_salted_password(Bytes::from_static(&[7; 32]));
            let response = raw
                .call(0, &AlterUserScramCredentialsRequest::default().with_upsertions(vec![kept]))
                .expect("a response");
            response.results.iter().map(|r| r.error_code).collect()
        }
        74 => vec![
            raw.call(1, &ListConfigResourcesRequest::default()).expect("a response").error_code,
        ],
        key => panic!("API {key} is advertised but has no authorization test"),
    }
}

/// Returns the expected result of [`error_codes`].
fn refusal(key: i16) -> &'static [i16] {
    match key {
        0..=2 | 19..=21 | 23 | 37 | 61 | 75 => &[TOPIC],
        // The second topic is not auto-created.
        3 => &[TOPIC, TOPIC],
        8..=15 | 42 | 47 | 68 | 69 => &[GROUP],
        22 => &[CLUSTER, TRANSACTIONAL_ID],
        24..=26 | 28 | 65 => &[TRANSACTIONAL_ID],
        27 | 29..=31 | 35 | 45 | 46 | 48..=51 | 74 => &[CLUSTER],
        32 | 33 | 44 => &[TOPIC, CLUSTER],
        43 => &[CLUSTER, CLUSTER],
        // Either all results are filtered out, or the API needs no permission.
        _ => &[],
    }
}

/// Calls every advertised Kafka API, and the native admin API, on a node without ACLs.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_api_denies_access_without_an_acl() {
    let node = node(&["t"], Vec::new()).await;
    let mut raw = Raw::connect(&node.address());
    let request = ApiVersionsRequest::default()
        .with_client_software_name(text("tests"))
        .with_client_software_version(text("1"));
    let advertised = raw.call(3, &request).expect("a response").api_keys;
    assert!(advertised.len() > 40, "{advertised:?}");
    for api in advertised {
        assert_eq!(error_codes(&mut raw, api.api_key), refusal(api.api_key), "API {}", api.api_key);
    }
    let client = node.client().await;
    let admin = client.admin();
    let refused = [
        admin.create_topic(NewTopic::new("new")).await.map(drop).expect_err("it may not be made"),
        admin.list_quotas().await.map(drop).expect_err("they may not be seen"),
        admin.list_users().await.map(drop).expect_err("they may not be seen"),
        admin.delete_group("g").await.expect_err("it may not be deleted"),
        admin.committed_offsets("g").await.map(drop).expect_err("they may not be seen"),
        admin.describe_cluster().await.map(drop).expect_err("it may not be seen"),
        admin.rebalance(true).await.map(drop).expect_err("it may not be done"),
    ];
    for error in refused {
        assert_eq!(error.code(), Some(Code::Forbidden), "{error}");
    }
    assert!(admin.list_topics(false).await.expect("an empty list").is_empty());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_topic_is_forbidden_by_its_id_too() {
    const DESCRIBE: i8 = 8;
    let node = node(&["seen"], vec![acl(2, "seen", false, DESCRIBE, true)]).await;
    ids::access_is_denied_by_id_and_name(&node.address(), "seen");
}

/// Allow and deny rules apply to both protocols.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn acls_allow_and_deny() {
    let acls = vec![
        acl(2, "in-", true, 4, true),
        acl(2, "in-secret", false, 2, false),
        acl(2, "out", false, 3, true),
        acl(3, "g", false, 3, true),
        acl(5, "tx", false, 4, true),
    ];
    let node = node(&["in-one", "in-secret", "out"], acls).await;
    let mut raw = Raw::connect(&node.address());
    let all = raw.call(9, &MetadataRequest::default().with_topics(None)).expect("a response");
    let names: Vec<&str> =
        all.topics.iter().filter_map(|t| t.name.as_ref().map(|name| name.as_str())).collect();
    assert_eq!(names, ["in-one", "out"], "Read and Write imply Describe");
    let data = |name| {
        let data = p::PartitionProduceData::default().with_records(Some(batch()));
        p::TopicProduceData::default().with_name(topic(name)).with_partition_data(vec![data])
    };
    let request = ProduceRequest::default().with_acks(-1).with_timeout_ms(1_000);
    let response = raw
        .call(9, &request.with_topic_data(vec![data("in-secret"), data("in-one"), data("out")]))
        .expect("a response");
    let codes: Vec<i16> = response
        .responses
        .iter()
        .flat_map(|t| &t.partition_responses)
        .map(|p| p.error_code)
        .collect();
    assert_eq!(codes, [TOPIC, 0, TOPIC]);
    let part = |name| {
        f::FetchTopic::default()
            .with_topic(topic(name))
            .with_partitions(vec![f::FetchPartition::default()])
    };
    let request = FetchRequest::default().with_max_bytes(1_000).with_topics(vec![
        part("in-one"),
        part("out"),
        part("in-secret"),
    ]);
    let response = raw.call(12, &request).expect("a response");
    let codes: Vec<i16> =
        response.responses.iter().flat_map(|t| &t.partitions).map(|p| p.error_code).collect();
    assert_eq!(codes, [TOPIC, 0, TOPIC]);
    // Adding partitions to a transaction needs Write permission and is all-or-nothing.
    let request = InitProducerIdRequest::default()
        .with_transactional_id(Some(id("tx")))
        .with_transaction_timeout_ms(60_000);
    let begun = raw.call(4, &request).expect("a response");
    assert_eq!(begun.error_code, 0);
    let mut add = |names: &[&str]| {
        let some = |name: &&str| {
            ap::AddPartitionsToTxnTopic::default().with_name(topic(name)).with_partitions(vec![0])
        };
        let request =
            AddPartitionsToTxnRequest::default().with_v3_and_below_transactional_id(id("tx"));
        let request = request
            .with_v3_and_below_producer_id(begun.producer_id)
            .with_v3_and_below_producer_epoch(begun.producer_epoch);
        let response = raw
            .call(3, &request.with_v3_and_below_topics(names.iter().map(some).collect()))
            .expect("a response");
        let each =
            response.results_by_topic_v3_and_below.iter().flat_map(|t| &t.results_by_partition);
        each.map(|p| p.partition_error_code).collect::<Vec<_>>()
    };
    const NOT_ATTEMPTED: i16 = 55;
    assert_eq!(add(&["in-one", "out"]), [NOT_ATTEMPTED, TOPIC]);
    assert_eq!(add(&["in-one"]), [0]);
    // The native protocol uses the same ACLs.
    let client = node.client().await;
    let producer = client.producer().build().await.expect("an id may be had");
    producer
        .send(ProducerRecord::to("in-one").value(b"another"))
        .await
        .expect("sent")
        .await
        .expect("it may be written");
    let listed: Vec<String> = client
        .admin()
        .list_topics(false)
        .await
        .expect("listed")
        .into_iter()
        .map(|t| t.name)
        .collect();
    assert_eq!(listed, ["in-one", "out"]);
    let refused =
        client.admin().delete_topic("in-one", false).await.expect_err("it may not be deleted");
    assert_eq!(refused.code(), Some(Code::Forbidden), "{refused}");
    assert!(client.admin().committed_offsets("g").await.expect("they may be seen").is_empty());
}

/// The catalog holds the salts and keys of all users' passwords.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_acl_lets_a_client_read_the_catalog() {
    let mut node = node(&["t"], vec![acl(2, "*", false, 3, true)]).await;
    for authorize in [true, false] {
        if !authorize {
            node.kill();
            node.args.clear();
            node.serve();
        }
        let part = |name| {
            f::FetchTopic::default()
                .with_topic(topic(name))
                .with_partitions(vec![f::FetchPartition::default()])
        };
        let request = FetchRequest::default()
            .with_max_bytes(1_000)
            .with_topics(vec![part("t"), part("__meta")]);
        let fetched = Raw::connect(&node.address()).call(12, &request).expect("a response");
        let codes: Vec<i16> =
            fetched.responses.iter().flat_map(|t| &t.partitions).map(|p| p.error_code).collect();
        assert_eq!(codes, [0, TOPIC], "with ACLs: {authorize}");
        let client = node.client().await;
        let start = millpond_client::Position::Earliest;
        let refused = match client.replay("__meta").from(start).records().await {
            Ok(mut records) => records.next().await.and_then(Result::err),
            Err(error) => Some(error),
        };
        assert!(!format!("{refused:?}").contains("ACL"), "no ACL can help: {refused:?}");
        assert_eq!(
            refused.and_then(|error| error.code()),
            Some(Code::Forbidden),
            "with ACLs: {authorize}"
        );
    }
}

/// The operations that a client may perform on a topic, a group and the cluster, as each API
/// returns them on request.
fn authorized_operations(raw: &mut Raw) -> [i32; 6] {
    let one = md::MetadataRequestTopic::default().with_name(Some(topic("t")));
    let metadata = MetadataRequest::default()
        .with_topics(Some(vec![one]))
        .with_include_topic_authorized_operations(true);
    let metadata = raw
        .call(9, &metadata.with_include_cluster_authorized_operations(true))
        .expect("a response");
    let paged = DescribeTopicPartitionsRequest::default().with_response_partition_limit(9);
    let paged = paged.with_topics(vec![tp::TopicRequest::default().with_name(topic("t"))]);
    let cluster =
        DescribeClusterRequest::default().with_include_cluster_authorized_operations(true);
    let groups = DescribeGroupsRequest::default()
        .with_groups(vec![group("g")])
        .with_include_authorized_operations(true);
    let without = DescribeGroupsRequest::default().with_groups(vec![group("g")]);
    [
        metadata.topics[0].topic_authorized_operations,
        raw.call(0, &paged).expect("a response").topics[0].topic_authorized_operations,
        metadata.cluster_authorized_operations,
        raw.call(0, &cluster).expect("a response").cluster_authorized_operations,
        raw.call(5, &groups).expect("a response").groups[0].authorized_operations,
        raw.call(5, &without).expect("a response").groups[0].authorized_operations,
    ]
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn authorized_operations_are_returned_on_request() {
    let [read, write, describe] = [3, 4, 8];
    let bits =
        |operations: &[i8]| operations.iter().fold(0, |bits, operation| bits | 1 << operation);
    let mut node =
        node(&["t"], vec![acl(2, "t", false, write, true), acl(3, "g", false, read, true)]).await;
    let (topic, group) = (bits(&[write, describe]), bits(&[read, describe]));
    assert_eq!(
        authorized_operations(&mut Raw::connect(&node.address())),
        [topic, topic, 0, 0, group, i32::MIN]
    );
    // Without an authorizer, everything that applies to a resource is allowed.
    node.kill();
    node.args = Vec::new();
    node.serve();
    let [topic, cluster, group] = [
        bits(&[3, 4, 5, 6, 7, 8, 10, 11]),
        bits(&[5, 7, 8, 9, 10, 11, 12]),
        bits(&[3, 6, 8, 10, 11]),
    ];
    assert_eq!(
        authorized_operations(&mut Raw::connect(&node.address())),
        [topic, topic, cluster, cluster, group, i32::MIN]
    );
}

/// Subscriptions by KIP-848 regex or by name do not reveal topics that the client may not describe.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn subscriptions_do_not_reveal_hidden_topics() {
    let node = node(
        &["t-seen", "t-hidden"],
        vec![acl(2, "t-seen", false, 3, true), acl(3, "g", true, 3, true)],
    )
    .await;
    let mut raw = Raw::connect(&node.address());
    let request = ConsumerGroupHeartbeatRequest::default()
        .with_group_id(group("g"))
        .with_member_id(text("m"));
    let request =
        request.with_rebalance_timeout_ms(10_000).with_subscribed_topic_regex(Some(text("t-.*")));
    let response =
        raw.call(1, &request.with_topic_partitions(Some(Vec::new()))).expect("a response");
    assert_eq!(
        (response.error_code, response.assignment.map(|all| all.topic_partitions.len())),
        (0, Some(1)),
        "one of two is seen"
    );

    let client = node.client().await;
    let mut refusals = Vec::new();
    for name in ["t-hidden", "t-absent"] {
        let joined = client.consumer().group(format!("g-{name}")).topics([name]).build().await;
        let refused = match joined {
            Ok(mut consumer) => consumer.next().await.and_then(Result::err),
            Err(error) => Some(error),
        };
        let refused = refused.expect("the topic may not be seen");
        refusals.push((refused.code(), refused.to_string().replace(name, "NAME")));
    }
    assert_eq!(refusals[0], refusals[1]);
}

/// The second node forwards the native request to the coordinator.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn group_descriptions_do_not_reveal_hidden_topics() {
    let nodes_may_join = acl(4, "kafka-cluster", false, 9, true);
    let acls = vec![acl(2, "t-seen", false, 3, true), acl(3, "g", false, 3, true), nodes_may_join];
    let first = node(&["t-seen", "t-hidden"], acls).await;
    let join = ConsumerGroupHeartbeatRequest::default()
        .with_group_id(group("g"))
        .with_member_id(text("m"))
        .with_rebalance_timeout_ms(10_000)
        .with_subscribed_topic_regex(Some(text(".*")))
        .with_topic_partitions(Some(Vec::new()));
    let mut raw = Raw::connect(&first.address());
    assert_eq!(raw.call(1, &join).expect("a response").error_code, 0);

    let describe = DescribeGroupsRequest::default().with_groups(vec![group("g")]);
    let mut descriptions = vec![format!("{:?}", raw.call(5, &describe))];
    let second = Node::start_with(|node| {
        node.seed = Some(first.address());
        node.set_args(&["--authorize"]);
    });
    for node in [&first, &second] {
        let request = DescribeGroup { group: "g".into() };
        let mut native = wire::Client::connect(&node.address());
        until("the node knows the coordinator", || {
            let response = native.request(Kind::DescribeGroup, &request);
            holds(matches!(response, wire::Response::Reply(_)), response)
        });
        let (described, _): (DescribeGroupReply, _) = native.get(Kind::DescribeGroup, &request);
        descriptions.push(format!("{described:?}"));
    }
    let is_filtered = |text: &String| text.contains("t-seen") && !text.contains("t-hidden");
    assert!(descriptions.iter().all(is_filtered), "{descriptions:#?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn subscriptions_of_classic_groups_do_not_reveal_hidden_topics() {
    use millpond_kafka::consumer;
    use millpond_wire::messages::TopicPartitions;
    let acls = vec![acl(2, "t-seen", false, 3, true), acl(3, "g", false, 3, true)];
    let node = node(&["t-seen", "t-hidden"], acls).await;
    let (mut raw, topics) =
        (Raw::connect(&node.address()), ["t-seen", "t-hidden"].map(String::from));
    let protocol = join_group_request::JoinGroupRequestProtocol::default()
        .with_name(text("range"))
        .with_metadata(consumer::subscription(&topics));
    let join = JoinGroupRequest::default()
        .with_group_id(group("g"))
        .with_protocol_type(text("consumer"))
        .with_protocols(vec![protocol])
        .with_session_timeout_ms(30_000)
        .with_rebalance_timeout_ms(30_000);
    let joined = raw.call(3, &join).expect("a response");
    let parts = topics.clone().map(|topic| TopicPartitions { topic, partitions: vec![0] });
    let assignment = sync_group_request::SyncGroupRequestAssignment::default()
        .with_member_id(joined.member_id.clone())
        .with_assignment(consumer::assignment(&parts));
    let sync = SyncGroupRequest::default()
        .with_group_id(group("g"))
        .with_member_id(joined.member_id)
        .with_generation_id(joined.generation_id)
        .with_assignments(vec![assignment]);
    assert_eq!(raw.call(3, &sync).expect("a response").error_code, 0);

    let describe = DescribeGroupsRequest::default().with_groups(vec![group("g")]);
    let member = raw.call(5, &describe).expect("a response").groups.remove(0).members.remove(0);
    assert_eq!(consumer::subscribed(&member.member_metadata).expect("valid"), topics[..1]);
    assert_eq!(consumer::assigned(&member.member_assignment).expect("valid"), parts[..1]);
}
