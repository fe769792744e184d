//! The demo's projections: the server keeps statistics of the carriers and the routes while the
//! flights are written. They must equal a recomputation from the input.

use super::verdict::Verdict;
use crate::{flights::Flight, units::show_count};
use anyhow::{Context, Result};
use bson::{Bson, Document, doc};
use millpond_client::Client;
use serde::Deserialize;
use std::{collections::BTreeMap, time::Instant};

const DATABASE: &str = "stats";

/// The fields of a flight that the statistics use.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Fields {
    carrier: String,
    origin: String,
    dest: String,
    distance: i64,
    dep_delay: Option<i64>,
}

/// A document of a projection. Only version 2 has the longest delay.
#[derive(Debug, Default, PartialEq, Deserialize)]
struct Totals {
    #[serde(rename = "_id")]
    key: String,
    flights: i64,
    miles: i64,
    longest_delay: Option<i64>,
}

/// Creates version 1 of both projections.
pub(super) async fn create(client: &Client, topic: &str) -> Result<()> {
    define(client, "carriers", topic, group("$carrier")).await?;
    define(client, "routes", topic, group(doc! {"$concat": ["$origin", "-", "$dest"]})).await
}

fn group(key: impl Into<Bson>) -> Document {
    doc! {"_id": key.into(), "flights": {"$sum": 1}, "miles": {"$sum": "$distance"}}
}

async fn define(client: &Client, name: &str, topic: &str, group: Document) -> Result<()> {
    let command = doc! {"createProjection": name, "source": {"topic": topic}, "pipeline": [{"$group": group}]};
    client.run_command(DATABASE, command).await.map(drop).context("creating a projection")
}

/// Waits for a projection with the action `wait` or `swap`, and returns its documents.
async fn read_after(client: &Client, action: &str, name: &str) -> Result<Vec<Totals>> {
    client.run_command(DATABASE, doc! {"alterProjection": name, "action": action}).await?;
    let collection = client.collection(&format!("{DATABASE}.{name}"));
    Ok(collection.find(doc! {}).sort(doc! {"_id": 1}).await?.try_collect().await?)
}

fn recompute(flights: &[Fields], key: fn(&Fields) -> String, has_delays: bool) -> Vec<Totals> {
    let mut all = BTreeMap::<String, Totals>::new();
    for flight in flights {
        let totals = all.entry(key(flight)).or_default();
        totals.flights += 1;
        totals.miles += flight.distance;
        totals.longest_delay = totals.longest_delay.max(flight.dep_delay).filter(|_| has_delays);
    }
    all.into_iter().map(|(key, totals)| Totals { key, ..totals }).collect()
}

/// Checks both projections. Then replays the topic into a new version of one, swaps, and checks
/// that. `is_repeated` if this has been done before.
pub(super) async fn check(
    client: &Client,
    topic: &str,
    flights: &[Flight],
    is_repeated: bool,
) -> Result<Verdict> {
    let parsed = flights.iter().map(|flight| serde_json::from_str(&flight.line));
    let flights: Vec<Fields> = parsed.collect::<Result<_, _>>().context("parsing the flights")?;
    let carriers = read_after(client, "wait", "carriers").await?;
    let routes = read_after(client, "wait", "routes").await?;

    let (mut with_delays, began) = (group("$carrier"), Instant::now());
    with_delays.insert("longest_delay", doc! {"$max": "$dep_delay"});
    define(client, "carriers", topic, with_delays).await?;
    let second = read_after(client, "swap", "carriers").await?;
    let rate = show_count(flights.len() as f64 / began.elapsed().as_secs_f64());

    let carrier = |flight: &Fields| flight.carrier.clone();
    let route = |flight: &Fields| format!("{}-{}", flight.origin, flight.dest);
    Ok(Verdict {
        done: format!(
            "Projections: the server kept statistics of {} carriers and {} routes during the \
             crash.\nThen it replayed the flights into a second version, at {rate} records/s.",
            carriers.len(),
            routes.len()
        ),
        checks: vec![
            (
                "stats.carriers equals a recomputation",
                carriers == recompute(&flights, carrier, is_repeated),
            ),
            ("stats.routes equals a recomputation", routes == recompute(&flights, route, false)),
            ("after the swap, so does version 2", second == recompute(&flights, carrier, true)),
        ],
    })
}
