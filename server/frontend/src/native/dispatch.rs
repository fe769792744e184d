//! Dispatches native frames: produced batches are appended immediately; other requests are deferred
//! through the response queue.

use super::permissions;
use crate::{
    Frontend,
    authorization::may_be_node,
    command::Command,
    conn::{
        Conn, DeferredRequest, LONG_BYTES, OUTCOME_BYTES, Outcomes, PendingResponse, ProduceContext,
    },
    limits::{BATCHES_FEW, BATCHES_MAX, CLIENT_ID_BYTES_MAX},
    login::{self, LoginError},
    sasl,
};
use bytes::{Bytes, BytesMut};
use millpond_batch::Header;
use millpond_metadata::quota::Direction;
use millpond_node::produce::Outcome;
use millpond_partition::NodeError;
use millpond_runtime::{Nanos, Rt};
use millpond_wire::{
    VERSION,
    frame::{Flags, Frame, FrameError, HEAD_BYTES, encode},
    messages::{
        Acks, Code, Failure, Hello, Import, Kind, Login, LoginReply, Pong, Produce, Welcome,
    },
};
use prost::encoding::{DecodeContext, decode_key, skip_field};
use std::rc::Rc;

/// Maximum message size excluding the payload, in bytes. The decoded form may be many times larger.
const META_BYTES_MAX: usize = 1024 * 1024;
/// Maximum top-level fields per message. A field takes as little as two bytes encoded and many
/// times that decoded.
const PARTS_MAX: usize = 10_000 + 100;
/// Fraction of the receive buffer (numerator, denominator) below which a batch is copied. Otherwise
/// it would pin the whole buffer while being charged only for its own size.
pub(crate) const COPY_THRESHOLD: (usize, usize) = (3, 4);

/// Whether the connection stays open after a frame.
pub(crate) enum Flow {
    /// Keep reading.
    Continue,
    /// Send this frame and close.
    Refuse(Kind, Bytes),
}

fn bad_request(message: impl Into<String>) -> Failure {
    Failure::new(Code::BadRequest, message, "this is a fault of the client: update it")
}

/// Encodes the error response for an invalid frame, with its correlation id if readable.
pub(crate) fn refusal(buf: &BytesMut, error: &FrameError) -> Bytes {
    let code = match error {
        FrameError::TooLarge { .. } => Code::TooLarge,
        _ => Code::BadRequest,
    };
    let failure = Failure::new(
        code,
        error.to_string(),
        "connect with a client of this version of Millpond; the connection is closed",
    );
    let head = buf.get(..HEAD_BYTES);
    let correlation =
        head.and_then(|h| h.get(8..16)?.try_into().ok()).map_or(0, u64::from_le_bytes);
    let mut frame =
        BytesMut::from(&encode(Kind::Hello, Flags::FAILURE, correlation, &failure, 0)[..]);
    if let (FrameError::Kind(_), Some(head)) = (error, head) {
        // Echo the unknown kind, which the client recognizes.
        frame[4..6].copy_from_slice(&head[4..6]);
    }
    frame.freeze()
}

/// Counts a message's top-level fields up to the first malformed one, which the decoder reports
/// later.
pub(crate) fn parts(mut meta: &[u8]) -> usize {
    let mut parts = 0;
    while !meta.is_empty() {
        let skipped = decode_key(&mut meta)
            .and_then(|(tag, wire)| skip_field(wire, tag, &mut meta, DecodeContext::default()));
        if skipped.is_err() {
            break;
        }
        parts += 1;
    }
    parts
}

/// Handles one frame that arrived in a receive buffer of `buffer_bytes` bytes.
pub(crate) async fn dispatch(
    frontend: &Rc<Frontend>,
    conn: &Rc<Conn>,
    frame: Frame,
    now: Nanos,
    buffer_bytes: usize,
) -> Flow {
    if frame.flags != Flags::REQUEST {
        return refuse(&frame, &bad_request("expected a request, received a reply"));
    }
    if frame.meta.len() > META_BYTES_MAX {
        let message = format!(
            "a message of {} bytes, at most {META_BYTES_MAX} are allowed",
            frame.meta.len()
        );
        return refuse(&frame, &Failure::new(Code::TooLarge, message, "send smaller requests"));
    }
    let parts = parts(&frame.meta);
    if parts > PARTS_MAX {
        let message = format!("a message of {parts} parts, at most {PARTS_MAX} are allowed");
        return refuse(&frame, &Failure::new(Code::TooLarge, message, "send smaller requests"));
    }
    match frame.kind {
        Kind::Hello => return hello(frontend, conn, &frame, now),
        _ if !conn.handshake_done.get() => {
            return refuse(
                &frame,
                &bad_request("the first request of a connection must be a Hello"),
            );
        }
        Kind::Login => return log_in(frontend, conn, &frame, now).await,
        _ if frontend.needs_authentication(conn) => {
            let message = "authentication is required, and this client is not authenticated";
            return refuse(
                &frame,
                &Failure::new(
                    Code::Unauthenticated,
                    message,
                    "log in as a user (--username), or present a node certificate",
                ),
            );
        }
        kind if kind.is_for_nodes() && !may_be_node(frontend, conn) => {
            let message = format!(
                "a {kind:?} request is only allowed between nodes, and this connection is not \
                 authenticated as a node"
            );
            fail(
                frontend,
                conn,
                &frame,
                now,
                &Failure::new(Code::BadRequest, message, NODE_AUTH_ADVICE),
            );
        }
        // Produce is exempt: a node that is catching up still accepts batches for partitions it
        // leads.
        kind if frontend.core.lifecycle.is_catching_up()
            && kind.is_for_clients()
            && kind != Kind::Produce
            && conn.from_node.get() == 0 =>
        {
            fail(frontend, conn, &frame, now, &NodeError::CatchingUp.into());
        }
        Kind::Produce => produce(frontend, conn, frame, now, buffer_bytes).await,
        Kind::Import => Box::pin(import(frontend, conn, frame, now)).await,
        Kind::Command => conn.push_command(command(frame), now).await,
        Kind::Ping => {
            let reply = encode(
                Kind::Ping,
                Flags::REPLY,
                frame.correlation,
                &Pong { wall_ms: frontend.core.rt.wall_ms() },
                0,
            );
            conn.push(PendingResponse::Ready { kind: Kind::Ping.into(), began: now, frame: reply });
        }
        kind if !frame.payload.is_empty() => {
            let failure = bad_request(format!(
                "a {kind:?} request with {} bytes behind its message",
                frame.payload.len()
            ));
            fail(frontend, conn, &frame, now, &failure);
        }
        kind => {
            let permit = if frame.meta.len() > LONG_BYTES {
                conn.wait_for_capacity(now, Conn::has_no_deferred).await;
                Some(frontend.large_requests.take(frame.meta.len()).await)
            } else {
                None
            };
            // Copy, to avoid pinning the receive buffer.
            let meta = Bytes::copy_from_slice(&frame.meta);
            let request = DeferredRequest::Native { correlation: frame.correlation, kind, meta };
            conn.push(PendingResponse::Deferred { request, began: now, permit });
        }
    }
    Flow::Continue
}

/// Returns the command of a frame. A short one is copied, to avoid pinning the receive buffer.
fn command(Frame { correlation, payload, .. }: Frame) -> Box<Command> {
    let document = if payload.len() > LONG_BYTES {
        payload.freeze()
    } else {
        Bytes::copy_from_slice(&payload)
    };
    Box::new(Command::Native { correlation, document })
}

fn refuse(frame: &Frame, failure: &Failure) -> Flow {
    Flow::Refuse(frame.kind, encode(frame.kind, Flags::FAILURE, frame.correlation, failure, 0))
}

/// Queues a failure response and keeps the connection open.
fn fail(frontend: &Frontend, conn: &Conn, frame: &Frame, now: Nanos, failure: &Failure) {
    frontend.core.counters.borrow_mut().count_error(failure.code());
    let reply = encode(frame.kind, Flags::FAILURE, frame.correlation, failure, 0);
    conn.push(PendingResponse::Ready { kind: frame.kind.into(), began: now, frame: reply });
}

/// Advice for a peer that is not authenticated as a node.
const NODE_AUTH_ADVICE: &str = "give each node --tls-cert and --tls-key with a certificate that \
    the authority of --tls-node-ca has signed";

fn hello(frontend: &Frontend, conn: &Conn, frame: &Frame, now: Nanos) -> Flow {
    let hello: Hello = match frame.message() {
        Ok(hello) => hello,
        Err(error) => return refuse(frame, &bad_request(error.to_string())),
    };
    if !(hello.version_min..=hello.version_max).contains(&VERSION) {
        let message = format!(
            "the client speaks versions {} to {}, this server {VERSION}",
            hello.version_min, hello.version_max
        );
        return refuse(
            frame,
            &Failure::new(
                Code::UnsupportedVersion,
                message,
                "use a client of this server's version",
            ),
        );
    }
    if hello.client_id.len() > CLIENT_ID_BYTES_MAX {
        let message = format!(
            "a client id of {} bytes, at most {CLIENT_ID_BYTES_MAX} are allowed",
            hello.client_id.len()
        );
        return refuse(
            frame,
            &Failure::new(Code::InvalidArgument, message, "choose a shorter one"),
        );
    }
    if hello.from_node != 0 && !may_be_node(frontend, conn) {
        let message = format!(
            "the peer claims to be node {} but presented no node certificate",
            hello.from_node
        );
        return refuse(frame, &Failure::new(Code::BadRequest, message, NODE_AUTH_ADVICE));
    }
    tracing::debug!(
        peer = %conn.peer, client = hello.client_id, software = hello.software,
        "client handshake"
    );
    *conn.client_id.borrow_mut() = Rc::from(hello.client_id.as_str());
    conn.handshake_done.set(true);
    conn.from_node.set(hello.from_node);
    let core = &frontend.core;
    let welcome = Welcome {
        version: VERSION,
        software: format!("millpond {}", env!("CARGO_PKG_VERSION")),
        cluster_id: core.identity.cluster(),
        node_id: core.identity.node_id,
        core: u32::from(core.id().0),
        frame_bytes_max: frontend.frame_bytes_max as u32,
    };
    let reply = encode(Kind::Hello, Flags::REPLY, frame.correlation, &welcome, 0);
    conn.push(PendingResponse::Ready { kind: Kind::Hello.into(), began: now, frame: reply });
    Flow::Continue
}

/// Handles one authentication step. A failure closes the connection.
async fn log_in(frontend: &Frontend, conn: &Conn, frame: &Frame, now: Nanos) -> Flow {
    let Login { mechanism, message } = match frame.message() {
        Ok(login) => login,
        Err(error) => return refuse(frame, &bad_request(error.to_string())),
    };
    if frontend.core.lifecycle.is_catching_up() {
        // The user credentials may be stale too.
        return refuse(frame, &NodeError::CatchingUp.into());
    }
    if !mechanism.is_empty() && (mechanism == sasl::PLAIN || !login::choose(conn, &mechanism)) {
        let mechanism: String = mechanism.chars().take(64).collect();
        let failure = Failure::new(
            Code::Unauthenticated,
            format!("mechanism {mechanism} is not supported here"),
            "log in by SCRAM-SHA-512 or SCRAM-SHA-256",
        );
        return refuse(frame, &failure);
    }
    match login::advance(frontend, conn, None, &message).await {
        Ok(response) => {
            let reply = encode(
                Kind::Login,
                Flags::REPLY,
                frame.correlation,
                &LoginReply { message: response.into() },
                0,
            );
            conn.push(PendingResponse::Ready {
                kind: Kind::Login.into(),
                began: now,
                frame: reply,
            });
            Flow::Continue
        }
        Err(LoginError::IllegalState) => refuse(
            frame,
            &bad_request("unexpected login message: no authentication exchange is in progress"),
        ),
        Err(LoginError::Refused(refused)) => {
            let advice =
                "give the name and the password of a user; `millpond user list` names them";
            refuse(
                frame,
                &Failure::new(
                    Code::Unauthenticated,
                    format!("authentication failed: {refused}"),
                    advice,
                ),
            )
        }
    }
}

async fn produce(
    frontend: &Rc<Frontend>,
    conn: &Rc<Conn>,
    mut frame: Frame,
    now: Nanos,
    buffer_bytes: usize,
) {
    let message: Produce = match frame.message() {
        Ok(message) => message,
        Err(error) => return fail(frontend, conn, &frame, now, &bad_request(error.to_string())),
    };
    let declared: u64 = message.batches.iter().map(|b| u64::from(b.len)).sum();
    if declared != frame.payload.len() as u64 {
        let failure = bad_request(format!(
            "batches of {declared} bytes are announced, {} bytes came",
            frame.payload.len()
        ));
        return fail(frontend, conn, &frame, now, &failure);
    }
    if message.batches.len() > BATCHES_MAX {
        let message = format!(
            "{} batches in one request, at most {BATCHES_MAX} are allowed",
            message.batches.len()
        );
        return fail(
            frontend,
            conn,
            &frame,
            now,
            &Failure::new(Code::TooLarge, message, "send them in several requests"),
        );
    }
    let Ok(acks) = Acks::try_from(message.acks) else {
        return fail(
            frontend,
            conn,
            &frame,
            now,
            &bad_request(format!("acks {} are unknown", message.acks)),
        );
    };
    if let Err(failure) = permissions::check_produce(
        frontend,
        conn,
        message.batches.iter().map(|batch| &*batch.topic),
    ) {
        return fail(frontend, conn, &frame, now, &failure);
    }
    let core = &frontend.core;
    let throttle_ms = frontend.charge(conn, now, Direction::Produce, declared);
    let permit = if message.batches.len() > BATCHES_FEW {
        conn.wait_for_capacity(now, Conn::has_no_deferred).await;
        Some(frontend.large_requests.take(message.batches.len() * OUTCOME_BYTES).await)
    } else {
        None
    };
    let correlation = frame.correlation;
    let mut payload = std::mem::take(&mut frame.payload);
    drop(frame);
    let mut outcomes = Vec::new();
    let mut one = None;
    for batch in &message.batches {
        let mut bytes = payload.split_to(batch.len as usize);
        if bytes.len() * COPY_THRESHOLD.1 < buffer_bytes * COPY_THRESHOLD.0 {
            bytes = BytesMut::from(&bytes[..]);
        }
        let outcome = match Header::parse(&bytes) {
            // The native protocol has no transactional id, so the batch could end up in another
            // client's transaction.
            Ok(header) if header.is_transactional() => {
                Outcome::Done(Err(NodeError::BatchRejected {
                    reason: "transactions are not part of this protocol".into(),
                    advice: "use a client of Kafka's protocol",
                }))
            }
            _ => {
                let (from, synced) = (Some(&conn.attempts), acks == Acks::All);
                core.produce_from(from, &batch.topic, batch.partition, bytes, synced, None).await
            }
        };
        if message.batches.len() == 1 {
            one = Some(outcome);
        } else {
            outcomes.push(outcome);
        }
    }
    if acks != Acks::None {
        let outcomes = one.map_or(Outcomes::Many(outcomes), Outcomes::One);
        conn.push(PendingResponse::Produced {
            context: ProduceContext::Native { kind: Kind::Produce, correlation, throttle_ms },
            began: now,
            outcomes,
            permit,
        });
    }
}

/// Executes an import. The connection reads no further request until its batches are appended.
async fn import(frontend: &Rc<Frontend>, conn: &Conn, mut frame: Frame, now: Nanos) {
    let request: Import = match frame.message() {
        Ok(request) => request,
        Err(error) => return fail(frontend, conn, &frame, now, &bad_request(error.to_string())),
    };
    if let Err(failure) = permissions::check_produce(frontend, conn, [&*request.topic].into_iter())
    {
        return fail(frontend, conn, &frame, now, &failure);
    }
    let batches = std::mem::take(&mut frame.payload);
    let throttle_ms = frontend.charge(conn, now, Direction::Produce, batches.len() as u64);
    let outcomes =
        Outcomes::One(millpond_node::import::import(&frontend.core, request, batches).await);
    let context =
        ProduceContext::Native { kind: Kind::Import, correlation: frame.correlation, throttle_ms };
    conn.push(PendingResponse::Produced { context, began: now, outcomes, permit: None });
}
