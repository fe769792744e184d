//! Key compaction of sealed segments, like Kafka's log cleaner.
//!
//! A record is removed if a later record in the sealed segments has the same key. A tombstone is
//! removed `delete.retention.ms` after its first compaction. That run stores the delete horizon in
//! the batch (KIP-534), so lagging consumers see the tombstone whatever its timestamp. Records
//! without a key, unparsable batches and transaction markers are kept. Offsets never change.
//!
//! Records of committed transactions count like any others. Aborted records supersede nothing and
//! are removed. The caller supplies the [`Outcomes`] and selects only segments whose transactions
//! have ended. A record with an unknown outcome supersedes nothing and does not expire.
//!
//! Compacted segments (generation above 0) are clean: they hold one record per key. Only the keys
//! of dirty segments enter the key offset map, whose size is bounded by [`Budget`]. Dirty segments
//! that do not fit wait for the next run. A single segment with too many keys is scanned in several
//! rounds, each for a subset of the keys, and superseded records are marked in a bitmap.
//!
//! Selection ([`pick`]) is pure. A run writes a segment of a higher generation under a temporary
//! name, syncs it, renames it and deletes the inputs. After a crash either the inputs or the output
//! are valid, and opening the group removes the rest. Outputs are written oldest first, so a
//! tombstone is never removed before the records it deletes. Appends and trims continue
//! concurrently. An output is abandoned if an input is trimmed or the group is dropped, and the run
//! continues with the remaining segments.

use super::{
    chunk::entries,
    format::BlockIndex,
    group::{GroupSegments, Sealed, Unsealed},
    key_offset_map::{KEYS_MAX, KeyOffsetMap, READ_BYTES},
    outcomes::{Outcome, Outcomes},
    output::{self, Output},
    readahead::run_len,
};
use crate::{
    clock::millis,
    config::{GroupConfig, TOPIC_BLOCK_BYTES},
    deadlines::NEVER,
    entry::EntryKind,
    error::Result,
};
use bytes::Bytes;
use millpond_batch::{DecompressLimits, Header, Record, filter};
use millpond_runtime::{Offset, Rt, limits::BLOCK_BYTES};
use std::slice;

/// Fixed overhead of a small compacted segment: header, footer and padding. Excluded from the dirty
/// ratio, or a tiny log would need thousands of new records to be compacted again.
const OVERHEAD_BYTES: u64 = 3 * BLOCK_BYTES as u64;
/// Approximate number of segments waiting for `min.compaction.lag.ms` at a time.
const WAITING_MAX: i64 = 8;

/// Dirty and clean bytes of a log.
#[derive(Clone, Copy, Debug)]
struct Backlog {
    dirty_bytes: u64,
    clean_bytes: u64,
    /// Arrival time of the oldest dirty record, in Unix milliseconds.
    since_ms: i64,
}

impl Backlog {
    fn of(sealed: &[Sealed]) -> Self {
        let mut backlog = Self { dirty_bytes: 0, clean_bytes: 0, since_ms: NEVER };
        for segment in sealed {
            if segment.is_clean() {
                backlog.clean_bytes += segment.bytes.saturating_sub(OVERHEAD_BYTES);
            } else {
                backlog.add(segment.bytes, segment.created_ms);
            }
        }
        backlog
    }

    fn add(&mut self, dirty_bytes: u64, since_ms: i64) {
        (self.dirty_bytes, self.since_ms) =
            (self.dirty_bytes + dirty_bytes, self.since_ms.min(since_ms));
    }

    /// Returns the time at which `max.compaction.lag.ms` forces compaction.
    fn overdue_ms(&self, config: &GroupConfig) -> i64 {
        self.since_ms.saturating_add(millis(config.max_compaction_lag_ms))
    }

    /// Whether `min.cleanable.dirty.ratio` is exceeded or compaction is overdue.
    fn should_compact(&self, config: &GroupConfig, now_ms: i64) -> bool {
        let total = u128::from(self.dirty_bytes + self.clean_bytes);
        let is_much = u128::from(self.dirty_bytes) * 1_000_000
            > total * u128::from(config.min_dirty_millionths);
        config.compact && self.dirty_bytes > 0 && (is_much || self.overdue_ms(config) <= now_ms)
    }
}

/// Returns the time at which a segment satisfies `min.compaction.lag.ms`. Future timestamps are
/// capped at the arrival time.
fn eligible_ms(sealed: &Sealed, config: &GroupConfig) -> i64 {
    match millis(config.min_compaction_lag_ms) {
        0 => i64::MIN,
        lag => sealed.max_timestamp.min(sealed.arrived_ms).saturating_add(lag),
    }
}

/// Returns the prefix of `sealed` that may be compacted. `end` must not exceed the base offset of
/// the active segment according to the synced journal, or the start of an undecided transaction.
#[must_use]
pub fn eligible(
    sealed: &[Sealed],
    end: Offset,
    config: &GroupConfig,
    now_ms: i64,
) -> std::ops::Range<usize> {
    let is_eligible = |s: &&Sealed| {
        s.name.base_offset < end && s.next_offset <= end && eligible_ms(s, config) <= now_ms
    };
    0..sealed.iter().take_while(is_eligible).count()
}

/// Returns the range of `sealed` to compact; empty if not worthwhile. `end` is as for `eligible`.
#[must_use]
pub fn pick(
    sealed: &[Sealed],
    end: Offset,
    config: &GroupConfig,
    now_ms: i64,
) -> std::ops::Range<usize> {
    let range = eligible(sealed, end, config, now_ms);
    if Backlog::of(&sealed[range.clone()]).should_compact(config, now_ms) { range } else { 0..0 }
}

/// How long after the arrival of its first record a segment is sealed for compaction.
#[must_use]
pub fn seal_after_ms(config: &GroupConfig) -> i64 {
    let age_ms = config.segment_ms.min(config.max_compaction_lag_ms);
    millis(age_ms).max(millis(config.min_compaction_lag_ms) / WAITING_MAX)
}

/// Whether the unsealed records are old enough to seal and would then be compacted. Sealing by age
/// alone would accumulate small segments.
#[must_use]
pub fn should_seal(
    sealed: &[Sealed],
    unsealed: Unsealed,
    config: &GroupConfig,
    now_ms: i64,
) -> bool {
    let mut backlog = Backlog::of(sealed);
    backlog.add(unsealed.bytes, unsealed.since_ms);
    unsealed.since_ms.saturating_add(seal_after_ms(config)) <= now_ms
        && backlog.should_compact(config, now_ms)
}

/// Returns the time of the next compaction check, assuming no appends, or [`NEVER`].
#[must_use]
pub fn next_check_ms(
    sealed: &[Sealed],
    unsealed: Option<Unsealed>,
    config: &GroupConfig,
    now_ms: i64,
) -> i64 {
    if !config.compact {
        return NEVER;
    }
    let mut backlog = Backlog::of(sealed);
    let waits = sealed
        .iter()
        .filter(|s| !s.is_clean())
        .map(|s| eligible_ms(s, config))
        .filter(|ms| *ms > now_ms)
        .min();
    let mut again_ms = waits.unwrap_or(NEVER);
    if let Some(unsealed) = unsealed {
        backlog.add(unsealed.bytes, unsealed.since_ms);
        let due_ms = unsealed.since_ms.saturating_add(seal_after_ms(config));
        again_ms = if due_ms > now_ms { again_ms.min(due_ms) } else { again_ms };
    }
    let overdue_ms = backlog.overdue_ms(config);
    if overdue_ms > now_ms { again_ms.min(overdue_ms) } else { again_ms }
}

/// Memory limit of a compaction run.
#[derive(Clone, Copy, Debug)]
pub struct Budget {
    /// Keys in memory at a time, of 27 bytes each; at least 1.
    pub keys_max: usize,
}

impl Default for Budget {
    fn default() -> Self {
        Self { keys_max: KEYS_MAX }
    }
}

/// Result of a compaction run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Compacted {
    /// Segments read.
    pub segments: usize,
    /// Total size of the inputs.
    pub bytes_before: u64,
    /// Total size of the outputs.
    pub bytes_after: u64,
    /// Whether work was discarded because an input was trimmed or dropped.
    pub interrupted: bool,
}

/// Compacts the sealed segments in `range`, which must start at 0, merging them up to the segment
/// size.
pub async fn run(
    group: &GroupSegments,
    range: std::ops::Range<usize>,
    outcomes: &Outcomes,
    config: &GroupConfig,
    level: i32,
    now_ms: i64,
) -> Result<Compacted> {
    let usual = Budget::default();
    let budget = Budget { keys_max: usual.keys_max.min(group.cache().keys_max()) };
    run_within(group, range, outcomes, config, level, now_ms, budget).await
}

/// Like [`run`], with an explicit budget.
pub async fn run_within(
    group: &GroupSegments,
    range: std::ops::Range<usize>,
    outcomes: &Outcomes,
    config: &GroupConfig,
    level: i32,
    now_ms: i64,
    budget: Budget,
) -> Result<Compacted> {
    let all = group.sealed();
    let Some(chosen) = all.get(range).filter(|c| !c.is_empty()) else {
        return Ok(Compacted::default());
    };
    let (newest, known) = match KeyOffsetMap::build(group, chosen, outcomes, budget.keys_max).await
    {
        Ok(found) => found,
        // The inputs were trimmed or dropped during the scan.
        Err(_) if !group.has(chosen) => {
            return Ok(Compacted { interrupted: true, ..Compacted::default() });
        }
        Err(error) => return Err(error),
    };
    let survives_trim = newest.survives_trim();
    let limits = group.cache().unpack_limits();
    let horizon_ms = now_ms.saturating_add(millis(config.delete_retention_ms));
    let end = chosen.last().map_or(Offset(0), |last| last.next_offset);
    let rules = Rules { key_map: newest, outcomes, limits, now_ms, horizon_ms, end };
    let mut done = Compacted::default();
    let mut rest = &chosen[..known];
    let mut ordinal = 0;
    while !rest.is_empty() {
        let mut sum = 0;
        let fits = rest.iter().take_while(|s| {
            sum += s.bytes;
            sum <= config.segment_bytes
        });
        let n = fits.count().max(1);
        let (inputs, behind) = rest.split_at(n);
        let written = write(group, inputs, &rules, &mut ordinal, level).await;
        let bytes = match output::replace(group, inputs, written).await {
            Ok(Some(bytes)) => bytes,
            Err(error) if group.has(inputs) => return Err(error),
            Ok(None) | Err(_) => {
                done.interrupted = true;
                let gone = rest.iter().take_while(|s| !group.has(slice::from_ref(s))).count();
                if gone == 0 || !survives_trim {
                    break;
                }
                rest = &rest[gone..];
                continue;
            }
        };
        done.segments += n;
        done.bytes_before += inputs.iter().map(|s| s.bytes).sum::<u64>();
        done.bytes_after += bytes;
        rest = behind;
    }
    Ok(done)
}

/// Criteria for keeping a record.
struct Rules<'a> {
    key_map: KeyOffsetMap,
    outcomes: &'a Outcomes,
    /// Must equal the limits used to build `key_map`.
    limits: DecompressLimits,
    now_ms: i64,
    /// Delete horizon for tombstones compacted for the first time.
    horizon_ms: i64,
    /// End offset of the compacted range. The last record is kept even if it is aborted or an
    /// expired tombstone: Kafka clients advance by the records they receive and might otherwise
    /// never reach the high watermark.
    end: Offset,
}

impl Rules<'_> {
    /// Filters a batch; returns `None` if nothing remains. `clean` is the state of its segment.
    /// `ordinal` counts keyed records in the same way as `KeyOffsetMap`.
    fn apply(&self, batch: Bytes, clean: bool, ordinal: &mut u64) -> Option<Bytes> {
        let header = Header::parse(&batch).ok()?;
        if header.is_control() {
            return Some(batch);
        }
        // Trust a delete horizon only in clean segments; elsewhere a producer set it.
        let horizon = header.delete_horizon().filter(|_| clean);
        let expired = horizon.is_some_and(|ms| ms < self.now_ms);
        let aborted = self.outcomes.of(&header) == Outcome::Aborted;
        let mut left = 0;
        let from = *ordinal;
        let stamp = horizon.is_none().then_some(self.horizon_ms);
        let filtered = filter::retain(&batch, self.limits, stamp, |record| {
            let newest = record.key.as_ref().is_none_or(|key| {
                *ordinal += 1;
                self.key_map.keeps(*ordinal - 1, key, Offset(record.offset))
            });
            let is_last = record.offset + 1 == self.end.0;
            let is_obsolete = aborted || (expired && self.may_expire(&header, record));
            let keep = newest && (is_last || !is_obsolete);
            left += usize::from(keep);
            keep
        });
        match filtered {
            Ok(Some(_)) if left == 0 => None,
            Ok(Some(bytes)) => Some(bytes.freeze()),
            Ok(None) => Some(batch),
            Err(_) => {
                // The key scan did not count unparsable batches either.
                *ordinal = from;
                (!aborted || header.next_offset() == self.end.0).then_some(batch)
            }
        }
    }

    /// Whether a record of a clean segment is a tombstone that no older value outlives.
    fn may_expire(&self, header: &Header, record: &Record) -> bool {
        let is_applied = |key: &Bytes| self.key_map.deletes_before(key, Offset(record.offset));
        record.is_tombstone()
            && !self.outcomes.keeps_tombstone(Offset(record.offset))
            && (!header.is_transactional() || record.key.as_ref().is_some_and(is_applied))
    }
}

/// Adds the surviving batches of a block to the output.
fn filter_block(
    out: &mut Output,
    clean: bool,
    block: &BlockIndex,
    raw: &Bytes,
    rules: &Rules<'_>,
    ordinal: &mut u64,
) {
    // Drop Raft entries, which have already been applied.
    for (_, payload) in entries(raw).flatten().filter(|(kind, _)| *kind == EntryKind::Batch) {
        let Some(kept) = rules.apply(payload, clean, ordinal) else { continue };
        out.push(block, EntryKind::Batch, kept);
    }
}

/// Writes the surviving records of `inputs` to a sealed and synced temporary file.
async fn write(
    group: &GroupSegments,
    inputs: &[Sealed],
    rules: &Rules<'_>,
    ordinal: &mut u64,
    level: i32,
) -> Result<Sealed> {
    let rt = group.cache().rt();
    let mut out = Output::create(group, inputs, level, TOPIC_BLOCK_BYTES).await?;
    for sealed in inputs {
        let opened = group.open_sealed(sealed).await?;
        let mut rest = &opened.index[..];
        while !rest.is_empty() {
            let (run, behind) = rest.split_at(run_len(rest, 0, READ_BYTES));
            group.must_have(inputs)?;
            for (block, raw) in run.iter().zip(opened.file.read_blocks(rt, run).await?) {
                filter_block(&mut out, sealed.is_clean(), block, &raw, rules, ordinal);
                if out.is_full() {
                    out.flush(rt, block.next_offset).await?;
                }
                rt.yield_now().await;
            }
            rest = behind;
        }
    }
    out.seal(rt, inputs).await
}
