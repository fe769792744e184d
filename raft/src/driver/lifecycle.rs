//! Creates, opens, restarts and closes replicas.

use super::{Driver, Replicas};
use crate::{members::Membership, replica::Replica, storage::OpenError};
use millpond_log::{GroupConfig, LogError};
use millpond_runtime::{GroupId, Nanos, Rt, SchedulingClass};

impl Driver {
    /// Creates a replica of a group that never had one on this node.
    ///
    /// `members` is the group's initial membership, even if this replica was added later. The
    /// replica learns later changes from the log.
    pub fn create(
        &self,
        group: GroupId,
        config: GroupConfig,
        members: &Membership,
    ) -> Result<(), LogError> {
        self.0.log.create_replica(group, config, members.encode())?;
        self.start_replica(group, None)
            .map_err(|e| LogError::Replica { group, what: e.to_string() })?;
        let early = self.0.early_votes.borrow_mut().take(group);
        if let Some((sender, request)) = early {
            self.with(group, |replica| self.step(replica, sender, request));
        }
        Ok(())
    }

    /// Opens a replica that exists in the log. All its data must be durable, as it is after
    /// startup. A corrupt replica is retired instead.
    pub fn open(&self, group: GroupId) -> Result<(), OpenError> {
        if let Some(what) = self.0.log.damaged(group) {
            self.retire(group, what);
            return Ok(());
        }
        self.start_replica(group, Some(self.0.rt.mono()))
    }

    /// Starts a replica that exists in the log. `restarted_at` is the current time if the replica
    /// has run before.
    fn start_replica(&self, group: GroupId, restarted_at: Option<Nanos>) -> Result<(), OpenError> {
        let inner = &self.0;
        let mut replica = Replica::open(
            &inner.log,
            group,
            &inner.config.raft(),
            inner.config.seed,
            &inner.logger,
            restarted_at,
        )?;
        replica.with_raft(|raw| raw.raft.skip_bcast_commit(!self.0.config.has_eager_commit(group)));
        replica.set_building(self.is_building(group));
        let members = replica.members();
        for (_, node) in members.nodes.iter().filter(|(id, _)| **id != members.me) {
            self.queue(*node);
        }
        inner.replicas.borrow_mut().insert(group, Box::new(replica));
        inner.has_work.notify_one();
        Ok(())
    }

    /// Converts an unreplicated group into a Raft group. `members` must name only this replica,
    /// which becomes leader shortly.
    pub async fn adopt(&self, group: GroupId, members: &Membership) -> Result<(), LogError> {
        let lsn = self.0.log.replicate(group, members.encode())?;
        self.0.log.synced(lsn).await?;
        self.open(group).map_err(|e| LogError::Replica { group, what: e.to_string() })?;
        self.campaign(group);
        Ok(())
    }

    /// Stops participating in a group. Its data stays in the log.
    pub fn close(&self, group: GroupId) {
        let mut replicas = self.0.replicas.borrow_mut();
        let gone = self.remove_replica(&mut replicas, group, false);
        drop(replicas);
        self.0.health.borrow_mut().forget(group);
        self.0.building.borrow_mut().remove(&group);
        if let Some(mut replica) = gone {
            replica.fail_waiters();
        }
    }

    /// Removes a replica, and wakes its quiescent followers if it is the leader or just was
    /// (`led`).
    pub(super) fn remove_replica(
        &self,
        replicas: &mut Replicas,
        group: GroupId,
        led: bool,
    ) -> Option<Box<Replica>> {
        let gone = replicas.remove(&group)?;
        if led || gone.is_leader() {
            self.begin_incarnation(replicas);
        }
        self.0.callbacks.notify_leader(group, None);
        Some(gone)
    }

    /// Handles a Raft write that the log rejected. Nothing in it was acknowledged, so the replica
    /// restarts from its durable state, as after a crash.
    pub(super) fn on_write_rejected(&self, mut replica: Replica, group: GroupId, error: &LogError) {
        replica.fail_waiters();
        let term = replica.term().0;
        if matches!(error, LogError::Stopped { .. }) {
            return;
        }
        if !error.is_retryable() {
            tracing::error!(group = group.0, term, %error, "replica log rejected a Raft write");
            self.0.health.borrow_mut().mark_broken(group, error.to_string());
            return;
        }
        tracing::warn!(group = group.0, term, %error, "restarting replica");
        self.count(|c| c.restarts += 1);
        let (this, lsn) = (self.clone(), replica.last_lsn());
        self.0.rt.spawn("raft replica restart", SchedulingClass::Serve, async move {
            this.0.log.wait_for_capacity().await;
            if this.0.log.synced(lsn).await.is_ok()
                && !this.is_stopping()
                && let Err(error) = this.open(group)
            {
                tracing::error!(group = group.0, term, %error, "replica restart failed");
                this.0.health.borrow_mut().mark_broken(group, error.to_string());
            }
        });
    }
}
