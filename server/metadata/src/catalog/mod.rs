//! The catalog: cluster metadata on topics, partition placement, settings, quotas, users and ACLs.
//!
//! The catalog is a pure state machine. The node's meta task is its only caller and makes one
//! change at a time:
//!
//! 1. Plan the change, for example with `plan_create`. Nothing has changed yet.
//! 2. Append `plan.records` to `__meta` **as one batch** and wait for the sync.
//! 3. Pass each record to `apply` and collect the effects.
//! 4. Execute the [`Effect`]s, which idempotently create, alter and drop groups.
//!
//! At startup the node replays `__meta` through [`Catalog::apply`] and ignores the effects. It then
//! executes the result of [`Catalog::reconcile`] for each log directory, which completes changes
//! interrupted by a crash between steps 2 and 4, and writes [`Catalog::plan_founding`].
//!
//! Invariants ([`Catalog::check`]): a group belongs to one partition; allocated ids are below the
//! next free ones; `__meta` is group 1 in log directory 0 and is known before the first record is
//! read.

mod access;
mod account;
mod accounts;
mod acls;
mod backup_changes;
mod backups;
mod balancing;
mod balancing_changes;
pub mod cluster;
mod collections;
mod copies;
mod counts;
mod departures;
mod disk_generation;
mod error;
mod group_index;
mod group_records;
mod handovers;
pub mod names;
mod namespace;
mod node;
pub mod placement;
mod quota_entity;
pub mod quotas;
mod records;
pub mod regions;
mod replicas;
mod setting_specs;
pub mod settings;
mod shard_map;
mod stamps;
#[cfg(test)]
mod tests;
mod upgrade;
mod users;
mod version;

pub use access::{AccessChange, Subject};
pub use account::{Account, AccountChange, RoleChange};
pub use accounts::{ROLES_MAX, USER_DROPS_PER_CHANGE_MAX};
pub use acls::{ACLS_MAX, ACLS_PER_CHANGE_MAX, acl_entry};
pub use backup_changes::BackupChange;
pub use backups::{Backup, Hold, Location, Restore, RestoreRequest, RestoreState};
pub use balancing::{Balancing, Scaling, ScalingMode, Zones};
pub use cluster::Hosting;
pub use collections::{
    Alter, Closed, Closure, CollectionChange, DROPS_PER_CHANGE_MAX, OPTIONS_BYTES_MAX, Rename,
    SHARDS_MAX, is_hidden,
};
pub use copies::Arrival;
pub use departures::{DEPARTURES_MAX, Departure, Fate, Holder};
pub use disk_generation::{DISK_GENERATION_INTERVAL, DiskGeneration};
pub use error::CatalogError;
pub use handovers::{BORDER_BYTES_MAX, HandoverPlan, NewShard, ShardChange, ShardStep};
pub use namespace::Namespace;
pub use node::{Node, NodeState};
pub use quota_entity::{Quota, QuotaEntity};
pub use quotas::{CLIENT_ID_BYTES_MAX, QUOTAS_MAX};
pub use replicas::{Replica, Replicas};
pub use settings::{DocumentFormat, DocumentSettings, TopicSettings};
pub use shard_map::{Boundary, Handover, HandoverFailure, HandoverOutcome, Keys, Shard, ShardMap};
pub use shard_map::{KeyPattern, ZoneRange};
pub use users::CREDENTIALS_MAX;
pub use version::{ClusterVersion, Release};

use crate::{
    keyed::{BadRecord, Record},
    security::{Credential, FakeCredentials, Mechanism, acl::Acls},
};
use bytes::Bytes;
use cluster::NewReplicas;
use counts::Counts;
use departures::Departures;
use group_index::GroupIndex;
use millpond_runtime::GroupId;
use millpond_wire::messages::{AlterTopic, CreateTopic, DeleteTopic, Setting};
use records::MetaRecord;
use regions::Regions;
use stamps::Stamps;
use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    sync::Arc,
};

/// The internal topic that holds the catalog.
pub const META: &str = "__meta";
/// The internal topic that holds the committed offsets of consumer groups.
pub const OFFSETS: &str = "__consumer_offsets";
/// The database of the collections that the server is still filling. Clients have no access to it.
pub const STAGING: &str = "__staging";
/// The database of the dropped collections that are not purged yet. Clients have no access to it.
pub const DROPPED: &str = "__dropped";
/// The collection of all conflicts. Every region writes to it.
pub const CONFLICTS: &str = "config.conflicts";
/// The collection with the progress of all projections.
pub const PROJECTIONS: &str = "config.projections";
/// The collection whose shard prepares the transactions that change no document. It stays empty.
pub const OUTBOX: &str = "config.outbox";
/// The collection with the load of the cluster in each five minutes.
pub const LOAD_HISTORY: &str = "config.load";
/// The collection with each change of the nodes that are wanted.
pub const SCALING_DECISIONS: &str = "config.scaling";
/// The local logs that take part in the transactions of a region's homes.
pub const COMPANION_LOGS: [&str; 3] = [OFFSETS, PROJECTIONS, OUTBOX];
/// The Raft group of `__meta`, in [`LogDirId`] 0.
pub const META_GROUP: GroupId = GroupId(1);
/// Default partition count of a topic.
pub const PARTITIONS_DEFAULT: u32 = 1;
/// Maximum partition count of a topic. Its record in `__meta` must fit into a batch of 1 MiB.
pub const PARTITIONS_PER_TOPIC_MAX: u32 = 10_000;
/// Maximum number of partitions across all topics and collections, in a cluster of up to 240 nodes.
pub const PARTITIONS_MAX: usize = 120_000;
/// The same for each node of a larger one.
const PARTITIONS_PER_NODE_MAX: usize = 500;

/// Id of the node that bootstrapped the cluster.
pub const FOUNDER: u64 = 1;
/// Group ids below this one are reserved for the system.
const FIRST_GROUP: u64 = 16;

/// Number of a log directory (`core-NN`, counted from 0), which holds a journal and its partitions.
///
/// Log directories are not tied to cores: the node opens all that exist and distributes them over
/// its current cores.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LogDirId(pub u16);

/// Placement of a partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Partition {
    /// The group that holds the partition's log.
    pub group: GroupId,
    /// The log directory, which is the same on every node that hosts the partition.
    pub log_dir: LogDirId,
    /// The replicas; `None` for an unreplicated log on the founder.
    pub replicas: Option<Replicas>,
}

/// One topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Topic {
    /// Name.
    pub name: String,
    /// Unique id. A topic recreated under the same name gets a new one.
    pub topic_id: u64,
    /// Whether the system manages the topic. Clients can only read internal topics.
    pub internal: bool,
    /// Partitions by number; at least one. A collection has those of [`ShardMap::all`], and clients
    /// see only the [first ones](Topic::public_partitions).
    pub partitions: Vec<Partition>,
    /// Settings.
    pub settings: TopicSettings,
    /// Idempotency token of the request that created the topic ([`CreateTopic::attempt`]); 0 for
    /// none.
    pub attempt: u64,
    /// The [epoch](Catalog::epoch) at which the topic got its name or was last altered.
    pub altered: u64,
    /// Replication factor to restore once there are enough nodes; 0 if it was not reduced.
    pub reduced_from: usize,
    /// Whether a user chose the replication factor. Otherwise it grows with the cluster.
    pub has_chosen_replication: bool,
    /// Whether a collection may replace the topic. Such a topic accepts no records: the first
    /// producer clears the flag by [altering](Catalog::plan_alter) it, and nothing sets it again.
    pub provisional: bool,
    /// The collection whose changes the topic holds; `None` for a plain topic.
    pub collection: Option<Arc<Collection>>,
    /// The rename by which the collection got its name, if any.
    pub renamed: Option<Renamed>,
    /// The [generation](Topic::generation) of a collection that was reopened; otherwise 0.
    pub reopened: u64,
    /// The id of the restore that created it, until that is finished; otherwise 0.
    pub restored_by: u64,
}

/// The last rename of a collection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Renamed {
    /// The name before it.
    pub from: Namespace,
    /// The last commit time whose changes count as made under that name.
    pub time: u64,
}

/// A collection of documents.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Collection {
    /// Its database and name.
    pub namespace: Namespace,
    /// Its random id, which a rename keeps.
    pub uuid: [u8; 16],
    /// Its options, as a BSON document; empty for none.
    pub options: Bytes,
    /// Its shard key, if it has one.
    pub sharding: Option<Sharding>,
    /// Which shard owns which keys.
    pub shards: Arc<ShardMap>,
}

impl Collection {
    /// Returns a collection with one shard for each partition.
    #[must_use]
    pub fn new(
        namespace: Namespace,
        uuid: [u8; 16],
        options: Bytes,
        sharding: Option<Sharding>,
    ) -> Self {
        let shards = ShardMap::even(sharding.as_ref().map_or(1, |it| it.partitions));
        Self { namespace, uuid, options, sharding, shards }
    }

    /// Returns the pattern that places its documents; `None` if it is divided by ranges of `_id`.
    #[must_use]
    pub fn shard_key(&self) -> Option<&Bytes> {
        self.sharding.as_ref().map(|it| &it.key).filter(|key| **key != Sharding::BY_ID)
    }

    /// The number of its topic's partitions.
    #[must_use]
    pub fn partitions(&self) -> u32 {
        self.sharding.as_ref().map_or(1, |it| it.partitions)
    }
}

/// The shard key of a collection. The number of partitions is fixed for the life of the topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Sharding {
    /// The pattern, as a BSON document.
    pub key: Bytes,
    /// The number of the topic's partitions, which divide the hashes evenly; at least 1.
    pub partitions: u32,
}

impl Sharding {
    /// The pattern `{_id: 1}`, which places documents as no pattern does.
    pub const BY_ID: &[u8] = b"\x0e\0\0\0\x10_id\0\x01\0\0\0\0";

    /// Returns `None` unless there are 1 to [`SHARDS_MAX`] partitions.
    #[must_use]
    pub fn even(key: Bytes, partitions: u32) -> Option<Self> {
        (1..=SHARDS_MAX).contains(&partitions).then_some(Self { key, partitions })
    }
}

impl Topic {
    /// Whether lists show it as internal. The history of load is an ordinary collection, but each
    /// cluster gets it without being asked.
    #[must_use]
    pub fn is_system(&self) -> bool {
        self.internal || self.collection.is_some() && is_history(&self.name)
    }

    /// Creates a topic that has no id and no partitions yet.
    fn new(name: &str, internal: bool, settings: TopicSettings) -> Self {
        Self {
            name: name.to_owned(),
            topic_id: 0,
            internal,
            partitions: Vec::new(),
            settings,
            attempt: 0,
            altered: 0,
            reduced_from: 0,
            has_chosen_replication: false,
            provisional: false,
            collection: None,
            renamed: None,
            reopened: 0,
            restored_by: 0,
        }
    }

    /// Returns whether the request with this idempotency token created the topic.
    #[must_use]
    pub fn was_created_by(&self, attempt: u64) -> bool {
        attempt != 0 && self.attempt == attempt
    }
}

/// The next free id of each kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Ids {
    group: u64,
    topic: u64,
    producer: u64,
    /// Next node id. The founder has the first.
    node: u64,
    /// Next replica id.
    replica: u64,
    /// Metadata epoch, incremented by every topic change.
    epoch: u64,
    /// Epoch of the most recent topic deletion.
    deleted: u64,
    /// See [`Catalog::forgotten_until`].
    forgotten_until: u64,
}

impl Ids {
    /// The ids after a change that deletes a topic.
    fn after_deletion(self) -> Self {
        Self { epoch: self.epoch + 1, deleted: self.epoch + 1, ..self }
    }
}

/// A validated change that has not been applied yet.
#[must_use = "a plan does nothing until its records are synced and applied"]
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Plan {
    /// Records to append to `__meta` as one batch. Empty for a no-op.
    pub records: Vec<Record>,
    /// The topic after the change; `None` for a deletion or a change that concerns no topic.
    pub topic: Option<Topic>,
}

impl Plan {
    /// Whether anything will change.
    #[must_use]
    pub fn changes(&self) -> bool {
        !self.records.is_empty()
    }
}

/// An idempotent action on the logs, required after a record is applied.
///
/// The node derives the log's settings from the topic's. The frontend looks up those that the
/// log does not enforce (maximum batch size, timestamps).
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect {
    /// Makes the local state of the group match its placement. A newly created group gets these
    /// settings.
    Create(LogDirId, GroupId, TopicSettings),
    /// Updates the group's settings.
    Alter(LogDirId, GroupId, TopicSettings),
    /// Drops the group and its records, if it exists.
    Drop(LogDirId, GroupId),
    /// Sets the quota of an entity.
    Quota(QuotaEntity, Quota),
    /// The set of nodes or their addresses changed.
    Nodes,
    /// The region map, or this region's vote on it, changed.
    Regions,
    /// The settings of the backup, or the state of a restore, changed.
    Backup,
}

/// All topics, settings, quotas, users, ACLs and id counters of the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Catalog {
    /// The three indexes share each topic, and so do clones of the catalog.
    topics: BTreeMap<String, Arc<Topic>>,
    by_id: BTreeMap<u64, Arc<Topic>>,
    groups: GroupIndex,
    /// The groups that have a record of their own.
    recorded_groups: BTreeSet<GroupId>,
    counts: Counts,
    departures: Departures,
    quotas: BTreeMap<QuotaEntity, Quota>,
    users: BTreeMap<String, BTreeMap<Mechanism, Credential>>,
    accounts: BTreeMap<String, Account>,
    fake_credentials: Option<FakeCredentials>,
    acls: Acls,
    stamps: Stamps,
    nodes: BTreeMap<u64, Node>,
    /// The initial members of the catalog's Raft group; empty while it is unreplicated.
    meta_first: Vec<Replica>,
    regions: Arc<Regions>,
    /// The gaps that have left the region map, by the id of their topic and the version of that
    /// map.
    old_gaps: BTreeMap<(u64, u64), regions::Gaps>,
    version: ClusterVersion,
    balancing: Balancing,
    zones: Zones,
    backup: Option<Backup>,
    restore: Option<Restore>,
    ids: Ids,
}

impl Default for Catalog {
    fn default() -> Self {
        Self::new()
    }
}

impl Catalog {
    /// Creates a catalog that contains only `__meta`.
    #[must_use]
    pub fn new() -> Self {
        let meta = Arc::new(Topic {
            topic_id: 1,
            partitions: vec![Partition { group: META_GROUP, log_dir: LogDirId(0), replicas: None }],
            ..Topic::new(META, true, Self::meta_settings())
        });
        let mut groups = GroupIndex::default();
        groups.insert(&meta);
        Self {
            groups,
            recorded_groups: BTreeSet::new(),
            by_id: BTreeMap::from([(meta.topic_id, Arc::clone(&meta))]),
            topics: BTreeMap::from([(META.to_owned(), meta)]),
            counts: Counts::default(),
            departures: Departures::default(),
            quotas: BTreeMap::new(),
            users: BTreeMap::new(),
            accounts: BTreeMap::new(),
            fake_credentials: None,
            acls: Acls::default(),
            stamps: Stamps::default(),
            nodes: BTreeMap::new(),
            meta_first: Vec::new(),
            regions: Arc::default(),
            old_gaps: BTreeMap::new(),
            version: ClusterVersion::FIRST,
            balancing: Balancing::default(),
            zones: Zones::new(),
            backup: None,
            restore: None,
            ids: Ids {
                group: FIRST_GROUP,
                topic: 2,
                producer: 1,
                node: FOUNDER + 1,
                replica: 1,
                epoch: 0,
                deleted: 0,
                forgotten_until: 0,
            },
        }
    }

    /// The settings of `__meta`, with which the node creates [`META_GROUP`] before there is a
    /// catalog.
    #[must_use]
    pub fn meta_settings() -> TopicSettings {
        internal_settings()
    }

    /// The topic of this name.
    #[must_use]
    pub fn topic(&self, name: &str) -> Option<&Topic> {
        self.topics.get(name).map(Arc::as_ref)
    }

    /// The topics whose ids are higher than `id`, in the order of their ids.
    pub fn topics_after(&self, id: u64) -> impl Iterator<Item = &Topic> {
        self.by_id.range(id.saturating_add(1)..).map(|(_, topic)| &**topic)
    }

    /// The topic with this [`Topic::topic_id`].
    #[must_use]
    pub fn topic_by_id(&self, id: u64) -> Option<&Topic> {
        self.by_id.get(&id).map(Arc::as_ref)
    }

    /// All topics by name, internal ones too.
    pub fn topics(&self) -> impl Iterator<Item = &Topic> {
        self.topics.values().map(Arc::as_ref)
    }

    /// The number of topics, with internal ones.
    #[must_use]
    pub fn topic_count(&self) -> usize {
        self.topics.len()
    }

    /// Returns those of these topics that exist, for [`Catalog::adopt`].
    pub fn share(&self, names: &[String]) -> impl Iterator<Item = Arc<Topic>> {
        names.iter().filter_map(|name| self.topics.get(name).cloned())
    }

    /// Uses the topic of another catalog in place of its own, if they are equal.
    pub fn adopt(&mut self, topic: Arc<Topic>) {
        if self.topics.get(&topic.name) == Some(&topic) {
            self.index(topic);
        }
    }

    /// The topic of a group, and its index in [`Topic::partitions`].
    #[must_use]
    pub fn partition_of(&self, group: GroupId) -> Option<(&Topic, u32)> {
        self.groups.get(group)
    }

    /// Returns the shard that has a group, and its collection's topic.
    #[must_use]
    pub fn shard_of(&self, group: GroupId) -> Option<(&Topic, &Shard)> {
        let (topic, index) = self.partition_of(group)?;
        Some((topic, topic.shards()?.all().get(index as usize)?))
    }

    /// Returns the number of partitions across all topics.
    #[must_use]
    pub fn partitions(&self) -> usize {
        self.groups.len()
    }

    /// Returns the most partitions that this cluster can have.
    #[must_use]
    pub fn partitions_max(&self) -> usize {
        PARTITIONS_MAX.max(PARTITIONS_PER_NODE_MAX * self.nodes.len())
    }

    /// Returns the persistent metadata epoch, which every topic change increments.
    #[must_use]
    pub fn epoch(&self) -> u64 {
        self.ids.epoch
    }

    /// Plans the creation of `__consumer_offsets` if it is missing, with one partition per log
    /// directory.
    fn plan_bootstrap(&self, log_dirs: u16) -> Plan {
        if self.topics.contains_key(OFFSETS) {
            return Plan { records: Vec::new(), topic: None };
        }
        let replication = self.replication_default();
        let replicas = NewReplicas::Chosen { partitions: u32::from(log_dirs.max(1)), replication };
        self.planned_topic(Topic::new(OFFSETS, true, internal_settings()), &replicas, log_dirs)
    }

    /// Plans the creation of a topic spread over `log_dirs` log directories (at least 1).
    pub fn plan_create(&self, request: &CreateTopic, log_dirs: u16) -> Result<Plan, CatalogError> {
        names::check(&request.name)?;
        if let Some(existing) = self.topic(&request.name) {
            if request.if_not_exists || existing.was_created_by(request.attempt) {
                return Ok(Plan { records: Vec::new(), topic: Some(existing.clone()) });
            }
            return Err(CatalogError::TopicExists { name: request.name.clone() });
        }
        if is_history(&request.name) {
            let why = "it is reserved for the history of load".into();
            return Err(CatalogError::BadName { name: request.name.clone(), why });
        }
        if request.as_of != 0 && request.as_of < self.ids.deleted {
            return Err(CatalogError::Outdated { name: request.name.clone() });
        }
        let settings = TopicSettings::new(pairs(&request.settings))?;
        if self.is_too_new(&settings) {
            return Err(bad_import("it needs `millpond cluster upgrade finalize` first"));
        }
        let replicas = self.check_new(request)?;
        check_insync(&settings, replicas.replication())?;
        let topic = Topic {
            attempt: request.attempt,
            has_chosen_replication: request.replication != 0
                || !request.placements.is_empty()
                || self.topic(&request.beside).is_some_and(|it| it.has_chosen_replication),
            // The name of every collection has a dot.
            provisional: request.provisional && request.name.contains('.'),
            ..Topic::new(&request.name, false, settings)
        };
        let mut plan = self.planned_topic(topic, &replicas, log_dirs);
        if request.dry_run {
            plan.records.clear();
        }
        Ok(plan)
    }

    /// Whether the nodes of an earlier release could not read these settings.
    fn is_too_new(&self, settings: &TopicSettings) -> bool {
        self.version < ClusterVersion::MIGRATIONS
            && settings.overrides().any(|(name, _)| name == "import.only")
    }

    /// Plans a change of a topic's settings, partition count or replicas. Any request, even an
    /// empty one, makes a provisional topic permanent.
    pub fn plan_alter(&self, request: &AlterTopic, log_dirs: u16) -> Result<Plan, CatalogError> {
        let mut topic = self.find_user_topic(&request.name)?.clone();
        if request.as_of != 0 && request.as_of < topic.altered {
            return Err(CatalogError::Outdated { name: topic.name });
        }
        topic.provisional = false;
        let was_import_only = topic.settings.is_import_only;
        topic.settings = topic.settings.with(pairs(&request.settings))?;
        if topic.settings.is_import_only && !was_import_only || self.is_too_new(&topic.settings) {
            return Err(bad_import("only a new topic can have it"));
        }
        let have = topic.public_partitions().len() as u32;
        let mut ids = self.ids;
        let (mut added, moved): (Vec<_>, Vec<_>) =
            request.placements.iter().cloned().partition(|p| p.partition >= have);
        if request.partitions != 0 && request.partitions != have {
            if request.partitions < have || topic.collection.is_some() {
                let why = match topic.collection {
                    Some(_) => "it is a collection, whose partitions are fixed".into(),
                    None => format!("it has {have}, and the partition count cannot be reduced"),
                };
                return Err(CatalogError::BadPartitions {
                    name: topic.name,
                    requested: request.partitions,
                    why,
                });
            }
            let more = request.partitions - have;
            self.check_count(&topic.name, request.partitions, more as usize)?;
            let replication = topic.partitions[0].replication();
            let replicas = if added.is_empty() {
                NewReplicas::Chosen { partitions: more, replication }
            } else {
                self.check_assigned(
                    &topic.name,
                    &std::mem::take(&mut added),
                    have..request.partitions,
                    Some(replication),
                )?
            };
            topic.partitions.extend(self.new_partitions(
                &mut ids,
                &replicas,
                &topic.partitions,
                log_dirs,
            ));
        }
        if request.replication != 0 {
            let replication = self.check_replication(&request.name, request.replication)?;
            topic.reduced_from = 0;
            self.replicate(&mut ids, &mut self.load(), &mut topic, replication);
        }
        topic.has_chosen_replication |= request.replication != 0 || !moved.is_empty();
        for placement in moved.iter().chain(&added) {
            if placement.partition as usize >= topic.public_partitions().len() {
                return Err(cluster::bad_placement(
                    &topic,
                    placement,
                    "there is no such partition",
                ));
            }
            self.reassign(&mut ids, &mut topic, placement)?;
        }
        if self.topic(&topic.name) == Some(&topic) {
            // A request without effect must also make the delayed ones before it fail.
            return Ok(match request.as_of {
                0 => Plan { records: Vec::new(), topic: Some(topic) },
                _ => self.planned_alter(topic, ids),
            });
        }
        let takes_replicas = request.replication != 0 || !request.placements.is_empty();
        for partition in &topic.partitions {
            let replicas = partition.replication();
            check_insync(&topic.settings, replicas)?;
            if takes_replicas && replicas < topic.settings.insync_min {
                let why = format!(
                    "with {replicas} replicas no batch could be acknowledged: lower it first"
                );
                return Err(bad_insync(&topic.settings, why));
            }
        }
        Ok(self.planned_alter(topic, ids))
    }

    /// Plans to write a topic in the next epoch.
    fn planned_alter(&self, mut topic: Topic, mut ids: Ids) -> Plan {
        ids.epoch += 1;
        topic.altered = ids.epoch;
        Plan {
            records: vec![records::topic(&topic, self.version), records::ids(ids)],
            topic: Some(topic),
        }
    }

    /// Plans the deletion of a plain topic and its records. A collection must be dropped instead.
    pub fn plan_delete(&self, request: &DeleteTopic) -> Result<Plan, CatalogError> {
        if request.if_exists && !self.topics.contains_key(&request.name) {
            return Ok(Plan { records: Vec::new(), topic: None });
        }
        let topic = self.find_user_topic(&request.name)?;
        if request.topic_id.is_some_and(|expected| expected != topic.topic_id)
            || topic.collection.is_some()
        {
            return Err(CatalogError::Outdated { name: request.name.clone() });
        }
        self.check_unlocked(topic)?;
        let ids = self.ids.after_deletion();
        Ok(Plan {
            records: vec![records::topic_tombstone(&topic.name), records::ids(ids)],
            topic: None,
        })
    }

    /// Reserves `count` producer ids. They may be issued once the records are synced and applied.
    /// Ids left unused by a crash are never issued.
    pub fn plan_producers(&self, count: u64) -> (Range<u64>, Plan) {
        let first = self.ids.producer;
        let ids = Ids { producer: first + count, ..self.ids };
        (first..ids.producer, Plan { records: vec![records::ids(ids)], topic: None })
    }

    /// Applies one record of `__meta`. A `None` value is a tombstone.
    pub fn apply(&mut self, key: &[u8], value: Option<&[u8]>) -> Result<Vec<Effect>, BadRecord> {
        match records::read(key, value)? {
            MetaRecord::Topic(name, None) if name == META => {
                Err(BadRecord::new(META, key, "the catalog topic cannot be deleted"))
            }
            MetaRecord::Topic(name, Some(topic)) => {
                self.put_topic(name, topic).map_err(|why| BadRecord::new(META, key, why))
            }
            MetaRecord::Topic(name, None) => Ok(self.drop_topic(&name)),
            MetaRecord::Group(group, replicas) => Ok(self.put_group(group, replicas)),
            MetaRecord::Departure(id, departure) => {
                self.departures.put(id, departure);
                Ok(Vec::new())
            }
            MetaRecord::Quota(entity, quota) => {
                let quota = quota.unwrap_or_default();
                self.put_quota(&entity, quota);
                Ok(vec![Effect::Quota(entity, quota)])
            }
            MetaRecord::User(user, mechanism, credential) => {
                self.put_credential(user, mechanism, credential);
                Ok(Vec::new())
            }
            MetaRecord::Account(user, account) => {
                match account {
                    Some(account) => self.accounts.insert(user, account),
                    None => self.accounts.remove(&user),
                };
                Ok(Vec::new())
            }
            MetaRecord::Acl(acl, is_present) => {
                if is_present {
                    self.acls.insert(acl);
                } else {
                    self.acls.remove(&acl);
                }
                Ok(Vec::new())
            }
            MetaRecord::Stamp(subject, stamp) => {
                self.stamps.put(&subject, stamp);
                Ok(Vec::new())
            }
            MetaRecord::LoginSecret(fakes) => {
                self.fake_credentials = Some(fakes);
                Ok(Vec::new())
            }
            MetaRecord::Ids(ids) => {
                self.ids = ids;
                Ok(Vec::new())
            }
            MetaRecord::Regions(regions) => {
                self.regions = regions.into();
                Ok(vec![Effect::Regions])
            }
            MetaRecord::Gaps(key, gaps) => {
                self.old_gaps.remove(&key);
                self.old_gaps.extend(gaps.map(|gaps| (key, gaps)));
                Ok(Vec::new())
            }
            MetaRecord::Version(version) => {
                self.version = version;
                Ok(Vec::new())
            }
            MetaRecord::Balancing(balancing) => {
                self.balancing = balancing;
                Ok(Vec::new())
            }
            MetaRecord::Zones(zones) => {
                self.zones = zones;
                Ok(Vec::new())
            }
            MetaRecord::Backup(backup) => {
                self.backup = backup;
                Ok(vec![Effect::Backup])
            }
            MetaRecord::Restore(restore) => {
                self.restore = Some(restore);
                Ok(vec![Effect::Backup])
            }
            MetaRecord::Node(id, node) => Ok(self.put_node(id, node)),
            MetaRecord::MetaFirst(first) => Ok(self.put_meta_first(first)),
        }
    }

    /// Returns the effects that make a log directory of `node` match the catalog. `existing` lists
    /// the groups that it contains.
    #[must_use]
    pub fn reconcile(&self, node: u64, log_dir: LogDirId, existing: &[GroupId]) -> Vec<Effect> {
        let mut effects = Vec::new();
        let known: BTreeSet<GroupId> = existing.iter().copied().collect();
        for topic in self.topics.values() {
            for p in topic
                .partitions
                .iter()
                .filter(|p| p.log_dir == log_dir && p.hosting_on(node) != Hosting::Elsewhere)
            {
                if !known.contains(&p.group) || p.replicas.is_some() {
                    effects.push(Effect::Create(log_dir, p.group, topic.settings.clone()));
                }
                if known.contains(&p.group) {
                    effects.push(Effect::Alter(log_dir, p.group, topic.settings.clone()));
                }
            }
        }
        effects.extend(
            known
                .into_iter()
                .filter(|g| !self.belongs(node, *g, log_dir))
                .map(|g| Effect::Drop(log_dir, g)),
        );
        effects
    }

    /// Panics if an invariant is broken; run after every batch of records in tests and simulation.
    pub fn check(&self) {
        let mut partitions = 0;
        for (name, topic) in &self.topics {
            assert_eq!(name, &topic.name, "a topic is indexed by its own name");
            assert!(!topic.partitions.is_empty(), "{name} has partitions");
            assert_eq!(self.by_id.get(&topic.topic_id), Some(topic), "{name} is found by its id");
            assert!(
                topic.topic_id < self.ids.topic,
                "{name}: id {} was never allocated",
                topic.topic_id
            );
            for (number, p) in topic.partitions.iter().enumerate() {
                partitions += 1;
                assert!(
                    p.group.0 < self.ids.group,
                    "{name}-{number}: group {} was never allocated",
                    p.group
                );
                let indexed = self.groups.get(p.group).map(|(n, i)| (n.name.as_str(), i as usize));
                assert_eq!(
                    indexed,
                    Some((name.as_str(), number)),
                    "group {} belongs to one partition",
                    p.group
                );
            }
        }
        assert_eq!(partitions, self.groups.len(), "no group of a deleted topic remains");
        assert_eq!(self.by_id.len(), self.topics.len(), "no id of a deleted topic remains");
        assert!(self.quotas.values().all(|q| !q.is_unlimited()), "unlimited quotas are not stored");
        assert!(self.users.values().all(|kept| !kept.is_empty()), "every user has a credential");
        let mut counts = Counts::default();
        self.topics().filter(|topic| topic.name != META).for_each(|topic| counts.add(topic));
        assert_eq!(counts, self.counts, "the counts follow every change of a topic");
        self.acls.check();
    }

    fn belongs(&self, node: u64, group: GroupId, log_dir: LogDirId) -> bool {
        let at = self.partition_of(group).map(|(topic, n)| &topic.partitions[n as usize]);
        at.is_some_and(|p| p.log_dir == log_dir && p.hosting_on(node) != Hosting::Elsewhere)
    }

    fn find_user_topic(&self, name: &str) -> Result<&Topic, CatalogError> {
        match self.topic(name) {
            None => Err(CatalogError::UnknownTopic { name: names::shorten(name) }),
            Some(topic) if topic.internal => {
                Err(CatalogError::Internal { name: topic.name.clone() })
            }
            Some(topic) => Ok(topic),
        }
    }

    /// Validates the request for a topic that takes the placement of another.
    fn check_beside(&self, request: &CreateTopic) -> Result<NewReplicas, CatalogError> {
        let refuse = |why: &str| CatalogError::BadBeside {
            name: names::shorten(&request.beside),
            why: why.into(),
        };
        let topic = self.topic(&request.beside).filter(|topic| !topic.internal);
        let others = &topic.ok_or_else(|| refuse("it does not exist"))?.partitions;
        let count = if request.partitions == 0 { others.len() as u32 } else { request.partitions };
        self.check_count(&request.name, count, count as usize)?;
        if request.replication != 0 || !request.placements.is_empty() {
            return Err(refuse("the request also chooses replicas"));
        }
        let place = |other: &Partition| (other.log_dir, other.target_nodes());
        Ok(NewReplicas::Beside(others.iter().cycle().take(count as usize).map(place).collect()))
    }

    fn check_count(&self, name: &str, requested: u32, more: usize) -> Result<(), CatalogError> {
        if requested > PARTITIONS_PER_TOPIC_MAX {
            let why = format!("at most {PARTITIONS_PER_TOPIC_MAX} are allowed");
            return Err(CatalogError::BadPartitions { name: name.into(), requested, why });
        }
        if self.groups.len() + more > self.partitions_max() {
            return Err(CatalogError::Full {
                what: "partitions",
                count: self.groups.len(),
                max: self.partitions_max(),
            });
        }
        Ok(())
    }

    /// Validates the partition count, replication factor and assignment of a new topic.
    fn check_new(&self, request: &CreateTopic) -> Result<NewReplicas, CatalogError> {
        let CreateTopic { name, placements, .. } = request;
        if !request.beside.is_empty() {
            return self.check_beside(request);
        }
        if !placements.is_empty() {
            let count = placements.len() as u32;
            self.check_count(name, count, placements.len())?;
            return self.check_assigned(name, placements, 0..count, None);
        }
        let partitions =
            if request.partitions == 0 { PARTITIONS_DEFAULT } else { request.partitions };
        self.check_count(name, partitions, partitions as usize)?;
        Ok(NewReplicas::Chosen {
            partitions,
            replication: self.check_replication(name, request.replication)?,
        })
    }

    fn planned_topic(&self, topic: Topic, replicas: &NewReplicas, log_dirs: u16) -> Plan {
        let mut ids = self.ids;
        let partitions = self.new_partitions(&mut ids, replicas, &[], log_dirs);
        let topic = Topic { topic_id: ids.topic, partitions, ..topic };
        ids.topic += 1;
        self.planned_alter(topic, ids)
    }

    /// Allocates new partitions across `log_dirs` log directories.
    fn new_partitions(
        &self,
        ids: &mut Ids,
        replicas: &NewReplicas,
        own: &[Partition],
        log_dirs: u16,
    ) -> Vec<Partition> {
        let count = replicas.partitions();
        let log_dirs = (0..log_dirs.max(1)).map(LogDirId);
        let mut load: Vec<_> = log_dirs.clone().map(|dir| self.counts.partitions_in(dir)).collect();
        load[0] += 1; // `__meta`
        let own: Vec<_> =
            log_dirs.map(|dir| own.iter().filter(|p| p.log_dir == dir).count()).collect();
        let first = ids.group;
        ids.group += u64::from(count);
        let placed = match replicas {
            NewReplicas::Beside(others) => others.iter().map(|(log_dir, _)| *log_dir).collect(),
            _ => placement::place(count, &load, &own),
        };
        let replicas = self.new_replicas(ids, replicas);
        let partition =
            |((group, log_dir), replicas)| Partition { group: GroupId(group), log_dir, replicas };
        (first..ids.group).zip(placed).zip(replicas).map(partition).collect()
    }

    fn put_topic(&mut self, name: String, topic: Topic) -> Result<Vec<Effect>, String> {
        if name == META {
            return Err("unexpected record for the catalog topic itself".into());
        }
        if topic.partitions.is_empty() {
            return Err("a topic without partitions".into());
        }
        if topic.partitions.iter().map(|p| p.group).collect::<BTreeSet<_>>().len()
            != topic.partitions.len()
        {
            return Err("two partitions share a group".into());
        }
        let renamed = self.former_name(&topic).and_then(|former| self.remove_topic(&former));
        for p in &topic.partitions {
            if let Some((other, n)) = self.groups.get(p.group).filter(|(it, _)| it.name != name) {
                return Err(format!("group {} belongs to {}-{n}", p.group, other.name));
            }
        }
        if let Some(other) = self.topic_by_id(topic.topic_id).filter(|other| other.name != name) {
            return Err(format!("id {} belongs to {}", topic.topic_id, other.name));
        }
        let old = self.remove_topic(&name);
        let places = BTreeSet::from_iter(topic.partitions.iter().map(|p| (p.group, p.log_dir)));
        let survives = |p: &Partition| places.contains(&(p.group, p.log_dir));
        let mut effects = Vec::new();
        // Compaction may have removed the tombstone between two topics of the same name.
        for p in old.iter().flat_map(|t| &t.partitions).filter(|p| !survives(p)) {
            effects.push(Effect::Drop(p.log_dir, p.group));
        }
        let old = renamed.or(old);
        let former = old.iter().flat_map(|t| &t.partitions);
        let former = BTreeMap::from_iter(former.map(|p| (p.group, p)));
        for p in &topic.partitions {
            let changed = old.as_ref().is_none_or(|t| t.settings != topic.settings);
            let before = former.get(&p.group);
            let known = before.is_some_and(|b| (b.group, b.log_dir) == (p.group, p.log_dir));
            if !known || before.is_none_or(|before| before.replicas != p.replicas) {
                effects.push(Effect::Create(p.log_dir, p.group, topic.settings.clone()));
            }
            if known && changed {
                effects.push(Effect::Alter(p.log_dir, p.group, topic.settings.clone()));
            }
        }
        self.counts.add(&topic);
        self.index(topic.into());
        Ok(effects)
    }

    fn drop_topic(&mut self, name: &str) -> Vec<Effect> {
        let Some(topic) = self.remove_topic(name) else { return Vec::new() };
        topic.partitions.iter().map(|p| Effect::Drop(p.log_dir, p.group)).collect()
    }

    /// Adds a topic to all indexes, in place of one with its name.
    fn index(&mut self, topic: Arc<Topic>) {
        self.unindex(&topic.name);
        self.groups.insert(&topic);
        self.by_id.insert(topic.topic_id, Arc::clone(&topic));
        self.topics.insert(topic.name.clone(), topic);
    }

    fn unindex(&mut self, name: &str) -> Option<Arc<Topic>> {
        let topic = self.topics.remove(name)?;
        self.by_id.remove(&topic.topic_id);
        self.groups.remove(&topic);
        Some(topic)
    }

    /// Removes a topic from all indexes and counts.
    fn remove_topic(&mut self, name: &str) -> Option<Arc<Topic>> {
        self.unindex(name).inspect(|topic| self.counts.remove(topic))
    }
}

/// Validates `min.insync.replicas`.
///
/// A batch with `acks=all` is acknowledged once a majority of the replicas has synced it, so a
/// larger value cannot be honoured. A value above the replica count is accepted and, as in Kafka,
/// makes such batches fail.
fn check_insync(settings: &TopicSettings, replicas: usize) -> Result<(), CatalogError> {
    let majority = replicas / 2 + 1;
    if settings.insync_min <= majority || settings.insync_min > replicas {
        return Ok(());
    }
    let why = format!(
        "a batch is acknowledged once {majority} of its {replicas} replicas have synced it; \
         waiting for more than a majority is not supported"
    );
    Err(bad_insync(settings, why))
}

fn bad_insync(settings: &TopicSettings, why: String) -> CatalogError {
    CatalogError::BadSetting {
        name: "min.insync.replicas".into(),
        value: settings.insync_min.to_string(),
        why,
    }
}

fn is_history(name: &str) -> bool {
    [LOAD_HISTORY, SCALING_DECISIONS].contains(&name)
}

fn internal_settings() -> TopicSettings {
    TopicSettings::new([
        ("cleanup.policy", "compact"),
        ("retention.ms", "-1"),
        ("segment.bytes", "16777216"),
    ])
    .expect("constants, within their bounds")
}

fn bad_import(why: &str) -> CatalogError {
    CatalogError::BadSetting { name: "import.only".into(), value: "true".into(), why: why.into() }
}

fn pairs(settings: &[Setting]) -> impl Iterator<Item = (&str, &str)> {
    settings.iter().map(|s| (s.name.as_str(), s.value.as_str()))
}
