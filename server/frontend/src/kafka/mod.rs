//! The Kafka protocol frontend: turns frames into appends and deferred requests, and executes those
//! requests.
//!
//! It uses the same partitions, calls and limits as the native protocol, so each reads what the
//! other wrote. A node is one broker regardless of the core a client connects to; requests for
//! other cores are forwarded.
//!
//! Responses are sent in request order. A produce with `acks=0` has no response, and its failure
//! closes the connection. So does a malformed request or an unadvertised API version, except that
//! ApiVersions responds with the supported versions (KIP-511).
//!
//! - [`apis`]: the table of served APIs; start here. [`row`] expands it
//! - [`api_versions`]: version negotiation
//! - [`codes`]: error codes
//! - [`topic_ref`]: topics referenced by name or id
//! - [`leaders`]: leader hints
//! - [`produce`], [`fetch`], [`metadata`]: the data path
//! - [`groups`], [`consumer_groups`], [`committed_offsets`], [`group_admin`]: consumer groups
//! - [`transactions`], [`verify`]: transactions
//! - [`offsets`], [`epochs`]: offset lookups
//! - [`topics`], [`partitions`], [`settings`], [`node_settings`], [`replicas`], [`quotas`],
//!   [`users`], [`acls`], [`telemetry`]: administration
//! - [`controller`]: catalog changes, forwarded and retried
//! - [`described`], [`outcome`]: parts of responses
//! - [`sasl`]: SASL authentication
//! - [`limits`]: per-request limits

mod acls;
mod api_versions;
mod apis;
mod codes;
mod committed_offsets;
mod consumer_groups;
mod controller;
mod described;
mod epochs;
mod fetch;
mod group_admin;
mod groups;
mod leaders;
mod limits;
mod metadata;
mod node_settings;
mod offsets;
mod outcome;
mod partitions;
mod produce;
mod quotas;
mod replicas;
mod row;
mod sasl;
mod settings;
mod telemetry;
mod topic_ref;
mod topics;
mod transactions;
mod users;
mod verify;

use crate::{
    Frontend,
    conn::{Conn, DeferredRequest, LONG_BYTES, PendingResponse},
    receive_buffer::ReceiveBuffer,
};
use bytes::Bytes;
use kafka_protocol::protocol::{Decodable, Encodable};
use millpond_kafka::{Api, Request, StrBytes, WireError, frame, guard};
use millpond_resources::{MemoryPermit, RequestPermit};
use millpond_runtime::Nanos;
use millpond_telemetry::metrics::RequestKind;
use std::rc::Rc;

/// Minimum request size, in bytes, excluding the length prefix: a header without a client id.
pub(crate) const REQUEST_BYTES_MIN: u32 = 8;

/// Why a connection is closed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Closed {
    /// A protocol violation.
    #[error(transparent)]
    Wire(#[from] WireError),
    /// A malformed request body.
    #[error("{name} in version {version}: {error}")]
    Request {
        /// The API.
        name: &'static str,
        /// Its version.
        version: i16,
        /// The decoding error.
        error: WireError,
    },
    /// A request was sent before the required authentication.
    #[error("{0} was requested by an unauthenticated client")]
    Unauthenticated(&'static str),
    /// A known but unsupported API.
    #[error("{0} was requested, which is not advertised")]
    Unadvertised(&'static str),
    /// A batch with `acks=0` failed, so no response can carry the error.
    #[error("a batch with acks=0 was rejected: {0}")]
    Unacknowledged(String),
}

/// An encoded response.
pub(crate) struct Reply {
    /// The frame.
    pub(crate) pieces: Vec<Bytes>,
    /// Memory permit for the records in the response, whose size is `record_bytes`.
    pub(crate) memory: Option<MemoryPermit>,
    pub(crate) record_bytes: usize,
    /// Whether a fetch returned empty because there was no memory to wait with.
    pub(crate) returned_early: bool,
}

impl From<Vec<Bytes>> for Reply {
    /// Wraps a frame that holds no records.
    fn from(pieces: Vec<Bytes>) -> Self {
        Self { pieces, memory: None, record_bytes: 0, returned_early: false }
    }
}

/// Whether an API has this number.
pub(crate) fn is_known(key: u8) -> bool {
    apis::find(i16::from(key)).is_some()
}

/// Whether a request can wait long and is safe to cancel.
pub(crate) fn is_cancellable(request: &Request) -> bool {
    apis::find(request.api.key).is_some_and(|row| row.is_cancellable)
}

/// Copies a string into a response.
fn text(string: &str) -> StrBytes {
    StrBytes::from_string(string.to_owned())
}

/// Decodes the body of a request.
fn decoded<T: Decodable>(request: &Request) -> Result<T, WireError> {
    guard::decode_guarded(request.api.key, request.header.version, &mut request.body.clone())
}

/// Encodes the response frame for a request.
fn respond(request: &Request, body: &impl Encodable) -> Result<Vec<Bytes>, WireError> {
    guard::encode_response(request.api, request.header.version, request.header.correlation_id, body)
}

/// Handles the first frame in the buffer. Returns false if it is incomplete.
pub(crate) async fn dispatch_frame(
    frontend: &Rc<Frontend>,
    conn: &Rc<Conn>,
    receive: &mut ReceiveBuffer,
    now: Nanos,
) -> Result<bool, Closed> {
    let Some(frame) = frame::take(&mut receive.buf, frontend.frame_bytes_max_of(conn))? else {
        return Ok(false);
    };
    let request = Request::read(frame)?;
    conn.handshake_done.set(true);
    conn.set_client(request.header.client_id.as_deref().unwrap_or_default());
    let row = apis::find(request.api.key).ok_or(Closed::Unadvertised(request.api.name))?;
    let request = Request { api: &row.api, ..request };
    let version = request.header.version;
    if row.needs_served_version {
        row.api.check(version)?;
    }
    if row.needs_login && frontend.needs_authentication(conn) {
        return Err(Closed::Unauthenticated(row.api.name));
    }
    if row.is_immediate {
        return apis::handle_immediate(frontend, conn, request, now).await.map(|()| true);
    }
    let named = |error| Closed::Request { name: request.api.name, version, error };
    limits::check(frontend, &request).map_err(named)?;
    let permit = if request.body.len() > LONG_BYTES {
        conn.wait_for_capacity(now, Conn::has_no_deferred).await;
        Some(frontend.large_requests.take(request.body.len()).await)
    } else {
        None
    };
    // Copy, to avoid pinning the receive buffer.
    let header = millpond_kafka::RequestHeader { client_id: None, ..request.header };
    let request = Request { body: Bytes::copy_from_slice(&request.body), header, ..request };
    conn.push(PendingResponse::Deferred {
        request: DeferredRequest::Kafka(Box::new(request)),
        began: now,
        permit,
    });
    Ok(true)
}

/// Returns the label under which metrics count requests of this API.
pub(crate) fn request_kind(api: &Api) -> RequestKind {
    RequestKind::Kafka { key: api.key as u16, name: api.name }
}

/// Estimates the memory needed to execute a request and build its response, in bytes.
pub(crate) fn estimate_memory(frontend: &Frontend, conn: &Conn, request: &Request) -> usize {
    limits::estimate_memory(request) + apis::estimate_memory(frontend, conn, request)
}

/// Executes a request. Returns `None` if the connection must be closed.
pub(crate) async fn execute(
    frontend: &Rc<Frontend>,
    conn: &Conn,
    request: Request,
    request_permit: &mut RequestPermit,
) -> Option<Reply> {
    if frontend.core.lifecycle.is_catching_up() {
        // Closing makes the client try another node, which may have current metadata.
        tracing::debug!(
            peer = %conn.peer,
            "closing connection: this node is catching up on cluster metadata"
        );
        return None;
    }
    let name = request.api.name;
    match apis::handle_deferred(frontend, conn, request, request_permit).await {
        Ok(reply) => Some(reply),
        Err(error) => {
            tracing::info!(
                peer = %conn.peer, client = &*conn.client(), request = name, %error,
                "closing connection: malformed request"
            );
            None
        }
    }
}
