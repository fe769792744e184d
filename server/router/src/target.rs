//! A collection as a command has found it, and the addresses of its shards.

use crate::{
    address::Address,
    collection::options_of,
    error::{DocumentError, Result},
};
use millpond_bson::Document;
use millpond_metadata::catalog::{Collection, Namespace, Topic};
use millpond_query::{Code, KeyRange};
use millpond_shard::ReadConcern;
use std::sync::Arc;

/// The name under which the views of a database can be read.
pub const SYSTEM_VIEWS: &str = "system.views";
/// The name under which the profiled commands of a database can be read.
pub const SYSTEM_PROFILE: &str = "system.profile";
/// The list of the sharded collections, which tools read.
pub(crate) const SHARDED_LIST: &str = "config.collections";

/// A collection under the name that it had when it was looked up.
#[derive(Clone, Debug)]
pub struct Target {
    /// The id of its topic, which a rename or a drop ends.
    pub topic_id: u64,
    /// Its name and options.
    pub collection: Arc<Collection>,
}

/// Whether the documents under a name are computed, so that no shard has them.
pub(crate) fn is_computed(namespace: &Namespace, target: Option<&Target>) -> bool {
    let is_list = matches!(namespace.collection(), SYSTEM_VIEWS | SYSTEM_PROFILE)
        || namespace.as_str() == SHARDED_LIST;
    target.map_or(is_list, Target::is_view)
}

impl Target {
    /// Returns the collection of a topic, if it has one.
    #[must_use]
    pub fn of(topic: &Topic) -> Option<Self> {
        Some(Self { topic_id: topic.topic_id, collection: topic.collection.clone()? })
    }

    /// Returns the address of the shard with the lowest keys.
    pub(crate) fn first_shard(&self) -> Address {
        self.owner_of(&[])
    }

    /// Returns the address of the shard that owns a key of the shard map.
    pub(crate) fn owner_of(&self, key: &[u8]) -> Address {
        Address::of_owner(self.topic_id, self.collection.shards.owner_of(key).number)
    }

    /// Returns the addresses of the shards that own any of some ascending ranges of keys, in order.
    /// There is at least one.
    pub(crate) fn owners_of(&self, keys: &[KeyRange]) -> Vec<Address> {
        let owners =
            keys.iter().flat_map(|it| self.collection.shards.owners_of(&it.start, &it.end));
        let mut all = Vec::from_iter(owners.map(|it| Address::of_owner(self.topic_id, it.number)));
        all.dedup();
        if all.is_empty() { vec![self.first_shard()] } else { all }
    }

    /// Whether the collection has more than one shard.
    pub(crate) fn is_sharded(&self) -> bool {
        self.collection.shards.serving().len() > 1
    }

    /// Returns the addresses of all shards, in order. There is at least one.
    pub(crate) fn shards(&self) -> impl ExactSizeIterator<Item = Address> {
        self.collection.shards.serving().map(|it| Address::of_owner(self.topic_id, it.number))
    }

    /// Returns the collection with the shards that serve a read.
    ///
    /// # Errors
    /// If those of a snapshot are retired.
    pub(crate) fn for_read(mut self, concern: ReadConcern) -> Result<Self> {
        let ReadConcern::At(time) = concern else { return Ok(self) };
        let shards = self.collection.shards.at(time.0).ok_or_else(|| {
            let message = "the shards of that time have left the collection's history";
            DocumentError::failed(Code::SNAPSHOT_TOO_OLD, message)
        })?;
        if !Arc::ptr_eq(&shards, &self.collection.shards) {
            Arc::make_mut(&mut self.collection).shards = shards;
        }
        Ok(self)
    }

    pub(crate) fn is_view(&self) -> bool {
        options_of(&self.collection).contains_key("viewOn")
    }

    /// The collation of statements that name none.
    pub(crate) fn collation(&self) -> Option<Document> {
        Some(options_of(&self.collection).get("collation")?.as_document()?.to_document())
    }
}
