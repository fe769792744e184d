//! The changes of the region map. Each can be repeated after an unknown outcome.

use super::map::{
    Definition, GAP_OFFSETS_MIN, Mode, REGIONS_MAX, Region, RegionId, RegionMap, Stream,
};
use crate::catalog::PARTITIONS_PER_TOPIC_MAX;
use std::{collections::BTreeSet, ops::Range};

/// Maximum size of the map after an addition. A record of the catalog holds two maps, and failovers
/// must still fit.
const MAP_BYTES_MAX: usize = 256 << 10;
const NAME_BYTES_MAX: usize = 63;
const ADDRESSES_MAX: usize = 16;

/// Why a change of the regions is not possible.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Refusal(pub String);

/// A change of the [`RegionMap`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Edit {
    /// Adds a region, or changes the addresses of one that has the same name and cluster.
    Add(Region),
    /// Removes a region. Its homes move.
    Remove(RegionId),
    /// Marks a region as lost, which moves its homes, or as back.
    SetLost(RegionId, bool),
    /// Begins to replicate the topic of this name.
    Replicate(String, Box<Stream>),
    /// Ends the replication of the stream with this id. Each region keeps its copy.
    Unreplicate(u64),
    /// Replaces the definition of a stream, if this region is still its home.
    Redefine(u64, RegionId, Definition),
    /// Notes that a majority of this many regions has the history of a stream.
    Seeded(u64, usize),
    /// Notes that a region has caught up with the home that a stream has in this epoch.
    Settled(u64, u32, RegionId),
    /// Moves the home of a stream.
    Move(u64, RegionId),
    /// Ends the move of a stream: its new home accepts writes.
    Open {
        /// The id of the stream.
        stream: u64,
        /// The epoch of the move.
        epoch: u32,
        /// The partitions of which the former home may have further writes, each with the end
        /// that it has at the new home.
        cuts: Vec<(u32, u64)>,
    },
}

impl Region {
    /// Checks the name and the addresses.
    pub fn check(&self) -> Result<(), Refusal> {
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
        if !(1..=NAME_BYTES_MAX).contains(&self.name.len()) || !self.name.bytes().all(is_allowed) {
            let rule = format!("1 to {NAME_BYTES_MAX} letters, digits, `-` or `_`");
            return Err(Refusal(format!("the name of a region has {rule}")));
        }
        if !(1..=ADDRESSES_MAX).contains(&self.addresses.len()) {
            return Err(Refusal(format!("a region has 1 to {ADDRESSES_MAX} addresses")));
        }
        Ok(())
    }
}

impl RegionMap {
    /// Returns the next version; `None` if the edits change nothing.
    pub fn edited(&self, edits: &[Edit]) -> Result<Option<Self>, Refusal> {
        let mut next = self.clone();
        for edit in edits {
            next.apply(edit)?;
        }
        next.fail_over();
        let is_addition = |edit: &Edit| matches!(edit, Edit::Replicate(..) | Edit::Redefine(..));
        if edits.iter().any(is_addition) && super::encode(&next).len() > MAP_BYTES_MAX {
            let limit = format!("more than {MAP_BYTES_MAX} bytes");
            return Err(Refusal(format!("the replicated topics' definitions would take {limit}")));
        }
        Ok((next != *self).then(|| Self { version: self.version.saturating_add(1), ..next }))
    }

    fn apply(&mut self, edit: &Edit) -> Result<(), Refusal> {
        match edit {
            Edit::Add(region) => self.add(region)?,
            Edit::Remove(id) => {
                if self.regions.remove(id).is_some() {
                    for stream in self.streams.values_mut() {
                        stream.is_seeded = false;
                        stream.unsettled.remove(id);
                    }
                }
                if self.regions.is_empty() {
                    self.streams.clear();
                }
            }
            Edit::SetLost(id, is_lost) => {
                self.regions.entry(*id).and_modify(|region| region.is_lost = *is_lost);
            }
            Edit::Replicate(name, stream) => self.replicate(name, stream)?,
            Edit::Unreplicate(id) => self.streams.retain(|_, stream| stream.id != *id),
            Edit::Redefine(id, home, definition) => {
                if let Some(stream) = self.stream_mut(*id).filter(|it| it.home == *home) {
                    stream.definition = definition.clone();
                }
            }
            Edit::Seeded(id, regions) => {
                let is_current = *regions == self.regions.len();
                self.stream_mut(*id).into_iter().for_each(|it| it.is_seeded |= is_current);
            }
            Edit::Settled(id, epoch, region) => {
                if let Some(stream) = self.stream_mut(*id).filter(|it| it.epoch == *epoch) {
                    stream.unsettled.remove(region);
                }
            }
            Edit::Move(id, to)
                if self.streams.values().any(|it| it.id == *id && it.unsettled.contains(to)) =>
            {
                let to = self.name_of(*to);
                return Err(Refusal(format!("the region {to} has not caught up since a failover")));
            }
            Edit::Move(_, to) if !self.is_live(*to) => {
                return Err(Refusal(format!("the region {} is lost", self.name_of(*to))));
            }
            Edit::Move(id, to) => self.stream_mut(*id).into_iter().for_each(|it| it.move_to(*to)),
            Edit::Open { stream, epoch, cuts } => {
                let regions = self.regions.keys().copied().collect();
                if let Some(stream) = self.stream_mut(*stream).filter(|it| it.epoch == *epoch)
                    && stream.moving_from.take().is_some()
                {
                    stream.cut(cuts, regions);
                }
            }
        }
        Ok(())
    }

    fn stream_mut(&mut self, id: u64) -> Option<&mut Stream> {
        self.streams.values_mut().find(|stream| stream.id == id)
    }

    fn add(&mut self, new: &Region) -> Result<(), Refusal> {
        new.check()?;
        let is_known = |it: &&mut Region| it.name == new.name || it.cluster == new.cluster;
        if let Some(known) = self.regions.values_mut().find(is_known) {
            if known.name != new.name {
                return Err(Refusal(format!("that cluster is already the region {}", known.name)));
            } else if known.cluster != new.cluster {
                return Err(Refusal(format!("another cluster is the region {}", known.name)));
            }
            known.addresses.clone_from(&new.addresses);
            return Ok(());
        }
        if self.regions.len() >= REGIONS_MAX || self.next_region == RegionId::MAX {
            let limits = format!("{REGIONS_MAX} regions at a time, and {} in all", RegionId::MAX);
            return Err(Refusal(format!("there can be {limits}")));
        }
        let id = self.next_region;
        self.next_region += 1;
        self.regions.insert(id, new.clone());
        for (name, stream) in &mut self.streams {
            stream.is_seeded = false;
            stream.unsettled.extend((stream.failover_epoch > 0).then_some(id));
            stream.add_lanes(name, [id])?;
        }
        Ok(())
    }

    fn replicate(&mut self, name: &str, new: &Stream) -> Result<(), Refusal> {
        match self.streams.get(name) {
            Some(known) if known.id == new.id => return Ok(()),
            Some(_) => return Err(Refusal(format!("{name} is already replicated"))),
            None => {}
        }
        let mut stream = new.clone();
        stream.add_lanes(name, self.regions.keys().copied().filter(|id| *id != new.origin))?;
        self.streams.insert(name.to_owned(), stream);
        Ok(())
    }

    /// Moves the homes of removed and lost regions to the first live one that is settled.
    fn fail_over(&mut self) {
        let live = self.regions.iter().filter(|(_, it)| !it.is_lost).map(|(id, _)| *id);
        for stream in self.streams.values_mut() {
            let home = self.regions.get(&stream.home);
            if home.is_none() && self.regions.keys().all(|id| stream.unsettled.contains(id)) {
                // No region is left that knows what the last failover has kept.
                (stream.failover_epoch, stream.unsettled) = (0, BTreeSet::new());
            }
            if home.is_none_or(|home| home.is_lost && stream.is_seeded)
                && let Some(heir) = live.clone().find(|id| !stream.unsettled.contains(id))
            {
                stream.move_to(heir);
            }
        }
    }
}

impl Stream {
    /// Voids what the former home has written beyond these ends of the new home's partitions.
    fn cut(&mut self, ends: &[(u32, u64)], mut regions: BTreeSet<RegionId>) {
        if self.definition.collection.is_none() {
            for (partition, end) in ends {
                add_gap(self.gaps.entry(*partition).or_default(), *end);
            }
        } else if !ends.is_empty() {
            regions.remove(&self.home);
            (self.failover_epoch, self.unsettled) = (self.epoch, regions);
        }
    }

    fn move_to(&mut self, to: RegionId) {
        if self.home != to && self.mode != Mode::Active {
            self.epoch = self.epoch.saturating_add(1);
            self.moving_from.get_or_insert(self.home);
        }
        self.home = to;
    }

    /// Gives these regions a lane, if the stream has lanes.
    fn add_lanes(
        &mut self,
        name: &str,
        regions: impl IntoIterator<Item = RegionId>,
    ) -> Result<(), Refusal> {
        if !self.lanes.is_empty() {
            self.lanes.extend(regions);
        }
        if self.partitions() <= PARTITIONS_PER_TOPIC_MAX {
            return Ok(());
        }
        let limit = format!("more than {PARTITIONS_PER_TOPIC_MAX} partitions");
        Err(Refusal(format!("with a lane for each region, {name} would have {limit}")))
    }
}

/// Skips the offsets from `end` on, up to one that no earlier home has reached.
///
/// An offset that is skipped stays so: a region that has passed it could not insert a record there.
fn add_gap(gaps: &mut Vec<Range<u64>>, end: u64) {
    let used = gaps.last().map_or(end, |last| last.end.max(end));
    let next = used.div_ceil(GAP_OFFSETS_MIN).saturating_add(1).saturating_mul(GAP_OFFSETS_MIN);
    let mut start = end;
    while let Some(joined) = gaps.pop_if(|last| last.end >= end) {
        start = start.min(joined.start);
    }
    gaps.push(start..next);
}
