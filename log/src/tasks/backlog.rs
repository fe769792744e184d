//! Flushes the [`crate::backlog`], oldest journal files first: on a quiet disk within the budget,
//! and at full speed near the backlog's limits.

use crate::{
    backlog::Fill,
    error::Result,
    flush::{flush_each, flush_upto, pace, wait_to_retry},
    group::Group,
    log_dir::LogDir,
};
use millpond_runtime::{GroupId, Index, Rt};
use std::{rc::Rc, time::Duration};

/// Maximum groups flushed per round.
const ROUND_MAX: usize = 32;
/// A round flushes from this many of the oldest journal files. More would free files later; fewer
/// would make the flushes of many groups small.
const WINDOW_FILES: u64 = 8;
/// Interval at which a waiting backlog checks whether it can be flushed.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Flushes until the log stops.
pub(crate) async fn run(log_dir: Rc<LogDir>) {
    while !log_dir.stopping() {
        if must_wait(&log_dir) {
            log_dir.budget().slow_start();
            log_dir.sleep_or_close(POLL_INTERVAL).await;
            continue;
        }
        let due = select(&log_dir);
        if due.is_empty() {
            log_dir.wake_backlog.notified().await;
            // Every commit may wake this task, and a selection visits every group.
            log_dir.sleep_or_close(POLL_INTERVAL).await;
            continue;
        }
        let flush = async |(group, upto)| flush_group(&log_dir, group, upto).await;
        match flush_each(&log_dir, due, flush).await {
            Ok(true) => log_dir.rt.yield_now().await,
            Ok(false) => log_dir.sleep_or_close(POLL_INTERVAL).await,
            Err(error) => wait_to_retry(&log_dir, &error).await,
        }
    }
}

fn is_urgent(log_dir: &LogDir) -> bool {
    log_dir.backlog_fill() >= Fill::High
}

/// Whether bulk appends need the disk or the CPU, and the backlog has room.
fn must_wait(log_dir: &LogDir) -> bool {
    let (rt, load) = (&log_dir.rt, log_dir.journal.state.borrow().load);
    load.is_busy(rt.mono(), rt.is_cpu_contended()) && !is_urgent(log_dir)
}

/// Returns the groups of the next round, each with the last entry to flush.
fn select(log_dir: &LogDir) -> Vec<(GroupId, Index)> {
    let (groups, config) = (log_dir.groups.borrow(), log_dir.config());
    let oldest_live = log_dir.journal.state.borrow().oldest_live();
    let is_due = |(file, g): &(u64, &Group)| {
        let is_large = groups.is_deferred(g) && g.unflushed_bytes() >= config.flush_threshold_bytes;
        (is_large || *file < oldest_live || (g.tail.spilled() > 0 && is_urgent(log_dir)))
            && g.can_flush()
            && log_dir.store.damage.of(g.id).is_none()
    };
    let by_file = groups.by_oldest_file().filter_map(|(file, id)| Some((file, groups.get(id)?)));
    let mut due = by_file.filter(is_due).peekable();
    let Some(last_file) = due.peek().map(|(file, _)| file + WINDOW_FILES - 1) else {
        return Vec::new();
    };
    due.map_while(|(_, g)| Some((g.id, g.tail.in_files(0, last_file).next_back()?.index)))
        .take(ROUND_MAX)
        .collect()
}

/// Runs one flush of a group. Returns false if there was nothing to do, the disk has become busy or
/// another task holds the claim.
async fn flush_group(log_dir: &LogDir, group: GroupId, upto: Index) -> Result<bool> {
    pace(log_dir, group, upto, || is_urgent(log_dir) || must_wait(log_dir)).await;
    if must_wait(log_dir) {
        return Ok(false);
    }
    let Some(claim) = log_dir.store.claim(group) else { return Ok(false) };
    // Bulk appends wait for this flush, and compression would wait for the CPU (decision 0016).
    let is_starved = log_dir.backlog_fill() == Fill::Full
        && log_dir.journal.state.borrow().load.is_bulk(log_dir.rt.mono())
        && log_dir.rt.is_cpu_contended();
    let level = if is_starved { 0 } else { log_dir.config().compression_level };
    let flushed = flush_upto(log_dir, &claim, group, upto, level).await;
    drop(claim);
    // The flusher may have skipped the group, or a deletion, while it was claimed.
    log_dir.wake_flusher.notify_one();
    flushed
}
