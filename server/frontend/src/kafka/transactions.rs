//! Transaction APIs: InitProducerId, AddPartitionsToTxn, AddOffsetsToTxn, TxnOffsetCommit, EndTxn,
//! DescribeProducers, DescribeTransactions, ListTransactions, and WriteTxnMarkers for hanging
//! transactions.
//!
//! Both protocol versions are supported. In version 2 (KIP-890), advertised as the feature
//! `transaction.version`, a batch or offset commit adds its partition or group implicitly, and
//! every EndTxn bumps the epoch. In version 1 the client adds them beforehand. That is verified on
//! the first batch, so that a late write cannot join the next transaction.

use super::{codes, committed_offsets, decoded, groups, respond, text};
use crate::{Frontend, conn::Conn, limits::COMMITTED_OFFSET_BYTES};
use bytes::Bytes;
use kafka_protocol::messages::{
    AddOffsetsToTxnRequest, AddOffsetsToTxnResponse, AddPartitionsToTxnRequest,
    AddPartitionsToTxnResponse, DescribeProducersRequest, DescribeProducersResponse,
    DescribeTransactionsRequest, DescribeTransactionsResponse, EndTxnRequest, EndTxnResponse,
    InitProducerIdRequest, InitProducerIdResponse, ListTransactionsRequest,
    ListTransactionsResponse, ProducerId, TopicName, TransactionalId, TxnOffsetCommitRequest,
    TxnOffsetCommitResponse, WriteTxnMarkersRequest, WriteTxnMarkersResponse,
    add_partitions_to_txn_response::{
        AddPartitionsToTxnPartitionResult, AddPartitionsToTxnTopicResult,
    },
    describe_producers_response::{PartitionResponse, ProducerState, TopicResponse},
    describe_transactions_response::{TopicData, TransactionState as Described},
    list_transactions_response::TransactionState as Listed,
    txn_offset_commit_response::{TxnOffsetCommitResponsePartition, TxnOffsetCommitResponseTopic},
    write_txn_markers_request::WritableTxnMarker,
    write_txn_markers_response::{
        WritableTxnMarkerPartitionResult, WritableTxnMarkerResult, WritableTxnMarkerTopicResult,
    },
};
use millpond_coordinator::{
    METADATA_PER_COMMIT_BYTES_MAX, OFFSETS_PER_COMMIT_MAX, Part, pattern, transactions::State,
};
use millpond_kafka::{
    Request, WireError,
    api_versions::{ApiVersionsResponse, Feature},
};
use millpond_log::ProducerView;
use millpond_metadata::security::acl::{Operation, ResourceType};
use millpond_runtime::Rt;
use millpond_wire::messages::{
    InitProducer, JoinTransaction, JoinTransactionReply, Kind, TopicPartitions,
    TransactionRefusal as Refusal,
};
use std::{collections::BTreeSet, rc::Rc};

/// First API versions that use transaction protocol version 2.
const COMMIT_JOINS_SINCE: i16 = 5;
const END_BEGINS_EPOCH_SINCE: i16 = 5;
/// First API versions that support `PRODUCER_FENCED` (KIP-588).
const INIT_KNOWS_FENCED_SINCE: i16 = 4;
const KNOWS_FENCED_SINCE: i16 = 2;
/// Maximum hanging transactions aborted per request; each needs a query to all coordinators.
const HANGING_PER_REQUEST_MAX: usize = 100;

/// Estimated response memory per producer of a partition and per transactional id, in bytes.
const PRODUCER_BYTES: usize = 128;
const TRANSACTION_BYTES: usize = 512;

/// All nodes support transaction protocol version 2.
const FEATURES: &[Feature<'static>] = &[Feature { name: "transaction.version", min: 0, max: 2 }];
const FINALIZED: &[Feature<'static>] = &[Feature { name: "transaction.version", min: 2, max: 2 }];

/// Advertises transaction protocol version 2 to clients that can parse it. librdkafka before 2.2
/// cannot read tagged fields in this response (confluentinc/librdkafka#4278).
pub(super) fn with_features<'a>(
    response: ApiVersionsResponse<'a>,
    name: &str,
    version: &str,
) -> ApiVersionsResponse<'a> {
    let mut numbers = version.split('.').map(|number| number.parse().unwrap_or(0));
    let version: (u32, u32) = (numbers.next().unwrap_or(0), numbers.next().unwrap_or(0));
    if name.is_empty() || (name == "librdkafka" && version < (2, 2)) {
        return response;
    }
    ApiVersionsResponse {
        supported_features: FEATURES,
        finalized_features_epoch: 1,
        finalized_features: FINALIZED,
        ..response
    }
}

/// Estimates the memory of a ListTransactions response, in bytes.
pub(super) fn estimate_list_memory(frontend: &Frontend) -> usize {
    frontend.core.coordinators.groups() * frontend.core.cores() * TRANSACTION_BYTES
}

/// Estimates the memory of a DescribeProducers response, in bytes.
pub(super) fn estimate_producers_memory(request: &Request) -> usize {
    let partitions = decoded::<DescribeProducersRequest>(request)
        .map_or(0, |req| req.topics.iter().map(|t| t.partition_indexes.len()).sum());
    partitions * COMMITTED_OFFSET_BYTES
        + millpond_log::producers::PRODUCERS_MAX.min(partitions * 1_000) * PRODUCER_BYTES
}

/// Handles InitProducerId for idempotent and transactional producers.
pub(super) async fn init(
    frontend: &Rc<Frontend>,
    conn: &Conn,
    request: &Request,
) -> Result<Vec<Bytes>, WireError> {
    let req: InitProducerIdRequest = decoded(request)?;
    let none =
        InitProducerIdResponse::default().with_producer_id(ProducerId(-1)).with_producer_epoch(-1);
    // Producer id and epoch must be given together or not at all.
    let is_incomplete = (req.producer_id.0 == -1) != (req.producer_epoch == -1);
    let Some(TransactionalId(id)) = &req.transactional_id else {
        if !frontend.may_write_somewhere(conn) {
            return respond(request, &none.with_error_code(codes::CLUSTER_AUTHORIZATION_FAILED));
        }
        if is_incomplete {
            return respond(request, &none.with_error_code(codes::INVALID_REQUEST));
        }
        let here = frontend.core.init_producer().await;
        let response = match frontend
            .core
            .peers
            .or_forward(Kind::InitProducer, &InitProducer {}, here)
            .await
        {
            Ok(reply) => InitProducerIdResponse::default()
                .with_producer_id(ProducerId(reply.producer_id as i64))
                .with_producer_epoch(reply.epoch as i16),
            Err(failure) => none.with_error_code(codes::of_coordinator(&failure)),
        };
        return respond(request, &response);
    };
    if !may_write(frontend, conn, id) {
        return respond(
            request,
            &none.with_error_code(codes::TRANSACTIONAL_ID_AUTHORIZATION_FAILED),
        );
    }
    if is_incomplete {
        return respond(request, &none.with_error_code(codes::INVALID_REQUEST));
    }
    let timeout_ms = u32::try_from(req.transaction_timeout_ms).unwrap_or(0);
    // A negative id maps to one that no producer has.
    let known = (req.producer_epoch != -1)
        .then(|| (u64::try_from(req.producer_id.0).unwrap_or(u64::MAX), req.producer_epoch));
    let knows_fenced = request.header.version >= INIT_KNOWS_FENCED_SINCE;
    let response = match frontend.core.init_transactions(id.to_string(), timeout_ms, known).await {
        Ok(Ok((id, epoch))) => InitProducerIdResponse::default()
            .with_producer_id(ProducerId(id as i64))
            .with_producer_epoch(epoch),
        Ok(Err(refusal)) => none.with_error_code(codes::of_refusal(refusal, knows_fenced)),
        Err(failure) => none.with_error_code(codes::of_coordinator(&failure)),
    };
    respond(request, &response)
}

/// Whether a client may use this transactional id.
pub(super) fn may_write(frontend: &Frontend, conn: &Conn, id: &str) -> bool {
    frontend.may(conn, Operation::Write, ResourceType::TransactionalId, id)
}

/// Builds a join request with the producer's identity and no participants.
pub(super) fn join(id: &str, producer_id: ProducerId, epoch: i16, add: bool) -> JoinTransaction {
    JoinTransaction {
        transactional_id: id.to_owned(),
        // A negative id maps to one that no producer has.
        producer_id: u64::try_from(producer_id.0).unwrap_or(u64::MAX),
        epoch: u32::try_from(epoch).unwrap_or(u32::MAX),
        add,
        ..JoinTransaction::default()
    }
}

/// Maps the coordinator's result to an error code.
fn code_of(
    joined: Result<JoinTransactionReply, millpond_wire::messages::Failure>,
    knows_fenced: bool,
) -> i16 {
    match joined.map(|reply| Refusal::try_from(reply.refusal)) {
        Ok(refusal) => codes::of_refusal(refusal.unwrap_or(Refusal::Invalid), knows_fenced),
        Err(failure) => codes::of_coordinator(&failure),
    }
}

/// Handles AddPartitionsToTxn, adding all partitions or none.
pub(super) async fn add_partitions(
    frontend: &Rc<Frontend>,
    conn: &Conn,
    request: &Request,
) -> Result<Vec<Bytes>, WireError> {
    let req: AddPartitionsToTxnRequest = decoded(request)?;
    let topics = &req.v3_and_below_topics;
    let named = |partition: &i32| u32::try_from(*partition).unwrap_or(u32::MAX);
    let parts = topics.iter().map(|t| TopicPartitions {
        topic: t.name.to_string(),
        partitions: t.partitions.iter().map(named).collect(),
    });
    let TransactionalId(id) = &req.v3_and_below_transactional_id;
    let whole = JoinTransaction {
        partitions: parts.collect(),
        ..join(id, req.v3_and_below_producer_id, req.v3_and_below_producer_epoch, true)
    };
    let denied =
        frontend.denied(conn, Operation::Write, topics.iter().map(|topic| topic.name.as_str()));
    let code = if !may_write(frontend, conn, id) {
        codes::TRANSACTIONAL_ID_AUTHORIZATION_FAILED
    } else if !denied.is_empty() {
        codes::OPERATION_NOT_ATTEMPTED
    } else {
        code_of(
            frontend.core.join_transaction_here(whole).await,
            request.header.version >= KNOWS_FENCED_SINCE,
        )
    };
    let partition = |n: i32, code: i16| {
        AddPartitionsToTxnPartitionResult::default()
            .with_partition_index(n)
            .with_partition_error_code(code)
    };
    let topics = topics.iter().map(|topic| {
        let is_denied =
            code == codes::OPERATION_NOT_ATTEMPTED && denied.contains(topic.name.as_str());
        let code = if is_denied { codes::TOPIC_AUTHORIZATION_FAILED } else { code };
        let partitions = topic.partitions.iter().map(|n| partition(*n, code)).collect();
        AddPartitionsToTxnTopicResult::default()
            .with_name(topic.name.clone())
            .with_results_by_partition(partitions)
    });
    respond(
        request,
        &AddPartitionsToTxnResponse::default().with_results_by_topic_v3_and_below(topics.collect()),
    )
}

/// Handles AddOffsetsToTxn.
pub(super) async fn add_offsets(
    frontend: &Rc<Frontend>,
    conn: &Conn,
    request: &Request,
) -> Result<Vec<Bytes>, WireError> {
    let req: AddOffsetsToTxnRequest = decoded(request)?;
    let whole = JoinTransaction {
        groups: vec![req.group_id.to_string()],
        ..join(&req.transactional_id, req.producer_id, req.producer_epoch, true)
    };
    let code = if !may_write(frontend, conn, &req.transactional_id) {
        codes::TRANSACTIONAL_ID_AUTHORIZATION_FAILED
    } else if !groups::may_read(frontend, conn, &req.group_id) {
        codes::GROUP_AUTHORIZATION_FAILED
    } else {
        code_of(
            frontend.core.join_transaction_here(whole).await,
            request.header.version >= KNOWS_FENCED_SINCE,
        )
    };
    respond(request, &AddOffsetsToTxnResponse::default().with_error_code(code))
}

/// Handles EndTxn and responds once all participants have ended the transaction.
pub(super) async fn end(
    frontend: &Rc<Frontend>,
    conn: &Conn,
    request: &Request,
) -> Result<Vec<Bytes>, WireError> {
    let req: EndTxnRequest = decoded(request)?;
    let version = request.header.version;
    let none = EndTxnResponse::default().with_producer_id(ProducerId(-1)).with_producer_epoch(-1);
    if !may_write(frontend, conn, &req.transactional_id) {
        return respond(
            request,
            &none.with_error_code(codes::TRANSACTIONAL_ID_AUTHORIZATION_FAILED),
        );
    }
    let id_and_epoch = (u64::try_from(req.producer_id.0).unwrap_or(u64::MAX), req.producer_epoch);
    let ended = frontend.core.end_transaction(
        req.transactional_id.to_string(),
        id_and_epoch,
        req.committed,
        version >= END_BEGINS_EPOCH_SINCE,
    );
    let response = match ended.await {
        Ok(Ok((id, epoch))) if version >= END_BEGINS_EPOCH_SINCE => {
            none.with_producer_id(ProducerId(id as i64)).with_producer_epoch(epoch)
        }
        Ok(Ok(_)) => none,
        Ok(Err(refusal)) => {
            none.with_error_code(codes::of_refusal(refusal, version >= KNOWS_FENCED_SINCE))
        }
        Err(failure) => none.with_error_code(codes::of_coordinator(&failure)),
    };
    respond(request, &response)
}

/// Handles TxnOffsetCommit.
pub(super) async fn commit_offsets(
    frontend: &Rc<Frontend>,
    conn: &Conn,
    request: &Request,
) -> Result<Vec<Bytes>, WireError> {
    let req: TxnOffsetCommitRequest = decoded(request)?;
    let adds = request.header.version >= COMMIT_JOINS_SINCE;
    let group = req.group_id.to_string();
    let sender = groups::member_ref(
        &group,
        &req.member_id,
        req.group_instance_id.as_ref(),
        req.generation_id,
    );
    let join = JoinTransaction {
        groups: vec![group],
        ..join(&req.transactional_id, req.producer_id, req.producer_epoch, adds)
    };
    let denial = if !may_write(frontend, conn, &req.transactional_id) {
        Some(codes::TRANSACTIONAL_ID_AUTHORIZATION_FAILED)
    } else {
        (!groups::may_read(frontend, conn, &req.group_id))
            .then_some(codes::GROUP_AUTHORIZATION_FAILED)
    };
    let topics = req.topics.iter().map(|topic| topic.name.as_str());
    let denied = if denial.is_some() {
        BTreeSet::new()
    } else {
        frontend.denied(conn, Operation::Read, topics)
    };
    let mut codes_of: Vec<i16> = Vec::new();
    let (mut numbers, mut some, mut metadata) = (Vec::new(), Vec::new(), 0);
    for topic in &req.topics {
        for p in &topic.partitions {
            if denied.contains(topic.name.as_str()) {
                codes_of.push(codes::TOPIC_AUTHORIZATION_FAILED);
                continue;
            }
            match committed_offsets::checked(
                &topic.name,
                p.partition_index,
                p.committed_offset,
                p.committed_leader_epoch,
                p.committed_metadata.as_ref(),
            ) {
                Ok(position) => {
                    metadata += position.metadata.len();
                    numbers.push(codes_of.len());
                    some.push(position);
                    codes_of.push(codes::NONE);
                }
                Err(code) => codes_of.push(code),
            }
        }
    }
    // The offsets are committed atomically, so they must fit in one batch.
    let is_small =
        some.len() <= OFFSETS_PER_COMMIT_MAX && metadata <= METADATA_PER_COMMIT_BYTES_MAX;
    let kept = if let Some(code) = denial {
        Err(code)
    } else if !is_small {
        Err(codes::INVALID_REQUEST)
    } else if let Err(code) = groups::check_share(frontend, conn, &req.group_id).await {
        Err(code)
    } else {
        match groups::outcome(frontend.core.commit_in_transaction(join, sender, some).await) {
            // This API has only the generation error for these cases.
            Err(codes::STALE_MEMBER_EPOCH | codes::GROUP_ID_NOT_FOUND) => {
                Err(codes::ILLEGAL_GENERATION)
            }
            Err(code) => Err(code),
            Ok(Err(refusal)) => Err(codes::of_refusal(refusal, false)),
            Ok(Ok(reply)) => Ok(reply),
        }
    };
    committed_offsets::fill_codes(&numbers, kept, &mut codes_of);
    let mut codes_of = codes_of.into_iter();
    let topics = req.topics.iter().map(|topic| {
        let partitions = topic.partitions.iter().map(|p| {
            let code = codes_of.next().unwrap_or(codes::NONE);
            TxnOffsetCommitResponsePartition::default()
                .with_partition_index(p.partition_index)
                .with_error_code(code)
        });
        TxnOffsetCommitResponseTopic::default()
            .with_name(topic.name.clone())
            .with_partitions(partitions.collect())
    });
    respond(request, &TxnOffsetCommitResponse::default().with_topics(topics.collect()))
}

/// Handles DescribeProducers for partitions that this node leads.
pub(super) async fn describe_producers(
    frontend: &Rc<Frontend>,
    conn: &Conn,
    request: &Request,
) -> Result<Vec<Bytes>, WireError> {
    let mut req: DescribeProducersRequest = decoded(request)?;
    let denied = frontend.remove_unauthorized(
        conn,
        (Operation::Read, ResourceType::Topic),
        &mut req.topics,
        |topic| &topic.name,
    );
    let mut parts = Vec::new();
    for topic in &req.topics {
        parts.extend(
            topic
                .partition_indexes
                .iter()
                .map(|n| (topic.name.as_str(), u32::try_from(*n).unwrap_or(u32::MAX))),
        );
    }
    let mut results = frontend.core.producers_in(&parts).await.into_iter();
    let producer = |(id, view): (i64, ProducerView)| {
        let state = ProducerState::default()
            .with_producer_id(ProducerId(id))
            .with_producer_epoch(view.epoch.into());
        let state = state
            .with_last_sequence(view.last_sequence.unwrap_or(-1))
            .with_last_timestamp(view.last_seen_ms);
        // Markers store the transaction number as the coordinator epoch; -1 if none has ended, as
        // in Kafka.
        let state = state.with_coordinator_epoch(if view.ended > 0 { view.ended } else { -1 });
        state.with_current_txn_start_offset(view.open.map_or(-1, |first| first.0 as i64))
    };
    let mut partition = |index: &i32| {
        let response = PartitionResponse::default().with_partition_index(*index);
        match results.next() {
            Some(Ok(producers)) => {
                response.with_active_producers(producers.into_iter().map(producer).collect())
            }
            Some(Err(error)) => response
                .with_error_code(codes::of_node(&error))
                .with_error_message(Some(codes::node_text(&error))),
            None => response,
        }
    };
    let topics = req.topics.iter().map(|topic| {
        let partitions = topic.partition_indexes.iter().map(&mut partition).collect();
        TopicResponse::default().with_name(topic.name.clone()).with_partitions(partitions)
    });
    let denied = denied.into_iter().map(|topic| {
        let partition = |n: &i32| {
            PartitionResponse::default()
                .with_partition_index(*n)
                .with_error_code(codes::TOPIC_AUTHORIZATION_FAILED)
        };
        TopicResponse::default()
            .with_name(topic.name)
            .with_partitions(topic.partition_indexes.iter().map(partition).collect())
    });
    respond(
        request,
        &DescribeProducersResponse::default().with_topics(topics.chain(denied).collect()),
    )
}

/// Handles WriteTxnMarkers, which only aborts hanging transactions (`kafka-transactions abort`).
/// Nodes send their own markers over the native protocol.
pub(super) async fn write_markers(
    frontend: &Rc<Frontend>,
    conn: &Conn,
    request: &Request,
) -> Result<Vec<Bytes>, WireError> {
    let req: WriteTxnMarkersRequest = decoded(request)?;
    let may = frontend.may_cluster(conn, Operation::Alter)
        || frontend.may_cluster(conn, Operation::ClusterAction);
    let (mut markers, mut left) = (Vec::with_capacity(req.markers.len()), HANGING_PER_REQUEST_MAX);
    for marker in &req.markers {
        let mut topics = Vec::with_capacity(marker.topics.len());
        for topic in &marker.topics {
            let mut partitions = Vec::with_capacity(topic.partition_indexes.len());
            for index in &topic.partition_indexes {
                frontend.core.rt.yield_if_needed().await;
                let code = match may {
                    true => write_marker(frontend, marker, &topic.name, *index, &mut left).await,
                    false => codes::CLUSTER_AUTHORIZATION_FAILED,
                };
                partitions.push(
                    WritableTxnMarkerPartitionResult::default()
                        .with_partition_index(*index)
                        .with_error_code(code),
                );
            }
            topics.push(
                WritableTxnMarkerTopicResult::default()
                    .with_name(topic.name.clone())
                    .with_partitions(partitions),
            );
        }
        markers.push(
            WritableTxnMarkerResult::default()
                .with_producer_id(marker.producer_id)
                .with_topics(topics),
        );
    }
    respond(request, &WriteTxnMarkersResponse::default().with_markers(markers))
}

/// Aborts a producer's hanging transaction in one partition, provided that none has ended since the
/// caller ran DescribeProducers.
async fn write_marker(
    frontend: &Rc<Frontend>,
    marker: &WritableTxnMarker,
    topic: &str,
    index: i32,
    left: &mut usize,
) -> i16 {
    // Only the coordinator may commit, and it does not use this API.
    if marker.transaction_result {
        return codes::INVALID_REQUEST;
    }
    if frontend.core.route(topic).is_some_and(|route| route.internal) {
        return codes::INVALID_TOPIC_EXCEPTION;
    }
    let (Ok(partition), Ok(producer_id)) =
        (u32::try_from(index), u64::try_from(marker.producer_id.0))
    else {
        return if index < 0 { codes::UNKNOWN_TOPIC_OR_PARTITION } else { codes::INVALID_REQUEST };
    };
    let seen = match frontend.core.producer_in(&[(topic, partition)], producer_id).await.pop() {
        Some(Ok(Some(seen))) => seen,
        Some(Ok(None)) | None => return codes::NONE,
        Some(Err(error)) => return codes::of_node(&error),
    };
    if marker.producer_epoch != seen.epoch {
        return codes::INVALID_PRODUCER_EPOCH;
    }
    if marker.coordinator_epoch < seen.ended {
        return codes::TRANSACTION_COORDINATOR_FENCED;
    }
    if seen.open.is_none() {
        return codes::NONE;
    }
    if *left == 0 {
        return codes::INVALID_REQUEST;
    }
    *left -= 1;
    match frontend
        .core
        .abort_hanging(&Part { topic: topic.into(), partition }, producer_id, seen)
        .await
    {
        Ok(Ok(())) => codes::NONE,
        Ok(Err(refusal)) => codes::of_refusal(refusal, true),
        Err(failure) => codes::of(&failure),
    }
}

/// Handles DescribeTransactions for ids that this node coordinates.
pub(super) async fn describe(
    frontend: &Rc<Frontend>,
    conn: &Conn,
    request: &Request,
) -> Result<Vec<Bytes>, WireError> {
    let req: DescribeTransactionsRequest = decoded(request)?;
    let mut states = Vec::with_capacity(req.transactional_ids.len());
    for id in &req.transactional_ids {
        let state = Described::default().with_transactional_id(id.clone());
        if !frontend.may(conn, Operation::Describe, ResourceType::TransactionalId, id) {
            states.push(state.with_error_code(codes::TRANSACTIONAL_ID_AUTHORIZATION_FAILED));
            continue;
        }
        states.push(match frontend.core.described_transaction(id.to_string()).await {
            Ok(Some(mut is)) => {
                frontend.remove_unauthorized(
                    conn,
                    (Operation::Describe, ResourceType::Topic),
                    &mut is.partitions,
                    |of| &of.topic,
                );
                let topic = |of: TopicPartitions| {
                    let partitions =
                        of.partitions.into_iter().map(|partition| partition as i32).collect();
                    TopicData::default()
                        .with_topic(TopicName(text(&of.topic)))
                        .with_partitions(partitions)
                };
                let state = state
                    .with_transaction_state(text(is.state.name()))
                    .with_transaction_timeout_ms(is.timeout_ms as i32);
                let state = state
                    .with_transaction_start_time_ms(is.began_ms)
                    .with_producer_id(ProducerId(is.producer.0 as i64));
                state
                    .with_producer_epoch(is.producer.1)
                    .with_topics(is.partitions.into_iter().map(topic).collect())
            }
            Ok(None) => state.with_error_code(codes::TRANSACTIONAL_ID_NOT_FOUND),
            Err(failure) => state.with_error_code(codes::of_coordinator(&failure)),
        });
    }
    respond(request, &DescribeTransactionsResponse::default().with_transaction_states(states))
}

/// Handles ListTransactions for ids that this node coordinates.
pub(super) async fn list(
    frontend: &Rc<Frontend>,
    conn: &Conn,
    request: &Request,
) -> Result<Vec<Bytes>, WireError> {
    let req: ListTransactionsRequest = decoded(request)?;
    let pattern = match req
        .transactional_id_pattern
        .as_deref()
        .filter(|text| !text.is_empty())
        .map(pattern::compile_anchored)
        .transpose()
    {
        Ok(pattern) => pattern,
        Err(refused) => {
            return respond(
                request,
                &ListTransactionsResponse::default().with_error_code(codes::of_refused(&refused)),
            );
        }
    };
    let all = match frontend.core.transactions_here().await {
        Ok(all) => all,
        Err(failure) => {
            return respond(
                request,
                &ListTransactionsResponse::default()
                    .with_error_code(codes::of_coordinator(&failure)),
            );
        }
    };
    const STATES: [State; 6] = [
        State::Empty,
        State::Ongoing,
        State::PrepareCommit,
        State::PrepareAbort,
        State::CompleteCommit,
        State::CompleteAbort,
    ];
    let is_state = |name: &str| STATES.iter().any(|state| state.name() == name);
    let unknown = req.state_filters.iter().filter(|name| !is_state(name)).cloned().collect();
    let now_ms = frontend.core.record_ms();
    let wanted = |is: &millpond_coordinator::transactions::DescribedTransaction| {
        let by_state = req.state_filters.is_empty()
            || req.state_filters.iter().any(|name| **name == *is.state.name());
        let by_producer = req.producer_id_filters.is_empty()
            || req.producer_id_filters.iter().any(|id| id.0 as u64 == is.producer.0);
        let by_age = req.duration_filter < 0
            || (is.began_ms >= 0 && now_ms - is.began_ms > req.duration_filter);
        by_state && by_producer && by_age
    };
    let may = |id: &str| frontend.may(conn, Operation::Describe, ResourceType::TransactionalId, id);
    let mut listed = Vec::new();
    for (id, is) in all.into_iter().filter(|(id, is)| wanted(is) && may(id)) {
        frontend.core.rt.yield_if_needed().await;
        if pattern.as_ref().is_none_or(|pattern| pattern.is_match(&id)) {
            let state = Listed::default().with_transactional_id(TransactionalId(text(&id)));
            listed.push(
                state
                    .with_producer_id(ProducerId(is.producer.0 as i64))
                    .with_transaction_state(text(is.state.name())),
            );
        }
    }
    let response = ListTransactionsResponse::default().with_unknown_state_filters(unknown);
    respond(request, &response.with_transaction_states(listed))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn features_are_hidden_from_old_librdkafka() {
        let advertised = |name, version| {
            !with_features(ApiVersionsResponse::new(&[]), name, version)
                .finalized_features
                .is_empty()
        };
        assert!(
            advertised("apache-kafka-java", "4.1.0")
                && advertised("librdkafka", "2.2.0")
                && advertised("librdkafka", "2.16.1-dev")
                && advertised("aiokafka", "")
        );
        assert!(
            !advertised("librdkafka", "2.0.2")
                && !advertised("librdkafka", "1.9.2")
                && !advertised("librdkafka", "")
                && !advertised("", "")
        );
    }
}
