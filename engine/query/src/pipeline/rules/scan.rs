//! Rules that fill in the [`ScanPlan`](crate::pipeline::ScanPlan). The stages stay as they are.

use crate::{
    Context, Fields, Result,
    pipeline::{
        logical::{self, IdSelection, LogicalPlan},
        stage,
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

/// Offers the indexes a sort that only filters precede, and the number of matches that are needed.
pub(super) fn scan_order(plan: &mut LogicalPlan, _: &Context) -> Result<bool> {
    let rest = &plan.stages[logical::leading_filters(&plan.stages)..];
    (plan.scan.sort, plan.scan.limit) = match logical::leading_sort(rest) {
        Some((sort, limit)) => (Some(sort.clone()), limit),
        None => (None, stage::demand(logical::operators(rest))),
    };
    Ok(plan.scan.sort.is_some() || plan.scan.limit.is_some())
}

/// Lists the fields that the query reads, so that an index which has them can replace the documents.
pub(super) fn scan_fields(plan: &mut LogicalPlan, _: &Context) -> Result<bool> {
    let stages = plan.stages.iter();
    plan.scan.fields = stages.rfold(plan.result_fields.clone(), |later, it| it.input_fields(later));
    Ok(plan.scan.fields != Fields::ALL)
}
