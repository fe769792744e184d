//! Catalog changes.
//!
//! Changes are serialized on core 0 of the node that leads the meta group, or of a single node.
//! Each is planned, appended to `__meta` as one batch and applied once durable. The response is
//! sent after all cores of that node have applied it. Every node, including the leader, applies
//! `__meta` record by record. Startup completes a change that a crash interrupted.

use crate::{
    config::MEMORY_PER_CORE_MIN,
    core::Core,
    internal_topic::{append_records, await_capacity},
    shared::Stage,
};
use millpond_log::DiskUse;
use millpond_metadata::{
    catalog::Balancing,
    catalog::{
        AccessChange, AccountChange, Arrival, BackupChange, CatalogError, CollectionChange,
        DiskGeneration, LogDirId, META_GROUP, Node, NodeState, Plan, Rename, Replica, ShardChange,
        ShardStep, Topic, cluster::REPLICATION_DEFAULT, regions::Vote,
    },
};
use millpond_partition::{
    CAPACITY_WAIT, Partition,
    failure::{internal, not_owner},
};
use millpond_runtime::{CoreId, GroupId, Rt, Term, rt::timeout};
use millpond_shard::CommitTime;
use millpond_wire::messages::{
    AlterAcls, AlterQuota, AlterTopic, AlterUser, Code, CreateTopic, DeleteTopic, Failure,
    RebalanceReply,
};
use std::{collections::BTreeMap, rc::Rc};

// Memory of an idle collection: on every core, and on the core that has its log or its replica.
const CATALOG_BYTES: usize = 1 << 10;
const UNREPLICATED_BYTES: usize = 3 << 10;
const REPLICA_BYTES: usize = 8 << 10;
// Memory of each further partition of a topic: on the node, and on every core.
const PLACEMENT_BYTES: usize = 200;
const ROUTE_BYTES: usize = 32;

/// A change of the catalog.
#[derive(Clone, Debug)]
pub enum Change {
    /// Create a topic.
    Create(CreateTopic),
    /// Alter a topic.
    Alter(AlterTopic),
    /// Delete a topic.
    Delete(DeleteTopic),
    /// Create, drop or rename collections.
    Collection(CollectionChange),
    /// Take a step of a handover, or move a shard.
    Shards(ShardChange),
    /// Respond to a message of the agreement among regions.
    Vote(Box<Vote>),
    /// Create or update this region's copy of a replicated topic.
    Copy(String),
    /// Set a quota.
    Quota(AlterQuota),
    /// Alter a user's credentials.
    User(AlterUser),
    /// Create, change or delete users together with their roles.
    Account(AccountChange),
    /// Add and remove ACLs.
    Acls(AlterAcls),
    /// Take over the users and ACLs of other regions.
    Access(AccessChange),
    /// Register a new node, or update the address of the node with the given id.
    Node(Option<u64>, Node),
    /// Record later disk generations of running nodes.
    Generations(BTreeMap<u64, DiskGeneration>),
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
    /// Replace the settings of the balancer.
    Balancing(Balancing),
    /// Make a node a member of a zone, or not.
    Zone(String, u64, bool),
    /// Change the backup or a restore.
    Backup(Box<BackupChange>),
    /// Raise the cluster version.
    FinalizeUpgrade,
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

impl Core {
    /// Makes a change, from any core. Refused where another node leads the meta group.
    pub async fn change(self: &Rc<Self>, change: Change) -> Result<Changed, Failure> {
        self.at(CoreId(0), move |core| async move { core.change_here(change).await }).await?
    }

    async fn change_here(self: &Rc<Self>, mut change: Change) -> Result<Changed, Failure> {
        if let Change::Delete(request) = &mut change
            && let Some(topic_id) = self.catalog.replicated_id(request)
        {
            self.ensure_meta_leader().await?;
            // The regions may delete this copy too.
            request.if_exists |= self.home.delete(self, topic_id).await?;
        }
        let is_dropped =
            |id: &u64| self.catalog.borrow().topic_by_id(*id).is_some_and(Topic::is_dropped);
        let save = async || {
            self.ensure_meta_leader().await?;
            self.backup.await_cut(&self.rt).await;
            Ok::<_, Failure>(())
        };
        match &change {
            Change::Delete(_) if self.backup.is_on() => save().await?,
            Change::Collection(CollectionChange::Purge(ids))
                if self.backup.is_on() && ids.iter().any(is_dropped) =>
            {
                save().await?;
            }
            // A restore must not find a collection gone before its last change.
            Change::Collection(
                CollectionChange::Drop { time, .. }
                | CollectionChange::Replace { time, .. }
                | CollectionChange::Rename(Rename { time, .. }),
            )
            | Change::Shards(ShardChange { step: ShardStep::Commit { time, .. }, .. }) => {
                self.observe_cluster_time(CommitTime(*time))
            }
            _ => {}
        }
        let guard = self.meta_log.lock().await;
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
            && self.log_dirs.votes_on_catalog(*id)
        {
            let message = format!("node {id} still votes on changes of the catalog");
            return Err(Failure::new(Code::Unavailable, message, "retry").retry_after(100));
        }
        (done.topic, done.changed) = (plan.topic.clone(), plan.changes());
        if let (Change::Create(request), Some(topic)) = (&change, &plan.topic) {
            // An earlier attempt of this request may have created the topic and lost its response.
            done.changed |= topic.was_created_by(request.attempt) && !request.dry_run;
        }
        if let (Change::Alter(_), Some(new)) = (&change, &plan.topic) {
            let differs = |old: &Topic| *new != Topic { altered: new.altered, ..old.clone() };
            done.changed = self.catalog.borrow().topic(&new.name).is_some_and(differs);
        }
        if !dry {
            self.commit_plan(plan, term).await?;
        }
        drop(guard);
        let is_definition =
            matches!(change, Change::Create(_) | Change::Alter(_) | Change::Collection(_));
        if let Some(topic) =
            done.topic.as_ref().filter(|_| is_definition && self.this_region().is_some())
        {
            self.home.await_published(self, topic.clone(), done.changed).await?;
        }
        Ok(done)
    }

    /// Checks that this node leads the meta group and waits until its catalog is up to date.
    /// Returns the term in which changes can be planned.
    pub async fn ensure_meta_leader(self: &Rc<Self>) -> Result<Term, Failure> {
        let meta = self.meta()?;
        let term = meta.serves()?;
        let end = meta.state()?.high_watermark;
        self.meta_log.wait_applied(end, &self.lifecycle).await?;
        Ok(term)
    }

    fn meta(&self) -> Result<Rc<Partition>, Failure> {
        self.partition(META_GROUP).ok_or_else(|| internal("the catalog does not live on core 0"))
    }

    fn plan(&self, change: &Change, done: &mut Changed) -> Result<Plan, CatalogError> {
        let catalog = self.catalog.borrow();
        let log_dirs = catalog.log_dirs(self.identity.log_dirs);
        let plan_copy = |name: &str| {
            catalog.plan_copy(name, self.config.topics.replication.unwrap_or(0), log_dirs)
        };
        let plan = match change {
            Change::Vote(vote) => Ok(catalog.plan_vote(self.identity.cluster_id, vote)),
            Change::Copy(name) => plan_copy(name),
            // A client that creates it implicitly must not take the name of a replicated topic.
            Change::Create(c) if catalog.lacks_copy(&c.name) => return plan_copy(&c.name),
            Change::Collection(CollectionChange::Create(new))
                if catalog.lacks_copy(&new.namespace.topic()) =>
            {
                return plan_copy(&new.namespace.topic());
            }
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
            Change::Collection(c) => {
                if let CollectionChange::Create(new) = c
                    && catalog.collection(&new.namespace).is_none()
                {
                    let further = new.partitions().saturating_sub(1) as usize;
                    self.check_memory_for_collection(catalog.partitions() + further)?;
                }
                catalog.plan_collection(c, self.config.topics.replication.unwrap_or(0), log_dirs)
            }
            Change::Shards(c) => {
                let mut change = c.clone();
                match &mut change.step {
                    ShardStep::Plan(plan) => {
                        self.check_memory_for_collection(catalog.partitions() + plan.targets.len())?
                    }
                    ShardStep::Commit { time, .. } => *time = self.cluster_time().0.max(*time),
                    _ => {}
                }
                catalog.plan_shards(&change, log_dirs)
            }
            Change::Backup(c) => {
                catalog.plan_backup(c, self.config.topics.replication.unwrap_or(0), log_dirs)
            }
            Change::Balancing(c) => catalog.plan_balancing(c),
            Change::Zone(zone, node, is_member) => catalog.plan_zone(zone, *node, *is_member),
            Change::Quota(c) => catalog.plan_quota(c),
            Change::User(c) => catalog.plan_user(c),
            Change::Account(c) => catalog.plan_account(c),
            Change::Acls(c) => catalog.plan_acls(c),
            Change::Access(c) => return catalog.plan_access(c),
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
            Change::Generations(all) => Ok(catalog.plan_generations(all)),
            Change::NodeState(id, state) => catalog.plan_node_state(*id, *state),
            Change::NodeGone(id) => catalog.plan_node_removal(*id),
            Change::Moved(moved) => Ok(catalog.plan_moved(moved)),
            Change::Rebuild(broken) => Ok(catalog.plan_rebuild(broken)),
            Change::FinalizeUpgrade => catalog.plan_finalize(),
            Change::Heal => Ok(catalog.plan_heal()),
            Change::Rebalance(_) => {
                let (plan, moves) = catalog.plan_rebalance();
                done.moves = Some(moves);
                Ok(plan)
            }
        }?;
        if matches!(change, Change::Alter(_) | Change::Delete(_) | Change::Collection(_)) {
            catalog.check_replicated(&plan)?;
        }
        let has_index = |it| millpond_router::options_of(it).contains_key("timeseries");
        let arrival = match change {
            Change::Collection(CollectionChange::Create(new))
                if new.sharding.is_some() || has_index(new) =>
            {
                Some(Arrival::WithIndexes)
            }
            Change::Collection(CollectionChange::Rename(_)) | Change::Backup(_) => {
                Some(Arrival::WithData)
            }
            Change::Collection(_) | Change::Create(_) => Some(Arrival::Empty),
            _ => None,
        };
        arrival.map(|arrival| catalog.check_new_names(&plan, arrival)).transpose()?;
        Ok(catalog.stamped(plan, self.record_ms()))
    }

    /// Refuses a new collection once the `count` partitions take half of the node's memory. Any
    /// insert can create one, so their number must be bounded by more than the catalog's limit.
    fn check_memory_for_collection(&self, count: usize) -> Result<(), CatalogError> {
        let (catalog, cores) = (self.catalog.borrow(), self.cores());
        let log_bytes = match catalog.nodes().count() {
            0 | 1 => UNREPLICATED_BYTES,
            nodes => REPLICA_BYTES * REPLICATION_DEFAULT / nodes.max(REPLICATION_DEFAULT),
        };
        let (first_bytes, further_bytes) =
            (log_bytes + CATALOG_BYTES * cores, log_bytes + PLACEMENT_BYTES + ROUTE_BYTES * cores);
        let further = count.saturating_sub(catalog.topic_count());
        let memory = self.config.memory_bytes.max(MEMORY_PER_CORE_MIN * cores) / 2;
        let max = further.min(memory / further_bytes)
            + memory.saturating_sub(further * further_bytes) / first_bytes;
        let what = "collections and partitions for this --memory";
        if count < max { Ok(()) } else { Err(CatalogError::Full { what, count, max }) }
    }

    /// Commits a plan made in `term` and waits until all local cores have applied it. The caller
    /// must hold the metadata log's lock.
    pub async fn commit_plan(self: &Rc<Self>, plan: Plan, term: Term) -> Result<(), Failure> {
        if !plan.changes() {
            return Ok(());
        }
        let meta = self.meta()?;
        // A full disk refuses new partitions. Other changes may be what frees its space.
        let mut groups = plan.topic.iter().flat_map(|topic| &topic.partitions).map(|it| it.group);
        let adds = groups.any(|group| self.catalog.borrow().partition_of(group).is_none());
        let disk = if adds { DiskUse::Normal } else { DiskUse::Reserve };
        let must_wait = !meta.log.has_capacity_for(disk);
        if must_wait && matches!(self.shared.stage(), Stage::Serving { .. }) {
            await_capacity(&self.rt, &meta.log, CAPACITY_WAIT).await;
        } else if must_wait {
            // Startup on a full disk frees space and cannot proceed without this change.
            let _ = timeout(&self.rt, CAPACITY_WAIT, meta.log.wait_for_capacity()).await;
        }
        if meta.serves()? != term {
            // Another leader may have changed the catalog since the plan was made.
            return Err(not_owner(None));
        }
        // A restore must find a handover before the first change of its targets, and after their copies.
        let changed_at = |topic: &Topic| Some(topic.shards()?.changed_at());
        let handover = plan.topic.as_ref().and_then(|new| {
            let before = changed_at(self.catalog.borrow().topic_by_id(new.topic_id)?)?;
            changed_at(new).filter(|time| *time > before)
        });
        let time_ms = handover.map_or_else(|| self.cluster_time(), CommitTime).ms();
        let mut pending = append_records(time_ms, &meta, &plan.records, disk)?;
        pending.wait_durable(&meta.log).await?;
        Ok(self
            .meta_log
            .wait_applied(pending.result().base_offset.plus(1), &self.lifecycle)
            .await?)
    }

    /// Waits until the local catalog includes every change acknowledged by any node before the
    /// call. Callable from any core.
    pub async fn catch_up(self: &Rc<Self>) -> Result<(), Failure> {
        self.at(CoreId(0), |core| async move {
            let (meta, began) = (core.meta()?, core.rt.mono());
            if meta.is_replica() {
                let driver = core
                    .log_dirs
                    .driver(LogDirId(0))
                    .ok_or_else(|| internal("log directory 0 is not owned by core 0"))?;
                let again = |e: millpond_raft::ReadError| {
                    Failure::new(Code::Unavailable, e.to_string(), "retry").retry_after(50)
                };
                driver.read_index(META_GROUP).await.map_err(again)?;
            }
            let end = meta.state()?.high_watermark;
            core.meta_log.wait_applied(end, &core.lifecycle).await?;
            core.shared.note_caught_up(began);
            Ok(())
        })
        .await?
    }
}
