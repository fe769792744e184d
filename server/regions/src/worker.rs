//! What the task of one replicated partition works with. It lives for one role and one term.

use crate::{
    Regions,
    messages::{Address, Page, PartitionCall, Pull, Reply, Result, unavailable},
    state::State,
};
use bytes::Bytes;
use millpond_batch::Header;
use millpond_log::{Aborted, ReadLimits};
use millpond_metadata::catalog::regions::RegionId;
use millpond_node::Core;
use millpond_partition::{Partition, regional::Role};
use millpond_runtime::{Offset, Rt};
use std::{ops::Range, rc::Rc, time::Duration};
use tokio::sync::Notify;

/// Bounds of the pause after a failure.
const PAUSE_MIN: Duration = Duration::from_millis(20);
const PAUSE_MAX: Duration = Duration::from_millis(250);
/// How long failures last before they are reported. Elections and moves are shorter.
pub(crate) const PROBLEM_AFTER: Duration = Duration::from_secs(5);
/// Size of a read of the partition's own log.
const READ_BYTES: usize = 256 << 10;

/// The leader of a replicated partition.
#[derive(Clone)]
pub(crate) struct Worker {
    pub(crate) core: Rc<Core>,
    pub(crate) regions: Regions,
    pub(crate) partition: Rc<Partition>,
    pub(crate) role: Rc<Role>,
    pub(crate) state: Rc<State>,
}

impl Worker {
    pub(crate) fn new(regions: &Regions, partition: Rc<Partition>, state: Rc<State>) -> Self {
        let (core, role) = (Rc::clone(&regions.core), Rc::clone(&state.role));
        Self { core, regions: regions.clone(), partition, role, state }
    }

    pub(crate) fn is_current(&self) -> bool {
        self.partition.regional.has_role(&self.role)
            && self.partition.serves().is_ok_and(|term| term == self.state.term)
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

    /// Fails unless another region is at the same step of a move.
    pub(crate) fn check_revision(&self, revision: u64) -> Result<()> {
        let differs = || unavailable("the regions are at different steps of a move of the home");
        (revision == self.role.revision).then_some(()).ok_or_else(differs)
    }

    /// Returns the address of the partition in any region.
    pub(crate) fn address(&self) -> Address {
        let Role { ref topic, stream, number, .. } = *self.role;
        Address { topic: topic.clone(), stream, number }
    }

    /// Repeats a step until it succeeds. A lasting failure is logged, and shown in the status.
    pub(crate) async fn persist<T>(&self, mut step: impl AsyncFnMut() -> Result<T>) -> T {
        let mut retries = Retries::default();
        loop {
            match step().await {
                Ok(value) => return value,
                Err(failure) => retries.pause(self, failure.message).await,
            }
        }
    }

    /// Reads a page of another region's log. The reply holds its memory.
    pub(crate) async fn pull(&self, source: RegionId, pull: Pull) -> Result<(Page, Reply)> {
        self.check_current()?;
        let (revision, problem) = (self.role.revision, self.partition.regional.problem());
        let call = self.address().call(PartitionCall::Pull(Pull { revision, problem, ..pull }));
        let reply = self.regions.call_region(source, call).await?;
        Ok((reply.decode()?, reply))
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

    /// Waits until the high watermark advances.
    pub(crate) async fn grown(&self) {
        let grown = Rc::new(Notify::new());
        self.partition.wait_on(&grown);
        grown.notified().await;
    }
}

/// The failures of one step so far.
#[derive(Default)]
struct Retries {
    paused: Duration,
    since: Option<u64>,
    problem: Option<Rc<String>>,
}

impl Retries {
    async fn pause(&mut self, worker: &Worker, failure: String) {
        let (rt, Role { topic, number, .. }) = (&worker.core.rt, &*worker.role);
        tracing::debug!(topic, partition = number, failure, "a step of the replication failed");
        let now = rt.mono();
        let lasted = Duration::from_nanos(now - *self.since.get_or_insert(now));
        if lasted >= PROBLEM_AFTER && self.problem.as_deref() != Some(&failure) {
            if self.problem.is_none() {
                tracing::warn!(
                    topic,
                    partition = number,
                    failure,
                    "replication between regions is failing"
                );
            }
            self.problem = Some(worker.partition.regional.report_problem(failure));
        }
        self.paused = (2 * self.paused).clamp(PAUSE_MIN, PAUSE_MAX);
        rt.sleep(self.paused).await;
    }
}

/// Whether a batch has records that a `read_committed` consumer receives.
pub(crate) fn is_visible(batch: &Bytes, aborted: &[Aborted]) -> bool {
    Header::parse(batch).is_ok_and(|header| {
        let is_aborted = aborted.iter().any(|it| it.contains(&header));
        header.count > 0 && !header.is_control() && !is_aborted
    })
}
