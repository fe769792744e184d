//! Reads a page of a log for another region. Only committed records leave a region.

use crate::{
    Regions,
    messages::{Page, Pull, Reply, Result, pack, unavailable},
};
use bytes::Bytes;
use futures_lite::future::or;
use millpond_batch::{DecompressLimits, Header, records};
use millpond_log::{Aborted, ReadOut};
use millpond_metadata::catalog::regions::RegionId;
use millpond_node::Core;
use millpond_partition::{Partition, regional::Role};
use millpond_runtime::{Offset, Rt, Runtime, rt::timeout};
use millpond_shard::{proto, record::Change, shipping::Shipped};
use millpond_shard_engine::merge;
use std::{rc::Rc, time::Duration};
use tokio::sync::Notify;

/// Size at which a page ends. One page of a partition is in flight at a time.
const PAGE_BYTES: usize = 2 << 20;
/// How long a pull waits for records.
const WAIT: Duration = Duration::from_secs(2);

/// Responds to a pull of the region `to`.
pub(crate) async fn read(
    Regions { core, contacts }: &Regions,
    partition: &Partition,
    role: &Rc<Role>,
    to: RegionId,
    Pull { revision, from, is_takeover, problem }: Pull,
) -> Result<Reply> {
    if revision != role.revision {
        return Err(unavailable("the regions are at different steps of a move of the home"));
    }
    let (state, now) = (partition.state()?, core.rt.mono());
    partition.regional.note_receipt(to, from.min(state.high_watermark), state.high_watermark, now);
    if let Some(problem) = problem {
        let region = core.catalog.borrow().regions().map.name_of(to);
        partition.regional.note_foreign_problem(format!("in {region}: {problem:.500}"), now);
    }
    let last = if is_takeover { Some(settle(core, partition, role).await?) } else { None };
    if last.is_none() && from >= state.stable_offset {
        let grown = Rc::new(Notify::new());
        partition.wait_on(&grown);
        // An empty page follows a timeout.
        let _ =
            timeout(&core.rt, WAIT, or(grown.notified(), partition.regional.await_end(role))).await;
        let state = partition.state()?;
        partition.regional.note_growth(to, state.high_watermark, core.rt.mono());
    }
    let mut permit = contacts.pages.take(PAGE_BYTES).await;
    let state = partition.state()?;
    let start = from.max(state.start_offset);
    let mut read = ReadOut { batches: Vec::new(), next: start };
    if start < state.stable_offset {
        read = partition.read(start, PAGE_BYTES, false, true).await?;
    }
    if !partition.regional.has_role(role) {
        return Err(unavailable("the home has moved"));
    }
    let body = if role.is_collection {
        proto::encode(&changes_of(&core.rt, &read, from, role, to).await?)
    } else {
        let aborted = partition.log.aborted(partition.group, start, read.next);
        let visible = read.batches.into_iter().filter(|it| is_visible(it, &aborted));
        proto::encode(&Vec::from_iter(visible))
    };
    let (packed, next) = (pack(&core.rt, body).await?, read.next);
    let is_last = last.is_some_and(|end| next >= end) && !may_grow(partition, role, next)?;
    if is_takeover && !is_last && next <= from && partition.has_open_transaction() {
        return Err(unavailable("a producer's transaction is still open in the former home"));
    }
    let body = proto::encode(&Page { packed, start: state.start_offset, next, is_last });
    contacts.pages.shrink(&mut permit, body.len().min(PAGE_BYTES));
    Ok(Reply { body, permit: Some(permit) })
}

/// Returns an offset before which the log has all that this region has accepted or confirmed under
/// earlier homes. Its role already refuses more of that.
async fn settle(core: &Core, partition: &Partition, role: &Role) -> Result<Offset> {
    if role.is_collection {
        let shard = core.shards.begin(core, partition.group).await.map_err(unavailable)?;
        merge::drain(&shard).await.map_err(unavailable)?;
    }
    let (term, end) = (partition.serves()?, partition.state()?.end_offset);
    partition.wait_high_watermark(end).await?;
    partition.confirm_in(term).await?;
    Ok(role.next_gap(end).map_or(end, |gap| gap.start.min(end)))
}

/// Whether a plain topic's log has or will get offsets from `next` on that no gap hides. After
/// [`settle`], these can only be the markers of transactions.
fn may_grow(partition: &Partition, role: &Role, next: Offset) -> Result<bool> {
    let end = partition.state()?.end_offset;
    let is_in_gap = role.next_gap(end).is_some_and(|gap| gap.contains(&end));
    Ok(!role.is_collection && !is_in_gap && (next < end || partition.has_open_transaction()))
}

/// Whether a batch has records that a `read_committed` consumer receives.
pub(crate) fn is_visible(batch: &Bytes, aborted: &[Aborted]) -> bool {
    Header::parse(batch).is_ok_and(|header| {
        let is_aborted = aborted.iter().any(|it| it.contains(&header));
        header.count > 0 && !header.is_control() && !is_aborted
    })
}

async fn changes_of(
    rt: &Runtime,
    read: &ReadOut,
    from: Offset,
    role: &Role,
    to: RegionId,
) -> Result<Vec<Shipped>> {
    let mut changes = Vec::new();
    for batch in &read.batches {
        for record in records(batch, DecompressLimits::default()).map_err(unavailable)? {
            let record = record.map_err(unavailable)?;
            if record.offset >= from.0 {
                let change = Change::decode(&record).map_err(unavailable)?;
                changes.extend(Shipped::of(change, role.stream, role.me, to));
            }
        }
        rt.yield_if_needed().await;
    }
    Ok(changes)
}
