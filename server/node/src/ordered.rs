//! Reads the partition of a collection whose changes are in the logs of several shards.
//!
//! The partition's log then has [order records](millpond_shard::order). A read replaces each with the
//! changes that it names, in their stored form and with the offsets of the partition.
//!
//! The copies with which a shard begins have offsets too, but are passed over until the shards that
//! they came from have faded. So a running consumer receives nothing twice, and one that starts at
//! offset 0 receives every document. A faded shard still has its deletes, for a consumer that began
//! earlier.

use crate::core::Core;
use bytes::Bytes;
use millpond_batch::{Builder, Compression, DecompressLimits, Header, Record, records, stamp};
use millpond_log::{LogError, ReadOut};
use millpond_metadata::catalog::{Shard, ShardMap};
use millpond_partition::{FoundOffset, NodeError, Partition};
use millpond_router::Caller;
use millpond_runtime::{Nanos, Offset, Rt};
use millpond_shard::{
    CommitTime, ShardId,
    handover::ReadLog,
    order::{self, Run},
    record::{Change, ChangeKind},
};
use millpond_wire::messages::{Code, Failure};
use std::{collections::BTreeMap, collections::BTreeSet, ops::Range, sync::Arc};

/// Size of one read of order records. It names far more bytes of changes.
const ORDER_BYTES: usize = 32 << 10;
/// The smallest read of one shard.
const SHARD_BYTES_MIN: usize = 16 << 10;
/// How long a read waits for shards. The consumer then gets a retriable error.
const SHARDS_WAIT_NS: Nanos = 2_000_000_000;

/// Reads the stored changes of a collection's partition, as [`Partition::read`] does for other topics.
pub async fn read(
    core: &Core,
    partition: &Partition,
    from: Offset,
    bytes_max: usize,
    any_replica: bool,
) -> Result<ReadOut, NodeError> {
    if partition.demand.is_dormant() && partition.serves().is_ok() {
        // Otherwise the reader would take an old end of the log for the present one.
        Box::pin(partition.await_order()).await?;
    }
    // The changes of a retired shard are gone like those that compaction has removed.
    let from = from.max(partition.state()?.start_offset);
    let sealed = partition.demand.is_ordered().then(|| {
        let catalog = core.catalog.borrow();
        let (topic, shard) = catalog.shard_of(partition.group)?;
        Some((
            shard.seal?.offset <= from.0,
            has_faded(topic.shards()?, shard).then_some(shard.number),
        ))
    });
    let (is_past_seal, faded) = sealed.flatten().unwrap_or_default();
    let own_bytes = if is_past_seal { bytes_max.min(ORDER_BYTES) } else { bytes_max };
    let mut own = partition.read(from, own_bytes, any_replica, false).await?;
    // The catalog may not know of the seal yet, so the records decide.
    let mut orders = Vec::new();
    for (index, batch) in own.batches.iter().enumerate() {
        let header = Header::parse(batch).map_err(damaged)?;
        let (first, count) = (Offset(header.base_offset), header.record_span());
        let as_run = faded.map(|shard| (first, vec![Run { shard, first, count }]));
        match order::of_batch(batch).map_err(damaged)?.or(as_run) {
            Some((first, runs)) if orders.len() == index => orders.push((header, first, runs)),
            None if orders.is_empty() => {}
            None => break,
            Some((first, _)) => {
                own.batches.truncate(index);
                return Ok(ReadOut { next: first, ..own });
            }
        }
    }
    if orders.is_empty() {
        Ok(own)
    } else {
        Box::pin(resolve(core, partition, from, orders, bytes_max)).await
    }
}

/// Corrects the result of a lookup of `time_ms` that has found an order record, which has the time of
/// its last change.
pub async fn refine(
    core: &Core,
    partition: &Partition,
    found: FoundOffset,
    time_ms: i64,
) -> Result<FoundOffset, NodeError> {
    let batches = partition.read(found.offset, 1, false, false).await?.batches;
    let ordered = batches.first().map(order::of_batch).transpose().map_err(damaged)?.flatten();
    let mut next = ordered.map_or(found.offset, |(first, _)| first);
    while next < found.offset {
        let page = read(core, partition, next, 1 << 20, false).await?;
        for record in page.batches.iter().map(records_of).collect::<Result<Vec<_>, _>>()?.concat() {
            if record.timestamp >= time_ms {
                let offset = Offset(record.offset).min(found.offset);
                return Ok(FoundOffset { offset, time_ms: Some(record.timestamp), ..found });
            }
        }
        next = Some(page.next).filter(|it| *it > next).ok_or_else(|| unavailable("no progress"))?;
    }
    Ok(found)
}

/// Returns the changes that some order records name from an offset on.
async fn resolve(
    core: &Core,
    partition: &Partition,
    from: Offset,
    orders: Vec<(Header, Offset, Vec<Run>)>,
    bytes_max: usize,
) -> Result<ReadOut, NodeError> {
    let mut pieces = Vec::new();
    for (header, mut offset, runs) in orders {
        for mut run in runs {
            let skipped = from.0.saturating_sub(offset.0).min(run.count);
            (run.first, run.count) = (run.first.plus(skipped), run.count - skipped);
            offset = offset.plus(skipped);
            pieces.extend((run.count > 0).then_some((offset, run, header.leader_epoch)));
            offset = offset.plus(run.count);
        }
    }
    let caller = Caller { deadline: Some(core.rt.mono() + SHARDS_WAIT_NS), ..Caller::default() };
    let (topic_id, map) = shard_map(core, &caller, partition, pieces.iter().map(|it| it.1)).await?;
    let mut sources = BTreeMap::<u32, Source>::new();
    for (_, run, _) in &pieces {
        let source = sources.entry(run.shard).or_default();
        source.end = source.end.max(run.first.plus(run.count));
    }
    let share = (bytes_max / sources.len().max(1)).max(SHARD_BYTES_MIN);
    let mut output =
        Output { read: ReadOut { batches: Vec::new(), next: from }, open: None, room: bytes_max };
    for (offset, run, epoch) in pieces {
        let last = offset.plus(run.count - 1);
        let Some(shard) = map.get(run.shard) else {
            output.skip_through(last, epoch, ChangeKind::Ceiling);
            continue;
        };
        if is_hidden(&map, shard, run) {
            output.skip_through(last, epoch, ChangeKind::Order);
            continue;
        }
        let (is_copy, has_faded) = (run.first.0 < shard.birth.offset, has_faded(&map, shard));
        if is_copy && has_faded {
            output.skip_through(last, epoch, ChangeKind::Ceiling);
            continue;
        }
        let source = sources.entry(run.shard).or_default();
        source.copies_end = if is_copy { Offset(shard.birth.offset) } else { Offset(0) };
        let id = ShardId { topic_id, number: run.shard };
        let mut left = run.first..run.first.plus(run.count);
        loop {
            let record = match source.first_of(core, &caller, id, left.clone(), share).await {
                Ok(Some(record)) => record,
                Ok(None) => break,
                Err(error) if output.read.next == from => return Err(error),
                Err(_) => return Ok(output.finish()),
            };
            let mut change = Change::decode(&record).map_err(damaged)?;
            // The timestamps of the partition then ascend.
            (change.time, left.start) = (change.commit_time(), Offset(record.offset + 1));
            if change.bytes_max() > output.room && output.read.next > from {
                return Ok(output.finish());
            }
            let at = offset.plus(record.offset - run.first.0);
            if has_faded && change.kind != ChangeKind::Delete
                || source.replaced.contains(&record.offset)
            {
                output.room = output.room.saturating_sub(change.bytes_max());
                if output.room == 0 {
                    output.skip_through(at, epoch, ChangeKind::Ceiling);
                }
            } else {
                output.push(at, epoch, &change);
            }
            core.rt.yield_if_needed().await;
        }
        output.skip_through(last, epoch, ChangeKind::Ceiling);
    }
    Ok(output.finish())
}

/// Whether a run has copies that consumers have received as changes of other shards, or still can.
fn is_hidden(map: &ShardMap, shard: &Shard, run: Run) -> bool {
    run.first.0 < shard.birth.offset && shard.birth.time > map.faded_until()
}

fn has_faded(map: &ShardMap, shard: &Shard) -> bool {
    shard.faded_ms.is_some() || map.is_retired(shard)
}

/// Returns the topic id and a shard map that is recent enough for some runs. A consumer may have
/// passed over a faded shard at another node, so only a current map may hide copies.
async fn shard_map(
    core: &Core,
    caller: &Caller,
    partition: &Partition,
    mut runs: impl Iterator<Item = Run>,
) -> Result<(u64, Arc<ShardMap>), NodeError> {
    let local = || {
        let catalog = core.catalog.borrow();
        let (topic, _) = catalog.partition_of(partition.group)?;
        Some((topic.topic_id, Arc::clone(&topic.collection.as_ref()?.shards)))
    };
    let is_settled = |map: &ShardMap, run: Run| match map.get(run.shard) {
        Some(shard) => !shard.is_filling && !is_hidden(map, shard, run),
        None => run.shard < map.next_number(),
    };
    if let Some(known) = local().filter(|(_, map)| runs.all(|run| is_settled(map, run))) {
        return Ok(known);
    }
    core.documents(caller).metadata().catch_up().await.map_err(unavailable)?;
    local().ok_or(NodeError::Log(LogError::UnknownGroup { group: partition.group }))
}

/// The records of one shard that a read needs.
#[derive(Default)]
struct Source {
    /// The last page of its log, and the offsets that this covers.
    loaded: Vec<Record>,
    covered: Range<Offset>,
    /// The end of its last run.
    end: Offset,
    /// The end of its copies while these are read, and those of the loaded ones that are out of date.
    copies_end: Offset,
    replaced: BTreeSet<u64>,
}

impl Source {
    /// Returns the first record with any of some offsets.
    async fn first_of(
        &mut self,
        core: &Core,
        caller: &Caller,
        shard: ShardId,
        Range { start: mut from, end }: Range<Offset>,
        bytes_max: usize,
    ) -> Result<Option<Record>, NodeError> {
        while from < end {
            if self.covered.contains(&from) {
                match self.loaded.get(self.loaded.partition_point(|it| it.offset < from.0)) {
                    Some(record) => return Ok((record.offset < end.0).then(|| record.clone())),
                    None => from = self.covered.end,
                }
                continue;
            }
            let (bytes_max, copies_end) = (bytes_max as u32, self.copies_end);
            let request = ReadLog { from, end: self.end, bytes_max, copies_end };
            let page = core.documents(caller).shards().at_shard(shard, &request).await;
            let page = page.map_err(unavailable)?.filter(|page| page.next > from);
            let page = page.ok_or_else(|| unavailable("it was renamed, dropped or retired"))?;
            self.loaded =
                page.batches.iter().map(records_of).collect::<Result<Vec<_>, _>>()?.concat();
            (self.covered, self.replaced) =
                (from..page.next, page.replaced.iter().map(|it| it.0).collect());
        }
        Ok(None)
    }
}

/// The batches of a read.
struct Output {
    read: ReadOut,
    /// The first offset, the leader epoch and the records of the batch being written.
    open: Option<(Offset, i32, Builder)>,
    /// The bytes that are left.
    room: usize,
}

impl Output {
    fn push(&mut self, offset: Offset, epoch: i32, change: &Change) {
        let fits = |(first, of, _): &(Offset, i32, Builder)| {
            *of == epoch && offset.0 - first.0 < order::OFFSETS_MAX
        };
        if !self.open.as_ref().is_some_and(fits) {
            self.close_batch();
            self.read.next = offset;
        }
        let (.., batch) =
            self.open.get_or_insert_with(|| (offset, epoch, Builder::new(Compression::None, 0)));
        batch.skip_offsets((offset.0 - self.read.next.0) as u32);
        change.append_to(batch);
        (self.read.next, self.room) =
            (offset.plus(1), self.room.saturating_sub(change.bytes_max()));
    }

    /// Moves the reader past offsets without changes, by a record that consumers do not receive. Its
    /// kind is [`ChangeKind::Order`] if the reader has missed nothing by that.
    fn skip_through(&mut self, last: Offset, epoch: i32, kind: ChangeKind) {
        if last >= self.read.next {
            self.push(last, epoch, &Change { kind, ..order::record(&[], CommitTime::default()) });
        }
    }

    fn close_batch(&mut self) {
        if let Some((first, epoch, batch)) = self.open.take() {
            let mut batch = batch.build(None).expect("the batch is not compressed");
            stamp(&mut batch, first.0, epoch);
            self.read.batches.push(batch.freeze());
        }
    }

    fn finish(mut self) -> ReadOut {
        self.close_batch();
        self.read
    }
}

fn records_of(batch: &Bytes) -> Result<Vec<Record>, NodeError> {
    let all = records(batch, DecompressLimits::default()).map_err(damaged)?;
    all.collect::<Result<_, _>>().map_err(damaged)
}

fn damaged(why: impl std::fmt::Display) -> NodeError {
    LogError::BadBatch { what: format!("a stored change cannot be read: {why}") }.into()
}

fn unavailable(why: impl std::fmt::Display) -> NodeError {
    let message = format!("a shard of the partition cannot be read: {why}");
    NodeError::Forwarded(Box::new(
        Failure::new(Code::Unavailable, message, "retry").retry_after(100),
    ))
}
