//! The parsed form of [`ShardStages`], which a shard uses for one page after another.

use millpond_bson::{Array, Document, Timestamp};

use super::{
    Pipeline,
    logical::LogicalPlan,
    physical::{Layout, PhysicalPlan, ShardStages},
    rules,
};
use crate::{Collator, Context, Effort, Filter, Result, index::Index};

/// A filter, which keeps no document and so can run on borrowed pages, and the stages after it.
#[derive(Debug)]
pub struct ShardPipeline {
    filter: Option<Filter>,
    /// The documents of this page that the filter has accepted.
    matches: u64,
    rest: Pipeline,
}

impl ShardPipeline {
    /// Parses the stages of a request.
    pub fn parse(request: &ShardStages, effort: Effort) -> Result<Self> {
        let collator = request.collation.as_ref().map(Collator::parse).transpose()?.flatten();
        // The router has accepted the stages. They may be those of a subquery, whose constants can
        // fail in branches that no document takes.
        let context = Context::new(request.now_ms, Timestamp::default(), 0)
            .with_collator(collator)
            .with_nesting(1);
        context.set_effort(effort);
        let specs: Array = request.stages.iter().collect();
        let mut plan = LogicalPlan::aggregate(specs.view(), &context)?;
        rules::limit_sorts(&mut plan);
        let has_filter = plan.stages.first().is_some_and(|first| first.as_filter().is_some());
        let filter = has_filter.then(|| plan.stages.remove(0).into_filter()).flatten();
        let plan = PhysicalPlan::at_router(plan, Layout::UNSTORED, &context);
        Ok(Self { filter, matches: 0, rest: Pipeline::counting(plan, context) })
    }

    /// Returns the context of all stages.
    pub fn context(&self) -> &Context {
        self.rest.context()
    }

    /// Returns whether [`accepts`](Self::accepts) can refuse a document.
    pub fn has_filter(&self) -> bool {
        self.filter.is_some()
    }

    /// Applies the filter to a document of the scan.
    pub fn accepts(&mut self, document: &Document) -> Result<bool> {
        let Some(filter) = &self.filter else { return Ok(true) };
        let is_match = filter.matches(document, self.rest.context())?;
        self.matches += u64::from(is_match);
        Ok(is_match)
    }

    /// Returns false if the fields that an entry of `index` has copied show that the filter refuses
    /// its document.
    pub fn may_accept(&self, copy: &Document, index: &Index) -> Result<bool> {
        let Some(filter) = self.filter.as_ref().filter(|_| !index.is_for_search()) else {
            return Ok(true);
        };
        filter.may_match(copy, &|name| index.copies(name), self.rest.context())
    }

    /// Returns whether the matches have to pass through [`rest`](Self::rest).
    pub fn reduces(&self) -> bool {
        !self.rest.stages.is_empty()
    }

    /// Returns the stages after the filter.
    pub fn rest(&mut self) -> &mut Pipeline {
        &mut self.rest
    }

    /// Returns the number of results that each stage has had in this page.
    pub fn counts(&self) -> Vec<u64> {
        let rest = self.rest.counts().into_iter().map(|counts| counts.returned);
        self.filter.iter().map(|_| self.matches).chain(rest).collect()
    }

    /// Prepares for the next page, after the stages have returned all results of this one. Returns
    /// `None` if a stage cannot run twice.
    pub fn restart(mut self) -> Option<Self> {
        self.matches = 0;
        self.rest.restart().then_some(self)
    }
}
