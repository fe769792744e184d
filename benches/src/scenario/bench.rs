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
    node::NodeSpec,
    results::{Results, Run},
    scratch::Scratch,
    server::{Placement, Server, ServerProbe, ServerSample, ServerUsage},
    sys,
    system::{Topic, native::Native},
};
use anyhow::{Context, Result};
use indicatif::ProgressBar;
use std::{fs, path::Path, sync::mpsc, time::Instant};

/// A benchmark session. Dropping it kills a spawned server and removes its directory.
pub(super) struct Bench {
    server: Option<Server>,
    /// The directory with the server's data and log.
    scratch: Option<Scratch>,
    pub(super) system: Native,
    pub(super) placement: Option<Placement>,
    client_cpus: Vec<usize>,
    pub(super) results: Results,
    progress: ProgressBar,
    topics: usize,
}

/// The sources sampled at the start and end of a window.
#[derive(Clone)]
struct Probe {
    server: Option<ServerProbe>,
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
        let server = self.server.as_ref().map(ServerProbe::sample).transpose()?;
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
        if args.spawn {
            return Self::spawn(args, progress);
        }
        let bench = Self::connect(&common.servers, progress)?;
        Ok(Self { client_cpus: args.client_cpus.clone(), ..bench })
    }

    /// Connects to running servers.
    pub(super) fn connect(servers: &[String], progress: &ProgressBar) -> Result<Self> {
        let system = Native::new(servers);
        let results = Results {
            facts: facts(Path::new(".")),
            system: wait(system.describe())?,
            ..Results::default()
        };
        Ok(Self {
            server: None,
            scratch: None,
            system,
            placement: None,
            client_cpus: Vec::new(),
            results,
            progress: progress.clone(),
            topics: 0,
        })
    }

    /// Spawns a server in a new directory.
    pub(super) fn spawn(args: &ServerArgs, progress: &ProgressBar) -> Result<Self> {
        let allowed = sys::cpus_allowed().context("reading the CPU affinity")?;
        let placement = Placement::of(args, &allowed)?;
        let scratch = Scratch::inside(args.dir.as_deref(), "bench")?;
        progress.set_message("starting the server");
        let server = Server::start(NodeSpec {
            memory: args.server_memory.clone(),
            ..NodeSpec::measured(args.program.as_deref(), scratch.path(), &placement.server)
        })?;
        let mut bench = Self::connect(&[server.address()], progress)?;
        bench.results.facts = facts(scratch.path());
        bench.results.placement = Some(placement.clone());
        Ok(Self {
            server: Some(server),
            scratch: Some(scratch),
            client_cpus: placement.client.clone(),
            placement: Some(placement),
            ..bench
        })
    }

    /// Restarts the spawned server, on an empty directory if `fresh`. Returns `false` for an
    /// external server.
    pub(super) fn restart(&mut self, fresh: bool) -> Result<bool> {
        let Some(server) = self.server.take() else { return Ok(false) };
        self.progress.set_message("restarting the server");
        let spec = server.stop()?;
        if fresh {
            let data = spec.data();
            fs::remove_dir_all(&data).with_context(|| format!("removing {}", data.display()))?;
        }
        self.system.servers = vec![self.server.insert(Server::start(spec)?).address()];
        Ok(true)
    }

    /// Keeps the directory of a spawned server after the session.
    pub(super) fn keep_data(&mut self) {
        self.scratch.iter_mut().for_each(Scratch::keep);
    }

    /// Returns the directory with the server's data, or `None` for an external server.
    pub(super) fn dir(&self) -> Option<&Path> {
        self.scratch.as_ref().map(Scratch::path)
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
            server: self.server.as_ref().map(|server| server.probe.clone()),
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
