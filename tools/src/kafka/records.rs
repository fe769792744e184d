//! Fetches committed batches, and imports them without decompressing them.

use super::{
    connection::{check, text},
    source::{Partition, READ_COMMITTED, Source},
};
use crate::error::{Error, Result};
use bytes::{Bytes, BytesMut};
use futures_util::{StreamExt, TryStreamExt, stream};
use kafka_protocol::messages::{
    FetchRequest,
    fetch_request::{FetchPartition, FetchTopic},
    fetch_response::PartitionData,
};
use millpond_batch::{Header, strip_producer};
use millpond_client::{Client, messages::Import};
use std::collections::BTreeSet;

const FETCH_BYTES: i32 = 16 << 20;
const PARTITION_BYTES: i32 = 2 << 20;
const FETCH_WAIT_MS: i32 = 100;
const IMPORTS_AT_ONCE: usize = 32;
const OFFSET_OUT_OF_RANGE: i32 = 1;
/// Where a batch has the end of its length, and the version of its format.
const LENGTH_END: usize = 12;
const MAGIC_AT: usize = 16;

/// A partition, and the offset up to which it is copied.
pub(super) struct Cursor {
    pub(super) partition: Partition,
    pub(super) copied: i64,
    /// The first offset at the source.
    pub(super) start: i64,
    /// The leader epoch in which the source is known to have what is copied.
    pub(super) epoch: i32,
}

/// What was fetched of a partition.
pub(super) struct Chunk {
    pub(super) partition: Partition,
    from: i64,
    /// The offset up to which the partition is copied with it.
    pub(super) to: i64,
    batches: Vec<Bytes>,
}

/// Fetches from one broker. It serves the partitions in their order, until the response is full.
pub(super) async fn fetch(source: &Source, broker: i32, cursors: &[Cursor]) -> Result<Vec<Chunk>> {
    let topics =
        cursors.iter().map(|Cursor { partition: (topic, number), copied, start, epoch }| {
            let partition = FetchPartition::default()
                .with_partition(*number)
                .with_fetch_offset(*copied.max(start));
            let partitions = vec![
                partition
                    .with_current_leader_epoch(*epoch)
                    .with_partition_max_bytes(PARTITION_BYTES),
            ];
            FetchTopic::default().with_topic(text(topic).into()).with_partitions(partitions)
        });
    let request =
        FetchRequest::default().with_isolation_level(READ_COMMITTED).with_topics(topics.collect());
    let request =
        request.with_max_bytes(FETCH_BYTES).with_min_bytes(1).with_max_wait_ms(FETCH_WAIT_MS);
    let reply = source.call(broker, &request).await?;
    check(reply.error_code)?;
    let by_partition =
        std::collections::BTreeMap::from_iter(cursors.iter().map(|it| (&it.partition, it)));
    let mut chunks = Vec::new();
    for topic in reply.responses {
        for data in topic.partitions {
            let partition = (topic.topic.to_string(), data.partition_index);
            let cursor = by_partition
                .get(&partition)
                .ok_or_else(|| Error::malformed("an unknown partition"))?;
            let about = |error: Error| error.about(format!("{}-{}", partition.0, partition.1));
            chunks.push(match check(data.error_code) {
                // Retention has overtaken it. The next survey finds the new start.
                Err(error) if error.is(OFFSET_OUT_OF_RANGE) => continue,
                checked => checked.and_then(|()| committed(cursor, data)).map_err(about)?,
            });
        }
    }
    Ok(chunks.into_iter().filter(|it| it.to > it.from).collect())
}

/// Keeps the batches that a consumer with `read_committed` would return (KIP-98).
fn committed(cursor: &Cursor, data: PartitionData) -> Result<Chunk> {
    let mut aborts = data.aborted_transactions.unwrap_or_default();
    aborts.sort_by_key(|it| std::cmp::Reverse(it.first_offset));
    let (mut rest, mut aborted) = (data.records.unwrap_or_default(), BTreeSet::new());
    // The start may lie within a batch, which then begins the copy.
    let is_empty = data.high_watermark <= cursor.start;
    let (mut batches, mut to) =
        (Vec::new(), cursor.copied.max(if is_empty { cursor.start } else { 0 }));
    while let Some(batch) = split_batch(&mut rest)? {
        let header = Header::parse(&batch).map_err(Error::malformed)?;
        to = to.max(header.next_offset() as i64);
        while let Some(abort) = aborts.pop_if(|it| it.first_offset < header.next_offset() as i64) {
            aborted.insert(abort.producer_id.0);
        }
        if header.is_control() {
            aborted.remove(&header.producer_id);
        } else if header.count > 0
            && !(header.is_transactional() && aborted.contains(&header.producer_id))
        {
            let mut batch = BytesMut::from(&batch[..]);
            strip_producer(&mut batch);
            batches.push(batch.freeze());
        }
    }
    Ok(Chunk { partition: cursor.partition.clone(), from: cursor.copied, to, batches })
}

/// Takes the next batch. A response may end with a part of one.
fn split_batch(rest: &mut Bytes) -> Result<Option<Bytes>> {
    let Some((head, &magic)) = rest.first_chunk::<LENGTH_END>().zip(rest.get(MAGIC_AT)) else {
        return Ok(None);
    };
    if magic != 2 {
        let advice = "wait until they have expired, or leave the topic out with --exclude";
        return Err(Error::fatal("records have a format from before Kafka 0.11", advice));
    }
    let length = LENGTH_END + u32::from_be_bytes([head[8], head[9], head[10], head[11]]) as usize;
    Ok((length <= rest.len()).then(|| rest.split_to(length)))
}

pub(super) async fn import(client: &Client, chunks: &[Chunk]) -> Result {
    let imports = stream::iter(chunks).map(
        async |Chunk { partition: (topic, number), from, to, batches }| {
            let (from, to) = (*from as u64, *to as u64);
            client
                .import(
                    &Import { topic: topic.clone(), partition: *number as u32, from, to },
                    batches,
                )
                .await
        },
    );
    Ok(imports.buffer_unordered(IMPORTS_AT_ONCE).try_collect().await?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use kafka_protocol::messages::fetch_response::AbortedTransaction;
    use millpond_batch::{Builder, Compression, Marker, Producer, stamp};

    fn record(producer: i64) -> BytesMut {
        let mut batch = Builder::new(Compression::None, 0);
        batch.set_transactional();
        batch.append(1, None, Some(b"x"), &[] as &[(Bytes, Option<Bytes>)]);
        batch.build(Some(Producer { id: producer, epoch: 0, base_sequence: 0 })).expect("no codec")
    }

    fn marker(producer: i64, commit: bool) -> BytesMut {
        Marker { commit, number: 1 }.batch(producer, 0, 1).expect("no codec")
    }

    #[test]
    fn copy_skips_to_the_start_only_if_no_batch_can_span_it() {
        let cursor = Cursor { partition: ("t".into(), 0), copied: 0, start: 5, epoch: 0 };
        let to = |end| {
            committed(&cursor, PartitionData::default().with_high_watermark(end)).expect("valid").to
        };
        assert_eq!([to(5), to(9)], [5, 0]);
    }

    #[test]
    fn aborted_batches_and_markers_become_holes() {
        let all = [
            record(7),
            record(8),
            marker(7, false),
            record(7),
            marker(7, true),
            marker(8, true),
            record(9),
        ];
        let mut records = BytesMut::new();
        for (offset, mut batch) in (0..).zip(all) {
            stamp(&mut batch, offset, 0);
            records.extend(batch);
        }
        records.truncate(records.len() - 1);
        let aborted = AbortedTransaction::default().with_producer_id(7.into());
        let data = PartitionData::default().with_aborted_transactions(Some(vec![aborted]));
        let cursor = Cursor { partition: ("t".into(), 0), copied: 0, start: 0, epoch: 0 };
        let chunk = committed(&cursor, data.with_records(Some(records.freeze()))).expect("valid");
        let headers = chunk.batches.iter().map(|it| millpond_batch::check(it).expect("sealed"));
        assert_eq!(
            Vec::from_iter(headers.map(|it| (it.base_offset, it.producer_id))),
            [(1, -1), (3, -1)]
        );
        assert_eq!(chunk.to, 6);
    }
}
