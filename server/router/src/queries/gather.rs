//! Reads several shards: plans their scans, and requests their pages.

use super::{
    Queries,
    query::{Explained, Query},
};
use crate::{
    address::{Address, Routed},
    concurrent::{IN_FLIGHT_MAX, try_join_all},
    cursors::{Input, Position, Scatter},
    error::Result,
};
use millpond_bson::{
    Document,
    key::{self, Direction},
};
use millpond_query::pipeline::MergeOrder;
use millpond_resources::{Activity, Charge, bytes_of, evaluator::Movable};
use millpond_runtime::Rt;
use millpond_shard::{CommitTime, PlanRequest, ReadConcern, Scanned};
use std::cell::Cell;

/// Size of the pages that are read at once. Beyond it they are discarded, and read again later.
const ROUND_BYTES_MAX: usize = 8 << 20;
/// The same before all shards have responded, when the size of the documents is unknown.
const FIRST_ROUND_BYTES_MAX: usize = 3 << 20;

impl Queries<'_> {
    /// Extends a query's scan of one shard to several. With a `request`, each follows its own plan.
    pub(super) async fn spread(
        self,
        query: &mut Query,
        mut shards: Vec<Address>,
        mut request: Option<Box<PlanRequest>>,
    ) -> Result<()> {
        let Input::Shard(first) = &query.cursor.input else { return Ok(()) };
        let concern = match query.cursor.concern {
            ReadConcern::Snapshot => {
                ReadConcern::At(self.shards().common_time(shards.clone()).await?)
            }
            concern => concern,
        };
        if let Some(request) = &mut request {
            // The samples of several shards would have to be weighted by their sizes.
            (request.concern, request.sample) = (concern, None);
        }
        let positions = loop {
            let mut positions: Vec<_> = shards.iter().map(|to| first.at(*to, concern)).collect();
            let Some(request) = &request else { break positions };
            if self.follow_plans(&mut positions, request, &mut query.plan).await? {
                break positions;
            }
            shards = self.router.successors(&shards, concern)?;
        };
        // After a merge there may be only one, for which the plan will have no order to merge by.
        query.cursor.input = match <[_; 1]>::try_from(positions) {
            Ok([only]) => Input::Shard(only),
            Err(several) => Input::Shards(Box::new(Scatter::new(several))),
        };
        query.cursor.snapshot = self.snapshot_time(concern);
        Ok(())
    }

    /// Makes each position follow the plan of its shard. `explained` gets that of the first. Returns
    /// false if one of the shards has handed its keys over.
    async fn follow_plans(
        self,
        positions: &mut [Position],
        request: &PlanRequest,
        explained: &mut Explained,
    ) -> Result<bool> {
        let follow = async |(index, position): (usize, &mut Position)| -> Result<_> {
            let (address, mut memory) = (position.address, self.charge());
            let planned = match self.shards().at_range(address, request).await? {
                Routed::Reply(planned) => planned,
                // The first page looks the collection up again.
                Routed::Gone => return Ok((false, Vec::new(), true, memory)),
                Routed::Moved => return Ok((false, Vec::new(), false, memory)),
            };
            let is_sorted = planned.access.is_sorted;
            position.follow(planned.access, planned.time);
            memory.resize(position.memory_bytes(), Activity::Running)?;
            Ok((is_sorted, if index == 0 { planned.plans } else { Vec::new() }, true, memory))
        };
        let mut all =
            try_join_all(&self.router.rt, positions.iter_mut().enumerate().map(follow)).await?;
        explained.sorted_by_scan = all.iter().all(|(is_sorted, ..)| *is_sorted);
        explained.plans = all.iter_mut().flat_map(|(_, plans, ..)| std::mem::take(plans)).collect();
        Ok(all.iter().all(|(_, _, is_owner, _)| *is_owner))
    }

    /// Reads from the shards that the merge is waiting for, and returns its next page, which may be
    /// empty.
    ///
    /// The caller charges the scatter's memory before its next await.
    pub(super) async fn gather(
        self,
        scatter: &mut Scatter,
        documents: u64,
    ) -> Result<Routed<Scanned>> {
        let bytes_max = scatter.first_room(FIRST_ROUND_BYTES_MAX);
        let count = (ROUND_BYTES_MAX / scatter.largest_page.max(1)).clamp(1, IN_FLIGHT_MAX);
        let (streams, round) = (scatter.to_read(count), Round { bytes_max, ..Round::default() });
        let reads =
            streams.iter().map(|index| self.read_stream(scatter, *index, documents, &round));
        let pages = try_join_all(&self.router.rt, reads).await?;
        for (index, page) in streams.iter().zip(pages) {
            match page {
                Read::Page(page, keys, _memory) => scatter.push(*index, page, keys),
                Read::Discarded(time, bytes) => scatter.discard(*index, time, bytes),
                Read::Moved => return Ok(Routed::Moved),
                Read::Gone => return Ok(Routed::Gone),
            }
        }
        if !streams.is_empty() {
            scatter.largest_page = round.largest.get();
        }
        Ok(Routed::Reply(scatter.page()))
    }

    async fn read_stream(
        self,
        scatter: &Scatter,
        index: usize,
        documents: u64,
        round: &Round,
    ) -> Result<Read> {
        let (position, scan) = scatter.next_page(index, documents);
        let page = match self.shards().at_range(position.address, &scan).await? {
            Routed::Reply(page) => page,
            Routed::Gone => return Ok(Read::Gone),
            Routed::Moved => return Ok(Read::Moved),
        };
        let mut bytes = page.documents.iter().map(bytes_of).sum();
        if !round.accept(bytes) {
            return Ok(Read::Discarded(page.time, bytes));
        }
        let (mut memory, mut keys) = (self.charge(), Vec::with_capacity(page.documents.len()));
        memory.resize(bytes, Activity::Running)?;
        let mut sort = match scatter.order() {
            MergeOrder::Sort(sort, context) => Some(Movable::new((sort.clone(), context.fork()))),
            _ => None,
        };
        for document in &page.documents {
            let mut key = Vec::new();
            if let Some(sort) = &mut sort {
                let evaluator = self.router.evaluator();
                key = evaluator
                    .apply(sort, document, |(sort, context), d| sort.key(d, context))
                    .await?;
                bytes += key.len();
                memory.resize(bytes, Activity::Running)?;
            }
            append_id(&mut key, document, scatter.order());
            keys.push(key);
            self.router.rt.yield_if_needed().await;
        }
        Ok(Read::Page(page, keys, memory))
    }
}

/// Completes the merge key of a document. Within a sort, `_id` orders the ties.
fn append_id(key: &mut Vec<u8>, document: &Document, order: &MergeOrder) {
    let direction = match order {
        MergeOrder::Any => return,
        MergeOrder::Natural(direction) | MergeOrder::Id(direction) => *direction,
        MergeOrder::Sort(..) => Direction::Ascending,
    };
    key::append_with(key, document.get("_id").unwrap_or_default(), direction, None);
}

/// The result of one request.
enum Read {
    /// A page with its merge keys and its memory.
    Page(Scanned, Vec<Vec<u8>>, Charge),
    /// The time and the size of a page that had no room.
    Discarded(CommitTime, usize),
    Moved,
    Gone,
}

/// The sizes of the pages that are read at once.
#[derive(Default)]
struct Round {
    /// The room of a first round, in which no page need be kept.
    bytes_max: Option<usize>,
    accepted: Cell<usize>,
    largest: Cell<usize>,
}

impl Round {
    /// Returns whether a page is kept. After the first rounds, one always is.
    fn accept(&self, bytes: usize) -> bool {
        self.largest.update(|largest| largest.max(bytes));
        let is_needed = self.accepted.get() == 0 && self.bytes_max.is_none();
        let fits =
            is_needed || self.accepted.get() + bytes <= self.bytes_max.unwrap_or(ROUND_BYTES_MAX);
        self.accepted.update(|accepted| accepted + if fits { bytes } else { 0 });
        fits
    }
}
