//! Creates, drops and renames collections, through the leader of the catalog.

use super::{
    Documents,
    error::{DocumentError, Result},
    messages::{CatalogChange, Control},
    resolve::{LEASE, Target},
    retry::Retries,
};
use bytes::Bytes;
use millpond_bson::Document;
use millpond_metadata::catalog::{
    Collection, CollectionChange, DROPS_PER_CHANGE_MAX, META_GROUP, Namespace, Rename,
};
use millpond_query::Code;
use millpond_runtime::{Rt, rt::timeout};
use millpond_shard::Operation;
use std::{sync::Arc, time::Duration};

/// How much longer than a lease a change waits for it, for clocks that run at different rates.
const LEASE_MARGIN: Duration = Duration::from_millis(200);
/// How long a drop waits for the transactions of its collections.
const TRANSACTIONS_END_WITHIN: Duration = Duration::from_secs(5);

/// Result of [`Documents::create`].
#[derive(Clone, Debug)]
pub struct Created {
    /// The collection that has the name.
    pub collection: Arc<Collection>,
    /// False if it existed before, possibly with other options.
    pub is_new: bool,
}

impl<R: Rt> Documents<'_, R> {
    /// Creates a collection unless it exists. Fails if a plain topic has its name.
    pub async fn create(self, namespace: &Namespace, options: &Document) -> Result<Created> {
        let uuid = self.new_uuid();
        let collection = self.create_with(namespace, uuid, options).await?.collection;
        Ok(Created { is_new: collection.uuid == uuid, collection })
    }

    /// Drops a collection and its topic. Returns whether it existed.
    pub async fn drop_collection(self, namespace: &Namespace) -> Result<bool> {
        let target = self.resolve(namespace).await?;
        self.drop_all(target.as_slice()).await?;
        Ok(target.is_some())
    }

    /// Drops a collection, unless another one has taken its name.
    pub async fn drop_exactly(self, collection: &Collection) -> Result<()> {
        let target = self.resolve(&collection.namespace).await?;
        self.drop_all(target.filter(|it| it.collection.uuid == collection.uuid).as_slice()).await
    }

    /// Flushes the stores of this node that hold a collection, so that they need less of its log.
    pub async fn compact(self, namespace: &Namespace) -> Result<()> {
        let groups: Vec<_> = (self.core.catalog.borrow().collection(namespace).iter())
            .flat_map(|topic| topic.partitions.iter().map(|shard| shard.group))
            .collect();
        for id in self.core.core_ids() {
            let groups = groups.clone();
            let flushed = self.core.at(id, |core| async move { core.shards.flush(&groups).await });
            self.until_deadline(async { Ok(flushed.await??) }).await?;
        }
        Ok(())
    }

    /// Drops the collections of a database, several at a time. Returns their number.
    pub async fn drop_database(self, database: &str) -> Result<usize> {
        let targets = self.resolve_all(database).await?;
        self.drop_all(&targets).await?;
        Ok(targets.len())
    }

    /// Renames a collection atomically, without copying it. Its open cursors fail.
    pub async fn rename(self, from: &Namespace, to: &Namespace, drop_target: bool) -> Result<()> {
        let source = self.resolve(from).await?.ok_or_else(|| DocumentError::not_found(from))?;
        if from != to && !drop_target && self.resolve(to).await?.is_some() {
            let message = format!("target namespace exists: {to}");
            return Err(DocumentError::failed(Code::NAMESPACE_EXISTS, message));
        }
        self.rename_target(&source, to, drop_target).await
    }

    pub(super) async fn rename_target(
        self,
        source: &Target,
        to: &Namespace,
        drop_target: bool,
    ) -> Result<()> {
        let replaced = self.lookup(to).filter(|it| drop_target && it.topic_id != source.topic_id);
        self.end_transactions(replaced.as_slice()).await;
        let attempt = self.core.rt.rand().max(1);
        let time = self.common_time(&Vec::from_iter(source.shards())).await?.0;
        let rename =
            Rename { topic_id: source.topic_id, to: to.clone(), drop_target, attempt, time };
        self.change(CollectionChange::Rename(rename)).await?;
        self.await_all_nodes().await
    }

    /// Gives a collection the shards of a staging collection, unless either has changed.
    pub(super) async fn replace_shards(self, old: &Target, staging: &Target) -> Result<()> {
        self.end_transactions(std::slice::from_ref(old)).await;
        let (topic_id, by) = (old.topic_id, staging.topic_id);
        self.change(CollectionChange::Replace { topic_id, by }).await?;
        self.await_all_nodes().await
    }

    pub(super) async fn create_with(
        self,
        namespace: &Namespace,
        uuid: [u8; 16],
        options: &Document,
    ) -> Result<Target> {
        let options = if options.is_empty() { Bytes::new() } else { options.clone().into_bytes() };
        let new = Collection { namespace: namespace.clone(), uuid, options, sharding: None };
        self.create_exactly(new).await
    }

    /// Creates a collection, or returns the one that has its name.
    pub(super) async fn create_exactly(self, new: Collection) -> Result<Target> {
        let (namespace, mut retries) = (&new.namespace, Retries::default());
        loop {
            self.change(CollectionChange::Create(new.clone())).await?;
            if let Some(target) = self.lookup(namespace) {
                return Ok(target);
            }
            let why = format!("{namespace} is dropped as soon as it is created");
            retries
                .pause(self.core, DocumentError::Unavailable { why, maybe_applied: false })
                .await?;
        }
    }

    /// Returns a random UUID, of version 4.
    pub(super) fn new_uuid(self) -> [u8; 16] {
        let rt = &self.core.rt;
        let mut uuid = (u128::from(rt.rand()) << 64 | u128::from(rt.rand())).to_be_bytes();
        (uuid[6], uuid[8]) = (uuid[6] & 0x0f | 0x40, uuid[8] & 0x3f | 0x80);
        uuid
    }

    pub(super) async fn drop_all(self, targets: &[Target]) -> Result<()> {
        for some in targets.chunks(DROPS_PER_CHANGE_MAX) {
            self.end_transactions(some).await;
            self.change(CollectionChange::Drop(some.iter().map(|t| t.topic_id).collect())).await?;
        }
        if targets.is_empty() { Ok(()) } else { self.await_all_nodes().await }
    }

    /// Waits until collections that are about to be dropped take part in no transaction. Otherwise
    /// the other participants could not find its outcome. A shard without a leader is left out.
    async fn end_transactions(self, targets: &[Target]) {
        let shards = targets.iter().filter(|it| !it.is_view()).flat_map(Target::shards);
        let ended = self.at_shards(shards, &Operation::PrepareDrop);
        if !matches!(timeout(&self.core.rt, TRANSACTIONS_END_WITHIN, ended).await, Ok(Ok(_))) {
            tracing::warn!("dropping a collection whose transactions may not have ended");
        }
    }

    pub(super) async fn change(self, change: CollectionChange) -> Result<()> {
        self.commit(Control::Change(CatalogChange(change))).await
    }

    /// Commits a change of the catalog, and waits until this node has applied it.
    pub(super) async fn commit(self, change: Control) -> Result<()> {
        let mut retries = Retries::default();
        loop {
            let leader = self.core.leaders.leader_of(META_GROUP).unwrap_or(self.this_node());
            match self.control(leader, change.clone()).await {
                Ok(_) if leader == self.this_node() => return Ok(()),
                Ok(_) => return self.catch_up().await.map_err(|error| error.or_applied(true)),
                Err(error) => retries.pause(self.core, error).await?,
            }
        }
    }

    /// Waits until no node uses a catalog from before the call: each has caught up, or its lease
    /// has ended.
    pub(super) async fn await_all_nodes(self) -> Result<()> {
        let caught_up = async {
            for node in self.core.peers.ids() {
                if self.control(node, Control::CatchUp).await.is_err() {
                    return std::future::pending().await;
                }
            }
        };
        self.until_deadline(async {
            // Either outcome is a success.
            let _ = timeout(&self.core.rt, LEASE + LEASE_MARGIN, caught_up).await;
            Ok(())
        })
        .await
    }
}
