//! State shared by a connection's reader and writer: the response queue and the timestamps for
//! timeouts.
//!
//! A queued response holds memory until it is sent. Reading pauses at any of three limits:
//! responses per connection, bytes per connection, and bytes of all connections on the core
//! ([`Queued`]).
//!
//! One response is always admitted, so every connection makes progress. It is small, because a
//! request above [`LONG_BYTES`] acquires its own permit. That permit is acquired only once no
//! deferred request is ahead, so its holder executes soon.

use crate::{
    Frontend, command::Command, fetch_session::Session, limits::CLIENT_ID_BYTES_MAX, sasl::Login,
    signal::Signal,
};
use bytes::Bytes;
use millpond_calls::Channel;
use millpond_kafka::Request;
use millpond_node::produce::{Attempts, Outcome};
use millpond_partition::{NodeError, Produced};
use millpond_resources::{MemoryPermit, plan::FETCH_BYTES_MAX};
use millpond_router::Presence;
use millpond_runtime::{Nanos, TransportSecurity};
use millpond_telemetry::metrics::RequestKind;
use millpond_wire::messages::Kind;
use std::{
    cell::{Cell, RefCell},
    collections::VecDeque,
    net::SocketAddr,
    rc::Rc,
};

/// Maximum unsent responses per connection; reading pauses at the limit.
pub(crate) const RESPONSES_MAX: usize = 1024;

/// Maximum memory of a connection's unsent responses, in bytes; reading pauses at the limit.
pub(crate) const QUEUED_BYTES_MAX: usize = 128 * 1024;

/// Size above which a queued message needs its own memory permit, in bytes.
pub(crate) const LONG_BYTES: usize = 4 * 1024;

/// Memory overhead per queued response, in bytes.
const RESPONSE_OVERHEAD_BYTES: usize = 256;
/// Kafka's principal for unauthenticated clients.
pub(crate) const ANONYMOUS: &str = "User:ANONYMOUS";
/// Memory charged per produced batch until the response is sent, in bytes.
pub(crate) const OUTCOME_BYTES: usize = 512;

/// Initial fetch response limit of a connection, in bytes. It grows with the client's observed
/// throughput.
pub(crate) const FETCH_BYTES_FIRST: usize = 64 * 1024;
/// Send time below which the fetch limit grows, in ns.
const QUICK_NS: Nanos = 100_000_000;
/// Send time above which the fetch limit shrinks, in ns.
const SLOW_NS: Nanos = 1_000_000_000;

/// Memory accounting for the queued responses of all connections on a core.
#[derive(Debug)]
pub(crate) struct Queued {
    bytes: Cell<usize>,
    max: usize,
}

impl Queued {
    /// Creates a budget of about `max` bytes; each connection may exceed it by one response.
    pub(crate) fn new(max: usize) -> Self {
        Self { bytes: Cell::new(0), max }
    }

    /// Bytes in use.
    pub(crate) fn used(&self) -> usize {
        self.bytes.get()
    }
}

/// A connection's protocol, detected from its first bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Protocol {
    /// The native protocol.
    Native,
    /// The Kafka protocol.
    Kafka,
    /// MongoDB's protocol.
    Mongo,
}

/// A request that executes when it reaches the head of the queue.
pub(crate) enum DeferredRequest {
    /// A native request.
    Native {
        /// Correlation id.
        correlation: u64,
        /// Request kind.
        kind: Kind,
        /// The message, still to be decoded.
        meta: Bytes,
    },
    /// A Kafka request whose body is not decoded yet.
    Kafka(Box<Request>),
    /// A command on documents that is not decoded yet.
    Command(Box<Command>),
}

/// Protocol-specific data needed to encode a produce response.
pub(crate) enum ProduceContext {
    /// The native protocol.
    Native {
        /// The kind of the request.
        kind: Kind,
        /// Correlation id.
        correlation: u64,
        /// Throttle time imposed by the client's quota.
        throttle_ms: u32,
    },
    /// The Kafka protocol.
    Kafka(EncodeProduceResponse),
}

/// Encodes a response frame from the results of the batches, in request order.
type EncodeProduceResponse =
    Box<dyn FnOnce(&Frontend, &[Result<Produced, NodeError>]) -> Vec<Bytes>>;

/// An entry of the response queue.
pub(crate) enum PendingResponse {
    /// An encoded response.
    Ready {
        /// Request kind.
        kind: RequestKind,
        /// When the request was fully received.
        began: Nanos,
        /// The frame.
        frame: Bytes,
    },
    /// Batches that were appended, or are on their way.
    Produced {
        /// Data for encoding the response.
        context: ProduceContext,
        /// When the request was fully received.
        began: Nanos,
        /// One per batch; mostly one.
        outcomes: Outcomes,
        /// Memory permit, if the request has many batches.
        permit: Option<MemoryPermit>,
    },
    /// Kafka batches with `acks=0` on their way to another core. Nothing is sent for them, but a
    /// failure closes the connection.
    Unacknowledged {
        /// One per batch.
        outcomes: Vec<Outcome>,
        /// Memory permit, if the request has many batches.
        permit: Option<MemoryPermit>,
    },
    /// The connection is a call link: from now on the writer sends the messages of this channel.
    CallLink(Rc<Channel>),
    /// A request that has not executed yet.
    Deferred {
        /// The request.
        request: DeferredRequest,
        /// When the request was fully received.
        began: Nanos,
        /// Memory permit, if the request is large.
        permit: Option<MemoryPermit>,
    },
}

impl DeferredRequest {
    /// Bytes of the message.
    pub(crate) fn bytes(&self) -> usize {
        match self {
            Self::Native { meta, .. } => meta.len(),
            Self::Kafka(request) => request.body.len(),
            // A long message is charged as part of the receive buffer.
            Self::Command(command) => command.received_bytes().min(LONG_BYTES),
        }
    }
}

impl PendingResponse {
    /// Memory charged for this entry, in bytes.
    fn cost(&self) -> usize {
        let more = match self {
            Self::Ready { frame, .. } => frame.len(),
            Self::Produced { outcomes, permit: None, .. } => outcomes.len() * OUTCOME_BYTES,
            Self::Deferred { request, permit: None, .. } => request.bytes(),
            Self::Unacknowledged { outcomes, permit: None } => outcomes.len() * OUTCOME_BYTES,
            Self::Produced { .. }
            | Self::Unacknowledged { .. }
            | Self::Deferred { .. }
            | Self::CallLink(_) => 0,
        };
        RESPONSE_OVERHEAD_BYTES + more
    }
}

/// The outcomes of a produce request, one per batch.
pub(crate) enum Outcomes {
    /// A single batch: the common case.
    One(Outcome),
    /// In the order of the batches.
    Many(Vec<Outcome>),
}

impl Outcomes {
    /// Converts the result of each batch with `convert`. The outcomes must be ready.
    pub(crate) fn into_results<T>(
        self,
        convert: impl Fn(Result<Produced, NodeError>) -> T,
    ) -> Vec<T> {
        match self {
            Self::One(one) => vec![convert(one.into_result())],
            Self::Many(many) => many.into_iter().map(Outcome::into_result).map(convert).collect(),
        }
    }

    fn len(&self) -> usize {
        match self {
            Self::One(_) => 1,
            Self::Many(many) => many.len(),
        }
    }

    pub(crate) fn each(&mut self) -> &mut [Outcome] {
        match self {
            Self::One(one) => std::slice::from_mut(one),
            Self::Many(many) => many,
        }
    }

    pub(crate) fn is_ready(&self) -> bool {
        match self {
            Self::One(one) => one.is_ready(),
            Self::Many(many) => many.iter().all(Outcome::is_ready),
        }
    }
}

/// State shared by a connection's reader and writer tasks. Timestamps are monotonic; 0 means unset.
pub(crate) struct Conn {
    pub(crate) id: u64,
    pub(crate) peer: SocketAddr,
    /// Transport security and certificate kind, set once the connection is open.
    pub(crate) transport_security: Cell<TransportSecurity>,
    /// Authentication progress.
    pub(crate) login: RefCell<Login>,
    /// Whether SASL ends with an empty round, as with older MongoDB drivers.
    pub(crate) sasl_empty_round: Cell<bool>,
    /// When the last MongoDB `hello` arrived.
    pub(crate) heartbeat: Cell<Nanos>,
    /// The principal; `User:ANONYMOUS` if unauthenticated.
    pub(crate) principal: RefCell<Rc<str>>,
    /// Tells the transactions that have used the connection when it has closed.
    pub(crate) presence: Presence,
    /// When it was accepted.
    pub(crate) opened: Nanos,
    /// Whether a valid first request has been received.
    pub(crate) handshake_done: Cell<bool>,
    /// The peer's node id from its `Hello`; 0 for a client.
    pub(crate) from_node: Cell<u64>,
    /// Kafka fetch session, if any. Taken out while a fetch executes.
    pub(crate) session: RefCell<Option<Session>>,
    /// The last batches of its idempotent producers.
    pub(crate) attempts: Attempts,
    /// From the `Hello`.
    pub(crate) client_id: RefCell<Rc<str>>,
    pub(crate) responses: RefCell<VecDeque<PendingResponse>>,
    /// Memory of responses that are queued, being built or being sent, in bytes.
    cost: Cell<usize>,
    /// Deferred requests that are queued or being carried out.
    deferred: Cell<usize>,
    /// The part of `cost` that has been dequeued but not sent yet.
    cost_dequeued: Cell<usize>,
    queued: Rc<Queued>,
    /// Size limit of the next fetch response, in bytes.
    fetch_bytes: Cell<usize>,
    /// When the reader started waiting for queue capacity.
    pub(crate) blocked: Cell<Nanos>,
    /// Whether the receive buffer holds pooled memory.
    pub(crate) charged: Cell<bool>,
    /// Wakes the writer when a response is queued or the reader has ended.
    pub(crate) work: Signal,
    /// Wakes the reader when queue capacity is freed or the connection's state changes.
    pub(crate) wake_reader: Signal,
    /// Interrupts the writer.
    pub(crate) killed: Signal,
    /// Set once the reader queues no more responses.
    pub(crate) ended: Cell<bool>,
    /// Set once the client has closed its side.
    pub(crate) eof: Cell<bool>,
    /// Set once the connection is closed or broken.
    pub(crate) dead: Cell<bool>,
    /// Wakes the writer when the reader has finished discarding input.
    pub(crate) lingered: Signal,
    /// Set while the reader discards input, so that the client receives the last response before a
    /// reset.
    pub(crate) lingering: Cell<bool>,
    /// When the reader started waiting for bytes.
    pub(crate) receiving: Cell<Nanos>,
    /// When the partial frame in the buffer began, and its full length in bytes.
    pub(crate) partial: Cell<(Nanos, usize)>,
    /// When the writer started sending the current chunk.
    pub(crate) sending: Cell<Nanos>,
    /// Time until which reading is paused because the client exceeded its quota.
    pub(crate) throttled_until: Cell<Nanos>,
    /// Whether the receive buffer is large and can be released when idle.
    pub(crate) has_large_buffer: Cell<bool>,
    /// The producer that writes transactions on this connection, once its coordinator has confirmed
    /// it.
    pub(crate) transactional: RefCell<Option<TransactionalProducer>>,
    /// The group for which [`Frontend::check_share`] succeeded last.
    pub(crate) checked_group: RefCell<Option<Box<str>>>,
    tasks: Cell<u8>,
}

/// A verified transactional producer. A client may use only the transactional ids that ACLs permit,
/// each with its own producer id.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct TransactionalProducer {
    pub(crate) transactional_id: Box<str>,
    pub(crate) producer_id: i64,
    pub(crate) epoch: i16,
}

impl Conn {
    pub(crate) fn new(id: u64, peer: SocketAddr, now: Nanos, queued: Rc<Queued>) -> Self {
        Self {
            id,
            peer,
            transport_security: Cell::new(TransportSecurity::Plain),
            login: RefCell::default(),
            sasl_empty_round: Cell::new(false),
            heartbeat: Cell::new(0),
            opened: now,
            handshake_done: Cell::new(false),
            from_node: Cell::new(0),
            session: RefCell::default(),
            attempts: Attempts::default(),
            client_id: RefCell::new(Rc::from("")),
            principal: RefCell::new(Rc::from(ANONYMOUS)),
            presence: Presence::default(),
            responses: RefCell::default(),
            cost: Cell::new(0),
            deferred: Cell::new(0),
            cost_dequeued: Cell::new(0),
            queued,
            fetch_bytes: Cell::new(FETCH_BYTES_FIRST),
            blocked: Cell::new(0),
            charged: Cell::new(false),
            work: Signal::default(),
            wake_reader: Signal::default(),
            killed: Signal::default(),
            ended: Cell::new(false),
            eof: Cell::new(false),
            dead: Cell::new(false),
            lingered: Signal::default(),
            lingering: Cell::new(false),
            receiving: Cell::new(0),
            partial: Cell::new((0, 0)),
            sending: Cell::new(0),
            throttled_until: Cell::new(0),
            has_large_buffer: Cell::new(false),
            transactional: RefCell::default(),
            checked_group: RefCell::default(),
            tasks: Cell::new(2),
        }
    }

    /// Queues a response and wakes the writer if the queue was empty.
    pub(crate) fn push(&self, response: PendingResponse) {
        self.add_cost(response.cost() as isize);
        if matches!(response, PendingResponse::Deferred { .. }) {
            self.deferred.set(self.deferred.get() + 1);
        }
        let mut responses = self.responses.borrow_mut();
        responses.push_back(response);
        if responses.len() == 1 {
            self.work.set();
        }
    }

    /// Queues a command. A long one is a part of the receive buffer, so the reader waits here until
    /// it has executed.
    pub(crate) async fn push_command(&self, command: Box<Command>, now: Nanos) {
        let is_long = command.received_bytes() > LONG_BYTES;
        if is_long {
            self.wait_for_capacity(now, Self::is_idle).await;
        }
        let request = DeferredRequest::Command(command);
        self.push(PendingResponse::Deferred { request, began: now, permit: None });
        if is_long {
            // The server causes this wait, so memory pressure must not close the connection for it.
            let was_charged = self.charged.replace(false);
            self.wait_for_capacity(now, Self::has_no_deferred).await;
            self.charged.set(was_charged);
        }
    }

    fn add_cost(&self, bytes: isize) {
        for account in [&self.cost, &self.queued.bytes] {
            account.set(
                account
                    .get()
                    .checked_add_signed(bytes)
                    .expect("each queued cost is released exactly once"),
            );
        }
    }

    /// Whether the response queue is at one of its limits.
    pub(crate) fn is_full(&self) -> bool {
        let over = self.queued.bytes.get() > self.queued.max && self.cost.get() > 0;
        over || self.responses.borrow().len() >= RESPONSES_MAX || self.cost.get() > QUEUED_BYTES_MAX
    }

    /// Whether no deferred request is queued or executing.
    pub(crate) fn has_no_deferred(&self) -> bool {
        self.deferred.get() == 0
    }

    /// Whether all responses have been sent.
    pub(crate) fn is_idle(&self) -> bool {
        self.cost.get() == 0
    }

    /// Runs `work` until the client closes its side or the connection dies. Only for the writer.
    pub(crate) async fn unless_gone<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        let gone = async {
            while !self.dead.get() && !self.eof.get() {
                futures_lite::future::or(self.work.wait(), self.killed.wait()).await;
            }
            None
        };
        futures_lite::future::or(async { Some(work.await) }, gone).await
    }

    /// Blocks the reader until `ready` returns true or the connection is dead.
    pub(crate) async fn wait_for_capacity(&self, now: Nanos, ready: impl Fn(&Self) -> bool) {
        while !ready(self) && !self.dead.get() {
            self.blocked.set(now.max(1));
            self.wake_reader.wait().await;
        }
        self.blocked.set(0);
    }

    /// Dequeues the next response. Its memory stays charged until [`Conn::sent`].
    pub(crate) fn pop(&self) -> Option<PendingResponse> {
        let response = self.responses.borrow_mut().pop_front();
        if let Some(response) = &response {
            self.cost_dequeued.set(self.cost_dequeued.get() + response.cost());
        }
        response
    }

    /// Records that a deferred request has finished executing.
    pub(crate) fn finish_deferred(&self) {
        self.deferred.set(self.deferred.get() - 1);
        if self.blocked.get() != 0 {
            self.wake_reader.set();
        }
    }

    /// Releases the memory of all dequeued responses and wakes a blocked reader.
    pub(crate) fn sent(&self) {
        self.add_cost(-(self.cost_dequeued.take() as isize));
        if self.blocked.get() != 0 {
            self.wake_reader.set();
        }
    }

    /// Returns the fetch response limit, which adapts to the client's throughput so that slow
    /// clients hold little memory.
    pub(crate) fn fetch_bytes(&self) -> usize {
        self.fetch_bytes.get()
    }

    /// Adapts the fetch limit after sending `bytes` bytes in `took` ns.
    pub(crate) fn record_send(&self, bytes: usize, took: Nanos) {
        let allowed = self.fetch_bytes.get();
        if took > SLOW_NS {
            self.fetch_bytes.set((allowed / 4).max(FETCH_BYTES_FIRST));
        } else if took < QUICK_NS && bytes >= allowed / 2 {
            self.fetch_bytes.set((allowed * 4).min(FETCH_BYTES_MAX));
        }
    }

    /// Closes the connection without sending pending responses.
    pub(crate) fn kill(&self) {
        self.dead.set(true);
        self.wake_reader.set();
        self.killed.set();
    }

    /// Records that one of the two tasks has ended. Returns true if both have.
    pub(crate) fn one_task_ended(&self) -> bool {
        self.tasks.set(self.tasks.get() - 1);
        self.tasks.get() == 0
    }

    /// Marks the connection as authenticated as `user`.
    pub(crate) fn set_user(&self, user: &str) {
        self.login.replace(Login::Done);
        self.principal.replace(format!("User:{user}").into());
    }

    /// Returns the authenticated user; `None` for nodes and unauthenticated clients.
    pub(crate) fn user(&self) -> Option<String> {
        let is_user =
            self.transport_security.get() != TransportSecurity::Node && self.is_authenticated();
        is_user.then(|| self.principal.borrow().trim_start_matches("User:").to_owned())
    }

    /// Whether the peer has authenticated as a user or a node.
    pub(crate) fn is_authenticated(&self) -> bool {
        self.transport_security.get() == TransportSecurity::Node
            || matches!(&*self.login.borrow(), Login::Done)
    }

    /// Returns the client id.
    pub(crate) fn client(&self) -> Rc<str> {
        Rc::clone(&self.client_id.borrow())
    }

    /// Stores the client id, cut to its maximum length, for quotas and logs.
    pub(crate) fn set_client(&self, name: &str) {
        let name = &name[..name.floor_char_boundary(CLIENT_ID_BYTES_MAX)];
        if *self.client() != *name {
            self.client_id.replace(name.into());
        }
    }

    /// Pauses reading for `ms` milliseconds.
    pub(crate) fn throttle(&self, now: Nanos, ms: u32) {
        if ms > 0 {
            self.throttled_until
                .set(self.throttled_until.get().max(now + u64::from(ms) * 1_000_000));
        }
    }
}

impl Drop for Conn {
    fn drop(&mut self) {
        self.add_cost(-(self.cost.get() as isize));
    }
}
