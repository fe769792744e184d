//! Performs an action of the plan.

use crate::{
    kubernetes::{Kind, Kubernetes, text},
    manifests::{self, INSTRUCTION, MAY_FOUND, RETIRED, ZONE, ZONE_LABEL},
    observe::{Observed, Update},
    plan::Action,
    resource::Resource,
};
use anyhow::{Context, Result};
use millpond_client::messages::NodeChange;
use serde_json::{Value, json};

const CLAIM: Kind = Kind::PersistentVolumeClaim;

pub(crate) async fn act(
    kubernetes: &Kubernetes,
    resource: &Resource,
    observed: &Observed,
    action: &Action,
) -> Result<()> {
    let nodes = || observed.nodes.as_ref().context("no node responds");
    let set = || observed.set.clone().context("the StatefulSet does not exist");
    match *action {
        Action::UpdateObject(ref name) => match &observed.updates[name] {
            Update::Put(kind, object) => kubernetes.put(*kind, object).await,
            Update::Apply(kind, object) => kubernetes.apply(*kind, object).await,
            Update::Delete(kind, object) => kubernetes.delete(*kind, object).await,
        },
        Action::CreateSet { replicas, may_found } => {
            let set = manifests::stateful_set(resource, replicas);
            let set = annotated(set, MAY_FOUND, may_found.then_some("true"));
            kubernetes.put(Kind::StatefulSet, &set).await
        }
        Action::UpdateTemplate => {
            let mut set = set()?;
            set["spec"]["template"] = manifests::pod_template(resource);
            kubernetes.put(Kind::StatefulSet, &set).await
        }
        Action::Scale { replicas } => {
            let mut set = set()?;
            set["spec"]["replicas"] = replicas.into();
            kubernetes.put(Kind::StatefulSet, &set).await
        }
        Action::EndFounding => {
            kubernetes.put(Kind::StatefulSet, &annotated(set()?, MAY_FOUND, None)).await
        }
        Action::RecordFounding => {
            kubernetes.merge_status(&resource.object, json!({ "founded": true })).await
        }
        Action::Instruct(at, instruction) => {
            let pod = observed.pods[&at].clone();
            let machine = kubernetes.get(Kind::Node, text(&pod["spec"]["nodeName"])).await?;
            let machine = machine.context("the machine of the pod does not exist")?;
            let pod = annotated(pod, ZONE, machine["metadata"]["labels"][ZONE_LABEL].as_str());
            let pod = annotated(pod, INSTRUCTION, Some(&instruction.to_string()));
            kubernetes.put(Kind::Pod, &pod).await
        }
        Action::DeletePod(at) => kubernetes.delete(Kind::Pod, &observed.pods[&at]).await,
        Action::RetireClaim(at) => {
            let claim = annotated(observed.claims[&at].clone(), RETIRED, Some("true"));
            kubernetes.put(CLAIM, &claim).await
        }
        Action::KeepClaim(at) => {
            kubernetes.put(CLAIM, &annotated(observed.claims[&at].clone(), RETIRED, None)).await
        }
        Action::DeleteClaim(at) => kubernetes.delete(CLAIM, &observed.claims[&at]).await,
        Action::Drain(node) => nodes()?.alter(node, NodeChange::Drain).await,
        Action::Return(node) => nodes()?.alter(node, NodeChange::Return).await,
        Action::Decommission(node) => nodes()?.alter(node, NodeChange::Leave).await,
        Action::Remove(node) => nodes()?.alter(node, NodeChange::Remove).await,
        Action::SetPassword => nodes()?.set_password().await,
        Action::ConfigureScaling => {
            nodes()?.configure_scaling(resource.spec.autoscale.context("no autoscale")?).await
        }
        Action::EnableBackup => {
            let backup = resource.spec.backup.as_ref().context("no backup")?;
            let name = &backup.secret_name;
            let secret = kubernetes.get(Kind::Secret, name).await?;
            let secret = secret.with_context(|| format!("the Secret {name} does not exist"))?;
            nodes()?.enable_backup(backup, &secret).await
        }
        Action::DisableBackup => nodes()?.disable_backup().await,
        Action::Finalize => nodes()?.finalize().await,
    }
}

/// Sets or removes an annotation.
fn annotated(mut object: Value, key: &str, value: Option<&str>) -> Value {
    let annotations = &mut object["metadata"]["annotations"];
    match value {
        Some(value) => annotations[key] = value.into(),
        None => drop(annotations.as_object_mut().map(|all| all.remove(key))),
    }
    object
}
