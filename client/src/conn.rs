//! A pipelined connection: requests are sent in submission order and responses arrive in the same
//! order.
//!
//! The caller writes directly to the socket as far as it can without blocking. The connection's
//! task writes the remainder, and also connects ([`handshake`]) and reads. Submitting never blocks:
//! requests queue until the connection is established. When the connection fails, every pending
//! request completes with [`ConnError`], which records whether any of its bytes were written to the
//! socket.
//!
//! Bounds: callers wait for their responses, so the queue holds at most their in-flight requests.
//! Producers limit those by memory and by requests per endpoint.

mod handshake;

use crate::{
    error::{Effect, Error},
    login::User,
    tls::{Session, Tls},
};
use bytes::{Buf, Bytes, BytesMut};
use handshake::Opened;
use millpond_wire::{
    frame::{Decoder, Flags, Frame, encode},
    messages::{Failure, Kind},
};
use prost::Message;
use std::{
    collections::VecDeque,
    io::{self, IoSlice},
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};
use tokio::{
    net::TcpStream,
    sync::{Notify, oneshot},
    time::{Instant, MissedTickBehavior, interval, sleep, timeout},
};

/// Maximum number of slices in one vectored write.
const SLICES_MAX: usize = 64;
/// Buffer space reserved for a read, in bytes, unless the current frame needs more.
const READ_BYTES: usize = 256 * 1024;
/// Maximum frame length in bytes. Fits the largest batch plus its envelope.
const FRAME_BYTES_MAX: usize = 64 * 1024 * 1024;

/// Connection settings.
#[derive(Clone, Debug)]
pub(crate) struct ConnConfig {
    pub(crate) client_id: String,
    pub(crate) connect_timeout: Duration,
    pub(crate) request_timeout: Duration,
    pub(crate) tls: Option<Tls>,
    pub(crate) user: Option<User>,
}

/// The reason a connection closed or could not be established.
#[derive(Clone, Debug)]
pub(crate) struct CloseReason {
    why: Arc<str>,
    /// The server's error, if it rejected this client.
    refusal: Option<Arc<Failure>>,
}

impl From<String> for CloseReason {
    fn from(why: String) -> Self {
        Self { why: why.into(), refusal: None }
    }
}

impl From<&str> for CloseReason {
    fn from(why: &str) -> Self {
        Self { why: why.into(), refusal: None }
    }
}

impl CloseReason {
    /// Creates the close reason for a client that the server rejected.
    pub(crate) fn refused(failure: Failure) -> Self {
        Self {
            why: format!("{} ({})", failure.message, failure.advice).into(),
            refusal: Some(Arc::new(failure)),
        }
    }
}

/// A connection failure that left a request without a response.
#[derive(Clone, Debug)]
pub(crate) struct ConnError {
    pub(crate) endpoint: Arc<str>,
    pub(crate) reason: CloseReason,
    /// Whether any bytes of the request were written to the socket.
    pub(crate) written: bool,
    /// Whether the connection was ever established.
    pub(crate) connected: bool,
}

impl ConnError {
    pub(crate) fn error(self, doing: impl Into<String>) -> Error {
        if let Some(failure) = self.reason.refusal {
            return Error::refused(doing, Arc::unwrap_or_clone(failure));
        }
        let (doing, endpoint, why) =
            (doing.into(), self.endpoint.to_string(), self.reason.why.to_string());
        match self.connected {
            false => Error::Connect { doing, endpoint, why },
            true => Error::Lost {
                doing,
                endpoint,
                why,
                effect: if self.written { Effect::Unknown } else { Effect::None },
            },
        }
    }
}

/// Response callback. Runs on the connection's task, so it must be short and must not block.
pub(crate) type Callback = Box<dyn FnOnce(Result<Frame, ConnError>) + Send>;

struct Pending {
    kind: Kind,
    correlation: u64,
    deadline: Instant,
    /// Offset of the request's first byte in the outgoing stream.
    stream_offset: u64,
    callback: Callback,
}

enum Phase {
    Connecting,
    Open(Arc<TcpStream>),
    /// Closed, with the reason and the time.
    Dead(CloseReason, Instant),
}

struct State {
    phase: Phase,
    /// The TLS session, if the connection is open and uses TLS.
    tls: Option<Session>,
    connected: bool,
    /// Queued and not written.
    out: VecDeque<Bytes>,
    /// Total bytes queued and total bytes written.
    queued: u64,
    written: u64,
    pending: VecDeque<Pending>,
    next_correlation: u64,
    /// Whether a write would block. The task then waits for the socket to become writable.
    blocked: bool,
}

struct Shared {
    endpoint: Arc<str>,
    config: ConnConfig,
    state: Mutex<State>,
    /// Wakes the task when a write blocks or the connection is closed.
    wake: Notify,
}

/// A connection that is open or still connecting. Dropping the last handle closes it.
#[derive(Clone)]
pub(crate) struct Conn(Arc<Handle>);

struct Handle(Arc<Shared>);

/// A request that was submitted.
pub(crate) struct Sent {
    shared: Arc<Shared>,
    stream_offset: u64,
}

impl Sent {
    /// Whether the server may receive the request: it was written, at least in part, or it is still
    /// queued on a connection that will write it.
    pub(crate) fn may_arrive(&self) -> bool {
        let state = self.shared.lock();
        self.stream_offset < state.written || !matches!(state.phase, Phase::Dead(..))
    }
}

impl std::fmt::Debug for Sent {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Sent").field("stream_offset", &self.stream_offset).finish_non_exhaustive()
    }
}

impl Drop for Handle {
    fn drop(&mut self) {
        self.0.close("connection closed by the client");
    }
}

impl Conn {
    /// Begins to connect after `delay`. Needs a tokio runtime.
    pub(crate) fn open(endpoint: Arc<str>, config: ConnConfig, delay: Duration) -> Self {
        let state = State {
            phase: Phase::Connecting,
            tls: None,
            connected: false,
            out: VecDeque::new(),
            queued: 0,
            written: 0,
            pending: VecDeque::new(),
            next_correlation: 1,
            blocked: false,
        };
        let shared =
            Arc::new(Shared { endpoint, config, state: Mutex::new(state), wake: Notify::new() });
        tokio::spawn(drive(Arc::clone(&shared), delay));
        Self(Arc::new(Handle(shared)))
    }

    /// Whether requests can still succeed.
    pub(crate) fn is_alive(&self) -> bool {
        !matches!(self.0.0.lock().phase, Phase::Dead(..))
    }

    /// Time since the connection closed, or zero if it is alive.
    pub(crate) fn dead_for(&self) -> Duration {
        match &self.0.0.lock().phase {
            Phase::Dead(_, since) => since.elapsed(),
            Phase::Connecting | Phase::Open(_) => Duration::ZERO,
        }
    }

    /// Whether the connection was ever established.
    pub(crate) fn was_connected(&self) -> bool {
        self.0.0.lock().connected
    }

    /// Closes the connection if it is still connecting. Its queued requests were not written and
    /// can be sent elsewhere.
    pub(crate) fn abandon(&self) {
        if matches!(self.0.0.lock().phase, Phase::Connecting) {
            self.0.0.close("connection attempt abandoned for another server");
        }
    }

    pub(crate) fn endpoint(&self) -> &Arc<str> {
        &self.0.0.endpoint
    }

    /// Sends a request and returns a handle that reports whether the server may receive it.
    ///
    /// `wait` is how long the server may deliberately delay the response; it is added to the
    /// request timeout. Requests that expect no response have no callback.
    pub(crate) fn submit(
        &self,
        kind: Kind,
        meta: &impl Message,
        payload: &[Bytes],
        wait: Duration,
        callback: Option<Callback>,
    ) -> Sent {
        let shared = &self.0.0;
        let mut state = shared.lock();
        if let Phase::Dead(reason, _) = &state.phase {
            let broken = shared.conn_error(reason, false, state.connected);
            drop(state);
            if let Some(callback) = callback {
                callback(Err(broken));
            }
            return Sent { shared: Arc::clone(shared), stream_offset: u64::MAX };
        }
        let correlation = state.next_correlation;
        state.next_correlation += 1;
        let payload_len = payload.iter().map(Bytes::len).sum();
        let head = encode(kind, Flags::REQUEST, correlation, meta, payload_len);
        let stream_offset = state.queued;
        state.queued += (head.len() + payload_len) as u64;
        state.out.push_back(head);
        state.out.extend(payload.iter().filter(|p| !p.is_empty()).cloned());
        if let Some(callback) = callback {
            let deadline = Instant::now() + shared.config.request_timeout + wait;
            state.pending.push_back(Pending {
                kind,
                correlation,
                deadline,
                stream_offset,
                callback,
            });
        }
        match state.write() {
            Ok(false) => {}
            Ok(true) => shared.wake.notify_one(),
            Err(error) => {
                drop(state);
                shared.close(format!("writing failed: {error}"));
            }
        }
        Sent { shared: Arc::clone(shared), stream_offset }
    }

    /// Sends a request and waits for the reply's frame.
    pub(crate) async fn call(
        &self,
        kind: Kind,
        meta: &impl Message,
        payload: &[Bytes],
        wait: Duration,
    ) -> Result<Frame, ConnError> {
        let (reply, replied) = oneshot::channel();
        let callback: Callback = Box::new(move |result| {
            // The caller may have stopped waiting.
            let _ = reply.send(result);
        });
        self.submit(kind, meta, payload, wait, Some(callback));
        let gone = |_| {
            Err(self.0.0.conn_error(
                &CloseReason::from("connection task stopped: the runtime shut down"),
                true,
                true,
            ))
        };
        replied.await.unwrap_or_else(gone)
    }
}

impl State {
    /// Writes as much as the socket accepts. Returns true if the socket has just become blocked.
    fn write(&mut self) -> io::Result<bool> {
        let Phase::Open(stream) = &self.phase else { return Ok(false) };
        if let Some(tls) = &mut self.tls {
            while !self.blocked {
                match tls.flush(stream) {
                    Ok(()) => {}
                    Err(e) if e.kind() == io::ErrorKind::WouldBlock => {
                        self.blocked = true;
                        return Ok(true);
                    }
                    Err(e) => return Err(e),
                }
                // Encrypt one buffer at a time to limit the amount of buffered ciphertext.
                let Some(piece) = self.out.pop_front() else { break };
                self.written += piece.len() as u64;
                tls.put(&piece)?;
            }
            return Ok(false);
        }
        while !self.out.is_empty() && !self.blocked {
            let slices: Vec<IoSlice<'_>> =
                self.out.iter().take(SLICES_MAX).map(|b| IoSlice::new(b)).collect();
            match stream.try_write_vectored(&slices) {
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(mut n) => {
                    self.written += n as u64;
                    while let Some(front) = self.out.front_mut().filter(|_| n > 0) {
                        let taken = front.len().min(n);
                        front.advance(taken);
                        n -= taken;
                        if front.is_empty() {
                            self.out.pop_front();
                        }
                    }
                }
                Err(e) if e.kind() == io::ErrorKind::WouldBlock => {
                    self.blocked = true;
                    return Ok(true);
                }
                Err(e) if e.kind() == io::ErrorKind::Interrupted => {}
                Err(e) => return Err(e),
            }
        }
        Ok(false)
    }
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("no code panics while it holds this lock")
    }

    fn conn_error(&self, reason: &CloseReason, written: bool, connected: bool) -> ConnError {
        ConnError {
            endpoint: Arc::clone(&self.endpoint),
            reason: reason.clone(),
            written,
            connected,
        }
    }

    /// Closes the connection and fails all pending requests.
    fn close(&self, reason: impl Into<CloseReason>) {
        let reason = reason.into();
        let mut state = self.lock();
        if matches!(state.phase, Phase::Dead(..)) {
            return;
        }
        state.phase = Phase::Dead(reason.clone(), Instant::now());
        state.out.clear();
        let pending = std::mem::take(&mut state.pending);
        let (written, connected) = (state.written, state.connected);
        drop(state);
        self.wake.notify_one();
        for request in pending {
            (request.callback)(Err(self.conn_error(
                &reason,
                request.stream_offset < written,
                connected,
            )));
        }
    }

    /// Delivers a response to the oldest pending request.
    fn reply(&self, frame: Frame) -> Result<(), String> {
        let front = self.lock().pending.pop_front();
        let Some(front) = front else { return Err(format!("unsolicited {:?} frame", frame.kind)) };
        // A server refuses a frame above its limit without reading the kind.
        let is_refused_command = front.kind == Kind::Command && frame.flags.is_failure();
        if !frame.flags.is_reply()
            || frame.correlation != front.correlation
            || (frame.kind != front.kind && !is_refused_command)
        {
            let why = format!(
                "expected {:?} response with correlation id {}, got {:?} with id {}",
                front.kind, front.correlation, frame.kind, frame.correlation
            );
            // Requeue the request so that it fails with the others when the connection closes.
            self.lock().pending.push_front(front);
            return Err(why);
        }
        (front.callback)(Ok(frame));
        Ok(())
    }

    fn is_overdue(&self) -> bool {
        self.lock().pending.front().is_some_and(|p| p.deadline <= Instant::now())
    }
}

async fn drive(shared: Arc<Shared>, delay: Duration) {
    if !delay.is_zero() {
        tokio::select! {
            () = sleep(delay) => {}
            () = shared.wake.notified() => {}
        }
    }
    let connecting =
        timeout(shared.config.connect_timeout, handshake::open(&shared.endpoint, &shared.config));
    let opened = tokio::select! {
        opened = connecting => opened.unwrap_or_else(|_| {
            Err(format!("timed out after {:?}", shared.config.connect_timeout).into())
        }),
        () = wait_closed(&shared) => return,
    };
    let Opened { stream, tls, buf } = match opened {
        Ok(opened) => opened,
        Err(reason) => return shared.close(reason),
    };
    let stream = Arc::new(stream);
    {
        let mut state = shared.lock();
        if matches!(state.phase, Phase::Dead(..)) {
            return;
        }
        state.connected = true;
        state.tls = tls;
        state.phase = Phase::Open(Arc::clone(&stream));
        state.blocked = true;
    }
    if let Err(why) = serve(&shared, &stream, buf).await {
        shared.close(why);
    }
}

/// Waits until the connection is closed.
async fn wait_closed(shared: &Shared) {
    while !matches!(shared.lock().phase, Phase::Dead(..)) {
        shared.wake.notified().await;
    }
}

/// Reads responses and writes queued bytes until the connection closes.
async fn serve(shared: &Shared, stream: &TcpStream, mut buf: BytesMut) -> Result<(), String> {
    let decoder = Decoder { frame_bytes_max: FRAME_BYTES_MAX };
    let every = (shared.config.request_timeout / 4)
        .clamp(Duration::from_millis(10), Duration::from_secs(1));
    let mut tick = interval(every);
    tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        let blocked = {
            let state = shared.lock();
            if matches!(state.phase, Phase::Dead(..)) {
                return Ok(());
            }
            state.blocked
        };
        tokio::select! {
            ready = stream.readable() => {
                ready.map_err(|e| e.to_string())?;
                read(shared, stream, decoder, &mut buf)?;
            }
            ready = stream.writable(), if blocked => {
                ready.map_err(|e| e.to_string())?;
                let mut state = shared.lock();
                state.blocked = false;
                state.write().map_err(|e| format!("writing failed: {e}"))?;
            }
            () = shared.wake.notified() => {}
            _ = tick.tick() => {
                if shared.is_overdue() {
                    return Err("request timed out".into());
                }
            }
        }
    }
}

/// Reads from the socket once and delivers all complete frames.
fn read(
    shared: &Shared,
    stream: &TcpStream,
    decoder: Decoder,
    buf: &mut BytesMut,
) -> Result<(), String> {
    // Reserve space for the whole frame, so that its start is copied at most once.
    let whole = buf
        .get(..4)
        .and_then(|len| len.try_into().ok())
        .map_or(0, |len| 4 + u32::from_le_bytes(len) as usize);
    let missing = whole.min(FRAME_BYTES_MAX).saturating_sub(buf.len());
    if buf.capacity() - buf.len() < missing.max(READ_BYTES / 4) {
        buf.reserve(missing.max(READ_BYTES));
    }
    let read = match &mut shared.lock().tls {
        None => stream.try_read_buf(buf),
        Some(tls) => tls.receive(stream, buf),
    };
    match read {
        Ok(0) => return Err("connection closed by peer".into()),
        Ok(_) => {}
        Err(e) if matches!(e.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted) => {
            return Ok(());
        }
        Err(e) => return Err(format!("reading failed: {e}")),
    }
    while let Some(frame) = decoder.decode(buf).map_err(|e| e.to_string())? {
        shared.reply(frame)?;
    }
    Ok(())
}
