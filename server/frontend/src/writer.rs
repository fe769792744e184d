//! The writing half of a connection: sends responses in request order, batching those that are
//! ready.
//!
//! Closing the connection interrupts any wait of the writer, except for requests that change state.
//! Those run to completion so that their memory stays accounted for.
//!
//! Replay responses are sent in the background scheduling class. The writer moves to a new task in
//! that class, and back for other responses.

use crate::{
    Frontend,
    command::Command,
    conn::{Conn, DeferredRequest, PendingResponse, ProduceContext},
    kafka, mongo,
    native::{Reply, estimate_memory, execute, records},
};
use bytes::{Bytes, BytesMut};
use millpond_kafka::versions;
use millpond_node::produce::Outcome;
use millpond_partition::{NodeError, failure::code_of};
use millpond_resources::MemoryPermit;
use millpond_runtime::{ConnWrite, IoError, Nanos, Rt, SchedulingClass};
use millpond_telemetry::metrics::RequestKind;
use millpond_wire::{
    frame::{Flags, encode_as_is, encode_into},
    messages::{Code, Kind, ProduceReply},
};
use std::{future::Future, rc::Rc, time::Duration};

/// Maximum size of a batch of small responses, in bytes.
const COALESCE_BYTES: usize = 64 * 1024;
/// Maximum bytes per send call. A client that reads one chunk within the deadline is not stalled;
/// slow clients get smaller chunks.
const CHUNK_BYTES: usize = 256 * 1024;
const CHUNK_BYTES_MIN: usize = 16 * 1024;
/// Delay before the next request after a fetch returned early for lack of memory.
const EARLY_RETURN_BACKOFF: Duration = Duration::from_millis(250);
/// An idle connection keeps no larger buffer than this, in bytes.
const KEPT_BYTES: usize = 1024;

/// Maximum capacity retained for the list of completed requests.
const COMPLETED_KEPT: usize = 16;

/// Responses collected for the next send.
#[derive(Default)]
struct Outbox {
    /// Concatenated small responses, sent after `pieces`.
    small: BytesMut,
    pieces: Vec<Bytes>,
    /// Kind and start time of the requests that this send completes.
    completed: Vec<(RequestKind, Nanos)>,
    /// Whether it includes a fetch that returned early for lack of memory.
    returned_early: bool,
    /// Whether it includes a replay response.
    replay: bool,
    /// Memory of the pieces.
    memory: Vec<MemoryPermit>,
}

/// Writer state, passed to a new task when the scheduling class changes.
pub(crate) struct Writer<W> {
    socket: W,
    out: Outbox,
    class: SchedulingClass,
}

impl<W> Writer<W> {
    /// Creates a writer in the foreground scheduling class.
    pub(crate) fn new(socket: W) -> Self {
        Self { socket, out: Outbox::default(), class: SchedulingClass::Serve }
    }

    /// The scheduling class to run in.
    pub(crate) fn class(&self) -> SchedulingClass {
        self.class
    }
}

/// Writes until the last response is sent. Returns the writer if it must continue in another
/// scheduling class.
pub(crate) async fn run<W: ConnWrite>(
    frontend: &Rc<Frontend>,
    conn: &Rc<Conn>,
    mut writer: Writer<W>,
) -> Option<Writer<W>> {
    match write(frontend, conn, &mut writer).await {
        Ok(Done::SwitchClass) => return Some(writer),
        Ok(Done::AllSent) => {
            conn.sending.set(0);
            if conn.lingering.get() {
                // Stop lingering if the connection is killed.
                let _ = unless_killed(conn, conn.lingered.wait()).await;
            }
        }
        Err(Ended::Killed) => {}
        Err(Ended::Broken(error)) => {
            tracing::debug!(peer = %conn.peer, %error, "a connection broke")
        }
    }
    conn.sending.set(0);
    writer.socket.shutdown();
    conn.dead.set(true);
    conn.wake_reader.set();
    // Appended batches stay appended; only their responses are dropped.
    let unsent = std::mem::take(&mut *conn.responses.borrow_mut());
    drop(unsent);
    None
}

/// Reason for a writer task to end normally.
enum Done {
    /// The queue is empty and the reader has ended.
    AllSent,
    /// The next send belongs to another scheduling class.
    SwitchClass,
}

/// Reason for a writer to end abnormally.
enum Ended {
    /// Closed by a timeout, the reader or shutdown.
    Killed,
    /// A network error.
    Broken(IoError),
}

/// Runs `work`, cancelling it if the connection is killed.
async fn unless_killed<T>(conn: &Conn, work: impl Future<Output = T>) -> Result<T, Ended> {
    let killed = async {
        conn.killed.wait().await;
        Err(Ended::Killed)
    };
    if conn.dead.get() {
        Err(Ended::Killed)
    } else {
        futures_lite::future::or(async { Ok(work.await) }, killed).await
    }
}

async fn write(
    frontend: &Rc<Frontend>,
    conn: &Rc<Conn>,
    writer: &mut Writer<impl ConnWrite>,
) -> Result<Done, Ended> {
    let Writer { socket, out, class } = writer;
    loop {
        while out.small.len() < COALESCE_BYTES
            && let Some(response) = next_ready(conn)
        {
            put_ready(frontend, response, out);
        }
        if !out.is_empty() {
            let wanted =
                if out.replay { SchedulingClass::Background } else { SchedulingClass::Serve };
            if std::mem::replace(class, wanted) != wanted {
                return Ok(Done::SwitchClass);
            }
            let back_off = std::mem::take(&mut out.returned_early);
            out.replay = false;
            unless_killed(conn, send(frontend, conn, socket, out)).await?.map_err(Ended::Broken)?;
            if back_off && !frontend.core.lifecycle.is_stopping() {
                unless_killed(conn, frontend.core.rt.sleep(EARLY_RETURN_BACKOFF)).await?;
            }
            continue;
        }
        match conn.pop() {
            None if conn.ended.get() => return Ok(Done::AllSent),
            None => unless_killed(conn, conn.work.wait()).await?,
            Some(PendingResponse::Produced { context, began, mut outcomes, permit }) => {
                for outcome in outcomes.each() {
                    unless_killed(conn, outcome.wait()).await?;
                }
                put_ready(
                    frontend,
                    PendingResponse::Produced { context, began, outcomes, permit },
                    out,
                );
            }
            Some(PendingResponse::Deferred { request: deferred, began, permit }) => {
                execute_deferred(frontend, conn, (deferred, permit), began, out).await?
            }
            Some(PendingResponse::Unacknowledged { outcomes, permit }) => {
                check_unacknowledged(conn, outcomes).await?;
                drop(permit);
                // The outbox is empty, so this releases only this entry.
                conn.sent();
            }
            Some(PendingResponse::CallLink(channel)) => {
                let error = unless_killed(conn, Box::pin(channel.send_to(socket))).await?;
                tracing::debug!(peer = %conn.peer, error, "a call link broke");
                return Err(Ended::Killed);
            }
            Some(ready @ PendingResponse::Ready { .. }) => put_ready(frontend, ready, out),
        }
    }
}

/// Waits for batches with `acks=0`, and ends the connection if one has failed.
async fn check_unacknowledged(conn: &Conn, outcomes: Vec<Outcome>) -> Result<(), Ended> {
    for mut outcome in outcomes {
        unless_killed(conn, outcome.wait()).await?;
        if let Outcome::Done(Err(failure)) = outcome {
            tracing::info!(
                peer = %conn.peer, client = &*conn.client(), error = failure.to_string(),
                "closing connection: a batch with acks=0 was rejected"
            );
            return Err(Ended::Killed);
        }
    }
    Ok(())
}

/// Executes a deferred request and adds its response to the outbox.
async fn execute_deferred(
    frontend: &Rc<Frontend>,
    conn: &Rc<Conn>,
    (deferred, permit): (DeferredRequest, Option<MemoryPermit>),
    began: Nanos,
    out: &mut Outbox,
) -> Result<(), Ended> {
    match deferred {
        DeferredRequest::Native { correlation, kind, meta } => {
            let estimate = estimate_memory(frontend, kind, &meta);
            let mut request_permit =
                unless_killed(conn, frontend.core.memory.requests().take(estimate)).await?;
            let work = Box::pin(execute(frontend, conn, kind, (meta, permit), &mut request_permit));
            // These can wait long and change no state, so they are safe to cancel.
            let reply = if matches!(kind, Kind::Fetch | Kind::Login) {
                unless_killed(conn, work).await?
            } else {
                work.await
            };
            conn.finish_deferred();
            put_reply(frontend, (kind, correlation, began), reply, out);
            out.memory.push(
                frontend.core.memory.requests().shrink_to_response(request_permit, out.small.len()),
            );
        }
        DeferredRequest::Command(frame) => {
            execute_command(frontend, conn, frame, began, out).await?
        }
        DeferredRequest::Kafka(request) => {
            let (kind, estimate, is_cancellable) = (
                kafka::request_kind(request.api),
                kafka::estimate_memory(frontend, conn, &request),
                kafka::is_cancellable(&request),
            );
            let mut request_permit =
                unless_killed(conn, frontend.core.memory.requests().take(estimate)).await?;
            let work = Box::pin(kafka::execute(frontend, conn, *request, &mut request_permit));
            let reply = if is_cancellable { unless_killed(conn, work).await? } else { work.await };
            drop(permit);
            conn.finish_deferred();
            out.completed.push((kind, began));
            let Some(reply) = reply else { return Err(Ended::Killed) };
            let bytes = reply.pieces.iter().map(Bytes::len).sum::<usize>();
            out.close_small();
            out.pieces.extend(reply.pieces);
            out.memory.extend(reply.memory);
            out.returned_early |= reply.returned_early;
            out.memory.push(
                frontend
                    .core
                    .memory
                    .requests()
                    .shrink_to_response(request_permit, bytes.saturating_sub(reply.record_bytes)),
            );
        }
    }
    Ok(())
}

/// Executes a command on documents and adds its reply, if it has one, to the empty outbox.
async fn execute_command(
    frontend: &Frontend,
    conn: &Conn,
    frame: Box<Command>,
    began: Nanos,
    out: &mut Outbox,
) -> Result<(), Ended> {
    let core = &frontend.core;
    let mut memory = unless_killed(conn, frontend.commands.take(frame.decoded_bytes())).await?;
    let response = Box::pin(mongo::respond(frontend, conn, *frame, began, &mut memory)).await;
    conn.finish_deferred();
    let response = response.ok_or(Ended::Killed)?;
    if let Some(pieces) = response.pieces {
        let uncharged = if response.permit.is_some() { 0 } else { pieces[1].len() };
        out.memory.push(memory.shrink_to_reply(uncharged));
        out.memory.extend(response.permit);
        out.pieces.extend(pieces);
        out.completed.push((response.kind, began));
    } else {
        core.counters.borrow_mut().count_request(response.kind, core.rt.mono() - began);
        conn.sent();
    }
    // Pipelined commands may all complete without waiting.
    core.rt.yield_if_needed().await;
    Ok(())
}

/// Dequeues the next response if it is ready.
fn next_ready(conn: &Conn) -> Option<PendingResponse> {
    let ready = match conn.responses.borrow().front()? {
        PendingResponse::Ready { .. } => true,
        PendingResponse::Produced { outcomes, .. } => outcomes.is_ready(),
        PendingResponse::Deferred { .. }
        | PendingResponse::Unacknowledged { .. }
        | PendingResponse::CallLink(_) => false,
    };
    if ready { conn.pop() } else { None }
}

fn put_ready(frontend: &Frontend, response: PendingResponse, out: &mut Outbox) {
    match response {
        PendingResponse::Ready { kind, began, frame } => {
            out.small.extend_from_slice(&frame);
            out.completed.push((kind, began));
        }
        PendingResponse::Produced { context, began, outcomes, permit } => {
            let count =
                |error: &NodeError| frontend.core.counters.borrow_mut().count_error(code_of(error));
            let kind = match context {
                ProduceContext::Native { kind, correlation, throttle_ms } => {
                    let results = outcomes
                        .into_results(|result| records::produce_result(result.inspect_err(count)));
                    let reply = ProduceReply { results, throttle_ms };
                    encode_into(&mut out.small, kind, Flags::REPLY, correlation, &reply, 0);
                    kind.into()
                }
                ProduceContext::Kafka(encode) => {
                    let results = outcomes.into_results(|result| result.inspect_err(count));
                    encode(frontend, &results)
                        .iter()
                        .for_each(|piece| out.small.extend_from_slice(piece));
                    kafka::request_kind(&versions::PRODUCE)
                }
            };
            out.memory.extend(permit);
            out.completed.push((kind, began));
        }
        PendingResponse::Deferred { .. }
        | PendingResponse::Unacknowledged { .. }
        | PendingResponse::CallLink(_) => {
            unreachable!("only entries with a complete response are encoded")
        }
    }
}

fn put_reply(
    frontend: &Frontend,
    (kind, correlation, began): (Kind, u64, Nanos),
    reply: Reply,
    out: &mut Outbox,
) {
    out.completed.push((kind.into(), began));
    match reply {
        Reply::Message(encode) => encode(&mut out.small, correlation),
        Reply::Failure(failure) => {
            frontend.core.counters.borrow_mut().count_error(failure.code());
            if failure.code() == Code::Internal {
                tracing::error!(?kind, failure.message, "request failed with an internal error");
            }
            encode_into(&mut out.small, kind, Flags::FAILURE, correlation, &failure, 0);
        }
        Reply::Forwarded(frame) => {
            encode_as_is(&mut out.small, kind, frame.flags, correlation, &frame.meta);
        }
        Reply::Fetched { fetched, throttle_ms } => {
            let reply = records::fetch_reply(fetched.partitions, throttle_ms);
            encode_into(&mut out.small, kind, Flags::REPLY, correlation, &reply, fetched.bytes);
            out.close_small();
            out.pieces.extend(fetched.batches);
            out.memory.extend(fetched.memory);
            out.returned_early = fetched.returned_early;
            out.replay = fetched.replay;
        }
    }
}

impl Outbox {
    fn is_empty(&self) -> bool {
        self.small.is_empty() && self.pieces.is_empty()
    }

    fn close_small(&mut self) {
        if !self.small.is_empty() {
            self.pieces.push(self.small.split().freeze());
        }
    }
}

async fn send(
    frontend: &Frontend,
    conn: &Conn,
    socket: &mut impl ConnWrite,
    out: &mut Outbox,
) -> Result<(), IoError> {
    out.close_small();
    let rt = &frontend.core.rt;
    let bytes: usize = out.pieces.iter().map(Bytes::len).sum();
    let began = rt.mono().max(1);
    conn.sending.set(began);
    let chunk = (conn.fetch_bytes() / 4).clamp(CHUNK_BYTES_MIN, CHUNK_BYTES);
    if bytes <= chunk {
        socket.send(&out.pieces).await?;
    } else {
        for chunk in chunks(std::mem::take(&mut out.pieces), chunk) {
            conn.sending.set(rt.mono().max(1));
            socket.send(&chunk).await?;
            // Sends to a fast reader never block, so yield to other tasks.
            rt.yield_now().await;
        }
    }
    let now = rt.mono();
    conn.sending.set(0);
    conn.record_send(bytes, now.saturating_sub(began));
    out.pieces.clear();
    out.memory.clear();
    conn.sent();
    if out.small.capacity() > KEPT_BYTES {
        out.small = BytesMut::new();
    }
    let mut counters = frontend.core.counters.borrow_mut();
    counters.bytes_out += bytes as u64;
    for (kind, began) in out.completed.drain(..) {
        counters.count_request(kind, now.saturating_sub(began));
    }
    if out.completed.capacity() > COMPLETED_KEPT {
        out.completed = Vec::new();
    }
    Ok(())
}

/// Groups pieces into chunks of at most `most` bytes, splitting where necessary.
fn chunks(pieces: Vec<Bytes>, most: usize) -> impl Iterator<Item = Vec<Bytes>> {
    let mut pieces = pieces.into_iter();
    let mut rest: Option<Bytes> = None;
    std::iter::from_fn(move || {
        let mut chunk = Vec::new();
        let mut left = most;
        while left > 0
            && let Some(mut piece) = rest.take().or_else(|| pieces.next())
        {
            if piece.len() > left {
                rest = Some(piece.split_off(left));
            }
            left -= piece.len();
            chunk.push(piece);
        }
        (!chunk.is_empty()).then_some(chunk)
    })
}
