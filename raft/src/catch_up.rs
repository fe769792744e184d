//! Decides whether a lagging follower can catch up at the throttled rate. Pure.

use millpond_runtime::{Index, Nanos};
use std::collections::VecDeque;

/// Maximum bytes per catch-up read, which bounds the delay for other traffic on the link.
pub(crate) const CATCH_UP_BYTES_MAX: usize = 256 << 10;

/// Maximum number of lagging followers tracked per group.
const FOLLOWERS_MAX: usize = 8;

/// Window over which the send rate is compared with the write rate.
const WINDOW_NS: Nanos = 1_000_000_000;

/// Tracks whether lagging followers gain on the log end while throttled. A follower that is sent
/// less than is written never catches up.
#[derive(Debug, Default)]
pub(crate) struct Progress(VecDeque<Sent>);

/// Recent catch-up traffic to one follower.
#[derive(Debug)]
struct Sent {
    /// The next entry to send.
    next: Index,
    /// Start of the current window.
    since: Nanos,
    bytes: u64,
    /// Total bytes written at the start of the window.
    written: u64,
    /// The throttled rate in bytes per 1,000 seconds, if it was too low. The follower is
    /// unthrottled while this is set.
    insufficient_rate: Option<u64>,
}

impl Progress {
    /// Records a chunk starting at `low` and returns whether its follower gains on the log end
    /// while throttled.
    ///
    /// `written` is the total of bytes written so far. The follower gains if the write rate is
    /// below three quarters of the send rate in its last throttled window. A new follower is
    /// assumed to gain. Rates are in bytes, because entry sizes can vary a hundredfold over time.
    pub(crate) fn gains(
        &mut self,
        now: Nanos,
        (low, entries): (Index, u64),
        bytes: u64,
        written: u64,
    ) -> bool {
        let before =
            self.0.iter().position(|sent| sent.next == low).and_then(|at| self.0.remove(at));
        let mut sent = before.unwrap_or(Sent {
            next: low,
            since: now,
            bytes: 0,
            written,
            insufficient_rate: None,
        });
        let took = now.saturating_sub(sent.since);
        if took >= WINDOW_NS {
            let rate =
                |n: u64| (u128::from(n) * u128::from(1_000 * WINDOW_NS) / u128::from(took)) as u64;
            let (send_rate, write_rate) =
                (rate(sent.bytes), rate(written.saturating_sub(sent.written)));
            let throttled_rate = sent.insufficient_rate.unwrap_or(send_rate);
            sent.insufficient_rate = (write_rate.saturating_mul(4)
                >= throttled_rate.saturating_mul(3))
            .then_some(throttled_rate);
            (sent.since, sent.bytes, sent.written) = (now, 0, written);
        }
        (sent.next, sent.bytes) = (Index(low.0 + entries), sent.bytes + bytes);
        let gains = sent.insufficient_rate.is_none();
        if self.0.len() >= FOLLOWERS_MAX {
            self.0.pop_front();
        }
        self.0.push_back(sent);
        gains
    }
}

#[cfg(test)]
mod tests;
