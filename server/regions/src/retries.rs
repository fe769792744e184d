//! Withdraws the conflicts of skipped records that their producer has sent again.
//!
//! A lost home can have batches that it has never acknowledged. Their producer retries them at the
//! next home, before or after they become conflicts. So a region that has skipped batches looks for
//! them in the rest of its own log. If a later failover skips the retry too, the same region makes
//! that a conflict.

use crate::{
    conflicts::is_retriable,
    messages::{Result, unavailable},
    worker::Worker,
};
use bytes::Bytes;
use millpond_batch::Header;
use millpond_log::producers::WINDOW;
use millpond_runtime::{Offset, Rt};
use std::{collections::BTreeMap, time::Duration};

/// The pause between two reads at the end of the log.
const POLL: Duration = Duration::from_millis(100);

/// The skipped batches that each producer may still have in flight, in the order of the log.
type InFlight = BTreeMap<i64, Vec<Header>>;

impl Worker {
    /// Reads the log until no producer can retry a skipped batch, or retention has deleted them
    /// all.
    pub(crate) async fn withdraw_retried(&self) {
        let mut skipped = self.persist(async || self.last_skipped().await).await;
        let offsets = skipped.values().flatten().map(|batch| Offset(batch.base_offset));
        let Some((first, last)) = offsets.clone().min().zip(offsets.max()) else { return };
        let mut cursor = self.load_cursor(self.role.me).await;
        while !skipped.is_empty()
            && let Some(state) = self.partition.state().ok().filter(|it| it.start_offset <= last)
        {
            let new = cursor.next.max(first)..state.high_watermark;
            let mut check = async |batch: &Bytes| self.check_retry(&mut skipped, batch).await;
            self.persist(async || self.for_each_batch(new.clone(), &mut check).await).await;
            cursor.next = new.end;
            self.save_cursor(self.role.me, &mut cursor).await;
            self.core.rt.sleep(POLL).await;
        }
    }

    /// Returns the last batches that each producer has in the gaps, from each home.
    async fn last_skipped(&self) -> Result<InFlight> {
        let (mut all, end) = (InFlight::new(), self.partition.state()?.high_watermark);
        let mut add = async |batch: &Bytes| {
            let batch = Header::parse(batch).map_err(unavailable)?;
            if is_retriable(&batch) {
                let last = all.entry(self.role.producer_of(&batch)).or_default();
                let oldest = last.len().checked_sub(WINDOW);
                if let Some(oldest) = oldest.filter(|at| last[*at].producer_id == batch.producer_id)
                {
                    last.remove(oldest);
                }
                last.push(batch);
            }
            Ok(())
        };
        for gap in &self.role.gaps {
            self.for_each_batch(Offset(gap.start)..end.min(Offset(gap.end)), &mut add).await?;
        }
        Ok(all)
    }

    /// Withdraws the skipped batches that `batch` repeats, and forgets those that it has overtaken.
    async fn check_retry(&self, skipped: &mut InFlight, batch: &Bytes) -> Result<()> {
        let new = Header::parse(batch).map_err(unavailable)?;
        let producer = self.role.producer_of(&new);
        let Some(all) = skipped.get_mut(&producer).filter(|_| is_retriable(&new)) else {
            return Ok(());
        };
        let place = |it: &Header| (it.producer_epoch, it.base_sequence);
        // Each home appends under another producer id.
        let is_earlier =
            |old: &Header| old.base_offset < new.base_offset && old.producer_id != new.producer_id;
        let content = |it: &Header| (place(it), it.count, it.base_timestamp);
        for old in all.iter().filter(|old| is_earlier(old) && content(old) == content(&new)) {
            self.regions.withdraw_unreplicated(&self.role, old).await?;
        }
        all.retain(|old| !is_earlier(old) || place(old) > place(&new));
        if all.is_empty() {
            skipped.remove(&producer);
        }
        Ok(())
    }
}
