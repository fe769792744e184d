//! Runs a node: its cores and the control thread.
//!
//! The control thread is the caller of [`run`]. It locks the data directory, starts the cores,
//! serves HTTP, handles signals, and waits for the cores to exit. It never accesses core-owned
//! state and communicates with the cores through [`Shared`].
#![expect(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "the control thread runs tokio, and holds the lock of the data directory"
)]

use crate::{
    boot::{self, Start},
    http::{self, About, HttpSecurity, NodeView},
    memory::{self, Usage},
    resolve,
};
use millpond_console::Address;
use millpond_node::{
    NodeConfig, Shared, Stage,
    mesh::{self, Call},
    shared::StartFailed,
    startup::recover::SurvivingReplica,
};
use millpond_runtime::{
    Cores, CoresConfig, Runtime, RuntimeKind,
    mailbox::{Receiver, mailbox},
    tls::{Tls, TlsFiles},
};
use millpond_telemetry::metrics::CoreSnapshot;
use std::{
    fs::{self, File, TryLockError},
    future::Future,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    path::Path,
    sync::{Arc, Mutex, PoisonError},
    time::{Duration, Instant, SystemTime, UNIX_EPOCH},
};
use tokio::{net::TcpListener, sync::oneshot};

/// Name of the file in the data directory that a running server locks.
pub(crate) const LOCK_NAME: &str = "lock";
/// Time without a metrics report after which a core is considered dead.
const LIVENESS_TIMEOUT: Duration = Duration::from_secs(10);
/// Readiness message of a node that is joining or rejoining its cluster, or was removed from it.
const CATCHING_UP: &str = "catching up on cluster metadata: \
    check that a majority of the nodes is running and that this node is a member";
/// Grace period for in-flight HTTP requests after the cores have stopped.
const HTTP_SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(2);

/// Configuration of a server process.
#[derive(Clone, Debug)]
pub struct ServeConfig {
    /// Node configuration.
    pub node: NodeConfig,
    /// HTTP listen address; `None` disables HTTP. Port 0 picks a free port.
    pub http: Option<SocketAddr>,
    /// TLS configuration; `None` means plaintext.
    pub tls: Option<Tls>,
    /// The files of that configuration.
    pub tls_files: Option<TlsFiles>,
    /// The CPU of each core; `None` leaves it to the scheduler.
    pub cpus: Vec<Option<usize>>,
    /// Size of the thread pool for compression and similar work.
    pub pool_threads: usize,
    /// Time an idle core polls before it sleeps; see [`CoresConfig::idle_poll`].
    pub idle_poll: Duration,
    /// Backend that runs the cores.
    pub runtime: RuntimeKind,
}

/// Addresses and identity of a node that has started serving.
#[derive(Clone, Debug, serde::Serialize)]
pub struct Ready {
    /// Address shared by all cores.
    pub listen: SocketAddr,
    /// Address of each core.
    pub cores: Vec<SocketAddr>,
    /// HTTP address.
    pub http: Option<SocketAddr>,
    /// Connection string for MongoDB clients.
    pub mongodb: String,
    /// Cluster ID.
    pub cluster_id: String,
    /// Node ID.
    pub node_id: u64,
    /// Backend that runs the cores.
    pub runtime: RuntimeKind,
}

type Outcome = Result<(), StartFailed>;

/// Runs a node until `stop` completes or the node fails. Calls `ready` when it starts serving.
pub async fn run(
    config: ServeConfig,
    stop: impl Future<Output = ()>,
    ready: impl FnOnce(&Ready),
) -> Outcome {
    let data = &config.node.data;
    let _lock = lock(data)?;
    let listener = match config.http {
        Some(at) => Some(TcpListener::bind(at).await.map_err(|e| {
            let advice = match e.kind() {
                std::io::ErrorKind::AddrNotAvailable => {
                    "this machine has no such address: choose one that it has with --http \
                     ADDR:PORT"
                }
                _ => {
                    "stop the process that uses this port, or choose another address with \
                     --http ADDR:PORT (or `--http off`)"
                }
            };
            StartFailed::new(format!("cannot serve HTTP on {at}"), e, advice)
        })?),
        None => None,
    };
    let http_at = listener.as_ref().and_then(|l| l.local_addr().ok());
    let shared = Arc::new(Shared::new());
    let cores = start(&config, &shared)?;
    let view: Arc<dyn NodeView> = Arc::new(View::new(
        Arc::clone(&shared),
        config.cpus.len(),
        Access::of(&config),
        config.node.memory_bytes,
    ));
    let (http_stop, http_stopped) = oneshot::channel::<()>();
    let serving = listener.map(|listener| {
        let stop = async {
            // A dropped sender is also a stop signal.
            let _ = http_stopped.await;
        };
        // Loopback traffic stays on this machine and needs no TLS.
        let tls =
            config.tls.clone().filter(|_| config.http.is_some_and(|at| !at.ip().is_loopback()));
        let authenticate = config.node.authenticate && tls.is_some();
        let security =
            HttpSecurity { tls, authenticate, principals: config.node.security.principals.clone() };
        tokio::spawn(http::serve(listener, security, view, stop))
    });
    let (ended, mut end) = oneshot::channel();
    let joining = std::thread::Builder::new().name("join".into()).spawn(move || {
        // The receiver is dropped only if the control thread is gone and the process is exiting.
        let _ = ended.send(outcome(cores.join()));
    });
    joining.map_err(|e| {
        StartFailed::new("cannot start a thread", e, "raise the limit of threads (ulimit -u)")
    })?;
    let resolving = tokio::spawn(resolve::run(Arc::clone(&shared)));
    let releasing = tokio::spawn(memory::release_when_due(config.node.memory_bytes));
    let outcome = supervise(&config, &shared, http_at, stop, ready, &mut end).await;
    resolving.abort();
    releasing.abort();
    drop(http_stop);
    if let Some(serving) = serving {
        // Requests that outlast the grace period are abandoned.
        let _ = tokio::time::timeout(HTTP_SHUTDOWN_TIMEOUT, serving).await;
    }
    outcome
}

/// Supervises the node: reports readiness, passes on the stop signal and waits for the cores to
/// exit.
async fn supervise(
    config: &ServeConfig,
    shared: &Arc<Shared>,
    http: Option<SocketAddr>,
    stop: impl Future<Output = ()>,
    ready: impl FnOnce(&Ready),
    end: &mut oneshot::Receiver<Outcome>,
) -> Outcome {
    let gone = |_| {
        Err(StartFailed::new(
            "cannot continue",
            "the thread that waits for the cores has ended",
            "report this as a bug",
        ))
    };
    let mut stop = std::pin::pin!(stop);
    // A node may be asked to stop while it starts.
    let keep_running = tokio::select! {
        stage = shared.reached(|s| matches!(s, Stage::Serving { .. } | Stage::Stopping)) => {
            if let Stage::Serving { identity, port, ports } = stage {
                let at = |port| SocketAddr::new(config.node.listen.ip(), port);
                ready(&Ready {
                    listen: at(port),
                    cores: ports.iter().map(|port| at(*port)).collect(),
                    http,
                    mongodb: connection_string(&config.node, at(port)),
                    cluster_id: identity.cluster(),
                    node_id: identity.node_id,
                    runtime: config.runtime,
                });
            }
            true
        }
        () = &mut stop => false,
        outcome = &mut *end => return outcome.unwrap_or_else(gone),
    };
    if keep_running {
        tokio::select! {
            () = stop => {}
            outcome = &mut *end => return outcome.unwrap_or_else(gone),
        }
    }
    shared.stop();
    end.await.unwrap_or_else(gone)
}

/// Returns the connection string for MongoDB clients of a node that listens on `listen`.
fn connection_string(node: &NodeConfig, listen: SocketAddr) -> String {
    let at = node.mongo.listen.unwrap_or(listen);
    let is_advertised = at.ip() == listen.ip() || at.ip().is_unspecified();
    let host = if is_advertised { node.advertise.clone() } else { at.ip().to_string() };
    let host = if host.contains(':') { format!("[{host}]") } else { host };
    format!("mongodb://{host}:{}{}", at.port(), if node.tls { "/?tls=true" } else { "" })
}

/// Locks the data directory exclusively. The lock is released when the process exits or crashes.
pub(crate) fn lock(data: &Path) -> Result<File, StartFailed> {
    let failed = |e: std::io::Error| {
        StartFailed::new(
            format!("cannot use the data directory {}", data.display()),
            e,
            "check the permissions of the directory",
        )
    };
    fs::create_dir_all(data).map_err(failed)?;
    let file = File::options()
        .create(true)
        .truncate(false)
        .write(true)
        .open(data.join(LOCK_NAME))
        .map_err(failed)?;
    match file.try_lock() {
        Ok(()) => Ok(file),
        Err(TryLockError::WouldBlock) => Err(StartFailed::new(
            format!("cannot use the data directory {}", data.display()),
            "it is locked by another server, or by `millpond inspect`",
            "stop that process, or choose another directory with --data DIR",
        )),
        Err(TryLockError::Error(e)) => Err(failed(e)),
    }
}

/// Inspects the replicas of a stopped node and makes each one selected by `chosen` (topic,
/// partition) the only member of its Raft group. See [`millpond_node::startup::recover`].
pub fn recover(
    node: NodeConfig,
    chosen: impl Fn(&str, u32) -> bool + Send + Sync + 'static,
) -> Result<Vec<SurvivingReplica>, StartFailed> {
    let data = node.data.clone();
    let _lock = lock(&data)?;
    let cores = CoresConfig {
        cpus: vec![None],
        pool_threads: 1,
        idle_poll: Duration::ZERO,
        seed: seed(),
        data_dirs: vec![data],
    };
    let (node, chosen) = (Arc::new(node), Arc::new(chosen));
    let main = move |rt: Runtime| {
        let (node, chosen) = (Arc::clone(&node), Arc::clone(&chosen));
        async move {
            millpond_node::startup::recover::recover(&rt, &node, |topic, partition| {
                chosen(topic, partition)
            })
            .await
        }
    };
    let failed = |e| {
        StartFailed::new(
            "cannot recover",
            e,
            "run `millpond doctor` to check the machine and see what to fix",
        )
    };
    let done = RuntimeKind::default().start(&cores, main).map_err(failed)?.join();
    done.into_iter().next().map_or_else(|| Ok(Vec::new()), |core| core.map_err(failed)?)
}

/// Mesh receivers; each core takes its own at startup.
type Mailboxes = Arc<Mutex<Vec<Option<Receiver<Call>>>>>;

fn start(config: &ServeConfig, shared: &Arc<Shared>) -> Result<Cores<Outcome>, StartFailed> {
    let (senders, receivers): (Vec<_>, Vec<_>) =
        config.cpus.iter().map(|_| mailbox::<Call>(mesh::DEPTH)).unzip();
    let calls: Mailboxes = Arc::new(Mutex::new(receivers.into_iter().map(Some).collect()));
    let node = Arc::new(config.node.clone());
    let (shared, tls) = (Arc::clone(shared), config.tls.clone());
    let cores = CoresConfig {
        cpus: config.cpus.clone(),
        pool_threads: config.pool_threads,
        idle_poll: config.idle_poll,
        seed: seed(),
        data_dirs: vec![config.node.data.clone()],
    };
    let storage = millpond_objects::Storage::start().map_err(|e| {
        StartFailed::new("cannot start a thread", e, "raise the limit on processes")
    })?;
    let objects: millpond_backup::Opener = Arc::new(move |_, url| storage.open(url));
    let main = move |rt: Runtime| {
        use millpond_runtime::Rt;
        let mine = calls
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .get_mut(usize::from(rt.core().0))
            .and_then(Option::take);
        let (config, shared, mesh) = (Arc::clone(&node), Arc::clone(&shared), senders.clone());
        let (rt, objects) = (rt.with_tls(tls.clone()), Arc::clone(&objects));
        async move {
            let Some(calls) = mine else {
                return Err(StartFailed::new(
                    "cannot start a core",
                    "its mailbox is taken",
                    "report this as a bug",
                ));
            };
            boot::run(rt, Start { config, shared, calls, mesh, busy: Runtime::busy, objects }).await
        }
    };
    config.runtime.start(&cores, main).map_err(|e| {
        StartFailed::new(
            "cannot start",
            e,
            "run `millpond doctor` to check the machine and see what to fix",
        )
    })
}

/// Combines the results of all cores, preferring the first failure that was not caused by another
/// core.
fn outcome(cores: Vec<Result<Outcome, millpond_runtime::StartError>>) -> Outcome {
    let mut failures: Vec<StartFailed> = cores
        .into_iter()
        .filter_map(|core| match core {
            Ok(done) => done.err(),
            Err(e) => {
                Some(StartFailed::new("a core exited unexpectedly", e, "report this as a bug"))
            }
        })
        .collect();
    failures.sort_by_key(|failure| failure.why.contains("another core"));
    failures.into_iter().next().map_or(Ok(()), Err)
}

/// Returns a random seed.
pub(crate) fn seed() -> u64 {
    use std::hash::{BuildHasher, Hasher};
    std::collections::hash_map::RandomState::new().build_hasher().finish()
}

/// What a client on the same machine needs to connect, besides the port.
struct Access {
    ip: IpAddr,
    needs_login: bool,
    checks_rights: bool,
    tls: Option<TlsFiles>,
}

impl Access {
    fn of(config: &ServeConfig) -> Self {
        let ip = match config.node.listen.ip() {
            IpAddr::V4(ip) if ip.is_unspecified() => Ipv4Addr::LOCALHOST.into(),
            IpAddr::V6(ip) if ip.is_unspecified() => Ipv6Addr::LOCALHOST.into(),
            ip => ip,
        };
        Self {
            ip,
            needs_login: config.node.authenticate,
            checks_rights: config.node.security.authorize,
            tls: config.tls_files.clone(),
        }
    }
}

/// Node state for the HTTP endpoints.
struct View {
    access: Access,
    memory_bytes: usize,
    shared: Arc<Shared>,
    cores: usize,
    started_ms: i64,
    /// Per core: the uptime in its latest report, and when that report was first seen.
    last_reports: Mutex<Vec<(u64, Instant)>>,
}

impl View {
    fn new(shared: Arc<Shared>, cores: usize, access: Access, memory_bytes: usize) -> Self {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        Self {
            access,
            memory_bytes,
            shared,
            cores,
            started_ms: now.as_millis() as i64,
            last_reports: Mutex::new(vec![(0, Instant::now()); cores]),
        }
    }
}

impl millpond_console::Node for View {
    fn spare_memory(&self) -> usize {
        self.memory_bytes.saturating_sub(Usage::now().unwrap_or_default().resident_bytes)
    }

    fn address(&self) -> Result<Address, String> {
        let Stage::Serving { identity, port, .. } = self.shared.stage() else {
            return Err(self.unready().join("; "));
        };
        let Access { ip, needs_login, checks_rights, tls } = &self.access;
        Ok(Address {
            server: SocketAddr::new(*ip, port).to_string(),
            node_id: identity.node_id,
            needs_login: *needs_login,
            checks_rights: *checks_rights,
            certificate: tls.as_ref().map(|files| files.cert.clone()),
            authority: tls.as_ref().and_then(|files| files.node_ca.clone()),
        })
    }
}

impl NodeView for View {
    fn cores(&self) -> Vec<CoreSnapshot> {
        self.shared.snapshots()
    }

    fn dead(&self) -> Vec<String> {
        let mut last_reports = self.last_reports.lock().unwrap_or_else(PoisonError::into_inner);
        let now = Instant::now();
        for snapshot in self.shared.snapshots() {
            if let Some(last) = last_reports
                .get_mut(usize::from(snapshot.core))
                .filter(|last| last.0 != snapshot.up_ns)
            {
                *last = (snapshot.up_ns, now);
            }
        }
        // The liveness timeout applies only while serving: recovery can take arbitrarily long and
        // is reported separately.
        if !matches!(self.shared.stage(), Stage::Serving { .. }) {
            last_reports.iter_mut().for_each(|last| last.1 = now);
        }
        let silent = |(core, last): (usize, &(u64, Instant))| {
            let silence = now - last.1;
            (silence > LIVENESS_TIMEOUT)
                .then(|| format!("core {core} has not reported for {} s", silence.as_secs()))
        };
        last_reports.iter().enumerate().filter_map(silent).collect()
    }

    fn unready(&self) -> Vec<String> {
        let catching_up = self.shared.is_catching_up();
        let mut why = match self.shared.stage() {
            Stage::Starting => vec!["starting".to_owned()],
            Stage::Recovering(_) | Stage::Serving { .. } if catching_up => {
                vec![CATCHING_UP.to_owned()]
            }
            Stage::Recovering(_) => vec!["recovering the journals".to_owned()],
            Stage::Serving { .. } => Vec::new(),
            Stage::Stopping => vec!["stopping".to_owned()],
        };
        let full = self.shared.snapshots().into_iter().filter(|core| core.journal.disk_full);
        why.extend(
            full.map(|core| format!("core {}: the disk is full, appends are refused", core.core)),
        );
        why
    }

    fn about(&self) -> About {
        let (cluster_id, node_id) =
            self.shared.identity().map_or_else(Default::default, |is| (is.cluster(), is.node_id));
        let version = env!("CARGO_PKG_VERSION").to_owned();
        About {
            name: "millpond",
            version,
            cluster_id,
            node_id,
            cores: self.cores as u16,
            started_ms: self.started_ms,
        }
    }
}

#[cfg(test)]
mod tests;
