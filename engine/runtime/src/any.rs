//! One runtime type for both production backends, so that the server is compiled only once.
//!
//! Each handle (runtime, file, buffer, socket) is an [`AnyBackend`], and each operation matches on
//! it. On the io_uring backend this adds a branch and no allocation.

use crate::{
    Backend, Conn, ConnRead, ConnWrite, CoreId, Cores, CoresConfig, File, IoBuf, Listener, Nanos,
    Open, Result, Rt, SchedulingClass, Space, StartError,
    glo::{GloBuf, GloConn, GloFile, GloListener, GloRead, GloRt, GloWrite},
    ring::{RingBuf, RingBytes, RingConn, RingFile, RingListener, RingRead, RingRt, RingWrite},
};
use AnyBackend::{Glommio, Ring};
use bytes::{Bytes, BytesMut};
use futures_util::{FutureExt, TryFutureExt, future::Either};
use glommio::io::ReadResult;
use std::{net::SocketAddr, ops::Deref, path::Path, str::FromStr, time::Duration};

/// The choice of a production backend.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum RuntimeKind {
    /// Our own event loop: [`crate::ring`].
    #[default]
    IoUring,
    /// glommio's executor: [`crate::glo`].
    Glommio,
}

impl FromStr for RuntimeKind {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text {
            "io-uring" => Ok(Self::IoUring),
            "glommio" => Ok(Self::Glommio),
            _ => Err("give `io-uring` or `glommio`".into()),
        }
    }
}

impl RuntimeKind {
    /// Starts the cores on this backend, like [`Cores::start`].
    pub fn start<T, F, Fut>(self, config: &CoresConfig, main: F) -> Result<Cores<T>, StartError>
    where
        T: Send + 'static,
        F: Fn(AnyRt) -> Fut + Clone + Send + 'static,
        Fut: Future<Output = T> + 'static,
    {
        match self {
            Self::IoUring => Cores::start(config, move |rt| main(Ring(rt))),
            Self::Glommio => Cores::start(config, move |rt| main(Glommio(rt)).boxed_local()),
        }
    }
}

/// A handle of either production backend.
#[derive(Clone)]
pub enum AnyBackend<R, G> {
    /// A handle of [`crate::ring`].
    Ring(R),
    /// A handle of [`crate::glo`].
    Glommio(G),
}

/// The runtime of a core, on the backend selected at startup.
pub type AnyRt = AnyBackend<RingRt, GloRt>;

/// Evaluates `$call` on the backend's own handle.
macro_rules! dispatch {
    ($any:expr, $inner:ident => $call:expr) => {
        match $any {
            Ring($inner) => $call,
            Glommio($inner) => $call,
        }
    };
}

/// Like `dispatch`, for a call that returns a future.
macro_rules! dispatch_future {
    ($any:expr, $inner:ident => $call:expr) => {
        match $any {
            Ring($inner) => Either::Left($call),
            Glommio($inner) => Either::Right($call),
        }
    };
}

/// Like `dispatch_future`, for a future that returns another handle.
macro_rules! dispatch_open {
    ($any:expr, $inner:ident => $call:expr) => {
        match $any {
            Ring($inner) => Either::Left($call.map_ok(Ring)),
            Glommio($inner) => Either::Right($call.map_ok(Glommio)),
        }
    };
}

impl AnyRt {
    /// Returns the time that this core's tasks have run since its start.
    #[must_use]
    pub fn busy(&self) -> Nanos {
        dispatch!(self, rt => rt.busy())
    }
}

impl Rt for AnyRt {
    type File = AnyBackend<RingFile, GloFile>;
    type Conn = AnyBackend<RingConn, GloConn>;
    type Listener = AnyBackend<RingListener, GloListener>;

    fn core(&self) -> CoreId {
        dispatch!(self, rt => rt.core())
    }

    fn mono(&self) -> Nanos {
        dispatch!(self, rt => rt.mono())
    }

    fn wall_ms(&self) -> i64 {
        dispatch!(self, rt => rt.wall_ms())
    }

    fn rand(&self) -> u64 {
        dispatch!(self, rt => rt.rand())
    }

    fn is_cpu_contended(&self) -> bool {
        dispatch!(self, rt => rt.is_cpu_contended())
    }

    fn sleep(&self, d: Duration) -> impl Future<Output = ()> + 'static {
        dispatch_future!(self, rt => rt.sleep(d))
    }

    fn yield_now(&self) -> impl Future<Output = ()> + 'static {
        dispatch_future!(self, rt => rt.yield_now())
    }

    fn yield_if_needed(&self) -> impl Future<Output = ()> + 'static {
        dispatch_future!(self, rt => rt.yield_if_needed())
    }

    fn spawn(
        &self,
        name: &'static str,
        class: SchedulingClass,
        task: impl Future<Output = ()> + 'static,
    ) {
        match self {
            Ring(rt) => rt.spawn(name, class, task),
            // Boxed, so that glommio's task code is not compiled again for each type of task.
            Glommio(rt) => rt.spawn(name, class, task.boxed_local()),
        }
    }

    fn offload<T: Send + 'static>(
        &self,
        name: &'static str,
        job: impl FnOnce() -> T + Send + 'static,
    ) -> impl Future<Output = Result<T>> + 'static {
        let pool = dispatch!(self, rt => rt.pool().clone());
        async move { pool.compute(name, job).await }
    }

    fn halt(&self, why: &str) -> ! {
        dispatch!(self, rt => rt.halt(why))
    }

    fn open(&self, path: &Path, how: Open) -> impl Future<Output = Result<Self::File>> {
        dispatch_open!(self, rt => rt.open(path, how))
    }

    fn rename(&self, from: &Path, to: &Path) -> impl Future<Output = Result<()>> {
        dispatch_future!(self, rt => rt.rename(from, to))
    }

    fn remove(&self, path: &Path) -> impl Future<Output = Result<()>> {
        dispatch_future!(self, rt => rt.remove(path))
    }

    fn links(&self, path: &Path) -> impl Future<Output = Result<u64>> {
        dispatch_future!(self, rt => rt.links(path))
    }

    fn create_dir_all(&self, dir: &Path) -> impl Future<Output = Result<()>> {
        dispatch_future!(self, rt => rt.create_dir_all(dir))
    }

    fn remove_dir(&self, dir: &Path) -> impl Future<Output = Result<()>> {
        dispatch_future!(self, rt => rt.remove_dir(dir))
    }

    fn list(&self, dir: &Path) -> impl Future<Output = Result<Vec<String>>> {
        dispatch_future!(self, rt => rt.list(dir))
    }

    fn sync_dir(&self, dir: &Path) -> impl Future<Output = Result<()>> {
        dispatch_future!(self, rt => rt.sync_dir(dir))
    }

    fn space(&self, dir: &Path) -> impl Future<Output = Result<Space>> {
        dispatch_future!(self, rt => rt.space(dir))
    }

    fn dial(&self, to: SocketAddr) -> impl Future<Output = Result<Self::Conn>> {
        dispatch_open!(self, rt => rt.dial(to))
    }

    fn listen(&self, at: SocketAddr) -> impl Future<Output = Result<Self::Listener>> {
        dispatch_open!(self, rt => rt.listen(at))
    }

    fn listen_exclusive(&self, at: SocketAddr) -> impl Future<Output = Result<Self::Listener>> {
        dispatch_open!(self, rt => rt.listen_exclusive(at))
    }
}

impl File for AnyBackend<RingFile, GloFile> {
    type Buf = AnyBackend<RingBuf, GloBuf>;
    type Read = AnyBackend<RingBytes, ReadResult>;

    fn path(&self) -> &Path {
        dispatch!(self, file => file.path())
    }

    fn len(&self) -> impl Future<Output = Result<u64>> {
        dispatch_future!(self, file => file.len())
    }

    fn buf(&self, capacity: usize) -> Self::Buf {
        match self {
            Ring(file) => Ring(file.buf(capacity)),
            Glommio(file) => Glommio(file.buf(capacity)),
        }
    }

    fn read_at(&self, position: u64, len: usize) -> impl Future<Output = Result<Self::Read>> {
        dispatch_open!(self, file => file.read_at(position, len))
    }

    fn write_at(&self, position: u64, buf: Self::Buf) -> impl Future<Output = Result<()>> {
        match (self, buf) {
            (Ring(file), Ring(buf)) => Either::Left(file.write_at(position, buf)),
            (Glommio(file), Glommio(buf)) => Either::Right(file.write_at(position, buf)),
            _ => unreachable!("the files and buffers of a core belong to one backend"),
        }
    }

    fn write_synced_at(&self, position: u64, buf: Self::Buf) -> impl Future<Output = Result<()>> {
        match (self, buf) {
            (Ring(file), Ring(buf)) => Either::Left(file.write_synced_at(position, buf)),
            (Glommio(file), Glommio(buf)) => Either::Right(file.write_synced_at(position, buf)),
            _ => unreachable!("the files and buffers of a core belong to one backend"),
        }
    }

    fn sync(&self) -> impl Future<Output = Result<()>> {
        dispatch_future!(self, file => file.sync())
    }

    fn allocate(&self, len: u64) -> impl Future<Output = Result<()>> {
        dispatch_future!(self, file => file.allocate(len))
    }

    fn truncate(&self, len: u64) -> impl Future<Output = Result<()>> {
        dispatch_future!(self, file => file.truncate(len))
    }

    fn close(self) -> impl Future<Output = Result<()>> {
        dispatch_future!(self, file => file.close())
    }
}

impl IoBuf for AnyBackend<RingBuf, GloBuf> {
    #[inline]
    fn len(&self) -> usize {
        dispatch!(self, buf => buf.len())
    }

    #[inline]
    fn capacity(&self) -> usize {
        dispatch!(self, buf => buf.capacity())
    }

    #[inline]
    fn put(&mut self, bytes: &[u8]) {
        dispatch!(self, buf => buf.put(bytes));
    }

    #[inline]
    fn put_zeros(&mut self, n: usize) {
        dispatch!(self, buf => buf.put_zeros(n));
    }

    #[inline]
    fn filled(&mut self) -> &mut [u8] {
        dispatch!(self, buf => buf.filled())
    }

    #[inline]
    fn truncate(&mut self, len: usize) {
        dispatch!(self, buf => buf.truncate(len));
    }
}

impl Deref for AnyBackend<RingBytes, ReadResult> {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        dispatch!(self, bytes => bytes)
    }
}

impl Conn for AnyBackend<RingConn, GloConn> {
    type Read = AnyBackend<RingRead, GloRead>;
    type Write = AnyBackend<RingWrite, GloWrite>;

    fn peer(&self) -> SocketAddr {
        dispatch!(self, conn => conn.peer())
    }

    fn local(&self) -> SocketAddr {
        dispatch!(self, conn => conn.local())
    }

    fn split(self) -> (Self::Read, Self::Write) {
        match self {
            Ring(conn) => {
                let (read, write) = conn.split();
                (Ring(read), Ring(write))
            }
            Glommio(conn) => {
                let (read, write) = conn.split();
                (Glommio(read), Glommio(write))
            }
        }
    }
}

impl ConnRead for AnyBackend<RingRead, GloRead> {
    fn recv(&mut self, into: &mut BytesMut) -> impl Future<Output = Result<usize>> {
        dispatch_future!(self, read => read.recv(into))
    }
}

impl ConnWrite for AnyBackend<RingWrite, GloWrite> {
    fn send(&mut self, pieces: &[Bytes]) -> impl Future<Output = Result<()>> {
        dispatch_future!(self, write => write.send(pieces))
    }

    fn shutdown(&mut self) {
        dispatch!(self, write => write.shutdown());
    }
}

impl Listener for AnyBackend<RingListener, GloListener> {
    type Conn = AnyBackend<RingConn, GloConn>;

    fn local(&self) -> SocketAddr {
        dispatch!(self, listener => listener.local())
    }

    fn accept(&self) -> impl Future<Output = Result<Self::Conn>> {
        dispatch_open!(self, listener => listener.accept())
    }
}
