//! Compaction of a collection's log by dead offsets.
//!
//! Each update and delete names the offset of the version that it replaces. The *horizon* is a
//! segment boundary: everything before it is committed, durable in the store and older than the
//! history. A record is *dead* once a record before the horizon names it.
//!
//! ```text
//!   | A B c | D b e | a D' f | ... history ... | active |      a, b, D' name A, B, D
//!                            ^ horizon
//! ```
//!
//! **The segments alone determine what is dead**, so crashes, snapshots and rebuilt stores lose
//! nothing. Each segment has a [`summary`] with the offsets that its records name. A rewritten
//! segment stores its summary, which keeps the offsets that removed records named for as long as
//! those targets exist. Segments can therefore be rewritten one by one, in any order.
//!
//! **A tombstone outlives every older version of its key.** It is removed only from a prefix of the
//! log that names no existing record, and only after a grace period for running consumers.
//!
//! A pass reads the summaries ([`load`]), selects segments ([`plan`]) and rewrites them
//! ([`rewrite`]). It needs about 1 KiB per segment, one summary, and a bounded list of offsets.

mod load;
mod plan;
mod rewrite;
mod summary;

pub(crate) use plan::{Policy, Survey};

use super::group::{GroupSegments, Sealed};
use crate::{
    error::{LogError, Result},
    types::PreviousVersion,
};
use load::Source;
use millpond_runtime::{Offset, Rt};
use plan::Run;
use rewrite::Rewrite;

/// Disk space that an output needs besides its records, in bytes.
const OUTPUT_OVERHEAD_BYTES: u64 = 64 << 10;

/// One compaction pass over a collection. The caller holds the group's compaction claim.
pub(crate) struct Pass<'a> {
    source: Source<'a>,
    policy: Policy,
    /// zstd level of the outputs.
    level: i32,
}

impl<'a> Pass<'a> {
    /// Creates a pass, which fails with [`LogError::UnknownGroup`] once `is_cancelled` holds.
    pub(crate) fn new(
        group: &'a GroupSegments,
        previous: PreviousVersion,
        is_cancelled: &'a dyn Fn() -> bool,
        policy: Policy,
        level: i32,
    ) -> Self {
        let segment_bytes = policy.segment_bytes;
        Self { source: Source { group, previous, is_cancelled, segment_bytes }, policy, level }
    }

    /// Surveys the segments before `horizon`, or before the later horizon of an earlier pass.
    /// Returns `None` if that is past `limit`, as it is while a store is rebuilt.
    pub(crate) async fn survey(
        &self,
        mut horizon: Offset,
        limit: Offset,
    ) -> Result<Option<Survey>> {
        let mut survey = Survey::default();
        for sealed in self.source.group.sealed() {
            if sealed.name.base_offset >= horizon {
                break;
            }
            let summary = self.source.summary(&sealed).await?;
            horizon = horizon.max(summary.contents.horizon).max(sealed.next_offset);
            if horizon > limit {
                return Ok(None);
            }
            survey.add(sealed, summary);
        }
        Ok(Some(survey))
    }

    /// Rewrites the segments that are worth it, most dead bytes first, and passes the size of each
    /// output to `written`.
    ///
    /// # Errors
    /// [`LogError::DiskFull`] if an output did not fit; the others are still written.
    pub(crate) async fn compact(&self, mut survey: Survey, written: impl Fn(u64)) -> Result<()> {
        let runs = survey.plan(&self.policy);
        let (mut rest, mut result) = (&runs[..], Ok(()));
        while !rest.is_empty() {
            let (round, later) = rest.split_at(self.round_len(rest));
            for (run, dead) in round.iter().zip(self.dead_offsets(&survey, round).await?) {
                match self.rewrite(&survey, run, dead).await {
                    Ok(bytes) => {
                        survey.mark_rewritten(run);
                        written(bytes);
                    }
                    Err(error @ LogError::DiskFull { .. }) => result = Err(error),
                    Err(error) => return Err(error),
                }
            }
            rest = later;
        }
        result
    }

    /// Returns the number of leading runs whose dead offsets fit in memory; at least one.
    fn round_len(&self, runs: &[Run]) -> usize {
        let (mut dead, dead_max) = (0, self.source.group.cache().offsets_max() as u64);
        let fitting = runs.iter().take_while(|run| {
            dead += run.dead_records;
            dead <= dead_max
        });
        fitting.count().max(1)
    }

    /// Collects the dead offsets of each run, unordered.
    async fn dead_offsets(&self, survey: &Survey, runs: &[Run]) -> Result<Vec<Vec<u64>>> {
        let mut dead: Vec<_> =
            runs.iter().map(|run| Vec::with_capacity(run.dead_records as usize)).collect();
        let first = runs.iter().map(|run| run.offsets().start).min().unwrap_or_default();
        let may_name = |s: &&Sealed| first < s.next_offset.0 && s.next_offset <= survey.horizon();
        for sealed in self.source.group.sealed().iter().filter(may_name) {
            let summary = self.source.summary(sealed).await?;
            for (run, dead) in runs.iter().zip(&mut dead) {
                dead.extend(survey.existing(sealed, summary.named_in(run.offsets())));
            }
        }
        Ok(dead)
    }

    /// Replaces the inputs of `run` and returns the size of the output.
    async fn rewrite(&self, survey: &Survey, run: &Run, mut dead: Vec<u64>) -> Result<u64> {
        let (dir, rt) = (self.source.group.dir(), self.source.group.cache().rt());
        let free = rt.space(dir).await?.free;
        let reserve = run.output_bytes + run.output_bytes / 4 + OUTPUT_OVERHEAD_BYTES;
        if free < reserve {
            return Err(LogError::DiskFull { dir: dir.to_path_buf(), free, reserve });
        }
        let sort = move || {
            dead.sort_unstable();
            dead
        };
        let dead = rt.offload("sort dead offsets", sort).await?;
        let rewrite =
            Rewrite { survey, run, dead, expired: self.policy.expired, level: self.level };
        rewrite.execute(&self.source).await
    }
}
