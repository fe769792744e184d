//! `millpond bench moves`: measures the effect on clients of restarting, adding, replacing and
//! removing nodes.
//!
//! Three nodes on loopback run a steady load well below their capacity. After a baseline period,
//! each operation is performed with the command an operator would use. The load is measured until
//! the cluster is healthy and leadership is stable. Finally all acknowledged records are verified
//! and the replicas are compared.
//!
//! - [`load`]: the workload
//! - [`summary`]: the final report

mod load;
mod summary;

use crate::{
    args::{Common, Move, MovesArgs},
    chaos::replicas,
    cluster::{Cluster, ClusterSpec, health, timeline::Timeline},
    command,
    crash::{audit, work},
    machine::usage::Process,
    scratch::Scratch,
};
use anyhow::{Context, Result, ensure};
use load::{Load, Measured, Monitor, TOPIC};
use millpond_client::{Client, NewTopic};
use std::{
    collections::BTreeMap,
    path::PathBuf,
    process::Stdio,
    sync::Arc,
    time::{Duration, Instant},
};
use summary::{Row, Summary, Target};
use tokio::{process::Command, time::sleep, time::timeout};

/// Initial number of nodes.
const NODES: usize = 3;
/// Nodes that join.
const GROWTH: usize = 2;
/// Time allowed for the cluster to become healthy.
const HEALTHY_TIMEOUT: Duration = Duration::from_secs(120);
/// Interval between health checks.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Time allowed for reading back all data.
const AUDIT_TIMEOUT: Duration = Duration::from_secs(240);
/// Age of the oldest request at which the audit connection is closed.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(20);

/// Runs the benchmark. The servers are always terminated; the directory is kept if a check failed.
pub(crate) fn run(args: &MovesArgs, common: &Common) -> Result<()> {
    let summary = command::run(2, moves(args, common))?;
    command::print(&summary, common.json, Summary::text)?;
    summary.verdict()
}

async fn moves(args: &MovesArgs, common: &Common) -> Result<Summary> {
    let mut scratch = Scratch::new(args.dir.as_deref(), "moves", args.keep)?;
    let done = all(args, common, &scratch).await;
    let done = done
        .with_context(|| format!("data and logs are in {}", scratch.path().display()))
        .inspect_err(|_| scratch.keep())?;
    if done.error_count() > 0 {
        scratch.keep();
    }
    Ok(done)
}

async fn all(args: &MovesArgs, common: &Common, scratch: &Scratch) -> Result<Summary> {
    let mut test = Test::begin(args, common, scratch).await?;
    test.baseline(args.quiet_for).await?;
    let wants = |which| args.only.is_empty() || args.only.contains(&which);
    if wants(Move::Drain) {
        test.drain().await?;
    }
    if wants(Move::Grow) {
        test.grow().await?;
    }
    if wants(Move::Replace) {
        test.replace().await?;
    }
    if wants(Move::Decommission) {
        test.decommission().await?;
    }
    test.end().await
}

struct Test {
    cluster: Cluster,
    program: PathBuf,
    monitor: Monitor,
    load: Load,
    timeline: Arc<Timeline>,
    meter: CpuMeter,
    summary: Summary,
    stable_for: Duration,
    show_progress: bool,
}

/// Measurements of one operation, up to the last change in the cluster.
struct Phase {
    began: Instant,
    cpu_s: f64,
    busy: Measured,
}

impl Test {
    async fn begin(args: &MovesArgs, common: &Common, scratch: &Scratch) -> Result<Self> {
        let program = crate::program::locate(args.program.as_deref());
        let spec = ClusterSpec {
            program: args.program.clone(),
            nodes: NODES,
            cores: args.server_cpus.clone(),
            pin: args.server_cpus.is_some(),
            memory: Some("512MiB".into()),
            disk_reserve: None,
        };
        let cluster = Cluster::start(&spec, scratch.path(), None).await?;
        cluster.wait_healthy(HEALTHY_TIMEOUT).await?;
        let servers = cluster.addresses().join(",");
        let admin = Client::connect(&servers).await?.admin();
        let timeline = Arc::new(Timeline::new(scratch.path())?);
        let monitor = Monitor::new(Arc::clone(&timeline));
        monitor.shared.ledger().creating(TOPIC);
        let topic = NewTopic::new(TOPIC)
            .partitions(u32::try_from(args.partitions)?)
            .set("retention.ms", "-1");
        admin.create_topic(topic).await.context("creating the topic")?;
        monitor.shared.ledger().created(TOPIC);
        cluster.wait_healthy(HEALTHY_TIMEOUT).await?;
        if !common.quiet {
            eprintln!("{NODES} nodes at {servers}: filling {} partitions", args.partitions);
        }
        let load = Load::begin(
            &servers,
            args.partitions,
            args.producers,
            args.rate,
            args.load_bytes,
            &monitor,
        )
        .await?;
        let meter = CpuMeter::default();
        let summary = Summary::new(args);
        Ok(Self {
            cluster,
            program,
            monitor,
            load,
            timeline,
            meter,
            summary,
            stable_for: args.calm,
            show_progress: !common.quiet,
        })
    }

    /// Measures the load on an undisturbed cluster.
    async fn baseline(&mut self, how_long: Duration) -> Result<()> {
        // Let the preloaded data flush and the connections open.
        sleep(self.stable_for).await;
        let mut phase = self.begin_phase()?;
        sleep(how_long).await;
        phase.busy = self.monitor.take();
        self.end_phase("quiet", Target::Nothing, phase)
    }

    /// Drains, stops and restarts each node in turn.
    async fn drain(&mut self) -> Result<()> {
        let mut phase = self.begin_phase()?;
        for number in 0..self.cluster.addresses().len() {
            let id = self.id(number)?;
            self.command(&["node", "drain", &id.to_string()]).await?;
            self.timeline.record(&format!("node {id} is stopped"))?;
            self.cluster.stop_one(number).await?;
            self.timeline.record(&format!("node {id} is started"))?;
            self.cluster.start_all().await?;
            self.timeline.record(&format!("node {id} is ready"))?;
            self.wait_stable(&mut phase)
                .await
                .with_context(|| format!("after a restart of node {id}"))?;
        }
        self.end_phase("drain and restart", Target::NoPause, phase)
    }

    /// Adds two nodes and rebalances the cluster.
    async fn grow(&mut self) -> Result<()> {
        let mut phase = self.begin_phase()?;
        for _ in 0..GROWTH {
            self.timeline.record("a node joins")?;
            self.cluster.add().await?;
        }
        self.command(&["cluster", "rebalance"]).await?;
        self.wait_stable(&mut phase).await.context("after nodes have joined")?;
        let name = format!("grow {NODES} to {}", NODES + GROWTH);
        self.end_phase(&name, Target::Even, phase)
    }

    /// Kills a node and replaces it with one that has an empty disk.
    async fn replace(&mut self) -> Result<()> {
        let (number, id) = (1, self.id(1)?);
        let mut phase = self.begin_phase()?;
        self.timeline.record(&format!("node {id} is killed"))?;
        self.cluster.kill(number).await?;
        sleep(self.stable_for).await;
        phase.busy.add(&self.monitor.take());
        self.end_phase("a node is lost", Target::Nothing, phase)?;
        let mut phase = self.begin_phase()?;
        self.timeline.record(&format!("a node is started in the place of node {id}"))?;
        self.cluster.replace(number, id).await?;
        self.wait_stable(&mut phase)
            .await
            .with_context(|| format!("after node {id} was replaced"))?;
        self.end_phase("replace", Target::Even, phase)
    }

    /// Decommissions a node.
    async fn decommission(&mut self) -> Result<()> {
        let (number, id) = (0, self.id(0)?);
        let mut phase = self.begin_phase()?;
        self.command(&["node", "decommission", &id.to_string()]).await?;
        phase.busy.add(&self.monitor.take());
        self.timeline.record(&format!("node {id} is stopped"))?;
        self.cluster.stop_one(number).await?;
        self.cluster.forget(number);
        self.wait_stable(&mut phase)
            .await
            .with_context(|| format!("after node {id} was decommissioned"))?;
        self.end_phase("decommission", Target::Even, phase)
    }

    /// Stops the load and runs the final checks.
    async fn end(mut self) -> Result<Summary> {
        self.print_progress("checking");
        self.load.check_running()?;
        self.load.end().await?;
        let servers = self.cluster.addresses().join(",");
        let auditor = work::auditor(&servers, REQUEST_TIMEOUT).await?;
        timeout(AUDIT_TIMEOUT, audit::audit(&auditor, &self.monitor.shared))
            .await
            .context("the audit timed out")??;
        let compared = timeout(AUDIT_TIMEOUT, replicas::compare(&self.cluster.addresses()[0]))
            .await
            .context("the replica comparison timed out")??;
        self.cluster.check_nodes().await?;
        self.cluster.stop().await?;
        self.summary.checked(&self.monitor.shared.ledger(), &compared);
        Ok(self.summary)
    }

    fn id(&self, number: usize) -> Result<u64> {
        self.cluster
            .ids()
            .get(number)
            .copied()
            .flatten()
            .with_context(|| format!("node {} is not running", number + 1))
    }

    fn print_progress(&self, what: &str) {
        if self.show_progress {
            eprintln!("{what}");
        }
    }

    fn begin_phase(&mut self) -> Result<Phase> {
        self.load.check_running()?;
        drop(self.monitor.take());
        Ok(Phase {
            began: Instant::now(),
            cpu_s: self.meter.read(&self.cluster),
            busy: Measured::default(),
        })
    }

    fn end_phase(&mut self, name: &str, wanted: Target, phase: Phase) -> Result<()> {
        self.load.check_running()?;
        let took = phase.began.elapsed();
        let cpu_s = self.meter.read(&self.cluster) - phase.cpu_s;
        let row = Row::of(name, wanted, took, cpu_s, &phase.busy);
        let line = self.summary.add(row).line();
        self.print_progress(&line);
        Ok(())
    }

    /// Runs a command as an operator would.
    async fn command(&self, words: &[&str]) -> Result<()> {
        self.timeline.record(&format!("millpond {}", words.join(" ")))?;
        let servers = self.cluster.serving().join(",");
        let mut command = Command::new(&self.program);
        command
            .args(words)
            .args(["--quiet", "--server", &servers])
            .stdin(Stdio::null())
            .kill_on_drop(true);
        let out = timeout(HEALTHY_TIMEOUT, command.output()).await;
        let doing = || format!("running `millpond {}`", words.join(" "));
        let out = out.with_context(doing)?.with_context(doing)?;
        ensure!(
            out.status.success(),
            "{}: {}",
            doing(),
            String::from_utf8_lossy(&out.stderr).trim()
        );
        self.timeline.record("command finished")
    }

    /// Waits until the cluster is healthy and leadership is stable. Measurements count up to the
    /// last observed change.
    async fn wait_stable(&mut self, phase: &mut Phase) -> Result<()> {
        let began = Instant::now();
        let (mut leaders, mut since, mut rest) = (Vec::new(), Instant::now(), Measured::default());
        loop {
            sleep(POLL_INTERVAL).await;
            self.load.check_running()?;
            self.cluster.check_nodes().await?;
            let serving = self.cluster.serving();
            let missing = health::problem_at(&serving[0], serving.len())
                .await
                .unwrap_or_else(|error| Some(format!("{error:#}")));
            let now = self.cluster.leaders(TOPIC).await.unwrap_or_default();
            rest.add(&self.monitor.take());
            self.meter.read(&self.cluster);
            if missing.is_some() || now.is_empty() || now != leaders {
                self.timeline.record(&format!(
                    "leaders: {now:?}; problem: {}",
                    missing.as_deref().unwrap_or("none")
                ))?;
                (leaders, since) = (now, Instant::now());
                phase.busy.add(&std::mem::take(&mut rest));
            }
            if since.elapsed() >= self.stable_for {
                // Failures count in the stable period too.
                phase.busy.failed += rest.failed;
                return Ok(());
            }
            ensure!(
                began.elapsed() < HEALTHY_TIMEOUT,
                "cluster not healthy after {HEALTHY_TIMEOUT:?}: {}",
                missing.unwrap_or("leadership keeps changing".into())
            );
        }
    }
}

/// The last sampled CPU time of every node process, including those that have exited.
#[derive(Default)]
struct CpuMeter(BTreeMap<u32, f64>);

impl CpuMeter {
    /// Returns the total CPU time so far, in seconds.
    fn read(&mut self, cluster: &Cluster) -> f64 {
        for pid in cluster.pids() {
            if let Ok(process) = Process::sample(pid) {
                self.0.insert(pid, process.cpu.total_s());
            }
        }
        self.0.values().sum()
    }
}
