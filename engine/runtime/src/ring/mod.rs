//! The default backend: one io_uring and one event loop per core, with O_DIRECT files.
//!
//! ```text
//!   tasks -> operations, timers, watches -> one io_uring_enter per turn -> completions -> tasks
//! ```
//!
//! Modules, in reading order:
//! - [`tasks`]: run queues and cross-thread wake-ups
//! - [`timers`]: the timer queue
//! - [`driver`]: io_uring submission and completion
//! - [`executor`]: the event loop
//! - [`idle_poll`], [`contention`]: whether to busy-poll before sleeping
//! - [`memory`]: aligned buffers
//! - [`file`], [`net`]: files and sockets
//! - [`raw`]: receiving into spare capacity
//!
//! A task that panics halts the node. A core that ends leaks what its tasks hold.
#![expect(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "the runtime implements real I/O and clocks"
)]

mod contention;
mod driver;
mod executor;
mod file;
mod idle_poll;
mod memory;
mod net;
mod raw;
mod tasks;
mod timers;

pub use driver::RingStats;
pub use executor::Executor;
pub use file::{RingBuf, RingBytes, RingFile};
pub use net::{RingConn, RingListener, RingRead, RingWrite};

use crate::{
    Backend, CoreId, Nanos, Open, Result, Rt, SchedulingClass, Space,
    clock::now,
    cores::{CorePlan, StartError},
    paths,
    pool::{Pool, panic_message},
    socket::Port,
};
use executor::Local;
use rand::{RngCore, SeedableRng, rngs::SmallRng};
use std::{
    cell::RefCell,
    future::Future,
    net::SocketAddr,
    os::unix::fs::OpenOptionsExt,
    panic::AssertUnwindSafe,
    path::Path,
    rc::Rc,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

/// Runtime handle of one io_uring core.
#[derive(Clone)]
pub struct RingRt {
    shared: Rc<Shared>,
}

struct Shared {
    core: CoreId,
    pool: Pool,
    random: RefCell<SmallRng>,
    local: Rc<Local>,
}

impl Backend for RingRt {
    type Executor = Executor;

    fn prepare() -> Result<(), StartError> {
        Ok(())
    }

    fn make(plan: &CorePlan) -> Result<Executor, String> {
        Executor::new(plan.idle_poll).map_err(|e| e.to_string())
    }

    fn run<T: 'static, Fut: Future<Output = T> + 'static>(
        executor: Executor,
        plan: &CorePlan,
        pool: Pool,
        main: impl FnOnce(Self) -> Fut,
    ) -> T {
        let random = RefCell::new(SmallRng::seed_from_u64(plan.seed));
        let local = Rc::clone(executor.local());
        let rt =
            Self { shared: Rc::new(Shared { core: plan.core, pool: pool.clone(), random, local }) };
        executor
            .run(main(rt.clone()), move || pool.is_computing())
            .unwrap_or_else(|e| rt.halt(&format!("io_uring failed on core {}: {e}", plan.core)))
    }

    fn busy(&self) -> Nanos {
        self.shared.local.busy()
    }
}

impl RingRt {
    pub(crate) fn pool(&self) -> &Pool {
        &self.shared.pool
    }

    /// Returns the io_uring statistics of this core.
    #[must_use]
    pub fn stats(&self) -> RingStats {
        self.shared.local.stats()
    }
}

impl Rt for RingRt {
    type File = RingFile;
    type Conn = RingConn;
    type Listener = RingListener;

    fn core(&self) -> CoreId {
        self.shared.core
    }

    fn mono(&self) -> Nanos {
        now()
    }

    fn wall_ms(&self) -> i64 {
        let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        i64::try_from(since.as_millis()).unwrap_or(i64::MAX)
    }

    fn rand(&self) -> u64 {
        self.shared.random.borrow_mut().next_u64()
    }

    fn is_cpu_contended(&self) -> bool {
        self.shared.local.is_cpu_contended()
    }

    fn sleep(&self, d: Duration) -> impl Future<Output = ()> + 'static {
        self.shared.local.sleep(d)
    }

    fn yield_now(&self) -> impl Future<Output = ()> + 'static {
        futures_lite::future::yield_now()
    }

    fn yield_if_needed(&self) -> impl Future<Output = ()> + 'static {
        let needed = self.shared.local.should_yield();
        async move {
            if needed {
                futures_lite::future::yield_now().await;
            }
        }
    }

    fn spawn(
        &self,
        name: &'static str,
        class: SchedulingClass,
        task: impl Future<Output = ()> + 'static,
    ) {
        let rt = self.clone();
        let guarded = async move {
            let caught = futures_lite::FutureExt::catch_unwind(AssertUnwindSafe(task)).await;
            if let Err(panic) = caught {
                rt.halt(&format!("task {name} panicked: {}", panic_message(&*panic)));
            }
        };
        self.shared.local.spawn(class, guarded);
    }

    fn offload<T: Send + 'static>(
        &self,
        name: &'static str,
        job: impl FnOnce() -> T + Send + 'static,
    ) -> impl Future<Output = Result<T>> + 'static {
        let pool = self.shared.pool.clone();
        async move { pool.compute(name, job).await }
    }

    fn halt(&self, why: &str) -> ! {
        crate::halt::halt(self.shared.core, why)
    }

    async fn open(&self, path: &Path, how: Open) -> Result<RingFile> {
        let mut options = std::fs::OpenOptions::new();
        options.read(true).write(how != Open::Read).custom_flags(libc::O_DIRECT);
        if how == Open::Create {
            options.create(true).truncate(true);
        }
        let file =
            paths::call(&self.shared.pool, "open", path, move |path| options.open(path)).await?;
        let (local, pool) = (Rc::clone(&self.shared.local), self.shared.pool.clone());
        Ok(RingFile { file: Some(Rc::new(file)), path: path.to_path_buf(), local, pool })
    }

    async fn rename(&self, from: &Path, to: &Path) -> Result<()> {
        paths::rename(&self.shared.pool, from, to).await
    }

    async fn remove(&self, path: &Path) -> Result<()> {
        paths::remove(&self.shared.pool, path).await
    }

    async fn links(&self, path: &Path) -> Result<u64> {
        paths::links(&self.shared.pool, path).await
    }

    async fn create_dir_all(&self, dir: &Path) -> Result<()> {
        paths::create_dir_all(&self.shared.pool, dir).await
    }

    async fn remove_dir(&self, dir: &Path) -> Result<()> {
        paths::remove_dir(&self.shared.pool, dir).await
    }

    async fn list(&self, dir: &Path) -> Result<Vec<String>> {
        paths::list(&self.shared.pool, dir).await
    }

    async fn sync_dir(&self, dir: &Path) -> Result<()> {
        paths::sync_dir(&self.shared.pool, dir).await
    }

    async fn space(&self, dir: &Path) -> Result<Space> {
        paths::space(&self.shared.pool, dir).await
    }

    async fn dial(&self, to: SocketAddr) -> Result<RingConn> {
        RingConn::dial(&self.shared.local, to).await
    }

    async fn listen(&self, at: SocketAddr) -> Result<RingListener> {
        RingListener::listen(&self.shared.local, at, Port::Shared)
    }

    async fn listen_exclusive(&self, at: SocketAddr) -> Result<RingListener> {
        RingListener::listen(&self.shared.local, at, Port::Exclusive)
    }
}

#[cfg(test)]
mod tests;
