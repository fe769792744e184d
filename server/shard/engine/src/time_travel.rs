//! Reads at a time whose versions the store no longer has, but the log does.
//!
//! The log is read from that time on. The first change of each document names the record that the
//! document had then. Log compaction keeps that record for as long as the change is in the history.
//! All other documents are read from the store.

use crate::{
    changes::{Records, Start, has_gap_after},
    execution::Execution,
    failure::{Result, snapshot_too_old},
    past::{Advance, Replaced},
};
use bytes::Bytes;
use millpond_bson::key::Direction;
use millpond_query::plan::Leg;
use millpond_runtime::Rt;
use millpond_shard::CommitTime;
use millpond_store::Snapshot;

/// Size of one read of the log.
const READ_BYTES: usize = 1 << 20;

/// Returns a recent state of the store, and the versions in which that of `time` differs from it.
///
/// The caller has [settled](super::isolation::settle) the time.
pub(crate) fn open(
    shard: &Execution<'_>,
    leg: &Leg,
    direction: Direction,
    time: CommitTime,
) -> Result<(Snapshot, Replaced)> {
    // Indexes have no history in the log, and a transaction could not check its writes for conflicts.
    if leg.index.is_some() || shard.membership.get().is_some() {
        return Err(snapshot_too_old());
    }
    let storage = shard.replica.storage();
    let state = shard.applied();
    // A later time could still gain the changes of a prepared transaction, beyond `state.end`.
    let recent = storage.pin(storage.backlog().closed(state.time))?;
    Ok((recent, Replaced::new(time, state.end, &leg.ranges, direction)))
}

/// Returns the key of the next document that has changed since the time.
pub(crate) async fn next_key(
    shard: &Execution<'_>,
    replaced: &mut Replaced,
) -> Result<Option<Bytes>> {
    loop {
        match replaced.advance() {
            Advance::Key(key) => return Ok(Some(key)),
            Advance::Finished => return Ok(None),
            Advance::OutsideWindow => Box::pin(read_window(shard, replaced)).await?,
        }
    }
}

/// Reads the log for the next keys of a scan. If this future is dropped, the scan must be dropped
/// too. The next scan continues where it has stopped.
async fn read_window(shard: &Execution<'_>, replaced: &mut Replaced) -> Result<()> {
    let (pasts, time) = (shard.replica.pasts(), replaced.time);
    let window = replaced.enter_window(&mut pasts.borrow_mut(), shard.host.query_memory());
    let Some(past) = window else { return Ok(()) };
    let known = past.borrow().next;
    let start = Start::find(shard, known, time).await?;
    let mut next = start.offset;
    let mut records = Records::new(shard, next..replaced.end, READ_BYTES);
    while let Some(record) = records.next().await? {
        if start.may_have_skipped(next, record.offset) && has_gap_after(shard, time, record.logged)
        {
            return Err(snapshot_too_old());
        }
        next = record.offset.plus(1);
        let added = past.borrow_mut().add(&record);
        added.inspect_err(|_| pasts.borrow_mut().forget(&past))?;
        shard.rt().yield_if_needed().await;
    }
    Ok(())
}
