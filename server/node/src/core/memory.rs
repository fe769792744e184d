//! The memory pools of a core.

use millpond_log::Log;
use millpond_resources::{MemoryPlan, Pool, RequestPools};
use millpond_runtime::{Rt, Runtime, SchedulingClass};
use std::{cell::Cell, rc::Rc};

/// Memory for in-flight requests, divided according to a [`MemoryPlan`].
#[derive(Debug)]
pub struct Memory {
    plan: MemoryPlan,
    has_documents: Cell<bool>,
    forwarding: Pool,
    fetch_responses: Rc<Pool>,
    requests: RequestPools,
}

impl Memory {
    pub(super) fn new(plan: MemoryPlan) -> Self {
        Self {
            plan,
            has_documents: Cell::new(false),
            forwarding: Pool::new(plan.forwarding),
            fetch_responses: Rc::new(Pool::new(plan.fetch_responses)),
            requests: RequestPools::new(&plan),
        }
    }

    /// How the core's memory is divided.
    pub fn plan(&self) -> MemoryPlan {
        self.plan
    }

    /// Gives documents their memory, as [`MemoryPlan`] describes. Only the first call has an effect.
    pub(super) fn share_with_documents<'a>(
        &self,
        rt: &Runtime,
        logs: impl Iterator<Item = &'a Log>,
    ) {
        if !self.has_documents.replace(true) {
            logs.for_each(Log::halve_tail);
            for pool in [&self.forwarding, &self.fetch_responses] {
                rt.spawn("halve pool", SchedulingClass::Serve, pool.halve());
            }
        }
    }

    /// Sum of the budgets in force on a core with `log_dirs` log directories, in bytes.
    pub(crate) fn total(&self, log_dirs: usize) -> usize {
        if self.has_documents.get() {
            self.plan.total_with_documents(log_dirs)
        } else {
            self.plan.total(log_dirs)
        }
    }

    /// Memory for batches on their way to other cores.
    pub(crate) fn forwarding(&self) -> &Pool {
        &self.forwarding
    }

    /// Memory for unsent fetch responses.
    pub fn fetch_responses(&self) -> &Rc<Pool> {
        &self.fetch_responses
    }

    /// Memory for executing requests and their responses.
    pub fn requests(&self) -> &RequestPools {
        &self.requests
    }

    /// Tracked memory of in-flight requests, in bytes: forwarded batches, executing requests and
    /// unsent responses.
    #[must_use]
    pub fn used(&self) -> u64 {
        (self.forwarding.used() + self.fetch_responses.used() + self.requests.used()) as u64
    }
}
