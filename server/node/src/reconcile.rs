//! Reconciles Raft membership with the catalog: each group's leader changes members step by step
//! and reports completion.
//!
//! A new replica joins as a learner and is promoted once it has nearly caught up. All promotions
//! and removals happen together through a joint configuration. Leadership then moves to the
//! preferred leader. A leader transfers leadership before it is removed. The leader of the meta
//! group keeps the target assignments in the catalog up to date.
//!
//! A replica whose store is building is neither promoted nor made leader. If it leads, because no
//! other replica could, it transfers leadership as soon as one can.

mod rebuild;
mod report;

use crate::{Core, core::reconcile_queue::ReconcileQueue, meta::Change};
use millpond_metadata::catalog::{
    META_GROUP, NodeState, Partition, Replica, Replicas, cluster::META_VOTERS,
};
use millpond_raft::{Driver, RaftId, Status, change::Change as MemberChange};
use millpond_runtime::{CoreId, GroupId, NodeId, Rt, SchedulingClass, rt::to_next};
use rebuild::rebuild_broken_replicas;
use report::report_to_meta_leader;
use std::{collections::BTreeSet, rc::Rc, time::Duration};

/// Interval between reconciliation ticks.
const TICK: Duration = Duration::from_millis(100);
/// Interval at which a single node, which has nothing to reconcile, looks for a second one.
const TICK_ALONE: Duration = Duration::from_millis(500);
/// Ticks between checks of the target assignments by the leader of the meta group.
const HEAL_EVERY: u64 = 10;
/// Ticks per round. Each group is checked, and moved to its preferred leader, once per round.
///
/// Prime, because in a three-node cluster a node leads every third group. With a common factor
/// those groups would fall on every third tick and exceed the transfer limit.
const ROUND: u64 = 29;
/// Maximum concurrent membership changes per core.
const CHANGES_MAX: usize = 4;
/// Interval at which a stopping node checks for remaining leaderships.
const DRAIN_POLL: Duration = Duration::from_millis(10);
/// Maximum leadership transfers per tick.
const TRANSFERS_MAX: usize = 64;

/// Whether a group's periodic check falls on this tick.
const fn is_due(group: GroupId, tick: u64) -> bool {
    group.0 % ROUND == tick % ROUND
}

/// The next reconciliation step for a group.
enum Step {
    Nothing,
    /// Membership changes to propose; empty while waiting for one in progress.
    Change(Vec<MemberChange>),
    /// The membership matches the target.
    Done,
}

/// Spawns the task that reconciles the groups led by this core until the node stops.
pub fn start(core: &Rc<Core>) {
    let (rt, core) = (&core.rt, Rc::clone(core));
    rt.spawn("reconcile", SchedulingClass::Serve, async move {
        let mut whole_at = None;
        for tick in 1_u64.. {
            let is_alone = has_always_been_alone(&core);
            core.rt.sleep(if is_alone { to_next(&core.rt, TICK_ALONE) } else { TICK }).await;
            if core.lifecycle.is_stopping() {
                return;
            }
            if has_always_been_alone(&core) {
                continue;
            }
            reconcile_groups(&core, tick).await;
            if tick.is_multiple_of(HEAL_EVERY) {
                rebuild_broken_replicas(&core).await;
            }
            if core.id() == CoreId(0) && tick.is_multiple_of(HEAL_EVERY) {
                heal(&core, &mut whole_at).await;
            }
        }
    });
}

fn has_always_been_alone(core: &Core) -> bool {
    core.peers.is_empty() && !core.catalog.borrow().was_ever_multi_node()
}

/// Repairs the target replica assignments if this node leads the meta group. `whole_at` is the
/// epoch, with the leaving nodes, at which nothing could be repaired: the search takes linear time.
async fn heal(core: &Rc<Core>, whole_at: &mut Option<(u64, BTreeSet<u64>)>) {
    if core.partition(META_GROUP).is_none_or(|meta| meta.serves().is_err() || !meta.is_replica()) {
        return;
    }
    let now = Some((core.catalog.borrow().epoch(), core.catalog.leaving_nodes()));
    if now == *whole_at {
        return;
    }
    let is_due = {
        let catalog = core.catalog.borrow();
        let all = |p: &Partition| p.replicas.as_ref().is_none_or(|r| r.is_converged());
        (catalog.has_invalid_targets() || catalog.topics().flat_map(|t| &t.partitions).all(all))
            && catalog.plan_heal().changes()
    };
    if !is_due {
        *whole_at = now;
    } else if let Err(failure) = core.change(Change::Heal).await {
        tracing::debug!(failure = failure.message, "replicas cannot be placed for the moment");
    }
}

async fn reconcile_groups(core: &Rc<Core>, tick: u64) {
    let (mut moved, mut changing, mut transfers) = (Vec::new(), 0, 0);
    let groups = groups_to_reconcile(core, tick);
    core.propagate_start_offsets(&groups);
    for group in groups {
        let Some((driver, replicas)) = core.replica_assignment(group) else { continue };
        let Some(status) = driver.status(group) else { continue };
        let this_node = NodeId(core.identity.node_id);
        if status.leader.is_none()
            && status.term.0 == 0
            && replicas.wanted.first().is_some_and(|first| first.node == this_node.0)
        {
            // The group has never had a leader and this node is the preferred one.
            driver.campaign(group);
            core.reconcile_queue.push(group);
            continue;
        }
        if !status.serves {
            if status.leads {
                core.reconcile_queue.push(group);
            }
            continue;
        }
        if driver.is_transferring(group)
            || ((is_draining(core) || driver.is_building(group))
                && transfers < TRANSFERS_MAX
                && transfer_leadership(core, &driver, group, &replicas, &status))
        {
            transfers += 1;
            core.reconcile_queue.push(group);
            continue;
        }
        let leaving =
            if group == META_GROUP { core.catalog.leaving_nodes() } else { BTreeSet::new() };
        let next = step(&driver, group, &replicas, &leaving, &status, &core.reconcile_queue);
        match next {
            Step::Change(mut changes) => {
                core.reconcile_queue.push(group);
                let unseats_leader =
                    [MemberChange::Remove(status.me), demote(status.me, this_node)];
                if changes.iter().any(|change| unseats_leader.contains(change)) {
                    if transfer_leadership(core, &driver, group, &replicas, &status) {
                        continue;
                    }
                    changes.retain(|change| !unseats_leader.contains(change));
                }
                if changing >= CHANGES_MAX {
                    continue;
                }
                changing += 1;
                if !changes.is_empty() {
                    tracing::debug!(
                        group = group.0,
                        term = status.term.0,
                        ?changes,
                        "proposing membership change"
                    );
                    // Another change may be under way.
                    let _ = driver.change(group, &changes);
                }
            }
            Step::Done if group != META_GROUP && !replicas.is_converged() => {
                core.reconcile_queue.push(group);
                moved.push((group, replicas.wanted.to_vec()));
            }
            Step::Done if transfers < TRANSFERS_MAX && is_due(group, tick) => {
                transfers +=
                    usize::from(transfer_to_preferred(core, &driver, group, &replicas, &status));
            }
            _ => {}
        }
        core.rt.yield_if_needed().await;
    }
    core.reconcile_queue.end_tick();
    if !moved.is_empty() {
        report_to_meta_leader(core, Change::Moved(moved), "replicas that have moved").await;
    }
}

/// Returns the queued groups plus a rotating subset of the others, so that each is checked
/// every few seconds.
fn groups_to_reconcile(core: &Core, tick: u64) -> Vec<GroupId> {
    let mut groups = core.reconcile_queue.take();
    let draining = is_draining(core);
    groups.extend(core.partitions.groups_where(|group| draining || is_due(*group, tick)));
    groups.into_iter().collect()
}

/// Whether this node should transfer away every leadership it can.
fn is_draining(core: &Core) -> bool {
    core.lifecycle.is_draining()
        || core.catalog.node_state(core.identity.node_id) != Some(NodeState::In)
}

/// Whether a replica is an eligible target for a leadership transfer.
fn may_lead(core: &Core, driver: &Driver, group: GroupId, replica: &Replica) -> bool {
    replica.node != core.identity.node_id
        && driver.is_peer_alive(NodeId(replica.node))
        && core.catalog.node_state(replica.node) == Some(NodeState::In)
        && driver.members(group).is_some_and(|members| members.conf.voters.contains(&replica.id))
}

/// Starts a leadership transfer to the preferred leader. Returns whether it started.
fn transfer_to_preferred(
    core: &Core,
    driver: &Driver,
    group: GroupId,
    replicas: &Replicas,
    status: &Status,
) -> bool {
    let Some(first) = replicas.wanted.first().filter(|first| may_lead(core, driver, group, first))
    else {
        return false;
    };
    transfer(driver, group, first, status)
}

/// Starts a leadership transfer to the most up-to-date remaining replica, spreading ties.
/// Returns whether it started.
fn transfer_leadership(
    core: &Core,
    driver: &Driver,
    group: GroupId,
    replicas: &Replicas,
    status: &Status,
) -> bool {
    let Some(matched) = driver.matched(group) else { return false };
    let mut others: Vec<&Replica> =
        replicas.wanted.iter().filter(|r| may_lead(core, driver, group, r)).collect();
    others.sort_by_key(|r| {
        std::cmp::Reverse((
            matched.get(&r.id).copied(),
            (group.0 + r.node) % replicas.wanted.len() as u64,
        ))
    });
    others.into_iter().any(|to| transfer(driver, group, to, status))
}

/// Transfers this core's leaderships at shutdown, for at most `wait`, so that followers need no
/// election timeout.
pub async fn drain_leaderships(core: &Rc<Core>, wait: Duration) {
    if core.peers.is_empty() {
        return;
    }
    core.lifecycle.begin_drain();
    let until = core.rt.mono() + wait.as_nanos() as u64;
    while leads_with_others(core) > 0 && core.rt.mono() < until {
        reconcile_groups(core, 0).await;
        core.rt.sleep(DRAIN_POLL).await;
    }
}

/// Counts the groups that this core leads and that have other replicas; shows the progress of a
/// drain.
#[must_use]
pub(crate) fn leads_with_others(core: &Core) -> u64 {
    let here: Vec<GroupId> = core.partitions.groups();
    let leads = |group: &&GroupId| {
        let Some((driver, replicas)) = core.replica_assignment(**group) else { return false };
        replicas.now.len() > 1 && driver.status(**group).is_some_and(|status| status.leads)
    };
    here.iter().filter(leads).count() as u64
}

fn transfer(driver: &Driver, group: GroupId, to: &Replica, status: &Status) -> bool {
    let begun = driver.transfer(group, to.id);
    if begun {
        tracing::debug!(
            group = group.0,
            term = status.term.0,
            node = to.node,
            replica = to.id,
            "transferring leadership"
        );
    }
    begun
}

/// The change that turns a voter into a learner. Raft has no separate change for this: adding an
/// existing voter as a learner takes its vote away.
fn demote(voter: RaftId, node: NodeId) -> MemberChange {
    MemberChange::AddLearner(voter, node)
}

/// Returns the wanted replicas that vote once the group has converged.
pub(crate) fn intended_voters(
    group: GroupId,
    replicas: &Replicas,
    leaving: &BTreeSet<u64>,
) -> BTreeSet<RaftId> {
    let voters_max = if group == META_GROUP { META_VOTERS } else { usize::MAX };
    let staying = replicas.wanted.iter().filter(|replica| !leaving.contains(&replica.node));
    staying.take(voters_max).map(|replica| replica.id).collect()
}

/// The next step towards the wanted members. Those on `leaving` nodes do not vote.
fn step(
    driver: &Driver,
    group: GroupId,
    replicas: &Replicas,
    leaving: &BTreeSet<u64>,
    status: &Status,
    queue: &ReconcileQueue,
) -> Step {
    let (Some(members), Some(matched)) = (driver.members(group), driver.matched(group)) else {
        return Step::Nothing;
    };
    let (voters, learners) = (&members.conf.voters, &members.conf.learners);
    if !members.conf.voters_outgoing.is_empty() {
        return Step::Change(Vec::new());
    }
    // Only a forced recovery leaves known replicas that are not members. Log their removal so that
    // replicas replaying the log see it.
    let is_member = |id: &RaftId| voters.contains(id) || learners.contains(id);
    let stale: Vec<MemberChange> = members
        .nodes
        .keys()
        .filter(|id| !is_member(id))
        .map(|id| MemberChange::Remove(*id))
        .collect();
    if !stale.is_empty() {
        return Step::Change(stale);
    }
    let voting = intended_voters(group, replicas, leaving);
    let all: BTreeSet<RaftId> = replicas.wanted.iter().map(|r| r.id).collect();
    let unknown =
        replicas.wanted.iter().find(|r| !voters.contains(&r.id) && !learners.contains(&r.id));
    if let Some(new) = unknown {
        return Step::Change(vec![MemberChange::AddLearner(new.id, NodeId(new.node))]);
    }
    let missing: Vec<&Replica> = replicas
        .wanted
        .iter()
        .filter(|r| voting.contains(&r.id) && !voters.contains(&r.id))
        .collect();
    if !missing.is_empty() {
        let enough = queue.promotion_target(group, status.applied);
        let is_ready = |id: RaftId| {
            matched.get(&id).is_some_and(|has| *has >= enough)
                && !driver.is_peer_building(group, id)
        };
        if !missing.iter().all(|r| is_ready(r.id)) {
            return Step::Change(Vec::new());
        }
    }
    let removed = voters.iter().chain(learners).filter(|id| !all.contains(id));
    let promoted = missing.iter().map(|r| MemberChange::AddVoter(r.id, NodeId(r.node)));
    let demoted = replicas
        .wanted
        .iter()
        .filter(|r| leaving.contains(&r.node) && voters.contains(&r.id) && !voting.is_empty());
    let demoted = demoted.map(|r| demote(r.id, NodeId(r.node)));
    let changes: Vec<MemberChange> =
        promoted.chain(demoted).chain(removed.map(|id| MemberChange::Remove(*id))).collect();
    if changes.is_empty() { Step::Done } else { Step::Change(changes) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn led_groups_are_spread_over_all_ticks() {
        for nodes in 1..=12 {
            let leads = (0..1_000 * nodes).map(GroupId).filter(|group| group.0 % nodes == 0);
            let mut turns = [0; ROUND as usize];
            for group in leads {
                let its: Vec<u64> = (1..=ROUND).filter(|tick| is_due(group, *tick)).collect();
                assert_eq!(its.len(), 1, "one check per round");
                turns[its[0] as usize % turns.len()] += 1;
            }
            assert!(
                turns.iter().all(|n| (30..=40).contains(n) && *n < TRANSFERS_MAX),
                "{nodes} nodes: {turns:?}"
            );
        }
    }
}
