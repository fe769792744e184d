//! Selects the groups to flush ([`crate::flush`]) and deletes trimmed and dropped segments.

use crate::{
    config::LogConfig,
    error::{LogError, Result},
    flush::{RETRY_AFTER, fail, flush_upto, is_transient},
    join_all::join_all,
    journal::Journal,
    log_dir::{LogDir, Pressure},
    rewrite_uncommitted::rewrite_uncommitted,
    store::{PendingDeletion, Store},
};
use millpond_runtime::{GroupId, Index, Rt};
use std::{cell::RefCell, rc::Rc};

/// Maximum groups flushed per round.
const ROUND_MAX: usize = 32;
/// Maximum concurrent flushes: one compressing, one writing and one syncing.
const CONCURRENCY_MAX: usize = 3;
/// The buffers of concurrent flushes may use the tail's memory limit divided by this.
const BUFFER_DIVISOR: usize = 8;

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

/// One round; false if there was nothing to do.
async fn round<R: Rt>(log_dir: &LogDir<R>) -> Result<bool> {
    let mut worked = run_deletions(&log_dir.journal, &log_dir.store).await?;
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

/// Groups selected for a flush round.
#[derive(Debug, PartialEq, Eq)]
struct Pick {
    groups: Vec<GroupId>,
    /// zstd level; 0 under memory pressure or CPU contention.
    level: i32,
}

/// Selects the groups for a flush round. Without pressure, these are the `ready` groups.
///
/// Under journal file pressure, the groups that pin the oldest files come first, however small;
/// busy groups would otherwise starve them. Under memory pressure, the largest groups come first,
/// since a flush costs one or two syncs whatever its size. Under both, each kind gets half of those
/// slots.
fn pick(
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

/// Returns the number of concurrent flushes.
fn concurrency(config: &LogConfig) -> usize {
    (config.tail_bytes_max / BUFFER_DIVISOR / config.flush_run_bytes_max).clamp(1, CONCURRENCY_MAX)
}

/// Runs one flush of a group. Returns false if there was nothing to do or another task holds the
/// claim.
async fn flush_group<R: Rt>(log_dir: &LogDir<R>, group: GroupId, level: i32) -> Result<bool> {
    let Some(claim) = log_dir.store.claim(group) else { return Ok(false) };
    Ok(flush_upto(log_dir, &claim, group, Index(u64::MAX), level).await?
        || rewrite_uncommitted(log_dir, group)?)
}

/// Runs the pending deletions of trims and drops.
async fn run_deletions<R: Rt>(journal: &Journal<R>, store: &Rc<Store<R>>) -> Result<bool> {
    let mut worked = false;
    loop {
        let synced = journal.state.borrow().synced_lsn;
        let Some((deletion, _claim)) = store.take_deletion(synced) else {
            return Ok(worked);
        };
        worked = true;
        let group = deletion.group();
        match deletion {
            PendingDeletion::Trim(group, start) => {
                if let Ok(Some(segments)) = store.get(group) {
                    segments.remove_before(start).await?;
                }
            }
            PendingDeletion::Drop(segments) => segments.remove_all().await?,
        }
        store.done(group);
    }
}

#[cfg(test)]
mod tests;
