//! Plans, scans and totals, and the time at which each read concern reads.
//!
//! The store holds committed records only, and the times at which they were logged increase. So the
//! state at any time up to that of the last applied record is final, except for the changes of
//! prepared transactions. A later time must be closed first. [`isolation`] waits for both.

use crate::{
    batches, capped,
    execution::Execution,
    failure::{Result, of_partition, unavailable},
    isolation::{self, Scope},
    legs::Legs,
    nearest,
    page_filter::{PageFilter, Verdict},
    planner::{Choice, Planner},
    sample,
};
use bytes::Bytes;
use millpond_query::{
    Code, Error,
    pipeline::ShardPipeline,
    plan::{Access, Leg},
};
use millpond_resources::evaluator::Movable;
use millpond_runtime::Rt;
use millpond_shard::{
    CommitTime, Order, PlanRequest, Planned, ReadConcern, Response, Scan, Scanned, planning::Read,
};
use std::mem::take;

/// Size at which a page ends, whatever the request allows.
const PAGE_BYTES_MAX: usize = 16 << 20;
/// Documents and bytes examined at which a page ends.
const EXAMINED_MAX: u64 = 100_000;
const EXAMINED_BYTES_MAX: usize = 64 << 20;
/// A first page of fewer documents is read row by row, because it often ends long before a batch
/// would. It examines at most [`FIRST_ROWS_MAX`].
const BATCHED_DOCUMENTS_MIN: u32 = 16;
const FIRST_ROWS_MAX: u64 = 256;

/// Chooses the keys that the scans of a query read.
pub(crate) async fn plan(shard: &Execution<'_>, request: PlanRequest) -> Result<Response> {
    let (time, seed) = (read_time(shard, request.concern, None).await?, shard.rt().rand());
    let _snapshot = shard.replica.storage().try_pin(time)?;
    if let Some(spec) = request.vector_search.clone() {
        let _snapshot = shard.replica.storage().pin(time)?;
        if shard.membership.get().is_some() {
            let message = "$vectorSearch cannot run in a transaction";
            return Err(Error::new(Code::OPERATION_NOT_SUPPORTED_IN_TRANSACTION, message).into());
        }
        let Choice { access, plans } = Box::pin(nearest::plan(shard, &request, spec, time)).await?;
        return Ok(Response::Planned(Planned { access, time, plans }));
    }
    let is_present =
        !matches!(request.concern, ReadConcern::At(_)) && shard.membership.get().is_none();
    if let Some(size) = request.sample.filter(|_| is_present && request.hints == <_>::default())
        && let Some(Choice { access, plans }) =
            Box::pin(sample::plan(shard, size, time, request.explains)).await?
    {
        return Ok(Response::Planned(Planned { access, time, plans }));
    }
    let search_indexes = shard.search_indexes().await?;
    let (limit, explains) = (request.limit, request.explains);
    let is_snapshot = matches!(request.concern, ReadConcern::At(_) | ReadConcern::Snapshot);
    let planner = Planner { shard, time: Some(time), is_snapshot, limit, explains };
    let parse = move |effort| Read::parse(&request, search_indexes.clone(), time, seed, effort);
    let mut read = Movable::new(shard.evaluator.parse(parse).await?);
    let Choice { access, plans } = planner.choose(&mut read).await?;
    Ok(Response::Planned(Planned { access, time, plans }))
}

/// Reads one page of the documents that pass the filter of `stages`. They may share buffers, so a
/// caller that keeps only some must copy them.
pub(crate) async fn scan(
    shard: &Execution<'_>,
    mut scan: Scan,
    mut stages: Option<&mut Movable<ShardPipeline>>,
) -> Result<Scanned> {
    let scope = (scan.index.is_none() && scan.order == Order::Keys).then_some(&scan.ranges[..]);
    let (time, storage) = (read_time(shard, scan.concern, scope).await?, shard.replica.storage());
    let _snapshot = storage.try_pin(time)?;
    if let Some([only, ..]) = scope.filter(|_| shard.life.is_by_id && scan.resume_after.is_none()) {
        shard.partition.usage.note_key(&only.start);
    }
    if scan.order != Order::Keys {
        let _snapshot = storage.pin(time)?;
        return Box::pin(capped::scan(shard, &scan, stages, time)).await;
    }
    let takes_batches = stages.as_ref().is_some_and(|it| batches::can_serve(&scan, it));
    let is_short = scan.resume_after.is_none() && scan.documents_max < BATCHED_DOCUMENTS_MIN;
    let examined_max = if takes_batches && is_short { FIRST_ROWS_MAX } else { EXAMINED_MAX };
    let leg = Leg { seeks: take(&mut scan.seeks), ..Leg::new(scan.index, take(&mut scan.ranges)) };
    let single = || Access { legs: vec![leg], direction: scan.direction, ..Access::default() };
    let mut access = scan.merge.take().map_or_else(single, |merge| *merge);
    if let Some(key) = &scan.resume_after {
        access.skip_through(key).ok_or_else(|| unavailable("the position of a scan is invalid"))?;
    }
    let documents_max = scan.documents_max.max(1) as usize;
    let bytes_max = (scan.bytes_max as usize).clamp(1, PAGE_BYTES_MAX);
    let batched = (takes_batches && !is_short).then(|| access.legs[0].ranges.first().cloned());
    // One more row shows whether the scan is finished.
    let mut legs = Legs::open(shard, access, time, documents_max + 1).await?;
    if let Some((range, stages)) = batched.flatten().zip(stages.as_deref_mut())
        && let Some(page) =
            Box::pin(batches::scan(shard, (legs.reader(), range), &scan, stages)).await?
    {
        return Ok(Scanned { time, ..page });
    }
    let (mut page, mut bytes, mut examined_bytes) = (Scanned { time, ..Scanned::default() }, 0, 0);
    let mut filter = PageFilter::new(shard, stages, scan.documents_max);
    let skips_rows = !filter.is_empty() || !legs.reader().returns_whole_pages();
    let mut previous_key = Bytes::new();
    while let Some(mut found) = legs.next().await? {
        page.keys = if scan.index.is_some() { legs.keys } else { 0 };
        let (reader, may_copy) =
            (legs.reader(), scan.is_covered || page.documents.len() < scan.dropped as usize);
        let copy = may_copy.then(|| found.copy()).flatten();
        if !found.is_excluded
            && (may_copy || filter.may_match(shard, reader.index(), &found).await?)
        {
            let is_fetched = copy.is_none();
            let entry = match copy {
                Some(copy) => copy,
                None => reader.fetch(&mut found).await?,
            };
            let (document, _memory) = shard.examine(&entry).await?;
            let verdict = filter.apply(shard, &document).await?;
            if verdict == Verdict::Postponed {
                page.resume_after = Some(Bytes::copy_from_slice(&previous_key));
                break;
            }
            page.examined += u64::from(is_fetched);
            examined_bytes += entry.bytes;
            if verdict == Verdict::Match {
                reader.note_match(&found);
                bytes += entry.bytes;
                // Rare matches would each keep a page of the store in memory. The first may, which
                // saves a point read the copy.
                let needs_copy =
                    skips_rows && entry.document.is_some() && !page.documents.is_empty();
                page.documents.push(if needs_copy {
                    shard.copy(document.view())
                } else {
                    document
                });
            }
        } else {
            filter.count(shard);
        }
        let is_full = page.documents.len() >= documents_max || bytes >= bytes_max;
        if is_full
            || filter.ends_page()
            || page.examined.max(page.keys) >= examined_max
            || examined_bytes >= EXAMINED_BYTES_MAX
        {
            page.resume_after = (!legs.is_finished()).then(|| Bytes::copy_from_slice(&found.key));
            break;
        }
        previous_key = found.key;
    }
    page.resume_after = page.resume_after.or(legs.reader().stopped_at.take());
    Ok(page)
}

/// Returns the number and the size of the documents.
pub(crate) async fn stats(shard: &Execution<'_>, concern: ReadConcern) -> Result<Response> {
    if matches!(concern, ReadConcern::Snapshot | ReadConcern::At(_)) {
        let message = "the statistics of a collection cannot be read from a snapshot";
        return Err(Error::new(Code::INVALID_OPTIONS, message).into());
    }
    let time = read_time(shard, concern, None).await?;
    Ok(Response::Stats(shard.replica.storage().state().totals, time.max(shard.life.born)))
}

/// Waits until the store satisfies a read concern, and returns the time to read at.
async fn read_time(
    shard: &Execution<'_>,
    concern: ReadConcern,
    scope: Scope<'_>,
) -> Result<CommitTime> {
    shard.resources.count(|counters| counters.reads += 1);
    let applied = || shard.replica.storage().state().time;
    match concern {
        ReadConcern::Committed | ReadConcern::After(_) if let Some(time) = shard.follower_time => {
            shard.resources.count(|counters| counters.follower_reads += 1);
            return Ok(time);
        }
        ReadConcern::Committed => {}
        ReadConcern::After(time) if time <= applied() => {}
        // A later time is that of another shard, or of a newer leader.
        ReadConcern::After(_) | ReadConcern::Linearizable => catch_up(shard).await?,
        ReadConcern::Snapshot => {
            catch_up(shard).await?;
            // The commit time of a prepared transaction may be later than this shard's clock.
            isolation::await_acknowledged(shard, None).await?;
            let time = shard.now().max(applied()).max(shard.life.born);
            return isolation::settle(shard, time, scope).await.map(|()| time);
        }
        ReadConcern::At(time) => return isolation::settle(shard, time, scope).await.map(|()| time),
    }
    isolation::await_acknowledged(shard, scope).await?;
    loop {
        // The read must not see a part of a transaction that was prepared during that wait.
        let time = applied();
        isolation::await_prepared(shard, scope, |_, prepared| prepared <= time).await?;
        if time == applied() || shard.replica.storage().try_pin(time)?.is_some() {
            return Ok(time);
        }
    }
}

/// Waits until the store has every change that a client or a consumer may have seen.
pub(crate) async fn catch_up(shard: &Execution<'_>) -> Result<()> {
    shard.confirm_leadership().await?;
    shard.leader.wait_applied(shard.partition.state().map_err(of_partition)?.high_watermark).await
}
