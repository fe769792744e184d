//! The requests to the nodes of a cluster. The operator presents the certificate of a node.

use crate::{
    resource::{PORT, Resource, SUPERUSER},
    secrets::{self, Secrets},
    spec::{Autoscale, Backup, Mode},
    state::{BackupStatus, Cluster, Member, MemberState, NodeId, Ordinal, Scaling},
};
use anyhow::{Context, Result, bail, ensure};
use millpond_client::{
    Client, ClientBuilder, Code, Tls,
    bson::{Binary, Document, doc, spec::BinarySubtype},
    messages::{
        AlterUser, Hindrance, NodeChange, NodeHealth, PartitionInfo, TopicPartitions,
        UserCredential,
    },
};
use ring::{digest, hmac, pbkdf2};
use serde_json::Value;
use std::{fs, num::NonZeroU32, os::unix::fs::DirBuilderExt, time::Duration};

/// The topic of the catalog, which has a replica on each node.
const CATALOG: &str = "__meta";
/// A response takes two seconds longer for each node that does not respond.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
const SCRAM_ITERATIONS: NonZeroU32 = NonZeroU32::new(4_096).expect("not zero");

/// A connection to a cluster, for one pass.
pub(crate) struct Nodes {
    client: Client,
    /// The settings of the connection, without the certificate.
    anonymous: ClientBuilder,
    /// The password that the superuser should have; `None` without TLS.
    password: Option<String>,
}

impl Nodes {
    /// Connects to the first of these pods that responds.
    pub(crate) async fn connect(
        resource: &Resource,
        secrets: &Secrets,
        pods: &[Ordinal],
    ) -> Result<Self> {
        if pods.is_empty() {
            bail!("no pod is ready");
        }
        let address = |at| format!("{}.{}:{PORT}", resource.named(at), resource.pods_domain());
        let plain = Client::builder()
            .bootstrap(&Vec::from_iter(pods.iter().map(address)).join(","))
            .client_id(crate::kubernetes::OPERATOR)
            .connect_timeout(CONNECT_TIMEOUT)
            .request_timeout(REQUEST_TIMEOUT)
            .api_timeout(REQUEST_TIMEOUT);
        if !resource.spec.tls.enabled {
            let client = plain.clone().connect().await?;
            return Ok(Self { client, anonymous: plain, password: None });
        }
        let (as_node, as_client) = load_tls(secrets.tls.as_ref().context("no certificate yet")?)?;
        let password = secrets.superuser.as_ref().map(|it| secrets::entry(it, "password"));
        let client = plain.clone().tls(as_node).connect().await?;
        Ok(Self { client, anonymous: plain.tls(as_client), password: password.transpose()? })
    }

    pub(crate) async fn describe(&self, resource: &Resource) -> Result<Cluster> {
        let reply = self.client.admin().describe_cluster().await?;
        let topics = self.client.admin().placement(true).await?.topics;
        let partitions =
            topics.iter().filter(|it| it.name != CATALOG).flat_map(|it| &it.partitions);
        let first = |all: &[TopicPartitions], ignored| {
            all.iter().map(|it| it.topic.clone()).find(|topic| topic != ignored)
        };
        let mut infos = reply.nodes.iter().filter_map(|it| it.node.as_ref());
        Ok(Cluster {
            members: reply.nodes.iter().filter_map(|it| member(resource, it)).collect(),
            replication_max: partitions.map(replication).max().unwrap_or(1),
            leaderless: first(&reply.leaderless, ""),
            // The catalog lacks a replica while any node is down, even one that is being removed.
            under_replicated: first(&reply.under_replicated, CATALOG),
            can_finalize: infos.all(|it| it.version_max > reply.version),
            id: reply.cluster_id,
            ..Cluster::default()
        })
    }

    /// Whether the superuser's login fails because of the password.
    pub(crate) async fn lacks_password(&self) -> Result<bool> {
        let Some(password) = &self.password else { return Ok(false) };
        match self.anonymous.clone().user(SUPERUSER, password).connect().await {
            Err(error) if error.code() == Some(Code::Unauthenticated) => Ok(true),
            login => Ok(login.map(|_| false)?),
        }
    }

    pub(crate) async fn backup(&self) -> Result<Option<BackupStatus>> {
        let status = self.command(doc! {"backupStatus": 1}).await?;
        let Ok(backup) = status.get_document("backup") else { return Ok(None) };
        let keep_ms = integer(backup, "keepMs").context("backupStatus has no keepMs")?;
        Ok(Some(BackupStatus { url: backup.get_str("url")?.into(), keep_ms }))
    }

    pub(crate) async fn scaling(&self) -> Result<Scaling> {
        let status = self.command(doc! {"scalingStatus": 1}).await?;
        let count = |name| u32::try_from(integer(&status, name)?).ok();
        let settings = || {
            let name = status.get_str("mode").ok()?;
            let mode =
                [Mode::Off, Mode::Advise, Mode::On].into_iter().find(|it| it.name() == name)?;
            Some(Autoscale { mode, min: count("nodesMin")?, max: count("nodesMax")? })
        };
        Ok(Scaling {
            settings: settings(),
            nodes_wanted: count("nodesWanted"),
            reason: status.get_str("reason").unwrap_or_default().into(),
        })
    }

    /// Returns the obstacle to stopping a node, as the inner error.
    pub(crate) async fn can_stop(
        &self,
        node: NodeId,
        resource: &Resource,
    ) -> Result<Result<(), String>> {
        let reply = self.client.admin().can_stop(node.0).await?;
        let mut reasons = Vec::new();
        for obstacle in &reply.obstacles {
            let what = match obstacle.hindrance() {
                Hindrance::TooFewReplicas if resource.spec.upgrade.accept_downtime => continue,
                Hindrance::TooFewReplicas => {
                    "fewer than three replicas (add some, or set upgrade.acceptDowntime)"
                }
                Hindrance::NoMajority => "too few other replicas that are current",
                Hindrance::NoLeader => "no leader",
            };
            let (count, some) = (obstacle.count, obstacle.partitions.join(", "));
            reasons.push(format!("{count} partition(s) have {what}, such as {some}"));
        }
        if reasons.is_empty() {
            return Ok(Ok(()));
        }
        Ok(Err([reasons, reply.absences].concat().join("; ")))
    }

    pub(crate) async fn alter(&self, node: NodeId, change: NodeChange) -> Result<()> {
        Ok(self.client.admin().alter_node(node.0, change).await?)
    }

    pub(crate) async fn finalize(&self) -> Result<()> {
        Ok(self.client.admin().finalize_upgrade().await.map(drop)?)
    }

    pub(crate) async fn set_password(&self) -> Result<()> {
        let password = self.password.as_ref().context("the cluster has no passwords")?;
        ensure!(!password.is_empty(), "the password in the Secret is empty");
        let keep = vec![
            credential(1, pbkdf2::PBKDF2_HMAC_SHA256, hmac::HMAC_SHA256, password)?,
            credential(2, pbkdf2::PBKDF2_HMAC_SHA512, hmac::HMAC_SHA512, password)?,
        ];
        let user = AlterUser { name: SUPERUSER.into(), keep, ..AlterUser::default() };
        Ok(self.client.admin().alter_user(user).await?)
    }

    pub(crate) async fn configure_scaling(
        &self,
        Autoscale { mode, min, max }: Autoscale,
    ) -> Result<()> {
        let (min, max) = (i64::from(min), i64::from(max));
        let command =
            doc! {"configureScaling": 1, "mode": mode.name(), "nodesMin": min, "nodesMax": max};
        self.command(command).await.map(drop)
    }

    pub(crate) async fn enable_backup(&self, backup: &Backup, secret: &Value) -> Result<()> {
        let key = secrets::entry(secret, "key")?;
        let byte = |at: usize| u8::from_str_radix(key.get(2 * at..2 * at + 2)?, 16).ok();
        let bytes = (0..32).map(byte).collect::<Option<Vec<u8>>>();
        let bytes = bytes.filter(|_| key.trim_end().len() == 64);
        let bytes = bytes.context("the key of the backup must be 64 hexadecimal digits")?;
        let key = Binary { subtype: BinarySubtype::Generic, bytes };
        let command = doc! {"enableBackup": &backup.url, "key": key, "keepMs": backup.keep_ms()};
        self.command(command).await.map(drop)
    }

    pub(crate) async fn disable_backup(&self) -> Result<()> {
        self.command(doc! {"disableBackup": 1}).await.map(drop)
    }

    async fn command(&self, command: Document) -> Result<Document> {
        Ok(self.client.run_command("admin", command).await?)
    }
}

fn member(resource: &Resource, health: &NodeHealth) -> Option<Member> {
    let node = health.node.as_ref()?;
    Some(Member {
        id: NodeId(node.node_id),
        ordinal: resource.ordinal_of(&node.host),
        state: match node.state.as_str() {
            "drained" => MemberState::Drained,
            "leaving" => MemberState::Leaving,
            _ => MemberState::In,
        },
        is_up: health.up,
        replicas: health.replicas,
        leads: health.leads_with_others,
    })
}

/// Returns the number of replicas that a partition has once its move is complete.
fn replication(partition: &PartitionInfo) -> u32 {
    let PartitionInfo { replicas, moving_to, .. } = partition;
    let count = if moving_to.is_empty() { replicas.len() } else { moving_to.len() };
    u32::try_from(count).unwrap_or(u32::MAX)
}

fn integer(document: &Document, name: &str) -> Option<i64> {
    document.get_i64(name).ok().or_else(|| document.get_i32(name).ok().map(i64::from))
}

/// Returns the settings for TLS as a node and as a client. The client crate reads only files.
fn load_tls(secret: &Value) -> Result<(Tls, Tls)> {
    let dir = std::env::temp_dir().join(secrets::hex(&secrets::random()?));
    fs::DirBuilder::new().mode(0o700).create(&dir).context("creating a temporary directory")?;
    let load = || -> Result<_> {
        for name in ["ca.crt", "tls.crt", "tls.key"] {
            fs::write(dir.join(name), secrets::entry(secret, name)?)?;
        }
        let as_node = Tls::as_node(dir.join("ca.crt"), dir.join("tls.crt"), dir.join("tls.key"))?;
        Ok((as_node, Tls::with_authority(dir.join("ca.crt"))?))
    };
    let loaded = load();
    fs::remove_dir_all(&dir)?;
    loaded
}

/// Derives the keys of RFC 5802 for the mechanism with Kafka's number `mechanism`.
fn credential(
    mechanism: u32,
    derivation: pbkdf2::Algorithm,
    signature: hmac::Algorithm,
    password: &str,
) -> Result<UserCredential> {
    let (salt, hash) = (secrets::random()?, signature.digest_algorithm());
    let mut salted = vec![0; hash.output_len()];
    pbkdf2::derive(derivation, SCRAM_ITERATIONS, &salt, password.as_bytes(), &mut salted);
    let key = hmac::Key::new(signature, &salted);
    Ok(UserCredential {
        mechanism,
        iterations: SCRAM_ITERATIONS.get(),
        salt: salt.into(),
        stored_key: digest::digest(hash, hmac::sign(&key, b"Client Key").as_ref()).as_ref().into(),
        server_key: hmac::sign(&key, b"Server Key").as_ref().into(),
    })
}
