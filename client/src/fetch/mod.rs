//! The fetcher, which prefetches records for consumers and replays.
//!
//! Each partition being read has a [`Part`](parts::Part). Partitions with buffer space are fetched
//! together, grouped by owning core. There is no fetcher task: the connection's task handles each
//! response and sends the next request, so reading history needs no wake-ups in between. Fetches
//! use dedicated connections because they may wait long for records.
//!
//! ```text
//!   partitions -> plan -> requests (`concurrency` per core) -> responses -> chunks -> reader
//!          ^------------------------------------------- buffer space freed as chunks are taken
//! ```
//!
//! - `parts`: per-partition state and request planning, without I/O
//! - `times`: the time range of a replay
//! - `reader`: decoding chunks into batches and records
//! - `record`: the types returned to the application

pub(crate) mod parts;
pub(crate) mod reader;
pub(crate) mod record;
pub(crate) mod times;

use crate::{
    admin::OffsetSpec,
    client::{self, Client},
    conn::{Conn, ConnError},
    error::{Error, Result},
    metadata::redirection,
};
use bytes::Bytes;
use millpond_wire::{
    frame::Frame,
    messages::{Code, FetchReply, FetchedPartition, Kind},
};
pub(crate) use parts::{Chunk, Handle, Limits};
use parts::{PartitionData, Parts, PlannedFetch};
use std::{
    collections::{BTreeSet, HashMap, VecDeque},
    sync::{Arc, Mutex, MutexGuard},
    task::{Context, Poll, Waker},
    time::{Duration, Instant},
};

/// The policy for an offset that is out of range, as Kafka's `auto.offset.reset`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum OffsetReset {
    /// Continue from the log start offset.
    Earliest,
    /// Continue from the end of the log.
    #[default]
    Latest,
    /// Return [`Error::NoPosition`].
    Fail,
}

impl OffsetReset {
    pub(crate) fn spec(self) -> Option<OffsetSpec> {
        match self {
            Self::Earliest => Some(OffsetSpec::Earliest),
            Self::Latest => Some(OffsetSpec::Latest),
            Self::Fail => None,
        }
    }
}

/// Delay before a partition is retried after a persistent failure. Each such failure is reported to
/// the reader.
const FAILURE_BACKOFF: Duration = Duration::from_secs(5);

struct State {
    parts: Parts,
    errors: VecDeque<Error>,
    conns: HashMap<(Arc<str>, usize), Conn>,
    /// Topics with a metadata refresh in progress.
    refreshing: BTreeSet<Arc<str>>,
    reader: Option<Waker>,
    /// Deadline of the pending timer.
    timer: Option<Instant>,
    closed: bool,
}

struct Shared {
    client: Client,
    limits: Limits,
    reset: OffsetReset,
    state: Mutex<State>,
}

/// Prefetches batches of a set of partitions. Dropping it cancels all fetches.
pub(crate) struct Fetcher {
    shared: Arc<Shared>,
}

impl Drop for Fetcher {
    fn drop(&mut self) {
        self.close();
    }
}

impl Fetcher {
    pub(crate) fn new(client: Client, limits: Limits, reset: OffsetReset) -> Self {
        let state = State {
            parts: Parts::new(limits.clone()),
            errors: VecDeque::new(),
            conns: HashMap::new(),
            refreshing: BTreeSet::new(),
            reader: None,
            timer: None,
            closed: false,
        };
        Self { shared: Arc::new(Shared { client, limits, reset, state: Mutex::new(state) }) }
    }

    /// Starts fetching partitions, given as (handle, owner, first offset, exclusive end offset).
    pub(crate) fn add(
        &self,
        parts: impl IntoIterator<Item = (Arc<Handle>, Arc<str>, u64, Option<u64>)>,
    ) {
        let mut state = self.shared.lock();
        for (handle, owner, from, end) in parts {
            state.parts.add(handle, owner, from, end);
        }
        self.shared.send_fetches(state);
    }

    /// Adds partitions that are fetched from a same-rack follower for as long as it returns data.
    pub(crate) fn add_from_follower(
        &self,
        parts: impl IntoIterator<Item = (Arc<Handle>, Arc<str>, u64, Option<u64>)>,
    ) {
        let mut state = self.shared.lock();
        for (handle, follower, from, end) in parts {
            state.parts.add_from_follower(handle, follower, from, end);
        }
    }

    /// Stops fetching a partition and drops its buffered data.
    pub(crate) fn remove(&self, handle: &Arc<Handle>) {
        handle.revoke();
        self.shared.lock().parts.remove(handle.id);
    }

    /// Refetches from the reader's position after a delay. Used when fetched data is corrupt.
    pub(crate) fn refetch(&self, handle: &Arc<Handle>) {
        let mut state = self.shared.lock();
        state.parts.refetch(handle.id, Instant::now() + FAILURE_BACKOFF);
        self.shared.send_fetches(state);
    }

    /// Pauses or resumes fetching and delivery of a partition.
    pub(crate) fn pause(&self, handle: &Arc<Handle>, paused: bool) {
        let mut state = self.shared.lock();
        state.parts.pause(handle.id, paused);
        state.wake_reader();
        self.shared.send_fetches(state);
    }

    /// Queues an error for the reader.
    pub(crate) fn report_error(&self, error: Error) {
        let mut state = self.shared.lock();
        state.errors.push_back(error);
        state.wake_reader();
    }

    /// The next chunk of any partition, in the order of arrival; `None` when every partition was
    /// read to its end.
    pub(crate) fn poll_chunk(&self, cx: &mut Context<'_>) -> Poll<Option<Result<Chunk>>> {
        self.poll_with(cx, Parts::take, Parts::is_finished)
    }

    /// The next chunk of one partition; `None` when it was read to its end.
    pub(crate) fn poll_chunk_of(
        &self,
        id: u64,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Chunk>>> {
        self.poll_with(cx, |parts| parts.take_of(id), |parts| parts.is_finished_part(id))
    }

    fn poll_with(
        &self,
        cx: &mut Context<'_>,
        take: impl FnOnce(&mut Parts) -> Option<Chunk>,
        finished: impl FnOnce(&Parts) -> bool,
    ) -> Poll<Option<Result<Chunk>>> {
        let mut state = self.shared.lock();
        if let Some(error) = state.errors.pop_front() {
            return Poll::Ready(Some(Err(error)));
        }
        if let Some(chunk) = take(&mut state.parts) {
            self.shared.send_fetches(state);
            return Poll::Ready(Some(Ok(chunk)));
        }
        if state.closed || finished(&state.parts) {
            return Poll::Ready(None);
        }
        match &mut state.reader {
            Some(waker) => waker.clone_from(cx.waker()),
            none => *none = Some(cx.waker().clone()),
        }
        Poll::Pending
    }

    /// Cancels all fetches.
    pub(crate) fn close(&self) {
        let mut state = self.shared.lock();
        state.closed = true;
        state.parts = Parts::new(self.shared.limits.clone());
        let conns = std::mem::take(&mut state.conns);
        state.wake_reader();
        drop(state);
        // Dropping the connections runs callbacks that take the lock.
        drop(conns);
    }
}

impl State {
    fn wake_reader(&mut self) {
        if let Some(waker) = self.reader.take() {
            waker.wake();
        }
    }
}

const DOING: &str = "fetching records";

impl Shared {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("no code panics while it holds this lock")
    }

    /// Sends all fetch requests that are ready.
    fn send_fetches(self: &Arc<Self>, mut state: MutexGuard<'_, State>) {
        if state.closed {
            return;
        }
        let (planned_fetches, wake_at) = state.parts.plan(Instant::now());
        let mut ready = Vec::with_capacity(planned_fetches.len());
        for (planned, request) in planned_fetches {
            let slot = state.conns.entry((Arc::clone(&planned.endpoint), planned.slot));
            let conn =
                slot.or_insert_with(|| self.client.private_conn(&planned.endpoint, Duration::ZERO));
            if !conn.is_alive() {
                *conn = self.client.private_conn(&planned.endpoint, Duration::ZERO);
            }
            ready.push((conn.clone(), planned, request));
        }
        if let Some(at) = wake_at.filter(|at| state.timer.is_none_or(|t| *at < t)) {
            state.timer = Some(at);
            let shared = Arc::downgrade(self);
            tokio::spawn(async move {
                tokio::time::sleep_until(at.into()).await;
                let Some(shared) = shared.upgrade() else { return };
                let mut state = shared.lock();
                if state.timer == Some(at) {
                    state.timer = None;
                }
                shared.send_fetches(state);
            });
        }
        drop(state);
        for (conn, planned, request) in ready {
            let shared = Arc::clone(self);
            let callback = Box::new(move |replied| shared.on_response(planned, replied));
            conn.submit(Kind::Fetch, &request, &[], self.limits.wait, Some(callback));
        }
    }

    fn on_response(self: &Arc<Self>, planned: PlannedFetch, replied: Result<Frame, ConnError>) {
        let reply = replied.map_err(|broken| broken.error(DOING)).and_then(|mut frame| {
            let payload = std::mem::take(&mut frame.payload).freeze();
            let reply: FetchReply = client::decode_response(DOING, &frame)?;
            check(&planned, &reply, &payload).map(|()| (reply, payload))
        });
        let mut state = self.lock();
        if state.closed {
            return;
        }
        let now = Instant::now();
        match reply {
            Ok((reply, payload)) => {
                let throttled_until = now + Duration::from_millis(u64::from(reply.throttle_ms));
                state.parts.finish_request(&planned, throttled_until);
                self.handle_partitions(&mut state, &planned, reply.partitions, payload, now);
            }
            Err(error) => {
                state.parts.finish_request(&planned, now);
                for (id, _) in &planned.requested {
                    if state.parts.is_on_follower(*id) {
                        self.fall_back_to_leader(&mut state, *id, now);
                    } else {
                        self.failed(&mut state, *id, error.clone(), now);
                    }
                }
            }
        }
        self.send_fetches(state);
    }

    fn handle_partitions(
        self: &Arc<Self>,
        state: &mut State,
        planned: &PlannedFetch,
        parts: Vec<FetchedPartition>,
        mut payload: Bytes,
        now: Instant,
    ) {
        let mut woken = false;
        for (requested, got) in planned.requested.iter().zip(parts) {
            let bytes = payload.split_to(got.len as usize);
            match got.failure {
                None => {
                    // With read-committed, open transactions do not count towards lag.
                    let is_committed = self.limits.isolation.is_committed();
                    let log_end = if is_committed {
                        got.stable_offset.min(got.end_offset)
                    } else {
                        got.end_offset
                    };
                    let arrived = PartitionData {
                        bytes,
                        next: got.next_offset,
                        log_end,
                        aborted: got.aborted,
                    };
                    woken |= state.parts.on_data(*requested, arrived, now);
                    if state.parts.is_follower_stalled(requested.0) {
                        self.fall_back_to_leader(state, requested.0, now);
                    }
                }
                Some(_) if state.parts.is_on_follower(requested.0) => {
                    self.fall_back_to_leader(state, requested.0, now)
                }
                Some(failure) if failure.code() == Code::OffsetOutOfRange => {
                    self.out_of_range(state, requested.0, &failure.message, now)
                }
                // Follow the former leader's hint, which is the most recent information.
                Some(failure)
                    if redirection(&failure).is_some_and(|there| {
                        state.parts.redirect(requested.0, &planned.endpoint, &there)
                    }) => {}
                Some(failure) => {
                    self.failed(state, requested.0, Error::refused(DOING, failure), now)
                }
            }
        }
        if woken || state.parts.is_finished() || !state.errors.is_empty() {
            state.wake_reader();
        }
    }

    /// Switches a partition from a failing or stalled follower to its leader.
    fn fall_back_to_leader(self: &Arc<Self>, state: &mut State, id: u64, now: Instant) {
        let Some(part) = state.parts.part(id) else { return };
        let topic = Arc::clone(&part.handle.topic);
        state.parts.back_off(id, now + FAILURE_BACKOFF);
        self.find_owners(state, topic);
    }

    /// Refreshes a topic's metadata in the background. Its partitions resume as soon as their
    /// owners are known.
    fn find_owners(self: &Arc<Self>, state: &mut State, topic: Arc<str>) {
        if state.refreshing.insert(Arc::clone(&topic)) {
            let shared = Arc::clone(self);
            tokio::spawn(async move { shared.refresh(topic).await });
        }
    }

    /// Handles a failed fetch of a partition. Transient errors are retried, and reported to the
    /// reader only after the API timeout.
    fn failed(self: &Arc<Self>, state: &mut State, id: u64, error: Error, now: Instant) {
        let Some(part) = state.parts.part(id) else { return };
        let topic = Arc::clone(&part.handle.topic);
        let first = part.failed_since.get_or_insert(now);
        let timeout = self.client.api_timeout();
        let timed_out = now.duration_since(*first) >= timeout;
        part.failures += 1;
        let wait = self.client.backoff().after(part.failures).max(error.retry_after());
        let is_moved = matches!(error.code(), Some(Code::NotOwner | Code::UnknownTopic))
            || error.code().is_none();
        let is_transient =
            error.is_retryable() || error.code() == Some(Code::UnknownTopic) && part.failures <= 3;
        if timed_out || !is_transient {
            part.failed_since = None;
            state.errors.push_back(error);
            state.wake_reader();
            state.parts.back_off(id, now + FAILURE_BACKOFF);
        } else {
            state.parts.back_off(id, now + wait);
        }
        if is_moved {
            self.find_owners(state, topic);
        }
    }

    async fn refresh(self: Arc<Self>, topic: Arc<str>) {
        let refreshed = self.client.refresh_topic(&topic).await;
        let mut state = self.lock();
        state.refreshing.remove(&topic);
        if let Ok(meta) = refreshed {
            state.parts.update_owners(&topic, &meta.owners);
        }
        self.send_fetches(state);
    }

    /// Applies the offset reset policy to a partition whose offset is out of range.
    fn out_of_range(self: &Arc<Self>, state: &mut State, id: u64, why: &str, now: Instant) {
        let Some(part) = state.parts.part(id) else { return };
        let handle = Arc::clone(&part.handle);
        state.parts.back_off(id, now + FAILURE_BACKOFF);
        match self.reset.spec() {
            None => {
                let (topic, partition) = (handle.topic.to_string(), handle.partition);
                state.errors.push_back(Error::NoPosition { topic, partition, why: why.to_owned() });
            }
            Some(spec) => {
                let shared = Arc::clone(self);
                tokio::spawn(async move {
                    let found = shared
                        .client
                        .admin()
                        .list_offsets_by(
                            shared.limits.isolation,
                            &handle.topic,
                            &[(handle.partition, spec)],
                        )
                        .await;
                    let mut state = shared.lock();
                    match found {
                        Ok(found) => found
                            .iter()
                            .for_each(|found| state.parts.reposition(handle.id, found.offset)),
                        Err(error) => {
                            state.errors.push_back(error);
                            state.wake_reader();
                        }
                    }
                    shared.send_fetches(state);
                });
            }
        }
    }
}

/// Validates a fetch response against its request.
fn check(planned: &PlannedFetch, reply: &FetchReply, payload: &Bytes) -> Result<()> {
    let malformed = |what: String| Error::Protocol {
        doing: DOING.into(),
        endpoint: planned.endpoint.to_string(),
        what,
    };
    if reply.partitions.len() != planned.requested.len() {
        return Err(malformed(format!(
            "requested {} partitions, received {}",
            planned.requested.len(),
            reply.partitions.len()
        )));
    }
    let declared: u64 = reply.partitions.iter().map(|p| u64::from(p.len)).sum();
    if declared != payload.len() as u64 {
        return Err(malformed(format!(
            "response declares {declared} bytes of batches but contains {}",
            payload.len()
        )));
    }
    for ((_, requested), got) in planned.requested.iter().zip(&reply.partitions) {
        if got.failure.is_none() && got.next_offset < *requested {
            return Err(malformed(format!(
                "requested offset {requested}, but the returned next offset is {}",
                got.next_offset
            )));
        }
    }
    Ok(())
}
