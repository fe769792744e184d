//! The producer's sender task: takes ready batches from the send queues, groups them into frames per core, and submits them to that core's connection. Responses are handled on the connection's task.
//!
//! One pass over the scheduled queues produces one frame, and so one write, per connection and 2 MiB. Only this task takes batches from the queues, so they are written in queue order.

use super::{
    Inbox, Shared, Sink,
    lane::{Batch, Next, Outcome},
};
use crate::{
    client,
    conn::{Broken, Conn, Sent},
    error::Error,
    metadata::redirection,
    producer::delivery::Acked,
};
use bytes::Bytes;
use millpond_wire::{
    frame::Frame,
    messages::{Acks, Code, Kind, Produce, ProduceBatch, ProduceReply, ProduceResult},
};
use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    sync::{Arc, OnceLock, atomic::Ordering},
    time::{Duration, Instant},
};
use tokio::time::sleep_until;

/// Maximum batch bytes per frame. A larger batch gets its own frame.
const FRAME_BYTES: usize = 2 * 1024 * 1024;
/// Maximum number of batches per frame.
const FRAME_BATCHES_MAX: usize = 1_000;
/// Interval of the metadata refresh that discovers added partitions.
const REFRESH: Duration = Duration::from_secs(300);

/// Batches for one endpoint.
#[derive(Default)]
struct Parcel {
    batches: Vec<(Arc<Sink>, Box<Batch>)>,
}

/// State of the sender task.
pub(super) struct Sender {
    shared: Arc<Shared>,
    /// The next poll time of each queue, with its sink id.
    timers: BTreeSet<(Instant, u64)>,
    due: HashMap<u64, (Instant, Arc<Sink>)>,
    /// Throttled endpoints and the time at which each throttle ends.
    silent: HashMap<Arc<str>, Instant>,
    refresh_at: Instant,
}

impl Sender {
    pub(super) fn new(shared: Arc<Shared>) -> Self {
        let refresh_at = Instant::now() + REFRESH;
        Self { shared, timers: BTreeSet::new(), due: HashMap::new(), silent: HashMap::new(), refresh_at }
    }

    /// Runs until the producer is closed and all batches have completed.
    pub(super) async fn run(mut self) {
        let mut closing = false;
        loop {
            let Inbox { sinks, silences, .. } = self.shared.take_inbox();
            let now = Instant::now();
            for (endpoint, silence) in silences {
                let until = self.silent.entry(endpoint).or_insert(now);
                *until = (*until).max(now + silence);
            }
            if !closing && self.shared.closing.load(Ordering::Acquire) {
                closing = true;
                self.shared.all_sinks().iter().for_each(|sink| self.shared.list(sink));
                sinks.iter().for_each(|sink| sink.listed.store(false, Ordering::Release));
                sinks.iter().for_each(|sink| self.shared.list(sink));
                continue;
            }
            self.look(sinks, now, closing);
            if closing && self.shared.end_if_idle() {
                return;
            }
            if now >= self.refresh_at {
                self.refresh_at = now + REFRESH;
                self.shared.refresh_all();
            }
            let next = self.timers.first().map_or(self.refresh_at, |t| t.0.min(self.refresh_at));
            if next <= Instant::now() {
                continue;
            }
            tokio::select! {
                () = self.shared.wake.notified() => {}
                () = sleep_until(next.into()) => {}
            }
        }
    }

    /// Polls the scheduled queues and those with expired timers, and sends the ready batches.
    fn look(&mut self, listed: Vec<Arc<Sink>>, now: Instant, closing: bool) {
        // Skip lingering while a caller is waiting for memory.
        let all = if self.shared.waiting.load(Ordering::Acquire) > 0 { self.shared.all_sinks() } else { Vec::new() };
        let hurry = closing || !all.is_empty();
        let mut parcels = BTreeMap::new();
        for sink in listed {
            sink.listed.store(false, Ordering::Release);
            self.attend(&sink, now, hurry, &mut parcels);
        }
        for sink in all {
            self.attend(&sink, now, hurry, &mut parcels);
        }
        while let Some((at, id)) = self.timers.first().copied().filter(|(at, _)| *at <= now) {
            self.timers.remove(&(at, id));
            if let Some((_, sink)) = self.due.remove(&id) {
                self.attend(&sink, now, hurry, &mut parcels);
            }
        }
        for (endpoint, parcel) in parcels {
            self.post(&endpoint, parcel);
        }
    }

    /// Expires overdue batches of one queue and takes those that are ready to send.
    fn attend(&mut self, sink: &Arc<Sink>, now: Instant, hurry: bool, parcels: &mut BTreeMap<Arc<str>, Parcel>) {
        let rules = &self.shared.rules;
        let mut lane = sink.lock();
        let (late, freed) = lane.expire(rules, now);
        let mut again = lane.deadline(rules);
        let mut sooner = |t: Instant| again = Some(again.map_or(t, |a: Instant| a.min(t)));
        match self.silent.get(&lane.owner).copied() {
            Some(until) if until > now => sooner(until),
            _ => loop {
                match lane.next(rules, now, hurry) {
                    Next::Send(batch) => {
                        sooner(now + rules.delivery_timeout);
                        parcels.entry(Arc::clone(&lane.owner)).or_default().batches.push((Arc::clone(sink), batch));
                    }
                    Next::Wait(until) => {
                        sooner(until);
                        break;
                    }
                    Next::Idle => break,
                }
            },
        }
        lane.check(rules);
        drop(lane);
        self.shared.conclude(late, freed);
        if let Some(again) = again {
            self.look_again(sink, again);
        }
    }

    /// Schedules a poll of a queue no later than `at`. An earlier poll is harmless.
    fn look_again(&mut self, sink: &Arc<Sink>, at: Instant) {
        match self.due.get(&sink.id) {
            Some((known, _)) if *known <= at => return,
            Some((known, _)) => {
                self.timers.remove(&(*known, sink.id));
            }
            None => {}
        }
        self.timers.insert((at, sink.id));
        self.due.insert(sink.id, (at, Arc::clone(sink)));
    }

    /// Sends batches to one endpoint, in frames of a bounded size.
    fn post(&mut self, endpoint: &Arc<str>, parcel: Parcel) {
        let conn = self.shared.client.conn(endpoint, client::Lane::Produce);
        let mut frame = Draft::default();
        for (sink, mut batch) in parcel.batches {
            let number = batch.number;
            let bytes = match batch.bytes() {
                Ok(bytes) => bytes,
                Err(error) => {
                    sink.lock().sent(batch);
                    let error = Error::Invalid(format!("batch compression failed: {error}"));
                    self.shared.settle(&sink, number, Outcome::Failed(error));
                    continue;
                }
            };
            if frame.bytes + bytes.len() > FRAME_BYTES || frame.sent.len() >= FRAME_BATCHES_MAX {
                std::mem::take(&mut frame).submit(&self.shared, &conn);
            }
            batch.frame = Arc::clone(&frame.fate);
            sink.lock().sent(batch);
            frame.bytes += bytes.len();
            let at = ProduceBatch { topic: sink.topic.name.to_string(), partition: sink.partition, len: bytes.len() as u32 };
            frame.message.batches.push(at);
            frame.payload.push(bytes);
            frame.sent.push((sink, number));
        }
        frame.submit(&self.shared, &conn);
    }
}

/// A produce frame under construction.
#[derive(Default)]
struct Draft {
    message: Produce,
    payload: Vec<Bytes>,
    bytes: usize,
    sent: Vec<(Arc<Sink>, u64)>,
    /// The request handle, set when the frame is submitted.
    fate: Arc<OnceLock<Sent>>,
}

impl Draft {
    fn submit(mut self, shared: &Arc<Shared>, conn: &Conn) {
        if self.sent.is_empty() {
            return;
        }
        self.message.acks = shared.acks as i32;
        if shared.acks == Acks::None {
            let unanswered =
                |(bytes, (sink, number))| Bytes::from_owner(Unanswered { bytes, sink: Some(sink), number, shared: Arc::clone(shared) });
            let payload: Vec<Bytes> = self.payload.into_iter().zip(self.sent).map(unanswered).collect();
            conn.submit(Kind::Produce, &self.message, &payload, Duration::ZERO, None);
            return;
        }
        let (sent, shared, endpoint) = (self.sent, Arc::clone(shared), Arc::clone(conn.endpoint()));
        let callback = Box::new(move |replied| shared.replied(&endpoint, sent, replied));
        let fate = conn.submit(Kind::Produce, &self.message, &self.payload, Duration::ZERO, Some(callback));
        // Cannot fail: the cell is set only here.
        let _ = self.fate.set(fate);
    }
}

/// The bytes of a batch sent with `Acks::None`. The connection drops them once they are written or lost, which completes the batch and frees its memory.
struct Unanswered {
    bytes: Bytes,
    sink: Option<Arc<Sink>>,
    number: u64,
    shared: Arc<Shared>,
}

impl AsRef<[u8]> for Unanswered {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Drop for Unanswered {
    fn drop(&mut self) {
        if let Some(sink) = self.sink.take() {
            self.shared.settle(&sink, self.number, Outcome::Acked(Acked { base_offset: None, append_time_ms: None }));
        }
    }
}

const DOING: &str = "delivering records";

impl Shared {
    /// Handles the response to a produce frame, or its connection error.
    fn replied(self: &Arc<Self>, endpoint: &Arc<str>, sent: Vec<(Arc<Sink>, u64)>, replied: Result<Frame, Broken>) {
        let reply = replied.map_err(|broken| broken.error(DOING)).and_then(|frame| client::answer::<ProduceReply>(DOING, &frame));
        let reply = reply.and_then(|reply| {
            let (wanted, got) = (sent.len(), reply.results.len());
            let what = || format!("sent {wanted} batches, received {got} results");
            let senseless = || Error::Protocol { doing: DOING.into(), endpoint: endpoint.to_string(), what: what() };
            if wanted == got { Ok(reply) } else { Err(senseless()) }
        });
        match reply {
            Ok(ProduceReply { results, throttle_ms }) => {
                if throttle_ms > 0 {
                    self.inbox().silences.push((Arc::clone(endpoint), Duration::from_millis(u64::from(throttle_ms))));
                }
                for ((sink, number), result) in sent.iter().zip(results) {
                    let outcome = self.outcome(endpoint, sink, result);
                    self.settle(sink, *number, outcome);
                }
            }
            Err(error) => {
                let mut refreshed: Vec<&Arc<str>> = Vec::new();
                for (sink, number) in &sent {
                    if !refreshed.contains(&&sink.topic.name) {
                        refreshed.push(&sink.topic.name);
                        self.refresh(&sink.topic);
                    }
                    let error = error.clone();
                    let wait = error.retry_after();
                    let outcome = match error.is_retryable() {
                        _ if self.client.returns_early(&error) => Outcome::Failed(error),
                        true if sink.lock().owner != *endpoint => Outcome::Moved(error),
                        true => Outcome::Again { error, wait },
                        false => Outcome::Failed(error),
                    };
                    self.settle(sink, *number, outcome);
                }
            }
        }
    }

    fn outcome(self: &Arc<Self>, endpoint: &Arc<str>, sink: &Arc<Sink>, result: ProduceResult) -> Outcome {
        let Some(failure) = result.failure else {
            let append_time_ms = (result.append_time_ms >= 0).then_some(result.append_time_ms);
            return Outcome::Acked(Acked { base_offset: Some(result.base_offset), append_time_ms });
        };
        let (code, there) = (failure.code(), redirection(&failure));
        let error = Error::refused(DOING, failure);
        match code {
            // Follow the former leader's hint, which is the most recent information.
            Code::NotOwner if there.is_some_and(|there| sink.lock().redirect(endpoint, &there)) => Outcome::Moved(error),
            Code::OutOfOrderSequence if self.rules.producer_id.is_some() => Outcome::Gap(error),
            // Refresh to confirm that the topic is really gone: cores apply metadata changes at different times.
            Code::NotOwner | Code::UnknownTopic => {
                self.refresh(&sink.topic);
                Outcome::Again { wait: error.retry_after(), error }
            }
            _ if error.is_retryable() && !self.client.returns_early(&error) => Outcome::Again { wait: error.retry_after(), error },
            _ => Outcome::Failed(error),
        }
    }

    /// Applies the outcome of one batch and reschedules its queue if it has more.
    pub(super) fn settle(&self, sink: &Arc<Sink>, number: u64, outcome: Outcome) {
        let mut lane = sink.lock();
        let backoff = self.client.backoff();
        let (decided, freed) = lane.settle(&self.rules, Instant::now(), number, outcome, |failures| backoff.after(failures));
        let idle = lane.is_idle();
        drop(lane);
        self.conclude(decided, freed);
        if let Some(error) = sink.topic.gone.get() {
            let (decided, freed) = sink.lock().fail_all(error);
            self.conclude(decided, freed);
        }
        if !idle || self.closing.load(Ordering::Acquire) {
            self.list(sink);
        }
    }
}
