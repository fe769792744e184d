//! Selects the groups to flush ([`crate::flush`]) and deletes trimmed and dropped segments.
//!
//! Groups with large batches are normally left to [`super::backlog`].

use super::oldest_file::{Verdict, verdict};
use crate::{
    error::Result,
    flush::{flush_each, flush_upto, pace, wait_to_retry},
    journal::Journal,
    log_dir::{LogDir, Pressure},
    rewrite_uncommitted::rewrite_uncommitted,
    store::{PendingDeletion, Store},
};
use millpond_runtime::{GroupId, Index, Rt};
use std::rc::Rc;

/// Maximum groups flushed per round.
const ROUND_MAX: usize = 32;

/// Flushes until the log stops.
pub(crate) async fn run(log_dir: Rc<LogDir>) {
    while !log_dir.stopping() {
        match round(&log_dir).await {
            Ok(true) => log_dir.rt.yield_now().await,
            Ok(false) => log_dir.wake_flusher.notified().await,
            Err(error) => wait_to_retry(&log_dir, &error).await,
        }
    }
}

/// One round; false if there was nothing to do.
async fn round(log_dir: &LogDir) -> Result<bool> {
    let deleted = run_deletions(&log_dir.journal, &log_dir.store).await?;
    let Pick { groups, level } = select(log_dir);
    let flush = async |group| flush_group(log_dir, group, level).await;
    Ok(flush_each(log_dir, groups, flush).await? || deleted)
}

/// Collects the candidates of a round and picks from them.
fn select(log_dir: &LogDir) -> Pick {
    let pressure = log_dir.pressure();
    let ready: Vec<GroupId> = std::iter::from_fn(|| log_dir.groups.borrow_mut().next_ready())
        .take(ready_max(pressure))
        .collect();
    let (groups, damage) = (log_dir.groups.borrow(), &log_dir.store.damage);
    // Damaged groups cannot be flushed and must not use up slots.
    let is_intact = |group: &GroupId| damage.of(*group).is_none();
    let level = if log_dir.rt.is_cpu_contended() { 0 } else { log_dir.config().compression_level };
    let oldest = log_dir.journal.state.borrow().oldest_live();
    let blocks_oldest = |(_, group): &(u64, GroupId)| {
        is_intact(group)
            && groups.get(*group).is_some_and(|g| verdict(log_dir, g) == Verdict::Flush)
    };
    let by_oldest_file =
        groups.by_oldest_file().take_while(|(file, _)| *file <= oldest).filter(blocks_oldest);
    let largest =
        |n| groups.largest(n + damage.len()).into_iter().filter(is_intact).take(n).collect();
    pick(ready.into_iter().filter(is_intact), by_oldest_file, largest, pressure, level)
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

/// Runs one flush of a group. Returns false if there was nothing to do or another task holds the
/// claim.
async fn flush_group(log_dir: &LogDir, group: GroupId, level: i32) -> Result<bool> {
    pace(log_dir, group, Index(u64::MAX), || log_dir.pressure().is_any()).await;
    let Some(claim) = log_dir.store.claim(group) else { return Ok(false) };
    Ok(rewrite_uncommitted(log_dir, group)?
        || flush_upto(log_dir, &claim, group, Index(u64::MAX), level).await?)
}

/// Runs the pending deletions of trims and drops.
async fn run_deletions(journal: &Journal, store: &Rc<Store>) -> Result<bool> {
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
