//! A change stream: the input of a pipeline that begins with `$changeStream`. Decision 0034 gives
//! the reasons.
//!
//! - [`coverage`]: the names that it watches
//! - [`roster`]: the collections that have these names, and the changes of the catalog
//! - [`merge`]: the order of the events of all shards
//! - [`event`]: their form for clients
//! - [`oplog`]: their form as entries of an oplog; [`fragments`]: the parts of a large one
//! - [`regional`]: what another region needs to continue the stream

mod coverage;
mod event;
mod fragments;
mod merge;
mod oplog;
mod regional;
mod roster;

pub(crate) use coverage::Coverage;
pub(crate) use regional::{SharedShard, Tracker};

use event::Event;
use merge::{Feed, Merge};
use millpond_bson::{Document, ValueRef};
use millpond_metadata::catalog::Catalog;
use millpond_query::{
    Code, Error, ResumeToken, TokenKind,
    pipeline::{ChangeStream, ImageMode, OplogEnd},
};
use millpond_shard::{Changes, CommitTime, ReadChanges, ShardId, time::AHEAD_MS_MAX};
use roster::Roster;

/// The most shards that one stream reads.
const SHARDS_MAX: usize = 4096;
/// Size of the responses of all shards in one round, unless they are many.
const ROUND_BYTES: usize = 512 << 10;
const RESPONSE_BYTES_MIN: usize = 1 << 10;
/// Bounds of the time after which the token of a quiet stream advances. It doubles while no event
/// comes, because each advance costs every shard a record. MongoDB's period is the upper one.
const QUIET_MS_MIN: i64 = 1_000;
const QUIET_MS_MAX: i64 = 10_000;

/// How far a stream has come.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    /// An oplog begins with an entry that has no effect.
    Starting,
    Open,
    /// Its collection or its database was removed. The next event is the last.
    Removed,
    Invalidated,
}

/// The state of a change stream.
pub(crate) struct Stream {
    options: ChangeStream,
    roster: Roster,
    merge: Merge,
    phase: Phase,
    /// The token of the last event, or the start.
    position: ResumeToken,
    /// The `_id` of the last event.
    last_id: Document,
    /// The position before that event, if events are split.
    before_last: Option<Document>,
    /// The last time that is reported.
    until: CommitTime,
    /// How far the token may be behind the clock while there are no events.
    quiet_ms: i64,
    /// Present if the cluster was a region when the stream was opened.
    tracker: Option<Tracker>,
    /// The version of the local catalog that the roster reflects.
    pub(crate) catalog_version: u64,
}

impl Stream {
    /// Opens a stream at the position in its options or, without one, after the time `now`.
    pub(crate) fn open(
        options: ChangeStream,
        coverage: Coverage,
        now: CommitTime,
        tracker: Option<Tracker>,
        catalog: &Catalog,
        catalog_version: u64,
    ) -> Result<Self, Error> {
        let start = options.start.unwrap_or(ResumeToken::new(now.0, TokenKind::Mark, [0; 16]));
        let mut merge = Merge::new(start);
        let is_removed = coverage.ends_with(&start);
        let phase = match options.oplog {
            _ if is_removed => Phase::Removed,
            Some(_) => Phase::Starting,
            None => Phase::Open,
        };
        let until = if options.oplog == Some(OplogEnd::Present) { now } else { CommitTime::END };
        if until == now {
            merge.aim_at(now);
        }
        merge.reports_creations = options.oplog.is_some();
        merge.skips_purged = options.skips_purged;
        let has_notices = options.is_expanded() && options.oplog.is_none();
        let roster = Roster::open(coverage, has_notices, catalog, &mut merge)?;
        let mut this = Self {
            options,
            roster,
            merge,
            phase,
            position: start,
            last_id: Document::new(),
            before_last: None,
            until,
            quiet_ms: QUIET_MS_MIN,
            tracker,
            catalog_version,
        };
        this.forget_unread_shards();
        check_shards(this.shards()).map(|()| this)
    }

    /// Applies the changes of the catalog. Returns whether the stream reads a further collection.
    pub(crate) fn follow(&mut self, catalog: &Catalog) -> Result<bool, Error> {
        let has_grown = self.roster.follow(catalog, &mut self.merge)?;
        self.forget_unread_shards();
        check_shards(self.shards()).map(|()| has_grown)
    }

    fn forget_unread_shards(&mut self) {
        if let Some(tracker) = &mut self.tracker {
            tracker.retain(&self.merge.feeds().iter().map(shared_shard).collect());
        }
    }

    pub(crate) fn is_one_collection(&self) -> bool {
        self.roster.coverage().is_one_collection()
    }

    /// The number of shards that the stream reads.
    pub(crate) fn shards(&self) -> usize {
        self.merge.feeds().len()
    }

    /// The names of the collections that the stream reads.
    pub(crate) fn namespaces(&self) -> Vec<String> {
        self.merge.collections().map(|it| it.namespace.to_string()).collect()
    }

    /// Advances a quiet stream to the present from time to time, so that its token does not fall
    /// out of the history.
    pub(crate) fn note_time(&mut self, now: CommitTime) {
        if !self.is_behind() && now.ms() - self.merge.horizon().ms() >= self.quiet_ms {
            // No shard has to wait for its clock to reach this time.
            self.merge.aim_at(CommitTime::from_ms(now.ms() - AHEAD_MS_MAX));
            self.quiet_ms = QUIET_MS_MAX.min(2 * self.quiet_ms);
        }
    }

    /// Returns the next round of requests, each with the number that [`Self::push`] takes. Only
    /// the request of a stream that has one shard waits there.
    pub(crate) fn requests(&self, wait_ms: u32) -> Vec<(usize, ShardId, ReadChanges)> {
        self.merge.requests(&ReadChanges {
            wait_ms: if self.shards() == 1 { wait_ms } else { 0 },
            bytes_max: (ROUND_BYTES / self.shards().max(1)).max(RESPONSE_BYTES_MIN) as u32,
            wants_before: self.options.before != ImageMode::Off,
            wants_indexes: self.options.is_expanded(),
            ..ReadChanges::default()
        })
    }

    /// Takes in a response of the last round. Call it before the next [`Self::follow`].
    pub(crate) fn push(&mut self, request: usize, mut response: Changes) {
        if let Some(tracker) = &mut self.tracker {
            let shard = shared_shard(&self.merge.feeds()[request]);
            response.changes.retain(|changed| tracker.admits(shard, changed));
        }
        self.merge.push(request, response);
    }

    /// Returns the time up to which events are waiting and could be released, if there is any.
    pub(crate) fn releasable(&self) -> Option<CommitTime> {
        Some(self.merge.closed().min(self.merge.goal())).filter(|time| *time > self.merge.horizon())
    }

    /// Releases the events up to `limit` whose place in the order is final.
    pub(crate) fn release(&mut self, limit: CommitTime) {
        self.merge.advance(limit);
    }

    /// Whether another round would make progress without waiting for a new change.
    pub(crate) fn is_behind(&self) -> bool {
        self.merge.is_behind()
    }

    /// Whether [`Self::next_event`] returns an event.
    pub(crate) fn has_event(&self) -> bool {
        match self.phase {
            Phase::Starting | Phase::Removed => true,
            Phase::Open => self.merge.has_event() || self.merge.horizon() >= self.until,
            Phase::Invalidated => false,
        }
    }

    /// Where the stream ends, if it has the form of an oplog.
    pub(crate) fn oplog(&self) -> Option<OplogEnd> {
        self.options.oplog
    }

    pub(crate) fn is_invalidated(&self) -> bool {
        self.phase == Phase::Invalidated
    }

    /// Returns the next event that is released.
    pub(crate) fn next_event(&mut self) -> Result<Option<Document>, Error> {
        let last = ResumeToken { kind: TokenKind::Invalidate, ..self.position };
        let next = match self.phase {
            Phase::Starting => {
                self.phase = Phase::Open;
                return Ok(Some(oplog::nothing(CommitTime(self.position.time).next())));
            }
            Phase::Open => self.merge.pop().filter(|(token, _)| token.time <= self.until.0),
            Phase::Removed => Some((last, Event::Invalidate)),
            Phase::Invalidated => None,
        };
        let Some((token, event)) = next else {
            let has_ended = self.phase == Phase::Open && self.merge.horizon() >= self.until;
            self.phase = if has_ended { Phase::Invalidated } else { self.phase };
            return Ok(has_ended.then(|| oplog::nothing(self.until)));
        };
        if self.position != self.merge.start() {
            self.options.fragments_seen = 0;
        }
        self.before_last = self.options.splits_events.then(|| self.form_of(self.position));
        (self.position, self.quiet_ms) = (token, QUIET_MS_MIN);
        self.phase = match token.kind {
            _ if self.roster.coverage().ends_with(&token) => Phase::Removed,
            TokenKind::Invalidate => Phase::Invalidated,
            _ => Phase::Open,
        };
        if let (Some(tracker), Event::Document(_, changed)) = (&mut self.tracker, &event) {
            tracker.note_reported(SharedShard::new(token.collection, token.shard), changed);
        }
        self.last_id = self.form_of(token);
        match self.options.oplog {
            Some(_) => Ok(Some(oplog::entry(&event, &token))),
            None => event.render(&token, &self.last_id, &self.options).map(Some),
        }
    }

    /// Returns the fragments of a result of the last event, if that is to be split.
    pub(crate) fn split(&self, result: &Document) -> Option<Vec<Document>> {
        let mut all = fragments::split(result, self.before_last.as_ref()?)?;
        Some(all.split_off(self.options.fragments_seen.min(all.len() - 1)))
    }

    /// Fails unless a result of the pipeline still has the token of the last event as its `_id`.
    pub(crate) fn check_result(&self, result: &Document) -> Result<(), Error> {
        let is_exempt = self.options.oplog.is_some()
            || self.options.splits_events && result.contains_key(fragments::SPLIT_EVENT);
        if is_exempt || result.get("_id") == Some(ValueRef::Document(self.last_id.view())) {
            return Ok(());
        }
        let message = "the pipeline has changed the _id of an event, which is its resume token";
        let labels = millpond_bson::doc! {"errorLabels": ["NonResumableChangeStreamError"]};
        Err(Error::new(Code::CHANGE_STREAM_FATAL_ERROR, message).with_details(labels))
    }

    /// Returns the token behind all that [`Self::next_event`] has returned.
    pub(crate) fn resume_token(&self) -> Document {
        self.form_of(self.resume_position())
    }

    fn form_of(&self, position: ResumeToken) -> Document {
        position.to_document_with(self.tracker.as_ref().map(Tracker::progress))
    }

    fn resume_position(&self) -> ResumeToken {
        if self.has_event() || self.phase != Phase::Open {
            return self.position;
        }
        // With the UUID, a stream that resumes finds out whether its collection was removed.
        let uuid = self.position.existing_collection().or(self.roster.only_uuid());
        let uuid = uuid.filter(|_| self.is_one_collection()).unwrap_or_default();
        self.position.max(ResumeToken::new(self.merge.horizon().0, TokenKind::Mark, uuid))
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        self.merge.memory_bytes() + self.tracker.as_ref().map_or(0, Tracker::memory_bytes)
    }
}

fn shared_shard(feed: &Feed) -> SharedShard {
    SharedShard::new(feed.collection.uuid, feed.shard.number)
}

/// Fails if one stream cannot read so many shards.
pub(crate) fn check_shards(count: usize) -> Result<(), Error> {
    if count <= SHARDS_MAX {
        return Ok(());
    }
    let message = format!(
        "a change stream can cover {SHARDS_MAX} shards, not {count}: watch fewer collections"
    );
    Err(Error::new(Code::CHANGE_STREAM_FATAL_ERROR, message))
}
