//! A collection as a command has found it, and the addresses of its shards.

use crate::{address::Address, collection::options_of};
use millpond_bson::Document;
use millpond_metadata::catalog::{Collection, Namespace, Topic};
use millpond_query::{Context, Filter};
use millpond_shard::key::ShardKey;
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
        self.owner_of(0)
    }

    /// Returns the address of the shard that owns the hash of a shard key.
    pub(crate) fn owner_of(&self, hash: u64) -> Address {
        Address::new(self.topic_id, self.collection.shard_map().owner_of(hash))
    }

    /// Returns the addresses of the shards that can have a match, in order. There is at least one.
    pub(crate) fn shards_for(
        &self,
        key: &ShardKey,
        filter: &Filter,
        context: &Context,
    ) -> Vec<Address> {
        let Some(hashes) = key.hashes_for(filter, context) else { return self.shards().collect() };
        let mut owners = Vec::from_iter(hashes.into_iter().map(|hash| self.owner_of(hash)));
        owners.dedup();
        if owners.is_empty() { vec![self.first_shard()] } else { owners }
    }

    /// Whether the collection has more than one shard.
    pub(crate) fn is_sharded(&self) -> bool {
        self.collection.shard_count() > 1
    }

    /// Returns the addresses of all shards, in order. There is at least one.
    pub(crate) fn shards(&self) -> impl ExactSizeIterator<Item = Address> {
        self.collection.shard_map().ranges().iter().map(|range| Address::new(self.topic_id, *range))
    }

    pub(crate) fn is_view(&self) -> bool {
        options_of(&self.collection).contains_key("viewOn")
    }

    /// The collation of statements that name none.
    pub(crate) fn collation(&self) -> Option<Document> {
        Some(options_of(&self.collection).get("collation")?.as_document()?.to_document())
    }
}
