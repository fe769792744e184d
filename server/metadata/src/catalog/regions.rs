//! What a cluster knows of the regions: the map that they have agreed on, and its vote on the next.
//!
//! Each version of the [`RegionMap`] is decided by one instance of Paxos (Lamport, "Paxos Made
//! Simple"). The acceptors are the regions of the version before it. A region's vote is a record of
//! its catalog, so it is as durable and as available as the region. Decision 0039 gives the reasons.
//!
//! - `map`: the regions, and the topics that they replicate
//! - `edit`: the changes of the map; `moves` has those that move a home, `modes` those of a mode

mod edit;
mod map;
mod modes;
mod moves;
#[cfg(test)]
mod tests;

pub use edit::Edit;
pub use map::{
    CollectionDefinition, Definition, Ends, GAP_OFFSETS_MIN, Gaps, Journal, Lack, Mode, Opening,
    REGIONS_MAX, Refusal, Region, RegionId, RegionMap, Rule, Stream, is_internal, journal_name,
    journal_owner, matches,
};
pub use moves::Takeover;

pub(super) use map::LOCAL_SETTING;

use super::{Catalog, Topic};
use millpond_wire::messages::Gap;
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
};

/// Identifies and ranks one attempt to change the map.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Ballot {
    /// Higher than that of every attempt that the proposer has seen.
    pub round: u64,
    /// Tells the proposers of one round apart.
    pub random: u64,
}

/// The state of one cluster in the agreement among regions.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Regions {
    /// The id of this cluster.
    cluster: u64,
    /// The newest version that is known to be decided. Version 0 has no regions.
    pub map: RegionMap,
    /// No lower ballot is accepted for the next version.
    pub promised: Ballot,
    /// The last proposal for the next version that was accepted.
    pub accepted: Option<(Ballot, RegionMap)>,
    /// The gaps of this cluster's topics that are no longer replicated, by the ids of the topics.
    #[serde(default)]
    pub(super) former_gaps: BTreeMap<u64, Gaps>,
    /// For each pattern: the id of the first topic that was created after this cluster knew it.
    #[serde(default)]
    pub(super) first_ids: BTreeMap<String, u64>,
    /// The ids of the topics that this cluster has yet to delete: the copies of deleted streams,
    /// and new topics whose names another region has taken first.
    #[serde(default)]
    pub doomed: BTreeSet<u64>,
}

/// A message of Paxos. Each has the sender's decided map, which the receiver learns first.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Vote {
    /// The decided map.
    pub base: RegionMap,
    /// The request on the version after it.
    pub step: Step,
}

/// What a [`Vote`] requests.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Step {
    /// Nothing more.
    Learn,
    /// The promise to accept no lower ballot.
    Prepare(Ballot),
    /// To accept a proposal.
    Accept(Ballot, RegionMap),
}

impl Regions {
    /// The id of this cluster's region, if it is one.
    #[must_use]
    pub fn me(&self) -> Option<RegionId> {
        self.map.regions.iter().find(|(_, it)| it.cluster == self.cluster).map(|(id, _)| *id)
    }

    /// Returns the state of `cluster` after it has received a vote.
    #[must_use]
    pub fn after(&self, cluster: u64, Vote { base, step }: &Vote) -> Self {
        let is_news = if base.id == self.map.id {
            base.version > self.map.version
        } else {
            self.me().is_none() && base.regions.values().any(|it| it.cluster == cluster)
        };
        let mut next = if is_news {
            Self { cluster, map: base.clone(), ..Self::default() }
        } else {
            self.clone()
        };
        match step {
            _ if (base.id, base.version) != (next.map.id, next.map.version) => {}
            Step::Prepare(ballot) if *ballot > next.promised => next.promised = *ballot,
            Step::Accept(ballot, proposal) if *ballot >= next.promised => {
                (next.promised, next.accepted) = (*ballot, Some((*ballot, proposal.clone())));
            }
            _ => {}
        }
        next
    }
}

/// Encodes one of this module's types for another region.
pub fn encode(value: &impl Serialize) -> bytes::Bytes {
    serde_json::to_vec(value).expect("plain structs always serialise").into()
}

/// Decodes the result of [`encode`].
pub fn decode<'a, T: Deserialize<'a>>(bytes: &'a [u8]) -> Result<T, Refusal> {
    serde_json::from_slice(bytes).map_err(|error| Refusal(format!("malformed region map: {error}")))
}

impl Catalog {
    /// The regions, as far as this cluster knows them.
    #[must_use]
    pub fn regions(&self) -> &Regions {
        &self.regions
    }

    /// Returns the offsets that failovers have skipped in a partition, also if its replication has
    /// ended since.
    #[must_use]
    pub fn gaps_of(&self, topic: &Topic, partition: u32) -> Vec<Range<u64>> {
        let archived = self.old_gaps.range((topic.topic_id, 0)..=(topic.topic_id, u64::MAX));
        let all = archived.map(|(_, gaps)| gaps).chain(self.recent_gaps_of(topic));
        all.filter_map(|gaps| gaps.get(&partition)).flatten().cloned().collect()
    }

    /// Like [`Catalog::gaps_of`], for a response and by the name of the topic.
    #[must_use]
    pub fn listed_gaps(&self, topic: &str, partition: u32) -> Vec<Gap> {
        let all = self.topic(topic).into_iter().flat_map(|topic| self.gaps_of(topic, partition));
        all.map(|it| Gap { start: it.start, end: it.end }).collect()
    }

    /// Returns the gaps of a topic that are not archived. They include the last of each partition.
    #[must_use]
    pub fn recent_gaps_of(&self, topic: &Topic) -> Option<&Gaps> {
        let current = self.stream_of(topic).map(|stream| &stream.gaps);
        current.or_else(|| self.regions.former_gaps.get(&topic.topic_id))
    }

    /// Returns how a topic is replicated to other regions; `None` for a local topic.
    ///
    /// A topic that only has the name of a replicated one is local.
    #[must_use]
    pub fn stream_of(&self, topic: &Topic) -> Option<&Stream> {
        let (stream, me) = (self.regions.map.streams.get(&topic.name)?, self.regions.me()?);
        let is_original = (stream.origin, stream.origin_topic_id) == (me, topic.topic_id);
        (is_original || topic.was_created_by(stream.copy_token(me))).then_some(stream)
    }

    /// Returns the pattern and the rule of a topic that was created under them, and is not in the
    /// map yet. It takes no writes until it is.
    #[must_use]
    pub fn awaited_rule(&self, topic: &Topic) -> Option<(&String, &Rule)> {
        let (pattern, rule) = self.regions.map.rule_for(&topic.name)?;
        let is_new = self.regions.first_ids.get(pattern).is_some_and(|id| topic.topic_id >= *id)
            && topic.renamed.is_none()
            && topic.restored_by == 0;
        (is_new && self.stream_of(topic).is_none()).then_some((pattern, rule))
    }

    /// Returns the mode of a topic that has a home, or is about to get one.
    #[must_use]
    pub fn home_mode_of(&self, topic: &Topic) -> Option<Mode> {
        let awaited = || self.awaited_rule(topic).map(|(_, rule)| rule.mode);
        let mode = self.stream_of(topic).map(|stream| stream.mode).or_else(awaited);
        mode.filter(|mode| *mode != Mode::Active)
    }

    /// Whether this region is the home of a topic, and a failover could take back what no majority
    /// of the regions has.
    #[must_use]
    pub fn may_fail_over(&self, topic: &Topic) -> bool {
        let (map, Some(me)) = (&self.regions.map, self.regions.me()) else { return false };
        self.stream_of(topic).is_some_and(|it| {
            let is_home = it.author() == Some(me) || map.is_voided(me, it);
            is_home && (it.mode == Mode::Quorum || map.regions.len() > 2)
        })
    }

    /// Returns the [`Journal::tenure`] of this region; 0 if the cluster is none.
    #[must_use]
    pub fn tenure(&self) -> u32 {
        self.regions.me().map_or(0, |me| self.regions.map.tenure(me))
    }

    /// Whether the repeated commit of an unknown transaction must wait for a majority of the
    /// regions: it may be in quorum mode, or among the writes that a failover has left behind.
    #[must_use]
    pub fn doubts_commits(&self) -> bool {
        let (map, Some(me)) = (&self.regions.map, self.regions.me()) else { return false };
        map.must_revert(me) || map.topics().any(|(_, stream)| stream.mode == Mode::Quorum)
    }
}
