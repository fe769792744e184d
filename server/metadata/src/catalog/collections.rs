//! Collections: topics whose partitions are shards of documents.
//!
//! A database exists while it has a collection. Every change names what it expects by an id, so a
//! request that is repeated after a lost response takes effect once.

#[cfg(test)]
mod tests;

use super::{
    Catalog, CatalogError, Collection, Ids, Namespace, Plan, Renamed, Topic, TopicSettings,
    cluster::NewReplicas, namespace::topic_prefix, records,
};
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
    /// Drops those of at most [`DROPS_PER_CHANGE_MAX`] collections that exist, by their topic ids.
    Drop(Vec<u64>),
    /// Gives a collection the shards of another one, which disappears. Nothing changes unless both
    /// exist and have the same UUID and options.
    Replace {
        /// The topic id of the collection that keeps its name and its topic's settings.
        topic_id: u64,
        /// The topic id of the other one.
        by: u64,
    },
    /// Renames a collection.
    Rename(Rename),
    /// Replaces the options of a collection.
    Alter(Alter),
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
    /// The topic id of the collection before the change.
    pub topic_id: u64,
    /// The new name, in any database.
    pub to: Namespace,
    /// Whether a collection that has the new name is dropped.
    pub drop_target: bool,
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
            CollectionChange::Replace { topic_id, by } => Ok(self
                .plan_new_shards(*topic_id, *by)
                .unwrap_or(Plan { records: Vec::new(), topic: None })),
            CollectionChange::Drop(topic_ids) => self.plan_drops(topic_ids),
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
        let partitions = new.shard_count().max(1);
        check_limit("shards", partitions as usize, SHARDS_MAX as usize)?;
        self.check_count(&name, partitions, partitions as usize)?;
        let replication = self.check_replication(&name, replication)?;
        let topic = Topic {
            collection: Some(Arc::new(new.clone())),
            ..Topic::new(&name, false, TopicSettings::of_collection())
        };
        Ok(self.planned_topic(topic, &NewReplicas::Chosen { partitions, replication }, log_dirs))
    }

    fn check_options(&self, new: &[u8], replaced: &[u8]) -> Result<(), CatalogError> {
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
        let altered = Topic { collection: Some(Arc::new(collection)), ..topic.clone() };
        Ok(Plan { records: vec![records::topic(&altered)], topic: Some(altered) })
    }

    fn plan_drops(&self, topic_ids: &[u64]) -> Result<Plan, CatalogError> {
        check_limit("collections to drop", topic_ids.len(), DROPS_PER_CHANGE_MAX)?;
        let mut records: Vec<_> = topic_ids
            .iter()
            .filter_map(|id| self.topic_by_id(*id))
            .filter(|topic| topic.collection.is_some())
            .map(|topic| records::topic_tombstone(&topic.name))
            .collect();
        if !records.is_empty() {
            records.push(records::ids(self.ids.after_deletion()));
        }
        Ok(Plan { records, topic: None })
    }

    fn plan_rename(&self, rename: &Rename) -> Result<Plan, CatalogError> {
        let name = rename.to.topic().into_owned();
        let target = self.collection_or_vacancy(&rename.to)?;
        if target.is_some_and(|t| t.was_created_by(rename.attempt) || t.topic_id == rename.topic_id)
        {
            return Ok(Plan { records: Vec::new(), topic: target.cloned() });
        }
        let Some(source @ Topic { collection: Some(old), .. }) = self.topic_by_id(rename.topic_id)
        else {
            return Err(CatalogError::UnknownTopic {
                name: format!("with id {}", rename.topic_id),
            });
        };
        if target.is_some() && !rename.drop_target {
            return Err(CatalogError::TopicExists { name });
        }
        let collection = Collection { namespace: rename.to.clone(), ..Collection::clone(old) };
        let renamed = Topic {
            name,
            topic_id: self.ids.topic,
            attempt: rename.attempt,
            renamed: Some(Renamed { from: old.namespace.clone(), time: rename.time }),
            collection: Some(Arc::new(collection)),
            ..source.clone()
        };
        Ok(self.planned_rename(source, renamed))
    }

    fn plan_new_shards(&self, topic_id: u64, by: u64) -> Option<Plan> {
        let (replaced, source) = (self.topic_by_id(topic_id)?, self.topic_by_id(by)?);
        let (old, new) = (replaced.collection.as_ref()?, source.collection.as_ref()?);
        if topic_id == by || old.uuid != new.uuid || old.options != new.options {
            return None;
        }
        let collection = Collection { sharding: new.sharding.clone(), ..Collection::clone(old) };
        let renamed = Topic {
            name: replaced.name.clone(),
            topic_id: self.ids.topic,
            settings: replaced.settings.clone(),
            collection: Some(Arc::new(collection)),
            ..source.clone()
        };
        Some(self.planned_rename(source, renamed))
    }

    fn planned_rename(&self, source: &Topic, renamed: Topic) -> Plan {
        // The new record comes first and takes the groups, so that the tombstone drops none.
        let records = vec![
            records::topic(&renamed),
            records::topic_tombstone(&source.name),
            records::ids(Ids { topic: self.ids.topic + 1, ..self.ids.after_deletion() }),
        ];
        Plan { records, topic: Some(renamed) }
    }

    /// Returns the name that the catalog still has for a collection that was renamed to `topic`.
    pub(super) fn former_name(&self, topic: &Topic) -> Option<String> {
        let uuid = topic.collection.as_ref()?.uuid;
        let (former, _) = self.partition_of(topic.partitions.first()?.group)?;
        (former.name != topic.name && former.collection.as_ref()?.uuid == uuid)
            .then(|| former.name.clone())
    }
}

fn holds(topic: &Topic, namespace: &Namespace) -> bool {
    topic.collection.as_ref().is_some_and(|collection| collection.namespace == *namespace)
}

fn check_limit(what: &'static str, count: usize, max: usize) -> Result<(), CatalogError> {
    if count > max { Err(CatalogError::Full { what, count, max }) } else { Ok(()) }
}
