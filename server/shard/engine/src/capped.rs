//! The order of insertion in a capped collection: scans in it, and the search for the oldest.
//!
//! The *position* of a document is the offset of its insert. Every record of the document repeats
//! it, so it survives log compaction. A tree of the store maps positions to keys. After a replay of
//! a compacted log, that tree may have rows of deleted documents: readers compare the positions.

use crate::{
    execution::Execution,
    failure::Result,
    page_filter::{PageFilter, Verdict},
};
use bytes::Bytes;
use millpond_bson::{doc, key::Direction};
use millpond_query::{Code, Error, pipeline::ShardPipeline};
use millpond_resources::evaluator::Movable;
use millpond_runtime::{Offset, Rt};
use millpond_shard::{
    Action, CommitTime, Modify, Order, Scan, Scanned, Statement, Totals, entry::position_key,
};
use millpond_store::Time;
use std::ops::Bound;

/// Maximum rows that one page of a scan reads.
const PAGE_ROWS_MAX: usize = 1024;
const PAGE_BYTES_MAX: usize = 16 << 20;
/// Maximum documents that one search for the oldest returns.
const EVICTED_MAX: usize = 64;

/// Reads one page in the order of insertion, at a time that the caller has pinned.
pub(crate) async fn scan(
    shard: &Execution<'_>,
    scan: &Scan,
    stages: Option<&mut Movable<ShardPipeline>>,
    time: CommitTime,
) -> Result<Scanned> {
    let (storage, at) = (shard.replica.storage(), Time(time.0));
    let rows_max = (scan.documents_max as usize).clamp(1, PAGE_ROWS_MAX);
    let mut rows = millpond_store::Scan { at, rows_max, ..storage.positions() };
    if scan.direction == Direction::Descending {
        rows.direction = millpond_store::Direction::Reverse;
    }
    if let Some(last) = &scan.resume_after {
        if scan.order == Order::Tail && !storage.has_position(last, at).await? {
            let message = "the document at the cursor's position was deleted from its collection";
            return Err(Error::new(Code::CAPPED_POSITION_LOST, message).into());
        }
        rows.resume_after(last.clone());
    }
    let mut found = storage.page(&rows).await?;
    // A page of the store that holds only deleted rows ends where a tail cannot continue.
    while let Some(key) = found.resume.take_if(|_| found.rows.is_empty()) {
        shard.rt().yield_if_needed().await;
        rows.resume_after(key);
        found = storage.page(&rows).await?;
    }
    let (mut page, mut bytes) = (Scanned { time, ..Scanned::default() }, 0);
    let (mut last, mut has_more) = (scan.resume_after.clone(), found.resume.is_some());
    let mut filter = PageFilter::new(shard, stages, scan.documents_max);
    for row in found.rows {
        if filter.ends_page() || bytes >= (scan.bytes_max as usize).clamp(1, PAGE_BYTES_MAX) {
            has_more = true;
            break;
        }
        shard.rt().yield_if_needed().await;
        let entry = storage.get(&row.value, at).await?;
        if let Some(entry) = entry.filter(|entry| is_at(entry.position, &row.key)) {
            let (document, _memory) = shard.examine(&entry).await?;
            match filter.apply(shard, &document).await? {
                Verdict::Match if entry.document.is_some() => {
                    page.documents.push(shard.copy(document.view()));
                }
                Verdict::Match => page.documents.push(document),
                Verdict::Mismatch => {}
                Verdict::Postponed => {
                    has_more = true;
                    break;
                }
            }
            bytes += entry.bytes;
        }
        page.examined += 1;
        last = Some(Bytes::copy_from_slice(&row.key));
    }
    page.resume_after = last.filter(|_| has_more || scan.order == Order::Tail);
    Ok(page)
}

/// Returns deletes of the oldest documents, if the totals exceed `cap`. The newest always stays.
///
/// The caller holds the lock of the collection, and repeats this until nothing is returned.
pub(crate) async fn evictions(shard: &Execution<'_>, cap: Totals) -> Result<Vec<Statement>> {
    let (leader, storage) = (&shard.leader, shard.replica.storage());
    let exceeds = |totals: Totals| {
        totals.documents > 1 && (totals.documents > cap.documents || totals.bytes > cap.bytes)
    };
    let (mut deletes, mut rows_max) = (Vec::new(), 2);
    let mut after = leader.evicted_through();
    loop {
        let state = leader.pending(|pending| pending.state())?;
        let mut totals = state.totals;
        if !exceeds(totals) {
            return Ok(deletes);
        }
        let is_applied = storage.state().end >= state.end;
        let lower = after.clone().map_or(Bound::Unbounded, Bound::Excluded);
        let rows = millpond_store::Scan { lower, rows_max, ..storage.positions() };
        let found = storage.page(&rows).await?;
        let is_end = found.rows.is_empty() && found.resume.is_none();
        for row in &found.rows {
            let entry = shard.newest(&row.value).await?;
            match entry.filter(|entry| is_at(entry.position, &row.key)) {
                Some(entry) if exceeds(totals) => {
                    let (document, _memory) = shard.examine(&entry).await?;
                    let filter = doc! {"_id": {"$eq": document.get("_id")}};
                    deletes.push(Modify::new(filter, Action::Delete).into());
                    totals.documents -= 1;
                    totals.bytes = totals.bytes.saturating_sub(entry.bytes as u64);
                }
                Some(_) => break,
                None if deletes.is_empty() => after = Some(Bytes::copy_from_slice(&row.key)),
                None => {}
            }
        }
        if deletes.is_empty() {
            after = found.resume.map(|key| Bytes::copy_from_slice(&key)).or(after);
        }
        leader.set_evicted_through(after.clone());
        match (deletes.is_empty(), is_end) {
            (false, _) => return Ok(deletes),
            (true, true) if is_applied => return Ok(deletes),
            // The oldest documents are only staged.
            (true, true) => leader.wait_applied(state.end).await?,
            (true, false) => rows_max = EVICTED_MAX,
        }
        shard.rt().yield_if_needed().await;
    }
}

fn is_at(position: Option<Offset>, key: &[u8]) -> bool {
    position.is_some_and(|position| position_key(position) == key)
}
