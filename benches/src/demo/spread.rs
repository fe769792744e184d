//! A step of the demo on a cluster: a collection gets hot, and the balancer spreads it.

use super::{PATIENCE, Progress, verdict::Verdict};
use anyhow::{Result, ensure};
use millpond_client::{
    Client,
    bson::{Bson, Document, doc},
};
use std::{
    collections::BTreeSet,
    time::{Duration, Instant},
};

const DATABASE: &str = "demo";
const COUNTERS: i32 = 2000;
/// The counters that each request reads, and the pause after it. A small load suffices, because the
/// balancer is told that it is a large one.
const READ: i32 = 1000;
const PAUSE: Duration = Duration::from_millis(5);
const BUSY_PERCENT: f64 = 1.0;

/// Reads and increments counters until their collection is on two nodes.
pub(super) async fn heat(client: &Client, progress: &Progress) -> Result<Verdict> {
    progress.print(
        "Making a collection hot until the balancer splits it; that observes for a minute first",
    );
    let counters = Vec::from_iter((0..COUNTERS).map(|id| doc! {"_id": id, "n": 0}));
    client.run_command(DATABASE, doc! {"insert": "counters", "documents": counters}).await?;
    client.run_command("admin", doc! {"configureBalancer": 1, "busyPercent": BUSY_PERCENT}).await?;
    let (began, mut increments) = (Instant::now(), 0);
    let nodes = loop {
        for _ in 0..100 {
            let id = rand::random_range(0..COUNTERS);
            let update = doc! {"q": {"_id": id}, "u": {"$inc": {"n": 1}}};
            client.run_command(DATABASE, doc! {"update": "counters", "updates": [update]}).await?;
            increments += 1;
            for _ in 0..10 {
                sum(client, doc! {"_id": {"$gte": id, "$lt": id + READ}}).await?;
            }
            tokio::time::sleep(PAUSE).await;
        }
        let nodes = leaders(client).await?;
        if nodes.len() > 1 {
            break nodes;
        }
        ensure!(began.elapsed() < PATIENCE, "the balancer has not spread the collection");
    };
    let seconds = began.elapsed().as_secs();
    let done = format!(
        "Balancer: split a hot collection after {seconds} s; the nodes {nodes:?} lead its shards."
    );
    let is_counted = sum(client, doc! {}).await? == Some(increments);
    Ok(Verdict { done, checks: vec![("each increment has counted once", is_counted)] })
}

async fn sum(client: &Client, filter: Document) -> Result<Option<i32>> {
    let pipeline = vec![doc! {"$match": filter}, doc! {"$group": {"_id": 0, "n": {"$sum": "$n"}}}];
    let reply = client
        .run_command(DATABASE, doc! {"aggregate": "counters", "pipeline": pipeline, "cursor": {}})
        .await?;
    let first = reply.get_document("cursor")?.get_array("firstBatch")?.first();
    Ok(first.and_then(|it| it.as_document()?.get_i32("n").ok()))
}

/// Returns the nodes that lead the shards of the collection.
async fn leaders(client: &Client) -> Result<BTreeSet<i64>> {
    let listed =
        client.run_command("admin", doc! {"listChunks": format!("{DATABASE}.counters")}).await?;
    let shards = listed.get_array("chunks")?.iter().filter_map(Bson::as_document);
    let serving = shards.filter(|it| it.get_str("state").is_ok_and(|state| state == "serving"));
    Ok(serving.filter_map(|it| it.get_i64("leader").ok()).collect())
}
