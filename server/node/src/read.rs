//! Fetches over partitions of one core or several.
//!
//! A fetch waits for data or its deadline, acquires memory for the response, and reads whole
//! batches from each partition in turn, at least one overall. It repeats until it has the client's
//! minimum. The batches are slices of the tail or of segment blocks. The memory is held until the
//! response is sent.
//!
//! The request arrives with its own permit ([`RequestPermit`]). It may wait for records only if the
//! pool for waiting requests has capacity; otherwise it returns immediately
//! ([`Fetched::returned_early`]). Response memory is acquired when data may be available and, if
//! unused, released before waiting. A batch that exceeds the acquired memory is dropped and read
//! again once enough is available. The batches of [`collections`] are rewritten at the end.

mod collections;
mod types;

pub use types::{Fetched, PartitionRead, ReadPosition, ReadRequest};

use crate::{
    config::{FETCH_BYTES_DEFAULT, FETCH_WAIT_MS_MAX},
    core::{
        Core,
        partitions::{CollectionRoute, PartitionRoute},
    },
    ordered,
};
use bytes::Bytes;
use millpond_batch::Header;
use millpond_log::{Aborted, LogError};
use millpond_partition::{CoreStopped, EpochEnd, NodeError, Partition, VISIBLE_WAIT};
use millpond_resources::{MemoryPermit, RequestPermit};
use millpond_runtime::{CoreId, GroupId, Offset, Rt, SchedulingClass};
use std::{
    collections::BTreeMap,
    future::{Future, poll_fn},
    pin::Pin,
    rc::Rc,
    task::Poll,
    time::Duration,
};
use tokio::sync::{Notify, oneshot};

/// Memory per partition of an executing fetch, in bytes, excluding the topic name.
pub const PARTITION_BYTES: usize = 720;

/// One partition of a fetch.
struct PartitionFetch {
    core: CoreId,
    group: GroupId,
    here: Option<Rc<Partition>>,
    collection: Option<CollectionRoute>,
    any_replica: bool,
    committed: bool,
    leader_epoch: Option<i32>,
    last_epoch: Option<i32>,
    fetch_offset: Offset,
    next: Offset,
    bytes_max: usize,
    bytes: usize,
    batches: Vec<Bytes>,
    start: Offset,
    end: Offset,
    stable: Offset,
    aborted: Vec<Aborted>,
    diverging: Option<EpochEnd>,
    /// Cached [`Partition::awaits_acked`] of a partition on another core.
    awaits_acked: bool,
    error: Option<NodeError>,
}

/// A read request for one partition.
struct Slice {
    /// Index of the partition within the fetch.
    number: usize,
    group: GroupId,
    is_collection: bool,
    from: Offset,
    bytes_max: usize,
    any_replica: bool,
    committed: bool,
    leader_epoch: Option<i32>,
    /// Epoch of the record before the fetch offset; `None` once divergence has been checked.
    last_epoch: Option<i32>,
}

/// Result of reading one partition.
struct Read {
    batches: Vec<Bytes>,
    next: Offset,
    start: Offset,
    end: Offset,
    stable: Offset,
    aborted: Vec<Aborted>,
    diverging: Option<EpochEnd>,
    awaits_acked: bool,
}

/// Remaining limits of one response.
#[derive(Clone, Copy, Debug)]
struct Budget {
    bytes: usize,
    records: u64,
    /// Nothing was read yet: one batch may be larger than all of the budget.
    first: bool,
}

impl Budget {
    fn is_spent(&self) -> bool {
        self.bytes == 0 || self.records == 0
    }

    /// Charges batches until the budget is spent. Returns how many fit and the offset after the
    /// last.
    fn take(&mut self, batches: &[Bytes]) -> Result<(usize, Option<u64>), NodeError> {
        let mut end = None;
        for (n, batch) in batches.iter().enumerate() {
            if self.is_spent() || (batch.len() > self.bytes && !self.first) {
                return Ok((n, end));
            }
            let damaged =
                |e| LogError::BadBatch { what: format!("a stored batch cannot be read: {e}") };
            let header = Header::parse(batch).map_err(damaged)?;
            self.bytes = self.bytes.saturating_sub(batch.len());
            self.records = self.records.saturating_sub(u64::from(header.count));
            self.first = false;
            end = Some(header.next_offset());
        }
        Ok((batches.len(), end))
    }
}

/// A wait condition: group, fetch offset, `any_replica`, `committed` and leader epoch.
type Awaited = (GroupId, Offset, bool, bool, Option<i32>);

type Outcome = (Vec<(usize, Result<Read, NodeError>)>, Budget);

impl Core {
    /// Executes a fetch of at most `bytes_max` bytes; a single batch may exceed the limit.
    pub async fn fetch(
        self: &Rc<Self>,
        request: &ReadRequest,
        bytes_max: usize,
        request_permit: &mut RequestPermit,
    ) -> Fetched {
        let began = self.rt.mono();
        let deadline = began + u64::from(request.wait_ms_max.min(FETCH_WAIT_MS_MAX)) * 1_000_000;
        let mut parts: Vec<PartitionFetch> =
            request.partitions.iter().map(|p| self.partition_fetch(p, request)).collect();
        let bytes_max =
            request.bytes_max.map_or(FETCH_BYTES_DEFAULT, |max| max.get() as usize).min(bytes_max);
        let bytes_max = bytes_max.min(collections::bytes_max(&parts, &self.memory.plan()));
        let records_all = request.records_max.map_or(u64::MAX, |max| u64::from(max.get()));
        let whole = Budget { bytes: bytes_max, records: records_all, first: true };
        let mut budget = whole;
        let bytes_min = (request.bytes_min as usize).clamp(1, bytes_max);
        let class =
            if request.replay { SchedulingClass::Background } else { SchedulingClass::Serve };
        let mut memory: Option<MemoryPermit> = None;
        let mut returned_early = false;
        loop {
            let waiter = self.wait_on(&parts);
            if parts.iter().any(PartitionFetch::should_read) {
                if memory.is_none() {
                    let bytes = bytes_max + collections::memory_needed(&parts, bytes_max);
                    memory = Some(self.memory.fetch_responses().take(bytes).await);
                }
                self.read_round(&mut parts, &mut budget, class).await;
                self.grow_permit(&mut parts, &mut budget, whole, class, &mut memory).await;
            }
            let got: usize = parts.iter().map(|p| p.bytes).sum();
            let failed = parts.iter().any(|p| p.error.is_some() || p.diverging.is_some());
            let now = self.rt.mono();
            // Read-your-writes for `acks=1`: even a fetch with a short wait time waits for the sync
            // in progress.
            let awaits_acked = got == 0 && parts.iter().any(PartitionFetch::awaits_acked);
            let until = if awaits_acked {
                deadline.max(began + VISIBLE_WAIT.as_nanos() as u64)
            } else {
                deadline
            };
            if got >= bytes_min
                || failed
                || budget.is_spent()
                || parts.is_empty()
                || now >= until
                || self.lifecycle.is_stopping()
            {
                break;
            }
            if got == 0 {
                // Release the memory for other fetches while waiting.
                memory = None;
                if !self.memory.requests().may_wait(request_permit) {
                    returned_early = true;
                    break;
                }
            }
            self.wait_growth(&parts, &waiter, Duration::from_nanos(until - now)).await;
        }
        let mut records = records_all - budget.records;
        if parts.iter().any(|part| part.collection.is_some() && part.bytes > 0) {
            records = Box::pin(collections::rewrite(&self.rt, &mut parts, bytes_max, class)).await;
        }
        Fetched { returned_early, replay: request.replay, ..self.fetched(parts, records, memory) }
    }

    /// Acquires extra memory when a single batch, or rewriting it, exceeds the response's permit.
    ///
    /// If none is available immediately, drops the batch and the permit and reads again later: a
    /// task must not hold memory while waiting for more.
    async fn grow_permit(
        self: &Rc<Self>,
        parts: &mut [PartitionFetch],
        budget: &mut Budget,
        whole: Budget,
        class: SchedulingClass,
        memory: &mut Option<MemoryPermit>,
    ) {
        let got: usize = parts.iter().map(|p| p.bytes).sum();
        let needed = got + collections::memory_needed(parts, whole.bytes);
        let missing =
            needed.saturating_sub(memory.as_ref().map_or(0, |permit| permit.num_permits() * 1024));
        if missing == 0 {
            return;
        }
        if let (Some(permit), Some(more)) =
            (memory.as_mut(), self.memory.fetch_responses().try_take(missing))
        {
            // The fetch does not wait for more records with this much memory.
            budget.bytes = 0;
            return permit.merge(more);
        }
        parts.iter_mut().for_each(PartitionFetch::reset);
        *memory = None;
        *memory = Some(self.memory.fetch_responses().take(needed).await);
        *budget = Budget { bytes: got, ..whole };
        self.read_round(parts, budget, class).await;
        // Nothing is read beyond it.
        budget.bytes = 0;
    }

    fn partition_fetch(
        &self,
        requested: &ReadPosition,
        &ReadRequest { any_replica, committed, .. }: &ReadRequest,
    ) -> PartitionFetch {
        let mut reading = PartitionFetch {
            core: self.id(),
            group: GroupId(0),
            here: None,
            collection: None,
            any_replica,
            committed,
            leader_epoch: requested.leader_epoch,
            last_epoch: requested.last_epoch,
            fetch_offset: requested.offset,
            next: requested.offset,
            bytes_max: requested.bytes_max.map_or(usize::MAX, |max| max.get() as usize),
            bytes: 0,
            batches: Vec::new(),
            start: Offset(0),
            end: Offset(0),
            stable: Offset(0),
            aborted: Vec::new(),
            diverging: None,
            awaits_acked: false,
            error: None,
        };
        let route = self.route(&requested.topic);
        reading.collection = route.as_ref().and_then(|route| route.collection.clone());
        match route.as_ref().and_then(|r| r.partitions.get(requested.partition as usize)) {
            None => {
                reading.error =
                    Some(NodeError::unknown_partition(&requested.topic, requested.partition))
            }
            Some(place) if !place.is_local => {
                reading.error = Some(self.catalog.with_leader_address(
                    NodeError::not_leader(self.remote_leader(place.group)),
                    place.group,
                ));
            }
            Some(PartitionRoute { group, core, here, .. }) => {
                (reading.group, reading.core, reading.here) = (*group, *core, here.clone());
            }
        }
        reading
    }

    /// Reads what can be read now, within the budget.
    async fn read_round(
        self: &Rc<Self>,
        parts: &mut [PartitionFetch],
        budget: &mut Budget,
        class: SchedulingClass,
    ) {
        let mut by_core: BTreeMap<CoreId, Vec<Slice>> = BTreeMap::new();
        let wants = |p: &PartitionFetch| {
            p.error.is_none() && p.diverging.is_none() && p.bytes < p.bytes_max
        };
        for (number, part) in parts.iter().enumerate().filter(|(_, part)| wants(part)) {
            let slice = Slice {
                number,
                group: part.group,
                is_collection: part.collection.is_some(),
                from: part.next,
                bytes_max: part.bytes_max - part.bytes,
                any_replica: part.any_replica,
                committed: part.committed,
                leader_epoch: part.leader_epoch,
                last_epoch: part.last_epoch,
            };
            by_core.entry(part.core).or_default().push(slice);
        }
        for (core, slices) in by_core {
            let numbers: Vec<usize> = slices.iter().map(|s| s.number).collect();
            let given = *budget;
            let outcome = if core == self.id() {
                self.read_in(slices, given, class).await
            } else {
                self.at(core, move |core| async move { core.read_in(slices, given, class).await })
                    .await
                    .and_then(|out| out)
            };
            match outcome {
                Ok((outs, left)) => {
                    *budget = left;
                    outs.into_iter().for_each(|(number, out)| parts[number].take(out));
                }
                Err(stopped) => numbers.iter().for_each(|n| parts[*n].error = Some(stopped.into())),
            }
        }
    }

    /// Reads in the given scheduling class.
    async fn read_in(
        self: &Rc<Self>,
        slices: Vec<Slice>,
        budget: Budget,
        class: SchedulingClass,
    ) -> Result<Outcome, CoreStopped> {
        if class == SchedulingClass::Serve {
            return Ok(self.read_here(slices, budget).await);
        }
        let (reply_tx, reply_rx) = oneshot::channel();
        let core = Rc::clone(self);
        self.rt.spawn("replay", class, async move {
            // The caller may have dropped the receiver.
            let _ = reply_tx.send(core.read_here(slices, budget).await);
        });
        reply_rx.await.map_err(|_| CoreStopped)
    }

    async fn read_here(&self, slices: Vec<Slice>, mut budget: Budget) -> Outcome {
        let mut outs = Vec::with_capacity(slices.len());
        for slice in slices {
            outs.push((slice.number, self.read_slice(&slice, &mut budget).await));
            self.rt.yield_if_needed().await;
        }
        (outs, budget)
    }

    async fn read_slice(&self, slice: &Slice, budget: &mut Budget) -> Result<Read, NodeError> {
        let Some(partition) = self.partition(slice.group) else {
            return Err(NodeError::Log(LogError::UnknownGroup { group: slice.group }));
        };
        let mut read = Read {
            batches: Vec::new(),
            next: slice.from,
            start: Offset(0),
            end: Offset(0),
            stable: Offset(0),
            aborted: Vec::new(),
            diverging: None,
            awaits_acked: false,
        };
        if partition.serves_reads(slice.any_replica) {
            partition.check_epoch(slice.leader_epoch)?;
            read.diverging = partition.diverging(slice.from, slice.last_epoch).await?;
        }
        // A position beyond the end is reported even if there is no budget left for records.
        let is_beyond_end = slice.from > partition.state()?.high_watermark;
        if (is_beyond_end || !budget.is_spent()) && read.diverging.is_none() {
            let Slice { from, any_replica, committed, .. } = *slice;
            let bytes_max = slice.bytes_max.min(budget.bytes);
            let out = if slice.is_collection {
                ordered::read(self, &partition, from, bytes_max, any_replica).await
            } else {
                partition.read_records(from, bytes_max, any_replica, committed).await
            };
            let out = out.map_err(|error| self.catalog.with_leader_address(error, slice.group))?;
            let (taken, end) = budget.take(&out.batches)?;
            read.next = if taken == out.batches.len() {
                out.next
            } else {
                Offset(end.unwrap_or(slice.from.0))
            };
            read.batches = out.batches;
            read.batches.truncate(taken);
        }
        if !read.batches.is_empty()
            && self.router.knows_deletions()
            && let Some((topic, _)) = self.catalog.borrow().partition_of(slice.group)
        {
            self.router.note_read(&topic.name);
        }
        let state = partition.state()?;
        (read.start, read.end, read.stable) =
            (state.start_offset, state.high_watermark, state.stable_offset);
        read.awaits_acked = partition.awaits_acked(read.next, slice.committed);
        if slice.committed && read.next > slice.from {
            read.aborted = partition.aborted(slice.from, read.next);
        }
        Ok(read)
    }

    /// Builds the response.
    fn fetched(
        &self,
        mut parts: Vec<PartitionFetch>,
        records: u64,
        mut memory: Option<MemoryPermit>,
    ) -> Fetched {
        let bytes = parts.iter().map(|p| p.bytes).sum::<usize>();
        // Release unused memory immediately.
        if let Some(permit) = &mut memory {
            self.memory.fetch_responses().shrink(permit, bytes);
        }
        let mut batches = Vec::new();
        let mut partitions = Vec::with_capacity(parts.len());
        for part in &mut parts {
            part.fill_offsets();
            batches.append(&mut part.batches);
            partitions.push(PartitionRead {
                bytes: part.bytes,
                next_offset: part.next,
                start_offset: part.start,
                high_watermark: part.end,
                stable_offset: part.stable,
                aborted: std::mem::take(&mut part.aborted),
                error: part.error.take(),
                diverging: part.diverging,
            });
        }
        Fetched {
            partitions,
            batches,
            bytes,
            records,
            memory,
            returned_early: false,
            replay: false,
        }
    }

    /// Registers one waiter with all of the fetch's partitions on this core.
    fn wait_on(&self, parts: &[PartitionFetch]) -> Rc<Notify> {
        let waiter = Rc::new(Notify::new());
        parts.iter().filter_map(|p| p.here.as_ref()).for_each(|p| p.wait_on(&waiter));
        waiter
    }

    /// Waits until a partition has grown or gone, for at most `wait`.
    async fn wait_growth(
        self: &Rc<Self>,
        parts: &[PartitionFetch],
        waiter: &Notify,
        wait: Duration,
    ) {
        let mut others: BTreeMap<CoreId, Vec<Awaited>> = BTreeMap::new();
        for part in parts.iter().filter(|p| p.here.is_none()) {
            others.entry(part.core).or_default().push((
                part.group,
                part.next,
                part.any_replica,
                part.committed,
                part.leader_epoch,
            ));
        }
        if others.is_empty() {
            return futures_lite::future::or(waiter.notified(), self.rt.sleep(wait)).await;
        }
        let mut waits: Vec<Pin<Box<dyn Future<Output = ()> + '_>>> =
            vec![Box::pin(waiter.notified()), Box::pin(self.rt.sleep(wait))];
        for (core, requested) in others {
            waits.push(Box::pin(async move {
                let watched =
                    self.watch_at(core, move |core| async move { core.grown(&requested).await });
                // The next read reports a stopped core.
                let _ = watched.await;
            }));
        }
        poll_fn(|cx| {
            if waits.iter_mut().any(|w| w.as_mut().poll(cx).is_ready()) {
                Poll::Ready(())
            } else {
                Poll::Pending
            }
        })
        .await;
    }

    /// Returns when one of these partitions reaches past its offset, or is gone, or the node stops.
    async fn grown(&self, requested: &[Awaited]) {
        loop {
            let waiter = Rc::new(Notify::new());
            for (group, offset, any_replica, committed, epoch) in requested {
                let Some(partition) = self.partition(*group) else { return };
                partition.wait_on(&waiter);
                if self.lifecycle.is_stopping()
                    || partition.is_read_ready(*offset, *any_replica, *committed, *epoch)
                {
                    return;
                }
            }
            waiter.notified().await;
        }
    }
}

impl PartitionFetch {
    /// Whether to attempt a read: it would return data or an error, or the partition is on another
    /// core.
    fn should_read(&self) -> bool {
        let here = |p: &Rc<Partition>| {
            self.last_epoch.is_some()
                || p.is_read_ready(self.next, self.any_replica, self.committed, self.leader_epoch)
        };
        self.error.is_none()
            && self.diverging.is_none()
            && self.bytes < self.bytes_max
            && self.here.as_ref().is_none_or(here)
    }

    /// Whether records that were acknowledged are about to become visible to this reader.
    fn awaits_acked(&self) -> bool {
        self.here.as_ref().map_or(self.awaits_acked, |partition| {
            partition.awaits_acked(self.next, self.committed)
        })
    }

    fn take(&mut self, read: Result<Read, NodeError>) {
        match read {
            Err(error) => self.error = Some(error),
            Ok(read) => {
                self.bytes += read.batches.iter().map(Bytes::len).sum::<usize>();
                self.batches.extend(read.batches);
                // Report a transaction that spans several reads once: librdkafka treats each entry
                // as a separate transaction.
                let new =
                    read.aborted.into_iter().filter(|aborted| !self.aborted.contains(aborted));
                self.aborted.extend(new.collect::<Vec<_>>());
                (self.next, self.start, self.end, self.stable) =
                    (read.next, read.start, read.end, read.stable);
                (self.diverging, self.last_epoch, self.awaits_acked) =
                    (read.diverging, None, read.awaits_acked);
            }
        }
    }

    /// Discards the data read so far and rewinds to the fetch offset.
    fn reset(&mut self) {
        (self.next, self.bytes, self.batches, self.aborted) =
            (self.fetch_offset, 0, Vec::new(), Vec::new());
    }

    /// Fills in the offsets of a partition that was not read.
    fn fill_offsets(&mut self) {
        if self.end == Offset(0)
            && let Some(Ok(state)) = self.here.as_ref().map(|p| p.state())
        {
            (self.start, self.end, self.stable) =
                (state.start_offset, state.high_watermark, state.stable_offset);
        }
    }
}

#[cfg(test)]
mod tests;
