//! Rebuilds replicas that went offline because their data is corrupt.
//!
//! The replica's core reports it to the leader of the meta group, which assigns a replacement with
//! a new id on the same node. The group's leader adds the replacement as a learner and contacts it.
//! That proves that a quorum works without the old replica, and only then is its data dropped. The
//! replacement starts empty, catches up like any new replica and takes over the vote.
//!
//! A replica whose damage only [`crate::verification`] has found goes offline once the others can
//! do without it. Until then it is of more use in service.
//!
//! The process is crash safe: each step is derived from the catalog, the log and the leader's
//! messages.

use super::report::report_to_meta_leader;
use crate::{apply_metadata::ApplyError, core::Core, meta::Change};
use millpond_metadata::catalog::{Effect, LogDirId, META_GROUP, Replica};
use millpond_raft::Driver;
use millpond_runtime::{GroupId, NodeId, Rt};
use std::rc::Rc;

/// Reports this core's broken replicas and rebuilds those whose replacement is ready.
pub(super) async fn rebuild_broken_replicas(core: &Rc<Core>) {
    let mut broken: Vec<(GroupId, Replica)> = Vec::new();
    for (log_dir, log, driver) in core.log_dirs.iter() {
        let damaged = log.all_damage().into_keys();
        for group in damaged.filter(|group| is_dispensable(core, driver, *group)) {
            driver.verify_segments(group);
        }
        for group in driver.all_broken() {
            let (old, wanted) = (
                driver.stored_replica_id(group),
                core.replica_assignment(group)
                    .and_then(|(_, wanted)| wanted.on(core.identity.node_id)),
            );
            let (Some(old), Some(new)) = (old, wanted) else { continue };
            if new.id == old {
                broken.push((group, new));
            } else if driver.is_addressed(group, new.id)
                && let Err(error) = rebuild_replica(core, log_dir, group, new).await
            {
                core.rt.halt(&format!("failed to rebuild a replica of group {group}: {error}"));
            }
        }
    }
    if let Some((_, what)) =
        core.log_dirs.log(LogDirId(0)).and_then(|log| Some((log, log.damaged(META_GROUP)?)))
    {
        // Without the catalog, no local state can be checked against the cluster's.
        core.rt.halt(&format!(
            "the catalog's log is damaged, and this node needs an empty disk (`millpond \
             serve --replace`): {what}"
        ));
    }
    // Replicas that cannot be rebuilt are not reported; they show up in the cluster health.
    if core.catalog.borrow().plan_rebuild(&broken).changes() {
        report_to_meta_leader(core, Change::Rebuild(broken), "broken replicas").await;
    }
}

/// Drops a broken replica's data and creates its empty replacement.
async fn rebuild_replica(
    core: &Rc<Core>,
    log_dir: LogDirId,
    group: GroupId,
    replica: Replica,
) -> Result<(), ApplyError> {
    let Some(log) = core.log_dirs.log(log_dir) else { return Ok(()) };
    let found = core
        .catalog
        .borrow()
        .partition_of(group)
        .map(|(topic, _)| (topic.name.clone(), topic.settings.clone()));
    let Some((topic, settings)) = found else { return Ok(()) };
    tracing::warn!(
        group = group.0,
        topic,
        replica = replica.id,
        "dropping broken replica and rebuilding it from the other replicas"
    );
    if let Some(lsn) = core.apply_effect(log, Effect::Drop(log_dir, group)).await? {
        log.synced(lsn).await?;
    }
    core.apply_effect(log, Effect::Create(log_dir, group, settings)).await?;
    // Discard the in-memory state of the old replica.
    core.partitions.remove(group);
    core.refresh_route(&topic);
    Ok(())
}

/// Whether the local replica of a group can be rebuilt, and all others are in place and reachable.
fn is_dispensable(core: &Core, driver: &Driver, group: GroupId) -> bool {
    let Some((_, replicas)) = core.replica_assignment(group) else { return false };
    let Some(own) = replicas.on(core.identity.node_id) else { return false };
    replicas.is_converged()
        && replicas.now.iter().all(|it| *it == own || driver.is_peer_alive(NodeId(it.node)))
        && core.catalog.borrow().plan_rebuild(&[(group, own)]).changes()
}
