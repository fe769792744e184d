//! Produce: batches are appended on arrival and acknowledged once durable. Each batch is copied
//! once, out of its frame.

use super::{
    Closed, codes,
    leaders::Leaders,
    topic_ref::TopicRef,
    transactions,
    verify::{self, Verdict},
};
use crate::{
    Frontend,
    conn::{Conn, OUTCOME_BYTES, Outcomes, PendingResponse, ProduceContext},
    limits::{BATCHES_FEW, BATCHES_MAX},
};
use bytes::{Bytes, BytesMut};
use millpond_batch::{Compression, Header};
use millpond_kafka::{
    Request, ResponseBody as _, TopicKey, WireError,
    produce::{ProducePartitionResponse, ProduceRequest, ProduceResponse, ProduceTopicResponse},
};
use millpond_metadata::{
    catalog::names::NAME_BYTES_MAX, quota::Direction, security::acl::Operation,
};
use millpond_node::produce::Outcome;
use millpond_partition::{NodeError, Produced};
use millpond_resources::MemoryPermit;
use millpond_runtime::Nanos;
use std::{collections::BTreeMap, rc::Rc};

/// From this version on records may be compressed by zstd.
const ZSTD_SINCE: i16 = 7;

/// The data needed to encode the response to an accepted produce request.
struct ResponseContext {
    version: i16,
    correlation_id: i32,
    throttle_ms: u32,
    /// By topic, its partitions, in the order of the request.
    topics: Vec<(TopicRef, Vec<i32>)>,
    /// Error code for all partitions, if the whole request was rejected.
    refused: Option<i16>,
    /// Error codes of batches rejected before the append, by index in the request.
    rejected: BTreeMap<usize, i16>,
}

impl ResponseContext {
    /// Encodes the response from the results of the batches, in request order.
    fn encode(&self, frontend: &Frontend, results: &[Result<Produced, NodeError>]) -> Vec<Bytes> {
        let (mut results, mut leaders) = (results.iter().enumerate(), Leaders::new(frontend));
        let mut partition = |topic: &str, index: &i32| {
            let (number, result) = results.next().unzip();
            let failure = result.and_then(|result| result.as_ref().err());
            let rejected = number.and_then(|number| self.rejected.get(&number).copied());
            let error_code = self
                .refused
                .or(rejected)
                .unwrap_or_else(|| failure.map_or(codes::NONE, codes::of_node));
            let good = result
                .and_then(|result| result.as_ref().ok())
                .filter(|_| error_code == codes::NONE);
            ProducePartitionResponse {
                index: *index,
                error_code,
                base_offset: good.map_or(-1, |result| result.base_offset.0 as i64),
                log_append_time_ms: good.and_then(|result| result.append_time_ms).unwrap_or(-1),
                log_start_offset: good.map_or(-1, |result| result.start_offset.0 as i64),
                record_errors: failure.map_or_else(Vec::new, codes::record_errors),
                error_message: failure.map(codes::node_text),
                current_leader: leaders.hint(error_code, topic, *index),
            }
        };
        let topics = self.topics.iter().map(|(topic, partitions)| ProduceTopicResponse {
            topic: topic.key.clone(),
            partitions: partitions.iter().map(|index| partition(topic.name(), index)).collect(),
        });
        let topics = topics.collect();
        let response = ProduceResponse {
            topics,
            throttle_time_ms: self.throttle_ms as i32,
            node_endpoints: leaders.endpoints(),
        };
        response.frame(self.version, self.correlation_id)
    }
}

/// Returns an error code if the request's `acks` value is invalid.
fn refused(req: &ProduceRequest) -> Option<i16> {
    let acks = if req.transactional_id.is_some() { -1..=-1 } else { -1..=1 };
    (!acks.contains(&req.acks)).then_some(codes::INVALID_REQUIRED_ACKS)
}

/// Whether a request without a transactional id has a transactional batch, which could end up in
/// another client's transaction.
fn lacks_transactional_id(req: &ProduceRequest) -> bool {
    let is_transactional = |records: Option<Bytes>| {
        records.is_some_and(|records| {
            Header::parse(&records).is_ok_and(|header| header.is_transactional())
        })
    };
    req.transactional_id.is_none()
        && req
            .topics
            .iter()
            .any(|topic| topic.partitions.iter().any(|p| is_transactional(p.records)))
}

/// Appends the batches of a request and queues its response.
pub(super) async fn handle(
    frontend: &Rc<Frontend>,
    conn: &Rc<Conn>,
    request: Request,
    now: Nanos,
) -> Result<(), Closed> {
    let (version, correlation_id) = (request.header.version, request.header.correlation_id);
    let req = ProduceRequest::read(request.body, version)?;
    let (mut batches, mut empty, mut names, mut bytes) = (0, 0, 0, 0);
    for topic in req.topics.iter() {
        batches += topic.partitions.len();
        empty += usize::from(topic.partitions.is_empty());
        // An id resolves to a name of at most the maximum length.
        names +=
            if matches!(topic.topic, TopicKey::Id(_)) { NAME_BYTES_MAX } else { topic.topic.len() };
        bytes += topic
            .partitions
            .iter()
            .map(|p| p.records.map_or(0, |records| records.len() as u64))
            .sum::<u64>();
    }
    // A topic without partitions has no batch but still takes an entry in the response.
    if batches + empty > BATCHES_MAX {
        return Err(WireError::Elements { what: "PartitionData", limit: BATCHES_MAX }.into());
    }
    let throttle_ms = frontend.charge(conn, now, Direction::Produce, bytes);
    let refused = refused(&req).or_else(|| {
        let may = req
            .transactional_id
            .as_deref()
            .is_none_or(|id| transactions::may_write(frontend, conn, id));
        (!may || lacks_transactional_id(&req))
            .then_some(codes::TRANSACTIONAL_ID_AUTHORIZATION_FAILED)
    });
    let topics: Vec<_> = req
        .topics
        .iter()
        .map(|topic| (TopicRef::look_up(frontend, topic.topic), topic.partitions))
        .collect();
    let denied = frontend.denied(
        conn,
        Operation::Write,
        topics.iter().filter_map(|(topic, _)| topic.known()),
    );
    // The per-batch charge covers one topic name of the maximum length.
    let is_usual = batches <= BATCHES_FEW
        && empty == 0
        && names <= batches * NAME_BYTES_MAX
        && refused.is_none();
    let permit = if !is_usual {
        conn.wait_for_capacity(now, Conn::has_no_deferred).await;
        Some(frontend.large_requests.take((batches + empty) * OUTCOME_BYTES + names).await)
    } else {
        None
    };
    let mut context = ResponseContext {
        version,
        correlation_id,
        throttle_ms,
        topics: Vec::with_capacity(req.topics.len()),
        refused,
        rejected: BTreeMap::new(),
    };
    let mut verdicts = match &req.transactional_id {
        Some(id) if refused.is_none() => {
            verify::batches(frontend, conn, id, &topics, version, &denied).await
        }
        _ => Vec::new(),
    }
    .into_iter();
    let mut outcomes = Vec::with_capacity(batches);
    for (topic, partitions) in topics {
        let refusal = topic.refusal(&denied);
        for partition in partitions.iter().filter(|_| context.refused.is_none()) {
            let verdict = verdicts.next().unwrap_or(Verdict::NotTransactional);
            // The topic may have been recreated while earlier batches waited.
            let refusal = refusal
                .or_else(|| (!topic.is_current(frontend)).then_some(codes::UNKNOWN_TOPIC_ID));
            let refusal = refusal.or_else(|| {
                is_too_new(partition.records.as_ref(), version)
                    .then_some(codes::UNSUPPORTED_COMPRESSION_TYPE)
            });
            let ended = match refusal.map_or(verdict, Verdict::Rejected) {
                Verdict::NotTransactional => None,
                Verdict::Verified { ended } => Some(ended),
                Verdict::Failed(failure) => {
                    outcomes.push(Outcome::Done(Err(failure)));
                    continue;
                }
                Verdict::Rejected(code) => {
                    context.rejected.insert(outcomes.len(), code);
                    outcomes.push(Outcome::Done(Err(NodeError::BatchRejected {
                        reason: reason(code).into(),
                        advice: "see the error's code",
                    })));
                    continue;
                }
            };
            outcomes.push(
                append(
                    frontend,
                    conn,
                    topic.name(),
                    partition.index,
                    partition.records,
                    req.acks == -1,
                    ended,
                )
                .await,
            );
        }
        // Copy, to avoid pinning the receive buffer.
        context.topics.push((topic.detached(), partitions.iter().map(|p| p.index).collect()));
    }
    if req.acks == 0 {
        return finish_unacknowledged(conn, refused, outcomes, permit);
    }
    let outcomes = if outcomes.len() == 1 {
        outcomes.pop().map_or(Outcomes::Many(Vec::new()), Outcomes::One)
    } else {
        Outcomes::Many(outcomes)
    };
    conn.push(PendingResponse::Produced {
        context: ProduceContext::Kafka(Box::new(move |frontend, results| {
            context.encode(frontend, results)
        })),
        began: now,
        outcomes,
        permit,
    });
    Ok(())
}

/// Completes a request with `acks=0`, which can report a failure only by closing the connection.
fn finish_unacknowledged(
    conn: &Conn,
    refused: Option<i16>,
    outcomes: Vec<Outcome>,
    permit: Option<MemoryPermit>,
) -> Result<(), Closed> {
    if let Some(code) = refused {
        return Err(Closed::Unacknowledged(reason(code).to_owned()));
    }
    for outcome in &outcomes {
        if let Outcome::Done(Err(failure)) = outcome {
            return Err(Closed::Unacknowledged(failure.to_string()));
        }
    }
    if !outcomes.iter().all(Outcome::is_ready) {
        conn.push(PendingResponse::Unacknowledged { outcomes, permit });
    }
    Ok(())
}

/// Returns the error message for a batch that was rejected before validation.
fn reason(code: i16) -> &'static str {
    match code {
        codes::INVALID_PRODUCER_EPOCH => {
            "a newer producer with the same transactional id has fenced this one"
        }
        codes::INVALID_REQUIRED_ACKS => "transactions require acks=all",
        codes::TOPIC_AUTHORIZATION_FAILED => "the client may not write to the topic",
        codes::TRANSACTIONAL_ID_AUTHORIZATION_FAILED => {
            "the client may not use the transactional id"
        }
        codes::UNKNOWN_TOPIC_ID | codes::UNKNOWN_TOPIC_OR_PARTITION => "there is no such topic",
        codes::UNSUPPORTED_COMPRESSION_TYPE => "records compressed by zstd need Produce 7 or newer",
        _ => "the transaction does not accept the batch",
    }
}

/// Whether records are compressed by zstd, and the client speaks a version in which that was
/// unknown (KIP-110).
fn is_too_new(records: Option<&Bytes>, version: i16) -> bool {
    let header = || Header::parse(records?).ok();
    version < ZSTD_SINCE
        && header().is_some_and(|header| header.compression() == Ok(Compression::Zstd))
}

async fn append(
    frontend: &Rc<Frontend>,
    conn: &Conn,
    topic: &str,
    partition: i32,
    records: Option<Bytes>,
    synced: bool,
    ended: Option<i32>,
) -> Outcome {
    let bad = |message: &str| {
        Outcome::Done(Err(NodeError::BatchRejected {
            reason: message.into(),
            advice: "correct the producer",
        }))
    };
    let Ok(partition) = u32::try_from(partition) else {
        return Outcome::Done(Err(NodeError::NegativePartition));
    };
    match records {
        Some(records) if !records.is_empty() => {
            let (from, batch) = (Some(&conn.attempts), BytesMut::from(&records[..]));
            frontend.core.produce_from(from, topic, partition, batch, synced, ended).await
        }
        _ => bad("a partition without a batch"),
    }
}
