//! Reads the state of a cluster from Kubernetes and from its nodes.
//!
//! The order of the reads matters. Pods come before the StatefulSet: if it still permits founding,
//! then no pod that was read has been allowed to serve. The nodes come last, so that they reflect
//! every deletion of a pod that has ended.

use crate::{
    kubernetes::{Kind, Kubernetes, annotation, is_deleted, items, name_of, text},
    manifests::{self, HAS_IDENTITY, INSTRUCTION, MAY_FOUND, RETIRED, REVISION},
    nodes::Nodes,
    resource::Resource,
    secrets::{self, Secrets},
    spec::NODES_MAX,
    state::{Claim, Cluster, Instruction, ObjectName, Ordinal, Phase, Pod, State, StatefulSet},
};
use anyhow::{Context, Result, ensure};
use serde_json::Value;
use std::{collections::BTreeMap, time::SystemTime};

/// Most pods that the operator tries to connect to.
const SEEDS_MAX: usize = 5;

/// The state for the plan, and the objects that it was made from. Actions change only these
/// versions of the objects.
pub(crate) struct Observed {
    pub(crate) state: State,
    pub(crate) set: Option<Value>,
    pub(crate) pods: BTreeMap<Ordinal, Value>,
    pub(crate) claims: BTreeMap<Ordinal, Value>,
    pub(crate) updates: BTreeMap<ObjectName, Update>,
    pub(crate) nodes: Option<Nodes>,
}

/// The request that brings a supporting object up to date.
pub(crate) enum Update {
    Put(Kind, Value),
    Apply(Kind, Value),
    Delete(Kind, Value),
}

pub(crate) async fn observe(kubernetes: &Kubernetes, resource: &Resource) -> Result<Observed> {
    let by_ordinal = |objects: Vec<Value>, prefix: &str| {
        let ordinal = |it: &Value| resource.ordinal_of(name_of(it).strip_prefix(prefix)?);
        BTreeMap::from_iter(objects.into_iter().filter_map(|it| Some((ordinal(&it)?, it))))
    };
    let pods = by_ordinal(kubernetes.list(Kind::Pod, &resource.selector()).await?, "");
    let mut claims = by_ordinal(kubernetes.list(Kind::PersistentVolumeClaim, "").await?, "data-");
    let set = kubernetes.get(Kind::StatefulSet, &resource.name).await?;
    let secrets = read_secrets(kubernetes, resource).await?;

    let template = manifests::pod_template(resource);
    let is_current = |it: &Value| annotation(it, REVISION) == annotation(&template, REVISION);
    let set_state = set.as_ref().map(|set| StatefulSet {
        replicas: serde_json::from_value(set["spec"]["replicas"].clone()).unwrap_or(0),
        is_current: is_current(&set["spec"]["template"]),
        may_found: annotation(set, MAY_FOUND).is_some(),
    });
    let pod_states = pods.iter().map(|(at, it)| (*at, pod_state(it, is_current(it)))).collect();
    let replicas = set_state.map_or(0, |set| set.replicas);
    // A claim that the user has made for an old volume has no labels, but only counts for a pod.
    claims.retain(|at, it| {
        let is_own = resource.has_labelled(it) || annotation(it, RETIRED).is_some();
        *at < replicas.max(resource.spec.nodes) || is_own && *at < NODES_MAX
    });
    let (nodes, cluster) = match query_nodes(resource, &secrets, &pod_states).await {
        Ok((nodes, cluster)) => (Some(nodes), Ok(cluster)),
        Err(error) => (None, Err(format!("{error:#}"))),
    };
    let pods_max = claims.keys().last().map_or(replicas, |highest| replicas.max(highest + 1));
    let may_evict = cluster.as_ref().is_ok_and(Cluster::can_spare_a_node);
    let updates = updates(kubernetes, resource, &secrets, pods_max, may_evict).await?;
    let state = State {
        spec: resource.spec.clone(),
        was_founded: resource.object["status"]["founded"] == true,
        outdated_objects: updates.keys().cloned().collect(),
        set: set_state,
        pods: pod_states,
        claims: claims.iter().map(|(at, it)| (*at, claim_state(it))).collect(),
        cluster,
    };
    Ok(Observed { state, set, pods, claims, updates, nodes })
}

fn pod_state(pod: &Value, is_current: bool) -> Pod {
    let status = &pod["status"];
    let (init, server) = (&status["initContainerStatuses"][0], &status["containerStatuses"][0]);
    // Unlike the status of the container, this condition also changes when the machine fails.
    let is_ready = |it: &Value| it["type"] == "Ready" && it["status"] == "True";
    let phase = if is_deleted(pod) {
        Phase::Terminating
    } else if server["state"]["running"].is_null() {
        Phase::Stopped
    } else if items(&status["conditions"]).iter().any(is_ready) {
        Phase::Ready
    } else {
        Phase::Starting
    };
    Pod {
        phase,
        is_current,
        has_restarted: server["restartCount"].as_u64() > Some(0),
        has_identity: server["started"] == true
            || init["state"]["terminated"]["message"] == HAS_IDENTITY,
        instruction: annotation(pod, INSTRUCTION).and_then(Instruction::parse),
    }
}

fn claim_state(claim: &Value) -> Claim {
    match annotation(claim, RETIRED) {
        None => Claim::InUse,
        Some(_) if is_deleted(claim) => Claim::Deleting,
        Some(_) => Claim::Retired,
    }
}

async fn read_secrets(kubernetes: &Kubernetes, resource: &Resource) -> Result<Secrets> {
    if !resource.spec.tls.enabled {
        return Ok(Secrets::default());
    }
    let secrets = Secrets {
        authority: kubernetes.get(Kind::Secret, &resource.named("authority")).await?,
        tls: kubernetes.get(Kind::Secret, &resource.tls_secret()).await?,
        metrics: kubernetes.get(Kind::Secret, &resource.named("metrics")).await?,
        superuser: kubernetes.get(Kind::Secret, &resource.named("superuser")).await?,
    };
    if let Some(name) = &resource.spec.tls.secret_name {
        secrets.tls.as_ref().with_context(|| format!("the Secret {name} does not exist"))?;
    }
    Ok(secrets)
}

/// Compares the supporting objects with those that the resource needs.
async fn updates(
    kubernetes: &Kubernetes,
    resource: &Resource,
    secrets: &Secrets,
    replicas: u32,
    may_evict: bool,
) -> Result<BTreeMap<ObjectName, Update>> {
    let key = |kind: Kind, object: &Value| ObjectName(format!("{kind:?}/{}", name_of(object)));
    let mut updates = BTreeMap::new();
    if resource.spec.tls.enabled
        && let Some(secret) = secrets.next(resource, SystemTime::now())?
    {
        ensure!(resource.has_labelled(&secret), foreign(Kind::Secret, &secret));
        updates.insert(key(Kind::Secret, &secret), Update::Put(Kind::Secret, secret));
    }
    let mut existing = BTreeMap::new();
    for kind in [Kind::Service, Kind::PodDisruptionBudget, Kind::ConfigMap] {
        let found = kubernetes.list(kind, &resource.selector()).await?;
        existing.extend(found.into_iter().map(|it| (key(kind, &it), (kind, it))));
    }
    let authority = secrets.tls.as_ref().map(|it| secrets::entry(it, "ca.crt")).transpose()?;
    for (kind, wanted) in manifests::supporting(resource, replicas, may_evict, authority.as_deref())
    {
        let found = existing.remove(&key(kind, &wanted));
        if found.is_none() {
            ensure!(
                kubernetes.get(kind, name_of(&wanted)).await?.is_none(),
                foreign(kind, &wanted)
            );
        }
        if found.is_none_or(|(_, it)| annotation(&it, REVISION) != annotation(&wanted, REVISION)) {
            updates.insert(key(kind, &wanted), Update::Apply(kind, wanted));
        }
    }
    existing.retain(|_, (_, it)| annotation(it, REVISION).is_some() && !is_deleted(it));
    updates.extend(existing.into_iter().map(|(key, (kind, it))| (key, Update::Delete(kind, it))));
    Ok(updates)
}

fn foreign(kind: Kind, object: &Value) -> String {
    format!("the {kind:?} {} exists, and does not belong to this cluster", name_of(object))
}

async fn query_nodes(
    resource: &Resource,
    secrets: &Secrets,
    pods: &BTreeMap<Ordinal, Pod>,
) -> Result<(Nodes, Cluster)> {
    // Only a ready node is known to have caught up on the catalog.
    let ready = pods.iter().filter(|(_, pod)| pod.phase == Phase::Ready).map(|(at, _)| *at);
    let nodes = Nodes::connect(resource, secrets, &Vec::from_iter(ready.take(SEEDS_MAX))).await?;
    let mut cluster = nodes.describe(resource).await?;
    let (spec, status) = (&resource.spec, &resource.object["status"]);
    let (id, recorded) = (&cluster.id, text(&status["clusterId"]));
    ensure!(recorded.is_empty() || recorded == id, "the nodes are of cluster {id}, not {recorded}");
    cluster.lacks_password = nodes.lacks_password().await?;
    if spec.backup.is_some() || !status["backupUrl"].is_null() {
        cluster.backup = nodes.backup().await?;
    }
    if spec.autoscale.is_some() {
        cluster.scaling = Some(nodes.scaling().await.map_err(|error| format!("{error:#}")));
    }
    Ok((nodes, cluster))
}
