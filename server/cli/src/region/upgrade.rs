//! `millpond region upgrade`: upgrades one region after the other, while another is its homes'
//! host.

use super::{
    request::{self, RegionReport, Report},
    status::{problems, report_of_region},
};
use crate::{
    fail::{Fail, Result},
    global::Global,
    hook,
    out::Out,
    problem,
    remote::Remote,
    rolling::{Pace, until_clear},
};
use clap::{ArgGroup, Args};
use millpond_client::{Client, bson::doc};
use serde_json::json;
use std::time::Duration;

/// The lag from which a region is unhealthy.
const LAG_MAX: Duration = Duration::from_secs(30);

/// Upgrade one region after the other; stops at the first that is unhealthy
#[derive(Args)]
#[command(group = ArgGroup::new("how").required(true), after_help = "\
Before each region, all must be healthy. Its homes move to the next region, and
back when it is healthy again. The commands run in sh, and get $REGION; that of
--restart also gets $NODE_ID, $NODE_HOST and $NODE_PORT. Afterwards, run
`millpond cluster upgrade finalize` in each region.

Examples:
  millpond region upgrade --release 0.2.0 --restart 'ssh $NODE_HOST ./upgrade'
  millpond region upgrade --apply 'helm upgrade --kube-context $REGION ...'")]
pub(crate) struct Upgrade {
    /// Command that installs the release on a node and restarts it; runs once that can stop
    #[arg(long, value_name = "COMMAND", group = "how")]
    restart: Option<String>,
    /// Command that upgrades a whole region safely, such as through the Kubernetes operator
    #[arg(long, value_name = "COMMAND", group = "how")]
    apply: Option<String>,
    /// The regions, in order; separate several with commas [default: all]
    #[arg(long, value_name = "REGION", value_delimiter = ',')]
    regions: Vec<String>,
    #[command(flatten)]
    pace: Pace,
}

/// A region, and a connection to it.
struct Region {
    name: String,
    remote: Remote,
}

impl Upgrade {
    pub(super) async fn run(self, client: &Client, global: &Global, out: &mut Out) -> Result {
        let mut all = Vec::new();
        for RegionReport { name, addresses, .. } in report_of_region(client).await?.regions {
            all.push(Region { name, remote: Remote::connect(&global.at(addresses)).await? });
        }
        let find = |name: &String| {
            let unknown =
                || Fail::new(format!("there is no region {name}"), "see `millpond region list`");
            all.iter().position(|it| it.name == *name).ok_or_else(unknown)
        };
        let order = match self.regions.is_empty() {
            true => Vec::from_iter(0..all.len()),
            false => self.regions.iter().map(find).collect::<Result<_>>()?,
        };
        for at in order {
            let (region, host) = (&all[at], &all[(at + 1) % all.len()]);
            let stopped = |fail: Fail| {
                let (name, cause) = (&region.name, &fail.message);
                let message = format!("the upgrade has stopped at the region {name}: {cause}");
                let advice = "repair the cause, and run the command again; `millpond region status` \
                              shows where the homes are, and `region switchover` moves them back";
                Fail { message, advice: advice.into(), ..fail }
            };
            self.upgrade(region, host, &all, out).await.map_err(stopped)?;
            out.either(&json!({"upgraded": region.name}), format!("{} is upgraded", region.name))?;
            out.flush()?;
        }
        Ok(())
    }

    async fn upgrade(&self, region: &Region, host: &Region, all: &[Region], out: &Out) -> Result {
        until_clear(self.pace.wait, async || obstacles(all).await).await?;
        let outdated = self.pace.outdated(&region.remote).await?;
        if outdated.is_empty() {
            return Ok(());
        }
        let homes = homes_of(&request::report(&region.remote.client).await?, &region.name);
        self.switch_over(&homes, host, out).await?;
        let variables = [("REGION", region.name.clone())];
        if let Some(command) = &self.restart {
            self.pace.restart_all(&region.remote, (command, &variables), out).await?;
        } else if let Some(command) = &self.apply {
            hook::run(command, &variables).await?;
            self.pace.await_restarts(&region.remote, &outdated).await?;
        }
        until_clear(self.pace.wait, async || obstacles(all).await).await?;
        self.switch_over(&homes, region, out).await
    }

    async fn switch_over(&self, homes: &[String], to: &Region, out: &Out) -> Result {
        for name in homes {
            out.note(format!("moving the home of {name} to {}", to.name));
            let command = doc! {"switchover": &to.name, "topic": name};
            request::run_within(&to.remote.client, command, self.pace.wait).await?;
        }
        Ok(())
    }
}

/// Returns the patterns, and the topics that belong to none, whose home is a region.
fn homes_of(report: &Report, region: &str) -> Vec<String> {
    let patterns = report.patterns.iter().map(|it| (&it.pattern, &it.mode, &it.home));
    let topics = report
        .topics
        .iter()
        .filter(|it| it.part_of.is_none())
        .map(|it| (&it.name, &it.mode, &it.home));
    let here =
        patterns.chain(topics).filter(|(_, mode, home)| *mode != "active" && *home == region);
    here.map(|(name, ..)| name.clone()).collect()
}

/// Returns what is wrong in any region, or between them.
async fn obstacles(all: &[Region]) -> Result<Vec<String>> {
    let mut found = Vec::new();
    for Region { name, remote } in all {
        let within = problem::sentences(&remote.describe_cluster().await?);
        let between = problems(&request::report(&remote.client).await?, LAG_MAX);
        found.extend(within.into_iter().chain(between).map(|it| format!("in {name}, {it}")));
    }
    Ok(found)
}
