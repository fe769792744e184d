//! HTTP listener with a connection limit, optional TLS and an idle timeout.
//!
//! At the limit, a new connection evicts the oldest one, so that idle clients cannot block liveness probes.

use super::Door;
use axum::{extract::connect_info::Connected, serve::IncomingStream};
use millpond_runtime::{Shown, tls::Tls};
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
pub(super) struct Bounded {
    listener: TcpListener,
    door: Door,
    places: Places,
    /// An accepted connection that is waiting for a slot.
    accepted: Option<(TcpStream, SocketAddr)>,
    silence_max: Duration,
    /// TLS handshakes in progress. Each has its own task, so a slow one does not delay the others.
    opening: JoinSet<Option<(Watched, Peer)>>,
}

/// Authentication state of a connected client.
#[derive(Clone, Copy, Debug)]
pub(super) struct Peer {
    /// Whether the client is authenticated, or authentication is not required.
    pub(super) is_known: bool,
}

impl Bounded {
    pub(super) fn new(listener: TcpListener, door: Door, connections_max: usize, silence_max: Duration) -> Self {
        let places = Places { max: connections_max, free: Arc::new(Semaphore::new(connections_max)), taken: VecDeque::new() };
        Self { listener, door, places, accepted: None, silence_max, opening: JoinSet::new() }
    }
}

/// Pool of connection slots.
struct Places {
    max: usize,
    free: Arc<Semaphore>,
    /// Eviction signal of each connection, oldest first. Some connections may already be closed.
    taken: VecDeque<oneshot::Sender<()>>,
}

/// Slot of one connection, released on drop.
struct Place {
    _permit: OwnedSemaphorePermit,
    /// Completes when a newer connection needs the slot.
    wanted: oneshot::Receiver<()>,
}

impl Places {
    /// Acquires a slot, evicting the oldest connection if none is free.
    async fn take(&mut self) -> Place {
        self.taken.retain(|place| !place.is_closed());
        // `taken` omits a connection that was evicted but has not closed yet, so calling this again after a cancellation does not evict a second one.
        if self.taken.len() >= self.max
            && let Some(oldest) = self.taken.pop_front()
        {
            // An error means that it has just been closed.
            let _ = oldest.send(());
        }
        let permit = Arc::clone(&self.free).acquire_owned().await.expect("the semaphore is never closed");
        let (close, wanted) = oneshot::channel();
        self.taken.push_back(close);
        Place { _permit: permit, wanted }
    }
}

/// Accepts the next connection and acquires its slot.
///
/// Cancel-safe: a connection that is waiting for a slot is kept in `accepted`.
async fn next(
    listener: &mut TcpListener,
    places: &mut Places,
    accepted: &mut Option<(TcpStream, SocketAddr)>,
) -> (TcpStream, SocketAddr, Place) {
    if accepted.is_none() {
        // axum's listener retries transient errors: aborted connections and file descriptor exhaustion.
        *accepted = Some(axum::serve::Listener::accept(listener).await);
    }
    let place = places.take().await;
    let (stream, from) = accepted.take().expect("it was accepted above, and nothing else takes it");
    (stream, from, place)
}

impl axum::serve::Listener for Bounded {
    type Io = Watched;
    type Addr = Peer;

    async fn accept(&mut self) -> (Watched, Peer) {
        loop {
            tokio::select! {
                Some(opened) = self.opening.join_next() => {
                    if let Ok(Some(opened)) = opened {
                        return opened;
                    }
                }
                (stream, from, mut place) = next(&mut self.listener, &mut self.places, &mut self.accepted) => {
                    let Some(tls) = self.door.tls.clone() else {
                        let peer = Peer { is_known: !self.door.authenticate };
                        return (Watched::new(Box::new(stream), self.silence_max, place), peer);
                    };
                    let (door, silence_max) = (self.door.clone(), self.silence_max);
                    self.opening.spawn(async move {
                        let opened = tokio::select! {
                            opened = timeout(silence_max, open(&door, &tls, stream)) => opened.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into())),
                            Ok(()) = &mut place.wanted => Err(io::ErrorKind::ConnectionAborted.into()),
                        };
                        match opened {
                            Ok((stream, peer)) => Some((Watched::new(stream, silence_max, place), peer)),
                            Err(error) => {
                                tracing::debug!(%from, %error, "HTTP connection closed: TLS handshake failed");
                                None
                            }
                        }
                    });
                }
            }
        }
    }

    fn local_addr(&self) -> io::Result<Peer> {
        Ok(Peer { is_known: true })
    }
}

/// Performs the TLS handshake and authenticates the client.
async fn open(door: &Door, tls: &Tls, stream: TcpStream) -> io::Result<(Box<dyn Io>, Peer)> {
    let mut first = [0];
    if tls.is_optional() && stream.peek(&mut first).await? == 1 && first[0] != HANDSHAKE {
        return Ok((Box::new(stream), Peer { is_known: !door.authenticate }));
    }
    let stream = TlsAcceptor::from(tls.server()).accept(stream).await?;
    let (shown, name) = tls.shown(stream.get_ref().1.peer_certificates());
    let is_user = || name.is_some_and(|name| door.principals.user(&name).is_some());
    let is_known = !door.authenticate || shown == Shown::Node || is_user();
    Ok((Box::new(stream), Peer { is_known }))
}

impl Connected<IncomingStream<'_, Bounded>> for Peer {
    fn connect_info(stream: IncomingStream<'_, Bounded>) -> Self {
        *stream.remote_addr()
    }
}

/// A bidirectional byte stream.
trait Io: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Io for T {}

/// A connection with its slot and an idle timer that every read and write resets.
pub(super) struct Watched {
    stream: Box<dyn Io>,
    silence: Pin<Box<Sleep>>,
    silence_max: Duration,
    /// `None` after eviction or after the listener is dropped. Dropping the listener does not close the connection.
    place: Option<Place>,
    /// Whether a newer connection has evicted this one.
    is_evicted: bool,
}

impl Watched {
    fn new(stream: Box<dyn Io>, silence_max: Duration, place: Place) -> Self {
        Self { stream, silence: Box::pin(sleep(silence_max)), silence_max, place: Some(place), is_evicted: false }
    }

    /// Like `check_timeout`, but resets the idle timer when the operation completes.
    fn watch<T>(&mut self, cx: &mut Context<'_>, polled: Poll<io::Result<T>>) -> Poll<io::Result<T>> {
        let done = ready!(self.wait(cx, polled));
        let until = Instant::now() + self.silence_max;
        self.silence.as_mut().reset(until);
        Poll::Ready(done)
    }

    /// Returns `polled`, or an error if it is pending and the connection was evicted or idle for too long.
    fn wait<T>(&mut self, cx: &mut Context<'_>, polled: Poll<io::Result<T>>) -> Poll<io::Result<T>> {
        if polled.is_pending() {
            match self.place.as_mut().map(|place| Pin::new(&mut place.wanted).poll(cx)) {
                Some(Poll::Ready(wanted)) => {
                    // A completed receiver must not be polled again.
                    self.place = None;
                    self.is_evicted = wanted.is_ok();
                }
                Some(Poll::Pending) | None => {}
            }
            if self.is_evicted {
                return Poll::Ready(Err(io::ErrorKind::ConnectionAborted.into()));
            }
            ready!(self.silence.as_mut().poll(cx));
            return Poll::Ready(Err(io::ErrorKind::TimedOut.into()));
        }
        polled
    }
}

impl AsyncRead for Watched {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let polled = Pin::new(&mut self.stream).poll_read(cx, buf);
        self.watch(cx, polled)
    }
}

impl AsyncWrite for Watched {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let polled = Pin::new(&mut self.stream).poll_write(cx, bytes);
        self.watch(cx, polled)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let polled = Pin::new(&mut self.stream).poll_flush(cx);
        self.wait(cx, polled)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let polled = Pin::new(&mut self.stream).poll_shutdown(cx);
        self.wait(cx, polled)
    }
}
