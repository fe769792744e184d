//! Listening sockets, with the same options on both production backends.

use socket2::{Domain, Protocol, Socket, Type};
use std::{io, net::SocketAddr};

/// Maximum number of connections that wait to be accepted.
const BACKLOG: i32 = 4096;

/// Whether other sockets may listen on the same address (`SO_REUSEPORT`).
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Port {
    Shared,
    Exclusive,
}

/// Returns a blocking socket that listens on `at`.
pub(crate) fn listen(at: SocketAddr, port: Port) -> io::Result<Socket> {
    let socket = Socket::new(Domain::for_address(at), Type::STREAM, Some(Protocol::TCP))?;
    socket.set_reuse_address(true)?;
    socket.set_reuse_port(port == Port::Shared)?;
    socket.bind(&at.into())?;
    socket.listen(BACKLOG)?;
    Ok(socket)
}
