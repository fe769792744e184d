//! Reads and writes the keyed records of the internal topics `__meta` and `__consumer_offsets`.

use crate::shared::StartFailed;
use millpond_batch::{
    Builder, Compression, DecompressLimits, HEADER_BYTES, Header, builder::NO_HEADERS, records,
};
use millpond_log::{DiskUse, Log, ReadLimits};
use millpond_metadata::keyed::{BadRecord, Record};
use millpond_partition::{Partition, Pending, failure::internal};
use millpond_runtime::{GroupId, Offset, Rt, Runtime, rt::timeout};
use millpond_wire::messages::Failure;
use std::time::Duration;

/// Bytes that a batch adds to the key and the value of a record, generously.
const RECORD_OVERHEAD_BYTES: usize = 32;
/// Read at a time, in bytes.
const READ_BYTES: usize = 1 << 20;
/// How long a request waits for capacity on a full disk. Short, because space is unlikely to appear
/// soon; not zero, to bound the retry rate of internal tasks.
const FULL_DISK_WAIT: Duration = Duration::from_millis(200);
/// Interval between disk-full checks while waiting for capacity.
const CAPACITY_POLL: Duration = Duration::from_millis(500);

/// Passes every committed keyed record of a group to `apply`. Returns the high watermark that was
/// reached.
pub(crate) async fn replay(
    rt: &Runtime,
    log: &Log,
    group: GroupId,
    apply: impl FnMut(&[u8], Option<&[u8]>) -> Result<(), BadRecord>,
) -> Result<Offset, StartFailed> {
    let Some(state) = log.state(group) else { return Ok(Offset(0)) };
    replay_range(rt, log, group, (state.start_offset, state.high_watermark), apply).await?;
    Ok(state.high_watermark)
}

/// Passes the keyed records in an offset range to `apply`. Returns the timestamp of the last.
pub(crate) async fn replay_range(
    rt: &Runtime,
    log: &Log,
    group: GroupId,
    (mut next, end): (Offset, Offset),
    mut apply: impl FnMut(&[u8], Option<&[u8]>) -> Result<(), BadRecord>,
) -> Result<i64, StartFailed> {
    let mut last_ms = 0;
    let doing = || format!("cannot read internal group {}", group.0);
    while next < end {
        let limits = ReadLimits { bytes_max: READ_BYTES, end };
        let read = log
            .read(group, next, limits)
            .await
            .map_err(|e| StartFailed::new(doing(), &e, e.advice()))?;
        for batch in &read.batches {
            let all = records(batch, DecompressLimits::default());
            let all = all.map_err(|e| {
                StartFailed::new(doing(), e, "restore a copy of the data directory")
            })?;
            for record in all {
                let record = record.map_err(|e| {
                    StartFailed::new(doing(), e, "restore a copy of the data directory")
                })?;
                let Some(key) = record.key.as_deref().filter(|_| record.offset >= next.0) else {
                    continue;
                };
                last_ms = record.timestamp;
                apply(key, record.value.as_deref())
                    .map_err(|e| StartFailed::new(doing(), &e, e.advice()))?;
            }
        }
        if read.next <= next {
            // Compaction has removed all remaining records in the range.
            break;
        }
        next = read.next;
        rt.yield_if_needed().await;
    }
    Ok(last_ms)
}

/// Waits up to `wait` for capacity in a log, and only briefly if the disk is full. If there is
/// still none, the following append fails with the reason.
pub(crate) async fn await_capacity(rt: &Runtime, log: &millpond_log::Log, wait: Duration) {
    let until = rt.mono() + wait.as_nanos() as u64;
    while !log.has_capacity() && rt.mono() < until {
        let is_full = log.stats().disk_full;
        let waited = timeout(
            rt,
            if is_full { FULL_DISK_WAIT } else { CAPACITY_POLL },
            log.wait_for_capacity(),
        )
        .await;
        if is_full && waited.is_err() {
            return;
        }
    }
}

/// Appends `records` to an internal partition as one batch and returns the pending append. Fails if
/// the log has no capacity.
pub(crate) fn append_records(
    now_ms: i64,
    partition: &Partition,
    records: &[Record],
    disk: DiskUse,
) -> Result<Pending, Failure> {
    // The tail keeps the whole allocation.
    let bytes_of = |r: &Record| r.key.len() + r.value.as_ref().map_or(0, |value| value.len());
    let bytes: usize = records.iter().map(|record| RECORD_OVERHEAD_BYTES + bytes_of(record)).sum();
    let mut builder = Builder::new(Compression::None, HEADER_BYTES + bytes);
    for record in records {
        builder.append(now_ms, Some(&record.key), record.value.as_deref(), NO_HEADERS);
    }
    let batch = builder.build(None).map_err(internal)?;
    let header = Header::parse(&batch).map_err(internal)?;
    Ok(partition.append_within(batch, header, now_ms, disk)?)
}
