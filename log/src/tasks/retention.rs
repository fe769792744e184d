//! Applies the decisions of [`crate::retention`] to the groups that are due.

use super::maintenance::{handle_result, load_active_index, retry_after_ms};
use crate::{
    clock::{Now, millis},
    config::GroupConfig,
    deadlines::NEVER,
    error::Result,
    log_dir::LogDir,
    pins,
    retention::{LogSummary, RETRY_MS, decide, future_segments, late_ms},
    types::Part,
};
use millpond_runtime::{GroupId, Offset, Rt, rt::to_next};
use std::rc::Rc;

/// Maximum interval between checks on a follower.
const FOLLOWER_CHECK_MS: i64 = 60 * 1000;
/// Interval between checks while the clock is not trusted.
const UNTRUSTED_CLOCK_CHECK_MS: i64 = 10 * 1000;

/// Runs retention for due groups, bounds producer state and checks disk space, until the log stops.
pub(crate) async fn run(log_dir: Rc<LogDir>) {
    let mut entries_synced = 0;
    while !log_dir.stopping() {
        log_dir.sleep_or_close(to_next(&log_dir.rt, log_dir.config().maintain_every)).await;
        log_dir.check_disk_space().await;
        // Groups that become due during this pass wait for the next one.
        let now = log_dir.clock.now(&log_dir.rt);
        let now_ms = now.estimate_ms();
        if now.is_trusted() && log_dir.clock.take_unresolved() {
            log_dir.groups.borrow_mut().on_clock_trusted(now_ms);
        }
        loop {
            let due = log_dir.groups.borrow_mut().next_retention(now_ms);
            let Some(group) = due.filter(|_| !log_dir.stopping()) else { break };
            let retained = retain(&log_dir, group, now).await;
            if let Err(error) = &retained {
                log_dir
                    .groups
                    .borrow_mut()
                    .retain_by(group, now_ms.saturating_add(retry_after_ms(error)));
            }
            if handle_result(&log_dir, group, "retention", retained).await {
                return;
            }
            log_dir.rt.yield_if_needed().await;
        }
        // Without appends there are no new producers.
        let synced = log_dir.journal.state.borrow().stats.entries_synced;
        if std::mem::replace(&mut entries_synced, synced) != synced {
            let bytes_max = log_dir.config().journal_file_bytes as usize / 4;
            log_dir.groups.borrow_mut().bound_producers(now_ms, bytes_max);
        }
    }
}

/// Applies retention to a group and schedules its next check.
async fn retain(log_dir: &LogDir, group: GroupId, now: Now) -> Result<()> {
    let now_ms = now.estimate_ms();
    let segments = log_dir.store.get(group)?;
    if let Some(segments) = &segments
        && log_dir
            .groups
            .borrow()
            .get(group)
            .is_some_and(|g| g.config.delete && g.config.retention_ms.is_some())
    {
        load_active_index(log_dir, group, segments).await?;
    }
    let decides = log_dir.decides_retention(group);
    let start = {
        let mut groups = log_dir.groups.borrow_mut();
        let Some(g) = groups.get_mut(group) else { return Ok(()) };
        if now.is_trusted() {
            g.producers.expire(now_ms, g.config.producer_expiry_ms);
            segments.iter().for_each(|segments| segments.bound_arrivals(now_ms));
        }
        if !decides {
            // Only the leader applies retention. Check again in case this replica becomes leader.
            let again_ms = g
                .config
                .retention_ms
                .map_or(FOLLOWER_CHECK_MS, |ms| late_ms(&g.config, millis(ms)));
            groups.retain_by(
                group,
                now_ms.saturating_add(again_ms.clamp(RETRY_MS, FOLLOWER_CHECK_MS)),
            );
            return Ok(());
        }
        let sealed = segments.as_ref().map_or_else(Vec::new, |s| s.sealed());
        let segment_bytes = segments.as_ref().map_or(0, |s| s.bytes());
        let active_bytes = segment_bytes - sealed.iter().map(|s| s.bytes).sum::<u64>();
        let summary = LogSummary {
            sealed,
            future: future_segments(g, active_bytes),
            active: segments.as_ref().and_then(|s| s.active_part()),
            tail_from: g.tail.first_offset().unwrap_or(Offset(u64::MAX)),
            bytes: segment_bytes + g.tail.unflushed_bytes() as u64,
            start: g.start_offset,
            end: g.high_watermark(),
        };
        // Without a trusted clock, only size-based retention applies.
        let by_size =
            (!now.is_trusted()).then(|| GroupConfig { retention_ms: None, ..g.config.clone() });
        let config = by_size.as_ref().unwrap_or(&g.config);
        let mut decision =
            decide(&summary, g.tail.from(g.start_offset).map(Part::from), config, now_ms);
        if !now.is_trusted() {
            decision.next_check_ms = now_ms.saturating_add(UNTRUSTED_CLOCK_CHECK_MS);
        }
        let forget_ms = if g.producers.is_empty() {
            NEVER
        } else {
            now_ms.saturating_add(millis(g.config.producer_expiry_ms / 4).max(RETRY_MS))
        };
        let (pin, start) = (log_dir.pins.limit(group), g.start_offset);
        if decision.start.is_some_and(|wanted| wanted > pin) {
            decision.start = Some(pin).filter(|pin| *pin > start);
            decision.next_check_ms = now_ms.saturating_add(pins::POLL_MS);
        }
        groups
            .retain_by(group, decision.next_check_ms.min(forget_ms).max(now_ms.saturating_add(1)));
        decision.start
    };
    if let Some(start) = start {
        log_dir.expire(group, start)?;
    }
    Ok(())
}
