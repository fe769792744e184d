//! Rules that change how stages run, and leave their order alone.

use crate::pipeline::{
    logical::LogicalPlan,
    sorter::Sorter,
    stage::{self, Stage},
};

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
