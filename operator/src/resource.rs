//! A valid `MillpondCluster`, and the names and labels of what belongs to it.

use crate::{
    kubernetes::{Kind, name_of, text},
    spec::Spec,
    state::Ordinal,
};
use serde_json::{Value, json};

/// The port at which clients and new nodes first connect.
pub(crate) const PORT: u32 = 7400;
/// The user who may do everything.
pub(crate) const SUPERUSER: &str = "root";

pub(crate) struct Resource {
    pub(crate) name: String,
    pub(crate) namespace: String,
    pub(crate) spec: Spec,
    /// The whole object, as it was read.
    pub(crate) object: Value,
}

impl Resource {
    /// Fails with the rule that the object breaks.
    pub(crate) fn parse(object: &Value) -> Result<Self, String> {
        Ok(Self {
            name: name_of(object).into(),
            namespace: text(&object["metadata"]["namespace"]).into(),
            spec: Spec::parse(name_of(object), &object["spec"])?,
            object: object.clone(),
        })
    }

    /// Returns the name of one of its objects.
    pub(crate) fn named(&self, suffix: impl std::fmt::Display) -> String {
        format!("{}-{suffix}", self.name)
    }

    /// Returns the DNS name of all pods. Each pod has a name below it.
    pub(crate) fn pods_domain(&self) -> String {
        format!("{}.{}.svc", self.named("nodes"), self.namespace)
    }

    /// Returns the Secret with the certificate of the nodes.
    pub(crate) fn tls_secret(&self) -> String {
        self.spec.tls.secret_name.clone().unwrap_or_else(|| self.named("tls"))
    }

    /// Returns the ordinal in the name of a pod, or in a host name that begins with one.
    pub(crate) fn ordinal_of(&self, name: &str) -> Option<Ordinal> {
        let pod = name.split('.').next()?;
        pod.strip_prefix(&self.named(""))?.parse().ok().filter(|it| self.named(it) == pod)
    }

    pub(crate) fn labels(&self) -> Value {
        json!({ "app.kubernetes.io/name": "millpond", "millpond.io/cluster": self.name })
    }

    /// Whether an object has the label of this cluster.
    pub(crate) fn has_labelled(&self, object: &Value) -> bool {
        object["metadata"]["labels"]["millpond.io/cluster"] == self.name
    }

    pub(crate) fn selector(&self) -> String {
        format!("millpond.io/cluster={}", self.name)
    }

    /// Returns an object that outlasts the resource.
    pub(crate) fn lasting(&self, kind: Kind, name: &str) -> Value {
        json!({
            "apiVersion": kind.api_version(),
            "kind": format!("{kind:?}"),
            "metadata": { "name": name, "labels": self.labels() },
        })
    }

    /// Returns an object that Kubernetes deletes with the resource.
    pub(crate) fn owned(&self, kind: Kind, name: &str) -> Value {
        let mut object = self.lasting(kind, name);
        object["metadata"]["ownerReferences"] = json!([{
            "apiVersion": Kind::MillpondCluster.api_version(),
            "kind": "MillpondCluster",
            "name": self.name,
            "uid": self.object["metadata"]["uid"],
            "controller": true,
        }]);
        object
    }
}
