//! The `spec` of a `MillpondCluster`, and its validation.
//!
//! `chart/crds/millpondcluster.yaml` documents the fields, fills in their defaults, and has the
//! same rules for the API server. The rules here cover a resource that was stored without them.

use serde::Deserialize;
use serde_json::Value;
use std::collections::BTreeMap;

/// Fewest nodes of which one may fail.
pub(crate) const REPLICATION_DEFAULT: u32 = 3;
/// Most nodes of a cluster.
pub(crate) const NODES_MAX: u32 = 1_000;
/// Most cores of a node. Their ports lie between the bootstrap port and that of HTTP.
const CORES_MAX: u32 = 79;
/// Longest name. The names of pods and Services, and the labels of revisions, begin with it.
const NAME_BYTES_MAX: usize = 40;
const MEMORY_MIB_MIN: u64 = 256;

/// The cluster that the user requests.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Spec {
    pub(crate) image: String,
    pub(crate) nodes: u32,
    pub(crate) cores: u32,
    pub(crate) memory: String,
    pub(crate) storage: Storage,
    pub(crate) tls: Tls,
    pub(crate) backup: Option<Backup>,
    pub(crate) external: Option<External>,
    pub(crate) autoscale: Option<Autoscale>,
    pub(crate) upgrade: Upgrade,
    pub(crate) pod: PodOptions,
    pub(crate) paused: bool,
}

#[derive(Clone, Debug, Default, Deserialize)]
pub(crate) struct Storage {
    pub(crate) size: String,
    pub(crate) class: Option<String>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Tls {
    /// Whether clients need TLS and a password.
    pub(crate) enabled: bool,
    /// The user's node certificate; without it, the operator issues one.
    pub(crate) secret_name: Option<String>,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Backup {
    pub(crate) url: String,
    /// The Secret with the key of the repository, and the credentials of S3.
    pub(crate) secret_name: String,
    /// A claim that all pods mount at `/backup`.
    pub(crate) claim_name: Option<String>,
    pub(crate) keep_days: u32,
}

#[derive(Clone, Debug, Deserialize)]
pub(crate) struct External {
    /// Each node advertises the name of its pod in this domain.
    pub(crate) domain: String,
    #[serde(default)]
    pub(crate) annotations: BTreeMap<String, String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
pub(crate) struct Autoscale {
    pub(crate) mode: Mode,
    pub(crate) min: u32,
    pub(crate) max: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Mode {
    Off,
    Advise,
    On,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Upgrade {
    /// The image whose upgrade is finalized. A flag would also finalize the next upgrade.
    pub(crate) finalize: Option<String>,
    /// Whether a restart may interrupt partitions with fewer than three replicas.
    pub(crate) accept_downtime: bool,
}

/// Settings of the pods. Those of type [`Value`] are Kubernetes' own, and are copied as they are.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct PodOptions {
    pub(crate) share_machines: bool,
    pub(crate) cpu_request: Option<String>,
    pub(crate) seccomp_profile: Option<String>,
    pub(crate) env: BTreeMap<String, String>,
    pub(crate) service_account_name: Value,
    pub(crate) image_pull_secrets: Value,
    pub(crate) node_selector: Value,
    pub(crate) tolerations: Value,
}

impl Mode {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Off => "off",
            Self::Advise => "advise",
            Self::On => "on",
        }
    }
}

impl Backup {
    pub(crate) fn keep_ms(&self) -> i64 {
        i64::from(self.keep_days) * 24 * 3_600_000
    }
}

impl Spec {
    /// Parses the spec of the resource `name`. The error is the first rule that it breaks.
    pub(crate) fn parse(name: &str, spec: &Value) -> Result<Self, String> {
        let spec = Self::deserialize(spec).map_err(|error| error.to_string())?;
        let is_label = name.starts_with(|c: char| c.is_ascii_lowercase()) && !name.contains('.');
        let has_place = |it: &Backup| {
            it.url.starts_with(if it.claim_name.is_some() { "/backup/" } else { "s3://" })
        };
        let rules = [
            (
                is_label && name.len() <= NAME_BYTES_MAX,
                "the name must begin with a letter, and have no dot and at most 40 characters",
            ),
            (!spec.image.is_empty(), "image must not be empty"),
            (
                spec.nodes == 1 || (REPLICATION_DEFAULT..=NODES_MAX).contains(&spec.nodes),
                "nodes must be 1, or from 3 to 1000: of two nodes, none may fail",
            ),
            ((1..=CORES_MAX).contains(&spec.cores), "cores must be from 1 to 79"),
            (
                mebibytes(&spec.memory) >= Some(MEMORY_MIB_MIN),
                "memory must be at least 256Mi, in Mi, Gi or Ti",
            ),
            (mebibytes(&spec.storage.size) > Some(0), "storage.size must be in Mi, Gi or Ti"),
            (spec.tls.enabled || spec.tls.secret_name.is_none(), "tls.secretName needs TLS"),
            (spec.tls.enabled || spec.external.is_none(), "external needs TLS"),
            (
                spec.autoscale.is_none_or(|it| {
                    REPLICATION_DEFAULT <= it.min && it.min <= it.max && it.max <= NODES_MAX
                }),
                "autoscale needs 3 <= min <= max <= 1000",
            ),
            (
                spec.backup.as_ref().is_none_or(has_place),
                "backup.url must begin with s3://, or with /backup/ if there is a claimName",
            ),
        ];
        match rules.into_iter().find(|(holds, _)| !holds) {
            Some((_, rule)) => Err(rule.into()),
            None => Ok(spec),
        }
    }

    /// Returns the memory for the server's buffers and caches: a quarter of the container's.
    pub(crate) fn server_memory_mib(&self) -> u64 {
        mebibytes(&self.memory).unwrap_or(MEMORY_MIB_MIN) / 4
    }
}

fn mebibytes(quantity: &str) -> Option<u64> {
    [("Mi", 1), ("Gi", 1 << 10), ("Ti", 1 << 20)].into_iter().find_map(|(unit, factor)| {
        quantity.strip_suffix(unit)?.parse::<u64>().ok()?.checked_mul(factor)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    /// The test on Kubernetes sends the same cases to the API server.
    #[test]
    fn invalid_resources_are_refused_with_their_reason() {
        let valid = json!({
            "image": "millpond", "nodes": 3, "cores": 2, "memory": "4Gi",
            "storage": {"size": "100Gi"}, "tls": {"enabled": true},
        });
        assert_eq!(Spec::parse("db", &valid).expect("valid").server_memory_mib(), 1024);
        let cases: Vec<Value> =
            serde_json::from_str(include_str!("../tests/invalid.json")).expect("JSON");
        for case in cases {
            let mut spec = valid.clone();
            for (field, value) in case["spec"].as_object().expect("an object") {
                spec[field] = value.clone();
            }
            let error = Spec::parse(case["name"].as_str().unwrap_or("db"), &spec).err();
            let reason = case["reason"].as_str().expect("text");
            assert!(error.as_ref().is_some_and(|it| it.contains(reason)), "{case}: {error:?}");
        }
    }
}
