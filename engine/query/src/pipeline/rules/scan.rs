//! Rules that fill in the [`ScanPlan`](crate::pipeline::ScanPlan). The stages stay as they are.

use millpond_bson::ValueRef;

use crate::{
    Context, Fields, Path, Result,
    pipeline::{
        logical::{self, IdSelection, LogicalPlan, LogicalStage},
        stage::{self, Stage},
    },
};

/// Offers the first `$match` to the indexes, and derives its ranges of `_id`.
pub(super) fn scan_filter(plan: &mut LogicalPlan, context: &Context) -> Result<bool> {
    let Some(first) = plan.stages.first() else { return Ok(false) };
    let Some(filter) = first.as_filter().filter(|it| !it.is_empty()) else { return Ok(false) };
    let ranges = filter.id_ranges(context)?;
    plan.scan.filter = first.argument.as_document().unwrap_or_default().to_document();
    (plan.scan.ids, plan.scan.id_ranges) = (IdSelection::of(&ranges), Some(ranges));
    Ok(true)
}

/// Offers the indexes a sort that only filters precede, and how many and which matches are needed.
pub(super) fn scan_order(plan: &mut LogicalPlan, _: &Context) -> Result<bool> {
    let rest = &plan.stages[logical::leading_filters(&plan.stages)..];
    (plan.scan.sort, plan.scan.limit) = match logical::leading_sort(rest) {
        Some((sort, limit)) => (Some(sort.clone()), limit),
        None if rest.first().is_some_and(|first| first.name == "$geoNear") => {
            let later =
                rest[0].operators.iter().position(|it| matches!(it, Stage::Sort(..))).map(|sort| {
                    rest[0].operators[sort + 1..].iter().chain(logical::operators(&rest[1..]))
                });
            // A shard would estimate the distance by other random matches.
            (None, later.and_then(stage::demand).filter(|_| plan.stages[0].is_deterministic()))
        }
        None => (None, stage::demand(logical::operators(rest))),
    };
    if let Some([Stage::Skip(count), ..]) =
        after_scan(plan).and_then(|it| Some(&it.first()?.operators[..]))
    {
        plan.scan.skip = *count;
    }
    let first = plan.stages.first().filter(|stage| stage.name == "$sample");
    plan.scan.sample =
        first.and_then(|it| it.argument.as_document()?.get("size")?.as_i64()?.try_into().ok());
    Ok(plan.scan.sort.is_some()
        || plan.scan.limit.is_some()
        || plan.scan.skip > 0
        || plan.scan.sample.is_some())
}

/// Returns the stages after the filter and the sort of the scan, unless the scan lacks one of those.
fn after_scan(plan: &LogicalPlan) -> Option<&[LogicalStage]> {
    let filters = logical::leading_filters(&plan.stages);
    let conditions = plan.stages[..filters]
        .iter()
        .filter_map(LogicalStage::as_filter)
        .filter(|it| !it.is_empty());
    (conditions.count() == usize::from(!plan.scan.filter.is_empty())).then_some(())?;
    let rest = &plan.stages[filters..];
    match rest.first() {
        Some(sort) if plan.scan.sort.is_some() => sort.as_sort().map(|_| &rest[1..]),
        _ => Some(rest),
    }
}

/// Lets an index skip the repetitions of a value: for `distinct`, and for a group by one field that
/// takes nothing else, or only from its first document by a sort.
pub(super) fn scan_distinct(plan: &mut LogicalPlan, _: &Context) -> Result<bool> {
    let key_of = |group: &LogicalStage| {
        let spec = group.argument.as_document().filter(|_| group.name == "$group")?;
        let is_first =
            |call: ValueRef<'_>| call.as_document().is_some_and(|it| it.contains_key("$first"));
        let mut others = spec.iter().filter(|(name, _)| *name != "_id");
        others.all(|(_, call)| plan.scan.sort.is_some() && is_first(call)).then_some(())?;
        Path::parse(spec.get("_id")?.as_str()?.strip_prefix('$').filter(|it| !it.starts_with('$'))?)
            .ok()
    };
    plan.scan.distinct =
        after_scan(plan).and_then(|rest| rest.first().map_or(plan.result_values.clone(), key_of));
    Ok(plan.scan.distinct.is_some())
}

/// Lists the fields that the query reads, so that an index which has them can replace the documents.
pub(super) fn scan_fields(plan: &mut LogicalPlan, _: &Context) -> Result<bool> {
    let stages = plan.stages.iter();
    plan.scan.fields = stages.rfold(plan.result_fields.clone(), |later, it| it.input_fields(later));
    Ok(plan.scan.fields != Fields::ALL)
}
