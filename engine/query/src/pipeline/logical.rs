//! A query as a list of parsed stages, and what each stage reports about itself.
//!
//! `parse` builds a [`LogicalPlan`], and the `rules` rewrite it. A rule asks the stages for their
//! properties. Each answer errs on the side that prevents a rewrite.

use millpond_bson::{Array, Document, Str, Value, doc, key::Direction};

use super::{
    group::Group,
    sink::Sink,
    source::Source,
    stage::{self, Stage},
    transform::Transform,
};
use crate::{
    Context, Fields, Filter, KeyRange, Path, Result, Sort, dependencies::Uses, vector::VectorSearch,
};

/// A parsed query, before it is divided between shards and router.
#[derive(Debug)]
pub struct LogicalPlan {
    pub(super) source: Source,
    /// All stages, with those that name the source and the sink.
    pub(super) stages: Vec<LogicalStage>,
    pub(super) sink: Option<Sink>,
    /// The fields of the results that the caller reads.
    pub(super) result_fields: Fields,
    /// The path whose different values are all that the caller reads.
    pub(super) result_values: Option<Path>,
    pub(super) scan: ScanPlan,
    /// The names of the rules that have changed the plan.
    pub(super) applied: Vec<&'static str>,
}

impl LogicalPlan {
    pub(super) fn new() -> Self {
        Self {
            source: Source::Collection,
            stages: Vec::new(),
            sink: None,
            result_fields: Fields::ALL,
            result_values: None,
            scan: ScanPlan::default(),
            applied: Vec::new(),
        }
    }

    /// Declares that the caller reads only these fields of the results.
    #[must_use]
    pub fn with_result_fields(self, result_fields: Fields) -> Self {
        Self { result_fields, ..self }
    }

    /// Declares that the caller reads only the different values at a path, if there is one.
    #[must_use]
    pub fn with_result_values(self, result_values: Option<Path>) -> Self {
        Self { result_values, ..self }
    }

    /// Returns where the input comes from.
    pub fn source(&self) -> &Source {
        &self.source
    }

    /// Returns where the caller has to write the results, if not to a cursor.
    pub fn sink(&self) -> Option<&Sink> {
        self.sink.as_ref()
    }

    /// Returns the stages in their order.
    pub fn stages(&self) -> &[LogicalStage] {
        &self.stages
    }

    /// Returns what the query needs of its collection.
    pub fn scan(&self) -> &ScanPlan {
        &self.scan
    }

    /// Returns sorted, disjoint ranges that hold the `_id` of all input. Call this only once.
    pub fn take_id_ranges(&mut self) -> Vec<KeyRange> {
        self.scan.id_ranges.take().unwrap_or_else(|| vec![KeyRange::all()])
    }

    /// Returns the parsed form of [`ScanPlan::filter`], unless that is empty.
    pub fn scan_filter(&self) -> Option<&Filter> {
        self.stages.first()?.as_filter().filter(|_| !self.scan.filter.is_empty())
    }

    /// Returns the leading `$vectorSearch`. It needs only the best documents of each shard.
    pub fn vector_search(&self) -> Option<&VectorSearch> {
        match self.stages.first()?.operators.first()? {
            Stage::Nearest(search) => Some(search),
            _ => None,
        }
    }

    /// Returns whether the query needs only the nearest matches, whose distance the shards estimate.
    pub fn needs_only_nearest(&self) -> bool {
        self.scan.limit.is_some() && self.scan_filter().is_some_and(|it| it.near().is_some())
    }

    /// Returns whether each result has the `_id` of an input.
    pub fn keeps_ids(&self) -> bool {
        self.stages.iter().rev().skip(usize::from(self.sink.is_some())).all(LogicalStage::keeps_id)
    }

    /// Returns whether a stage is a `$lookup` or a `$graphLookup`.
    pub fn has_joins(&self) -> bool {
        operators(&self.stages).any(|operator| matches!(operator, Stage::Join(_)))
    }

    /// Returns whether a stage keeps documents, as a sort, a group or a join does.
    pub fn is_buffering(&self) -> bool {
        operators(&self.stages).any(Stage::is_buffering)
    }

    /// Returns the memory of the stages beyond what their context has reserved.
    pub fn memory_bytes(&self) -> usize {
        let ranges = self.scan.id_ranges.as_deref().map_or(0, size_of_val);
        ranges + operators(&self.stages).map(Stage::memory_bytes).sum::<usize>()
    }

    /// Returns stages that parse to this plan, provided that only filters were rewritten.
    pub(super) fn to_specs(&self) -> Array {
        self.stages.iter().map(LogicalStage::spec).collect()
    }
}

/// What a query needs of its collection. A shard chooses an index by it.
#[derive(Debug)]
pub struct ScanPlan {
    /// A condition that all input which matters satisfies; empty for none.
    pub filter: Document,
    /// How many `_id`s that condition allows.
    pub ids: IdSelection,
    /// The order that makes a sort of the query unnecessary.
    pub sort: Option<Sort>,
    /// The number of matches, in that order or in that of a `$near`, after which the query ends.
    pub limit: Option<u64>,
    /// The number of matches, in that order, that the query drops unread.
    pub skip: u64,
    /// A path such that, of the matches with one value at it, only the first in that order matters.
    pub distinct: Option<Path>,
    /// The size of the `$sample` with which the query begins.
    pub sample: Option<u64>,
    /// The fields that the query reads.
    pub fields: Fields,
    /// `None` for all keys.
    pub(super) id_ranges: Option<Vec<KeyRange>>,
}

impl ScanPlan {
    /// Returns the direction of a scan by `_id` that has the order of [`sort`](Self::sort).
    pub fn id_direction(&self, context: &Context) -> Option<Direction> {
        self.sort.as_ref()?.id_direction(context)
    }
}

impl Default for ScanPlan {
    fn default() -> Self {
        Self {
            filter: Document::new(),
            ids: IdSelection::All,
            sort: None,
            limit: None,
            skip: 0,
            distinct: None,
            sample: None,
            fields: Fields::ALL,
            id_ranges: None,
        }
    }
}

/// The extent of ranges of `_id`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IdSelection {
    /// No `_id`.
    Nothing,
    /// One `_id`.
    One,
    /// Several, but not all.
    Ranges,
    /// Any `_id`.
    All,
}

impl IdSelection {
    /// Classifies sorted, disjoint ranges.
    pub fn of(ranges: &[KeyRange]) -> Self {
        match ranges {
            [] => Self::Nothing,
            [one] if one.as_point().is_some() => Self::One,
            [one] if one.is_all() => Self::All,
            _ => Self::Ranges,
        }
    }
}

/// One stage of a query: its text, in which it travels to a shard, and the operators that run it.
#[derive(Debug)]
pub struct LogicalStage {
    pub(super) name: Str,
    pub(super) argument: Value,
    /// Empty for a sink, and for a source that the caller supplies.
    pub(super) operators: Vec<Stage>,
    pub(super) uses: Uses,
}

impl LogicalStage {
    /// Runs `parse`, and notes what the operators use.
    pub(super) fn parse(
        name: Str,
        argument: Value,
        context: &Context,
        parse: impl FnOnce() -> Result<Vec<Stage>>,
    ) -> Result<Self> {
        let (operators, uses) = context.noting(parse);
        Ok(Self { name, argument, operators: operators?, uses })
    }

    /// Returns a stage that depends only on its input.
    pub(super) fn plain(name: &'static str, argument: impl Into<Value>, operator: Stage) -> Self {
        let (name, argument) = (Str::from_static(name), argument.into());
        Self { name, argument, operators: vec![operator], uses: Uses::default() }
    }

    pub(super) fn filter(spec: &Document, context: &Context) -> Result<Self> {
        let parse = || Ok(vec![Stage::Match(Filter::parse(spec, context)?)]);
        Self::parse(Str::from_static("$match"), spec.clone().into(), context, parse)
    }

    pub(super) fn group(spec: &Document, context: &Context) -> Result<Self> {
        let parse = || Ok(vec![Stage::Group(Box::new(Group::parse(spec, context)?))]);
        Self::parse(Str::from_static("$group"), spec.clone().into(), context, parse)
    }

    /// Returns the fields of its input that the stage examines. It may pass others on.
    pub fn reads(&self) -> Fields {
        let mut fields = Fields::NONE;
        self.add_reads(&mut fields);
        fields
    }

    fn add_reads(&self, fields: &mut Fields) {
        match &self.operators[..] {
            [Stage::Skip(_) | Stage::Limit(_) | Stage::Count(..)] => {}
            [Stage::Match(filter)] => filter.add_reads(fields),
            [Stage::Sort(sort, _)] => sort.add_reads(fields),
            [Stage::Group(group), ..] => group.add_reads(fields),
            [Stage::Unwind(unwind)] => unwind.paths().for_each(|path| fields.insert_path(path)),
            [Stage::Transform(Transform::Project(projection))] => projection.add_reads(fields),
            [Stage::Transform(Transform::Replace(root))] => root.add_reads(fields),
            _ => *fields = Fields::ALL,
        }
    }

    /// Returns the fields that the input must have, if only `later` are read of the results.
    pub(super) fn input_fields(&self, later: Fields) -> Fields {
        let passes_fields = match &self.operators[..] {
            [Stage::Count(..) | Stage::Transform(Transform::Replace(_))]
            | [Stage::Group(_), ..] => false,
            [Stage::Transform(Transform::Project(projection))] => projection.keeps_others(),
            _ => true,
        };
        let mut fields = if passes_fields { later } else { Fields::NONE };
        self.add_reads(&mut fields);
        fields
    }

    /// Returns whether the same input gives the same results throughout the query.
    pub fn is_deterministic(&self) -> bool {
        !self.uses.has_any(Uses::RANDOM)
    }

    /// Returns whether the results for one document do not depend on the other documents.
    pub fn is_per_document(&self) -> bool {
        use Stage::{Join, Match, Redact, Transform, Unwind};
        self.all(|it| matches!(it, Match(_) | Transform(_) | Unwind(_) | Redact(_) | Join(_)))
    }

    /// Returns whether each result comes from one input, and has its `_id`.
    pub fn keeps_id(&self) -> bool {
        self.keeps(b"_id")
    }

    /// Returns whether each result comes from one input, and has its top-level field `name`.
    pub fn keeps(&self, name: &[u8]) -> bool {
        self.all(|operator| match operator {
            Stage::Match(_) | Stage::Sort(..) | Stage::Skip(_) | Stage::Limit(_) => true,
            Stage::Transform(Transform::AttachMetadata | Transform::DetachMetadata) => true,
            Stage::Transform(Transform::Project(projection)) => projection.keeps(name),
            Stage::Unwind(unwind) => unwind.paths().all(|path| path.top() != name),
            Stage::Join(join) => join.written_paths().all(|path| path.top() != name),
            _ => false,
        })
    }

    /// Returns whether the stage returns all of its input, in another order.
    pub(super) fn only_sorts(&self) -> bool {
        self.name == "$sort"
    }

    /// Returns whether a shard gets the same results from the text of the stage as the router.
    pub(super) fn is_portable(&self) -> bool {
        !self.uses.has_any(Uses::RANDOM | Uses::ROUTER | Uses::METADATA | Uses::TEXT | Uses::NEAR)
    }

    fn all(&self, holds: impl Fn(&Stage) -> bool) -> bool {
        !self.operators.is_empty() && self.operators.iter().all(holds)
    }

    pub(super) fn as_filter(&self) -> Option<&Filter> {
        if let [Stage::Match(filter)] = &self.operators[..] { Some(filter) } else { None }
    }

    pub(super) fn into_filter(mut self) -> Option<Filter> {
        if let Some(Stage::Match(filter)) = self.operators.pop() { Some(filter) } else { None }
    }

    /// Returns the order of a stage that is only a sort, and carries no metadata.
    pub(super) fn as_sort(&self) -> Option<&Sort> {
        if let [Stage::Sort(sort, _)] = &self.operators[..] { Some(sort) } else { None }
    }

    pub(super) fn spec(&self) -> Document {
        doc! {(self.name.view()): &self.argument}
    }
}

/// Returns the operators of `stages` in their order.
pub(super) fn operators(stages: &[LogicalStage]) -> impl DoubleEndedIterator<Item = &Stage> {
    stages.iter().flat_map(|stage| &stage.operators)
}

/// Returns the number of filters with which `stages` begin.
pub(super) fn leading_filters(stages: &[LogicalStage]) -> usize {
    stages.iter().take_while(|stage| stage.as_filter().is_some()).count()
}

/// Returns a sort that only filters precede, and the number of its results that are needed.
pub(super) fn leading_sort(stages: &[LogicalStage]) -> Option<(&Sort, Option<u64>)> {
    let rest = &stages[leading_filters(stages)..];
    let [Stage::Sort(sort, _), later @ ..] = &rest.first()?.operators[..] else { return None };
    Some((sort, stage::demand(later.iter().chain(operators(&rest[1..])))))
}

/// Returns the fields that `stages` read, if they lead to a group or a count, and so do not depend on
/// the order of the fields either.
pub(super) fn grouped_fields(stages: &[LogicalStage]) -> Option<Fields> {
    let groups =
        |it: &LogicalStage| matches!(it.operators[..], [Stage::Group(_) | Stage::Count(..), ..]);
    let stages = &stages[..=stages.iter().position(groups)?];
    let fields = stages.iter().rfold(Fields::NONE, |later, stage| stage.input_fields(later));
    (fields != Fields::ALL && stages.iter().all(|it| it.reads() != Fields::ALL)).then_some(fields)
}
