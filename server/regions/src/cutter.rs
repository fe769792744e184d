//! Writes the journal of this region: decides when to cut, and how long the cuts are kept.
//!
//! The positions in the logs are those of the last cut. A new leader loads a checkpoint of them,
//! and replays the journal from there. A checkpoint never reaches beyond what a majority has, so
//! after a failover the same steps give the positions at which the heir has continued.

use crate::{
    barrier::{Barrier, Passed},
    collect::Positions,
    journal::{Checkpoint, Reader},
    messages::{Cut, Demand, Result, unavailable},
    state::Ledger,
    worker::Worker,
};
use futures_lite::future::or;
use millpond_log::DiskUse;
use millpond_metadata::catalog::regions::{Edit, RegionId};
use millpond_runtime::{Nanos, Offset, Rt, rt::timeout};
use std::{cell::RefCell, time::Duration};

/// Interval at which the cutter looks at the logs, although none has reported a change.
const IDLE: Duration = Duration::from_secs(1);
/// By how much the time between two cuts exceeds that for which the first has held commits back:
/// usually, and while a write waits for the second.
const REST_FACTOR: u64 = 9;
const AWAITED_REST_FACTOR: u64 = 1;
/// The longest rest. It bounds what a failover turns into conflicts.
const REST_MAX: Duration = Duration::from_millis(150);
/// The usual size up to which the journal is kept for a region that is lost or stuck.
const BYTES_MAX: u64 = 8 << 30;
/// Interval at which a checkpoint is saved, and the journal is trimmed.
const UPKEEP: Duration = Duration::from_secs(2);

impl Worker {
    /// Returns the positions of the last cut that is complete, and that no gap hides.
    pub(crate) async fn load_positions(&self) -> Result<Positions> {
        let (from, checkpoint): (Offset, Option<Checkpoint>) =
            self.load_checkpoint().await?.unwrap_or_default();
        let (mut positions, end) = (Positions::default(), self.committed_end().await?);
        let (checkpoint, mut ledger) = (checkpoint.unwrap_or_default(), Ledger::default());
        ledger.add(from, self.core.rt.mono(), checkpoint.backlog.iter().copied().collect());
        positions.apply(checkpoint);
        let (mut cuts, mut parts) = (Reader::new(self, from), Reader::new(self, from));
        while let Some(cut) = cuts.next_cut(end).await? {
            while let Some(part) = parts.next_part(&cut, end).await? {
                if let Some(moved) = part.moved {
                    positions.apply(moved);
                    ledger.add(cut.end, self.core.rt.mono(), part.counts.into_iter().collect());
                }
            }
        }
        self.state.own.ledger.replace(ledger);
        self.state.own.is_loaded.set(true);
        Ok(positions)
    }

    /// Cuts whenever that is due. Never returns.
    pub(crate) async fn run_cutter(&self) {
        let positions = self.persist(async || self.load_positions().await).await;
        let end = self.persist(async || self.committed_end().await).await;
        let latest = RefCell::new((end, positions));
        let cut = async {
            let mut barrier = Barrier::default();
            loop {
                self.await_turn(&barrier).await;
                self.persist(async || Box::pin(self.cut(&mut barrier, &latest)).await).await;
            }
        };
        or(cut, Box::pin(self.keep_up(&latest))).await
    }

    async fn await_turn(&self, barrier: &Barrier) {
        let (own, rt) = (&self.state.own, &self.core.rt);
        let left =
            |factor| Duration::from_nanos(barrier.rested_at(factor).saturating_sub(rt.mono()));
        // Each wait may as well end by its time.
        let _ =
            timeout(rt, IDLE, self.state.until(|| own.is_due.get() || own.is_awaited.get())).await;
        let _ =
            timeout(rt, left(REST_FACTOR).min(REST_MAX), self.state.until(|| own.is_awaited.get()))
                .await;
        if !left(AWAITED_REST_FACTOR).is_zero() {
            rt.sleep(left(AWAITED_REST_FACTOR)).await;
        }
    }

    /// Makes one attempt. `latest` has the end of the last cut, and its positions.
    async fn cut(
        &self,
        barrier: &mut Barrier,
        latest: &RefCell<(Offset, Positions)>,
    ) -> Result<()> {
        let own = &self.state.own;
        let moved_by =
            |passed: &Passed| latest.borrow().1.moved_by(&self.core.catalog.borrow(), passed);
        if !(own.is_due.get() || own.is_awaited.get()) {
            let glanced = barrier.glance(&self.regions).await;
            own.leaderless_since.set(barrier.leaderless_since);
            if moved_by(&glanced?).is_none() {
                return Ok(());
            }
        }
        let begin = || {
            own.begun.update(|count| count + 1);
            own.is_awaited.set(false);
            own.is_due.set(false);
        };
        let written = async {
            let passed = barrier.pass(&self.regions, begin).await;
            own.leaderless_since.set(barrier.leaderless_since);
            let passed = passed?;
            if let Some(moved) = moved_by(&passed) {
                let positions = latest.borrow().1.clone();
                let counts = self.write_cut(&positions, &passed, moved.clone()).await?;
                let (end, latest) = (self.partition.state()?.end_offset, &mut *latest.borrow_mut());
                latest.0 = end;
                latest.1.apply(moved);
                own.ledger.borrow_mut().add(end, self.core.rt.mono(), counts);
            }
            Result::<_>::Ok(passed)
        };
        // A caller may be waiting for the attempt that has failed.
        let passed = written.await.inspect_err(|_| own.is_due.set(true))?;
        let open = passed.logs.iter().filter(|log| passed.marks[&log.group].has_open_transaction);
        let open = open.filter_map(|log| Some(log.member()?.address.stream)).collect();
        own.last.replace((
            own.begun.get(),
            Cut { end: latest.borrow().0, version: passed.version, open },
        ));
        self.state.notify();
        Ok(())
    }

    /// Waits for a cut that begins after the call.
    pub(crate) async fn await_cut(&self, demand: Demand) -> Result<Cut> {
        let (own, me) = (&self.state.own, self.role.me);
        let is_owner = self.role.writes() && !self.role.is_voided;
        if !is_owner || self.core.catalog.borrow().regions().map.tenure(me) != demand.tenure {
            return Err(unavailable("this region is failing over"));
        }
        let cut = loop {
            let earlier = own.begun.get();
            own.is_awaited.set(true);
            self.state.notify();
            self.state.until(|| own.last.borrow().0 > earlier).await?;
            let cut = own.last.borrow().1.clone();
            if cut.version >= demand.version {
                break cut;
            }
            self.core.rt.sleep(Duration::from_millis(10)).await;
        };
        self.partition.wait_high_watermark(cut.end).await?;
        if demand.majority {
            self.state.until(|| self.committed() >= cut.end).await?;
        }
        self.check_current().map(|()| cut)
    }

    /// Saves checkpoints, and trims what no region needs. Never returns.
    async fn keep_up(&self, latest: &RefCell<(Offset, Positions)>) {
        let (mut saved, mut candidate) = (Offset(0), None::<(Offset, Checkpoint)>);
        loop {
            self.core.rt.sleep(UPKEEP).await;
            // Of two regions, neither fails over to the other and returns.
            let safe = if self.role.peers.len() < 2 { Offset(u64::MAX) } else { self.committed() };
            if let Some((end, checkpoint)) = candidate.take_if(|(end, _)| *end <= safe)
                && self.partition.wait_high_watermark(end).await.is_ok()
                && self.save_checkpoint(end, &(end, Some(checkpoint))).await.is_ok()
            {
                saved = end;
            }
            if candidate.is_none() && latest.borrow().0 > saved {
                let (end, positions) = &mut *latest.borrow_mut();
                let (checkpoint, backlog) = (
                    positions.checkpoint(&self.core.catalog.borrow()),
                    self.state.own.ledger.borrow().totals(),
                );
                candidate = Some((*end, Checkpoint { backlog, ..checkpoint }));
            }
            if let Err(failure) = self.trim(saved).await {
                tracing::debug!(failure = failure.message, "failed to trim the region's journal");
            }
        }
    }

    async fn trim(&self, saved: Offset) -> Result<()> {
        let (log, me) = (&self.partition.log, self.role.me);
        let (readers, lost): (Vec<RegionId>, Vec<RegionId>) = {
            let catalog = self.core.catalog.borrow();
            let (map, peers) = (&catalog.regions().map, self.role.peers.iter());
            let is_kept =
                |id: &&RegionId| map.journals.get(&me).is_none_or(|it| !it.dropped.contains(id));
            let readers = peers.filter(is_kept).copied();
            (readers.clone().collect(), readers.filter(|id| !map.is_live(*id)).collect())
        };
        let receipt =
            |id: &RegionId| self.state.own.receipts.borrow().get(id).cloned().unwrap_or_default();
        let applied = self.role.peers.iter().map(|id| receipt(id).applied).min();
        self.state.own.ledger.borrow_mut().release(applied.unwrap_or(Offset(u64::MAX)));
        let (start, state) = (
            readers.iter().map(|id| receipt(id).saved).fold(saved, Offset::min),
            self.partition.state()?,
        );
        if start > state.start_offset {
            return log.expire(self.partition.group, start).map_err(unavailable);
        }
        let is_large = state.bytes > self.core.config.region_journal_bytes_max.unwrap_or(BYTES_MAX);
        let is_disk_low =
            !log.has_capacity_for(DiskUse::Normal) && log.has_capacity_for(DiskUse::Reserve);
        let is_last =
            |id: &&RegionId| receipt(id).saved <= state.start_offset && saved > state.start_offset;
        let is_dropped = |id: &&RegionId| match lost.contains(id) {
            true => is_large || is_disk_low,
            // A region that responds, but keeps failing to apply the journal.
            false => {
                is_large
                    && lost.is_empty()
                    && is_last(id)
                    && self.partition.regional.foreign_problem(self.core.rt.mono()).is_some()
            }
        };
        let lost = Vec::from_iter(readers.iter().filter(is_dropped).copied());
        if !lost.is_empty() {
            tracing::warn!(
                "the journal is too large to keep for regions that lag; they will copy the topics"
            );
            self.regions
                .agree(&Vec::from_iter(lost.iter().map(|id| Edit::Drop(me, *id))), &[])
                .await?;
        }
        Ok(())
    }

    /// For how long a partition without a leader has prevented cuts.
    pub(crate) fn leaderless(&self) -> Nanos {
        self.state.own.leaderless_since.get().map_or(0, |since| self.core.rt.mono() - since)
    }
}
