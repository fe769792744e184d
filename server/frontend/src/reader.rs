//! The reading half of a connection: bytes to frames, frames to [`dispatch`].

use crate::{
    Frontend, LEN_BYTES,
    authorization::may_be_node,
    conn::{Conn, LONG_BYTES, PendingResponse, Protocol},
    detect::detect_protocol,
    kafka, mongo,
    native::{Flow, dispatch, refusal},
    receive_buffer::ReceiveBuffer,
};
use bytes::BytesMut;
use millpond_metadata::catalog::{DiskGeneration, LogDirId};
use millpond_node::shared::ForeignContact;
use millpond_raft::{LinkError, wire::Handshake};
use millpond_runtime::{ConnRead, Nanos, Rt, Socket};
use millpond_wire::{
    frame::{Decoder, HEAD_BYTES},
    messages::Kind,
};
use std::{fmt::Display, rc::Rc, time::Duration};

/// Maximum time to discard input after the last response. Closing a socket with unread bytes sends
/// a reset, which can overtake the response.
const LINGER: Duration = Duration::from_secs(1);
/// Bytes thrown away at a time.
const LINGER_BYTES: usize = 16 * 1024;

/// How reading ended.
enum End {
    /// The client closed its side.
    Eof,
    /// The connection broke, or was killed.
    Broken,
    /// Stop reading and send a final error response.
    Refused(Box<FinalResponse>),
    /// Stop reading; queued responses are still sent.
    Ended,
    /// The node stops.
    Stopping,
    /// The connection is a Raft link or a call link from a peer; holds the bytes received so far.
    Peer(BytesMut),
}

/// The final response: its kind and frame.
type FinalResponse = (Kind, bytes::Bytes);

/// Reads until the client or the node ends it. `protocol` is that of the listener, if it has one.
pub(crate) async fn run(
    frontend: &Rc<Frontend>,
    conn: &Rc<Conn>,
    mut socket: <Socket as millpond_runtime::Conn>::Read,
    protocol: Option<Protocol>,
) {
    let end = read(frontend, conn, &mut socket, protocol).await;
    conn.partial.set((0, 0));
    conn.receiving.set(0);
    match end {
        End::Eof => conn.eof.set(true),
        End::Peer(buf) if buf.starts_with(&millpond_calls::MAGIC) => {
            Box::pin(serve_call_link(frontend, conn, &mut socket, buf)).await;
        }
        End::Peer(buf) => serve_raft_link(frontend, conn, &mut socket, buf).await,
        End::Broken => conn.kill(),
        End::Ended => {
            frontend.core.counters.borrow_mut().connections_refused += 1;
            conn.lingering.set(true);
        }
        End::Stopping => conn.lingering.set(true),
        End::Refused(last) => {
            frontend.core.counters.borrow_mut().connections_refused += 1;
            conn.lingering.set(true);
            conn.push(PendingResponse::Ready {
                kind: last.0.into(),
                began: frontend.core.rt.mono(),
                frame: last.1,
            });
        }
    }
    conn.ended.set(true);
    conn.work.set();
    if conn.lingering.get() {
        linger(frontend, conn, &mut socket).await;
        conn.lingering.set(false);
        conn.lingered.set();
    }
}

async fn read(
    frontend: &Rc<Frontend>,
    conn: &Rc<Conn>,
    socket: &mut impl ConnRead,
    protocol: Option<Protocol>,
) -> End {
    let core = &frontend.core;
    let mut receive = ReceiveBuffer::new();
    receive.protocol = protocol;
    loop {
        if let Err(end) = dispatch_frames(frontend, conn, &mut receive).await {
            return end;
        }
        if core.lifecycle.is_stopping() {
            return End::Stopping;
        }
        let now = core.rt.mono();
        let throttled_until = conn.throttled_until.get();
        if throttled_until > now {
            core.rt.sleep(Duration::from_nanos(throttled_until - now)).await;
        }
        conn.charged.set(receive.is_charged());
        reserve_buffer(frontend, conn, &mut receive).await;
        if conn.dead.get() {
            return End::Broken;
        }
        conn.has_large_buffer.set(receive.is_large());
        conn.charged.set(receive.is_charged());
        if let (began @ 1.., len) = conn.partial.get() {
            // Time spent not reading does not count against the frame's deadline.
            conn.partial.set((began + (core.rt.mono() - now), len));
        }
        conn.receiving.set(core.rt.mono().max(1));
        let spare = receive.buf.capacity() - receive.buf.len();
        let received = async { Some(socket.recv(&mut receive.buf).await) };
        let woken = async {
            conn.wake_reader.wait().await;
            None
        };
        let received = futures_lite::future::or(received, woken).await;
        conn.receiving.set(0);
        match received {
            _ if conn.dead.get() => return End::Broken,
            Some(Ok(0)) => return End::Eof,
            Some(Ok(n)) => {
                core.counters.borrow_mut().bytes_in += n as u64;
                receive.adapt(n, spare);
            }
            Some(Err(error)) => {
                tracing::debug!(peer = %conn.peer, %error, "a connection broke");
                return End::Broken;
            }
            None => receive.shrink(),
        }
    }
}

/// Reserves buffer capacity for the next read, waiting until memory is available or the connection
/// is dead.
async fn reserve_buffer(frontend: &Rc<Frontend>, conn: &Rc<Conn>, receive: &mut ReceiveBuffer) {
    loop {
        let made = async {
            receive.reserve(frontend).await;
            true
        };
        let woken = async {
            conn.wake_reader.wait().await;
            false
        };
        if futures_lite::future::or(made, woken).await || conn.dead.get() {
            return;
        }
    }
}

/// Dispatches all complete frames.
async fn dispatch_frames(
    frontend: &Rc<Frontend>,
    conn: &Rc<Conn>,
    receive: &mut ReceiveBuffer,
) -> Result<(), End> {
    let mut now = frontend.core.rt.mono();
    let mut took = false;
    loop {
        let may_be_link = !conn.handshake_done.get() && receive.protocol != Some(Protocol::Mongo);
        if may_be_link && is_link(&receive.buf) {
            if may_be_node(frontend, conn) {
                return Err(End::Peer(receive.buf.split()));
            }
            tracing::warn!(
                peer = %conn.peer,
                "closing connection: link between nodes without a node certificate"
            );
            return Err(End::Ended);
        }
        if receive.protocol.is_none() {
            receive.protocol = detect_protocol(&receive.buf);
        }
        let len = receive.partial();
        // A frame that is still arriving is not given to the decoder, which would reserve memory
        // for it uncharged.
        let arriving =
            len > receive.buf.len() && len <= LEN_BYTES + frontend.frame_bytes_max_of(conn);
        if arriving || receive.buf.len() < HEAD_BYTES.min(len) {
            let (began, _) = conn.partial.get();
            let is_new = took || began == 0;
            let began = if is_new { now.max(1) } else { began };
            if is_new {
                receive.began = began;
            }
            conn.partial.set(if receive.buf.is_empty() { (0, 0) } else { (began, len) });
            return Ok(());
        }
        if !dispatch_frame(frontend, conn, receive, now).await? {
            conn.partial.set((0, 0));
            return Ok(());
        }
        took = true;
        let arrived = now;
        if len > LONG_BYTES {
            // A long request has waited for its turn, or executed, in the meantime.
            now = frontend.core.rt.mono();
        }
        receive.held_up = now - arrived;
        conn.wait_for_capacity(now, |conn| !conn.is_full()).await;
        if conn.dead.get() {
            return Err(End::Broken);
        }
    }
}

/// Dispatches the first frame. Returns false if it is incomplete.
async fn dispatch_frame(
    frontend: &Rc<Frontend>,
    conn: &Rc<Conn>,
    receive: &mut ReceiveBuffer,
    now: Nanos,
) -> Result<bool, End> {
    let invalid = |what: &str, error: &dyn Display, end: End| {
        tracing::info!(
            peer = %conn.peer, client = &*conn.client(), %error,
            "closing connection: invalid {what}"
        );
        end
    };
    match receive.protocol {
        Some(Protocol::Kafka) => kafka::dispatch_frame(frontend, conn, receive, now)
            .await
            .map_err(|error| invalid("Kafka request", &error, End::Ended)),
        Some(Protocol::Mongo) => mongo::dispatch_frame(frontend, conn, receive, now)
            .await
            .map_err(|error| invalid("MongoDB message", &error, End::Ended)),
        Some(Protocol::Native) | None => {
            let decoder = Decoder { frame_bytes_max: frontend.frame_bytes_max_of(conn) };
            let decoded = decoder.decode(&mut receive.buf).map_err(|error| {
                let last = Box::new((Kind::Unknown, refusal(&receive.buf, &error)));
                invalid("native protocol frame", &error, End::Refused(last))
            });
            let Some(frame) = decoded? else { return Ok(false) };
            match dispatch(frontend, conn, frame, now, receive.size()).await {
                Flow::Continue => Ok(true),
                Flow::Refuse(kind, last) => Err(End::Refused(Box::new((kind, last)))),
            }
        }
    }
}

/// Whether a connection's first bytes are those of a link between nodes.
fn is_link(buf: &[u8]) -> bool {
    buf.starts_with(&millpond_raft::wire::MAGIC) || buf.starts_with(&millpond_calls::MAGIC)
}

/// Executes the calls of a peer until the link closes.
async fn serve_call_link(
    frontend: &Frontend,
    conn: &Conn,
    socket: &mut impl ConnRead,
    buf: BytesMut,
) {
    conn.handshake_done.set(true);
    let channel = Rc::default();
    conn.push(PendingResponse::CallLink(Rc::clone(&channel)));
    let ended = async {
        while !frontend.core.lifecycle.is_stopping() && !conn.dead.get() {
            conn.wake_reader.wait().await;
        }
        "this node closed it".to_owned()
    };
    let served = frontend.core.serve_call_link(&channel, socket, buf);
    let why = futures_lite::future::or(served, ended).await;
    tracing::debug!(peer = %conn.peer, why, "a call link ended");
    conn.kill();
}

/// Receives Raft messages from a peer until the link closes.
async fn serve_raft_link(
    frontend: &Rc<Frontend>,
    conn: &Rc<Conn>,
    socket: &mut impl ConnRead,
    buf: BytesMut,
) {
    let core = &frontend.core;
    conn.handshake_done.set(true);
    conn.partial.set((0, 0));
    let driver = |handshake: &Handshake| {
        if handshake.cluster != core.identity.cluster_id {
            let (from, to) = (handshake.from.0, handshake.to.0);
            core.shared.record_foreign_contact(ForeignContact {
                cluster: handshake.cluster,
                from,
                to,
                peer: conn.peer.ip().to_string(),
            });
        }
        let generation =
            DiskGeneration { count: handshake.disk_generation, start: handshake.start };
        let log_dir = LogDirId(u16::try_from(handshake.log_dir).ok()?);
        core.catalog
            .check_disk_generation(handshake.from, generation)
            .then(|| core.log_dirs.driver(log_dir).cloned())
            .flatten()
    };
    let me = millpond_runtime::NodeId(core.identity.node_id);
    let welcome = async |frame| {
        conn.push(PendingResponse::Ready {
            kind: Kind::Hello.into(),
            began: core.rt.mono(),
            frame,
        });
        Ok(())
    };
    let served = async {
        millpond_raft::accept(socket, welcome, buf, (core.identity.cluster_id, me), driver).await
    };
    let ended = async {
        while !core.lifecycle.is_stopping() && !conn.dead.get() {
            conn.wake_reader.wait().await;
        }
        Ok(())
    };
    match futures_lite::future::or(served, ended).await {
        Ok(()) => conn.kill(),
        Err(error) => {
            tracing::debug!(peer = %conn.peer, %error, "a connection of another node ended");
            // Linger so that the peer receives the error, if one was sent.
            if matches!(error, LinkError::Wire(_)) { conn.lingering.set(true) } else { conn.kill() }
        }
    }
}

/// Discards input until the client closes or [`LINGER`] expires.
async fn linger(frontend: &Frontend, conn: &Conn, socket: &mut impl ConnRead) {
    let rt = &frontend.core.rt;
    let mut thrown = BytesMut::with_capacity(LINGER_BYTES);
    let throw = async {
        while !conn.dead.get() {
            thrown.clear();
            thrown.reserve(LINGER_BYTES);
            match socket.recv(&mut thrown).await {
                Ok(n) if n > 0 => {}
                _ => return,
            }
        }
    };
    // Timing out is the usual outcome.
    let _ = millpond_runtime::rt::timeout(rt, LINGER, throw).await;
}
