//! Appends the order records of a partition. Runs on the core that leads it.
//!
//! While the partition has readers, the sequencer follows the shards within milliseconds. Otherwise it
//! looks from time to time, and a reader first waits for it.

mod merge;

use futures_lite::future::or;
use merge::Merge;
use millpond_metadata::catalog::Topic;
use millpond_node::Core;
use millpond_partition::Partition;
use millpond_query::Code;
use millpond_router::{Caller, DocumentError, Result, concurrent::try_join_all};
use millpond_runtime::{Nanos, Rt};
use millpond_shard::{CommitTime, Error as ShardError, ShardId};
use millpond_shard_engine::order;
use std::{collections::VecDeque, rc::Rc, time::Duration};

/// How long the sequencer stays active after its last reader.
const ACTIVE_NS: Nanos = 5_000_000_000;
/// Bounds of the pause after a round without changes, while there are readers. It grows with each.
const POLL_MIN: Duration = Duration::from_millis(1);
const POLL_MAX: Duration = Duration::from_millis(50);
/// The same without readers. The upper one is shorter than any history, and lets shards become idle.
const DORMANT_MIN: Duration = Duration::from_millis(250);
const DORMANT_MAX: Duration = Duration::from_secs(30);
/// The time for one round, and the pause after a failed one.
const ROUND_NS: Nanos = 5_000_000_000;
const RETRY: Duration = Duration::from_millis(50);

/// Orders the changes of a partition for as long as this core leads it under a name.
pub(crate) async fn run(core: Rc<Core>, partition: Rc<Partition>) {
    let is_due = || {
        let is_named = |(topic, _): (&Topic, _)| !topic.is_hidden();
        partition.serves().is_ok()
            && !core.lifecycle.is_stopping()
            && core.catalog.borrow().partition_of(partition.group).is_some_and(is_named)
    };
    while is_due() {
        let run = async {
            let mut sequencer = Sequencer::new(&core, &partition).await?;
            while is_due() {
                sequencer.round().await?;
                sequencer.pause().await;
            }
            Ok::<_, DocumentError>(())
        };
        if let Err(error) = run.await {
            tracing::debug!(group = partition.group.0, %error, "failed to order changes, will retry");
            core.rt.sleep(RETRY).await;
        }
    }
    partition.demand.set_active(false);
}

struct Sequencer<'a> {
    core: &'a Core,
    partition: &'a Partition,
    merge: Merge,
    /// The time of the last order record.
    ordered: Option<CommitTime>,
    /// Requests of readers, each with the time of the last change that it needs.
    requests: VecDeque<(u64, Option<CommitTime>)>,
    active_until: Nanos,
    /// Whether the last round has read or ordered any change. A prepared transaction can prevent that.
    has_advanced: bool,
    /// The next pause, unless changes are found.
    idle: Duration,
}

impl<'a> Sequencer<'a> {
    async fn new(core: &'a Core, partition: &'a Partition) -> Result<Self> {
        let shard = core.shards.begin(core, partition.group).await.map_err(ShardError::from)?;
        let ordered = order::ordered_until(&shard).map_err(ShardError::from)?;
        let catalog = core.catalog.borrow();
        let (_, first) = catalog.shard_of(partition.group).ok_or_else(gone)?;
        let sealed = CommitTime(first.seal.ok_or_else(gone)?.time);
        let merge = Merge::new(first.number, ordered.unwrap_or(sealed));
        Ok(Self {
            core,
            partition,
            merge,
            ordered,
            requests: VecDeque::new(),
            active_until: 0,
            has_advanced: false,
            idle: Duration::ZERO,
        })
    }

    /// Brings the feeds in line with the catalog. Returns the id of the topic.
    fn follow(&mut self) -> Result<u64> {
        let catalog = self.core.catalog.borrow();
        let (topic, _) = catalog.partition_of(self.partition.group).ok_or_else(gone)?;
        self.merge.follow(topic.shards().ok_or_else(gone)?);
        Ok(topic.topic_id)
    }

    /// Reads each shard once, and appends what has its final order.
    async fn round(&mut self) -> Result<()> {
        let (core, demand) = (self.core, &self.partition.demand);
        let known = self.requests.back().map(|(number, _)| *number);
        let request = demand.open_request().filter(|number| Some(*number) > known);
        let (topic_id, deadline) = (self.follow()?, Some(core.rt.mono() + ROUND_NS));
        let caller = Caller { deadline, ..Caller::default() };
        let read = async |(number, request)| -> Result<_> {
            let shards = core.documents(&caller).shards();
            Ok((
                number,
                shards.at_shard(ShardId { topic_id, number }, &request).await?.ok_or_else(gone)?,
            ))
        };
        let reads = self.merge.requests(request.is_some()).into_iter().map(read);
        self.has_advanced = false;
        for (number, page) in try_join_all(&core.rt, reads).await? {
            self.has_advanced |= page.has_more || !page.changes.is_empty();
            self.merge.push(number, page);
        }
        self.follow()?;
        let goal = self.merge.goal();
        self.requests.extend(request.filter(|_| self.merge.has_read_all()).map(|it| (it, goal)));
        while let Some((runs, time)) = self.merge.pop() {
            let shard =
                core.shards.begin(core, self.partition.group).await.map_err(ShardError::from)?;
            order::append(&shard, self.ordered, &runs, time).await.map_err(ShardError::from)?;
            (self.ordered, self.has_advanced) = (Some(time), true);
        }
        if self.has_advanced {
            self.idle = Duration::ZERO;
        }
        while let Some((number, _)) = self.requests.pop_front_if(|it| it.1 <= self.ordered) {
            demand.serve(number);
        }
        Ok(())
    }

    /// Waits until the next round is due.
    async fn pause(&mut self) {
        let (rt, demand) = (&self.core.rt, &self.partition.demand);
        if demand.take_reader() || self.partition.has_waiters() {
            self.active_until = rt.mono() + ACTIVE_NS;
        }
        let is_active = rt.mono() < self.active_until;
        demand.set_active(is_active);
        let is_urgent = demand.open_request().is_some() || is_active && self.merge.goal().is_some();
        if self.has_advanced && (is_urgent || !self.merge.has_read_all()) {
            return rt.yield_if_needed().await;
        }
        let (shortest, longest) =
            if is_active || is_urgent { (POLL_MIN, POLL_MAX) } else { (DORMANT_MIN, DORMANT_MAX) };
        self.idle = (self.idle * 3 / 2).clamp(shortest, longest);
        let for_shards = Duration::from_micros(250) * self.merge.shards() as u32;
        or(rt.sleep(self.idle.max(for_shards)), demand.wanted()).await;
    }
}

fn gone() -> DocumentError {
    DocumentError::failed(Code::QUERY_PLAN_KILLED, "the collection or one of its shards is gone")
}
