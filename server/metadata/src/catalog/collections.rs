//! Collections: topics whose partitions are shards of documents.
//!
//! A database exists while it has a collection. Every change names what it expects by an id, so a
//! request that is repeated after a lost response takes effect once.
//!
//! A collection loses its name only after it was [closed](Closed). A dropped one moves to the
//! database [`DROPPED`] with all its groups, and stays there until it is purged.

#[cfg(test)]
mod tests;

use super::{
    Catalog, CatalogError, Collection, DROPPED, Departure, Fate, Ids, Namespace, Plan, Renamed,
    STAGING, Topic, TopicSettings, cluster::NewReplicas, namespace::topic_prefix, records,
};
use crate::keyed::Record;
use bytes::Bytes;
use std::{ops::Bound, sync::Arc};

/// Maximum number of collections that one change drops. Its records must fit into one batch.
pub const DROPS_PER_CHANGE_MAX: usize = 256;
/// Maximum number of shards of a collection.
pub const SHARDS_MAX: u32 = 1024;
/// Maximum size of a collection's options.
pub const OPTIONS_BYTES_MAX: usize = 64 << 10;
/// Maximum size of the options of all collections together. Every core holds them.
const ALL_OPTIONS_BYTES_MAX: usize = 32 << 20;

/// A change of the set of collections.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CollectionChange {
    /// Creates a collection, unless one of that name exists. [`Plan::topic`] is either.
    Create(Collection),
    /// Drops those of at most [`DROPS_PER_CHANGE_MAX`] collections that exist.
    Drop {
        /// The collections.
        all: Vec<Closed>,
        /// A commit time that none of their changes exceeds.
        time: u64,
        /// Whether this completes the drop of their database.
        ends_database: bool,
    },
    /// Deletes those of at most [`DROPS_PER_CHANGE_MAX`] hidden collections that exist, by their
    /// topic ids, with all their data.
    Purge(Vec<u64>),
    /// Begins a new generation of a collection whose present one may be closed.
    Reopen {
        /// The id of its topic.
        topic_id: u64,
        /// The generation to end.
        generation: u64,
    },
    /// Gives a collection the shards of another one, and drops its own. Nothing changes unless both
    /// exist and have the same UUID and options.
    Replace {
        /// The collection that keeps its name and its topic's settings.
        old: Closed,
        /// The topic id of the other one.
        by: u64,
        /// A commit time that no change of the old shards exceeds.
        time: u64,
    },
    /// Renames a collection.
    Rename(Rename),
    /// Replaces the options of a collection.
    Alter(Alter),
}

/// A collection that is about to lose its name. Its shards accept no more writes under that name.
///
/// A change that names it has no effect if the collection was reopened since.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Closed {
    /// The id of its topic.
    pub topic_id: u64,
    /// The [generation](Topic::generation) that was closed.
    pub generation: u64,
    /// How far that has succeeded.
    pub closure: Closure,
}

/// The result of closing the shards of a collection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Closure {
    /// All are closed.
    Complete,
    /// Some did not respond.
    Partial,
    /// No client can have written to the collection under this name: it is a view, or hidden.
    Needless,
}

/// A compare-and-set of a collection's options. Nothing changes unless they are `expected`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Alter {
    /// The topic id of the collection.
    pub topic_id: u64,
    /// The options that the new ones were derived from.
    pub expected: Bytes,
    /// The new options.
    pub options: Bytes,
}

/// The atomic rename of a collection. It keeps its groups, and so its documents and offsets.
///
/// Its topic gets a new id: Kafka's clients expect that an id always has the same name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rename {
    /// The collection before the change.
    pub source: Closed,
    /// The new name, in any database.
    pub to: Namespace,
    /// The collection that has the new name, and is dropped. With `None` the name must be vacant.
    pub replaced: Option<Closed>,
    /// Idempotency token: random, and not 0.
    pub attempt: u64,
    /// [`Renamed::time`].
    pub time: u64,
}

impl Catalog {
    /// The topic of a collection.
    #[must_use]
    pub fn collection(&self, namespace: &Namespace) -> Option<&Topic> {
        self.topic(&namespace.topic()).filter(|topic| holds(topic, namespace))
    }

    /// The collections of a database in the order of their topics' names, starting behind the
    /// topic `after`.
    pub fn collections_of<'a>(
        &'a self,
        database: &'a str,
        after: Option<&str>,
    ) -> impl Iterator<Item = (&'a Topic, &'a Arc<Collection>)> + use<'a> {
        let prefix = topic_prefix(database);
        let start = after.map_or(Bound::Included(prefix.as_str()), Bound::Excluded);
        self.topics
            .range::<str, _>((start, Bound::Unbounded))
            .take_while(move |(name, _)| name.starts_with(&prefix))
            .filter_map(|(_, topic)| Some((&**topic, topic.collection.as_ref()?)))
            .filter(move |(_, collection)| collection.namespace.database() == database)
    }

    /// All databases by name, each with its number of collections.
    pub fn databases(&self) -> impl Iterator<Item = (&str, usize)> {
        self.counts.collections().iter().map(|(name, count)| (name.as_str(), *count))
    }

    /// Plans a change. A new collection has `replication` replicas (0 for the default) of each
    /// shard, in one of `log_dirs` log directories.
    pub fn plan_collection(
        &self,
        change: &CollectionChange,
        replication: u32,
        log_dirs: u16,
    ) -> Result<Plan, CatalogError> {
        match change {
            CollectionChange::Create(new) => self.plan_new_collection(new, replication, log_dirs),
            CollectionChange::Replace { old, by, time } => self.plan_new_shards(old, *by, *time),
            CollectionChange::Drop { all, time, ends_database } => {
                self.plan_drops(all, *time, *ends_database)
            }
            CollectionChange::Purge(topic_ids) => self.plan_purge(topic_ids),
            CollectionChange::Reopen { topic_id, generation } => {
                Ok(self.plan_reopening(*topic_id, *generation))
            }
            CollectionChange::Rename(rename) => self.plan_rename(rename),
            CollectionChange::Alter(alter) => self.plan_options(alter),
        }
    }

    /// Returns the collection that has this name. Fails if a permanent topic has the name.
    pub fn collection_or_vacancy(&self, name: &Namespace) -> Result<Option<&Topic>, CatalogError> {
        match self.topic(&name.topic()) {
            Some(topic) if topic.provisional => Ok(None),
            Some(topic) if !holds(topic, name) => {
                Err(CatalogError::NotACollection { name: topic.name.clone() })
            }
            found => Ok(found),
        }
    }

    fn plan_new_collection(
        &self,
        new: &Collection,
        replication: u32,
        log_dirs: u16,
    ) -> Result<Plan, CatalogError> {
        if let Some(existing) = self.collection_or_vacancy(&new.namespace)? {
            return Ok(Plan { records: Vec::new(), topic: Some(existing.clone()) });
        }
        let name = new.namespace.topic();
        self.check_options(&new.options, &[])?;
        let partitions = new.partitions();
        check_limit("shards", partitions as usize, SHARDS_MAX as usize)?;
        self.check_count(&name, partitions, partitions as usize)?;
        let has_chosen_replication = replication != 0 && !new.namespace.is_config();
        let replication = self.check_replication(&name, replication)?;
        let Collection { namespace, uuid, options, sharding, .. } = new.clone();
        let topic = Topic {
            has_chosen_replication,
            collection: Some(Collection::new(namespace, uuid, options, sharding).into()),
            ..Topic::new(&name, false, TopicSettings::of_collection())
        };
        Ok(self.planned_topic(topic, &NewReplicas::Chosen { partitions, replication }, log_dirs))
    }

    pub(super) fn check_options(&self, new: &[u8], replaced: &[u8]) -> Result<(), CatalogError> {
        let all = self.counts.options_bytes() + new.len() - replaced.len();
        check_limit("bytes of options", new.len(), OPTIONS_BYTES_MAX)?;
        check_limit("bytes of options of all collections", all, ALL_OPTIONS_BYTES_MAX)
    }

    fn plan_options(&self, alter: &Alter) -> Result<Plan, CatalogError> {
        let found = self.topic_by_id(alter.topic_id);
        let Some((topic, old)) = found
            .and_then(|topic| Some((topic, topic.collection.as_ref()?)))
            .filter(|(_, old)| old.options == alter.expected)
        else {
            return Ok(Plan { records: Vec::new(), topic: found.cloned() });
        };
        self.check_options(&alter.options, &old.options)?;
        let collection = Collection { options: alter.options.clone(), ..Collection::clone(old) };
        // The new generation stops a command that is about to replace it by a copy of the old options.
        Ok(self
            .planned_generation(Topic { collection: Some(Arc::new(collection)), ..topic.clone() }))
    }

    /// Returns the topic of a closed collection, unless it was reopened or has lost its name.
    fn still_closed(&self, closed: &Closed) -> Option<&Topic> {
        let topic = self.topic_by_id(closed.topic_id).filter(|it| it.collection.is_some());
        topic.filter(|it| it.generation() == closed.generation)
    }

    fn plan_drops(
        &self,
        all: &[Closed],
        time: u64,
        ends_database: bool,
    ) -> Result<Plan, CatalogError> {
        check_limit("collections to drop", all.len(), DROPS_PER_CHANGE_MAX)?;
        let found = all.iter().filter_map(|it| Some((it.closure, self.still_closed(it)?)));
        let found = Vec::from_iter(found.filter(|(_, topic)| !topic.is_hidden()));
        let is_complete = all
            .iter()
            .all(|it| self.still_closed(it).is_some() || self.topic_by_id(it.topic_id).is_none());
        let last = found.iter().rposition(|(closure, _)| *closure != Closure::Needless);
        let last = last.filter(|_| ends_database && is_complete);
        let mut moves = Moves::new(self, time);
        for (at, (closure, topic)) in found.into_iter().enumerate() {
            let fate = if Some(at) == last { Fate::DroppedWithDatabase } else { Fate::Dropped };
            self.check_unlocked(topic)?;
            moves.hide(topic, closure, fate)?;
        }
        Ok(moves.finish(None))
    }

    fn plan_purge(&self, topic_ids: &[u64]) -> Result<Plan, CatalogError> {
        check_limit("collections to purge", topic_ids.len(), DROPS_PER_CHANGE_MAX)?;
        let found = topic_ids.iter().filter_map(|id| self.topic_by_id(*id));
        let hidden = found.filter(|topic| topic.is_hidden());
        let mut records = Vec::from_iter(hidden.map(|it| records::topic_tombstone(&it.name)));
        if !records.is_empty() {
            records.push(records::ids(self.ids.after_deletion()));
        }
        Ok(Plan { records, topic: None })
    }

    fn plan_reopening(&self, topic_id: u64, generation: u64) -> Plan {
        let closed = Closed { topic_id, generation, closure: Closure::Partial };
        let Some(topic) = self.still_closed(&closed) else { return unchanged() };
        self.planned_generation(topic.clone())
    }

    fn planned_generation(&self, topic: Topic) -> Plan {
        let topic = Topic { reopened: self.ids.topic, ..topic };
        let ids = Ids { topic: self.ids.topic + 1, ..self.ids };
        Plan {
            records: vec![records::topic(&topic, self.version), records::ids(ids)],
            topic: Some(topic),
        }
    }

    fn plan_rename(&self, rename: &Rename) -> Result<Plan, CatalogError> {
        let (target, source_id) = (self.collection_or_vacancy(&rename.to)?, rename.source.topic_id);
        if target.is_some_and(|t| t.was_created_by(rename.attempt) || t.topic_id == source_id) {
            return Ok(Plan { records: Vec::new(), topic: target.cloned() });
        } else if self.topic_by_id(source_id).is_none_or(|it| it.collection.is_none()) {
            return Err(CatalogError::UnknownTopic { name: format!("with id {source_id}") });
        }
        let replaced = rename.replaced.as_ref().map(|it| self.still_closed(it));
        let source = self.still_closed(&rename.source);
        let Some(source) = source.filter(|_| replaced == target.map(Some)) else {
            return Ok(unchanged());
        };
        let mut moves = Moves::new(self, rename.time);
        if let Some((target, closed)) = target.zip(rename.replaced) {
            moves.hide(target, closed.closure, Fate::Replaced)?;
        }
        moves.depart(source, rename.source.closure, Fate::Renamed(rename.to.clone()));
        let renamed = Topic { attempt: rename.attempt, ..moves.renamed(source, &rename.to) };
        moves.put(source, &renamed);
        Ok(moves.finish(Some(renamed)))
    }

    fn plan_new_shards(&self, closed: &Closed, by: u64, time: u64) -> Result<Plan, CatalogError> {
        let source = self.topic_by_id(by).filter(|it| it.is_hidden());
        let Some((replaced, source)) = self.still_closed(closed).zip(source) else {
            return Ok(unchanged());
        };
        let both = replaced.collection.as_ref().zip(source.collection.as_ref());
        let Some((old, _)) = both.filter(|(old, new)| {
            closed.topic_id != by && old.uuid == new.uuid && old.options == new.options
        }) else {
            return Ok(unchanged());
        };
        let mut moves = Moves::new(self, time);
        moves.hide(replaced, closed.closure, Fate::Replaced)?;
        let settings = replaced.settings.clone();
        let new = Topic { settings, renamed: None, ..moves.renamed(source, &old.namespace) };
        moves.put(source, &new);
        Ok(moves.finish(Some(new)))
    }

    /// Returns the name that the catalog still has for a collection that was renamed to `topic`.
    pub(super) fn former_name(&self, topic: &Topic) -> Option<String> {
        let uuid = topic.collection.as_ref()?.uuid;
        let (former, _) = self.partition_of(topic.partitions.first()?.group)?;
        (former.name != topic.name && former.collection.as_ref()?.uuid == uuid)
            .then(|| former.name.clone())
    }
}

impl Topic {
    /// A number that increases whenever the collection is opened to writes again, under a new name
    /// or under the same. A shard refuses the writes of the generations that it has closed.
    #[must_use]
    pub fn generation(&self) -> u64 {
        self.topic_id.max(self.reopened)
    }

    /// Whether this is a dropped collection. [`Topic::renamed`] has its name and the time.
    #[must_use]
    pub fn is_dropped(&self) -> bool {
        self.collection.as_ref().is_some_and(|it| it.namespace.database() == DROPPED)
    }

    /// The name for messages. That of a dropped collection is the one that it had.
    #[must_use]
    pub fn label(&self) -> String {
        match self.renamed.as_ref().filter(|_| self.is_dropped()) {
            Some(renamed) => format!("{} (dropped, not yet purged)", renamed.from),
            None => self.name.clone(),
        }
    }

    /// Whether clients have no access to it.
    #[must_use]
    pub fn is_hidden(&self) -> bool {
        self.collection.as_ref().is_some_and(|it| is_hidden(it.namespace.database()))
    }
}

/// Whether clients have no access to the collections of a database.
#[must_use]
pub fn is_hidden(database: &str) -> bool {
    [STAGING, DROPPED].contains(&database)
}

/// The records of a change that moves collections to other names, all at one commit time.
struct Moves<'a> {
    catalog: &'a Catalog,
    time: u64,
    ids: Ids,
    records: Vec<Record>,
    departures: usize,
}

impl<'a> Moves<'a> {
    fn new(catalog: &'a Catalog, time: u64) -> Self {
        Self { catalog, time, ids: catalog.ids, records: Vec::new(), departures: 0 }
    }

    /// Records that a collection loses its name. The departure has the id of its next topic.
    fn depart(&mut self, topic: &Topic, closure: Closure, fate: Fate) {
        let Some(collection) = topic.collection.as_ref().filter(|_| closure != Closure::Needless)
        else {
            return;
        };
        let departure = Departure {
            namespace: collection.namespace.clone(),
            uuid: collection.uuid,
            topic_id: topic.topic_id,
            group: topic.partitions[0].group,
            arrival: topic.renamed.clone(),
            time: self.time,
            is_exact: closure == Closure::Complete,
            fate,
        };
        self.records.push(records::departure(self.ids.topic, Some(&departure)));
        self.departures += 1;
    }

    /// Moves a collection to the database [`DROPPED`], whose names are in the order of the drops.
    fn hide(&mut self, topic: &Topic, closure: Closure, fate: Fate) -> Result<(), CatalogError> {
        self.depart(topic, closure, fate);
        let name = Namespace::new(DROPPED, &format!("{:012}", self.ids.topic))?;
        self.put(topic, &self.renamed(topic, &name));
        Ok(())
    }

    /// Returns a collection's topic as it would be under another name.
    fn renamed(&self, topic: &Topic, to: &Namespace) -> Topic {
        let old = topic.collection.as_deref();
        Topic {
            name: to.topic().into_owned(),
            topic_id: self.ids.topic,
            attempt: 0,
            reopened: 0,
            altered: self.ids.epoch + 1,
            renamed: old.map(|it| Renamed { from: it.namespace.clone(), time: self.time }),
            collection: old.map(|it| Arc::new(Collection { namespace: to.clone(), ..it.clone() })),
            ..topic.clone()
        }
    }

    /// Adds the result of [`Self::renamed`].
    fn put(&mut self, old: &Topic, new: &Topic) {
        // The new record comes first and takes the groups, so that the tombstone drops none.
        let renamed = records::topic(new, self.catalog.version);
        self.records.extend([renamed, records::topic_tombstone(&old.name)]);
        self.ids.topic += 1;
    }

    fn finish(mut self, topic: Option<Topic>) -> Plan {
        if self.records.is_empty() {
            return unchanged();
        }
        for (id, oldest) in self.catalog.departures.displaced_by(self.departures) {
            self.ids.forgotten_until = self.ids.forgotten_until.max(oldest.time);
            self.records.push(records::departure(id, None));
        }
        self.records.push(records::ids(self.ids.after_deletion()));
        Plan { records: self.records, topic }
    }
}

fn unchanged() -> Plan {
    Plan { records: Vec::new(), topic: None }
}

fn holds(topic: &Topic, namespace: &Namespace) -> bool {
    topic.collection.as_ref().is_some_and(|collection| collection.namespace == *namespace)
}

pub(super) fn check_limit(
    what: &'static str,
    count: usize,
    max: usize,
) -> Result<(), CatalogError> {
    if count > max { Err(CatalogError::Full { what, count, max }) } else { Ok(()) }
}
