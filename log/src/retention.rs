//! Retention: advances each group's log start offset by age and size.
//!
//! The leader decides, using the cluster's agreed time, and the server propagates its log start
//! offset to the other replicas.
//!
//! A segment is deleted whole once its newest record expires. The tail expires batch by batch, so a
//! low-traffic group honours `retention.ms` without segments. A group is checked when its data is
//! about to expire ([`crate::deadlines`]).

use crate::{
    config::GroupConfig,
    deadlines::NEVER,
    error::{LogError, Result},
    groups::Groups,
    journal::layout::Class,
    log::Log,
    log_dir::LogDir,
    segment::{GroupSegments, group::Sealed},
    tail::TailEntry,
};
use millpond_runtime::{GroupId, Offset, Rt, rt::to_next};
use std::rc::Rc;

/// An unknown time, such as an arrival while the clock is not trusted. It never expires, and is
/// replaced by the current time once the clock is trusted.
pub(crate) const UNKNOWN_MS: i64 = i64::MAX;

/// Retention may lag by `retention.ms` divided by this, so that a busy group is not trimmed
/// continuously.
const SLACK_DIVISOR: i64 = 16;
/// Minimum time that a record is kept after arrival, whatever its timestamp, so that consumers can
/// read it. Capped at `retention.ms / SLACK_DIVISOR`. Matches Kafka's retention check interval.
const GRACE_MS: i64 = 5 * 60 * 1000;
/// Grace period for reads from the previous log start offset. See
/// [`crate::group::Group::readable_from`].
const FORMER_START_MS: i64 = 5 * 1000;
/// Period after startup within which all groups are checked.
const FIRST_CHECK_MS: i64 = 60 * 1000;
/// Maximum interval between checks on a follower.
const FOLLOWER_CHECK_MS: i64 = 60 * 1000;
/// Interval between checks while the clock is not trusted.
const UNTRUSTED_CLOCK_CHECK_MS: i64 = 10 * 1000;
/// Retry delay when the journal or disk is full.
const RETRY_MS: i64 = 1000;
/// Retry delay after a read error.
const RETRY_DAMAGED_MS: i64 = 10 * 60 * 1000;

/// Unit of expiry: a segment, or a batch in memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Part {
    /// The offset after its last record.
    pub(crate) next_offset: Offset,
    /// The largest timestamp of its records; negative if they have none.
    pub(crate) max_timestamp: i64,
    /// When the last of its records arrived, or a later time if that is not known.
    pub(crate) arrived_ms: i64,
}

impl Part {
    /// Returns the expiry time. A missing or future timestamp is replaced by the arrival time, so
    /// it cannot block retention.
    fn expires_ms(&self, retention_ms: i64) -> i64 {
        let written_ms = if self.max_timestamp < 0 {
            self.arrived_ms
        } else {
            self.max_timestamp.min(self.arrived_ms)
        };
        let grace_ms = (retention_ms / SLACK_DIVISOR).min(GRACE_MS);
        written_ms.saturating_add(retention_ms).max(self.arrived_ms.saturating_add(grace_ms))
    }
}

impl From<&Sealed> for Part {
    fn from(segment: &Sealed) -> Self {
        Self {
            next_offset: segment.next_offset,
            max_timestamp: segment.max_timestamp,
            arrived_ms: segment.arrived_ms,
        }
    }
}

impl From<&TailEntry> for Part {
    fn from(entry: &TailEntry) -> Self {
        Self {
            next_offset: entry.next_offset,
            max_timestamp: entry.max_timestamp,
            arrived_ms: entry.arrived_ms,
        }
    }
}

/// Summary of a group's log as input to retention.
#[derive(Clone, Debug)]
pub(crate) struct LogSummary {
    /// Sealed segments, oldest first.
    pub(crate) sealed: Vec<Sealed>,
    /// The active segment.
    pub(crate) active: Option<Part>,
    /// The first offset in memory: from there on the log is known batch by batch.
    pub(crate) in_memory_from: Offset,
    /// Bytes in all: segments, and what is not flushed yet.
    pub(crate) bytes: u64,
    /// Current log start offset.
    pub(crate) start: Offset,
    /// High watermark.
    pub(crate) end: Offset,
}

/// Result of a retention check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Decision {
    /// New log start offset, if it advances.
    pub(crate) start: Option<Offset>,
    /// Time of the next check, in Unix milliseconds.
    pub(crate) next_check_ms: i64,
}

/// Returns the allowed lag for expiring batches in memory. Kafka deletes whole segments and so lags
/// by up to `segment.ms`.
fn late_ms(config: &GroupConfig, retention_ms: i64) -> i64 {
    (retention_ms / SLACK_DIVISOR).min(millis(config.segment_ms))
}

/// Returns the time of a group's first check after startup. Checks are staggered because each reads
/// the active segment.
pub(crate) fn first_check_ms(group: GroupId, config: &GroupConfig, now_ms: i64) -> i64 {
    let late_ms = config
        .retention_ms
        .map_or(FIRST_CHECK_MS, |ms| late_ms(config, millis(ms)))
        .clamp(1, FIRST_CHECK_MS);
    now_ms.saturating_add((group.0.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32) as i64 % late_ms)
}

fn millis(ms: u64) -> i64 {
    i64::try_from(ms).unwrap_or(i64::MAX)
}

/// Returns the retention deadline of a newly appended entry.
pub(crate) fn deadline_of(entry: &TailEntry, config: &GroupConfig) -> i64 {
    match config.retention_ms.filter(|_| config.delete) {
        Some(ms) => {
            Part::from(entry).expires_ms(millis(ms)).saturating_add(late_ms(config, millis(ms)))
        }
        None => NEVER,
    }
}

/// Computes the new log start offset and the next check. `in_memory` yields the tail's batches in
/// order. No I/O.
pub(crate) fn decide(
    log: &LogSummary,
    in_memory: impl Iterator<Item = Part>,
    config: &GroupConfig,
    now_ms: i64,
) -> Decision {
    if !config.delete {
        return Decision { start: None, next_check_ms: NEVER };
    }
    let mut start = config.retention_bytes.map_or(log.start, |max| by_size(log, max));
    let mut next_check_ms = NEVER;
    if let Some(retention_ms) = config.retention_ms.map(millis) {
        let late_ms = late_ms(config, retention_ms);
        // Prefer the tail, which has a time per batch instead of per segment.
        let is_in_memory = log.in_memory_from <= start;
        let segments =
            log.sealed.iter().map(Part::from).chain(log.active).filter(|_| !is_in_memory);
        for (part, late_ms) in
            segments.map(|segment| (segment, 0)).chain(in_memory.map(|batch| (batch, late_ms)))
        {
            if part.next_offset <= start {
                continue;
            }
            let expires_ms = part.expires_ms(retention_ms);
            if part.next_offset > log.end {
                next_check_ms = expires_ms.max(now_ms.saturating_add(RETRY_MS.max(late_ms)));
                break;
            }
            // Once a trim is due, include everything that has expired.
            let wait_ms = if start > log.start { 0 } else { late_ms };
            if expires_ms.saturating_add(wait_ms) > now_ms {
                next_check_ms = expires_ms.saturating_add(late_ms);
                break;
            }
            start = part.next_offset;
        }
    }
    Decision { start: (start > log.start).then_some(start), next_check_ms }
}

/// Returns the log start offset after deleting the oldest segments while at least `bytes_max`
/// remain, as Kafka does.
fn by_size(log: &LogSummary, bytes_max: u64) -> Offset {
    let mut excess = log.bytes.saturating_sub(bytes_max);
    let gone = log.sealed.iter().take_while(|segment| {
        let goes = segment.bytes <= excess;
        excess = excess.saturating_sub(segment.bytes);
        goes
    });
    gone.last().map_or(log.start, |last| last.next_offset.max(log.start))
}

/// A producer's bytes in a checkpoint, at most.
const PRODUCER_BYTES: usize = 115;

/// Expires the longest-idle producers of all groups until the rest fit in `bytes_max`. Keeps
/// clients from growing the checkpoint until it fills a journal file.
pub(crate) fn bound_producers(groups: &mut Groups, now_ms: i64, bytes_max: usize) {
    let ids = groups.ids();
    let mut idle_ms = 24 * 3600 * 1000;
    while groups.iter().map(|g| g.producers.len()).sum::<usize>() * PRODUCER_BYTES > bytes_max
        && idle_ms > 0
    {
        idle_ms /= 2;
        for id in &ids {
            if let Some(group) = groups.get_mut(*id) {
                group.producers.expire(now_ms, idle_ms);
            }
        }
    }
}

/// Runs retention for due groups, bounds producer state and checks disk space, until the log stops.
pub(crate) async fn run<R: Rt>(log_dir: Rc<LogDir<R>>) {
    let (mut entries_synced, mut was_clock_trusted) = (0, false);
    while !log_dir.stopping() {
        log_dir.sleep_or_close(to_next(&log_dir.rt, log_dir.config().maintain_every)).await;
        log_dir.check_disk_space().await;
        // Groups that become due during this pass wait for the next one.
        let clock_ms = log_dir.clock_ms();
        let now_ms = clock_ms.unwrap_or_else(|| log_dir.rt.wall_ms());
        if !std::mem::replace(&mut was_clock_trusted, clock_ms.is_some()) && clock_ms.is_some() {
            log_dir.groups.borrow_mut().on_clock_trusted(now_ms);
        }
        loop {
            let due = log_dir.groups.borrow_mut().next_retention(now_ms);
            let Some(group) = due.filter(|_| !log_dir.stopping()) else { break };
            let retained = retain(&log_dir, group, now_ms, clock_ms.is_some()).await;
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
            bound_producers(&mut log_dir.groups.borrow_mut(), now_ms, bytes_max);
        }
    }
}

/// Loads the active segment's index, which has the record timestamps, unless already loaded.
pub(crate) async fn load_active_index<R: Rt>(
    log_dir: &Rc<LogDir<R>>,
    group: GroupId,
    segments: &GroupSegments<R>,
) -> Result<()> {
    if !segments.needs_index_load() {
        return Ok(());
    }
    match (Log { log_dir: Rc::clone(log_dir) })
        .record_read_error(group, segments.open_active().await)
    {
        // It was trimmed meanwhile.
        Err(LogError::Io(error)) if error.is_not_found() => Ok(()),
        read => read.map(|_| ()),
    }
}

/// Returns the retry delay for an error.
pub(crate) fn retry_after_ms(error: &LogError) -> i64 {
    if matches!(error, LogError::Full { .. }) || error.is_disk_full() {
        RETRY_MS
    } else {
        RETRY_DAMAGED_MS
    }
}

/// Handles the result of retention or compaction. Returns true if the log has stopped.
pub(crate) async fn handle_result<R: Rt>(
    log_dir: &LogDir<R>,
    group: GroupId,
    what: &str,
    done: Result<()>,
) -> bool {
    match done {
        // A damaged replica will be dropped and rebuilt.
        Ok(())
        | Err(LogError::UnknownGroup { .. } | LogError::Full { .. } | LogError::Damaged { .. }) => {
        }
        Err(LogError::Stopped { .. }) => return true,
        Err(error) if error.is_disk_full() => log_dir.check_disk_space().await,
        Err(error @ LogError::Corrupt { .. }) => {
            tracing::error!(group = group.0, %error, "{what} skipped a corrupt segment")
        }
        Err(error) => log_dir.fail(&format!("{what} of group {group}: {error}")),
    }
    false
}

/// Applies retention to a group and schedules its next check.
async fn retain<R: Rt>(
    log_dir: &Rc<LogDir<R>>,
    group: GroupId,
    now_ms: i64,
    is_clock_trusted: bool,
) -> Result<()> {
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
        if is_clock_trusted {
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
        let summary = LogSummary {
            sealed: segments.as_ref().map_or_else(Vec::new, |s| s.sealed()),
            active: segments.as_ref().and_then(|s| s.active_part()),
            in_memory_from: g.tail.first_offset().unwrap_or(Offset(u64::MAX)),
            bytes: segments.as_ref().map_or(0, |s| s.bytes()) + g.tail.unflushed_bytes() as u64,
            start: g.start_offset,
            end: g.high_watermark(),
        };
        // Without a trusted clock, only size-based retention applies.
        let by_size =
            (!is_clock_trusted).then(|| GroupConfig { retention_ms: None, ..g.config.clone() });
        let config = by_size.as_ref().unwrap_or(&g.config);
        let mut decision =
            decide(&summary, g.tail.from(g.start_offset).map(Part::from), config, now_ms);
        if !is_clock_trusted {
            decision.next_check_ms = now_ms.saturating_add(UNTRUSTED_CLOCK_CHECK_MS);
        }
        let forget_ms = if g.producers.is_empty() {
            NEVER
        } else {
            now_ms.saturating_add(millis(g.config.producer_expiry_ms / 4).max(RETRY_MS))
        };
        groups
            .retain_by(group, decision.next_check_ms.min(forget_ms).max(now_ms.saturating_add(1)));
        decision.start
    };
    if let Some(start) = start {
        let former = log_dir
            .groups
            .borrow()
            .get(group)
            .map(|g| (g.start_offset, log_dir.rt.wall_ms().saturating_add(FORMER_START_MS)));
        log_dir.trim(group, start, Class::Reclaim)?;
        if let Some(g) = log_dir.groups.borrow_mut().get_mut(group) {
            g.former_start = former;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests;
