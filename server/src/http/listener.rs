//! HTTP listener with a connection limit, optional TLS and an idle timeout.
//!
//! At the limit, a new connection evicts the oldest one, so that idle clients cannot block liveness
//! probes.

use super::HttpSecurity;
use axum::{extract::connect_info::Connected, serve::IncomingStream};
use millpond_console::Transport;
use millpond_runtime::{TransportSecurity, tls::Tls};
use std::{
    collections::VecDeque,
    future::Future,
    io,
    net::SocketAddr,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
    time::Duration,
};
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    net::{TcpListener, TcpStream},
    sync::{OwnedSemaphorePermit, Semaphore, oneshot},
    task::JoinSet,
    time::{Instant, Sleep, sleep, timeout},
};
use tokio_rustls::TlsAcceptor;

/// First byte of a TLS handshake. No HTTP request starts with it.
const HANDSHAKE: u8 = 0x16;

/// A listener that limits the number of open connections.
pub(super) struct BoundedListener {
    listener: TcpListener,
    security: HttpSecurity,
    slots: Slots,
    /// An accepted connection that is waiting for a slot.
    accepted: Option<(TcpStream, SocketAddr)>,
    idle_timeout: Duration,
    /// TLS handshakes in progress. Each has its own task, so a slow one does not delay the others.
    handshakes: JoinSet<Option<(Connection, Peer)>>,
}

/// Authentication state of a connected client.
#[derive(Clone, Copy, Debug)]
pub(super) struct Peer {
    /// Whether the client is authenticated, or authentication is not required.
    pub(super) is_allowed: bool,
    pub(super) transport: Transport,
}

impl Peer {
    fn plaintext(security: &HttpSecurity, from: SocketAddr) -> Self {
        let is_local = from.ip().to_canonical().is_loopback();
        let transport = if is_local { Transport::Loopback } else { Transport::Plaintext };
        Self { is_allowed: !security.authenticate, transport }
    }
}

impl BoundedListener {
    pub(super) fn new(
        listener: TcpListener,
        security: HttpSecurity,
        connections_max: usize,
        idle_timeout: Duration,
    ) -> Self {
        let slots = Slots {
            max: connections_max,
            free: Arc::new(Semaphore::new(connections_max)),
            taken: VecDeque::new(),
        };
        Self { listener, security, slots, accepted: None, idle_timeout, handshakes: JoinSet::new() }
    }
}

/// Pool of connection slots.
struct Slots {
    max: usize,
    free: Arc<Semaphore>,
    /// Eviction signal of each connection, oldest first. Some connections may already be closed.
    taken: VecDeque<oneshot::Sender<()>>,
}

/// Slot of one connection, released on drop.
struct Slot {
    _permit: OwnedSemaphorePermit,
    /// Completes when a newer connection needs the slot.
    evicted: oneshot::Receiver<()>,
}

impl Slots {
    /// Acquires a slot, evicting the oldest connection if none is free.
    async fn take(&mut self) -> Slot {
        self.taken.retain(|slot| !slot.is_closed());
        // `taken` omits a connection that was evicted but has not closed yet, so calling this again
        // after a cancellation does not evict a second one.
        if self.taken.len() >= self.max
            && let Some(oldest) = self.taken.pop_front()
        {
            // An error means that it has just been closed.
            let _ = oldest.send(());
        }
        let permit =
            Arc::clone(&self.free).acquire_owned().await.expect("the semaphore is never closed");
        let (close, evicted) = oneshot::channel();
        self.taken.push_back(close);
        Slot { _permit: permit, evicted }
    }
}

/// Accepts the next connection and acquires its slot.
///
/// Cancel-safe: a connection that is waiting for a slot is kept in `accepted`.
async fn next(
    listener: &mut TcpListener,
    slots: &mut Slots,
    accepted: &mut Option<(TcpStream, SocketAddr)>,
) -> (TcpStream, SocketAddr, Slot) {
    if accepted.is_none() {
        // axum's listener retries transient errors: aborted connections and file descriptor
        // exhaustion.
        *accepted = Some(axum::serve::Listener::accept(listener).await);
    }
    let slot = slots.take().await;
    let (stream, from) = accepted.take().expect("it was accepted above, and nothing else takes it");
    (stream, from, slot)
}

impl axum::serve::Listener for BoundedListener {
    type Io = Connection;
    type Addr = Peer;

    async fn accept(&mut self) -> (Connection, Peer) {
        loop {
            let accepted = next(&mut self.listener, &mut self.slots, &mut self.accepted);
            let (stream, from, mut place) = tokio::select! {
                Some(opened) = self.handshakes.join_next() => {
                    if let Ok(Some(opened)) = opened {
                        return opened;
                    }
                    continue;
                }
                accepted = accepted => accepted,
            };
            // A response is written in parts, which must not wait for each other's acknowledgement.
            let _ = stream.set_nodelay(true);
            let Some(tls) = self.security.tls.clone() else {
                let peer = Peer::plaintext(&self.security, from);
                return (Connection::new(Box::new(stream), self.idle_timeout, place), peer);
            };
            let (security, idle_timeout) = (self.security.clone(), self.idle_timeout);
            self.handshakes.spawn(async move {
                        let opened = tokio::select! {
                            opened = timeout(idle_timeout, handshake(&security, &tls, stream)) => {
                                opened.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
                            }
                            Ok(()) = &mut place.evicted => Err(io::ErrorKind::ConnectionAborted.into()),
                        };
                        match opened {
                            Ok((stream, peer)) => Some((Connection::new(stream, idle_timeout, place), peer)),
                            Err(error) => {
                                tracing::debug!(%from, %error, "HTTP connection closed: TLS handshake failed");
                                None
                            }
                        }
});
        }
    }

    fn local_addr(&self) -> io::Result<Peer> {
        Ok(Peer::plaintext(&self.security, self.listener.local_addr()?))
    }
}

/// Performs the TLS handshake and authenticates the client.
async fn handshake(
    security: &HttpSecurity,
    tls: &Tls,
    stream: TcpStream,
) -> io::Result<(Box<dyn Io>, Peer)> {
    let mut first = [0];
    if tls.is_optional() && stream.peek(&mut first).await? == 1 && first[0] != HANDSHAKE {
        let peer = Peer::plaintext(security, stream.peer_addr()?);
        return Ok((Box::new(stream), peer));
    }
    let stream = TlsAcceptor::from(tls.server()).accept(stream).await?;
    let (cert_kind, name) = tls.identify_peer(stream.get_ref().1.peer_certificates());
    let is_user = || name.is_some_and(|name| security.principals.user(&name).is_some());
    let is_allowed = !security.authenticate || cert_kind == TransportSecurity::Node || is_user();
    Ok((Box::new(stream), Peer { is_allowed, transport: Transport::Tls }))
}

impl Connected<IncomingStream<'_, BoundedListener>> for Peer {
    fn connect_info(stream: IncomingStream<'_, BoundedListener>) -> Self {
        *stream.remote_addr()
    }
}

/// A bidirectional byte stream.
trait Io: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Io for T {}

/// A connection with its slot and an idle timer that every read and write resets.
pub(super) struct Connection {
    stream: Box<dyn Io>,
    idle_timer: Pin<Box<Sleep>>,
    idle_timeout: Duration,
    /// `None` after eviction or after the listener is dropped. Dropping the listener does not close
    /// the connection.
    slot: Option<Slot>,
    /// Whether a newer connection has evicted this one.
    is_evicted: bool,
}

impl Connection {
    fn new(stream: Box<dyn Io>, idle_timeout: Duration, slot: Slot) -> Self {
        Self {
            stream,
            idle_timer: Box::pin(sleep(idle_timeout)),
            idle_timeout,
            slot: Some(slot),
            is_evicted: false,
        }
    }

    /// Like `check_timeout`, but resets the idle timer when the operation completes.
    fn track_activity<T>(
        &mut self,
        cx: &mut Context<'_>,
        polled: Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        let done = ready!(self.check_timeout(cx, polled));
        let until = Instant::now() + self.idle_timeout;
        self.idle_timer.as_mut().reset(until);
        Poll::Ready(done)
    }

    /// Returns `polled`, or an error if it is pending and the connection was evicted or idle for
    /// too long.
    fn check_timeout<T>(
        &mut self,
        cx: &mut Context<'_>,
        polled: Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        if polled.is_pending() {
            match self.slot.as_mut().map(|slot| Pin::new(&mut slot.evicted).poll(cx)) {
                Some(Poll::Ready(evicted)) => {
                    // A completed receiver must not be polled again.
                    self.slot = None;
                    self.is_evicted = evicted.is_ok();
                }
                Some(Poll::Pending) | None => {}
            }
            if self.is_evicted {
                return Poll::Ready(Err(io::ErrorKind::ConnectionAborted.into()));
            }
            ready!(self.idle_timer.as_mut().poll(cx));
            return Poll::Ready(Err(io::ErrorKind::TimedOut.into()));
        }
        polled
    }
}

impl AsyncRead for Connection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let polled = Pin::new(&mut self.stream).poll_read(cx, buf);
        self.track_activity(cx, polled)
    }
}

impl AsyncWrite for Connection {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let polled = Pin::new(&mut self.stream).poll_write(cx, bytes);
        self.track_activity(cx, polled)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let polled = Pin::new(&mut self.stream).poll_flush(cx);
        self.check_timeout(cx, polled)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let polled = Pin::new(&mut self.stream).poll_shutdown(cx);
        self.check_timeout(cx, polled)
    }
}
