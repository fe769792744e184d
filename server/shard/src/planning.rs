//! The statements that a shard plans. Only the shard knows its indexes and their keys.

use crate::{
    evaluate::{Matcher, Plan},
    request::PlanRequest,
    time::CommitTime,
};
use millpond_query::{Effort, Result, Sort, plan::Query};

/// A parsed statement that selects documents.
pub trait Selection {
    /// Returns what its plan depends on.
    fn query(&self) -> Query<'_>;
}

/// A parsed [`PlanRequest`].
#[derive(Debug)]
pub struct Read {
    matcher: Matcher,
    sort: Option<Sort>,
    request: PlanRequest,
}

impl Read {
    /// Parses a request that reads at `time`.
    pub fn parse(
        request: &PlanRequest,
        time: CommitTime,
        seed: u64,
        effort: Effort,
    ) -> Result<Self> {
        let matcher = Matcher::for_scan(&request.filter, time, seed, effort)?;
        Ok(Self { matcher, sort: Sort::parse_find(&request.sort)?, request: request.clone() })
    }
}

impl Selection for Read {
    fn query(&self) -> Query<'_> {
        let outputs = self.request.outputs.as_deref();
        Query { outputs, ..self.matcher.query(self.sort.as_ref(), &self.request.hints) }
    }
}

impl Selection for Plan {
    fn query(&self) -> Query<'_> {
        self.selection()
    }
}
