//! The frontend: connections, framing and limits for the native, Kafka and MongoDB protocols, which
//! share the same ports.
//!
//! A connection is two tasks and a queue between them:
//!
//! ```text
//!   socket -> reader (parse, append) -> response queue -> writer (wait, execute, send) -> socket
//! ```
//!
//! The reader parses all frames of a read and appends produced batches, without a task per request.
//! The writer waits for the head of the queue (a sync, another core), executes deferred requests
//! (everything except produce) and sends all ready responses in one vectored write.
//!
//! Limits apply to connections per core, queued responses ([`conn`]), receive memory
//! ([`receive_buffer`]), and memory for forwarded batches, executing requests and responses
//! ([`millpond_node::config`]). The first frame, partial frames and stalled sends have deadlines,
//! which are shorter under memory pressure ([`timeouts`]).
//!
//! Modules, from the top down; each layer uses only those below it:
//!
//! - Tasks: [`reader`] with [`detect`], [`writer`], [`timeouts`].
//! - Protocols, which do not use each other: [`native`], [`kafka`], [`mongo`].
//! - Shared by the protocols: [`login`], [`authorization`], [`redact`], [`fetch`], [`catalog`],
//!   [`limits`].
//! - Connection state: [`receive_buffer`], [`overflow`], [`conn`], [`sasl`], [`fetch_session`],
//!   [`command`], [`signal`].

mod authorization;
mod catalog;
mod command;
mod conn;
mod detect;
mod fetch;
mod fetch_session;
mod kafka;
mod limits;
mod login;
mod mongo;
mod native;
mod overflow;
mod reader;
mod receive_buffer;
mod redact;
mod sasl;
mod signal;
mod timeouts;
mod writer;

use conn::{Conn, Protocol, Queued};
use millpond_metadata::quota::Direction;
use millpond_node::Core;
use millpond_resources::Pool;
use millpond_runtime::{
    AnyListener, Conn as _, ConnWrite as _, IoError, Listener, Nanos, Rt, Runtime, SchedulingClass,
    Socket,
};
use millpond_wire::{
    frame::{Flags, encode},
    messages::{Code, Failure, Kind},
};
use overflow::OverflowPool;
use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    net::SocketAddr,
    rc::Rc,
    sync::Arc,
    time::Duration,
};
use writer::Writer;

/// Delay after a failed accept, for example when file descriptors are exhausted.
const ACCEPT_RETRY: Duration = Duration::from_millis(100);
/// Poll interval while draining connections at shutdown.
const DRAIN_POLL: Duration = Duration::from_millis(5);

/// Connections allowed above the maximum while evicted ones are closing.
const CLOSING_MAX: usize = 16;

/// Maximum frame size before a required authentication, in bytes.
const UNAUTHENTICATED_FRAME_BYTES_MAX: usize = 64 * 1024;

/// Size of a frame's length prefix.
const LEN_BYTES: usize = 4;

/// The frontend of one core.
pub struct Frontend {
    core: Rc<Core>,
    conns: RefCell<BTreeMap<u64, Rc<Conn>>>,
    next_conn: Cell<u64>,
    /// The shared port and the per-core ports, for metadata responses.
    port: u16,
    ports: Arc<[u16]>,
    /// Maximum connections, and their maximum once the cluster is a region.
    connections_max: usize,
    connections_of_region_max: usize,
    /// Maximum frame size, in bytes, excluding the length prefix.
    frame_bytes_max: usize,
    /// Memory for receive buffers.
    receiving: Pool,
    /// Reserve for frames that do not fit in that pool, so that one can always complete.
    overflow: Rc<OverflowPool>,
    /// Memory for large queued requests.
    large_requests: Pool,
    /// Memory for MongoDB's commands.
    commands: mongo::CommandPools,
    /// Memory for Kafka fetch sessions.
    sessions: Pool,
    /// Memory accounting for unsent responses.
    queued: Rc<Queued>,
}

/// The sockets of a core, bound and not yet served.
pub struct Listeners {
    all: AnyListener,
    own: AnyListener,
    mongo: Option<AnyListener>,
}

impl Listeners {
    /// Binds a core's shared and dedicated sockets.
    ///
    /// The dedicated socket is exclusive, which detects a second server: both could bind the shared
    /// port and would split the clients.
    pub async fn bind(rt: &Runtime, all: SocketAddr, own: SocketAddr) -> Result<Self, IoError> {
        Ok(Self { all: rt.listen(all).await?, own: rt.listen_exclusive(own).await?, mongo: None })
    }

    /// Binds a further socket that all cores share, and that serves only MongoDB's protocol.
    ///
    /// Core 0 must call this first. It fails if another server listens there.
    pub async fn bind_mongo(&mut self, rt: &Runtime, at: SocketAddr) -> Result<(), IoError> {
        if rt.core().0 == 0 {
            drop(rt.listen_exclusive(at).await?);
        }
        self.mongo = Some(rt.listen(at).await?);
        Ok(())
    }

    /// Returns the shared port and the dedicated port.
    pub fn ports(&self) -> (u16, u16) {
        (self.all.local().port(), self.own.local().port())
    }
}

impl Frontend {
    /// Starts serving on a core's sockets. `ports` lists the dedicated ports of all cores.
    pub fn serve(core: &Rc<Core>, bound: Listeners, ports: Arc<[u16]>) -> Rc<Self> {
        let plan = &core.memory.plan();
        let connections_max = |lent_bytes| {
            core.config.connections_per_core(ports.len(), core.identity.log_dirs.into(), lent_bytes)
        };
        let frontend = Rc::new(Self {
            core: Rc::clone(core),
            conns: RefCell::default(),
            next_conn: Cell::new(0),
            port: bound.ports().0,
            connections_max: connections_max(0),
            connections_of_region_max: connections_max(plan.regions),
            ports,
            frame_bytes_max: plan.frame_bytes_max(),
            receiving: Pool::new(plan.receiving - plan.frame_bytes_max()),
            overflow: Rc::new(OverflowPool::new(plan.frame_bytes_max() + LEN_BYTES)),
            large_requests: Pool::new(plan.queued / 2),
            commands: mongo::CommandPools::new(plan.commands),
            sessions: Pool::new(plan.sessions),
            queued: Rc::new(Queued::new(plan.queued / 2)),
        });
        let mongo = bound.mongo.map(|listener| (listener, Some(Protocol::Mongo)));
        for (listener, protocol) in [(bound.all, None), (bound.own, None)].into_iter().chain(mongo)
        {
            let here = Rc::clone(&frontend);
            core.rt.spawn("accept", SchedulingClass::Serve, async move {
                here.accept(listener, protocol).await
            });
        }
        timeouts::start(&frontend);
        frontend
    }

    async fn accept(self: Rc<Self>, listener: AnyListener, protocol: Option<Protocol>) {
        while !self.core.lifecycle.is_stopping() {
            let stopping = async {
                self.core.shared.reached(|stage| *stage == millpond_node::Stage::Stopping).await;
                None
            };
            let accepted =
                futures_lite::future::or(stopping, async { Some(listener.accept().await) }).await;
            match accepted {
                None => return,
                Some(Ok(conn)) => self.add_connection(conn, protocol),
                Some(Err(error)) => {
                    tracing::warn!(
                        core = self.core.id().0, %error,
                        "a connection could not be accepted"
                    );
                    self.core.rt.sleep(ACCEPT_RETRY).await;
                }
            }
        }
    }

    fn connections_max(&self) -> usize {
        match self.core.this_region() {
            Some(_) => self.connections_of_region_max,
            None => self.connections_max,
        }
    }

    fn add_connection(self: &Rc<Self>, socket: Socket, protocol: Option<Protocol>) {
        let peer = socket.peer();
        if self.conns.borrow().len() >= self.connections_max()
            && !self.close_oldest_unauthenticated()
        {
            self.core.counters.borrow_mut().connections_refused += 1;
            if protocol == Some(Protocol::Mongo) {
                return;
            }
            let message = format!(
                "this core has reached its limit of {} connections",
                self.connections_max()
            );
            let failure = Failure::new(
                Code::Overloaded,
                message,
                "close some, connect to another core, or give the server more --memory",
            )
            .retry_after(1_000);
            let (read, mut write) = socket.split();
            self.core.rt.spawn("refuse", SchedulingClass::Serve, async move {
                // It is small and the socket is new: this does not wait.
                let _ = write.send(&[encode(Kind::Hello, Flags::FAILURE, 0, &failure, 0)]).await;
                write.shutdown();
                drop(read);
            });
            return;
        }
        let id = self.next_conn.replace(self.next_conn.get() + 1);
        let conn = Rc::new(Conn::new(id, peer, self.core.rt.mono(), Rc::clone(&self.queued)));
        self.conns.borrow_mut().insert(id, Rc::clone(&conn));
        {
            let mut counters = self.core.counters.borrow_mut();
            counters.connections += 1;
            counters.connections_accepted += 1;
        }
        let (frontend, shared) = (Rc::clone(self), Rc::clone(&conn));
        // Boxed, because the future is moved several times and each location reserves its full
        // size.
        let reading = Box::pin(async move {
            match frontend.open(&shared, socket).await {
                Some(socket) => {
                    let (read, write) = socket.split();
                    frontend.spawn_writer(Rc::clone(&shared), Writer::new(write));
                    reader::run(&frontend, &shared, read, protocol).await;
                }
                // No writer task was started; count it as ended.
                None => frontend.task_ended(&shared),
            }
            frontend.task_ended(&shared);
        });
        self.core.rt.spawn("read", SchedulingClass::Serve, reading);
    }

    /// Evicts the oldest connection that has sent no valid request or has not completed a required
    /// authentication, so that such connections cannot lock out others. Returns false if there is
    /// none or too many are already closing.
    fn close_oldest_unauthenticated(&self) -> bool {
        let conns = self.conns.borrow();
        if conns.len() >= self.connections_max() + CLOSING_MAX {
            return false;
        }
        let oldest = conns.values().find(|conn| {
            !conn.dead.get() && (!conn.handshake_done.get() || self.needs_authentication(conn))
        });
        if let Some(conn) = oldest {
            self.core.counters.borrow_mut().connections_refused += 1;
            conn.kill();
        }
        oldest.is_some()
    }

    /// Performs the TLS handshake, if configured. Returns `None` on failure, timeout or shutdown.
    async fn open(&self, conn: &Conn, socket: Socket) -> Option<Socket> {
        let opened = async { Some(socket.open().await) };
        let ended = async {
            while !self.core.lifecycle.is_stopping() && !conn.dead.get() {
                conn.wake_reader.wait().await;
            }
            None
        };
        match futures_lite::future::or(opened, ended).await? {
            Ok(socket) => {
                conn.transport_security.set(socket.transport_security());
                let Some(name) = socket.name() else { return Some(socket) };
                if let Some(user) = self.core.config.security.principals.user(&name) {
                    conn.set_user(&user);
                    return Some(socket);
                }
                self.core.counters.borrow_mut().logins_refused += 1;
                tracing::info!(
                    peer = %conn.peer, name = &*name,
                    "closing connection: no principal rule matches the name in its certificate"
                );
                None
            }
            Err(error) => {
                self.core.counters.borrow_mut().connections_refused += 1;
                tracing::info!(
                    peer = %conn.peer, %error,
                    "closing connection: TLS handshake failed"
                );
                None
            }
        }
    }

    /// Spawns the writer task in the writer's current scheduling class.
    fn spawn_writer(
        self: &Rc<Self>,
        conn: Rc<Conn>,
        writer: Writer<<Socket as millpond_runtime::Conn>::Write>,
    ) {
        let (frontend, class) = (Rc::clone(self), writer.class());
        let writing = Box::pin(async move {
            match writer::run(&frontend, &conn, writer).await {
                Some(writer) => frontend.spawn_writer(conn, writer),
                None => frontend.task_ended(&conn),
            }
        });
        self.core.rt.spawn("write", class, writing);
    }

    /// Returns the id of a connection within the node. Some of MongoDB's drivers read it as a
    /// positive 32-bit number.
    fn connection_id(&self, conn: &Conn) -> u64 {
        (conn.id * self.core.cores() as u64 + u64::from(self.core.id().0)) % i32::MAX as u64 + 1
    }

    /// Whether the client must still authenticate before it is served.
    fn needs_authentication(&self, conn: &Conn) -> bool {
        self.core.config.authenticate && !conn.is_authenticated()
    }

    /// Maximum frame size for this client, in bytes, excluding the length prefix.
    fn frame_bytes_max_of(&self, conn: &Conn) -> usize {
        if self.needs_authentication(conn) {
            UNAUTHENTICATED_FRAME_BYTES_MAX.min(self.frame_bytes_max)
        } else {
            self.frame_bytes_max
        }
    }

    /// Charges bytes to the client's quota and pauses reading if it is exceeded. Returns the
    /// throttle time in ms.
    fn charge(&self, conn: &Conn, now: Nanos, direction: Direction, bytes: u64) -> u32 {
        let principal = conn.principal.borrow();
        let entity =
            (principal.strip_prefix("User:").unwrap_or(&principal), &**conn.client_id.borrow());
        let throttle_ms = self.core.quotas.borrow_mut().charge(now, entity, direction, bytes);
        conn.throttle(now, throttle_ms);
        self.core.counters.borrow_mut().throttled_ms += u64::from(throttle_ms);
        throttle_ms
    }

    /// Records the end of one of a connection's two tasks and removes the connection after both.
    fn task_ended(&self, conn: &Conn) {
        if conn.one_task_ended() {
            self.conns.borrow_mut().remove(&conn.id);
            self.core.activity.disconnect(self.connection_id(conn));
            self.core.counters.borrow_mut().connections -= 1;
        }
    }

    /// Memory held by connections and their requests, in bytes; zero once all are closed.
    #[must_use]
    pub fn memory_used(&self) -> u64 {
        let here = self.receiving.used()
            + self.large_requests.used()
            + self.commands.used()
            + self.overflow.used()
            + self.queued.used()
            + self.sessions.used();
        here as u64 + self.core.memory.used()
    }

    /// Connections that are open.
    #[must_use]
    pub fn connections(&self) -> usize {
        self.conns.borrow().len()
    }

    /// Waits up to `wait` for accepted requests to complete. Returns true if all did.
    pub async fn drain(&self, wait: Duration) -> bool {
        self.conns.borrow().values().for_each(|conn| conn.wake_reader.set());
        let until = self.core.rt.mono() + wait.as_nanos() as u64;
        while !self.conns.borrow().is_empty() {
            if self.core.rt.mono() >= until {
                self.conns.borrow().values().for_each(|conn| conn.kill());
                return false;
            }
            self.core.rt.sleep(DRAIN_POLL).await;
        }
        true
    }
}
