//! Chooses how to read the documents of a query or a write.
//!
//! The candidates run in a *trial*, each with the same budget of keys, which grows until one of them
//! finishes. The winner is cached for queries of the same shape, and stays while it finishes within
//! a multiple of what it first took.

use crate::{execution::Execution, failure::Result, legs::Legs, plan_cache::Winner, proximity};
use millpond_bson::Document;
use millpond_query::{
    index::ArrayFields,
    plan::{Access, Available, IndexFilter},
};
use millpond_resources::evaluator::{Movable, Parsed};
use millpond_shard::{CommitTime, indexes::Phase, planning::Selection};
use std::collections::BTreeSet;

/// The keys that each candidate may read in the rounds of a trial.
const BUDGETS: [usize; 3] = [128, 1024, 8192];
/// Factor by which a cached winner may exceed the keys that it first read.
const REPLAN_FACTOR: usize = 8;
/// The bytes of documents that count as one key of a budget.
const BYTES_PER_KEY: usize = 4096;

/// The result of [`Planner::choose`].
pub(crate) struct Choice {
    pub(crate) access: Access,
    /// For `explain`: the stages of the chosen plan, and those of the others.
    pub(crate) plans: Vec<Document>,
}

/// The planning of one statement.
pub(crate) struct Planner<'a> {
    pub(crate) shard: &'a Execution<'a>,
    /// The time that the statement reads at; `None` for the newest.
    pub(crate) time: Option<CommitTime>,
    /// Whether all its pages read at that time. Otherwise each reads the newest state, however long
    /// ago the shard was written to.
    pub(crate) is_snapshot: bool,
    /// The number of matches after which the statement ends.
    pub(crate) limit: Option<u64>,
    pub(crate) explains: bool,
}

impl Planner<'_> {
    /// Chooses the plan for a statement. Fails if its hints cannot be followed.
    pub(crate) async fn choose<S: Selection + Parsed>(
        &self,
        it: &mut Movable<S>,
    ) -> Result<Choice> {
        let shard = self.shard;
        let waits = it.query().hints.hint.is_some() || it.query().requires_index();
        let indexes = self.available(waits).await?;
        let is_by_distance = it.query().filter.near().is_some() && it.query().sort.is_none();
        let nearest = self.limit.zip(self.time).filter(|_| self.is_snapshot && is_by_distance);
        let mut candidates = match nearest {
            Some((limit, time)) => {
                vec![Box::pin(proximity::plan(shard, it, &indexes, limit, time)).await?]
            }
            None => self.candidates(it, &indexes).await?,
        };
        if candidates.len() > 1 {
            let winner = self.winner(it, &candidates).await?;
            candidates[..=winner].rotate_right(1);
        }
        let described = candidates.iter().filter(|_| self.explains);
        let plans = described.map(|access| access.describe(&indexes)).collect();
        let (mut access, set) = (candidates.swap_remove(0), shard.indexes().await?);
        let used = BTreeSet::from_iter(access.legs.iter().filter_map(|leg| leg.index));
        for (definition, tree) in used.into_iter().filter_map(|id| set.get(id)) {
            access.key_patterns.push(definition.index.pattern().clone());
            tree.count_accesses(u64::from(!self.explains), shard.host.now_ms());
        }
        Ok(Choice { access, plans })
    }

    /// Returns the indexes that the statement may use. A new leader may still be building some,
    /// which only a statement with a hint, `$text` or `$near` waits for.
    async fn available(&self, waits: bool) -> Result<Vec<Available>> {
        let (set, mut all) = (self.shard.indexes().await?, Vec::new());
        let storage = self.shard.replica.storage();
        let is_old = |time| storage.is_outside_window(time, self.shard.now());
        if !waits && self.is_snapshot && self.time.is_some_and(is_old) {
            // Only the documents themselves can be read from the log.
            return Ok(all);
        }
        for (definition, tree) in set.iter() {
            if definition.phase != Phase::Ready || definition.index.is_hidden() {
                continue;
            } else if waits {
                self.shard.built_tree(definition.id).await?;
            }
            if tree.state().built_at.is_some_and(|built| self.time.is_none_or(|at| built <= at)) {
                let (id, index) = (definition.id, definition.index.clone());
                let own = self.shard.workspace(|own| own.arrays(id).0).unwrap_or(0);
                all.push(Available { id, index, arrays: ArrayFields(tree.arrays().0 | own) });
            }
        }
        Ok(all)
    }

    /// Lists the ways to read a statement, within the index filter of its shape.
    async fn candidates<S: Selection + Parsed>(
        &self,
        it: &mut Movable<S>,
        indexes: &[Available],
    ) -> Result<Vec<Access>> {
        let filters = self.shard.replica.indexes().trees.plans.borrow().filters().to_vec();
        let list = |it: &mut S, (indexes, filters): &(Vec<Available>, Vec<IndexFilter>)| {
            it.query().candidates_within(indexes, filters)
        };
        Ok(self.shard.evaluator.apply(it, &(indexes.to_vec(), filters), list).await?)
    }

    /// Returns the position of the best candidate.
    async fn winner<S: Selection + Parsed>(
        &self,
        it: &mut Movable<S>,
        candidates: &[Access],
    ) -> Result<usize> {
        let (cache, shape) = (&self.shard.replica.indexes().trees.plans, it.query().shape());
        let cached = cache.borrow().get(shape).filter(|_| !self.explains);
        for (at, access) in candidates.iter().enumerate() {
            if let Some(cached) = cached.as_ref().filter(|cached| cached.is(access))
                && self.try_out(it, access, REPLAN_FACTOR * (cached.keys + 1)).await?.is_some()
            {
                return Ok(at);
            }
        }
        let has_sort = it.query().sort.is_some();
        for budget in BUDGETS {
            let mut finished = Vec::new();
            for (at, access) in candidates.iter().enumerate() {
                // Sorting a document costs about as much as reading it.
                let weight = if has_sort && !access.is_sorted { 2 } else { 1 };
                let keys = self.try_out(it, access, budget).await?;
                finished.extend(keys.map(|keys| (weight * keys, at, keys)));
            }
            if let Some((_, at, keys)) = finished.into_iter().min() {
                if !self.explains {
                    cache.borrow_mut().insert(shape, Winner::new(&candidates[at], keys));
                }
                return Ok(at);
            }
        }
        let sorted = candidates.iter().position(|access| access.is_sorted);
        Ok(sorted.filter(|_| self.limit.is_some()).unwrap_or(0))
    }

    /// Returns the keys that a candidate reads until it has all results, unless they exceed `budget`.
    async fn try_out<S: Selection + Parsed>(
        &self,
        it: &mut Movable<S>,
        access: &Access,
        budget: usize,
    ) -> Result<Option<usize>> {
        let shard = self.shard;
        let can_stop = access.is_sorted || it.query().sort.is_none();
        let mut wanted = self.limit.filter(|limit| can_stop && *limit <= budget as u64);
        if access.legs.iter().any(|leg| leg.ranges.len() > budget) {
            return Ok(None);
        }
        let time = self.time.unwrap_or(shard.replica.storage().state().time);
        let skips_repeats = access.legs.iter().any(|leg| leg.seeks.distinct_fields > 0);
        let rows = wanted.map_or(budget, |wanted| wanted as usize);
        let (mut legs, mut large) = (Legs::open(shard, access.clone(), time, rows).await?, 0);
        while let Some(mut found) = legs.next().await? {
            if !found.is_excluded && (wanted.is_some() || skips_repeats) {
                let version = match access.covers_filter.then(|| found.copy()).flatten() {
                    Some(copy) => copy,
                    None => legs.reader().fetch(&mut found).await?,
                };
                let (document, _memory) = shard.examine(&version).await?;
                if shard.evaluator.apply(it, &document, matches).await? {
                    legs.reader().note_match(&found);
                    wanted = wanted.map(|wanted| wanted.saturating_sub(1));
                }
                large += version.bytes / BYTES_PER_KEY;
            }
            if legs.keys as usize + large > budget || wanted == Some(0) {
                break;
            }
        }
        Ok(Some(legs.keys as usize + large).filter(|keys| *keys <= budget))
    }
}

/// Evaluates the filter in a trial. A document on which it fails is left to the statement itself.
fn matches<S: Selection>(it: &mut S, document: &Document) -> millpond_query::Result<bool> {
    let query = it.query();
    match query.filter.matches(document, query.context) {
        Err(error) if !error.is_deferred() => Ok(false),
        verdict => verdict,
    }
}
