//! `millpond node can-stop`: paces a rolling restart.

use crate::{
    fail::{Fail, Result},
    out::Out,
    remote::Remote,
};
use clap::Args;
use millpond_wire::messages::{CanStopReply, Hindrance, Obstacle};
use serde_json::json;
use std::time::{Duration, Instant};

/// Interval between checks.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Check that a node can stop: exit code 0 if it can, 1 if not
///
/// A node can stop if each of its partitions keeps a majority of current replicas without it. The
/// replicas on other nodes do not count while those are down, starting, drained or out of disk
/// space.
#[derive(Args)]
pub(crate) struct CanStop {
    /// Node id, see `millpond cluster status`
    node: u64,
    /// Longest wait until the node can stop
    #[arg(
        long,
        value_name = "TIME",
        default_value = "0s",
        value_parser = humantime::parse_duration
    )]
    pub(crate) wait: Duration,
    /// Ignore partitions with fewer than three replicas, which are unavailable while one is down
    #[arg(long)]
    accept_downtime: bool,
}

impl CanStop {
    /// Runs the check. Its wait counts from `began`.
    pub(crate) async fn run(self, remote: &Remote, began: Instant, out: &mut Out) -> Result {
        let (obstacles, reasons) = self.poll(remote, began).await?;
        let (node, can_stop) = (self.node, obstacles.is_empty());
        let json = json!({ "node": node, "can_stop": can_stop, "reasons": reasons });
        if can_stop {
            return out.either(&json, format!("node {node} can stop"));
        }
        if out.json {
            out.value(&json)?;
            out.flush()?;
        }
        Err(refusal(node, &obstacles, &reasons))
    }

    /// Returns the obstacles that are left at the end of the wait, and the reasons for them.
    async fn poll(&self, remote: &Remote, began: Instant) -> Result<(Vec<Obstacle>, Vec<String>)> {
        let CanStopReply { obstacles, absences } = loop {
            let mut reply = remote.client.admin().can_stop(self.node).await?;
            reply.obstacles.retain(|it| !(self.accept_downtime && is_lasting(it)));
            if reply.obstacles.is_empty() || began.elapsed() >= self.wait {
                break reply;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        };
        let absences = absences.into_iter().filter(|_| !obstacles.is_empty());
        let reasons = Vec::from_iter(obstacles.iter().map(describe).chain(absences));
        Ok((obstacles, reasons))
    }
}

/// Waits until a node can stop.
pub(crate) async fn wait(
    remote: &Remote,
    node: u64,
    wait: Duration,
    accept_downtime: bool,
) -> Result {
    let (obstacles, reasons) =
        CanStop { node, wait, accept_downtime }.poll(remote, Instant::now()).await?;
    if obstacles.is_empty() { Ok(()) } else { Err(refusal(node, &obstacles, &reasons)) }
}

/// Fails if a node has partitions that no wait makes safe to stop.
pub(crate) async fn check_replicas(remote: &Remote, node: u64) -> Result {
    let mut obstacles = remote.client.admin().can_stop(node).await?.obstacles;
    obstacles.retain(is_lasting);
    let reasons = Vec::from_iter(obstacles.iter().map(describe));
    if obstacles.is_empty() { Ok(()) } else { Err(refusal(node, &obstacles, &reasons)) }
}

fn is_lasting(obstacle: &Obstacle) -> bool {
    obstacle.hindrance() == Hindrance::TooFewReplicas
}

fn refusal(node: u64, obstacles: &[Obstacle], reasons: &[String]) -> Fail {
    let advice = if obstacles.iter().all(is_lasting) {
        "add replicas (`millpond topic alter TOPIC --replication 3`), or pass --accept-downtime"
    } else {
        "wait with --wait; if this lasts, see `millpond cluster health`"
    };
    Fail::new(format!("node {node} cannot stop: {}", reasons.join("; ")), advice)
}

fn describe(obstacle: &Obstacle) -> String {
    let Obstacle { count, partitions, .. } = obstacle;
    let what = match obstacle.hindrance() {
        Hindrance::NoMajority => "too few other replicas that are current",
        Hindrance::NoLeader => "no leader",
        Hindrance::TooFewReplicas => "fewer than three replicas",
    };
    let more = if *count > partitions.len() as u64 { ", ..." } else { "" };
    format!("{count} partition(s) have {what} ({}{more})", partitions.join(", "))
}
