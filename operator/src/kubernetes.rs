//! The requests to the API server, in the operator's namespace.
//!
//! Objects are plain JSON. There is no cache: each read returns the latest state, and each change
//! of an object that was read fails if that object has changed since.

use anyhow::{Context, Result};
use kube::{
    Client,
    api::{DeleteParams, GetParams, ListParams, Patch, PatchParams, PostParams, Preconditions},
    core::Request,
};
use serde_json::Value;

/// The name of the operator as a field manager, as the source of Events, and of its Lease.
pub(crate) const OPERATOR: &str = "millpond-operator";

#[derive(Clone)]
pub(crate) struct Kubernetes(Client);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    ConfigMap,
    Event,
    Lease,
    MillpondCluster,
    Node,
    PersistentVolumeClaim,
    Pod,
    PodDisruptionBudget,
    Secret,
    Service,
    StatefulSet,
}

/// The error of a change to an object that has changed since it was read.
#[derive(Debug)]
pub(crate) struct Conflict;

impl std::fmt::Display for Conflict {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("the object has changed since it was read")
    }
}

impl Kind {
    pub(crate) fn api_version(self) -> &'static str {
        match self {
            Self::Lease => "coordination.k8s.io/v1",
            Self::MillpondCluster => "millpond.io/v1alpha1",
            Self::PodDisruptionBudget => "policy/v1",
            Self::StatefulSet => "apps/v1",
            _ => "v1",
        }
    }
}

/// Returns a string of an object; empty if there is none.
pub(crate) fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

/// Returns the items of an array; none if it is missing.
pub(crate) fn items(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

pub(crate) fn name_of(object: &Value) -> &str {
    text(&object["metadata"]["name"])
}

pub(crate) fn annotation<'a>(object: &'a Value, key: &str) -> Option<&'a str> {
    object["metadata"]["annotations"][key].as_str()
}

pub(crate) fn is_deleted(object: &Value) -> bool {
    !object["metadata"]["deletionTimestamp"].is_null()
}

impl Kubernetes {
    /// Uses the service account of the pod, or else the current context of `kubectl`.
    pub(crate) async fn connect() -> Result<Self> {
        Ok(Self(Client::try_default().await.context("connecting to Kubernetes")?))
    }

    fn path(&self, kind: Kind) -> Request {
        let (version, namespace) = (kind.api_version(), self.0.default_namespace());
        let root = if version == "v1" { "api" } else { "apis" };
        let plural = format!("{kind:?}s").to_lowercase();
        Request::new(match kind {
            Kind::Node => format!("/{root}/{version}/{plural}"),
            _ => format!("/{root}/{version}/namespaces/{namespace}/{plural}"),
        })
    }

    pub(crate) async fn get(&self, kind: Kind, name: &str) -> Result<Option<Value>> {
        match self.0.request(self.path(kind).get(name, &GetParams::default())?).await {
            Err(kube::Error::Api(status)) if status.is_not_found() => Ok(None),
            found => Ok(Some(explain(found)?)),
        }
    }

    /// Returns the objects that match a label selector, which may be empty.
    pub(crate) async fn list(&self, kind: Kind, selector: &str) -> Result<Vec<Value>> {
        let request = self.path(kind).list(&ListParams::default().labels(selector))?;
        Ok(items(&explain(self.0.request(request).await)?["items"]).to_vec())
    }

    /// Replaces an object that has a resource version, and creates any other.
    pub(crate) async fn put(&self, kind: Kind, object: &Value) -> Result<()> {
        let (path, options) = (self.path(kind), PostParams::default());
        let body = serde_json::to_vec(object)?;
        let request = match object["metadata"]["resourceVersion"] {
            Value::Null => path.create(&options, body)?,
            _ => path.replace(name_of(object), &options, body)?,
        };
        explain(self.0.request(request).await).map(drop)
    }

    /// Creates an object or sets its fields, and keeps the fields that other programs have set.
    pub(crate) async fn apply(&self, kind: Kind, object: &Value) -> Result<()> {
        let options = PatchParams::apply(OPERATOR).force();
        let request = self.path(kind).patch(name_of(object), &options, &Patch::Apply(object))?;
        explain(self.0.request(request).await).map(drop)
    }

    /// Merges fields into the status of a `MillpondCluster`, unless it was created again since.
    pub(crate) async fn merge_status(&self, resource: &Value, status: Value) -> Result<()> {
        let uid = &resource["metadata"]["uid"];
        let patch = Patch::Merge(serde_json::json!({ "metadata": {"uid": uid}, "status": status }));
        let (path, options) = (self.path(Kind::MillpondCluster), PatchParams::default());
        let request = path.patch_subresource("status", name_of(resource), &options, &patch)?;
        explain(self.0.request(request).await).map(drop)
    }

    pub(crate) async fn delete(&self, kind: Kind, object: &Value) -> Result<()> {
        let field = |name: &str| Some(text(&object["metadata"][name]).to_owned());
        let same = Preconditions { uid: field("uid"), resource_version: field("resourceVersion") };
        let options = DeleteParams::default().preconditions(same);
        let request = self.path(kind).delete(name_of(object), &options)?;
        explain(self.0.request(request).await).map(drop)
    }
}

/// Reduces an error of the API server to its message, which names the object.
fn explain(response: kube::Result<Value>) -> Result<Value> {
    response.map_err(|error| match error {
        kube::Error::Api(status) if status.is_conflict() => anyhow::anyhow!(Conflict),
        kube::Error::Api(status) => anyhow::anyhow!(status.message),
        other => other.into(),
    })
}
