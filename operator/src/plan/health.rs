//! The conditions that steps wait for.

use super::step::{Flow, Reason, Step, wait};
use crate::state::{Cluster, NodeId, Ordinal, Phase, State};
use std::ops::ControlFlow::{Break, Continue};

/// Returns why a pod does not serve as a member of the cluster; `None` if it does.
pub(super) fn problem(state: &State, cluster: &Cluster, ordinal: Ordinal) -> Option<String> {
    let phase = state.pods.get(&ordinal).map(|pod| pod.phase);
    let why = match (phase, cluster.member_at(ordinal)) {
        (None, _) => "does not exist",
        (Some(Phase::Terminating), _) => "is terminating",
        (Some(Phase::Stopped), _) => "is not running",
        (Some(Phase::Starting), _) => "is not ready",
        (Some(Phase::Ready), None) => "is not a member of the cluster",
        (Some(Phase::Ready), Some(member)) if !member.is_up => "does not respond to other nodes",
        (Some(Phase::Ready), Some(_)) => return None,
    };
    Some(format!("pod {ordinal} {why}"))
}

/// Waits until these pods serve, and all partitions have a leader.
pub(super) fn serving(
    state: &State,
    cluster: &Cluster,
    mut ordinals: impl Iterator<Item = Ordinal>,
) -> Flow {
    if let Some(problem) = ordinals.find_map(|ordinal| problem(state, cluster, ordinal)) {
        return wait(Reason::PodNotReady, problem);
    }
    match &cluster.leaderless {
        Some(topic) => wait(Reason::Replicating, format!("a partition of {topic} has no leader")),
        None => Continue(()),
    }
}

/// Waits until all partitions have all their replicas.
pub(super) fn replicated(cluster: &Cluster) -> Flow {
    let Some(topic) = &cluster.under_replicated else { return Continue(()) };
    wait(Reason::Replicating, format!("a replica of {topic} is missing, lagging or being moved"))
}

/// Waits until all partitions of a node keep a current majority without it.
pub(super) fn can_stop(cluster: &Cluster, node: NodeId) -> Flow {
    match cluster.stop_checks.get(&node) {
        None => Break(Step::CheckStop(node)),
        Some(Err(why)) => wait(Reason::CannotStop, format!("node {node} cannot stop: {why}")),
        Some(Ok(())) => Continue(()),
    }
}
