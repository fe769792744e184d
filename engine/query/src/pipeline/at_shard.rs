//! The parsed form of [`ShardStages`], which a shard uses for one page after another.

use std::ops::Range;

use millpond_bson::{Array, Document, Str, Timestamp};

use super::{
    Pipeline,
    logical::{self, LogicalPlan},
    physical::{Layout, PhysicalPlan, ShardStages},
    rules,
};
use crate::{
    Collator, Context, Effort, Fields, Filter, Result,
    batch::{Batch, Row, Top},
    index::Index,
};

/// The most columns that a batch is worth.
const COLUMNS_MAX: usize = 24;

/// What the stages after the filter need of its matches.
#[derive(Debug)]
enum Input {
    Documents,
    /// Only the documents that can be among the first of a sort.
    Top(Top),
    /// Only some fields, in any order.
    Fields,
}

/// The matches in a batch that have to be pushed or returned.
#[derive(Debug)]
pub enum Remaining {
    /// These documents stand for them.
    Documents(Vec<Document>),
    /// The stored documents of these rows.
    Rows(Vec<Row>),
}

/// A filter, which keeps no document and so can run on borrowed pages, and the stages after it.
#[derive(Debug)]
pub struct ShardPipeline {
    filter: Option<Filter>,
    /// The documents of this page that the filter has accepted.
    matches: u64,
    rest: Pipeline,
    input: Input,
    /// The fields that the filter and `input` read.
    columns: Fields,
    /// Whether the last stage of the request only lets the shard leave out fields. It does not run.
    may_narrow: bool,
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
        let narrowing = plan.stages.pop_if(|last| last.name == "$replaceWith").map(|it| it.reads());
        let may_narrow = narrowing.is_some();
        let top = logical::leading_sort(&plan.stages).filter(|_| plan.stages[0].only_sorts());
        let (input, mut columns) = match narrowing.or_else(|| logical::grouped_fields(&plan.stages))
        {
            Some(fields) => (Input::Fields, fields),
            None if let Some(top) = top.and_then(|(sort, count)| Top::new(sort, count?)) => {
                let field = top.field().clone();
                (Input::Top(top), Fields::from_iter([field]))
            }
            None => (Input::Documents, if has_filter { Fields::NONE } else { Fields::ALL }),
        };
        filter.iter().for_each(|filter| filter.add_reads(&mut columns));
        let plan = PhysicalPlan::at_router(plan, Layout::UNSTORED, &context);
        let rest = Pipeline::counting(plan, context);
        Ok(Self { filter, matches: 0, rest, input, columns, may_narrow })
    }

    /// Returns the fields that a batch must have, unless batches do not serve these stages.
    pub fn columns(&self) -> Option<&[Str]> {
        self.columns.names().filter(|names| names.len() <= COLUMNS_MAX)
    }

    /// Returns whether the [`columns`](Self::columns) are all that is needed of a match.
    pub fn needs_only_columns(&self) -> bool {
        matches!(self.input, Input::Fields)
    }

    /// Returns whether the whole document of every match is needed.
    pub fn needs_all_documents(&self) -> bool {
        matches!(self.input, Input::Documents)
    }

    /// Returns those of `rows` that the filter accepts, within a few milliseconds. Returns `None` if
    /// their documents have to be [tested](Self::accepts) one by one.
    pub fn select(&self, batch: &Batch, rows: Range<usize>) -> Option<Vec<Row>> {
        self.context().set_effort(Effort::Brief);
        let all = Filter::default();
        batch.matches(self.filter.as_ref().unwrap_or(&all), rows, self.context()).ok()
    }

    /// Takes rows that were [selected](Self::select), while the stages need input.
    pub fn take(&mut self, batch: &Batch, mut rows: Vec<Row>) -> Result<Remaining> {
        self.matches += rows.len() as u64;
        match &mut self.input {
            Input::Documents => {}
            Input::Top(top) => top.retain(batch, &mut rows, self.rest.context()),
            Input::Fields => {
                let is_taken = self.reduces() && self.rest.push_rows(batch, &rows)?;
                return Ok(Remaining::Documents(batch.documents(if is_taken {
                    &[]
                } else {
                    &rows
                })));
            }
        }
        Ok(Remaining::Rows(rows))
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

    /// Returns the number of results that each stage has had in this page, which has `results`.
    pub fn counts(&self, results: usize) -> Vec<u64> {
        let rest = self.rest.counts().into_iter().map(|counts| counts.returned);
        let matches = if self.reduces() { self.matches } else { results as u64 };
        let narrowed = self.may_narrow.then_some(matches);
        self.filter.iter().map(|_| matches).chain(rest).chain(narrowed).collect()
    }

    /// Prepares for the next page, after the stages have returned all results of this one. Returns
    /// `None` if a stage cannot run twice.
    pub fn restart(mut self) -> Option<Self> {
        self.matches = 0;
        if let Input::Top(top) = &mut self.input {
            top.clear();
        }
        self.rest.restart().then_some(self)
    }
}
