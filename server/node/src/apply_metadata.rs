//! Applies metadata that core 0 has made durable to a core's catalog, logs and routing tables.

use crate::{
    core::{Core, PartitionRoute, Route},
    partition::Partition,
};
use millpond_coordinator::TopicView;
use millpond_log::{GroupConfig, Log, LogError, Lsn};
use millpond_metadata::{
    catalog::{Catalog, Effect, Hosting, LogDirId, META_GROUP, Topic, TopicSettings},
    keyed::{BadRecord, Record},
};
use millpond_raft::Membership;
use millpond_runtime::{GroupId, NodeId, Rt, SchedulingClass};
use std::{collections::BTreeMap, rc::Rc, sync::Arc};

/// Failure to apply metadata. The node halts, because its state would diverge from the committed
/// metadata.
#[derive(Debug, thiserror::Error)]
pub enum ApplyError {
    /// A record cannot be read.
    #[error(transparent)]
    Record(#[from] BadRecord),
    /// A log operation failed.
    #[error(transparent)]
    Log(#[from] LogError),
}

impl<R: Rt> Core<R> {
    /// Applies durable `__meta` records to this core's catalog and logs. `topics` lists the
    /// affected topics.
    pub async fn apply_metadata(
        self: &Rc<Self>,
        records: &[Record],
        topics: &[String],
    ) -> Result<(), ApplyError> {
        let mut effects = Vec::new();
        {
            let mut catalog = self.catalog.borrow_mut();
            for record in records {
                effects.extend(catalog.apply(&record.key, record.value.as_deref())?);
            }
        }
        self.apply_effects(effects).await?;
        for topic in topics {
            self.refresh(topic);
        }
        if !topics.is_empty() {
            self.coordinators_behind.set(true);
        }
        Ok(())
    }

    /// Replaces the whole catalog and reconciles this core's logs with it.
    pub async fn install(self: &Rc<Self>, catalog: Catalog) -> Result<(), ApplyError> {
        self.quotas.borrow_mut().set_all(catalog.quotas());
        let mut effects = Vec::new();
        for (log_dir, log) in &self.logs {
            effects.extend(catalog.reconcile(self.identity.node_id, *log_dir, &log.groups()));
        }
        if self.is_member() {
            // The catalog may be stale, so unknown groups may still belong here: see
            // `Core::drop_orphans`.
            effects.retain(|effect| !matches!(effect, Effect::Drop(..)));
        }
        let mut topics: Vec<String> = catalog.topics().map(|t| t.name.clone()).collect();
        topics.extend(self.catalog.borrow().topics().map(|t| t.name.clone()));
        *self.catalog.borrow_mut() = catalog;
        self.apply_effects(effects).await?;
        self.refresh_peers();
        topics.iter().for_each(|topic| self.refresh(topic));
        self.coordinators_behind.set(true);
        Ok(())
    }

    /// Whether this node is in, or is joining, a multi-node cluster, so that its catalog is
    /// replicated.
    #[must_use]
    pub fn is_member(&self) -> bool {
        // Only core 0 has the log of the catalog.
        let is_replicated = match self.logs.get(&LogDirId(0)) {
            Some(log) => log.is_replica(META_GROUP),
            None => self.catalog.borrow().was_ever_multi_node(),
        };
        is_replicated || !self.is_founder()
    }

    /// Drops groups that are not assigned to this node. Call only once the catalog has caught up.
    pub async fn drop_orphans(self: &Rc<Self>) -> Result<(), ApplyError> {
        let mut effects = Vec::new();
        for (log_dir, log) in &self.logs {
            effects.extend(self.catalog.borrow().reconcile(
                self.identity.node_id,
                *log_dir,
                &log.groups(),
            ));
        }
        effects.retain(|effect| matches!(effect, Effect::Drop(_, group) if *group != META_GROUP));
        self.apply_effects(effects).await
    }

    /// Creates, alters and drops groups in this core's log directories and waits until the changes
    /// are synced.
    async fn apply_effects(self: &Rc<Self>, effects: Vec<Effect>) -> Result<(), ApplyError> {
        let mut waits: BTreeMap<u16, (Log<R>, Lsn)> = BTreeMap::new();
        for effect in effects {
            let log_dir = match &effect {
                Effect::Create(log_dir, ..)
                | Effect::Alter(log_dir, ..)
                | Effect::Drop(log_dir, _) => *log_dir,
                Effect::Quota(entity, quota) => {
                    self.quotas.borrow_mut().set(entity, *quota);
                    continue;
                }
                Effect::Nodes => {
                    self.refresh_peers();
                    continue;
                }
            };
            let Some(log) = self.logs.get(&log_dir) else { continue };
            let lsn = self.apply_effect(log, effect).await?;
            if let Some(lsn) = lsn {
                waits.insert(log_dir.0, (log.clone(), lsn));
            }
        }
        for (log, lsn) in waits.into_values() {
            log.synced(lsn).await?;
        }
        Ok(())
    }

    pub(crate) async fn apply_effect(
        &self,
        log: &Log<R>,
        effect: Effect,
    ) -> Result<Option<Lsn>, ApplyError> {
        loop {
            let done = match &effect {
                Effect::Create(log_dir, group, settings) => {
                    self.queue_reconcile(*group);
                    self.ensure_group(log, *log_dir, *group, settings).await
                }
                Effect::Alter(_, group, settings)
                    if log.config(*group).is_some_and(|is| is != GroupConfig::from(settings)) =>
                {
                    log.alter_group(*group, GroupConfig::from(settings)).map(Some)
                }
                Effect::Drop(log_dir, group) if log.state(*group).is_some() => {
                    self.drop_local_group(log, *log_dir, *group).map(Some)
                }
                _ => return Ok(None),
            };
            match done {
                // The change is already committed: retry until there is space.
                Err(
                    LogError::Full { .. } | LogError::DiskFull { .. } | LogError::Dropping { .. },
                ) => {
                    self.rt.sleep(std::time::Duration::from_millis(20)).await;
                }
                done => return Ok(done?),
            }
        }
    }

    /// Makes the local state of a group match the catalog: unreplicated, a replica, or absent.
    async fn ensure_group(
        &self,
        log: &Log<R>,
        log_dir: LogDirId,
        group: GroupId,
        settings: &TopicSettings,
    ) -> Result<Option<Lsn>, LogError> {
        let me = self.identity.node_id;
        let found = self
            .catalog
            .borrow()
            .partition_of(group)
            .map(|(topic, n)| topic.partitions[n as usize].clone());
        let (Some(partition), Some(driver)) = (found, self.drivers.get(&log_dir)) else {
            return Ok(None);
        };
        let config = GroupConfig::from(settings);
        let there = log.state(group).is_some();
        match (partition.hosting_on(me), &partition.replicas) {
            // Keep the metadata log: a new node replays records from before it was assigned a
            // replica.
            (Hosting::Elsewhere, _) if there && group != META_GROUP => {
                self.drop_local_group(log, log_dir, group).map(Some)
            }
            (Hosting::Unreplicated, _) if !there => log.create_group(group, config).map(Some),
            (Hosting::Replica(id), Some(replicas)) => {
                let first = replicas.first.iter().map(|r| (r.id, NodeId(r.node))).collect();
                let members = Membership::first(id, first);
                tracing::debug!(
                    group = group.0,
                    replica = id,
                    log_dir = log_dir.0,
                    new = !there,
                    "opening local replica"
                );
                if !there {
                    driver.create(group, config, &members)?;
                } else if !log.is_replica(group) {
                    driver.adopt(group, &members).await?;
                } else if group != META_GROUP
                    && driver.stored_replica_id(group).is_some_and(|old| old < id)
                {
                    // This node missed a rebuild of the replica, or its removal and reassignment.
                    driver.retire(group, format!("superseded by replica {id}"));
                } else if driver.status(group).is_none() && driver.broken(group).is_none() {
                    driver
                        .open(group)
                        .map_err(|e| LogError::Replica { group, what: e.to_string() })?;
                }
                Ok(None)
            }
            _ => Ok(None),
        }
    }

    /// Closes and drops a local group.
    fn drop_local_group(
        &self,
        log: &Log<R>,
        log_dir: LogDirId,
        group: GroupId,
    ) -> Result<Lsn, LogError> {
        tracing::debug!(group = group.0, log_dir = log_dir.0, "dropping local group");
        if let Some(driver) = self.drivers.get(&log_dir) {
            driver.close(group);
        }
        log.drop_group(group)
    }

    /// Rebuilds the routing entry of one topic from the catalog.
    pub(crate) fn refresh(&self, name: &str) {
        let catalog = self.catalog.borrow();
        let topic = catalog.topic(name);
        let before = self.routes.borrow_mut().remove(name);
        let route = topic.map(|topic| self.route_to(topic));
        for place in
            before.iter().flat_map(|before| &before.partitions).filter(|place| place.here.is_some())
        {
            let kept = route.as_ref().is_some_and(|r| {
                r.partitions.iter().any(|p| p.group == place.group && p.here.is_some())
            });
            let gone = if kept { None } else { self.partitions.borrow_mut().remove(&place.group) };
            if let Some(gone) = gone {
                gone.wake();
            }
        }
        if let Some(route) = route {
            self.routes.borrow_mut().insert(name.to_owned(), Rc::new(route));
        }
    }

    fn route_to(&self, topic: &Topic) -> Route<R> {
        let mut partitions = self.partitions.borrow_mut();
        let places = topic.partitions.iter().map(|p| {
            let known = |log: &Log<R>| p.group == META_GROUP && log.state(META_GROUP).is_some();
            let is_local = p.hosting_on(self.identity.node_id) != Hosting::Elsewhere
                || self.logs.get(&p.log_dir).is_some_and(known);
            let here = self
                .logs
                .get(&p.log_dir)
                .filter(|_| is_local)
                .zip(self.drivers.get(&p.log_dir))
                .map(|(log, driver)| {
                    let make = || {
                        Rc::new(Partition::new(
                            p.group,
                            log.clone(),
                            driver.clone(),
                            &topic.settings,
                        ))
                    };
                    let partition = partitions.entry(p.group).or_insert_with(make);
                    partition.set(&topic.settings);
                    Rc::clone(partition)
                });
            let lacks_replicas = topic.settings.insync_min > p.replication();
            PartitionRoute {
                group: p.group,
                core: self.owner(p.log_dir),
                is_local,
                here,
                lacks_replicas,
            }
        });
        Route {
            internal: topic.internal,
            accepts: (&topic.settings).into(),
            partitions: places.collect(),
        }
    }

    /// Passes pending topic changes to this core's coordinators.
    pub(crate) fn update_coordinators(self: &Rc<Self>) {
        if !self.coordinators_behind.replace(false) {
            return;
        }
        let views: BTreeMap<Arc<str>, TopicView> = self
            .catalog
            .borrow()
            .topics()
            .filter(|t| !t.internal)
            .map(|t| {
                (
                    Arc::from(t.name.as_str()),
                    TopicView { topic_id: t.topic_id, partitions: t.partitions.len() as u32 },
                )
            })
            .collect();
        let handles: Vec<_> =
            self.coordinators.borrow().iter().map(|(n, c)| (*n, Rc::clone(c))).collect();
        for (partition, handle) in handles {
            let tombstones = handle.coordinator.borrow_mut().set_topics(views.clone());
            if !tombstones.is_empty() {
                let core = Rc::clone(self);
                self.rt.spawn("delete stale offsets", SchedulingClass::Background, async move {
                    core.delete_stale_offsets(partition, tombstones).await
                });
            }
        }
    }
}
