//! The send queue of one partition: batching, ordering and retries. Pure: time is an argument.
//!
//! ```text
//!   append -> open -> closed -> in flight -> completed
//!                        retry <-'  (resent before any newer batch)
//! ```
//!
//! Batches are numbered in record order and sent in that order. These rules preserve the order on
//! the server when requests are lost or rejected:
//!
//! - A retry is sent before all newer batches, and only when no newer batch is in flight.
//! - An idempotent producer's batches carry consecutive sequence numbers, and the server rejects
//!   gaps. A batch keeps its sequence across retries, so it is never appended twice.
//! - A server accepts any sequence from an unknown producer. So only one batch is in flight until
//!   one of this epoch is acknowledged, and again after a long idle period.
//! - The server remembers a producer's last five batches. So no batch is sent five or more places
//!   after the oldest one with an unknown outcome, even if those in between were acknowledged. If
//!   all responses are lost again, the server must still remember the oldest.
//! - A failed or expired batch leaves a sequence gap. Once nothing is in flight, the next batch
//!   starts a new epoch at sequence 0, which also fences delayed copies of the failed batch. A
//!   queue that replaces one whose topic was reported deleted starts a new epoch too.

use super::delivery::{Acked, Completion};
use crate::{
    conn::Sent,
    error::{Effect, Error},
};
use bytes::{Bytes, BytesMut};
use millpond_batch::{Builder, Compression, Producer, stamp_producer};
use millpond_wire::messages::{Code, Failure};
use std::{
    collections::VecDeque,
    sync::{Arc, OnceLock},
    time::{Duration, Instant},
};

/// Idle time after which a partition may have expired this producer's state.
const IDLE_MAX: Duration = Duration::from_secs(60);
/// Default linger time while other batches are in flight.
pub(crate) const LINGER_BUSY: Duration = Duration::from_millis(5);
/// Maximum consecutive redirects before backing off. Redirect loops occur while servers disagree
/// about the leader.
const REDIRECTS_MAX: u32 = 3;
/// Initial capacity of a batch, in bytes.
const BATCH_BYTES_FIRST: usize = 1024;

/// The producer settings that apply to send queues.
#[derive(Clone, Debug)]
pub(crate) struct SendConfig {
    pub(crate) in_flight_max: usize,
    pub(crate) linger: Option<Duration>,
    pub(crate) delivery_timeout: Duration,
    pub(crate) batch_bytes: usize,
    pub(crate) compression: Compression,
    /// The producer's id, if it is idempotent.
    pub(crate) producer_id: Option<i64>,
}

/// A batch.
#[derive(Debug)]
pub(crate) struct Batch {
    pub(crate) number: u64,
    builder: Option<Builder>,
    /// The whole batch, once it was built.
    bytes: Bytes,
    stamp: Option<Producer>,
    /// Whether `bytes` carry `stamp`.
    stamped: bool,
    pub(crate) count: u32,
    created: Instant,
    pub(crate) done: Arc<Completion>,
    /// Buffer memory charged to this batch, in bytes.
    charged: usize,
    /// The request frame that carries this batch.
    pub(crate) frame: Arc<OnceLock<Sent>>,
    /// Whether the response to any attempt was lost.
    maybe_done: bool,
    last: Option<Error>,
}

impl Batch {
    /// Returns the bytes to send. Builds and compresses the batch, or updates its producer fields,
    /// if needed.
    pub(crate) fn bytes(&mut self) -> std::io::Result<Bytes> {
        if let Some(builder) = self.builder.take() {
            self.bytes = builder.build(self.stamp)?.freeze();
        } else if let (false, Some(stamp)) = (self.stamped, self.stamp) {
            let bytes = std::mem::take(&mut self.bytes);
            let mut bytes =
                bytes.try_into_mut().unwrap_or_else(|shared| BytesMut::from(&shared[..]));
            stamp_producer(&mut bytes, stamp);
            self.bytes = bytes.freeze();
        }
        self.stamped = true;
        Ok(self.bytes.clone())
    }
}

#[derive(Debug)]
enum Stage {
    /// The batch is being encoded.
    Building,
    /// The batch was passed to a connection.
    Submitted(Box<Batch>),
    /// The delivery timeout expired before the response arrived.
    Expired,
}

#[derive(Debug)]
struct InFlight {
    number: u64,
    done: Arc<Completion>,
    charged: usize,
    stage: Stage,
}

/// Result of one attempt to send a batch.
#[derive(Debug)]
pub(crate) enum Outcome {
    Acked(Acked),
    /// Retry after at least `wait`.
    Retry {
        error: Error,
        wait: Duration,
    },
    /// The attempt failed and the partition has a known new owner. Retry there immediately.
    Moved(Error),
    /// Out-of-order sequence: an older batch is missing. This batch was not appended.
    Gap(Error),
    Failed(Error),
}

/// A batch with its final result.
#[derive(Debug)]
#[must_use = "the deliveries of a finished batch must be completed"]
pub(crate) struct Finished {
    pub(crate) done: Arc<Completion>,
    pub(crate) records: u32,
    pub(crate) outcome: Result<Acked, Error>,
}

/// The next action for a send queue.
#[derive(Debug)]
pub(crate) enum Next {
    /// Send this batch, then call [`SendQueue::sent`].
    Send(Box<Batch>),
    /// Poll again at this time, or when an attempt finishes.
    Wait(Instant),
    /// Poll again when an attempt finishes or a record is appended.
    Idle,
}

/// Result of an append.
pub(crate) enum Appended {
    /// The record was added to a batch at `index`. `wake_sender` is set if the sender should poll
    /// the queue.
    Done { done: Arc<Completion>, index: u32, wake_sender: bool },
    /// The batch needs this many more bytes of buffer memory.
    NeedsMemory(usize),
}

/// The open, queued and in-flight batches of one partition.
#[derive(Debug)]
pub(crate) struct SendQueue {
    topic: Arc<str>,
    partition: u32,
    pub(crate) owner: Arc<str>,
    open: Option<Batch>,
    closed: VecDeque<Batch>,
    retries: VecDeque<Batch>,
    in_flight: VecDeque<InFlight>,
    next_number: u64,
    /// Batches up to this number are sent without lingering.
    flush_to: u64,
    epoch: i16,
    next_sequence: i32,
    last_acked_at: Option<Instant>,
    gap: bool,
    not_before: Option<Instant>,
    pub(crate) failures: u32,
    /// Number of consecutive redirects.
    redirects: u32,
    /// Size of the last full batch in bytes, used as the initial capacity of the next.
    size_hint: usize,
}

impl SendQueue {
    pub(crate) fn new(topic: Arc<str>, partition: u32, owner: Arc<str>, epoch: i16) -> Self {
        Self {
            topic,
            partition,
            owner,
            open: None,
            closed: VecDeque::new(),
            retries: VecDeque::new(),
            in_flight: VecDeque::new(),
            next_number: 1,
            flush_to: 0,
            epoch,
            next_sequence: 0,
            last_acked_at: None,
            gap: false,
            not_before: None,
            failures: 0,
            redirects: 0,
            size_hint: BATCH_BYTES_FIRST,
        }
    }

    /// Sets the partition's owner and returns whether it changed. A change cancels the retry
    /// backoff.
    pub(crate) fn move_to(&mut self, owner: &Arc<str>) -> bool {
        if self.owner == *owner {
            return false;
        }
        self.owner = Arc::clone(owner);
        self.not_before = None;
        true
    }

    /// Follows a redirect from endpoint `from` to `there`. Returns false, meaning back off instead,
    /// for a self-redirect or too many redirects.
    pub(crate) fn redirect(&mut self, from: &Arc<str>, there: &Arc<str>) -> bool {
        if from == there {
            return false;
        }
        // An earlier batch's redirect may already have changed the owner.
        if self.owner != *there {
            if self.redirects >= REDIRECTS_MAX {
                return false;
            }
            self.redirects += 1;
            self.move_to(there);
        }
        true
    }

    /// Appends a record of at most `len` bytes to a batch limited to about `batch_bytes`, if enough
    /// memory is reserved.
    ///
    /// `reserved` is the memory reserved by the caller. The bytes that the batch needs are deducted
    /// from it.
    pub(crate) fn append(
        &mut self,
        config: &SendConfig,
        batch_bytes: usize,
        now: impl FnOnce() -> Instant,
        len: usize,
        reserved: &mut usize,
        put: impl FnOnce(&mut Builder),
    ) -> Appended {
        let mut wake_sender = false;
        if let Some(open) = &self.open {
            let bytes = open.builder.as_ref().map_or(0, Builder::len);
            if bytes + len > batch_bytes {
                self.size_hint = bytes.next_multiple_of(BATCH_BYTES_FIRST);
                self.closed.extend(self.open.take());
                wake_sender = true;
            }
        }
        let (bytes, charged) = self
            .open
            .as_ref()
            .map_or((0, 0), |b| (b.builder.as_ref().map_or(0, Builder::len), b.charged));
        if bytes + len > charged {
            let first = if charged == 0 { self.size_hint } else { charged * 2 };
            let wanted = first.min(batch_bytes).max(bytes + len) - charged;
            if *reserved < wanted {
                // A batch that was just closed is waiting for the sender already.
                return Appended::NeedsMemory(wanted);
            }
            *reserved -= wanted;
            wake_sender |= self.open.is_none();
            self.open_batch(config, now, wanted);
        }
        let open = self.open.as_mut().expect("opened above if there was none");
        let builder = open.builder.as_mut().expect("an open batch is not built");
        put(builder);
        let index = open.count;
        open.count += 1;
        Appended::Done { done: Arc::clone(&open.done), index, wake_sender }
    }

    /// Opens a batch, or adds to the charge of the open one.
    fn open_batch(&mut self, config: &SendConfig, now: impl FnOnce() -> Instant, charge: usize) {
        if let Some(open) = &mut self.open {
            open.charged += charge;
            return;
        }
        let batch = Batch {
            number: self.next_number,
            builder: Some(Builder::new(config.compression, charge)),
            bytes: Bytes::new(),
            stamp: None,
            stamped: false,
            count: 0,
            created: now(),
            done: Arc::new(Completion::new(Arc::clone(&self.topic), self.partition)),
            charged: charge,
            frame: Arc::default(),
            maybe_done: false,
            last: None,
        };
        self.next_number += 1;
        self.open = Some(batch);
    }

    /// Returns the next action. With `skip_linger`, the open batch is sent without lingering.
    pub(crate) fn next(&mut self, config: &SendConfig, now: Instant, skip_linger: bool) -> Next {
        if let Some(until) = self.not_before.filter(|t| now < *t) {
            return Next::Wait(until);
        }
        self.not_before = None;
        let known_to_server = config.producer_id.is_none()
            || self.last_acked_at.is_some_and(|t| now.duration_since(t) < IDLE_MAX);
        let window = if known_to_server { config.in_flight_max } else { 1 };
        if self.in_flight.len() >= window || (self.gap && !self.in_flight.is_empty()) {
            return Next::Idle;
        }
        if self.gap {
            self.begin_epoch();
        }
        if self.exceeds_dedup_window(config) {
            return Next::Idle;
        }
        if let Some(first) = self.retries.front() {
            if self.in_flight.iter().any(|f| f.number > first.number) {
                return Next::Idle;
            }
            return self.launch(config, |queue| queue.retries.pop_front());
        }
        if !self.closed.is_empty() {
            return self.launch(config, |queue| queue.closed.pop_front());
        }
        let Some(open) = &self.open else { return Next::Idle };
        let linger = match config.linger {
            Some(linger) => linger,
            None if self.in_flight.is_empty() => Duration::ZERO,
            None => LINGER_BUSY,
        };
        let until = open.created + linger;
        if skip_linger || open.number <= self.flush_to || until <= now {
            return self.launch(config, |queue| queue.open.take());
        }
        Next::Wait(until)
    }

    /// Whether sending the next batch could push the oldest batch with an unknown outcome out of
    /// the server's deduplication window.
    fn exceeds_dedup_window(&self, config: &SendConfig) -> bool {
        let oldest = self
            .in_flight
            .front()
            .map(|f| f.number)
            .into_iter()
            .chain(self.retries.front().map(|b| b.number))
            .min();
        let next =
            self.retries.front().or(self.closed.front()).or(self.open.as_ref()).map(|b| b.number);
        let far = |(oldest, next): (u64, u64)| next >= oldest + config.in_flight_max as u64;
        config.producer_id.is_some() && oldest.zip(next).is_some_and(far)
    }

    fn launch(
        &mut self,
        config: &SendConfig,
        take: impl FnOnce(&mut Self) -> Option<Batch>,
    ) -> Next {
        let Some(mut batch) = take(self) else { return Next::Idle };
        if let (Some(id), None) = (config.producer_id, batch.stamp) {
            batch.stamp =
                Some(Producer { id, epoch: self.epoch, base_sequence: self.next_sequence });
            batch.stamped = false;
            self.next_sequence = advance(self.next_sequence, batch.count);
        }
        let flight = InFlight {
            number: batch.number,
            done: Arc::clone(&batch.done),
            charged: batch.charged,
            stage: Stage::Building,
        };
        self.in_flight.push_back(flight);
        Next::Send(Box::new(batch))
    }

    /// Takes back a batch returned by [`SendQueue::next`], just before it is submitted to a
    /// connection.
    pub(crate) fn sent(&mut self, batch: Box<Batch>) {
        let flight = self.in_flight.iter_mut().find(|f| f.number == batch.number);
        flight.expect("a batch that is sent was launched").stage = Stage::Submitted(batch);
    }

    /// Returns the next producer epoch. It wraps to 0 after 32,767; by then the server has either
    /// expired the old state or rejects the epoch.
    pub(crate) fn epoch_after(&self) -> i16 {
        self.epoch.wrapping_add(1).max(0)
    }

    /// Starts a new epoch after a sequence gap. Nothing is in flight.
    ///
    /// Each remaining batch either was certainly not appended or has an unknown outcome. The latter
    /// are retried first, in the old epoch.
    fn begin_epoch(&mut self) {
        // A batch with an unknown outcome keeps its epoch and sequence, so the server can
        // deduplicate it.
        if self.retries.iter().any(|b| b.maybe_done) {
            return;
        }
        self.epoch = self.epoch_after();
        self.next_sequence = 0;
        self.last_acked_at = None;
        self.gap = false;
        for batch in &mut self.retries {
            batch.stamp = None;
        }
    }

    /// Applies the outcome of an in-flight batch. Returns its final result, if any, and the bytes
    /// of memory freed.
    pub(crate) fn on_outcome(
        &mut self,
        config: &SendConfig,
        now: Instant,
        number: u64,
        outcome: Outcome,
        backoff: impl FnOnce(u32) -> Duration,
    ) -> (Option<Finished>, usize) {
        let Some(at) = self.in_flight.iter().position(|f| f.number == number) else {
            return (None, 0);
        };
        let Some(InFlight { done, charged, stage, .. }) = self.in_flight.remove(at) else {
            return (None, 0);
        };
        let Stage::Submitted(mut batch) = stage else {
            // The batch expired, and its deliveries have already failed.
            return (None, charged);
        };
        let idempotent = config.producer_id.is_some();
        match outcome {
            Outcome::Acked(acked) => {
                (self.failures, self.redirects, self.last_acked_at) = (0, 0, Some(now));
                (Some(Finished { done, records: batch.count, outcome: Ok(acked) }), charged)
            }
            Outcome::Failed(error) => {
                self.gap |= idempotent;
                (
                    Some(Finished {
                        done,
                        records: batch.count,
                        outcome: Err(with_effect(error, batch.maybe_done)),
                    }),
                    charged,
                )
            }
            Outcome::Retry { error, wait } => {
                self.failures += 1;
                let wait = backoff(self.failures).max(wait);
                self.not_before = Some(self.not_before.map_or(now + wait, |t| t.max(now + wait)));
                batch.maybe_done |= error.effect() == Effect::Unknown;
                batch.last = Some(error);
                self.put_back(*batch);
                (None, 0)
            }
            Outcome::Moved(error) => {
                batch.maybe_done |= error.effect() == Effect::Unknown;
                batch.last = Some(error);
                self.put_back(*batch);
                (None, 0)
            }
            Outcome::Gap(error) => {
                let older = self.retries.iter().any(|b| b.number < number)
                    || self.in_flight.iter().any(|f| f.number < number);
                if !older && !self.gap {
                    // All earlier batches were acknowledged, so the server lost them or this
                    // producer's state.
                    self.failures += 1;
                    self.not_before = Some(now + backoff(self.failures));
                    self.gap = true;
                }
                batch.maybe_done = false;
                batch.last = Some(error);
                self.put_back(*batch);
                (None, 0)
            }
        }
    }

    fn put_back(&mut self, batch: Batch) {
        let at = self.retries.partition_point(|b| b.number < batch.number);
        self.retries.insert(at, batch);
    }

    /// Fails the batches that exceeded the delivery timeout. Returns them and the bytes of memory
    /// freed.
    pub(crate) fn expire(&mut self, config: &SendConfig, now: Instant) -> (Vec<Finished>, usize) {
        let is_late = |created: Instant| created + config.delivery_timeout <= now;
        let (mut finished, mut freed) = (Vec::new(), 0);
        for flight in &mut self.in_flight {
            let Stage::Submitted(batch) = &flight.stage else { continue };
            if is_late(batch.created) {
                let Stage::Submitted(batch) = std::mem::replace(&mut flight.stage, Stage::Expired)
                else {
                    continue;
                };
                let maybe_done = batch.maybe_done || batch.frame.get().is_none_or(Sent::may_arrive);
                finished.push(Finished {
                    done: batch.done,
                    records: batch.count,
                    outcome: Err(timed_out(config, batch.last, maybe_done)),
                });
                self.gap |= config.producer_id.is_some();
            }
        }
        for queue in [&mut self.retries, &mut self.closed] {
            while queue.front().is_some_and(|b| is_late(b.created)) {
                let Some(batch) = queue.pop_front() else { break };
                self.gap |= batch.stamp.is_some();
                freed += batch.charged;
                finished.push(Finished {
                    done: batch.done,
                    records: batch.count,
                    outcome: Err(timed_out(config, batch.last, batch.maybe_done)),
                });
            }
        }
        if let Some(open) = self.open.take_if(|b| is_late(b.created)) {
            freed += open.charged;
            finished.push(Finished {
                done: open.done,
                records: open.count,
                outcome: Err(timed_out(config, open.last, false)),
            });
        }
        (finished, freed)
    }

    /// Fails all batches that are not in flight with a partition-wide error.
    pub(crate) fn fail_all(&mut self, error: &Error) -> (Vec<Finished>, usize) {
        let (mut finished, mut freed) = (Vec::new(), 0);
        let waiting = self.retries.drain(..).chain(self.closed.drain(..)).chain(self.open.take());
        for batch in waiting {
            self.gap |= batch.stamp.is_some();
            freed += batch.charged;
            finished.push(Finished {
                done: batch.done,
                records: batch.count,
                outcome: Err(with_effect(error.clone(), batch.maybe_done)),
            });
        }
        (finished, freed)
    }

    /// Returns the time at which the oldest batch expires.
    pub(crate) fn deadline(&self, config: &SendConfig) -> Option<Instant> {
        let out = self.in_flight.iter().filter_map(|f| {
            if let Stage::Submitted(b) = &f.stage { Some(b.created) } else { None }
        });
        let waiting = self
            .retries
            .front()
            .into_iter()
            .chain(self.closed.front())
            .chain(&self.open)
            .map(|b| b.created);
        out.chain(waiting).min().map(|t| t + config.delivery_timeout)
    }

    /// Disables lingering for all current batches and returns their pending completions.
    pub(crate) fn flush(&mut self) -> Vec<Arc<Completion>> {
        self.flush_to = self.next_number - 1;
        let out =
            self.in_flight.iter().filter(|f| !matches!(f.stage, Stage::Expired)).map(|f| &f.done);
        let waiting = self.retries.iter().chain(&self.closed).chain(&self.open).map(|b| &b.done);
        out.chain(waiting).cloned().collect()
    }

    /// Whether the queue holds no batches.
    pub(crate) fn is_idle(&self) -> bool {
        self.open.is_none()
            && self.closed.is_empty()
            && self.retries.is_empty()
            && self.in_flight.is_empty()
    }

    /// Asserts the queue's invariants.
    pub(crate) fn check(&self, config: &SendConfig) {
        assert!(
            self.in_flight.len() <= config.in_flight_max,
            "{} batches in flight",
            self.in_flight.len()
        );
        let sorted = |a: u64, b: u64| assert!(a < b, "batch {b} is out of order after batch {a}");
        self.in_flight
            .iter()
            .zip(self.in_flight.iter().skip(1))
            .for_each(|(a, b)| sorted(a.number, b.number));
        let waiting: Vec<u64> =
            self.retries.iter().chain(&self.closed).chain(&self.open).map(|b| b.number).collect();
        waiting.windows(2).for_each(|w| sorted(w[0], w[1]));
    }
}

/// The sequence `n` places after `sequence`; they wrap from `i32::MAX` to 0.
fn advance(sequence: i32, n: u32) -> i32 {
    ((i64::from(sequence) + i64::from(n)) % (i64::from(i32::MAX) + 1)) as i32
}

fn timed_out(config: &SendConfig, last: Option<Error>, maybe_done: bool) -> Error {
    Error::Timeout {
        doing: "delivering records".into(),
        after: config.delivery_timeout,
        last: last.map(Box::new),
        effect: if maybe_done { Effect::Unknown } else { Effect::None },
    }
}

/// Returns the last attempt's error, with an unknown effect if an earlier attempt may have
/// succeeded.
fn with_effect(mut error: Error, maybe_done: bool) -> Error {
    if !maybe_done {
        return error;
    }
    match &mut error {
        Error::Refused { effect, .. }
        | Error::Lost { effect, .. }
        | Error::Timeout { effect, .. } => *effect = Effect::Unknown,
        // The other variants imply that nothing was sent, which may be false here.
        other => {
            let failure = Failure::new(
                Code::MaybeDone,
                other.to_string(),
                "it may have taken effect: check before retrying",
            );
            error = Error::refused("delivering records", failure);
        }
    }
    assert!(
        error.effect() == Effect::Unknown,
        "the outcome is unknown, but the error reports a definite effect: {error}"
    );
    error
}

#[cfg(test)]
mod tests;
