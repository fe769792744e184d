//! Where a request goes: a range of keys, and the shard that has owned it in one epoch.

use millpond_metadata::catalog::{Keys, ShardMap, ShardRange};
use millpond_shard::ShardId;

/// A range of a collection's keys, as its shard map has resolved it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Address {
    pub(crate) shard: ShardId,
    keys: Keys,
    /// `None` for a request to the log of a shard, which does not depend on its keys.
    pub(crate) epoch: Option<u64>,
}

impl Address {
    pub(crate) fn new(topic_id: u64, range: ShardRange) -> Self {
        let ShardRange { number, keys, epoch, .. } = range;
        Self { shard: ShardId { topic_id, number }, keys, epoch: Some(epoch) }
    }

    /// Whether the shard has these keys according to `map`.
    pub(crate) fn is_current(&self, map: &ShardMap) -> bool {
        self.epoch.is_none_or(|epoch| map.is_current(self.shard.number, epoch))
    }

    /// Returns the [`ShardRange::origin`] of these keys.
    pub(crate) fn origin(&self, map: &ShardMap) -> u32 {
        map.owner_of(self.keys.first).origin
    }

    /// Returns the addresses that have these keys now, in order; `None` if one has others too.
    pub(crate) fn parts(&self, map: &ShardMap) -> Option<Vec<Self>> {
        let owners = map.owners_of(self.keys);
        let owned = Keys { first: owners.first()?.keys.first, last: owners.last()?.keys.last };
        let parts = owners.iter().map(|range| Self::new(self.shard.topic_id, *range));
        (owned == self.keys).then(|| parts.collect())
    }
}

impl From<ShardId> for Address {
    fn from(shard: ShardId) -> Self {
        Self { shard, keys: Keys::ALL, epoch: None }
    }
}

/// The result of a request to an [`Address`].
#[derive(Debug)]
pub(crate) enum Routed<T> {
    Reply(T),
    /// The collection was dropped or renamed before the request had any effect.
    Gone,
    /// These shards have the keys now. Only a retryable write may have had an effect.
    Split(Vec<Address>),
}

/// The replies of several shards.
#[derive(Debug)]
pub(crate) struct Replies<T> {
    pub(crate) all: Vec<(Address, T)>,
    /// Whether some are missing, because the collection was dropped or renamed.
    pub(crate) is_gone: bool,
}
