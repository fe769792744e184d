//! Copies a partition of a plain topic, batch by batch and at the same offsets.
//!
//! Only one region ever writes an offset, so a copy can continue from any region that has the
//! records. Offsets that a copy does not get are taken by empty batches. The copy of a topic with a
//! home also has the open transactions and the markers.

use crate::{
    messages::{Piece, Pull, Reply, Result, unavailable, unpack},
    worker::Worker,
};
use bytes::BytesMut;
use millpond_batch::{Header, Marker, Producer, check, stamp_producer, strip_producer};
use millpond_coordinator::Part;
use millpond_log::DiskUse;
use millpond_metadata::catalog::regions::{Lack, Mode, RegionId};
use millpond_partition::{CAPACITY_WAIT, Partition, empty_batch};
use millpond_runtime::{Offset, Rt};

impl Worker {
    /// Copies the lane of another region. Never returns.
    pub(crate) async fn follow_lane(&self) {
        let copy = async || {
            let source = self.source()?;
            let (piece, _, _memory) = self.pull_piece(source, Pull::default()).await?;
            self.extend(&piece).await?;
            // Records that are deleted in the region that writes them are deleted everywhere.
            if self.role.writer == Some(source) {
                self.committed_end().await?;
                self.expire(piece.start)?;
            }
            Ok(())
        };
        loop {
            self.persist(&copy).await;
        }
    }

    /// Returns the region to copy from: the writer, or any other while that is unreachable.
    pub(crate) fn source(&self) -> Result<RegionId> {
        let (now, peers) = (self.core.rt.mono(), self.role.peers.iter().copied());
        let reachable =
            Vec::from_iter(peers.filter(|id| self.regions.contacts.get(*id).is_reachable(now)));
        let any = || reachable.get((self.core.rt.rand() as usize).checked_rem(reachable.len())?);
        let writer = self.role.writer.filter(|writer| reachable.contains(writer));
        writer.or_else(|| any().copied()).ok_or_else(|| unavailable("no other region is reachable"))
    }

    /// Pulls what follows the end of the log. Also returns
    /// [`Page::committed`](crate::messages::Page).
    pub(crate) async fn pull_piece(
        &self,
        source: RegionId,
        pull: Pull,
    ) -> Result<(Piece, Offset, Reply)> {
        self.pass_gaps().await?;
        let from = self.committed_end().await?;
        let (page, reply) = self.pull(source, Pull { from, ..pull }).await?;
        let piece =
            Piece { from, next: page.next, batches: unpack(&page.packed)?, start: page.start };
        Ok((piece, page.committed, reply))
    }

    /// Applies a piece that the journal of a home has brought.
    pub(crate) async fn copy(&self, piece: &Piece) -> Result<()> {
        if self.role.writes() {
            return Ok(());
        }
        self.pass_gaps().await?;
        if piece.from > self.partition.state()?.end_offset {
            let behind = || unavailable(format_args!("{} is copying its history", self.role.topic));
            return (self.role.lack == Some(Lack::Copying)).then_some(()).ok_or_else(behind);
        }
        self.extend(piece).await?;
        self.committed_end().await?;
        self.expire(piece.start)
    }

    /// Appends what the log lacks of a piece that begins within it, without waiting for the commit.
    pub(crate) async fn extend(&self, piece: &Piece) -> Result<()> {
        // The markers of the transactions that are open here may be among the deleted records.
        while self.partition.state()?.end_offset < piece.start
            && let Some(marker) = abortion(&self.partition)
        {
            self.check_current()?;
            self.append_copy(marker)?;
        }
        for batch in &piece.batches {
            let header = check(batch).map_err(unavailable)?;
            if header.count > 0 {
                self.append_at(Offset(header.base_offset), Some(BytesMut::from(&batch[..])))
                    .await?;
            }
        }
        self.append_at(piece.next, None).await
    }

    /// Deletes the records before an offset.
    pub(crate) fn expire(&self, start: Offset) -> Result<()> {
        if start <= self.partition.state()?.start_offset {
            return Ok(());
        }
        self.partition.log.expire(self.partition.group, start).map_err(unavailable)
    }

    /// Moves the end of the log out of a gap.
    pub(crate) async fn pass_gaps(&self) -> Result<()> {
        self.append_at(Offset(0), None).await
    }

    /// Aborts the open transactions of a voided log that no coordinator of this region has. An heir
    /// that is lost before it has passed its gap still has those of the home before it.
    pub(crate) async fn abort_inherited(&self) -> Result<()> {
        let (partition, role) = (&self.partition, &self.role);
        if !partition.regional.hides(partition.state()?.end_offset) {
            return Ok(());
        }
        let part = Part { topic: role.topic.as_str().into(), partition: role.number };
        for (id, view) in partition.log.producers(partition.group) {
            self.check_current()?;
            if view.open.is_some() {
                // A coordinator that has the transaction refuses, and ends it itself.
                let _ = self.core.abort_hanging(&part, id as u64, view).await?;
            }
        }
        match partition.has_open_transaction() {
            true => Err(unavailable("a producer's transaction has yet to end")),
            false => Ok(()),
        }
    }

    /// Extends the log to `base`, and appends a batch there unless it is longer. The log never
    /// ends in a gap afterwards: the transactions that are open there are aborted.
    async fn append_at(&self, base: Offset, mut batch: Option<BytesMut>) -> Result<()> {
        let partition = &self.partition;
        loop {
            self.check_current()?;
            let end = partition.state()?.end_offset;
            let gap = self.role.next_gap(end);
            let next = match gap.clone().filter(|gap| gap.contains(&end)) {
                Some(_) if self.role.is_voided => {
                    return Err(unavailable(
                        "the region is reverting what a failover has left behind",
                    ));
                }
                Some(gap) => abortion(partition).unwrap_or_else(|| empty_batch(gap.end.0 - end.0)),
                None if end < base => {
                    empty_batch(gap.map_or(base, |it| base.min(it.start)).0 - end.0)
                }
                None => match batch.take().filter(|_| end == base) {
                    Some(batch) => batch,
                    None => return Ok(()),
                },
            };
            self.append_copy(next)?;
            self.core.rt.yield_if_needed().await;
            if !partition.log.admits() {
                partition.log.wait_turn(CAPACITY_WAIT).await;
            }
        }
    }

    /// Appends a batch. It keeps its producer if this region can become the home and then continue
    /// the sequence.
    fn append_copy(&self, mut batch: BytesMut) -> Result<()> {
        let Partition { log, group, .. } = &*self.partition;
        let header = Header::parse(&batch).map_err(unavailable)?;
        if self.role.mode == Mode::Active || !log.adopt_sequence(*group, &header) {
            let open = log.producer(*group, header.producer_id).filter(|it| it.open.is_some());
            match open.filter(|_| header.is_transactional() && !header.is_control()) {
                // Deleted records have left a hole in the sequence of a transaction.
                Some(view) => {
                    let base_sequence =
                        view.last_sequence.map_or(0, |last| last.wrapping_add(1).max(0));
                    stamp_producer(
                        &mut batch,
                        Producer { id: header.producer_id, epoch: view.epoch, base_sequence },
                    );
                }
                // Without its producer, the batch would count as committed.
                None if header.is_transactional() && self.role.mode != Mode::Active => {}
                None => strip_producer(&mut batch),
            }
        }
        let header = Header::parse(&batch).map_err(unavailable)?;
        self.partition.append_unchanged(batch, header, self.core.record_ms(), DiskUse::Normal)?;
        Ok(())
    }
}

/// Returns a marker that aborts one of the open transactions of a partition.
pub(crate) fn abortion(partition: &Partition) -> Option<BytesMut> {
    let all = partition.has_open_transaction().then(|| partition.log.producers(partition.group))?;
    let (id, view) = all.into_iter().find(|(_, view)| view.open.is_some())?;
    let marker = Marker { commit: false, number: view.ended.saturating_add(1) };
    marker.batch(id, view.epoch, partition.rt().wall_ms()).ok()
}
