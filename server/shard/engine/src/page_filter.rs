//! Applies the filter of a scan to the documents of one page, and decides when it has done enough.
//!
//! A request limits the matches of a page, but a shard cannot know how many of them the query needs.
//! So a page reads only a little beyond its first match, and does not fail beyond it. The router
//! requests larger pages while it needs more. It notices a killed query only between two pages, so
//! these have a time limit too.

use crate::{execution::Execution, failure::Result, reader::Found};
use millpond_bson::Document;
use millpond_query::{Effort, index::Index, pipeline::ShardPipeline};
use millpond_resources::evaluator::Movable;
use millpond_runtime::{Nanos, Rt};
use std::sync::Arc;

/// Time after which a page that evaluates stages ends.
pub(crate) const PAGE_NS: Nanos = 100_000_000;
/// Documents that a page examines from its first match on, for each match that was requested.
const READ_AHEAD_FACTOR: u64 = 4;
/// Fewer documents than this are not worth a request of their own.
const READ_AHEAD_MIN: u64 = 64;
/// Brief evaluations between two readings of the clock.
const CLOCK_INTERVAL: u64 = 32;

/// The copies in index entries that are tested in vain before a page stops testing them.
const COPIES_TRIED: u32 = 32;

/// Returns the documents that a page examines from its first match on.
pub(crate) fn read_ahead(documents_max: u32) -> u64 {
    (READ_AHEAD_FACTOR * u64::from(documents_max)).max(READ_AHEAD_MIN)
}

/// What becomes of a document.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    Match,
    Mismatch,
    /// The filter fails on it. The page ends before it, and the next one reports the error.
    Postponed,
}

/// The filter of one page.
pub(crate) struct PageFilter<'a> {
    /// `None` if every document matches.
    stages: Option<&'a mut Movable<ShardPipeline>>,
    deadline: Nanos,
    read_ahead: u64,
    evaluated: u64,
    /// The documents before the first match.
    before_match: Option<u64>,
    is_late: bool,
    /// The further copies to test; `None` once one has spared a fetch.
    copies_left: Option<u32>,
}

impl<'a> PageFilter<'a> {
    /// Begins a page of at most `documents_max` matches.
    pub(crate) fn new(
        shard: &Execution<'_>,
        stages: Option<&'a mut Movable<ShardPipeline>>,
        documents_max: u32,
    ) -> Self {
        let stages = stages.filter(|it| it.has_filter());
        Self {
            deadline: if stages.is_some() { shard.rt().mono() + PAGE_NS } else { Nanos::MAX },
            stages,
            read_ahead: read_ahead(documents_max),
            evaluated: 0,
            before_match: None,
            is_late: false,
            copies_left: Some(COPIES_TRIED),
        }
    }

    /// Whether every document matches.
    pub(crate) fn is_empty(&self) -> bool {
        self.stages.is_none()
    }

    /// Returns false if the copy in an entry of an index shows that its document does not match.
    pub(crate) async fn may_match(
        &mut self,
        shard: &Execution<'_>,
        index: Option<&Arc<Index>>,
        found: &Found,
    ) -> Result<bool> {
        let stages = self.stages.as_deref_mut().filter(|_| self.copies_left != Some(0));
        let Some((stages, index)) = stages.zip(index) else { return Ok(true) };
        let Some(copy) = found.copy().and_then(|it| it.document) else { return Ok(true) };
        // Any other error is left to the document itself.
        let job = |stages: &mut ShardPipeline, (copy, index): &(Document, Arc<Index>)| match stages
            .may_accept(copy, index)
        {
            Err(error) if !error.is_deferred() => Ok(true),
            verdict => verdict,
        };
        let may_match = shard.evaluator.apply(stages, &(copy, Arc::clone(index)), job).await?;
        self.copies_left = self.copies_left.filter(|_| may_match).map(|left| left - 1);
        Ok(may_match)
    }

    /// Evaluates the next document. Fails only if the page has no match yet.
    pub(crate) async fn apply(
        &mut self,
        shard: &Execution<'_>,
        document: &Document,
    ) -> Result<Verdict> {
        let Some(stages) = self.stages.as_deref_mut() else { return Ok(Verdict::Match) };
        // The error is a result of the job, because a job that fails on the pool loses its stages.
        let job = |stages: &mut ShardPipeline, document: &Document| match stages.accepts(document) {
            Err(error) if error.is_deferred() => Err(error),
            result => Ok(result),
        };
        let is_match = match shard.evaluator.apply(stages, document, job).await? {
            Err(_) if self.before_match.is_some() => return Ok(Verdict::Postponed),
            result => result?,
        };
        self.before_match = self.before_match.or(is_match.then_some(self.evaluated));
        self.count(shard);
        Ok(if is_match { Verdict::Match } else { Verdict::Mismatch })
    }

    /// Counts a document, or a key that was refused without it.
    pub(crate) fn count(&mut self, shard: &Execution<'_>) {
        self.evaluated += 1;
        let was_long =
            self.stages.as_ref().is_some_and(|it| matches!(it.context().effort(), Effort::Full));
        if was_long || self.evaluated.is_multiple_of(CLOCK_INTERVAL) {
            self.is_late = shard.rt().mono() >= self.deadline;
        }
    }

    /// Whether the page should end after the last document.
    pub(crate) fn ends_page(&self) -> bool {
        self.is_late || self.before_match.is_some_and(|it| self.evaluated - it >= self.read_ahead)
    }
}
