//! Connection timeouts, checked once a second for a whole core instead of with per-connection
//! timers.
//!
//! Under memory pressure, checks are more frequent and deadlines shrink to [`PRESSURE_TIMEOUT`]: a
//! partial frame must progress, a response must be read, and a large empty buffer is released.
//! Closing a connection loses no acknowledged data, and the client retries.

use crate::{Frontend, conn::Conn};
use millpond_runtime::{Nanos, Rt, SchedulingClass, rt::to_next};
use std::{rc::Rc, time::Duration};

/// Interval between checks.
const INTERVAL: Duration = Duration::from_secs(1);
/// The first frame must come within this time.
pub(crate) const HELLO_WITHIN: Duration = Duration::from_secs(10);
/// Maximum silence of a MongoDB driver's monitoring connection, which never authenticates.
const HEARTBEAT_WITHIN: Duration = Duration::from_secs(120);
/// Maximum stall in the middle of a frame.
pub(crate) const FRAME_WITHIN: Duration = Duration::from_secs(30);
/// Minimum receive rate: a frame must complete within [`FRAME_WITHIN`] plus its size at this rate.
const FRAME_BYTES_PER_SECOND: u64 = 64 * 1024;
/// Maximum stall while sending to a client.
pub(crate) const SEND_WITHIN: Duration = Duration::from_secs(30);
/// Maximum stall under memory pressure.
const PRESSURE_TIMEOUT: Duration = Duration::from_secs(1);
/// Minimum receive rate of a frame under memory pressure.
const PRESSURE_BYTES_PER_SECOND: u64 = 1024 * 1024;
/// Under memory pressure, how long a connection may hold receive memory while it is blocked on its
/// own queued requests.
const PRESSURE_BLOCKED_TIMEOUT: Duration = Duration::from_secs(2);
/// Interval between checks under memory pressure.
const PRESSURE_INTERVAL: Duration = Duration::from_millis(250);
/// Idle time after which a connection releases its buffer.
const IDLE_AFTER: Duration = Duration::from_secs(5);

/// Spawns the timeout task, which runs until the frontend is dropped.
pub(crate) fn start(frontend: &Rc<Frontend>) {
    let here = Rc::downgrade(frontend);
    let rt = frontend.core.rt.clone();
    frontend.core.rt.spawn("connection timeouts", SchedulingClass::Serve, async move {
        loop {
            let Some(frontend) = here.upgrade() else { return };
            let pressure = MemoryPressure::of(&frontend);
            check_connections(&frontend, rt.mono(), pressure);
            drop(frontend);
            rt.sleep(to_next(&rt, if pressure.is_any() { PRESSURE_INTERVAL } else { INTERVAL }))
                .await;
        }
    });
}

/// The memory pools that have waiters.
#[derive(Clone, Copy)]
struct MemoryPressure {
    /// Memory for receive buffers.
    receiving: bool,
    /// Memory for requests and responses.
    responding: bool,
}

impl MemoryPressure {
    fn of(frontend: &Frontend) -> Self {
        let core = &frontend.core;
        Self {
            receiving: frontend.receiving.has_waiters(),
            responding: core.memory.fetch_responses().has_waiters()
                || core.memory.requests().has_waiters()
                || frontend.commands.has_waiters()
                || frontend.large_requests.has_waiters(),
        }
    }

    fn is_any(self) -> bool {
        self.receiving || self.responding
    }
}

fn check_connections(frontend: &Frontend, now: Nanos, pressure: MemoryPressure) {
    let conns = frontend.conns.borrow();
    let idle_after = if pressure.receiving { PRESSURE_TIMEOUT } else { IDLE_AFTER };
    // A connection that was closed may still wait for a request.
    for conn in conns.values().filter(|conn| !conn.dead.get()) {
        if let Some(why) = overdue(conn, now, frontend.needs_authentication(conn))
            .or_else(|| overdue_under_pressure(conn, now, pressure))
        {
            tracing::info!(peer = %conn.peer, client = &*conn.client(), why, "closing connection");
            frontend.core.counters.borrow_mut().connections_refused += 1;
            conn.kill();
        } else if conn.has_large_buffer.get() && since(conn.receiving.get(), now) > idle_after {
            conn.wake_reader.set();
        }
    }
}

/// Returns the time since `from`, or zero if it is unset.
fn since(from: Nanos, now: Nanos) -> Duration {
    if from == 0 { Duration::ZERO } else { Duration::from_nanos(now.saturating_sub(from)) }
}

/// Returns the reason to close a connection that has timed out.
fn overdue(conn: &Conn, now: Nanos, needs_authentication: bool) -> Option<&'static str> {
    let (began, len) = conn.partial.get();
    let receiving = since(conn.receiving.get(), now);
    if since(conn.opened, now) > HELLO_WITHIN {
        if !conn.handshake_done.get() {
            return Some("handshake timed out");
        }
        let heartbeat = conn.heartbeat.get();
        if needs_authentication && (heartbeat == 0 || since(heartbeat, now) > HEARTBEAT_WITHIN) {
            return Some("authentication timed out");
        }
    }
    // Time in which the server did not read, for lack of capacity, does not count against the
    // client.
    if began != 0 && receiving > FRAME_WITHIN {
        return Some("timed out in the middle of a frame");
    }
    let whole_within = FRAME_WITHIN + Duration::from_secs(len as u64 / FRAME_BYTES_PER_SECOND);
    if receiving > Duration::ZERO && since(began, now) > whole_within {
        return Some("a frame arrived too slowly");
    }
    if since(conn.sending.get(), now) > SEND_WITHIN {
        return Some("the client is not reading its responses");
    }
    None
}

/// Returns the reason to close a connection under memory pressure.
fn overdue_under_pressure(
    conn: &Conn,
    now: Nanos,
    pressure: MemoryPressure,
) -> Option<&'static str> {
    if pressure.receiving && conn.charged.get() {
        let (began, len) = conn.partial.get();
        let receiving = since(conn.receiving.get(), now);
        if began != 0 && receiving > PRESSURE_TIMEOUT {
            return Some("timed out in the middle of a frame while receive memory is low");
        }
        let whole_within =
            PRESSURE_TIMEOUT + Duration::from_secs(len as u64 / PRESSURE_BYTES_PER_SECOND);
        if receiving > Duration::ZERO && since(began, now) > whole_within {
            return Some("a frame arrived too slowly while receive memory is low");
        }
        if since(conn.blocked.get(), now) > PRESSURE_BLOCKED_TIMEOUT {
            return Some("blocked on queued requests while receive memory is low");
        }
    }
    if pressure.responding && since(conn.sending.get(), now) > PRESSURE_TIMEOUT {
        return Some("the client is not reading its responses while response memory is low");
    }
    None
}
