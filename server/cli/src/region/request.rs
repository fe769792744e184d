//! Sends the commands on regions. Each can be repeated, so transient failures are retried.

use crate::{admin_command, fail::Result};
use millpond_client::{
    Client,
    bson::{Document, doc},
};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::{net::SocketAddr, time::Duration};

/// How long a command is retried.
const RETRY_WITHIN: Duration = Duration::from_secs(20);

/// The reply of `regionStatus`.
#[derive(Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Report {
    /// The region that reports; `None` if the cluster is not one.
    pub(super) region: Option<String>,
    pub(super) version: u64,
    pub(super) has_lease: bool,
    pub(super) regions: Vec<RegionReport>,
    pub(super) topics: Vec<TopicReport>,
}

#[derive(Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct RegionReport {
    pub(super) name: String,
    pub(super) addresses: Vec<String>,
    pub(super) lost: bool,
    pub(super) reachable: bool,
    pub(super) silent_ms: u64,
    pub(super) round_trip_ms: Option<u64>,
    pub(super) lag_records: u64,
    pub(super) lag_ms: u64,
}

#[derive(Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct TopicReport {
    pub(super) name: String,
    pub(super) collection: Option<String>,
    pub(super) mode: String,
    pub(super) conflicts: Value,
    pub(super) partitions: u32,
    pub(super) lanes: Vec<String>,
    pub(super) home: String,
    pub(super) moving_from: Option<String>,
    pub(super) seeded: bool,
    pub(super) problem: Option<String>,
    pub(super) lag: Vec<Lag>,
}

/// What a region lacks of the reporting region's writes.
#[derive(Deserialize, Serialize)]
pub(super) struct Lag {
    pub(super) region: String,
    pub(super) records: u64,
    pub(super) ms: u64,
}

pub(super) async fn report(client: &Client) -> Result<Report> {
    report_within(client, RETRY_WITHIN).await
}

/// Returns why replicated topics do not follow. A cluster that does not report has no such topics.
pub(crate) async fn stalled(client: &Client) -> Vec<String> {
    let topics = report_within(client, Duration::ZERO).await.map(|report| report.topics);
    let problem = |topic: TopicReport| Some(format!("{}: {}", topic.name, topic.problem?));
    topics.into_iter().flatten().filter_map(problem).collect()
}

async fn report_within(client: &Client, within: Duration) -> Result<Report> {
    admin_command::parse(&run_within(client, doc! {"regionStatus": 1}, within).await?)
}

/// Makes the cluster at these addresses a region.
pub(crate) async fn add(client: &Client, name: &str, addresses: &[SocketAddr]) -> Result {
    let addresses = Vec::from_iter(addresses.iter().map(ToString::to_string));
    run(client, doc! {"addRegion": name, "addresses": addresses}).await.map(drop)
}

pub(super) async fn run(client: &Client, command: Document) -> Result<Document> {
    run_within(client, command, RETRY_WITHIN).await
}

/// Runs a command, and starts no retry after `within`.
pub(super) async fn run_within(
    client: &Client,
    command: Document,
    within: Duration,
) -> Result<Document> {
    admin_command::run(client, command, within, "see `millpond region status`").await
}
