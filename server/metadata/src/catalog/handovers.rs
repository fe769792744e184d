//! The steps of a handover in the catalog. Decision 0052 gives the reasons.
//!
//! ```text
//!   plan -> claim -> (copy, freeze) -> commit -> (history) -> fade -> retire
//!                          '---------> abort
//! ```
//!
//! A collection has one handover at a time. Each step names it by its id, and has no effect if it is
//! repeated or comes too late.

use super::{
    Catalog, CatalogError, ClusterVersion, Ids, LogDirId, Partition, Plan, SHARDS_MAX, Sharding,
    Topic,
    cluster::NewReplicas,
    collections::check_limit,
    placement, records,
    shard_map::{Boundary, Handover, HandoverFailure, Keys, Shard, ShardMap, as_hex},
    shard_map::{KeyPattern, ZoneRange},
};
use bytes::Bytes;
use millpond_wire::messages::Placement;
use serde::{Deserialize, Serialize};
use std::{collections::BTreeSet, sync::Arc};

/// The longest key at which a shard can begin.
pub const BORDER_BYTES_MAX: usize = 256;
/// The size of a topic's record beyond which it gets no further shards. Two must fit into a batch.
const RECORD_BYTES_MAX: usize = 400 << 10;

/// A step in the life of a collection's shards.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardChange {
    /// The id of the collection's topic.
    pub topic_id: u64,
    /// What changes.
    pub step: ShardStep,
}

/// See [`ShardChange`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ShardStep {
    /// Creates the targets of a handover.
    Plan(HandoverPlan),
    /// Names the task that carries out a handover, unless it has one.
    Claim {
        /// The handover.
        id: u64,
        /// The task.
        runner: u64,
    },
    /// Gives the keys to the targets, unless the sources were reopened.
    Commit {
        /// The handover.
        id: u64,
        /// The [generation](Topic::generation) in which the sources were frozen.
        generation: u64,
        /// A commit time that no record of a source or a target exceeds.
        time: u64,
        /// The number and the end of the log of each source and each target.
        ends: Vec<(u32, u64)>,
    },
    /// Drops the targets, and reopens the sources.
    Abort {
        /// The handover.
        id: u64,
        /// The reason.
        failure: HandoverFailure,
    },
    /// Gives consumers the copies of the handovers up to this commit time, in place of the sources. The
    /// second field is the present, in milliseconds since 1970.
    Fade(u64, i64),
    /// Drops the sources of the handovers up to this commit time.
    Retire(u64),
    /// Moves the replicas of a shard, or of a plain partition, to these nodes. The first is to lead.
    Reassign(u32, Vec<u64>),
    /// Gives a collection without a shard key the key `{_id: 1}`, which moves nothing.
    KeyById,
    /// Binds keys to a zone or, if its name is empty, frees them.
    Zone(ZoneRange),
}

/// What a handover is to do.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HandoverPlan {
    /// A random id.
    pub id: u64,
    /// The numbers of neighbouring shards, in the order of their keys.
    pub sources: Vec<u32>,
    /// The shards that get their keys, in the same order.
    pub targets: Vec<NewShard>,
    /// Another shard key, to which the keys of the targets belong. All shards must be sources.
    pub key: Option<KeyPattern>,
}

/// A target of a [`HandoverPlan`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewShard {
    /// Its lowest key. The first target has that of the first source.
    #[serde(with = "as_hex")]
    pub start: Bytes,
    /// See [`Shard::min`].
    #[serde(with = "as_hex")]
    pub min: Bytes,
    /// The node that is to lead it. By default the first target stays where the first source is, and
    /// the others go where there are the fewest leaders.
    pub node: Option<u64>,
    /// Its log directory, with the same default.
    pub log_dir: Option<u16>,
}

impl ShardChange {
    /// Returns the encoding for a request to another node.
    #[must_use]
    pub fn to_bytes(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("plain structs always serialise")
    }

    /// Reads the result of [`ShardChange::to_bytes`].
    #[must_use]
    pub fn from_bytes(bytes: &[u8]) -> Option<Self> {
        serde_json::from_slice(bytes).ok()
    }
}

/// The placements and the shards of a collection while they are changed together.
struct Edit {
    topic: Topic,
    map: ShardMap,
    ids: Ids,
}

impl Edit {
    fn retain(&mut self, keeps: impl Fn(&Shard) -> bool) {
        let mut shards = self.map.all.iter();
        self.topic.partitions.retain(|_| shards.next().is_some_and(&keeps));
        self.map.all.retain(keeps);
    }

    fn abort(&mut self, failure: HandoverFailure) {
        self.map.end_handover(Some(failure));
        self.retain(|shard| !shard.is_filling);
    }

    /// Begins a generation, in which the freezes of the one before no longer hold.
    fn reopen(&mut self) {
        self.topic.reopened = self.ids.topic;
        self.ids.topic += 1;
    }

    fn commit(&mut self, time: u64, ends: &[(u32, u64)]) -> Result<(), CatalogError> {
        let sources = self.map.handover().map(|it| it.sources.clone()).unwrap_or_default();
        let time = time.max(self.map.changed_at + 1);
        if let Some(KeyPattern(key)) = self.map.handover().and_then(|it| it.key.clone()) {
            self.set_key(key);
            self.map.key_changed_at = time;
        }
        self.map.end_handover(None);
        self.map.changed_at = time;
        for shard in
            self.map.all.iter_mut().filter(|it| it.is_filling || sources.contains(&it.number))
        {
            let end = ends.iter().find(|(number, _)| *number == shard.number);
            let offset = end.ok_or_else(|| refuse("the end of a log is missing"))?.1;
            match std::mem::take(&mut shard.is_filling) {
                true => shard.birth = Boundary { time, offset },
                false => shard.seal = Some(Boundary { time, offset }),
            }
        }
        Ok(())
    }

    /// Gives the collection the shard key of the targets.
    fn set_key(&mut self, key: Bytes) {
        let Some(collection) = &mut self.topic.collection else { return };
        let former = KeyPattern(collection.shard_key().cloned().unwrap_or_default());
        Arc::make_mut(collection).sharding = Some(Sharding { key, partitions: 1 });
        for shard in self.map.all.iter_mut().filter(|shard| !shard.is_filling) {
            shard.former_key.get_or_insert_with(|| former.clone());
        }
        self.map.zones.clear();
    }

    fn set_zone(&mut self, range: &ZoneRange) -> Result<(), CatalogError> {
        let (zones, Keys { start, end }) = (&mut self.map.zones, &range.keys);
        zones.retain(|it| it.keys != range.keys);
        if start >= end || start.len().max(end.len()) > BORDER_BYTES_MAX {
            return Err(refuse("the bounds of a zone must ascend, and have at most 256 bytes"));
        } else if zones.iter().any(|it| it.keys.overlaps(start, end)) {
            return Err(refuse("the range overlaps another one that has a zone"));
        }
        zones.extend((!range.zone.is_empty()).then(|| range.clone()));
        zones.sort_by(|a, b| a.keys.start.cmp(&b.keys.start));
        Ok(())
    }

    fn fade(&mut self, until: u64, now_ms: i64) {
        let due =
            self.map.all.iter_mut().filter(|it| it.seal.is_some_and(|seal| seal.time <= until));
        due.for_each(|shard| _ = shard.faded_ms.get_or_insert(now_ms));
    }

    fn retire(&mut self, until: u64) {
        let seals = self.map.all.iter().filter_map(|shard| Some(shard.seal?.time));
        let until = seals.filter(|time| *time <= until).fold(self.map.retired_until, u64::max);
        self.map.retired_until = until;
        self.retain(|it| it.is_partition() || it.seal.is_none_or(|seal| seal.time > until));
    }

    fn finish(mut self) -> Result<(Topic, Ids), CatalogError> {
        let map =
            self.map.indexed().ok_or_else(|| refuse("its shards would not cover the keys"))?;
        if let Some(collection) = &mut self.topic.collection {
            Arc::make_mut(collection).shards = map.into();
        }
        Ok((self.topic, self.ids))
    }
}

impl Catalog {
    /// Plans a step, in a cluster with `log_dirs` log directories.
    pub fn plan_shards(&self, change: &ShardChange, log_dirs: u16) -> Result<Plan, CatalogError> {
        let ShardChange { topic_id, step } = change;
        let unknown = || CatalogError::UnknownTopic { name: format!("with id {topic_id}") };
        let (old, whole) = (self.topic_by_id(*topic_id).ok_or_else(unknown)?, ShardMap::even(1));
        let map = old.shards().or(matches!(step, ShardStep::Reassign(..)).then_some(&whole));
        let map = map.ok_or_else(unknown)?;
        let mut edit = Edit { topic: old.clone(), map: map.clone(), ids: self.ids };
        let pending = |id: &u64| map.handover().filter(|it| it.id == *id);
        match step {
            ShardStep::Plan(plan)
                if pending(&plan.id).is_none()
                    && map.outcomes().iter().all(|it| it.id != plan.id) =>
            {
                self.add_targets(&mut edit, plan, log_dirs)?;
            }
            ShardStep::Claim { id, runner } if pending(id).is_some_and(|it| it.runner == 0) => {
                edit.map.handover.iter_mut().for_each(|it| it.runner = *runner);
            }
            ShardStep::Commit { id, generation, time, ends }
                if pending(id).is_some() && old.generation() == *generation =>
            {
                self.check_handover(old)?;
                edit.commit(*time, ends)?;
                edit.reopen();
            }
            ShardStep::Abort { id, failure } if pending(id).is_some() => {
                edit.abort(failure.clone());
                edit.reopen();
            }
            ShardStep::Fade(until, now_ms) => edit.fade(*until, *now_ms),
            ShardStep::Retire(until) => edit.retire(*until),
            ShardStep::KeyById => {
                self.check_handover(old)?;
                let collection = edit.topic.collection.as_mut().ok_or_else(unknown)?;
                let by_id = Sharding { key: Sharding::BY_ID.into(), partitions: 1 };
                Arc::make_mut(collection).sharding.get_or_insert(by_id);
            }
            ShardStep::Zone(range) => {
                self.check_handover(old)?;
                if !range.zone.is_empty() && !self.zones.contains_key(&range.zone) {
                    return Err(refuse("the zone has no node: add one with addShardToZone"));
                }
                edit.set_zone(range)?;
            }
            ShardStep::Reassign(number, nodes) => {
                let group = old.shard(*number).ok_or_else(|| no_shard(*number))?.group;
                let (_, partition) = self.partition_of(group).ok_or_else(unknown)?;
                let placement = Placement { partition, nodes: nodes.clone() };
                self.reassign(&mut edit.ids, &mut edit.topic, &placement)?;
            }
            _ => {}
        }
        let (topic, ids) = edit.finish()?;
        if topic == *old {
            return Ok(Plan { records: Vec::new(), topic: Some(topic) });
        }
        if matches!(step, ShardStep::Plan(_) | ShardStep::Zone(_)) {
            let record = records::topic(&topic, self.version);
            let bytes = record.value.as_ref().map_or(0, Bytes::len);
            check_limit(
                "bytes in the list of shards, with the sealed ones",
                bytes,
                RECORD_BYTES_MAX,
            )?;
        }
        let mut records = self.update_of(&topic);
        records.push(records::ids(Ids { epoch: ids.epoch + 1, ..ids }));
        Ok(Plan { records, topic: Some(topic) })
    }

    /// Fails if the place of a collection in the catalog rules out a handover.
    pub fn check_handover(&self, topic: &Topic) -> Result<(), CatalogError> {
        let is_config = topic.collection.as_ref().is_some_and(|it| it.namespace.is_config());
        Err(refuse(if self.version < ClusterVersion::HANDOVERS {
            "the upgrade of the cluster is not finalized"
        } else if topic.is_hidden() || is_config {
            "it is an internal or a dropped collection"
        } else if self.stream_of(topic).is_some() {
            "it is replicated to other regions"
        } else if self.hold_of(topic) == super::Hold::Locked {
            "it is being restored"
        } else {
            return Ok(());
        }))
    }

    fn add_targets(
        &self,
        edit: &mut Edit,
        plan: &HandoverPlan,
        log_dirs: u16,
    ) -> Result<(), CatalogError> {
        self.check_handover(&edit.topic)?;
        let HandoverPlan { id, sources, targets, key } = plan;
        if key.is_some() && edit.topic.public_partitions().len() > 1 {
            return Err(refuse(
                "its topic has several partitions, which a new key would mix: copy it with $merge",
            ));
        }
        let whole = joined(&edit.map, sources)?;
        let serving = edit.map.serving().len() + targets.len() - sources.len();
        check_limit("shards", serving, SHARDS_MAX as usize)?;
        self.check_count(&edit.topic.name, 1, targets.len())?;
        if edit.map.handover().is_some() {
            return Err(refuse("another change of its shards is under way"));
        } else if targets.is_empty() || key.is_some() && whole.keys != Keys::ALL {
            return Err(refuse("the new shards would not cover its keys"));
        }
        let source = edit.topic.shard(whole.number).ok_or_else(|| no_shard(whole.number))?.clone();
        for (index, target) in targets.iter().enumerate() {
            let NewShard { start, min, .. } = target;
            let (start, min) =
                if index == 0 { (&whole.keys.start, &whole.min) } else { (start, min) };
            let end = targets.get(index + 1).map_or(&whole.keys.end, |next| &next.start);
            if start >= end {
                return Err(refuse("a shard already begins there, or the key is in another shard"));
            } else if start.len().max(min.len() / 2) > BORDER_BYTES_MAX {
                return Err(refuse("a shard cannot begin at a key of more than 256 bytes"));
            }
            let keys = Keys { start: start.clone(), end: end.clone() };
            let zone = edit.map.zone_of(&keys).filter(|_| key.is_none());
            let zone = zone.and_then(|it| self.zones.get(&it.zone));
            let stays =
                |it: &Shard| it.is_filling || it.is_serving() && !sources.contains(&it.number);
            let peers = edit.map.all.iter().zip(&edit.topic.partitions).filter(|(it, _)| stays(it));
            let peers = Vec::from_iter(peers.map(|(_, place)| place));
            let place = self.place_target(&peers, &source, (index, target), zone, log_dirs)?;
            let placed = NewReplicas::Beside(vec![place]);
            edit.topic.partitions.extend(self.new_partitions(
                &mut edit.ids,
                &placed,
                &[],
                log_dirs,
            ));
            edit.map.all.push(Shard {
                number: edit.map.next_number,
                keys,
                min: min.clone(),
                is_filling: true,
                birth: Boundary::default(),
                ..whole.clone()
            });
            edit.map.next_number += 1;
        }
        edit.map.handover =
            Some(Handover { id: *id, sources: sources.clone(), runner: 0, key: key.clone() });
        Ok(())
    }

    /// Returns the log directory and the nodes of a target, beside the other shards of its collection.
    fn place_target(
        &self,
        peers: &[&Partition],
        source: &Partition,
        (index, target): (usize, &NewShard),
        zone: Option<&BTreeSet<u64>>,
        log_dirs: u16,
    ) -> Result<(LogDirId, Vec<u64>), CatalogError> {
        let (stays, mut load) = (index == 0, self.load());
        let log_dir = match target.log_dir {
            Some(number) if number < log_dirs => LogDirId(number),
            Some(number) => return Err(refuse(format!("the nodes have no core {number}"))),
            None if stays => source.log_dir,
            None => {
                let own = |dir| peers.iter().filter(|it| it.log_dir == dir).count();
                let dirs = (0..log_dirs.max(1)).map(LogDirId);
                let emptiest = dirs.min_by_key(|dir| (own(*dir), self.counts.partitions_in(*dir)));
                emptiest.unwrap_or_default()
            }
        };
        let is_outside = |node: &u64| zone.is_some_and(|nodes| !nodes.contains(node));
        let leader = match target.node {
            Some(node) if !load.contains_key(&node) && node != source.preferred() => {
                return Err(CatalogError::UnknownNode { node });
            }
            None if !stays || is_outside(&source.preferred()) => {
                let own = |node| peers.iter().filter(|it| it.preferred() == node).count();
                let cost = |id: &&u64| (is_outside(id), own(**id), load[id].leaders);
                load.keys().min_by_key(cost).copied()
            }
            chosen => chosen,
        };
        let former = source.target_nodes().into_iter().filter(|node| stays && !is_outside(node));
        let mut kept = Vec::from_iter(leader);
        for node in former.chain(zone.into_iter().flatten().copied()) {
            kept.extend((load.contains_key(&node) && !kept.contains(&node)).then_some(node));
        }
        kept.truncate(source.replication());
        Ok((log_dir, placement::spread(&mut load, &kept, source.replication())))
    }
}

impl Topic {
    /// Returns the shard map, if this is a collection.
    #[must_use]
    pub fn shards(&self) -> Option<&ShardMap> {
        Some(&self.collection.as_ref()?.shards)
    }

    /// Returns the placement of a shard or, for a plain topic, of a partition.
    #[must_use]
    pub fn shard(&self, number: u32) -> Option<&Partition> {
        self.partitions.get(self.shards().map_or(Some(number as usize), |it| it.index_of(number))?)
    }

    /// Returns the shards that serve, in the order of their keys, each with its placement.
    pub fn serving_shards(&self) -> impl Iterator<Item = (&Shard, &Partition)> {
        let serving = self.shards().into_iter().flat_map(ShardMap::serving);
        serving.filter_map(|shard| Some((shard, self.shard(shard.number)?)))
    }

    /// Returns the partitions that clients see. The others are further shards of a collection.
    #[must_use]
    pub fn public_partitions(&self) -> &[Partition] {
        let count = self.collection.as_ref().map(|it| it.partitions() as usize);
        count.and_then(|count| self.partitions.get(..count)).unwrap_or(&self.partitions)
    }

    /// Returns the topic without a handover that is under way.
    #[must_use]
    pub fn without_handover(&self, why: &str) -> Self {
        let Some(map) = self.shards().filter(|it| it.handover().is_some()) else {
            return self.clone();
        };
        let mut edit = Edit { topic: self.clone(), map: map.clone(), ids: Catalog::new().ids };
        edit.abort(HandoverFailure { why: why.into(), is_transient: true });
        edit.finish().expect("the sources still cover the keys").0
    }
}

/// Returns the first of some shards with the keys of all. They must be neighbours that serve.
fn joined(map: &ShardMap, numbers: &[u32]) -> Result<Shard, CatalogError> {
    let mut whole: Option<Shard> = None;
    for number in numbers {
        let next =
            map.get(*number).filter(|it| it.is_serving()).ok_or_else(|| no_shard(*number))?;
        match &mut whole {
            None => whole = Some(next.clone()),
            Some(whole) if whole.keys.end != next.keys.start => {
                return Err(refuse("only neighbouring shards can be merged"));
            }
            Some(whole) if whole.partition != next.partition => {
                return Err(refuse("the shards belong to different partitions of its topic"));
            }
            Some(whole) => whole.keys.end = next.keys.end.clone(),
        }
    }
    whole.ok_or_else(|| refuse("no shard is named"))
}

fn no_shard(number: u32) -> CatalogError {
    refuse(format!("it has no shard {number} that serves"))
}

fn refuse(why: impl Into<String>) -> CatalogError {
    CatalogError::Handover { why: why.into() }
}

#[cfg(test)]
mod tests;
