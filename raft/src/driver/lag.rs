//! Catch-up of lagging or new replicas.
//!
//! Entries are read from segments, or from memory if more than one chunk is missing. They are throttled to protect write latency ([`crate::throttle`]). The last chunk is exempt, as are followers that would never catch up at the throttled rate ([`Progress`]).

use super::Driver;
use crate::{replica::Replica, storage::Wanted};
use millpond_runtime::{GroupId, Index, Nanos, Rt};
use std::{collections::VecDeque, time::Duration};

/// Maximum bytes per catch-up read, which bounds the delay for other traffic on the link.
pub(crate) const LAG_BYTES_MAX: usize = 256 << 10;

/// Maximum number of lagging followers tracked per group.
const FOLLOWERS_MAX: usize = 8;

/// Window over which the send rate is compared with the write rate.
const LOOKED_AT: Nanos = 1_000_000_000;

/// Tracks whether lagging followers gain on the log end while throttled. A follower that is sent less than is written never catches up.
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
    /// The throttled rate in bytes per 1,000 seconds, if it was too low. The follower is unthrottled while this is set.
    too_little: Option<u64>,
}

impl Progress {
    /// Records a chunk starting at `low` and returns whether its follower gains on the log end while throttled.
    ///
    /// `written` is the total of bytes written so far. The follower gains if the write rate is below three quarters of the send rate in its last throttled window. A new follower is assumed to gain. Rates are in bytes, because entry sizes can vary a hundredfold over time.
    pub(crate) fn gains(&mut self, now: Nanos, (low, entries): (Index, u64), bytes: u64, written: u64) -> bool {
        let before = self.0.iter().position(|sent| sent.next == low).and_then(|at| self.0.remove(at));
        let mut sent = before.unwrap_or(Sent { next: low, since: now, bytes: 0, written, too_little: None });
        let took = now.saturating_sub(sent.since);
        if took >= LOOKED_AT {
            let rate = |n: u64| (u128::from(n) * u128::from(1_000 * LOOKED_AT) / u128::from(took)) as u64;
            let (had, came) = (rate(sent.bytes), rate(written.saturating_sub(sent.written)));
            let held_back = sent.too_little.unwrap_or(had);
            sent.too_little = (came.saturating_mul(4) >= held_back.saturating_mul(3)).then_some(held_back);
            (sent.since, sent.bytes, sent.written) = (now, 0, written);
        }
        (sent.next, sent.bytes) = (Index(low.0 + entries), sent.bytes + bytes);
        let gains = sent.too_little.is_none();
        if self.0.len() >= FOLLOWERS_MAX {
            self.0.pop_front();
        }
        self.0.push_back(sent);
        gains
    }
}

impl<R: Rt> Driver<R> {
    /// Reads the entries a follower is missing and passes them to Raft for sending.
    pub(super) async fn fetch(&self, group: GroupId, wanted: Wanted) {
        let Wanted { low, bytes_max, context } = wanted;
        let read = self.0.log.read_entries(group, low, bytes_max.min(LAG_BYTES_MAX)).await;
        if let Ok(Some(entries)) = &read {
            let bytes: usize = entries.iter().map(|entry| entry.payload.len()).sum();
            let last = self.0.log.end_of(group).map_or(low, |(last, _)| last);
            let now = self.0.rt.mono();
            let piece = (low, entries.len() as u64);
            let gains = self.with(group, |replica| replica.raw.store().gains(now, piece, bytes as u64, replica.put_bytes)).unwrap_or(true);
            // The last chunk is not throttled: the follower is or may soon be a voter, so writes may wait for it.
            let is_last = low.0 + entries.len() as u64 > last.0;
            if gains && !is_last {
                self.wait_lag_turn(bytes).await;
            }
        }
        self.count(|c| {
            c.lag_reads += 1;
            c.lag_gone += u64::from(matches!(read, Ok(None)));
        });
        self.with(group, |replica| {
            match read {
                Ok(entries) => {
                    replica.raw.store().fetched(low, entries);
                    replica.ask(|raw| raw.on_entries_fetched(context));
                }
                // Raft retries the read as long as the follower lags.
                Err(error) => {
                    let term = replica.term().0;
                    tracing::warn!(group = group.0, term, entry = low.0, %error, "failed to read entries for a lagging follower");
                }
            }
            replica.raw.store().forget(low);
        });
    }

    /// Waits until `bytes` may be sent, in FIFO order and following rate changes. Unthrottled traffic does not count against the limit.
    async fn wait_lag_turn(&self, bytes: usize) {
        let _first = self.0.lag_order.lock().await;
        loop {
            let rate = self.0.pace.borrow_mut().of(self.0.config.lag_bytes_per_second);
            let wait = self.0.lag_turns.borrow_mut().left(self.0.rt.mono(), rate);
            if wait == 0 {
                return self.0.lag_turns.borrow_mut().take(bytes);
            }
            self.0.rt.sleep(Duration::from_nanos(wait).min(self.0.config.tick)).await;
        }
    }

    /// Completes the proposals whose entries are applied.
    pub(super) fn tell_applied(&self, replica: &mut Replica<R>) {
        let (log, group) = (&self.0.log, replica.group);
        let mut pace = self.0.pace.borrow_mut();
        replica.tell_applied(self.0.rt.mono(), |index| log.term_of(group, index), |nanos| pace.waited(nanos));
    }
}

#[cfg(test)]
mod tests;
