//! Copies a partition of a plain topic, batch by batch and at the same offsets.
//!
//! Only one region ever writes an offset, so a copy can continue from any region that has the
//! records. Offsets that a copy does not get are taken by empty batches.

use crate::{
    messages::{Result, unavailable, unpack},
    worker::Worker,
};
use bytes::{Bytes, BytesMut};
use futures_lite::future::zip;
use millpond_batch::{Header, check, strip_producer};
use millpond_log::DiskUse;
use millpond_metadata::catalog::regions::{Mode, RegionId};
use millpond_partition::{CAPACITY_WAIT, empty_batch};
use millpond_runtime::{Offset, Rt};

impl Worker {
    /// Plays the role of a plain topic's partition. Returns once nothing is left to do in it.
    pub(crate) async fn run_topic(&self) {
        self.persist(async || self.pass_gaps().await).await;
        zip(self.copy_or_open(), self.withdraw_retried()).await;
    }

    async fn copy_or_open(&self) {
        if let Some(former) = self.former_home() {
            let drain =
                async |source| while !self.persist(async || self.copy(source).await).await {};
            return self.take_over(former, drain).await;
        }
        if self.role.writes() {
            return self.partition.regional.set_ready(self.term);
        }
        loop {
            self.persist(async || self.copy(self.source()?).await).await;
        }
    }

    /// Returns the region to copy from: the writer, or any other while that is unreachable.
    fn source(&self) -> Result<RegionId> {
        let (now, peers) = (self.core.rt.mono(), self.role.peers.iter().copied());
        let reachable =
            Vec::from_iter(peers.filter(|id| self.regions.contacts.get(*id).is_reachable(now)));
        let any = || reachable.get((self.core.rt.rand() as usize).checked_rem(reachable.len())?);
        let writer = self.role.writer.filter(|writer| reachable.contains(writer));
        writer.or_else(|| any().copied()).ok_or_else(|| unavailable("no other region is reachable"))
    }

    /// Copies one page. Returns whether it was the last of a takeover.
    async fn copy(&self, source: RegionId) -> Result<bool> {
        let (from, is_takeover) = (self.pass_gaps().await?, self.former_home().is_some());
        let (page, _memory) = self.pull(source, from, is_takeover).await?;
        for batch in unpack::<Vec<Bytes>>(&page.packed)? {
            let base = Offset(check(&batch).map_err(unavailable)?.base_offset);
            self.append_at(base, Some(BytesMut::from(&batch[..]))).await?;
        }
        self.append_at(page.next, None).await?;
        let start = page.start.min(self.committed_end().await?);
        // Records that are deleted in the region that writes them are deleted everywhere.
        if self.role.writer == Some(source) && start > self.partition.state()?.start_offset {
            self.partition.log.expire(self.partition.group, start).map_err(unavailable)?;
        }
        Ok(page.is_last)
    }

    /// Moves the end of the log out of a gap, after recording what it has there as conflicts.
    /// Returns the end, which is committed.
    async fn pass_gaps(&self) -> Result<Offset> {
        loop {
            let end = self.committed_end().await?;
            let Some(gap) = self.role.next_gap(end).filter(|gap| gap.contains(&end)) else {
                return Ok(end);
            };
            if self.partition.has_open_transaction() {
                return Err(unavailable("a transaction is still open"));
            }
            let record =
                async |batch: &Bytes| self.regions.record_unreplicated(&self.role, batch).await;
            self.for_each_batch(gap.start..end, record).await?;
            self.append_at(gap.end, None).await?;
        }
    }

    /// Extends the log to `base`, and appends a batch there. The log may be longer without a batch.
    async fn append_at(&self, base: Offset, mut batch: Option<BytesMut>) -> Result<()> {
        let partition = &self.partition;
        loop {
            self.core.rt.yield_if_needed().await;
            if !partition.log.admits() {
                partition.log.wait_turn(CAPACITY_WAIT).await;
            }
            self.check_current()?;
            let next = match base.0.checked_sub(partition.state()?.end_offset.0) {
                // Only a takeover reads from several regions at once.
                None if batch.is_some() && self.former_home().is_none() => {
                    return Err(unavailable(format_args!("the copy already has offset {base}")));
                }
                None => None,
                Some(0) => batch.take(),
                Some(missing) => Some(empty_batch(missing)),
            };
            let Some(next) = next else { return Ok(()) };
            self.append_copy(next)?;
        }
    }

    /// Appends a batch. It keeps its producer if this region can become the home and then continue
    /// the sequence. Transactions belong to the region that took the batch.
    fn append_copy(&self, mut batch: BytesMut) -> Result<()> {
        let (partition, now_ms) = (&self.partition, self.core.record_ms());
        let mut header = Header::parse(&batch).map_err(unavailable)?;
        let keeps_producer = self.role.mode != Mode::Active
            && !header.is_transactional()
            && partition.log.adopt_sequence(partition.group, &header);
        if !keeps_producer {
            strip_producer(&mut batch);
            header = Header::parse(&batch).map_err(unavailable)?;
        }
        partition.append_unchanged(batch, header, now_ms, DiskUse::Normal)?;
        Ok(())
    }
}
