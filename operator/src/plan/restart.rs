//! The replacement of pods whose template is outdated, one at a time.
//!
//! A pod that serves is drained, checked with `can-stop`, and deleted. The next follows only once
//! all pods serve, so a bad image stops the upgrade at the first. That pod is itself outdated when
//! the image is corrected, and is replaced without waiting for it to serve.

use super::{
    health,
    step::{Action, Flow, Reason, Step, act, wait},
};
use crate::state::{Claim, Cluster, Member, MemberState, Ordinal, Phase, Pod, State};
use std::ops::ControlFlow::{Break, Continue};

/// Replaces an outdated pod that does not serve. This needs no majority, which may depend on it.
pub(super) fn repair(state: &State, replicas: u32) -> Flow {
    if may_be_failing(state, replicas) {
        return Continue(());
    }
    for (ordinal, pod) in outdated(state, replicas).filter(|(_, pod)| pod.phase != Phase::Ready) {
        let check = match &state.cluster {
            // A node that is not ready may vote nevertheless.
            Ok(cluster) => match cluster.member_at(ordinal).filter(|member| member.is_up) {
                Some(member) => health::can_stop(cluster, member.id),
                None => Continue(()),
            },
            Err(_) if pod.phase == Phase::Stopped || !pod.has_identity => Continue(()),
            Err(_) => continue,
        };
        match check {
            Continue(()) => return act(Action::DeletePod(ordinal)),
            Break(Step::Wait(..)) => {}
            request => return request,
        }
    }
    Continue(())
}

/// Takes the next step of a rolling restart.
pub(super) fn roll(state: &State, cluster: &Cluster, replicas: u32) -> Flow {
    let left = outdated(state, replicas).count();
    let Some((ordinal, member)) = next(state, cluster, replicas) else {
        let problem = (0..replicas).find_map(|at| health::problem(state, cluster, at));
        return match problem.filter(|_| left > 0) {
            Some(problem) => {
                wait(Reason::UpgradeWaiting, format!("{problem}; {left} pod(s) are outdated"))
            }
            None => Continue(()),
        };
    };
    if member.state == MemberState::In && cluster.members.len() > 1 {
        health::can_stop(cluster, member.id)?;
        return act(Action::Drain(member.id));
    }
    if member.leads > 0 {
        return wait(Reason::Draining, format!("node {} still leads partitions", member.id));
    }
    health::can_stop(cluster, member.id)?;
    act(Action::DeletePod(ordinal))
}

/// Returns to service a node that was drained for a restart which is no longer next.
pub(super) fn return_drained(state: &State, cluster: &Cluster, replicas: u32, target: u32) -> Flow {
    let next = next(state, cluster, replicas).filter(|_| replicas == target);
    for member in cluster.members.iter().filter(|it| it.state == MemberState::Drained) {
        let serves = member.ordinal.is_some_and(|at| health::problem(state, cluster, at).is_none());
        if serves && member.is_up && next.is_none_or(|(_, next)| next.id != member.id) {
            return act(Action::Return(member.id));
        }
    }
    Continue(())
}

/// Returns the pod that is restarted next; `None` if there is none, or if any pod does not serve.
fn next<'a>(state: &State, cluster: &'a Cluster, replicas: u32) -> Option<(Ordinal, &'a Member)> {
    if (0..replicas).any(|at| health::problem(state, cluster, at).is_some()) {
        return None;
    }
    let (ordinal, _) = outdated(state, replicas).next()?;
    Some((ordinal, cluster.member_at(ordinal)?))
}

/// Returns the outdated pods, from the highest ordinal down.
fn outdated(state: &State, replicas: u32) -> impl Iterator<Item = (Ordinal, &Pod)> {
    let pods = state.pods.range(..replicas).rev().map(|(ordinal, pod)| (*ordinal, pod));
    pods.filter(|(_, pod)| !pod.is_current && pod.phase != Phase::Terminating)
}

/// Whether a pod is being replaced, or fails with the current template. A pod that has not crashed
/// and is not ready does not count: it may be waiting for a majority.
fn may_be_failing(state: &State, replicas: u32) -> bool {
    (0..replicas).any(|ordinal| {
        state.pods.get(&ordinal).is_none_or(|pod| match pod.phase {
            Phase::Terminating => true,
            // A node that was removed from the cluster fails with any image.
            _ if state.claims.get(&ordinal) == Some(&Claim::Retired) => false,
            Phase::Stopped => pod.is_current,
            Phase::Starting => pod.is_current && pod.has_restarted,
            Phase::Ready => false,
        })
    })
}
