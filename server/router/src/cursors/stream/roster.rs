//! Follows the catalog and its history of names, and turns their changes into feeds and events.
//!
//! A *tenure* is the period in which one collection has one name. The stream reads each covered
//! tenure to its end, wherever the collection is by then. The catalog has no times for creations and
//! changes of options. These get the earliest time that the stream has not passed, and a stream that
//! resumes later does not see them.

use super::{
    coverage::{Coverage, WHOLE_DATABASE},
    event::Event,
    merge::Merge,
};
use crate::collection::{declared_key_of, options_of};
use millpond_bson::{Document, doc};
use millpond_metadata::catalog::{
    Catalog, Collection, Departure, Fate, Hold, Namespace, Renamed, is_hidden,
};
use millpond_query::{Code, Error, ResumeToken, TokenKind};
use millpond_runtime::GroupId;
use millpond_shard::CommitTime;
use std::{collections::BTreeMap, sync::Arc};

/// The start of a tenure.
struct Arrival<'a> {
    topic_id: u64,
    group: GroupId,
    collection: Arc<Collection>,
    renamed: Option<&'a Renamed>,
    /// The time after which its changes are reported.
    since: CommitTime,
}

/// The covered collections.
pub(super) struct Roster {
    coverage: Coverage,
    /// Whether creations and changes of options are reported.
    has_notices: bool,
    /// The number of the last notice. It orders those of one time.
    notices: u64,
    /// The time after which the stream began.
    since: CommitTime,
    /// The tenures that have not ended, by the ids of their topics.
    known: BTreeMap<u64, Arc<Collection>>,
    /// The topics of the collections that a restore still fills.
    locked: Vec<u64>,
    /// The number of tenures that the stream has begun to read.
    arrivals: u64,
    /// The highest ids seen. Those of further topics and departures are higher.
    last_topic_id: u64,
    last_departure: u64,
}

impl Roster {
    /// Adds the feeds and the events with which a stream begins.
    ///
    /// # Errors
    /// If a stream of one collection resumes with the token of another, and as [`Self::follow`].
    pub(super) fn open(
        coverage: Coverage,
        has_notices: bool,
        catalog: &Catalog,
        merge: &mut Merge,
    ) -> Result<Self, Error> {
        let start = merge.start();
        if let Coverage::Collection(name) = &coverage
            && let Some(uuid) = start.existing_collection()
        {
            check_holder(name, uuid, catalog)?;
        }
        let mut this = Self {
            coverage,
            has_notices: false,
            notices: if start.kind == TokenKind::Notice { start.offset } else { 0 },
            since: merge.horizon(),
            known: BTreeMap::new(),
            locked: Vec::new(),
            arrivals: 0,
            last_topic_id: 0,
            last_departure: 0,
        };
        this.follow(catalog, merge)?;
        Ok(Self { has_notices, ..this })
    }

    pub(super) fn coverage(&self) -> &Coverage {
        &self.coverage
    }

    /// The UUID of the collection, if the stream covers just one and that exists.
    pub(super) fn only_uuid(&self) -> Option<[u8; 16]> {
        let first = self.known.values().next().filter(|_| self.coverage.is_one_collection());
        first.map(|collection| collection.uuid)
    }

    /// Applies the changes of the catalog. Returns whether the stream has further feeds.
    ///
    /// # Errors
    /// If the stream would miss changes of a collection that has lost its name.
    pub(super) fn follow(&mut self, catalog: &Catalog, merge: &mut Merge) -> Result<bool, Error> {
        self.check_remembered(catalog, merge)?;
        let arrivals = self.arrivals;
        for (id, departure) in catalog.departures_after(self.last_departure) {
            self.last_departure = id;
            self.depart(departure, catalog, merge)?;
        }
        self.follow_options(catalog, merge)?;
        let locked = std::mem::take(&mut self.locked).into_iter();
        let locked = locked.filter_map(|id| Some((catalog.topic_by_id(id)?, true)));
        let new = catalog.topics_after(self.last_topic_id).map(|it| (it, it.restored_by != 0));
        for (topic, is_restored) in locked.chain(new) {
            self.last_topic_id = topic.topic_id.max(self.last_topic_id);
            if catalog.hold_of(topic) == Hold::Locked {
                self.locked.push(topic.topic_id);
            } else if let Some(collection) =
                topic.collection.clone().filter(|it| self.coverage.covers(it))
            {
                // A restored collection brings changes of times that the stream has passed.
                let since = if is_restored { merge.horizon() } else { self.since };
                topic.renamed.iter().try_for_each(|it| self.check_former_name(it, catalog))?;
                let (topic_id, group) = (topic.topic_id, topic.partitions[0].group);
                let arrival =
                    Arrival { topic_id, group, collection, renamed: topic.renamed.as_ref(), since };
                self.arrive(arrival, catalog, merge);
            }
        }
        merge.locate(catalog).map_err(|collection| purged(&collection.namespace))?;
        Ok(self.arrivals > arrivals)
    }

    /// Fails if the catalog has forgotten departures that may concern the stream.
    fn check_remembered(&self, catalog: &Catalog, merge: &Merge) -> Result<(), Error> {
        let has_stayed = |name| {
            let is_since = |it: &Renamed| it.time >= merge.horizon().0;
            let present =
                catalog.collection(name).filter(|it| !it.renamed.as_ref().is_some_and(is_since));
            let present = present.and_then(|topic| topic.collection.as_ref());
            let seen = self.only_uuid().or(merge.start().existing_collection());
            present.is_some_and(|it| Some(it.uuid) == seen)
        };
        if catalog.forgotten_until() <= merge.horizon().0
            || matches!(&self.coverage, Coverage::Collection(name) if has_stayed(name))
        {
            return Ok(());
        }
        Err(history_lost("too many collections were dropped or renamed since its position"))
    }

    /// Fails if the stream covers the tenure before a rename, and the catalog has no departure for
    /// it. Earlier releases have recorded none.
    fn check_former_name(&self, renamed: &Renamed, catalog: &Catalog) -> Result<(), Error> {
        let Renamed { from, time } = renamed;
        let is_wanted =
            *time > self.since.0 && !is_hidden(from.database()) && self.coverage.contains(from);
        if is_wanted && !catalog.departures_from(from).any(|(_, it)| it.time == *time) {
            return Err(history_lost(&format!(
                "the changes of {from} before its rename are unknown"
            )));
        }
        Ok(())
    }

    /// Starts to read a tenure.
    fn arrive(&mut self, arrival: Arrival<'_>, catalog: &Catalog, merge: &mut Merge) {
        let Arrival { topic_id, group, collection, renamed, since } = arrival;
        let (name, began) = (&collection.namespace, CommitTime(renamed.map_or(0, |it| it.time)));
        merge.begin(topic_id, group, &collection, began.max(since));
        match renamed {
            Some(Renamed { from, .. }) if began >= self.since => {
                let token = removal(began.max(merge.horizon()), collection.uuid);
                // As in MongoDB, the results of `$out` come from the database of their target.
                let temporary =
                    Namespace::new(name.database(), &format!("tmp.{}", from.collection()));
                let from = temporary
                    .ok()
                    .filter(|_| is_hidden(from.database()))
                    .unwrap_or_else(|| from.clone());
                merge.add(token, Event::rename(from, name.clone()));
            }
            Some(_) => {}
            None => {
                let earlier = catalog.departures_from(name).rfind(|(id, _)| *id < topic_id);
                let after = CommitTime(earlier.map_or(0, |(_, it)| it.time));
                let notice = match declared_key_of(&collection) {
                    Some(key) => {
                        Event::notice("shardCollection", &collection, doc! {"shardKey": key})
                    }
                    None => Event::notice("create", &collection, options_of(&collection)),
                };
                self.notify(notice, collection.uuid, after, merge);
            }
        }
        self.known.insert(topic_id, collection);
        self.arrivals += 1;
    }

    /// Lets the feeds of a tenure end with it, and reports why.
    fn depart(
        &mut self,
        departure: &Departure,
        catalog: &Catalog,
        merge: &mut Merge,
    ) -> Result<(), Error> {
        let &Departure { ref namespace, uuid, topic_id, group, .. } = departure;
        let until = CommitTime(departure.time);
        let is_wanted = until >= self.since && self.coverage.contains(namespace);
        if is_wanted && !departure.is_exact && !merge.skips_purged {
            let why = format!("{namespace} was dropped while one of its shards was unavailable");
            return Err(history_lost(&why));
        } else if is_wanted && !self.known.contains_key(&topic_id) {
            match catalog.partition_of(group).and_then(|(topic, _)| topic.collection.as_deref()) {
                Some(now) => {
                    let collection = Collection { namespace: namespace.clone(), ..now.clone() };
                    let (collection, renamed) = (Arc::new(collection), departure.arrival.as_ref());
                    let arrival =
                        Arrival { topic_id, group, collection, renamed, since: self.since };
                    self.arrive(arrival, catalog, merge);
                }
                None if until > self.since && !merge.skips_purged => return Err(purged(namespace)),
                None => {}
            }
        }
        if self.known.remove(&topic_id).is_some() {
            merge.end(topic_id, until);
        }
        if until < self.since {
            return Ok(());
        }
        let last = until.max(merge.horizon());
        match &departure.fate {
            Fate::Renamed(to) if is_wanted => {
                merge.add(removal(last, uuid), Event::rename(namespace.clone(), to.clone()));
            }
            Fate::Dropped | Fate::DroppedWithDatabase if is_wanted => {
                merge.add(removal(last, uuid), Event::drop(namespace.clone()));
            }
            _ => {}
        }
        let database = namespace.database();
        if departure.fate == Fate::DroppedWithDatabase && self.coverage.contains_database(database)
        {
            merge.add(removal(last, WHOLE_DATABASE), Event::DropDatabase(database.to_owned()));
        }
        Ok(())
    }

    fn follow_options(&mut self, catalog: &Catalog, merge: &mut Merge) -> Result<(), Error> {
        let mut modified = Vec::new();
        for (id, known) in &mut self.known {
            let now = catalog.topic_by_id(*id).and_then(|topic| topic.collection.as_ref());
            let now = now.ok_or_else(|| purged(&known.namespace))?;
            if now.options != known.options {
                modified
                    .push((Event::notice("modify", now, changed_options(known, now)), now.uuid));
            }
            if now.sharding != known.sharding {
                let name =
                    if known.sharding.is_some() { "reshardCollection" } else { "shardCollection" };
                modified.push((
                    Event::notice(name, now, doc! {"shardKey": declared_key_of(now)}),
                    now.uuid,
                ));
            }
            if now.options != known.options || now.sharding != known.sharding {
                merge.alter(*id, now);
                *known = Arc::clone(now);
            }
        }
        for (notice, uuid) in modified {
            self.notify(notice, uuid, CommitTime::default(), merge);
        }
        Ok(())
    }

    /// Adds a notice at the earliest time after `after` that the stream has not passed.
    fn notify(&mut self, notice: Event, uuid: [u8; 16], after: CommitTime, merge: &mut Merge) {
        if self.has_notices {
            self.notices = self.notices.saturating_add(1);
            let time = after.max(merge.horizon()).next();
            let token = ResumeToken::new(time.0, TokenKind::Notice, uuid);
            merge.add(ResumeToken { offset: self.notices, ..token }, notice);
        }
    }
}

/// Fails unless the collection of a token has, or has had, this name.
fn check_holder(name: &Namespace, uuid: [u8; 16], catalog: &Catalog) -> Result<(), Error> {
    let present = catalog.collection(name).and_then(|topic| topic.collection.as_ref());
    if present.is_some_and(|it| it.uuid == uuid)
        || catalog.departures_from(name).any(|(_, it)| it.uuid == uuid)
    {
        return Ok(());
    }
    let mut others = catalog.topics().filter_map(|topic| topic.collection.as_ref());
    if others.any(|it| it.uuid == uuid) {
        let message = "the resume token is of another collection";
        return Err(Error::new(Code::CHANGE_STREAM_FATAL_ERROR, message));
    }
    Err(history_lost("the collection of its resume token no longer exists"))
}

fn purged(name: &Namespace) -> Error {
    history_lost(&format!(
        "{name} was purged, or its former shards have left the history, before its changes were read"
    ))
}

fn history_lost(why: &str) -> Error {
    let message = format!("the change stream cannot continue: {why}");
    Error::new(Code::CHANGE_STREAM_HISTORY_LOST, message)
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
