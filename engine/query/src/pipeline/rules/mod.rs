//! The ordered list of rules that turns a [`LogicalPlan`] into a [`PhysicalPlan`].
//!
//! Each rule runs once, and returns whether it has changed the plan. A plan is correct with any
//! rule left out. No rule changes the results of a query that succeeds, but a rule can spare a stage
//! the document on which it would fail.
//!
//! To add a rule, write its function, add a row to [`RULES`], and add a section to `plans.txt`. The
//! tests run random queries with each row switched off.

mod filters;
mod operators;
mod placement;
mod scan;
#[cfg(test)]
mod tests;

pub(super) use self::operators::limit_sorts;
use super::{
    logical::LogicalPlan,
    physical::{Layout, PhysicalPlan},
    source::Source,
};
use crate::{Context, Result};

/// All rules, in the order in which they run.
const RULES: [Rule; 17] = [
    Rule("early_filters", Action::Text(filters::early_filters)),
    Rule("filters_past_renames", Action::Text(filters::filters_past_renames)),
    Rule("filters_before_sorts", Action::Text(filters::filters_before_sorts)),
    Rule("implied_conditions", Action::Text(filters::implied_conditions)),
    Rule("late_joins", Action::Text(operators::late_joins)),
    Rule("unwind_in_join", Action::Operators(operators::unwind_in_join)),
    Rule("limit_sorts", Action::Operators(operators::limit_sorts)),
    Rule("scan_filter", Action::Scan(scan::scan_filter)),
    Rule("scan_order", Action::Scan(scan::scan_order)),
    Rule("scan_distinct", Action::Scan(scan::scan_distinct)),
    Rule("scan_fields", Action::Scan(scan::scan_fields)),
    Rule("sort_by_scan", Action::Placement(placement::sort_by_scan)),
    Rule("text_by_index", Action::Placement(placement::text_by_index)),
    Rule("groups_at_shards", Action::Placement(placement::groups_at_shards)),
    Rule("top_at_shards", Action::Placement(placement::top_at_shards)),
    Rule("filter_at_shard", Action::Placement(placement::filter_at_shard)),
    Rule("fields_at_shard", Action::Placement(placement::fields_at_shard)),
];

/// A name, which `explain` prints, and a function.
struct Rule(&'static str, Action);

/// The function of a rule, by what it may change. [`RULES`] has the kinds in this order.
enum Action {
    /// Moves, adds and removes stages. Their text still describes the whole plan.
    Text(fn(&mut LogicalPlan, &Context) -> Result<bool>),
    /// Changes how stages run.
    Operators(fn(&mut LogicalPlan) -> bool),
    /// Narrows what is read of a collection.
    Scan(fn(&mut LogicalPlan, &Context) -> Result<bool>),
    /// Gives work to the shards, once they have chosen their indexes.
    Placement(fn(&mut PhysicalPlan, Layout, &Context) -> Result<bool>),
}

/// A selection of the rules; by default all.
#[derive(Clone, Copy, Debug, Default)]
pub struct Rules {
    /// One bit for each row of [`RULES`].
    disabled: u64,
}

impl Rules {
    /// Every rule.
    pub const ALL: Self = Self { disabled: 0 };

    /// Returns the rules with which a find has the index bounds of a write with the same filter.
    #[must_use]
    pub fn like_write() -> Self {
        let row = RULES.iter().position(|Rule(name, _)| *name == "implied_conditions");
        Self { disabled: 1 << row.expect("the rule exists") }
    }

    /// Runs the rules that do not depend on the shards. `context` is the one that parsed the plan.
    pub fn optimize(self, plan: LogicalPlan, context: &Context) -> Result<LogicalPlan> {
        let reads_collection = plan.source == Source::Collection;
        self.rewrite(plan, context, |it| reads_collection || !matches!(it, Action::Scan(_)))
    }

    /// Runs the remaining rules on an [optimized](Self::optimize) plan. This is never deferred:
    /// only small stages go to a shard.
    pub fn place(
        self,
        plan: LogicalPlan,
        layout: Layout,
        context: &Context,
    ) -> Result<PhysicalPlan> {
        let _evaluation = context.begin();
        let mut plan = PhysicalPlan::at_router(plan, layout, context);
        for Rule(name, action) in self.enabled().filter(|_| layout.shards > 0) {
            if let Action::Placement(rule) = action
                && context.uninterrupted(0, || rule(&mut plan, layout, context))?
            {
                plan.applied.push(name);
            }
        }
        Ok(plan)
    }

    /// Runs all rules that concern a pipeline whose caller pushes the whole input.
    pub(super) fn unstored(self, plan: LogicalPlan, context: &Context) -> Result<PhysicalPlan> {
        let plan = self.rewrite(plan, context, |action| !matches!(action, Action::Scan(_)))?;
        Ok(PhysicalPlan::at_router(plan, Layout::UNSTORED, context))
    }

    /// Runs the rules after which the text of the stages can stand for the plan.
    pub(super) fn rewrite_text(self, plan: LogicalPlan, context: &Context) -> Result<LogicalPlan> {
        self.rewrite(plan, context, |action| matches!(action, Action::Text(_)))
    }

    fn rewrite(
        self,
        mut plan: LogicalPlan,
        context: &Context,
        selects: impl Fn(&Action) -> bool,
    ) -> Result<LogicalPlan> {
        let _evaluation = context.begin();
        for Rule(name, action) in self.enabled().filter(|Rule(_, action)| selects(action)) {
            let has_changed = match action {
                Action::Text(rule) | Action::Scan(rule) => rule(&mut plan, context)?,
                Action::Operators(rule) => rule(&mut plan),
                Action::Placement(_) => false,
            };
            if has_changed {
                plan.applied.push(name);
            }
        }
        Ok(plan)
    }

    fn enabled(self) -> impl Iterator<Item = &'static Rule> {
        let rows = RULES.iter().enumerate();
        rows.filter(move |(row, _)| self.disabled >> row & 1 == 0).map(|(_, rule)| rule)
    }
}
