//! Schedules the compaction of collections ([`crate::segment::dead`]) and seals segments for it.
//!
//! A periodic sweep visits the collections that have a floor. It does no I/O for one without
//! changes. Each replica compacts independently.

use super::maintenance::{compaction_inputs, handle_result, retry_after_ms};
use crate::{
    clock::{Now, UNKNOWN_MS, millis},
    config::GroupConfig,
    error::{LogError, Result},
    flush::flush_and_seal,
    history::{Aged, Limits, Room, ages, cutoff_by_size},
    log_dir::LogDir,
    segment::{
        GroupSegments,
        dead::{Pass, Policy},
    },
    types::Floor,
};
use millpond_runtime::{GroupId, Nanos, Offset, Rt};
use std::{cell::Cell, collections::BTreeMap};

/// Sweeps within the shortest history.
const SWEEPS_PER_HISTORY: u32 = 60;
/// A pass reads all summaries, so it waits for one new segment in this many, though at most for the
/// length of the shortest history.
const NEW_ONE_IN: usize = 16;
/// Factor by which sweeps are more frequent while space is short.
const SPEEDUP_WHEN_SHORT: u32 = 5;

/// What earlier passes over a collection found. Losing it only delays compaction.
#[derive(Default)]
struct Progress {
    /// The segment set that it describes.
    set_id: u64,
    /// The last pass, unless another one is due at once.
    last: Option<LastPass>,
    horizon: Offset,
    /// Tombstones before this offset may be removed.
    expired: Offset,
    /// The next value of `expired`, and the start of its grace period.
    expiring: Option<(Offset, i64)>,
    /// Time before which a failed pass is not repeated.
    retry_ms: i64,
}

#[derive(Clone, Copy)]
struct LastPass {
    at_ms: i64,
    was_disk_short: bool,
    /// The first seal time of the segments that were too young to be rewritten.
    young_ms: i64,
    /// Timestamp of the next tombstone to become overdue.
    tombstone_ms: i64,
}

impl Progress {
    /// Ends the grace period of tombstones if it is over, and returns the policy for a pass. Those
    /// from the offset `kept` on stay.
    fn next_policy(
        &mut self,
        young: Option<&Aged>,
        limits: &Limits,
        config: &GroupConfig,
        kept: Option<Offset>,
    ) -> Policy {
        let retained_ms = limits.now_ms.saturating_sub(millis(config.delete_retention_ms));
        // Tombstones are small, and tell a rebuilt store which transactions have committed.
        let latest_ms = limits.now_ms.saturating_sub(limits.min_ms);
        let over_ms = retained_ms.max(limits.start_ms(config).min(latest_ms));
        let is_over = |(end, since_ms): &mut (Offset, i64)| {
            *since_ms <= over_ms && kept.is_none_or(|kept| *end <= kept)
        };
        if let Some((offset, _)) = self.expiring.take_if(is_over) {
            (self.expired, self.last) = (offset, None);
        }
        Policy {
            segment_bytes: config.segment_bytes,
            expired: self.expired,
            overdue_ms: limits
                .by_time_ms(config)
                .saturating_sub(millis(config.max_compaction_lag_ms)),
            young_end: young.map_or(Offset(u64::MAX), |segment| segment.next_offset),
            is_disk_short: limits.is_disk_short(),
        }
    }

    /// Whether a pass over the segments `old` may find work.
    fn is_due(&self, old: &[Aged], limits: &Limits, policy: &Policy) -> bool {
        let Some(last) = self.last else { return true };
        let new = old.iter().rev().take_while(|s| s.next_offset > self.horizon).count();
        new * NEW_ONE_IN >= old.len()
            || (new > 0 && last.at_ms.saturating_add(limits.min_ms) <= limits.now_ms)
            || (limits.is_disk_short() && (new > 0 || !last.was_disk_short))
            || last.young_ms <= limits.kept_since_ms()
            || last.tombstone_ms <= policy.overdue_ms
    }
}

/// Compaction state of the collections of a log directory.
#[derive(Default)]
pub(super) struct Collections {
    progress: BTreeMap<GroupId, Progress>,
    next_sweep: Nanos,
}

impl Collections {
    /// Visits all collections, if a sweep is due.
    pub(super) async fn sweep(&mut self, log_dir: &LogDir) {
        if log_dir.rt.mono() < self.next_sweep || !log_dir.groups.borrow().has_floors() {
            return;
        }
        let groups = log_dir.groups.borrow().with_floors();
        let Some(limits) = measure(log_dir, &groups).await else { return };
        let mut before = std::mem::take(&mut self.progress);
        for group in groups {
            let Some(now_ms) = now_ms(log_dir, limits.room) else { return };
            let mut progress = before.remove(&group).unwrap_or_default();
            if progress.retry_ms <= now_ms {
                let done = visit(log_dir, group, &Limits { now_ms, ..limits }, &mut progress).await;
                progress.retry_ms = match &done {
                    Ok(()) | Err(LogError::UnknownGroup { .. }) => 0,
                    Err(error) => now_ms.saturating_add(retry_after_ms(error)),
                };
                if handle_result(log_dir, group, "compaction", done).await || log_dir.stopping() {
                    return;
                }
            }
            self.progress.insert(group, progress);
            log_dir.rt.yield_if_needed().await;
        }
        let speedup = if limits.is_disk_short() { SPEEDUP_WHEN_SHORT } else { 1 };
        let pause = log_dir.config().history_min / SWEEPS_PER_HISTORY / speedup;
        self.next_sweep = log_dir.rt.mono().saturating_add(pause.as_nanos() as u64);
    }
}

/// Returns the time by which histories end. While space is short they yield by any clock.
fn now_ms(log_dir: &LogDir, room: Room) -> Option<i64> {
    match log_dir.clock.now(&log_dir.rt) {
        Now::Untrusted(_) if room == Room::Ample => None,
        Now::Trusted(ms) | Now::Untrusted(ms) => Some(ms),
    }
}

/// Computes the limits of the histories; `None` without the time or the disk's size.
async fn measure(log_dir: &LogDir, groups: &[GroupId]) -> Option<Limits> {
    let (config, space) = (log_dir.config(), log_dir.rt.space(&log_dir.dir).await.ok()?);
    let reserve = config.disk_reserve_bytes;
    let room = Room::of(space.free, reserve.saturating_add(log_dir.working_bytes.get()), reserve);
    let limits = Limits {
        now_ms: now_ms(log_dir, room)?,
        min_ms: i64::try_from(config.history_min.as_millis()).unwrap_or(i64::MAX),
        by_size_ms: i64::MIN,
        room,
    };
    let mut history = Vec::new();
    for &group in groups {
        let start_ms = log_dir.groups.borrow().get(group).map(|g| limits.by_time_ms(&g.config));
        if let (Some(start_ms), Ok(Some(segments))) = (start_ms, log_dir.store.get(group)) {
            let all = ages_of(&segments, limits.now_ms);
            history.extend(all.into_iter().filter(|s| s.sealed_ms > start_ms));
        }
        log_dir.rt.yield_if_needed().await;
    }
    let share = u128::from(space.total) * u128::from(config.history_disk_millionths) / 1_000_000;
    Some(Limits { by_size_ms: cutoff_by_size(history, share as u64), ..limits })
}

fn ages_of(segments: &GroupSegments, now_ms: i64) -> Vec<Aged> {
    segments.bound_arrivals(now_ms);
    let active_ms = segments.active_len_and_created().map_or(now_ms, |(_, created_ms)| created_ms);
    ages(&segments.sealed(), active_ms)
}

/// Compacts a collection and seals its active segment, each if it is due.
async fn visit(
    log_dir: &LogDir,
    group: GroupId,
    limits: &Limits,
    progress: &mut Progress,
) -> Result<()> {
    let config = log_dir.groups.borrow().get(group).map(|g| g.config.clone());
    let config = config.ok_or(LogError::UnknownGroup { group })?;
    let mut compacted = Ok(());
    if let Some(segments) = log_dir.store.get(group)? {
        let Some(claim) = log_dir.store.claim_compaction(group) else { return Ok(()) };
        compacted = compact(log_dir, &segments, &config, limits, progress).await;
        drop(claim);
        if segments.is_deleted() {
            // The deletion of its files waits for the claim.
            log_dir.wake_flusher.notify_one();
            return Ok(());
        }
    }
    // Sealed deletes may free the space that an output lacked.
    if compacted.as_ref().is_err_and(|error| !error.is_disk_full()) {
        return log_dir.record_read_error(group, compacted);
    }
    let (_, unsealed) = compaction_inputs(&log_dir.store, &log_dir.groups.borrow(), group)?;
    let bytes = log_dir.store.bytes(group);
    // Records that arrive while the clock is in doubt never grow old.
    let is_ageless = |since_ms| since_ms == UNKNOWN_MS && limits.is_disk_short();
    if unsealed.is_some_and(|it| is_ageless(it.since_ms) || limits.should_seal(it, bytes, &config))
    {
        flush_and_seal(log_dir, group).await?;
    }
    compacted
}

/// Returns a collection's floor, lowered to its pin and to the segments that the synced journal has
/// as sealed.
fn floor_of(log_dir: &LogDir, group: GroupId) -> Option<Floor> {
    let groups = log_dir.groups.borrow();
    let (floor, active_base) = (groups.floor(group)?, groups.get(group)?.synced_active_base?);
    Some(Floor {
        offset: floor.offset.min(active_base).min(log_dir.pins.compaction_limit(group)),
        ..floor
    })
}

/// Runs a pass over a claimed collection, if one is due.
async fn compact(
    log_dir: &LogDir,
    segments: &GroupSegments,
    config: &GroupConfig,
    limits: &Limits,
    progress: &mut Progress,
) -> Result<()> {
    let group = segments.group();
    if progress.set_id != segments.set_id() {
        // The header of the active segment has the time of the last seal.
        segments.open_active().await?;
        *progress = Progress { set_id: segments.set_id(), ..Progress::default() };
    }
    let Some(floor) = floor_of(log_dir, group) else { return Ok(()) };
    let is_old = |s: &Aged| {
        s.next_offset <= floor.offset
            && (s.sealed_ms <= limits.start_ms(config) || s.next_offset <= progress.horizon)
    };
    let old: Vec<_> = ages_of(segments, limits.now_ms).into_iter().take_while(is_old).collect();
    let young = old.iter().find(|segment| segment.sealed_ms > limits.kept_since_ms());
    let kept = log_dir.pins.restraint(group).unreceived;
    let policy = progress.next_policy(young, limits, config, kept);
    let Some(newest) = old.last().filter(|_| progress.is_due(&old, limits, &policy)) else {
        return Ok(());
    };

    let is_cancelled = || {
        log_dir.stopping() || floor_of(log_dir, group).is_none_or(|now| now.offset < floor.offset)
    };
    let level = log_dir.config().compression_level;
    log_dir.pins.note_compaction(group, newest.next_offset);
    let pass = Pass::new(segments, floor.previous, &is_cancelled, policy, level);
    let Some(survey) = pass.survey(newest.next_offset, floor.offset).await? else { return Ok(()) };
    (progress.horizon, progress.last) = (survey.horizon(), None);
    if survey.resolved() > progress.expired {
        progress.expiring.get_or_insert((survey.resolved(), limits.now_ms));
    }
    if let Some(g) = log_dir.groups.borrow_mut().get_mut(group).filter(|_| !segments.is_deleted()) {
        // The tail must not serve a version whose tombstone the segments no longer have.
        g.compacted = g.compacted.max(survey.horizon());
    }

    let last = Cell::new(Some(LastPass {
        at_ms: limits.now_ms,
        was_disk_short: limits.is_disk_short(),
        young_ms: young.map_or(i64::MAX, |segment| segment.sealed_ms),
        tombstone_ms: survey.next_overdue_ms(&policy),
    }));
    let written = |bytes| {
        // A rewrite may resolve tombstones or leave segments to merge.
        last.set(None);
        let stats = &mut log_dir.journal.state.borrow_mut().stats;
        stats.compactions += 1;
        stats.bytes_rewritten += bytes;
    };
    pass.compact(survey, written).await?;
    progress.last = last.get();
    Ok(())
}
