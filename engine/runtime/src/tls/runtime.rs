//! A runtime wrapper that adds TLS to connections and delegates everything else.

use super::{Stream, Tls};
use crate::{CoreId, Listener, Nanos, Open, Result, Rt, SchedulingClass, Space};
use std::{future::Future, net::SocketAddr, path::Path, time::Duration};

/// A runtime whose connections use TLS, or plaintext if no [`Tls`] is given.
#[derive(Clone)]
pub struct Secure<R> {
    inner: R,
    tls: Option<Tls>,
}

impl<R: Rt> Secure<R> {
    /// Wraps a runtime, applying `tls` to outgoing and accepted connections.
    pub fn new(inner: R, tls: Option<Tls>) -> Self {
        Self { inner, tls }
    }

    /// Returns the wrapped runtime.
    pub fn inner(&self) -> &R {
        &self.inner
    }
}

/// A listener whose accepted connections have not done their TLS handshake yet.
pub struct SecureListener<L> {
    inner: L,
    tls: Option<Tls>,
}

impl<L: Listener<Conn: crate::Conn>> Listener for SecureListener<L> {
    type Conn = Stream<L::Conn>;

    fn local(&self) -> SocketAddr {
        self.inner.local()
    }

    async fn accept(&self) -> Result<Self::Conn> {
        Ok(Stream::Raw(self.inner.accept().await?, self.tls.clone()))
    }
}

impl<R: Rt> Rt for Secure<R> {
    type File = R::File;
    type Conn = Stream<R::Conn>;
    type Listener = SecureListener<R::Listener>;

    fn core(&self) -> CoreId {
        self.inner.core()
    }

    fn mono(&self) -> Nanos {
        self.inner.mono()
    }

    fn wall_ms(&self) -> i64 {
        self.inner.wall_ms()
    }

    fn rand(&self) -> u64 {
        self.inner.rand()
    }

    fn is_cpu_contended(&self) -> bool {
        self.inner.is_cpu_contended()
    }

    fn sleep(&self, d: Duration) -> impl Future<Output = ()> + 'static {
        self.inner.sleep(d)
    }

    fn yield_now(&self) -> impl Future<Output = ()> + 'static {
        self.inner.yield_now()
    }

    fn yield_if_needed(&self) -> impl Future<Output = ()> + 'static {
        self.inner.yield_if_needed()
    }

    fn spawn(
        &self,
        name: &'static str,
        class: SchedulingClass,
        task: impl Future<Output = ()> + 'static,
    ) {
        self.inner.spawn(name, class, task);
    }

    fn offload<T: Send + 'static>(
        &self,
        name: &'static str,
        job: impl FnOnce() -> T + Send + 'static,
    ) -> impl Future<Output = Result<T>> + 'static {
        self.inner.offload(name, job)
    }

    fn halt(&self, why: &str) -> ! {
        self.inner.halt(why)
    }

    fn open(&self, path: &Path, how: Open) -> impl Future<Output = Result<Self::File>> {
        self.inner.open(path, how)
    }

    fn rename(&self, from: &Path, to: &Path) -> impl Future<Output = Result<()>> {
        self.inner.rename(from, to)
    }

    fn remove(&self, path: &Path) -> impl Future<Output = Result<()>> {
        self.inner.remove(path)
    }

    fn links(&self, path: &Path) -> impl Future<Output = Result<u64>> {
        self.inner.links(path)
    }

    fn create_dir_all(&self, dir: &Path) -> impl Future<Output = Result<()>> {
        self.inner.create_dir_all(dir)
    }

    fn remove_dir(&self, dir: &Path) -> impl Future<Output = Result<()>> {
        self.inner.remove_dir(dir)
    }

    fn list(&self, dir: &Path) -> impl Future<Output = Result<Vec<String>>> {
        self.inner.list(dir)
    }

    fn sync_dir(&self, dir: &Path) -> impl Future<Output = Result<()>> {
        self.inner.sync_dir(dir)
    }

    fn space(&self, dir: &Path) -> impl Future<Output = Result<Space>> {
        self.inner.space(dir)
    }

    async fn dial(&self, to: SocketAddr) -> Result<Self::Conn> {
        Stream::dialled(self.inner.dial(to).await?, self.tls.as_ref()).await
    }

    async fn listen(&self, at: SocketAddr) -> Result<Self::Listener> {
        Ok(SecureListener { inner: self.inner.listen(at).await?, tls: self.tls.clone() })
    }

    async fn listen_exclusive(&self, at: SocketAddr) -> Result<Self::Listener> {
        Ok(SecureListener { inner: self.inner.listen_exclusive(at).await?, tls: self.tls.clone() })
    }
}
