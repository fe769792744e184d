//! Rules that bring conditions to the first stage, where an index can serve them.

use std::mem;

use millpond_bson::{Document, DocumentRef, Value, ValueRef, doc};

use crate::{
    Context, Filter, Result,
    dependencies::Uses,
    filter::{Comparison, Node},
    pipeline::{
        logical::{LogicalPlan, LogicalStage},
        stage::Stage,
    },
};

/// A larger pipeline or filter is not rewritten.
const BYTES_MAX: usize = 32 << 10;
/// The most conditions of a pipeline that are moved, and that are added.
const CONDITIONS_MAX: usize = 64;

/// Moves each condition of a `$match` ahead of the stages that keep its fields. It joins the
/// `$match` at which it arrives.
pub(super) fn early_filters(plan: &mut LogicalPlan, context: &Context) -> Result<bool> {
    let has_later_filter = plan.stages.iter().skip(1).any(|stage| stage.as_filter().is_some());
    if !has_later_filter || plan.stages.iter().map(bytes_of).sum::<usize>() > BYTES_MAX {
        return Ok(false);
    }
    let (mut done, mut moves_left) = (Vec::with_capacity(plan.stages.len()), CONDITIONS_MAX);
    for stage in mem::take(&mut plan.stages) {
        let follows_passable = done.last().is_some_and(is_passable);
        if stage.as_filter().is_none() || !follows_passable || moves_left == 0 {
            done.push(stage);
            continue;
        }
        let parts = split(&stage, context)?;
        let (before, mut stays) = (moves_left, Vec::new());
        let (whole, conditions) =
            if parts.len() > 1 { (Some(stage), parts) } else { (None, vec![stage]) };
        for condition in conditions {
            let Some(place) =
                earliest_place(&condition, &done, context)?.filter(|_| moves_left > 0)
            else {
                stays.push(condition);
                continue;
            };
            moves_left -= 1;
            match done[place].as_filter() {
                Some(_) => add_to_filter(&mut done[place], vec![condition], context)?,
                None => done.insert(place, condition),
            }
        }
        if let Some(whole) = whole.filter(|_| moves_left == before) {
            done.push(whole);
        } else if !stays.is_empty() {
            let mut rest = stays.remove(0);
            add_to_filter(&mut rest, stays, context)?;
            done.push(rest);
        }
    }
    plan.stages = done;
    Ok(moves_left < CONDITIONS_MAX)
}

/// Repeats the conditions on a field that a stage has only copied from another, or has grouped by,
/// before that stage and under the other name.
pub(super) fn filters_past_renames(plan: &mut LogicalPlan, context: &Context) -> Result<bool> {
    let (mut index, mut added) = (plan.stages.len(), 0);
    while index > 1 && added < CONDITIONS_MAX {
        index -= 1;
        let (source, filter) = (&plan.stages[index - 1], &plan.stages[index]);
        if filter.as_filter().is_none() || bytes_of(filter) > BYTES_MAX {
            continue;
        }
        let mut conjuncts = Vec::new();
        add_conjuncts(filter.argument.as_document().unwrap_or_default(), &mut conjuncts);
        let renamed =
            conjuncts.iter().take(CONDITIONS_MAX).filter_map(|it| before_rename(it, source));
        let renamed = Vec::from_iter(renamed);
        if !renamed.is_empty() {
            added += renamed.len();
            plan.stages.insert(index - 1, LogicalStage::filter(&doc! {"$and": renamed}, context)?);
        }
    }
    if added > 0 {
        early_filters(plan, context)?;
    }
    Ok(added > 0)
}

/// Returns what a condition on one field of the results of `stage` requires of its input.
fn before_rename(condition: &Document, stage: &LogicalStage) -> Option<Document> {
    let (path, test) = condition.first()?;
    let (name, rest) =
        path.as_str()?.split_at(path.iter().position(|it| *it == b'.').unwrap_or(path.len()));
    let is_kept = match stage.name.as_str()? {
        "$project" | "$set" | "$addFields" => true,
        // A group has values that compare as equal, and takes a missing one for null.
        "$group" => name == "_id" && rest.is_empty() && only_compares(test),
        _ => false,
    };
    let old =
        stage.argument.as_document().filter(|_| is_kept)?.get(name)?.as_str()?.strip_prefix('$')?;
    (!old.contains(['.', '$'])).then(|| doc! {(format!("{old}{rest}")): test})
}

/// Returns whether the test of a field only compares it with plain values other than null.
fn only_compares(test: ValueRef<'_>) -> bool {
    let is_plain = |value: ValueRef<'_>| !value.is_nullish() && compares_alike(&value.to_value());
    let Some(operators) = test.as_document() else { return is_plain(test) };
    !operators.is_empty()
        && operators.iter().all(|(name, operand)| match name.as_bytes() {
            b"$eq" | b"$gt" | b"$gte" | b"$lt" | b"$lte" => is_plain(operand),
            b"$in" => operand.as_array().is_some_and(|all| all.iter().all(is_plain)),
            _ => false,
        })
}

/// Moves any `$match` ahead of the sorts that it follows, also one that can fail.
pub(super) fn filters_before_sorts(plan: &mut LogicalPlan, _: &Context) -> Result<bool> {
    let (mut first_sort, mut has_changed) = (0, false);
    for index in 0..plan.stages.len() {
        if plan.stages[index].as_filter().is_some() {
            has_changed |= first_sort < index;
            plan.stages[first_sort..=index].rotate_right(1);
            first_sort += 1;
        } else if plan.stages[index].as_sort().is_none() {
            first_sort = index + 1;
        }
    }
    Ok(has_changed)
}

/// Adds `{field: {$eq: value}}` to the first `$match` for each `$expr` of it that requires a field
/// to equal a constant.
pub(super) fn implied_conditions(plan: &mut LogicalPlan, context: &Context) -> Result<bool> {
    let first = plan.stages.first_mut().filter(|first| bytes_of(first) <= BYTES_MAX);
    let Some(first) = first else { return Ok(false) };
    let conditions = first.as_filter().map(|filter| filter.root().conditions()).unwrap_or_default();
    let equalities = conditions.iter().filter_map(|condition| match condition {
        Node::Bound(path, Comparison::Eq, value) => Some((path.parts(), value)),
        _ => None,
    });
    let mut implied = Vec::new();
    for (path, value) in equalities.take(CONDITIONS_MAX) {
        let mut fixed = conditions.iter().copied().filter_map(Node::as_equality);
        if compares_alike(value) && !fixed.any(|(other, _)| other.parts() == path) {
            implied
                .push(LogicalStage::filter(&doc! {(path.join(&b'.')): {"$eq": value}}, context)?);
        }
    }
    let has_changed = !implied.is_empty();
    add_to_filter(first, implied, context).map(|()| has_changed)
}

/// Returns whether a filter finds all fields that an expression finds equal to `value`.
fn compares_alike(value: &Value) -> bool {
    use Value::{Binary, DateTime, Null, ObjectId, String};
    let is_plain = matches!(value, Binary { .. } | DateTime(_) | Null | ObjectId(_) | String(_));
    (is_plain || value.is_number() || value.as_bool().is_some()) && value.byte_len() <= BYTES_MAX
}

fn bytes_of(stage: &LogicalStage) -> usize {
    stage.argument.byte_len()
}

/// Returns whether a document can be dropped before a stage instead of its results after it.
fn is_passable(stage: &LogicalStage) -> bool {
    stage.is_per_document() || stage.only_sorts()
}

/// Returns the first of the last `stages` that a condition can precede, if there is any.
fn earliest_place(
    condition: &LogicalStage,
    stages: &[LogicalStage],
    context: &Context,
) -> Result<Option<usize>> {
    let is_movable = !condition.uses.has_any(Uses::RANDOM | Uses::METADATA | Uses::TEXT)
        && condition.as_filter().is_some_and(|filter| !filter.may_fail());
    let fields = condition.reads();
    let Some(names) = fields.names().filter(|names| is_movable && !names.is_empty()) else {
        return Ok(None);
    };
    let passes = |it: &&LogicalStage| is_passable(it) && names.iter().all(|name| it.keeps(name));
    let passed = stages.iter().rev().take_while(passes).count();
    context.charge(names.len() * (passed + 1))?;
    Ok((passed > 0).then_some(stages.len() - passed))
}

/// Splits a `$match` into stages of one field or operator each, which must all hold. Returns none
/// if it cannot be split.
fn split(stage: &LogicalStage, context: &Context) -> Result<Vec<LogicalStage>> {
    // The context has the metadata of the last stage, so `$meta` might not parse again.
    if stage.uses.has_any(Uses::METADATA) {
        return Ok(Vec::new());
    }
    let mut specs = Vec::new();
    add_conjuncts(stage.argument.as_document().unwrap_or_default(), &mut specs);
    let parse = |spec: &Document| LogicalStage::filter(spec, context);
    context.in_reserved_memory(|| {
        let mut parts = Vec::new();
        for spec in &specs {
            let mut operands = Vec::new();
            spec.get("$expr").into_iter().for_each(|all| add_operands(all, &mut operands));
            if specs.len() == 1 && operands.len() <= 1 {
                break;
            }
            let operands = operands.iter().map(parse).collect::<Result<Vec<_>>>()?;
            // An operand that can fail may rely on those before it.
            let may_fail = |it: &LogicalStage| it.as_filter().is_some_and(Filter::may_fail);
            match operands.len() {
                1.. if !operands.iter().any(may_fail) => parts.extend(operands),
                _ => parts.push(parse(spec)?),
            }
        }
        Ok(parts)
    })
}

fn add_conjuncts(filter: DocumentRef<'_>, conjuncts: &mut Vec<Document>) {
    for (name, argument) in filter {
        match argument.as_array().filter(|_| name == "$and") {
            Some(all) => all
                .iter()
                .filter_map(ValueRef::as_document)
                .for_each(|branch| add_conjuncts(branch, conjuncts)),
            None => conjuncts.push(doc! {(name): argument}),
        }
    }
}

/// Adds a filter for each operand of the expression `$and`, or for any other expression.
fn add_operands(expression: ValueRef<'_>, filters: &mut Vec<Document>) {
    match expression.as_document().and_then(|call| call.get("$and")?.as_array()) {
        Some(all) => all.iter().for_each(|operand| add_operands(operand, filters)),
        None => filters.push(doc! {"$expr": expression}),
    }
}

/// Makes a `$match` also require the conditions of others. None of them is parsed again.
fn add_to_filter(
    stage: &mut LogicalStage,
    others: Vec<LogicalStage>,
    context: &Context,
) -> Result<()> {
    let ([Stage::Match(filter)], [_, ..]) = (&mut stage.operators[..], &others[..]) else {
        return Ok(());
    };
    context.charge(stage.argument.byte_len() / 16)?;
    let own = stage.argument.as_document().unwrap_or_default();
    let listed = own.get("$and").and_then(ValueRef::as_array).filter(|_| own.len() == 1);
    let mut all = listed.map_or_else(|| vec![own.into()], |all| all.iter().collect());
    all.extend(others.iter().map(|other| other.argument.view()));
    stage.argument = doc! {"$and": all}.into();
    stage.uses = others.iter().fold(stage.uses, |uses, other| uses | other.uses);
    *filter = mem::take(filter).and(others.into_iter().filter_map(LogicalStage::into_filter));
    Ok(())
}
