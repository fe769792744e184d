//! Creates, drops and renames collections, through the leader of the catalog.

use super::{Namespaces, close::Demand};
use crate::{
    error::{DocumentError, Result},
    retry::Retries,
    router::Change,
    target::Target,
};
use bytes::Bytes;
use millpond_bson::Document;
use millpond_metadata::catalog::{
    Closed, Collection, CollectionChange, DROPS_PER_CHANGE_MAX, Namespace, Rename, Shard, ShardMap,
    is_hidden,
};
use millpond_query::Code;
use millpond_runtime::Rt;
use millpond_shard::CommitTime;
use millpond_wire::messages::{Code as NativeCode, DeleteTopic, Failure};
use std::sync::Arc;

/// Size of the catalog's records of the collections that one change drops. A batch has 1 MiB.
const DROP_BYTES_MAX: usize = 512 << 10;

/// Result of [`Namespaces::create`].
#[derive(Clone, Debug)]
pub struct Created {
    /// The collection that has the name.
    pub collection: Arc<Collection>,
    /// False if it existed before, possibly with other options.
    pub is_new: bool,
}

impl Namespaces<'_> {
    /// Creates a collection unless it exists. Fails if a plain topic has its name.
    pub async fn create(self, namespace: &Namespace, options: &Document) -> Result<Created> {
        let uuid = self.new_uuid();
        let collection = self.create_with(namespace, uuid, options).await?.collection;
        Ok(Created { is_new: collection.uuid == uuid, collection })
    }

    /// Drops a collection, which is kept for the grace period. Returns whether it existed.
    pub async fn drop_collection(self, namespace: &Namespace) -> Result<bool> {
        let target = self.metadata().resolve(namespace).await?;
        self.drop_all(target.as_slice()).await?;
        Ok(target.is_some())
    }

    /// Drops a collection, unless another one has taken its name.
    pub async fn drop_exactly(self, collection: &Collection) -> Result<()> {
        let target = self.metadata().resolve(&collection.namespace).await?;
        self.drop_all(target.filter(|it| it.collection.uuid == collection.uuid).as_slice()).await
    }

    /// Deletes a topic at the catalog's leader, which this node must be. The topic of a collection
    /// is deleted from any node, by dropping the collection.
    pub async fn delete_topic(self, request: DeleteTopic) -> Result<(), Failure> {
        let found = self.router.catalog.borrow().topic(&request.name).and_then(Target::of);
        let Some(target) = found.filter(|it| request.topic_id.is_none_or(|id| id == it.topic_id))
        else {
            return self.cluster().change(Change::DeleteTopic(request)).await.map(drop);
        };
        Box::pin(self.drop_all(&[target])).await.map_err(|error| match error {
            DocumentError::Failed(error) => Failure::new(
                NativeCode::InvalidArgument,
                error.message,
                "the collection is unchanged",
            ),
            error => {
                Failure::new(NativeCode::MaybeDone, error.to_string(), "retry").retry_after(100)
            }
        })
    }

    /// Flushes the stores of this node that hold a collection, so that they need less of its log.
    pub async fn compact(self, namespace: &Namespace) -> Result<()> {
        let groups: Vec<_> = (self.router.catalog.borrow().collection(namespace).iter())
            .flat_map(|topic| topic.partitions.iter().map(|shard| shard.group))
            .collect();
        self.until_deadline(self.cluster().flush(groups)).await
    }

    /// Drops those collections of a database that `check` has seen, several at a time.
    pub async fn drop_database(
        self,
        database: &str,
        check: impl Fn(&Collection) -> Result<()>,
    ) -> Result<()> {
        let mut targets = self.metadata().resolve_all(database).await?;
        for target in &targets {
            check(&target.collection)?;
            self.router.rt.yield_if_needed().await;
        }
        // Change streams learn of the database's end with its last collection that is no view.
        targets.sort_by_cached_key(|target| !target.is_view());
        self.drop_in_batches(&targets, true).await
    }

    /// Renames a collection atomically, without copying it. Its open cursors fail.
    pub async fn rename(self, from: &Namespace, to: &Namespace, drop_target: bool) -> Result<()> {
        let source =
            self.metadata().resolve(from).await?.ok_or_else(|| DocumentError::not_found(from))?;
        if from == to { Ok(()) } else { self.rename_target(&source, to, drop_target).await }
    }

    pub(crate) async fn rename_target(
        self,
        source: &Target,
        to: &Namespace,
        drop_target: bool,
    ) -> Result<()> {
        self.rename_if(source, to, drop_target, async || Ok(())).await
    }

    /// Renames a collection if `check` succeeds while it and the one that it replaces are closed.
    pub(crate) async fn rename_if(
        self,
        source: &Target,
        to: &Namespace,
        drop_target: bool,
        check: impl AsyncFn() -> Result<()>,
    ) -> Result<()> {
        let mut retries = Retries::default();
        loop {
            let replaced = self.metadata().resolve(to).await?;
            if replaced.is_some() && !drop_target {
                let message = format!("target namespace exists: {to}");
                return Err(DocumentError::failed(Code::NAMESPACE_EXISTS, message));
            }
            let mut both = vec![(source, Demand::All)];
            both.extend(replaced.as_ref().map(|target| (target, Demand::Reachable)));
            let attempt = self.router.rt.rand().max(1);
            let plan = |closed: &[Closed], time: CommitTime| {
                let (source, replaced, to) = (closed[0], closed.get(1).copied(), to.clone());
                CollectionChange::Rename(Rename { source, to, replaced, attempt, time: time.0 })
            };
            let closing = self.close(&both, plan).await?;
            check().await?;
            self.metadata().change(plan(&closing.all, closing.time)).await?;
            if !self.metadata().still_has_name(source) {
                return self.metadata().await_all_nodes().await;
            }
            drop(closing);
            retries.pause(self.router, overtaken()).await?;
        }
    }

    /// Creates a collection with this UUID, or returns the one that has its name.
    pub async fn create_with(
        self,
        namespace: &Namespace,
        uuid: [u8; 16],
        options: &Document,
    ) -> Result<Target> {
        let options = if options.is_empty() { Bytes::new() } else { options.clone().into_bytes() };
        let new = Collection::new(namespace.clone(), uuid, options, None);
        self.create_exactly(new).await
    }

    /// Creates a collection, or returns the one that has its name.
    pub(super) async fn create_exactly(self, new: Collection) -> Result<Target> {
        let (namespace, mut retries) = (&new.namespace, Retries::default());
        loop {
            self.metadata().change(CollectionChange::Create(new.clone())).await?;
            if let Some(target) = self.metadata().lookup(namespace) {
                return Ok(target);
            }
            let why = format!("{namespace} is dropped as soon as it is created");
            retries
                .pause(self.router, DocumentError::Unavailable { why, maybe_applied: false })
                .await?;
        }
    }

    /// Drops exactly these collections, several at a time.
    pub async fn drop_all(self, targets: &[Target]) -> Result<()> {
        self.drop_in_batches(targets, false).await
    }

    async fn drop_in_batches(self, targets: &[Target], is_database: bool) -> Result<()> {
        let mut rest = targets;
        while !rest.is_empty() {
            let some;
            (some, rest) = rest.split_at(drops_of_change(rest));
            self.drop_batch(some, is_database && rest.is_empty()).await?;
        }
        if targets.is_empty() { Ok(()) } else { self.metadata().await_all_nodes().await }
    }

    async fn drop_batch(self, targets: &[Target], ends_database: bool) -> Result<()> {
        for target in targets {
            self.cluster().delete_copies(target.topic_id).await?;
        }
        let visible = targets.iter().filter(|it| !is_hidden(it.collection.namespace.database()));
        let mut left = Vec::from_iter(visible.map(|target| (target, Demand::Reachable)));
        let plan = |all: &[Closed], time: CommitTime| CollectionChange::Drop {
            all: all.to_vec(),
            time: time.0,
            ends_database,
        };
        let mut retries = Retries::default();
        loop {
            let closing = self.close(&left, plan).await?;
            self.metadata().change(plan(&closing.all, closing.time)).await?;
            left.retain(|(target, _)| self.metadata().still_has_name(target));
            if left.is_empty() {
                return Ok(());
            }
            drop(closing);
            retries.pause(self.router, overtaken()).await?;
        }
    }
}

/// Returns how many of the collections the next change drops: at least one.
fn drops_of_change(targets: &[Target]) -> usize {
    let mut bytes = 0;
    let fits = |target: &&Target| {
        // The options are stored as hexadecimal digits, and each shard with its replicas.
        bytes +=
            2048 + 2 * target.collection.options.len() + shard_bytes(&target.collection.shards);
        bytes <= DROP_BYTES_MAX
    };
    targets.iter().take(DROPS_PER_CHANGE_MAX).take_while(fits).count().max(1)
}

fn shard_bytes(map: &ShardMap) -> usize {
    let listed = |it: &Shard| 256 + 2 * (it.keys.start.len() + it.keys.end.len() + it.min.len());
    map.all().iter().map(|it| 256 + if map.has_handovers() { listed(it) } else { 0 }).sum()
}

fn overtaken() -> DocumentError {
    let why = "other commands keep changing the collection".into();
    DocumentError::Unavailable { why, maybe_applied: false }
}
