//! A raw Kafka client that sends arbitrary bytes and checks the framing of responses.

use super::requests::{CORRELATION_ID, ValidRequest, frame, of};
use crate::{bounded::node::Measured, harness::wait::TIMEOUT};
use std::{
    io::{ErrorKind, Read, Write},
    net::{Shutdown, TcpStream},
    time::{Duration, Instant},
};

/// Upper bound on the size of a response.
const RESPONSE_BYTES_MAX: usize = 256 << 20;

/// One connection.
pub(crate) struct Raw(TcpStream);

/// Summary of the data received on a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Received {
    /// Number of complete responses.
    pub(crate) responses: usize,
    /// The server has closed the connection.
    pub(crate) closed: bool,
}

impl Raw {
    pub(crate) fn connect(address: &str) -> Self {
        let stream = TcpStream::connect(address).expect("it listens");
        stream.set_nodelay(true).expect("a socket");
        stream.set_read_timeout(Some(TIMEOUT)).expect("a socket");
        stream.set_write_timeout(Some(TIMEOUT)).expect("a socket");
        Self(stream)
    }

    /// Sends bytes and ignores errors. The next read detects a closed connection.
    pub(crate) fn send(&mut self, bytes: &[u8]) {
        let _ = self.0.write_all(bytes);
    }

    /// Sends with a write timeout, because the server eventually stops reading from a client that
    /// reads no responses.
    pub(crate) fn send_within(&mut self, bytes: &[u8], wait: Duration) {
        self.0.set_write_timeout(Some(wait)).expect("a socket");
        let _ = self.0.write_all(bytes);
    }

    /// Shuts down the write side.
    pub(crate) fn end(&mut self) {
        let _ = self.0.shutdown(Shutdown::Write);
    }

    /// Returns the next response without its correlation ID, or `None` if the connection is closed.
    pub(crate) fn read_response(&mut self) -> Option<Vec<u8>> {
        let mut len = [0; 4];
        match self.0.read_exact(&mut len) {
            Err(e) if matches!(e.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut) => {
                panic!("timed out waiting for a response or a close")
            }
            Err(_) => return None,
            Ok(()) => {}
        }
        let len = u32::from_be_bytes(len) as usize;
        assert!((4..RESPONSE_BYTES_MAX).contains(&len), "invalid response length {len}");
        let mut response = vec![0; len];
        self.0.read_exact(&mut response).ok()?;
        assert_eq!(response[..4], CORRELATION_ID.to_be_bytes(), "wrong correlation ID");
        Some(response.split_off(4))
    }

    /// Reads responses until the connection closes or `wait` elapses.
    pub(crate) fn drain(&mut self, wait: Duration) -> Received {
        let until = Instant::now() + wait;
        let (mut received, mut buf, mut piece) =
            (Received { responses: 0, closed: false }, Vec::new(), vec![0; 64 << 10]);
        loop {
            let left = until.saturating_duration_since(Instant::now());
            if left.is_zero() {
                return received;
            }
            self.0.set_read_timeout(Some(left)).expect("a socket");
            match self.0.read(&mut piece) {
                Ok(n) if n > 0 => buf.extend_from_slice(&piece[..n]),
                Err(e)
                    if matches!(
                        e.kind(),
                        ErrorKind::WouldBlock | ErrorKind::TimedOut | ErrorKind::Interrupted
                    ) =>
                {
                    continue;
                }
                _ => {
                    received.closed = true;
                    return received;
                }
            }
            received.responses += take_responses(&mut buf);
        }
    }
}

/// Removes the complete responses from `buf` and returns their number.
fn take_responses(buf: &mut Vec<u8>) -> usize {
    let mut responses = 0;
    while let Some(len) = buf.first_chunk::<4>().map(|len| u32::from_be_bytes(*len) as usize) {
        assert!((4..RESPONSE_BYTES_MAX).contains(&len), "invalid response length {len}");
        if buf.len() < 4 + len {
            return responses;
        }
        buf.drain(..4 + len);
        responses += 1;
    }
    responses
}

/// Returns a valid request for every API and version that the server advertises.
pub(crate) fn advertised(node: &Measured) -> Vec<ValidRequest> {
    let mut raw = Raw::connect(&node.address());
    raw.send(&frame(18, 0, false, &[]));
    let response = raw.read_response().expect("the versions");
    let rows = response[6..]
        .chunks_exact(6)
        .map(|row| [0, 2, 4].map(|at| i16::from_be_bytes([row[at], row[at + 1]])));
    let all: Vec<ValidRequest> = rows.flat_map(|[key, min, max]| of(key, (min, max))).collect();
    assert!(all.len() > 100, "{} requests", all.len());
    all
}
