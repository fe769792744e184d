//! Starting the cores of a node, one thread each, on either production backend.
#![expect(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "the runtime spawns the core threads"
)]

use crate::{
    CoreId, Nanos, Rt,
    limits::BLOCK_BYTES,
    placement,
    pool::{Pool, panic_message},
    sys,
    topology::Topology,
};
use futures_util::FutureExt;
use std::{
    future::Future,
    io,
    panic::AssertUnwindSafe,
    path::{Path, PathBuf},
    sync::mpsc,
    thread::{self, JoinHandle},
    time::Duration,
};

/// Exit code of a halted node: EX_SOFTWARE of sysexits.h.
pub const EXIT_HALTED: i32 = 70;
/// Name of the file that each core reads first in a data directory, to check direct I/O.
pub(crate) const PROBE_NAME: &str = ".probe";
/// Maximum number of jobs queued for the thread pool.
const POOL_QUEUE: usize = 64;

/// Configuration of a node's cores.
#[derive(Clone, Debug)]
pub struct CoresConfig {
    /// The CPU of each core, as [`crate::placement`] plans them; `None` leaves it to the scheduler.
    pub cpus: Vec<Option<usize>>,
    /// Number of threads in the blocking pool.
    pub pool_threads: usize,
    /// Time that an idle core busy-polls before it sleeps, while disk I/O is in flight or a client
    /// request is expected. Zero disables polling and saves its CPU time.
    pub idle_poll: Duration,
    /// The seed of all randomness.
    pub seed: u64,
    /// Directories that will hold files, existing or to be created.
    pub data_dirs: Vec<PathBuf>,
}

/// Error starting the cores.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StartError {
    /// The kernel refuses io_uring.
    #[error(
        "io_uring is not available: {0}. Millpond needs Linux 5.13 or newer with io_uring \
         allowed: check `sysctl kernel.io_uring_disabled` and the seccomp profile of the \
         container"
    )]
    NoRing(io::Error),
    /// Too little memory may be locked.
    #[error(
        "only {found} bytes of memory may be locked, {needed} are needed: raise the limit \
         (`ulimit -l 8192`, or LimitMEMLOCK=8M in the unit)"
    )]
    Memlock {
        /// Current memlock limit, in bytes.
        found: u64,
        /// Required limit, in bytes.
        needed: u64,
    },
    /// A data directory cannot be used.
    #[error("the data directory {} cannot be used: {source}", path.display())]
    DataDir {
        /// The directory.
        path: PathBuf,
        /// The OS error.
        source: io::Error,
    },
    /// A thread or an executor could not be started.
    #[error("core {core} could not be started: {message}")]
    Core {
        /// The core.
        core: u16,
        /// The backend or OS error.
        message: String,
    },
}

/// Parameters for creating a core on its thread.
#[derive(Clone, Copy, Debug)]
pub struct CorePlan {
    /// The core's id.
    pub core: CoreId,
    /// Its CPU, if it is pinned.
    pub cpu: Option<usize>,
    /// How many cores there are.
    pub cores: usize,
    /// Time that the idle core busy-polls before it sleeps.
    pub idle_poll: Duration,
    /// Seed of the core's random number generator.
    pub seed: u64,
}

/// A backend that runs cores on real threads.
pub trait Backend: Rt {
    /// The executor of a core that has been created but is not running yet.
    type Executor;

    /// Checks the backend's prerequisites, before any core is created.
    fn prepare() -> Result<(), StartError>;
    /// Creates an executor on the current thread, which is already pinned and bound to its NUMA
    /// node.
    fn make(plan: &CorePlan) -> Result<Self::Executor, String>;
    /// Calls `main` with the core's runtime handle and runs the executor until it completes.
    fn run<T: 'static, Fut: Future<Output = T> + 'static>(
        executor: Self::Executor,
        plan: &CorePlan,
        pool: Pool,
        main: impl FnOnce(Self) -> Fut,
    ) -> T;
    /// Time that this core's tasks have run since its start, in ns.
    fn busy(&self) -> Nanos;
}

/// The running cores of a node.
pub struct Cores<T: Send + 'static> {
    threads: Vec<JoinHandle<Option<T>>>,
}

impl<T: Send + 'static> Cores<T> {
    /// Starts one core per configured CPU and runs `main` on each. On error, `main` runs on none. A
    /// panic in `main` halts the node, like a panic in any task.
    ///
    /// A pinned core allocates from the NUMA node of its CPU. The open file limit is raised to the
    /// hard limit.
    pub fn start<B, F, Fut>(config: &CoresConfig, main: F) -> Result<Self, StartError>
    where
        B: Backend,
        F: Fn(B) -> Fut + Clone + Send + 'static,
        Fut: Future<Output = T> + 'static,
    {
        prepare::<B>(config)?;
        let topology = Topology::read();
        let pool = start_pool(config, &topology)
            .map_err(|e| StartError::Core { core: 0, message: e.to_string() })?;
        let (made, reports) = mpsc::channel();
        let (mut threads, mut start_signals) = (Vec::new(), Vec::new());
        for (n, cpu) in config.cpus.iter().enumerate() {
            let core = CoreId(u16::try_from(n).map_err(|_| StartError::Core {
                core: u16::MAX,
                message: "too many cores".into(),
            })?);
            let seed = config.seed ^ (n as u64).wrapping_mul(0x9E37_79B9_7F4A_7C15);
            let plan = CorePlan {
                core,
                cpu: *cpu,
                cores: config.cpus.len(),
                idle_poll: config.idle_poll,
                seed,
            };
            // No binding is needed with a single NUMA node.
            let node =
                cpu.and_then(|cpu| topology.node_of(cpu)).filter(|_| topology.nodes().len() > 1);
            let (main, pool, dirs, made) =
                (main.clone(), pool.clone(), config.data_dirs.clone(), made.clone());
            let (go, wait) = mpsc::channel::<()>();
            start_signals.push(go);
            let body = move || {
                let executor = match bind_thread(&plan, node).and_then(|()| B::make(&plan)) {
                    Ok(executor) => executor,
                    Err(message) => {
                        // The starting thread waits for a report of each core.
                        let _ = made.send(Err(StartError::Core { core: core.0, message }));
                        return None;
                    }
                };
                let _ = made.send(Ok(()));
                drop(made);
                // An error means that another core could not be made.
                wait.recv().ok()?;
                Some(B::run(executor, &plan, pool, move |rt: B| run_core(rt, dirs, main)))
            };
            let thread = thread::Builder::new().name(format!("core-{n}")).spawn(body);
            threads.push(
                thread.map_err(|e| StartError::Core { core: core.0, message: e.to_string() })?,
            );
        }
        drop(made);
        // A thread that exited without reporting has panicked; the message is on stderr.
        let ended = |_| StartError::Core {
            core: u16::MAX,
            message: "the thread exited during initialization".into(),
        };
        for _ in &threads {
            reports.recv().map_err(ended)??;
        }
        for go in start_signals {
            // The thread waits for it.
            let _ = go.send(());
        }
        Ok(Self { threads })
    }

    /// Waits for all cores to exit and returns their results, in core order.
    pub fn join(self) -> Vec<Result<T, StartError>> {
        let outcome = |(n, thread): (usize, JoinHandle<Option<T>>)| {
            let ended =
                |message| StartError::Core { core: u16::try_from(n).unwrap_or(u16::MAX), message };
            match thread.join() {
                Ok(outcome) => outcome.ok_or_else(|| ended("it was never started".into())),
                Err(panic) => {
                    Err(ended(format!("its thread panicked: {}", panic_message(&*panic))))
                }
            }
        };
        self.threads.into_iter().enumerate().map(outcome).collect()
    }
}

/// Checks prerequisites and sets process-wide limits before any core starts.
fn prepare<B: Backend>(config: &CoresConfig) -> Result<(), StartError> {
    io_uring::IoUring::new(8).map_err(StartError::NoRing)?;
    B::prepare()?;
    if !sys::keep_freed_memory() {
        tracing::debug!(
            "allocator could not be configured to retain freed memory; expect more page faults"
        );
    }
    match sys::raise_open_files() {
        Ok(files) => tracing::debug!(files, "open file limit"),
        Err(why) => tracing::warn!(%why, "failed to raise the open file limit"),
    }
    for dir in &config.data_dirs {
        make_probe(dir).map_err(|source| StartError::DataDir { path: dir.clone(), source })?;
    }
    Ok(())
}

/// Pins the calling thread to the core's CPU and binds it to the NUMA node.
fn bind_thread(plan: &CorePlan, node: Option<usize>) -> Result<(), String> {
    if let Some(cpu) = plan.cpu {
        sys::run_on(&[cpu]).map_err(|e| format!("failed to pin the thread to CPU {cpu}: {e}"))?;
    }
    if let Some(node) = node
        && let Err(why) = sys::prefer_node(node)
    {
        tracing::warn!(
            core = plan.core.0,
            node,
            %why,
            "failed to bind the core's memory to its NUMA node; performance may suffer"
        );
    }
    Ok(())
}

/// Main task of a core: checks the data directories, then runs `main`.
async fn run_core<B: Backend, T, Fut: Future<Output = T>>(
    rt: B,
    dirs: Vec<PathBuf>,
    main: impl Fn(B) -> Fut,
) -> T {
    warm_up(&rt, &dirs).await;
    match AssertUnwindSafe(async { main(rt.clone()).await }).catch_unwind().await {
        Ok(outcome) => outcome,
        Err(panic) => rt.halt(&format!("core {} panicked: {}", rt.core(), panic_message(&*panic))),
    }
}

/// Reads one block in each data directory to verify early that direct I/O works. glommio also needs
/// this, because its polled I/O probe requires a non-empty file.
async fn warm_up<B: Backend>(rt: &B, dirs: &[PathBuf]) {
    use crate::{File, Open};
    for dir in dirs {
        let path = dir.join(PROBE_NAME);
        let read = async {
            let file = rt.open(&path, Open::Read).await?;
            let read = file.read_at(0, BLOCK_BYTES).await?.len();
            file.close().await?;
            Ok::<_, crate::IoError>(read)
        };
        match read.await {
            Ok(BLOCK_BYTES) => {}
            Ok(n) => rt.halt(&format!(
                "read {n} bytes of {} where {BLOCK_BYTES} were written",
                path.display()
            )),
            Err(e) => rt.halt(&format!("direct I/O does not work in {}: {e}", dir.display())),
        }
    }
}

/// Starts the blocking pool, on CPUs without a pinned core if there are enough of them.
fn start_pool(config: &CoresConfig, topology: &Topology) -> io::Result<Pool> {
    let spare = placement::spare_cpus(topology, &config.cpus, config.pool_threads);
    Pool::new(config.pool_threads, POOL_QUEUE, move |_| {
        if let Some(cpus) = &spare
            && let Err(why) = sys::run_on(cpus)
        {
            tracing::warn!(%why, ?cpus, "failed to set the CPU affinity of a pool thread");
        }
    })
}

fn make_probe(dir: &Path) -> io::Result<()> {
    std::fs::create_dir_all(dir)?;
    let path = dir.join(PROBE_NAME);
    if std::fs::metadata(&path).is_ok_and(|m| m.len() >= BLOCK_BYTES as u64) {
        return Ok(());
    }
    let mut text =
        b"Read by each core at its start; may be deleted while no server runs.\n".to_vec();
    text.resize(BLOCK_BYTES, b'\n');
    std::fs::write(&path, text)?;
    std::fs::File::open(&path)?.sync_all()
}
