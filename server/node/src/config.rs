//! Node configuration and the memory plan derived from it, identical on all cores.

use millpond_coordinator::Retention;
use millpond_log::{GroupConfig, LogConfig};
use millpond_metadata::{
    catalog::{PARTITIONS_DEFAULT, Release, TopicSettings},
    security::{FakeCredentials, PrincipalRules},
};
use millpond_raft::RaftConfig;
use millpond_resources::MemoryPlan;
use millpond_runtime::{sys, tls::SESSION_BYTES};
use millpond_store::StoreConfig;
use std::{
    net::{IpAddr, SocketAddr},
    path::PathBuf,
    time::Duration,
};

/// Minimum memory per core, in bytes.
pub const MEMORY_PER_CORE_MIN: usize = 64 << 20;
/// Default size limit of a fetch, in bytes.
pub const FETCH_BYTES_DEFAULT: usize = 1 << 20;
/// Divisor of the process's open file limit that gives the budget for open segments of all log
/// directories.
const OPEN_SEGMENTS_PART: u64 = 4;
/// Maximum open segments per log directory. Large enough that a thousand active partitions need no
/// reopen per write.
const OPEN_SEGMENTS_MAX: u64 = 4096;
/// Open files per log directory besides cached segments: journal files and segments being written,
/// compacted or deleted.
const OTHER_FILES_PER_LOG_DIR: usize = 80;
/// Open files of a log directory's store.
const STORE_FILES: usize = 128;
/// File descriptors outside log directories: rings, HTTP, connections between nodes.
const OTHER_FILES: usize = 256;
/// Connections allowed per core however low the open file limit is.
const CONNECTIONS_MIN: usize = 16;
/// Longest wait of a fetch, in ms.
pub const FETCH_WAIT_MS_MAX: u32 = 60_000;

/// Startup configuration of a node, shared by all its cores.
#[derive(Clone, Debug)]
pub struct NodeConfig {
    /// The data directory.
    pub data: PathBuf,
    /// Listen address shared by all cores. Core N also listens on this port + 1 + N; with port 0
    /// the system picks all ports.
    pub listen: SocketAddr,
    /// Host name advertised to clients.
    pub advertise: String,
    /// Settings template for each log directory; ids, the directory's number and its memory and
    /// open file limits are filled in.
    pub log: LogConfig,
    /// Raft settings.
    pub raft: RaftConfig,
    /// IP address at which peers reach this node.
    pub ip: IpAddr,
    /// Whether connections use TLS. Peers must then present a certificate signed by the node CA.
    pub tls: bool,
    /// Whether authentication is required: SASL for clients, certificates for nodes.
    pub authenticate: bool,
    /// Source of fake credentials for logins with unknown user names.
    pub fake_credentials: FakeCredentials,
    /// Rack of this node, or empty. Replicas of a partition are spread over racks.
    pub rack: String,
    /// Seed nodes of the cluster to join. Empty if the node bootstraps a cluster or is already a
    /// member.
    pub join: Vec<SocketAddr>,
    /// Id of the node that this one replaces when it joins.
    pub replace: Option<u64>,
    /// Whether to bootstrap a new cluster even if another cluster expects a member at this address.
    pub new_cluster: bool,
    /// Whether a single node believes its clock at once, however long ago its last run was.
    pub trust_clock: bool,
    /// Memory of the node for tails, caches and in-flight requests, in bytes.
    pub memory_bytes: usize,
    /// Retention of unused committed offsets and transactional ids.
    pub retention: Retention,
    /// Defaults for new topics.
    pub topics: TopicDefaults,
    /// Settings of collections.
    pub documents: DocumentConfig,
    /// Interval at which all segments and tables are verified; `None` for never.
    pub verify_every: Option<Duration>,
    /// For tests: the round trip that is added between regions, times the difference of their ids.
    pub region_delay: std::time::Duration,
    /// The size up to which the journal of a region is kept for another one that is lost. If that
    /// returns later, it copies the topics themselves. `None` for 8 GiB.
    pub region_journal_bytes_max: Option<u64>,
    /// The release as which the node acts. Only tests choose another than [`Release::current`].
    pub release: Release,
    /// Maximum connections per core.
    pub connections_max: usize,
    /// Authorization settings.
    pub security: Security,
    /// Settings of MongoDB's protocol.
    pub mongo: MongoConfig,
}

/// Settings of MongoDB's protocol, which every port serves.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MongoConfig {
    /// A further address that serves only this protocol.
    pub listen: Option<SocketAddr>,
    /// The name under which the nodes appear as a replica set, and not as routers.
    pub replica_set: Option<String>,
    /// Whether clients may inject failures with `configureFailPoint`.
    pub test_commands: bool,
}

/// Settings of the shards of a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DocumentConfig {
    /// How long a replaced version stays readable by snapshots. It should not exceed the log's
    /// shortest history, because large documents are read from the log.
    pub snapshot_window: Duration,
    /// How long a dropped collection is kept, while the disks have space for it.
    pub drop_grace: Duration,
    /// For tests: the number of documents at which a shard is split at once.
    pub split_every: Option<u64>,
    /// Settings of each store, in place of those that follow from the memory plan.
    pub store: Option<StoreConfig>,
}

impl Default for DocumentConfig {
    fn default() -> Self {
        Self {
            snapshot_window: Duration::from_secs(60),
            drop_grace: Duration::from_secs(24 * 3600),
            split_every: None,
            store: None,
        }
    }
}

/// Defaults for values omitted when a topic is created.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TopicDefaults {
    /// Partitions (Kafka: `num.partitions`).
    pub partitions: u32,
    /// Replicas of each partition (Kafka: `default.replication.factor`); without it three, or as
    /// many as there are nodes.
    pub replication: Option<u32>,
    /// Clients of Kafka create topics by using them (Kafka: `auto.create.topics.enable`).
    pub auto_create: bool,
}

impl Default for TopicDefaults {
    fn default() -> Self {
        Self { partitions: PARTITIONS_DEFAULT, replication: None, auto_create: true }
    }
}

/// Authorization settings. By default every operation is allowed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Security {
    /// Whether ACLs are enforced; anything they do not allow is denied.
    pub authorize: bool,
    /// Principals that bypass ACLs, each as `User:` followed by a name.
    pub super_users: Vec<String>,
    /// Rules that map client certificates to users.
    pub principals: PrincipalRules,
}

/// Memory of an idle connection, in bytes: its two tasks, its socket and the uncharged part of its
/// receive buffer.
pub const CONNECTION_BYTES: usize = 8 * 1024;

impl NodeConfig {
    /// Returns the settings of the routers of a node with so many cores.
    pub(crate) fn router_config(&self, cluster_id: u64, cores: usize) -> millpond_router::Config {
        millpond_router::Config {
            cluster_id,
            cores,
            data: self.data.clone(),
            disk_reserve_bytes: self.log.disk_reserve_bytes,
            advertise: self.advertise.clone(),
            port: self.listen.port(),
            authorizes: self.security.authorize,
            drop_grace: self.documents.drop_grace,
        }
    }

    /// Divides the memory over `cores` cores with `log_dirs` log directories in total.
    #[must_use]
    pub fn memory_plan(&self, cores: usize, log_dirs: usize) -> MemoryPlan {
        let (cores, log_dirs) = (cores.max(1), log_dirs.max(1));
        let memory = self.memory_bytes.max(MEMORY_PER_CORE_MIN * cores);
        let core = memory / cores;
        MemoryPlan {
            tail: memory / 4 / log_dirs,
            connections: core / 8,
            receiving: core / 8,
            fetch_responses: core / 8,
            forwarding: core / 16,
            requests: core / 16,
            waits: core / 32,
            queued: core / 32,
            groups: core / 32,
            sessions: core / 64,
            store: memory / 8 / log_dirs,
            // Raft would refuse more.
            pending_writes: (core / 128 * 3).min(self.raft.uncommitted_bytes_max),
            document_loads: core / 128,
            queries: core / 64 * 5,
            statements: core / 128,
            calls: core / 64,
            commands: core / 32,
            regions: core / 16,
        }
    }

    /// Maximum open segments for each of `log_dirs` log directories.
    fn open_segments_max(&self, log_dirs: usize) -> usize {
        let open = (sys::open_files().soft / OPEN_SEGMENTS_PART / log_dirs.max(1) as u64)
            .min(OPEN_SEGMENTS_MAX);
        self.log.open_segments_max.max(open as usize)
    }

    /// Maximum client connections per core, bounded by memory and the open file limit. Descriptors
    /// for storage and peer links are reserved first, and so are `lent_bytes` of the memory.
    #[must_use]
    pub fn connections_per_core(&self, cores: usize, log_dirs: usize, lent_bytes: usize) -> usize {
        let other_files = log_dirs
            * (self.open_segments_max(log_dirs) + STORE_FILES + OTHER_FILES_PER_LOG_DIR)
            + OTHER_FILES;
        let by_files = (sys::open_files().soft as usize).saturating_sub(other_files) / cores.max(1);
        let memory = self.memory_plan(cores, log_dirs).connections.saturating_sub(lent_bytes);
        let by_memory = memory / self.connection_bytes();
        self.connections_max.min(by_memory).min(by_files.max(CONNECTIONS_MIN))
    }

    /// Memory charged per connection, in bytes.
    #[must_use]
    pub fn connection_bytes(&self) -> usize {
        CONNECTION_BYTES + if self.tls { SESSION_BYTES } else { 0 }
    }

    /// Settings of the store of one log directory.
    #[must_use]
    pub fn store_config(&self, cores: usize, log_dirs: usize) -> StoreConfig {
        self.documents.store.clone().unwrap_or_else(|| StoreConfig {
            open_files_max: STORE_FILES,
            history: Some(self.documents.snapshot_window),
            ..StoreConfig::with_memory(self.memory_plan(cores, log_dirs).store)
        })
    }

    /// Settings of one log directory.
    #[must_use]
    pub fn log_config(&self, log_dir: u16, cores: usize, log_dirs: usize) -> LogConfig {
        let tail = self.memory_plan(cores, log_dirs).tail;
        // Unsynced bytes are held twice: in the tail and in the journal commit that writes them.
        let unsynced = self.log.unsynced_bytes_max.min(tail / 8);
        LogConfig {
            log_dir,
            tail_bytes_max: tail,
            unsynced_bytes_max: unsynced,
            commit_bytes_max: self.log.commit_bytes_max.min(unsynced),
            flush_threshold_bytes: self.log.flush_threshold_bytes.min(tail / 4),
            open_segments_max: self.open_segments_max(log_dirs),
            log_dirs: log_dirs as u16,
            catalog_group: Some(millpond_metadata::catalog::META_GROUP),
            history_disk_millionths: self.log.history_disk_millionths / log_dirs.max(1) as u32,
            ..self.log.clone()
        }
    }
}

/// Returns the settings of a topic that the log enforces.
#[must_use]
pub fn group_config(settings: &TopicSettings) -> GroupConfig {
    GroupConfig {
        retention_ms: settings.retention_ms,
        retention_bytes: settings.retention_bytes,
        segment_bytes: settings.segment_bytes,
        segment_ms: settings.segment_ms,
        // The log of a collection is compacted by dead offsets, not by keys.
        compact: settings.compact && settings.documents.is_none(),
        delete: settings.delete,
        delete_retention_ms: settings.delete_retention_ms,
        min_compaction_lag_ms: settings.min_compaction_lag_ms,
        max_compaction_lag_ms: settings.max_compaction_lag_ms,
        min_dirty_millionths: settings.min_dirty_millionths,
        producer_expiry_ms: settings.producer_expiry_ms,
        history_ms: settings.documents.map(|d| d.history_ms),
    }
}

/// Returns the name of a log directory.
#[must_use]
pub fn log_dir_name(log_dir: u16) -> String {
    format!("core-{log_dir:02}")
}

#[cfg(test)]
mod tests;
