//! Compares a restored log with the log that it was taken from, record by record.

use crate::{
    local::{name_of, unavailable},
    replay::{Replay, is_restored, records_of},
};
use millpond_batch::{Header, Record};
use millpond_node::Core;
use millpond_partition::Partition;
use millpond_repository::{Error, Result};
use millpond_runtime::{Offset, Rt};
use millpond_shard::record::Change;
use std::collections::VecDeque;

const READ_BYTES: usize = 256 << 10;

/// The committed records of a partition that a restore would keep.
struct Original<'a> {
    partition: &'a Partition,
    next: Offset,
    read: VecDeque<Record>,
}

impl Original<'_> {
    /// Removes the next record if it is before `end`.
    async fn next_before(&mut self, end: u64) -> Result<Option<Record>> {
        let (partition, log) = (self.partition, &self.partition.log);
        while self.read.is_empty() && self.next.0 < end {
            let from = self.next.max(partition.state().map_err(unavailable)?.start_offset);
            let read = partition.read(from, READ_BYTES, true, true).await.map_err(unavailable)?;
            let aborted = log.aborted(partition.group, from, read.next);
            let is_visible =
                |it: Header| !it.is_control() && !aborted.iter().any(|txn| txn.contains(&it));
            let is_kept = |record: &Record| {
                let is_change = || Change::decode(record).is_ok_and(|it| is_restored(it.kind));
                record.offset >= from.0 && (!log.is_collection(partition.group) || is_change())
            };
            for batch in read.batches.iter().filter(|it| Header::parse(it).is_ok_and(is_visible)) {
                self.read.extend(records_of(batch)?.into_iter().filter(is_kept));
                partition.rt().yield_if_needed().await;
            }
            self.next = read.next;
            if read.next <= from {
                break;
            }
        }
        Ok(self.read.pop_front_if(|record| record.offset < end))
    }

    /// Whether the log may lack a record at this offset, or not show it yet.
    fn may_lack(&self, offset: u64) -> bool {
        let (log, group) = (&self.partition.log, self.partition.group);
        let first = log.compacted_end(group).max(log.start_offset(group).unwrap_or_default());
        !(first..self.next).contains(&Offset(offset))
    }
}

/// Returns the number of records that both have. Fails with [`Error::Refused`] at a difference.
pub(crate) async fn compare(core: &Core, partition: &Partition, mut replay: Replay) -> Result<u64> {
    let mut original = Original { partition, next: Offset(replay.start), read: VecDeque::new() };
    let differ = |offset: u64, how: &str| {
        Err(Error::Refused(format!("offset {offset} of {} {how}", name_of(core, partition.group))))
    };
    let mut equal = 0;
    while let Some(batches) = replay.next().await? {
        let is_due = |record: &Record| {
            (replay.compacted_end..replay.first_late.unwrap_or(u64::MAX)).contains(&record.offset)
        };
        for batch in batches {
            for restored in records_of(&batch.freeze())? {
                let mut found = original.next_before(restored.offset + 1).await?;
                while let Some(other) = found.take_if(|it| it.offset < restored.offset) {
                    if is_due(&other) {
                        return differ(other.offset, "is missing from the backup");
                    }
                    found = original.next_before(restored.offset + 1).await?;
                }
                let contents = |it: Record| (it.key, it.value, it.timestamp);
                match found {
                    None if original.may_lack(restored.offset) => {}
                    Some(it) if contents(it.clone()) == contents(restored.clone()) => equal += 1,
                    _ => return differ(restored.offset, "is different in the backup"),
                }
            }
            core.rt.yield_if_needed().await;
        }
        if let Some(other) = original.next_before(replay.end).await?.filter(is_due) {
            return differ(other.offset, "is missing from the backup");
        }
    }
    Ok(equal)
}
