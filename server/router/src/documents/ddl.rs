//! Creates, drops and renames collections, through the leader of the catalog.

use super::{
    Documents,
    close::Demand,
    messages::{CatalogChange, Control},
    resolve::{LEASE, Target},
    retry::Retries,
};
use crate::{
    error::{DocumentError, Result},
    router::Change,
};
use bytes::Bytes;
use millpond_bson::Document;
use millpond_metadata::catalog::{
    Closed, Collection, CollectionChange, DROPS_PER_CHANGE_MAX, META_GROUP, Namespace, Rename,
    is_hidden,
};
use millpond_query::Code;
use millpond_runtime::{Rt, rt::timeout};
use millpond_shard::CommitTime;
use millpond_wire::messages::{Code as NativeCode, DeleteTopic, Failure};
use std::{sync::Arc, time::Duration};

/// How much longer than a lease a change waits for it, for clocks that run at different rates.
const LEASE_MARGIN: Duration = Duration::from_millis(200);
/// Size of the catalog's records of the collections that one change drops. A batch has 1 MiB.
const DROP_BYTES_MAX: usize = 512 << 10;

/// Result of [`Documents::create`].
#[derive(Clone, Debug)]
pub struct Created {
    /// The collection that has the name.
    pub collection: Arc<Collection>,
    /// False if it existed before, possibly with other options.
    pub is_new: bool,
}

impl Documents<'_> {
    /// Creates a collection unless it exists. Fails if a plain topic has its name.
    pub async fn create(self, namespace: &Namespace, options: &Document) -> Result<Created> {
        let uuid = self.new_uuid();
        let collection = self.create_with(namespace, uuid, options).await?.collection;
        Ok(Created { is_new: collection.uuid == uuid, collection })
    }

    /// Drops a collection, which is kept for the grace period. Returns whether it existed.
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
        let mut targets = self.resolve_all(database).await?;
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
        let source = self.resolve(from).await?.ok_or_else(|| DocumentError::not_found(from))?;
        if from == to { Ok(()) } else { self.rename_target(&source, to, drop_target).await }
    }

    pub(super) async fn rename_target(
        self,
        source: &Target,
        to: &Namespace,
        drop_target: bool,
    ) -> Result<()> {
        self.rename_if(source, to, drop_target, async || Ok(())).await
    }

    /// Renames a collection if `check` succeeds while it and the one that it replaces are closed.
    pub(super) async fn rename_if(
        self,
        source: &Target,
        to: &Namespace,
        drop_target: bool,
        check: impl AsyncFn() -> Result<()>,
    ) -> Result<()> {
        let mut retries = Retries::default();
        loop {
            let replaced = self.resolve(to).await?;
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
            self.change(plan(&closing.all, closing.time)).await?;
            if !self.still_has_name(source) {
                return self.await_all_nodes().await;
            }
            drop(closing);
            retries.pause(self.router, overtaken()).await?;
        }
    }

    /// Whether a collection has the name by which it was found, in the local catalog.
    pub(super) fn still_has_name(self, target: &Target) -> bool {
        self.router.catalog.borrow().topic_by_id(target.topic_id).is_some()
    }

    /// Creates a collection with this UUID, or returns the one that has its name.
    pub async fn create_with(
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
                .pause(self.router, DocumentError::Unavailable { why, maybe_applied: false })
                .await?;
        }
    }

    /// Returns a random UUID, of version 4.
    pub fn new_uuid(self) -> [u8; 16] {
        let rt = &self.router.rt;
        let mut uuid = (u128::from(rt.rand()) << 64 | u128::from(rt.rand())).to_be_bytes();
        (uuid[6], uuid[8]) = (uuid[6] & 0x0f | 0x40, uuid[8] & 0x3f | 0x80);
        uuid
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
        if targets.is_empty() { Ok(()) } else { self.await_all_nodes().await }
    }

    async fn drop_batch(self, targets: &[Target], ends_database: bool) -> Result<()> {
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
            self.change(plan(&closing.all, closing.time)).await?;
            left.retain(|(target, _)| self.still_has_name(target));
            if left.is_empty() {
                return Ok(());
            }
            drop(closing);
            retries.pause(self.router, overtaken()).await?;
        }
    }

    pub(super) async fn change(self, change: CollectionChange) -> Result<()> {
        self.commit(Control::Change(CatalogChange(change))).await
    }

    /// Commits a change of the catalog, and waits until this node has applied it.
    pub(super) async fn commit(self, change: Control) -> Result<()> {
        let mut retries = Retries::default();
        loop {
            let leader = self.cluster().leader_of(META_GROUP).unwrap_or(self.this_node());
            match self.control(leader, change.clone()).await {
                Ok(_) if leader == self.this_node() => return Ok(()),
                Ok(_) => return self.catch_up().await.map_err(|error| error.or_applied(true)),
                Err(error) => retries.pause(self.router, error).await?,
            }
        }
    }

    /// Waits until no node uses a catalog from before the call: each has caught up, or its lease
    /// has ended.
    pub(super) async fn await_all_nodes(self) -> Result<()> {
        let caught_up = async {
            for node in self.cluster().other_nodes() {
                if self.control(node, Control::CatchUp).await.is_err() {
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
}

/// Returns how many of the collections the next change drops: at least one.
fn drops_of_change(targets: &[Target]) -> usize {
    let mut bytes = 0;
    let fits = |target: &&Target| {
        // The options are stored as hexadecimal digits, and each shard with its replicas.
        bytes += 2048 + 2 * target.collection.options.len() + 256 * target.shards().len();
        bytes <= DROP_BYTES_MAX
    };
    targets.iter().take(DROPS_PER_CHANGE_MAX).take_while(fits).count().max(1)
}

fn overtaken() -> DocumentError {
    let why = "other commands keep changing the collection".into();
    DocumentError::Unavailable { why, maybe_applied: false }
}
