//! The core of the operator: a pure function from the observed state to one step.
//!
//! Progress is kept only in Kubernetes and in the cluster, so a restart may come between any two
//! steps. These always hold, and the tests in `model` check them:
//!
//! - At most one cluster ever serves clients ([`found`]).
//! - No node is decommissioned if fewer would remain than a topic has replicas ([`resize`]).
//! - A running node is stopped only right after `can-stop` has allowed it, or after its removal
//!   from the cluster ([`restart`], [`resize`]).

mod found;
mod health;
#[cfg(test)]
mod model;
mod resize;
mod restart;
mod settings;
mod step;
#[cfg(test)]
mod tests;

pub(crate) use step::{Action, Reason, Step};

use crate::state::{Cluster, State};
use std::ops::ControlFlow::{Break, Continue};
use step::{Flow, act, wait};

/// Returns the next step.
pub(crate) fn plan(state: &State) -> Step {
    first_step(state).break_value().unwrap_or(Step::Done)
}

fn first_step(state: &State) -> Flow {
    if state.spec.paused {
        return wait(Reason::Paused, "spec.paused is set");
    }
    if let Some(object) = state.outdated_objects.first() {
        return act(Action::UpdateObject(object.clone()));
    }
    let target = resize::target(state);
    let Some(set) = state.set else {
        let replicas = target.max(resize::pods_in_use(state));
        return act(Action::CreateSet { replicas, may_found: found::is_new(state) });
    };
    if !set.is_current {
        return act(Action::UpdateTemplate);
    }
    restart::repair(state, set.replicas)?;
    found::found(state, set, target)?;
    resize::cover(state, set.replicas)?;
    found::instruct(state, target)?;
    let cluster = match &state.cluster {
        Ok(cluster) => cluster,
        Err(why) => return found::explain_absence(state, why),
    };
    // Settings come last, so that one which the server refuses delays no repair.
    match change_nodes(state, cluster, set.replicas, target) {
        idle @ (Continue(()) | Break(Step::Wait(..))) => {
            settings::apply(state, cluster, target)?;
            idle
        }
        step => step,
    }
}

fn change_nodes(state: &State, cluster: &Cluster, replicas: u32, target: u32) -> Flow {
    resize::return_nodes(state, cluster, target)?;
    restart::return_drained(state, cluster, replicas, target)?;
    resize::remove_predecessors(cluster)?;
    resize::grow(state, cluster, replicas, target)?;
    resize::shrink(state, cluster, replicas, target)?;
    restart::roll(state, cluster, replicas)?;
    health::serving(state, cluster, 0..replicas)?;
    health::replicated(cluster)?;
    if cluster.can_finalize && state.spec.upgrade.finalize.as_ref() == Some(&state.spec.image) {
        return act(Action::Finalize);
    }
    resize::explain_refusal(state, target)
}
