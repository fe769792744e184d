//! The interface that a compared system implements.
//!
//! The default probes use the Kafka protocol ([`super::wire`]). A system with another protocol
//! provides its own probes and client.
//!
//! ```text
//! prepare ── start ── ping ── create ── run drivers ── kill ── start ── produce_one ── stop
//! ```
//!
//! A system only supplies its command. [`Running`] executes it, so all systems are started,
//! monitored, killed and stopped in the same way.

use super::{
    driver::{Driver, Server},
    wire,
};
use crate::{
    machine::usage::Process as Usage,
    ports,
    process::{Process, START_TIMEOUT, tail},
};
use anyhow::{Context, Result, bail, ensure};
use std::{
    fs::{self, File},
    net::SocketAddr,
    path::{Path, PathBuf},
    process::Stdio,
    sync::Arc,
    time::{Duration, Instant},
};
use tokio::{process::Command, task::spawn_blocking, time::sleep};

pub(super) use wire::Topic;

/// Timeout of one probe.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// Delay after a failed probe, which limits the resolution of times measured by probing.
const PROBE_INTERVAL: Duration = Duration::from_millis(1);
/// Timeout of the one-time setup before the first start.
const PREPARE_TIMEOUT: Duration = Duration::from_secs(60);
/// Exit code of a JVM after a graceful shutdown: 128 + SIGTERM.
const STOPPED_BY_SIGNAL: i32 = 128 + 15;

/// A connection that writes one value per call and blocks until its ack.
pub(crate) type Producer = Box<dyn FnMut(&[u8]) -> Result<()> + Send>;

/// A system that is compared.
pub(super) trait System: Send + Sync {
    /// Returns the name shown in the results table.
    fn name(&self) -> String;

    /// Returns the settings to report: version, sync policy and flags.
    fn describe(&self) -> Vec<(String, String)>;

    /// Returns the number of consecutive ports needed. Clients connect to the first.
    fn ports(&self) -> u16;

    /// Prepares an empty directory and returns a one-time setup command, if any.
    ///
    /// # Errors
    /// If the directory cannot be written.
    fn prepare(&self, instance: &Instance) -> Result<Option<Command>>;

    /// Returns the command that runs the server in the foreground.
    ///
    /// # Errors
    /// If the command cannot be built.
    fn command(&self, instance: &Instance) -> Result<Command>;

    /// Checks that the server responds. Blocks.
    ///
    /// # Errors
    /// If the server does not respond.
    fn ping(&self, at: SocketAddr, timeout: Duration) -> Result<()> {
        wire::ping(at, timeout)
    }

    /// Creates a topic unless it exists. Blocks.
    ///
    /// # Errors
    /// If the topic cannot be created.
    fn create(&self, at: SocketAddr, topic: &Topic, timeout: Duration) -> Result<()> {
        wire::create(at, topic, timeout)
    }

    /// Checks that a topic is writable. Blocks.
    ///
    /// # Errors
    /// If the topic is not writable yet.
    fn is_ready(&self, at: SocketAddr, topic: &Topic, timeout: Duration) -> Result<()> {
        wire::check_leaders(at, topic, timeout)
    }

    /// Writes one record and waits for its ack. Blocks.
    ///
    /// # Errors
    /// If the record is not acknowledged.
    fn produce_one(&self, at: SocketAddr, topic: &Topic, timeout: Duration) -> Result<()> {
        wire::produce_one(at, topic, timeout)
    }

    /// Opens a connection that writes to one partition. Blocks.
    ///
    /// # Errors
    /// If the server does not accept the connection.
    fn producer(
        &self,
        at: SocketAddr,
        topic: Topic,
        partition: usize,
        timeout: Duration,
    ) -> Result<Producer> {
        let mut stream = wire::connect(at, timeout)?;
        Ok(Box::new(move |value| wire::produce(&mut stream, &topic, partition, value, timeout)))
    }

    /// Returns the load generators for this system. Results are matched across systems by their
    /// names.
    fn drivers(&self) -> Vec<Driver>;
}

/// The working directory and ports of one server instance.
#[derive(Clone, Debug)]
pub(super) struct Instance {
    dir: PathBuf,
    address: SocketAddr,
}

impl Instance {
    /// Creates the directory and picks ports that are currently free.
    pub(super) fn new(dir: &Path, ports: u16) -> Result<Self> {
        fs::create_dir_all(dir).with_context(|| format!("creating {}", dir.display()))?;
        Ok(Self {
            dir: dir.to_owned(),
            address: SocketAddr::from(([127, 0, 0, 1], ports::reserve(ports)?)),
        })
    }

    /// Returns the address for clients.
    pub(super) fn address(&self) -> SocketAddr {
        self.address
    }

    /// Returns the client port plus `after`.
    pub(super) fn port(&self, after: u16) -> u16 {
        self.address.port() + after
    }

    /// Returns the data directory.
    pub(super) fn data(&self) -> PathBuf {
        self.dir.join("data")
    }

    /// Returns the path of an auxiliary file.
    pub(super) fn file(&self, name: &str) -> PathBuf {
        self.dir.join(name)
    }

    /// Returns the path of the server's log file.
    fn log(&self) -> PathBuf {
        self.file("log")
    }
}

/// A running server, killed on drop.
pub(super) struct Running {
    system: Arc<dyn System>,
    instance: Instance,
    process: Process,
    began: Instant,
}

impl Running {
    /// Runs the system's one-time setup for a new instance.
    pub(super) async fn prepare(system: &Arc<dyn System>, instance: &Instance) -> Result<()> {
        let Some(mut command) = system.prepare(instance)? else { return Ok(()) };
        redirect_output(&mut command, &instance.log())?;
        let mut process =
            Process::spawn(command, &[]).with_context(|| format!("preparing {}", system.name()))?;
        let status = process
            .wait(PREPARE_TIMEOUT)
            .await
            .with_context(|| format!("preparing {}", system.name()))?;
        ensure!(
            status.success(),
            "preparing {} ended with {status}; the end of its log:\n{}",
            system.name(),
            tail(&instance.log())
        );
        Ok(())
    }

    /// Starts the server, restricted to `cpus` unless that is empty.
    pub(super) fn start(
        system: &Arc<dyn System>,
        instance: &Instance,
        cpus: &[usize],
    ) -> Result<Self> {
        let mut command = system.command(instance)?;
        redirect_output(&mut command, &instance.log())?;
        let began = Instant::now();
        let process =
            Process::spawn(command, cpus).with_context(|| format!("starting {}", system.name()))?;
        Ok(Self { system: Arc::clone(system), instance: instance.clone(), process, began })
    }

    /// Waits until the server responds and returns the time since its start.
    pub(super) async fn wait_ready(&mut self) -> Result<Duration> {
        self.retry_probe("respond", |system, at| system.ping(at, PROBE_TIMEOUT)).await
    }

    /// Waits until a record is acknowledged and returns the time since the server's start.
    pub(super) async fn wait_first_ack(&mut self, topic: &Topic) -> Result<Duration> {
        let topic = topic.clone();
        self.retry_probe("acknowledge a record", move |system, at| {
            system.produce_one(at, &topic, PROBE_TIMEOUT)
        })
        .await
    }

    /// Creates a topic and waits until it is writable.
    pub(super) async fn create(&mut self, topic: &Topic) -> Result<()> {
        let (made, led) = (topic.clone(), topic.clone());
        self.retry_probe("create the topic", move |system, at| {
            system.create(at, &made, START_TIMEOUT)
        })
        .await?;
        self.retry_probe("make the topic writable", move |system, at| {
            system.is_ready(at, &led, PROBE_TIMEOUT)
        })
        .await
        .map(drop)
    }

    /// Retries `probe` until it succeeds, for at most [`START_TIMEOUT`].
    async fn retry_probe(
        &mut self,
        what: &str,
        probe: impl Fn(&dyn System, SocketAddr) -> Result<()> + Send + Sync + 'static,
    ) -> Result<Duration> {
        let (first_attempt, probe) = (Instant::now(), Arc::new(probe));
        loop {
            let (system, probe, at) =
                (Arc::clone(&self.system), Arc::clone(&probe), self.instance.address());
            let result = spawn_blocking(move || probe(&*system, at))
                .await
                .context("joining the probe thread")?;
            let took = self.began.elapsed();
            let Err(why) = result else { return Ok(took) };
            if let Some(status) =
                self.process.exit_status().context("checking the server process")?
            {
                bail!(
                    "{} ended with {status}; the end of its log:\n{}",
                    self.system.name(),
                    tail(&self.instance.log())
                );
            }
            if first_attempt.elapsed() > START_TIMEOUT {
                let log = tail(&self.instance.log());
                return Err(why.context(format!(
                    "timed out waiting for {} to {what}; the end of its log:\n{log}",
                    self.system.name()
                )));
            }
            sleep(PROBE_INTERVAL).await;
        }
    }

    /// Returns the id of the server process.
    pub(super) fn pid(&self) -> Result<u32> {
        self.process.pid().with_context(|| format!("{} has ended", self.system.name()))
    }

    /// Kills the server with SIGKILL.
    pub(super) fn kill(mut self) -> Result<()> {
        self.process.kill().with_context(|| format!("killing {}", self.system.name()))
    }

    /// Stops the server gracefully and waits for it to exit.
    pub(super) async fn stop(self) -> Result<()> {
        let name = self.system.name();
        let status = self.process.stop().await.with_context(|| format!("stopping {name}"))?;
        ensure!(
            status.success() || status.code() == Some(STOPPED_BY_SIGNAL),
            "{name} exited with {status} during shutdown; the end of its log:\n{}",
            tail(&self.instance.log())
        );
        Ok(())
    }
}

impl Server for Running {
    fn address(&self) -> SocketAddr {
        self.instance.address()
    }

    fn usage(&self) -> Result<Usage> {
        Usage::sample(self.pid()?)
            .with_context(|| format!("reading the resource usage of {}", self.system.name()))
    }
}

/// Appends the command's stdout and stderr to `log`.
fn redirect_output(command: &mut Command, log: &Path) -> Result<()> {
    let open = || {
        File::options()
            .create(true)
            .append(true)
            .open(log)
            .with_context(|| format!("opening {}", log.display()))
    };
    command.stdin(Stdio::null()).stdout(open()?).stderr(open()?);
    Ok(())
}
