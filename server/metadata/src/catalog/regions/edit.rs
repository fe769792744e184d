//! The changes of the region map. Each can be repeated after an unknown outcome.

use super::map::{
    Definition, Ends, Lack, Mode, REGIONS_MAX, Refusal, Region, RegionId, RegionMap, Rule, Stream,
    journal_name, journal_owner,
};
use super::moves::Takeover;
use crate::catalog::PARTITIONS_PER_TOPIC_MAX;
use std::net::SocketAddr;

/// Maximum size of the map after an addition, with the room for failovers. A record of the catalog
/// holds two maps.
const MAP_BYTES_MAX: usize = 448 << 10;
/// The room for what failovers add to a stream and to each partition, until gaps are archived.
const STREAM_ROOM_BYTES: usize = 160;
const PARTITION_ROOM_BYTES: usize = 100;
const NAME_BYTES_MAX: usize = 63;
const HOST_BYTES_MAX: usize = 253;
const ADDRESSES_MAX: usize = 16;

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
    /// Adds a pattern, or changes its mode and policy.
    AddRule(String, Rule),
    /// Removes a pattern.
    RemoveRule(String),
    /// Ends the replication of the stream with this id, and makes each region delete its copy.
    Delete(u64),
    /// Notes that a region knows of the deletion of a stream.
    Deleted(u64, RegionId),
    /// Changes the mode and the policy of a stream, or begins to.
    SetMode(u64, Mode, Vec<u8>),
    /// Ends the change of the mode of a stream, which is at this epoch.
    Convert(u64, u32, Ends),
    /// Notes that a region has finished a stage of copying the history of a stream.
    Copied(u64, RegionId, Lack),
    /// Notes that a region cannot create its copy of a stream, and so misses changes.
    Lacks(u64, RegionId),
    /// Stops keeping the journal of the first region for the second, which then copies all again.
    Drop(RegionId, RegionId),
    /// Keeps all journals for a region again.
    Rejoin(RegionId),
    /// Moves the home of a [group](RegionMap::group).
    Move(String, RegionId),
    /// Ends moves: the new home accepts writes.
    Open(Takeover),
    /// Leaves all gaps of a stream but the last of each partition to the catalogs of the regions.
    /// All must have the stream at this epoch.
    ArchiveGaps(u64, u32),
    /// Begins a failover of a region that is not lost.
    Resign(RegionId),
    /// Ends the failover of a region, whose journal is at this epoch.
    Close(u32, Takeover),
    /// Notes that a region has reverted what a failover has left behind in this tenure.
    Reverted(RegionId, u32),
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
        let is_valid = |address: &&String| {
            let (host, port) = address.rsplit_once(':').unwrap_or_default();
            let is_name = (1..=HOST_BYTES_MAX).contains(&host.len())
                && host.bytes().all(|byte| is_allowed(byte) || byte == b'.');
            is_name && port.parse::<u16>().is_ok() || address.parse::<SocketAddr>().is_ok()
        };
        let invalid = self.addresses.iter().find(|it| !is_valid(it));
        invalid.map_or(Ok(()), |it| Err(Refusal(format!("{it:.300} is not of the form HOST:PORT"))))
    }
}

impl RegionMap {
    /// Returns the next version; `None` if the edits change nothing.
    pub fn edited(&self, edits: &[Edit]) -> Result<Option<Self>, Refusal> {
        let mut next = self.clone();
        for edit in edits {
            next.apply(edit)?;
        }
        next.add_journals();
        next.replace_lost_homes();
        next.cancel_conversions();
        next.deleted.retain(|_, pending| !pending.is_empty());
        let is_addition =
            |it: &Edit| matches!(it, Edit::Replicate(..) | Edit::Redefine(..) | Edit::AddRule(..));
        if edits.iter().any(is_addition) && next.bytes_max() > MAP_BYTES_MAX {
            let limit = "about 600 topics and collections, or 4,000 partitions";
            return Err(Refusal(format!("the map of the regions is full: it holds {limit}")));
        }
        Ok((next != *self).then(|| Self { version: self.version.saturating_add(1), ..next }))
    }

    /// Whether the topics that are being created at the same time may not fit any more.
    #[must_use]
    pub fn is_nearly_full(&self) -> bool {
        self.bytes_max() > MAP_BYTES_MAX - MAP_BYTES_MAX / 16
    }

    /// Returns the size that failovers can give the encoded map. Their traces so far do not count.
    fn bytes_max(&self) -> usize {
        let (mut bare, mut room) = (self.clone(), 0);
        for (_, stream) in bare.homed_mut() {
            (stream.gaps, stream.opening, stream.after, stream.lacking) = Default::default();
            room += STREAM_ROOM_BYTES + PARTITION_ROOM_BYTES * stream.partitions() as usize;
        }
        super::encode(&bare).len() + room
    }

    fn apply(&mut self, edit: &Edit) -> Result<(), Refusal> {
        match edit {
            Edit::Add(region) => self.add(region)?,
            Edit::Remove(id) => self.remove(*id),
            Edit::SetLost(id, is_lost) => {
                self.regions.entry(*id).and_modify(|region| region.is_lost = *is_lost);
                if !is_lost {
                    self.cancel_failover(*id);
                }
            }
            Edit::Replicate(name, stream) => self.replicate(name, stream)?,
            Edit::Unreplicate(id) => self.streams.retain(|_, stream| stream.id != *id),
            Edit::Redefine(id, home, definition) => {
                if let Some(stream) = self.stream_mut(*id).filter(|it| it.home == *home) {
                    stream.definition = definition.clone();
                }
            }
            Edit::AddRule(pattern, rule) => self.add_rule(pattern, rule)?,
            Edit::RemoveRule(pattern) => _ = self.rules.remove(pattern),
            Edit::Delete(id) => {
                if self.streams.extract_if(.., |_, stream| stream.id == *id).count() > 0 {
                    self.deleted.insert(*id, self.regions.keys().copied().collect());
                }
            }
            Edit::Deleted(id, region) => _ = self.deleted.get_mut(id).map(|it| it.remove(region)),
            Edit::SetMode(id, mode, policy) => self.set_mode(*id, *mode, policy)?,
            Edit::Convert(id, epoch, ends) => self.convert(*id, *epoch, ends),
            Edit::Copied(id, region, stage) => self.note_copied(*id, *region, *stage),
            Edit::Lacks(id, region) => _ = self.stream_mut(*id).map(|it| it.lack_in([*region])),
            Edit::Drop(owner, region) => self.drop_reader(*owner, *region),
            Edit::Rejoin(id) => self.journals.values_mut().for_each(|it| _ = it.dropped.remove(id)),
            Edit::Move(group, to) => self.move_group(group, *to)?,
            Edit::Open(takeover) => self.open(takeover),
            Edit::ArchiveGaps(id, epoch) => {
                let stream = self.stream_mut(*id).filter(|it| it.epoch == *epoch);
                for gaps in stream.into_iter().flat_map(|it| it.gaps.values_mut()) {
                    gaps.drain(..gaps.len().saturating_sub(1));
                }
            }
            Edit::Resign(id) => self.begin_failover(*id),
            Edit::Close(epoch, takeover) => self.close(*epoch, takeover),
            Edit::Reverted(id, tenure) => {
                let is_due = self.must_revert(*id) && self.tenure(*id) == *tenure;
                if let Some(journal) = self.journals.get_mut(id).filter(|_| is_due) {
                    journal.voided.clear();
                    journal.tenure += 1;
                }
            }
        }
        Ok(())
    }

    pub(super) fn stream_mut(&mut self, id: u64) -> Option<&mut Stream> {
        self.streams.values_mut().find(|stream| stream.id == id)
    }

    /// Returns the streams whose writes travel in a journal.
    pub(super) fn homed_mut(&mut self) -> impl Iterator<Item = (&String, &mut Stream)> {
        let all = self.streams.iter_mut();
        all.filter(|(name, it)| it.mode != Mode::Active && journal_owner(name).is_none())
    }

    /// Gives each region a journal. The copies of a release that had none are then incomplete.
    fn add_journals(&mut self) {
        let (had_none, regions) = (self.journals.is_empty(), self.regions.clone());
        for id in regions.keys() {
            self.journals.entry(*id).or_default();
            self.streams.entry(journal_name(*id)).or_insert_with(|| Stream::journal(self.id, *id));
        }
        for (_, stream) in self.homed_mut().filter(|_| had_none) {
            stream.cancel_move();
            stream.lack_in(regions.keys().copied());
        }
    }

    fn remove(&mut self, id: RegionId) {
        if self.regions.remove(&id).is_none() {
            return;
        }
        self.streams.values_mut().for_each(|stream| _ = stream.lacking.remove(&id));
        self.journals.values_mut().for_each(|journal| _ = journal.dropped.remove(&id));
        self.deleted.values_mut().for_each(|pending| _ = pending.remove(&id));
        if self.regions.is_empty() {
            *self = Self { id: self.id, version: self.version, ..Self::default() };
        }
    }

    fn note_copied(&mut self, id: u64, region: RegionId, stage: Lack) {
        let is_dropped = self.journals.values().any(|it| it.dropped.contains(&region));
        let is_current = |it: &&mut Stream| it.lacking.get(&region) == Some(&stage) && !is_dropped;
        if let Some(stream) = self.stream_mut(id).filter(is_current) {
            match stage {
                Lack::Copying => stream.lacking.insert(region, Lack::Joining),
                Lack::Joining => stream.lacking.remove(&region),
            };
        }
    }

    fn drop_reader(&mut self, owner: RegionId, region: RegionId) {
        let is_member = self.regions.contains_key(&region);
        if let Some(journal) = self.journals.get_mut(&owner).filter(|_| is_member) {
            journal.dropped.insert(region);
            self.homed_mut().for_each(|(_, stream)| stream.lack_in([region]));
        }
    }

    /// Adds a pattern. The streams that it covers join it, if they have its home.
    fn add_rule(&mut self, pattern: &str, rule: &Rule) -> Result<(), Refusal> {
        let home = self.rules.get(pattern).map_or(rule.home, |known| known.home);
        self.rules.insert(pattern.to_owned(), Rule { home, ..rule.clone() });
        let covers = |name: &str| self.rule_for(name).is_some_and(|(it, _)| it == pattern);
        let leaders = self.topics().filter(|(name, it)| it.follows.is_none() && covers(name));
        for leader in Vec::from_iter(leaders.map(|(name, _)| name.clone())) {
            if !self.streams[&leader].is_open_in(home) && rule.mode != Mode::Active {
                let home = self.name_of(home);
                return Err(Refusal(format!("{leader} is replicated, but its home is not {home}")));
            }
            for (name, stream) in &mut self.streams {
                if stream.group(name) == leader {
                    stream.follows = Some(pattern.to_owned());
                }
            }
        }
        Ok(())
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
            stream.add_lanes(name, [id])?;
        }
        self.homed_mut().for_each(|(_, stream)| stream.lack_in([id]));
        Ok(())
    }

    fn replicate(&mut self, name: &str, new: &Stream) -> Result<(), Refusal> {
        match self.streams.get(name) {
            Some(known) if known.id == new.id => return Ok(()),
            Some(_) => return Err(Refusal(format!("{name} is already replicated"))),
            None => {}
        }
        let mut stream = new.clone();
        if let Some(key) = &new.follows {
            let member = self.group(key).next().map(|(_, it)| (it.home, it.moving_from));
            let home = member.or(self.rules.get(key).map(|rule| (rule.home, None)));
            if home != Some((new.home, None)) {
                // Its proposer tries again, with the home of that time.
                return Ok(());
            }
        }
        stream.add_lanes(name, self.regions.keys().copied().filter(|id| *id != new.origin))?;
        if stream.author().is_some() {
            let is_dropped =
                |id: &RegionId| self.journals.values().any(|it| it.dropped.contains(id));
            let has_history = stream.opening.starts.is_empty();
            stream.lack_in(self.regions.keys().copied().filter(|id| has_history || is_dropped(id)));
        }
        self.streams.insert(name.to_owned(), stream);
        Ok(())
    }
}

impl Stream {
    /// Makes these regions copy the history, except for the one that has written it.
    fn lack_in(&mut self, regions: impl IntoIterator<Item = RegionId>) {
        let author = self.author();
        let others = regions.into_iter().filter(|id| Some(*id) != author);
        self.lacking.extend(others.map(|id| (id, Lack::Copying)));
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
