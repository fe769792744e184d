//! What the task of one replicated partition works with. It lives for one role and one term.

use crate::{
    Regions,
    messages::{Address, Page, PartitionCall, Pull, Reply, Result, unavailable},
    source::is_visible,
};
use bytes::Bytes;
use millpond_log::ReadLimits;
use millpond_metadata::catalog::regions::RegionId;
use millpond_node::Core;
use millpond_partition::{
    Partition,
    regional::{FormerHome, Role, Takeover},
};
use millpond_router::concurrent::run_until_true;
use millpond_runtime::{Offset, Rt, Term};
use std::{cell::RefCell, collections::BTreeSet, ops::Range, rc::Rc, time::Duration};

/// Bounds of the pause after a failure.
const PAUSE_MIN: Duration = Duration::from_millis(20);
const PAUSE_MAX: Duration = Duration::from_millis(250);
/// How long failures last before they are reported. Elections and moves are shorter.
const PROBLEM_AFTER: Duration = Duration::from_secs(5);
/// Size of a read of the partition's own log.
const READ_BYTES: usize = 256 << 10;

/// The leader of a replicated partition.
pub(crate) struct Worker {
    pub(crate) core: Rc<Core>,
    pub(crate) regions: Regions,
    pub(crate) partition: Rc<Partition>,
    pub(crate) role: Rc<Role>,
    pub(crate) term: Term,
}

impl Worker {
    pub(crate) fn is_current(&self) -> bool {
        self.partition.regional.has_role(&self.role)
            && self.partition.serves().is_ok_and(|term| term == self.term)
    }

    /// Fails once the role or the term has ended. No await may separate this from an append or a
    /// confirmation: a new home relies on what this region has reported.
    pub(crate) fn check_current(&self) -> Result<()> {
        if self.is_current() {
            Ok(())
        } else {
            Err(unavailable("its leader or its home has moved"))
        }
    }

    /// Repeats a step until it succeeds. A lasting failure is logged, and shown in the status.
    pub(crate) async fn persist<T>(&self, mut step: impl AsyncFnMut() -> Result<T>) -> T {
        let (rt, Role { topic, number, .. }) = (&self.core.rt, &*self.role);
        let (mut pause, mut since, mut problem) = (PAUSE_MIN, None, None);
        loop {
            let failure = match step().await {
                Ok(value) => return value,
                Err(failure) => failure.message,
            };
            let now = rt.mono();
            let lasted = Duration::from_nanos(now - *since.get_or_insert(now));
            if lasted >= PROBLEM_AFTER && problem.is_none() {
                tracing::warn!(
                    topic,
                    partition = number,
                    failure,
                    "replication from another region is failing"
                );
                problem = Some(self.partition.regional.report_problem(failure));
            }
            rt.sleep(pause).await;
            pause = PAUSE_MAX.min(2 * pause);
        }
    }

    /// Reads a page of another region's log. The reply holds its memory. With `is_takeover`, the
    /// page shows whether the region has further writes of earlier homes.
    pub(crate) async fn pull(
        &self,
        source: RegionId,
        from: Offset,
        is_takeover: bool,
    ) -> Result<(Page, Reply)> {
        self.check_current()?;
        let Role { topic, stream, number, .. } = Role::clone(&self.role);
        let (revision, problem) = (self.role.revision, self.partition.regional.problem());
        let pull = PartitionCall::Pull(Pull { revision, from, is_takeover, problem });
        let reply = self.regions.call_region(source, Address { topic, stream, number }.call(pull));
        let reply = reply.await?;
        Ok((reply.decode()?, reply))
    }

    /// The region that this one takes over from, if it is the new home.
    pub(crate) fn former_home(&self) -> Option<FormerHome> {
        self.role.former_home.filter(|_| self.role.writer == Some(self.role.me))
    }

    /// Catches up as the new home: on the former home or, if that is lost, on a majority of the
    /// regions. `drain` returns once this log has all of one region's.
    pub(crate) async fn take_over(&self, former: FormerHome, drain: impl AsyncFn(RegionId)) {
        let drained = RefCell::new(BTreeSet::from([self.role.me]));
        let is_complete = || drained.borrow().contains(&former.region);
        let suffices = || {
            is_complete()
                || !former.is_awaited && drained.borrow().len() > self.role.peers_of_majority()
        };
        let drain_until_enough = async |source: &RegionId| {
            drain(*source).await;
            drained.borrow_mut().insert(*source);
            suffices()
        };
        if !suffices() {
            run_until_true(&self.core.rt, self.role.peers.iter().map(drain_until_enough)).await;
        }
        let end = self.persist(async || self.committed_end().await).await;
        if self.is_current() && suffices() {
            self.partition.regional.set_takeover(Takeover { end, is_complete: is_complete() });
        }
    }

    /// Visits the batches with records in a committed part of the log, also those that a gap hides.
    pub(crate) async fn for_each_batch(
        &self,
        offsets: Range<Offset>,
        mut visit: impl AsyncFnMut(&Bytes) -> Result<()>,
    ) -> Result<()> {
        let (log, group) = (&self.partition.log, self.partition.group);
        let mut next = offsets.start.max(self.partition.state()?.start_offset);
        while next < offsets.end {
            let limits = ReadLimits { bytes_max: READ_BYTES, end: offsets.end };
            let read = log.read(group, next, limits).await.map_err(unavailable)?;
            if read.next <= next {
                return Err(unavailable("its log returned no records"));
            }
            let aborted = log.aborted(group, next, read.next);
            for batch in read.batches.iter().filter(|it| is_visible(it, &aborted)) {
                visit(batch).await?;
            }
            next = read.next;
            self.core.rt.yield_if_needed().await;
        }
        Ok(())
    }

    /// Waits until all that the log has is committed, and returns its end.
    pub(crate) async fn committed_end(&self) -> Result<Offset> {
        let end = self.partition.state()?.end_offset;
        self.partition.wait_high_watermark(end).await?;
        self.check_current().map(|()| end)
    }
}
