//! Applies metadata that core 0 has made durable to a core's catalog, logs and routing tables.

mod task;

use crate::{config::group_config, core::Core};
use millpond_log::{Log, LogError, Lsn};
use millpond_metadata::{
    catalog::{Catalog, Effect, Hosting, LogDirId, META_GROUP, Node, TopicSettings},
    keyed::{BadRecord, Record},
};
use millpond_raft::Membership;
use millpond_runtime::{GroupId, NodeId, Rt};
use millpond_shard::CommitTime;
use std::{collections::BTreeMap, rc::Rc};

/// Failure to apply metadata. The node halts, because its state would diverge from the committed
/// metadata.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ApplyError {
    /// A record cannot be read.
    #[error(transparent)]
    Record(#[from] BadRecord),
    /// A log operation failed.
    #[error(transparent)]
    Log(#[from] LogError),
}

impl Core {
    /// Applies durable `__meta` records to this core's catalog and logs. `topics` lists the
    /// affected topics.
    pub(crate) async fn apply_metadata(
        self: &Rc<Self>,
        records: &[Record],
        topics: &[String],
    ) -> Result<(), ApplyError> {
        let effects = self.noting_names(topics, || self.catalog.apply(records))?;
        let mut replicated = Vec::new();
        if effects.contains(&Effect::Regions) {
            replicated = self.partitions.replicated_topics();
            replicated.extend(self.catalog.borrow().regions().map.streams.keys().cloned());
            replicated.extend(millpond_metadata::catalog::COMPANION_LOGS.map(String::from));
        }
        let mut restored = Vec::new();
        if effects.contains(&Effect::Backup) {
            self.follow_backup();
            let catalog = self.catalog.borrow();
            restored.extend(
                catalog.topics().filter(|it| it.restored_by != 0).map(|it| it.name.clone()),
            );
        }
        self.apply_effects(effects).await?;
        for topic in topics.iter().chain(&replicated).chain(&restored) {
            self.refresh_route(topic);
            // Snapshots and transactions that begin from now on use the shards that serve.
            let changed_at =
                self.catalog.borrow().topic(topic).and_then(|it| Some(it.shards()?.changed_at()));
            changed_at.into_iter().for_each(|time| self.observe_cluster_time(CommitTime(time)));
        }
        self.coordinators.note_changed(topics);
        self.home.metadata_applied(self);
        Ok(())
    }

    /// Pins the logs and notes arrivals, if the catalog has a backup.
    fn follow_backup(&self) {
        let is_on = self.catalog.borrow().backup().is_some();
        self.backup.set_on(is_on);
        self.log_dirs.logs().for_each(|log| log.set_pinning(is_on));
    }

    /// Changes the catalog, and notes which of `names` lose their topic or cease to be vacant.
    fn noting_names<T>(&self, names: &[String], change: impl FnOnce() -> T) -> T {
        let id_of = |name: &String| {
            self.catalog.borrow().topic(name).filter(|it| !it.is_hidden()).map(|it| it.topic_id)
        };
        let before = Vec::from_iter(names.iter().map(id_of));
        let (result, now) = (change(), self.cluster_time());
        for (name, before) in names.iter().zip(before).filter(|(name, id)| id_of(name) != *id) {
            if let Some(topic_id) = before {
                self.router.note_deletion(name, topic_id);
            } else if self
                .catalog
                .borrow()
                .topic(name)
                .is_some_and(|it| self.router.note_naming(it, now))
            {
                self.shards.resources().clock.observe(now.next(), self.cluster_ms());
            }
        }
        result
    }

    /// Replaces the whole catalog and reconciles this core's logs with it.
    pub(crate) async fn install(self: &Rc<Self>, catalog: Catalog) -> Result<(), ApplyError> {
        self.quotas.borrow_mut().set_all(catalog.quotas());
        let mut effects = Vec::new();
        for (log_dir, log, _) in self.log_dirs.iter() {
            effects.extend(catalog.reconcile(self.identity.node_id, log_dir, &log.groups()));
        }
        if self.is_member() {
            // The catalog may be stale, so unknown groups may still belong here: see
            // `Core::drop_orphans`.
            effects.retain(|effect| !matches!(effect, Effect::Drop(..)));
        }
        let mut topics: Vec<String> = catalog.topics().map(|t| t.name.clone()).collect();
        topics.extend(self.catalog.borrow().topics().map(|t| t.name.clone()));
        self.noting_names(&topics, || self.catalog.replace(catalog));
        self.follow_backup();
        self.apply_effects(effects).await?;
        self.refresh_peers();
        topics.iter().for_each(|topic| self.refresh_route(topic));
        self.coordinators.note_topics_changed();
        self.home.metadata_applied(self);
        Ok(())
    }

    /// Drops groups that are not assigned to this node. Call only once the catalog has caught up.
    pub(crate) async fn drop_orphans(self: &Rc<Self>) -> Result<(), ApplyError> {
        let mut effects = Vec::new();
        for (log_dir, log, _) in self.log_dirs.iter() {
            effects.extend(self.catalog.borrow().reconcile(
                self.identity.node_id,
                log_dir,
                &log.groups(),
            ));
        }
        effects.retain(|effect| matches!(effect, Effect::Drop(_, group) if *group != META_GROUP));
        self.apply_effects(effects).await
    }

    /// Creates, alters and drops groups in this core's log directories and waits until the changes
    /// are synced.
    async fn apply_effects(self: &Rc<Self>, effects: Vec<Effect>) -> Result<(), ApplyError> {
        let mut waits: BTreeMap<u16, (Log, Lsn)> = BTreeMap::new();
        for effect in effects {
            let log_dir = match &effect {
                Effect::Create(log_dir, ..)
                | Effect::Alter(log_dir, ..)
                | Effect::Drop(log_dir, _) => *log_dir,
                Effect::Quota(entity, quota) => {
                    self.quotas.borrow_mut().set(entity, *quota);
                    continue;
                }
                // The caller refreshes the routes, once the logs of their topics exist.
                Effect::Regions | Effect::Backup => continue,
                Effect::Nodes => {
                    self.refresh_peers();
                    continue;
                }
            };
            let Some(log) = self.log_dirs.log(log_dir) else { continue };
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
        log: &Log,
        effect: Effect,
    ) -> Result<Option<Lsn>, ApplyError> {
        loop {
            let done = match &effect {
                Effect::Create(log_dir, group, settings) => {
                    self.reconcile_queue.push(*group);
                    self.ensure_group(log, *log_dir, *group, settings).await
                }
                Effect::Alter(_, group, settings)
                    if log.config(*group).is_some_and(|is| is != group_config(settings)) =>
                {
                    log.alter_group(*group, group_config(settings)).map(Some)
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
        log: &Log,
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
        let (Some(partition), Some(driver)) = (found, self.log_dirs.driver(log_dir)) else {
            return Ok(None);
        };
        let config = group_config(settings);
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
                    // The preferred leader of a new group does not wait for the reconciler.
                    if replicas.wanted.first().is_some_and(|preferred| preferred.id == id)
                        && members.conf.voters.contains(&id)
                    {
                        driver.campaign(group);
                    }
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

    /// Updates the set of peers and their addresses from the catalog.
    fn refresh_peers(&self) {
        let nodes: Vec<(u64, Node)> =
            self.catalog.borrow().nodes().map(|(id, node)| (id, node.clone())).collect();
        if nodes.is_empty() {
            return;
        }
        let is_current = !self.lifecycle.is_catching_up();
        if is_current
            && self.is_member()
            && nodes.iter().all(|(id, _)| *id != self.identity.node_id)
        {
            // The local metadata will be stale from now on.
            tracing::warn!(node = self.identity.node_id, "this node was removed from its cluster");
            self.set_catching_up(true);
        }
        self.peers.set(nodes, &self.log_dirs);
    }

    /// Closes and drops a local group.
    fn drop_local_group(
        &self,
        log: &Log,
        log_dir: LogDirId,
        group: GroupId,
    ) -> Result<Lsn, LogError> {
        tracing::debug!(group = group.0, log_dir = log_dir.0, "dropping local group");
        if let Some(driver) = self.log_dirs.driver(log_dir) {
            driver.close(group);
        }
        log.drop_group(group).inspect(|_| self.shards.remove(group))
    }
}
