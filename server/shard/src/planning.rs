//! The statements that a shard plans. Only the shard knows its indexes and their keys.

use crate::{
    evaluate::{Matcher, Plan, context},
    request::PlanRequest,
    time::CommitTime,
};
use millpond_bson::Document;
use millpond_query::{
    Collator, Context, Effort, Path, Result, Sort, plan::Query, vector::VectorSearch,
};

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
    distinct: Option<Path>,
    request: PlanRequest,
}

impl Read {
    /// Parses a request that reads at `time`.
    pub fn parse(
        request: &PlanRequest,
        search_indexes: Vec<Document>,
        time: CommitTime,
        seed: u64,
        effort: Effort,
    ) -> Result<Self> {
        let PlanRequest { filter, collation, variables, now_ms, .. } = request;
        let context = context(variables.as_ref(), *now_ms, time, seed, effort)?;
        // The router has accepted the filter. It may be that of a subquery, whose constants can fail
        // in branches that no document takes.
        let context = context.with_search_indexes(Some(search_indexes)).with_nesting(1);
        let matcher = Matcher::parse(filter, collation.as_ref(), context)?;
        let distinct = request.distinct.as_deref().map(Path::parse).transpose()?;
        Ok(Self {
            matcher,
            sort: Sort::parse_find(&request.sort)?,
            distinct,
            request: request.clone(),
        })
    }
}

/// Parses the argument of a `$vectorSearch`. Returns `None` if its index is missing.
pub fn parse_vector_search(
    spec: &Document,
    collation: Option<&Document>,
    search_indexes: Vec<Document>,
    effort: Effort,
) -> Result<Option<(VectorSearch, Context)>> {
    let collator = collation.map(Collator::parse).transpose()?.flatten();
    let context =
        Context::default().with_collator(collator).with_search_indexes(Some(search_indexes));
    context.set_effort(effort);
    Ok(VectorSearch::parse(spec.into(), &context)?.map(|search| (search, context)))
}

impl Selection for Read {
    fn query(&self) -> Query<'_> {
        let outputs = self.request.outputs.as_deref();
        Query {
            outputs,
            distinct: self.distinct.as_ref(),
            can_merge: self.request.can_merge,
            ..self.matcher.query(self.sort.as_ref(), &self.request.hints)
        }
    }
}

impl Selection for Plan {
    fn query(&self) -> Query<'_> {
        self.selection()
    }
}
