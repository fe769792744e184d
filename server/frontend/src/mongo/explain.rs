//! The reply to `explain`. The plan has one stage: the way in which the collection is read.

use super::call::{Call, Result};
use millpond_bson::{Document, DocumentBuilder, doc};
use millpond_mongo::{
    ID_INDEX,
    reply::{count, describe::VERSION, with_fields},
};
use millpond_node::documents::{Access, Explained, Query};
use millpond_runtime::Rt;

/// Describes the plan of a query and, if it is to `execute`, its statistics. Nothing is written.
pub(super) async fn describe<R: Rt>(call: &Call<'_, R>, query: Query, execute: bool) -> Result {
    let (namespace, began) = (query.namespace().to_owned(), call.rt().mono());
    let explained = call.documents().explain(query, execute).await?;
    let elapsed_ms = (call.rt().mono() - began) / 1_000_000;
    let host = call.frontend.core.config.advertise.as_str();
    let mut reply = with_fields(&doc! {
        "explainVersion": "1",
        "queryPlanner": {
            "namespace": namespace,
            "winningPlan": stage(&explained).finish(),
            "rejectedPlans": [],
        },
        "serverInfo": {"host": host, "port": i32::from(call.frontend.port), "version": VERSION},
    });
    reply.append_some("executionStats", execute.then(|| statistics(&explained, elapsed_ms)));
    Ok(reply.into())
}

fn uses_index(explained: &Explained) -> bool {
    matches!(explained.access, Access::IdLookup | Access::IdRanges)
}

fn stage(explained: &Explained) -> DocumentBuilder {
    let name = match explained.access {
        Access::Nothing => "EOF",
        Access::IdLookup => "IDHACK",
        Access::IdRanges => "CLUSTERED_IXSCAN",
        Access::CollectionScan => "COLLSCAN",
        Access::List => "QUEUED_DATA",
    };
    let direction = if explained.reverse { "backward" } else { "forward" };
    let mut stage = DocumentBuilder::new();
    stage.append("stage", name).append("direction", direction);
    stage.append_some("indexName", uses_index(explained).then_some(ID_INDEX));
    stage.append_some("providesSort", explained.sorted_by_scan.then_some(true));
    stage
}

fn statistics(explained: &Explained, elapsed_ms: u64) -> Document {
    let (returned, examined) = (count(explained.returned), count(explained.examined));
    let mut stage = stage(explained);
    stage.append("nReturned", returned).append("docsExamined", examined);
    stage.append("executionTimeMillisEstimate", count(elapsed_ms));
    doc! {
        "executionSuccess": true,
        "nReturned": returned,
        "executionTimeMillis": count(elapsed_ms),
        "totalKeysExamined": if uses_index(explained) { examined } else { count(0) },
        "totalDocsExamined": examined,
        "executionStages": stage.finish(),
    }
}
