//! What a core provides to its shards, and their clock.

use crate::core::Core;
use millpond_bson::Document;
use millpond_metadata::catalog::Keys;
use millpond_partition::Partition;
use millpond_resources::{Charge, evaluator::Evaluator};
use millpond_router::shard_key_of;
use millpond_runtime::{GroupId, LocalBoxFuture, Offset, Rt};
use millpond_shard::{
    CommitTime, Error, ErrorKind, Request, Response, ShardId,
    handover::LogEnd,
    unique::{KeyUses, ProbeKeys},
};
use millpond_shard_engine::{Host, Life, Stage, Tenure};
use std::{pin::Pin, rc::Rc};

impl Core {
    /// Executes a request for a shard that this core owns and leads.
    ///
    /// The future may be dropped at any time. A write may then take effect in part.
    pub fn execute_on_shard(
        &self,
        group: GroupId,
        request: Request,
    ) -> Pin<Box<dyn Future<Output = Result<Response, Error>> + '_>> {
        self.shards.execute(self, group, request)
    }

    /// Returns the time of this core's hybrid clock.
    #[must_use]
    pub fn cluster_time(&self) -> CommitTime {
        self.shards.resources().clock.now(self.physical_ms())
    }

    /// Returns the physical part of commit times, in milliseconds since 1970.
    pub(crate) fn cluster_ms(&self) -> i64 {
        self.physical_ms()
    }

    /// Advances the hybrid clock to a time from a client or a peer, unless that is too far ahead.
    pub fn observe_cluster_time(&self, time: CommitTime) {
        self.shards.resources().clock.observe(time, self.physical_ms());
    }
}

impl Host for Core {
    fn partition(&self, group: GroupId) -> Option<Rc<Partition>> {
        Self::partition(self, group)
    }

    fn group_of(&self, id: ShardId) -> Option<GroupId> {
        self.router.group_of(id)
    }

    fn evaluator(&self) -> Evaluator<'_> {
        Self::evaluator(self)
    }

    fn count_batch(&self, records: u64) {
        self.counters.borrow_mut().count_batch(records);
    }

    fn agreed_ms(&self) -> Option<i64> {
        self.clock.cluster_ms().or_else(|| self.peers.is_empty().then(|| self.rt.wall_ms()))
    }

    fn now_ms(&self) -> i64 {
        self.record_ms()
    }

    fn tenure(&self, group: GroupId) -> Option<Tenure> {
        let catalog = self.catalog.borrow();
        let (topic, _) = catalog.partition_of(group).filter(|(topic, _)| !topic.is_dropped())?;
        let since = CommitTime(topic.renamed.as_ref().map_or(0, |renamed| renamed.time));
        Some(Tenure { generation: topic.generation(), since })
    }

    fn life(&self, group: GroupId) -> Life {
        let catalog = self.catalog.borrow();
        let Some((topic, shard)) = catalog.shard_of(group) else { return Life::default() };
        let stage = match shard.seal {
            _ if shard.is_filling => Stage::Filling,
            _ if topic.shards().is_some_and(|map| map.is_retired(shard)) => Stage::Retired,
            Some(seal) => Stage::Sealed(LogEnd {
                offset: Offset(seal.offset),
                time: CommitTime(seal.time),
                documents: 0,
            }),
            None => Stage::Serving,
        };
        let is_by_id = shard.former_key.is_none()
            && topic.collection.as_ref().is_some_and(|it| it.shard_key().is_none());
        let ids = (is_by_id && shard.keys != Keys::ALL).then(|| shard.keys.clone());
        Life { stage, born: CommitTime(shard.birth.time), is_by_id, ids }
    }

    fn shard_key(&self, group: GroupId) -> Option<Document> {
        shard_key_of(self.catalog.borrow().partition_of(group)?.0.collection.as_ref()?)
    }

    fn probe_others(
        &self,
        group: GroupId,
        probe: ProbeKeys,
    ) -> LocalBoxFuture<'_, Result<Vec<KeyUses>, ErrorKind>> {
        Box::pin(async move {
            self.documents(&<_>::default()).shards().probe_others(group, probe).await
        })
    }

    fn has_lease(&self) -> bool {
        self.home.has_lease(self)
    }

    fn await_majority(&self, tenure: u32) -> LocalBoxFuture<'static, Result<(), String>> {
        let confirmed = self.home.await_majority(tenure);
        Box::pin(async { confirmed.await.map_err(|failure| failure.message) })
    }

    fn is_home_of(&self, topic_id: u64) -> Option<bool> {
        let catalog = self.catalog.borrow();
        let topic =
            catalog.topic_by_id(topic_id).filter(|it| catalog.home_mode_of(it).is_some())?;
        Some(
            catalog
                .stream_of(topic)
                .zip(self.this_region())
                .is_some_and(|(it, me)| it.is_open_in(me)),
        )
    }

    fn query_memory(&self) -> Charge {
        // A shard does not know the user, so all writes count as those of one user.
        self.router.query_memory.charge(&"writes".into())
    }

    fn namespace(&self, group: GroupId) -> String {
        let catalog = self.catalog.borrow();
        let collection =
            catalog.partition_of(group).and_then(|(topic, _)| topic.collection.as_ref());
        collection.map(|collection| collection.namespace.to_string()).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests;
