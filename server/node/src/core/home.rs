//! The interface through which a core reaches the replication between regions.
//!
//! `millpond-regions` implements it. A core receives its [`Home`] when it is created, so it never
//! applies a region map without one.

use crate::core::Core;
use bytes::Bytes;
use millpond_calls::CallClass;
use millpond_metadata::catalog::{Topic, regions::RegionId};
use millpond_partition::{NodeError, Produced};
use millpond_resources::MemoryPermit;
use millpond_runtime::LocalBoxFuture;
use millpond_shard::{Error, Request, Response, ShardId};
use millpond_telemetry::metrics::RegionSnapshot;
use millpond_wire::messages::Failure;
use std::{any::Any, rc::Rc};

/// A validated batch for a partition that another node leads, in this region or in another.
#[derive(Debug)]
pub struct RegionalAppend {
    /// The region that writes to the partition.
    pub region: RegionId,
    /// The name of the topic.
    pub topic: String,
    /// The id of the topic's stream, which is the same in all regions.
    pub stream: u64,
    /// The number of the partition.
    pub number: u32,
    /// The batch, which is not part of a transaction.
    pub batch: Bytes,
    /// Whether the response waits for the sync.
    pub synced: bool,
    /// Whether the batch may skip a sequence of its producer.
    pub may_skip: bool,
}

/// What a core needs from the regions: the way to the home of a topic, and the lease to be one.
///
/// The core owns its `Home`, so each method receives the core, and only tasks and futures keep it.
pub trait Home: Any {
    /// Starts the tasks of a region, if the cluster has become one. Called after each change of the
    /// catalog.
    fn metadata_applied(&self, core: &Rc<Core>);

    /// Whether this region may accept writes as a home.
    fn has_lease(&self, core: &Core) -> bool;

    /// Waits until a majority of the regions has all that this region has committed as a home.
    /// Fails unless its journal still has this tenure.
    fn await_majority(&self, tenure: u32) -> LocalBoxFuture<'static, Result<(), Failure>>;

    /// Ends the replication of a topic and deletes its copies, if a client may delete it. The
    /// caller deletes that of this region. Returns whether it has done so.
    fn delete(
        &self,
        core: &Rc<Core>,
        topic_id: u64,
    ) -> LocalBoxFuture<'static, Result<bool, Failure>>;

    /// Waits until the region map has the topic that a change has returned, if it belongs there.
    fn await_published(
        &self,
        core: &Rc<Core>,
        topic: Topic,
        has_changed: bool,
    ) -> LocalBoxFuture<'static, Result<(), Failure>>;

    /// Whether another region takes the writes to a shard.
    fn is_foreign(&self, core: &Core, shard: ShardId) -> bool;

    /// Executes a write in the other region that takes the writes to its shard.
    fn write(
        &self,
        core: &Rc<Core>,
        shard: ShardId,
        request: Request,
    ) -> LocalBoxFuture<'static, Result<Response, Error>>;

    /// Appends a client's batch at the leader of its partition.
    fn append(
        &self,
        core: &Rc<Core>,
        append: RegionalAppend,
    ) -> LocalBoxFuture<'static, Result<Produced, NodeError>>;

    /// Appends the events of a transaction in the home of their topic; `None` if that is this
    /// region.
    fn publish(
        &self,
        core: &Rc<Core>,
        partition: ShardId,
        batch: Bytes,
    ) -> LocalBoxFuture<'static, Option<Result<(), String>>>;

    /// Returns the encoded response to a call of a class for regions, and its memory.
    fn respond(
        &self,
        core: &Rc<Core>,
        class: CallClass,
        request: Bytes,
    ) -> LocalBoxFuture<'static, (Bytes, Option<MemoryPermit>)>;

    /// Returns the metrics of the core; `None` if the cluster is not a region.
    fn snapshot(&self, core: &Rc<Core>) -> Option<RegionSnapshot>;
}
