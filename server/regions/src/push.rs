//! Brings a journal to the other regions.
//!
//! Its owner pushes each piece at once, without waiting for earlier ones. So a cut is on a majority
//! after one round trip. A region pulls only while it cannot reach the owner, or in a failover.

use crate::{
    messages::{PartitionCall, Piece, Pull, Push, Receipt, Result, unavailable, within},
    worker::{PROBLEM_AFTER, Worker},
};
use bytes::Bytes;
use futures_lite::future::or;
use millpond_metadata::catalog::regions::RegionId;
use millpond_router::concurrent::run_until_true;
use millpond_runtime::{Offset, Rt, SchedulingClass, rt::timeout};
use millpond_wire::messages::Failure;
use std::{
    cell::{Cell, RefCell},
    collections::BTreeSet,
    rc::Rc,
    time::Duration,
};

/// Size of one push, and of all that are on their way to one region.
const PUSH_BYTES: usize = 512 << 10;
const WINDOW_BYTES: usize = 16 << 20;
/// What a push counts for besides its batches.
const OVERHEAD_BYTES: usize = 64 << 10;
/// How long a push may take, and how long it waits at its receiver for the one before it.
const PUSH_TIMEOUT: Duration = Duration::from_secs(20);
const ORDER_WAIT: Duration = Duration::from_secs(1);
/// Interval of empty pushes, while the region has not applied all, and when it has.
const BEHIND_POLL: Duration = Duration::from_millis(100);
const IDLE_POLL: Duration = Duration::from_secs(2);

/// The pushes to one region since the last failure.
#[derive(Default)]
struct Window {
    bytes: Cell<usize>,
    failure: Cell<Option<Failure>>,
}

impl Worker {
    /// Returns the offset before which the journal is on a majority, so that no failover voids it.
    pub(crate) fn committed(&self) -> Offset {
        let end = self.partition.state().map(|it| it.high_watermark).unwrap_or_default();
        let needed = self.role.peers_of_majority();
        let is_removed = self.role.former_home.is_none()
            && !self.role.peers.contains(&self.role.home)
            && self.role.home != self.role.me;
        let known = if self.role.writes() {
            let mut held =
                Vec::from_iter(self.state.own.receipts.borrow().values().map(|it| it.held));
            held.sort_unstable_by(|a, b| b.cmp(a));
            needed.checked_sub(1).map_or(end, |last| held.get(last).copied().unwrap_or_default())
        } else if needed <= 1 || is_removed {
            // The region from which this one has it makes the majority, or no heir can miss it.
            end
        } else {
            self.state.committed.get()
        };
        known.max(self.role.gaps.last().map_or(Offset(0), |gap| Offset(gap.end))).min(end)
    }

    /// Sends the region's own journal to another. Never returns.
    pub(crate) async fn push_to(&self, peer: RegionId) {
        let (rt, mut worked_at) = (&self.core.rt, self.core.rt.mono());
        loop {
            let receipt = || self.state.own.receipts.borrow().get(&peer).map(|it| it.held);
            let before = receipt();
            let pushed = match self.regions.contacts.get(peer).is_reachable(rt.mono()) {
                true => self.push_until_failure(peer).await,
                false => Ok(()),
            };
            match pushed {
                Err(failure) if receipt() == before => {
                    tracing::debug!(region = peer, failure.message, "failed to send the journal");
                    let is_lasting = Duration::from_nanos(rt.mono() - worked_at) > PROBLEM_AFTER;
                    self.note_problem_in(peer, is_lasting.then_some(failure.message));
                }
                _ => worked_at = rt.mono(),
            }
            rt.sleep(BEHIND_POLL / 2).await;
        }
    }

    async fn push_until_failure(&self, peer: RegionId) -> Result<()> {
        let (rt, window) = (&self.core.rt, Rc::new(Window::default()));
        let mut next = self.push(peer, Piece::default()).await?;
        let (mut sent_at, mut announced) = (rt.mono(), Offset(0));
        while self.regions.contacts.get(peer).is_reachable(rt.mono()) {
            window.failure.take().map_or(Ok(()), Err)?;
            let (state, committed) = (self.partition.state()?, self.committed());
            let (from, start) = (next.max(state.start_offset), state.start_offset);
            let applied = self.state.own.receipts.borrow().get(&peer).map(|it| it.applied);
            let poll = if applied < Some(state.high_watermark) { BEHIND_POLL } else { IDLE_POLL };
            let left = poll.saturating_sub(Duration::from_nanos(rt.mono() - sent_at));
            let has_news = from < state.high_watermark
                || self.role.peers_of_majority() > 1 && committed > announced;
            if window.bytes.get() >= WINDOW_BYTES || !has_news && !left.is_zero() {
                // The loop looks again in any case.
                let _ =
                    timeout(rt, left.max(BEHIND_POLL / 2), or(self.grown(), self.state.changed()))
                        .await;
                continue;
            }
            let read = self.partition.read_until(from..state.high_watermark, PUSH_BYTES).await?;
            let bytes = OVERHEAD_BYTES + read.batches.iter().map(Bytes::len).sum::<usize>();
            (next, sent_at, announced) = (read.next, rt.mono(), committed);
            window.bytes.update(|all| all + bytes);
            let (this, window) = (self.clone(), Rc::clone(&window));
            rt.spawn("push a journal", SchedulingClass::Serve, async move {
                let pushed =
                    this.push(peer, Piece { from, next, batches: read.batches, start }).await;
                window.bytes.update(|all| all - bytes);
                window.failure.set(window.failure.take().or(pushed.err()));
                this.state.notify();
            });
            rt.yield_if_needed().await;
        }
        Ok(())
    }

    /// Sends a piece, and returns the end that the region has.
    async fn push(&self, peer: RegionId, piece: Piece) -> Result<Offset> {
        let push = Push { revision: self.role.revision, committed: self.committed(), piece };
        let call = self.regions.call_region(peer, self.address().call(PartitionCall::Push(push)));
        let new: Receipt = within(&self.core.rt, PUSH_TIMEOUT, call).await?.decode()?;
        self.note_problem_in(peer, new.problem);
        let mut receipts = self.state.own.receipts.borrow_mut();
        let known = receipts.entry(peer).or_default();
        known.held = known.held.max(new.held);
        known.applied = known.applied.max(new.applied);
        known.saved = known.saved.max(new.saved);
        self.state.notify();
        Ok(new.held)
    }

    /// Executes a push.
    pub(crate) async fn receive(
        &self,
        Push { revision, committed, piece }: Push,
    ) -> Result<Receipt> {
        self.check_revision(revision)?;
        let is_next =
            || self.partition.state().is_ok_and(|it| piece.from <= it.end_offset.max(piece.start));
        within(&self.core.rt, ORDER_WAIT, self.state.until(is_next)).await?;
        self.extend_journal(&piece, committed).await?;
        let (held, copy) = (self.committed_end().await?, &self.state.copy);
        let (applied, saved) = (copy.applied.get(), copy.saved.get());
        Ok(Receipt { held, applied, saved, problem: self.partition.regional.problem() })
    }

    async fn extend_journal(&self, piece: &Piece, committed: Offset) -> Result<()> {
        self.extend(piece).await?;
        self.state.committed.update(|known| known.max(committed));
        self.state.notify();
        self.expire(piece.start.min(self.state.copy.saved.get()))
    }

    /// Copies a page of a journal. Returns the offset after it.
    async fn pull_journal(&self, source: RegionId, until: Option<Offset>) -> Result<Offset> {
        let (piece, committed, _memory) =
            self.pull_piece(source, Pull { until, ..Pull::default() }).await?;
        self.extend_journal(&piece, committed).await.map(|()| piece.next)
    }

    /// Pulls the journal of another region whenever that does not push it. Never returns.
    pub(crate) async fn follow_journal(&self, owner: RegionId) {
        let is_pushed = || {
            self.regions.contacts.get(owner).is_reachable(self.core.rt.mono())
                && self.role.former_home.is_none()
                && !self.core.catalog.borrow().regions().map.must_revert(owner)
        };
        loop {
            let end = self.partition.state().map(|it| it.end_offset).ok();
            let pulled = match self.source() {
                Ok(source) if !is_pushed() => self.pull_journal(source, None).await.ok(),
                _ => None,
            };
            if pulled.is_none() || pulled == end {
                self.core.rt.sleep(BEHIND_POLL).await;
            }
        }
    }

    /// As the heir of a region: gets all of its journal that any majority has had.
    pub(crate) async fn drain_journal(&self, owner: RegionId) {
        let (drained, needed) = (RefCell::new(BTreeSet::new()), self.role.peers_of_majority());
        // The majority that has had a cut may have included regions that are removed since.
        let is_awaited = |id: &RegionId| {
            !self.role.peers.contains(&owner)
                && self.core.catalog.borrow().regions().map.is_live(*id)
        };
        let suffices = || {
            let (drained, mut awaited) =
                (drained.borrow(), self.role.peers.iter().filter(|id| is_awaited(id)));
            drained.len() >= needed && awaited.all(|id| drained.contains(id))
        };
        let drain = async |source: &RegionId| {
            self.persist(async || self.drain(*source).await).await;
            drained.borrow_mut().insert(*source);
            suffices()
        };
        if !suffices() {
            run_until_true(&self.core.rt, self.role.peers.iter().map(drain)).await;
        }
        let end = self.persist(async || self.committed_end().await).await;
        // The next heir must find all that this one applies.
        let has_it =
            |id: &&RegionId| self.partition.regional.receipt(**id).is_some_and(|it| it.end >= end);
        while needed > 1 && self.role.peers.iter().filter(has_it).count() < needed {
            self.core.rt.sleep(BEHIND_POLL / 4).await;
        }
        self.state.committed.set(end);
        self.state.copy.drained.set(Some(end));
        self.state.notify();
    }

    /// Gets what a region has. Its role has ended the pushes, and all it can add comes from here.
    async fn drain(&self, source: RegionId) -> Result<()> {
        if !self.regions.contacts.get(source).is_reachable(self.core.rt.mono()) {
            self.core.rt.sleep(BEHIND_POLL).await;
            return Err(unavailable("the failover waits for a majority of the regions"));
        }
        let reply =
            self.regions.call_region(source, self.address().call(PartitionCall::End)).await?;
        let (revision, end): (u64, Offset) = reply.decode()?;
        self.check_revision(revision)?;
        while self.partition.state()?.end_offset < end {
            self.pull_journal(source, Some(end)).await?;
        }
        Ok(())
    }
}
