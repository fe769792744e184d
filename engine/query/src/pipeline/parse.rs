//! Turns the arguments of `aggregate` and `find` into a logical plan.

use millpond_bson::{Array, ArrayRef, Document, Number, Str, StrRef, Value, ValueRef, doc};

use super::{
    Pipeline,
    bucket::Buckets,
    bucket_auto::BucketAuto,
    densify::Densify,
    facet::Facet,
    fill::Fill,
    geo_near,
    group::Group,
    join::{Checked, Join, Union},
    keyed,
    logical::{self, LogicalPlan, LogicalStage},
    options,
    redact::Redact,
    rules::Rules,
    scores::Treatment,
    search,
    sink::Sink,
    sorter::Sorter,
    source::Source,
    stage::Stage,
    transform::Transform,
    unwind::Unwind,
    window::{Window, WindowStages},
};
use crate::{
    Context, Error, Expression, Filter, Projection, Result, Sort,
    argument::lenient_integer,
    dependencies::Uses,
    error::fail,
    expression::syntax::{self, Signature, required},
};

/// The arguments of `find`. An empty document means that the argument is not given.
#[derive(Clone, Debug, Default)]
pub struct Find {
    /// The condition on the documents.
    pub filter: Document,
    /// The order of the results.
    pub sort: Document,
    /// The fields of the results.
    pub projection: Document,
    /// The number of results to skip.
    pub skip: u64,
    /// The largest number of results after those skipped.
    pub limit: Option<u64>,
}

impl Find {
    /// Returns the stages of an aggregation that does the same. They ignore a sort by `$natural`.
    pub fn stages(&self) -> impl Iterator<Item = Document> {
        let count = |count: u64| i64::try_from(count).unwrap_or(i64::MAX);
        let is_sorted = self.sort.len() > usize::from(self.sort.contains_key("$natural"));
        let stages = [
            (!self.filter.is_empty()).then(|| doc! {"$match": self.filter}),
            is_sorted.then(|| doc! {"$sort": self.sort}),
            (self.skip > 0).then(|| doc! {"$skip": count(self.skip)}),
            self.limit.map(|limit| doc! {"$limit": count(limit)}),
            (!self.projection.is_empty()).then(|| doc! {"$project": self.projection}),
        ];
        stages.into_iter().flatten()
    }
}

const SPLIT: &str = "$changeStreamSplitLargeEvent";
const SKIP_PURGED: &str = "$changeStreamSkipPurged";

impl LogicalPlan {
    /// Parses the arguments of `find`.
    pub fn find(find: &Find, context: &Context) -> Result<Self> {
        let _evaluation = context.begin();
        let filter = LogicalStage::filter(&find.filter, context)?;
        let near =
            filter.as_filter().map(|it| geo_near::after_filter(it, find.sort.is_empty(), context));
        let near = near.transpose()?.flatten();
        let (projection, uses) =
            context.noting(|| Projection::parse_find(&find.projection, &find.filter, context));
        let projection = projection?.map(|it| Stage::Transform(Transform::Project(it)));
        let sort = Sort::parse_find(&find.sort)?.map(|sort| {
            let parse = || {
                let sort = Stage::sort(sort.with_provided_scores(context)?);
                Ok(search::with_metadata(sort, context))
            };
            LogicalStage::parse(Str::from_static("$sort"), find.sort.clone().into(), context, parse)
        });
        let number = |count: u64| Number::narrowest(i64::try_from(count).unwrap_or(i64::MAX));
        let stages = [
            filter.as_filter().is_some_and(|filter| !filter.is_empty()).then_some(filter),
            near,
            sort.transpose()?,
            (find.skip > 0)
                .then(|| LogicalStage::plain("$skip", number(find.skip), Stage::Skip(find.skip))),
            find.limit
                .map(|count| LogicalStage::plain("$limit", number(count), Stage::limit(count))),
            // Its text is not that of a `$project`, and may refer to the filter.
            projection.map(|operator| LogicalStage {
                uses: uses | Uses::ROUTER,
                ..LogicalStage::plain("$project", find.projection.clone(), operator)
            }),
        ];
        Ok(Self { stages: stages.into_iter().flatten().collect(), ..Self::new() })
    }

    /// Parses the stages of `aggregate`, of which there are at most 1000.
    pub fn aggregate(specs: ArrayRef<'_>, context: &Context) -> Result<Self> {
        let _evaluation = context.begin();
        let mut plan = Self::new();
        for (position, (name, spec)) in options::stages(specs)?.into_iter().enumerate() {
            let treatment = Treatment::of(&name);
            if position > 0 {
                search::check_later(name, spec)?;
            }
            if treatment == Treatment::Loses {
                context.metadata().clear();
            }
            if plan.sink.is_some() {
                fail!(40601, "$out and $merge can only be the last stage of a pipeline");
            } else if matches!(&plan.source, Source::ChangeStream(it) if it.splits_events) {
                fail!(7182802, "{SPLIT} can only be the last stage of a pipeline");
            } else if name == SPLIT || name == SKIP_PURGED {
                let Source::ChangeStream(stream) = &mut plan.source else {
                    fail!(7182804, "{name} can only be used in a change stream")
                };
                if spec.as_document().is_none_or(|it| !it.is_empty()) {
                    fail!(7182800, "{name} requires an empty object");
                }
                stream.splits_events = name == SPLIT;
                stream.skips_purged |= name == SKIP_PURGED;
            } else if name == "$geoNear" {
                plan.stages.extend(geo_near::parse(spec, context)?);
            } else if name == "$sortByCount" {
                plan.stages.extend(sort_by_count(spec, context)?);
            } else {
                let parse = || operators(name, spec, &mut plan, context);
                let stage = LogicalStage::parse(name.into(), spec.to_value(), context, parse)?;
                plan.stages.push(stage);
            }
            if treatment == Treatment::Consumes {
                context.metadata().clear();
            }
            let has_tokens = matches!(&plan.source, Source::ChangeStream(it) if it.oplog.is_none());
            if has_tokens && !maps_each_document(&plan) {
                fail!(20, "{name} cannot follow $changeStream");
            }
        }
        Ok(plan)
    }
}

/// Returns the operators of the next stage of `plan`, and notes a source or a sink there.
fn operators(
    name: StrRef<'_>,
    spec: ValueRef<'_>,
    plan: &mut LogicalPlan,
    context: &Context,
) -> Result<Vec<Stage>> {
    if let Some(source) = Source::parse(&name, spec)? {
        if !plan.stages.is_empty() {
            fail!(40602, "{name} can only be the first stage of a pipeline");
        }
        plan.source = source;
        match plan.source {
            Source::Documents => Ok(vec![documents(spec, context)?]),
            Source::RankFusion => search::fusion(spec, check_nested, context),
            _ => Ok(Vec::new()),
        }
    } else if let Some(sink) = Sink::parse(&name, spec, context)? {
        plan.sink = Some(sink);
        Ok(Vec::new())
    } else if let Some(stages) = composite(&name, spec, context)? {
        Ok(stages)
    } else if name == "$vectorSearch" {
        search::nearest(spec, context)
    } else if Treatment::of(&name) == Treatment::Reorders {
        Ok(search::with_metadata(stage(name, spec, context)?, context))
    } else {
        Ok(vec![stage(name, spec, context)?])
    }
}

/// Whether each input gives at most one result, and does so before the next input.
fn maps_each_document(plan: &LogicalPlan) -> bool {
    let maps = |it: &Stage| matches!(it, Stage::Match(_) | Stage::Transform(_) | Stage::Redact(_));
    plan.sink.is_none() && logical::operators(&plan.stages).all(maps)
}

fn stage(name: StrRef<'_>, spec: ValueRef<'_>, context: &Context) -> Result<Stage> {
    let refuse =
        |code, expected| Error::new(code, format!("{name} requires {expected}, found {spec}"));
    let document = |code: i32| match spec {
        ValueRef::Document(fields) => Ok(fields.to_document()),
        _ => Err(refuse(code, "an object")),
    };
    let number = |code: i32| match spec.as_i64() {
        Some(count @ 0..) => Ok(count as u64),
        _ => Err(refuse(code, "an integer that is not negative")),
    };
    Ok(match name.as_bytes() {
        b"$match" => match Filter::parse(&document(15959)?, context)? {
            filter if filter.near().is_none() => Stage::Match(filter),
            _ => fail!(5626500, "$near is not allowed in this context; use $geoNear"),
        },
        b"$sort" => Stage::sort(options::parse_sort(&document(15973)?, context)?),
        b"$group" => Stage::Group(Box::new(Group::parse(&document(15947)?, context)?)),
        b"$skip" => Stage::Skip(number(5107200)?),
        b"$limit" if spec.as_i64() == Some(0) => return Err(refuse(15958, "a positive number")),
        b"$limit" => Stage::limit(number(5107201)?),
        b"$unwind" => Stage::Unwind(Box::new(Unwind::parse(spec)?)),
        b"$lookup" => Stage::Join(Join::lookup(spec, check_nested, context)?),
        b"$graphLookup" => Stage::Join(Join::graph(spec, check_nested, context)?),
        b"$unionWith" => Stage::Union(Union::parse(spec, check_nested, context)?),
        b"$redact" => Stage::Redact(Redact::parse(spec, context)?),
        b"$bucket" => bucket(spec, context)?,
        b"$facet" => facet(spec, context)?,
        b"$count" => count(spec)?,
        b"$sample" => sample(spec, context)?,
        _ => match Transform::parse(&name, spec, context)? {
            Some(transform) => Stage::Transform(transform),
            None => fail!(115, "the stage {name} is not supported yet"),
        },
    })
}

fn check_nested(specs: ArrayRef<'_>, context: &Context) -> Result<Checked> {
    let plan = Rules::ALL.rewrite_text(LogicalPlan::aggregate(specs, context)?, context)?;
    let stages = if plan.applied.is_empty() { specs.to_array() } else { plan.to_specs() };
    Ok(Checked { source: plan.source, stages })
}

/// Parses a stage that consists of several. Returns `None` if `name` is another one.
fn composite(name: &[u8], spec: ValueRef<'_>, context: &Context) -> Result<Option<Vec<Stage>>> {
    Ok(Some(match name {
        b"$setWindowFields" => window(spec, context)?,
        b"$fill" => fill(spec, context)?,
        b"$bucketAuto" => {
            let (keyer, buckets) = BucketAuto::parse(spec, context)?;
            let sort = Stage::sort(keyed::sort(None)?);
            vec![Stage::Keyer(keyer), sort, Stage::BucketAuto(Box::new(buckets))]
        }
        b"$densify" => {
            let (sort, densify) = Densify::parse(spec, context)?;
            vec![Stage::sort(sort), Stage::Densify(Box::new(densify))]
        }
        _ => return Ok(None),
    }))
}

fn window(spec: ValueRef<'_>, context: &Context) -> Result<Vec<Stage>> {
    let WindowStages { keyer, sort, window } = Window::parse(spec, context)?;
    let window = Stage::Window(Box::new(window));
    Ok([keyer.map(Stage::Keyer), sort.map(Stage::sort), Some(window)]
        .into_iter()
        .flatten()
        .collect())
}

fn fill(spec: ValueRef<'_>, context: &Context) -> Result<Vec<Stage>> {
    let fill = Fill::parse(spec, context)?;
    let mut stages = fill.window.map_or(Ok(Vec::new()), |spec| window((&spec).into(), context))?;
    if let Some(spec) = &fill.set {
        let set = Projection::add_fields(spec.into(), context)?;
        stages.push(Stage::Transform(Transform::Project(set)));
    }
    Ok(stages)
}

fn bucket(spec: ValueRef<'_>, context: &Context) -> Result<Stage> {
    let (buckets, group) = Buckets::parse(spec, context)?;
    Ok(Stage::Group(Box::new(Group::parse(&group, context)?.with_buckets(buckets))))
}

fn facet(spec: ValueRef<'_>, context: &Context) -> Result<Stage> {
    let metadata = context.metadata().all();
    let build = |stages: ArrayRef<'_>| {
        context.metadata().set(metadata.clone());
        let plan = Rules::ALL.unstored(LogicalPlan::aggregate(stages, context)?, context)?;
        Ok(Pipeline::new(plan, context.for_branch()?))
    };
    Ok(Stage::Facet(Box::new(Facet::parse(spec, build, context)?)))
}

fn documents(spec: ValueRef<'_>, context: &Context) -> Result<Stage> {
    let expression = Expression::compile(spec, context)?;
    if context.is_checking() && expression.as_constant().is_none() {
        return Ok(Stage::Documents(Array::new().into_iter()));
    }
    let Some(Value::Array(items)) = expression.evaluate(&Document::new(), context)? else {
        fail!(5858203, "$documents requires an array, found {spec}");
    };
    if expression.as_constant().is_none() {
        context.reserve(items.byte_len())?;
    }
    Ok(Stage::Documents(items.into_iter()))
}

fn count(spec: ValueRef<'_>) -> Result<Stage> {
    let code = match spec.as_string() {
        None => 40156,
        Some(name) if name.is_empty() => 40157,
        Some(name) if name.starts_with(b"$") => 40158,
        Some(name) if name.contains(&0) => 40159,
        Some(name) if name.contains(&b'.') => 40160,
        Some(name) if name == "_id" => 9039800,
        Some(name) => return Ok(Stage::Count(name.into(), 0)),
    };
    fail!(code, "$count requires a plain field name other than _id, found {spec}")
}

fn sample(spec: ValueRef<'_>, context: &Context) -> Result<Stage> {
    const SAMPLE: Signature = Signature::new(28745, 28748, &[required("size", 28749)]);
    context.note(Uses::RANDOM);
    let [size] = SAMPLE.arguments("$sample", spec)?;
    match size.and_then(lenient_integer) {
        Some(size @ 1..) => Ok(Stage::Sample(Sorter::smallest(size as u64))),
        Some(_) => fail!(28747, "the size of $sample must be positive"),
        None => fail!(28746, "the size of $sample must be a number"),
    }
}

fn sort_by_count(spec: ValueRef<'_>, context: &Context) -> Result<[LogicalStage; 2]> {
    let (is_valid, code) = match spec {
        ValueRef::Document(_) => (syntax::is_call(spec), 40147),
        ValueRef::String(path) => (path.starts_with(b"$"), 40148),
        _ => (false, 40149),
    };
    if !is_valid {
        fail!(code, "$sortByCount requires a field path or an operator, found {spec}");
    }
    let group = LogicalStage::group(&doc! {"_id": spec, "count": {"$sum": 1}}, context)?;
    let order = doc! {"count": -1};
    let sort = Stage::sort(Sort::parse(&order)?);
    Ok([group, LogicalStage::plain("$sort", order, sort)])
}
