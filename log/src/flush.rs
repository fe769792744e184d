//! The flusher: a background task that moves entries from memory to segments.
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
    entry::Entry,
    error::{LogError, Result},
    join_all::join_all,
    journal::format::{Flushed, SegmentMark},
    log::SEGMENT_TRIES,
    log_dir::{LogDir, Pressure},
    segment::{first_at, group::Times, may_reach},
    store::{Claim, PendingDeletion},
};
use millpond_runtime::{GroupId, Index, Offset, Rt};
use std::{cell::RefCell, rc::Rc, time::Duration};

/// Maximum groups flushed per round.
const ROUND_MAX: usize = 32;
/// Maximum concurrent flushes: one compressing, one writing and one syncing.
const CONCURRENCY_MAX: usize = 3;
/// The buffers of concurrent flushes may use the tail's memory limit divided by this.
const BUFFER_DIVISOR: usize = 8;
/// Retry delay when the disk or journal is full.
pub(crate) const RETRY_AFTER: Duration = Duration::from_millis(100);

/// Groups selected for a flush round.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Pick {
    pub(crate) groups: Vec<GroupId>,
    /// zstd level; 0 under memory pressure or CPU contention.
    pub(crate) level: i32,
}

/// Selects the groups for a flush round. Without pressure, these are the `ready` groups.
///
/// Under journal file pressure, the groups that pin the oldest files come first, however small;
/// busy groups would otherwise starve them. Under memory pressure, the largest groups come first,
/// since a flush costs one or two syncs whatever its size. Under both, each kind gets half of those
/// slots.
pub(crate) fn pick(
    ready: impl Iterator<Item = GroupId>,
    by_oldest_file: impl Iterator<Item = (u64, GroupId)>,
    largest: impl FnOnce(usize) -> Vec<GroupId>,
    pressure: Pressure,
    level: i32,
) -> Pick {
    let ready: Vec<GroupId> = ready.take(ready_max(pressure)).collect();
    let early = if pressure.is_any() { ROUND_MAX - ready.len() } else { 0 };
    let needed = if !pressure.files { 0 } else { early.div_ceil(1 + usize::from(pressure.memory)) };
    let mut groups: Vec<GroupId> = by_oldest_file.map(|(_, group)| group).take(needed).collect();
    let most = if pressure.memory { largest(early - groups.len()) } else { Vec::new() };
    for group in most.into_iter().chain(ready) {
        if !groups.contains(&group) {
            groups.push(group);
        }
    }
    Pick { groups, level: if pressure.memory { 0 } else { level } }
}

/// Returns the maximum number of ready groups in a round.
const fn ready_max(pressure: Pressure) -> usize {
    if pressure.is_any() { ROUND_MAX / 2 } else { ROUND_MAX }
}

/// Flushes until the log stops.
pub(crate) async fn run<R: Rt>(log_dir: Rc<LogDir<R>>) {
    while !log_dir.stopping() {
        match round(&log_dir).await {
            Ok(true) => log_dir.rt.yield_now().await,
            Ok(false) => log_dir.wake_flusher.notified().await,
            Err(LogError::Stopped { .. }) => return,
            Err(error) if error.is_disk_full() => {
                log_dir.check_disk_space().await;
                log_dir.sleep_or_close(RETRY_AFTER).await;
            }
            Err(error @ LogError::Full { .. }) => {
                tracing::debug!(%error, "segment flush is waiting for journal space");
                log_dir.sleep_or_close(RETRY_AFTER).await;
            }
            Err(error) => fail(&log_dir, &error),
        }
    }
}

/// Whether a flush may be retried after this error.
fn is_transient(error: &LogError) -> bool {
    matches!(error, LogError::Stopped { .. } | LogError::Full { .. }) || error.is_disk_full()
}

fn fail<R: Rt>(log_dir: &LogDir<R>, error: &LogError) -> ! {
    log_dir.fail(&format!("segment flush failed: {error}"))
}

/// One round; false if there was nothing to do.
async fn round<R: Rt>(log_dir: &Rc<LogDir<R>>) -> Result<bool> {
    let mut worked = run_deletions(log_dir).await?;
    let pick = {
        let pressure = log_dir.pressure();
        let mut groups = log_dir.groups.borrow_mut();
        let ready: Vec<GroupId> =
            std::iter::from_fn(|| groups.next_ready()).take(ready_max(pressure)).collect();
        // Damaged groups cannot be flushed and must not use up slots.
        let is_intact = |group: &GroupId| log_dir.store.damage.of(*group).is_none();
        let level =
            if log_dir.rt.is_cpu_contended() { 0 } else { log_dir.config().compression_level };
        let by_oldest_file = groups.by_oldest_file().filter(|(_, group)| is_intact(group));
        let largest = |n| {
            groups
                .largest(n + log_dir.store.damage.len())
                .into_iter()
                .filter(is_intact)
                .take(n)
                .collect()
        };
        pick(ready.into_iter().filter(is_intact), by_oldest_file, largest, pressure, level)
    };
    let groups = RefCell::new(pick.groups.into_iter());
    let one_by_one = async || {
        let mut worked = false;
        loop {
            let next = groups.borrow_mut().next();
            let Some(group) = next else { return Ok::<_, LogError>(worked) };
            worked |= match flush_group(log_dir, group, pick.level).await {
                // Halt before another flush is journaled: a failed sync may have lost data that a
                // later sync would report as durable.
                Err(error) if !is_transient(&error) => fail(log_dir, &error),
                flushed => flushed?,
            };
        }
    };
    // Never cancel a flush when another fails: an abandoned write could land after a later write to
    // the same position.
    for one in join_all((0..concurrency(log_dir.config())).map(|_| one_by_one()).collect()).await {
        worked |= one?;
    }
    Ok(worked)
}

/// Returns the number of concurrent flushes.
fn concurrency(config: &LogConfig) -> usize {
    (config.tail_bytes_max / BUFFER_DIVISOR / config.flush_run_bytes_max).clamp(1, CONCURRENCY_MAX)
}

/// Runs the pending deletions of trims and drops.
async fn run_deletions<R: Rt>(log_dir: &Rc<LogDir<R>>) -> Result<bool> {
    let mut worked = false;
    loop {
        let synced = log_dir.journal.state.borrow().synced_lsn;
        let Some((deletion, _claim)) = log_dir.store.take_deletion(synced) else {
            return Ok(worked);
        };
        worked = true;
        let group = deletion.group();
        match deletion {
            PendingDeletion::Trim(group, start) => {
                if let Ok(Some(segments)) = log_dir.store.get(group) {
                    segments.remove_before(start).await?;
                }
            }
            PendingDeletion::Drop(segments) => segments.remove_all().await?,
        }
        log_dir.store.done(group);
    }
}

/// Runs one flush of a group. Returns false if there was nothing to do or another task holds the
/// claim.
async fn flush_group<R: Rt>(log_dir: &Rc<LogDir<R>>, group: GroupId, level: i32) -> Result<bool> {
    let Some(claim) = log_dir.store.claim(group) else { return Ok(false) };
    Ok(flush_upto(log_dir, &claim, group, Index(u64::MAX), level).await?
        || log_dir.rewrite_uncommitted(group)?)
}

/// Flushes all committed and synced entries of a claimed group up to `upto`.
pub(crate) async fn flush_all<R: Rt>(
    log_dir: &Rc<LogDir<R>>,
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
async fn flush_upto<R: Rt>(
    log_dir: &Rc<LogDir<R>>,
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
    let now_ms = log_dir.clock_ms().unwrap_or_else(|| log_dir.rt.wall_ms());
    let first_ms = entries.first().map_or(now_ms, |first| first.arrived_ms.min(now_ms));
    let times = Times { now_ms, first_ms, last_ms: log_dir.arrival_ms(now_ms) };
    let bytes: usize = entries.iter().map(|e| e.entry.payload.len()).sum();
    let batch: Vec<Entry> = entries.into_iter().map(|e| e.entry).collect();
    // The first flush after startup loads the active segment's index and may find corruption.
    if let Err(error) = segments.open_active().await
        && damage::is_permanent(&error)
        && log_dir.groups.borrow().get(group).is_some_and(|g| g.replica.is_some())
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
        match log_dir.record_flush(group, flushed) {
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
    log_dir: &Rc<LogDir<R>>,
    group: GroupId,
    segments: &crate::segment::GroupSegments<R>,
) -> Result<()> {
    let (start, lsn) = {
        let groups = log_dir.groups.borrow();
        match groups.get(group) {
            Some(g) if g.flushed.segment.is_none() && segments.next_offset().is_some() => {
                (g.start_offset, log_dir.journal.state.borrow().last_lsn)
            }
            _ => return Ok(()),
        }
    };
    log_dir.synced(lsn).await?;
    segments.remove_unknown(start).await
}

impl<R: Rt> LogDir<R> {
    /// See [`crate::Log::offset_for_time`].
    pub(crate) async fn offset_for_time(
        &self,
        group: GroupId,
        ms: i64,
    ) -> Result<Option<(Offset, i64)>> {
        let mut tries = SEGMENT_TRIES;
        loop {
            match self.find_time(group, ms).await {
                Err(LogError::Io(error)) if error.is_not_found() && tries > 0 => tries -= 1,
                found => return found,
            }
        }
    }

    async fn find_time(&self, group: GroupId, ms: i64) -> Result<Option<(Offset, i64)>> {
        let start = {
            let groups = self.groups.borrow();
            let g = groups.get(group).ok_or(LogError::UnknownGroup { group })?;
            if g.max_timestamp.is_none_or(|max| !may_reach(max, ms)) {
                return Ok(None);
            }
            g.start_offset
        };
        let mut searched = start;
        loop {
            // Search the compacted range in segments, even if it is still in memory.
            let first = self
                .groups
                .borrow()
                .get(group)
                .and_then(|g| Some(g.tail.first_offset()?.max(g.compacted)));
            let Some(segments) =
                self.store.get(group)?.filter(|_| first.is_none_or(|first| first > searched))
            else {
                break;
            };
            let Some(end) = segments.next_offset().filter(|end| *end > searched) else { break };
            let found = segments.find_time(ms, searched).await;
            let groups = self.groups.borrow();
            let g = groups.get(group).ok_or(LogError::UnknownGroup { group })?;
            if let Some(found) = found?
                && found.0 >= g.start_offset
            {
                return Ok(Some(found));
            }
            // Entries may have been flushed and evicted during the search, so check the segments
            // again.
            searched = end;
        }
        let groups = self.groups.borrow();
        let g = groups.get(group).ok_or(LogError::UnknownGroup { group })?;
        let mut from = g.start_offset.max(g.compacted);
        while let Some((batch, next)) = g.tail.find_time(from, g.high_watermark(), ms) {
            if let Some(found) = first_at(&batch, ms, from) {
                return Ok(Some(found));
            }
            from = next;
        }
        Ok(None)
    }
}

#[cfg(test)]
mod tests;
