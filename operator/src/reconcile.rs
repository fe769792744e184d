//! One pass over one `MillpondCluster`: observe, plan, perform at most one action, and report.

use crate::{
    act::act,
    kubernetes::{Conflict, Kubernetes, annotation},
    manifests::{self, FIXED},
    observe::{Observed, observe},
    plan::{Step, plan},
    report::{self, Condition, Severity},
    resource::Resource,
};
use anyhow::{Context, Result};
use serde_json::{Value, json};
use std::time::Duration;

/// Only for tests: if this variable is set, the process exits with 3 right after each action.
const EXIT_AFTER_ACTION: &str = "MILLPOND_OPERATOR_EXIT_AFTER_ACTION";

/// The pause before the next pass, after an action, during a wait, and otherwise.
const PAUSE_ACTING: Duration = Duration::from_millis(100);
const PAUSE_WAITING: Duration = Duration::from_secs(2);
pub(crate) const PAUSE_IDLE: Duration = Duration::from_secs(5);

/// Runs a pass, and returns the pause before the next.
pub(crate) async fn reconcile(kubernetes: &Kubernetes, object: &Value) -> Result<Duration> {
    let resource = match Resource::parse(object) {
        Ok(resource) => resource,
        Err(rule) => return refuse(kubernetes, object, &rule).await,
    };
    let mut observed = match observe(kubernetes, &resource).await {
        Ok(observed) => observed,
        Err(error) => {
            let ready = failed(kubernetes, object, &error).await;
            report::write_status(kubernetes, object, json!({}), &[ready]).await?;
            return Ok(PAUSE_IDLE);
        }
    };
    if let Some(rule) = conflict(&resource, &observed) {
        return refuse(kubernetes, object, rule).await;
    }
    let (ready, pause) = match take_step(kubernetes, &resource, &mut observed).await {
        Ok(result) => result,
        Err(error) if error.is::<Conflict>() => return Ok(PAUSE_ACTING),
        Err(error) => (failed(kubernetes, object, &error).await, PAUSE_WAITING),
    };
    let (fields, mut conditions) = report::status_of(&resource, &observed.state);
    conditions.push(ready);
    report::write_status(kubernetes, object, fields, &conditions).await?;
    Ok(pause)
}

/// Returns the condition `Ready` after the next step, and the pause.
async fn take_step(
    kubernetes: &Kubernetes,
    resource: &Resource,
    observed: &mut Observed,
) -> Result<(Condition, Duration)> {
    let object = &resource.object;
    loop {
        match plan(&observed.state) {
            Step::CheckStop(node) => {
                let (Some(nodes), Ok(cluster)) = (&observed.nodes, &mut observed.state.cluster)
                else {
                    unreachable!("the plan names only nodes of a cluster that has responded");
                };
                cluster.stop_checks.insert(node, nodes.can_stop(node, resource).await?);
            }
            Step::Act(action) => {
                let doing = action.describe(&resource.name);
                act(kubernetes, resource, observed, &action).await.context(doing.clone())?;
                let ready = Condition::fails("Ready", &action.name(), doing);
                report::event(kubernetes, object, Severity::Normal, &ready).await;
                if std::env::var_os(EXIT_AFTER_ACTION).is_some() {
                    std::process::exit(3);
                }
                return Ok((ready, PAUSE_ACTING));
            }
            Step::Wait(reason, details) => {
                let ready = Condition::fails("Ready", &format!("{reason:?}"), details);
                let severity =
                    if reason.needs_attention() { Severity::Warning } else { Severity::Normal };
                announce(kubernetes, object, severity, &ready).await;
                return Ok((ready, PAUSE_WAITING));
            }
            Step::Done => {
                let ready = Condition::holds("Ready", "the cluster is as specified");
                announce(kubernetes, object, Severity::Normal, &ready).await;
                return Ok((ready, PAUSE_IDLE));
            }
        }
    }
}

/// Returns the rule that the resource breaks in view of its StatefulSet.
fn conflict(resource: &Resource, observed: &Observed) -> Option<&'static str> {
    match annotation(observed.set.as_ref()?, FIXED) {
        None => Some("a StatefulSet of this name exists, and is not the operator's"),
        Some(fixed) if fixed == manifests::fixed_settings(resource) => None,
        Some(_) => Some("storage and tls cannot be changed"),
    }
}

/// Reports an invalid resource. Its cluster is left as it is.
async fn refuse(kubernetes: &Kubernetes, object: &Value, rule: &str) -> Result<Duration> {
    let conditions = ["Valid", "Ready"].map(|kind| Condition::fails(kind, "Invalid", rule));
    announce(kubernetes, object, Severity::Warning, &conditions[0]).await;
    report::write_status(kubernetes, object, json!({}), &conditions).await?;
    Ok(PAUSE_IDLE)
}

async fn failed(kubernetes: &Kubernetes, object: &Value, error: &anyhow::Error) -> Condition {
    let ready = Condition::fails("Ready", "RequestFailed", format!("{error:#}"));
    announce(kubernetes, object, Severity::Warning, &ready).await;
    ready
}

/// Records an Event if the reason of a condition has changed.
async fn announce(kubernetes: &Kubernetes, object: &Value, severity: Severity, it: &Condition) {
    if it.before(object)["reason"] != it.reason {
        report::event(kubernetes, object, severity, it).await;
    }
}
