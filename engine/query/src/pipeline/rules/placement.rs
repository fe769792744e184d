//! Rules that take work from the router. At most one of them gives stages to the shards.

use millpond_bson::{Document, Str, doc, key::Direction};

use crate::{
    Context, Filter, Projection, Result,
    filter::{Node, Predicate},
    pipeline::{
        logical::{self, IdSelection, LogicalStage},
        physical::{Layout, MergeOrder, PhysicalPlan, ScanOrder, ShardStages},
        stage::Stage,
        transform::Transform,
    },
};

/// Larger stages are not worth sending with the request for every page.
const SENT_BYTES_MAX: usize = 16 << 10;
/// A page rarely has more documents, so a higher limit would remove none.
const TOP_MAX: u64 = 10_000;

/// Removes the sort whose order the scan has.
pub(super) fn sort_by_scan(plan: &mut PhysicalPlan, layout: Layout, _: &Context) -> Result<bool> {
    if plan.scan.sort.is_none() || matches!(layout.order, ScanOrder::Natural(_)) {
        return Ok(false);
    }
    let index = logical::leading_filters(&plan.at_router);
    plan.at_router[index].operators.remove(0);
    if plan.at_router[index].operators.is_empty() {
        plan.at_router.remove(index);
    }
    Ok(true)
}

/// Lets several shards run the stages up to the first group, and return partial groups, if these do
/// not depend on the order of their input.
pub(super) fn groups_at_shards(
    plan: &mut PhysicalPlan,
    layout: Layout,
    context: &Context,
) -> Result<bool> {
    if reducible_order(plan, layout).is_none() {
        return Ok(false);
    }
    let index = plan.at_router.iter().take_while(|stage| stage.is_per_document()).count();
    let Some(sent) = plan.at_router.get(..=index).filter(|sent| can_send(sent)) else {
        return Ok(false);
    };
    let (partial, merging) = match &sent[index].operators[..] {
        [Stage::Group(group)] if let Some((partial, merge)) = group.split() => {
            (doc! {"$group": partial}, vec![LogicalStage::group(&merge, context)?])
        }
        [Stage::Count(name, _)] => (doc! {"$count": "n"}, sum_of_counts(name, context)?),
        _ => return Ok(false),
    };
    let stages = specs(&sent[..index]).chain([partial]).collect();
    plan.at_shard = Some(ShardStages::new(stages, sent, context));
    plan.merge = Some(MergeOrder::Any);
    plan.at_router.splice(..=index, merging);
    Ok(true)
}

fn sum_of_counts(name: &Str, context: &Context) -> Result<Vec<LogicalStage>> {
    let sum = LogicalStage::group(&doc! {"_id": null, (name.view()): {"$sum": "$n"}}, context)?;
    let unset = Transform::Project(Projection::unset("_id".into(), context)?);
    Ok(vec![sum, LogicalStage::plain("$unset", "_id", Stage::Transform(unset))])
}

/// Lets several shards drop the documents that cannot pass a leading sort and its limit. The others
/// stay whole, and return to the order of the merge.
pub(super) fn top_at_shards(
    plan: &mut PhysicalPlan,
    layout: Layout,
    context: &Context,
) -> Result<bool> {
    let (Some(direction), Some((sort, Some(count @ 1..=TOP_MAX)))) =
        (reducible_order(plan, layout), logical::leading_sort(&plan.at_router))
    else {
        return Ok(false);
    };
    let filters = logical::leading_filters(&plan.at_router);
    let sent = &plan.at_router[..=filters];
    if !can_send(sent) || sort.fields().is_empty() {
        return Ok(false);
    }
    let by_id = if direction == Direction::Ascending { 1 } else { -1 };
    let top = [
        doc! {"$sort": sort.to_spec()},
        doc! {"$limit": count as i64},
        doc! {"$sort": {"_id": by_id}},
    ];
    let stages = specs(&sent[..filters]).chain(top).collect();
    plan.at_shard = Some(ShardStages::new(stages, sent, context));
    plan.at_router.drain(..filters);
    Ok(true)
}

/// Lets any number of shards apply the first `$match`, so that they copy and return only matches.
pub(super) fn filter_at_shard(
    plan: &mut PhysicalPlan,
    layout: Layout,
    context: &Context,
) -> Result<bool> {
    let sent = plan.at_router.get(..1).filter(|_| plan.at_shard.is_none()).unwrap_or_default();
    let Some(filter) = sent.first().and_then(LogicalStage::as_filter) else { return Ok(false) };
    // A second parse would cost more than it saves.
    let drops_little = filter.is_empty()
        || plan.scan.ids == IdSelection::One
        || layout.shards == 1 && context.collation().is_none() && is_only_id_ranges(filter);
    // A merge reads ahead at each shard, and would fail on documents that the query never needs.
    if drops_little || !can_send(sent) || filter.may_fail() {
        return Ok(false);
    }
    plan.at_shard = Some(ShardStages::new(specs(sent).collect(), sent, context));
    plan.at_router.remove(0);
    Ok(true)
}

/// Returns whether the ranges of `_id` that a filter implies hold only matches.
fn is_only_id_ranges(filter: &Filter) -> bool {
    filter.root().conjuncts().iter().all(|condition| match condition {
        Node::Field(path, Predicate::Compare(..)) => path.is_id(),
        Node::Field(path, Predicate::In(_, patterns)) => path.is_id() && patterns.is_empty(),
        _ => false,
    })
}

/// Returns the direction of the merge, if the shards may replace the documents of each page.
fn reducible_order(plan: &PhysicalPlan, layout: Layout) -> Option<Direction> {
    match plan.merge {
        Some(MergeOrder::Natural(direction)) if plan.at_shard.is_none() && !layout.repeats => {
            Some(direction)
        }
        _ => None,
    }
}

fn can_send(stages: &[LogicalStage]) -> bool {
    stages.iter().all(LogicalStage::is_portable)
        && stages.iter().map(|stage| stage.argument.byte_len()).sum::<usize>() <= SENT_BYTES_MAX
}

fn specs(stages: &[LogicalStage]) -> impl Iterator<Item = Document> {
    stages.iter().map(LogicalStage::spec)
}
