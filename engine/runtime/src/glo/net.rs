//! Sockets on glommio's ring.
//!
//! Both halves of a connection share one stream; glommio keeps the waiting of the two directions
//! apart, so a pending `recv` and a pending `send` do not disturb each other. Nothing is buffered
//! here: bytes go from the kernel into the caller's buffer and from the caller's pieces into the
//! kernel.

use super::{net_error, raw};
use crate::{
    Conn, ConnRead, ConnWrite, IoError, Listener, Result,
    rt::advance,
    socket::{self, Port},
};
use bytes::{Bytes, BytesMut};
use futures_lite::{AsyncRead, AsyncWrite};
use glommio::net::{TcpListener, TcpStream};
use std::{
    cell::RefCell,
    future::poll_fn,
    io,
    net::{Shutdown, SocketAddr},
    os::fd::AsRawFd,
    pin::Pin,
    rc::Rc,
    task::Poll,
};

/// Maximum number of buffers per sendmsg(2) call.
const PIECES_PER_CALL_MAX: usize = 512;

type Shared = Rc<RefCell<TcpStream>>;

/// A connection.
pub struct GloConn {
    stream: Shared,
    peer: SocketAddr,
    local: SocketAddr,
}

impl GloConn {
    pub(super) fn new(stream: TcpStream) -> Result<Self> {
        stream.set_nodelay(true).map_err(|e| net_error("set TCP_NODELAY", e))?;
        let peer = stream.peer_addr().map_err(|e| net_error("get peer address", e))?;
        let local = stream.local_addr().map_err(|e| net_error("get local address", e))?;
        Ok(Self { stream: Rc::new(RefCell::new(stream)), peer, local })
    }
}

impl Conn for GloConn {
    type Read = GloRead;
    type Write = GloWrite;

    fn peer(&self) -> SocketAddr {
        self.peer
    }

    fn local(&self) -> SocketAddr {
        self.local
    }

    fn split(self) -> (GloRead, GloWrite) {
        (GloRead { stream: Rc::clone(&self.stream), receives: 0 }, GloWrite { stream: self.stream })
    }
}

/// The half that receives.
pub struct GloRead {
    stream: Shared,
    receives: u32,
}

/// The most receives between two turns of other tasks. glommio ends a turn by a timer of the kernel,
/// which is late on an overloaded machine.
const RECEIVES_PER_TURN_MAX: u32 = 1024;

impl ConnRead for GloRead {
    async fn recv(&mut self, into: &mut BytesMut) -> Result<usize> {
        // The socket may always have something to receive, and other tasks must run as well.
        self.receives = (self.receives + 1) % RECEIVES_PER_TURN_MAX;
        if self.receives == 0 {
            futures_lite::future::yield_now().await;
        }
        glommio::yield_if_needed().await;
        poll_fn(|cx| {
            let mut stream = self.stream.borrow_mut();
            raw::fill(into, |spare| match Pin::new(&mut *stream).poll_read(cx, spare) {
                Poll::Pending => Poll::Pending,
                Poll::Ready(read) => Poll::Ready(read),
            })
        })
        .await
        .map_err(|source| IoError::Net { doing: "receive".into(), source })
    }
}

/// The half that sends.
pub struct GloWrite {
    stream: Shared,
}

impl ConnWrite for GloWrite {
    async fn send(&mut self, pieces: &[Bytes]) -> Result<()> {
        glommio::yield_if_needed().await;
        let failed = |source| IoError::Net { doing: "send".into(), source };
        let (mut piece, mut within) = (0, 0);
        while piece < pieces.len() {
            if pieces[piece].len() == within {
                (piece, within) = (piece + 1, 0);
                continue;
            }
            let until = pieces.len().min(piece + PIECES_PER_CALL_MAX);
            let fd = self.stream.borrow().as_raw_fd();
            let sent = match raw::send_gathered(fd, &pieces[piece..until], within) {
                Ok(n) => n,
                Err(e) if e.kind() == io::ErrorKind::Interrupted => continue,
                // The send buffer is full: a plain write waits for space and makes some progress.
                Err(e) if e.kind() == io::ErrorKind::WouldBlock => poll_fn(|cx| {
                    Pin::new(&mut *self.stream.borrow_mut())
                        .poll_write(cx, &pieces[piece][within..])
                })
                .await
                .map_err(failed)?,
                Err(e) => return Err(failed(e)),
            };
            (piece, within) = advance(pieces, piece, within, sent);
        }
        Ok(())
    }

    fn shutdown(&mut self) {
        // An error means that the peer has already closed the connection.
        let _ = raw::shutdown(self.stream.borrow().as_raw_fd(), Shutdown::Both);
    }
}

/// A listening socket of one core; the kernel spreads connections over the cores that listen on the
/// same address.
pub struct GloListener {
    listener: TcpListener,
    local: SocketAddr,
}

impl GloListener {
    pub(super) fn listen(at: SocketAddr, port: Port) -> Result<Self> {
        let doing = || format!("listen on {at}");
        let socket =
            socket::listen(at, port).map_err(|source| IoError::Net { doing: doing(), source })?;
        let listener = raw::listener(socket);
        let local = listener.local_addr().map_err(|e| net_error(doing(), e))?;
        Ok(Self { listener, local })
    }
}

impl Listener for GloListener {
    type Conn = GloConn;

    fn local(&self) -> SocketAddr {
        self.local
    }

    async fn accept(&self) -> Result<GloConn> {
        GloConn::new(self.listener.accept().await.map_err(|e| net_error("accept", e))?)
    }
}
