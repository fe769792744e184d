//! What a core provides to its router.

#[cfg(test)]
mod tests;

use crate::{core::Core, meta};
use bytes::Bytes;
use millpond_coordinator::partition_of;
use millpond_metadata::catalog::{Catalog, OFFSETS, Partition};
use millpond_query::Code;
use millpond_router::{Change, Cluster, DocumentError, Job, Result, Route};
use millpond_runtime::{CoreId, GroupId, LocalBoxFuture, NodeId};
use millpond_shard::{
    CommitTime, Error as ShardError, ErrorKind, Request, Response, ShardId,
    transaction::GroupOffset,
};
use millpond_wire::messages::{DiskSpace, Failure, FetchOffsets, Position, TopicPartitions};
use std::{net::SocketAddr, rc::Rc};

impl Cluster for Core {
    fn cluster_time(&self) -> CommitTime {
        Self::cluster_time(self)
    }

    fn observe_cluster_time(&self, time: CommitTime) {
        Self::observe_cluster_time(self, time);
    }

    fn cluster_ms(&self) -> i64 {
        Self::cluster_ms(self)
    }

    fn record_ms(&self) -> i64 {
        Self::record_ms(self)
    }

    fn expiry_ms(&self) -> Option<i64> {
        self.clock.expiry_ms()
    }

    fn is_stopping(&self) -> bool {
        self.lifecycle.is_stopping()
    }

    fn is_catching_up(&self) -> bool {
        self.lifecycle.is_catching_up()
    }

    fn is_alone(&self) -> bool {
        self.peers.is_empty()
    }

    fn other_nodes(&self) -> Vec<NodeId> {
        self.peers.ids()
    }

    fn address_of(&self, node: NodeId, log_dir: u16) -> Option<SocketAddr> {
        self.peers.address_of(node, log_dir)
    }

    fn disk_space(self: Rc<Self>) -> LocalBoxFuture<'static, DiskSpace> {
        Box::pin(async move { Self::disk_space(&self).await })
    }

    fn spawn_at(self: Rc<Self>, core: CoreId, job: Job) -> LocalBoxFuture<'static, ()> {
        Box::pin(async move {
            // The sender of the job notices that it is dropped.
            let _ = Self::spawn_at(&self, core, |core| job(Rc::clone(&core.router))).await;
        })
    }

    fn catalog_version(&self) -> u64 {
        self.catalog.version()
    }

    fn caught_up_at(&self) -> Option<millpond_runtime::Nanos> {
        self.shared.caught_up_at()
    }

    fn catch_up(self: Rc<Self>) -> LocalBoxFuture<'static, Result<(), Failure>> {
        Box::pin(async move { Self::catch_up(&self).await })
    }

    fn change(self: Rc<Self>, change: Change) -> LocalBoxFuture<'static, Result<bool, Failure>> {
        let change = match change {
            Change::Collection(change) => meta::Change::Collection(change),
            Change::Shards(change) => meta::Change::Shards(change),
            Change::Account(change) => meta::Change::Account(change),
            Change::DeleteTopic(request) => meta::Change::Delete(request),
        };
        Box::pin(async move { Ok(Self::change(&self, change).await?.changed) })
    }

    fn route(&self, topic: &str) -> Option<Route> {
        let route = Self::route(self, topic)?;
        Some(Route {
            is_provisional: route.provisional,
            is_in_other_regions: route.stream.is_some(),
        })
    }

    fn make_permanent(
        self: Rc<Self>,
        topic: String,
    ) -> LocalBoxFuture<'static, Result<(), String>> {
        Box::pin(async move {
            Self::make_permanent(&self, &topic).await.map(drop).map_err(|error| error.to_string())
        })
    }

    fn leader_of(&self, group: GroupId) -> Option<NodeId> {
        self.leaders.leader_of(group)
    }

    fn leader_or_preferred(&self, shard: &Partition) -> NodeId {
        self.leaders.leader_or_preferred(shard)
    }

    fn query_leader(self: Rc<Self>, shard: &Partition) {
        self.query_leaders([(shard.group, shard.nodes())].into());
    }

    fn execute_on_this_node(
        self: Rc<Self>,
        id: ShardId,
        request: Request,
    ) -> LocalBoxFuture<'static, Result<Response, ShardError>> {
        Box::pin(execute(self, id, request))
    }

    fn flush(self: Rc<Self>, shards: Vec<GroupId>) -> LocalBoxFuture<'static, Result<()>> {
        Box::pin(async move {
            for id in self.core_ids() {
                let shards = shards.clone();
                let flushed = self.at(id, |core| async move { core.shards.flush(&shards).await });
                flushed.await.map_err(|_| DocumentError::core_stopped())??;
            }
            Ok(())
        })
    }

    fn count_recovered_transaction(&self) {
        self.shards.resources().count(|counters| counters.transactions_recovered += 1);
    }

    fn has_foreign_home(&self, shard: ShardId) -> bool {
        self.home.is_foreign(self, shard)
    }

    fn write_at_home(
        self: Rc<Self>,
        shard: ShardId,
        request: Request,
    ) -> LocalBoxFuture<'static, Result<Response, ShardError>> {
        self.home.write(&self, shard, request)
    }

    fn await_majority(&self, tenure: u32) -> LocalBoxFuture<'static, Result<(), Failure>> {
        self.home.await_majority(tenure)
    }

    fn delete_copies(
        self: Rc<Self>,
        topic_id: u64,
    ) -> LocalBoxFuture<'static, Result<bool, Failure>> {
        self.home.delete(&self, topic_id)
    }

    fn publish_at_home(
        self: Rc<Self>,
        partition: ShardId,
        batch: Bytes,
    ) -> LocalBoxFuture<'static, Option<Result<(), String>>> {
        self.home.publish(&self, partition, batch)
    }

    fn remote_coordinator(self: Rc<Self>, group: &str) -> Option<NodeId> {
        let route = Self::route(&self, OFFSETS)?;
        let number = partition_of(group, route.partitions.len() as u32);
        self.refresh_remote_leader(route.partitions.get(number as usize)?.group)
    }

    fn check_offset(
        self: Rc<Self>,
        first: GroupOffset,
        topic: String,
        user: String,
    ) -> LocalBoxFuture<'static, Result<bool>> {
        Box::pin(async move {
            let share = self.check_group_share(user, first.group.clone()).await?;
            share.map_err(|why| DocumentError::failed(Code::OPERATION_FAILED, why.to_string()))?;
            let room = self.check_offset_room(&first.group, topic.clone(), first.partition).await?;
            room.map_err(|why| DocumentError::failed(Code::OPERATION_FAILED, why.to_string()))?;
            let partitions = vec![TopicPartitions { topic, partitions: vec![first.partition] }];
            let fetched =
                self.fetch_offsets(FetchOffsets { group: first.group, partitions }).await?;
            Ok(fetched.offsets.iter().all(|committed| committed.offset <= first.offset))
        })
    }

    fn advance_offset(
        self: Rc<Self>,
        group: String,
        position: Position,
        commit_ms: i64,
    ) -> LocalBoxFuture<'static, Result<(), Failure>> {
        Box::pin(async move { self.advance_offsets(group, vec![position], commit_ms).await })
    }
}

/// Executes a request on this node's replica, on the core that owns it.
async fn execute(core: Rc<Core>, id: ShardId, request: Request) -> Result<Response, ShardError> {
    let place = |catalog: &Catalog| {
        let topic = catalog.topic_by_id(id.topic_id).ok_or(ErrorKind::UnknownShard)?;
        let shard = topic.shard(id.number).ok_or(ErrorKind::UnknownShard)?;
        Ok::<_, ErrorKind>((core.owner(shard.log_dir), shard.group))
    };
    let (owner, group) = place(&core.catalog.borrow())?;
    if owner == core.id() {
        return core.execute_on_shard(group, request).await;
    }
    let execute = async move |core: Rc<Core>| {
        // The owner's catalog decides under which name the request executes.
        core.router.group_of(id).ok_or(ErrorKind::UnknownShard)?;
        core.execute_on_shard(group, request).await
    };
    core.watch_at(owner, execute).await.map_err(|stopped| ShardError {
        kind: ErrorKind::Unavailable(stopped.to_string()),
        maybe_applied: true,
    })?
}
