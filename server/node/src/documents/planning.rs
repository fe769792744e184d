//! Asks shards how to read a query that an index may serve.

use super::{
    Documents,
    error::{DocumentError, Result},
    query::{Query, ReadOptions},
};
use crate::cursors::Input;
use millpond_bson::{ArrayRef, Document, DocumentBuilder, DocumentRef, ValueRef, key::Direction};
use millpond_query::{Filter, Pipeline, Sort, plan::{self, Hint}};
use millpond_runtime::Rt;
use millpond_shard::{Operation, Order, PlanRequest, Response, ScanFilter};

/// The most fields that are worth listing for a covered query. An index has no more.
const OUTPUTS_MAX: usize = 33;

/// The text of a query's start, as a shard needs it.
pub(super) struct Selection {
    pub(super) filter: Document,
    pub(super) collation: Option<Document>,
    /// [`PlanRequest::outputs`].
    pub(super) outputs: Option<Vec<String>>,
}

/// Whether the shard must plan the reads of a pipeline. Otherwise they follow from `_id`.
pub(super) fn needs_plan(pipeline: &Pipeline, options: &ReadOptions) -> bool {
    let (everything, hints, context) = (Filter::default(), &options.hints, pipeline.context());
    let (filter, sort) =
        (pipeline.leading_filter().unwrap_or(&everything), pipeline.leading_sort());
    options.explains
        || pipeline.vector_search().is_some()
        || !plan::Query { filter, sort, hints, outputs: None, context }.needs_no_index()
}

impl<R: Rt> Documents<'_, R> {
    /// Makes a query that has not started follow its shard's plan. Removes the pipeline's sort if
    /// the plan provides it.
    pub(super) async fn follow_plan(
        self,
        query: &mut Query,
        pipeline: &mut Pipeline,
        selection: Selection,
        options: &ReadOptions,
    ) -> Result<()> {
        let Input::Shard(position) = &mut query.cursor.input else { return Ok(()) };
        let request = plan_request(pipeline, selection, options);
        let planned = match self.at_shard(position.shard, &request).await? {
            Some(Response::Planned(planned)) => planned,
            Some(_) => return Err(DocumentError::unexpected_response()),
            // The first page looks the collection up again, and reads it without an index.
            None => return Ok(()),
        };
        if planned.access.is_sorted {
            pipeline.remove_leading_sort();
        }
        (query.plan.sorted_by_scan, query.plan.plans) = (planned.access.is_sorted, planned.plans);
        let names_index = matches!(options.hints.hint, Some(Hint::Name(_) | Hint::Pattern(_)));
        if names_index || pipeline.vector_search().is_some() {
            // Otherwise a capped collection would be read whole, in the order of insertion.
            position.set_order(Order::Keys);
        }
        position.follow(planned.access, planned.time);
        Ok(())
    }
}

/// Returns the request for the plan of a pipeline's start.
pub(super) fn plan_request(
    pipeline: &Pipeline,
    selection: Selection,
    options: &ReadOptions,
) -> Operation {
    let Selection { filter, collation, outputs } = selection;
    let (variables, now_ms) = (options.variables.clone(), pipeline.context().now_ms());
    Operation::Plan(Box::new(PlanRequest {
        vector_search: pipeline.vector_search().map(|search| search.spec().clone()),
        filter: ScanFilter { filter, collation, variables, now_ms },
        sort: pipeline.leading_sort().map(sort_spec).unwrap_or_default(),
        hints: options.hints.clone(),
        outputs,
        limit: pipeline.match_limit(),
        concern: options.concern,
        explains: options.explains,
    }))
}

fn sort_spec(sort: &Sort) -> Document {
    let mut spec = DocumentBuilder::new();
    for (path, direction) in sort.fields() {
        spec.append(
            path.parts().join(&b'.'),
            if *direction == Direction::Ascending { 1 } else { -1 },
        );
    }
    spec.finish()
}

/// Returns the top-level fields that a projection reads, if it only includes fields.
pub(super) fn outputs_of_projection(projection: DocumentRef<'_>) -> Option<Vec<String>> {
    let mut outputs = Vec::new();
    for (path, rule) in projection {
        let is_plain = (rule.is_number() || rule.as_bool().is_some()) && !path.contains(&b'$');
        match (path.as_str()?, rule.is_truthy()) {
            _ if !is_plain || outputs.len() == OUTPUTS_MAX => return None,
            ("_id", false) => {}
            (_, false) => return None,
            (path, true) => outputs.push(path.split('.').next()?.to_owned()),
        }
    }
    (!outputs.is_empty()).then_some(outputs)
}

/// Returns the top-level fields that a pipeline reads after its leading `$match` and `$sort`, if it
/// then only counts or includes fields.
pub(super) fn outputs_of_stages(stages: ArrayRef<'_>) -> Option<Vec<String>> {
    let is_constant = |value: ValueRef<'_>| value.is_number() || value.is_null();
    let counts = |(_, value): (_, ValueRef<'_>)| {
        is_constant(value)
            || value.as_document().and_then(|sum| sum.get("$sum")).is_some_and(is_constant)
    };
    let mut stages = stages.iter().map_while(|stage| stage.as_document()?.first()).peekable();
    for leading in ["$match", "$sort"] {
        stages.next_if(|(name, _)| *name == leading);
    }
    let (name, spec) = stages.find(|(name, _)| *name != "$skip" && *name != "$limit")?;
    match name.as_bytes() {
        b"$count" => Some(Vec::new()),
        b"$group" => spec.as_document()?.iter().all(counts).then(Vec::new),
        b"$project" => outputs_of_projection(spec.as_document()?),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use millpond_bson::{Array, array};

    #[test]
    fn only_counts_and_inclusions_limit_the_fields() {
        let outputs = |stages: Array| outputs_of_stages(stages.view());
        let count = array![{"$match": {"a": 1}}, {"$group": {"_id": 1, "n": {"$sum": 1}}}];
        assert_eq!(outputs(count), Some(Vec::new()));
        assert_eq!(outputs(array![{"$project": {"_id": 0, "a.b": 1}}]), Some(vec!["a".to_owned()]));
        assert_eq!(outputs(array![{"$project": {"_id": 0}}]), None);
        assert_eq!(outputs(array![{"$group": {"_id": "$a"}}]), None);
        assert_eq!(
            outputs(array![{"$sort": {"a": 1}}, {"$match": {"b": 1}}, {"$count": "n"}]),
            None
        );
    }
}
