//! The part of shards in the order of a partition's changes: see [`millpond_shard::order`].
//!
//! The shards that serve a partition report the times of their changes, and return their stored
//! batches. The partition's first shard, which is sealed, appends the order records.

use crate::{
    append,
    changes::Start,
    execution::{Execution, Host, Stage},
    failure::{Result, of_log, of_partition, unavailable},
    isolation, read,
    shards::Shards,
};
use millpond_batch::{DecompressLimits, records};
use millpond_log::ReadLimits;
use millpond_runtime::{GroupId, Offset, Rt, rt::timeout};
use millpond_shard::{
    CommitTime, ErrorKind, Response,
    handover::Place,
    handover::{LogPage, ReadLog, ReadTimes, Times},
    order::Run,
    record::Change,
};
use millpond_store::Time;
use std::time::Duration;

/// Size of the records after which a response ends.
const BYTES_MAX: usize = 1 << 20;
/// How long a current read waits for the changes of transactions that may be acknowledged.
const RESOLVED_WAIT: Duration = Duration::from_secs(1);

/// Returns stored batches. It works in every stage of a shard's life.
pub(crate) async fn read_log(
    shards: &Shards,
    host: &dyn Host,
    group: GroupId,
    request: ReadLog,
) -> Result<Response> {
    let partition = host.partition(group).ok_or(ErrorKind::UnknownShard)?;
    partition.serves().map_err(of_partition)?;
    let committed = partition.state().map_err(of_partition)?.high_watermark;
    let (from, end) = (request.from, request.end.min(committed));
    if from >= end {
        return Ok(Response::Log(LogPage { next: from, ..LogPage::default() }));
    }
    let limits = ReadLimits { bytes_max: (request.bytes_max as usize).clamp(1, BYTES_MAX), end };
    let read = partition.log.read(group, from, limits).await.map_err(of_log)?;
    let (has_more, mut replaced) = (read.next < committed, Vec::new());
    if from < request.copies_end {
        let shard = shards.begin(host, group).await?;
        for batch in &read.batches {
            for record in records(batch, DecompressLimits::default()).map_err(unavailable)? {
                let record = record.map_err(unavailable)?;
                let (offset, key) = (Offset(record.offset), record.key.unwrap_or_default());
                let version = shard.replica.storage().get(&key, Time::LATEST).await?;
                let is_replaced = version.is_none_or(|version| version.offset != offset);
                replaced.extend((is_replaced && offset < request.copies_end).then_some(offset));
                shard.rt().yield_if_needed().await;
            }
        }
    }
    Ok(Response::Log(LogPage { batches: read.batches, next: read.next, has_more, replaced }))
}

/// Lists the next changes. It passes over those that log compaction has removed, as a fetch does.
pub(crate) async fn read_times(shard: &Execution<'_>, request: ReadTimes) -> Result<Response> {
    if request.is_current {
        read::catch_up(shard).await?;
        let resolved = isolation::await_acknowledged(shard, None);
        timeout(shard.rt(), RESOLVED_WAIT, resolved).await.unwrap_or(Ok(()))?;
    }
    if let Some(time) = request.close {
        isolation::close(shard, time, None).await?;
    }
    let from = Start::find(shard, request.from, request.after).await?.offset;
    let (state, partition) = (shard.applied(), &shard.partition);
    let backlog = shard.replica.storage().backlog();
    let mut page = Times { next: from, ..Times::default() };
    if from < state.end {
        let _memory = shard.resources.loads.take(BYTES_MAX).await;
        let limits = ReadLimits { bytes_max: BYTES_MAX, end: state.end };
        let read = partition.log.read(partition.group, from, limits).await.map_err(of_log)?;
        for batch in &read.batches {
            for record in records(batch, DecompressLimits::default()).map_err(unavailable)? {
                let record = record.map_err(unavailable)?;
                let offset = Offset(record.offset);
                if (from..state.end).contains(&offset) {
                    let change = Change::decode(&record).map_err(unavailable)?;
                    let place = Place {
                        time: change.commit_time(),
                        write_number: change.write_number,
                        offset,
                    };
                    page.closed = change.closed();
                    page.changes.extend(
                        (change.kind.changes_document() && place.time > request.after)
                            .then_some(place),
                    );
                }
            }
            shard.rt().yield_if_needed().await;
        }
        page.next = read.next.min(state.end);
    }
    page.has_more = page.next < state.end;
    if !page.has_more {
        page.closed = backlog.closed(shard.closed_after(state, request.close));
    }
    Ok(Response::Times(page))
}

/// Returns the time up to which the changes of a partition are ordered; `None` before its first order
/// record.
pub fn ordered_until(shard: &Execution<'_>) -> Result<Option<CommitTime>> {
    shard.leader.pending(|pending| pending.state().ordered_until)
}

/// Appends the order record that follows the time `after`, and waits until it is committed.
///
/// # Errors
/// If the shard is not sealed, or the log is ordered up to another time.
pub async fn append(
    shard: &Execution<'_>,
    after: Option<CommitTime>,
    runs: &[Run],
    time: CommitTime,
) -> Result<()> {
    if !matches!(shard.life.stage, Stage::Sealed(_) | Stage::Retired)
        || ordered_until(shard)? != after
    {
        return Err(unavailable("another leader has ordered its changes"));
    }
    let end = shard.leader.pending(|pending| pending.stage_order(runs, time))?;
    append::start(&shard.partition, &shard.leader);
    shard.leader.wait_visible(end).await
}
