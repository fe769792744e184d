//! Waits for the transactions that commit up to a time, so that a backup has each of them whole.

use crate::core::Core;
use millpond_metadata::catalog::{OFFSETS, Topic};
use millpond_partition::{Partition, failure::internal};
use millpond_runtime::Rt;
use millpond_shard::CommitTime;
use millpond_wire::messages::Failure;
use std::{rc::Rc, time::Duration};

/// Interval between checks of the transactions of Kafka's producers.
const POLL: Duration = Duration::from_millis(10);

/// Waits until all that a partition has decided up to `time` is committed, also in other
/// partitions. This core must lead the partition, and its clock must be past that time.
pub async fn settle(
    core: &Rc<Core>,
    partition: &Partition,
    time: CommitTime,
) -> Result<(), Failure> {
    let group = partition.group;
    core.shards.settle(&**core, group, time).await.map_err(internal)?;
    let is_offsets = |(topic, number): (&Topic, u32)| (topic.name == OFFSETS).then_some(number);
    let offsets = core.catalog.borrow().partition_of(group).and_then(is_offsets);
    if let Some(number) = offsets {
        let handle = core.coordinator_handle(number).await?;
        while handle.is_current(partition) && handle.coordinator.borrow().is_committing(time.ms()) {
            core.rt.sleep(POLL).await;
        }
    }
    let state = partition.state()?;
    if state.high_watermark < state.end_offset {
        partition.wait_high_watermark(state.end_offset).await?;
    }
    Ok(())
}
