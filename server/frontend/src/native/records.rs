//! Converts native requests for records and offsets to the node's types, and their results back.

use millpond_log::Aborted;
use millpond_node::{
    Core,
    offset_lookup::OffsetQuery,
    read::{PartitionRead, ReadPosition, ReadRequest},
};
use millpond_partition::{FoundOffset, NodeError, OffsetTarget, Produced};
use millpond_runtime::Offset;
use millpond_wire::messages::{
    AbortedTransaction, DeleteRecords, DeleteRecordsReply, EpochEnd, Failure, Fetch,
    FetchPartition, FetchReply, FetchedPartition, ListOffsets, ListOffsetsReply, ListedOffset,
    ProduceResult,
};
use std::{num::NonZeroU32, rc::Rc};

/// Wire value of a missing timestamp.
const NO_TIME: i64 = -1;

pub(crate) fn produce_result(result: Result<Produced, NodeError>) -> ProduceResult {
    match result {
        Ok(produced) => ProduceResult {
            base_offset: produced.base_offset.0,
            duplicate: produced.duplicate,
            append_time_ms: produced.append_time_ms.unwrap_or(NO_TIME),
            failure: None,
            start_offset: produced.start_offset.0,
        },
        Err(error) => ProduceResult {
            append_time_ms: NO_TIME,
            failure: Some(error.into()),
            ..ProduceResult::default()
        },
    }
}

pub(super) fn read_request(fetch: Fetch) -> ReadRequest {
    let position = |at: FetchPartition| ReadPosition {
        topic: at.topic,
        partition: at.partition,
        offset: Offset(at.offset),
        bytes_max: NonZeroU32::new(at.bytes_max),
        leader_epoch: at.leader_epoch,
        last_epoch: at.last_epoch,
    };
    ReadRequest {
        partitions: fetch.partitions.into_iter().map(position).collect(),
        bytes_min: fetch.bytes_min,
        bytes_max: NonZeroU32::new(fetch.bytes_max),
        records_max: NonZeroU32::new(fetch.records_max),
        wait_ms_max: fetch.wait_ms_max,
        replay: fetch.replay,
        any_replica: fetch.any_replica,
        committed: fetch.committed,
    }
}

pub(crate) fn fetch_reply(partitions: Vec<PartitionRead>, throttle_ms: u32) -> FetchReply {
    let aborted = |aborted: Aborted| AbortedTransaction {
        producer_id: aborted.producer_id as u64,
        first_offset: aborted.first.0,
    };
    let partition = |read: PartitionRead| FetchedPartition {
        len: read.bytes as u32,
        next_offset: read.next_offset.0,
        start_offset: read.start_offset.0,
        end_offset: read.high_watermark.0,
        failure: read.error.map(Failure::from),
        stable_offset: read.stable_offset.0,
        aborted: read.aborted.into_iter().map(aborted).collect(),
        diverging: read
            .diverging
            .map(|end| EpochEnd { epoch: end.epoch, end_offset: end.end_offset.0 }),
    };
    FetchReply { partitions: partitions.into_iter().map(partition).collect(), throttle_ms }
}

/// Handles ListOffsets. A request from a peer is not forwarded again.
pub(super) async fn list_offsets(
    core: &Rc<Core>,
    request: ListOffsets,
    is_from_peer: bool,
) -> ListOffsetsReply {
    let queries = request.partitions.iter().map(|query| OffsetQuery {
        topic: &query.topic,
        partition: query.partition,
        target: OffsetTarget::from_time_ms(query.time_ms),
        committed: query.committed,
        leader_epoch: query.leader_epoch,
    });
    let queries: Vec<_> = queries.collect();
    let results = if is_from_peer {
        core.find_offsets_here(&queries).await
    } else {
        core.find_offsets(&queries).await
    };
    ListOffsetsReply { results: results.into_iter().map(listed_offset).collect() }
}

fn listed_offset(result: Result<FoundOffset, NodeError>) -> ListedOffset {
    match result {
        Ok(found) => ListedOffset {
            offset: found.offset.0,
            time_ms: found.time_ms.unwrap_or(NO_TIME),
            failure: None,
            leader_epoch: found.leader_epoch,
        },
        Err(error) => ListedOffset {
            time_ms: NO_TIME,
            failure: Some(error.into()),
            ..ListedOffset::default()
        },
    }
}

/// Handles DeleteRecords for a partition that this node leads.
pub(super) async fn delete_records(
    core: &Rc<Core>,
    request: DeleteRecords,
) -> Result<DeleteRecordsReply, Failure> {
    let start = core.trim_here(&request).await?;
    Ok(DeleteRecordsReply { start_offset: start.0 })
}
