//! Appends the staged batches of a leader to its log, without waiting for earlier ones to commit.
//!
//! The task runs only while there are batches. It starts when the write that spawned it yields, so
//! the writes that are ready at that moment share a batch.

use crate::{
    failure::{Result, of_log, of_partition, unavailable},
    leader::Leader,
};
use millpond_batch::Header;
use millpond_log::{DiskUse, Lsn};
use millpond_partition::{CAPACITY_WAIT, Partition};
use millpond_runtime::{Offset, Rt, SchedulingClass};
use millpond_shard::{
    ErrorKind,
    pending::{Batch, Pending},
};
use std::{rc::Rc, time::Duration};

/// Poll interval for conditions that send no notification.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Spawns the task that appends the staged batches, unless it is running.
pub(crate) fn start(partition: &Rc<Partition>, leader: &Rc<Leader>) {
    if leader.set_appending(true) {
        return;
    }
    let (rt, partition, leader) = (partition.rt(), Rc::clone(partition), Rc::clone(leader));
    rt.spawn("append documents", SchedulingClass::Serve, async move {
        if let Err(cause) = append_all(&partition, &leader).await {
            leader.end(cause);
        }
        leader.set_appending(false);
    });
}

async fn append_all(partition: &Partition, leader: &Rc<Leader>) -> Result<()> {
    let (rt, log) = (partition.rt(), &partition.log);
    while leader.pending(|pending| pending.next_batch().is_some())? {
        if !log.admits() {
            log.wait_turn(CAPACITY_WAIT).await;
        }
        if partition.is_transferring() {
            // The batches stay valid only if the transfer fails.
            rt.sleep(POLL_INTERVAL).await;
        } else if let Some(batch) = leader.pending(Pending::take_batch)? {
            append(partition, leader, batch)?;
            rt.yield_if_needed().await;
        }
    }
    Ok(())
}

/// Appends the staged batches of an unreplicated shard without waiting. Returns whether none is left.
pub(crate) fn try_all(partition: &Partition, leader: &Rc<Leader>) -> bool {
    while partition.log.admits()
        && let Ok(Some(batch)) = leader.pending(Pending::take_batch)
    {
        if let Err(cause) = append(partition, leader, batch) {
            leader.end(cause);
        }
    }
    leader.pending(|pending| pending.next_batch().is_none()).unwrap_or(false)
}

/// Spawns a task that reports the outcome of an unreplicated shard's last batch, which the caller
/// has appended at `lsn`. Returns the offset after that batch.
pub(crate) fn follow(partition: &Partition, leader: &Rc<Leader>, lsn: Lsn) -> Result<Offset> {
    let end = leader.pending(|pending| pending.state().end)?;
    let log = partition.log.clone();
    report(partition, leader, end, async move { log.synced(lsn).await.map_err(of_log) });
    Ok(end)
}

/// Fails unless a batch continues the log. Leadership may have left and returned since its changes
/// were evaluated.
pub(crate) fn check_continues(partition: &Partition, leader: &Leader, batch: &Batch) -> Result<()> {
    if partition.serves().map_err(of_partition)? != leader.term()
        || partition.state().map_err(of_partition)?.end_offset != batch.base_offset
    {
        return Err(ErrorKind::NotLeader(None));
    }
    Ok(())
}

/// Appends a batch, and spawns a task that reports its outcome.
fn append(partition: &Partition, leader: &Rc<Leader>, batch: Batch) -> Result<()> {
    check_continues(partition, leader, &batch)?;
    let disk = if batch.has_documents { DiskUse::Normal } else { DiskUse::Reserve };
    partition.log.admit_with(batch.records.len(), disk).map_err(of_log)?;
    let bytes = batch.records.build(None).map_err(unavailable)?;
    let header = Header::parse(&bytes).map_err(unavailable)?;
    let end = batch.base_offset.plus(u64::from(header.last_offset_delta) + 1);
    let appended = partition.append_with(bytes, header, partition.rt().wall_ms(), disk);
    let (mut appended, log) = (appended.map_err(of_partition)?, partition.log.clone());
    let durable = async move { appended.wait_durable(&log).await.map_err(of_partition) };
    report(partition, leader, end, durable);
    Ok(())
}

/// Notes that the batch that ends at `end` is in the log, and later its `outcome`.
fn report(
    partition: &Partition,
    leader: &Rc<Leader>,
    end: Offset,
    outcome: impl Future<Output = Result<()>> + 'static,
) {
    leader.note_appended(end);
    let leader = Rc::clone(leader);
    partition.rt().spawn("commit documents", SchedulingClass::Serve, async move {
        leader.note_decided(end, outcome.await);
    });
}
