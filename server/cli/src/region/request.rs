//! Sends the commands on regions. Each can be repeated, so transient failures are retried.

use crate::{
    admin_command,
    fail::{Fail, Result},
    global::Global,
    remote::Remote,
};
use millpond_client::{
    Client,
    bson::{Document, doc},
};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::time::Duration;

/// How long a command is retried.
const RETRY_WITHIN: Duration = Duration::from_secs(20);

pub(super) const NO_LEASE: &str = "this region has no contact with a majority of the regions";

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
    #[serde(default)]
    pub(super) patterns: Vec<Pattern>,
    /// The topics that match a pattern, and are not replicated.
    #[serde(default)]
    pub(super) left_out: Vec<String>,
}

impl Report {
    /// Returns the name of the collection that has a topic.
    pub(super) fn namespace_of<'a>(&'a self, topic: &'a str) -> &'a str {
        let found = self.topics.iter().find(|it| it.name == topic);
        found.and_then(|it| it.collection.as_deref()).unwrap_or(topic)
    }
}

/// A pattern whose topics are replicated, also those that are created later.
#[derive(Deserialize, Serialize)]
pub(super) struct Pattern {
    pub(super) pattern: String,
    pub(super) mode: String,
    pub(super) home: String,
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
    pub(super) part_of: Option<String>,
    pub(super) seeded: bool,
    /// The regions that are copying its history.
    #[serde(default)]
    pub(super) copying: Vec<String>,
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

/// Returns the lost regions, and why replicated topics do not follow; nothing without a report.
pub(crate) async fn stalled(client: &Client) -> Vec<String> {
    let Ok(report) = report_within(client, Duration::ZERO).await else { return Vec::new() };
    let lost = report.regions.iter().filter(|it| it.lost).map(|it| format!("{} is lost", it.name));
    let alone = (!report.has_lease && report.region.is_some()).then(|| NO_LEASE.to_owned());
    let problem = |topic: TopicReport| Some(format!("{}: {}", topic.name, topic.problem?));
    lost.chain(alone).chain(report.topics.into_iter().filter_map(problem)).collect()
}

async fn report_within(client: &Client, within: Duration) -> Result<Report> {
    admin_command::parse(&run_within(client, doc! {"regionStatus": 1}, within).await?)
}

/// Connects to a region that `client` knows, with the credentials of `global`.
pub(crate) async fn connect(client: &Client, name: &str, global: &Global) -> Result<Remote> {
    let region = report(client).await?.regions.into_iter().find(|it| it.name == name);
    let unknown = || Fail::new(format!("there is no region {name}"), "see `millpond region list`");
    Remote::connect(&global.at(region.ok_or_else(unknown)?.addresses)).await
}

/// Makes the cluster at these addresses a region.
pub(crate) async fn add(client: &Client, name: &str, addresses: &[String]) -> Result {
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
