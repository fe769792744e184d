//! Receives into uninitialised memory, and reports whether the socket holds more.
#![expect(
    unsafe_code,
    reason = "TCP_INQ and spare capacity filled by the kernel have no safe API in our dependencies"
)]

use bytes::{BufMut, BytesMut};
use socket2::Socket;
use std::{io, mem, os::fd::AsRawFd};

/// Result of [`receive`].
pub(super) struct Received {
    pub(super) bytes: usize,
    /// Whether the socket is known to be empty. A short read does not prove that: a read also stops
    /// at TCP urgent data.
    pub(super) is_drained: bool,
}

/// The control message `TCP_CM_INQ`.
#[repr(C)]
struct Unread {
    header: libc::cmsghdr,
    bytes: libc::c_int,
}

/// Makes the kernel report the number of unread bytes with each [`receive`].
pub(super) fn report_unread(socket: &Socket) -> io::Result<()> {
    let on: libc::c_int = 1;
    let (fd, len) = (socket.as_raw_fd(), size_of_val(&on) as libc::socklen_t);
    // SAFETY: the pointer and the length describe `on`, which outlives the call.
    let done =
        unsafe { libc::setsockopt(fd, libc::SOL_TCP, libc::TCP_INQ, (&raw const on).cast(), len) };
    if done == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

/// Appends at most the spare capacity of `into`, with one system call.
pub(super) fn receive(socket: &Socket, into: &mut BytesMut) -> io::Result<Received> {
    let spare = into.spare_capacity_mut();
    let capacity = spare.len();
    let mut vector = libc::iovec { iov_base: spare.as_mut_ptr().cast(), iov_len: capacity };
    // SAFETY: both consist of integers and raw pointers, for which zero is valid.
    let (mut message, mut unread): (libc::msghdr, Unread) = unsafe { mem::zeroed() };
    message.msg_iov = &raw mut vector;
    message.msg_iovlen = 1;
    message.msg_control = (&raw mut unread).cast();
    message.msg_controllen = size_of::<Unread>() as _;
    // SAFETY: `message` points to the spare capacity and to `unread`, with their sizes. Both
    // outlive the call.
    let result = unsafe { libc::recvmsg(socket.as_raw_fd(), &raw mut message, 0) };
    let bytes = usize::try_from(result).map_err(|_| io::Error::last_os_error())?;
    assert!(bytes <= capacity, "recvmsg returned {bytes} bytes for a buffer of {capacity}");
    // SAFETY: the call above wrote that many bytes at the start of the spare capacity.
    unsafe { into.advance_mut(bytes) };
    let is_reported =
        (unread.header.cmsg_level, unread.header.cmsg_type) == (libc::SOL_TCP, libc::TCP_CM_INQ);
    Ok(Received { bytes, is_drained: is_reported && unread.bytes == 0 })
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::{
        io::Write,
        net::{TcpListener, TcpStream},
    };

    #[test]
    fn only_the_last_receive_reports_a_drained_socket() -> io::Result<()> {
        let listener = TcpListener::bind("127.0.0.1:0")?;
        let mut peer = TcpStream::connect(listener.local_addr()?)?;
        let socket = Socket::from(listener.accept()?.0);
        report_unread(&socket)?;
        peer.write_all(&[1; 100])?;
        for expected in [(64, false), (36, true)] {
            let received = receive(&socket, &mut BytesMut::with_capacity(64))?;
            assert_eq!((received.bytes, received.is_drained), expected);
        }
        Ok(())
    }
}
