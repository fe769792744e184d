//! Catalog changes.
//!
//! Changes are serialized on core 0 of the node that leads the meta group, or of a single node.
//! Each is planned, appended to `__meta` as one batch and applied once durable. The response is
//! sent after all cores of that node have applied it. Every node, including the leader, applies
//! `__meta` record by record. Startup completes a change that a crash interrupted.

use crate::{
    apply_metadata::ApplyError,
    await_capacity,
    core::Core,
    mesh::CoreStopped,
    not_owner,
    partition::{Partition, Pending},
    produce::CAPACITY_WAIT,
    shared::Stage,
    startup::load,
};
use millpond_batch::{Builder, Compression, Header, builder::NO_HEADERS};
use millpond_log::LogError;
use millpond_metadata::{
    catalog::{
        Catalog, CatalogError, LogDirId, META, META_GROUP, Node, NodeState, Plan, Replica, Topic,
    },
    keyed::Record,
};
use millpond_runtime::{CoreId, GroupId, Offset, Rt, SchedulingClass, Term, rt::timeout};
use millpond_wire::messages::{
    AlterAcls, AlterQuota, AlterTopic, AlterUser, Code, CreateTopic, DeleteTopic, Failure,
    InitProducerReply, RebalanceReply,
};
use std::{rc::Rc, time::Duration};
use tokio::sync::Notify;

/// Producer ids reserved at a time. Unused ids are lost in a crash, which is harmless with 2^63 of
/// them.
const PRODUCER_IDS: u64 = 1_000;
/// Unguessable bits of a producer id. A client that guessed another producer's id could consume its
/// sequence numbers or fence it.
const PRODUCER_ID_SECRET_BITS: u32 = 24;

/// Retry delay when the log has no capacity to persist the catalog's commit index.
const PERSIST_RETRY: Duration = Duration::from_millis(20);

/// A change of the catalog.
#[derive(Clone, Debug)]
pub enum Change {
    /// Create a topic.
    Create(CreateTopic),
    /// Alter a topic.
    Alter(AlterTopic),
    /// Delete a topic.
    Delete(DeleteTopic),
    /// Set a quota.
    Quota(AlterQuota),
    /// Alter a user's credentials.
    User(AlterUser),
    /// Add and remove ACLs.
    Acls(AlterAcls),
    /// Register a new node, or update the address of the node with the given id.
    Node(Option<u64>, Node),
    /// Register a node as the replacement of a lost one.
    Replace(u64, Node),
    /// Set a node's state.
    NodeState(u64, NodeState),
    /// Remove a node.
    NodeGone(u64),
    /// Record the current replicas of groups.
    Moved(Vec<(GroupId, Vec<Replica>)>),
    /// Rebuild failed replicas.
    Rebuild(Vec<(GroupId, Replica)>),
    /// Repair the target replica assignments.
    Heal,
    /// Spread replicas and leaders evenly; `true` for a dry run.
    Rebalance(bool),
}

/// Result of a catalog change.
#[derive(Clone, Debug, Default)]
pub struct Changed {
    /// The affected topic after the change, if it still exists.
    pub topic: Option<Topic>,
    /// Whether anything changed.
    pub changed: bool,
    /// The affected node, or 0.
    pub node: u64,
    /// The moves of a rebalance.
    pub moves: Option<RebalanceReply>,
}

fn internal(what: impl std::fmt::Display) -> Failure {
    Failure::new(Code::Internal, what.to_string(), "see the server's log")
}

/// Appends `records` to an internal partition as one batch and returns the pending append. Fails if
/// the log has no capacity.
pub(crate) fn append_records<R: Rt>(
    rt: &R,
    partition: &Partition<R>,
    records: &[Record],
) -> Result<Pending, Failure> {
    let now_ms = rt.wall_ms();
    let mut builder = Builder::new(Compression::None, 1024);
    for record in records {
        builder.append(now_ms, Some(&record.key), record.value.as_deref(), NO_HEADERS);
    }
    let batch = builder.build(None).map_err(internal)?;
    let header = Header::parse(&batch).map_err(internal)?;
    partition.append(batch, header, now_ms)
}

impl<R: Rt> Core<R> {
    /// Makes a change, from any core. Refused where another node leads the meta group.
    pub async fn change(self: &Rc<Self>, change: Change) -> Result<Changed, Failure> {
        self.at(CoreId(0), move |core| async move { core.change_here(change).await }).await?
    }

    async fn change_here(self: &Rc<Self>, change: Change) -> Result<Changed, Failure> {
        let _guard = self.meta_lock.lock().await;
        let term = self.ensure_meta_leader().await?;
        let mut done = Changed::default();
        let planned = self.plan(&change, &mut done).map_err(|e| e.failure());
        let dry = matches!(
            &change,
            Change::Create(CreateTopic { dry_run: true, .. }) | Change::Rebalance(true)
        );
        if dry || !planned.as_ref().is_ok_and(Plan::changes) {
            // No write will detect a newer leader of the meta group, so confirm leadership
            // explicitly.
            self.meta()?.confirm_in(term).await?;
        }
        let plan = planned?;
        if let Change::NodeGone(id) = &change
            && self.votes_on_catalog(*id)
        {
            let message = format!("node {id} still votes on changes of the catalog");
            return Err(Failure::new(Code::Unavailable, message, "retry").retry_after(100));
        }
        (done.topic, done.changed) = (plan.topic.clone(), plan.changes());
        if let (Change::Create(request), Some(topic)) = (&change, &plan.topic) {
            // An earlier attempt of this request may have created the topic and lost its response.
            done.changed |= topic.was_created_by(request.attempt) && !request.dry_run;
        }
        if !dry {
            self.commit_plan(plan, term).await?;
        }
        Ok(done)
    }

    /// Checks that this node leads the meta group and waits until its catalog is up to date.
    /// Returns the term in which changes can be planned.
    pub async fn ensure_meta_leader(self: &Rc<Self>) -> Result<Term, Failure> {
        let meta = self.meta()?;
        let term = meta.serves()?;
        let end = meta.state()?.high_watermark;
        self.wait_meta_applied(end).await?;
        Ok(term)
    }

    fn meta(&self) -> Result<Rc<Partition<R>>, Failure> {
        self.partition(META_GROUP).ok_or_else(|| internal("the catalog does not live on core 0"))
    }

    fn plan(&self, change: &Change, done: &mut Changed) -> Result<Plan, CatalogError> {
        let catalog = self.catalog.borrow();
        let log_dirs = catalog.log_dirs(self.log_dirs());
        match change {
            Change::Create(c) => {
                let mut c = c.clone();
                if c.partitions == 0 {
                    c.partitions = self.config.topics.partitions;
                }
                if c.replication == 0 {
                    c.replication = self.config.topics.replication.unwrap_or(0);
                }
                catalog.plan_create(&c, log_dirs)
            }
            Change::Alter(c) => catalog.plan_alter(c, log_dirs),
            Change::Delete(c) => catalog.plan_delete(c),
            Change::Quota(c) => catalog.plan_quota(c),
            Change::User(c) => catalog.plan_user(c),
            Change::Acls(c) => catalog.plan_acls(c),
            Change::Node(id, at) => catalog.plan_node(*id, at.clone()).map(|(id, plan)| {
                done.node = id;
                plan
            }),
            Change::Replace(lost, at) => {
                catalog.plan_replacement(*lost, at.clone()).map(|(id, plan)| {
                    done.node = id;
                    plan
                })
            }
            Change::NodeState(id, state) => catalog.plan_node_state(*id, *state),
            Change::NodeGone(id) => catalog.plan_node_removal(*id),
            Change::Moved(moved) => Ok(catalog.plan_moved(moved)),
            Change::Rebuild(broken) => Ok(catalog.plan_rebuild(broken)),
            Change::Heal => Ok(catalog.plan_heal()),
            Change::Rebalance(_) => {
                let (plan, moves) = catalog.plan_rebalance();
                done.moves = Some(moves);
                Ok(plan)
            }
        }
    }

    /// Commits a plan made in `term` and waits until all local cores have applied it. The caller
    /// must hold `meta_lock`.
    pub async fn commit_plan(self: &Rc<Self>, plan: Plan, term: Term) -> Result<(), Failure> {
        if !plan.changes() {
            return Ok(());
        }
        let meta = self.meta()?;
        if matches!(self.shared.stage(), Stage::Serving { .. }) {
            await_capacity(&self.rt, &meta.log, CAPACITY_WAIT).await;
        } else if !meta.log.has_capacity() {
            // Startup on a full disk frees space and cannot proceed without this change.
            let _ = timeout(&self.rt, CAPACITY_WAIT, meta.log.wait_for_capacity()).await;
        }
        if meta.serves()? != term {
            // Another leader may have changed the catalog since the plan was made.
            return Err(not_owner(None));
        }
        let mut pending = append_records(&self.rt, &meta, &plan.records)?;
        pending.wait_durable(&meta.log).await?;
        self.wait_meta_applied(pending.base_offset.plus(1)).await
    }

    /// Waits until the metadata log is applied up to `offset`, exclusive. Core 0 only.
    async fn wait_meta_applied(&self, offset: Offset) -> Result<(), Failure> {
        loop {
            let mut applied = std::pin::pin!(self.meta_applied.notified());
            applied.as_mut().enable();
            if self.meta_next.get() >= offset {
                return Ok(());
            }
            if self.stopping.get() {
                return Err(CoreStopped.into());
            }
            applied.await;
        }
    }

    /// Waits until the local catalog includes every change acknowledged by any node before the
    /// call. Callable from any core.
    pub async fn catch_up(self: &Rc<Self>) -> Result<(), Failure> {
        self.at(CoreId(0), |core| async move {
            let meta = core.meta()?;
            if meta.is_replica() {
                let driver = core
                    .drivers
                    .get(&millpond_metadata::catalog::LogDirId(0))
                    .ok_or_else(|| internal("log directory 0 is not owned by core 0"))?;
                let again = |e: millpond_raft::ReadError| {
                    Failure::new(Code::Unavailable, e.to_string(), "retry").retry_after(50)
                };
                driver.read_index(META_GROUP).await.map_err(again)?;
            }
            let end = meta.state()?.high_watermark;
            core.wait_meta_applied(end).await
        })
        .await?
    }

    /// Starts applying the metadata log from `end`, up to which the catalog was loaded. Core 0
    /// only.
    pub fn start_meta_apply(self: &Rc<Self>, end: Offset) {
        self.meta_next.set(end);
        self.spawn_meta_apply();
    }

    /// Spawns the task that applies committed metadata on all local cores. Core 0 only.
    fn spawn_meta_apply(self: &Rc<Self>) {
        let core = Rc::clone(self);
        self.rt.spawn("apply metadata", SchedulingClass::Serve, async move {
            while !core.stopping.get() {
                let waiter = Rc::new(Notify::new());
                let Some(meta) = core.partition(META_GROUP) else { return };
                meta.wait_on(&waiter);
                let end = meta.state().map_or(Offset(0), |state| state.high_watermark);
                if core.cluster.meta_replaced.take() {
                    core.reload_catalog(&meta).await;
                } else if core.meta_next.get() < end {
                    core.apply_meta_until(&meta, end).await;
                } else if !core.stopping.get() {
                    waiter.notified().await;
                }
            }
        });
    }

    /// Persists the metadata log's commit index for the next startup. Returns false if the node is
    /// stopping or the catalog's replica has failed.
    async fn persist_meta_commit(&self) -> bool {
        let Some((driver, meta)) = self.drivers.get(&LogDirId(0)).zip(self.partition(META_GROUP))
        else {
            return true;
        };
        while meta.log.is_replica(META_GROUP) {
            match driver.persist_commit(META_GROUP).await {
                Ok(()) => return true,
                Err(LogError::Stopped { .. }) => return false,
                Err(_) if self.stopping.get() || driver.broken(META_GROUP).is_some() => {
                    return false;
                }
                // The change is already committed: retry until there is capacity or the replica has
                // restarted.
                Err(_) => self.rt.sleep(PERSIST_RETRY).await,
            }
        }
        true
    }

    /// Reloads the whole catalog after a snapshot has replaced its log. Snapshots carry no
    /// deletions, so groups that the new catalog lacks are dropped.
    async fn reload_catalog(self: &Rc<Self>, meta: &Partition<R>) {
        let mut catalog = Catalog::new();
        let read = load::keyed(&self.rt, &meta.log, META_GROUP, |key, value| {
            catalog.apply(key, value).map(drop)
        })
        .await;
        let end = match read {
            Ok(end) => end,
            Err(failed) => self.rt.halt(&format!("the catalog cannot be read: {failed}")),
        };
        for core in self.core_ids() {
            let catalog = catalog.clone();
            let begun = self.at(core, move |core| async move {
                let done = async {
                    core.install(catalog).await?;
                    core.drop_orphans().await
                };
                if let Err(error) = done.await {
                    core.halt_on_apply_error(&error);
                }
            });
            if begun.await.is_err() {
                // The node stops.
                return;
            }
        }
        self.meta_next.set(end);
        self.meta_applied.notify_waiters();
    }

    async fn apply_meta_until(self: &Rc<Self>, meta: &Partition<R>, end: Offset) {
        let mut records: Vec<Record> = Vec::new();
        let read = load::keyed_from(
            &self.rt,
            &meta.log,
            META_GROUP,
            (self.meta_next.get(), end),
            |key, value| {
                let owned = |bytes: &[u8]| bytes::Bytes::copy_from_slice(bytes);
                records.push(Record { key: owned(key), value: value.map(owned) });
                Ok(())
            },
        );
        if let Err(failed) = read.await {
            self.rt.halt(&format!("the catalog cannot be read: {failed}"));
        }
        let mut topics: Vec<String> = Vec::new();
        for record in &records {
            let key = String::from_utf8_lossy(&record.key);
            match key.strip_prefix("topic/") {
                Some(name) => topics.push(name.to_owned()),
                None if key.starts_with("node/") || key == "meta" => topics.push(META.to_owned()),
                None => {}
            }
        }
        // Applying may drop logs. A restart must not load an older catalog and recreate them.
        if !self.persist_meta_commit().await {
            return;
        }
        for core in self.core_ids() {
            let (records, topics) = (records.clone(), topics.clone());
            let applied = self.at(core, move |core| async move {
                if let Err(error) = core.apply_metadata(&records, &topics).await {
                    core.halt_on_apply_error(&error);
                }
            });
            if applied.await.is_err() {
                // The node stops.
                return;
            }
        }
        tracing::debug!(
            epoch = self.catalog.borrow().epoch(),
            records = records.len(),
            until = end.0,
            "applied metadata"
        );
        self.meta_next.set(end);
        self.meta_applied.notify_waiters();
    }

    /// Halts the node: a core that cannot apply metadata must not serve.
    fn halt_on_apply_error(&self, error: &ApplyError) {
        self.rt.halt(&format!("core {} failed to apply metadata: {error}", self.id()));
    }

    /// A fresh producer id, from any core.
    pub async fn init_producer(self: &Rc<Self>) -> Result<InitProducerReply, Failure> {
        self.at(CoreId(0), |core| async move { core.init_producer_here().await }).await?
    }

    async fn init_producer_here(self: &Rc<Self>) -> Result<InitProducerReply, Failure> {
        loop {
            if let Some(number) = self.producer_ids.borrow_mut().next() {
                let secret = self.config.fake_credentials.keyed_hash(&format!("producer {number}"))
                    >> (64 - PRODUCER_ID_SECRET_BITS);
                return Ok(InitProducerReply {
                    producer_id: number << PRODUCER_ID_SECRET_BITS | secret,
                    epoch: 0,
                });
            }
            let _guard = self.meta_lock.lock().await;
            if !self.producer_ids.borrow().is_empty() {
                continue;
            }
            let term = self.ensure_meta_leader().await?;
            let (ids, plan) = self.catalog.borrow().plan_producers(PRODUCER_IDS);
            self.commit_plan(plan, term).await?;
            *self.producer_ids.borrow_mut() = ids;
        }
    }
}
