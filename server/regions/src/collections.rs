//! Merges the logs that a shard in active mode has in the other regions.
//!
//! Each change comes from its author. Only while that is unreachable do the others pass on their
//! copies, from a position before which this region had the changes of all authors.

use crate::{
    messages::{Page, Pull, Result, unavailable, unpack},
    worker::Worker,
};
use millpond_bson::Document;
use millpond_metadata::catalog::regions::RegionId;
use millpond_router::concurrent::try_join_all;
use millpond_runtime::{Nanos, Offset, Rt};
use millpond_shard::{ErrorKind, shipping::Shipped};
use millpond_shard_engine::merge::merge;
use std::{cell::RefCell, collections::BTreeMap, convert::Infallible, time::Duration};

/// Interval at which a shard looks whether a region is reachable again.
const REACHABLE_POLL: Duration = Duration::from_millis(100);

/// For each region: a time at which it had written nothing that the shard lacks.
type CaughtUp = RefCell<BTreeMap<RegionId, Nanos>>;

impl Worker {
    /// Merges the logs of all other regions. Never returns, unless there is none.
    pub(crate) async fn follow_shards(&self) {
        let caught_up = CaughtUp::default();
        let follow = async |source: &RegionId| {
            self.follow(*source, &caught_up).await;
            Ok::<_, Infallible>(())
        };
        let Ok(_) = try_join_all(&self.core.rt, self.role.peers.iter().map(follow)).await;
    }

    async fn follow(&self, source: RegionId, caught_up: &CaughtUp) {
        let rt = &self.core.rt;
        let is_reachable = |id: &RegionId| self.regions.contacts.get(*id).is_reachable(rt.mono());
        let mut complete = self.load_cursor(source).await;
        complete.next = complete.next.max(self.merged_end(source).unwrap_or_default());
        let (mut next, mut candidate, mut omitted) = (complete.next, None, Vec::new());
        loop {
            // The status reports a region that is unreachable once, and not for each shard.
            while !is_reachable(&source) {
                rt.sleep(REACHABLE_POLL).await;
            }
            let others = self.role.peers.iter().copied().filter(|id| *id != source);
            let direct = Vec::from_iter(others.filter(is_reachable));
            if omitted.iter().any(|author| !direct.contains(author)) {
                (next, candidate) = (complete.next, None);
            }
            omitted.clone_from(&direct);
            let (pull, sent) = (
                Pull { from: next, direct, complete: complete.next, ..Pull::default() },
                rt.mono(),
            );
            let attempt = async || match is_reachable(&source) {
                true => self.merge_page(source, pull.clone()).await.map(Some),
                false => Ok(None),
            };
            let Some(page) = self.persist(attempt).await else { continue };
            next = page.next;
            caught_up.borrow_mut().extend(page.is_last.then_some((source, sent)));
            let (end, read_at) = *candidate.get_or_insert((next, rt.mono()));
            if omitted.iter().all(|author| caught_up.borrow().get(author) >= Some(&read_at)) {
                (complete.next, candidate) = (end, Some((next, rt.mono())));
            }
            self.save_cursor(source, &mut complete).await;
        }
    }

    /// Returns how much of a region's log this one had when the collection became active.
    fn merged_end(&self, source: RegionId) -> Option<Offset> {
        let catalog = self.core.catalog.borrow();
        let merged = &catalog.regions().map.streams.get(&self.role.topic)?.merged;
        let ends = merged.get(&source).filter(|_| merged.contains_key(&self.role.me))?;
        ends.get(self.role.number as usize).copied().map(Offset)
    }

    async fn merge_page(&self, source: RegionId, pull: Pull) -> Result<Page> {
        let (page, _memory) = self.pull(source, pull).await?;
        let changes: Vec<Shipped> = unpack(&page.packed)?;
        if !changes.is_empty() {
            let policy = self.partition.regional.policy();
            let record = async |id: &Document, conflict, refusal| {
                let recorded =
                    self.regions.record_conflict(&self.role, &policy, id, conflict, refusal).await;
                recorded.map_err(|failure| ErrorKind::Unavailable(failure.message))
            };
            let shard = self.core.shards.begin(&*self.core, self.partition.group).await;
            let shard = shard.map_err(unavailable)?;
            Box::pin(merge(&shard, &self.role, changes, record)).await.map_err(unavailable)?;
        }
        self.check_current().map(|()| page)
    }
}
