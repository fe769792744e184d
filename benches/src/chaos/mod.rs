//! `millpond bench chaos`: injects faults into a cluster of real processes under load, then
//! verifies everything the cluster acknowledged.
//!
//! In each round, the workers of [`crate::crash`] load the cluster while nodes are killed, paused,
//! partitioned or run out of disk space. When all faults have ended, the cluster must become
//! healthy unaided and the workers quiesce. All data is then read and checked against the ledger,
//! and the replicas of each partition are compared. After a few rounds all nodes are killed at once
//! (or stopped), restarted and checked again. The next trial uses a new directory.
//!
//! - [`faults`]: the fault schedule
//! - [`replicas`]: replica comparison
//! - [`summary`]: the final report

mod faults;
pub(crate) mod replicas;
mod summary;

use crate::{
    args::{ChaosArgs, Common},
    cluster::{Cluster, ClusterSpec, disk::SmallDisk, net::Net, timeline::Timeline},
    command,
    crash::{
        audit,
        work::{self, Shared, Worker, Workload},
    },
    scratch::Scratch,
};
use anyhow::{Context, Result, bail, ensure};
use faults::{Destination, Fault, Kind, Ms};
use millpond_client::Client;
use rand::{Rng, SeedableRng, rngs::SmallRng};
use std::{
    fs::{self, File},
    io::{Read, Seek, SeekFrom},
    path::{Path, PathBuf},
    time::{Duration, Instant},
};
use summary::Summary;
use tokio::{
    task::JoinSet,
    time::{sleep_until, timeout},
};

/// Duration of fault injection per round.
const ROUND_MS: std::ops::Range<Ms> = 10_000..25_000;
/// Minimum duration of a round, including the last one.
const ROUND_MS_MIN: Ms = 5_000;
/// Rounds per trial.
const TRIAL_ROUNDS: std::ops::RangeInclusive<usize> = 2..=4;
/// Time allowed for the cluster to become healthy after the last fault.
const HEALTHY_TIMEOUT: Duration = Duration::from_secs(60);
/// Time allowed for the workers to quiesce once the cluster is healthy.
const QUIESCE_TIMEOUT: Duration = Duration::from_secs(90);
/// Time allowed for reading back all data.
const AUDIT_TIMEOUT: Duration = Duration::from_secs(240);
/// Age of the oldest request at which a connection is closed. Network faults can last longer.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
/// Maximum producer pause after each burst. The test aims for many faults, not many records.
const PAUSE: Duration = Duration::from_millis(60);
/// Free space below which a server on a small disk rejects writes.
const DISK_RESERVE: &str = "64MiB";

/// Runs the chaos test.
///
/// The servers and their network are always removed. The directory is kept if a check failed.
pub(crate) fn run(args: &ChaosArgs, common: &Common) -> Result<()> {
    ensure!(args.nodes >= 3, "at least three nodes are required to tolerate the loss of one");
    ensure!(args.nodes <= 9, "at most nine nodes are supported on one machine");
    command::run(2, run_trials(args, common, command::seed(args.seed)))?.print(common.json)
}

async fn run_trials(args: &ChaosArgs, common: &Common, seed: u64) -> Result<Summary> {
    let mut scratch = Scratch::new(args.dir.as_deref(), "chaos", args.keep)?;
    let mut summary = Summary::new(seed);
    let began = Instant::now();
    let length = u64::try_from(args.duration.as_millis()).unwrap_or(u64::MAX);
    let mut number = 0;
    while summary.load_ms < length {
        let mut rng = SmallRng::seed_from_u64(seed.wrapping_add(number));
        let rounds = rng.random_range(TRIAL_ROUNDS);
        let dir = scratch.path().join(format!("{number:04}"));
        let done = run_trial(args, &dir, rng, rounds, length, &mut summary, common.quiet).await;
        let failure = || {
            let options = [
                (args.no_netns, " --no-netns"),
                (args.no_trims, " --no-trims"),
                (args.full_disks, " --full-disks"),
            ];
            let options: String =
                options.iter().filter(|(is_on, _)| *is_on).map(|(_, name)| *name).collect();
            let duration = humantime::format_duration(args.duration);
            format!(
                "seed {seed}, {}; data, logs and the timeline are in {}; to reproduce: \
                 `millpond bench chaos --seed {seed} --duration {duration} --nodes {}{options}`",
                summary.progress(),
                dir.display(),
                args.nodes
            )
        };
        done.with_context(failure).inspect_err(|_| scratch.keep())?;
        if !args.keep {
            fs::remove_dir_all(&dir).with_context(|| format!("removing {}", dir.display()))?;
        }
        number += 1;
    }
    summary.seconds = began.elapsed().as_secs_f64();
    Ok(summary)
}

/// Runs one trial: several rounds on the same directory.
async fn run_trial(
    args: &ChaosArgs,
    dir: &Path,
    rng: SmallRng,
    rounds: usize,
    length: u64,
    summary: &mut Summary,
    quiet: bool,
) -> Result<()> {
    let mut trial = Trial::begin(args, dir, rng, summary, quiet).await?;
    for _ in 0..rounds {
        let left = length.saturating_sub(summary.load_ms);
        if left == 0 {
            break;
        }
        trial.round(Ms::try_from(left).unwrap_or(Ms::MAX), summary).await?;
        summary.rounds += 1;
        if !quiet {
            eprintln!("{}", summary.progress());
        }
    }
    trial.end(summary).await
}

/// State of a trial: several rounds on the same directory.
struct Trial {
    /// Declared before `disks`, so that the nodes are dropped first.
    cluster: Cluster,
    disks: Vec<SmallDisk>,
    kinds: Vec<Kind>,
    rng: SmallRng,
    shared: Shared,
    auditor: Client,
    workers: Vec<Worker>,
    timeline: Timeline,
    /// Each node's log file and the number of bytes already scanned.
    logs: Vec<(PathBuf, u64)>,
}

impl Trial {
    async fn begin(
        args: &ChaosArgs,
        dir: &Path,
        mut rng: SmallRng,
        summary: &mut Summary,
        quiet: bool,
    ) -> Result<Self> {
        fs::create_dir_all(dir).with_context(|| format!("creating {}", dir.display()))?;
        let timeline = Timeline::new(dir)?;
        let net = if args.no_netns { None } else { Some(Net::new(args.nodes)?) };
        let mut kinds = vec![Kind::Kill, Kind::Pause];
        match &net {
            None => summary.note("network faults were not injected (--no-netns)"),
            Some(net) => {
                kinds.extend([Kind::Cut, Kind::OneWay, Kind::Pair]);
                if net.can_throttle() {
                    kinds.push(Kind::Slow);
                } else {
                    summary.note("links were not throttled: this kernel has no `tc` token bucket");
                }
            }
        }
        if args.no_trims {
            summary.note("old records were not deleted (--no-trims)");
        }
        let mut disks = Vec::new();
        if args.full_disks {
            for node in 0..args.nodes {
                disks.push(SmallDisk::new(&dir.join(format!("node-{}", node + 1)))?);
            }
            kinds.push(Kind::Full);
        }
        let spec = ClusterSpec {
            program: args.program.clone(),
            nodes: args.nodes,
            cores: args.server_cpus.clone(),
            pin: args.server_cpus.is_some(),
            memory: Some("256MiB".into()),
            disk_reserve: args.full_disks.then(|| DISK_RESERVE.into()),
        };
        let cluster = Cluster::start(&spec, dir, net).await?;
        if !quiet {
            eprintln!("{} nodes at {}", args.nodes, cluster.addresses().join(", "));
        }
        cluster.wait_healthy(HEALTHY_TIMEOUT).await.context("after the first start")?;
        let shared = Shared::default();
        let workload = Workload {
            producers: args.producers,
            weak_acks: false,
            partitions: u32::try_from(args.partitions).context("too many partitions")?,
            trims: !args.no_trims,
            members: 2,
            pause: PAUSE,
            request_timeout: REQUEST_TIMEOUT,
        };
        let servers = cluster.addresses().join(",");
        let workers = work::create_workers(&servers, &shared, &mut rng, &workload).await?;
        let auditor = work::auditor(&servers, REQUEST_TIMEOUT).await?;
        let logs = cluster.logs().into_iter().map(|log| (log, 0)).collect();
        Ok(Self { cluster, disks, kinds, rng, shared, auditor, workers, timeline, logs })
    }

    async fn round(&mut self, length_max: Ms, summary: &mut Summary) -> Result<()> {
        let length = self.rng.random_range(ROUND_MS).min(length_max).max(ROUND_MS_MIN);
        let plan = faults::plan(&mut self.rng, self.logs.len(), &self.kinds, length);
        self.timeline.record(&format!(
            "round {} of {length} ms, {} faults",
            summary.rounds + 1,
            plan.len()
        ))?;
        self.shared.quiesce.send_replace(false);
        let mut working = JoinSet::new();
        let mut names = Vec::new();
        for worker in self.workers.drain(..) {
            names.push(worker.name.clone());
            working.spawn(worker.work());
        }
        self.run_plan(&plan, length, summary).await?;
        summary.load_ms += u64::from(length);
        self.timeline.record("all faults are over")?;
        self.cluster.start_all().await?;
        summary.whole.push(self.cluster.wait_healthy(HEALTHY_TIMEOUT).await?);
        self.timeline.record("healthy")?;
        self.shared.quiesce.send_replace(true);
        let quiescing = async {
            while let Some(done) = working.join_next().await {
                let worker = done.context("a worker of the chaos test")?;
                names.retain(|name| *name != worker.name);
                self.workers.push(worker);
            }
            anyhow::Ok(())
        };
        let quiesced = timeout(QUIESCE_TIMEOUT, quiescing).await;
        quiesced.map_err(|_| {
            anyhow::anyhow!(
                "workers still running {QUIESCE_TIMEOUT:?} after the cluster recovered: {}",
                names.join(", ")
            )
        })??;
        // Sort so that random choices do not depend on the order in which the workers finished.
        self.workers.sort_by(|a, b| a.name.cmp(&b.name));
        self.check(summary).await
    }

    /// Injects and clears the faults of `plan` on schedule.
    async fn run_plan(&mut self, plan: &[Fault], length: Ms, summary: &mut Summary) -> Result<()> {
        let began = tokio::time::Instant::now();
        let mut events: Vec<(Ms, bool, &Fault)> =
            plan.iter().flat_map(|f| [(f.begin, true, f), (f.end, false, f)]).collect();
        // At equal times, starts sort before ends: a fault may have zero duration.
        events.sort_by_key(|(at, begins, _)| (*at, !begins));
        for (at, begins, fault) in events {
            sleep_until(began + Duration::from_millis(at.into())).await;
            self.cluster.check_nodes().await?;
            if begins {
                self.timeline.record(&fault.to_string())?;
                self.inject_fault(fault).await.with_context(|| format!("{fault}"))?;
                summary.count(fault.kind);
            } else {
                self.clear_fault(fault).with_context(|| format!("ending: {fault}"))?;
                self.timeline.record(&format!(
                    "node {} no longer {}",
                    fault.node + 1,
                    fault.kind.name()
                ))?;
            }
        }
        sleep_until(began + Duration::from_millis(length.into())).await;
        self.cluster.check_nodes().await
    }

    async fn inject_fault(&mut self, fault: &Fault) -> Result<()> {
        let node = fault.node;
        match fault.kind {
            Kind::Kill => return self.cluster.kill(node).await,
            Kind::Pause => return self.cluster.pause(node).map(drop),
            Kind::Full => return self.disks[node].fill(),
            Kind::Cut | Kind::OneWay | Kind::Pair | Kind::Slow => {}
        }
        let net = self.net()?;
        match fault.kind {
            Kind::Slow => net.throttle(node),
            Kind::Cut => net.isolate(node),
            _ => self.paths(fault).into_iter().try_for_each(|(from, to)| net.block(from, to)),
        }
    }

    fn clear_fault(&mut self, fault: &Fault) -> Result<()> {
        let node = fault.node;
        match fault.kind {
            Kind::Kill => return self.cluster.launch(node),
            Kind::Pause => return self.cluster.resume(node),
            Kind::Full => return self.disks[node].empty(),
            Kind::Cut | Kind::OneWay | Kind::Pair | Kind::Slow => {}
        }
        let net = self.net()?;
        match fault.kind {
            Kind::Slow => net.unthrottle(node),
            Kind::Cut => net.heal(node),
            _ => self.paths(fault).into_iter().try_for_each(|(from, to)| net.unblock(from, to)),
        }
    }

    fn net(&self) -> Result<&Net> {
        self.cluster
            .net()
            .context("the plan has network faults, but the cluster has no network namespaces")
    }

    /// Returns the `(from, to)` routes that a fault blocks; `None` stands for the clients.
    fn paths(&self, fault: &Fault) -> Vec<(usize, Option<usize>)> {
        let node = fault.node;
        match (fault.kind, fault.destination) {
            (Kind::Pair, Destination::Node(other)) => {
                vec![(node, Some(other)), (other, Some(node))]
            }
            (_, Destination::Node(other)) => vec![(node, Some(other))],
            (_, Destination::Clients) => vec![(node, None)],
            (_, Destination::Nodes | Destination::All) => (0..self.logs.len())
                .filter(|other| *other != node)
                .map(|other| (node, Some(other)))
                .collect(),
        }
    }

    /// Checks all invariants while the workers are quiescent.
    async fn check(&mut self, summary: &mut Summary) -> Result<()> {
        timeout(AUDIT_TIMEOUT, audit::audit(&self.auditor, &self.shared))
            .await
            .context("the audit timed out")??;
        self.cluster.check_nodes().await?;
        self.check_logs()?;
        {
            let ledger = self.shared.ledger();
            let violations = &ledger.violations;
            ensure!(
                violations.count == 0,
                "{} differences:\n  {}",
                violations.count,
                violations.listed.join("\n  ")
            );
        }
        let compared = timeout(AUDIT_TIMEOUT, replicas::compare(&self.cluster.addresses()[0]))
            .await
            .context("the replica comparison timed out")?;
        summary.compared(&compared?);
        self.timeline.record("checked")
    }

    /// Scans the server logs for panics and errors, which are bugs even if no data was lost.
    fn check_logs(&mut self) -> Result<()> {
        for (log, read) in &mut self.logs {
            let mut file = File::open(&*log).context("opening a server's log")?;
            file.seek(SeekFrom::Start(*read))?;
            let mut text = Vec::new();
            file.read_to_end(&mut text)?;
            *read += text.len() as u64;
            let text = String::from_utf8_lossy(&text);
            let bad = |line: &&str| {
                line.contains("panicked") || (line.contains(" ERROR ") && self.disks.is_empty())
            };
            if let Some(line) = text.lines().find(bad) {
                bail!("error in server log {}: {line}", log.display());
            }
        }
        Ok(())
    }

    /// Kills or gracefully stops all nodes, restarts them and checks again. The final shutdown must
    /// be clean.
    async fn end(mut self, summary: &mut Summary) -> Result<()> {
        if self.rng.random_bool(0.7) {
            self.timeline.record("all nodes are killed")?;
            for node in 0..self.logs.len() {
                self.cluster.kill(node).await?;
            }
            summary.killed_all += 1;
        } else {
            self.timeline.record("all nodes are stopped")?;
            self.cluster.stop().await?;
            summary.stopped_all += 1;
        }
        self.cluster.start_all().await?;
        self.cluster
            .wait_healthy(HEALTHY_TIMEOUT)
            .await
            .context("after all nodes were started again")?;
        self.check(summary).await.context("after all nodes were started again")?;
        self.cluster.stop().await?;
        self.check_logs()?;
        summary.add(&self.shared.ledger());
        Ok(())
    }
}
