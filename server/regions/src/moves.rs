//! The agent's part in moves of homes: it opens those that come to this region, once that has
//! applied all that their former home has left.

use crate::{
    Regions,
    logs::CALL_TIMEOUT,
    messages::{Address, PartitionCall, Progress, Result, unavailable, within},
};
use millpond_metadata::catalog::regions::{
    Edit, Opening, RegionId, Stream, Takeover, journal_name,
};
use millpond_router::concurrent::try_join_all;
use millpond_runtime::{Nanos, Offset, Rt};
use std::{collections::BTreeSet, time::Duration};

/// For how long a partition without a leader may stop the journal before its region fails over.
/// Elections and restarts are shorter.
const STALLED_MAX: Duration = Duration::from_secs(10);

impl Regions {
    /// Ends the failovers whose heir this region is.
    pub(crate) async fn close_journals(&self) -> Result<()> {
        let me = self.core.this_region();
        let inherited = {
            let catalog = self.core.catalog.borrow();
            let (map, owners) = (&catalog.regions().map, catalog.regions().map.journals.keys());
            let journals =
                owners.filter_map(|id| Some((*id, map.streams.get(&journal_name(*id))?)));
            let inherited =
                journals.filter(|(_, it)| Some(it.home) == me && it.moving_from.is_some());
            Vec::from_iter(inherited.map(|(id, journal)| (id, journal.clone())))
        };
        for (former, journal) in inherited {
            let progress =
                within(&self.core.rt, CALL_TIMEOUT, self.progress_at(self.journal_of(former)?))
                    .await?;
            let Some(end) = progress.drained.filter(|_| progress.revision == journal.revision())
            else {
                continue;
            };
            let voided = self
                .streams_where(|it| self.core.catalog.borrow().regions().map.is_voided(former, it));
            let takeover = self.take_over(former, end, &voided).await?;
            self.agree(&[Edit::Close(journal.epoch, takeover)], &[]).await?;
            tracing::warn!(
                from = self.name_of(former),
                topics = voided.len(),
                "this region has taken over in a failover"
            );
        }
        Ok(())
    }

    /// Ends the switchovers to this region.
    pub(crate) async fn open_homes(&self) -> Result<()> {
        let me = self.core.this_region();
        let moving = self.streams_where(|it| {
            let is_planned =
                |former| !self.core.catalog.borrow().regions().map.is_voided(former, it);
            Some(it.home) == me && it.moving_from.is_some_and(is_planned)
        });
        let mut result = Ok(());
        for former in BTreeSet::from_iter(moving.iter().filter_map(|(_, it)| it.moving_from)) {
            let streams = moving.iter().filter(|(_, it)| it.moving_from == Some(former));
            result = result.and(self.open_from(former, streams.cloned().collect()).await);
        }
        result
    }

    async fn open_from(&self, former: RegionId, mut streams: Vec<(String, Stream)>) -> Result<()> {
        let tenure = self.core.catalog.borrow().regions().map.tenure(former);
        // All partitions refuse writes at this version of the map, so the cut has the last.
        let cut =
            within(&self.core.rt, CALL_TIMEOUT, self.request_cut(former, tenure, true)).await?;
        let busy = streams.iter().filter(|(_, it)| cut.open.contains(&it.id));
        let busy = Vec::from_iter(busy.map(|(name, it)| it.group(name).to_owned()));
        streams.retain(|(name, it)| !busy.iter().any(|group| group == it.group(name)));
        if !streams.is_empty() {
            let takeover = self.take_over(former, cut.end, &streams).await?;
            self.agree(&[Edit::Open(takeover)], &[]).await?;
            tracing::info!(topics = streams.len(), "this region has become the home of topics");
        }
        Ok(())
    }

    /// Waits until the journals of all former homes are applied for good, and returns the result.
    async fn take_over(
        &self,
        former: RegionId,
        end: Offset,
        streams: &[(String, Stream)],
    ) -> Result<Takeover> {
        let earlier =
            streams.iter().flat_map(|(_, it)| &it.after).map(|(id, end)| (*id, Offset(*end)));
        for (region, end) in BTreeSet::from_iter(earlier.chain([(former, end)])) {
            self.await_applied(region, end, true).await?;
        }
        let opening = async |(name, stream): &(String, Stream)| {
            let starts = self.ends_in(stream.home, name, stream).await?;
            Result::<_>::Ok((stream.id, Opening { epoch: stream.epoch, starts }))
        };
        let streams = within(
            &self.core.rt,
            CALL_TIMEOUT,
            try_join_all(&self.core.rt, streams.iter().map(opening)),
        )
        .await?;
        Ok(Takeover { former, applied: end.0, streams })
    }

    /// Returns the ends of the partitions of a stream in a region that has reached its revision.
    pub(crate) async fn ends_in(
        &self,
        region: RegionId,
        name: &str,
        stream: &Stream,
    ) -> Result<Vec<u64>> {
        let end_of = async |address: Address| {
            let (revision, end): (u64, Offset) =
                self.call_region(region, address.call(PartitionCall::End)).await?.decode()?;
            let behind = || unavailable("a partition is at another step of the move");
            (revision == stream.revision()).then_some(end.0).ok_or_else(behind)
        };
        try_join_all(&self.core.rt, Address::all(name, stream).map(end_of)).await
    }

    /// Fails this region over if a partition has had no leader for long, while all others are well.
    /// `since` has the first and the last time at which its own journal has not responded.
    pub(crate) async fn resign_if_stalled(&self, since: &mut Option<(Nanos, Nanos)>) -> Result<()> {
        let me = self.core.this_region().ok_or_else(|| unavailable("this region was removed"))?;
        let leaderless = async |region| {
            let call =
                self.call_region(region, self.journal_of(region)?.call(PartitionCall::Progress));
            let progress: Progress =
                within(&self.core.rt, STALLED_MAX / 10, call).await?.decode()?;
            Result::<_>::Ok(Duration::from_millis(progress.leaderless_ms))
        };
        if self.other_regions().len() < 2 || self.streams_where(|it| it.is_open_in(me)).is_empty() {
            return Ok(());
        }
        let (stalled, now) = (leaderless(me).await, self.core.rt.mono());
        // An agent that has paused knows nothing of the time in between.
        let first = since
            .filter(|(_, last)| now - last < STALLED_MAX.as_nanos() as u64 / 4)
            .map_or(now, |it| it.0);
        *since = stalled.is_err().then_some((first, now));
        if stalled.unwrap_or(Duration::from_nanos(now - first)) < STALLED_MAX {
            return Ok(());
        }
        for region in self.live_regions() {
            if !leaderless(region).await?.is_zero() {
                return Ok(());
            }
        }
        tracing::warn!(
            "a partition has had no leader for ten seconds; the homes of this region move"
        );
        self.agree(&[Edit::Resign(me)], &[]).await
    }
}
