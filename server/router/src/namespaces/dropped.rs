//! Dropped collections, which stay in a hidden database for a grace period.
//!
//! Meanwhile their transactions end, change streams and snapshots read them, and a user can bring
//! them back. They are purged earlier if they are very many, or if a disk is short of space.

use super::Namespaces;
use crate::{
    collection::{PROJECTION_OPTION, options_of},
    concurrent::try_join_all,
    error::{DocumentError, Result},
    op::Caller,
    router::Router,
    target::Target,
};
use millpond_metadata::catalog::{
    Catalog, CollectionChange, DROPPED, DROPS_PER_CHANGE_MAX, Fate, META_GROUP, Namespace, Topic,
};
use millpond_query::Code;
use millpond_runtime::{Rt, SchedulingClass, rt::timeout};
use millpond_shard::{CommitTime, call::AwaitTransactions};
use std::{rc::Rc, time::Duration};

/// The pause between two searches for collections to purge.
const INTERVAL: Duration = Duration::from_secs(1);
/// The shortest grace period, within which the open change streams read to the end.
const GRACE_MS_MIN: i64 = 2_000;
/// The same for a replaced collection. Its successor may have a copy of a write whose retry only it
/// recognises.
const REPLACED_GRACE_MS_MIN: i64 = 60_000;
/// The most shards of dropped collections. The oldest make room.
const SHARDS_MAX: usize = 4096;
/// A disk is short of space if less than a tenth of it, and less than this, is free above the reserve.
const SPARE_BYTES_MAX: u64 = 10 << 30;
/// How long one attempt to purge waits for the transactions of a collection.
const TRANSACTIONS_END_WITHIN: Duration = Duration::from_secs(5);

/// A dropped collection that is not purged yet.
#[derive(Clone, Debug)]
pub struct Dropped {
    /// The name that it had.
    pub namespace: Namespace,
    /// The time of the drop, in milliseconds since 1970.
    pub dropped_ms: i64,
    /// The end of its grace period.
    pub kept_until_ms: i64,
    /// The shortest grace period, in milliseconds.
    grace_ms_min: i64,
    target: Target,
}

impl Dropped {
    fn of(topic: &Topic, catalog: &Catalog, grace: Duration) -> Option<Self> {
        let (renamed, target) = (topic.renamed.as_ref()?, Target::of(topic)?);
        let mut departures = catalog.departures_from(&renamed.from).rev();
        let own = departures.find(|(_, it)| it.uuid == target.collection.uuid);
        let is_replaced = own.is_some_and(|(_, it)| it.fate == Fate::Replaced);
        let grace_ms_min = if is_replaced { REPLACED_GRACE_MS_MIN } else { GRACE_MS_MIN };
        let dropped_ms = CommitTime(renamed.time).ms();
        let grace_ms = i64::try_from(grace.as_millis()).unwrap_or(i64::MAX).max(grace_ms_min);
        Some(Self {
            namespace: renamed.from.clone(),
            dropped_ms,
            kept_until_ms: dropped_ms.saturating_add(grace_ms),
            grace_ms_min,
            target,
        })
    }

    /// Whether its shortest grace period is over. A wrong clock may have put the drop in the future.
    fn is_settled(&self, now_ms: i64) -> bool {
        (now_ms - self.dropped_ms).abs() >= self.grace_ms_min
    }

    /// A number that tells it from other collections that had the name. A later drop has a higher.
    #[must_use]
    pub fn id(&self) -> u64 {
        self.target.topic_id
    }
}

impl Namespaces<'_> {
    /// Returns the dropped collections of all databases, the oldest first.
    pub async fn dropped(self) -> Result<Vec<Dropped>> {
        self.metadata().catch_up().await.map(|()| self.known_dropped())
    }

    /// Brings a dropped collection back under a vacant name, with its indexes and its history.
    pub async fn undrop(self, dropped: &Dropped, to: &Namespace) -> Result<()> {
        if options_of(&dropped.target.collection).contains_key(PROJECTION_OPTION) {
            let message = "a projection cannot be brought back: create it again";
            return Err(DocumentError::failed(Code::ILLEGAL_OPERATION, message));
        }
        if let Some(source) = options_of(&dropped.target.collection).get("viewOn") {
            // In another database, it would read collections for which no rights were checked.
            let source = Namespace::new(to.database(), source.as_str().unwrap_or_default())?;
            if *to != dropped.namespace || self.metadata().resolve(&source).await?.is_none() {
                let message = "a view comes back only under its own name, and after its source";
                return Err(DocumentError::failed(Code::ILLEGAL_OPERATION, message));
            }
        }
        self.rename_target(&dropped.target, to, false).await
    }

    /// Fails if a retried write could take effect twice once one of the collections is purged.
    pub fn check_retries_ended(self, all: &[Dropped]) -> Result<()> {
        let now_ms = self.cluster().cluster_ms();
        let is_needed = |it: &&Dropped| it.grace_ms_min > GRACE_MS_MIN && !it.is_settled(now_ms);
        let Some(needed) = all.iter().find(is_needed) else { return Ok(()) };
        let message = format!(
            "{} was replaced less than a minute ago, and recognises the writes that drivers may \
             still retry; wait, or force the purge if nobody was writing to it",
            needed.namespace
        );
        Err(DocumentError::failed(Code::CONFLICTING_OPERATION_IN_PROGRESS, message))
    }

    /// Deletes dropped collections for good, each once no transaction needs it. Fails if that
    /// cannot be established for one of them, unless `force` is set.
    ///
    /// With `force`, a transaction that was committing at a lost shard can be applied in part.
    pub async fn purge(self, all: &[Dropped], force: bool) -> Result<()> {
        let rt = &self.router.rt;
        let is_unused = async |it: &Dropped| -> Result<bool> {
            let ended = self.shards().at_shards(it.target.shards(), &AwaitTransactions);
            Ok(matches!(timeout(rt, TRANSACTIONS_END_WITHIN, ended).await, Ok(Ok(_))) || force)
        };
        let mut kept = None;
        for some in all.chunks(DROPS_PER_CHANGE_MAX) {
            let verdicts = try_join_all(rt, some.iter().map(is_unused)).await?;
            let (unused, used): (Vec<_>, Vec<_>) = some.iter().zip(verdicts).partition(|it| it.1);
            kept = kept.or(used.first().map(|it| &it.0.namespace));
            if !unused.is_empty() {
                let ids = unused.iter().map(|it| it.0.id()).collect();
                self.metadata().change(CollectionChange::Purge(ids)).await?;
            }
        }
        let Some(name) = kept else { return Ok(()) };
        let message = format!(
            "{name} is kept: a shard of it has no leader, or a transaction that waits for another \
             node; start the missing nodes, or force the purge if they are lost"
        );
        Err(DocumentError::failed(Code::CONFLICTING_OPERATION_IN_PROGRESS, message))
    }

    fn known_dropped(self) -> Vec<Dropped> {
        let (catalog, grace) = (self.router.catalog.borrow(), self.router.config.drop_grace);
        catalog
            .collections_of(DROPPED, None)
            .filter_map(|it| Dropped::of(it.0, &catalog, grace))
            .collect()
    }

    /// Returns the collections that this node should purge now.
    async fn due_for_purge(self) -> Vec<Dropped> {
        let mut all = self.known_dropped();
        if all.is_empty() || self.cluster().is_catching_up() {
            return Vec::new();
        }
        let (disk, now_ms) = (self.cluster().disk_space().await, self.cluster().cluster_ms());
        let spare_bytes = SPARE_BYTES_MAX.min(disk.total_bytes / 10);
        let is_short = disk.is_full || disk.free_bytes < disk.reserve_bytes + spare_bytes;
        let decides = self.cluster().leader_of(META_GROUP).is_none_or(|it| it == self.this_node());
        let expiry_ms = self.cluster().expiry_ms();
        let mut shards: usize = all.iter().map(|it| it.target.shards().len()).sum();
        all.retain(|it| {
            let is_due = shards > SHARDS_MAX || expiry_ms.is_some_and(|ms| it.kept_until_ms <= ms);
            shards -= it.target.shards().len();
            it.is_settled(now_ms) && (is_short || (decides && is_due))
        });
        all
    }
}

/// Starts the task that purges dropped collections. Call it on one core of the node.
pub(crate) fn start_purging(router: &Rc<Router>) {
    let (rt, weak) = (router.rt.clone(), Rc::downgrade(router));
    router.rt.spawn("purge collections", SchedulingClass::Background, async move {
        let (caller, mut has_warned) = (Caller::default(), false);
        loop {
            rt.sleep(INTERVAL).await;
            let Some(router) = weak.upgrade().filter(|it| !it.cluster().is_stopping()) else {
                return;
            };
            let documents = Namespaces::new(&router, &caller);
            let purged = documents.purge(&documents.due_for_purge().await, false).await;
            if let Some(error) = purged.as_ref().err().filter(|_| !has_warned) {
                tracing::warn!(%error, "failed to purge a dropped collection, will retry");
            }
            has_warned = purged.is_err();
        }
    });
}
