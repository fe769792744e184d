//! Runs an external load generator and parses its output.
//!
//! The program prints `measuring` at the start of its measurement window, `measured` at the end,
//! and then one JSON object (`DriverReport`). Resource usage of the server and of the program is
//! sampled at both markers. Other lines are ignored.

use super::{
    tools::{self, Jars},
    wire::Topic,
};
use crate::{
    machine::usage::{Cpu, Process as Usage},
    process::{Process, tail},
};
use anyhow::{Context, Result, bail, ensure};
use serde::Deserialize;
use std::{
    fs::{self, File},
    net::SocketAddr,
    path::{Path, PathBuf},
    process::Stdio,
    time::Duration,
};
use tokio::{
    io::{AsyncBufReadExt, BufReader},
    process::Command,
    time::timeout,
};

/// Time allowed beyond the requested duration, for startup, connecting and the last acks.
const GRACE_PERIOD: Duration = Duration::from_secs(420);
/// Fixed heap size of a client JVM, enough for its 32 MiB buffer.
const JVM: [&str; 2] = ["-Xms512m", "-Xmx512m"];
/// Source shared by the Java clients.
const JAVA: &str = include_str!("clients/Load.java");
const PYTHON: &str = include_str!("clients/load.py");
/// Class name and source of the Kafka load generator.
pub(super) const KAFKA: (&str, &str) = ("KafkaLoad", include_str!("clients/KafkaLoad.java"));
/// Class name and source of the NATS load generator.
pub(super) const NATS: (&str, &str) = ("NatsLoad", include_str!("clients/NatsLoad.java"));

/// A load generator and the name under which its results are compared across systems.
#[derive(Clone, Debug)]
pub(super) struct Driver {
    pub(super) name: &'static str,
    pub(super) program: Program,
}

/// The runtime and source of a load generator.
#[derive(Clone, Debug)]
pub(super) enum Program {
    /// A Java program: its jars, class name and source.
    Java(Jars, (&'static str, &'static str)),
    /// A Python interpreter with librdkafka installed.
    Python(PathBuf),
}

/// The server that a load generator writes to.
pub(super) trait Server {
    /// Returns the address for clients.
    fn address(&self) -> SocketAddr;

    /// Samples the resource usage of the server process.
    fn usage(&self) -> Result<Usage>;
}

/// Parameters of one load run.
#[derive(Clone, Debug)]
pub(super) struct Load {
    pub(super) topic: Topic,
    /// Records per second; `None` for full speed.
    pub(super) rate: Option<usize>,
    /// Producer linger time; `None` for the client's default.
    pub(super) linger: Option<Duration>,
    pub(super) record_bytes: usize,
    /// File of concatenated values of `record_bytes` each.
    pub(super) values: PathBuf,
    pub(super) warm_up: Duration,
    pub(super) duration: Duration,
    /// CPU affinity; empty for all CPUs.
    pub(super) cpus: Vec<usize>,
}

/// The final JSON report of a load generator.
#[derive(Clone, Debug, PartialEq, Deserialize)]
pub(super) struct DriverReport {
    /// Name and version of the client library.
    pub(super) client: String,
    /// Client settings.
    pub(super) on: Vec<(String, String)>,
    /// Length of the measurement window.
    pub(super) seconds: f64,
    /// Records acknowledged within the window.
    pub(super) records: u64,
    /// Total records rejected or timed out.
    pub(super) failed: u64,
    /// Total records that no consumer received.
    pub(super) missing: u64,
    /// The last error.
    pub(super) error: String,
    pub(super) ack: Latencies,
    /// End-to-end latency, if the run had a consumer.
    pub(super) end_to_end: Option<Latencies>,
}

/// Latencies, in nanoseconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
pub(super) struct Latencies {
    pub(super) count: u64,
    pub(super) p50_ns: u64,
    pub(super) p99_ns: u64,
    pub(super) p999_ns: u64,
}

/// Result of a load run.
#[derive(Clone, Debug)]
pub(super) struct Measured {
    pub(super) report: DriverReport,
    /// CPU time of the server within the window.
    pub(super) system_cpu: Cpu,
    /// CPU time of the load generator within the window.
    pub(super) driver_cpu: Cpu,
    /// Memory of the system at the end of the window.
    pub(super) rss_bytes: u64,
}

/// A line of a load generator's output.
#[derive(Clone, Debug, PartialEq)]
enum Line {
    Begin,
    End,
    Report(Box<DriverReport>),
    Other,
}

impl Line {
    fn parse(line: &str) -> Result<Self> {
        Ok(match line.trim() {
            "measuring" => Self::Begin,
            "measured" => Self::End,
            figures if figures.starts_with('{') => Self::Report(
                serde_json::from_str(figures)
                    .with_context(|| format!("parsing the client's report: {figures}"))?,
            ),
            _ => Self::Other,
        })
    }
}

impl DriverReport {
    /// Fails if the report shows errors, missing records or no acks.
    fn check(&self, name: &str) -> Result<()> {
        ensure!(
            self.failed == 0,
            "{} records of {name} failed, the last with: {}",
            self.failed,
            self.error
        );
        ensure!(
            self.missing == 0,
            "{} records of {name} were acknowledged and not read",
            self.missing
        );
        ensure!(self.error.is_empty(), "{name} reported an error: {}", self.error);
        ensure!(
            self.records > 0 && self.ack.count > 0,
            "no record of {name} was acknowledged in {} s",
            self.seconds
        );
        Ok(())
    }
}

impl Driver {
    /// Returns the command without load arguments, compiling the program first if necessary.
    async fn command(&self, dir: &Path) -> Result<Command> {
        let write = |name: &str, text: &str| {
            let path = dir.join(name);
            fs::write(&path, text)
                .with_context(|| format!("writing {}", path.display()))
                .map(|()| path)
        };
        Ok(match &self.program {
            Program::Java(jars, (class, source)) => {
                let classes = dir.join("classes");
                if !classes.join(format!("{class}.class")).exists() {
                    let mut javac = Command::new("javac");
                    javac.arg("-nowarn").arg("-d").arg(&classes).arg("-cp").arg(jars.class_path());
                    javac
                        .arg(write("Load.java", JAVA)?)
                        .arg(write(&format!("{class}.java"), source)?);
                    tools::run(javac).await.with_context(|| format!("compiling {class}"))?;
                }
                let mut java = Command::new("java");
                java.args(JVM)
                    .arg("-cp")
                    .arg(format!("{}:{}", classes.display(), jars.class_path().display()))
                    .arg(class);
                java
            }
            Program::Python(python) => {
                let mut command = Command::new(python);
                command.arg(write("load.py", PYTHON)?);
                command
            }
        })
    }

    /// Runs the load generator to completion against `server`, logging its stderr to a file in
    /// `dir`.
    pub(super) async fn run(
        &self,
        load: &Load,
        server: &impl Server,
        dir: &Path,
    ) -> Result<Measured> {
        let log = dir.join(format!("{}.log", self.name));
        let stderr = File::options()
            .create(true)
            .append(true)
            .open(&log)
            .with_context(|| format!("opening {}", log.display()))?;
        let mut command = self.command(dir).await?;
        command
            .arg(format!("at={}", server.address()))
            .arg(format!("values={}", load.values.display()))
            .args(load.args());
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(stderr);
        let mut process = Process::spawn(command, &load.cpus)
            .with_context(|| format!("starting the client {}", self.name))?;
        let at_most = load.warm_up + load.duration + GRACE_PERIOD;
        let done = timeout(at_most, self.read_output(&mut process, server)).await;
        let done =
            done.with_context(|| format!("timed out after {at_most:?}")).and_then(|done| done);
        done.with_context(|| {
            format!("client {} failed; the end of its log:\n{}", self.name, tail(&log))
        })
    }

    async fn read_output(&self, process: &mut Process, server: &impl Server) -> Result<Measured> {
        let mut lines =
            BufReader::new(process.stdout().context("client stdout is not a pipe")?).lines();
        let pid = process.pid()?;
        let sample = || {
            anyhow::Ok((
                server.usage()?,
                Usage::sample(pid).context("reading the client's resource usage")?,
            ))
        };
        let (mut begin, mut end) = (None, None);
        let report = loop {
            let Some(line) = lines.next_line().await.context("reading client output")? else {
                let status = process.wait(GRACE_PERIOD).await?;
                bail!("client exited with {status} without a report");
            };
            match Line::parse(&line)? {
                Line::Begin => begin = Some(sample()?),
                Line::End => end = Some(sample()?),
                Line::Report(report) => break *report,
                Line::Other => {}
            }
        };
        let status = process.wait(GRACE_PERIOD).await?;
        ensure!(status.success(), "client exited with {status}");
        report.check(self.name)?;
        let ((system_before, driver_before), (system_after, driver_after)) =
            begin.zip(end).context("client did not print the measurement window markers")?;
        Ok(Measured {
            report,
            system_cpu: system_after.cpu.since(system_before.cpu),
            driver_cpu: driver_after.cpu.since(driver_before.cpu),
            rss_bytes: system_after.rss_bytes,
        })
    }
}

impl Load {
    fn args(&self) -> Vec<String> {
        let mut args = vec![
            format!("topic={}", self.topic.name),
            format!("partitions={}", self.topic.partitions),
            format!("rate={}", self.rate.unwrap_or(0)),
            format!("record-size={}", self.record_bytes),
            format!("warm-up-ms={}", self.warm_up.as_millis()),
            format!("measure-ms={}", self.duration.as_millis()),
        ];
        args.extend(self.linger.map(|linger| format!("linger-ms={}", linger.as_millis())));
        args
    }
}

#[cfg(test)]
mod tests;
