//! Schedules key compaction and seals segments for it. The algorithm is in
//! [`crate::segment::compact`].
//!
//! Only sealed segments are compacted, and segments normally seal by size. A low-traffic log is
//! flushed and sealed when its oldest uncompacted record reaches `segment.ms` or
//! `max.compaction.lag.ms` and compaction is worthwhile. Compaction merges small segments, so they
//! do not accumulate. Consumers then read the compacted range from segments even if it is still in
//! memory; Raft reads it from memory.
//!
//! A segment waits until all its transactions have a committed and synced marker. Compaction
//! removes the records of aborted transactions, which are then forgotten. Their number is bounded,
//! so a log with many of them is sealed and compacted early.
//!
//! Each replica compacts independently.

use super::{
    collections::Collections,
    maintenance::{compaction_inputs, handle_result, load_active_index, retry_after_ms},
};
use crate::{
    clock::Now,
    deadlines::NEVER,
    error::Result,
    flush::flush_and_seal,
    group::Group,
    groups::Groups,
    log_dir::LogDir,
    segment::{Outcomes, compact, group::Sealed},
};
use millpond_runtime::{GroupId, Offset, Rt, rt::to_next};
use std::rc::Rc;

/// Interval between checks of a group whose sealed segments wait for a transaction or a pin.
const TRANSACTION_POLL_MS: i64 = 1000;

/// Compacts groups as they become due, until the log stops. Runs as a separate task because one
/// group may take minutes and must not delay retention.
pub(crate) async fn run(log_dir: Rc<LogDir>) {
    let mut collections = Collections::default();
    while !log_dir.stopping() {
        log_dir.sleep_or_close(to_next(&log_dir.rt, log_dir.config().maintain_every)).await;
        // Groups that become due during this pass wait for the next one.
        let now = log_dir.clock.now(&log_dir.rt);
        while let Now::Trusted(now_ms) = now {
            let due = log_dir.groups.borrow_mut().next_compaction(now_ms);
            let Some(group) = due.filter(|_| !log_dir.stopping()) else { break };
            let compacted = maybe_compact(&log_dir, group, now_ms).await;
            let again_ms = match &compacted {
                Ok(again_ms) => *again_ms,
                Err(error) => now_ms.saturating_add(retry_after_ms(error)),
            };
            log_dir.groups.borrow_mut().compact_by(group, again_ms.max(now_ms.saturating_add(1)));
            if handle_result(&log_dir, group, "compaction", compacted.map(|_| ())).await {
                return;
            }
            log_dir.rt.yield_if_needed().await;
        }
        collections.sweep(&log_dir).await;
    }
}

/// Compacts a group if worthwhile. Returns the time of the next check, in Unix milliseconds.
async fn maybe_compact(log_dir: &LogDir, group: GroupId, now_ms: i64) -> Result<i64> {
    let Some(config) = log_dir
        .groups
        .borrow()
        .get(group)
        .map(|g| g.config.clone())
        .filter(|config| config.compact)
    else {
        return Ok(NEVER);
    };
    if let Some(segments) = log_dir.store.get(group)? {
        load_active_index(log_dir, group, &segments).await?;
    }
    let (sealed, unsealed) = compaction_inputs(&log_dir.store, &log_dir.groups.borrow(), group)?;
    let decided = log_dir.groups.borrow().get(group).map_or(Offset(0), Group::decided_offset);
    let decided = decided.min(log_dir.pins.compaction_limit(group));
    let is_waiting = |sealed: &[Sealed]| sealed.last().is_some_and(|s| s.next_offset > decided);
    let has_many_aborted = |from| {
        log_dir.groups.borrow().get(group).is_some_and(|g| g.producers.has_many_aborted(from))
    };
    let should_seal = |unsealed| {
        compact::should_seal(&sealed, unsealed, &config, now_ms)
            || has_many_aborted(sealed.last().map_or(Offset(0), |last| last.next_offset))
    };
    let is_sealed = match unsealed {
        // Small segments would accumulate behind a long transaction.
        _ if is_waiting(&sealed) => false,
        Some(unsealed) if should_seal(unsealed) => flush_and_seal(log_dir, group).await?,
        _ => false,
    };
    compact(log_dir, group, is_sealed || has_many_aborted(Offset(0)), now_ms).await?;
    let (sealed, unsealed) = compaction_inputs(&log_dir.store, &log_dir.groups.borrow(), group)?;
    // Also without a run, since recovery may have restored an earlier state.
    note_compacted(&mut log_dir.groups.borrow_mut(), group, &sealed);
    let poll_ms =
        if is_waiting(&sealed) { now_ms.saturating_add(TRANSACTION_POLL_MS) } else { NEVER };
    Ok(compact::next_check_ms(&sealed, unsealed, &config, now_ms).min(poll_ms))
}

/// Compacts a group's sealed segments if worthwhile, or all eligible ones if `force` is set.
/// Flushing and trimming continue concurrently.
async fn compact(log_dir: &LogDir, group: GroupId, force: bool, now_ms: i64) -> Result<()> {
    let Some(segments) = log_dir.store.get(group)? else { return Ok(()) };
    let pick = if force { compact::eligible } else { compact::pick };
    let (end, config, outcomes) = {
        let groups = log_dir.groups.borrow();
        let Some(g) = groups.get(group).filter(|g| g.config.compact) else { return Ok(()) };
        let Some(active_base) = g.synced_active_base else { return Ok(()) };
        let (start, end) = (g.start_offset, active_base.min(g.decided_offset()));
        let end = end.min(log_dir.pins.compaction_limit(group));
        let sealed = segments.sealed();
        if sealed[pick(&sealed, end, &g.config, now_ms)].iter().all(Sealed::is_clean) {
            return Ok(());
        }
        let outcomes = Outcomes::new(start..end, g.producers.aborted(start, end));
        (end, g.config.clone(), outcomes.restrained(log_dir.pins.restraint(group)))
    };
    let Some(claim) = log_dir.store.claim_compaction(group) else { return Ok(()) };
    // A crash must not undo the markers and trims that `outcomes` reflects.
    log_dir.journal.synced(log_dir.journal.last_lsn()).await?;
    // Pick again, since a trim may have removed segments meanwhile.
    let range = pick(&segments.sealed(), end, &config, now_ms);
    let level = log_dir.config().compression_level;
    log_dir.pins.note_compaction(group, end);
    let done = compact::run(&segments, range, &outcomes, &config, level, now_ms).await;
    drop(claim);
    // Deletion of a dropped group may be waiting for the claim.
    log_dir.wake_flusher.notify_one();
    let done = done?;
    tracing::debug!(group = group.0, ?done, "compacted");
    let mut state = log_dir.journal.state.borrow_mut();
    state.stats.compactions += u64::from(done.segments > 0);
    state.stats.compactions_interrupted += u64::from(done.interrupted);
    Ok(())
}

/// Directs reads of the compacted range to the segments, and forgets its aborted transactions.
fn note_compacted(groups: &mut Groups, group: GroupId, sealed: &[Sealed]) {
    let compacted =
        sealed.iter().rev().find(|s| s.is_clean()).map_or(Offset(0), |last| last.next_offset);
    if let Some(g) = groups.get_mut(group) {
        g.compacted = g.compacted.max(compacted);
        g.producers.trim(compacted);
    }
}
