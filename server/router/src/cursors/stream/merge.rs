//! Merges the changes of several shards in the order of their commit times.
//!
//! Each response of a shard has a *closed* time, which none of its further changes precedes. The
//! *horizon* is the earliest of these: the order of all events up to it is final. A quiet shard is
//! asked to close the time of the latest waiting event, so it holds no event back.

use super::event::Event;
use crate::collection::options_of;
use millpond_metadata::catalog::{Catalog, Collection};
use millpond_query::{ResumeToken, TokenKind};
use millpond_runtime::{GroupId, Offset};
use millpond_shard::{Changes, CommitTime, ReadChanges, ShardId};
use std::{collections::BTreeMap, sync::Arc};

/// Memory of a [`Feed`] and of its request, in bytes.
const FEED_BYTES: usize = 256;

/// The reading of a collection under one name.
struct Tenure {
    /// The group of the collection's first partition, which it keeps under any name.
    group: GroupId,
    /// The collection under that name.
    collection: Arc<Collection>,
    /// The times between which its changes are reported.
    after: CommitTime,
    until: CommitTime,
    /// The lowest number of a shard that has had no feed yet.
    next_shard: u32,
}

/// The reading of one shard.
pub(super) struct Feed {
    pub(super) shard: ShardId,
    /// The id that the collection's topic had under the name that its events report.
    tenure: u64,
    /// The collection under the name that its events report.
    pub(super) collection: Arc<Collection>,
    /// Whether it reports changes of the indexes. Every shard has them, and the first changes last.
    is_first: bool,
    /// The last time that is reported; earlier than [`CommitTime::END`] once the name or the
    /// shard has ended.
    until: CommitTime,
    after: CommitTime,
    next: Option<Offset>,
    closed: CommitTime,
    last_event: CommitTime,
    has_more: bool,
    /// Whether the collection had no record at the start, and has had no event since.
    is_new: bool,
}

/// The feeds of a stream, and the events that they have produced.
pub(super) struct Merge {
    /// The position of the client when the stream was opened.
    start: ResumeToken,
    /// By the ids of their topics.
    tenures: BTreeMap<u64, Tenure>,
    feeds: Vec<Feed>,
    waiting: BTreeMap<ResumeToken, Event>,
    waiting_bytes: usize,
    horizon: CommitTime,
    /// The time of the latest event so far, up to which the horizon should advance.
    goal: CommitTime,
    /// Whether `create` precedes the first event of a collection, as an oplog needs it.
    pub(super) reports_creations: bool,
    /// Whether the unread changes of a collection may be gone with it.
    pub(super) skips_purged: bool,
}

impl Tenure {
    /// Brings the unfinished feeds in line with the catalog. Returns `None` if changes are lost.
    fn follow(&mut self, id: u64, catalog: &Catalog, feeds: &mut Vec<Feed>) -> Option<()> {
        let is_new = self.next_shard == 0;
        let is_read = if is_new {
            self.after >= self.until
        } else {
            feeds.iter().all(|it| it.closed >= self.until)
        };
        let found = catalog.partition_of(self.group).and_then(|(it, _)| Some((it, it.shards()?)));
        let Some((topic, map)) = found else {
            return is_read.then(|| feeds.clear());
        };
        let read_until = feeds.iter().map(|feed| feed.closed).min().filter(|_| !is_new);
        let read_until = read_until.unwrap_or(if is_new { self.after } else { self.until });
        if read_until < self.until.min(CommitTime(map.retired_until())) {
            return None;
        }
        let collection = Arc::clone(feeds.first().map_or(&self.collection, |it| &it.collection));
        let first_unread = self.next_shard;
        for shard in map.all().iter().filter(|it| it.number >= first_unread && !it.is_filling) {
            let born = CommitTime(shard.birth.time);
            let after = self.after.max(born);
            feeds.push(Feed {
                shard: ShardId { topic_id: topic.topic_id, number: shard.number },
                tenure: id,
                collection: Arc::clone(&collection),
                is_first: shard.keys.start.is_empty(),
                until: self.until,
                after,
                next: (born > CommitTime::default() && after == born)
                    .then_some(Offset(shard.birth.offset)),
                closed: after,
                last_event: CommitTime::default(),
                has_more: true,
                is_new: false,
            });
            self.next_shard = shard.number + 1;
        }
        feeds.retain_mut(|feed| {
            let Some(shard) = map.get(feed.shard.number) else { return false };
            feed.shard.topic_id = topic.topic_id;
            feed.until = shard.seal.map_or(feed.until, |it| feed.until.min(CommitTime(it.time)));
            feed.closed < feed.until
        });
        Some(())
    }
}

impl Merge {
    pub(super) fn new(start: ResumeToken) -> Self {
        let horizon = CommitTime(start.passed_time());
        let (tenures, feeds, waiting, goal) = Default::default();
        Self {
            start,
            tenures,
            feeds,
            waiting,
            waiting_bytes: 0,
            horizon,
            goal,
            reports_creations: false,
            skips_purged: false,
        }
    }

    pub(super) fn start(&self) -> ResumeToken {
        self.start
    }

    pub(super) fn horizon(&self) -> CommitTime {
        self.horizon
    }

    pub(super) fn goal(&self) -> CommitTime {
        self.goal
    }

    pub(super) fn feeds(&self) -> &[Feed] {
        &self.feeds
    }

    /// The collections that it reads, under the names that their events report.
    pub(super) fn collections(&self) -> impl Iterator<Item = &Arc<Collection>> {
        self.tenures.values().map(|tenure| &tenure.collection)
    }

    /// Starts to read the changes that a collection has after a time, from the next [`Self::locate`].
    pub(super) fn begin(
        &mut self,
        tenure: u64,
        group: GroupId,
        collection: &Arc<Collection>,
        after: CommitTime,
    ) {
        let (collection, until) = (Arc::clone(collection), CommitTime::END);
        self.tenures.insert(tenure, Tenure { group, collection, after, until, next_shard: 0 });
    }

    /// Sets the last time of a tenure.
    pub(super) fn end(&mut self, tenure: u64, until: CommitTime) {
        self.tenures.entry(tenure).and_modify(|it| it.until = until);
        let feeds = self.feeds.iter_mut().filter(|feed| feed.tenure == tenure);
        feeds.for_each(|feed| feed.until = feed.until.min(until));
    }

    /// Gives the further events of a tenure other options.
    pub(super) fn alter(&mut self, tenure: u64, collection: &Arc<Collection>) {
        let feeds = self.feeds.iter_mut().filter(|feed| feed.tenure == tenure);
        feeds.for_each(|feed| feed.collection = Arc::clone(collection));
    }

    /// Directs the feeds to the present topics of their collections, ends those of sealed shards, and
    /// adds those of new ones.
    ///
    /// # Errors
    /// A collection that was purged, or whose shards were retired, before its changes were read.
    pub(super) fn locate(&mut self, catalog: &Catalog) -> Result<(), Arc<Collection>> {
        let mut by_tenure = BTreeMap::<u64, Vec<Feed>>::new();
        for feed in std::mem::take(&mut self.feeds) {
            by_tenure.entry(feed.tenure).or_default().push(feed);
        }
        let mut finished = Vec::new();
        for (id, tenure) in &mut self.tenures {
            let mut feeds = by_tenure.remove(id).unwrap_or_default();
            if self.skips_purged && catalog.partition_of(tenure.group).is_none() {
                feeds.clear();
                tenure.after = tenure.until;
            }
            tenure
                .follow(*id, catalog, &mut feeds)
                .ok_or_else(|| Arc::clone(&tenure.collection))?;
            finished.extend(feeds.is_empty().then_some(*id));
            self.feeds.append(&mut feeds);
        }
        finished.iter().for_each(|id| drop(self.tenures.remove(id)));
        Ok(())
    }

    /// Adds an event, unless the client has had it before the stream was opened.
    pub(super) fn add(&mut self, token: ResumeToken, event: Event) {
        if token > self.start {
            self.goal = self.goal.max(CommitTime(token.time));
            self.waiting_bytes += event.memory_bytes();
            let replaced = self.waiting.insert(token, event);
            self.waiting_bytes -= replaced.as_ref().map_or(0, Event::memory_bytes);
        }
    }

    /// Lets the horizon advance to a time, although no event has it.
    pub(super) fn aim_at(&mut self, time: CommitTime) {
        self.goal = self.goal.max(time);
    }

    /// Returns the requests for the feeds that have no waiting events, each with its feed's index.
    /// If there is a goal beyond the horizon, only the feeds that are short of it are read.
    pub(super) fn requests(&self, model: &ReadChanges) -> Vec<(usize, ShardId, ReadChanges)> {
        let close = Some(self.goal).filter(|goal| *goal > self.horizon);
        let is_due = |feed: &Feed| {
            // The events of a transaction can be later than the closed time of their own feed.
            feed.last_event.min(feed.closed) <= self.horizon
                && close.is_none_or(|goal| feed.closed < goal)
        };
        let request = |(index, feed): (usize, &Feed)| {
            let request = ReadChanges {
                after: feed.after,
                from: feed.next,
                close,
                wait_ms: if close.is_none() { model.wait_ms } else { 0 },
                wants_indexes: model.wants_indexes && feed.is_first,
                ..*model
            };
            (index, feed.shard, request)
        };
        self.feeds.iter().enumerate().filter(|(_, feed)| is_due(feed)).map(request).collect()
    }

    /// Takes in the response to the request for a feed.
    pub(super) fn push(&mut self, index: usize, page: Changes) {
        let feed = &mut self.feeds[index];
        (feed.next, feed.has_more) = (Some(page.next), page.has_more);
        let is_whole = feed.shard.number == 0 && feed.collection.sharding.is_none();
        feed.is_new |= self.reports_creations && is_whole && page.is_from_start;
        feed.closed = feed.closed.max(page.closed);
        // A gap in the log matters only beyond what has been read.
        feed.after = feed.after.max(page.closed);
        let (collection, shard, until) =
            (Arc::clone(&feed.collection), feed.shard.number, feed.until);
        for changed in page.changes.into_iter().filter(|changed| changed.time <= until) {
            let record = ResumeToken::new(changed.time.0, TokenKind::Record, collection.uuid);
            let (write_number, offset) = (changed.write_number, changed.offset.0);
            let token = ResumeToken { write_number, shard, offset, ..record };
            let event = if changed.kind.changes_document() {
                Event::Document(Arc::clone(&collection), changed)
            } else if let Some((operation, description)) = changed.describe_indexes() {
                Event::notice(operation, &collection, description)
            } else {
                continue;
            };
            if std::mem::take(&mut self.feeds[index].is_new) {
                let created = Event::notice("create", &collection, options_of(&collection));
                self.add(ResumeToken::new(token.time, TokenKind::Notice, collection.uuid), created);
            }
            if token > self.start {
                let last = &mut self.feeds[index].last_event;
                *last = CommitTime(token.time).max(*last);
            }
            self.add(token, event);
        }
    }

    /// Returns the time to which the feeds allow the horizon to advance.
    pub(super) fn closed(&self) -> CommitTime {
        let open = self.feeds.iter().filter(|feed| feed.closed < feed.until);
        open.map(|feed| feed.closed).min().unwrap_or(self.goal)
    }

    /// Advances the horizon as far as the feeds allow, and at most to `limit`.
    pub(super) fn advance(&mut self, limit: CommitTime) {
        self.horizon = self.horizon.max(self.closed().min(limit));
        self.feeds.retain(|feed| feed.closed < feed.until);
    }

    /// Whether a round of requests would make progress without waiting for a new change.
    pub(super) fn is_behind(&self) -> bool {
        self.goal > self.horizon || self.feeds.iter().any(|feed| feed.has_more)
    }

    pub(super) fn has_event(&self) -> bool {
        self.waiting.first_key_value().is_some_and(|(token, _)| token.time <= self.horizon.0)
    }

    /// Removes the first event, if its place in the order is final.
    pub(super) fn pop(&mut self) -> Option<(ResumeToken, Event)> {
        let (token, event) = self.has_event().then(|| self.waiting.pop_first())??;
        self.waiting_bytes -= event.memory_bytes();
        Some((token, event))
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.waiting_bytes + self.feeds.len() * FEED_BYTES
    }
}
