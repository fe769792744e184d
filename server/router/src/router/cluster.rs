//! What a router needs of its node.

use super::Router;
use crate::error::Result;
use bytes::Bytes;
use millpond_metadata::catalog::{AccountChange, CollectionChange, Partition, ShardChange};
use millpond_runtime::{CoreId, GroupId, LocalBoxFuture, NodeId};
use millpond_shard::{
    CommitTime, Error as ShardError, Request, Response, ShardId, transaction::GroupOffset,
};
use millpond_wire::messages::{DeleteTopic, DiskSpace, Failure, Position};
use std::{net::SocketAddr, rc::Rc};

/// Work for the router of another core.
pub type Job = Box<dyn FnOnce(Rc<Router>) -> LocalBoxFuture<'static, ()> + Send>;

/// A change of the catalog.
#[derive(Clone)]
pub enum Change {
    /// Creates, alters, renames or drops collections.
    Collection(CollectionChange),
    /// Changes the shards of a collection.
    Shards(ShardChange),
    /// Changes users or their roles.
    Account(AccountChange),
    /// Deletes a plain topic.
    DeleteTopic(DeleteTopic),
}

/// What a core knows of a topic.
#[derive(Clone, Copy, Debug)]
pub struct Route {
    /// Whether it was created on demand, and may be removed while it stays empty.
    pub is_provisional: bool,
    /// Whether it is replicated to other regions.
    pub is_in_other_regions: bool,
}

/// The node of a router, as one core sees it.
///
/// The futures are boxed, so the code behind them is compiled in the node's crate only.
pub trait Cluster {
    /// Returns the time of the core's hybrid clock.
    fn cluster_time(&self) -> CommitTime;
    /// Advances that clock to a time from a client or a peer, unless that is too far ahead.
    fn observe_cluster_time(&self, time: CommitTime);
    /// Returns the physical part of commit times, in milliseconds since 1970.
    fn cluster_ms(&self) -> i64;
    /// Returns the time for dates in documents, in milliseconds since 1970.
    fn record_ms(&self) -> i64;
    /// Returns the time by which data expires; `None` while the clock is in doubt.
    fn expiry_ms(&self) -> Option<i64>;
    /// Whether the node shuts down.
    fn is_stopping(&self) -> bool;
    /// Whether the local catalog still lacks changes from before the node's start.
    fn is_catching_up(&self) -> bool;
    /// Whether the cluster has no other node.
    fn is_alone(&self) -> bool;
    /// Returns the other nodes of the cluster.
    fn other_nodes(&self) -> Vec<NodeId>;
    /// Returns the address of the core of another node that owns a log directory.
    fn address_of(&self, node: NodeId, log_dir: u16) -> Option<SocketAddr>;
    /// Measures the fullest disk of the core.
    fn disk_space(self: Rc<Self>) -> LocalBoxFuture<'static, DiskSpace>;
    /// Runs a job with the router of any core. Drops it if that core has stopped.
    fn spawn_at(self: Rc<Self>, core: CoreId, job: Job) -> LocalBoxFuture<'static, ()>;
    /// Returns a number that increases whenever the local catalog changes.
    fn catalog_version(&self) -> u64;
    /// Returns when the latest successful [`Cluster::catch_up`] of any core began, if that is
    /// known.
    fn caught_up_at(&self) -> Option<millpond_runtime::Nanos> {
        None
    }
    /// Waits until the local catalog has every change that was acknowledged before the call.
    fn catch_up(self: Rc<Self>) -> LocalBoxFuture<'static, Result<(), Failure>>;
    /// Changes the catalog, whose leader this node must be. Returns whether anything changed.
    fn change(self: Rc<Self>, change: Change) -> LocalBoxFuture<'static, Result<bool, Failure>>;
    /// Describes a topic that the core serves.
    fn route(&self, topic: &str) -> Option<Route>;
    /// Ends the provisional state of a topic, or returns why that has failed.
    fn make_permanent(self: Rc<Self>, topic: String)
    -> LocalBoxFuture<'static, Result<(), String>>;
    /// Returns the last known leader of a group.
    fn leader_of(&self, group: GroupId) -> Option<NodeId>;
    /// Returns the last known leader of a shard, or else the replica that should lead it.
    fn leader_or_preferred(&self, shard: &Partition) -> NodeId;
    /// Requests the current leader of a shard from its replicas, in the background.
    fn query_leader(self: Rc<Self>, shard: &Partition);
    /// Executes a request on this node's replica of a shard, on the core that owns it.
    fn execute_on_this_node(
        self: Rc<Self>,
        id: ShardId,
        request: Request,
    ) -> LocalBoxFuture<'static, Result<Response, ShardError>>;
    /// Flushes the stores of this node that hold any of these shards.
    fn flush(self: Rc<Self>, shards: Vec<GroupId>) -> LocalBoxFuture<'static, Result<()>>;
    /// Counts a transaction that was completed without its router.
    fn count_recovered_transaction(&self);
    /// Whether another region accepts the writes of a shard.
    fn has_foreign_home(&self, shard: ShardId) -> bool;
    /// Executes a write in that region.
    fn write_at_home(
        self: Rc<Self>,
        shard: ShardId,
        request: Request,
    ) -> LocalBoxFuture<'static, Result<Response, ShardError>>;
    /// Waits until a majority of the regions has all that this one has committed in a tenure.
    fn await_majority(&self, tenure: u32) -> LocalBoxFuture<'static, Result<(), Failure>>;
    /// Deletes the copies that other regions have of a topic, if a client may delete it.
    fn delete_copies(
        self: Rc<Self>,
        topic_id: u64,
    ) -> LocalBoxFuture<'static, Result<bool, Failure>>;
    /// Appends the events of a transaction in the home of their topic; `None` if that is this
    /// region.
    fn publish_at_home(
        self: Rc<Self>,
        partition: ShardId,
        batch: Bytes,
    ) -> LocalBoxFuture<'static, Option<Result<(), String>>>;
    /// Returns the coordinator of a consumer group, if that is another node.
    fn remote_coordinator(self: Rc<Self>, group: &str) -> Option<NodeId>;
    /// At the coordinator: returns whether a group's offset in `topic` is not beyond `first`. Fails
    /// if the group has no room for the offset, or `user` none for the group.
    fn check_offset(
        self: Rc<Self>,
        first: GroupOffset,
        topic: String,
        user: String,
    ) -> LocalBoxFuture<'static, Result<bool>>;
    /// At the coordinator: raises the offset of a group, as of a commit time.
    fn advance_offset(
        self: Rc<Self>,
        group: String,
        position: Position,
        commit_ms: i64,
    ) -> LocalBoxFuture<'static, Result<(), Failure>>;
}
