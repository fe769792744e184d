//! The server under load: CPU placement, spawning it as a child process and sampling its metrics.

use crate::{
    args::ServerArgs,
    machine::usage::{Process, busy_s},
    sys, units,
};
use anyhow::{Context, Result, bail, ensure};
use serde::{Deserialize, Serialize};
use std::{
    collections::BTreeMap,
    fs::{self, File},
    io::{BufRead, BufReader, Read, Write},
    net::{SocketAddr, TcpStream},
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    sync::mpsc,
    time::{Duration, Instant},
};

/// Time allowed for a server to become ready, including a long recovery.
pub(crate) const START_TIMEOUT: Duration = Duration::from_secs(120);
/// Time allowed for a graceful shutdown before the server is killed.
pub(crate) const STOP_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a scrape may take.
const SCRAPE_TIMEOUT: Duration = Duration::from_secs(5);
/// Number of log lines shown when a server fails.
const LOG_LINES: usize = 20;

/// CPU assignment of the server and the load generator.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Placement {
    /// The server's cores, one CPU each.
    pub server: Vec<usize>,
    /// The load generator's threads, one CPU each.
    pub client: Vec<usize>,
}

/// Parses `all`, a CPU list such as `0,2-5`, or a count that selects the first CPUs of `allowed`.
pub(crate) fn cpus(text: &str, allowed: &[usize]) -> Result<Vec<usize>> {
    if text == "all" {
        return Ok(allowed.to_vec());
    }
    if let Ok(count) = text.parse::<usize>() {
        ensure!(
            (1..=allowed.len()).contains(&count),
            "{count} cores requested, but only {} are available",
            allowed.len()
        );
        return Ok(allowed[..count].to_vec());
    }
    cpu_list(text, allowed)
}

/// Parses a CPU list such as `0,2-5`. A single number is a CPU id, not a count.
pub(crate) fn cpu_list(text: &str, allowed: &[usize]) -> Result<Vec<usize>> {
    let bad = || format!("invalid CPU list `{text}`; try 0, or 0,2-5");
    let mut out = Vec::new();
    for part in text.split(',') {
        let (first, last) = part.split_once('-').unwrap_or((part, part));
        let (first, last) =
            (first.parse::<usize>().with_context(bad)?, last.parse::<usize>().with_context(bad)?);
        ensure!(first <= last && last < 4096, bad());
        out.extend(first..=last);
    }
    match out.iter().find(|cpu| !allowed.contains(cpu)) {
        None => Ok(out),
        Some(cpu) => bail!("CPU {cpu} is not available; allowed CPUs: {allowed:?}"),
    }
}

impl Placement {
    /// Builds the placement from the command line. By default the server gets one CPU and the
    /// client the rest.
    ///
    /// # Errors
    /// If a CPU list is invalid or names an unavailable CPU.
    pub fn of(args: &ServerArgs, allowed: &[usize]) -> Result<Self> {
        let server = cpus(args.server_cpus.as_deref().unwrap_or("1"), allowed)?;
        if let Some(cpu) = args.client_cpus.iter().find(|cpu| !allowed.contains(cpu)) {
            bail!("CPU {cpu} is not available; allowed CPUs: {allowed:?}");
        }
        let client = if args.client_cpus.is_empty() {
            allowed.iter().copied().filter(|cpu| !server.contains(cpu)).collect()
        } else {
            args.client_cpus.clone()
        };
        // If the server has all CPUs, `client` is empty and the generator uses one unpinned thread.
        Ok(Self { server, client })
    }
}

/// A server child process, killed on drop.
#[derive(Debug)]
pub struct Server {
    child: Child,
    spec: ServerSpec,
    /// The address for clients.
    pub listen: String,
    /// The address of the metrics endpoint.
    pub http: SocketAddr,
}

/// Configuration of a server process.
#[derive(Clone, Debug)]
pub struct ServerSpec {
    /// The `millpond` program.
    pub program: PathBuf,
    /// The data directory.
    pub data: PathBuf,
    /// The CPUs that the server is pinned to.
    pub cpus: Vec<usize>,
    /// Value of `millpond serve --memory`.
    pub memory: Option<String>,
}

/// The server's readiness message.
#[derive(Deserialize)]
struct Ready {
    listen: SocketAddr,
    http: Option<SocketAddr>,
}

impl Server {
    /// Starts a server with all its threads restricted to its CPUs, and waits until it is ready.
    ///
    /// # Errors
    /// If the server does not start. The error includes the end of its log.
    pub fn start(spec: &ServerSpec) -> Result<Self> {
        fs::create_dir_all(&spec.data)
            .with_context(|| format!("creating {}", spec.data.display()))?;
        let log = spec.log();
        let stderr = File::options()
            .create(true)
            .append(true)
            .open(&log)
            .with_context(|| format!("opening {}", log.display()))?;
        // Use ranges: a single number would be parsed as a core count.
        let list: Vec<String> = spec.cpus.iter().map(|cpu| format!("{cpu}-{cpu}")).collect();
        let mut command = Command::new(&spec.program);
        command.args([
            "serve",
            "--json",
            "--listen",
            "127.0.0.1:0",
            "--http",
            "127.0.0.1:0",
            "--log",
            "warn",
        ]);
        command.arg("--data").arg(&spec.data).arg("--cores").arg(list.join(","));
        if let Some(memory) = &spec.memory {
            command.arg("--memory").arg(memory);
        }
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(stderr);
        let mut child = spawn_on(command, &spec.cpus)
            .with_context(|| format!("starting {}", spec.program.display()))?;
        let stdout = child.stdout.take().context("server stdout is not a pipe")?;
        match first_line(stdout) {
            Ok(ready) => {
                let Ready { listen, http } = serde_json::from_str(&ready)
                    .with_context(|| format!("reading `{}`", ready.trim()))?;
                let http = http.context("the server has no HTTP listener")?;
                Ok(Self { child, spec: spec.clone(), listen: listen.to_string(), http })
            }
            Err(error) => {
                // The process may already have exited.
                let _ = child.kill();
                let status =
                    child.wait().map_or_else(|e| e.to_string(), |status| status.to_string());
                Err(error.context(format!(
                    "the server did not start ({status}); the end of its log:\n{}",
                    tail(&log)
                )))
            }
        }
    }

    /// Returns the process id.
    #[must_use]
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Returns the data directory.
    #[must_use]
    pub fn data(&self) -> &Path {
        &self.spec.data
    }

    /// Returns the CPUs that the server is pinned to.
    #[must_use]
    pub fn cpus(&self) -> &[usize] {
        &self.spec.cpus
    }

    /// Stops the server with SIGTERM and waits for it to exit.
    ///
    /// # Errors
    /// If the server does not exit in time or exits with an error.
    pub fn stop(mut self) -> Result<ServerSpec> {
        sys::terminate(self.child.id()).context("sending SIGTERM to the server")?;
        let until = Instant::now() + STOP_TIMEOUT;
        loop {
            if let Some(status) = self.child.try_wait().context("waiting for the server")? {
                let log = self.spec.log();
                ensure!(
                    status.success(),
                    "the server ended with {status}; the end of its log:\n{}",
                    tail(&log)
                );
                return Ok(self.spec.clone());
            }
            ensure!(
                Instant::now() < until,
                "the server did not stop within {STOP_TIMEOUT:?} and was killed"
            );
            std::thread::sleep(Duration::from_millis(5));
        }
    }

    /// Samples the server's resource usage and metrics.
    ///
    /// # Errors
    /// If the server has exited.
    pub fn sample(&self) -> Result<ServerSample> {
        sample(self.pid(), self.http, &self.spec.cpus)
    }
}

/// Samples the resource usage and metrics of a server pinned to `cpus`.
pub(crate) fn sample(pid: u32, http: SocketAddr, cpus: &[usize]) -> Result<ServerSample> {
    let process = Process::sample(pid).context("reading the server's resource usage")?;
    let busy_s = busy_s(cpus).context("reading CPU utilization")? / cpus.len().max(1) as f64;
    Ok(ServerSample { process, cpus_busy_s: Some(busy_s), metrics: scrape(http)? })
}

impl ServerSpec {
    fn log(&self) -> PathBuf {
        self.data.with_extension("log")
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        // The process may already have exited. Its pid cannot be reused until it is reaped.
        if matches!(self.child.try_wait(), Ok(None)) {
            let _ = self.child.kill();
            let _ = self.child.wait();
        }
    }
}

/// Spawns a program restricted to `cpus`; it inherits the affinity of the spawning thread.
fn spawn_on(mut command: Command, cpus: &[usize]) -> std::io::Result<Child> {
    let cpus = cpus.to_vec();
    let start = move || {
        sys::pin_thread(&cpus)?;
        command.spawn()
    };
    std::thread::spawn(start)
        .join()
        .unwrap_or_else(|_| Err(std::io::Error::other("the spawning thread panicked")))
}

fn first_line(stdout: impl Read + Send + 'static) -> Result<String> {
    let (line, receiver) = mpsc::channel();
    std::thread::spawn(move || {
        let mut stdout = BufReader::new(stdout);
        let mut first = String::new();
        let read = stdout.read_line(&mut first).map(|n| (n > 0).then_some(first));
        // The receiver is gone only after the timeout.
        let _ = line.send(read);
        // Drain the pipe so that the server never blocks on stdout.
        let _ = std::io::copy(&mut stdout, &mut std::io::sink());
    });
    let read = receiver
        .recv_timeout(START_TIMEOUT)
        .with_context(|| format!("waiting {START_TIMEOUT:?} for the server to become ready"))?;
    read.context("reading server output")?.context("the server exited before it was ready")
}

pub(crate) fn tail(log: &Path) -> String {
    let text = fs::read_to_string(log).unwrap_or_default();
    let lines: Vec<&str> = text.lines().collect();
    lines[lines.len().saturating_sub(LOG_LINES)..].join("\n")
}

/// A sample of the server's resource usage and metrics.
#[derive(Clone, Debug, Default)]
pub struct ServerSample {
    /// Resource usage of the process.
    pub process: Process,
    /// Mean busy time of the server's CPUs in seconds; `None` if the server is not pinned.
    pub cpus_busy_s: Option<f64>,
    /// The scraped metrics.
    pub metrics: Metrics,
}

/// Metrics by name without labels, added up over cores and all other labels.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Metrics(BTreeMap<String, f64>);

impl Metrics {
    /// Parses the Prometheus text format.
    #[must_use]
    pub fn parse(text: &str) -> Self {
        let mut out = BTreeMap::new();
        for line in text.lines().filter(|line| !line.starts_with('#')) {
            let Some((series, value)) = line.rsplit_once(' ') else { continue };
            let name = series.split('{').next().unwrap_or_default();
            if let Ok(value) = value.parse::<f64>() {
                *out.entry(name.to_owned()).or_insert(0.0) += value;
            }
        }
        Self(out)
    }

    /// Returns a counter or gauge by its name without the `millpond_` prefix, or 0 if it is absent.
    #[must_use]
    pub fn get(&self, name: &str) -> f64 {
        self.find(name).unwrap_or(0.0)
    }

    /// Returns a counter or gauge by its name without the `millpond_` prefix, if it is present.
    #[must_use]
    pub fn find(&self, name: &str) -> Option<f64> {
        let name = format!("millpond_{name}");
        self.0.get(&name).or_else(|| self.0.get(&format!("{name}_total"))).copied()
    }
}

/// Reads `/metrics`.
///
/// # Errors
/// If the request fails or the status is not 200.
pub fn scrape(at: SocketAddr) -> Result<Metrics> {
    let body = get(at, "/metrics").with_context(|| format!("reading http://{at}/metrics"))?;
    Ok(Metrics::parse(&body))
}

fn get(at: SocketAddr, path: &str) -> Result<String> {
    let mut stream = TcpStream::connect_timeout(&at, SCRAPE_TIMEOUT)?;
    stream.set_read_timeout(Some(SCRAPE_TIMEOUT))?;
    stream.set_write_timeout(Some(SCRAPE_TIMEOUT))?;
    // With HTTP 1.0 the response is not chunked and ends when the connection closes.
    write!(stream, "GET {path} HTTP/1.0\r\nHost: {at}\r\nConnection: close\r\n\r\n")?;
    let mut response = String::new();
    stream.take(64 << 20).read_to_string(&mut response)?;
    let (head, body) = response.split_once("\r\n\r\n").context("malformed HTTP response")?;
    ensure!(
        head.split(' ').nth(1) == Some("200"),
        "unexpected HTTP status: {}",
        head.lines().next().unwrap_or_default()
    );
    Ok(body.to_owned())
}

/// The server's resource usage and activity during a run.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct ServerUsage {
    /// Length of the sampled interval in seconds.
    pub seconds: f64,
    /// CPU time of all its threads, in seconds.
    pub cpu_s: f64,
    /// The part of `cpu_s` spent in the kernel.
    pub system_s: f64,
    /// Utilization of the server's CPUs, from 0 to 1; `None` if the server is not pinned.
    #[serde(default)]
    pub cpus_busy: Option<f64>,
    /// Name and CPU seconds of the busiest group of same-named threads; with one core, that core.
    pub busiest: Option<(String, f64)>,
    /// CPU time of all threads by name, in seconds.
    pub threads: BTreeMap<String, f64>,
    /// Resident set size at the end, in bytes.
    pub rss_bytes: u64,
    /// Synced journal commits.
    pub syncs: f64,
    /// Entries written to the journal.
    pub entries: f64,
    /// Bytes written to the journal, including padding.
    pub journal_bytes: f64,
    /// Bytes flushed to segments.
    pub settled_bytes: f64,
    /// Reads served from memory and from segments.
    pub reads: (f64, f64),
}

impl ServerUsage {
    /// Returns the usage between two samples.
    #[must_use]
    pub fn between(before: &ServerSample, after: &ServerSample, seconds: f64) -> Self {
        let cpu = after.process.cpu.since(before.process.cpu);
        let zero = crate::machine::usage::Cpu::default();
        let thread = |(name, cpu): (&String, &crate::machine::usage::Cpu)| {
            let used =
                cpu.since(before.process.threads.get(name).copied().unwrap_or(zero)).total_s();
            (name.clone(), used)
        };
        let threads: BTreeMap<String, f64> =
            after.process.threads.iter().map(thread).filter(|(_, used)| *used > 0.0).collect();
        let cpus_busy = before
            .cpus_busy_s
            .zip(after.cpus_busy_s)
            .map(|(before, after)| (after - before) / seconds.max(1e-9));
        let grown = |name: &str| (after.metrics.get(name) - before.metrics.get(name)).max(0.0);
        Self {
            seconds,
            cpu_s: cpu.total_s(),
            system_s: cpu.system_s,
            cpus_busy,
            busiest: threads
                .iter()
                .max_by(|a, b| a.1.total_cmp(b.1))
                .map(|(name, used)| (name.clone(), *used)),
            threads,
            rss_bytes: after.process.rss_bytes,
            syncs: grown("journal_syncs"),
            entries: grown("journal_entries"),
            journal_bytes: grown("journal_bytes"),
            settled_bytes: grown("journal_settled_bytes"),
            reads: (grown("reads_tail"), grown("reads_segments")),
        }
    }

    /// Share of one CPU that its busiest thread used, 0 to 1.
    #[must_use]
    pub fn busiest_share(&self) -> f64 {
        self.busiest.as_ref().map_or(0.0, |(_, used)| used / self.seconds.max(1e-9))
    }

    /// Returns the utilization, from 0 to 1, of the server's CPUs if it is pinned, otherwise of its
    /// busiest thread.
    #[must_use]
    pub fn utilization(&self) -> f64 {
        self.cpus_busy.unwrap_or_else(|| self.busiest_share())
    }

    /// Returns a human-readable summary.
    #[must_use]
    pub fn describe(&self) -> String {
        let busiest = self.busiest.as_ref().map_or_else(String::new, |(name, _)| {
            format!("{name} {:.0} %", self.busiest_share() * 100.0)
        });
        let cpu = self.cpu_s / self.seconds.max(1e-9) * 100.0;
        let full = self
            .cpus_busy
            .map_or_else(String::new, |share| format!("its CPUs {:.0} % busy, ", share * 100.0));
        format!(
            "server CPU {cpu:.0} % ({full}{busiest}), {} in RAM",
            units::show_bytes(self.rss_bytes)
        )
    }
}

#[cfg(test)]
mod tests;
