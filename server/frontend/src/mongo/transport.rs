//! Carries commands over MongoDB's framing: the reader queues a frame, the writer executes it.
//!
//! A short frame is copied into the queue. A long one stays in the receive buffer, whose memory is
//! charged, and reading pauses until it has executed.

use super::{
    call::compute,
    commands::Row,
    execute::{Executed, execute, refuse},
};
use crate::{
    Frontend,
    conn::{Conn, DeferredRequest, LONG_BYTES, PendingResponse},
    limits::{DECODE_FACTOR, REQUEST_BYTES},
    receive_buffer::ReceiveBuffer,
};
use bytes::Bytes;
use millpond_mongo::frame::{self, Frame, FrameError, Message, ReplyTo};
use millpond_node::{
    budget::{MemoryPermit, RequestPermit},
    metrics::RequestKind,
};
use millpond_runtime::{Nanos, Rt};

/// Memory of the futures that execute a command, in bytes.
const COMMAND_BYTES: usize = 2 * REQUEST_BYTES;

/// An encoded reply.
pub(crate) struct Response {
    /// The message; `None` if the client reads no reply.
    pub(crate) pieces: Option<[Bytes; 2]>,
    /// Memory of the documents in it.
    pub(crate) permit: Option<MemoryPermit>,
    pub(crate) kind: RequestKind,
}

/// Queues the first frame of the buffer. Returns false if it is incomplete.
///
/// After an error, whose reply is queued, the connection must be closed.
pub(crate) async fn dispatch_frame<R: Rt>(
    frontend: &Frontend<R>,
    conn: &Conn<R>,
    receive: &mut ReceiveBuffer,
    now: Nanos,
) -> Result<bool, FrameError> {
    let reply_to = ReplyTo::invalid(&receive.buf);
    let taken = take_frame(receive, frontend.frame_bytes_max_of(conn)).inspect_err(|error| {
        let Executed { reply, kind, .. } = refuse(frontend, error.clone().into());
        let frame = reply_to.encode(reply).concat().into();
        conn.push(PendingResponse::Ready { kind, began: now, frame });
    });
    let Some(frame) = taken? else { return Ok(false) };
    conn.handshake_done.set(true);
    let is_long = frame.received_bytes() > LONG_BYTES;
    if is_long {
        conn.wait_for_capacity(now, Conn::is_idle).await;
    }
    let request = DeferredRequest::Mongo(Box::new(frame));
    conn.push(PendingResponse::Deferred { request, began: now, permit: None });
    if is_long {
        // The server causes this wait, so memory pressure must not close the connection for it.
        conn.charged.set(false);
        conn.wait_for_capacity(now, Conn::has_no_deferred).await;
        conn.charged.set(receive.is_charged());
    }
    Ok(true)
}

fn take_frame(receive: &mut ReceiveBuffer, bytes_max: usize) -> Result<Option<Frame>, FrameError> {
    let Some(len) = frame::complete_len(&receive.buf, bytes_max)? else { return Ok(None) };
    let message = receive.buf.split_to(len);
    let message =
        if len > LONG_BYTES { message.freeze() } else { Bytes::copy_from_slice(&message) };
    Frame::new(message, bytes_max).map(Some)
}

/// Estimates the memory of a frame's statements and their results, in bytes. The node charges the
/// documents that a query reads and returns.
pub(crate) fn estimate_memory(frame: &Frame) -> usize {
    COMMAND_BYTES + DECODE_FACTOR * frame.decoded_bytes()
}

/// Executes a frame. Returns `None` if the connection must be closed.
pub(crate) async fn respond<R: Rt>(
    frontend: &Frontend<R>,
    conn: &Conn<R>,
    frame: Frame,
    began: Nanos,
    memory: &mut RequestPermit,
) -> Option<Response> {
    let (rt, reply_to) = (&frontend.core.rt, frame.reply_to());
    if frame.decoded_bytes() <= LONG_BYTES {
        // Most commands wait for a shard. If that pool is full, the command keeps its permit.
        frontend.core.memory.requests().may_wait(memory);
    }
    let Message { request, expects_reply } = decode(frontend, conn, frame).await?;
    let Executed { reply, permit, kind } = match request {
        Ok(request) => {
            let is_cancellable =
                expects_reply && Row::find(request.name()).is_ok_and(Row::is_query);
            let work = async { Some(execute(frontend, conn, &request, began).await) };
            let cancelled = async {
                if is_cancellable {
                    conn.client_gone().await
                } else {
                    std::future::pending().await
                }
                None
            };
            futures_lite::future::or(work, cancelled).await?
        }
        Err(error) => refuse(frontend, error),
    };
    if !expects_reply {
        return Some(Response { pieces: None, permit: None, kind });
    }
    let work_bytes = if reply_to.compresses() { reply.byte_len() } else { 0 };
    let pieces = compute(rt, work_bytes, move || reply_to.encode(reply)).await.ok()?;
    Some(Response { pieces: Some(pieces), permit, kind })
}

async fn decode<R: Rt>(frontend: &Frontend<R>, conn: &Conn<R>, frame: Frame) -> Option<Message> {
    let decoded = compute(&frontend.core.rt, frame.decoded_bytes(), move || frame.decode()).await;
    let decoded = decoded.and_then(|message| Ok(message?)).inspect_err(|error| {
        frontend.core.counters.borrow_mut().connections_refused += 1;
        tracing::info!(
            peer = %conn.peer, client = &*conn.client(), %error,
            "closing connection: invalid MongoDB message"
        );
    });
    decoded.ok()
}
