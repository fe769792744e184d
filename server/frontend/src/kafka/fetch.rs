//! Fetch, either full or incremental within a session ([`crate::fetch_session`]).
//!
//! A client that sets `client.rack` reads from a replica in its rack if there is one (KIP-392). The
//! leader returns that replica instead of records, and nodes in the rack serve the fetch even as
//! followers.

use super::{Reply, codes, epochs, leaders::Leaders, metadata::broker_id, topic_ref::TopicRef};
use crate::{
    Frontend,
    conn::Conn,
    fetch::execute_fetch,
    fetch_session::{self, Plan, Seq, Session},
};
use bytes::Bytes;
use millpond_batch::{Marker, stamp};
use millpond_kafka::{
    Request, ResponseBody as _, TopicKey, WireError,
    fetch::{
        AbortedTransaction, EpochEnd, FetchPartition, FetchRequest, FetchResponse,
        FetchedPartition, FetchedTopic,
    },
};
use millpond_log::Aborted;
use millpond_metadata::security::acl::Operation;
use millpond_node::read::{PARTITION_BYTES, PartitionRead, ReadPosition, ReadRequest};
use millpond_partition::NodeError;
use millpond_resources::RequestPermit;
use millpond_runtime::{NodeId, Offset, Rt};
use std::{collections::BTreeSet, num::NonZeroU32, rc::Rc};

/// Minimum encoded size of a partition in a request, in bytes.
const ENCODED_PARTITION_BYTES_MIN: usize = 16;
/// The first version whose clients all skip transaction markers. kafka-go, which uses version 10,
/// delivers them to its application as records.
const MARKER_VERSION_MIN: i16 = 11;

/// Estimates the memory of a request's partitions, including those of its session, in bytes.
pub(super) fn estimate_memory(conn: &Conn, request: &Request) -> usize {
    let kept = conn.session.borrow().as_ref().map_or(0, Session::len);
    (request.body.len() / ENCODED_PARTITION_BYTES_MIN + kept) * PARTITION_BYTES
}

/// A partition that is to be read.
struct FetchTarget {
    /// Position in the session's read order, if there is a session.
    seq: Seq,
    topic: TopicRef,
    at: FetchPartition,
}

/// Returns the partitions listed in a request.
fn request_targets(frontend: &Frontend, req: &FetchRequest) -> Vec<FetchTarget> {
    let mut all = Vec::new();
    for topic in req.topics.iter() {
        let named = TopicRef::look_up(frontend, topic.topic);
        all.extend(topic.partitions.iter().map(|at| FetchTarget {
            seq: 0,
            topic: named.clone(),
            at,
        }));
    }
    all
}

/// Returns the partitions of a session.
fn session_targets(frontend: &Frontend, session: &Session) -> Vec<FetchTarget> {
    let mut all: Vec<FetchTarget> = Vec::with_capacity(session.len());
    for (seq, topic, at) in session.partitions() {
        let same =
            all.last().filter(|last| last.topic.key == *topic).map(|last| last.topic.clone());
        all.push(FetchTarget {
            seq,
            topic: same.unwrap_or_else(|| TopicRef::look_up(frontend, topic.clone())),
            at,
        });
    }
    all
}

/// Returns the topics whose ids no longer resolve as before. A topic may be recreated while a fetch
/// waits.
fn gone(frontend: &Frontend, wanted: &[FetchTarget]) -> BTreeSet<TopicKey> {
    let topics = wanted.chunk_by(|a, b| a.topic.key == b.topic.key).map(|same| &same[0].topic);
    topics.filter(|topic| !topic.is_current(frontend)).map(|topic| topic.key.clone()).collect()
}

/// Builds the node's request, omitting partitions that are redirected or rejected.
fn read_request(
    req: &FetchRequest,
    wanted: &[FetchTarget],
    any_replica: bool,
    elsewhere: &[Option<NodeId>],
    denied: &BTreeSet<String>,
) -> ReadRequest {
    let mut elsewhere = elsewhere.iter();
    let one = |wanted: &FetchTarget| ReadPosition {
        topic: wanted.topic.name().to_owned(),
        partition: number(wanted.at.partition),
        offset: Offset(position(&wanted.at)),
        bytes_max: Some(size_limit(wanted.at.partition_max_bytes)),
        leader_epoch: epochs::from_wire(wanted.at.current_leader_epoch),
        last_epoch: epochs::from_wire(wanted.at.last_fetched_epoch),
    };
    let mut is_read_here = |wanted: &&FetchTarget| {
        !matches!(elsewhere.next(), Some(Some(_))) && wanted.topic.refusal(denied).is_none()
    };
    let partitions: Vec<_> = wanted.iter().filter(|wanted| is_read_here(wanted)).map(one).collect();
    let waits = req.min_bytes > 0 && partitions.len() == wanted.len();
    let wait_ms_max = if waits { u32::try_from(req.max_wait_ms).unwrap_or(0) } else { 0 };
    ReadRequest {
        partitions,
        bytes_min: u32::try_from(req.min_bytes).unwrap_or(0).max(1),
        bytes_max: Some(size_limit(req.max_bytes)),
        wait_ms_max,
        records_max: None,
        replay: false,
        any_replica,
        committed: req.isolation_level != 0,
    }
}

/// Returns the preferred read replica in the client's rack for each partition, in order.
async fn preferred_replicas(
    frontend: &Rc<Frontend>,
    rack: &str,
    wanted: &[FetchTarget],
) -> Vec<Option<NodeId>> {
    let partitions: Vec<_> = wanted
        .iter()
        .map(|wanted| {
            (wanted.topic.name(), number(wanted.at.partition), Offset(position(&wanted.at)))
        })
        .collect();
    frontend.core.preferred_read_replicas(rack, &partitions).await
}

/// The position to read from; a negative one is out of range, as one beyond the end is.
fn position(req: &FetchPartition) -> u64 {
    u64::try_from(req.fetch_offset).unwrap_or(u64::MAX)
}

/// Converts a size limit. Zero and negative limits allow one batch.
fn size_limit(bytes: i32) -> NonZeroU32 {
    u32::try_from(bytes).ok().and_then(NonZeroU32::new).unwrap_or(NonZeroU32::MIN)
}

/// Converts a partition index; a negative one maps to an unknown partition.
fn number(partition: i32) -> u32 {
    u32::try_from(partition).unwrap_or(u32::MAX)
}

/// Handles Fetch.
pub(super) async fn execute(
    frontend: &Rc<Frontend>,
    conn: &Conn,
    request: Request,
    request_permit: &mut RequestPermit,
) -> Result<Reply, WireError> {
    let (version, correlation_id) = (request.header.version, request.header.correlation_id);
    let req = FetchRequest::read(request.body, version)?;
    // Session ids are positive and random, so collisions are unlikely.
    let id = ((frontend.core.rt.rand() >> 33) as i32).max(1);
    let plan = fetch_session::plan(&mut conn.session.borrow_mut(), &frontend.sessions, id, &req);
    let (mut session, is_full_fetch) = match plan {
        Ok(Plan::Sessionless) => (None, true),
        Ok(Plan::New(session)) => (Some(session), true),
        Ok(Plan::Incremental(session)) => (Some(session), false),
        Err(error_code) => {
            let response = FetchResponse { error_code, ..FetchResponse::default() };
            return Ok(Reply::from(response.frame(version, correlation_id)));
        }
    };
    let wanted = session.as_ref().map_or_else(
        || request_targets(frontend, &req),
        |session| session_targets(frontend, session),
    );
    let is_same_rack = !req.rack_id.is_empty() && *req.rack_id == *frontend.core.config.rack;
    let elsewhere = if req.rack_id.is_empty() || is_same_rack {
        Vec::new()
    } else {
        preferred_replicas(frontend, &req.rack_id, &wanted).await
    };
    let denied = frontend.denied(
        conn,
        Operation::Read,
        wanted.iter().filter_map(|wanted| wanted.topic.known()),
    );
    let (fetched, throttle_ms) = execute_fetch(
        frontend,
        conn,
        &read_request(&req, &wanted, is_same_rack, &elsewhere, &denied),
        request_permit,
    )
    .await;
    let (mut results, mut batches) = (fetched.partitions.iter(), fetched.batches.into_iter());
    let (mut elsewhere, mut leaders, gone) =
        (elsewhere.into_iter(), Leaders::new(frontend), gone(frontend, &wanted));
    let mut partition = |wanted: &FetchTarget| {
        let refusal = wanted.topic.refusal(&denied);
        let preferred = elsewhere.next().flatten().filter(|_| refusal.is_none());
        let result = if preferred.is_some() || refusal.is_some() { None } else { results.next() };
        let mut records = take_batches(&mut batches, result.map_or(0, |result| result.bytes));
        let is_gone = gone.contains(&wanted.topic.key);
        let refusal = if is_gone { Some(codes::UNKNOWN_TOPIC_ID) } else { refusal };
        let result = result.filter(|_| !is_gone);
        if is_gone {
            records.clear();
        }
        let failure = result.and_then(|result| result.error.as_ref());
        let behind = result
            .filter(|result| is_same_rack && is_behind(result, &wanted.at))
            .map(|_| codes::OFFSET_NOT_AVAILABLE);
        let error_code = refusal.or(failure.map(code_of)).or(behind).unwrap_or(codes::NONE);
        let (start, end) = result
            .filter(|_| failure.is_none())
            .map_or((-1, -1), |r| (r.start_offset.0 as i64, r.high_watermark.0 as i64));
        let mut read = FetchedPartition {
            partition_index: wanted.at.partition,
            error_code,
            high_watermark: end,
            last_stable_offset: result
                .filter(|_| failure.is_none())
                .map_or(-1, |r| r.stable_offset.0 as i64),
            log_start_offset: start,
            diverging_epoch: result.and_then(|r| r.diverging).map_or(EpochEnd::UNKNOWN, diverging),
            current_leader: leaders.hint(error_code, wanted.topic.name(), wanted.at.partition),
            aborted_transactions: (req.isolation_level != 0).then(|| aborted(result)),
            preferred_read_replica: preferred.map_or(-1, |node| broker_id(node.0)),
            records,
        };
        let next = result.map(|result| result.next_offset).filter(|_| error_code == codes::NONE);
        if let Some(next) = next.filter(|it| read.records.is_empty() && it.0 > position(&wanted.at))
        {
            pass_empty_offsets(&mut read, &wanted.at, next, version);
        }
        read
    };
    let mut topics: Vec<FetchedTopic> = Vec::new();
    for one in wanted {
        let read = partition(&one);
        let is_new = session.as_mut().is_none_or(|session| session.record_result(one.seq, &read));
        if !is_new && !is_full_fetch {
            continue;
        }
        match topics.last_mut().filter(|last| last.topic == one.topic.key) {
            Some(last) => last.partitions.push(read),
            None => topics.push(FetchedTopic { topic: one.topic.key, partitions: vec![read] }),
        }
    }
    let session_id = session.as_ref().map_or(0, Session::id);
    if session.is_some() {
        *conn.session.borrow_mut() = session;
    }
    let throttle_time_ms = throttle_ms as i32;
    let response = FetchResponse {
        throttle_time_ms,
        error_code: 0,
        session_id,
        topics,
        node_endpoints: leaders.endpoints(),
    };
    Ok(Reply {
        pieces: response.frame(version, correlation_id),
        memory: fetched.memory,
        record_bytes: fetched.bytes,
        returned_early: fetched.returned_early,
    })
}

/// Lets a consumer reach the end of a log whose offsets before `next` have no records.
///
/// A transaction marker moves it there. For a client that may not skip one, the log instead appears
/// to end at its position.
fn pass_empty_offsets(
    read: &mut FetchedPartition,
    at: &FetchPartition,
    next: Offset,
    version: i16,
) {
    if version >= MARKER_VERSION_MIN {
        let mut marker = Marker::filler(0);
        stamp(&mut marker, next.0 - 1, -1);
        read.records.push(marker.freeze());
    } else if next.0 as i64 >= read.high_watermark {
        (read.high_watermark, read.last_stable_offset) = (at.fetch_offset, at.fetch_offset);
    }
}

fn diverging(end: millpond_partition::EpochEnd) -> EpochEnd {
    EpochEnd { epoch: end.epoch, end_offset: end.end_offset.0 as i64 }
}

/// Whether this replica has not reached the reader's position. Its leader knows whether that is out
/// of range or still to come: clients return to it on OFFSET_NOT_AVAILABLE (KIP-392).
fn is_behind(result: &PartitionRead, req: &FetchPartition) -> bool {
    result.error.is_none() && result.diverging.is_none() && position(req) > result.high_watermark.0
}

/// Maps a fetch failure to its error code.
///
/// An unknown epoch may belong to a deleted topic of the same name. The Java client would retry it
/// forever, because it refreshes metadata only on a leader change.
fn code_of(error: &NodeError) -> i16 {
    match error {
        NodeError::FutureEpoch { .. } => codes::NOT_LEADER_OR_FOLLOWER,
        _ => codes::of_node(error),
    }
}

/// Returns the aborted transactions that the client must skip.
fn aborted(result: Option<&PartitionRead>) -> Vec<AbortedTransaction> {
    let convert = |aborted: &Aborted| AbortedTransaction {
        producer_id: aborted.producer_id,
        first_offset: aborted.first.0 as i64,
    };
    result.map_or_else(Vec::new, |result| result.aborted.iter().map(convert).collect())
}

/// Takes the next batches, `bytes` bytes in total.
fn take_batches(batches: &mut impl Iterator<Item = Bytes>, bytes: usize) -> Vec<Bytes> {
    let (mut taken, mut left) = (Vec::new(), bytes);
    while left > 0
        && let Some(batch) = batches.next()
    {
        left = left.saturating_sub(batch.len());
        taken.push(batch);
    }
    taken
}
