//! Connections between nodes.
//!
//! A node dials each node for which it has a frame, and sends only on its outgoing connections, so
//! messages stay ordered within a connection. The accepting side sends only the handshake response.
//! Heartbeats and votes may overtake a large frame, which is sent in pieces.

use crate::{
    driver::Driver,
    queue::Queue,
    wire::{
        HANDSHAKE_BYTES, HANDSHAKE_REPLY_BYTES, Handshake, HandshakeReply, VERSIONS, WireError,
        encode, frame_len,
        pieces::{self, Assembler},
        version_mismatch,
    },
};
use bytes::{Bytes, BytesMut};
use millpond_runtime::{
    Conn, ConnRead, ConnWrite, IoError, NodeId, Rt, SchedulingClass, rt::timeout,
};
use std::{net::SocketAddr, rc::Rc, time::Duration};

/// Timeout for connecting and for the handshake.
const DIAL_MAX: Duration = Duration::from_secs(2);
/// Timeout for sending a frame or a piece; the connection is closed when it expires.
const SEND_MAX: Duration = Duration::from_secs(5);
/// How long to wait before dialling again.
const RECONNECT_BACKOFF: Duration = Duration::from_millis(100);
/// Frames below this size are copied, so that their entries do not pin the receive buffer.
const OWN_BYTES_MIN: usize = READ_BYTES_MIN / 4 * 3;
/// Minimum age of a connection for reconnecting without backoff.
const STABLE_AFTER: Duration = Duration::from_millis(500);
/// Minimum buffer space reserved per read.
const READ_BYTES_MIN: usize = 64 * 1024;

/// Why a connection of a peer ended.
#[derive(Debug, thiserror::Error)]
pub enum LinkError {
    /// The connection failed.
    #[error(transparent)]
    Io(#[from] IoError),
    /// The peer violated the protocol.
    #[error(transparent)]
    Wire(#[from] WireError),
}

/// Spawns a task that sends the driver's messages to a node, reconnecting as needed.
///
/// `dial` supplies the address and the handshake. The task ends when it returns `None` or the
/// driver stops.
pub fn link(
    driver: &Driver,
    to: NodeId,
    dial: impl Fn() -> Option<(SocketAddr, Handshake)> + 'static,
) {
    let link = Link { driver: driver.clone(), queue: driver.queue(to), to, dial: Box::new(dial) };
    driver.rt().spawn("raft link", SchedulingClass::Serve, async move { link.run().await });
}

struct Link {
    driver: Driver,
    queue: Rc<Queue>,
    to: NodeId,
    dial: Box<dyn Fn() -> Option<(SocketAddr, Handshake)>>,
}

impl Link {
    async fn run(&self) {
        let rt = self.driver.rt();
        while let Some((at, handshake)) = (self.dial)().filter(|_| !self.driver.is_stopping()) {
            let began = rt.mono();
            let ended = self.connected(at, handshake).await;
            if self.queue.is_connected() {
                self.queue.set_connected(false);
                tracing::info!(
                    node = self.to.0,
                    log_dir = handshake.log_dir,
                    %at,
                    "connection to peer node closed"
                );
            }
            if let Err(error) = ended {
                tracing::debug!(
                    node = self.to.0,
                    log_dir = handshake.log_dir,
                    %at,
                    %error,
                    "peer node is unreachable"
                );
                self.queue.clear();
                if let LinkError::Io(IoError::Net { source, .. }) = &error
                    && source.kind() == std::io::ErrorKind::ConnectionRefused
                {
                    self.driver.on_connection_refused(self.to);
                }
                self.driver.unreachable(self.to);
                if rt.mono() - began >= STABLE_AFTER.as_nanos() as u64 {
                    // Reconnect immediately to find out whether the node is still up.
                    self.queue.request_heartbeat();
                } else {
                    rt.sleep(RECONNECT_BACKOFF).await;
                }
            }
        }
    }

    /// Connects once there is a frame to send, then sends until the connection fails or the driver
    /// stops.
    async fn connected(&self, at: SocketAddr, handshake: Handshake) -> Result<(), LinkError> {
        let rt = self.driver.rt();
        let ended = |doing: &str| IoError::Net {
            doing: doing.to_owned(),
            source: std::io::ErrorKind::UnexpectedEof.into(),
        };
        let Some(mut envelopes) = self.queue.take().await else { return Ok(()) };
        let conn = timeout(rt, DIAL_MAX, rt.dial(at))
            .await
            .map_err(|_| timed_out("connect to a peer"))??;
        let (mut read, mut write) = conn.split();
        write.send(&[handshake.encode(VERSIONS)]).await?;
        let mut buf = BytesMut::with_capacity(HANDSHAKE_REPLY_BYTES);
        if !timeout(rt, DIAL_MAX, fill(&mut read, &mut buf, HANDSHAKE_REPLY_BYTES))
            .await
            .map_err(|_| timed_out("receive a peer's handshake response"))??
        {
            return Err(ended("peer closed the connection during the handshake").into());
        }
        let version =
            HandshakeReply::decode(&buf.split_to(HANDSHAKE_REPLY_BYTES))?.agreed(VERSIONS)?;
        tracing::debug!(
            node = self.to.0,
            log_dir = handshake.log_dir,
            %at,
            version,
            "connected to a node"
        );
        self.queue.set_connected(true);
        while !self.driver.is_stopping() {
            let frame = encode(self.driver.incarnation(), &envelopes);
            if pieces::needs_pieces(&frame, version) {
                self.send_in_pieces(&mut write, frame).await?;
            } else {
                self.send(&mut write, &frame).await?;
            }
            envelopes = loop {
                let next = async { Ok(self.queue.take().await) };
                // The peer sends nothing more, so any read result means that it closed the
                // connection. Sending would detect that only on the second attempt.
                let ended = async {
                    Err(read
                        .recv(&mut buf)
                        .await
                        .err()
                        .unwrap_or_else(|| ended("peer closed the connection")))
                };
                match futures_lite::future::or(next, ended).await? {
                    Some(envelopes) => break envelopes,
                    None if self.driver.is_stopping() => return Ok(()),
                    None => {}
                }
            };
        }
        Ok(())
    }

    /// Sends a large frame, with the urgent messages of all groups between its pieces.
    async fn send_in_pieces(
        &self,
        write: &mut impl ConnWrite,
        frame: Vec<Bytes>,
    ) -> Result<(), IoError> {
        for piece in pieces::cut(frame) {
            self.send(write, &piece).await?;
            if let Some(urgent) = self.queue.take_urgent() {
                self.send(write, &encode(self.driver.incarnation(), &urgent)).await?;
            }
            self.driver.rt().yield_if_needed().await;
        }
        Ok(())
    }

    async fn send(&self, write: &mut impl ConnWrite, buffers: &[Bytes]) -> Result<(), IoError> {
        let sent = timeout(self.driver.rt(), SEND_MAX, write.send(buffers)).await;
        sent.map_err(|_| timed_out("send to a peer"))?
    }
}

fn timed_out(doing: &str) -> IoError {
    IoError::Net { doing: doing.to_owned(), source: std::io::ErrorKind::TimedOut.into() }
}

/// Serves an incoming peer connection until it closes or violates the protocol.
///
/// `buf` holds the bytes already received. `driver_of` returns the driver of the requested log
/// directory, or `None` to reject the peer. `respond` sends the handshake response.
pub async fn accept(
    read: &mut impl ConnRead,
    respond: impl AsyncFnOnce(Bytes) -> Result<(), IoError>,
    mut buf: BytesMut,
    (cluster, me): (u64, NodeId),
    driver_of: impl Fn(&Handshake) -> Option<Driver>,
) -> Result<(), LinkError> {
    if !fill(read, &mut buf, HANDSHAKE_BYTES).await? {
        return Ok(());
    }
    let (handshake, versions) = Handshake::decode(&buf.split_to(HANDSHAKE_BYTES))?;
    let Some(driver) =
        driver_of(&handshake).filter(|_| (handshake.cluster, handshake.to) == (cluster, me))
    else {
        let Handshake { cluster, from, to, log_dir, .. } = handshake;
        return Err(WireError::UnexpectedPeer(format!(
            "node {from} of cluster {cluster:x} requested log directory {log_dir} of node {to}"
        ))
        .into());
    };
    let response = HandshakeReply::new(versions, VERSIONS);
    respond(response.encode()).await?;
    if response.version.is_none() {
        return Err(version_mismatch(versions, VERSIONS).into());
    }
    let mut assembler = Assembler::default();
    while !driver.is_stopping() {
        if !fill(read, &mut buf, 4).await? {
            return Ok(());
        }
        let len = frame_len(&buf)?.unwrap_or(HANDSHAKE_BYTES);
        if !fill(read, &mut buf, len).await? {
            return Ok(());
        }
        let frame = buf.split_to(len);
        let frame =
            if len < OWN_BYTES_MIN { Bytes::copy_from_slice(&frame) } else { frame.freeze() };
        if let Some(frame) = assembler.add(frame)? {
            driver.receive(handshake.from, &frame)?;
        }
        driver.rt().yield_if_needed().await;
    }
    Ok(())
}

/// Reads until there are `len` bytes; false if the stream ends before.
async fn fill(read: &mut impl ConnRead, buf: &mut BytesMut, len: usize) -> Result<bool, IoError> {
    while buf.len() < len {
        // Grow the buffer as data arrives instead of trusting the declared frame length.
        buf.reserve(READ_BYTES_MIN.max((len - buf.len()).min(buf.len())));
        if read.recv(buf).await? == 0 {
            return Ok(false);
        }
    }
    Ok(true)
}
