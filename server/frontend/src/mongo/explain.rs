//! The reply to `explain`: the shard's plan, inside the stages that the command adds to it.
//!
//! That is the form which MongoDB's tools read. The field `plan` has the plan as it runs.

use super::{
    call::{Call, Result, compute},
    plan_cache,
};
use millpond_bson::{Array, Document, DocumentBuilder, ValueRef, doc};
use millpond_metadata::catalog::Namespace;
use millpond_mongo::{
    Request,
    command::plan_cache::Example,
    reply::{count, describe::VERSION, with_fields},
};
use millpond_query::{pipeline::Find, plan::hash_without_constants};
use millpond_router::{Access, Explained, Query};
use millpond_runtime::Rt;

/// The longest command that the reply repeats.
const COMMAND_BYTES_MAX: usize = 1 << 20;

/// What a command does with the documents that it reads.
pub(super) enum Consumer {
    /// Sorts, limits and projects them. The command of this name may then count or change them.
    Find(Find, String),
    /// Passes them through these stages.
    Pipeline(Array),
}

/// Describes the plan of a query and, if it is to `execute`, its statistics. Nothing is written.
pub(super) async fn describe(
    call: &Call<'_>,
    request: &Request,
    query: Query,
    consumer: Consumer,
    execute: bool,
) -> Result {
    let namespace = query.namespace().to_owned();
    let explaining = call.documents().queries().explain(query, execute);
    describe_with(call, request, &namespace, explaining, consumer, execute).await
}

/// Like [`describe`], with the plan and the counts that `explaining` returns.
pub(super) async fn describe_with(
    call: &Call<'_>,
    request: &Request,
    namespace: &str,
    explaining: impl Future<Output = Result<Explained>>,
    consumer: Consumer,
    execute: bool,
) -> Result {
    let began = call.rt().mono();
    let explained = explaining.await?;
    let elapsed_ms = (call.rt().mono() - began) / 1_000_000;
    let (find, command, rest) = match consumer {
        Consumer::Find(find, command) => (find, command, Vec::new()),
        Consumer::Pipeline(stages) => {
            let (find, rest) = split(&stages);
            (find, String::new(), rest)
        }
    };
    let (winner, rejected) = explained.plans.split_at(explained.plans.len().min(1));
    let unplanned = if explained.access == Access::List { "QUEUED_DATA" } else { "EOF" };
    let read = winner.first().cloned().unwrap_or_else(|| doc! {"stage": unplanned});
    let plan = wrap(read, &find, &command, &explained);
    let mut planner = with_fields(&doc! {"namespace": namespace, "parsedQuery": &find.filter});
    planner.append_all(&shape_fields(call, request, find).await?);
    planner.append("winningPlan", &plan).append("rejectedPlans", rejected.to_vec());
    let mut cursor = with_fields(&doc! {"queryPlanner": planner.finish()});
    cursor
        .append_some("executionStats", execute.then(|| statistics(&plan, &explained, elapsed_ms)));
    let mut reply = with_fields(&doc! {"explainVersion": "1"});
    if rest.is_empty() {
        reply.append_all(&cursor.finish());
    } else {
        reply.append("stages", [vec![doc! {"$cursor": cursor.finish()}], rest].concat());
    }
    reply.append_some("plan", explained.outline);
    let host = call.frontend.core.config.advertise.as_str();
    let server = doc! {"host": host, "port": i32::from(call.frontend.port), "version": VERSION};
    let described = without_generic_arguments(request);
    let (bytes, hashed) = (described.byte_len(), described.clone());
    let hash = compute(call.rt(), bytes, move || hash_without_constants(hashed.view())).await?;
    reply.append("queryShapeHash", format!("{hash:032X}"));
    reply.append_some("command", (bytes <= COMMAND_BYTES_MAX).then_some(described));
    reply.append("serverInfo", server).append("serverParameters", Document::new());
    Ok(reply.into())
}

/// Returns the key of a query in the plan cache, and whether an index filter restricts the query.
async fn shape_fields(call: &Call<'_>, request: &Request, find: Find) -> Result<Document> {
    let Ok(collection) = request.collection() else { return Ok(Document::new()) };
    let namespace = Namespace::new(call.common.database, collection)?;
    let collation = request.body().get("collation").and_then(ValueRef::as_document);
    let collation = collation.filter(|it| !it.is_empty()).map(|it| it.to_document());
    Ok(match plan_cache::describe(call, &namespace, Example { find, collation }).await? {
        Some((shape, has_filter)) => {
            let hash = format!("{:08X}", shape as u32);
            doc! {"indexFilterSet": has_filter, "queryHash": &hash, "planCacheShapeHash": &hash}
        }
        None => doc! {"indexFilterSet": false},
    })
}

fn without_generic_arguments(request: &Request) -> Document {
    let mut command = DocumentBuilder::new();
    for (name, value) in request.body() {
        if !name.starts_with(b"$") && name != "lsid" && name != "comment" {
            command.append(name, value);
        }
    }
    command.finish()
}

/// Splits a pipeline into the leading stages that a find could express, and the others.
fn split(stages: &Array) -> (Find, Vec<Document>) {
    let mut stages = stages.iter().filter_map(ValueRef::as_document).peekable();
    let mut take = |name: &str| stages.next_if(|stage| stage.contains_key(name))?.get(name);
    let document = |spec: Option<ValueRef<'_>>| Some(spec?.as_document()?.to_document());
    let number = |spec: Option<ValueRef<'_>>| u64::try_from(spec?.as_i64()?).ok();
    let find = Find {
        filter: document(take("$match")).unwrap_or_default(),
        sort: document(take("$sort")).unwrap_or_default(),
        skip: number(take("$skip")).unwrap_or(0),
        limit: number(take("$limit")),
        projection: document(take("$project")).unwrap_or_default(),
    };
    (find, stages.map(|stage| stage.to_document()).collect())
}

/// Puts the stages of a command around the stage that reads.
fn wrap(read: Document, find: &Find, command: &str, explained: &Explained) -> Document {
    if explained.access == Access::Totals {
        return doc! {"stage": "RECORD_STORE_FAST_COUNT"};
    }
    let stage = read.get("stage").and_then(ValueRef::as_str);
    if stage == Some("IDHACK") && command == "find" && find.skip == 0 {
        return doc! {"stage": "EXPRESS_IXSCAN", "keyPattern": "{ _id: 1 }", "indexName": "_id_"};
    }
    let is_covered = matches!(stage, Some("IXSCAN" | "DISTINCT_SCAN" | "SORT_MERGE"));
    let projection = if is_covered { "PROJECTION_COVERED" } else { "PROJECTION_DEFAULT" };
    let is_sorting = !find.sort.is_empty() && !explained.sorted_by_scan;
    let stages = [
        is_sorting.then(|| doc! {"stage": "SORT", "sortPattern": &find.sort}),
        (find.skip > 0).then(|| doc! {"stage": "SKIP", "skipAmount": count(find.skip)}),
        find.limit.map(|limit| doc! {"stage": "LIMIT", "limitAmount": count(limit)}),
        (!find.projection.is_empty())
            .then(|| doc! {"stage": projection, "transformBy": &find.projection}),
        matches!(command, "count" | "update" | "delete")
            .then(|| doc! {"stage": command.to_uppercase()}),
    ];
    stages.into_iter().flatten().fold(read, |input, stage| {
        let mut stage = with_fields(&stage);
        stage.append("inputStage", input);
        stage.finish()
    })
}

fn statistics(plan: &Document, explained: &Explained, elapsed_ms: u64) -> Document {
    let returned = count(explained.returned);
    let mut stages = DocumentBuilder::new();
    stages.append_all(plan).append("nReturned", returned);
    match plan.get("stage").and_then(ValueRef::as_str) {
        Some("COUNT" | "RECORD_STORE_FAST_COUNT") => stages.append("nCounted", returned),
        Some("UPDATE") => stages.append("nMatched", returned),
        Some("DELETE") => stages.append("nWouldDelete", returned),
        _ => &mut stages,
    };
    doc! {
        "executionSuccess": true,
        "nReturned": returned,
        "executionTimeMillis": count(elapsed_ms),
        "totalKeysExamined": count(explained.keys),
        "totalDocsExamined": count(explained.examined),
        "executionStages": stages.finish(),
    }
}
