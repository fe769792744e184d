//! Copies the committed offsets of replicated topics, so that a group can continue in any region.
//!
//! The agent reads `__consumer_offsets` of the other regions. An offset that cannot be taken over
//! yet waits in memory; a new agent reads the compacted logs from their start.

use crate::{
    Regions,
    messages::{Call, GroupPage, GroupPosition, Result, unavailable},
};
use millpond_batch::{DecompressLimits, records};
use millpond_coordinator::CommittedOffset;
use millpond_metadata::catalog::{OFFSETS, regions::RegionId};
use millpond_partition::failure::not_owner;
use millpond_router::concurrent::try_join_all;
use millpond_runtime::{Offset, Rt, rt::timeout};
use millpond_wire::messages::Position;
use std::{cell::RefCell, collections::BTreeMap, convert::Infallible, time::Duration};

/// The pause between two rounds, and the time for one read.
const INTERVAL: Duration = Duration::from_millis(200);
const READ_TIMEOUT: Duration = Duration::from_secs(2);
const READ_BYTES: usize = 1 << 20;
/// The offsets of one commit. With the largest metadata they still fit into a batch.
const IMPORTED_MAX: usize = 100;

/// What the agent has read.
#[derive(Default)]
struct Reader {
    /// The ids of the streams at the time. Offsets of other topics were left out.
    streams: Vec<u64>,
    /// For each region, the next offset in each of its partitions.
    next: BTreeMap<RegionId, Vec<Offset>>,
    /// By group, topic and partition: the latest commit that is not dealt with.
    waiting: BTreeMap<String, BTreeMap<(String, u32), GroupPosition>>,
}

impl Reader {
    fn add(&mut self, region: RegionId, number: usize, page: GroupPage) {
        let next = self.next.entry(region).or_default();
        next.resize(page.partitions.min(u16::MAX.into()) as usize, Offset(0));
        next.get_mut(number).into_iter().for_each(|next| *next = page.next);
        for new in page.positions {
            let of_group = self.waiting.entry(new.group.clone()).or_default();
            let key = (new.topic.clone(), new.partition);
            // This is the order in which the coordinators decide.
            let rank = |it: &GroupPosition| (it.committed_ms, it.offset);
            if of_group.get(&key).is_none_or(|old| rank(old) <= rank(&new)) {
                of_group.insert(key, new);
            }
        }
    }
}

impl Regions {
    /// Takes over the other regions' offsets whenever this core is the agent. Never returns.
    pub(crate) async fn follow_groups(&self) {
        let reader = RefCell::default();
        let round = async || {
            self.read_groups(&reader).await;
            self.import_groups(&reader).await
        };
        self.duty("copy committed offsets", INTERVAL, round).await;
    }

    async fn read_groups(&self, reader: &RefCell<Reader>) {
        let (version, streams) = {
            let catalog = self.core.catalog.borrow();
            let map = &catalog.regions().map;
            (map.version, Vec::from_iter(map.streams.values().map(|stream| stream.id)))
        };
        if reader.borrow().streams != streams {
            reader.replace(Reader { streams, ..Reader::default() });
        }
        let (now, mut reads) = (self.core.rt.mono(), Vec::new());
        for region in self.other_regions() {
            let next = reader.borrow().next.get(&region).cloned().unwrap_or(vec![Offset(0)]);
            if self.contacts.get(region).is_reachable(now) {
                reads.extend(next.into_iter().enumerate().map(|at| (region, at)));
            }
        }
        let read = async |(region, (number, from)): (RegionId, (usize, Offset))| {
            let call = Call::ReadOffsets { number: number as u32, from, version };
            // The next round repeats a read that fails.
            if let Ok(Ok(reply)) =
                timeout(&self.core.rt, READ_TIMEOUT, self.call_region(region, call)).await
                && let Ok(page) = reply.decode()
            {
                reader.borrow_mut().add(region, number, page);
            }
            Ok::<_, Infallible>(())
        };
        let Ok(_) = try_join_all(&self.core.rt, reads.into_iter().map(read)).await;
    }

    async fn import_groups(&self, reader: &RefCell<Reader>) -> Result<()> {
        let groups = Vec::from_iter(reader.borrow().waiting.keys().cloned());
        let import = async |group: String| {
            let all = Vec::from_iter(reader.borrow().waiting[&group].values().cloned());
            let mut is_done = true;
            for some in all.chunks(IMPORTED_MAX) {
                let reply = self.call_here(Call::ImportOffsets(group.clone(), some.to_vec())).await;
                is_done &= reply.and_then(|reply| reply.decode()).unwrap_or(false);
            }
            if is_done {
                reader.borrow_mut().waiting.remove(&group);
            }
            Ok(())
        };
        try_join_all(&self.core.rt, groups.into_iter().map(import)).await.map(drop)
    }

    /// Reads the offsets of replicated topics from a partition that this core leads.
    pub(crate) async fn read_group_page(
        &self,
        number: u32,
        from: Offset,
        version: u64,
    ) -> Result<GroupPage> {
        let route = self.core.route(OFFSETS).ok_or_else(|| not_owner(None))?;
        let here = route.partitions.get(number as usize).and_then(|place| place.here.as_ref());
        let partition = here.ok_or_else(|| not_owner(None))?;
        if self.core.catalog.borrow().regions().map.version < version {
            return Err(unavailable("the region has an older map"));
        }
        let from = from.max(partition.state()?.start_offset);
        let read = partition.read(from, READ_BYTES, false, false).await?;
        let mut positions = Vec::new();
        for batch in &read.batches {
            for record in records(batch, DecompressLimits::default()).map_err(unavailable)? {
                let record = record.map_err(unavailable)?;
                let key = record.key.unwrap_or_default();
                let found = CommittedOffset::read(&key, record.value.as_deref());
                let found =
                    found.filter(|(_, topic_id)| self.core.catalog.is_replicated(*topic_id));
                positions.extend(found.map(|(offset, _)| GroupPosition::from(offset)));
            }
            self.core.rt.yield_if_needed().await;
        }
        Ok(GroupPage { partitions: route.partitions.len() as u32, next: read.next, positions })
    }
}

impl From<CommittedOffset> for GroupPosition {
    fn from(CommittedOffset { group, position, committed_ms }: CommittedOffset) -> Self {
        let Position { topic, partition, offset, metadata, .. } = position;
        Self { group, topic, partition, offset, metadata, committed_ms }
    }
}

impl From<GroupPosition> for CommittedOffset {
    fn from(from: GroupPosition) -> Self {
        let GroupPosition { group, topic, partition, offset, metadata, committed_ms } = from;
        let position = Position { topic, partition, offset, metadata, leader_epoch: None };
        Self { group, position, committed_ms }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn higher_offset_wins_among_commits_of_one_millisecond() {
        let position = |offset| GroupPosition {
            group: "g".into(),
            topic: "t".into(),
            partition: 0,
            offset,
            metadata: String::new(),
            committed_ms: 5,
        };
        let (mut reader, positions) = (Reader::default(), vec![position(9), position(3)]);
        reader.add(1, 0, GroupPage { partitions: 1, next: Offset(2), positions });
        assert_eq!(reader.waiting["g"][&("t".into(), 0)].offset, 9);
    }
}
