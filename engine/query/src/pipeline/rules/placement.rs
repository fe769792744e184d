//! Rules that take work from the router. At most one of them makes the shards reduce pages.
//!
//! The only shard of a query gets a group or a sort only where columns pay for doing that work twice,
//! and where its stages, which cannot spill, do not multiply their input.

use millpond_bson::{Document, Str, doc, key::Direction};

use crate::{
    Context, Fields, Filter, Path, Projection, Result,
    dependencies::Uses,
    filter::{Node, Predicate},
    pipeline::{
        logical::{self, IdSelection, LogicalStage},
        physical::{Layout, MergeOrder, PhysicalPlan, ScanKind, ScanOrder, ShardStages},
        stage::Stage,
        transform::Transform,
    },
};

/// Larger stages are not worth sending with the request for every page.
const SENT_BYTES_MAX: usize = 16 << 10;
/// A page rarely has more documents, so a higher limit would remove none.
const TOP_MAX: u64 = 10_000;
/// With a higher limit, a page of the only shard ends before its first results are known.
const ONE_SHARD_TOP_MAX: u64 = 500;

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

/// Removes a `$text` that every entry of its index satisfies, from a query that needs no scores.
pub(super) fn text_by_index(
    plan: &mut PhysicalPlan,
    layout: Layout,
    context: &Context,
) -> Result<bool> {
    let Some((first, later)) = plan.at_router.split_first() else { return Ok(false) };
    let is_decided =
        |node: &Node| matches!(node, Node::Text(search) if search.is_decided_by_keys());
    let spec = first.argument.as_document().filter(|spec| spec.contains_key("$text"));
    let uses_scores = first.uses.has_any(Uses::METADATA)
        || later.iter().any(|it| it.uses.has_any(Uses::METADATA) || it.name == "$facet");
    match spec.zip(first.as_filter()) {
        Some((spec, filter))
            if layout.kind == ScanKind::Index
                && !uses_scores
                && filter.root().conjuncts().iter().any(is_decided)
                && spec.byte_len() <= SENT_BYTES_MAX =>
        {
            let rest = spec.iter().filter(|(name, _)| *name != "$text").collect();
            plan.at_router[0] = LogicalStage::filter(&rest, context)?;
            Ok(true)
        }
        _ => Ok(false),
    }
}

/// Lets the shards run the stages up to the first group, and return partial groups, if these do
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
    let (last, earlier) = (&sent[index], &sent[..index]);
    let takes_columns = layout.kind == ScanKind::Documents
        && matches!(&last.operators[..], [Stage::Group(group)] if group.takes_columns());
    let only_counts = match &last.operators[..] {
        [Stage::Group(group)] => group.takes_columns() && last.reads() == Fields::NONE,
        _ => true,
    };
    let between = &earlier[logical::leading_filters(earlier)..];
    let computes_columns = |stage: &LogicalStage| matches!(&stage.operators[..], [Stage::Transform(Transform::Project(it))] if it.takes_columns());
    let pays = match between {
        [] => takes_columns || only_counts,
        _ => takes_columns && last.reads() != Fields::ALL && between.iter().all(computes_columns),
    };
    if layout.shards == 1 && !pays {
        return Ok(false);
    }
    let (partial, merging) = match &last.operators[..] {
        [Stage::Group(group)] if let Some((partial, merge)) = group.split() => {
            (doc! {"$group": partial}, vec![LogicalStage::group(&merge, context)?])
        }
        [Stage::Count(name, _)] => (doc! {"$count": "n"}, sum_of_counts(name, context)?),
        _ => return Ok(false),
    };
    let stages = specs(earlier).chain([partial]).collect();
    plan.at_shard = Some(ShardStages::new(stages, sent, context));
    plan.merge = (layout.shards > 1).then_some(MergeOrder::Any);
    plan.at_router.splice(..=index, merging);
    Ok(true)
}

fn sum_of_counts(name: &Str, context: &Context) -> Result<Vec<LogicalStage>> {
    let sum = LogicalStage::group(&doc! {"_id": null, (name.view()): {"$sum": "$n"}}, context)?;
    let unset = Transform::Project(Projection::unset("_id".into(), context)?);
    Ok(vec![sum, LogicalStage::plain("$unset", "_id", Stage::Transform(unset))])
}

/// Lets the shards drop the documents that cannot pass a leading sort and its limit. The others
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
    let pays =
        layout.shards > 1 || layout.kind == ScanKind::Documents && count <= ONE_SHARD_TOP_MAX;
    if !pays || !can_send(sent) || sort.fields().is_empty() {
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

/// Lets the shards leave out the fields that no stage up to the first group reads.
pub(super) fn fields_at_shard(
    plan: &mut PhysicalPlan,
    layout: Layout,
    context: &Context,
) -> Result<bool> {
    let sent = plan.at_shard.as_ref().map_or(&[][..], |it| &it.stages);
    let applies = layout.kind == ScanKind::Documents
        && plan.scan.ids != IdSelection::One
        && sent.iter().all(|stage| stage.contains_key("$match"));
    let Some(mut fields) = logical::grouped_fields(&plan.at_router).filter(|_| applies) else {
        return Ok(false);
    };
    // A merge, also that of the parts of a split shard, goes by `_id`.
    fields.insert(&Str::from_static("_id"));
    let names = fields.names().unwrap_or_default();
    let bytes: usize = names.iter().map(|name| name.len()).sum();
    if names.is_empty() || bytes > SENT_BYTES_MAX || names.iter().any(|it| Path::parse(it).is_err())
    {
        return Ok(false);
    }
    let copy = |name: &Str| (name.clone(), Str::from(&[b"$", name.as_bytes()].concat()[..]));
    let stage = doc! {"$replaceWith": names.iter().map(copy).collect::<Document>()};
    plan.at_shard
        .get_or_insert_with(|| ShardStages::new(Vec::new(), &[], context))
        .stages
        .push(stage);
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
    let is_small = plan.scan.ids == IdSelection::One || layout.kind == ScanKind::Other;
    match layout.order {
        _ if plan.at_shard.is_some() || layout.repeats || layout.shards == 1 && is_small => None,
        ScanOrder::Natural(direction) => Some(direction),
        ScanOrder::Id(_) | ScanOrder::Sorted => None,
    }
}

fn can_send(stages: &[LogicalStage]) -> bool {
    stages.iter().all(LogicalStage::is_portable)
        && stages.iter().map(|stage| stage.argument.byte_len()).sum::<usize>() <= SENT_BYTES_MAX
}

fn specs(stages: &[LogicalStage]) -> impl Iterator<Item = Document> {
    stages.iter().map(LogicalStage::spec)
}
