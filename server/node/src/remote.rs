//! A connection to another node over the native protocol, for forwarded client requests and
//! internal RPCs.
//!
//! Responses arrive in request order. A broken connection fails all its pending requests.

use crate::shared::Identity;
use bytes::{Bytes, BytesMut};
use millpond_runtime::{
    Conn as _, NodeId, Rt, Runtime, SchedulingClass, Socket, limits::FRAME_BYTES_MAX, rt::timeout,
};
use millpond_wire::{
    VERSION,
    frame::{Decoder, Flags, Frame, encode, encode_as_is},
    messages::{Code, Failure, Hello, Kind, Welcome},
};
use std::{
    cell::{Cell, RefCell},
    collections::VecDeque,
    net::SocketAddr,
    rc::Rc,
    time::Duration,
};
use tokio::sync::{Notify, oneshot};

/// Maximum pending requests per connection.
const WAITING_MAX: usize = 4_096;
/// Timeout for connecting, including the handshake.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout of a request; its connection is closed when it expires.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(20);
/// Bytes read at a time.
const READ_BYTES: usize = 64 * 1024;

type Response = Result<Frame, Failure>;

/// One connection to another node.
#[derive(Default)]
pub(crate) struct Remote {
    /// Response channels, in request order.
    waiting: RefCell<VecDeque<oneshot::Sender<Response>>>,
    out: RefCell<BytesMut>,
    wake: Notify,
    dead: Cell<bool>,
    next: Cell<u64>,
}

impl Remote {
    /// Spawns the task that connects to `node` and then sends and receives.
    pub(crate) fn connect(
        self: &Rc<Self>,
        spawner: &Runtime,
        identity: Identity,
        node: NodeId,
        at: SocketAddr,
    ) {
        let (rt, remote) = (spawner.clone(), Rc::clone(self));
        spawner.spawn("peer connection", SchedulingClass::Serve, async move {
            let hello = Hello { from_node: identity.node_id, ..hello() };
            let establish = async |conn: Socket| {
                let (mut read, mut write) = conn.split();
                let mut buf = BytesMut::new();
                let welcome = handshake(&mut read, &mut write, &mut buf, &hello).await?;
                if (welcome.cluster_id != identity.cluster()) || welcome.node_id != node.0 {
                    return Err(format!(
                        "found node {} of cluster {} at {at}",
                        welcome.node_id, welcome.cluster_id
                    ));
                }
                Ok((read, write, buf))
            };
            let dialled = timeout(&rt, CONNECT_TIMEOUT, async {
                let conn = rt.dial(at).await.map_err(|e| e.to_string())?;
                establish(conn).await
            });
            match dialled.await.map_err(|late| late.to_string()).and_then(|done| done) {
                // Nothing was sent.
                Err(why) => remote.fail(&unreachable(node, why)),
                Ok((read, write, buf)) => {
                    let why =
                        futures_lite::future::or(send(&remote, write), receive(&remote, read, buf))
                            .await;
                    remote.fail(&outcome_unknown(node, why));
                }
            }
        });
    }

    /// Sends an encoded request and waits for its response.
    pub(crate) async fn request(
        &self,
        rt: &Runtime,
        node: NodeId,
        kind: Kind,
        meta: &[u8],
    ) -> Response {
        let (reply_tx, reply_rx) = oneshot::channel();
        if self.waiting.borrow().len() >= WAITING_MAX {
            return Err(unreachable(node, "too many pending requests"));
        }
        self.waiting.borrow_mut().push_back(reply_tx);
        let number = self.next.replace(self.next.get() + 1);
        encode_as_is(&mut self.out.borrow_mut(), kind, Flags::REQUEST, number, meta);
        self.wake.notify_one();
        match timeout(rt, REQUEST_TIMEOUT, reply_rx).await {
            Ok(response) => {
                response.unwrap_or_else(|_| Err(unreachable(node, "the connection is gone")))
            }
            Err(late) => {
                self.fail(&outcome_unknown(node, late));
                self.wake.notify_one();
                Err(outcome_unknown(node, late))
            }
        }
    }

    /// Number of requests that wait for a response.
    pub(crate) fn pending(&self) -> usize {
        self.waiting.borrow().len()
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.dead.get()
    }

    fn fail(&self, failure: &Failure) {
        self.dead.set(true);
        for waiting in self.waiting.borrow_mut().drain(..) {
            // The caller may have dropped the receiver.
            let _ = waiting.send(Err(failure.clone()));
        }
    }
}

/// Builds the failure for a request that was not sent.
pub(crate) fn unreachable(node: NodeId, why: impl std::fmt::Display) -> Failure {
    Failure::new(Code::Unavailable, format!("node {node} is unreachable: {why}"), "retry")
        .retry_after(100)
}

/// Builds the failure for a request that was sent but got no response.
fn outcome_unknown(node: NodeId, why: impl std::fmt::Display) -> Failure {
    let message = format!("no response from node {node}: {why}");
    Failure::new(Code::MaybeDone, message, "check whether the request took effect, and retry")
        .retry_after(100)
}

/// Builds the handshake request for this protocol version.
pub fn hello() -> Hello {
    Hello {
        version_min: VERSION,
        version_max: VERSION,
        client_id: "millpond-node".into(),
        software: concat!("millpond ", env!("CARGO_PKG_VERSION")).into(),
        from_node: 0,
    }
}

/// Performs the handshake on a new connection.
pub async fn handshake(
    read: &mut impl millpond_runtime::ConnRead,
    write: &mut impl millpond_runtime::ConnWrite,
    buf: &mut BytesMut,
    hello: &Hello,
) -> Result<Welcome, String> {
    write
        .send(&[encode(Kind::Hello, Flags::REQUEST, 0, hello, 0)])
        .await
        .map_err(|e| e.to_string())?;
    let frame = read_frame(read, buf).await?;
    if frame.flags.is_failure() {
        return Err(frame
            .message::<Failure>()
            .map_or_else(|e| e.to_string(), |failure| failure.message));
    }
    frame.message().map_err(|e| e.to_string())
}

/// Reads the next complete frame.
pub async fn read_frame(
    read: &mut impl millpond_runtime::ConnRead,
    buf: &mut BytesMut,
) -> Result<Frame, String> {
    let decoder = Decoder { frame_bytes_max: FRAME_BYTES_MAX };
    loop {
        if let Some(frame) = decoder.decode(buf).map_err(|e| e.to_string())? {
            return Ok(frame);
        }
        buf.reserve(READ_BYTES);
        if read.recv(buf).await.map_err(|e| e.to_string())? == 0 {
            return Err("the connection ended".into());
        }
    }
}

async fn send(remote: &Remote, mut write: impl millpond_runtime::ConnWrite) -> String {
    loop {
        if remote.dead.get() {
            return "the connection was closed after a timeout".into();
        }
        let out: Bytes = remote.out.borrow_mut().split().freeze();
        if out.is_empty() {
            remote.wake.notified().await;
        } else if let Err(error) = write.send(&[out]).await {
            return error.to_string();
        }
    }
}

async fn receive(
    remote: &Remote,
    mut read: impl millpond_runtime::ConnRead,
    mut buf: BytesMut,
) -> String {
    loop {
        match read_frame(&mut read, &mut buf).await {
            Err(why) => return why,
            Ok(frame) => {
                let waiting = remote.waiting.borrow_mut().pop_front();
                let Some(waiting) = waiting else { return "unexpected response".into() };
                // The caller may have dropped the receiver.
                let _ = waiting.send(Ok(frame));
            }
        }
    }
}
