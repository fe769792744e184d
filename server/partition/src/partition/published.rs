//! Finds the events of a transaction in the log, if the partition has forgotten their publisher.
//!
//! The state of idempotent producers recognises a repeated batch of events. That state is bounded,
//! and a commit can be stalled for any time. So the log is searched for a batch that is as old as
//! those of the [forgotten](millpond_log::Forgotten) publishers.

use crate::{error::NodeError, partition::Partition};
use millpond_batch::{Header, Producer};
use millpond_runtime::{Offset, Rt};
use std::{cell::RefCell, collections::BTreeMap};

/// By how much the time of an append can precede the commit time of its events, generously.
const SKEW_MS_MAX: i64 = 60_000;
/// Bytes of the log that a search reads at a time.
const READ_BYTES: usize = 64 << 10;
/// Unfinished searches of a partition. Further ones are not resumed.
const SEARCHES_MAX: usize = 256;
/// The low bits of a producer id, which a failover between regions changes.
const SALT_BITS: u32 = 24;

/// The offset that each unfinished search has reached, by the id and the epoch of its publisher. A
/// search can take longer than a request, and the next attempt continues it.
#[derive(Default)]
pub(super) struct Searches(RefCell<BTreeMap<(i64, i16), Offset>>);

impl Searches {
    fn reached(&self, events: &Header) -> Offset {
        let key = (events.producer_id, events.producer_epoch);
        self.0.borrow().get(&key).copied().unwrap_or_default()
    }

    fn advance(&self, events: &Header, to: Offset) {
        let (key, mut all) = ((events.producer_id, events.producer_epoch), self.0.borrow_mut());
        if all.len() < SEARCHES_MAX || all.contains_key(&key) {
            all.entry(key).and_modify(|reached| *reached = to.max(*reached)).or_insert(to);
        }
    }

    fn finish(&self, events: &Header) {
        self.0.borrow_mut().remove(&(events.producer_id, events.producer_epoch));
    }
}

impl Partition {
    /// Returns the offset of a committed batch which shows that `events` were appended, if the log
    /// would accept them again. After `None`, an immediate append takes effect at most once.
    pub async fn find_published(&self, events: &Header) -> Result<Option<Offset>, NodeError> {
        if self.forgotten_end(events).is_none() {
            return Ok(None);
        }
        let found = Box::pin(self.search(events)).await?;
        self.searches.finish(events);
        Ok(found)
    }

    /// Returns the end of the part of the log that may have `events` without remembering them.
    fn forgotten_end(&self, events: &Header) -> Option<Offset> {
        let forgotten = self.log.forgotten(self.group);
        let is_possible = Producer::is_publisher(events.producer_id)
            && events.max_timestamp.saturating_sub(SKEW_MS_MAX) <= forgotten.last_seen_ms
            && self.log.producer(self.group, events.producer_id).is_none();
        is_possible.then_some(forgotten.end)
    }

    async fn search(&self, events: &Header) -> Result<Option<Offset>, NodeError> {
        let (before, early_ms) =
            (self.state()?, if self.append_time.get() { SKEW_MS_MAX } else { 0 });
        let first =
            self.log.offset_for_time(self.group, events.max_timestamp.saturating_sub(early_ms));
        let first = first.await.map_err(|error| self.failed(error))?;
        let mut from = first.map_or(before.high_watermark, |(offset, _)| offset);
        let salt_bits = if self.regional.has_gaps() { SALT_BITS } else { 0 };
        // The next epoch of a publisher begins only after all events of the previous one.
        let is_proof = |batch: &Header| {
            batch.producer_id >> salt_bits == events.producer_id >> salt_bits
                && batch.producer_epoch >= events.producer_epoch
        };
        // More publishers may be forgotten during the search.
        while let Some(end) = self.forgotten_end(events) {
            from = from.max(self.state()?.start_offset).max(self.searches.reached(events));
            if from >= end {
                break;
            }
            let read = self.read(from, READ_BYTES, false, false).await?;
            let mut batches = read.batches.iter().filter_map(|batch| Header::parse(batch).ok());
            if let Some(found) = batches.find(is_proof) {
                return Ok(Some(Offset(found.base_offset)));
            } else if read.next <= from {
                // The rest is not committed yet.
                return Err(NodeError::LeaderNotReady);
            }
            from = read.next;
            self.searches.advance(events, from);
            self.rt().yield_if_needed().await;
        }
        Ok(None)
    }
}
