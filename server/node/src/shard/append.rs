//! Appends the staged batches of a leader to its log, without waiting for earlier ones to commit.
//!
//! The task runs only while there are batches. It starts when the write that spawned it yields, so
//! the writes that are ready at that moment share a batch.

use super::{
    failure::{Result, of_log, of_partition, unavailable},
    leader::Leader,
};
use crate::partition::{CAPACITY_WAIT, Partition};
use millpond_batch::Header;
use millpond_log::DiskUse;
use millpond_runtime::{Rt, SchedulingClass};
use millpond_shard::{
    ErrorKind,
    pending::{Batch, Pending},
};
use std::{rc::Rc, time::Duration};

/// Poll interval for conditions that send no notification.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Spawns the task that appends the staged batches, unless it is running.
pub(super) fn start<R: Rt>(partition: &Rc<Partition<R>>, leader: &Rc<Leader>) {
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

async fn append_all<R: Rt>(partition: &Partition<R>, leader: &Rc<Leader>) -> Result<()> {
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

/// Appends a batch, and spawns a task that reports its outcome.
fn append<R: Rt>(partition: &Partition<R>, leader: &Rc<Leader>, batch: Batch) -> Result<()> {
    // Leadership may have left and returned since the changes were evaluated.
    if partition.serves().map_err(of_partition)? != leader.term()
        || partition.state().map_err(of_partition)?.end_offset != batch.base_offset
    {
        return Err(ErrorKind::NotLeader(None));
    }
    let disk = if batch.has_documents { DiskUse::Normal } else { DiskUse::Reserve };
    partition.log.admit_with(batch.records.len(), disk).map_err(of_log)?;
    let end = batch.base_offset.plus(batch.records.count().into());
    let bytes = batch.records.build(None).map_err(unavailable)?;
    let header = Header::parse(&bytes).map_err(unavailable)?;
    let appended = partition.append_with(bytes, header, partition.rt().wall_ms(), disk);
    let mut appended = appended.map_err(of_partition)?;
    leader.note_appended(end);
    let (log, leader) = (partition.log.clone(), Rc::clone(leader));
    partition.rt().spawn("commit documents", SchedulingClass::Serve, async move {
        leader.note_decided(end, appended.wait_durable(&log).await.map_err(of_partition));
    });
    Ok(())
}
