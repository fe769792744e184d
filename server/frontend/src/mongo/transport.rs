//! Carries commands over MongoDB's framing: the reader queues a frame, the writer executes it.
//!
//! A short frame is copied into the queue. A long one stays in the receive buffer, whose memory is
//! charged, and reading pauses until it has executed.

use super::{
    call::compute,
    commands::Row,
    execute::{Executed, execute, refuse},
    memory::CommandMemory,
};
use crate::{
    Frontend,
    command::Command,
    conn::{Conn, LONG_BYTES, PendingResponse},
    receive_buffer::ReceiveBuffer,
};
use bytes::Bytes;
use millpond_mongo::frame::{self, Frame, FrameError, Message, ReplyTo};
use millpond_resources::MemoryPermit;
use millpond_runtime::Nanos;
use millpond_telemetry::metrics::RequestKind;
use std::pin::pin;

/// Size above which a slow query is cancelled when others wait for the receive memory it holds.
const PREEMPTED_BYTES_MIN: usize = 256 * 1024;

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
pub(crate) async fn dispatch_frame(
    frontend: &Frontend,
    conn: &Conn,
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
    conn.push_command(Box::new(Command::Mongo(frame)), now).await;
    Ok(true)
}

fn take_frame(receive: &mut ReceiveBuffer, bytes_max: usize) -> Result<Option<Frame>, FrameError> {
    let Some(len) = frame::complete_len(&receive.buf, bytes_max)? else { return Ok(None) };
    let message = receive.buf.split_to(len);
    let message =
        if len > LONG_BYTES { message.freeze() } else { Bytes::copy_from_slice(&message) };
    Frame::new(message, bytes_max).map(Some)
}

/// Executes a frame. Returns `None` if the connection must be closed.
pub(crate) async fn respond(
    frontend: &Frontend,
    conn: &Conn,
    frame: Command,
    began: Nanos,
    memory: &mut CommandMemory<'_>,
) -> Option<Response> {
    let (rt, reply_to) = (&frontend.core.rt, frame.reply_to());
    let decompressed_bytes = if reply_to.compresses() { frame.decoded_bytes() } else { 0 };
    let is_preemptible = frame.received_bytes() > PREEMPTED_BYTES_MIN;
    let Message { request, expects_reply } = decode(frontend, conn, frame).await?;
    let Executed { reply, permit, kind } = match request {
        Ok(request) => {
            memory.shrink_to_command(decompressed_bytes, request.statement_count());
            let work = pin!(execute(frontend, conn, &request, began));
            if expects_reply && Row::find(request.name()).is_ok_and(Row::is_query) {
                conn.charged.set(conn.charged.get() || is_preemptible);
                conn.unless_gone(work).await?
            } else {
                work.await
            }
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

async fn decode(frontend: &Frontend, conn: &Conn, frame: Command) -> Option<Message> {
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
