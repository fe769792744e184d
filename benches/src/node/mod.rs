//! A server as a child process, which keeps its directory across restarts.

use crate::{
    cpus::{as_cores, cpus},
    ports,
    process::{Process, START_TIMEOUT, tail},
    sys,
};
use anyhow::{Context, Result, bail, ensure};
use serde::Deserialize;
use std::{
    fs::{self, File},
    net::SocketAddr,
    path::{Path, PathBuf},
    process::Stdio,
    time::{Duration, Instant},
};
use tokio::{
    io::{AsyncBufReadExt, BufReader, Lines},
    process::{ChildStdout, Command},
    time::timeout,
};

/// Configuration of a server process.
#[derive(Clone, Debug)]
pub(crate) struct NodeSpec {
    pub(crate) program: PathBuf,
    /// Parent of the `data` directory and the `log` file.
    pub(crate) dir: PathBuf,
    pub(crate) listen: SocketAddr,
    /// Value of `millpond serve --cores`.
    pub(crate) cores: String,
    /// Whether cores are pinned to CPUs.
    pub(crate) pin: bool,
    /// Value of `millpond serve --memory`.
    pub(crate) memory: Option<String>,
    /// Addresses of the cluster to join on first start; empty for a single or first node.
    pub(crate) join: Vec<String>,
    /// Id of the node to replace on first start.
    pub(crate) replace: Option<u64>,
    /// The network namespace to run in; defaults to that of the harness.
    pub(crate) netns: Option<String>,
    /// Value of `millpond serve --disk-reserve`.
    pub(crate) disk_reserve: Option<String>,
    /// The CPUs of all threads, for a server of [`Self::measured`].
    pub(crate) measured_on: Option<Vec<usize>>,
}

impl NodeSpec {
    /// Creates a spec with reserved ports. `cores` is the value of `millpond serve --cores`
    /// and defaults to all.
    pub(crate) fn new(program: Option<&Path>, dir: &Path, cores: Option<&str>) -> Result<Self> {
        let allowed = sys::cpus_allowed().context("reading the CPU affinity")?;
        let count = cpus(cores.unwrap_or("all"), &allowed)?.len();
        let port = ports::reserve(u16::try_from(count + 1).context("too many cores")?)?;
        Ok(Self {
            pin: cores.is_some(),
            ..Self::on_port(program, dir, port, cores.unwrap_or("all"))
        })
    }

    /// Creates the spec of a server whose speed is measured: all its threads stay on `cpus`, it
    /// serves metrics, and it takes settings from the environment. Each start has new ports.
    pub(crate) fn measured(program: Option<&Path>, dir: &Path, cpus: &[usize]) -> Self {
        Self { measured_on: Some(cpus.to_vec()), ..Self::on_port(program, dir, 0, &as_cores(cpus)) }
    }

    fn on_port(program: Option<&Path>, dir: &Path, port: u16, cores: &str) -> Self {
        Self {
            program: crate::program::locate(program),
            dir: dir.to_owned(),
            listen: SocketAddr::from(([127, 0, 0, 1], port)),
            cores: cores.to_owned(),
            pin: true,
            memory: None,
            join: Vec::new(),
            replace: None,
            netns: None,
            disk_reserve: None,
            measured_on: None,
        }
    }

    /// Returns the data directory.
    pub(crate) fn data(&self) -> PathBuf {
        self.dir.join("data")
    }

    /// Returns the path of the server's log file.
    pub(crate) fn log(&self) -> PathBuf {
        self.dir.join("server.log")
    }

    /// Spawns the server without waiting for it to recover and become ready.
    pub(crate) fn launch(&self) -> Result<Launch> {
        fs::create_dir_all(&self.dir)
            .with_context(|| format!("creating {}", self.dir.display()))?;
        let log = self.log();
        let stderr = File::options()
            .create(true)
            .append(true)
            .open(&log)
            .with_context(|| format!("opening {}", log.display()))?;
        let mut command = match &self.netns {
            None => Command::new(&self.program),
            // `ip` execs the server, so the child's pid is the server's.
            Some(name) => {
                let mut command = Command::new("ip");
                command.args(["netns", "exec", name]).arg(&self.program);
                command
            }
        };
        command.args(["serve", "--json", "--cores", &self.cores]);
        if self.measured_on.is_some() {
            command.args(["--http", "127.0.0.1:0", "--log", "warn"]);
        } else {
            command.args(["--http", "off"]);
            for name in crate::program::foreign_settings() {
                command.env_remove(name);
            }
        }
        command.arg("--listen").arg(self.listen.to_string()).arg("--data").arg(self.data());
        if !self.pin {
            command.arg("--no-pin");
        }
        if let Some(memory) = &self.memory {
            command.arg("--memory").arg(memory);
        }
        if let Some(reserve) = &self.disk_reserve {
            command.arg("--disk-reserve").arg(reserve);
        }
        if !self.listen.ip().is_loopback() {
            command.arg("--insecure");
            if self.join.is_empty() {
                command.arg("--new-cluster");
            }
        }
        if !self.join.is_empty() {
            command.arg("--join").arg(self.join.join(","));
        }
        if let Some(replace) = self.replace {
            command.arg("--replace").arg(replace.to_string());
        }
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(stderr);
        let began = Instant::now();
        let spawned = match &self.measured_on {
            Some(cpus) => Process::spawn_attached(command, cpus),
            None => Process::spawn(command, &[]),
        };
        let mut process =
            spawned.with_context(|| format!("starting {}", self.program.display()))?;
        let stdout = process.stdout().context("server stdout is not a pipe")?;
        Ok(Launch { process, lines: BufReader::new(stdout).lines(), log, began })
    }

    /// Starts the server and waits until it is ready.
    pub(crate) async fn start(&self) -> Result<Node> {
        self.launch()?.ready().await
    }
}

/// A server process that has not reported readiness yet.
#[derive(Debug)]
pub(crate) struct Launch {
    process: Process,
    lines: Lines<BufReader<ChildStdout>>,
    log: PathBuf,
    began: Instant,
}

impl Launch {
    /// Waits until the server is ready.
    pub(crate) async fn ready(mut self) -> Result<Node> {
        let first_line = timeout(START_TIMEOUT, self.lines.next_line()).await;
        let took = self.began.elapsed();
        let why = match first_line {
            Ok(Ok(Some(line))) => match serde_json::from_str::<Ready>(&line) {
                Ok(Ready { node_id, listen, http }) => {
                    return Ok(Node {
                        process: self.process,
                        id: node_id,
                        listen,
                        http,
                        log: self.log,
                        _lines: self.lines,
                        startup_time: took,
                    });
                }
                Err(_) => format!("unexpected output: {line}"),
            },
            Ok(Ok(None)) => "the process exited".to_owned(),
            Ok(Err(error)) => error.to_string(),
            Err(_) => {
                format!("not ready after {START_TIMEOUT:?}; threads: {}", self.process.threads())
            }
        };
        self.process.kill()?;
        bail!("the server did not start: {why}; the end of its log:\n{}", tail(&self.log))
    }

    /// Kills the starting server with SIGKILL.
    pub(crate) fn kill(mut self) -> Result<()> {
        self.process.kill()
    }
}

/// The fields used from the server's readiness message.
#[derive(Deserialize)]
struct Ready {
    node_id: u64,
    listen: SocketAddr,
    http: Option<SocketAddr>,
}

/// A server that is ready, killed on drop.
#[derive(Debug)]
pub(crate) struct Node {
    process: Process,
    /// The node id within the cluster.
    pub(crate) id: u64,
    /// The address for clients.
    pub(crate) listen: SocketAddr,
    /// The address of the metrics endpoint, if the server has one.
    pub(crate) http: Option<SocketAddr>,
    log: PathBuf,
    /// Kept open so that the server's writes to stdout do not fail.
    _lines: Lines<BufReader<ChildStdout>>,
    /// Time from spawn until the server was ready.
    pub(crate) startup_time: Duration,
}

impl Node {
    /// Kills the server with SIGKILL and waits for it to exit.
    pub(crate) fn kill(mut self) -> Result<()> {
        self.process.kill()
    }

    /// Stops the server with SIGTERM and waits for it to exit.
    pub(crate) async fn stop(self) -> Result<()> {
        let status = self.process.stop().await.context("stopping the server")?;
        ensure!(
            status.success(),
            "the server exited with {status} during shutdown; the end of its log:\n{}",
            tail(&self.log)
        );
        Ok(())
    }

    /// Pauses the server with SIGSTOP until [`Node::resume`].
    pub(crate) fn pause(&self) -> Result<()> {
        sys::pause(self.pid()?).context("pausing the server")
    }

    /// Resumes the server with SIGCONT.
    pub(crate) fn resume(&self) -> Result<()> {
        sys::resume(self.pid()?).context("resuming the server")
    }

    /// Returns the process id.
    pub(crate) fn pid(&self) -> Result<u32> {
        self.process.pid().context("getting the server's pid")
    }

    /// Returns a description of the exit status if the server has exited.
    pub(crate) fn exit_status(&mut self) -> Option<String> {
        match self.process.exit_status() {
            Ok(None) => None,
            Ok(Some(status)) => Some(status.to_string()),
            Err(error) => Some(error.to_string()),
        }
    }
}

#[cfg(test)]
mod tests;
