//! Where a request goes: a shard, and whether it stands for its keys or for itself.

use millpond_shard::ShardId;

/// The recipient of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Address {
    pub(crate) shard: ShardId,
    /// Whether the request is for the owner of the shard's keys. Otherwise a sealed shard serves it.
    pub(crate) is_for_owner: bool,
}

impl Address {
    /// Returns the address of a shard that a shard map has named as the owner of some keys.
    pub(crate) fn of_owner(topic_id: u64, number: u32) -> Self {
        Self { shard: ShardId { topic_id, number }, is_for_owner: true }
    }
}

impl From<ShardId> for Address {
    fn from(shard: ShardId) -> Self {
        Self { shard, is_for_owner: false }
    }
}

/// MongoDB's read preference, unless that is the primary. The leader serves a read that no follower
/// can.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReadPreference {
    /// Whether the nearest replica serves the read even if it is the leader.
    pub accepts_leader: bool,
    /// How far behind a follower may be, in milliseconds.
    pub stale_ms_max: u32,
}

/// The result of a request to an [`Address`].
#[derive(Debug)]
pub(crate) enum Routed<T> {
    Reply(T),
    /// The collection was dropped or renamed before the request had any effect.
    Gone,
    /// Other shards have the keys, and the local catalog knows them. Only a retryable write may have
    /// had an effect.
    Moved,
}
