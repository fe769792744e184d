//! The agent's part in changing the mode of a collection to or from active.
//!
//! No region writes to it meanwhile. Once all have the same documents, its home proposes the new
//! mode, with the ends of their logs: the new way of replication begins there.

use crate::{
    Regions,
    logs::CALL_TIMEOUT,
    messages::{Result, unavailable, within},
};
use millpond_metadata::catalog::regions::{Edit, Ends, RegionId, Stream};

impl Regions {
    /// Ends the changes of mode of this region's homes, all in one version of the map.
    pub(crate) async fn convert_streams(&self) -> Result<()> {
        let Some(me) = self.core.this_region() else { return Ok(()) };
        let mut edits = Vec::new();
        for (name, stream) in self.streams_where(|it| it.home == me && it.next_mode.is_some()) {
            let ends = within(&self.core.rt, CALL_TIMEOUT, self.final_ends(me, &name, &stream));
            edits.push(Edit::Convert(stream.id, stream.epoch, ends.await?));
        }
        if edits.is_empty() { Ok(()) } else { self.agree(&edits, &[]).await }
    }

    /// Returns the ends of the logs of all regions, if each has all changes of the others.
    async fn final_ends(&self, me: RegionId, name: &str, stream: &Stream) -> Result<Ends> {
        let regions = Vec::from_iter(self.other_regions().into_iter().chain([me]));
        let read_ends = async || {
            let mut ends = Ends::new();
            for region in &regions {
                ends.insert(*region, self.ends_in(*region, name, stream).await?);
            }
            Result::<_>::Ok(ends)
        };
        // If a region is lost, the map cancels the change.
        if stream.author().is_some() {
            self.await_followers().await?;
            return read_ends().await;
        }
        let (ends, behind) = (read_ends().await?, || unavailable("the regions are still merging"));
        for (region, ends) in &ends {
            let all = self.progress_in(*region, name, stream).await?;
            if all.iter().zip(ends).any(|(progress, end)| progress.received.0 < *end) {
                return Err(behind());
            }
        }
        // A merge may have added records, which the others then lack.
        (read_ends().await? == ends).then_some(ends).ok_or_else(behind)
    }
}
