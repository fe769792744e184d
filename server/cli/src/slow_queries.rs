//! `millpond slow-queries`: the latest slow queries of all nodes, grouped by shape.

use crate::{
    fail::Result, global::Global, out::Out, progress::thousands, remote::Remote,
    text::printable_name,
};
use bytes::Bytes;
use clap::Args;
use millpond_bson::{Document, json as extended};
use millpond_client::SlowQuery;
use millpond_wire::messages::NodeActivity;
use serde_json::{Value, json};

/// List slow queries by shape, with the index that would help
#[derive(Args)]
#[command(after_help = "\
Each node keeps its latest 256 commands that took `slowms` or longer, by default
100 ms. The shapes that took the most time in total come first.")]
pub(crate) struct SlowQueries {
    /// Print at most this many shapes
    #[arg(long, short = 'n', default_value_t = 20, value_name = "COUNT")]
    limit: usize,
}

impl SlowQueries {
    pub(crate) async fn run(self, global: &Global, out: &mut Out) -> Result {
        let request = NodeActivity { slow_commands: true, proposals: true, ..<_>::default() };
        let activity = Remote::connect(global).await?.client.activity(request).await?;
        for node in activity.missing.keys() {
            out.note(format!("node {node} did not respond, so its queries are missing"));
        }
        let queries = activity.slow_queries();
        if queries.is_empty() {
            out.note("no query has been slow; the console and the log also list other commands");
        }
        for query in queries.iter().take(self.limit) {
            if out.json { out.value(&line(query))? } else { describe(query, out)? }
        }
        Ok(())
    }
}

fn to_json(document: &Bytes) -> Option<Value> {
    let document = Document::from_bytes(document.clone()).ok()?;
    serde_json::from_str(&extended::to_string(&document, extended::Mode::Relaxed)).ok()
}

fn line(query: &SlowQuery) -> Value {
    json!({
        "namespace": query.namespace,
        "shape": to_json(&query.shape),
        "plan": query.plan,
        "count": query.count,
        "total_ms": query.total_ms,
        "longest_ms": query.longest_ms,
        "latest_time_ms": query.latest_time_ms,
        "keys_examined": query.keys_examined,
        "documents_examined": query.documents_examined,
        "returned": query.returned,
        "proposed_index": to_json(&query.proposed_index),
    })
}

fn describe(query: &SlowQuery, out: &mut Out) -> Result {
    let [count, total, longest] = [query.count, query.total_ms, query.longest_ms].map(thousands);
    let [keys, documents, returned] =
        [query.keys_examined, query.documents_examined, query.returned].map(thousands);
    let results = if query.returned == 1 { "result" } else { "results" };
    let shape = Document::from_bytes(query.shape.clone()).unwrap_or_default();
    let index = to_json(&query.proposed_index).map(|key| key.to_string());
    out.line(printable_name(&query.namespace))?;
    for (label, text) in [
        ("shape", shape.to_string()),
        ("commands", format!("{count} in {total} ms, the longest {longest} ms")),
        ("plan", query.plan.clone()),
        ("examined", format!("{keys} keys and {documents} documents for {returned} {results}")),
        ("proposed index", index.unwrap_or_default()),
    ] {
        if !text.is_empty() {
            out.line(format!("  {label:<14}  {}", printable_name(&text)))?;
        }
    }
    Ok(())
}
