//! `millpond bench compare`: runs Millpond and another system alternately on the same disk with the
//! same clients.
//!
//! In each round, every system starts on an empty directory and is probed until it responds. Each
//! client then produces at full speed. Once the disk is idle, each client produces at a fixed rate
//! that every system can sustain, with a consumer attached. Finally the system is killed,
//! restarted, probed until it acknowledges a write, and stopped.
//!
//! - [`system`]: the trait for compared systems
//! - [`millpond`], [`kafka`], [`nats`]: its implementations
//! - [`wire`]: probes over the Kafka protocol
//! - [`tools`]: downloaded dependencies
//! - [`driver`]: load generators
//! - [`figures`]: derived metrics
//! - [`broker`]: the same systems for other benchmarks
//! - [`mongodb`]: the comparison with MongoDB, which shares only the tools

pub(crate) mod broker;
mod driver;
mod figures;
mod kafka;
mod millpond;
pub(crate) mod mongodb;
mod nats;
mod system;
mod tools;
mod wire;

use crate::{
    args::{Client, Common, CompareArgs, OtherSystem, Payload},
    batches::Shape,
    command,
    cpus::cpu_list,
    machine::facts::Facts,
    results::{
        Results,
        compared::{Comparison, SystemInfo, Unit},
    },
    scratch::Scratch,
    sys,
    units::show_bytes,
};
use anyhow::{Context, Result, bail, ensure};
use driver::{Driver, DriverReport, Load, Program, Server};
use figures::{Kind, Targets, Value};
use indicatif::ProgressBar;
use kafka::Kafka;
use millpond::Millpond;
use nats::NatsServer;
use std::{
    fs::{self, File},
    path::{Path, PathBuf},
    sync::Arc,
    time::{Duration, SystemTime},
};
use system::{Instance, Running, System, Topic};
use tokio::{task::spawn_blocking, time::sleep};
use tools::Jars;

/// The topic that is written to.
const TOPIC: &str = "compared";
/// Number of distinct record values.
const VALUES: u64 = 512;
/// Idle time between two loads, after the file system has been synced.
const COOLDOWN: Duration = Duration::from_secs(2);
/// Targets against a system that syncs before each ack.
const AGAINST_SYNCED: Targets =
    Targets { throughput: Some(5.0), p99: Some(10.0), cpu: None, start: None, memory: None };
/// Targets against a system that does not sync: at least as fast, with a quarter of the memory.
const AGAINST_DEFAULTS: Targets = Targets {
    throughput: Some(1.0),
    p99: Some(1.0),
    cpu: Some(1.0),
    start: Some(1.0),
    memory: Some(4.0),
};

/// Runs the comparison. All child processes are terminated afterwards, even on failure.
pub(crate) fn run(
    rival: OtherSystem,
    args: &CompareArgs,
    common: &Common,
    progress: &ProgressBar,
) -> Result<Results> {
    ensure!(
        (8..=1 << 20).contains(&args.record_size),
        "--record-size must be between 8 bytes and 1 MiB"
    );
    command::run(1, compare(rival, args, common, progress))
}

async fn compare(
    rival: OtherSystem,
    args: &CompareArgs,
    common: &Common,
    progress: &ProgressBar,
) -> Result<Results> {
    let allowed = sys::cpus_allowed().context("reading the CPU affinity")?;
    let some = |named: &Option<String>| {
        named.as_deref().map_or_else(|| Ok(Vec::new()), |named| cpu_list(named, &allowed))
    };
    let (server_cpus, client_cpus) = (some(&args.server_cpus)?, some(&args.client_cpus)?);
    progress.set_message("checking dependencies");
    let rivals = systems(rival, args, &server_cpus, allowed.len()).await?;
    let mut scratch = Scratch::new(args.dir.as_deref(), "compare", false)?;
    let since = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    let facts = Facts::read(scratch.path(), since.as_millis() as u64);
    let runner = Runner {
        args,
        server_cpus,
        client_cpus,
        values: values(args, scratch.path())?,
        dir: scratch.path().to_owned(),
        progress,
    };
    let mut rounds = Vec::new();
    let mut reports = Vec::new();
    for round in 0..args.rounds {
        let mut turns = Vec::new();
        for (system, _) in &rivals {
            let what = format!("round {} of {}, {}", round + 1, args.rounds, system.name());
            if !common.quiet && progress.is_hidden() {
                eprintln!("{what}");
            }
            let turn = runner
                .run_system(system, &what, &mut reports)
                .await
                .with_context(|| format!("{what}; logs are in {}", runner.dir.display()));
            turns.push(turn.inspect_err(|_| scratch.keep())?);
        }
        rounds.push(turns);
    }
    let targets: Vec<Targets> = rivals.iter().map(|(_, targets)| *targets).collect();
    let side = |(system, _): &(Arc<dyn System>, Targets)| SystemInfo {
        name: system.name(),
        on: system.describe(),
    };
    let systems: Vec<SystemInfo> = rivals.iter().map(side).collect();
    let rows = figures::rows(&rounds, &targets);
    let remarks = figures::remarks(&rows, &systems, args.rate);
    let compared = Comparison { on: runner.settings(&reports), systems, rows, remarks };
    let names: Vec<String> = compared.systems.iter().map(|side| side.name.clone()).collect();
    Ok(Results { facts, system: names.join(" | "), compared: Some(compared), ..Results::default() })
}

/// Returns the systems to compare, Millpond first, each with the targets against it.
async fn systems(
    rival: OtherSystem,
    args: &CompareArgs,
    server_cpus: &[usize],
    cpus_max: usize,
) -> Result<Vec<(Arc<dyn System>, Targets)>> {
    let cache = tools::cache_or_default(args.cache.as_deref())?;
    let jars = Jars::of(&tools::KAFKA, &args.kafka_version, &cache).await?;
    let mut drivers = Vec::new();
    for client in clients(rival, args)? {
        let program = match client {
            Client::Java => Program::Java(jars.clone(), driver::KAFKA),
            Client::Librdkafka => Program::Python(tools::python(&tools::CONFLUENT, &cache).await?),
        };
        drivers.push(Driver { name: client.name(), program });
    }
    let ours = Millpond {
        program: crate::program::locate(args.program.as_deref()),
        cpus: server_cpus.to_vec(),
        cpus_max,
        memory: args.server_memory.clone(),
        drivers: drivers.clone(),
    };
    let mut all: Vec<(Arc<dyn System>, Targets)> = vec![(Arc::new(ours), Targets::default())];
    match rival {
        OtherSystem::Kafka => {
            let kafka = |syncs| Kafka { jars: jars.clone(), syncs, drivers: drivers.clone() };
            all.push((Arc::new(kafka(kafka::SyncPolicy::EachAck)), AGAINST_SYNCED));
            all.push((Arc::new(kafka(kafka::SyncPolicy::Never)), AGAINST_DEFAULTS));
        }
        OtherSystem::Nats => {
            let program = tools::nats_server(&args.nats_version, &cache).await?;
            let jars = Jars::of(&tools::NATS, &args.nats_client_version, &cache).await?;
            let driver =
                Driver { name: Client::Java.name(), program: Program::Java(jars, driver::NATS) };
            let version = args.nats_version.clone();
            let nats = |syncs| NatsServer {
                program: program.clone(),
                version: version.clone(),
                syncs,
                drivers: vec![driver.clone()],
            };
            // There are no targets against NATS.
            all.push((Arc::new(nats(nats::SyncPolicy::Always)), Targets::default()));
            all.push((Arc::new(nats(nats::SyncPolicy::Rarely)), Targets::default()));
        }
    }
    Ok(all)
}

/// Returns the requested clients, or by default all that both systems support.
fn clients(rival: OtherSystem, args: &CompareArgs) -> Result<Vec<Client>> {
    let all: &[Client] = match rival {
        OtherSystem::Kafka => &[Client::Java, Client::Librdkafka],
        OtherSystem::Nats => &[Client::Java],
    };
    if let Some(client) = args.clients.iter().find(|client| !all.contains(client)) {
        bail!("client {} is not supported for this system", client.name());
    }
    Ok(if args.clients.is_empty() { all.to_vec() } else { args.clients.clone() })
}

/// Writes the values that all clients send.
fn values(args: &CompareArgs, dir: &Path) -> Result<PathBuf> {
    let shape = Shape { payload: Payload::Realistic, ..Shape::single(args.record_size as usize) };
    let all: Vec<u8> =
        (0..VALUES).flat_map(|n| shape.batch(n)).flat_map(|record| record.value).collect();
    let path = std::path::absolute(dir.join("values")).context("finding the directory")?;
    fs::write(&path, all).with_context(|| format!("writing {}", path.display()))?;
    Ok(path)
}

/// State shared by all runs.
struct Runner<'a> {
    args: &'a CompareArgs,
    server_cpus: Vec<usize>,
    client_cpus: Vec<usize>,
    values: PathBuf,
    dir: PathBuf,
    progress: &'a ProgressBar,
}

impl Runner<'_> {
    /// Benchmarks one system on an empty directory and appends the client reports to `reports`.
    async fn run_system(
        &self,
        system: &Arc<dyn System>,
        what: &str,
        reports: &mut Vec<(String, DriverReport)>,
    ) -> Result<Vec<Value>> {
        let set_status = |doing: &str| self.progress.set_message(format!("{what}: {doing}"));
        let dir = std::path::absolute(self.dir.join("turn")).context("finding the directory")?;
        let instance = Instance::new(&dir, system.ports())?;
        set_status("starting");
        Running::prepare(system, &instance).await?;
        let mut running = Running::start(system, &instance, &self.server_cpus)?;
        let start = running.wait_ready().await?;
        let topic = Topic { name: TOPIC.into(), partitions: self.args.partitions };
        running.create(&topic).await?;
        let mut values = Vec::new();
        for driver in system.drivers() {
            set_status(&format!("{} at full speed", driver.name));
            let measured = driver.run(&self.load(&topic, false), &running, &dir).await?;
            values.extend(figures::full_speed(
                driver.name,
                self.args.record_size as usize,
                &measured,
            ));
            reports.push((format!("{} at full load", driver.name), measured.report));
        }
        for driver in system.drivers() {
            set_status("waiting for the disk");
            self.sync_and_cool_down().await?;
            set_status(&format!("{} at a fixed rate", driver.name));
            let measured = driver.run(&self.load(&topic, true), &running, &dir).await?;
            values.extend(figures::fixed_rate(driver.name, &measured));
            reports.push((format!("{} at the rate", driver.name), measured.report));
        }
        values.push(Value::new(
            "memory, the most",
            Unit::Bytes,
            running.usage()?.rss_peak_bytes as f64,
            Kind::Memory,
        ));
        values.push(Value::new(
            "start, until it answers",
            Unit::S,
            start.as_secs_f64(),
            Kind::Start,
        ));
        set_status("killing");
        running.kill()?;
        let mut running = Running::start(system, &instance, &self.server_cpus)?;
        let recovery = running.wait_first_ack(&topic).await?;
        values.push(Value::new(
            "start after a kill, until the first ack",
            Unit::S,
            recovery.as_secs_f64(),
            Kind::None,
        ));
        set_status("stopping");
        running.stop().await?;
        fs::remove_dir_all(&dir).with_context(|| format!("removing {}", dir.display()))?;
        self.sync_and_cool_down().await?;
        Ok(values)
    }

    fn load(&self, topic: &Topic, is_paced: bool) -> Load {
        Load {
            topic: topic.clone(),
            rate: is_paced.then_some(self.args.rate),
            linger: is_paced.then_some(self.args.linger),
            record_bytes: self.args.record_size as usize,
            values: self.values.clone(),
            warm_up: self.args.warm_up,
            duration: self.args.duration,
            cpus: self.client_cpus.clone(),
        }
    }

    /// Syncs the file system and pauses, so that writeback from one load does not slow the next.
    async fn sync_and_cool_down(&self) -> Result<()> {
        let dir =
            File::open(&self.dir).with_context(|| format!("opening {}", self.dir.display()))?;
        spawn_blocking(move || sys::sync_file_system(&dir))
            .await
            .context("joining the sync thread")?
            .context("syncing the file system")?;
        sleep(COOLDOWN).await;
        Ok(())
    }

    /// Returns the settings common to all systems.
    fn settings(&self, reports: &[(String, DriverReport)]) -> Vec<(String, String)> {
        let args = self.args;
        let cpus = |named: &Option<String>| named.clone().unwrap_or_else(|| "all".into());
        let mut on = vec![
            (
                "records".to_owned(),
                format!(
                    "{} each, JSON events, no keys, not compressed by clients",
                    show_bytes(args.record_size)
                ),
            ),
            (
                "partitions".to_owned(),
                format!("{}, one replica each, one record to each in turn", args.partitions),
            ),
            (
                "rounds".to_owned(),
                format!(
                    "{}, of {:?} per load after {:?} of warming up",
                    args.rounds, args.duration, args.warm_up
                ),
            ),
            ("the rate".to_owned(), format!("{} records/s, open loop", args.rate)),
            (
                "CPUs".to_owned(),
                format!("servers {}, clients {}", cpus(&args.server_cpus), cpus(&args.client_cpus)),
            ),
        ];
        for (name, reports) in reports {
            let settings: Vec<String> =
                reports.on.iter().map(|(name, value)| format!("{name}={value}")).collect();
            let one = (name.clone(), format!("{}, {}", reports.client, settings.join(" ")));
            if !on.contains(&one) {
                on.push(one);
            }
        }
        on
    }
}
