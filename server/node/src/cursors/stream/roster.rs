//! Compares the catalog with the collections that a stream knows, and turns the differences into
//! feeds and events.
//!
//! The catalog has no history but the last rename of each collection. So other changes get the
//! earliest time that the stream has not passed, and a stream that resumes later does not see them.

use super::{coverage::Coverage, event::Event, merge::Merge};
use crate::collection::{options_of, shard_key_of};
use millpond_bson::{Document, doc};
use millpond_metadata::catalog::{Catalog, Collection, Namespace, Renamed, STAGING, Topic};
use millpond_query::{Code, Error, ResumeToken, TokenKind};
use millpond_runtime::GroupId;
use millpond_shard::CommitTime;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

/// A covered collection as it was last seen.
struct Known {
    collection: Arc<Collection>,
    /// The group of its first shard, which a rename keeps.
    group: Option<GroupId>,
}

/// The covered collections, by the ids of their topics.
pub(super) struct Roster {
    coverage: Coverage,
    /// Whether creations and changes of options are reported.
    has_notices: bool,
    /// The number of the last notice. It orders those of one time.
    notices: u64,
    /// The time after which the stream began.
    since: CommitTime,
    known: BTreeMap<u64, Known>,
    /// The highest topic id seen. A creation or a rename gives a topic a higher one.
    last_topic_id: u64,
}

impl Roster {
    /// Adds the feeds and the events with which a stream begins.
    ///
    /// # Errors
    /// If a stream of one collection resumes with the token of another.
    pub(super) fn open(
        coverage: Coverage,
        has_notices: bool,
        catalog: &Catalog,
        merge: &mut Merge,
    ) -> Result<Self, Error> {
        let (start, since) = (merge.start(), merge.horizon());
        let notices = if start.kind == TokenKind::Notice { start.offset } else { 0 };
        let known = BTreeMap::new();
        let mut this =
            Self { coverage, has_notices: false, notices, since, known, last_topic_id: 0 };
        this.follow(catalog, merge)?;
        this.has_notices = has_notices;
        if let Coverage::Collection(name) = &this.coverage
            && let Some(uuid) = start.existing_collection()
            && this.only_uuid() != Some(uuid)
        {
            report_departure(name, uuid, catalog, merge)?;
        }
        Ok(this)
    }

    pub(super) fn coverage(&self) -> &Coverage {
        &self.coverage
    }

    /// The UUID of the collection, if the stream covers just one and that exists.
    pub(super) fn only_uuid(&self) -> Option<[u8; 16]> {
        let first = self.known.values().next().filter(|_| self.coverage.is_one_collection());
        first.map(|known| known.collection.uuid)
    }

    /// Applies the changes of the catalog. Returns whether the stream has further feeds.
    ///
    /// # Errors
    /// If a collection was renamed twice, so that the end of its first name is unknown.
    pub(super) fn follow(&mut self, catalog: &Catalog, merge: &mut Merge) -> Result<bool, Error> {
        let is_gone = |id: &u64, _: &mut Known| catalog.topic_by_id(*id).is_none();
        let (mut redirected, mut dropped) = (BTreeSet::new(), Vec::new());
        for (id, old) in Vec::from_iter(self.known.extract_if(.., is_gone)) {
            match old.group.and_then(|group| catalog.partition_of(group)) {
                Some((renamed, _)) => {
                    redirect(id, &old.collection, renamed, merge)?;
                    redirected.insert(renamed.topic_id);
                }
                None => dropped.push(old.collection),
            }
        }
        // The events of the catalog follow this time.
        let floor = merge.retain_feeds(|feed| catalog.topic_by_id(feed.shard.topic_id).is_some());
        for old in dropped {
            let replaces = |topic: &Topic| {
                topic.renamed.is_some() || topic.collection.iter().any(|it| it.uuid == old.uuid)
            };
            if !catalog.collection(&old.namespace).is_some_and(replaces) {
                merge.add(removal(floor, old.uuid), Event::drop(old.namespace.clone()));
            }
        }
        self.follow_options(catalog, floor, merge);
        let feeds = merge.feeds().len();
        for topic in catalog.topics_after(self.last_topic_id) {
            self.last_topic_id = topic.topic_id;
            self.add(topic, redirected.contains(&topic.topic_id), floor, merge);
        }
        Ok(merge.feeds().len() > feeds)
    }

    fn follow_options(&mut self, catalog: &Catalog, floor: CommitTime, merge: &mut Merge) {
        let mut modified = Vec::new();
        for (id, known) in &mut self.known {
            let now = catalog.topic_by_id(*id).and_then(|topic| topic.collection.as_ref());
            if let Some(now) = now.filter(|now| now.options != known.collection.options) {
                let open = merge.feeds_of(*id).filter(|feed| feed.until == CommitTime::END);
                open.for_each(|feed| feed.collection = Arc::clone(now));
                modified.push((now, changed_options(&known.collection, now)));
                known.collection = Arc::clone(now);
            }
        }
        for (collection, options) in modified {
            self.notify("modify", collection, options, floor, merge);
        }
    }

    /// Starts to read a new topic under those of its names that are covered: its present one, and
    /// the one before a rename, unless the feeds for that [were redirected](redirect).
    fn add(&mut self, topic: &Topic, is_redirected: bool, floor: CommitTime, merge: &mut Merge) {
        let Some(collection) = &topic.collection else { return };
        let (is_covered, mut after) = (self.coverage.covers(collection), self.since);
        let is_recent = |renamed: &&Renamed| is_redirected || renamed.time >= self.since.0;
        if let Some(renamed) = topic.renamed.as_ref().filter(is_recent) {
            let (time, was_covered) =
                (CommitTime(renamed.time), self.coverage.contains(&renamed.from));
            if was_covered && !is_redirected {
                let former =
                    Collection { namespace: renamed.from.clone(), ..Collection::clone(collection) };
                merge.add_feeds(topic.topic_id, &Arc::new(former), self.since, time);
            }
            if was_covered || is_covered {
                let event = Event::rename(renamed.from.clone(), collection.namespace.clone());
                merge.add(removal(floor.max(time), collection.uuid), event);
            }
            after = time.max(merge.horizon());
        }
        if !is_covered {
            return;
        }
        merge.add_feeds(topic.topic_id, collection, after, CommitTime::END);
        let group = topic.partitions.first().map(|shard| shard.group);
        self.known.insert(topic.topic_id, Known { collection: Arc::clone(collection), group });
        let (operation, description) = match shard_key_of(collection) {
            _ if topic.renamed.is_some() => return,
            Some(key) => ("shardCollection", doc! {"shardKey": key}),
            None => ("create", options_of(collection)),
        };
        self.notify(operation, collection, description, floor, merge);
    }

    fn notify(
        &mut self,
        operation: &'static str,
        of: &Collection,
        description: Document,
        floor: CommitTime,
        merge: &mut Merge,
    ) {
        if self.has_notices {
            self.notices = self.notices.saturating_add(1);
            let token = ResumeToken::new(floor.next().0, TokenKind::Notice, of.uuid);
            let event = Event::notice(operation, of, description);
            merge.add(ResumeToken { offset: self.notices, ..token }, event);
        }
    }
}

/// Lets the feeds of a collection that is now `topic` read on up to the rename.
fn redirect(
    topic_id: u64,
    old: &Collection,
    topic: &Topic,
    merge: &mut Merge,
) -> Result<(), Error> {
    let Some(renamed) = topic.renamed.as_ref().filter(|it| it.from == old.namespace) else {
        let message = format!("the change stream has missed a rename of {}", old.namespace);
        return Err(Error::new(Code::CHANGE_STREAM_HISTORY_LOST, message));
    };
    for feed in merge.feeds_of(topic_id) {
        feed.shard.topic_id = topic.topic_id;
        feed.until = feed.until.min(CommitTime(renamed.time));
    }
    let last = renamed.time.max(merge.horizon().0);
    merge.discard(|token| token.collection == old.uuid && token.time > last);
    Ok(())
}

/// Reports what has become of the collection that had `name` when the stream's token was made.
fn report_departure(
    name: &Namespace,
    uuid: [u8; 16],
    catalog: &Catalog,
    merge: &mut Merge,
) -> Result<(), Error> {
    let is_same = |it: &&Arc<Collection>| it.uuid == uuid && it.namespace.database() != STAGING;
    let found = catalog.topics().find_map(|it| Some((it, it.collection.as_ref().filter(is_same)?)));
    let (last, event) = match found {
        None => (0, Event::drop(name.clone())),
        Some((Topic { renamed: Some(renamed), .. }, now)) if renamed.from == *name => {
            (renamed.time, Event::rename(name.clone(), now.namespace.clone()))
        }
        Some(_) => {
            let message =
                "the resume token is of another collection, or of one renamed twice since";
            return Err(Error::new(Code::CHANGE_STREAM_FATAL_ERROR, message));
        }
    };
    merge.add(removal(CommitTime(last.max(merge.start().time)), uuid), event);
    Ok(())
}

/// Returns the token of a drop or a rename that follows all changes up to `last`.
fn removal(last: CommitTime, collection: [u8; 16]) -> ResumeToken {
    ResumeToken::new(last.next().0, TokenKind::Removal, collection)
}

/// Returns the options that are new or have another value.
fn changed_options(old: &Collection, new: &Collection) -> Document {
    let (old, new) = (options_of(old), options_of(new));
    new.iter().filter(|(name, value)| old.get(name) != Some(*value)).collect()
}
