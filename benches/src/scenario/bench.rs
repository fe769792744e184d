//! Runs a sequence of measurements against one server.

use super::facts;
use crate::{
    args::{Common, ServerArgs},
    load::{self, Measured, Plan, Work},
    machine::{
        device::{Counters, Device},
        usage::Process,
    },
    measure::Latency,
    results::{Results, Run},
    server::{Placement, Server, ServerSample, ServerSpec, ServerUsage, sample},
    sys,
    system::{System, Topic, native::Native},
};
use anyhow::{Context, Result};
use indicatif::ProgressBar;
use std::{
    fs,
    net::SocketAddr,
    path::{Path, PathBuf},
    sync::mpsc,
    time::Instant,
};

/// A working directory, removed on drop if the benchmark created it.
#[derive(Debug)]
struct Scratch {
    path: PathBuf,
    remove: bool,
}

impl Drop for Scratch {
    fn drop(&mut self) {
        if self.remove
            && let Err(error) = fs::remove_dir_all(&self.path)
        {
            tracing::warn!(
                path = %self.path.display(),
                %error,
                "failed to remove the benchmark directory"
            );
        }
    }
}

impl Scratch {
    fn of(dir: Option<&Path>) -> Result<Self> {
        let path = dir.map_or_else(
            || PathBuf::from(format!("millpond-bench-{}", std::process::id())),
            Path::to_owned,
        );
        let remove = !path.exists();
        fs::create_dir_all(&path).with_context(|| format!("creating {}", path.display()))?;
        Ok(Self { path, remove })
    }
}

/// A benchmark session. Dropping it kills a spawned server and removes its directory.
pub(super) struct Bench {
    server: Option<Server>,
    /// The directory with the server's data and log.
    scratch: Option<Scratch>,
    spec: Option<ServerSpec>,
    pub(super) system: Native,
    pub(super) placement: Option<Placement>,
    client_cpus: Vec<usize>,
    pub(super) results: Results,
    progress: ProgressBar,
    topics: usize,
    data_dir_number: usize,
}

/// The sources sampled at the start and end of a window.
#[derive(Clone)]
struct Probe {
    /// The server's pid, metrics address and CPUs.
    server: Option<(u32, SocketAddr, Vec<usize>)>,
    device: Option<Device>,
}

#[derive(Clone)]
struct Sample {
    at: Instant,
    server: Option<ServerSample>,
    device: Option<Counters>,
    own_cpu_s: f64,
}

impl Probe {
    fn sample(&self) -> Result<Sample> {
        let server =
            self.server.as_ref().map(|(pid, http, cpus)| sample(*pid, *http, cpus)).transpose()?;
        let own =
            Process::sample(std::process::id()).context("reading the harness's resource usage")?;
        let device = self.device.as_ref().and_then(Device::counters);
        Ok(Sample { at: Instant::now(), server, device, own_cpu_s: own.cpu.total_s() })
    }
}

fn sleep_until(at: Instant) {
    std::thread::sleep(at.saturating_duration_since(Instant::now()));
}

impl Bench {
    /// Spawns or connects to a server, as the command line specifies.
    pub(super) fn of(args: &ServerArgs, common: &Common, progress: &ProgressBar) -> Result<Self> {
        if !args.spawn {
            let system = Native::new(&common.servers);
            let results = Results { facts: facts(Path::new(".")), ..Results::default() };
            return Self {
                server: None,
                scratch: None,
                spec: None,
                system,
                placement: None,
                client_cpus: args.client_cpus.clone(),
                results,
                progress: progress.clone(),
                topics: 0,
                data_dir_number: 0,
            }
            .with_system_name();
        }
        Self::spawn(args, progress)
    }

    /// Spawns a server in its own directory.
    pub(super) fn spawn(args: &ServerArgs, progress: &ProgressBar) -> Result<Self> {
        let allowed = sys::cpus_allowed().context("reading the CPU affinity")?;
        let placement = Placement::of(args, &allowed)?;
        let scratch = Scratch::of(args.dir.as_deref())?;
        let program = crate::program::locate(args.program.as_deref());
        let spec = ServerSpec {
            program,
            data: scratch.path.join("data-0"),
            cpus: placement.server.clone(),
            memory: args.server_memory.clone(),
        };
        let results = Results {
            facts: facts(&scratch.path),
            placement: Some(placement.clone()),
            ..Results::default()
        };
        progress.set_message("starting the server");
        let server = Server::start(&spec)?;
        let system = Native::new(std::slice::from_ref(&server.listen));
        Self {
            server: Some(server),
            scratch: Some(scratch),
            spec: Some(spec),
            system,
            client_cpus: placement.client.clone(),
            placement: Some(placement),
            results,
            progress: progress.clone(),
            topics: 0,
            data_dir_number: 0,
        }
        .with_system_name()
    }

    fn with_system_name(mut self) -> Result<Self> {
        self.results.system = wait(self.system.describe())?;
        Ok(self)
    }

    /// Restarts the spawned server, on an empty directory if `fresh`. Returns `false` for an
    /// external server.
    pub(super) fn restart(&mut self, fresh: bool) -> Result<bool> {
        let (Some(server), Some(mut spec)) = (self.server.take(), self.spec.take()) else {
            return Ok(false);
        };
        self.progress.set_message("restarting the server");
        server.stop()?;
        if fresh {
            self.data_dir_number += 1;
            let next = spec.data.with_file_name(format!("data-{}", self.data_dir_number));
            fs::remove_dir_all(&spec.data)
                .with_context(|| format!("removing {}", spec.data.display()))?;
            spec.data = next;
        }
        let server = Server::start(&spec)?;
        self.system.servers = vec![server.listen.clone()];
        (self.server, self.spec) = (Some(server), Some(spec));
        Ok(true)
    }

    /// Returns the directory with the server's data, or `None` for an external server.
    pub(super) fn dir(&self) -> Option<&Path> {
        self.scratch.as_ref().map(|scratch| scratch.path.as_path())
    }

    /// Returns the spawned server, or `None` for an external server.
    pub(super) fn server(&self) -> Option<&Server> {
        self.server.as_ref()
    }

    /// Sets the progress message.
    pub(super) fn set_status(&self, what: impl Into<String>) {
        self.progress.set_message(what.into());
    }

    /// Returns a plan with the given durations on the client CPUs.
    pub(super) fn plan(&self, warm_up: std::time::Duration, duration: std::time::Duration) -> Plan {
        Plan { warm_up, duration, cpus: self.client_cpus.clone(), low_priority: false }
    }

    /// Creates topics with unique names.
    pub(super) fn topics(&mut self, count: usize, partitions: usize) -> Result<Vec<Topic>> {
        let mut out = Vec::new();
        for _ in 0..count {
            self.topics += 1;
            let topic =
                Topic { name: format!("bench-{}-{}", std::process::id(), self.topics), partitions };
            self.progress.set_message(format!("creating topic {}", topic.name));
            wait(self.system.create(&topic))?;
            out.push(topic);
        }
        Ok(out)
    }

    /// Deletes the given topics.
    pub(super) fn drop_topics(&self, topics: &[Topic]) -> Result<()> {
        topics.iter().try_for_each(|topic| wait(self.system.delete(topic)))
    }

    /// Runs a workload and summarizes the measurements.
    pub(super) fn measure<W: Work>(&self, name: &str, work: &W, plan: &Plan) -> Result<Run> {
        self.progress.set_message(name.to_owned());
        let probe = Probe {
            server: self
                .server
                .as_ref()
                .map(|server| (server.pid(), server.http, server.cpus().to_vec())),
            device: self.dir().and_then(|dir| Device::under(dir).ok().flatten()),
        };
        let is_finite = work.is_finite();
        let (samples_tx, sampled) = mpsc::channel();
        let watch = probe.clone();
        let measured = load::run(work, plan, |window| {
            std::thread::spawn(move || {
                sleep_until(window.from);
                let before = watch.sample();
                if !is_finite {
                    sleep_until(window.to);
                }
                // The receiver is gone only if the run failed.
                let _ =
                    samples_tx.send((before, if is_finite { None } else { Some(watch.sample()) }));
            });
        })?;
        let (before, after) = sampled.recv().context("the sampling thread exited")?;
        let (before, after) = (before?, after.unwrap_or_else(|| probe.sample())?);
        Ok(summarize(name, &measured, plan, is_finite, &before, &after))
    }

    /// Stops the server and returns the results.
    pub(super) fn finish(mut self) -> Result<Results> {
        self.progress.set_message("stopping the server");
        if let Some(server) = self.server.take() {
            server.stop()?;
        }
        Ok(std::mem::take(&mut self.results))
    }
}

fn summarize(
    name: &str,
    measured: &Measured,
    plan: &Plan,
    is_finite: bool,
    before: &Sample,
    after: &Sample,
) -> Run {
    let seconds = if is_finite {
        (measured.ended - measured.requests.from()).as_secs_f64()
    } else {
        plan.duration.as_secs_f64()
    };
    let filled = |histogram: &hdrhistogram::Histogram<u64>| {
        (!histogram.is_empty()).then(|| Latency::of(histogram))
    };
    let sampled = (after.at - before.at).as_secs_f64();
    Run {
        name: name.to_owned(),
        seconds,
        totals: measured.requests.totals(),
        acknowledged: measured.acknowledged,
        latency: Latency::of(measured.requests.latency()),
        end_to_end: filled(&measured.end_to_end),
        late: filled(&measured.late),
        refused: measured.refused,
        series: measured.requests.series(),
        server: before
            .server
            .as_ref()
            .zip(after.server.as_ref())
            .map(|(before, after)| ServerUsage::between(before, after, sampled)),
        client_cpu_s: after.own_cpu_s - before.own_cpu_s,
        device: before.device.zip(after.device).map(|(before, after)| after.since(before)),
        ..Run::default()
    }
}

/// Waits for a request to the server.
pub(super) fn wait<T>(request: impl Future<Output = Result<T>>) -> Result<T> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .context("starting a runtime")?;
    runtime.block_on(request)
}
