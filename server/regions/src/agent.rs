//! The duties of a region as a whole. They fall to the *agent*: core 0 of the catalog's leader.
//!
//! Each duty compares the region map with what it finds, and keeps no state that another agent
//! would need. Each has a loop of its own, so a slow one never delays a failover.

use crate::{
    Regions,
    messages::{Progress, Result},
};
use futures_lite::future::{or, zip};
use millpond_metadata::catalog::{
    META_GROUP, Topic,
    regions::{Definition, Edit, Mode, RegionId, RegionMap, Stream},
};
use millpond_node::meta::Change;
use millpond_runtime::{Rt, rt::timeout};
use std::time::Duration;

/// Intervals of the duties that writes wait for, and of the others.
const URGENT: Duration = Duration::from_millis(50);
const ROUTINE: Duration = Duration::from_millis(500);
/// How long the leaders of a topic's partitions may take to report their progress.
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(1);

impl Regions {
    pub(crate) fn is_agent(&self) -> bool {
        self.core.partition(META_GROUP).is_some_and(|meta| meta.serves().is_ok())
    }

    /// Performs the duties whenever this core is the agent. Never returns.
    pub(crate) async fn run_agent(&self) {
        let mut copied = None;
        let homes = or(
            self.duty("detect lost regions", URGENT, async || self.judge_regions().await),
            self.duty("complete moves", URGENT, async || self.open_homes().await),
        );
        let topics = or(
            self.duty("create copies", URGENT, async || self.update_copies(&mut copied).await),
            self.duty("publish definitions", ROUTINE, async || self.publish().await),
        );
        zip(or(homes, topics), self.follow_groups()).await;
    }

    /// Repeats a duty while this core is the agent.
    pub(crate) async fn duty(
        &self,
        name: &str,
        pause: Duration,
        mut step: impl AsyncFnMut() -> Result<()>,
    ) {
        loop {
            self.core.rt.sleep(pause).await;
            if self.is_agent()
                && let Err(failure) = Box::pin(step()).await
            {
                tracing::debug!(duty = name, failure.message, "a duty of the region failed");
            }
        }
    }

    /// Returns the streams that `wanted` accepts.
    fn streams_where(&self, wanted: impl Fn(&Stream) -> bool) -> Vec<(String, Stream)> {
        let catalog = self.core.catalog.borrow();
        let streams = catalog.regions().map.streams.iter().filter(|(_, stream)| wanted(stream));
        streams.map(|(name, stream)| (name.clone(), stream.clone())).collect()
    }

    /// Marks a region as lost once a majority suspects it, and as back once it responds here and no
    /// majority suspects it.
    async fn judge_regions(&self) -> Result<()> {
        let now = self.core.rt.mono();
        let verdict = |map: &RegionMap, id| {
            let is_lost = self.contacts.accusers(id, now) >= map.majority();
            let is_news = is_lost == map.is_live(id);
            let is_certain = is_lost || self.contacts.get(id).is_reachable(now);
            (is_news && is_certain).then(|| (id, map.name_of(id), is_lost))
        };
        let found = self
            .other_regions()
            .into_iter()
            .find_map(|id| verdict(&self.core.catalog.borrow().regions().map, id));
        let Some((id, region, is_lost)) = found.filter(|_| self.core.home.has_lease(&self.core))
        else {
            return Ok(());
        };
        self.agree(&[Edit::SetLost(id, is_lost)], &[]).await?;
        if is_lost {
            tracing::warn!(region, "region is lost; its homes move");
        } else {
            tracing::info!(region, "region is back");
        }
        Ok(())
    }

    /// Ends the moves to this region whose partitions have all caught up.
    async fn open_homes(&self) -> Result<()> {
        let (me, mut edits) = (self.core.this_region(), Vec::new());
        let moving = self.streams_where(|it| Some(it.home) == me && it.moving_from.is_some());
        for (name, stream) in &moving {
            let is_current = |it: &&Progress| it.revision == stream.revision();
            let all = self.progress_or_none(name, stream).await;
            let ends = Vec::from_iter(all.iter().filter(is_current).filter_map(|it| it.takeover));
            if ends.len() == stream.partitions() as usize {
                let cut = (0..).zip(ends).filter(|(_, it)| !it.is_complete);
                let cuts = cut.map(|(number, it)| (number, it.end.0)).collect();
                edits.push(Edit::Open { stream: stream.id, epoch: stream.epoch, cuts });
            }
        }
        if !edits.is_empty() {
            self.agree(&edits, &[]).await?;
            tracing::info!(topics = edits.len(), "this region has become the home of topics");
        }
        Ok(())
    }

    /// Returns the progress of all partitions of a topic, or of none.
    async fn progress_or_none(&self, name: &str, stream: &Stream) -> Vec<Progress> {
        let all =
            timeout(&self.core.rt, PROGRESS_TIMEOUT, self.progress_of_all(name, stream)).await;
        all.ok().and_then(Result::ok).unwrap_or_default()
    }

    /// Creates and updates this region's copies, unless that was done for this state of the catalog.
    async fn update_copies(&self, done_for: &mut Option<u64>) -> Result<()> {
        let version = self.core.catalog.version();
        if *done_for == Some(version) {
            return Ok(());
        }
        let mut result = Ok(());
        for (name, _) in self.streams_where(|_| true) {
            // The status reports a plan that fails.
            if self.core.catalog.borrow().plan_copy(&name, 0, 1).is_ok_and(|plan| plan.changes()) {
                result = result.and(self.core.change(Change::Copy(name)).await.map(drop));
            }
            self.core.rt.yield_if_needed().await;
        }
        result.inspect(|()| *done_for = Some(version))
    }

    /// Publishes what has changed about the topics of this home: their definitions, whether a
    /// majority has their history, and which regions have caught up since a failover.
    async fn publish(&self) -> Result<()> {
        let (me, regions, mut edits) =
            (self.core.this_region(), self.other_regions().len() + 1, Vec::new());
        for (name, stream) in
            self.streams_where(|it| Some(it.home) == me && it.moving_from.is_none())
        {
            if self.was_split(&name) {
                edits.push(Edit::Unreplicate(stream.id));
                continue;
            }
            let local = self.local_definition(&name).filter(|it| *it != stream.definition);
            edits.extend(local.map(|local| Edit::Redefine(stream.id, stream.home, local)));
            if !stream.is_seeded && self.has_seeded(&name, &stream, regions).await {
                edits.push(Edit::Seeded(stream.id, regions));
            }
            if stream
                .unsettled
                .iter()
                .any(|id| self.contacts.get(*id).is_reachable(self.core.rt.mono()))
            {
                let all = self.progress_or_none(&name, &stream).await;
                let is_settled = |id: &&RegionId| {
                    let agrees =
                        |it: &Progress| it.revision == stream.revision() && it.settled.contains(id);
                    !all.is_empty() && all.iter().all(agrees)
                };
                let settled = stream.unsettled.iter().filter(is_settled);
                edits.extend(settled.map(|id| Edit::Settled(stream.id, stream.epoch, *id)));
            }
        }
        if edits.is_empty() { Ok(()) } else { self.agree(&edits, &[]).await }
    }

    /// Whether a collection has had a handover. Other regions cannot read its later shards.
    pub(crate) fn was_split(&self, name: &str) -> bool {
        let catalog = self.core.catalog.borrow();
        catalog.topic(name).and_then(Topic::shards).is_some_and(|map| map.changed_at() > 0)
    }

    fn local_definition(&self, name: &str) -> Option<Definition> {
        let catalog = self.core.catalog.borrow();
        let topic = catalog.topic(name)?;
        Some(Definition::of(topic, catalog.stream_of(topic)?.definition.partitions))
    }

    async fn has_seeded(&self, name: &str, stream: &Stream, regions: usize) -> bool {
        if stream.mode == Mode::Active {
            return true;
        }
        let all = self.progress_or_none(name, stream).await;
        !all.is_empty() && all.iter().all(|it| it.current_peers as usize >= regions / 2)
    }
}
