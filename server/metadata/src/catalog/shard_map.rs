//! The shard map of a collection: which shard owns which keys during which commit times.
//!
//! The *key* of a document is the encoding of its `_id` or of its shard key. If that has a hashed
//! field, it is the hash as eight big-endian bytes. The keys of a shard never change: a *handover* gives
//! them to new shards, and numbers are never reused.
//!
//! ```text
//!   filling --(handover)--> serving --(handover)--> sealed --(history ends)--> faded --> retired
//! ```
//!
//! Consumers receive only the deletes of a faded shard, as they do of a compacted log.
//!
//! A collection begins with one shard for each partition of its topic. That shard stays in the map
//! for ever, because its log then holds the order of the partition's later shards.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use std::sync::{Arc, LazyLock};

/// The outcomes of handovers that a map remembers.
const OUTCOMES_MAX: usize = 8;

/// A range of keys.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Keys {
    /// The inclusive lower bound.
    #[serde(with = "as_hex")]
    pub start: Bytes,
    /// The exclusive upper bound.
    #[serde(with = "as_hex")]
    pub end: Bytes,
}

impl Keys {
    /// Every key.
    pub const ALL: Self = Self { start: Bytes::new(), end: Bytes::from_static(&[0xff; 9]) };

    /// Whether `key` is in the range.
    #[must_use]
    pub fn contains(&self, key: &[u8]) -> bool {
        *self.start <= *key && *key < *self.end
    }

    /// Whether the range has a key from `start` to before `end`.
    #[must_use]
    pub fn overlaps(&self, start: &[u8], end: &[u8]) -> bool {
        *self.start < *end && *start < *self.end
    }

    /// Returns the keys that are in both ranges.
    #[must_use]
    pub fn within(&self, other: &Self) -> Self {
        let (start, end) = ((&self.start).max(&other.start), (&self.end).min(&other.end));
        Self { start: start.clone(), end: end.clone() }
    }
}

/// Where a handover divides the log of a shard.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Boundary {
    /// The commit time of the handover.
    pub time: u64,
    /// The end of the log at that time.
    pub offset: u64,
}

/// The pattern of a shard key, as a BSON document; empty for the ranges of `_id`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyPattern(#[serde(with = "as_hex")] pub Bytes);

/// Keys whose shards belong on the nodes of a zone.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ZoneRange {
    /// The name of the zone.
    pub zone: String,
    /// The keys.
    pub keys: Keys,
    /// Their lower bound, as [`Shard::min`].
    #[serde(with = "as_hex")]
    pub min: Bytes,
    /// Their upper bound, in the same form.
    #[serde(with = "as_hex")]
    pub max: Bytes,
}

/// One shard of a collection.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Shard {
    /// Its number, which is unique within the collection.
    pub number: u32,
    /// The partition of the topic in which consumers receive its changes.
    pub partition: u32,
    /// What it owns.
    pub keys: Keys,
    /// The fields of its lowest key, as a BSON document; empty if its keys do not begin at a value.
    #[serde(with = "as_hex")]
    pub min: Bytes,
    /// The shard key that its keys belong to, if the collection has got another one since.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub former_key: Option<KeyPattern>,
    /// Whether it is the target of a handover that is not decided.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_filling: bool,
    /// The handover that gave it its keys. Its records before that are copies.
    pub birth: Boundary,
    /// The handover that took its keys.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub seal: Option<Boundary>,
    /// When it has faded, in milliseconds since 1970.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub faded_ms: Option<i64>,
}

impl Shard {
    /// Whether it owns its keys now.
    #[must_use]
    pub fn is_serving(&self) -> bool {
        !self.is_filling && self.seal.is_none()
    }

    /// Whether its log is that of a partition of the topic.
    #[must_use]
    pub fn is_partition(&self) -> bool {
        self.number == self.partition
    }

    fn serves_at(&self, time: u64) -> bool {
        !self.is_filling && self.birth.time <= time && self.seal.is_none_or(|it| time < it.time)
    }
}

/// A handover that is not decided. Its targets are the shards that are filling.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Handover {
    /// A random id.
    pub id: u64,
    /// The numbers of the shards that hand their keys over, in the order of these.
    pub sources: Vec<u32>,
    /// The random id of the task that carries it out; 0 until one has claimed it.
    pub runner: u64,
    /// The shard key of the targets, if the collection gets another one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key: Option<KeyPattern>,
}

/// How a handover has ended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HandoverOutcome {
    /// Its id.
    pub id: u64,
    /// Its sources.
    pub sources: Vec<u32>,
    /// Its targets.
    pub targets: Vec<u32>,
    /// Why it was undone, if it was.
    pub failure: Option<HandoverFailure>,
}

/// Why a handover was undone.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HandoverFailure {
    /// The reason, for people.
    pub why: String,
    /// Whether another attempt may succeed at once.
    pub is_transient: bool,
}

/// The shards of a collection.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardMap {
    /// By ascending number. The placement of each is that of its index in [`super::Topic::partitions`].
    pub(super) all: Vec<Shard>,
    /// The indexes of the shards that serve, in the order of their keys. They cover each key once.
    #[serde(skip)]
    serving: Vec<usize>,
    pub(super) next_number: u32,
    pub(super) changed_at: u64,
    pub(super) key_changed_at: u64,
    pub(super) retired_until: u64,
    /// Ascending and disjoint.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) zones: Vec<ZoneRange>,
    pub(super) handover: Option<Handover>,
    outcomes: Vec<HandoverOutcome>,
}

impl ShardMap {
    /// Divides the hashes evenly among at least one shard: `hash * shards / 2^64` is the number of
    /// the owner. Stored documents were placed by this formula, so it must not change.
    #[must_use]
    pub fn even(shards: u32) -> Arc<Self> {
        static WHOLE: LazyLock<Arc<ShardMap>> = LazyLock::new(|| ShardMap::of_hashes(1).into());
        if shards <= 1 { Arc::clone(&WHOLE) } else { Self::of_hashes(shards).into() }
    }

    fn of_hashes(shards: u32) -> Self {
        let start = |number: u32| match number {
            0 => Keys::ALL.start,
            _ if number == shards => Keys::ALL.end,
            _ => {
                let hash = (u128::from(number) << 64).div_ceil(shards.into()) as u64;
                Bytes::copy_from_slice(&hash.to_be_bytes())
            }
        };
        let shard = |number| Shard {
            number,
            partition: number,
            keys: Keys { start: start(number), end: start(number + 1) },
            min: Bytes::new(),
            former_key: None,
            is_filling: false,
            birth: Boundary::default(),
            seal: None,
            faded_ms: None,
        };
        let (all, serving) = ((0..shards).map(shard).collect(), (0..shards as usize).collect());
        Self { all, serving, next_number: shards, ..Self::default() }
    }

    /// Completes a map that was read or edited. Returns `None` unless it is consistent.
    pub(super) fn indexed(self) -> Option<Self> {
        let map = self.serving_at(u64::MAX);
        let covered = map.serving().try_fold(&[][..], |end, Shard { keys, .. }| {
            (keys.start == end && keys.start < keys.end).then_some(&keys.end[..])
        });
        let is_numbered = map.all.is_sorted_by(|a, b| a.number < b.number)
            && map.all.last().is_some_and(|last| last.number < map.next_number);
        (is_numbered && covered.is_some_and(|end| end == Keys::ALL.end)).then_some(map)
    }

    fn serving_at(mut self, time: u64) -> Self {
        self.serving = (0..self.all.len()).filter(|at| self.all[*at].serves_at(time)).collect();
        self.serving.sort_by_key(|at| &self.all[*at].keys.start);
        self
    }

    /// Returns the map in which those shards serve that did so at a commit time; `None` if some of
    /// them are retired.
    #[must_use]
    pub fn at(self: &Arc<Self>, time: u64) -> Option<Arc<Self>> {
        if time >= self.changed_at {
            return Some(Arc::clone(self));
        }
        (time >= self.retired_until).then(|| Self::clone(self).serving_at(time).into())
    }

    /// Returns all shards, by ascending number.
    #[must_use]
    pub fn all(&self) -> &[Shard] {
        &self.all
    }

    /// Returns the index of a shard in [`Self::all`].
    #[must_use]
    pub fn index_of(&self, number: u32) -> Option<usize> {
        self.all.binary_search_by_key(&number, |shard| shard.number).ok()
    }

    /// Returns a shard, unless it is retired and has left the map, or does not exist yet.
    #[must_use]
    pub fn get(&self, number: u32) -> Option<&Shard> {
        Some(&self.all[self.index_of(number)?])
    }

    /// Returns the shards that serve, in the order of their keys. There is at least one.
    pub fn serving(&self) -> impl ExactSizeIterator<Item = &Shard> {
        self.serving.iter().map(|at| &self.all[*at])
    }

    /// Returns the shard that serves a key.
    #[must_use]
    pub fn owner_of(&self, key: &[u8]) -> &Shard {
        let after = self.serving.partition_point(|at| *self.all[*at].keys.start <= *key);
        &self.all[self.serving[after - 1]]
    }

    /// Returns the shards that serve any key from `start` to before `end`, in order.
    pub fn owners_of<'a>(
        &'a self,
        start: &[u8],
        end: &[u8],
    ) -> impl Iterator<Item = &'a Shard> + use<'a> {
        let all = Keys::ALL;
        let (start, end) =
            if self.has_former_key() { (&*all.start, &*all.end) } else { (start, end) };
        let first = self.serving.partition_point(|at| *self.all[*at].keys.end <= *start);
        let after = self.serving.partition_point(|at| *self.all[*at].keys.start < *end);
        self.serving.get(first..after).unwrap_or_default().iter().map(|at| &self.all[*at])
    }

    /// Whether this is the map of a time at which the collection had another shard key. Any of its
    /// shards may then have any of the present keys.
    #[must_use]
    pub fn has_former_key(&self) -> bool {
        self.serving().next().is_some_and(|shard| shard.former_key.is_some())
    }

    /// Returns the present keys of which a shard has, or had, any.
    #[must_use]
    pub fn keys_of(&self, number: u32) -> Keys {
        let known = self.get(number).filter(|shard| shard.former_key.is_none());
        known.map_or(Keys::ALL, |shard| shard.keys.clone())
    }

    /// Returns the ranges that are bound to zones, in the order of their keys.
    #[must_use]
    pub fn zones(&self) -> &[ZoneRange] {
        &self.zones
    }

    /// Returns the range of a zone that has all of these keys.
    #[must_use]
    pub fn zone_of(&self, keys: &Keys) -> Option<&ZoneRange> {
        self.zones.iter().find(|it| it.keys.within(keys) == *keys)
    }

    /// Returns the shards that were sealed after a commit time and are not retired, the oldest first.
    #[must_use]
    pub fn sealed_after(&self, time: u64) -> Vec<&Shard> {
        let since = time.max(self.retired_until);
        let mut sealed =
            Vec::from_iter(self.all.iter().filter(|it| it.seal.is_some_and(|it| it.time > since)));
        sealed.sort_by_key(|shard| shard.seal.map(|seal| seal.time));
        sealed
    }

    /// Whether a shard of this map has lost its documents.
    #[must_use]
    pub fn is_retired(&self, shard: &Shard) -> bool {
        shard.seal.is_some_and(|seal| seal.time <= self.retired_until)
    }

    /// The number that the next shard gets.
    #[must_use]
    pub fn next_number(&self) -> u32 {
        self.next_number
    }

    /// The commit time of the last handover; 0 if there was none.
    #[must_use]
    pub fn changed_at(&self) -> u64 {
        self.changed_at
    }

    /// The commit time of the last handover that changed the shard key; 0 if there was none.
    #[must_use]
    pub fn key_changed_at(&self) -> u64 {
        self.key_changed_at
    }

    /// The commit time of the last handover whose sources have faded; 0 if there is none.
    #[must_use]
    pub fn faded_until(&self) -> u64 {
        let faded = self.all.iter().filter_map(|shard| shard.faded_ms.and(shard.seal));
        faded.fold(self.retired_until, |until, seal| until.max(seal.time))
    }

    /// The commit time of the last handover whose sources are retired; 0 if there is none.
    #[must_use]
    pub fn retired_until(&self) -> u64 {
        self.retired_until
    }

    /// The handover that is under way.
    #[must_use]
    pub fn handover(&self) -> Option<&Handover> {
        self.handover.as_ref()
    }

    /// Whether a handover has committed, or is under way.
    #[must_use]
    pub fn has_handovers(&self) -> bool {
        self.changed_at > 0 || self.handover.is_some()
    }

    /// How the last handovers have ended, the oldest first.
    #[must_use]
    pub fn outcomes(&self) -> &[HandoverOutcome] {
        &self.outcomes
    }

    /// Ends the handover that is under way. The caller then updates its shards.
    pub(super) fn end_handover(&mut self, failure: Option<HandoverFailure>) {
        let Some(Handover { id, sources, .. }) = self.handover.take() else { return };
        let targets = self.all.iter().filter(|it| it.is_filling).map(|it| it.number).collect();
        self.outcomes.push(HandoverOutcome { id, sources, targets, failure });
        self.outcomes.drain(..self.outcomes.len().saturating_sub(OUTCOMES_MAX));
    }
}

/// Stores bytes as hexadecimal digits.
pub(super) mod as_hex {
    use bytes::Bytes;
    use serde::{Deserialize, Deserializer, Serializer, de::Error};

    pub(in crate::catalog) fn hex(bytes: &[u8]) -> String {
        bytes.iter().map(|byte| format!("{byte:02x}")).collect()
    }

    pub(in crate::catalog) fn of_hex(text: &str) -> Option<Vec<u8>> {
        let digit = |byte: &u8| char::from(*byte).to_digit(16);
        text.as_bytes()
            .chunks(2)
            .map(|pair| Some((digit(&pair[0])? * 16 + digit(pair.get(1)?)?) as u8))
            .collect()
    }

    pub(in crate::catalog) fn serialize<S: Serializer>(
        bytes: &Bytes,
        to: S,
    ) -> Result<S::Ok, S::Error> {
        to.serialize_str(&hex(bytes))
    }

    pub(in crate::catalog) fn deserialize<'de, D: Deserializer<'de>>(
        from: D,
    ) -> Result<Bytes, D::Error> {
        let bytes = of_hex(&String::deserialize(from)?);
        bytes.map(Bytes::from).ok_or_else(|| D::Error::custom("invalid hexadecimal string"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn even_map_places_hashes_by_its_formula() {
        for shards in [1, 2, 3, 7, 1024] {
            let map = ShardMap::even(shards);
            let borders = map.serving().filter_map(|it| it.keys.start.first_chunk().copied());
            let near = borders.map(u64::from_be_bytes).flat_map(|hash| [hash - 1, hash]);
            for hash in near.chain([0, u64::MAX]) {
                let expected = (u128::from(hash) * u128::from(shards)) >> 64;
                assert_eq!(u128::from(map.owner_of(&hash.to_be_bytes()).number), expected);
            }
            assert_eq!(ShardMap::clone(&map).indexed().as_ref(), Some(&*map));
        }
    }

    #[test]
    fn map_with_unowned_keys_is_refused() {
        let mut map = ShardMap::clone(&ShardMap::even(3));
        map.all.remove(1);
        assert_eq!(map.indexed(), None);
    }
}
