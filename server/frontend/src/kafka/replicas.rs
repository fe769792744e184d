//! DescribeTopicPartitions, AlterPartitionReassignments, ListPartitionReassignments, ElectLeaders
//! and DescribeLogDirs.
//!
//! Reassignment is asynchronous, as with `millpond cluster rebalance`. Success means that the
//! catalog has the new target replicas; the listing shows partitions that have not reached their
//! target. A node's data directory is reported as its only log directory.

use super::{
    codes,
    controller::{alter_topic, change_timeout},
    decoded,
    metadata::{self, broker_id},
    outcome::{Outcome as _, of_controller, refused},
    respond, text,
};
use crate::{Frontend, catalog::refresh_catalog, conn::Conn};
use bytes::Bytes;
use kafka_protocol::messages::{
    AlterPartitionReassignmentsRequest, AlterPartitionReassignmentsResponse, BrokerId,
    DescribeLogDirsRequest, DescribeLogDirsResponse, DescribeTopicPartitionsRequest,
    DescribeTopicPartitionsResponse, ElectLeadersRequest, ElectLeadersResponse,
    ListPartitionReassignmentsRequest, ListPartitionReassignmentsResponse, TopicName,
    alter_partition_reassignments_request::{ReassignablePartition, ReassignableTopic},
    alter_partition_reassignments_response::{
        ReassignablePartitionResponse, ReassignableTopicResponse,
    },
    describe_log_dirs_response::{
        DescribeLogDirsPartition, DescribeLogDirsResult, DescribeLogDirsTopic,
    },
    describe_topic_partitions_response::{
        Cursor, DescribeTopicPartitionsResponsePartition as DescribedPartition,
        DescribeTopicPartitionsResponseTopic as DescribedTopic,
    },
    elect_leaders_request::TopicPartitions,
    elect_leaders_response::{PartitionResult, ReplicaElectionResult},
    list_partition_reassignments_response::{
        OngoingPartitionReassignment, OngoingTopicReassignment,
    },
};
use millpond_kafka::{Request, StrBytes, WireError};
use millpond_metadata::{
    catalog::{Partition, Replica, Replicas},
    security::acl::{Operation, ResourceType},
};
use millpond_runtime::Rt;
use millpond_wire::messages::{AlterTopic, Placement};
use std::{
    collections::{BTreeMap, BTreeSet},
    rc::Rc,
    time::Duration,
};

/// Maximum partitions per response (Kafka: `max.request.partition.size.limit`).
const DESCRIBED_MAX: usize = 2_000;
/// Estimated memory per partition in a response, decoded plus encoded, in bytes.
const PARTITION_BYTES: usize = 256;
/// Poll interval while waiting for preferred leaders.
const ELECTION_POLL: Duration = Duration::from_millis(50);

/// Estimates the memory of a response that lists all partitions, in bytes.
pub(super) fn estimate_memory(frontend: &Frontend) -> usize {
    frontend.core.catalog.borrow().partitions() * PARTITION_BYTES
}

fn brokers<'a>(replicas: impl IntoIterator<Item = &'a Replica>) -> Vec<BrokerId> {
    replicas.into_iter().map(|replica| BrokerId(broker_id(replica.node))).collect()
}

/// Handles DescribeTopicPartitions: topics in name order, starting at the cursor.
pub(super) async fn describe(
    frontend: &Rc<Frontend>,
    conn: &Conn,
    request: &Request,
) -> Result<Vec<Bytes>, WireError> {
    let req: DescribeTopicPartitionsRequest = decoded(request)?;
    refresh_catalog(frontend).await;
    let mut names: BTreeSet<String> =
        req.topics.iter().map(|topic| topic.name.to_string()).collect();
    let denied = if names.is_empty() {
        let may = |name: &str| frontend.may(conn, Operation::Describe, ResourceType::Topic, name);
        names = frontend
            .core
            .catalog
            .borrow()
            .topics()
            .filter(|topic| may(&topic.name))
            .map(|topic| topic.name.clone())
            .collect();
        BTreeSet::new()
    } else {
        frontend.denied(conn, Operation::Describe, names.iter().map(String::as_str))
    };
    metadata::refresh_leaders(frontend, names.iter().filter(|name| !denied.contains(*name))).await;
    let (first, mut skip) = match &req.cursor {
        Some(cursor) => {
            (cursor.topic_name.to_string(), usize::try_from(cursor.partition_index).unwrap_or(0))
        }
        None => (String::new(), 0),
    };
    let mut left =
        usize::try_from(req.response_partition_limit).unwrap_or(0).clamp(1, DESCRIBED_MAX);
    let mut response = DescribeTopicPartitionsResponse::default();
    for name in names.range(first.clone()..) {
        let skipped = if *name == first { std::mem::take(&mut skip) } else { 0 };
        let cursor = |at: usize| {
            Cursor::default().with_topic_name(TopicName(text(name))).with_partition_index(at as i32)
        };
        if left == 0 {
            response.next_cursor = Some(cursor(0));
            break;
        }
        frontend.core.rt.yield_if_needed().await;
        let topic = if denied.contains(name) {
            metadata::missing(name, codes::TOPIC_AUTHORIZATION_FAILED)
        } else {
            metadata::by_name(frontend, name, false).await
        };
        let some = topic.partitions.iter().skip(skipped).take(left);
        let ids = |nodes: &[i32]| nodes.iter().copied().map(BrokerId).collect::<Vec<_>>();
        let partition = |p: &millpond_kafka::metadata::Partition| {
            let described = DescribedPartition::default()
                .with_error_code(p.error_code)
                .with_partition_index(p.partition_index);
            let described =
                described.with_leader_id(BrokerId(p.leader_id)).with_leader_epoch(p.leader_epoch);
            let described = described
                .with_replica_nodes(ids(&p.replica_nodes))
                .with_isr_nodes(ids(&p.isr_nodes));
            // The Java client rejects null, although the schema allows it.
            described
                .with_eligible_leader_replicas(Some(Vec::new()))
                .with_last_known_elr(Some(Vec::new()))
        };
        let partitions: Vec<_> = some.map(partition).collect();
        let next = skipped + partitions.len();
        left -= partitions.len();
        let described = DescribedTopic::default()
            .with_error_code(topic.error_code)
            .with_is_internal(topic.is_internal);
        let described = described
            .with_name(topic.name.map(TopicName))
            .with_topic_id(metadata::uuid(topic.topic_id))
            .with_partitions(partitions);
        let operations = frontend.authorized_operations(conn, ResourceType::Topic, name);
        response.topics.push(described.with_topic_authorized_operations(operations));
        if next < topic.partitions.len() {
            response.next_cursor = Some(cursor(next));
            break;
        }
    }
    respond(request, &response)
}

/// The partitions that a request names, or all.
struct PartitionFilter(Option<BTreeMap<String, BTreeSet<i32>>>);

impl PartitionFilter {
    fn of(topics: Option<impl Iterator<Item = (TopicName, Vec<i32>)>>) -> Self {
        Self(topics.map(|topics| {
            topics
                .map(|(name, partitions)| (name.to_string(), partitions.into_iter().collect()))
                .collect()
        }))
    }

    fn has(&self, topic: &str, partition: usize) -> bool {
        let Self(wanted) = self;
        wanted
            .as_ref()
            .is_none_or(|all| all.get(topic).is_some_and(|some| some.contains(&(partition as i32))))
    }
}

/// Handles AlterPartitionReassignments: starts or cancels reassignments.
pub(super) async fn reassign(
    frontend: &Rc<Frontend>,
    conn: &Conn,
    request: &Request,
) -> Result<Vec<Bytes>, WireError> {
    let req: AlterPartitionReassignmentsRequest = decoded(request)?;
    if !frontend.may_cluster(conn, Operation::Alter) {
        let why = refused(
            codes::CLUSTER_AUTHORIZATION_FAILED,
            "this client is not authorized to reassign partitions",
        );
        return respond(
            request,
            &AlterPartitionReassignmentsResponse::default().with_outcome(Err(why)),
        );
    }
    refresh_catalog(frontend).await;
    let timeout = change_timeout(req.timeout_ms);
    // Version 0 cannot forbid a change of the replication factor.
    let may_grow = request.header.version < 1 || req.allow_replication_factor_change;
    let mut responses = Vec::with_capacity(req.topics.len());
    for topic in req.topics {
        responses.push(reassign_topic(frontend, topic, may_grow, timeout).await);
    }
    let response =
        AlterPartitionReassignmentsResponse::default().succeeded().with_responses(responses);
    respond(request, &response.with_allow_replication_factor_change(may_grow))
}

/// Applies the valid reassignments of a topic as one catalog change.
async fn reassign_topic(
    frontend: &Rc<Frontend>,
    topic: ReassignableTopic,
    may_grow: bool,
    timeout: Duration,
) -> ReassignableTopicResponse {
    let mut placements = Vec::new();
    let mut responses: Vec<ReassignablePartitionResponse> =
        Vec::with_capacity(topic.partitions.len());
    for p in &topic.partitions {
        let response =
            ReassignablePartitionResponse::default().with_partition_index(p.partition_index);
        responses.push(match placement(frontend, &topic.name, p, may_grow) {
            Ok(placement) => {
                placements.push(placement);
                response.succeeded()
            }
            Err((code, why)) => response.with_outcome(Err(refused(code, why))),
        });
    }
    if !placements.is_empty() {
        let change =
            AlterTopic { name: topic.name.to_string(), placements, ..AlterTopic::default() };
        if let Err(failure) = alter_topic(frontend, change, timeout).await {
            for response in
                responses.iter_mut().filter(|response| response.error_code == codes::NONE)
            {
                *response = response.clone().with_outcome(Err(of_controller(&failure)));
            }
        }
    }
    ReassignableTopicResponse::default().with_name(topic.name).with_partitions(responses)
}

fn placement(
    frontend: &Frontend,
    topic: &str,
    req: &ReassignablePartition,
    may_grow: bool,
) -> Result<Placement, (i16, &'static str)> {
    let catalog = frontend.core.catalog.borrow();
    let partition = u32::try_from(req.partition_index).unwrap_or(u32::MAX);
    let known =
        catalog.topic(topic).and_then(|topic| topic.public_partitions().get(partition as usize));
    let known = known.ok_or((codes::UNKNOWN_TOPIC_OR_PARTITION, "there is no such partition"))?;
    let Some(brokers) = &req.replicas else {
        if known.replicas.as_ref().is_none_or(|replicas| replicas.is_converged()) {
            return Err((
                codes::NO_REASSIGNMENT_IN_PROGRESS,
                "no reassignment is in progress for this partition",
            ));
        }
        return Ok(Placement { partition, nodes: Vec::new() });
    };
    let nodes = metadata::nodes(brokers);
    let is_known =
        |node: &u64| *node == frontend.core.identity.node_id || catalog.node(*node).is_some();
    if nodes.is_empty()
        || !nodes.iter().all(is_known)
        || nodes.iter().collect::<BTreeSet<_>>().len() != nodes.len()
    {
        return Err((
            codes::INVALID_REPLICA_ASSIGNMENT,
            "replicas must be a non-empty list of distinct, known brokers",
        ));
    }
    if !may_grow && nodes.len() != known.nodes().len() {
        return Err((
            codes::INVALID_REPLICATION_FACTOR,
            "the request does not allow changing the replication factor",
        ));
    }
    Ok(Placement { partition, nodes })
}

/// Handles ListPartitionReassignments.
pub(super) async fn reassignments(
    frontend: &Rc<Frontend>,
    conn: &Conn,
    request: &Request,
) -> Result<Vec<Bytes>, WireError> {
    let req: ListPartitionReassignmentsRequest = decoded(request)?;
    if !frontend.may_cluster(conn, Operation::Describe) {
        let why = refused(
            codes::CLUSTER_AUTHORIZATION_FAILED,
            "this client is not authorized to list reassignments",
        );
        return respond(
            request,
            &ListPartitionReassignmentsResponse::default().with_outcome(Err(why)),
        );
    }
    refresh_catalog(frontend).await;
    let wanted = PartitionFilter::of(
        req.topics
            .map(|topics| topics.into_iter().map(|topic| (topic.name, topic.partition_indexes))),
    );
    let mut topics = Vec::new();
    for topic in frontend.core.catalog.borrow().topics() {
        let moving = topic
            .partitions
            .iter()
            .enumerate()
            .filter(|(number, _)| wanted.has(&topic.name, *number));
        let moving = moving.filter_map(|(number, p)| {
            Some((number, p.replicas.as_ref().filter(|replicas| !replicas.is_converged())?))
        });
        let partitions: Vec<_> =
            moving.map(|(number, replicas)| ongoing(number as i32, replicas)).collect();
        if !partitions.is_empty() {
            topics.push(
                OngoingTopicReassignment::default()
                    .with_name(TopicName(text(&topic.name)))
                    .with_partitions(partitions),
            );
        }
    }
    respond(request, &ListPartitionReassignmentsResponse::default().succeeded().with_topics(topics))
}

fn ongoing(number: i32, replicas: &Replicas) -> OngoingPartitionReassignment {
    let adding: Vec<&Replica> =
        replicas.wanted.iter().filter(|replica| !replicas.now.contains(replica)).collect();
    let removing = replicas.now.iter().filter(|replica| !replicas.wanted.contains(replica));
    OngoingPartitionReassignment::default()
        .with_partition_index(number)
        .with_replicas(brokers(replicas.now.iter().chain(adding.iter().copied())))
        .with_removing_replicas(brokers(removing))
        .with_adding_replicas(brokers(adding))
}

/// Handles ElectLeaders by waiting for the automatic transfer to the preferred leaders.
pub(super) async fn elect(
    frontend: &Rc<Frontend>,
    conn: &Conn,
    request: &Request,
) -> Result<Vec<Bytes>, WireError> {
    const PREFERRED: i8 = 0;
    const UNCLEAN: i8 = 1;
    let req: ElectLeadersRequest = decoded(request)?;
    if !frontend.may_cluster(conn, Operation::Alter) {
        return respond(
            request,
            &not_elected(request.header.version, req, codes::CLUSTER_AUTHORIZATION_FAILED),
        );
    }
    if ![PREFERRED, UNCLEAN].contains(&req.election_type) {
        return respond(request, &not_elected(request.header.version, req, codes::INVALID_REQUEST));
    }
    let unclean = req.election_type == UNCLEAN;
    let named: BTreeMap<String, Vec<i32>> = match &req.topic_partitions {
        Some(topics) => {
            topics.iter().map(|topic| (topic.topic.to_string(), topic.partitions.clone())).collect()
        }
        None => {
            let catalog = frontend.core.catalog.borrow();
            catalog
                .topics()
                .map(|topic| {
                    (topic.name.clone(), (0..topic.public_partitions().len() as i32).collect())
                })
                .collect()
        }
    };
    let until =
        frontend.core.rt.mono().saturating_add(change_timeout(req.timeout_ms).as_nanos() as u64);
    let begun: Vec<(&str, i32, LeaderState)> = named
        .iter()
        .flat_map(|(topic, all)| {
            all.iter().map(|p| (topic.as_str(), *p, leader_state(frontend, topic, *p)))
        })
        .collect();
    let is_late = |(topic, partition, _): &(&str, i32, LeaderState)| {
        matches!(leader_state(frontend, topic, *partition), LeaderState::Other)
    };
    while !unclean
        && frontend.core.rt.mono() < until
        && !frontend.core.lifecycle.is_stopping()
        && begun.iter().any(is_late)
    {
        frontend.core.rt.sleep(ELECTION_POLL).await;
    }
    let mut results: BTreeMap<&str, Vec<PartitionResult>> = BTreeMap::new();
    for (topic, partition, before) in begun {
        let (code, why) = elected(&before, &leader_state(frontend, topic, partition), unclean);
        // A request for all partitions omits those that needed no election.
        if code != codes::ELECTION_NOT_NEEDED || req.topic_partitions.is_some() {
            let done = if code == codes::NONE { Ok(()) } else { Err(refused(code, why)) };
            results
                .entry(topic)
                .or_default()
                .push(PartitionResult::default().with_partition_id(partition).with_outcome(done));
        }
    }
    let result = |(topic, partitions)| {
        ReplicaElectionResult::default()
            .with_topic(TopicName(text(topic)))
            .with_partition_result(partitions)
    };
    respond(
        request,
        &ElectLeadersResponse::default()
            .with_replica_election_results(results.into_iter().map(result).collect()),
    )
}

/// The response to a request that is refused as a whole: from version 1 on with a code of its own,
/// too.
fn not_elected(version: i16, req: ElectLeadersRequest, code: i16) -> ElectLeadersResponse {
    let partition = |n: i32| PartitionResult::default().with_partition_id(n).with_error_code(code);
    let result = |topic: TopicPartitions| {
        let partitions = topic.partitions.into_iter().map(partition).collect();
        ReplicaElectionResult::default().with_topic(topic.topic).with_partition_result(partitions)
    };
    let results = req.topic_partitions.unwrap_or_default().into_iter().map(result).collect();
    let response = ElectLeadersResponse::default().with_replica_election_results(results);
    if version >= 1 { response.with_error_code(code) } else { response }
}

/// A partition's current leader, relative to its preferred one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum LeaderState {
    Unknown,
    /// The preferred replica leads.
    Preferred,
    /// Another replica leads.
    Other,
    /// No leader is known.
    Leaderless,
}

fn leader_state(frontend: &Frontend, topic: &str, partition: i32) -> LeaderState {
    let catalog = frontend.core.catalog.borrow();
    let number = usize::try_from(partition).unwrap_or(usize::MAX);
    let Some(p) = catalog.topic(topic).and_then(|topic| topic.public_partitions().get(number))
    else {
        return LeaderState::Unknown;
    };
    if p.replicas.is_none() {
        return LeaderState::Preferred;
    }
    match frontend.core.leaders.leader_of(p.group) {
        Some(leader) if leader.0 == p.preferred() => LeaderState::Preferred,
        Some(_) => LeaderState::Other,
        None => LeaderState::Leaderless,
    }
}

fn elected(before: &LeaderState, after: &LeaderState, unclean: bool) -> (i16, &'static str) {
    match (before, after) {
        (_, LeaderState::Unknown) => {
            (codes::UNKNOWN_TOPIC_OR_PARTITION, "there is no such partition")
        }
        (LeaderState::Preferred, LeaderState::Preferred) => {
            (codes::ELECTION_NOT_NEEDED, "the preferred replica is already the leader")
        }
        (_, LeaderState::Preferred | LeaderState::Other) if unclean => {
            (codes::ELECTION_NOT_NEEDED, "the partition has a leader")
        }
        (_, LeaderState::Preferred) => (codes::NONE, ""),
        (_, LeaderState::Other) => {
            (codes::PREFERRED_LEADER_NOT_AVAILABLE, "the preferred replica is not available yet")
        }
        (_, LeaderState::Leaderless) => (
            codes::ELIGIBLE_LEADERS_NOT_AVAILABLE,
            "the partition has no leader: a majority of its replicas is needed; if they are \
             permanently lost, see `millpond node recover`",
        ),
    }
}

/// Handles DescribeLogDirs: local partition sizes and disk space.
pub(super) async fn log_dirs(
    frontend: &Rc<Frontend>,
    conn: &Conn,
    request: &Request,
) -> Result<Vec<Bytes>, WireError> {
    let req: DescribeLogDirsRequest = decoded(request)?;
    if !frontend.may_cluster(conn, Operation::Describe) {
        let refused = DescribeLogDirsResponse::default();
        // Before version 3 there is no error code field, so the response is just empty.
        let code = if request.header.version >= 3 {
            codes::CLUSTER_AUTHORIZATION_FAILED
        } else {
            codes::NONE
        };
        return respond(request, &refused.with_error_code(code));
    }
    let core = &frontend.core;
    let wanted = PartitionFilter::of(
        req.topics.map(|topics| topics.into_iter().map(|topic| (topic.topic, topic.partitions))),
    );
    let sizes = core.sizes_here().await;
    let mut topics = Vec::new();
    for topic in core.catalog.borrow().topics() {
        let here = |(number, p): (usize, &Partition)| {
            let size = sizes.get(&p.group).filter(|_| wanted.has(&topic.name, number))?;
            Some(
                DescribeLogDirsPartition::default()
                    .with_partition_index(number as i32)
                    .with_partition_size(*size as i64),
            )
        };
        let partitions: Vec<_> =
            topic.public_partitions().iter().enumerate().filter_map(here).collect();
        if !partitions.is_empty() {
            topics.push(
                DescribeLogDirsTopic::default()
                    .with_name(TopicName(text(&topic.name)))
                    .with_partitions(partitions),
            );
        }
    }
    let result = DescribeLogDirsResult::default()
        .with_log_dir(StrBytes::from_string(core.config.data.display().to_string()));
    let result = match core.rt.space(&core.config.data).await {
        Ok(space) => {
            result.with_total_bytes(space.total as i64).with_usable_bytes(space.free as i64)
        }
        Err(_) => result.with_total_bytes(-1).with_usable_bytes(-1),
    };
    respond(
        request,
        &DescribeLogDirsResponse::default().with_results(vec![result.with_topics(topics)]),
    )
}
