//! The duties of a region as a whole. They fall to the *agent*: core 0 of the catalog's leader.
//!
//! Each duty compares the region map with what it finds, and keeps no state that another agent
//! would need. Each has a loop of its own, so a slow one never delays a failover.

use crate::{Regions, access::AccessProgress, messages::Result};
use futures_lite::future::or;
use millpond_metadata::catalog::{
    META_GROUP,
    regions::{Edit, RegionMap, Stream},
};
use millpond_runtime::Rt;
use std::time::Duration;

/// Intervals of the duties that writes wait for, and of the others.
const URGENT: Duration = Duration::from_millis(50);
const ROUTINE: Duration = Duration::from_millis(250);

impl Regions {
    pub(crate) fn is_agent(&self) -> bool {
        self.core.partition(META_GROUP).is_some_and(|meta| meta.serves().is_ok())
    }

    /// Performs the duties whenever this core is the agent. Never returns.
    pub(crate) async fn run_agent(&self) {
        let (mut copied, mut adopted, mut stalled_since) = (None, None, None);
        let homes = or(
            or(
                self.duty("detect lost regions", URGENT, async || self.judge_regions().await),
                self.duty("end failovers", URGENT, async || self.close_journals().await),
            ),
            or(
                self.duty("end switchovers", URGENT, async || self.open_homes().await),
                self.duty("watch the cuts", 2 * ROUTINE, async || {
                    self.resign_if_stalled(&mut stalled_since).await
                }),
            ),
        );
        let topics = or(
            or(
                self.duty("create copies", URGENT, async || self.update_copies(&mut copied).await),
                self.duty("replicate new topics", URGENT, async || {
                    self.adopt_topics(&mut adopted).await
                }),
            ),
            self.duty("publish progress", ROUTINE, async || self.publish().await),
        );
        let mut progress = AccessProgress::default();
        let access = self
            .duty("replicate users", 2 * ROUTINE, async || self.share_access(&mut progress).await);
        let modes = self.duty("change modes", URGENT, async || self.convert_streams().await);
        let gaps = self.duty("archive gaps", 4 * ROUTINE, async || self.archive_gaps().await);
        or(or(homes, topics), or(or(access, modes), gaps)).await;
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

    /// Returns the replicated topics that `wanted` accepts.
    pub(crate) fn streams_where(&self, wanted: impl Fn(&Stream) -> bool) -> Vec<(String, Stream)> {
        let catalog = self.core.catalog.borrow();
        let streams = catalog.regions().map.topics().filter(|(_, stream)| wanted(stream));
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
}
