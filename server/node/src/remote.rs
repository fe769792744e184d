//! Requests to other nodes over the native protocol: forwarded client requests and internal RPCs.
//!
//! A core opens a few connections to each peer on demand. Responses arrive in request order, so
//! several connections limit head-of-line blocking. A broken connection fails all its pending
//! requests, and the next request opens a new one.

use crate::core::Core;
use bytes::{Bytes, BytesMut};
use millpond_runtime::{
    Conn as _, NodeId, Rt, SchedulingClass, limits::FRAME_BYTES_MAX, rt::timeout,
};
use millpond_wire::{
    VERSION,
    frame::{Decoder, Flags, Frame, encode, encode_as_is},
    messages::{Code, Failure, Hello, Kind, Welcome},
};
use prost::Message;
use std::{
    cell::{Cell, RefCell},
    collections::VecDeque,
    net::SocketAddr,
    rc::Rc,
    time::Duration,
};
use tokio::sync::{Notify, oneshot};

/// Connections of a core to one node.
const CONNECTIONS: usize = 4;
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
pub struct Remote {
    /// Response channels, in request order.
    waiting: RefCell<VecDeque<oneshot::Sender<Response>>>,
    out: RefCell<BytesMut>,
    wake: Notify,
    dead: Cell<bool>,
    next: Cell<u64>,
}

impl Remote {
    fn fail(&self, failure: &Failure) {
        self.dead.set(true);
        for waiting in self.waiting.borrow_mut().drain(..) {
            // The caller may have dropped the receiver.
            let _ = waiting.send(Err(failure.clone()));
        }
    }
}

fn unreachable(node: NodeId, why: impl std::fmt::Display) -> Failure {
    Failure::new(Code::Unavailable, format!("node {node} is unreachable: {why}"), "retry")
        .retry_after(100)
}

impl<R: Rt> Core<R> {
    /// Sends a request to a peer, which does not forward it. A request that gets no response may
    /// still have taken effect.
    pub async fn call_node<M: Message + Default>(
        self: &Rc<Self>,
        node: NodeId,
        kind: Kind,
        request: &impl Message,
    ) -> Result<M, Failure> {
        let frame = self.forward_request(node, kind, &request.encode_to_vec()).await?;
        let malformed = |e: millpond_wire::frame::FrameError| {
            Failure::new(Code::Internal, e.to_string(), "report this as a bug")
        };
        if frame.flags.is_failure() {
            return Err(frame.message::<Failure>().map_err(malformed)?);
        }
        frame.message().map_err(malformed)
    }

    /// Returns the local result or, if that is a redirect, retries on the named leader. For callers
    /// that cannot follow redirects themselves.
    pub async fn or_forward<M: Message + Default>(
        self: &Rc<Self>,
        kind: Kind,
        request: &impl Message,
        local: Result<M, Failure>,
    ) -> Result<M, Failure> {
        match local {
            Err(refused)
                if refused.code() == Code::NotOwner
                    && ![0, self.identity.node_id].contains(&refused.node_id) =>
            {
                self.call_node(NodeId(refused.node_id), kind, request).await
            }
            local => local,
        }
    }

    /// Forwards an encoded request to a peer and returns its response frame, which may hold a
    /// failure.
    pub async fn forward_request(
        self: &Rc<Self>,
        node: NodeId,
        kind: Kind,
        meta: &[u8],
    ) -> Response {
        let remote = self.remote_to(node)?;
        let (reply_tx, reply_rx) = oneshot::channel();
        if remote.waiting.borrow().len() >= WAITING_MAX {
            return Err(unreachable(node, "too many pending requests"));
        }
        remote.waiting.borrow_mut().push_back(reply_tx);
        let number = remote.next.replace(remote.next.get() + 1);
        encode_as_is(&mut remote.out.borrow_mut(), kind, Flags::REQUEST, number, meta);
        remote.wake.notify_one();
        match timeout(&self.rt, REQUEST_TIMEOUT, reply_rx).await {
            Ok(response) => {
                response.unwrap_or_else(|_| Err(unreachable(node, "the connection is gone")))
            }
            Err(late) => {
                remote.fail(&outcome_unknown(node, late));
                remote.wake.notify_one();
                Err(outcome_unknown(node, late))
            }
        }
    }

    /// Number of open or opening request connections to a peer.
    pub(crate) fn connections_to(&self, node: NodeId) -> usize {
        self.cluster
            .remotes
            .borrow()
            .get(&node)
            .map_or(0, |all| all.iter().filter(|remote| !remote.dead.get()).count())
    }

    fn remote_to(self: &Rc<Self>, node: NodeId) -> Result<Rc<Remote>, Failure> {
        let at = self
            .peer_address(node, 0)
            .ok_or_else(|| unreachable(node, "its address is unknown"))?;
        let mut remotes = self.cluster.remotes.borrow_mut();
        let all = remotes.entry(node).or_default();
        all.retain(|remote| !remote.dead.get());
        if all.len() < CONNECTIONS && all.iter().all(|remote| !remote.waiting.borrow().is_empty()) {
            let remote = Rc::new(Remote::default());
            all.push(Rc::clone(&remote));
            self.connect(node, at, &remote);
            return Ok(remote);
        }
        let best = all.iter().min_by_key(|remote| remote.waiting.borrow().len());
        best.cloned().ok_or_else(|| unreachable(node, "there is no connection"))
    }

    fn connect(self: &Rc<Self>, node: NodeId, at: SocketAddr, remote: &Rc<Remote>) {
        let (core, remote) = (Rc::clone(self), Rc::clone(remote));
        self.rt.spawn("peer connection", SchedulingClass::Serve, async move {
            let hello = Hello { from_node: core.identity.node_id, ..hello() };
            let establish = async |conn: R::Conn| {
                let (mut read, mut write) = conn.split();
                let mut buf = BytesMut::new();
                let welcome = handshake(&mut read, &mut write, &mut buf, &hello).await?;
                if (welcome.cluster_id != core.identity.cluster()) || welcome.node_id != node.0 {
                    return Err(format!(
                        "found node {} of cluster {} at {at}",
                        welcome.node_id, welcome.cluster_id
                    ));
                }
                Ok((read, write, buf))
            };
            let dialled = timeout(&core.rt, CONNECT_TIMEOUT, async {
                let conn = core.rt.dial(at).await.map_err(|e| e.to_string())?;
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
