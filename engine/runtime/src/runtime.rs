//! One runtime type for all backends, so that each crate above this one is compiled once.
//!
//! Each handle (runtime, file, buffer, socket) is an enum, and each operation matches on it. On the
//! io_uring backend this adds a branch and no allocation. The futures of the other backends are
//! boxed, which keeps their code and their size out of the callers.

#[cfg(any(test, feature = "sim"))]
use crate::simulated::{
    conn::{SimConn, SimConnRead, SimConnWrite, SimListener},
    file::{SimBuf, SimFile},
    handle::SimRt,
};
use crate::{
    Backend, Conn, ConnRead, ConnWrite, CoreId, Cores, CoresConfig, File, IoBuf, Listener, Nanos,
    Open, Result, Rt, SchedulingClass, Space, StartError,
    glo::{GloBuf, GloConn, GloFile, GloListener, GloRead, GloRt, GloWrite},
    ring::{RingBuf, RingBytes, RingConn, RingFile, RingListener, RingRead, RingRt, RingWrite},
    tls::{Stream, StreamRead, StreamWrite, Tls},
};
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
        F: Fn(Runtime) -> Fut + Clone + Send + 'static,
        Fut: Future<Output = T> + 'static,
    {
        match self {
            Self::IoUring => Cores::start(config, move |rt: RingRt| main(rt.into())),
            Self::Glommio => Cores::start(config, move |rt: GloRt| main(rt.into()).boxed_local()),
        }
    }
}

/// The runtime of one core, on any backend. [`Rt`] has its operations. Cheap to clone.
#[derive(Clone)]
pub struct Runtime {
    backend: AnyRt,
    /// Applies to outgoing and accepted connections; `None` for plaintext.
    tls: Option<Tls>,
}

/// A connection of a [`Runtime`].
pub type Socket = Stream<AnyConn>;
/// The half of a [`Socket`] that receives.
pub type SocketRead = StreamRead<AnyRead>;
/// The half of a [`Socket`] that sends.
pub type SocketWrite = StreamWrite<AnyWrite>;

/// A listening socket of a [`Runtime`]. Its connections have not done their TLS handshake yet.
pub struct AnyListener {
    backend: BackendListener,
    tls: Option<Tls>,
}

/// Defines an enum of the handles of one kind.
macro_rules! handle {
    ($(#[$attribute:meta])* $visibility:vis $name:ident: $ring:ty, $glommio:ty, $sim:ty) => {
        $(#[$attribute])*
        $visibility enum $name {
            /// On [`crate::ring`].
            Ring($ring),
            /// On [`crate::glo`].
            Glommio($glommio),
            /// In the simulator.
            #[cfg(any(test, feature = "sim"))]
            Sim($sim),
        }
    };
}

handle!(#[derive(Clone)] AnyRt: RingRt, GloRt, SimRt);
handle!(BackendListener: RingListener, GloListener, SimListener);
handle! {
    /// A file of a [`Runtime`].
    pub AnyFile: RingFile, GloFile, SimFile
}
handle! {
    /// A buffer to write to an [`AnyFile`].
    pub AnyBuf: RingBuf, GloBuf, SimBuf
}
handle! {
    /// Bytes that were read from an [`AnyFile`].
    pub AnyBytes: RingBytes, ReadResult, <SimFile as File>::Read
}
handle! {
    /// The connection below a [`Socket`].
    pub AnyConn: RingConn, GloConn, SimConn
}
handle! {
    /// The half of an [`AnyConn`] that receives.
    pub AnyRead: RingRead, GloRead, SimConnRead
}
handle! {
    /// The half of an [`AnyConn`] that sends.
    pub AnyWrite: RingWrite, GloWrite, SimConnWrite
}

/// Evaluates `$call` on the backend's own handle.
macro_rules! dispatch {
    ($any:expr, $kind:ident($inner:ident) => $call:expr) => {
        match $any {
            $kind::Ring($inner) => $call,
            $kind::Glommio($inner) => $call,
            #[cfg(any(test, feature = "sim"))]
            $kind::Sim($inner) => $call,
        }
    };
}

/// Like `dispatch`, for a call that returns a future; with `$result`, of another handle.
macro_rules! dispatch_future {
    ($any:expr, $kind:ident($inner:ident) => $call:expr $(, $result:ident)?) => {
        match $any {
            $kind::Ring($inner) => Either::Left($call $(.map_ok($result::Ring))?),
            $kind::Glommio($inner) => {
                Either::Right($call $(.map_ok($result::Glommio))?.boxed_local())
            }
            #[cfg(any(test, feature = "sim"))]
            $kind::Sim($inner) => Either::Right($call $(.map_ok($result::Sim))?.boxed_local()),
        }
    };
}

impl From<RingRt> for Runtime {
    fn from(rt: RingRt) -> Self {
        Self { backend: AnyRt::Ring(rt), tls: None }
    }
}

impl From<GloRt> for Runtime {
    fn from(rt: GloRt) -> Self {
        Self { backend: AnyRt::Glommio(rt), tls: None }
    }
}

#[cfg(any(test, feature = "sim"))]
impl From<SimRt> for Runtime {
    fn from(rt: SimRt) -> Self {
        Self { backend: AnyRt::Sim(rt), tls: None }
    }
}

impl Runtime {
    /// Returns a handle that applies `tls` to outgoing and accepted connections.
    #[must_use]
    pub fn with_tls(self, tls: Option<Tls>) -> Self {
        Self { tls, ..self }
    }

    /// Returns the time that this core's tasks have run since its start; 0 in the simulator.
    #[must_use]
    pub fn busy(&self) -> Nanos {
        match &self.backend {
            AnyRt::Ring(rt) => rt.busy(),
            AnyRt::Glommio(rt) => rt.busy(),
            #[cfg(any(test, feature = "sim"))]
            AnyRt::Sim(_) => 0,
        }
    }
}

impl Rt for Runtime {
    type File = AnyFile;
    type Conn = Socket;
    type Listener = AnyListener;

    #[inline]
    fn core(&self) -> CoreId {
        dispatch!(&self.backend, AnyRt(rt) => rt.core())
    }

    #[inline]
    fn mono(&self) -> Nanos {
        dispatch!(&self.backend, AnyRt(rt) => rt.mono())
    }

    fn wall_ms(&self) -> i64 {
        dispatch!(&self.backend, AnyRt(rt) => rt.wall_ms())
    }

    fn rand(&self) -> u64 {
        dispatch!(&self.backend, AnyRt(rt) => rt.rand())
    }

    fn is_cpu_contended(&self) -> bool {
        dispatch!(&self.backend, AnyRt(rt) => rt.is_cpu_contended())
    }

    fn sleep(&self, d: Duration) -> impl Future<Output = ()> + 'static {
        dispatch_future!(&self.backend, AnyRt(rt) => rt.sleep(d))
    }

    fn yield_now(&self) -> impl Future<Output = ()> + 'static {
        dispatch_future!(&self.backend, AnyRt(rt) => rt.yield_now())
    }

    #[inline]
    fn yield_if_needed(&self) -> impl Future<Output = ()> + 'static {
        dispatch_future!(&self.backend, AnyRt(rt) => rt.yield_if_needed())
    }

    fn spawn(
        &self,
        name: &'static str,
        class: SchedulingClass,
        task: impl Future<Output = ()> + 'static,
    ) {
        match &self.backend {
            AnyRt::Ring(rt) => rt.spawn(name, class, task),
            // Boxed, so that glommio's task code is not compiled again for each type of task.
            AnyRt::Glommio(rt) => rt.spawn(name, class, task.boxed_local()),
            #[cfg(any(test, feature = "sim"))]
            AnyRt::Sim(rt) => rt.spawn(name, class, task.boxed_local()),
        }
    }

    fn offload<T: Send + 'static>(
        &self,
        name: &'static str,
        job: impl FnOnce() -> T + Send + 'static,
    ) -> impl Future<Output = Result<T>> + 'static {
        let backend = self.backend.clone();
        async move {
            let pool = match &backend {
                AnyRt::Ring(rt) => rt.pool(),
                AnyRt::Glommio(rt) => rt.pool(),
                #[cfg(any(test, feature = "sim"))]
                AnyRt::Sim(rt) => return rt.offload(name, job).boxed_local().await,
            };
            pool.compute(name, job).await
        }
    }

    fn halt(&self, why: &str) -> ! {
        dispatch!(&self.backend, AnyRt(rt) => rt.halt(why))
    }

    async fn open(&self, path: &Path, how: Open) -> Result<Self::File> {
        dispatch_future!(&self.backend, AnyRt(rt) => rt.open(path, how), AnyFile).await
    }

    async fn rename(&self, from: &Path, to: &Path) -> Result<()> {
        dispatch_future!(&self.backend, AnyRt(rt) => rt.rename(from, to)).await
    }

    async fn remove(&self, path: &Path) -> Result<()> {
        dispatch_future!(&self.backend, AnyRt(rt) => rt.remove(path)).await
    }

    async fn links(&self, path: &Path) -> Result<u64> {
        dispatch_future!(&self.backend, AnyRt(rt) => rt.links(path)).await
    }

    async fn create_dir_all(&self, dir: &Path) -> Result<()> {
        dispatch_future!(&self.backend, AnyRt(rt) => rt.create_dir_all(dir)).await
    }

    async fn remove_dir(&self, dir: &Path) -> Result<()> {
        dispatch_future!(&self.backend, AnyRt(rt) => rt.remove_dir(dir)).await
    }

    async fn list(&self, dir: &Path) -> Result<Vec<String>> {
        dispatch_future!(&self.backend, AnyRt(rt) => rt.list(dir)).await
    }

    async fn sync_dir(&self, dir: &Path) -> Result<()> {
        dispatch_future!(&self.backend, AnyRt(rt) => rt.sync_dir(dir)).await
    }

    async fn space(&self, dir: &Path) -> Result<Space> {
        dispatch_future!(&self.backend, AnyRt(rt) => rt.space(dir)).await
    }

    fn dial(&self, to: SocketAddr) -> impl Future<Output = Result<Self::Conn>> {
        async move {
            let conn = dispatch_future!(&self.backend, AnyRt(rt) => rt.dial(to), AnyConn).await?;
            Stream::dialled(conn, self.tls.as_ref()).await
        }
        .boxed_local()
    }

    async fn listen(&self, at: SocketAddr) -> Result<AnyListener> {
        let backend = dispatch_future!(&self.backend, AnyRt(rt) => rt.listen(at), BackendListener);
        Ok(AnyListener { backend: backend.await?, tls: self.tls.clone() })
    }

    async fn listen_exclusive(&self, at: SocketAddr) -> Result<AnyListener> {
        let backend =
            dispatch_future!(&self.backend, AnyRt(rt) => rt.listen_exclusive(at), BackendListener);
        Ok(AnyListener { backend: backend.await?, tls: self.tls.clone() })
    }
}

impl File for AnyFile {
    type Buf = AnyBuf;
    type Read = AnyBytes;

    fn path(&self) -> &Path {
        dispatch!(self, Self(file) => file.path())
    }

    fn len(&self) -> impl Future<Output = Result<u64>> {
        dispatch_future!(self, Self(file) => file.len())
    }

    fn buf(&self, capacity: usize) -> Self::Buf {
        match self {
            Self::Ring(file) => AnyBuf::Ring(file.buf(capacity)),
            Self::Glommio(file) => AnyBuf::Glommio(file.buf(capacity)),
            #[cfg(any(test, feature = "sim"))]
            Self::Sim(file) => AnyBuf::Sim(file.buf(capacity)),
        }
    }

    fn read_at(&self, position: u64, len: usize) -> impl Future<Output = Result<Self::Read>> {
        dispatch_future!(self, Self(file) => file.read_at(position, len), AnyBytes)
    }

    fn write_at(&self, position: u64, buf: Self::Buf) -> impl Future<Output = Result<()>> {
        match (self, buf) {
            (Self::Ring(file), AnyBuf::Ring(buf)) => Either::Left(file.write_at(position, buf)),
            (Self::Glommio(file), AnyBuf::Glommio(buf)) => {
                Either::Right(file.write_at(position, buf).boxed_local())
            }
            #[cfg(any(test, feature = "sim"))]
            (Self::Sim(file), AnyBuf::Sim(buf)) => {
                Either::Right(file.write_at(position, buf).boxed_local())
            }
            _ => unreachable!("the files and buffers of a core belong to one backend"),
        }
    }

    fn write_synced_at(&self, position: u64, buf: Self::Buf) -> impl Future<Output = Result<()>> {
        match (self, buf) {
            (Self::Ring(file), AnyBuf::Ring(buf)) => {
                Either::Left(file.write_synced_at(position, buf))
            }
            (Self::Glommio(file), AnyBuf::Glommio(buf)) => {
                Either::Right(file.write_synced_at(position, buf).boxed_local())
            }
            #[cfg(any(test, feature = "sim"))]
            (Self::Sim(file), AnyBuf::Sim(buf)) => {
                Either::Right(file.write_synced_at(position, buf).boxed_local())
            }
            _ => unreachable!("the files and buffers of a core belong to one backend"),
        }
    }

    fn sync(&self) -> impl Future<Output = Result<()>> {
        dispatch_future!(self, Self(file) => file.sync())
    }

    fn allocate(&self, len: u64) -> impl Future<Output = Result<()>> {
        dispatch_future!(self, Self(file) => file.allocate(len))
    }

    fn truncate(&self, len: u64) -> impl Future<Output = Result<()>> {
        dispatch_future!(self, Self(file) => file.truncate(len))
    }

    fn close(self) -> impl Future<Output = Result<()>> {
        dispatch_future!(self, Self(file) => file.close())
    }
}

impl IoBuf for AnyBuf {
    #[inline]
    fn len(&self) -> usize {
        dispatch!(self, Self(buf) => buf.len())
    }

    #[inline]
    fn capacity(&self) -> usize {
        dispatch!(self, Self(buf) => buf.capacity())
    }

    #[inline]
    fn put(&mut self, bytes: &[u8]) {
        dispatch!(self, Self(buf) => buf.put(bytes));
    }

    #[inline]
    fn put_zeros(&mut self, n: usize) {
        dispatch!(self, Self(buf) => buf.put_zeros(n));
    }

    #[inline]
    fn filled(&mut self) -> &mut [u8] {
        dispatch!(self, Self(buf) => buf.filled())
    }

    #[inline]
    fn truncate(&mut self, len: usize) {
        dispatch!(self, Self(buf) => buf.truncate(len));
    }
}

impl Deref for AnyBytes {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        dispatch!(self, Self(bytes) => bytes)
    }
}

impl Conn for AnyConn {
    type Read = AnyRead;
    type Write = AnyWrite;

    fn peer(&self) -> SocketAddr {
        dispatch!(self, Self(conn) => conn.peer())
    }

    fn local(&self) -> SocketAddr {
        dispatch!(self, Self(conn) => conn.local())
    }

    fn split(self) -> (Self::Read, Self::Write) {
        match self {
            Self::Ring(conn) => {
                let (read, write) = conn.split();
                (AnyRead::Ring(read), AnyWrite::Ring(write))
            }
            Self::Glommio(conn) => {
                let (read, write) = conn.split();
                (AnyRead::Glommio(read), AnyWrite::Glommio(write))
            }
            #[cfg(any(test, feature = "sim"))]
            Self::Sim(conn) => {
                let (read, write) = conn.split();
                (AnyRead::Sim(read), AnyWrite::Sim(write))
            }
        }
    }
}

impl ConnRead for AnyRead {
    async fn recv(&mut self, into: &mut BytesMut) -> Result<usize> {
        dispatch_future!(self, Self(read) => read.recv(into)).await
    }
}

impl ConnWrite for AnyWrite {
    async fn send(&mut self, pieces: &[Bytes]) -> Result<()> {
        dispatch_future!(self, Self(write) => write.send(pieces)).await
    }

    fn shutdown(&mut self) {
        dispatch!(self, Self(write) => write.shutdown());
    }
}

impl Listener for AnyListener {
    type Conn = Socket;

    fn local(&self) -> SocketAddr {
        dispatch!(&self.backend, BackendListener(listener) => listener.local())
    }

    fn accept(&self) -> impl Future<Output = Result<Self::Conn>> {
        dispatch_future!(&self.backend, BackendListener(listener) => listener.accept(), AnyConn)
            .map_ok(|conn| Stream::Raw(conn, self.tls.clone()))
    }
}
