//! Keeps a retryable write from taking effect both before and after a handover.
//!
//! The targets of a handover get no sessions, and a server cannot tell a retry from a first attempt.
//! So the first write of each session after a handover asks its sources, which are sealed. They then
//! report the statements that they have executed. The session's later writes began after the
//! handover, and cannot have reached them.

use super::{
    Writes,
    predecessors::{REMEMBERED_MAX, RETRY_MS_MAX},
};
use crate::{concurrent::try_join_all, error::Result, target::Target};
use millpond_metadata::catalog::Shard;
use millpond_shard::{CommitTime, ShardId, TransactionId, call::LastExecuted};

/// A sealed shard at which an earlier attempt of a write has changed documents.
pub(super) struct Witness {
    pub(super) shard: Shard,
    /// The id of the last statement that did so.
    pub(super) last: u32,
}

impl Writes<'_> {
    /// Returns the sealed shards that have executed some of a write, the oldest first.
    pub(super) async fn witnesses(
        self,
        target: &Target,
        retry_id: Option<TransactionId>,
    ) -> Result<Vec<Witness>> {
        let Some(retry_id) = retry_id else { return Ok(Vec::new()) };
        let (topic_id, map) = (target.topic_id, &target.collection.shards);
        let key = (topic_id, retry_id.session);
        let asked = self.router.asked_sources.borrow().get(&key).copied();
        let asked_until = asked.filter(|(_, number)| *number < retry_id.number).map(|it| it.0);
        let oldest = CommitTime::from_ms(self.cluster().cluster_ms() - RETRY_MS_MAX);
        let since = oldest.0.max(asked_until.unwrap_or(0));
        if map.changed_at() <= since {
            return Ok(Vec::new());
        }
        let ask = async |shard: &Shard| -> Result<_> {
            let id = ShardId { topic_id, number: shard.number };
            // If the collection is gone, the write finds that out next.
            let last = self.shards().at_shard(id, &LastExecuted(retry_id)).await?.flatten();
            Ok(last.map(|last| Witness { shard: shard.clone(), last }))
        };
        let all =
            try_join_all(&self.router.rt, map.sealed_after(since).into_iter().map(ask)).await?;
        let mut asked = self.router.asked_sources.borrow_mut();
        if asked.len() >= REMEMBERED_MAX {
            asked.clear();
        }
        asked.insert(key, (map.changed_at(), retry_id.number));
        Ok(all.into_iter().flatten().collect())
    }
}
