//! Asks shards how to read a query that an index may serve.

use super::{
    Documents,
    error::{DocumentError, Result},
    query::{Query, ReadOptions},
    selection::Selection,
};
use crate::cursors::Input;
use millpond_bson::{Document, DocumentBuilder, key::Direction};
use millpond_query::{Pipeline, Sort, plan::Hint};
use millpond_runtime::Rt;
use millpond_shard::{Operation, Order, PlanRequest, Response, ScanFilter};

impl Documents<'_> {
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
