//! The calling end of call links. A call opens its link if that is missing or broken.

use crate::{
    CALL_BYTES, CallClass,
    channel::{BODY_BYTES_MAX, Channel, HEARTBEAT_ID, Inbox, Message},
    handshake,
};
use bytes::{Bytes, BytesMut};
use futures_lite::future::or;
use millpond_resources::Pool;
use millpond_runtime::{
    Conn, ConnRead, ConnWrite, FxHashMap, NodeId, Rt, Runtime, SchedulingClass, rt::timeout,
};
use std::{
    cell::{Cell, OnceCell, RefCell},
    collections::BTreeMap,
    convert::Infallible,
    net::SocketAddr,
    rc::Rc,
    time::Duration,
};
use tokio::sync::{Notify, oneshot};

/// Timeout of connecting, and of the handshake.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// The core of a node that owns a log directory. Core N owns directory N.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Destination {
    /// The called node.
    pub node: NodeId,
    /// The number of the log directory.
    pub log_dir: u16,
}

/// A call got no response.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("no response from node {node}: {why}")]
pub struct CallError {
    /// The called node.
    pub node: NodeId,
    /// The cause, for messages.
    pub why: String,
    /// Whether the node may have executed the request.
    pub was_sent: bool,
}

/// The call links of a core.
pub struct Links {
    cluster: u64,
    links: RefCell<BTreeMap<(Destination, CallClass), Rc<Link>>>,
    responses: Rc<Pool>,
    opened: Cell<u64>,
}

impl Links {
    /// Creates links that stop reading while the callers hold `response_bytes` of responses.
    pub fn new(cluster: u64, response_bytes: usize) -> Self {
        let responses = Rc::new(Pool::new(response_bytes));
        Self { cluster, links: RefCell::default(), responses, opened: Cell::new(0) }
    }

    /// The number of links that were ever opened.
    pub fn opened(&self) -> u64 {
        self.opened.get()
    }

    /// Returns the node of each open link, and the number of calls that wait on it.
    pub fn open(&self) -> Vec<(NodeId, usize)> {
        let links = self.links.borrow();
        let open = links.iter().filter(|(_, link)| link.broken.get().is_none());
        open.map(|((to, _), link)| (to.node, link.waiting.borrow().len())).collect()
    }

    /// Closes the links to these nodes. Their calls fail, and the next call opens a new link.
    pub fn close(&self, nodes: &[NodeId]) {
        for (_, link) in self.links.borrow().iter().filter(|((to, _), _)| nodes.contains(&to.node))
        {
            link.close.notify_one();
        }
    }

    /// Sends a request and waits for its response for as long as the link lives. `address` is only
    /// used to open a link. Dropping the future withdraws a request that is still queued.
    pub async fn call(
        &self,
        rt: &Runtime,
        to: Destination,
        class: CallClass,
        address: impl FnOnce() -> Option<SocketAddr>,
        body: Bytes,
    ) -> Result<Message, CallError> {
        let failed = |why: &str, was_sent| CallError { node: to.node, why: why.into(), was_sent };
        if body.len() > BODY_BYTES_MAX {
            return Err(failed("the request is too large", false));
        }
        let link =
            self.link(rt, to, class, address).ok_or_else(|| failed("it has no address", false))?;
        let (sender, response) = oneshot::channel();
        let id = link.last_id.get() + 1;
        link.last_id.set(id);
        link.waiting.borrow_mut().insert(id, sender);
        link.channel.push(Message { id, body, permit: None });
        let _cancel = Cancel { link: &link, id };
        response.await.map_err(|_| {
            failed(link.broken.get().map_or("", String::as_str), !link.channel.withdraw(id))
        })
    }

    fn link(
        &self,
        rt: &Runtime,
        to: Destination,
        class: CallClass,
        address: impl FnOnce() -> Option<SocketAddr>,
    ) -> Option<Rc<Link>> {
        let mut links = self.links.borrow_mut();
        if let Some(link) = links.get(&(to, class)).filter(|link| link.broken.get().is_none()) {
            return Some(Rc::clone(link));
        }
        links.retain(|_, link| link.broken.get().is_none());
        let (at, handshake) = (address()?, handshake(self.cluster, to.node, class).into());
        let link = Rc::clone(links.entry((to, class)).or_default());
        let (running, pool, runtime) = (Rc::clone(&link), Rc::clone(&self.responses), rt.clone());
        drop(links);
        self.opened.set(self.opened.get() + 1);
        rt.spawn("call link", SchedulingClass::Serve, async move {
            let closed = async {
                running.close.notified().await;
                Err("it was closed on request".to_owned())
            };
            let Err(why) = or(Box::pin(running.run(&runtime, at, handshake, &pool)), closed).await;
            tracing::debug!(node = to.node.0, why, "call link closed");
            running.broken.get_or_init(|| why);
            running.waiting.take();
        });
        Some(link)
    }
}

#[derive(Default)]
struct Link {
    channel: Channel,
    last_id: Cell<u64>,
    waiting: RefCell<FxHashMap<u64, oneshot::Sender<Message>>>,
    close: Notify,
    /// Why the link has ended.
    broken: OnceCell<String>,
}

impl Link {
    async fn run(
        &self,
        rt: &Runtime,
        at: SocketAddr,
        handshake: Bytes,
        pool: &Pool,
    ) -> Result<Infallible, String> {
        let dialled = timeout(rt, CONNECT_TIMEOUT, rt.dial(at)).await.map_err(|e| e.to_string())?;
        let (mut read, mut write) = dialled.map_err(|e| e.to_string())?.split();
        let mut inbox = Inbox::new(&self.channel, &mut read, BytesMut::new());
        let first = timeout(rt, CONNECT_TIMEOUT, async {
            write.send(&[handshake]).await.map_err(|e| e.to_string())?;
            inbox.any_head().await
        });
        if first.await.map_err(|e| e.to_string())??.id != HEARTBEAT_ID {
            return Err("it refused the handshake".into());
        }
        let sending = or(self.channel.send_to(&mut write), self.channel.keep_alive(rt));
        or(self.receive(rt, inbox, pool), async { Err(sending.await) }).await
    }

    async fn receive(
        &self,
        rt: &Runtime,
        mut inbox: Inbox<'_, impl ConnRead>,
        pool: &Pool,
    ) -> Result<Infallible, String> {
        loop {
            let head = inbox.next_head().await?;
            let permit = match head.body_bytes {
                ..=CALL_BYTES => None,
                bytes => Some(pool.take(bytes).await),
            };
            let body = inbox.bytes(head.body_bytes).await?;
            if let Some(caller) = self.waiting.borrow_mut().remove(&head.id) {
                // A caller that stops waiting removes its entry.
                let _ = caller.send(Message { id: head.id, body, permit });
            }
            rt.yield_if_needed().await;
        }
    }
}

/// Forgets a call whose caller stops waiting.
struct Cancel<'a> {
    link: &'a Link,
    id: u64,
}

impl Drop for Cancel<'_> {
    fn drop(&mut self) {
        if self.link.waiting.borrow_mut().remove(&self.id).is_some() {
            self.link.channel.withdraw(self.id);
        }
    }
}
