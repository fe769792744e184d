//! Reads at a time whose versions the store no longer has, but the log does.
//!
//! The log is read from that time on. The first change of each document names the record that the
//! document had then. Log compaction keeps that record for as long as the change is in the history.
//! All other documents are read from the store.

use super::{
    changes::{Records, Start, has_gap_after},
    execution::Execution,
    failure::{Result, snapshot_too_old},
    past::Replaced,
};
use millpond_bson::key::Direction;
use millpond_query::plan::Leg;
use millpond_runtime::Rt;
use millpond_shard::CommitTime;
use millpond_store::Snapshot;

/// Size of one read of the log.
const READ_BYTES: usize = 1 << 20;

/// Returns a recent state of the store, and the versions in which that of `time` differs from it.
///
/// The caller has [settled](super::isolation::settle) the time. If this future is dropped, the next
/// call continues where it has stopped.
pub(super) async fn open<R: Rt>(
    shard: &Execution<'_, R>,
    leg: &Leg,
    direction: Direction,
    time: CommitTime,
) -> Result<(Snapshot, Replaced)> {
    // Indexes have no history in the log, and a transaction could not check its writes for conflicts.
    if leg.index.is_some() || shard.membership.get().is_some() {
        return Err(snapshot_too_old());
    }
    let storage = shard.replica.storage();
    let state = storage.state();
    // A later time could still gain the changes of a prepared transaction, beyond `state.end`.
    let recent = storage.pin(storage.backlog().closed(state.time))?;
    let past = shard.replica.pasts().borrow_mut().at(time, shard.host.query_memory());
    let known = past.borrow().next;
    let start = Start::find(shard, known, time).await?;
    let mut next = start.offset;
    let mut records = Records::new(shard, next..state.end, READ_BYTES);
    while let Some(record) = records.next().await? {
        if start.may_have_skipped(next, record.offset) && has_gap_after(shard, time, record.logged)
        {
            return Err(snapshot_too_old());
        }
        next = record.offset.plus(1);
        let added = past.borrow_mut().add(&record);
        added.inspect_err(|_| shard.replica.pasts().borrow_mut().forget(time))?;
        shard.rt().yield_if_needed().await;
    }
    Ok((recent, Replaced::new(past, state.end, &leg.ranges, direction)))
}
