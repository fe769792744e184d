//! ListOffsets.

use super::{codes, decoded, epochs, respond};
use crate::{Frontend, conn::Conn};
use bytes::Bytes;
use kafka_protocol::messages::{
    ListOffsetsRequest, ListOffsetsResponse,
    list_offsets_request::ListOffsetsPartition,
    list_offsets_response::{ListOffsetsPartitionResponse, ListOffsetsTopicResponse},
};
use millpond_kafka::{Request, WireError};
use millpond_metadata::security::acl::{Operation, ResourceType};
use millpond_node::offset_lookup::OffsetQuery;
use millpond_partition::OffsetTarget;
use std::rc::Rc;

/// The earliest local offset (KIP-405); equal to the earliest offset, since there is no tiered
/// storage.
const EARLIEST_LOCAL: i64 = -4;
/// The last record in remote storage: there is none.
const LATEST_TIERED: i64 = -5;
const NEWEST: i64 = -3;
/// First version whose response includes leader epochs.
const EPOCHS_SINCE: i16 = 4;

/// Handles ListOffsets. Any node serves all partitions, forwarding where needed.
pub(super) async fn list(
    frontend: &Rc<Frontend>,
    conn: &Conn,
    request: &Request,
) -> Result<Vec<Bytes>, WireError> {
    let mut req: ListOffsetsRequest = decoded(request)?;
    let denied = frontend.remove_unauthorized(
        conn,
        (Operation::Describe, ResourceType::Topic),
        &mut req.topics,
        |topic| &topic.name,
    );
    let mut partitions = Vec::new();
    for topic in &req.topics {
        partitions.extend(topic.partitions.iter().map(|p| OffsetQuery {
            topic: topic.name.as_str(),
            partition: u32::try_from(p.partition_index).unwrap_or(u32::MAX),
            target: match p.timestamp {
                EARLIEST_LOCAL => OffsetTarget::Earliest,
                // Look up the end only to check the partition; no offset is returned below.
                LATEST_TIERED => OffsetTarget::Latest,
                time_ms => OffsetTarget::from_time_ms(time_ms),
            },
            committed: req.isolation_level != 0,
            leader_epoch: epochs::from_wire(p.current_leader_epoch),
        }));
    }
    let mut results = frontend.core.find_offsets(&partitions).await.into_iter();
    let mut partition = |index: i32, timestamp: i64| {
        let result = results.next();
        let failed =
            result.as_ref().and_then(|r| r.as_ref().err()).map_or(codes::NONE, codes::of_node);
        // Like Kafka, return no offset if the lookup needs a record and none was found.
        let needs_record = timestamp >= 0 || matches!(timestamp, NEWEST | LATEST_TIERED);
        let found = result
            .and_then(Result::ok)
            .filter(|r| !needs_record || r.time_ms.is_some_and(|time_ms| time_ms >= 0));
        let entry = ListOffsetsPartitionResponse::default()
            .with_partition_index(index)
            .with_error_code(failed);
        let epoch = found
            .as_ref()
            .and_then(|r| r.leader_epoch)
            .filter(|_| request.header.version >= EPOCHS_SINCE);
        let entry = entry.with_leader_epoch(epochs::to_wire(epoch));
        entry
            .with_timestamp(found.and_then(|r| r.time_ms).unwrap_or(-1))
            .with_offset(found.map_or(-1, |r| r.offset.0 as i64))
    };
    let topics = req.topics.into_iter().map(|topic| {
        let partitions =
            topic.partitions.iter().map(|p| partition(p.partition_index, p.timestamp)).collect();
        ListOffsetsTopicResponse::default().with_name(topic.name).with_partitions(partitions)
    });
    let denied = denied.into_iter().map(|topic| {
        let partition = |p: &ListOffsetsPartition| {
            let refused = ListOffsetsPartitionResponse::default()
                .with_partition_index(p.partition_index)
                .with_leader_epoch(-1);
            refused
                .with_error_code(codes::TOPIC_AUTHORIZATION_FAILED)
                .with_timestamp(-1)
                .with_offset(-1)
        };
        ListOffsetsTopicResponse::default()
            .with_name(topic.name)
            .with_partitions(topic.partitions.iter().map(partition).collect())
    });
    let response = ListOffsetsResponse::default().with_topics(topics.chain(denied).collect());
    respond(request, &response)
}
