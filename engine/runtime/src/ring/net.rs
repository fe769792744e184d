//! Sockets on the core's ring.
//!
//! One multishot poll per socket reports readability, and data is received directly into the
//! caller's buffer. A send is attempted immediately and waits only if the send buffer is full.
//! Nothing is buffered here.

use super::{
    driver::Readiness,
    executor::{Local, handle},
    raw,
};
use crate::{
    Conn, ConnRead, ConnWrite, IoError, Listener, Result,
    rt::advance,
    socket::{self, Port},
};
use bytes::{Bytes, BytesMut};
use socket2::{Domain, Protocol, SockAddr, Socket, Type};
use std::{
    future::poll_fn,
    io::{self, IoSlice},
    net::{Shutdown, SocketAddr},
    os::fd::AsRawFd,
    rc::Rc,
};

/// Maximum number of buffers per send call.
const PIECES_PER_CALL_MAX: usize = 64;

pub(super) fn net_error(doing: impl Into<String>) -> impl FnOnce(io::Error) -> IoError {
    move |source| IoError::Net { doing: doing.into(), source }
}

/// A multishot poll on a socket, cancelled on drop.
struct Watch {
    local: Rc<Local>,
    readiness: Rc<Readiness>,
    key: usize,
}

impl Watch {
    fn new(local: &Rc<Local>, socket: &Socket) -> Self {
        let readiness = Rc::<Readiness>::default();
        let key = local.driver.borrow_mut().watch(socket.as_raw_fd(), Rc::clone(&readiness));
        Self { local: Rc::clone(local), readiness, key }
    }

    /// Retries `what` until it does not return `WouldBlock`. Yields first if the time slice has
    /// expired, because a socket may always be ready.
    async fn when_ready<T>(&self, mut what: impl FnMut() -> io::Result<T>) -> io::Result<T> {
        self.local.yield_if_needed().await;
        loop {
            poll_fn(|cx| self.readiness.poll(cx)).await;
            match what() {
                Err(e) if e.kind() == io::ErrorKind::WouldBlock => match self.readiness.refusal() {
                    Some(refusal) => return Err(refusal),
                    None => self.readiness.emptied(),
                },
                Err(e) if e.kind() == io::ErrorKind::Interrupted => {}
                done => return done,
            }
        }
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        self.local.driver.borrow_mut().unwatch(self.key);
    }
}

/// State shared by both halves of a connection. The socket can outlive it while a poll for
/// writability is in flight.
struct Stream {
    watch: Watch,
    socket: Rc<Socket>,
}

/// A connection.
pub struct RingConn {
    stream: Rc<Stream>,
    peer: SocketAddr,
    here: SocketAddr,
}

fn address(of: io::Result<SockAddr>) -> io::Result<SocketAddr> {
    of?.as_socket().ok_or_else(|| io::Error::other("not an IP socket address"))
}

impl RingConn {
    fn new(local: &Rc<Local>, socket: Rc<Socket>, peer: SocketAddr) -> io::Result<Self> {
        socket.set_tcp_nodelay(true)?;
        raw::report_unread(&socket)?;
        let here = address(socket.local_addr())?;
        let stream = Rc::new(Stream { watch: Watch::new(local, &socket), socket });
        Ok(Self { stream, peer, here })
    }

    pub(super) async fn dial(local: &Rc<Local>, to: SocketAddr) -> Result<Self> {
        let connect = async {
            let socket = Rc::new(open(to)?);
            match socket.connect(&to.into()) {
                Err(e) if e.raw_os_error() == Some(libc::EINPROGRESS) => {
                    local.writable(handle(&socket)).await.0?;
                    if let Some(error) = socket.take_error()? {
                        return Err(error);
                    }
                }
                done => done?,
            }
            Self::new(local, socket, to)
        };
        connect.await.map_err(net_error(format!("connect to {to}")))
    }
}

/// A socket that does not block.
fn open(at: SocketAddr) -> io::Result<Socket> {
    let socket = Socket::new(Domain::for_address(at), Type::STREAM, Some(Protocol::TCP))?;
    socket.set_nonblocking(true)?;
    Ok(socket)
}

impl Conn for RingConn {
    type Read = RingRead;
    type Write = RingWrite;

    fn peer(&self) -> SocketAddr {
        self.peer
    }

    fn local(&self) -> SocketAddr {
        self.here
    }

    fn split(self) -> (RingRead, RingWrite) {
        (RingRead(Rc::clone(&self.stream)), RingWrite(self.stream))
    }
}

/// The half that receives.
pub struct RingRead(Rc<Stream>);

impl ConnRead for RingRead {
    async fn recv(&mut self, into: &mut BytesMut) -> Result<usize> {
        let Stream { watch, socket, .. } = &*self.0;
        let received =
            watch.when_ready(|| raw::receive(socket, into)).await.map_err(net_error("receive"))?;
        // Saves the system call that would return `WouldBlock`.
        if received.is_drained {
            watch.readiness.emptied();
        }
        Ok(received.bytes)
    }
}

/// The half that sends.
pub struct RingWrite(Rc<Stream>);

impl ConnWrite for RingWrite {
    async fn send(&mut self, pieces: &[Bytes]) -> Result<()> {
        let Stream { socket, watch } = &*self.0;
        // A peer that receives as fast as this sends must not hold the core either.
        watch.local.yield_if_needed().await;
        let (mut piece, mut within) = (0, 0);
        while piece < pieces.len() {
            if pieces[piece].len() == within {
                (piece, within) = (piece + 1, 0);
                continue;
            }
            let until = pieces.len().min(piece + PIECES_PER_CALL_MAX);
            let mut slices = [IoSlice::new(&[]); PIECES_PER_CALL_MAX];
            for (slice, bytes) in slices.iter_mut().zip(&pieces[piece..until]) {
                *slice = IoSlice::new(bytes);
            }
            slices[0] = IoSlice::new(&pieces[piece][within..]);
            match socket.send_vectored_with_flags(&slices[..until - piece], libc::MSG_NOSIGNAL) {
                Ok(sent) => (piece, within) = advance(pieces, piece, within, sent),
                Err(e) if e.kind() == io::ErrorKind::WouldBlock => {
                    watch.local.writable(handle(socket)).await.0.map_err(net_error("send"))?;
                }
                Err(e) if e.kind() == io::ErrorKind::Interrupted => {}
                Err(e) => return Err(net_error("send")(e)),
            }
        }
        Ok(())
    }

    fn shutdown(&mut self) {
        // An error means that the peer has already closed the connection.
        let _ = self.0.socket.shutdown(Shutdown::Both);
    }
}

/// A listening socket of one core; the kernel spreads connections over the cores that listen on the
/// same address.
pub struct RingListener {
    watch: Watch,
    socket: Socket,
    at: SocketAddr,
}

impl RingListener {
    pub(super) fn listen(local: &Rc<Local>, at: SocketAddr, port: Port) -> Result<Self> {
        let listen = || {
            let socket = socket::listen(at, port)?;
            socket.set_nonblocking(true)?;
            let at = address(socket.local_addr())?;
            Ok(Self { watch: Watch::new(local, &socket), socket, at })
        };
        listen().map_err(net_error(format!("listen on {at}")))
    }
}

impl Listener for RingListener {
    type Conn = RingConn;

    fn local(&self) -> SocketAddr {
        self.at
    }

    async fn accept(&self) -> Result<RingConn> {
        let accept = async {
            let flags = libc::SOCK_NONBLOCK | libc::SOCK_CLOEXEC;
            let (socket, peer) = self.watch.when_ready(|| self.socket.accept4(flags)).await?;
            RingConn::new(&self.watch.local, Rc::new(socket), address(Ok(peer))?)
        };
        accept.await.map_err(net_error("accept"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{backend_tests::run, ring::RingRt};

    /// Linux before 5.13 rejects every multishot poll. A bad descriptor has that effect on any
    /// kernel.
    #[test]
    fn refused_watch_is_an_error_and_not_a_busy_loop() {
        let errors = run(1, |rt: RingRt, _| async move {
            let (local, readiness) = (Rc::clone(&rt.shared.local), Rc::<Readiness>::default());
            let key = local.driver.borrow_mut().watch(i32::MAX, Rc::clone(&readiness));
            let watch = Watch { local, readiness, key };
            let mut attempts = 0;
            let empty_socket = || {
                attempts += 1;
                if attempts < 100 { Err(io::ErrorKind::WouldBlock.into()) } else { Ok("spinning") }
            };
            watch.when_ready(empty_socket).await.map_err(|error| error.raw_os_error())
        });
        assert_eq!(errors, [Err(Some(libc::EBADF))]);
    }
}
