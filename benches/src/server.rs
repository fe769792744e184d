//! The server under load: CPU placement, and samples of its resource usage and metrics.

use crate::{
    args::ServerArgs,
    cpus::cpus,
    machine::usage::{Process, busy_s},
    node::{Node, NodeSpec},
    units,
};
use anyhow::{Context, Result, bail, ensure};
use serde::Serialize;
use std::{
    collections::BTreeMap,
    io::{Read, Write},
    net::{SocketAddr, TcpStream},
    path::PathBuf,
    time::Duration,
};
use tokio::runtime::Runtime;

/// How long a scrape may take.
const SCRAPE_TIMEOUT: Duration = Duration::from_secs(5);

/// CPU assignment of the server and the load generator.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct Placement {
    /// The server's cores, one CPU each.
    pub server: Vec<usize>,
    /// The load generator's threads, one CPU each.
    pub client: Vec<usize>,
}

impl Placement {
    /// Builds the placement from the command line. By default the server gets one CPU and the
    /// client the rest.
    ///
    /// # Errors
    /// If a CPU list is invalid or names an unavailable CPU.
    pub(crate) fn of(args: &ServerArgs, allowed: &[usize]) -> Result<Self> {
        Self::on(args.server_cpus.as_deref(), &args.client_cpus, allowed)
    }

    /// Like [`Self::of`], from the values of `--server-cpus` and `--client-cpus`.
    pub(crate) fn on(server: Option<&str>, client: &[usize], allowed: &[usize]) -> Result<Self> {
        let server = cpus(server.unwrap_or("1"), allowed)?;
        if let Some(cpu) = client.iter().find(|cpu| !allowed.contains(cpu)) {
            bail!("CPU {cpu} is not available; allowed CPUs: {allowed:?}");
        }
        let client = if client.is_empty() {
            allowed.iter().copied().filter(|cpu| !server.contains(cpu)).collect()
        } else {
            client.to_vec()
        };
        // If the server has all CPUs, `client` is empty and the generator uses one unpinned thread.
        Ok(Self { server, client })
    }
}

/// A measured server for callers outside a runtime, killed on drop.
#[derive(Debug)]
pub(crate) struct Server {
    node: Node,
    runtime: Runtime,
    pub(crate) spec: NodeSpec,
    pub(crate) probe: ServerProbe,
}

impl Server {
    /// Starts the server of [`NodeSpec::measured`] and waits until it is ready.
    pub(crate) fn start(spec: NodeSpec) -> Result<Self> {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .context("starting a runtime")?;
        let node = runtime.block_on(spec.start())?;
        let probe = ServerProbe {
            pid: node.pid()?,
            http: node.http.context("the server has no HTTP listener")?,
            cpus: spec.measured_on.clone().unwrap_or_default(),
        };
        Ok(Self { node, runtime, spec, probe })
    }

    /// Returns the address for clients.
    pub(crate) fn address(&self) -> String {
        self.node.listen.to_string()
    }

    /// Returns the data directory.
    pub(crate) fn data(&self) -> PathBuf {
        self.spec.data()
    }

    /// Stops the server with SIGTERM, waits for it to exit and returns its configuration.
    pub(crate) fn stop(self) -> Result<NodeSpec> {
        self.runtime.block_on(self.node.stop())?;
        Ok(self.spec)
    }
}

/// The sources of a server's samples.
#[derive(Clone, Debug)]
pub(crate) struct ServerProbe {
    pub(crate) pid: u32,
    /// The address of the metrics endpoint.
    pub(crate) http: SocketAddr,
    /// The CPUs that the server is pinned to.
    pub(crate) cpus: Vec<usize>,
}

impl ServerProbe {
    /// Samples the server's resource usage and metrics.
    pub(crate) fn sample(&self) -> Result<ServerSample> {
        let process = Process::sample(self.pid).context("reading the server's resource usage")?;
        let busy_s = busy_s(&self.cpus).context("reading CPU utilization")?;
        let cpus_busy_s = Some(busy_s / self.cpus.len().max(1) as f64);
        Ok(ServerSample { process, cpus_busy_s, metrics: scrape(self.http)? })
    }
}

/// A sample of the server's resource usage and metrics.
#[derive(Clone, Debug, Default)]
pub(crate) struct ServerSample {
    /// Resource usage of the process.
    pub process: Process,
    /// Mean busy time of the server's CPUs in seconds; `None` if the server is not pinned.
    pub cpus_busy_s: Option<f64>,
    /// The scraped metrics.
    pub metrics: Metrics,
}

/// Metrics by name without labels, added up over cores and all other labels.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Metrics(BTreeMap<String, f64>);

impl Metrics {
    /// Parses the Prometheus text format.
    #[must_use]
    pub(crate) fn parse(text: &str) -> Self {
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
    pub(crate) fn get(&self, name: &str) -> f64 {
        self.find(name).unwrap_or(0.0)
    }

    /// Returns a counter or gauge by its name without the `millpond_` prefix, if it is present.
    #[must_use]
    pub(crate) fn find(&self, name: &str) -> Option<f64> {
        let name = format!("millpond_{name}");
        self.0.get(&name).or_else(|| self.0.get(&format!("{name}_total"))).copied()
    }
}

/// Reads `/metrics`.
///
/// # Errors
/// If the request fails or the status is not 200.
pub(crate) fn scrape(at: SocketAddr) -> Result<Metrics> {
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
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub(crate) struct ServerUsage {
    /// Length of the sampled interval in seconds.
    pub seconds: f64,
    /// CPU time of all its threads, in seconds.
    pub cpu_s: f64,
    /// The part of `cpu_s` spent in the kernel.
    pub system_s: f64,
    /// Utilization of the server's CPUs, from 0 to 1; `None` if the server is not pinned.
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
    pub(crate) fn between(before: &ServerSample, after: &ServerSample, seconds: f64) -> Self {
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
    pub(crate) fn busiest_share(&self) -> f64 {
        self.busiest.as_ref().map_or(0.0, |(_, used)| used / self.seconds.max(1e-9))
    }

    /// Returns the utilization, from 0 to 1, of the server's CPUs if it is pinned, otherwise of its
    /// busiest thread.
    #[must_use]
    pub(crate) fn utilization(&self) -> f64 {
        self.cpus_busy.unwrap_or_else(|| self.busiest_share())
    }

    /// Returns a human-readable summary.
    #[must_use]
    pub(crate) fn describe(&self) -> String {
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
