//! Per-partition fetch state and request planning. Pure: time is an argument.
//!
//! A partition is in one state at a time:
//!
//! - in flight: a request is outstanding
//! - backing off until a deadline
//! - paused
//! - full: its buffered chunks have not been taken
//! - done: it has reached its end offset
//! - idle: queued under its owner for the next request
//!
//! Bounds: each partition requests `part_bytes` at a time, and nothing while `capacity_bytes` of it
//! are buffered. The total is about `buffer_bytes`, but at least 128 KiB per partition. A larger
//! batch is fetched whole.

use super::times::TimeRange;
use crate::isolation::Isolation;
use bytes::Bytes;
use millpond_wire::messages::{AbortedTransaction, Fetch, FetchPartition};
use std::{
    collections::{BTreeMap, BTreeSet, HashMap, VecDeque},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

/// Minimum fetch size per partition, in bytes.
const PART_BYTES_MIN: usize = 64 * 1024;
/// Maximum fetch size per request, in bytes.
const REQUEST_BYTES_MAX: usize = 8 * 1024 * 1024;
/// Maximum consecutive redirects before backing off. Redirect loops occur while servers disagree
/// about the leader.
const REDIRECTS_MAX: u32 = 3;
/// Maximum number of partitions per request.
const REQUEST_PARTS_MAX: usize = 1_000;

/// Consecutive empty responses from a follower after which the fetcher falls back to the leader.
const FOLLOWER_EMPTY_FETCHES_MAX: u32 = 2;

/// Fetch settings.
#[derive(Clone, Debug)]
pub(crate) struct Limits {
    /// Size of the prefetch buffer, in bytes.
    pub(crate) buffer_bytes: usize,
    /// Maximum fetch size per partition, in bytes.
    pub(crate) part_bytes_max: usize,
    /// Maximum in-flight requests per core, each on its own connection.
    pub(crate) concurrency: usize,
    /// Whether partitions are spread over the concurrent requests. Otherwise each request includes
    /// all partitions with buffer space.
    pub(crate) spread: bool,
    /// How long the server may wait for records.
    pub(crate) wait: Duration,
    /// Whether requests are marked as replays: full-speed reads of history.
    pub(crate) replay: bool,
    /// Whether the reader takes chunks by partition instead of in arrival order.
    pub(crate) by_part: bool,
    /// The isolation level.
    pub(crate) isolation: Isolation,
    /// Records with other timestamps are left out.
    pub(crate) times: TimeRange,
}

/// The read state of a partition, shared by the fetcher, the reader and offset commits.
#[derive(Debug)]
pub(crate) struct Handle {
    pub(crate) id: u64,
    pub(crate) topic: Arc<str>,
    /// The id that the topic had before the first fetch.
    pub(crate) topic_id: u64,
    pub(crate) partition: u32,
    /// Offset after the last delivered record.
    delivered: AtomicU64,
    /// Offset after the last processed record. A record is processed once the next one is
    /// requested.
    processed: AtomicU64,
    /// The last committed offset, or `u64::MAX` if there is none.
    pub(crate) committed: AtomicU64,
    /// The last known end offset plus one, or 0 if unknown.
    end: AtomicU64,
    revoked: AtomicBool,
    paused: AtomicBool,
}

impl Handle {
    pub(crate) fn new(topic: Arc<str>, topic_id: u64, partition: u32, position: u64) -> Arc<Self> {
        static NEXT: AtomicU64 = AtomicU64::new(0);
        Arc::new(Self {
            id: NEXT.fetch_add(1, Ordering::Relaxed),
            topic,
            topic_id,
            partition,
            delivered: AtomicU64::new(position),
            processed: AtomicU64::new(position),
            committed: AtomicU64::new(u64::MAX),
            end: AtomicU64::new(0),
            revoked: AtomicBool::new(false),
            paused: AtomicBool::new(false),
        })
    }

    pub(crate) fn delivered(&self) -> u64 {
        self.delivered.load(Ordering::Acquire)
    }

    pub(crate) fn processed(&self) -> u64 {
        self.processed.load(Ordering::Acquire)
    }

    pub(crate) fn deliver(&self, next: u64) {
        self.delivered.store(next, Ordering::Release);
    }

    /// Marks all delivered records as processed.
    pub(crate) fn mark_processed(&self) {
        self.processed.store(self.delivered.load(Ordering::Relaxed), Ordering::Release);
    }

    /// Number of records between the position and the last known end offset, or `None` before the
    /// first response.
    pub(crate) fn lag(&self) -> Option<u64> {
        let end = self.end.load(Ordering::Acquire);
        (end != 0).then(|| (end - 1).saturating_sub(self.delivered()))
    }

    fn set_end_offset(&self, end: u64) {
        self.end.store(end.saturating_add(1), Ordering::Release);
    }

    pub(crate) fn revoke(&self) {
        self.revoked.store(true, Ordering::Release);
    }

    /// Whether delivery is paused.
    pub(crate) fn is_paused(&self) -> bool {
        self.paused.load(Ordering::Acquire)
    }

    pub(crate) fn is_revoked(&self) -> bool {
        self.revoked.load(Ordering::Acquire)
    }
}

/// The batches of one partition from one fetch response.
#[derive(Debug)]
pub(crate) struct Chunk {
    pub(crate) handle: Arc<Handle>,
    pub(crate) bytes: Bytes,
    /// The requested offset. Earlier records are skipped.
    pub(crate) from: u64,
    /// Offset after the range that the chunk covers.
    pub(crate) next: u64,
    /// Records at or after this offset are skipped.
    pub(crate) end: u64,
    /// Aborted transactions, whose records are skipped.
    pub(crate) aborted: Vec<AbortedTransaction>,
    /// Records outside this time range are skipped.
    pub(crate) times: TimeRange,
}

/// One partition's data from a fetch response.
pub(crate) struct PartitionData {
    pub(crate) bytes: Bytes,
    /// Offset after the range that the data covers.
    pub(crate) next: u64,
    /// The end offset visible at this isolation level.
    pub(crate) log_end: u64,
    pub(crate) aborted: Vec<AbortedTransaction>,
}

pub(crate) struct Part {
    pub(crate) handle: Arc<Handle>,
    owner: Arc<str>,
    /// Number of consecutive empty responses, if the partition is fetched from a follower.
    follower_empty_fetches: Option<u32>,
    next: u64,
    end: Option<u64>,
    chunks: VecDeque<Chunk>,
    buffered_bytes: usize,
    in_flight: bool,
    queued: bool,
    paused: bool,
    /// Number of chunks skipped in the ready queue while paused.
    deferred_chunks: usize,
    retry_at: Option<Instant>,
    pub(crate) failures: u32,
    pub(crate) failed_since: Option<Instant>,
}

impl Part {
    fn is_done(&self) -> bool {
        self.end.is_some_and(|end| self.next >= end)
    }
}

/// A planned fetch request.
#[derive(Debug)]
pub(crate) struct PlannedFetch {
    pub(crate) endpoint: Arc<str>,
    pub(crate) slot: usize,
    /// The handle id and fetch offset of each partition.
    pub(crate) requested: Vec<(u64, u64)>,
}

#[derive(Default)]
struct Owner {
    idle: VecDeque<u64>,
    /// Connection slots with a request in flight.
    busy: BTreeSet<usize>,
    throttled_until: Option<Instant>,
    parts: usize,
}

/// The fetch state of all partitions being read.
pub(crate) struct Parts {
    limits: Limits,
    parts: HashMap<u64, Part>,
    owners: BTreeMap<Arc<str>, Owner>,
    retry_timers: BTreeSet<(Instant, u64)>,
    /// Parts with chunks, one entry per chunk, in the order of arrival.
    ready: VecDeque<u64>,
}

impl Parts {
    pub(crate) fn new(limits: Limits) -> Self {
        Self {
            limits,
            parts: HashMap::new(),
            owners: BTreeMap::new(),
            retry_timers: BTreeSet::new(),
            ready: VecDeque::new(),
        }
    }

    pub(crate) fn part(&mut self, id: u64) -> Option<&mut Part> {
        self.parts.get_mut(&id)
    }

    pub(crate) fn add(
        &mut self,
        handle: Arc<Handle>,
        owner: Arc<str>,
        from: u64,
        end: Option<u64>,
    ) {
        self.add_at(handle, owner, None, (from, end));
    }

    /// Adds a partition that is fetched from a follower.
    pub(crate) fn add_from_follower(
        &mut self,
        handle: Arc<Handle>,
        replica: Arc<str>,
        from: u64,
        end: Option<u64>,
    ) {
        self.add_at(handle, replica, Some(0), (from, end));
    }

    /// Whether a partition is fetched from a follower.
    pub(crate) fn is_on_follower(&self, id: u64) -> bool {
        self.parts.get(&id).is_some_and(|part| part.follower_empty_fetches.is_some())
    }

    /// Whether a partition's follower has returned too many consecutive empty responses.
    pub(crate) fn is_follower_stalled(&self, id: u64) -> bool {
        self.parts.get(&id).is_some_and(|part| {
            part.follower_empty_fetches.is_some_and(|count| count >= FOLLOWER_EMPTY_FETCHES_MAX)
        })
    }

    fn add_at(
        &mut self,
        handle: Arc<Handle>,
        owner: Arc<str>,
        follower: Option<u32>,
        (from, end): (u64, Option<u64>),
    ) {
        let id = handle.id;
        self.owners.entry(Arc::clone(&owner)).or_default().parts += 1;
        let part = Part {
            handle,
            owner,
            follower_empty_fetches: follower,
            next: from,
            end,
            chunks: VecDeque::new(),
            buffered_bytes: 0,
            in_flight: false,
            queued: false,
            paused: false,
            deferred_chunks: 0,
            retry_at: None,
            failures: 0,
            failed_since: None,
        };
        self.parts.insert(id, part);
        self.enqueue(id);
    }

    pub(crate) fn remove(&mut self, id: u64) {
        let Some(part) = self.parts.remove(&id) else { return };
        if let Some(at) = part.retry_at {
            self.retry_timers.remove(&(at, id));
        }
        self.ready.retain(|other| *other != id);
        if let Some(owner) = self.owners.get_mut(&part.owner) {
            owner.parts -= 1;
            owner.idle.retain(|other| *other != id);
        }
    }

    pub(crate) fn pause(&mut self, id: u64, paused: bool) {
        if let Some(part) = self.parts.get_mut(&id) {
            part.paused = paused;
            part.handle.paused.store(paused, Ordering::Release);
            if !paused {
                self.ready
                    .extend(std::iter::repeat_n(id, std::mem::take(&mut part.deferred_chunks)));
            }
            self.enqueue(id);
        }
    }

    /// Moves a partition's fetch offset.
    pub(crate) fn reposition(&mut self, id: u64, next: u64) {
        if let Some(part) = self.parts.get_mut(&id) {
            part.next = next;
            if let Some(at) = part.retry_at.take() {
                self.retry_timers.remove(&(at, id));
            }
            self.enqueue(id);
        }
    }

    /// Drops a partition's buffered chunks and refetches from the reader's position at `until`.
    /// Used when fetched data is corrupt.
    pub(crate) fn refetch(&mut self, id: u64, until: Instant) {
        let Some(part) = self.parts.get_mut(&id) else { return };
        part.chunks.clear();
        (part.buffered_bytes, part.deferred_chunks) = (0, 0);
        part.next = part.handle.delivered();
        self.ready.retain(|other| *other != id);
        self.back_off(id, until);
    }

    /// Updates the owners of a topic's partitions.
    pub(crate) fn update_owners(&mut self, topic: &str, owners: &[Arc<str>]) {
        let owner = |part: &Part| {
            owners
                .get(part.handle.partition as usize)
                .filter(|owner| **owner != part.owner)
                .cloned()
        };
        let of_topic = self.parts.iter().filter(|(_, part)| &*part.handle.topic == topic);
        let moved: Vec<(u64, Arc<str>)> =
            of_topic.filter_map(|(id, part)| Some((*id, owner(part)?))).collect();
        for (id, owner) in moved {
            self.move_to(id, &owner);
        }
        // Resume partitions that were fetched from a follower and were waiting for this metadata.
        let follower: Vec<u64> = self
            .parts
            .iter()
            .filter(|(_, p)| &*p.handle.topic == topic && p.follower_empty_fetches.is_some())
            .map(|(id, _)| *id)
            .collect();
        for id in follower {
            if let Some(part) = self.parts.get_mut(&id) {
                part.follower_empty_fetches = None;
                Self::cancel_backoff(&mut self.retry_timers, part);
            }
        }
    }

    /// Ends a partition's backoff.
    fn cancel_backoff(retry_timers: &mut BTreeSet<(Instant, u64)>, part: &mut Part) {
        if let Some(at) = part.retry_at {
            let now = Instant::now().min(at);
            retry_timers.remove(&(at, part.handle.id));
            retry_timers.insert((now, part.handle.id));
            part.retry_at = Some(now);
        }
    }

    /// Follows a redirect from endpoint `from` to `there`. Returns false, meaning back off instead,
    /// for a self-redirect or too many redirects.
    pub(crate) fn redirect(&mut self, id: u64, from: &Arc<str>, there: &Arc<str>) -> bool {
        let Some(part) =
            self.parts.get_mut(&id).filter(|part| from != there && part.failures < REDIRECTS_MAX)
        else {
            return false;
        };
        part.failures += 1;
        self.move_to(id, there);
        self.enqueue(id);
        true
    }

    fn move_to(&mut self, id: u64, owner: &Arc<str>) {
        let Some(part) = self.parts.get_mut(&id) else { return };
        if let Some(old) = self.owners.get_mut(&part.owner) {
            old.parts -= 1;
            old.idle.retain(|other| *other != id);
        }
        part.owner = Arc::clone(owner);
        let new = self.owners.entry(Arc::clone(owner)).or_default();
        new.parts += 1;
        if part.queued {
            new.idle.push_back(id);
        }
        // The backoff applied to the old owner.
        part.follower_empty_fetches = None;
        Self::cancel_backoff(&mut self.retry_timers, part);
    }

    /// Suspends fetching of a partition until `until`.
    pub(crate) fn back_off(&mut self, id: u64, until: Instant) {
        if let Some(part) = self.parts.get_mut(&id) {
            if let Some(at) = part.retry_at.replace(until) {
                self.retry_timers.remove(&(at, id));
            }
            self.retry_timers.insert((until, id));
        }
    }

    /// Returns the per-partition fetch size and buffer capacity, in bytes.
    fn part_bytes(&self) -> (usize, usize) {
        let share = self.limits.buffer_bytes / self.parts.len().max(1);
        let one = (share / 2).clamp(PART_BYTES_MIN, self.limits.part_bytes_max.max(PART_BYTES_MIN));
        (one, share.saturating_sub(one).max(one))
    }

    /// Queues a partition under its owner if it is ready to fetch.
    fn enqueue(&mut self, id: u64) {
        let (_, capacity_bytes) = self.part_bytes();
        let Some(part) = self.parts.get_mut(&id) else { return };
        let blocked = part.in_flight || part.queued || part.paused || part.retry_at.is_some();
        if blocked || part.buffered_bytes >= capacity_bytes || part.is_done() {
            return;
        }
        part.queued = true;
        self.owners.entry(Arc::clone(&part.owner)).or_default().idle.push_back(id);
    }

    /// Returns the requests to send now and the time at which to plan again.
    pub(crate) fn plan(&mut self, now: Instant) -> (Vec<(PlannedFetch, Fetch)>, Option<Instant>) {
        while let Some((at, id)) = self.retry_timers.first().copied().filter(|(at, _)| *at <= now) {
            self.retry_timers.remove(&(at, id));
            if let Some(part) = self.parts.get_mut(&id) {
                part.retry_at = None;
            }
            self.enqueue(id);
        }
        let mut wake_at = self.retry_timers.first().map(|(at, _)| *at);
        let (part_bytes, _) = self.part_bytes();
        let mut planned_fetches = Vec::new();
        for (endpoint, owner) in &mut self.owners {
            if owner.idle.is_empty() {
                continue;
            }
            if let Some(until) = owner.throttled_until.filter(|t| *t > now) {
                wake_at = Some(wake_at.map_or(until, |t| t.min(until)));
                continue;
            }
            let each = if self.limits.spread {
                owner.parts.div_ceil(self.limits.concurrency).max(1)
            } else {
                REQUEST_PARTS_MAX
            };
            for slot in 0..self.limits.concurrency {
                if owner.idle.is_empty() || !owner.busy.insert(slot) {
                    continue;
                }
                let mut planned =
                    PlannedFetch { endpoint: Arc::clone(endpoint), slot, requested: Vec::new() };
                let mut request = Fetch::default();
                while let Some(id) = owner.idle.pop_front() {
                    let Some(part) = self.parts.get_mut(&id) else { continue };
                    part.queued = false;
                    if part.paused || part.retry_at.is_some() {
                        continue;
                    }
                    part.in_flight = true;
                    request.any_replica |= part.follower_empty_fetches.is_some();
                    planned.requested.push((id, part.next));
                    request.partitions.push(FetchPartition {
                        topic: part.handle.topic.to_string(),
                        partition: part.handle.partition,
                        offset: part.next,
                        bytes_max: part_bytes as u32,
                        ..FetchPartition::default()
                    });
                    if planned.requested.len() >= each.min(REQUEST_PARTS_MAX) {
                        break;
                    }
                }
                if planned.requested.is_empty() {
                    owner.busy.remove(&slot);
                    break;
                }
                request.bytes_min = 1;
                request.bytes_max =
                    (part_bytes * planned.requested.len()).min(REQUEST_BYTES_MAX) as u32;
                request.wait_ms_max = self.limits.wait.as_millis() as u32;
                request.replay = self.limits.replay;
                request.committed = self.limits.isolation.is_committed();
                planned_fetches.push((planned, request));
            }
        }
        (planned_fetches, wake_at)
    }

    /// Marks a request as finished, successfully or not, and throttles its endpoint until
    /// `throttled_until`.
    pub(crate) fn finish_request(&mut self, planned: &PlannedFetch, throttled_until: Instant) {
        if let Some(owner) = self.owners.get_mut(&planned.endpoint) {
            owner.busy.remove(&planned.slot);
            owner.throttled_until = Some(throttled_until);
            if owner.parts == 0 && owner.busy.is_empty() {
                self.owners.remove(&planned.endpoint);
            }
        }
        for (id, _) in &planned.requested {
            if let Some(part) = self.parts.get_mut(id) {
                part.in_flight = false;
            }
        }
    }

    /// Buffers a partition's fetched batches. Returns true if the reader has a new chunk.
    pub(crate) fn on_data(
        &mut self,
        (id, requested_offset): (u64, u64),
        arrived: PartitionData,
        now: Instant,
    ) -> bool {
        let PartitionData { bytes, next, log_end, aborted } = arrived;
        let Some(part) = self.parts.get_mut(&id) else { return false };
        if requested_offset != part.next {
            // Stale response: the fetch offset has changed since the request.
            self.enqueue(id);
            return false;
        }
        (part.failures, part.failed_since) = (0, None);
        part.handle.set_end_offset(log_end);
        let advanced = next > part.next;
        part.follower_empty_fetches =
            part.follower_empty_fetches.map(|count| if advanced { 0 } else { count + 1 });
        if advanced {
            let end = part.end.unwrap_or(u64::MAX);
            let (handle, times) = (Arc::clone(&part.handle), self.limits.times);
            let chunk =
                Chunk { handle, from: part.next, next: next.min(end), end, bytes, aborted, times };
            part.next = next;
            part.buffered_bytes += chunk.bytes.len();
            part.chunks.push_back(chunk);
            if !self.limits.by_part {
                self.ready.push_back(id);
            }
        } else if !bytes.is_empty() {
            // The batches did not advance the offset. Back off to avoid refetching them in a busy
            // loop.
            self.back_off(id, now + Duration::from_millis(100));
        }
        self.enqueue(id);
        advanced
    }

    /// The next chunk of any part.
    pub(crate) fn take(&mut self) -> Option<Chunk> {
        loop {
            let id = self.ready.pop_front()?;
            match self.parts.get_mut(&id) {
                Some(part) if part.paused => part.deferred_chunks += 1,
                _ => return self.take_of(id),
            }
        }
    }

    /// The next chunk of a part.
    pub(crate) fn take_of(&mut self, id: u64) -> Option<Chunk> {
        let part = self.parts.get_mut(&id)?;
        let chunk = part.chunks.pop_front()?;
        part.buffered_bytes -= chunk.bytes.len();
        self.enqueue(id);
        Some(chunk)
    }

    /// Whether every partition was read to its end. False if any has no end offset.
    pub(crate) fn is_finished(&self) -> bool {
        // A consumer without partitions may be assigned some later.
        (self.limits.replay || !self.parts.is_empty())
            && self.parts.values().all(|p| p.is_done() && p.chunks.is_empty())
    }

    pub(crate) fn is_finished_part(&self, id: u64) -> bool {
        self.parts.get(&id).is_none_or(|p| p.is_done() && p.chunks.is_empty())
    }
}
