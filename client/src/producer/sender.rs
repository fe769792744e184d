//! The producer's sender task: takes ready batches from the send queues, groups them into frames
//! per core, and submits them to that core's connection. Responses are handled on the connection's
//! task.
//!
//! One pass over the scheduled queues produces one frame, and so one write, per connection and 2
//! MiB. Only this task takes batches from the queues, so they are written in queue order.

use super::{
    Inbox, Shared, Sink,
    send_queue::{Batch, Next, Outcome},
};
use crate::{
    client,
    conn::{Conn, ConnError, Sent},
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
struct EndpointBatches {
    batches: Vec<(Arc<Sink>, Box<Batch>)>,
}

/// State of the sender task.
pub(super) struct Sender {
    shared: Arc<Shared>,
    /// The next poll time of each queue, with its sink id.
    timers: BTreeSet<(Instant, u64)>,
    due: HashMap<u64, (Instant, Arc<Sink>)>,
    /// Throttled endpoints and the time at which each throttle ends.
    throttled_until: HashMap<Arc<str>, Instant>,
    refresh_at: Instant,
}

impl Sender {
    pub(super) fn new(shared: Arc<Shared>) -> Self {
        let refresh_at = Instant::now() + REFRESH;
        Self {
            shared,
            timers: BTreeSet::new(),
            due: HashMap::new(),
            throttled_until: HashMap::new(),
            refresh_at,
        }
    }

    /// Runs until the producer is closed and all batches have completed.
    pub(super) async fn run(mut self) {
        let mut closing = false;
        loop {
            let Inbox { sinks, throttles, .. } = self.shared.take_inbox();
            let now = Instant::now();
            for (endpoint, throttle) in throttles {
                let until = self.throttled_until.entry(endpoint).or_insert(now);
                *until = (*until).max(now + throttle);
            }
            if !closing && self.shared.closing.load(Ordering::Acquire) {
                closing = true;
                self.shared.all_sinks().iter().for_each(|sink| self.shared.schedule(sink));
                sinks.iter().for_each(|sink| sink.scheduled.store(false, Ordering::Release));
                sinks.iter().for_each(|sink| self.shared.schedule(sink));
                continue;
            }
            self.send_ready(sinks, now, closing);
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
    fn send_ready(&mut self, scheduled: Vec<Arc<Sink>>, now: Instant, closing: bool) {
        // Skip lingering while a caller is waiting for memory.
        let all = if self.shared.waiting.load(Ordering::Acquire) > 0 {
            self.shared.all_sinks()
        } else {
            Vec::new()
        };
        let skip_linger = closing || !all.is_empty();
        let mut by_endpoint = BTreeMap::new();
        for sink in scheduled {
            sink.scheduled.store(false, Ordering::Release);
            self.poll_queue(&sink, now, skip_linger, &mut by_endpoint);
        }
        for sink in all {
            self.poll_queue(&sink, now, skip_linger, &mut by_endpoint);
        }
        while let Some((at, id)) = self.timers.first().copied().filter(|(at, _)| *at <= now) {
            self.timers.remove(&(at, id));
            if let Some((_, sink)) = self.due.remove(&id) {
                self.poll_queue(&sink, now, skip_linger, &mut by_endpoint);
            }
        }
        for (endpoint, ready) in by_endpoint {
            self.send_batches(&endpoint, ready);
        }
    }

    /// Expires overdue batches of one queue and takes those that are ready to send.
    fn poll_queue(
        &mut self,
        sink: &Arc<Sink>,
        now: Instant,
        skip_linger: bool,
        by_endpoint: &mut BTreeMap<Arc<str>, EndpointBatches>,
    ) {
        let config = &self.shared.config;
        let mut queue = sink.lock();
        let (late, freed) = queue.expire(config, now);
        let mut wake_at = queue.deadline(config);
        let mut sooner = |t: Instant| wake_at = Some(wake_at.map_or(t, |a: Instant| a.min(t)));
        match self.throttled_until.get(&queue.owner).copied() {
            Some(until) if until > now => sooner(until),
            _ => loop {
                match queue.next(config, now, skip_linger) {
                    Next::Send(batch) => {
                        sooner(now + config.delivery_timeout);
                        by_endpoint
                            .entry(Arc::clone(&queue.owner))
                            .or_default()
                            .batches
                            .push((Arc::clone(sink), batch));
                    }
                    Next::Wait(until) => {
                        sooner(until);
                        break;
                    }
                    Next::Idle => break,
                }
            },
        }
        queue.check(config);
        drop(queue);
        self.shared.complete_batches(late, freed);
        if let Some(wake_at) = wake_at {
            self.set_timer(sink, wake_at);
        }
    }

    /// Schedules a poll of a queue no later than `at`. An earlier poll is harmless.
    fn set_timer(&mut self, sink: &Arc<Sink>, at: Instant) {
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
    fn send_batches(&mut self, endpoint: &Arc<str>, ready: EndpointBatches) {
        let conn = self.shared.client.conn(endpoint, client::ConnKind::Produce);
        let mut frame = FrameBuilder::default();
        for (sink, mut batch) in ready.batches {
            let number = batch.number;
            let bytes = match batch.bytes() {
                Ok(bytes) => bytes,
                Err(error) => {
                    sink.lock().sent(batch);
                    let error = Error::Invalid(format!("batch compression failed: {error}"));
                    self.shared.on_outcome(&sink, number, Outcome::Failed(error));
                    continue;
                }
            };
            if frame.bytes + bytes.len() > FRAME_BYTES || frame.sent.len() >= FRAME_BATCHES_MAX {
                std::mem::take(&mut frame).submit(&self.shared, &conn);
            }
            batch.frame = Arc::clone(&frame.submitted);
            sink.lock().sent(batch);
            frame.bytes += bytes.len();
            let at = ProduceBatch {
                topic: sink.topic.name.to_string(),
                partition: sink.partition,
                len: bytes.len() as u32,
            };
            frame.message.batches.push(at);
            frame.payload.push(bytes);
            frame.sent.push((sink, number));
        }
        frame.submit(&self.shared, &conn);
    }
}

/// A produce frame under construction.
#[derive(Default)]
struct FrameBuilder {
    message: Produce,
    payload: Vec<Bytes>,
    bytes: usize,
    sent: Vec<(Arc<Sink>, u64)>,
    /// The request handle, set when the frame is submitted.
    submitted: Arc<OnceLock<Sent>>,
}

impl FrameBuilder {
    fn submit(mut self, shared: &Arc<Shared>, conn: &Conn) {
        if self.sent.is_empty() {
            return;
        }
        self.message.acks = shared.acks as i32;
        if shared.acks == Acks::None {
            let no_ack = |(bytes, (sink, number))| {
                Bytes::from_owner(NoAckBatch {
                    bytes,
                    sink: Some(sink),
                    number,
                    shared: Arc::clone(shared),
                })
            };
            let payload: Vec<Bytes> = self.payload.into_iter().zip(self.sent).map(no_ack).collect();
            conn.submit(Kind::Produce, &self.message, &payload, Duration::ZERO, None);
            return;
        }
        let (sent, shared, endpoint) = (self.sent, Arc::clone(shared), Arc::clone(conn.endpoint()));
        let callback = Box::new(move |replied| shared.on_response(&endpoint, sent, replied));
        let submitted = conn.submit(
            Kind::Produce,
            &self.message,
            &self.payload,
            Duration::ZERO,
            Some(callback),
        );
        // Cannot fail: the cell is set only here.
        let _ = self.submitted.set(submitted);
    }
}

/// The bytes of a batch sent with `Acks::None`. The connection drops them once they are written or
/// lost, which completes the batch and frees its memory.
struct NoAckBatch {
    bytes: Bytes,
    sink: Option<Arc<Sink>>,
    number: u64,
    shared: Arc<Shared>,
}

impl AsRef<[u8]> for NoAckBatch {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Drop for NoAckBatch {
    fn drop(&mut self) {
        if let Some(sink) = self.sink.take() {
            self.shared.on_outcome(
                &sink,
                self.number,
                Outcome::Acked(Acked { base_offset: None, append_time_ms: None }),
            );
        }
    }
}

const DOING: &str = "delivering records";

impl Shared {
    /// Handles the response to a produce frame, or its connection error.
    fn on_response(
        self: &Arc<Self>,
        endpoint: &Arc<str>,
        sent: Vec<(Arc<Sink>, u64)>,
        replied: Result<Frame, ConnError>,
    ) {
        let reply = replied
            .map_err(|broken| broken.error(DOING))
            .and_then(|frame| client::decode_response::<ProduceReply>(DOING, &frame));
        let reply = reply.and_then(|reply| {
            let (wanted, got) = (sent.len(), reply.results.len());
            let what = || format!("sent {wanted} batches, received {got} results");
            let malformed = || Error::Protocol {
                doing: DOING.into(),
                endpoint: endpoint.to_string(),
                what: what(),
            };
            if wanted == got { Ok(reply) } else { Err(malformed()) }
        });
        match reply {
            Ok(ProduceReply { results, throttle_ms }) => {
                if throttle_ms > 0 {
                    self.inbox().throttles.push((
                        Arc::clone(endpoint),
                        Duration::from_millis(u64::from(throttle_ms)),
                    ));
                }
                for ((sink, number), result) in sent.iter().zip(results) {
                    let code = result.failure.as_ref().map(|failure| failure.code());
                    let outcome = self.outcome(endpoint, sink, result);
                    let is_stale = matches!(code, Some(Code::NotOwner | Code::UnknownTopic))
                        && matches!(outcome, Outcome::Retry { .. });
                    self.on_outcome(sink, *number, outcome);
                    // A refresh goes on while a partition fails, so it must follow the outcome.
                    if is_stale {
                        self.refresh(&sink.topic);
                    }
                }
            }
            Err(error) => {
                for (sink, number) in &sent {
                    let error = error.clone();
                    let wait = error.retry_after();
                    let outcome = match error.is_retryable() {
                        _ if self.client.fails_fast(&error) => Outcome::Failed(error),
                        true if sink.lock().owner != *endpoint => Outcome::Moved(error),
                        true => Outcome::Retry { error, wait },
                        false => Outcome::Failed(error),
                    };
                    self.on_outcome(sink, *number, outcome);
                }
                sent.iter().for_each(|(sink, _)| self.refresh(&sink.topic));
            }
        }
    }

    fn outcome(&self, endpoint: &Arc<str>, sink: &Arc<Sink>, result: ProduceResult) -> Outcome {
        let Some(failure) = result.failure else {
            let append_time_ms = (result.append_time_ms >= 0).then_some(result.append_time_ms);
            return Outcome::Acked(Acked { base_offset: Some(result.base_offset), append_time_ms });
        };
        let (code, there) = (failure.code(), redirection(&failure));
        let error = Error::refused(DOING, failure);
        match code {
            // Follow the former leader's hint, which is the most recent information.
            Code::NotOwner if there.is_some_and(|there| sink.lock().redirect(endpoint, &there)) => {
                Outcome::Moved(error)
            }
            Code::OutOfOrderSequence if self.config.producer_id.is_some() => Outcome::Gap(error),
            // A refresh confirms that the topic is really gone: cores apply metadata changes at
            // different times.
            Code::NotOwner | Code::UnknownTopic => {
                Outcome::Retry { wait: error.retry_after(), error }
            }
            _ if error.is_retryable() && !self.client.fails_fast(&error) => {
                Outcome::Retry { wait: error.retry_after(), error }
            }
            _ => Outcome::Failed(error),
        }
    }

    /// Applies the outcome of one batch and reschedules its queue if it has more.
    pub(super) fn on_outcome(&self, sink: &Arc<Sink>, number: u64, outcome: Outcome) {
        let mut queue = sink.lock();
        let backoff = self.client.backoff();
        let (finished, freed) =
            queue.on_outcome(&self.config, Instant::now(), number, outcome, |failures| {
                backoff.after(failures)
            });
        let idle = queue.is_idle();
        drop(queue);
        self.complete_batches(finished, freed);
        if let Some(error) = sink.topic.deleted.get() {
            let (finished, freed) = sink.lock().fail_all(error);
            self.complete_batches(finished, freed);
        }
        if !idle || self.closing.load(Ordering::Acquire) {
            self.schedule(sink);
        }
    }
}
