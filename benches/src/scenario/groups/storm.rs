//! Election storms: kills and restarts a node with thousands of quiescent groups, and measures the
//! time until all have a leader and until leadership is stable.

use super::{HEALTHY_TIMEOUT, summary::Storm};
use crate::{
    args::GroupsArgs, cluster::Cluster, machine::usage::Process, system::native::conn::Conn,
};
use anyhow::{Context, Result, ensure};
use indicatif::ProgressBar;
use millpond_client::{Client, NewTopic};
use millpond_wire::messages::{DescribeCluster, DescribeClusterReply, Kind};
use std::time::{Duration, Instant};
use tokio::time::sleep;

/// Name prefix of the idle topics.
const TOPIC: &str = "groups";
/// Partitions created per catalog change.
const PARTITIONS_PER_TOPIC: usize = 1_000;
/// Interval between leadership polls.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Creates the topics and measures `args.turns` kills and restarts.
pub(super) async fn storms(
    args: &GroupsArgs,
    cluster: &mut Cluster,
    progress: &ProgressBar,
) -> Result<Vec<Storm>> {
    let admin = Client::connect(&cluster.addresses().join(",")).await?.admin();
    let names: Vec<(String, usize)> = (0..args.groups.div_ceil(PARTITIONS_PER_TOPIC))
        .map(|n| {
            (
                format!("{TOPIC}-{n}"),
                PARTITIONS_PER_TOPIC.min(args.groups - n * PARTITIONS_PER_TOPIC),
            )
        })
        .collect();
    for (name, partitions) in &names {
        progress.set_message(format!("creating topic {name}"));
        admin.create_topic(NewTopic::new(name).partitions(u32::try_from(*partitions)?)).await?;
    }
    let topics: Vec<String> = names.into_iter().map(|(name, _)| name).collect();
    cluster.wait_healthy(HEALTHY_TIMEOUT).await?;
    let mut storms = Vec::new();
    for turn in 0..args.turns {
        progress.set_message(format!("kill {} of {}", turn + 1, args.turns));
        storms.push(
            storm(args, cluster, &topics, turn % 3)
                .await
                .with_context(|| format!("kill {}", turn + 1))?,
        );
    }
    Ok(storms)
}

async fn storm(
    args: &GroupsArgs,
    cluster: &mut Cluster,
    topics: &[String],
    victim: usize,
) -> Result<Storm> {
    sleep(args.calm).await;
    let (before, began) = (cpu_s(cluster), Instant::now());
    sleep(args.duration).await;
    let idle_cpus =
        (cpu_s(cluster) - before) / began.elapsed().as_secs_f64() / cluster.pids().len() as f64;
    let led = leaders(cluster, topics).await?.iter().filter(|leader| **leader == victim).count();
    cluster.kill(victim).await?;
    let before = cpu_s(cluster);
    let killed =
        watch(cluster, topics, Some(victim), args.calm).await.context("after killing the node")?;
    let killed_cpu_s = cpu_s(cluster) - before;
    let before = cpu_s(cluster);
    let began = Instant::now();
    cluster.launch(victim)?;
    cluster.start_all().await?;
    let serves = began.elapsed();
    let back =
        watch(cluster, topics, None, args.calm).await.context("after restarting the node")?;
    cluster.wait_healthy(HEALTHY_TIMEOUT).await?;
    Ok(Storm {
        idle_cpus,
        led,
        led_again_s: killed.elected.as_secs_f64(),
        killed_settled_s: killed.stable.as_secs_f64(),
        killed_cpu_s,
        serves_s: serves.as_secs_f64(),
        back_led_s: (serves + back.elected).as_secs_f64(),
        back_settled_s: (serves + back.stable).as_secs_f64(),
        back_cpu_s: cpu_s(cluster) - before,
    })
}

/// Leadership recovery times, measured from the call to `watch`.
struct RecoveryTimes {
    /// Time until every group had a responding leader.
    elected: Duration,
    /// Time until the last leadership change.
    stable: Duration,
}

/// Polls until leadership is stable and node `gone`, if given, leads no partition.
async fn watch(
    cluster: &Cluster,
    topics: &[String],
    gone: Option<usize>,
    stable_for: Duration,
) -> Result<RecoveryTimes> {
    let began = Instant::now();
    let (mut last, mut led, mut stable) = (Vec::new(), None, Duration::ZERO);
    loop {
        // Read the clock after the response, so that the time is never underestimated.
        let now = leaders(cluster, topics).await.unwrap_or_default();
        let at = began.elapsed();
        if now != last {
            stable = if last.is_empty() { Duration::ZERO } else { at };
            last = now;
        }
        let elsewhere = !last.is_empty() && gone.is_none_or(|gone| !last.contains(&gone));
        if !elsewhere || (led.is_none() && leaderless(cluster).await? > 0) {
            stable = began.elapsed();
        } else if led.is_none() {
            led = Some(began.elapsed());
        }
        if let Some(led) = led.filter(|_| began.elapsed() >= stable + stable_for) {
            return Ok(RecoveryTimes { elected: led, stable: stable.max(led) });
        }
        ensure!(
            began.elapsed() < HEALTHY_TIMEOUT,
            "leadership is still changing after {HEALTHY_TIMEOUT:?}"
        );
        sleep(POLL_INTERVAL).await;
    }
}

async fn leaders(cluster: &Cluster, topics: &[String]) -> Result<Vec<usize>> {
    let mut all = Vec::new();
    for topic in topics {
        all.extend(cluster.leaders(topic).await?);
    }
    Ok(all)
}

/// Returns the number of partitions that no responding node claims to lead.
async fn leaderless(cluster: &Cluster) -> Result<usize> {
    let serving = cluster.serving();
    let mut conn = Conn::open(serving.first().context("no node is running")?).await?;
    let reply: DescribeClusterReply =
        conn.request(Kind::DescribeCluster, &DescribeCluster {}).await?;
    Ok(reply.leaderless.iter().map(|topic| topic.partitions.len()).sum())
}

/// Returns the total CPU time of the running nodes.
fn cpu_s(cluster: &Cluster) -> f64 {
    cluster
        .pids()
        .into_iter()
        .filter_map(|pid| Process::sample(pid).ok())
        .map(|process| process.cpu.total_s())
        .sum()
}
