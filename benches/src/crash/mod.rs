//! `millpond bench crash`: repeatedly kills a server under load and checks that nothing
//! acknowledged is lost.
//!
//! In each round, workers load the server over their own connections. The server gets SIGKILL at a
//! time chosen by the seed, sometimes right after an ack and sometimes again during recovery. It
//! restarts on the same directory, the workers continue briefly and quiesce, and all data is read
//! and checked against the ledger. After some rounds a new trial starts on a new directory, so that
//! reading everything stays cheap.
//!
//! - [`ledger`]: the model of what the server may hold
//! - [`work`]: the workload
//! - [`audit`]: the check
//! - [`summary`]: the final report

pub(crate) mod audit;
pub(crate) mod ledger;
mod summary;
pub(crate) mod work;

use crate::{
    args::{Common, CrashArgs},
    command,
    node::{Node, NodeSpec},
    scratch::Scratch,
};
use anyhow::{Context, Result, bail, ensure};
use indicatif::{ProgressBar, ProgressStyle};
use ledger::Totals;
use millpond_client::Client;
use rand::{Rng, SeedableRng, rngs::SmallRng};
use std::{
    fs,
    io::{IsTerminal, Read, Seek, SeekFrom},
    path::{Path, PathBuf},
    time::{Duration, Instant},
};
use summary::Summary;
use tokio::{
    task::JoinSet,
    time::{sleep, timeout},
};
use work::{Shared, Worker, Workload};

/// Time allowed for the workers to quiesce after the restart.
const QUIESCE_TIMEOUT: Duration = Duration::from_secs(90);
/// Time allowed for reading back all data.
const AUDIT_TIMEOUT: Duration = Duration::from_secs(120);
/// Rounds per trial.
const TRIAL_ROUNDS: std::ops::RangeInclusive<usize> = 4..=16;
/// Rounds between progress lines when stderr is not a terminal.
const PROGRESS_ROUNDS: usize = 50;
/// Age of the oldest request at which a connection is closed.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(20);
const MS: Duration = Duration::from_millis(1);

/// Runs the crash test. The servers are always terminated; the directory is kept if a check failed.
pub(crate) fn run(args: &CrashArgs, common: &Common) -> Result<()> {
    command::run(2, rounds(args, common, command::seed(args.seed)))?.print(common.json)
}

async fn rounds(args: &CrashArgs, common: &Common, seed: u64) -> Result<Summary> {
    let mut scratch = Scratch::new(args.dir.as_deref(), "crash", args.keep)?;
    let mut summary = Summary::new(seed);
    let bar = bar(args.rounds as u64, common.quiet);
    let began = Instant::now();
    let mut trial_number = 0;
    while summary.rounds < args.rounds {
        let mut rng = SmallRng::seed_from_u64(seed.wrapping_add(trial_number));
        let count = rng.random_range(TRIAL_ROUNDS).min(args.rounds - summary.rounds);
        let dir = scratch.path().join(format!("{trial_number:04}"));
        let mut trial = Trial::begin(args, &dir, rng)
            .await
            .with_context(|| failure(seed, &summary, &dir))
            .inspect_err(|_| scratch.keep())?;
        for _ in 0..count {
            let done = trial.round(&mut summary).await;
            done.with_context(|| failure(seed, &summary, &dir)).inspect_err(|_| scratch.keep())?;
            summary.rounds += 1;
            bar.inc(1);
            if bar.is_hidden() && !common.quiet && summary.rounds.is_multiple_of(PROGRESS_ROUNDS) {
                eprintln!(
                    "{} rounds in {:.0} s, {} kills",
                    summary.rounds,
                    began.elapsed().as_secs_f64(),
                    summary.kills
                );
            }
        }
        let ended = trial.end().await;
        summary.add(
            ended.with_context(|| failure(seed, &summary, &dir)).inspect_err(|_| scratch.keep())?,
        );
        if !args.keep {
            fs::remove_dir_all(&dir).with_context(|| format!("removing {}", dir.display()))?;
        }
        trial_number += 1;
    }
    bar.finish_and_clear();
    summary.seconds = began.elapsed().as_secs_f64();
    Ok(summary)
}

fn failure(seed: u64, summary: &Summary, dir: &Path) -> String {
    let round = summary.rounds + 1;
    format!(
        "seed {seed}, round {round}; the data is in {}; to reproduce: `millpond bench crash \
         --seed {seed} --rounds {round}`",
        dir.display()
    )
}

fn bar(rounds: u64, quiet: bool) -> ProgressBar {
    if quiet || !std::io::stderr().is_terminal() {
        return ProgressBar::hidden();
    }
    let bar = ProgressBar::new(rounds).with_message("rounds");
    match ProgressStyle::with_template("{msg} {bar:40} {pos:>5} of {len} {per_sec:>12} {eta}") {
        Ok(style) => bar.with_style(style),
        Err(_) => bar,
    }
}

/// State of a trial: several rounds on the same directory.
struct Trial {
    spec: NodeSpec,
    node: Option<Node>,
    rng: SmallRng,
    shared: Shared,
    auditor: Client,
    workers: Vec<Worker>,
    /// Bytes of the server log already scanned.
    log_read: u64,
    log: PathBuf,
}

impl Trial {
    async fn begin(args: &CrashArgs, dir: &Path, mut rng: SmallRng) -> Result<Self> {
        let mut spec = NodeSpec::new(
            args.program.as_deref(),
            dir,
            Some(args.server_cpus.as_deref().unwrap_or("all")),
        )?;
        spec.pin = args.server_cpus.is_some();
        spec.memory = Some("256MiB".into());
        let node = spec.start().await?;
        let server = spec.listen.to_string();
        let shared = Shared::default();
        let workload = Workload {
            producers: args.producers,
            weak_acks: true,
            partitions: u32::try_from(args.partitions).context("too many partitions")?,
            trims: true,
            members: 1,
            pause: 3 * MS,
            request_timeout: REQUEST_TIMEOUT,
        };
        let workers = work::create_workers(&server, &shared, &mut rng, &workload).await?;
        let auditor = work::auditor(&server, REQUEST_TIMEOUT).await?;
        let log = spec.log();
        Ok(Self { spec, node: Some(node), rng, shared, auditor, workers, log_read: 0, log })
    }

    async fn round(&mut self, summary: &mut Summary) -> Result<()> {
        self.shared.quiesce.send_replace(false);
        let mut working = JoinSet::new();
        let mut names = Vec::new();
        for worker in self.workers.drain(..) {
            names.push(worker.name.clone());
            working.spawn(worker.work());
        }
        self.wait_for_kill_point().await;
        self.crash(summary).await?;
        sleep(self.rng.random_range(10..100) * MS).await;
        self.shared.quiesce.send_replace(true);
        let quiescing = async {
            while let Some(done) = working.join_next().await {
                let worker = done.context("a worker of the crash test")?;
                names.retain(|name| *name != worker.name);
                self.workers.push(worker);
            }
            anyhow::Ok(())
        };
        let quiesced = timeout(QUIESCE_TIMEOUT, quiescing).await;
        quiesced.map_err(|_| {
            anyhow::anyhow!(
                "workers still running {QUIESCE_TIMEOUT:?} after the restart: {}",
                names.join(", ")
            )
        })??;
        // Sort so that random choices do not depend on the order in which the workers finished.
        self.workers.sort_by(|a, b| a.name.cmp(&b.name));
        timeout(AUDIT_TIMEOUT, audit::audit(&self.auditor, &self.shared))
            .await
            .context("the audit timed out")??;
        if let Some(how) = self.node.as_mut().and_then(Node::exit_status) {
            bail!("the server exited unexpectedly: {how}");
        }
        self.check_log()?;
        let ledger = self.shared.ledger();
        let violations = &ledger.violations;
        ensure!(
            violations.count == 0,
            "{} differences:\n  {}",
            violations.count,
            violations.listed.join("\n  ")
        );
        Ok(())
    }

    /// Waits for a random time or a random number of acks.
    async fn wait_for_kill_point(&mut self) {
        if self.rng.random_bool(0.7) {
            let delay_ms: u32 = self.rng.random_range(1..300);
            return sleep(delay_ms * MS).await;
        }
        let more: u64 = self.rng.random_range(1..100);
        let mut acks = self.shared.synchronous_acks.subscribe();
        let due = *acks.borrow() + more;
        // If acks are slow, the timeout is as good a kill point as any.
        let _ = timeout(2000 * MS, acks.wait_for(|acks| *acks >= due)).await;
    }

    /// Kills the server, sometimes again during recovery, then restarts it and waits until it is
    /// ready.
    async fn crash(&mut self, summary: &mut Summary) -> Result<()> {
        self.node.take().context("no server is running")?.kill()?;
        summary.kills += 1;
        while self.rng.random_bool(0.2) {
            let launch = self.spec.launch()?;
            sleep(self.rng.random_range(0..400) * MS).await;
            launch.kill()?;
            summary.kills += 1;
            summary.kills_in_recovery += 1;
        }
        let node = self.spec.start().await?;
        summary.recoveries.push(node.startup_time);
        self.node = Some(node);
        Ok(())
    }

    /// Scans the server log for panics and errors, which are bugs even if no data was lost.
    fn check_log(&mut self) -> Result<()> {
        let mut file = fs::File::open(&self.log).context("opening the server's log")?;
        file.seek(SeekFrom::Start(self.log_read))?;
        let mut text = Vec::new();
        file.read_to_end(&mut text)?;
        self.log_read += text.len() as u64;
        let text = String::from_utf8_lossy(&text);
        let bad = text.lines().find(|line| line.contains("panicked") || line.contains(" ERROR "));
        if let Some(line) = bad {
            bail!("error in server log: {line}");
        }
        Ok(())
    }

    /// Stops the server, which must shut down cleanly.
    async fn end(mut self) -> Result<Totals> {
        self.node.take().context("no server is running")?.stop().await?;
        self.check_log()?;
        Ok(self.shared.ledger().sums)
    }
}
