//! Merges the changes of a partition's shards by their commit times, as a change stream does. No I/O.
//!
//! Each shard reports a *closed* time, which all its further changes follow. The order of all changes
//! up to the earliest of these is final. So a time is the whole state of the order, and any leader
//! continues from that of the last order record.

use millpond_metadata::catalog::{Shard, ShardMap};
use millpond_runtime::Offset;
use millpond_shard::{
    CommitTime,
    handover::{ReadTimes, Times},
    order::{OFFSETS_MAX, Run},
};
use std::collections::BTreeMap;

/// The changes of one shard from which it is not read further, unless it holds the others back.
const WAITING_MAX: usize = 4096;
/// The runs after which an order record ends.
const RUNS_MAX: usize = 4096;

/// The reading of one shard.
struct Feed {
    next: Option<Offset>,
    closed: CommitTime,
    /// The time of its seal, or the end of time.
    until: CommitTime,
    has_more: bool,
    /// The number of its changes that wait.
    waiting: usize,
}

impl Feed {
    fn has_ended(&self) -> bool {
        self.closed >= self.until
    }
}

/// The order of one partition.
pub(crate) struct Merge {
    partition: u32,
    /// The time up to which the changes are ordered.
    ordered: CommitTime,
    feeds: BTreeMap<u32, Feed>,
    /// What is not ordered yet, by its time, write number, shard and offset: a number of offsets.
    waiting: BTreeMap<(CommitTime, u32, u32, Offset), u64>,
    /// The lowest number of a shard that has had no feed yet.
    next_shard: u32,
}

impl Merge {
    /// Continues after a time, which is not before the seal of the partition's first shard.
    pub(crate) fn new(partition: u32, ordered: CommitTime) -> Self {
        Self { partition, ordered, feeds: BTreeMap::new(), waiting: BTreeMap::new(), next_shard: 0 }
    }

    /// Adds the feeds of new shards, and ends those of sealed and retired ones.
    pub(crate) fn follow(&mut self, map: &ShardMap) {
        let is_own = |it: &&Shard| it.partition == self.partition && !it.is_partition();
        let first_unread = self.next_shard;
        for shard in
            map.all().iter().filter(is_own).filter(|it| it.number >= first_unread && !it.is_filling)
        {
            let (born, copies) = (CommitTime(shard.birth.time), shard.birth.offset);
            let is_new = self.ordered <= born;
            if is_new && copies > 0 {
                // The copies follow all changes of the sources, and precede those of the shard itself.
                self.waiting.insert((born.next(), 0, shard.number, Offset(0)), copies);
            }
            let (next, closed) = (is_new.then_some(Offset(copies)), self.ordered.max(born));
            self.feeds.insert(
                shard.number,
                Feed { next, closed, until: CommitTime::END, has_more: true, waiting: 0 },
            );
            self.next_shard = shard.number + 1;
        }
        self.feeds.retain(|number, feed| {
            let Some(shard) = map.get(*number) else { return false };
            feed.until = shard.seal.map_or(CommitTime::END, |seal| CommitTime(seal.time));
            !feed.has_ended()
        });
    }

    /// The number of shards that it reads.
    pub(crate) fn shards(&self) -> usize {
        self.feeds.len()
    }

    /// Returns the time of the last change that is known and not ordered.
    pub(crate) fn goal(&self) -> Option<CommitTime> {
        self.waiting.last_key_value().map(|((time, ..), _)| *time)
    }

    /// Whether the goal is the last change that the shards had at their last responses.
    pub(crate) fn has_read_all(&self) -> bool {
        self.feeds.values().all(|feed| feed.has_ended() || !feed.has_more)
    }

    /// Returns the next round of requests, each with the number of its shard. Quiet shards close the
    /// time of the goal, so that they hold no change back.
    pub(crate) fn requests(&mut self, is_current: bool) -> Vec<(u32, ReadTimes)> {
        let (goal, closed) = (self.goal(), self.closed());
        let mut all = Vec::new();
        for (number, feed) in self.feeds.iter_mut().filter(|(_, feed)| !feed.has_ended()) {
            // Until it responds again, it may have more.
            feed.has_more = true;
            if feed.waiting < WAITING_MAX || Some(feed.closed) == closed {
                let close = goal.filter(|goal| *goal > feed.closed);
                all.push((
                    *number,
                    ReadTimes { after: feed.closed, from: feed.next, close, is_current },
                ));
            }
        }
        all
    }

    /// The time up to which the order is final.
    fn closed(&self) -> Option<CommitTime> {
        self.feeds.values().filter(|feed| !feed.has_ended()).map(|feed| feed.closed).min()
    }

    /// Takes in the response of a shard.
    pub(crate) fn push(&mut self, shard: u32, page: Times) {
        let Some(feed) = self.feeds.get_mut(&shard) else { return };
        feed.waiting += page.changes.len();
        self.waiting.extend(
            page.changes.iter().map(|it| ((it.time, it.write_number, shard, it.offset), 1)),
        );
        (feed.next, feed.has_more) = (Some(page.next), page.has_more);
        feed.closed = feed.closed.max(page.closed);
    }

    /// Removes the next changes whose order is final. Returns their runs, and the time of the last.
    pub(crate) fn pop(&mut self) -> Option<(Vec<Run>, CommitTime)> {
        let (closed, mut runs, mut span) = (self.closed()?, Vec::<Run>::new(), 0);
        while let Some(next) = self.waiting.first_entry().filter(|it| it.key().0 <= closed) {
            let (&(time, _, shard, first), &count) = (next.key(), next.get());
            // All changes of one time are in one record. A handover has at most half of the offsets.
            let is_full = runs.len() >= RUNS_MAX || span > OFFSETS_MAX / 4;
            if is_full && time > self.ordered {
                break;
            }
            let follows =
                |last: &&mut Run| last.shard == shard && last.first.plus(last.count) == first;
            // A run has copies or changes, and never both.
            match runs.last_mut().filter(follows).filter(|last| last.first > Offset(0)) {
                Some(last) => last.count += count,
                None => runs.push(Run { shard, first, count }),
            }
            (self.ordered, span) = (time, span + count);
            next.remove();
            self.feeds
                .entry(shard)
                .and_modify(|feed| feed.waiting = feed.waiting.saturating_sub(1));
        }
        (!runs.is_empty()).then_some((runs, self.ordered))
    }
}
