//! Proposes indexes for slow commands, given the indexes that their collections have now.

use crate::Frontend;
use millpond_bson::{Document, ValueRef};
use millpond_metadata::catalog::Namespace;
use millpond_query::{index::Index, shape::propose_index};
use millpond_router::{Caller, Documents, options_of};
use millpond_runtime::{Nanos, Rt};
use millpond_wire::messages::SlowCommand;
use std::collections::BTreeMap;

/// Time for listing the indexes of all collections. Those that are not listed get no proposal.
const LISTING_NS_MAX: Nanos = 1_000_000_000;
/// A query that reads at most so many documents or keys for each result needs no other index.
const EXAMINED_PER_RESULT_MAX: u64 = 2;
/// The same for each match of a summary. It scans columns, which is much faster than an index.
const EXAMINED_PER_MATCH_MAX: u64 = 20;
/// Commands and stages that summarize their matches.
const SUMMARIES: [&str; 8] =
    ["count", "distinct", "$bucket", "$bucketAuto", "$count", "$facet", "$group", "$sortByCount"];

/// Sets [`SlowCommand::proposed_index`].
pub(super) async fn add(frontend: &Frontend, commands: &mut [SlowCommand]) {
    let rt = &frontend.core.rt;
    let caller = Caller { deadline: Some(rt.mono() + LISTING_NS_MAX), ..Caller::default() };
    let mut by_collection = BTreeMap::<_, Vec<_>>::new();
    for slow in commands.iter_mut().filter(|it| !it.shape.is_empty() && is_wasteful(it)) {
        by_collection.entry(slow.namespace.clone()).or_default().push(slow);
    }
    for (name, commands) in by_collection {
        let Some((options, specs)) = definition(frontend.core.documents(&caller), &name).await
        else {
            continue;
        };
        for slow in commands {
            let usable = specs.iter().filter(|spec| is_usable(spec, &options, &slow.plan));
            let shape = Document::from_bytes(slow.shape.clone()).unwrap_or_default();
            let key = propose_index(&shape, &Vec::from_iter(usable));
            slow.proposed_index = key.map(Document::into_bytes).unwrap_or_default();
            rt.yield_if_needed().await;
        }
    }
}

fn is_wasteful(slow: &SlowCommand) -> bool {
    let examined = slow.keys_examined.max(slow.documents_examined);
    if is_summary(&Document::from_bytes(slow.shape.clone()).unwrap_or_default()) {
        examined > slow.matches.saturating_mul(EXAMINED_PER_MATCH_MAX)
    } else {
        examined > slow.returned.saturating_mul(EXAMINED_PER_RESULT_MAX)
    }
}

fn is_summary(shape: &Document) -> bool {
    let stages = shape.get("pipeline").and_then(ValueRef::as_array).unwrap_or_default();
    let stages = stages.iter().filter_map(|stage| stage.as_document()?.first()?.0.as_str());
    let mut names = stages.chain(shape.get("command").and_then(ValueRef::as_str));
    names.any(|name| SUMMARIES.contains(&name))
}

/// Returns the options and the indexes of a collection; `None` for a view, or after a failure.
async fn definition(documents: Documents<'_>, name: &str) -> Option<(Document, Vec<Document>)> {
    let namespace = Namespace::parse(name).ok()?;
    let collection =
        documents.until_deadline(documents.metadata().collection(&namespace)).await.ok()??;
    let options = Some(options_of(&collection)).filter(|it| !it.contains_key("viewOn"))?;
    let indexes =
        documents.until_deadline(documents.indexes().list_indexes(&namespace)).await.ok()??;
    Some((options, indexes.into_iter().map(|index| index.spec).collect()))
}

/// Whether any query on a collection with these options can use an index, or this plan has used it.
fn is_usable(spec: &Document, options: &Document, plan: &str) -> bool {
    let has = |option| spec.get(option).is_some_and(ValueRef::is_truthy);
    let is_general = !["hidden", "sparse", "partialFilterExpression"].into_iter().any(has)
        && !Index::describes_geospatial(spec)
        && spec.get("collation") == options.get("collation");
    is_general || spec.get("key").is_some_and(|key| plan.contains(&key.to_string()))
}
