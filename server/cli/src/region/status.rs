//! `millpond region list`, `describe` and `status`: the regions as one of them sees them.

use super::request::{self, NO_LEASE, Pattern, RegionReport, Report, TopicReport};
use crate::{
    fail::{Fail, Result},
    out::Out,
};
use clap::Args;
use millpond_client::Client;
use serde_json::json;
use std::time::{Duration, Instant};

const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Show the regions and the replicated topics: exit code 0 if they are healthy, 1 if not
#[derive(Args)]
#[command(after_help = "\
The lag of a region is what it lacks of the writes of the region that reports.
Run the command in each region to see all directions.")]
pub(crate) struct Status {
    /// How long to wait for the regions to become healthy
    #[arg(long, default_value = "0s", value_name = "TIME")]
    wait: humantime::Duration,
    /// Lag from which a region is unhealthy
    #[arg(long, default_value = "30s", value_name = "TIME")]
    max_lag: humantime::Duration,
}

impl Status {
    pub(super) async fn run(self, client: &Client, out: &mut Out) -> Result {
        let began = Instant::now();
        let (report, problems) = loop {
            let report = report_of_region(client).await?;
            let problems = problems(&report, *self.max_lag);
            if problems.is_empty() || began.elapsed() >= *self.wait {
                break (report, problems);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        };
        if out.json {
            let mut value = json!(report);
            (value["healthy"], value["problems"]) = (json!(problems.is_empty()), json!(problems));
            out.value(&value)?;
        } else {
            print_regions(&report, out)?;
            out.line("")?;
            print_topics(&report, None, out)?;
        }
        if problems.is_empty() {
            return Ok(());
        }
        out.flush()?;
        Err(Fail::new(problems.join("; "), "see \"Regions\" in docs/operations/README.md"))
    }
}

/// Waits until each topic of this region's homes could fail over. Until then only this region has
/// it.
pub(super) async fn await_copies(client: &Client, wait: Duration, out: &Out) -> Result {
    let (began, mut has_noted) = (Instant::now(), false);
    loop {
        let report = report_of_region(client).await?;
        let is_alone = |it: &&TopicReport| !it.seeded && report.region.as_ref() == Some(&it.home);
        let Some(TopicReport { name, .. }) = report.topics.iter().find(is_alone) else {
            return Ok(());
        };
        if began.elapsed() >= wait {
            return Err(Fail::new(
                format!(
                    "no other region has the history of {name} yet, so it would be lost with this one"
                ),
                "the copy continues: run the command again to wait for it, or see `millpond region status`",
            ));
        } else if began.elapsed() > 8 * POLL_INTERVAL && !std::mem::replace(&mut has_noted, true) {
            out.note(format!("waiting until another region has the history of {name}"));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

pub(super) async fn list(client: &Client, out: &mut Out) -> Result {
    let report = request::report(client).await?;
    if out.json {
        return report.regions.iter().try_for_each(|region| out.value(region));
    }
    if report.region.is_none() {
        out.note("there are no regions; see `millpond region add --help`");
        return Ok(());
    }
    print_regions(&report, out)
}

pub(super) async fn describe(client: &Client, name: &str, out: &mut Out) -> Result {
    let mut report = report_of_region(client).await?;
    report.regions.retain(|region| region.name == name);
    let Some(region) = report.regions.first() else {
        return Err(Fail::new(format!("there is no region {name}"), "see `millpond region list`"));
    };
    if out.json {
        let topic = |topic: &TopicReport| {
            let (records, ms) = lag_of(topic, Some(name));
            json!({"name": topic.name, "home": topic.home, "lagRecords": records, "lagMs": ms})
        };
        let mut value = json!(region);
        value["topics"] = report.topics.iter().map(topic).collect();
        return out.value(&value);
    }
    print_regions(&report, out)?;
    out.line("")?;
    print_topics(&report, Some(name), out)
}

pub(super) async fn report_of_region(client: &Client) -> Result<Report> {
    let report = request::report(client).await?;
    if report.region.is_none() {
        return Err(Fail::new("this cluster is not a region", "see `millpond region add --help`"));
    }
    Ok(report)
}

/// Returns one sentence for each reason why the regions are not healthy.
pub(super) fn problems(report: &Report, lag_max: Duration) -> Vec<String> {
    let of_region = |region: &RegionReport| {
        let RegionReport { name, silent_ms, lag_ms, .. } = region;
        if region.lost {
            Some(format!("{name} is lost"))
        } else if !region.reachable {
            Some(format!("{name} has not responded for {silent_ms} ms"))
        } else {
            let is_late = Duration::from_millis(*lag_ms) > lag_max;
            is_late.then(|| format!("{name} lags by {lag_ms} ms"))
        }
    };
    let of_topic = |topic: &TopicReport| Some(format!("{}: {}", topic.name, problem_of(topic)?));
    let mut all = Vec::from_iter((!report.has_lease).then(|| NO_LEASE.to_owned()));
    all.extend(report.regions.iter().filter_map(of_region));
    all.extend(report.topics.iter().filter_map(of_topic));
    all.extend(report.left_out.iter().map(|it| format!("{it} matches a pattern, but is local")));
    all
}

fn problem_of(topic: &TopicReport) -> Option<String> {
    match (&topic.problem, &topic.moving_from) {
        (Some(problem), _) => Some(problem.clone()),
        (None, Some(from)) => Some(format!("moving from {from}")),
        (None, None) if !topic.seeded => {
            Some("copying the history; no automatic failover yet".into())
        }
        (None, None) => topic.copying.first().map(|it| format!("{it} is copying the history")),
    }
}

/// Returns the lag in records and in milliseconds of one region, or the largest of all.
fn lag_of(topic: &TopicReport, region: Option<&str>) -> (u64, u64) {
    let lags = topic.lag.iter().filter(|lag| region.is_none_or(|name| lag.region == name));
    lags.fold((0, 0), |(records, ms), lag| (records.max(lag.records), ms.max(lag.ms)))
}

fn print_regions(report: &Report, out: &mut Out) -> Result {
    let row = |region: &RegionReport| {
        let state = match region {
            RegionReport { lost: true, .. } => "lost",
            RegionReport { reachable: false, .. } => "unreachable",
            _ if report.region.as_ref() == Some(&region.name) => "this region",
            _ => "up",
        };
        vec![
            region.name.clone(),
            state.to_owned(),
            region
                .round_trip_ms
                .filter(|_| region.reachable)
                .map_or_else(|| "-".to_owned(), |ms| ms.to_string()),
            region.lag_records.to_string(),
            region.lag_ms.to_string(),
            region.addresses.join(","),
        ]
    };
    let heading = ["REGION", "STATE", "ROUND TRIP MS", "LAG", "LAG MS", "ADDRESSES"];
    out.table(&heading, &Vec::from_iter(report.regions.iter().map(row)))
}

fn print_topics(report: &Report, lag_in: Option<&str>, out: &mut Out) -> Result {
    let row = |topic: &TopicReport| {
        let (records, ms) = lag_of(topic, lag_in);
        let policy = topic.conflicts["policy"].as_str().map(|name| format!(" ({name})"));
        vec![
            topic.collection.as_ref().unwrap_or(&topic.name).clone(),
            format!("{}{}", topic.mode, policy.unwrap_or_default()),
            topic.home.clone(),
            records.to_string(),
            ms.to_string(),
            problem_of(topic).unwrap_or_else(|| "ok".to_owned()),
        ]
    };
    let of_pattern = |Pattern { pattern, mode, home }: &Pattern| {
        [pattern, mode, home, "-", "-", "pattern"].map(str::to_owned).into()
    };
    let rows = report.patterns.iter().map(of_pattern).chain(report.topics.iter().map(row));
    out.table(&["TOPIC", "MODE", "HOME", "LAG", "LAG MS", "STATE"], &Vec::from_iter(rows))
}
