//! Starts the node and reports when it is ready.

use super::{CoreChoice, LogFormat, Settings};
use crate::{
    log_queue::{Flusher, LogQueue},
    serve::{self, ServeConfig},
};
use millpond_cli::{
    fail::{Fail, Result},
    out::Out,
    units::Size,
};
use millpond_log::LogConfig;
use millpond_metadata::security::{self, FakeCredentials};
use millpond_node::NodeConfig;
use millpond_raft::RaftConfig;
use millpond_runtime::{
    halt,
    placement::{CoreSelection, Placement},
    probe::{self, Status},
    sys,
    tls::Tls,
    topology::Topology,
};
use millpond_telemetry::logging::{self, Verbosity};
use std::{fs, io::IsTerminal, net::SocketAddr, os::unix::fs::PermissionsExt, time::Duration};
use tokio::signal::unix::{Signal, SignalKind, signal};
use tracing_subscriber::{
    EnvFilter, filter::LevelFilter, fmt, layer::SubscriberExt, reload, util::SubscriberInitExt,
};

/// Maximum connections per core. An idle connection costs a few KiB.
const CONNECTIONS_PER_CORE_MAX: usize = 100_000;
/// Maximum wait at exit for queued log lines to be written.
const FLUSH_LOG_WITHIN: Duration = Duration::from_secs(1);
/// Interval at which the TLS files are checked for changes.
const TLS_RELOAD_INTERVAL: Duration = Duration::from_secs(60);
/// Maximum clock rate difference between nodes that leader leases tolerate, in percent.
const LEASE_DRIFT_PERCENT: u8 = 10;
/// Minimum memory limit. The server cannot stay within a smaller one.
const MEMORY_MIN_BYTES: u64 = 48 << 20;
/// Assumed machine memory if the real size cannot be read.
const MEMORY_FALLBACK_BYTES: u64 = 1 << 30;

impl Settings {
    /// Runs the node until it receives a stop signal.
    pub(in crate::cli) async fn run(self, out: &mut Out) -> Result {
        let log = self.start_log()?;
        sys::create_private_files();
        let queued = log.clone();
        halt::flush_log_with(move || queued.flush(FLUSH_LOG_WITHIN));
        let done = self.serve(out, log.clone()).await;
        log.flush(FLUSH_LOG_WITHIN);
        done
    }

    async fn serve(self, out: &mut Out, log: Flusher) -> Result {
        self.refuse_implicit_cluster()?;
        if self.authenticate && !self.security.authorize {
            tracing::warn!(
                "authorization is off: every user may do everything, whatever its roles"
            );
        }
        let config = self.config().await?;
        // Earlier versions left the data directory world-readable. A new one is created with this
        // mode.
        let _ = fs::set_permissions(&config.node.data, fs::Permissions::from_mode(0o700));
        let disk = probe::file_system(&config.node.data);
        if disk.status != Status::Ok {
            tracing::warn!(
                "the data directory is not on a suitable file system: {}; {}",
                disk.found,
                disk.advice.unwrap_or_default()
            );
        }
        let failed = |e| Fail::io("install signal handlers", &e);
        let (mut term, mut int) = (
            signal(SignalKind::terminate()).map_err(failed)?,
            signal(SignalKind::interrupt()).map_err(failed)?,
        );
        let stop = async move {
            tokio::select! { _ = term.recv() => {}, _ = int.recv() => {} }
            tracing::info!("stopping: a second signal ends the process at once");
            tokio::spawn(async move {
                tokio::select! { _ = term.recv() => {}, _ = int.recv() => {} }
                tracing::warn!("terminated by a second signal; acknowledged writes are safe");
                log.flush(FLUSH_LOG_WITHIN);
                std::process::exit(130);
            });
        };
        let data = config.node.data.display().to_string();
        if let Some(tls) = config.tls.clone() {
            let hangup = signal(SignalKind::hangup()).map_err(failed)?;
            tokio::spawn(reload_tls(tls, hangup));
        }
        let has_tls = config.tls.is_some();
        let serving = serve::run(config, stop, |ready| {
            let console = |at: SocketAddr| {
                let scheme = if has_tls && !at.ip().is_loopback() { "https" } else { "http" };
                format!(", console at {scheme}://{at}")
            };
            let http = ready.http.map_or_else(String::new, console);
            let cores = ready.cores.len();
            let text = format!(
                "Millpond serves on {}, {cores} {}{http}, data in {data}; for documents: {}",
                ready.listen,
                if cores == 1 { "core" } else { "cores" },
                ready.mongodb
            );
            // Keep serving even if standard output is closed.
            let _ = out.either(ready, text).and_then(|()| out.flush());
        });
        serving.await.map_err(crate::cli::start_failed)?;
        tracing::info!("stopped");
        Ok(())
    }

    /// Starts the log, whose lines go through a queue: see [`crate::log_queue`].
    fn start_log(&self) -> Result<Flusher> {
        let advice =
            "give error, warn, info, debug, trace, off, or a filter such as `millpond=debug`";
        let filter = EnvFilter::try_new(&self.log)
            .map_err(|e| Fail::usage(format!("invalid log filter `{}`: {e}", self.log), advice))?;
        // A bare word that is not a level would be parsed as a module name and disable all other
        // logging.
        let is_level = |word: &str| word.parse::<LevelFilter>().is_ok();
        if let Some(word) = self
            .log
            .split(',')
            .map(str::trim)
            .find(|word| !word.is_empty() && !word.contains(['=', ':', '[']) && !is_level(word))
        {
            return Err(Fail::usage(format!("`{word}` is not a log level"), advice));
        }
        let (queue, flusher) = LogQueue::start(std::io::stderr())
            .map_err(|e| Fail::io("start the thread that writes the log", &e))?;
        let text = fmt::layer()
            .with_writer(queue)
            .with_target(false)
            .with_ansi(std::io::stderr().is_terminal());
        let ((filter, handle), configured) = (reload::Layer::new(filter), self.log.clone());
        logging::on_verbosity(move |Verbosity { level, is_quiet }| {
            let directives = match level {
                ..=0 if is_quiet => "warn",
                ..=0 => &configured,
                1 => "info,millpond=debug",
                2.. => "info,millpond=trace",
            };
            // The subscriber lives as long as the process, so this does not fail.
            let _ = handle.reload(EnvFilter::new(directives));
        });
        let started = match self.log_format {
            LogFormat::Text => tracing_subscriber::registry().with(filter).with(text).try_init(),
            LogFormat::Json => {
                tracing_subscriber::registry().with(filter).with(text.json()).try_init()
            }
        };
        started.map_err(|e| Fail::new(format!("cannot start the log: {e}"), ""))?;
        Ok(flusher)
    }

    async fn config(self) -> Result<ServeConfig> {
        let cpus = self.cpus()?;
        let join = self.resolve_join().await?;
        let ip = match (&self.advertise, self.listen.ip()) {
            (Some(host), ip) if ip.is_unspecified() => {
                resolve(&format!("{host}:0"), "--advertise").await?[0].ip()
            }
            (None, ip) if ip.is_unspecified() && !join.is_empty() => {
                return Err(Fail::usage(
                    format!("other nodes cannot reach this node at {ip}"),
                    "give --advertise HOST as well, the host's own name or address",
                ));
            }
            (_, ip) => ip,
        };
        let tls = self.tls.as_ref().map(Tls::read).transpose();
        let tls = tls.map_err(|e| {
            Fail::usage(
                format!("cannot load the TLS configuration: {e}"),
                "check the files of --tls-cert, --tls-key, --tls-node-ca and --tls-client-ca",
            )
        })?;
        let machine = machine_memory();
        let memory = self.memory.unwrap_or(machine / 4);
        if !(MEMORY_MIN_BYTES..=machine.max(MEMORY_MIN_BYTES)).contains(&memory) {
            let (min, max) = (Size(MEMORY_MIN_BYTES), Size(machine));
            return Err(Fail::usage(
                format!("--memory {} is out of range", Size(memory)),
                format!("give {min} to {max}, the machine's total memory"),
            ));
        }
        let node = NodeConfig {
            advertise: self.advertise.unwrap_or_else(|| self.listen.ip().to_string()),
            data: self.data,
            listen: self.listen,
            log: log_config(self.disk_reserve, self.journal_backlog),
            raft: RaftConfig {
                lease_drift_percent: self.lease_reads.then_some(LEASE_DRIFT_PERCENT),
                ..RaftConfig::default()
            },
            ip,
            tls: tls.is_some(),
            authenticate: self.authenticate,
            fake_credentials: FakeCredentials::new(&security::random()),
            rack: self.rack,
            join,
            replace: self.replace,
            new_cluster: self.new_cluster,
            memory_bytes: usize::try_from(memory).unwrap_or(usize::MAX),
            retention: self.retention,
            topics: self.topics,
            documents: self.documents,
            verify_every: self.verify_every,
            region_delay: self.region_delay,
            region_journal_bytes_max: None,
            release: self.release,
            trust_clock: self.trust_clock,
            connections_max: CONNECTIONS_PER_CORE_MAX,
            security: self.security,
            mongo: self.mongo.clone(),
        };
        let pool_threads = cpus.len().div_ceil(2);
        Ok(ServeConfig {
            node,
            http: self.http,
            tls,
            tls_files: self.tls,
            cpus,
            pool_threads,
            idle_poll: self.idle_poll,
            runtime: self.runtime,
        })
    }

    /// Whether the data directory belongs to a cluster.
    fn has_identity(&self) -> bool {
        millpond_node::startup::identity::path(&self.data).exists()
    }

    /// Fails if this start would create a cluster that other machines can reach, unless the
    /// operator has requested one. An empty directory may be the replacement of a lost disk.
    fn refuse_implicit_cluster(&self) -> Result {
        let creates_cluster = self.join.is_empty() && !self.has_identity();
        if !creates_cluster || self.new_cluster || self.listen.ip().is_loopback() {
            return Ok(());
        }
        let data = self.data.display();
        Err(Fail::new(
            format!("{data} belongs to no cluster"),
            format!(
                "to join a cluster, add --join HOST:PORT, and --replace ID if this node has lost \
                 its disk; to create a new cluster, run `millpond init --data {data}` once"
            ),
        ))
    }

    /// Resolves the `--join` addresses.
    ///
    /// A node that has already joined must start even if none resolves: names of stopped nodes may
    /// not resolve, as with containers.
    async fn resolve_join(&self) -> Result<Vec<SocketAddr>> {
        let (mut found, mut failed) = (Vec::new(), None);
        for server in &self.join {
            match resolve(server, "--join").await {
                Ok(addresses) => found.extend(addresses),
                Err(fail) => {
                    tracing::warn!("--join: {}", fail.message);
                    failed = Some(fail);
                }
            }
        }
        match failed {
            Some(fail) if found.is_empty() && !self.has_identity() => Err(fail),
            _ => Ok(found),
        }
    }

    /// The CPU of each core.
    fn cpus(&self) -> Result<Vec<Option<usize>>> {
        let wanted = match &self.cores {
            CoreChoice::All => CoreSelection::All,
            CoreChoice::Count(count) => CoreSelection::Count(*count),
            CoreChoice::Cpus(cpus) => CoreSelection::Cpus(cpus.clone()),
        };
        let plan = Placement::plan(&Topology::read(), wanted, self.pin);
        Ok(plan.map_err(|e| Fail::usage(e.to_string(), e.advice()))?.cpus())
    }
}

/// Reloads the TLS files periodically and on SIGHUP, so that certificates can be renewed without a
/// restart.
async fn reload_tls(tls: Tls, mut hangup: Signal) {
    loop {
        tokio::select! {
            _ = hangup.recv() => {},
            () = tokio::time::sleep(TLS_RELOAD_INTERVAL) => {}
        }
        match tls.reload() {
            Ok(true) => tracing::info!("TLS files reloaded; new connections use them"),
            Ok(false) => {}
            Err(error) => {
                tracing::warn!(
                    %error,
                    "reloading the TLS files failed; keeping the previous configuration"
                )
            }
        }
    }
}

/// Resolves `host:port` to at least one address.
async fn resolve(server: &str, option: &str) -> Result<Vec<SocketAddr>> {
    let advice = || {
        format!(
            "give {option} a resolvable host, and with --join its port, such as \
             node1.example.org:7400"
        )
    };
    let found = tokio::net::lookup_host(server)
        .await
        .map_err(|e| Fail::new(format!("cannot resolve `{server}`: {e}"), advice()))?;
    let found: Vec<SocketAddr> = found.collect();
    if found.is_empty() {
        Err(Fail::usage(format!("`{server}` has no address"), advice()))
    } else {
        Ok(found)
    }
}

/// Returns the machine's memory or the cgroup limit, whichever is smaller, in bytes.
pub(in crate::cli) fn machine_memory() -> u64 {
    let text = |path| fs::read_to_string(path).unwrap_or_default();
    let kib = text("/proc/meminfo").lines().find_map(|l| {
        l.strip_prefix("MemTotal:")?.trim().strip_suffix("kB")?.trim().parse::<u64>().ok()
    });
    let group = text("/sys/fs/cgroup/memory.max").trim().parse::<u64>().ok();
    let all = kib.map(|kib| kib * 1024);
    all.into_iter().chain(group).min().unwrap_or(MEMORY_FALLBACK_BYTES)
}

/// Returns the settings of the node's log directories for `--disk-reserve` and `--journal-backlog`.
fn log_config(disk_reserve: Option<u64>, journal_backlog: Option<u64>) -> LogConfig {
    let mut config = LogConfig::default();
    config.disk_reserve_bytes = disk_reserve.unwrap_or(config.disk_reserve_bytes);
    if let Some(bytes) = journal_backlog {
        (config.backlog_bytes_max, config.backlog_disk_millionths) = (bytes, 1_000_000);
    }
    config
}
