//! Changes the catalog through its leader.

use super::{Metadata, resolve::LEASE};
use crate::{
    error::{DocumentError, Result},
    messages::{CatalogChange, Control},
    retry::Retries,
    router::Change,
};
use millpond_metadata::catalog::{CollectionChange, META_GROUP, ShardChange};
use millpond_query::Code;
use millpond_runtime::rt::timeout;
use millpond_shard::fence::Fence;
use std::time::Duration;

/// How much longer than a lease a change waits for it, for clocks that run at different rates.
const LEASE_MARGIN: Duration = Duration::from_millis(200);
/// Age at which a fence counts as abandoned. Requests wait for longer than this.
const FENCE_MS_MAX: i64 = 10_000;

impl Metadata<'_> {
    pub(crate) async fn change(self, change: CollectionChange) -> Result<()> {
        self.commit(Control::Change(CatalogChange(change.clone())), Change::Collection(change))
            .await
    }

    /// Commits a change of a collection's shards, and waits until this node has applied it.
    pub async fn change_shards(self, change: ShardChange) -> Result<()> {
        self.commit(Control::Shards(change.to_bytes().into()), Change::Shards(change)).await
    }

    pub(crate) async fn change_shards_here(self, encoded: &[u8]) -> Result<bool> {
        let invalid = || DocumentError::failed(Code::INTERNAL_ERROR, "invalid change of shards");
        let change = ShardChange::from_bytes(encoded).ok_or_else(invalid)?;
        Ok(self.cluster().change(Change::Shards(change)).await?)
    }

    /// Commits a change of the catalog, and waits until this node has applied it.
    pub(crate) async fn commit(self, request: Control, change: Change) -> Result<()> {
        let mut retries = Retries::default();
        loop {
            let leader = self.cluster().leader_of(META_GROUP).unwrap_or(self.this_node());
            let here = async { Ok(self.cluster().change(change.clone()).await?) };
            match self.calls().at_node(leader, request.clone(), here).await {
                Ok(_) if leader == self.this_node() => return Ok(()),
                Ok(_) => return self.catch_up().await.map_err(|error| error.or_applied(true)),
                Err(error) => retries.pause(self.router, error).await?,
            }
        }
    }

    /// Waits until no node uses a catalog from before the call: each has caught up, or its lease
    /// has ended.
    pub(crate) async fn await_all_nodes(self) -> Result<()> {
        let caught_up = async {
            for node in self.cluster().other_nodes() {
                if self.calls().control(node, Control::CatchUp).await.is_err() {
                    return std::future::pending().await;
                }
            }
        };
        self.until_deadline(async {
            // Either outcome is a success.
            let _ = timeout(&self.router.rt, LEASE + LEASE_MARGIN, caught_up).await;
            Ok(())
        })
        .await
    }

    /// Opens a collection to writes again if the command that closed it has not finished.
    pub(crate) async fn reopen_if_abandoned(self, topic_id: u64, fence: Fence) -> Result<()> {
        if (self.cluster().cluster_ms() - fence.time.ms()).abs() < FENCE_MS_MAX {
            return Ok(());
        }
        tracing::warn!(topic_id, "reopening a collection whose drop or rename has not finished");
        self.change(CollectionChange::Reopen { topic_id, generation: fence.generation }).await
    }
}
