//! The simulator's implementation of the runtime trait.

use super::{
    conn::{SimConn, SimListener},
    disk::Disk,
    faults::DiskOp,
    file::{SimFile, disk_error},
    handle::SimRt,
    rng::SimRng,
    world::{Halting, panic_message},
};
use crate::{CoreId, IoError, Nanos, Open, Result, Rt, SchedulingClass, Space};
use std::{
    future::{Future, pending, poll_fn},
    net::SocketAddr,
    panic::{AssertUnwindSafe, catch_unwind},
    path::Path,
    task::Poll,
    time::Duration,
};

/// Milliseconds since 1970 at the beginning of every simulation: a day in November 2023.
const WALL_START_MS: i64 = 1_700_000_000_000;

impl Rt for SimRt {
    type File = SimFile;
    type Conn = SimConn;
    type Listener = SimListener;

    fn core(&self) -> CoreId {
        self.core
    }

    fn mono(&self) -> Nanos {
        let nodes = self.world.nodes.borrow();
        let Some(node) = nodes.get(&self.node) else { return 0 };
        let elapsed =
            i128::from(self.world.now.get() - node.clock.booted_at.min(self.world.now.get()));
        let drifted = elapsed + elapsed * i128::from(node.clock.drift_ppb) / 1_000_000_000;
        node.clock.mono_start + drifted as u64
    }

    fn wall_ms(&self) -> i64 {
        let mut nodes = self.world.nodes.borrow_mut();
        let Some(node) = nodes.get_mut(&self.node) else { return WALL_START_MS };
        let mut rng = self.world.rng.borrow_mut();
        let p = rng.plan.wall_jump;
        if rng.fault("wall_jump", p) {
            node.clock.wall_offset_ms = rng.below(7_200_001) as i64 - 3_600_000;
        }
        WALL_START_MS + (self.world.now.get() / 1_000_000) as i64 + node.clock.wall_offset_ms
    }

    fn rand(&self) -> u64 {
        self.world.rng.borrow_mut().bits()
    }

    // CPU contention is not simulated.
    fn is_cpu_contended(&self) -> bool {
        false
    }

    fn sleep(&self, d: Duration) -> impl Future<Output = ()> + 'static {
        self.timer(d)
    }

    fn yield_now(&self) -> impl Future<Output = ()> + 'static {
        yield_once(true)
    }

    fn yield_if_needed(&self) -> impl Future<Output = ()> + 'static {
        yield_once(self.world.rng.borrow_mut().below(4) == 0)
    }

    fn spawn(
        &self,
        name: &'static str,
        _class: SchedulingClass,
        task: impl Future<Output = ()> + 'static,
    ) {
        self.world.spawn((self.node, self.core, self.incarnation), name, Box::pin(task));
    }

    fn offload<T: Send + 'static>(
        &self,
        name: &'static str,
        job: impl FnOnce() -> T + Send + 'static,
    ) -> impl Future<Output = Result<T>> + 'static {
        let rt = self.clone();
        async move {
            if !rt.world.alive(rt.node, rt.incarnation) {
                return pending().await;
            }
            let done = catch_unwind(AssertUnwindSafe(job)).map_err(|payload| {
                IoError::JobPanicked { job: name, message: panic_message(payload.as_ref()) }
            });
            let delay = rt.world.rng.borrow_mut().skewed(10_000..=5_000_000);
            rt.later(delay, move || done).await
        }
    }

    fn halt(&self, why: &str) -> ! {
        self.world.halt(self.node, why);
        // Not `panic!`: nothing is wrong, and the hook would print a backtrace.
        std::panic::resume_unwind(Box::new(Halting))
    }

    async fn open(&self, path: &Path, how: Open) -> Result<SimFile> {
        let (at, rt) = (path.to_owned(), self.clone());
        let open = move |disk: &mut Disk, rng: &mut SimRng| {
            let ino = match how {
                Open::Create => disk.create(&at, rng)?,
                Open::Read | Open::ReadWrite => disk.resolve(&at)?,
            };
            disk.opened(ino)?;
            Ok(SimFile::opened(rt, ino, at, how != Open::Read))
        };
        self.name_op(if how == Open::Create { "create" } else { "open" }, path, open).await
    }

    async fn rename(&self, from: &Path, to: &Path) -> Result<()> {
        let (old, new) = (from.to_owned(), to.to_owned());
        self.name_op("rename", from, move |disk, _| disk.rename(&old, &new)).await
    }

    async fn remove(&self, path: &Path) -> Result<()> {
        let at = path.to_owned();
        self.name_op("remove", path, move |disk, _| disk.remove(&at)).await
    }

    async fn links(&self, path: &Path) -> Result<u64> {
        let at = path.to_owned();
        self.name_op("stat", path, move |disk, _| disk.links(&at)).await
    }

    async fn create_dir_all(&self, dir: &Path) -> Result<()> {
        let at = dir.to_owned();
        self.name_op("create directory", dir, move |disk, rng| disk.create_dir_all(&at, rng)).await
    }

    async fn remove_dir(&self, dir: &Path) -> Result<()> {
        let at = dir.to_owned();
        self.name_op("remove directory", dir, move |disk, _| disk.remove_dir(&at)).await
    }

    async fn list(&self, dir: &Path) -> Result<Vec<String>> {
        let at = dir.to_owned();
        self.name_op("list", dir, move |disk, _| disk.list(&at)).await
    }

    async fn sync_dir(&self, dir: &Path) -> Result<()> {
        let at = dir.to_owned();
        let end = move |disk: &mut Disk, rng: &mut SimRng, mark, _| disk.sync_dir(&at, mark, rng);
        self.disk_op(DiskOp::Sync, dir, |disk| disk.mark(), end)
            .await
            .map_err(disk_error("sync directory", dir))
    }

    async fn space(&self, dir: &Path) -> Result<Space> {
        self.name_op("get free space of", dir, |disk, _| {
            Ok(Space { free: disk.free(), total: disk.total() })
        })
        .await
    }

    async fn dial(&self, to: SocketAddr) -> Result<SimConn> {
        super::conn::dial(self, to).await
    }

    async fn listen(&self, at: SocketAddr) -> Result<SimListener> {
        super::conn::listen(self, at).await
    }
}

fn yield_once(really: bool) -> impl Future<Output = ()> + 'static {
    let mut left = really;
    poll_fn(move |cx| {
        if std::mem::take(&mut left) {
            cx.waker().wake_by_ref();
            return Poll::Pending;
        }
        Poll::Ready(())
    })
}
