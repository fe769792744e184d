//! Flushing: copies committed entries from the tail to segments, for the flusher and backlog tasks,
//! compaction and snapshots.
//!
//! Each step is durable before the next begins:
//! - The entries are synced in the journal.
//! - They are written to the segment and synced.
//! - A `Flushed` frame is appended to the journal and synced.
//! - The entries may be evicted and their journal file recycled.
//!
//! A crash between steps repeats work but loses no data.

use crate::{
    config::LogConfig,
    damage,
    error::{LogError, Result},
    group::{CorruptEntry, Group},
    join_all::join_all,
    journal::{batch::AfterSync, format::FrameKind, layout::Class},
    log_dir::LogDir,
    lsn::Lsn,
    segment::{GroupSegments, group::Times},
    spill::load,
    store::Claim,
    tail::TailEntry,
    types::{Flushed, SegmentMark},
};
use millpond_runtime::{GroupId, Index, Rt};
use std::{cell::RefCell, time::Duration};

/// Retry delay when the disk or journal is full.
pub(crate) const RETRY_AFTER: Duration = Duration::from_millis(100);

/// Maximum concurrent flushes of a task: one compressing, one writing and one syncing.
const CONCURRENCY_MAX: usize = 3;
/// The buffers of a task's concurrent flushes may use the tail's memory limit divided by this.
const BUFFER_DIVISOR: usize = 8;

/// Runs `flush` for each of `all`, several at a time. Returns whether any of them returned true.
/// Halts the node on an error that cannot be retried.
pub(crate) async fn flush_each<T>(
    log_dir: &LogDir,
    all: Vec<T>,
    flush: impl AsyncFn(T) -> Result<bool>,
) -> Result<bool> {
    let rest = RefCell::new(all.into_iter());
    let one_by_one = async || {
        let mut worked = false;
        loop {
            let next = rest.borrow_mut().next();
            let Some(next) = next else { return Ok::<_, LogError>(worked) };
            worked |= match flush(next).await {
                // Halt before another flush is journaled: a failed sync may have lost data that a
                // later sync would report as durable.
                Err(error) if !is_transient(&error) => fail(log_dir, &error),
                flushed => flushed?,
            };
        }
    };
    // Never cancel a flush when another fails: an abandoned write could land after a later write to
    // the same position.
    let done = join_all((0..concurrency(log_dir.config())).map(|_| one_by_one()).collect()).await;
    done.into_iter().try_fold(false, |worked, one| Ok(worked | one?))
}

/// Returns the number of concurrent flushes.
fn concurrency(config: &LogConfig) -> usize {
    (config.tail_bytes_max / BUFFER_DIVISOR / config.flush_run_bytes_max).clamp(1, CONCURRENCY_MAX)
}

/// Waits before a flush is retried after `error`. Halts the node if it cannot be retried.
pub(crate) async fn wait_to_retry(log_dir: &LogDir, error: &LogError) {
    if error.is_disk_full() {
        log_dir.check_disk_space().await;
    } else if !is_transient(error) {
        fail(log_dir, error);
    }
    tracing::debug!(%error, "segment flush is waiting for space");
    log_dir.sleep_or_close(RETRY_AFTER).await;
}

/// Waits for the budget of a group's next flush up to `upto`, unless `is_urgent` returns true.
pub(crate) async fn pace(
    log_dir: &LogDir,
    group: GroupId,
    upto: Index,
    is_urgent: impl Fn() -> bool,
) {
    let run_max = log_dir.config().flush_run_bytes_max;
    let run_bytes = |g: &Group| g.flushable(upto, run_max).map(TailEntry::payload_len).sum();
    let bytes: usize = log_dir.groups.borrow().get(group).map_or(0, run_bytes);
    log_dir.budget().spend(bytes as u64, || is_urgent() || log_dir.stopping()).await;
}

/// Whether a flush may be retried after this error.
fn is_transient(error: &LogError) -> bool {
    matches!(error, LogError::Stopped { .. } | LogError::Full { .. }) || error.is_disk_full()
}

/// Halts the node after a flush error that cannot be retried.
fn fail(log_dir: &LogDir, error: &LogError) -> ! {
    log_dir.fail(&format!("segment flush failed: {error}"))
}

/// Flushes all committed and synced entries of a claimed group up to `upto`.
pub(crate) async fn flush_all(
    log_dir: &LogDir,
    claim: &Claim,
    group: GroupId,
    upto: Index,
) -> Result<()> {
    loop {
        match flush_upto(log_dir, claim, group, upto, log_dir.config().compression_level).await {
            Ok(true) => {}
            Ok(false) => return Ok(()),
            Err(error) if !is_transient(&error) => fail(log_dir, &error),
            Err(error) => return Err(error),
        }
    }
}

/// Runs one bounded flush of a claimed group, up to `upto`. Returns false if there was nothing to
/// flush.
pub(crate) async fn flush_upto(
    log_dir: &LogDir,
    _: &Claim,
    group: GroupId,
    upto: Index,
    level: i32,
) -> Result<bool> {
    // A closing log rejects control frames, so its segments may already be ahead of the journal.
    if log_dir.stopping() {
        return Err(LogError::Stopped { why: "closing".into() });
    }
    let installs = log_dir
        .groups
        .borrow()
        .get(group)
        .and_then(|g| g.replica.as_ref())
        .map_or(0, |replica| replica.installs);
    let segments = log_dir.store.get_or_new(group, installs);
    if log_dir.store.damage.of(group).is_some() {
        return Ok(false);
    }
    remove_trimmed_active(log_dir, group, &segments).await?;
    let (mut entries, config) = {
        let groups = log_dir.groups.borrow();
        let Some(g) = groups.get(group).filter(|g| g.can_flush()) else { return Ok(false) };
        (groups.flushable(group, upto, log_dir.config().flush_run_bytes_max), g.config.clone())
    };
    let Some(first) = entries.first() else { return Ok(false) };
    let batch = match load(log_dir, group, &entries).await {
        Ok(batch) => batch,
        Err(error) => return block_flush(log_dir, group, first.index, error).map(|()| false),
    };
    entries.truncate(batch.len());
    // The entries may have been trimmed meanwhile; later ones may remain.
    let Some(last) = entries.last() else { return Ok(true) };
    let (index, term, next_offset) = (last.index, last.term, last.next_offset);
    let now_ms = log_dir.clock.now(&log_dir.rt).estimate_ms();
    // The creation time of a collection's segment is the seal time of the one before it.
    let first = entries.first().filter(|_| !config.is_collection());
    let first_ms = first.map_or(now_ms, |first| first.arrived_ms.min(now_ms));
    // A backlog that is older than `segment.ms` must not get a new segment for each flush.
    let roll_ms = if last.payload.is_none() { last.arrived_ms.min(now_ms) } else { now_ms };
    let times = Times { now_ms: roll_ms, first_ms, last_ms: log_dir.clock.arrival_ms(now_ms) };
    let bytes: usize = batch.iter().map(|entry| entry.payload.len()).sum();
    let oldest_live = log_dir.journal.state.borrow().oldest_live();
    let in_retained = entries.into_iter().filter(|e| e.location.file_seq < oldest_live);
    let retained_bytes: usize = in_retained.map(|entry| entry.payload_len()).sum();
    // The first flush after startup loads the active segment's index and may find corruption.
    if let Err(error) = segments.open_active().await
        && damage::is_permanent(&error)
        && log_dir.is_replica(group)
    {
        log_dir.store.damage.mark_damaged(group, &error);
        return Ok(false);
    }
    let mark = segments.append_at(batch, next_offset, &config, level, times).await?;
    let name = mark.name;
    let segment = Some(SegmentMark {
        base_offset: name.base_offset,
        generation: name.generation,
        position: mark.position,
    });
    let flushed = Flushed { index, term, next_offset, segment };
    // The segment is now ahead of the journal: hold the claim until the flush is recorded.
    loop {
        match record_flush(log_dir, group, flushed) {
            Ok(recorded) => {
                log_dir.backlog.record_flush(log_dir.backlog_fill(), retained_bytes as u64);
                let mut state = log_dir.journal.state.borrow_mut();
                state.stats.flushes += u64::from(recorded);
                state.stats.bytes_flushed += bytes as u64;
                return Ok(true);
            }
            Err(LogError::Full { .. } | LogError::DiskFull { .. }) => {
                log_dir.sleep_or_close(RETRY_AFTER).await
            }
            Err(error) => return Err(error),
        }
    }
}

/// Stops flushing a group whose spilled entry at `index` is corrupt. Passes other errors on.
fn block_flush(log_dir: &LogDir, group: GroupId, index: Index, error: LogError) -> Result<()> {
    let LogError::Corrupt { file, position, len, what } = &error else { return Err(error) };
    let bytes = *position..position + len;
    let corrupt = CorruptEntry { index, file: file.clone(), bytes, what: what.clone() };
    if log_dir.is_replica(group) {
        log_dir.store.damage.mark_damaged(group, &error);
    } else {
        log_dir.add_finding(group, &error);
        tracing::error!(
            group = group.0,
            %error,
            "a partition refuses writes until its records up to the corrupt batch are deleted"
        );
    }
    if let Some(g) = log_dir.groups.borrow_mut().get_mut(group) {
        g.unreadable = Some(Box::new(corrupt));
    }
    log_dir.journal.files.notify_one();
    Ok(())
}

/// Deletes the active segment if a trim has passed the flush position, so that this flush starts a
/// new one. Waits for the trim to be synced first.
async fn remove_trimmed_active(
    log_dir: &LogDir,
    group: GroupId,
    segments: &GroupSegments,
) -> Result<()> {
    let (start, lsn) = {
        let groups = log_dir.groups.borrow();
        match groups.get(group) {
            Some(g) if g.flushed.segment.is_none() && segments.next_offset().is_some() => {
                (g.start_offset, log_dir.journal.last_lsn())
            }
            _ => return Ok(()),
        }
    };
    log_dir.journal.synced(lsn).await?;
    segments.remove_unknown(start).await
}

/// Records in the journal that entries are in synced segments. Returns false if the group was
/// dropped or trimmed past them.
fn record_flush(log_dir: &LogDir, group: GroupId, flushed: Flushed) -> Result<bool> {
    if log_dir.groups.borrow().get(group).is_none_or(|g| flushed.index <= g.flushed.index) {
        return Ok(false);
    }
    let mut payload = Vec::with_capacity(64);
    flushed.encode(&mut payload);
    let segment = flushed.segment.map_or(flushed.next_offset, |s| s.base_offset);
    log_dir.put_control(
        Class::Reclaim,
        FrameKind::Flushed,
        group,
        &payload,
        Some(AfterSync::Flushed(group, flushed.index, segment)),
    )?;
    if let Some(g) = log_dir.groups.borrow_mut().get_mut(group) {
        g.apply_flushed(flushed).expect("the flushed entries were taken from the group's own tail");
    }
    Ok(true)
}

/// Flushes a group's committed entries and seals its active segment. Returns whether a segment was
/// sealed.
pub(crate) async fn flush_and_seal(log_dir: &LogDir, group: GroupId) -> Result<bool> {
    let claim = log_dir.store.wait_for_claim(group).await;
    let Some(upto) = log_dir.groups.borrow().get(group).map(|g| g.durable_index()) else {
        return Ok(false);
    };
    flush_all(log_dir, &claim, group, upto).await?;
    let Some(segments) = log_dir.store.get(group)? else { return Ok(false) };
    let Some(before) = log_dir
        .groups
        .borrow()
        .get(group)
        .map(|g| g.flushed)
        .filter(|flushed| flushed.segment.is_some())
    else {
        return Ok(false);
    };
    let Some(mark) = segments.roll(log_dir.rt.wall_ms()).await? else { return Ok(false) };
    let segment = SegmentMark {
        base_offset: mark.name.base_offset,
        generation: mark.name.generation,
        position: mark.position,
    };
    // The segments are now ahead of the journal: hold the claim until the roll is recorded.
    let recorded = loop {
        match record_roll(log_dir, group, before, segment) {
            Err(LogError::Full { .. } | LogError::DiskFull { .. }) => {
                log_dir.sleep_or_close(RETRY_AFTER).await
            }
            recorded => break recorded?,
        }
    };
    drop(claim);
    // The flusher may have skipped the group while it was claimed.
    log_dir.wake_flusher.notify_one();
    if let Some(lsn) = recorded {
        log_dir.journal.synced(lsn).await?;
        log_dir.journal.state.borrow_mut().stats.seals_for_compaction += 1;
    }
    Ok(recorded.is_some())
}

/// Records in the journal that an empty segment starts at the flush position `before`. Returns
/// `None` if a trim has changed that position.
fn record_roll(
    log_dir: &LogDir,
    group: GroupId,
    before: Flushed,
    segment: SegmentMark,
) -> Result<Option<Lsn>> {
    if log_dir.groups.borrow().get(group).is_none_or(|g| g.flushed != before) {
        return Ok(None);
    }
    let flushed = Flushed { segment: Some(segment), ..before };
    let mut payload = Vec::with_capacity(64);
    flushed.encode(&mut payload);
    let then = AfterSync::Flushed(group, flushed.index, segment.base_offset);
    let lsn =
        log_dir.put_control(Class::Reclaim, FrameKind::Flushed, group, &payload, Some(then))?;
    if let Some(g) = log_dir.groups.borrow_mut().get_mut(group) {
        g.apply_flushed(flushed).expect("the flush position was just checked");
    }
    Ok(Some(lsn))
}
