//! Flushing: copies committed entries from memory to segments, for the flusher task, compaction
//! and snapshots.
//!
//! Each step is durable before the next begins:
//! - The entries are synced in the journal.
//! - They are written to the segment and synced.
//! - A `Flushed` frame is appended to the journal and synced.
//! - The entries may be evicted and their journal file recycled.
//!
//! A crash between steps repeats work but loses no data.

use crate::{
    damage,
    entry::Entry,
    error::{LogError, Result},
    journal::{batch::AfterSync, format::FrameKind, layout::Class},
    log_dir::LogDir,
    lsn::Lsn,
    segment::{GroupSegments, group::Times},
    store::Claim,
    types::{Flushed, SegmentMark},
};
use millpond_runtime::{GroupId, Index, Rt};
use std::time::Duration;

/// Retry delay when the disk or journal is full.
pub(crate) const RETRY_AFTER: Duration = Duration::from_millis(100);

/// Whether a flush may be retried after this error.
pub(crate) fn is_transient(error: &LogError) -> bool {
    matches!(error, LogError::Stopped { .. } | LogError::Full { .. }) || error.is_disk_full()
}

/// Halts the node after a flush error that cannot be retried.
pub(crate) fn fail<R: Rt>(log_dir: &LogDir<R>, error: &LogError) -> ! {
    log_dir.fail(&format!("segment flush failed: {error}"))
}

/// Flushes all committed and synced entries of a claimed group up to `upto`.
pub(crate) async fn flush_all<R: Rt>(
    log_dir: &LogDir<R>,
    claim: &Claim<R>,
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
pub(crate) async fn flush_upto<R: Rt>(
    log_dir: &LogDir<R>,
    _: &Claim<R>,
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
    let (entries, config) = {
        let groups = log_dir.groups.borrow();
        let Some(g) = groups.get(group) else { return Ok(false) };
        (groups.flushable(group, upto, log_dir.config().flush_run_bytes_max), g.config.clone())
    };
    let Some(last) = entries.last() else { return Ok(false) };
    let (index, term, next_offset) = (last.entry.index, last.entry.term, last.next_offset);
    let now_ms = log_dir.clock.now(&log_dir.rt).estimate_ms();
    // The creation time of a collection's segment is the seal time of the one before it.
    let first = entries.first().filter(|_| !config.is_collection());
    let first_ms = first.map_or(now_ms, |first| first.arrived_ms.min(now_ms));
    let times = Times { now_ms, first_ms, last_ms: log_dir.clock.arrival_ms(now_ms) };
    let bytes: usize = entries.iter().map(|e| e.entry.payload.len()).sum();
    let batch: Vec<Entry> = entries.into_iter().map(|e| e.entry).collect();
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

/// Deletes the active segment if a trim has passed the flush position, so that this flush starts a
/// new one. Waits for the trim to be synced first.
async fn remove_trimmed_active<R: Rt>(
    log_dir: &LogDir<R>,
    group: GroupId,
    segments: &GroupSegments<R>,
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
fn record_flush<R: Rt>(log_dir: &LogDir<R>, group: GroupId, flushed: Flushed) -> Result<bool> {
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
pub(crate) async fn flush_and_seal<R: Rt>(log_dir: &LogDir<R>, group: GroupId) -> Result<bool> {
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
fn record_roll<R: Rt>(
    log_dir: &LogDir<R>,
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
