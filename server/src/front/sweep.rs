//! Connection timeouts, checked once a second for a whole core instead of with per-connection timers.
//!
//! Under memory pressure, checks are more frequent and deadlines shrink to [`PRESSURE_TIMEOUT`]: a partial frame must progress, a response must be read, and a large empty buffer is released. Closing a connection loses no acknowledged data, and the client retries.

use super::{Front, conn::Conn};
use millpond_runtime::{Nanos, Rt, Share, rt::to_next};
use std::{rc::Rc, time::Duration};

/// Interval between checks.
const EVERY: Duration = Duration::from_secs(1);
/// The first frame must come within this time.
pub(super) const HELLO_WITHIN: Duration = Duration::from_secs(10);
/// Maximum stall in the middle of a frame.
pub(super) const FRAME_WITHIN: Duration = Duration::from_secs(30);
/// Minimum receive rate: a frame must complete within [`FRAME_WITHIN`] plus its size at this rate.
const FRAME_BYTES_PER_SECOND: u64 = 64 * 1024;
/// Maximum stall while sending to a client.
pub(super) const SEND_WITHIN: Duration = Duration::from_secs(30);
/// Maximum stall under memory pressure.
const PRESSED_WITHIN: Duration = Duration::from_secs(1);
/// Minimum receive rate of a frame under memory pressure.
const PRESSED_BYTES_PER_SECOND: u64 = 1024 * 1024;
/// Under memory pressure, how long a connection may hold receive memory while it is blocked on its own queued requests.
const PRESSED_BLOCKED_WITHIN: Duration = Duration::from_secs(2);
/// Interval between checks under memory pressure.
const PRESSED_EVERY: Duration = Duration::from_millis(250);
/// Idle time after which a connection releases its buffer.
const IDLE_AFTER: Duration = Duration::from_secs(5);

/// Spawns the timeout task, which runs until the frontend is dropped.
pub(super) fn start<R: Rt>(front: &Rc<Front<R>>) {
    let here = Rc::downgrade(front);
    let rt = front.core.rt.clone();
    front.core.rt.spawn("connection timeouts", Share::Serve, async move {
        loop {
            let Some(front) = here.upgrade() else { return };
            let pressed = Pressed::of(&front);
            sweep(&front, rt.mono(), pressed);
            drop(front);
            rt.sleep(to_next(&rt, if pressed.is_any() { PRESSED_EVERY } else { EVERY })).await;
        }
    });
}

/// The memory pools that have waiters.
#[derive(Clone, Copy)]
struct Pressed {
    /// Memory for receive buffers.
    arriving: bool,
    /// Memory for requests and responses.
    leaving: bool,
}

impl Pressed {
    fn of<R: Rt>(front: &Front<R>) -> Self {
        let core = &front.core;
        Self {
            arriving: front.arriving.is_pressed(),
            leaving: core.leaving.is_pressed() || core.requests.is_pressed() || front.long.is_pressed(),
        }
    }

    fn is_any(self) -> bool {
        self.arriving || self.leaving
    }
}

fn sweep<R: Rt>(front: &Front<R>, now: Nanos, pressed: Pressed) {
    let conns = front.conns.borrow();
    let idle_after = if pressed.arriving { PRESSED_WITHIN } else { IDLE_AFTER };
    // A connection that was closed may still wait for a request.
    for conn in conns.values().filter(|conn| !conn.dead.get()) {
        if let Some(why) = overdue(conn, now, front.is_stranger(conn)).or_else(|| in_the_way(conn, now, pressed)) {
            tracing::info!(peer = %conn.peer, client = &*conn.client(), why, "closing connection");
            front.core.counters.borrow_mut().connections_refused += 1;
            conn.kill();
        } else if conn.roomy.get() && since(conn.receiving.get(), now) > idle_after {
            conn.poke.set();
        }
    }
}

/// Returns the time since `from`, or zero if it is unset.
fn since(from: Nanos, now: Nanos) -> Duration {
    if from == 0 { Duration::ZERO } else { Duration::from_nanos(now.saturating_sub(from)) }
}

/// Returns the reason to close a connection that has timed out.
fn overdue<R: Rt>(conn: &Conn<R>, now: Nanos, is_stranger: bool) -> Option<&'static str> {
    let (began, len) = conn.partial.get();
    let receiving = since(conn.receiving.get(), now);
    if since(conn.opened, now) > HELLO_WITHIN {
        if !conn.greeted.get() {
            return Some("handshake timed out");
        }
        if is_stranger {
            return Some("authentication timed out");
        }
    }
    // Time in which the server did not read, for lack of capacity, does not count against the client.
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
fn in_the_way<R: Rt>(conn: &Conn<R>, now: Nanos, pressed: Pressed) -> Option<&'static str> {
    if pressed.arriving && conn.charged.get() {
        let (began, len) = conn.partial.get();
        let receiving = since(conn.receiving.get(), now);
        if began != 0 && receiving > PRESSED_WITHIN {
            return Some("timed out in the middle of a frame while receive memory is low");
        }
        let whole_within = PRESSED_WITHIN + Duration::from_secs(len as u64 / PRESSED_BYTES_PER_SECOND);
        if receiving > Duration::ZERO && since(began, now) > whole_within {
            return Some("a frame arrived too slowly while receive memory is low");
        }
        if since(conn.blocked.get(), now) > PRESSED_BLOCKED_WITHIN {
            return Some("blocked on queued requests while receive memory is low");
        }
    }
    if pressed.leaving && since(conn.sending.get(), now) > PRESSED_WITHIN {
        return Some("the client is not reading its responses while response memory is low");
    }
    None
}
