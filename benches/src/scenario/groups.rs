//! `millpond bench groups`: measures the overhead of many Raft groups.
//!
//! One part alternates the same load between few and many partitions, on one node and on three. The
//! other kills and restarts a node of a cluster with thousands of quiescent groups.

mod storm;
mod summary;

use super::{bench::Bench, load::produce_run, suite};
use crate::{
    args::{Common, GroupsArgs, GroupsPart, WorkArgs},
    cluster::{Cluster, ClusterSpec, health},
    command,
    load::produce::LoopMode,
    results::Run,
    scratch::Scratch,
};
use anyhow::{Context, Result, ensure};
use indicatif::ProgressBar;
use std::time::Duration;
use summary::{Summary, Turn};

/// Time allowed for the cluster to become healthy after startup or topic creation.
const HEALTHY_TIMEOUT: Duration = Duration::from_secs(120);
/// The cluster sizes to measure.
const CLUSTER_SIZES: [usize; 2] = [1, 3];

/// Runs the benchmark. The servers are terminated afterwards; the directory is kept on failure.
pub(super) fn run(args: &GroupsArgs, common: &Common, progress: &ProgressBar) -> Result<()> {
    let mut scratch = Scratch::new(args.dir.as_deref(), "groups", false)?;
    let done = command::run(1, parts(args, &scratch, progress)).inspect_err(|_| scratch.keep());
    progress.finish_and_clear();
    done?.print(common.json)
}

async fn parts(args: &GroupsArgs, scratch: &Scratch, progress: &ProgressBar) -> Result<Summary> {
    let mut summary = Summary::new(args);
    let wants = |part| args.only.is_empty() || args.only.contains(&part);
    if wants(GroupsPart::Active) {
        for nodes in CLUSTER_SIZES {
            let mut cluster =
                start(args, scratch, nodes, &format!("active-{nodes}"), progress).await?;
            let (of, addresses, shown) = (args.clone(), cluster.addresses(), progress.clone());
            // The load generator starts its own threads and runtimes.
            let measured =
                tokio::task::spawn_blocking(move || run_alternating(&of, addresses, &shown)).await;
            summary.turns.extend(measured.context("joining the measurement thread")??);
            cluster.stop().await?;
        }
    }
    if wants(GroupsPart::Storm) {
        let mut cluster = start(args, scratch, 3, "storm", progress).await?;
        summary.storms = storm::storms(args, &mut cluster, progress).await?;
        cluster.stop().await?;
    }
    Ok(summary)
}

async fn start(
    args: &GroupsArgs,
    scratch: &Scratch,
    nodes: usize,
    name: &str,
    progress: &ProgressBar,
) -> Result<Cluster> {
    progress.set_message(format!("starting {nodes} {}", if nodes == 1 { "node" } else { "nodes" }));
    let spec = ClusterSpec {
        program: args.program.clone(),
        nodes,
        cores: Some(args.server_cores.clone()),
        pin: false,
        memory: Some("512MiB".into()),
        disk_reserve: None,
    };
    let cluster = Cluster::start(&spec, &scratch.path().join(name), None).await?;
    cluster.wait_healthy(HEALTHY_TIMEOUT).await?;
    Ok(cluster)
}

/// Runs the load alternately on few and on many partitions.
fn run_alternating(
    args: &GroupsArgs,
    addresses: Vec<String>,
    progress: &ProgressBar,
) -> Result<Vec<Turn>> {
    let nodes = addresses.len();
    let mut bench = Bench::connect(&addresses, progress)?;
    let few = bench.topics(1, args.few)?;
    let many = bench.topics(1, args.active)?;
    super::bench::wait(health::wait_healthy(&addresses, HEALTHY_TIMEOUT))?;
    let plan = bench.plan(args.warm_up, args.duration);
    let GroupsArgs { connections, message_size, batch_bytes, .. } = *args;
    let work = WorkArgs { connections, message_size, batch_bytes, ..suite::work() };
    let mut turns = Vec::new();
    for turn in 0..args.turns {
        for (topics, partitions) in [(&few, args.few), (&many, args.active)] {
            let name = format!(
                "turn {} of {}, {nodes} nodes, {partitions} partitions",
                turn + 1,
                args.turns
            );
            let run: Run = produce_run(
                &bench,
                &name,
                &work,
                topics,
                LoopMode::Closed { in_flight: args.in_flight },
                &plan,
            )?;
            ensure!(
                run.refused == 0,
                "the overloaded server rejected {} batches: use fewer connections",
                run.refused
            );
            turns.push(Turn {
                nodes,
                partitions,
                bytes_per_s: run.bytes_per_s(),
                batches_per_s: run.requests_per_s(),
                ack_p50_ns: run.latency.p50_ns,
                ack_p99_ns: run.latency.p99_ns,
            });
        }
    }
    Ok(turns)
}
