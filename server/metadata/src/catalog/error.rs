//! Why a change of the catalog is refused.

use super::{PARTITIONS_PER_TOPIC_MAX, setting_specs::SPECS};
use millpond_wire::messages::{Argument, Code, Failure};

/// A rejected catalog change. Nothing took effect.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CatalogError {
    /// The topic name is invalid.
    #[error("`{name}` cannot be the name of a topic: {why}")]
    BadName {
        /// The name, shortened.
        name: String,
        /// The violated rule.
        why: String,
    },
    /// The name of a database or a collection is invalid.
    #[error("invalid name `{name}`: {why}")]
    BadNamespace {
        /// The name, shortened.
        name: String,
        /// The violated rule.
        why: &'static str,
    },
    /// A plain topic has the name that a collection needs.
    #[error("{name} exists as a topic that is not a collection")]
    NotACollection {
        /// The topic.
        name: String,
    },
    /// No such setting.
    #[error("there is no setting `{name}`")]
    UnknownSetting {
        /// The requested name, shortened.
        name: String,
    },
    /// The setting cannot have this value.
    #[error("setting {name} cannot be `{value}`: {why}")]
    BadSetting {
        /// The setting.
        name: String,
        /// The value, shortened.
        value: String,
        /// The violated rule.
        why: String,
    },
    /// The setting has the same value for all collections.
    #[error("setting {name} cannot be `{value}`: for a collection it is always {fixed}")]
    FixedSetting {
        /// The setting.
        name: &'static str,
        /// The requested value.
        value: String,
        /// The value that it has.
        fixed: &'static str,
    },
    /// The partition count is invalid.
    #[error("topic {name} cannot have {requested} partitions: {why}")]
    BadPartitions {
        /// The topic.
        name: String,
        /// The requested count.
        requested: u32,
        /// The reason.
        why: String,
    },
    /// A new topic cannot take the placement of a collection.
    #[error("a topic cannot be placed beside {name}: {why}")]
    BadBeside {
        /// The collection's topic, shortened.
        name: String,
        /// The reason.
        why: String,
    },
    /// A change of the backup or of a restore is not possible now.
    #[error("{why}")]
    Backup {
        /// The reason.
        why: String,
    },
    /// The balancer cannot have these settings or zones.
    #[error("{why}")]
    Balancing {
        /// The reason.
        why: &'static str,
    },
    /// The shards of a collection cannot change in this way.
    #[error("the shards of the collection cannot change: {why}")]
    Handover {
        /// The reason.
        why: String,
    },
    /// A topic of the name exists.
    #[error("topic {name} exists")]
    TopicExists {
        /// Its name.
        name: String,
    },
    /// No topic has the name.
    #[error("there is no topic {name}")]
    UnknownTopic {
        /// The name, shortened.
        name: String,
    },
    /// The request is based on stale topic metadata.
    #[error("metadata of topic {name} has changed since it was fetched")]
    Outdated {
        /// Its name.
        name: String,
    },
    /// The topic is internal.
    #[error("topic {name} is internal")]
    Internal {
        /// Its name.
        name: String,
    },
    /// The change would make a topic differ between regions.
    #[error("{name} is replicated to other regions: {why}")]
    Replicated {
        /// Its name.
        name: String,
        /// What is not possible.
        why: String,
    },
    /// A cluster-wide limit has been reached.
    #[error("there are {count} {what}, and at most {max} are allowed")]
    Full {
        /// The kind of object that is limited.
        what: &'static str,
        /// The current count.
        count: usize,
        /// The limit.
        max: usize,
    },
    /// The replication factor is invalid.
    #[error("topic {name} cannot have {requested} replicas: {nodes} nodes are available")]
    BadReplication {
        /// The topic.
        name: String,
        /// The requested replication factor.
        requested: u32,
        /// The number of available nodes.
        nodes: usize,
    },
    /// The replica assignment of a partition is invalid.
    #[error("partition {partition} of topic {name} cannot be on nodes {nodes:?}: {why}")]
    BadPlacement {
        /// The topic.
        name: String,
        /// The partition.
        partition: u32,
        /// The requested nodes.
        nodes: Vec<u64>,
        /// The reason.
        why: String,
    },
    /// No node has the id.
    #[error("there is no node {node}")]
    UnknownNode {
        /// Its id.
        node: u64,
    },
    /// A node that was removed from the cluster tried to register.
    #[error("node {node} was removed from this cluster")]
    NodeRemoved {
        /// Its id.
        node: u64,
    },
    /// A node started with a disk restored from an older copy.
    #[error(
        "the disk of node {node} is older than the cluster expects (disk generation \
         {generation}, last known {known})"
    )]
    StaleDisk {
        /// Its id.
        node: u64,
        /// The generation found on the disk.
        generation: u64,
        /// The latest generation known to the cluster.
        known: u64,
    },
    /// A node's release cannot take part in the cluster.
    #[error(
        "the cluster version is {version}, but the release of this node knows only versions \
         {oldest} to {newest}"
    )]
    UnknownVersion {
        /// The cluster version.
        version: u32,
        /// The oldest version that the release knows.
        oldest: u32,
        /// The newest version that the release knows.
        newest: u32,
    },
    /// An upgrade cannot be finalized yet.
    #[error("nodes {nodes:?} run a release that does not know cluster version {version}")]
    NotUpgraded {
        /// The newest version that another node knows.
        version: u32,
        /// The ids of the nodes.
        nodes: Vec<u64>,
    },
    /// The node still has replicas.
    #[error("node {node} has {replicas} replicas")]
    NodeInUse {
        /// Its id.
        node: u64,
        /// The number of replicas.
        replicas: usize,
    },
    /// No other node could take over.
    #[error("node {node} is the only node in service")]
    LastNode {
        /// Its id.
        node: u64,
    },
    /// An ACL is invalid.
    #[error("invalid ACL: {why}")]
    BadAcl {
        /// The reason.
        why: &'static str,
    },
    /// A user name or credential is invalid.
    #[error("invalid user {name}: {why}")]
    BadUser {
        /// Its name, shortened.
        name: String,
        /// The reason.
        why: String,
    },
    /// The user does not exist or has no credential for the mechanism.
    #[error("there is no user {name} with a password for {mechanism}")]
    UnknownUser {
        /// Its name, shortened.
        name: String,
        /// The mechanism.
        mechanism: &'static str,
    },
    /// The client id of a quota is too long.
    #[error("a client id has at most {max} bytes, this one has {len}")]
    BadClientId {
        /// Its length in bytes.
        len: usize,
        /// The limit.
        max: usize,
    },
}

impl CatalogError {
    /// Returns the machine-readable error code.
    #[must_use]
    pub fn code(&self) -> Code {
        match self {
            Self::TopicExists { .. } | Self::NotACollection { .. } => Code::TopicExists,
            Self::UnknownTopic { .. } => Code::UnknownTopic,
            Self::Outdated { .. } => Code::Outdated,
            Self::BadName { .. }
            | Self::BadNamespace { .. }
            | Self::UnknownSetting { .. }
            | Self::BadSetting { .. }
            | Self::FixedSetting { .. }
            | Self::BadPartitions { .. }
            | Self::Internal { .. }
            | Self::Replicated { .. }
            | Self::Full { .. }
            | Self::BadReplication { .. }
            | Self::BadPlacement { .. }
            | Self::BadBeside { .. }
            | Self::Backup { .. }
            | Self::Handover { .. }
            | Self::Balancing { .. }
            | Self::UnknownNode { .. }
            | Self::NodeRemoved { .. }
            | Self::StaleDisk { .. }
            | Self::UnknownVersion { .. }
            | Self::NotUpgraded { .. }
            | Self::NodeInUse { .. }
            | Self::LastNode { .. }
            | Self::BadAcl { .. }
            | Self::BadUser { .. }
            | Self::UnknownUser { .. }
            | Self::BadClientId { .. } => Code::InvalidArgument,
        }
    }

    /// Returns the request argument that is invalid.
    fn argument(&self) -> Argument {
        match self {
            Self::BadName { .. }
            | Self::BadNamespace { .. }
            | Self::NotACollection { .. }
            | Self::Replicated { .. }
            | Self::Internal { .. } => Argument::Topic,
            Self::UnknownSetting { .. } | Self::BadSetting { .. } | Self::FixedSetting { .. } => {
                Argument::Setting
            }
            Self::BadPartitions { requested, .. } if *requested > PARTITIONS_PER_TOPIC_MAX => {
                Argument::Limit
            }
            Self::BadPartitions { .. } => Argument::Partitions,
            Self::BadReplication { .. } => Argument::Replication,
            Self::BadPlacement { .. } | Self::BadBeside { .. } => Argument::Placement,
            Self::Full { .. } => Argument::Limit,
            Self::TopicExists { .. }
            | Self::UnknownTopic { .. }
            | Self::Outdated { .. }
            | Self::Backup { .. }
            | Self::Handover { .. }
            | Self::Balancing { .. }
            | Self::UnknownNode { .. }
            | Self::NodeRemoved { .. }
            | Self::StaleDisk { .. }
            | Self::UnknownVersion { .. }
            | Self::NotUpgraded { .. }
            | Self::NodeInUse { .. }
            | Self::LastNode { .. }
            | Self::BadAcl { .. }
            | Self::BadUser { .. }
            | Self::UnknownUser { .. }
            | Self::BadClientId { .. } => Argument::Other,
        }
    }

    /// Returns advice on how to resolve the error.
    #[must_use]
    pub fn advice(&self) -> String {
        match self {
            Self::BadName { .. } | Self::BadNamespace { .. } => "choose another name".into(),
            Self::NotACollection { name } => {
                format!("choose another name, or run `millpond topic delete {name}`")
            }
            Self::UnknownSetting { name } => {
                let similar: Vec<&str> = SPECS
                    .iter()
                    .map(|spec| spec.name)
                    .filter(|known| known.contains(name.as_str()))
                    .collect();
                match similar.is_empty() {
                    true => "see `millpond topic settings`".into(),
                    false => format!("did you mean {}?", similar.join(" or ")),
                }
            }
            Self::BadSetting { name, .. } => match SPECS.iter().find(|s| s.name == name) {
                Some(spec) => {
                    format!("{}: {}. The default is {}", spec.name, spec.help, spec.default)
                }
                None => "correct the value".into(),
            },
            Self::FixedSetting { name, .. } if name.starts_with("retention.") => {
                "set documents.history.ms, the time for which replaced versions and tombstones stay"
                    .into()
            }
            Self::FixedSetting { .. } => "leave this setting out".into(),
            Self::BadPartitions { .. } => "request a different partition count".into(),
            Self::TopicExists { .. } => {
                "choose another name, or use --if-not-exists to accept that it exists".into()
            }
            Self::UnknownTopic { .. } => {
                "see `millpond topic list`, or create it with `millpond topic create`".into()
            }
            Self::Balancing { .. } => {
                "see docs/grow-and-shrink.md and docs/size-a-cluster.md".into()
            }
            Self::Handover { .. } => "see `millpond collection shards`".into(),
            Self::Backup { .. } => "see `millpond restore status`".into(),
            Self::Outdated { .. } => "refresh the metadata and retry".into(),
            Self::Internal { .. } => "internal topics cannot be altered or deleted".into(),
            Self::Replicated { .. } => {
                "see `millpond region status`; `millpond region unreplicate` makes it local".into()
            }
            Self::Full { .. } => "delete what is no longer needed".into(),
            Self::BadReplication { .. } => {
                "lower the replication factor, or add nodes (millpond serve --join)".into()
            }
            Self::BadBeside { .. } => {
                "create the collection first, and give no replication factor".into()
            }
            Self::BadPlacement { .. } => "list only nodes that are in service, each once".into(),
            Self::UnknownNode { .. } => "list the nodes (millpond cluster status)".into(),
            Self::NodeRemoved { .. } => {
                "start it with an empty data directory and --join HOST:PORT to join again".into()
            }
            Self::StaleDisk { node, .. } => format!(
                "the disk may lack acknowledged writes: start the node with an empty data \
                 directory to join again, and remove node {node} (millpond node decommission \
                 {node})"
            ),
            Self::UnknownVersion { version, newest, .. } if version > newest => {
                "start a newer release: a finalized upgrade cannot be undone".into()
            }
            Self::UnknownVersion { .. } => {
                "upgrade one release at a time, and run `millpond cluster upgrade finalize` after \
                 each"
                    .into()
            }
            Self::NotUpgraded { .. } => {
                "restart them with the new release, or decommission those that will not return"
                    .into()
            }
            Self::NodeInUse { .. } => {
                "wait until they have moved (millpond node decommission)".into()
            }
            Self::LastNode { .. } => {
                "add a node first, or return one to service (millpond node return)".into()
            }
            Self::BadAcl { .. } | Self::BadUser { .. } => "correct the request".into(),
            Self::UnknownUser { .. } => "list the users (millpond user list)".into(),
            Self::BadClientId { .. } => "shorten it".into(),
        }
    }

    /// Converts the error to the failure returned to clients.
    #[must_use]
    pub fn failure(&self) -> Failure {
        Failure::new(self.code(), self.to_string(), self.advice()).about(self.argument())
    }
}
