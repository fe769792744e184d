//! TCP ports for servers, reserved against other processes that use this module.
//!
//! A port is reserved by holding the UDP socket with the same number, so the reservation lasts
//! while the server is down and ends with the process.

use rand::{Rng, SeedableRng, rngs::SmallRng};
use std::{
    io,
    net::{Ipv4Addr, TcpListener, UdpSocket},
    ops::Range,
};

/// Candidate ports: above those of common services and below the ephemeral range. Otherwise, while
/// a server is down, a reconnecting client could get its port as a source port.
const PORTS: Range<u16> = 12_000..30_000;
const ATTEMPTS_MAX: usize = 200;

/// Reserves `count` consecutive ports on 127.0.0.1 until the process exits, and returns the first.
///
/// # Errors
/// If no such range is free.
pub fn reserve(count: u16) -> io::Result<u16> {
    let starts = PORTS.start..PORTS.end.saturating_sub(count);
    if starts.is_empty() {
        return Err(io::Error::other(format!("cannot reserve as many as {count} ports")));
    }
    let mut rng = SmallRng::from_os_rng();
    let mut failure = io::Error::from(io::ErrorKind::AddrInUse);
    for _ in 0..ATTEMPTS_MAX {
        let first = rng.random_range(starts.clone());
        match (first..first + count).map(hold).collect::<io::Result<Vec<_>>>() {
            Ok(sockets) => {
                std::mem::forget(sockets);
                return Ok(first);
            }
            Err(error) => failure = error,
        }
    }
    let message = format!("cannot find {count} consecutive free ports on 127.0.0.1: {failure}");
    Err(io::Error::new(failure.kind(), message))
}

/// Returns the socket that reserves `port`, unless the port is reserved or has a listener.
fn hold(port: u16) -> io::Result<UdpSocket> {
    let socket = UdpSocket::bind((Ipv4Addr::LOCALHOST, port))?;
    TcpListener::bind((Ipv4Addr::LOCALHOST, port))?;
    Ok(socket)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reserved_ports_cannot_be_reserved_again() {
        let first = reserve(3).expect("three ports");
        for port in first..first + 3 {
            hold(port).expect_err("the port is reserved");
        }
    }
}
