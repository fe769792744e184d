//! Growing and shrinking.
//!
//! A shrink decommissions all surplus nodes together, so that each replica moves once. Then, from
//! the highest ordinal down: retire the claim, remove the node, lower the replicas, delete the
//! claim. A reversal before the first of these steps returns the node. After it, the removal is
//! completed, and the ordinal joins again with a new volume.

use super::{
    health,
    step::{Action, Flow, Reason, act, wait},
};
use crate::{
    spec::{Mode, REPLICATION_DEFAULT},
    state::{Claim, Cluster, MemberState, State},
};
use std::ops::ControlFlow::Continue;

/// Returns the number of nodes that the user or the server requests.
fn requested(state: &State) -> u32 {
    let Some(limits) = state.spec.autoscale.filter(|it| it.mode == Mode::On) else {
        return state.spec.nodes;
    };
    let scaling = state.scaling().filter(|it| it.settings == Some(limits));
    let is_leaving = |at| {
        let member = state.cluster.as_ref().ok().and_then(|cluster| cluster.member_at(at));
        member.is_some_and(|it| it.state == MemberState::Leaving)
    };
    match (scaling.and_then(|it| it.nodes_wanted), state.set) {
        // A shrink that is under way goes on: it can itself cause the server's advice to lapse.
        (None, Some(set)) => {
            (0..set.replicas).rfind(|at| !is_leaving(*at)).map_or(set.replicas, |at| at + 1)
        }
        (wanted, _) => wanted.unwrap_or(state.spec.nodes).clamp(limits.min, limits.max),
    }
}

/// Returns the number of pods to move to now.
pub(super) fn target(state: &State) -> u32 {
    let floor = state.cluster.as_ref().map_or(1, |cluster| {
        let members = u32::try_from(cluster.members.len()).unwrap_or(u32::MAX);
        cluster.replication_max.max(members.min(REPLICATION_DEFAULT))
    });
    let target = requested(state).max(floor.min(state.set.map_or(0, |set| set.replicas)));
    let retired = state.claims.iter().find(|(_, claim)| **claim != Claim::InUse);
    retired.map_or(target, |(ordinal, _)| target.min(*ordinal))
}

/// Returns the fewest replicas with which each member and each volume in use has a pod.
pub(super) fn pods_in_use(state: &State) -> u32 {
    let claims = state.claims.iter().filter(|(_, it)| **it == Claim::InUse).map(|(at, _)| *at);
    let members = state.cluster.iter().flat_map(|it| &it.members).filter_map(|it| it.ordinal);
    claims.chain(members).max().map_or(0, |highest| highest + 1)
}

/// Brings back pods that were removed without a decommission, such as by `kubectl scale`.
pub(super) fn cover(state: &State, replicas: u32) -> Flow {
    let in_use = pods_in_use(state);
    if in_use > replicas { act(Action::Scale { replicas: in_use }) } else { Continue(()) }
}

/// Reverses a decommission that is no longer wanted.
pub(super) fn return_nodes(state: &State, cluster: &Cluster, target: u32) -> Flow {
    for (&ordinal, &claim) in &state.claims {
        let Some(member) = cluster.member_at(ordinal) else { continue };
        let is_leaving = member.state == MemberState::Leaving;
        // The pod was joining while its claim was retired.
        if claim == Claim::Retired && !is_leaving {
            return act(Action::KeepClaim(ordinal));
        }
        if ordinal < target && is_leaving && member.is_up {
            return act(Action::Return(member.id));
        }
    }
    Continue(())
}

/// Removes members whose pod runs another member now. A join that was interrupted leaves one.
pub(super) fn remove_predecessors(cluster: &Cluster) -> Flow {
    for member in cluster.members.iter().filter(|it| !it.is_up) {
        if !member.ordinal.and_then(|at| cluster.member_at(at)).is_some_and(|it| it.is_up) {
            continue;
        }
        if member.state != MemberState::Leaving {
            return act(Action::Decommission(member.id));
        }
        if member.replicas == 0 {
            return act(Action::Remove(member.id));
        }
    }
    Continue(())
}

/// Deletes the claims of removed pods, and then adds pods. No member has such a claim: see
/// [`cover`].
pub(super) fn grow(state: &State, cluster: &Cluster, replicas: u32, target: u32) -> Flow {
    for (&ordinal, &claim) in state.claims.range(replicas..) {
        let is_current = cluster.leaderless.is_none();
        if claim == Claim::Retired && !state.pods.contains_key(&ordinal) && is_current {
            return act(Action::DeleteClaim(ordinal));
        }
    }
    if target > replicas { act(Action::Scale { replicas: target }) } else { Continue(()) }
}

pub(super) fn shrink(state: &State, cluster: &Cluster, replicas: u32, target: u32) -> Flow {
    if let Some((ordinal, _)) = state.claims.range(replicas..).next() {
        return wait(Reason::Shrinking, format!("pod {ordinal} and its claim are being deleted"));
    }
    if target >= replicas {
        return Continue(());
    }
    health::serving(state, cluster, 0..target)?;
    let mut surplus = cluster.members.iter().rev().filter(|it| it.ordinal >= Some(target));
    if let Some(member) = surplus.find(|it| it.state != MemberState::Leaving) {
        return act(Action::Decommission(member.id));
    }
    let highest = replicas - 1;
    let member = cluster.member_at(highest);
    if let Some(member) = member {
        if member.replicas > 0 {
            let details = format!("node {} still has {} replica(s)", member.id, member.replicas);
            return wait(Reason::Shrinking, details);
        }
        health::replicated(cluster)?;
        health::can_stop(cluster, member.id)?;
    } else if let Some(silent) = cluster.members.iter().find(|it| it.ordinal.is_none() && !it.is_up)
        && state.claims.get(&highest) == Some(&Claim::InUse)
    {
        // A volume from another resource keeps its old host name until its pod has started.
        let details = format!("pod {highest} may have the volume of node {}", silent.id);
        return wait(Reason::Shrinking, details);
    }
    match (state.claims.get(&highest), member) {
        (Some(Claim::InUse), _) => act(Action::RetireClaim(highest)),
        (Some(_), Some(member)) => act(Action::Remove(member.id)),
        (_, None) => act(Action::Scale { replicas: highest }),
        (None, Some(_)) => wait(Reason::Shrinking, format!("pod {highest} has no claim")),
    }
}

/// Reports a requested size that the replication factor forbids.
pub(super) fn explain_refusal(state: &State, target: u32) -> Flow {
    let requested = requested(state);
    if requested >= target {
        return Continue(());
    }
    let details = format!("cannot shrink to {requested} node(s): data has {target} replicas");
    wait(Reason::BelowReplicationFactor, details)
}
