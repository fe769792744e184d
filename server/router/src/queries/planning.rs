//! Decides where a query reads, and asks those shards how to read it if an index may serve it.

use super::{
    Queries,
    query::{Query, needs_plan},
};
use crate::{
    address::{Address, Routed},
    collection::shard_key_of,
    cursors::{Input, Position},
    error::Result,
    parser::ReadOptions,
    target::Target,
};
use millpond_bson::{Str, key::Direction};
use millpond_metadata::catalog::ClusterVersion;
use millpond_query::{
    Context, KeyRange, Sort,
    pipeline::{Layout, LogicalPlan, ScanKind, ScanOrder},
    plan::Hint,
};
use millpond_shard::{Order, PlanRequest, ReadConcern, key::ShardKey};

impl Queries<'_> {
    /// Returns a query that reads the input of `plan`, and has no stages yet.
    pub(super) async fn scan_for(
        self,
        plan: &mut LogicalPlan,
        context: &Context,
        namespace: String,
        target: Option<Target>,
        options: &ReadOptions,
    ) -> Result<(Query, Layout)> {
        // A list may take the place of a missing collection.
        let Some(target) = target else {
            return Ok((self.scan(namespace, None, Vec::new(), None, options), Layout::UNSTORED));
        };
        // The shards bound the distance by the matches of one time.
        let is_bounded = plan.needs_only_nearest() && self.snapshot_time(options.concern).is_none();
        let at_one_time =
            is_bounded.then(|| ReadOptions { concern: ReadConcern::Snapshot, ..options.clone() });
        let options = at_one_time.as_ref().unwrap_or(options);
        let request = needs_plan(plan, context, options).then(|| {
            Box::new(PlanRequest {
                can_merge: self.router.catalog.borrow().version() >= ClusterVersion::MERGED_SCANS,
                sample: plan.scan().sample,
                ..plan_request(plan, context, options)
            })
        });
        let by_id = plan.scan().id_direction(context).filter(|_| request.is_none());
        let ids = plan.take_id_ranges();
        let shards =
            target.is_sharded().then(|| shards_for(&target, &ids, plan, context)).transpose()?;
        let mut query = self.scan(namespace, Some(target), ids, by_id, options);
        let natural = query.cursor.position().map_or(Direction::Ascending, Position::direction);
        match (shards.as_deref(), &mut query.cursor.input) {
            (Some(several @ [_, _, ..]), _) => {
                Box::pin(self.spread(&mut query, several.to_vec(), request)).await?
            }
            (only, input) => {
                if let (Some([only]), Input::Shard(position)) = (only, input) {
                    position.address = *only;
                }
                if let Some(request) = request {
                    Box::pin(self.follow_plan(&mut query, request)).await?;
                }
            }
        }
        let order = match by_id {
            Some(direction) => ScanOrder::Id(direction),
            None if query.plan.sorted_by_scan && plan.scan().sort.is_some() => ScanOrder::Sorted,
            None => ScanOrder::Natural(natural),
        };
        let shards = query.cursor.positions().count();
        let repeats = query.cursor.positions().any(Position::repeats);
        let kinds = query.cursor.positions().map(Position::kind);
        let kind = kinds.reduce(|a, b| if a == b { a } else { ScanKind::Other });
        Ok((query, Layout { shards, order, repeats, kind: kind.unwrap_or(ScanKind::Other) }))
    }

    /// Makes a query of one shard that has not started follow the shard's plan.
    async fn follow_plan(self, query: &mut Query, request: Box<PlanRequest>) -> Result<()> {
        let Input::Shard(position) = &mut query.cursor.input else { return Ok(()) };
        let needs_index = request.vector_search.is_some()
            || matches!(request.hints.hint, Some(Hint::Name(_) | Hint::Pattern(_)));
        let planned = match self.shards().at_range(position.address, &*request).await? {
            Routed::Reply(planned) => planned,
            // The first page looks the collection up again, and reads it without an index.
            Routed::Gone => return Ok(()),
            Routed::Moved => {
                let shards = self.router.successors(&[position.address], request.concern)?;
                return self.spread(query, shards, Some(request)).await;
            }
        };
        (query.plan.sorted_by_scan, query.plan.plans) = (planned.access.is_sorted, planned.plans);
        if needs_index {
            // Otherwise a capped collection would be read whole, in the order of insertion.
            position.set_order(Order::Keys);
        }
        position.follow(planned.access, planned.time);
        Ok(())
    }
}

fn plan_request(plan: &LogicalPlan, context: &Context, options: &ReadOptions) -> PlanRequest {
    let scan = plan.scan();
    let as_text =
        |names: &[Str]| names.iter().map(|name| Some(name.as_str()?.to_owned())).collect();
    PlanRequest {
        distinct: scan
            .distinct
            .as_ref()
            .and_then(|path| String::from_utf8(path.parts().join(&b'.')).ok()),
        vector_search: plan.vector_search().map(|search| search.spec().clone()),
        filter: scan.filter.clone(),
        collation: context.collation().cloned(),
        variables: options.variables.clone(),
        now_ms: context.now_ms(),
        sort: scan.sort.as_ref().map(Sort::to_spec).unwrap_or_default(),
        hints: options.hints.clone(),
        outputs: scan.fields.names().and_then(as_text),
        limit: scan.limit,
        concern: options.concern,
        explains: options.explains,
        ..PlanRequest::default()
    }
}

/// Returns the shards that can have input for a plan. There is at least one.
fn shards_for(
    target: &Target,
    ids: &[KeyRange],
    plan: &LogicalPlan,
    context: &Context,
) -> Result<Vec<Address>> {
    Ok(match (shard_key_of(&target.collection), plan.scan_filter()) {
        (None, _) => target.owners_of(ids),
        (Some(_), None) => target.shards().collect(),
        (Some(pattern), Some(filter)) => {
            target.owners_of(&ShardKey::parse(&pattern)?.ranges_for(filter, context))
        }
    })
}
