//! The state that all regions share. Its types are stored and sent as JSON.

use crate::catalog::{Topic, TopicSettings};
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    ops::Range,
    str::FromStr,
};

/// Maximum number of regions at a time.
pub const REGIONS_MAX: usize = 8;
/// The offsets that a failover skips, at least. A lost home must have had fewer records in one
/// partition that no other region has.
pub const GAP_OFFSETS_MIN: u64 = 10_000_000_000;

/// The start of the names of journals.
const JOURNAL_PREFIX: &str = "__region_journal_";

/// The number of a region: any `u8`. The number of a removed region is never used again.
pub type RegionId = u8;

/// For each partition of a plain topic: the offsets that failovers have skipped, ascending.
pub type Gaps = BTreeMap<u32, Vec<Range<u64>>>;

/// For each region: the end of the log of each shard.
pub type Ends = BTreeMap<RegionId, Vec<u64>>;

/// Why a change of the regions is not possible.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Refusal(pub String);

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
    /// The patterns whose topics are replicated, also those that are created later.
    #[serde(default)]
    pub rules: BTreeMap<String, Rule>,
    /// The state of each region's journal. Its records are in the stream of [`journal_name`].
    #[serde(default)]
    pub journals: BTreeMap<RegionId, Journal>,
    /// The ids of deleted streams, each with the regions that may not know of the deletion.
    #[serde(default)]
    pub deleted: BTreeMap<u64, BTreeSet<RegionId>>,
}

/// How the topics and collections whose names match a pattern are replicated.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rule {
    /// Who writes.
    pub mode: Mode,
    /// The [`Stream::policy`] of the collections.
    #[serde(with = "base64_text")]
    pub policy: Vec<u8>,
    /// The home of all of them.
    pub home: RegionId,
}

/// The log in which a region sends the others what it has written as a home.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Journal {
    /// Increases when a failover has cut the journal off, and again when the region has reverted
    /// its later writes. So a write stays if a majority gets it in the tenure in which it was made.
    pub tenure: u32,
    /// From the start of a failover until the region has reverted: the streams that it loses, by
    /// id.
    pub voided: BTreeMap<u64, Opening>,
    /// The regions for which the journal is no longer kept.
    pub dropped: BTreeSet<RegionId>,
}

/// When and where a home has begun to write to a stream.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Opening {
    /// The epoch of the stream at that time.
    pub epoch: u32,
    /// The offsets in the home's partitions at which its journal begins. Empty if the others copy
    /// the history directly, and the journal begins with its first cut.
    pub starts: Vec<u64>,
}

/// How far a region is with the history of a stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Lack {
    /// It copies the history, and passes over what it cannot apply of the journal.
    Copying,
    /// It has nearly all. The journal waits for the rest.
    Joining,
}

/// Returns the name of the topic that holds a region's journal.
#[must_use]
pub fn journal_name(region: RegionId) -> String {
    format!("{JOURNAL_PREFIX}{region}")
}

/// Returns the region whose journal has this name.
#[must_use]
pub fn journal_owner(name: &str) -> Option<RegionId> {
    name.strip_prefix(JOURNAL_PREFIX)?.parse().ok()
}

/// Whether a topic belongs to the server, or to one of MongoDB's own databases.
#[must_use]
pub fn is_internal(name: &str) -> bool {
    ["__", "admin.", "config.", "local."].iter().any(|prefix| name.starts_with(prefix))
}

/// Whether a name matches a pattern in which `*` stands for any characters.
#[must_use]
pub fn matches(pattern: &str, name: &str) -> bool {
    let Some((first, rest)) = pattern.split_once('*') else { return pattern == name };
    let (middle, last) = rest.rsplit_once('*').unwrap_or(("", rest));
    let inner = name.strip_prefix(first).and_then(|name| name.strip_suffix(last));
    let mut parts = middle.split('*');
    inner.and_then(|it| parts.try_fold(it, |left, part| Some(left.split_once(part)?.1))).is_some()
}

/// A cluster that replicates with others.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Region {
    /// The name that its operator gave it.
    pub name: String,
    /// The id of its cluster.
    pub cluster: u64,
    /// Where the other regions reach its nodes, each as `HOST:PORT`.
    pub addresses: Vec<String>,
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
    /// Increases with each move of a home that writes alone, and with each step to or from that.
    pub epoch: u32,
    /// While the home is catching up after a move: the last region that accepted writes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub moving_from: Option<RegionId>,
    /// For a plain topic in [`Mode::Active`]: the writer of each run of
    /// [`Definition::partitions`] partitions.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub lanes: Vec<RegionId>,
    /// The offsets that failovers have skipped.
    #[serde(default, skip_serializing_if = "Gaps::is_empty", serialize_with = "as_pairs")]
    pub gaps: Gaps,
    /// The pattern or the stream whose home it shares; `None` if that is its own name.
    #[serde(default)]
    pub follows: Option<String>,
    /// The opening of the last region that has accepted writes.
    #[serde(default)]
    pub opening: Opening,
    /// For each former home: the offset of its journal before which it has all its writes.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub after: BTreeMap<RegionId, u64>,
    /// The regions that do not have the whole history yet. None of them becomes the home.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub lacking: BTreeMap<RegionId, Lack>,
    /// While a collection changes to or from [`Mode::Active`], and takes no writes: the new mode.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next_mode: Option<Mode>,
    /// The ends of the logs when it became active. These regions had all changes before them.
    #[serde(default, skip_serializing_if = "Ends::is_empty")]
    pub merged: Ends,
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

    /// Returns the replicated topics and collections: all streams but the journals.
    pub fn topics(&self) -> impl Iterator<Item = (&String, &Stream)> {
        self.streams.iter().filter(|(name, _)| journal_owner(name).is_none())
    }

    /// Returns the streams that share the home of a pattern, or of a stream that follows none.
    pub fn group<'a>(&'a self, key: &'a str) -> impl Iterator<Item = (&'a String, &'a Stream)> {
        self.topics().filter(move |(name, stream)| stream.group(name) == key)
    }

    /// Returns the longest pattern that a name matches, and its rule. No pattern covers internal
    /// names.
    #[must_use]
    pub fn rule_for(&self, name: &str) -> Option<(&String, &Rule)> {
        let matching = self.rules.iter().filter(|(pattern, _)| matches(pattern, name));
        matching.max_by_key(|(pattern, _)| pattern.len()).filter(|_| !is_internal(name))
    }

    /// Returns the [`Journal::tenure`] of a region.
    #[must_use]
    pub fn tenure(&self, region: RegionId) -> u32 {
        self.journals.get(&region).map_or(0, |journal| journal.tenure)
    }

    /// Whether a failover is taking, or has taken, a stream from a region that has yet to revert.
    #[must_use]
    pub fn is_voided(&self, region: RegionId, stream: &Stream) -> bool {
        self.journals.get(&region).is_some_and(|it| it.voided.contains_key(&stream.id))
    }

    /// Whether the heir of a region is still collecting its journal.
    #[must_use]
    pub fn is_failing_over(&self, region: RegionId) -> bool {
        self.streams.get(&journal_name(region)).is_some_and(|it| it.moving_from.is_some())
    }

    /// Whether a region has writes that a failover has left behind, and has yet to revert them.
    #[must_use]
    pub fn must_revert(&self, region: RegionId) -> bool {
        let is_voided = self.journals.get(&region).is_some_and(|it| !it.voided.is_empty());
        is_voided && !self.is_failing_over(region)
    }

    /// Whether another region than its home has the history of a stream, so that it can fail over.
    #[must_use]
    pub fn is_seeded(&self, stream: &Stream) -> bool {
        stream.lacking.is_empty() || stream.lacking.len() + 1 < self.regions.len()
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
            lanes: if has_lanes { vec![origin] } else { Vec::new() },
            gaps: Gaps::new(),
            follows: None,
            opening: Opening { epoch: u32::from(mode != Mode::Active), starts: Vec::new() },
            after: BTreeMap::new(),
            lacking: BTreeMap::new(),
            next_mode: None,
            merged: Ends::new(),
        }
    }

    /// Returns the stream of a region's journal, in the set of regions with the id `map_id`.
    pub(super) fn journal(map_id: u64, owner: RegionId) -> Self {
        let settings = TopicSettings::new([("retention.ms", "-1"), ("segment.bytes", "67108864")]);
        let topic = Topic::new("", true, settings.expect("constants, within their bounds"));
        let id = map_id.wrapping_add(u64::from(owner) << 8);
        let stream = Self::new(id, owner, &topic, Mode::Quorum, Vec::new());
        Self { definition: Definition::of(&topic, 1), ..stream }
    }

    /// Returns the key of the streams that move together, given the name of this one.
    #[must_use]
    pub fn group<'a>(&'a self, name: &'a str) -> &'a str {
        self.follows.as_deref().unwrap_or(name)
    }

    /// Returns the last region that has accepted writes; `None` if all do.
    #[must_use]
    pub fn author(&self) -> Option<RegionId> {
        (self.mode != Mode::Active).then(|| self.moving_from.unwrap_or(self.home))
    }

    /// Whether a region is the home, and accepts writes.
    #[must_use]
    pub fn is_open_in(&self, region: RegionId) -> bool {
        self.author() == Some(region) && self.moving_from.is_none()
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

/// Writes each gap as `[start, end]`, which is shorter and is read like its struct.
fn as_pairs<S: serde::Serializer>(gaps: &Gaps, out: S) -> Result<S::Ok, S::Error> {
    let pairs = |all: &[Range<u64>]| Vec::from_iter(all.iter().map(|gap| [gap.start, gap.end]));
    out.collect_map(gaps.iter().map(|(partition, all)| (partition, pairs(all))))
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
