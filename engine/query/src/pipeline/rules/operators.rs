//! Rules that spare joins and sorts work.

use crate::{
    Context, Result,
    pipeline::{
        logical::{LogicalPlan, LogicalStage},
        sorter::Sorter,
        stage::{self, Stage},
    },
};

/// Moves a skip, a limit, and a sort by fields that they keep ahead of joins, which then run only for
/// the documents that remain.
pub(super) fn late_joins(plan: &mut LogicalPlan, context: &Context) -> Result<bool> {
    let is_join = |stage: &LogicalStage| matches!(stage.operators[..], [Stage::Join(_)]);
    let mut has_changed = false;
    for index in
        plan.stages.iter().position(is_join).map_or(0..0, |first| first + 1..plan.stages.len())
    {
        let [Stage::Skip(_) | Stage::Limit(_) | Stage::Sort(..)] = plan.stages[index].operators[..]
        else {
            continue;
        };
        let fields = plan.stages[index].reads();
        let passes = |stage: &&LogicalStage| {
            matches!(stage.operators[..], [Stage::Join(_) | Stage::Transform(_)])
                && fields.names().is_some_and(|names| names.iter().all(|name| stage.keeps(name)))
        };
        let first = index - plan.stages[..index].iter().rev().take_while(passes).count();
        context.charge(1 + index - first)?;
        if let Some(join) = plan.stages[first..index].iter().position(is_join) {
            plan.stages[first + join..=index].rotate_right(1);
            has_changed = true;
        }
    }
    Ok(has_changed)
}

/// Lets a join do the `$unwind` of its output, so that the matches never form an array.
pub(super) fn unwind_in_join(plan: &mut LogicalPlan) -> bool {
    let count = plan.stages.len();
    plan.stages.dedup_by(|next, stage| match (&mut stage.operators[..], &next.operators[..]) {
        ([Stage::Join(join)], [Stage::Unwind(unwind)]) if join.can_absorb(unwind) => {
            if let Some(Stage::Unwind(unwind)) = next.operators.pop() {
                join.absorb(unwind);
            }
            true
        }
        _ => false,
    });
    plan.stages.len() < count
}

/// Lets a sort keep only the documents that a later limit passes.
pub(in crate::pipeline) fn limit_sorts(plan: &mut LogicalPlan) -> bool {
    let (mut demand, mut has_changed) = (None, false);
    for operator in plan.stages.iter_mut().flat_map(|stage| &mut stage.operators).rev() {
        if let (Stage::Sort(_, sorter), Some(count)) = (&mut *operator, demand) {
            (*sorter, has_changed) = (Sorter::smallest(count), true);
        }
        demand = stage::demand_before(operator, demand);
    }
    has_changed
}
