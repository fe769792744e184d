//! Catch-up of lagging or new replicas.
//!
//! Entries are read from segments, or from memory if more than one chunk is missing. They are
//! throttled to protect write latency ([`crate::throttle`]). The last chunk is exempt, as are
//! followers that would never catch up at the throttled rate ([`Progress`]).

use super::Driver;
use crate::{replica::Replica, storage::CatchUpRead};
use millpond_runtime::{GroupId, Index, Nanos, Rt};
use std::{collections::VecDeque, time::Duration};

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

impl<R: Rt> Driver<R> {
    /// Reads the entries a follower is missing and passes them to Raft for sending.
    pub(super) async fn fetch(&self, group: GroupId, wanted: CatchUpRead) {
        let CatchUpRead { low, bytes_max, context } = wanted;
        let read = self.0.log.read_entries(group, low, bytes_max.min(CATCH_UP_BYTES_MAX)).await;
        if let Ok(Some(entries)) = &read {
            let bytes: usize = entries.iter().map(|entry| entry.payload.len()).sum();
            let last = self.0.log.end_of(group).map_or(low, |(last, _)| last);
            let now = self.0.rt.mono();
            let chunk = (low, entries.len() as u64);
            let gains = self
                .with(group, |replica| {
                    replica.raw.store().gains(now, chunk, bytes as u64, replica.appended_bytes)
                })
                .unwrap_or(true);
            // The last chunk is not throttled: the follower is or may soon be a voter, so writes
            // may wait for it.
            let is_last = low.0 + entries.len() as u64 > last.0;
            if gains && !is_last {
                self.throttle_catch_up(bytes).await;
            }
        }
        self.count(|c| {
            c.catch_up_reads += 1;
            c.catch_up_misses += u64::from(matches!(read, Ok(None)));
        });
        self.with(group, |replica| {
            match read {
                Ok(entries) => {
                    replica.raw.store().fetched(low, entries);
                    replica.with_raft(|raw| raw.on_entries_fetched(context));
                }
                // Raft retries the read as long as the follower lags.
                Err(error) => {
                    let term = replica.term().0;
                    tracing::warn!(group = group.0, term, entry = low.0, %error, "failed to read entries for a lagging follower");
                }
            }
            replica.raw.store().finish_read(low);
        });
    }

    /// Waits until `bytes` may be sent, in FIFO order and following rate changes. Unthrottled
    /// traffic does not count against the limit.
    async fn throttle_catch_up(&self, bytes: usize) {
        let _first = self.0.catch_up_order.lock().await;
        loop {
            let rate =
                self.0.catch_up_rate.borrow_mut().allowed(self.0.config.catch_up_bytes_per_second);
            let wait = self.0.catch_up_limiter.borrow_mut().delay(self.0.rt.mono(), rate);
            if wait == 0 {
                return self.0.catch_up_limiter.borrow_mut().take(bytes);
            }
            self.0.rt.sleep(Duration::from_nanos(wait).min(self.0.config.tick)).await;
        }
    }

    /// Completes the proposals whose entries are applied.
    pub(super) fn notify_applied(&self, replica: &mut Replica<R>) {
        let (log, group) = (&self.0.log, replica.group);
        let mut rate = self.0.catch_up_rate.borrow_mut();
        replica.notify_applied(
            self.0.rt.mono(),
            |index| log.term_of(group, index),
            |nanos| rate.record_latency(nanos),
        );
    }
}

#[cfg(test)]
mod tests;
