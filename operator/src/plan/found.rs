//! The founding of the cluster, and the instructions for pods with an empty volume.
//!
//! Founding has two phases. First, pod 0 runs `millpond init` and does not serve. This may be
//! repeated, because no client has seen that cluster. Then the permission to found is withdrawn for
//! good, and only after that does the pod get the instruction that lets it serve.

use super::step::{Action, Flow, Reason, act, wait};
use crate::state::{Instruction, Ordinal, Phase, Pod, State, StatefulSet};
use std::ops::ControlFlow::Continue;

/// Whether nothing is left of an earlier cluster of this name.
pub(super) fn is_new(state: &State) -> bool {
    !state.was_founded && state.claims.is_empty() && state.pods.is_empty()
}

pub(super) fn found(state: &State, set: StatefulSet, target: u32) -> Flow {
    if !set.may_found {
        return if state.was_founded { Continue(()) } else { act(Action::RecordFounding) };
    }
    if state.was_founded || state.pods.values().any(|pod| pod.has_identity) {
        return act(Action::EndFounding);
    }
    // A new claim can be bound to an old volume, and only a running pod has examined its volume.
    let is_running = |at: &Ordinal| state.pods.get(at).is_some_and(is_running);
    if let Some(ordinal) = (0..set.replicas.min(target).max(1)).find(|at| !is_running(at)) {
        return wait(Reason::Founding, format!("pod {ordinal} is not running"));
    }
    if state.pods[&0].instruction != Some(Instruction::Found) {
        return act(Action::Instruct(0, Instruction::Found));
    }
    wait(Reason::Founding, "pod 0 runs `millpond init`")
}

/// Keeps the instruction of each pod current. A pod can then replace its node after the loss of its
/// volume even while the operator is down.
pub(super) fn instruct(state: &State, target: u32) -> Flow {
    for (&ordinal, pod) in state.pods.iter().filter(|(_, pod)| is_running(pod)) {
        let instruction = match (&state.cluster, pod.instruction) {
            (Ok(_), _) if ordinal >= target => Instruction::Wait,
            (Ok(cluster), _) => cluster
                .member_at(ordinal)
                .map_or(Instruction::Join, |member| Instruction::Replace(member.id)),
            (Err(_), None | Some(Instruction::Found)) if ordinal == 0 => Instruction::Wait,
            (Err(_), _) => continue,
        };
        if pod.instruction != Some(instruction) {
            return act(Action::Instruct(ordinal, instruction));
        }
    }
    Continue(())
}

/// Reports why no node responds.
pub(super) fn explain_absence(state: &State, why: &str) -> Flow {
    let is_empty = |pod: &Pod| is_running(pod) && !pod.has_identity;
    if state.claims.is_empty()
        || !state.claims.keys().all(|at| state.pods.get(at).is_some_and(is_empty))
    {
        return wait(Reason::Unreachable, why);
    }
    wait(
        Reason::VolumesLost,
        "all volumes are empty, and a second cluster is never founded in place of the first: \
         attach the old volumes, or delete this resource and its claims, create it again, and \
         restore a backup",
    )
}

fn is_running(pod: &Pod) -> bool {
    matches!(pod.phase, Phase::Starting | Phase::Ready)
}
