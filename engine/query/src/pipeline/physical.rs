//! A query divided into the parts that run at different places.
//!
//! ```text
//!   each shard:  scan -> at_shard --+
//!   each shard:  scan -> at_shard --+-> merge -> at_router -> results
//! ```

use millpond_bson::{Document, key::Direction};

use super::{
    logical::{LogicalPlan, LogicalStage, ScanPlan},
    sink::Sink,
    source::Source,
};
use crate::{Context, Filter, Sort, dependencies::Uses};

/// Where the input of a query is stored, and how the shards have chosen to read it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Layout {
    /// The shards that the query reads; 0 if the caller supplies the input.
    pub shards: usize,
    /// The order in which each of them returns its documents.
    pub order: ScanOrder,
    /// Whether a scan can meet a document twice. Only the router recognises that.
    pub repeats: bool,
    /// What all of them scan.
    pub kind: ScanKind,
}

/// What a scan reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ScanKind {
    /// The documents, by their `_id`.
    Documents,
    /// Secondary indexes.
    Index,
    /// A capped collection in the order of its inserts, or different things at different shards.
    Other,
}

impl Layout {
    /// The layout of input that no shard reads.
    pub const UNSTORED: Self = Self {
        shards: 0,
        order: ScanOrder::Natural(Direction::Ascending),
        repeats: false,
        kind: ScanKind::Other,
    };
}

/// The order of a scan.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ScanOrder {
    /// An order on which the query does not rely.
    Natural(Direction),
    /// That of [`ScanPlan::sort`], which is by `_id`.
    Id(Direction),
    /// That of [`ScanPlan::sort`], by the plans of the shards.
    Sorted,
}

impl ScanOrder {
    /// Returns the merge of several shards that keeps this order.
    #[must_use]
    pub fn merge(self, scan: &ScanPlan, context: &Context) -> MergeOrder {
        match (self, &scan.sort) {
            (Self::Natural(direction), _) => MergeOrder::Natural(direction),
            (Self::Id(direction), _) => MergeOrder::Id(direction),
            (Self::Sorted, Some(by)) => MergeOrder::Sort(by.clone(), context.fork().into()),
            (Self::Sorted, None) => MergeOrder::Natural(Direction::Ascending),
        }
    }
}

/// The order in which the router merges the documents of several shards.
#[derive(Clone, Debug)]
pub enum MergeOrder {
    /// The query does not depend on the order.
    Any,
    /// That of an unsharded collection, by `_id`, as long as that takes little memory.
    Natural(Direction),
    /// By `_id`.
    Id(Direction),
    /// By a sort that the scans provide, with the context of its keys.
    Sort(Sort, Box<Context>),
}

/// The stages through which a shard passes each page of a scan, in the form of a request.
///
/// A shard keeps no state between pages, so it reduces each page by itself, like a combiner in
/// MapReduce. The stages at the router accept any number of such partial results.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ShardStages {
    /// The stages.
    pub stages: Vec<Document>,
    /// Their collation.
    pub collation: Option<Document>,
    /// The value of `$$NOW`; 0 if no stage reads it, so that repeated queries are equal.
    pub now_ms: i64,
}

impl ShardStages {
    /// Returns `stages`, which were derived from `origin`.
    pub(super) fn new(stages: Vec<Document>, origin: &[LogicalStage], context: &Context) -> Self {
        let uses_now = origin.iter().any(|stage| stage.uses.has_any(Uses::NOW));
        let now_ms = if uses_now { context.now_ms() } else { 0 };
        Self { stages, collation: context.collation().cloned(), now_ms }
    }

    /// Returns the size of the stages and the collation.
    pub fn byte_len(&self) -> usize {
        self.stages.iter().chain(&self.collation).map(Document::byte_len).sum()
    }

    /// Returns a copy that shares no buffer.
    #[must_use]
    pub fn detach(&self) -> Self {
        let stages = self.stages.iter().map(Document::detach).collect();
        Self { stages, collation: self.collation.as_ref().map(Document::detach), ..*self }
    }
}

/// A query that is ready to run.
#[derive(Debug)]
pub struct PhysicalPlan {
    /// What each shard reads.
    pub scan: ScanPlan,
    /// What each shard does with that; `None` if it returns all of it.
    pub at_shard: Option<ShardStages>,
    /// How the results of the shards become one sequence; `None` without several shards.
    pub merge: Option<MergeOrder>,
    /// What the router does with that sequence.
    pub at_router: Vec<LogicalStage>,
    pub(super) source: Source,
    pub(super) sink: Option<Sink>,
    /// The names of the rules that have changed the plan.
    pub(super) applied: Vec<&'static str>,
}

impl PhysicalPlan {
    /// Returns whether the documents that the shards pass on all match the filter of the scan.
    pub fn shards_see_matches(&self) -> bool {
        self.at_router.first().and_then(LogicalStage::as_filter).is_none_or(Filter::is_empty)
    }

    /// Returns the plan in which the router runs all stages.
    pub(super) fn at_router(plan: LogicalPlan, layout: Layout, context: &Context) -> Self {
        let LogicalPlan { source, stages, sink, scan, applied, .. } = plan;
        let merge = (layout.shards > 1).then(|| layout.order.merge(&scan, context));
        Self { scan, at_shard: None, merge, at_router: stages, source, sink, applied }
    }
}
