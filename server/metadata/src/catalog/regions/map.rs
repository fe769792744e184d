//! The state that all regions share. Its types are stored and sent as JSON.

use crate::catalog::Topic;
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    net::SocketAddr,
    ops::Range,
    str::FromStr,
};

/// Maximum number of regions at a time.
pub const REGIONS_MAX: usize = 8;
/// The offsets that a failover skips, at least. A lost home must have had fewer records in one
/// partition that no other region has.
pub const GAP_OFFSETS_MIN: u64 = 10_000_000_000;

/// The number of a region: any `u8`. The number of a removed region is never used again.
pub type RegionId = u8;

/// For each partition of a plain topic: the offsets that failovers have skipped, ascending.
pub type Gaps = BTreeMap<u32, Vec<Range<u64>>>;

/// The regions, and the topics that they replicate.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RegionMap {
    /// The random id of this set of regions; 0 for none.
    pub id: u64,
    /// Increases by one with every change.
    pub version: u64,
    /// The id of the next region that is added.
    pub next_region: RegionId,
    /// The members.
    pub regions: BTreeMap<RegionId, Region>,
    /// The replicated topics and collections, by the names of their topics.
    pub streams: BTreeMap<String, Stream>,
}

/// A cluster that replicates with others.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Region {
    /// The name that its operator gave it.
    pub name: String,
    /// The id of its cluster.
    pub cluster: u64,
    /// Where the other regions reach its nodes.
    pub addresses: Vec<SocketAddr>,
    /// Whether a majority of the regions has lost contact with it.
    pub is_lost: bool,
}

/// Which regions write to a replicated topic, and when a write is acknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Mode {
    /// The home writes, and acknowledges alone.
    Home,
    /// Every region writes, and acknowledges alone.
    Active,
    /// The home writes, and acknowledges once a majority of the regions has the write.
    Quorum,
}

/// A topic or a collection that all regions have.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stream {
    /// A random id.
    pub id: u64,
    /// The region that had the topic first.
    pub origin: RegionId,
    /// The id of the topic there.
    pub origin_topic_id: u64,
    /// Who writes.
    pub mode: Mode,
    /// How concurrent changes of a document are merged, as BSON; empty for the default.
    #[serde(with = "base64_text")]
    pub policy: Vec<u8>,
    /// What each copy is created with.
    pub definition: Definition,
    /// The region that owns the definition and, unless the mode is [`Mode::Active`], all writes.
    pub home: RegionId,
    /// Increases with each move of the home, unless the mode is [`Mode::Active`].
    pub epoch: u32,
    /// While the home is catching up after a move: the last region that accepted writes.
    pub moving_from: Option<RegionId>,
    /// Whether a majority of the regions has had the history. Only then is a failover automatic.
    pub is_seeded: bool,
    /// For a plain topic in [`Mode::Active`]: the writer of each run of
    /// [`Definition::partitions`] partitions.
    pub lanes: Vec<RegionId>,
    /// The offsets that failovers have skipped.
    pub gaps: Gaps,
    /// For a collection: the epoch that its last failover has begun, or 0. Writes of earlier epochs
    /// that the new home lacked then are void.
    #[serde(default)]
    pub failover_epoch: u32,
    /// The regions that have not caught up since then. They may have void writes, or lack valid
    /// ones, so none of them becomes the home.
    #[serde(default)]
    pub unsettled: BTreeSet<RegionId>,
}

/// The properties of a topic that are equal in all regions.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Definition {
    /// The number of partitions that one region writes to, or of shards.
    pub partitions: u32,
    /// The settings that differ from their defaults.
    pub settings: BTreeMap<String, String>,
    /// Set for a collection.
    pub collection: Option<CollectionDefinition>,
}

/// The fields of a [`Collection`](crate::catalog::Collection).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CollectionDefinition {
    /// Its database and name.
    pub namespace: String,
    /// Its UUID.
    pub uuid: [u8; 16],
    /// Its options as BSON; empty for none.
    #[serde(with = "base64_text")]
    pub options: Vec<u8>,
    /// The pattern of its shard key as BSON; empty if it is not sharded.
    #[serde(with = "base64_text")]
    pub shard_key: Vec<u8>,
}

/// A setting that depends on the size of a region's cluster, and so is not replicated.
pub(crate) const LOCAL_SETTING: &str = "min.insync.replicas";

impl RegionMap {
    /// Returns the first map of a new set of regions.
    #[must_use]
    pub fn founded(id: u64, first: Region) -> Self {
        Self { id, version: 1, next_region: 1, regions: [(0, first)].into(), ..Self::default() }
    }

    /// The size of a majority of the regions.
    #[must_use]
    pub fn majority(&self) -> usize {
        self.regions.len() / 2 + 1
    }

    /// Returns the region of this name.
    #[must_use]
    pub fn find(&self, name: &str) -> Option<RegionId> {
        self.regions.iter().find(|(_, region)| region.name == name).map(|(id, _)| *id)
    }

    /// Returns the name of a region, or `#id` if it was removed.
    #[must_use]
    pub fn name_of(&self, id: RegionId) -> String {
        self.regions.get(&id).map_or_else(|| format!("#{id}"), |region| region.name.clone())
    }

    /// Whether a region is a member, and not lost.
    #[must_use]
    pub fn is_live(&self, id: RegionId) -> bool {
        self.regions.get(&id).is_some_and(|region| !region.is_lost)
    }
}

impl Stream {
    /// Returns the state of a topic that `origin` begins to replicate.
    #[must_use]
    pub fn new(id: u64, origin: RegionId, topic: &Topic, mode: Mode, policy: Vec<u8>) -> Self {
        let has_lanes = mode == Mode::Active && topic.collection.is_none();
        Self {
            id,
            origin,
            origin_topic_id: topic.topic_id,
            mode,
            policy,
            definition: Definition::of(topic, topic.partitions.len() as u32),
            home: origin,
            epoch: u32::from(mode != Mode::Active),
            moving_from: None,
            is_seeded: false,
            lanes: if has_lanes { vec![origin] } else { Vec::new() },
            gaps: Gaps::new(),
            failover_epoch: 0,
            unsettled: BTreeSet::new(),
        }
    }

    /// A number that increases when a move of the home begins, and when it ends.
    #[must_use]
    pub fn revision(&self) -> u64 {
        2 * u64::from(self.epoch) + u64::from(self.moving_from.is_none())
    }

    /// The number of partitions of each copy.
    #[must_use]
    pub fn partitions(&self) -> u32 {
        self.definition.partitions.saturating_mul(self.lanes.len().max(1) as u32)
    }

    /// Returns the region whose clients write to a partition; `None` if those of all do.
    #[must_use]
    pub fn writer_of(&self, partition: u32) -> Option<RegionId> {
        match self.mode {
            Mode::Active => self.lanes.get(self.lane_of(partition) as usize).copied(),
            Mode::Home | Mode::Quorum => Some(self.home),
        }
    }

    /// Returns the number of a partition's lane.
    #[must_use]
    pub fn lane_of(&self, partition: u32) -> u32 {
        partition.checked_div(self.definition.partitions).unwrap_or(0)
    }

    /// Returns the partition that takes the records which a client in `region` sends to `partition`.
    #[must_use]
    pub fn fold(&self, partition: u32, region: RegionId) -> u32 {
        let width = self.definition.partitions.max(1);
        match self.lanes.iter().position(|writer| *writer == region) {
            Some(lane) => (lane as u32).saturating_mul(width).saturating_add(partition % width),
            None => partition,
        }
    }

    /// The [`Topic::attempt`] by which a region recognises its copy.
    pub(crate) fn copy_token(&self, region: RegionId) -> u64 {
        (self.id ^ u64::from(region)) | 1 << 63
    }
}

impl Definition {
    /// Returns the definition of a local topic, of which one region writes so many partitions.
    #[must_use]
    pub fn of(topic: &Topic, partitions: u32) -> Self {
        let shared = topic.settings.overrides().filter(|(name, _)| *name != LOCAL_SETTING);
        let collection = topic.collection.as_ref().map(|collection| CollectionDefinition {
            namespace: collection.namespace.to_string(),
            uuid: collection.uuid,
            options: collection.options.to_vec(),
            shard_key: collection.sharding.as_ref().map(|it| it.key.to_vec()).unwrap_or_default(),
        });
        let settings = shared.map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
        Self { partitions, settings, collection }
    }
}

impl Mode {
    /// Whether a topic's settings allow this mode. In a compacted topic, a record that a failover
    /// skips may already have replaced the earlier one of its key.
    #[must_use]
    pub fn suits(self, topic: &Topic) -> bool {
        self == Self::Active || topic.collection.is_some() || !topic.settings.compact
    }
}

impl fmt::Display for Mode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Home => "home",
            Self::Active => "active",
            Self::Quorum => "quorum",
        })
    }
}

impl FromStr for Mode {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let found = [Self::Home, Self::Active, Self::Quorum].into_iter();
        { found }
            .find(|mode| mode.to_string() == text)
            .ok_or_else(|| "the mode must be one of: home, active, quorum".to_owned())
    }
}

mod base64_text {
    use base64::{Engine, prelude::BASE64_STANDARD};
    use serde::{Deserialize, Deserializer, Serializer, de::Error};

    pub(super) fn serialize<S: Serializer>(bytes: &[u8], out: S) -> Result<S::Ok, S::Error> {
        out.serialize_str(&BASE64_STANDARD.encode(bytes))
    }

    pub(super) fn deserialize<'a, D: Deserializer<'a>>(input: D) -> Result<Vec<u8>, D::Error> {
        BASE64_STANDARD.decode(String::deserialize(input)?).map_err(D::Error::custom)
    }
}
