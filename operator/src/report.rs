//! The status and the Events of a `MillpondCluster`: what the operator does, and why it waits.

use crate::{
    kubernetes::{Kind, Kubernetes, OPERATOR, items, name_of},
    resource::Resource,
    state::{Phase, State},
};
use anyhow::Result;
use k8s_openapi::jiff::Timestamp;
use serde_json::{Value, json};

/// A condition of the status.
pub(crate) struct Condition {
    pub(crate) kind: &'static str,
    pub(crate) holds: bool,
    pub(crate) reason: String,
    pub(crate) message: String,
}

/// The type of an Event.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Severity {
    Normal,
    Warning,
}

impl Condition {
    pub(crate) fn holds(kind: &'static str, message: impl Into<String>) -> Self {
        Self { kind, holds: true, reason: kind.into(), message: message.into() }
    }

    pub(crate) fn fails(kind: &'static str, reason: &str, message: impl Into<String>) -> Self {
        Self { kind, holds: false, reason: reason.into(), message: message.into() }
    }

    /// Returns the condition of this kind that the resource has; null if it has none.
    pub(crate) fn before<'a>(&self, object: &'a Value) -> &'a Value {
        let mut all = items(&object["status"]["conditions"]).iter();
        all.find(|it| it["type"] == self.kind).unwrap_or(&Value::Null)
    }

    fn to_json(&self, object: &Value) -> Value {
        let (status, before) = (if self.holds { "True" } else { "False" }, self.before(object));
        let is_same = before["status"] == status;
        json!({
            "type": self.kind,
            "status": status,
            "reason": self.reason,
            "message": self.message,
            "observedGeneration": object["metadata"]["generation"],
            "lastTransitionTime": if is_same { before["lastTransitionTime"].clone() } else { now() },
        })
    }
}

/// Returns the fields and the conditions that follow from the state. A field that is left out keeps
/// its value, and null removes it.
pub(crate) fn status_of(resource: &Resource, state: &State) -> (Value, Vec<Condition>) {
    let mut fields = json!({
        "selector": resource.selector(),
        "nodes": state.set.map_or(0, |set| set.replicas),
        "readyNodes": state.pods.values().filter(|pod| pod.phase == Phase::Ready).count(),
        "nodesWanted": state.scaling().and_then(|it| it.nodes_wanted),
    });
    let mut conditions = vec![Condition::holds("Valid", "")];
    let cluster = match &state.cluster {
        Ok(cluster) => cluster,
        Err(why) => {
            conditions.push(Condition::fails("Available", "Unreachable", why));
            return (fields, conditions);
        }
    };
    fields["clusterId"] = json!(cluster.id);
    fields["backupUrl"] = json!(cluster.backup.as_ref().map(|it| &it.url));
    conditions.push(match &cluster.leaderless {
        None => Condition::holds("Available", "all partitions have a leader"),
        Some(topic) => Condition::fails("Available", "NoLeader", format!("{topic} lacks a leader")),
    });
    conditions.extend(cluster.scaling.as_ref().map(|scaling| match scaling {
        Ok(scaling) => Condition::holds("Autoscaling", &scaling.reason),
        Err(why) => Condition::fails("Autoscaling", "NoStatus", why),
    }));
    (fields, conditions)
}

/// Writes the status, unless the resource has it already.
pub(crate) async fn write_status(
    kubernetes: &Kubernetes,
    object: &Value,
    mut fields: Value,
    conditions: &[Condition],
) -> Result<()> {
    fields["conditions"] = conditions.iter().map(|it| it.to_json(object)).collect();
    let mut entries = fields.as_object().into_iter().flatten();
    if entries.all(|(name, value)| object["status"][name] == *value) {
        return Ok(());
    }
    kubernetes.merge_status(object, fields).await
}

/// Logs a message, and records it as an Event of the resource.
pub(crate) async fn event(
    kubernetes: &Kubernetes,
    object: &Value,
    severity: Severity,
    Condition { reason, message, .. }: &Condition,
) {
    let name = name_of(object);
    log(format_args!("{name}: {reason}: {message}"));
    let event = json!({
        "metadata": { "generateName": format!("{name}.event-") },
        "involvedObject": {
            "apiVersion": Kind::MillpondCluster.api_version(),
            "kind": "MillpondCluster",
            "name": name,
            "namespace": object["metadata"]["namespace"],
            "uid": object["metadata"]["uid"],
        },
        "type": format!("{severity:?}"),
        "reason": reason,
        "message": message,
        "source": { "component": OPERATOR },
        "firstTimestamp": now(),
        "lastTimestamp": now(),
        "count": 1,
    });
    if let Err(error) = kubernetes.put(Kind::Event, &event).await {
        log(format_args!("{name}: recording the Event failed: {error:#}"));
    }
}

pub(crate) fn log(message: impl std::fmt::Display) {
    eprintln!("{:.3} {message}", Timestamp::now());
}

fn now() -> Value {
    format!("{:.0}", Timestamp::now()).into()
}
