//! Leader epochs (KIP-320), which are Raft terms, and OffsetForLeaderEpoch.

use super::{codes, decoded, respond};
use crate::{Frontend, conn::Conn};
use bytes::Bytes;
use kafka_protocol::messages::{
    OffsetForLeaderEpochRequest, OffsetForLeaderEpochResponse,
    offset_for_leader_epoch_request::OffsetForLeaderPartition,
    offset_for_leader_epoch_response::{EpochEndOffset, OffsetForLeaderTopicResult},
};
use millpond_kafka::{Request, WireError};
use millpond_metadata::security::acl::{Operation, ResourceType};
use std::rc::Rc;

/// Wire value of an unknown epoch.
const UNKNOWN: i32 = -1;

/// Parses an epoch from a request; negative means none.
pub(super) fn from_wire(epoch: i32) -> Option<i32> {
    Some(epoch).filter(|epoch| *epoch >= 0)
}

/// Encodes an epoch for a response.
pub(super) fn to_wire(epoch: Option<i32>) -> i32 {
    epoch.unwrap_or(UNKNOWN)
}

/// Handles OffsetForLeaderEpoch.
pub(super) async fn ends(
    frontend: &Rc<Frontend>,
    conn: &Conn,
    request: &Request,
) -> Result<Vec<Bytes>, WireError> {
    let mut req: OffsetForLeaderEpochRequest = decoded(request)?;
    let denied = frontend.remove_unauthorized(
        conn,
        (Operation::Describe, ResourceType::Topic),
        &mut req.topics,
        |topic| &topic.topic,
    );
    let mut wanted = Vec::new();
    for topic in &req.topics {
        let one = |p: &OffsetForLeaderPartition| {
            (
                topic.topic.as_str(),
                u32::try_from(p.partition).unwrap_or(u32::MAX),
                p.leader_epoch,
                from_wire(p.current_leader_epoch),
            )
        };
        wanted.extend(topic.partitions.iter().map(one));
    }
    let mut found = frontend.core.epoch_ends(&wanted).await.into_iter();
    let mut partition = |number: i32| {
        let response = EpochEndOffset::default().with_partition(number);
        match found.next() {
            Some(Ok(Some(end))) => {
                response.with_leader_epoch(end.epoch).with_end_offset(end.end_offset.0 as i64)
            }
            Some(Err(failure)) => response.with_error_code(codes::of_node(&failure)),
            // The log has no end offset for the requested epoch.
            Some(Ok(None)) | None => response,
        }
    };
    let topics = req.topics.iter().map(|topic| {
        let partitions = topic.partitions.iter().map(|p| partition(p.partition)).collect();
        OffsetForLeaderTopicResult::default()
            .with_topic(topic.topic.clone())
            .with_partitions(partitions)
    });
    let denied = denied.into_iter().map(|topic| {
        let refused = |p: &OffsetForLeaderPartition| {
            EpochEndOffset::default()
                .with_partition(p.partition)
                .with_error_code(codes::TOPIC_AUTHORIZATION_FAILED)
        };
        let partitions = topic.partitions.iter().map(refused).collect();
        OffsetForLeaderTopicResult::default().with_topic(topic.topic).with_partitions(partitions)
    });
    respond(
        request,
        &OffsetForLeaderEpochResponse::default().with_topics(topics.chain(denied).collect()),
    )
}
