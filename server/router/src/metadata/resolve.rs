//! Finds collections in the local catalog, which may be behind the cluster's.
//!
//! A collection is reported as missing only after the catalog has caught up. One that is found is
//! used only under a lease, which lasts for [`LEASE`] from the start of the last catch-up. A drop or
//! a rename is acknowledged once every node has applied it or has lost its lease.

use super::Metadata;
use crate::{
    collection::options_of,
    error::{DocumentError, Result},
    op::Caller,
    retry::Retries,
    target::Target,
};
use millpond_metadata::{
    catalog::DROPPED,
    catalog::{Collection, Hold, Holder, Namespace, is_hidden},
};
use millpond_query::Code;
use millpond_runtime::{Nanos, Rt, SchedulingClass, rt::timeout};
use millpond_shard::{CommitTime, ReadConcern, time::AHEAD_MS_MAX, transaction::write_conflict};
use std::{rc::Rc, sync::Arc, time::Duration};

/// Length of a lease on the catalog. It outlasts a usual election of the catalog's leader.
pub(super) const LEASE: Duration = Duration::from_secs(2);
/// Interval between renewals of a lease that is in use.
const RENEWAL_NS: Nanos = 250_000_000;
/// Collections listed between yields.
const LISTED_AT_ONCE: usize = 1024;

impl Metadata<'_> {
    /// Returns the collection of this name, if it exists.
    pub async fn collection(self, namespace: &Namespace) -> Result<Option<Arc<Collection>>> {
        Ok(self.resolve(namespace).await?.map(|target| target.collection))
    }

    /// Returns the names of the databases, in order. A database exists while it has a collection.
    pub async fn databases(self) -> Result<Vec<String>> {
        self.catch_up().await?;
        let catalog = self.router.catalog.borrow();
        let names = catalog.databases().map(|(name, _)| name);
        Ok(names.filter(|name| !is_hidden(name)).map(str::to_owned).collect())
    }

    /// Returns the collections of a database.
    pub async fn collections(self, database: &str) -> Result<Vec<Arc<Collection>>> {
        Ok(self.resolve_all(database).await?.into_iter().map(|target| target.collection).collect())
    }

    pub(crate) async fn resolve(self, namespace: &Namespace) -> Result<Option<Target>> {
        let mut found = self.use_lease().then(|| self.lookup(namespace)).flatten();
        if found.is_none() {
            self.catch_up().await?;
            found = self.lookup(namespace);
        }
        if let Some(transaction) = &self.caller.transaction {
            transaction.note_collection(namespace, found.as_ref().map(|it| it.topic_id))?;
            let (time, latest) = (transaction.snapshot_time(), self.latest_plausible_time());
            if self.router.catalog.borrow().holder_at(namespace, time.0, latest.0)
                != Holder::Present
                || self.router.renames.is_uncertain(namespace, time)
            {
                let why = format!("{namespace} was dropped or renamed since the transaction began");
                return Err(write_conflict(&why).into());
            }
        }
        Ok(found)
    }

    /// Returns the collection that a read sees under a name. For a snapshot, that may be one which
    /// has lost the name since.
    pub(crate) async fn resolve_for(
        self,
        namespace: &Namespace,
        concern: ReadConcern,
    ) -> Result<Option<Target>> {
        let mut present = self.resolve(namespace).await?;
        let ReadConcern::At(time) = concern else { return Ok(present) };
        // A vacant name has no shard that gives later times to its next writes. So the snapshot is
        // final only when all clocks have passed it.
        let skew_ms = if self.is_single_node() { 0 } else { AHEAD_MS_MAX };
        let passed = CommitTime::from_ms(time.ms() + skew_ms);
        if present.is_none()
            && self.caller.transaction.is_none()
            && passed.ms() >= self.cluster().cluster_ms()
        {
            self.pass(passed).await;
            present = self.resolve(namespace).await?;
        }
        if present.is_none() && self.was_view(namespace, time) {
            let message = format!("the view {namespace} was dropped after that time");
            return Err(DocumentError::failed(Code::SNAPSHOT_UNAVAILABLE, message));
        }
        if self.router.renames.is_uncertain(namespace, time) {
            let message = format!("{namespace} was being renamed at that time: read at another");
            return Err(DocumentError::failed(Code::SNAPSHOT_UNAVAILABLE, message));
        }
        let holder = match self.router.catalog.borrow().holder_at(
            namespace,
            time.0,
            self.latest_plausible_time().0,
        ) {
            Holder::Present => Ok(present),
            // An empty result would hide that its documents had another name.
            Holder::Vacant => {
                let message = format!("{namespace} got its name after that time: read the former");
                Err(DocumentError::failed(Code::SNAPSHOT_UNAVAILABLE, message))
            }
            Holder::Former(topic) => {
                Ok(Target::of(topic).map(|Target { topic_id, collection }| {
                    let former =
                        Collection { namespace: namespace.clone(), ..(*collection).clone() };
                    Target { topic_id, collection: Arc::new(former) }
                }))
            }
            Holder::Unknown => {
                let message =
                    format!("what {namespace} was at that time is purged or no longer known");
                Err(DocumentError::failed(Code::SNAPSHOT_TOO_OLD, message))
            }
        };
        holder?.map(|target| target.for_read(concern)).transpose()
    }

    /// Returns the collections of a database, in the order of their topics, without those that a
    /// restore still fills.
    pub async fn resolve_all(self, database: &str) -> Result<Vec<Target>> {
        self.catch_up().await?;
        let mut all: Vec<Target> = Vec::new();
        loop {
            let after = all.last().map(|last| last.collection.namespace.topic().into_owned());
            let before = all.len();
            {
                let catalog = self.router.catalog.borrow();
                let listed = catalog.collections_of(database, after.as_deref());
                let open = listed.filter(|(topic, _)| catalog.hold_of(topic) != Hold::Locked);
                for (topic, collection) in open.take(LISTED_AT_ONCE) {
                    all.push(Target {
                        topic_id: topic.topic_id,
                        collection: Arc::clone(collection),
                    });
                }
            }
            if all.len() < before + LISTED_AT_ONCE {
                return Ok(all);
            }
            self.router.rt.yield_if_needed().await;
        }
    }

    /// Fails if the collection that had this topic id was dropped or renamed.
    pub(crate) async fn check_exists(self, topic_id: u64) -> Result<()> {
        self.hold_lease().await?;
        let exists = self.router.catalog.borrow().topic_by_id(topic_id).is_some();
        if exists { Ok(()) } else { Err(DocumentError::collection_gone()) }
    }

    /// Waits until the local catalog has every drop and rename that was acknowledged.
    pub async fn hold_lease(self) -> Result<()> {
        if self.use_lease() { Ok(()) } else { self.catch_up().await }
    }

    /// Looks a collection up in the local catalog, however old that is.
    pub fn lookup(self, namespace: &Namespace) -> Option<Target> {
        Target::of(self.router.catalog.borrow().collection(namespace)?)
    }

    /// Waits until the local catalog has every change that was acknowledged before the call.
    pub async fn catch_up(self) -> Result<()> {
        if self.is_single_node() {
            return Ok(());
        }
        self.until_deadline(async {
            let mut retries = Retries::default();
            while let Err(why) = self.renew_lease().await {
                let why = format!("the cluster's metadata is unavailable: {why}");
                let error = DocumentError::Unavailable { why, maybe_applied: false };
                retries.pause(self.router, error).await?;
            }
            Ok(())
        })
        .await
    }

    fn is_single_node(self) -> bool {
        self.cluster().is_alone() && !self.cluster().is_catching_up()
    }

    /// Returns whether the lease is valid, and renews it in the background from time to time.
    fn use_lease(self) -> bool {
        if self.is_single_node() {
            return true;
        }
        let (router, now) = (self.router, self.router.rt.mono());
        if now >= router.lease_renewal.get()
            && let Some(began) = self.cluster().caught_up_at()
        {
            // One renewal serves all cores of the node.
            router.lease_end.update(|known| known.max(began + LEASE.as_nanos() as Nanos));
            router.lease_renewal.update(|due| due.max(began + RENEWAL_NS));
        }
        let is_valid = now < router.lease_end.get();
        if is_valid && now >= router.lease_renewal.get() {
            router.lease_renewal.set(now + RENEWAL_NS);
            let router = Rc::clone(self.router);
            self.router.rt.spawn("renew catalog lease", SchedulingClass::Serve, async move {
                // Once the lease has ended, commands renew it and report the failure.
                let _ = Metadata::new(&router, &Caller::default()).renew_lease().await;
            });
        }
        is_valid
    }

    async fn renew_lease(self) -> Result<(), String> {
        let end = self.router.rt.mono() + LEASE.as_nanos() as Nanos;
        let caught_up = timeout(&self.router.rt, LEASE, self.cluster().catch_up()).await;
        caught_up.map_err(|late| late.to_string())?.map_err(|failure| failure.message)?;
        self.router.lease_end.update(|known| known.max(end));
        Ok(())
    }

    /// Whether a view with this name was dropped after `time`. Views have no departures.
    pub(super) fn was_view(self, name: &Namespace, time: CommitTime) -> bool {
        let catalog = self.router.catalog.borrow();
        catalog.collections_of(DROPPED, None).any(|(topic, collection)| {
            topic.renamed.as_ref().is_some_and(|it| it.time >= time.0 && it.from == *name)
                && options_of(collection).contains_key("viewOn")
        })
    }

    /// Whether a collection has the name by which it was found, in the local catalog.
    pub(crate) fn still_has_name(self, target: &Target) -> bool {
        self.router.catalog.borrow().topic_by_id(target.topic_id).is_some()
    }
}
