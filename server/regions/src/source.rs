//! Reads a page of a log for another region. Only committed records leave a region.

use crate::{
    logs::changes_in,
    messages::{Page, Pull, Reply, Result, pack},
    worker::{Worker, is_visible},
};
use futures_lite::future::or;
use millpond_log::ReadOut;
use millpond_metadata::catalog::regions::{Mode, RegionId};
use millpond_runtime::{Rt, rt::timeout};
use millpond_shard::{proto, shipping::Shipped};
use std::time::Duration;

/// Size at which a page ends. One page of a partition is in flight at a time.
const PAGE_BYTES: usize = 2 << 20;
/// How long a pull waits for records.
const WAIT: Duration = Duration::from_secs(2);

impl Worker {
    /// Responds to a pull of the region `to`.
    pub(crate) async fn serve_pull(&self, to: RegionId, pull: Pull) -> Result<Reply> {
        let (core, partition, role) = (&self.core, &self.partition, &self.role);
        self.check_revision(pull.revision)?;
        let (state, from) = (partition.state()?, pull.from);
        let (end, now) = (state.high_watermark, core.rt.mono());
        partition.regional.note_receipt(to, from.min(end), end, now);
        self.state.complete.borrow_mut().insert(to, pull.complete);
        self.note_problem_in(to, pull.problem);
        if pull.until.is_none() && from >= end {
            // An empty page follows a timeout. A change of the mode waits for the next pull.
            let wait = if role.is_converting { WAIT / 40 } else { WAIT };
            let _ =
                timeout(&core.rt, wait, or(self.grown(), partition.regional.await_end(role))).await;
            partition.regional.note_growth(to, partition.state()?.high_watermark, core.rt.mono());
        }
        let mut permit = self.regions.contacts.pages.take(PAGE_BYTES).await;
        let state = partition.state()?;
        let (start, until) =
            (from.max(state.start_offset), pull.until.unwrap_or(state.high_watermark));
        let mut read = ReadOut { batches: Vec::new(), next: start };
        if start < until {
            read = partition.read_until(start..until, PAGE_BYTES).await?;
        }
        self.check_current()?;
        let body = if role.is_collection {
            let mut changes = changes_in(&core.rt, &read.batches, from..read.next).await?;
            let is_known = |id: RegionId| id == to || pull.direct.contains(&id);
            let all = changes.drain(..).filter_map(|(_, it)| Shipped::of(it, role.stream, role.me));
            proto::encode(&Vec::from_iter(all.filter(|it| !is_known(it.source.author))))
        } else if role.mode == Mode::Active {
            let aborted = partition.log.aborted(partition.group, start, read.next);
            proto::encode(&Vec::from_iter(
                read.batches.into_iter().filter(|it| is_visible(it, &aborted)),
            ))
        } else {
            proto::encode(&read.batches)
        };
        let (packed, next) = (pack(&core.rt, body).await?, read.next);
        let (is_last, committed) = (next >= end, self.state.committed.get());
        let body =
            proto::encode(&Page { packed, start: state.start_offset, next, is_last, committed });
        self.regions.contacts.pages.shrink(&mut permit, body.len().min(PAGE_BYTES));
        Ok(Reply { body, permit: Some(permit) })
    }

    /// Notes why the copy of another region does not follow.
    pub(crate) fn note_problem_in(&self, region: RegionId, problem: Option<String>) {
        if let Some(problem) = problem {
            let name = self.core.catalog.borrow().regions().map.name_of(region);
            let problem = format!("in {name}: {problem:.500}");
            self.partition.regional.note_foreign_problem(problem, self.core.rt.mono());
        }
    }
}
