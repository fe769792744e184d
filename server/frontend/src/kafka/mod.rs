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
//! - [`codes`]: error codes
//! - [`topic_ref`]: topics referenced by name or id
//! - [`leaders`]: leader hints
//! - [`produce`], [`fetch`], [`metadata`]: the data path
//! - [`groups`], [`consumer_groups`], [`committed_offsets`], [`group_admin`]: consumer groups
//! - [`transactions`]: transactions
//! - [`offsets`], [`epochs`]: offset lookups
//! - [`topics`], [`partitions`], [`settings`], [`node_settings`], [`replicas`], [`quotas`],
//!   [`users`], [`acls`], [`telemetry`]: administration
//! - [`controller`]: catalog changes, forwarded and retried
//! - [`described`], [`outcome`]: parts of responses
//! - [`sasl`]: authentication
//! - [`limits`]: per-request limits

mod acls;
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
mod sasl;
mod settings;
mod telemetry;
mod topic_ref;
mod topics;
mod transactions;
mod users;

use crate::{
    Frontend,
    conn::{Conn, DeferredRequest, LONG_BYTES, PendingResponse},
    limits::CLIENT_ID_BYTES_MAX,
    receive_buffer::ReceiveBuffer,
};
use bytes::{Bytes, BytesMut};
use kafka_protocol::protocol::{Decodable, Encodable};
use millpond_kafka::{
    Api, Request, ResponseBody as _, StrBytes, WireError,
    api_versions::{ApiVersionsRequest, ApiVersionsResponse},
    frame, guard, versions,
};
use millpond_node::{
    budget::{MemoryPermit, RequestPermit},
    metrics::RequestKind,
};
use millpond_runtime::{Nanos, Rt};
use std::rc::Rc;

/// The advertised and supported APIs.
const APIS: &[Api] = &[
    versions::PRODUCE,
    versions::FETCH,
    versions::LIST_OFFSETS,
    versions::METADATA,
    versions::OFFSET_COMMIT,
    versions::OFFSET_FETCH,
    versions::FIND_COORDINATOR,
    versions::JOIN_GROUP,
    versions::HEARTBEAT,
    versions::LEAVE_GROUP,
    versions::SYNC_GROUP,
    versions::DESCRIBE_GROUPS,
    versions::LIST_GROUPS,
    versions::SASL_HANDSHAKE,
    versions::API_VERSIONS,
    versions::CREATE_TOPICS,
    versions::DELETE_TOPICS,
    versions::DELETE_RECORDS,
    versions::INIT_PRODUCER_ID,
    versions::OFFSET_FOR_LEADER_EPOCH,
    versions::ADD_PARTITIONS_TO_TXN,
    versions::ADD_OFFSETS_TO_TXN,
    versions::END_TXN,
    versions::WRITE_TXN_MARKERS,
    versions::TXN_OFFSET_COMMIT,
    versions::DESCRIBE_ACLS,
    versions::CREATE_ACLS,
    versions::DELETE_ACLS,
    versions::DESCRIBE_CONFIGS,
    versions::ALTER_CONFIGS,
    versions::DESCRIBE_LOG_DIRS,
    versions::SASL_AUTHENTICATE,
    versions::CREATE_PARTITIONS,
    versions::DELETE_GROUPS,
    versions::ELECT_LEADERS,
    versions::INCREMENTAL_ALTER_CONFIGS,
    versions::ALTER_PARTITION_REASSIGNMENTS,
    versions::LIST_PARTITION_REASSIGNMENTS,
    versions::OFFSET_DELETE,
    versions::DESCRIBE_CLIENT_QUOTAS,
    versions::ALTER_CLIENT_QUOTAS,
    versions::DESCRIBE_USER_SCRAM_CREDENTIALS,
    versions::ALTER_USER_SCRAM_CREDENTIALS,
    versions::DESCRIBE_CLUSTER,
    versions::DESCRIBE_PRODUCERS,
    versions::DESCRIBE_TRANSACTIONS,
    versions::LIST_TRANSACTIONS,
    versions::CONSUMER_GROUP_HEARTBEAT,
    versions::CONSUMER_GROUP_DESCRIBE,
    versions::GET_TELEMETRY_SUBSCRIPTIONS,
    versions::LIST_CONFIG_RESOURCES,
    versions::DESCRIBE_TOPIC_PARTITIONS,
];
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

impl Reply {
    fn small(pieces: Vec<Bytes>) -> Self {
        Self { pieces, memory: None, record_bytes: 0, returned_early: false }
    }
}

/// Whether an API has this number.
pub(crate) fn is_known(key: u8) -> bool {
    versions::api(i16::from(key)).is_ok()
}

/// Whether a request can wait long and is safe to cancel.
pub(crate) fn waits(request: &Request) -> bool {
    [
        versions::FETCH.key,
        versions::JOIN_GROUP.key,
        versions::SYNC_GROUP.key,
        versions::SASL_AUTHENTICATE.key,
    ]
    .contains(&request.api.key)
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
pub(crate) async fn dispatch_frame<R: Rt>(
    frontend: &Rc<Frontend<R>>,
    conn: &Rc<Conn<R>>,
    receive: &mut ReceiveBuffer,
    now: Nanos,
) -> Result<bool, Closed> {
    let Some(frame) = frame::take(&mut receive.buf, frontend.frame_bytes_max_of(conn))? else {
        return Ok(false);
    };
    let request = Request::read(frame)?;
    conn.handshake_done.set(true);
    set_client_id(conn, request.header.client_id.as_deref().unwrap_or_default());
    if !APIS.iter().any(|api| api.key == request.api.key) {
        return Err(Closed::Unadvertised(request.api.name));
    }
    let (version, correlation_id) = (request.header.version, request.header.correlation_id);
    if request.api.key == versions::API_VERSIONS.key {
        let response = if request.api.check(version).is_err() {
            ApiVersionsResponse::unsupported(correlation_id)
        } else {
            let req = ApiVersionsRequest::read(request.body, version)?;
            let (name, of) = (&*req.client_software_name, &*req.client_software_version);
            tracing::debug!(peer = %conn.peer, client = &*conn.client(), software = name, version = of, "Kafka client connected");
            transactions::with_features(ApiVersionsResponse::new(APIS), name, of)
                .frame(version, correlation_id)
        };
        queue_response(conn, request.api, now, &response);
        return Ok(true);
    }
    request.api.check(version)?;
    if frontend.needs_authentication(conn) && !sasl::is_login(&request) {
        return Err(Closed::Unauthenticated(request.api.name));
    }
    if request.api.key == versions::PRODUCE.key {
        return produce::handle(frontend, conn, request, now).await.map(|()| true);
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

/// Queues an encoded response.
fn queue_response<R: Rt>(conn: &Conn<R>, api: &'static Api, began: Nanos, pieces: &[Bytes]) {
    let mut frame = BytesMut::new();
    pieces.iter().for_each(|piece| frame.extend_from_slice(piece));
    conn.push(PendingResponse::Ready {
        kind: RequestKind::Kafka(api),
        began,
        frame: frame.freeze(),
    });
}

/// Stores the client id, which every request carries, for quotas and metrics.
fn set_client_id<R: Rt>(conn: &Conn<R>, name: &str) {
    let end = name.floor_char_boundary(CLIENT_ID_BYTES_MAX);
    if *conn.client() != name[..end] {
        *conn.client_id.borrow_mut() = Rc::from(&name[..end]);
    }
}

/// Estimates the memory needed to execute a request and build its response, in bytes.
pub(crate) fn estimate_memory<R: Rt>(
    frontend: &Frontend<R>,
    conn: &Conn<R>,
    request: &Request,
) -> usize {
    let more = match request.api.key {
        key if key == versions::FETCH.key => fetch::estimate_memory(conn, request),
        key if key == versions::METADATA.key => metadata::estimate_memory(frontend, request),
        key if key == versions::OFFSET_FETCH.key => {
            committed_offsets::estimate_memory(frontend, request)
        }
        key if key == versions::DESCRIBE_GROUPS.key || key == versions::LIST_GROUPS.key => {
            group_admin::estimate_memory(frontend, request)
        }
        key if key == versions::CONSUMER_GROUP_HEARTBEAT.key
            || key == versions::CONSUMER_GROUP_DESCRIBE.key =>
        {
            consumer_groups::estimate_memory(frontend, request)
        }
        key if key == versions::DESCRIBE_CONFIGS.key => settings::estimate_memory(request),
        key if key == versions::CREATE_TOPICS.key => topics::estimate_memory(request),
        key if key == versions::DESCRIBE_CLIENT_QUOTAS.key => quotas::estimate_memory(frontend),
        key if key == versions::DESCRIBE_USER_SCRAM_CREDENTIALS.key => {
            users::estimate_memory(frontend)
        }
        key if key == versions::DESCRIBE_ACLS.key || key == versions::DELETE_ACLS.key => {
            acls::estimate_memory(frontend)
        }
        key if key == versions::DESCRIBE_PRODUCERS.key
            || key == versions::LIST_TRANSACTIONS.key =>
        {
            transactions::estimate_memory(frontend, request)
        }
        key if [
            versions::DESCRIBE_LOG_DIRS.key,
            versions::ELECT_LEADERS.key,
            versions::LIST_CONFIG_RESOURCES.key,
            versions::LIST_PARTITION_REASSIGNMENTS.key,
            versions::DESCRIBE_TOPIC_PARTITIONS.key,
        ]
        .contains(&key) =>
        {
            replicas::estimate_memory(frontend)
        }
        _ => 0,
    };
    limits::estimate_memory(request) + more
}

/// Executes a request. Returns `None` if the connection must be closed.
pub(crate) async fn execute<R: Rt>(
    frontend: &Rc<Frontend<R>>,
    conn: &Conn<R>,
    request: Request,
    request_permit: &mut RequestPermit,
) -> Option<Reply> {
    if frontend.core.cluster.catching_up.get() {
        // Closing makes the client try another node, which may have current metadata.
        tracing::debug!(peer = %conn.peer, "closing connection: this node is catching up on cluster metadata");
        return None;
    }
    let name = request.api.name;
    let reply = if request.api.key == versions::FETCH.key {
        fetch::execute(frontend, conn, request, request_permit).await
    } else {
        execute_small(frontend, conn, &request, request_permit).await.map(Reply::small)
    };
    match reply {
        Ok(reply) => Some(reply),
        Err(error) => {
            tracing::info!(peer = %conn.peer, client = &*conn.client(), request = name, %error, "closing connection: malformed request");
            None
        }
    }
}

/// Executes a request whose response has no records and returns the response frame.
async fn execute_small<R: Rt>(
    frontend: &Rc<Frontend<R>>,
    conn: &Conn<R>,
    request: &Request,
    request_permit: &mut RequestPermit,
) -> Result<Vec<Bytes>, WireError> {
    match request.api.key {
        key if key == versions::METADATA.key => metadata::execute(frontend, conn, request).await,
        key if key == versions::SASL_HANDSHAKE.key => sasl::handshake(conn, request),
        key if key == versions::SASL_AUTHENTICATE.key => {
            sasl::authenticate(frontend, conn, request).await
        }
        key if key == versions::LIST_OFFSETS.key => offsets::list(frontend, conn, request).await,
        key if key == versions::OFFSET_FOR_LEADER_EPOCH.key => {
            epochs::ends(frontend, conn, request).await
        }
        key if key == versions::FIND_COORDINATOR.key => groups::find(frontend, conn, request),
        key if key == versions::JOIN_GROUP.key => {
            groups::join(frontend, conn, request, request_permit).await
        }
        key if key == versions::SYNC_GROUP.key => {
            groups::sync(frontend, conn, request, request_permit).await
        }
        key if key == versions::HEARTBEAT.key => groups::heartbeat(frontend, conn, request).await,
        key if key == versions::LEAVE_GROUP.key => groups::leave(frontend, conn, request).await,
        key if key == versions::CONSUMER_GROUP_HEARTBEAT.key => {
            consumer_groups::heartbeat(frontend, conn, request).await
        }
        key if key == versions::CONSUMER_GROUP_DESCRIBE.key => {
            consumer_groups::describe(frontend, conn, request).await
        }
        key if key == versions::OFFSET_COMMIT.key => {
            committed_offsets::commit(frontend, conn, request).await
        }
        key if key == versions::OFFSET_FETCH.key => {
            committed_offsets::fetch(frontend, conn, request).await
        }
        key if key == versions::OFFSET_DELETE.key => {
            committed_offsets::delete(frontend, conn, request).await
        }
        key if key == versions::DESCRIBE_GROUPS.key => {
            group_admin::describe(frontend, conn, request).await
        }
        key if key == versions::LIST_GROUPS.key => group_admin::list(frontend, conn, request).await,
        key if key == versions::DELETE_GROUPS.key => {
            group_admin::delete(frontend, conn, request).await
        }
        key if key == versions::INIT_PRODUCER_ID.key => {
            transactions::init(frontend, conn, request).await
        }
        key if key == versions::ADD_PARTITIONS_TO_TXN.key => {
            transactions::add_partitions(frontend, conn, request).await
        }
        key if key == versions::ADD_OFFSETS_TO_TXN.key => {
            transactions::add_offsets(frontend, conn, request).await
        }
        key if key == versions::END_TXN.key => transactions::end(frontend, conn, request).await,
        key if key == versions::WRITE_TXN_MARKERS.key => {
            transactions::write_markers(frontend, conn, request).await
        }
        key if key == versions::TXN_OFFSET_COMMIT.key => {
            transactions::commit_offsets(frontend, conn, request).await
        }
        key if key == versions::DESCRIBE_PRODUCERS.key => {
            transactions::describe_producers(frontend, conn, request).await
        }
        key if key == versions::DESCRIBE_TRANSACTIONS.key => {
            transactions::describe(frontend, conn, request).await
        }
        key if key == versions::LIST_TRANSACTIONS.key => {
            transactions::list(frontend, conn, request).await
        }
        key if key == versions::CREATE_TOPICS.key => topics::create(frontend, conn, request).await,
        key if key == versions::DESCRIBE_CONFIGS.key => {
            settings::describe(frontend, conn, request).await
        }
        key if key == versions::INCREMENTAL_ALTER_CONFIGS.key => {
            settings::alter(frontend, conn, request).await
        }
        key if key == versions::ALTER_CONFIGS.key => {
            settings::alter_all(frontend, conn, request).await
        }
        key if key == versions::CREATE_PARTITIONS.key => {
            partitions::create(frontend, conn, request).await
        }
        key if key == versions::DELETE_RECORDS.key => {
            settings::delete_records(frontend, conn, request).await
        }
        key if key == versions::DESCRIBE_CLUSTER.key => settings::cluster(frontend, conn, request),
        key if key == versions::DELETE_TOPICS.key => topics::delete(frontend, conn, request).await,
        key if key == versions::GET_TELEMETRY_SUBSCRIPTIONS.key => {
            telemetry::subscriptions(frontend, request)
        }
        key if key == versions::LIST_CONFIG_RESOURCES.key => {
            settings::list(frontend, conn, request).await
        }
        key if key == versions::DESCRIBE_TOPIC_PARTITIONS.key => {
            replicas::describe(frontend, conn, request).await
        }
        key if key == versions::ALTER_PARTITION_REASSIGNMENTS.key => {
            replicas::reassign(frontend, conn, request).await
        }
        key if key == versions::LIST_PARTITION_REASSIGNMENTS.key => {
            replicas::reassignments(frontend, conn, request).await
        }
        key if key == versions::ELECT_LEADERS.key => replicas::elect(frontend, conn, request).await,
        key if key == versions::DESCRIBE_LOG_DIRS.key => {
            replicas::log_dirs(frontend, conn, request).await
        }
        key if key == versions::DESCRIBE_CLIENT_QUOTAS.key => {
            quotas::describe(frontend, conn, request).await
        }
        key if key == versions::ALTER_CLIENT_QUOTAS.key => {
            quotas::alter(frontend, conn, request).await
        }
        key if key == versions::DESCRIBE_USER_SCRAM_CREDENTIALS.key => {
            users::describe(frontend, conn, request).await
        }
        key if key == versions::ALTER_USER_SCRAM_CREDENTIALS.key => {
            users::alter(frontend, conn, request).await
        }
        key if key == versions::DESCRIBE_ACLS.key => acls::describe(frontend, conn, request).await,
        key if key == versions::CREATE_ACLS.key => acls::create(frontend, conn, request).await,
        key if key == versions::DELETE_ACLS.key => acls::delete(frontend, conn, request).await,
        key => Err(WireError::Api { key }),
    }
}
