//! The objects that a `MillpondCluster` needs, as pure functions of the resource.

use crate::{
    kubernetes::Kind,
    resource::{PORT, Resource, SUPERUSER},
    secrets::hex,
};
use ring::digest;
use serde_json::{Value, json};

/// Annotation with a hash of what the operator has written. A pod has that of its template.
pub(crate) const REVISION: &str = "millpond.io/revision";
/// Annotation of the StatefulSet: see [`crate::state::StatefulSet::may_found`].
pub(crate) const MAY_FOUND: &str = "millpond.io/may-found";
/// Annotation of the StatefulSet with the settings that cannot change: see [`fixed_settings`].
pub(crate) const FIXED: &str = "millpond.io/fixed";
/// Annotation of a pod: see [`crate::state::Instruction`].
pub(crate) const INSTRUCTION: &str = "millpond.io/instruction";
/// Annotation of a pod with the zone of its machine, which becomes the rack of its node.
pub(crate) const ZONE: &str = "millpond.io/zone";
/// Annotation of a claim: see [`crate::state::Claim::Retired`].
pub(crate) const RETIRED: &str = "millpond.io/retired";
/// Label of a machine.
pub(crate) const ZONE_LABEL: &str = "topology.kubernetes.io/zone";
/// The termination message of the init container, if the volume belongs to a cluster.
pub(crate) const HAS_IDENTITY: &str = "has identity";

const IDENTITY_FILE: &str = "/data/millpond/node";
const TLS_DIR: &str = "/etc/millpond/tls";
const USER_ID: u32 = 7400;
const HTTP_PORT: u32 = 7480;

/// Returns the Services, the disruption budget, and the authority for clients.
pub(crate) fn supporting(
    resource: &Resource,
    replicas: u32,
    may_evict: bool,
    authority: Option<&str>,
) -> Vec<(Kind, Value)> {
    let (name, labels) = (&resource.name, resource.labels());
    let with = |kind, name: &str, field: &str, content| {
        let mut object = resource.owned(kind, name);
        object[field] = content;
        (kind, with_revision(object))
    };
    let ports = json!([{ "name": "clients", "port": PORT }]);
    // Nodes must find each other before they are ready.
    let nodes = json!({
        "clusterIP": "None", "publishNotReadyAddresses": true, "selector": labels, "ports": ports,
    });
    // A pod is ready while its replicas still lag.
    let budget = json!({
        "maxUnavailable": u32::from(may_evict),
        "unhealthyPodEvictionPolicy": "AlwaysAllow",
        "selector": { "matchLabels": labels },
    });
    let mut all = vec![
        with(Kind::Service, &resource.named("nodes"), "spec", nodes),
        with(Kind::Service, name, "spec", json!({ "selector": labels, "ports": ports })),
        with(Kind::PodDisruptionBudget, name, "spec", budget),
    ];
    let authority = authority.map(|pem| json!({ "ca.crt": pem }));
    all.extend(authority.map(|data| with(Kind::ConfigMap, &resource.named("ca"), "data", data)));
    all.extend((0..replicas).filter_map(|at| external_service(resource, &resource.named(at))));
    all
}

fn external_service(resource: &Resource, pod: &str) -> Option<(Kind, Value)> {
    let external = resource.spec.external.as_ref()?;
    let port = |port| json!({ "name": format!("port-{port}"), "port": port });
    let mut service = resource.owned(Kind::Service, pod);
    let annotations = &mut service["metadata"]["annotations"];
    *annotations = json!(external.annotations);
    annotations["external-dns.alpha.kubernetes.io/hostname"] =
        format!("{pod}.{}", external.domain).into();
    service["spec"] = json!({
        "type": "LoadBalancer",
        "publishNotReadyAddresses": true,
        "selector": { "statefulset.kubernetes.io/pod-name": pod },
        "ports": Vec::from_iter((PORT..=PORT + resource.spec.cores).map(port)),
    });
    Some((Kind::Service, with_revision(service)))
}

/// Returns the settings that a rolling restart cannot change, as text.
pub(crate) fn fixed_settings(resource: &Resource) -> String {
    let (storage, tls) = (&resource.spec.storage, &resource.spec.tls);
    json!([storage.size, storage.class, tls.enabled, tls.secret_name]).to_string()
}

pub(crate) fn stateful_set(resource: &Resource, replicas: u32) -> Value {
    let storage = &resource.spec.storage;
    let mut set = resource.owned(Kind::StatefulSet, &resource.name);
    set["metadata"]["annotations"] = json!({ FIXED: fixed_settings(resource) });
    set["spec"] = json!({
        "serviceName": resource.named("nodes"),
        "replicas": replicas,
        // After all nodes were down, they need each other to become ready.
        "podManagementPolicy": "Parallel",
        "updateStrategy": { "type": "OnDelete" },
        "selector": { "matchLabels": resource.labels() },
        "template": pod_template(resource),
        "volumeClaimTemplates": [{
            "metadata": { "name": "data" },
            "spec": {
                "accessModes": ["ReadWriteOnce"],
                "storageClassName": storage.class,
                "resources": { "requests": { "storage": storage.size } },
            },
        }],
    });
    set
}

/// Returns the template of the pods. Any change of it restarts all nodes, so it depends neither on
/// their number nor on the content of a Secret.
pub(crate) fn pod_template(resource: &Resource) -> Value {
    let (pod, own) = (&resource.spec.pod, json!({ "matchLabels": resource.labels() }));
    let (volumes, mounts): (Vec<_>, Vec<_>) = volumes(resource).into_iter().unzip();
    let seccomp = match &pod.seccomp_profile {
        Some(file) => json!({ "type": "Localhost", "localhostProfile": file }),
        // The default profile of container runtimes forbids io_uring.
        None => json!({ "type": "Unconfined" }),
    };
    let apart = json!({ "topologyKey": "kubernetes.io/hostname", "labelSelector": own });
    let apart = if pod.share_machines {
        let preference = json!({ "weight": 100, "podAffinityTerm": apart });
        json!({ "preferredDuringSchedulingIgnoredDuringExecution": [preference] })
    } else {
        json!({ "requiredDuringSchedulingIgnoredDuringExecution": [apart] })
    };
    let inspect =
        format!("[ ! -e {IDENTITY_FILE} ] || printf '{HAS_IDENTITY}' > /dev/termination-log");
    let mut init = container(resource, "inspect", &[]);
    init["command"] = json!(["/bin/sh", "-c", inspect]);
    with_revision(json!({
        "metadata": {
            "labels": resource.labels(),
            "annotations": { "kubectl.kubernetes.io/default-container": "millpond" },
        },
        "spec": {
            "initContainers": [init],
            "containers": [server(resource, &mounts)],
            "volumes": volumes,
            "terminationGracePeriodSeconds": 60,
            "automountServiceAccountToken": false,
            // A Service named `millpond` would set variables that look like settings.
            "enableServiceLinks": false,
            "securityContext": {
                "runAsNonRoot": true,
                "runAsUser": USER_ID,
                "fsGroup": USER_ID,
                "fsGroupChangePolicy": "OnRootMismatch",
                "seccompProfile": seccomp,
            },
            "affinity": { "podAntiAffinity": apart },
            "topologySpreadConstraints": [{
                "topologyKey": ZONE_LABEL,
                "maxSkew": 1,
                "whenUnsatisfiable": "ScheduleAnyway",
                "labelSelector": own,
            }],
            "serviceAccountName": pod.service_account_name,
            "imagePullSecrets": pod.image_pull_secrets,
            "nodeSelector": pod.node_selector,
            "tolerations": pod.tolerations,
        },
    }))
}

/// Returns a container with the data volume and further mounts.
fn container(resource: &Resource, name: &str, mounts: &[Value]) -> Value {
    let spec = &resource.spec;
    let cpu = spec.pod.cpu_request.clone().unwrap_or_else(|| spec.cores.to_string());
    let data = json!({ "name": "data", "mountPath": "/data" });
    json!({
        "name": name,
        "image": spec.image,
        "volumeMounts": Vec::from_iter([&data].into_iter().chain(mounts)),
        "resources": {
            "requests": { "cpu": cpu, "memory": spec.memory },
            "limits": { "memory": spec.memory },
        },
        "securityContext": {
            "allowPrivilegeEscalation": false,
            "readOnlyRootFilesystem": true,
            "capabilities": { "drop": ["ALL"] },
        },
    })
}

fn server(resource: &Resource, mounts: &[Value]) -> Value {
    let scheme = if resource.spec.tls.enabled { "HTTPS" } else { "HTTP" };
    let probe = |path, period_secs, failures| {
        json!({
            "httpGet": { "path": path, "port": "http", "scheme": scheme },
            "periodSeconds": period_secs, "timeoutSeconds": 5, "failureThreshold": failures,
        })
    };
    let mut server = container(resource, "millpond", mounts);
    // Kubernetes replaces `$(NAME)` in a command, and leaves the script's `$(cat …)` alone.
    server["command"] = json!(["/bin/sh", "-c", include_str!("start.sh"), "start"]);
    server["env"] = environment(resource).into();
    server["ports"] = json!([
        { "name": "clients", "containerPort": PORT },
        { "name": "http", "containerPort": HTTP_PORT },
    ]);
    // A pod with an empty volume may wait for ever, and this shows the operator when that has
    // ended.
    server["startupProbe"] = json!({
        "exec": { "command": ["test", "-e", IDENTITY_FILE] },
        "periodSeconds": 2, "timeoutSeconds": 5, "failureThreshold": i32::MAX,
    });
    // The recovery after a crash gets five minutes.
    server["livenessProbe"] = probe("/livez", 10, 30);
    server["readinessProbe"] = probe("/readyz", 3, 3);
    server
}

fn environment(resource: &Resource) -> Vec<Value> {
    let (spec, pods) = (&resource.spec, resource.pods_domain());
    let advertised = spec.external.as_ref().map_or(&pods, |external| &external.domain);
    let mut settings = std::collections::BTreeMap::from([
        ("SEEDS", format!("{pods}:{PORT}")),
        ("MILLPOND_DATA", "/data/millpond".into()),
        ("MILLPOND_ADVERTISE", format!("$(POD).{advertised}")),
        ("MILLPOND_CORES", spec.cores.to_string()),
        ("MILLPOND_MEMORY", format!("{}MiB", spec.server_memory_mib())),
        ("MILLPOND_NO_PIN", "true".into()),
        // For `kubectl exec POD -- millpond …`, as are the authority and the identity below.
        ("MILLPOND_SERVER", format!("$(POD).{pods}:{PORT}")),
    ]);
    if spec.tls.enabled {
        settings.extend([
            ("MILLPOND_AUTHENTICATE", "true".into()),
            ("MILLPOND_SUPER_USER", SUPERUSER.into()),
            ("MILLPOND_TLS_CERT", format!("{TLS_DIR}/tls.crt")),
            ("MILLPOND_TLS_KEY", format!("{TLS_DIR}/tls.key")),
            ("MILLPOND_TLS_NODE_CA", format!("{TLS_DIR}/ca.crt")),
            ("MILLPOND_TLS_CLIENT_CA", "/etc/millpond/metrics/tls.crt".into()),
            ("MILLPOND_TLS_CA", format!("{TLS_DIR}/ca.crt")),
            ("MILLPOND_TLS_IDENTITY", format!("{TLS_DIR}/tls.crt,{TLS_DIR}/tls.key")),
        ]);
    } else {
        settings.insert("MILLPOND_INSECURE", "true".into());
    }
    settings.extend(spec.pod.env.iter().map(|(name, value)| (name.as_str(), value.clone())));
    let field =
        |name, path| json!({ "name": name, "valueFrom": {"fieldRef": {"fieldPath": path}} });
    let mut all = vec![field("POD", "metadata.name"), field("POD_IP", "status.podIP")];
    all.extend(settings.iter().map(|(name, value)| json!({ "name": name, "value": value })));
    if let Some(backup) = &spec.backup {
        all.extend(["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"].map(|name| {
            let source = json!({ "name": backup.secret_name, "key": name, "optional": true });
            json!({ "name": name, "valueFrom": { "secretKeyRef": source } })
        }));
    }
    all
}

/// Returns each volume beside that of the data, and its mount.
fn volumes(resource: &Resource) -> Vec<(Value, Value)> {
    let volume = |name: &str, path: &str, kind: &str, source| {
        (json!({ "name": name, kind: source }), json!({ "name": name, "mountPath": path }))
    };
    let file = |path, key| {
        let field = json!({ "fieldPath": format!("metadata.annotations['{key}']") });
        json!({ "path": path, "fieldRef": field })
    };
    let files = json!({ "items": [file("instruction", INSTRUCTION), file("zone", ZONE)] });
    let mut all = vec![volume("pod", "/etc/millpond/pod", "downwardAPI", files)];
    if resource.spec.tls.enabled {
        all.push(volume("tls", TLS_DIR, "secret", json!({ "secretName": resource.tls_secret() })));
        let items = json!([{ "key": "tls.crt", "path": "tls.crt" }]);
        let source = json!({ "secretName": resource.named("metrics"), "items": items });
        all.push(volume("metrics", "/etc/millpond/metrics", "secret", source));
    }
    if let Some(claim) = resource.spec.backup.as_ref().and_then(|it| it.claim_name.as_ref()) {
        let source = json!({ "claimName": claim });
        all.push(volume("backup", "/backup", "persistentVolumeClaim", source));
    }
    all
}

fn with_revision(mut object: Value) -> Value {
    // The hash must not depend on the features of `serde_json` that other crates turn on.
    object.sort_all_objects();
    let hash = digest::digest(&digest::SHA256, object.to_string().as_bytes());
    object["metadata"]["annotations"][REVISION] = hex(&hash.as_ref()[..8]).into();
    object
}
