//! The memory pools of a core.

use crate::{
    budget::{Pool, RequestPools},
    config::MemoryPlan,
};

/// Memory for in-flight requests, divided according to a [`MemoryPlan`].
#[derive(Debug)]
pub struct Memory {
    plan: MemoryPlan,
    forwarding: Pool,
    fetch_responses: Pool,
    requests: RequestPools,
}

impl Memory {
    pub(super) fn new(plan: MemoryPlan) -> Self {
        Self {
            plan,
            forwarding: Pool::new(plan.forwarding),
            fetch_responses: Pool::new(plan.fetch_responses),
            requests: RequestPools::new(&plan),
        }
    }

    /// How the core's memory is divided.
    pub fn plan(&self) -> MemoryPlan {
        self.plan
    }

    /// Memory for batches on their way to other cores.
    pub(crate) fn forwarding(&self) -> &Pool {
        &self.forwarding
    }

    /// Memory for unsent fetch responses.
    pub fn fetch_responses(&self) -> &Pool {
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
