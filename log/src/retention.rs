//! Retention policy: computes a group's log start offset by age and size. No I/O;
//! [`crate::tasks::retention`] applies the result.
//!
//! The leader decides, using the cluster's agreed time, and the server propagates its log start
//! offset to the other replicas.
//!
//! A segment is deleted whole once its newest record expires. The tail expires batch by batch, so a
//! low-traffic group honours `retention.ms` without segments. By size, the tail is deleted in the
//! segments that a flush would have formed. A group is checked when its data is
//! about to expire ([`crate::deadlines`]).

use crate::{
    clock::millis, config::GroupConfig, deadlines::NEVER, group::Group, segment::group::Sealed,
    tail::TailEntry, types::Part,
};
use millpond_runtime::{GroupId, Offset};

/// Retention may lag by `retention.ms` divided by this, so that a busy group is not trimmed
/// continuously.
const SLACK_DIVISOR: i64 = 16;
/// Minimum time that a record is kept after arrival, whatever its timestamp, so that consumers can
/// read it. Capped at `retention.ms / SLACK_DIVISOR`. Matches Kafka's retention check interval.
const GRACE_MS: i64 = 5 * 60 * 1000;
/// Period after startup within which all groups are checked.
const FIRST_CHECK_MS: i64 = 60 * 1000;
/// Retry delay when the journal or disk is full.
pub(crate) const RETRY_MS: i64 = 1000;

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
    /// The first offset of the tail: from there on the log is known batch by batch.
    pub(crate) tail_from: Offset,
    /// The end and the bytes of each segment that a flush would seal; see [`future_segments`].
    pub(crate) future: Vec<(Offset, u64)>,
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
pub(crate) fn late_ms(config: &GroupConfig, retention_ms: i64) -> i64 {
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
        let is_in_memory = log.tail_from <= start;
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
    let sealed = log.sealed.iter().map(|segment| (segment.next_offset, segment.bytes));
    let gone = sealed.chain(log.future.iter().copied()).take_while(|(_, bytes)| {
        let goes = *bytes <= excess;
        excess = excess.saturating_sub(*bytes);
        goes
    });
    gone.last().map_or(log.start, |(next_offset, _)| next_offset.max(log.start))
}

/// Returns the end and the bytes of each segment that flushing `group` would seal, as far as
/// retention by size could delete them. The first one continues an active segment of
/// `active_bytes`.
pub(crate) fn future_segments(group: &Group, active_bytes: u64) -> Vec<(Offset, u64)> {
    let (config, mut bytes) = (&group.config, active_bytes);
    let all = active_bytes + group.unflushed_bytes() as u64;
    let mut excess = config.retention_bytes.map_or(0, |max| all.saturating_sub(max));
    let mut segments = Vec::new();
    for entry in group.tail.in_files(0, u64::MAX).take_while(|e| e.index <= group.durable_index()) {
        if excess < config.segment_bytes {
            break;
        }
        bytes += entry.cost() as u64;
        if bytes >= config.segment_bytes && entry.index > group.flushed.index {
            segments.push((entry.next_offset, bytes));
            excess = excess.saturating_sub(std::mem::take(&mut bytes));
        }
    }
    segments
}

#[cfg(test)]
mod tests;
