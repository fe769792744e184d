//! The planner: the ways in which a shard can read the documents that a query needs.
//!
//! [`Query::candidates`] lists them, and the shard chooses among them by trial. A plan only narrows
//! what is read. The query still applies its whole filter, so its results do not depend on the plan,
//! except with `min`, `max` or a hint on an index that lacks documents.
//!
//! `bounds` derives the keys of one field from a filter, `scan` joins those of an index, and
//! `partial` checks that a partial index has all matches. `union` reads the branches of a `$or`,
//! or merges sorted scans. `seek` skips keys while a scan runs.

mod access;
mod bounds;
mod partial;
mod scan;
mod seek;
mod shape;
mod summary;
#[cfg(test)]
mod tests;
mod text;
mod union;

use std::{cmp::Reverse, hash::Hasher};

use millpond_bson::{
    Document, ValueRef,
    key::{self, Direction},
};

use self::scan::{Scan, Scanner};
pub use self::{
    access::{Access, Available, Hint, Hints, Leg},
    bounds::prefix_range,
    seek::{FieldKeys, Seeks, boundary_after},
    shape::{IndexFilter, hash_without_constants, shape_of},
    summary::PlanSummary,
};
use crate::{
    Code, Context, Filter, KeyRange, Path, Result, Sort,
    error::fail,
    filter::{Node, ranges},
    index::ID_INDEX,
};

/// The most candidates that are worth a trial.
const CANDIDATES_MAX: usize = 6;
/// The most conditions on one array that each give a candidate.
const CHOICES_MAX: usize = 3;
/// The work of considering one index for one set of conditions, without that of their values.
const INDEX_STEPS: usize = 40;

/// What a plan depends on.
#[derive(Clone, Copy, Debug)]
pub struct Query<'a> {
    /// The condition on the documents.
    pub filter: &'a Filter,
    /// The order of the results.
    pub sort: Option<&'a Sort>,
    /// What the client prescribes.
    pub hints: &'a Hints,
    /// The top-level fields that the results are made of; `None` for whole documents.
    pub outputs: Option<&'a [String]>,
    /// A path such that, of the matches with one value at it, only the first matters.
    pub distinct: Option<&'a Path>,
    /// Whether the reader can merge scans.
    pub can_merge: bool,
    /// The context of the filter.
    pub context: &'a Context,
}

impl<'a> Query<'a> {
    /// Returns the query for all of the whole matches.
    pub fn new(
        filter: &'a Filter,
        sort: Option<&'a Sort>,
        hints: &'a Hints,
        context: &'a Context,
    ) -> Self {
        Self { filter, sort, hints, outputs: None, distinct: None, can_merge: true, context }
    }
}

/// How promising an access is before any trial. Greater is better.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Promise {
    is_lookup: bool,
    fixed: usize,
    bounded: usize,
}

impl Query<'_> {
    /// Returns one or more ways to read the matches, the most promising first.
    ///
    /// Fails if the hints name no visible index, or one that cannot serve the query.
    pub fn candidates(&self, indexes: &[Available]) -> Result<Vec<Access>> {
        let _evaluation = self.context.begin();
        if self.filter.root().text().is_some() {
            return Ok(vec![self.by_text(indexes)?]);
        } else if self.filter.near().is_some() {
            return Ok(vec![self.by_distance(indexes, f64::INFINITY)?]);
        } else if let Some(hint) = &self.hints.hint {
            return Ok(vec![self.hinted(hint, indexes)?]);
        } else if self.has_limits() {
            fail!(51173, "min and max require a hint");
        }
        let conditions = self.filter.root().conditions();
        let mut all = self.single_scans(&conditions, indexes)?;
        if !all.iter().any(|(promise, _)| promise.is_lookup) {
            all.extend(self.unions(&conditions, indexes)?);
            all.extend(self.merges(&conditions, indexes)?);
        }
        all.sort_by_key(|(promise, access)| {
            Reverse((*promise, access.is_sorted, access.is_covered))
        });
        all.dedup_by(|(_, next), (_, first)| next == first);
        let is_decided = all.first().is_some_and(|(promise, _)| promise.is_lookup);
        all.truncate(if is_decided { 1 } else { CANDIDATES_MAX });
        if all.is_empty() {
            return Ok(vec![self.by_id(vec![KeyRange::all()])]);
        }
        Ok(all.into_iter().map(|(_, access)| access).collect())
    }

    /// Returns whether no secondary index could do better than the ranges of `_id`.
    pub fn needs_no_index(&self) -> bool {
        let is_on_id = |node: &Node| matches!(node, Node::Field(path, _) if path.is_id());
        let is_ordered = self.sort.is_none_or(|sort| sort.id_direction(self.context).is_some());
        match self.hints.hint {
            _ if self.has_limits() || self.requires_index() => false,
            Some(Hint::Natural(_)) => true,
            Some(_) => false,
            None if self.distinct.is_some_and(|path| !path.is_id()) => {
                self.filter.id_key().is_some()
            }
            None if self.filter.root().conjuncts().iter().all(is_on_id) && is_ordered => true,
            None => self.filter.id_key().is_some(),
        }
    }

    /// Returns whether the filter has an operator that fails without its index.
    pub fn requires_index(&self) -> bool {
        self.filter.root().text().is_some() || self.filter.near().is_some()
    }

    /// Returns the plan for a filter with `$near`. It reads at least the matches up to the distance
    /// `reach`, in any order.
    pub fn by_distance(&self, indexes: &[Available], reach: f64) -> Result<Access> {
        let (_evaluation, conditions) = (self.context.begin(), self.filter.root().conditions());
        let near = conditions.iter().find(|condition| condition.as_near().is_some());
        let is_hinted =
            |it: &&Available| self.hints.hint.as_ref().is_none_or(|hint| hint.names(&it.index));
        if self.has_limits() || matches!(self.hints.hint, Some(Hint::Natural(_))) {
            fail!(Code::BAD_VALUE, "$near excludes min, max and $natural");
        }
        let mut all = Vec::new();
        for available in indexes.iter().filter(is_hinted) {
            let mut scanner = Scanner::new(available, self.context);
            scanner.reach = reach;
            if near.map_or(Ok(false), |near| scanner.serves(near))? {
                let scan = scanner.scan(&conditions, 0)?;
                let found = scan
                    .is_complete
                    .then(|| (scan.bounded, self.by_index(available, &scanner, scan)));
                all.extend(found);
            }
        }
        match all.into_iter().max_by_key(|(bounded, _)| *bounded) {
            Some((_, access)) => Ok(access),
            None => {
                fail!(Code::NO_QUERY_EXECUTION_PLANS, "unable to find index for $geoNear query")
            }
        }
    }

    /// Returns a hash of the query without its values. Queries of one shape tend to suit one plan.
    pub fn shape(&self) -> u64 {
        let mut hasher = xxhash_rust::xxh3::Xxh3Default::new();
        hasher.write_u64(self.filter.root().shape());
        for (path, direction) in self.sort.map_or(&[][..], Sort::fields) {
            hasher.write(format!("{path} {direction:?}").as_bytes());
        }
        hasher.write(self.context.collation().map_or(&[], Document::as_bytes));
        hasher.finish()
    }

    fn has_limits(&self) -> bool {
        self.hints.min.is_some() || self.hints.max.is_some()
    }

    fn hinted(&self, hint: &Hint, indexes: &[Available]) -> Result<Access> {
        let (min, max) = (self.hints.min.as_ref(), self.hints.max.as_ref());
        let id_of = |limit: &Document| match limit.get("_id") {
            Some(id) if limit.len() == 1 => Ok(key::encode(id)),
            _ => fail!(51174, "min and max must have the fields of the index {ID_INDEX}"),
        };
        let is_id = match hint {
            Hint::Natural(_) if self.has_limits() => fail!(51173, "min and max require an index"),
            Hint::Natural(direction) => {
                let access = self.by_id(self.filter.id_ranges(self.context)?);
                let direction = if access.is_sorted { access.direction } else { *direction };
                return Ok(Access { direction, ..access });
            }
            Hint::Name(name) => name == ID_INDEX,
            Hint::Pattern(key) => {
                key.len() == 1 && key.get("_id").and_then(ValueRef::as_i32) == Some(1)
            }
        };
        if is_id {
            let limits = scan::limited(min.map(id_of).transpose()?, max.map(id_of).transpose()?)?;
            let ids = self.filter.id_ranges(self.context)?;
            return Ok(self.by_id(ranges::intersection(&ids, &[limits])));
        }
        let mut named = indexes.iter().filter(|found| hint.names(&found.index));
        let available = match (named.next(), named.next()) {
            (Some(one), None) if one.index.is_for_search() => {
                fail!(Code::NO_QUERY_EXECUTION_PLANS, "the hinted index serves only searches")
            }
            (Some(one), None) => one,
            (None, _) => fail!(Code::BAD_VALUE, "the hint names no existing index"),
            _ => fail!(Code::INDEX_NOT_FOUND, "several indexes fit the hint; use a name"),
        };
        let scanner = Scanner::new(available, self.context);
        let scan = match self.has_limits() {
            true => scanner.between(min, max)?,
            false => scanner.scan(&self.filter.root().conditions(), 0)?,
        };
        // As in MongoDB, a hint on a sparse or a partial index leaves out what the index lacks.
        if available.index.wildcard.is_some() && (scan.bounded == 0 || !scan.is_complete) {
            fail!(Code::NO_QUERY_EXECUTION_PLANS, "the hinted index cannot serve this query");
        }
        Ok(self.by_index(available, &scanner, scan))
    }

    /// Returns the only plan for a filter with `$text`.
    fn by_text(&self, indexes: &[Available]) -> Result<Access> {
        if *self.hints != Hints::default() {
            fail!(Code::BAD_VALUE, "$text excludes a hint, min, max and a sort by $natural");
        }
        let mut conditions = Vec::from_iter(self.filter.root().conjuncts());
        if let Some(access) = text::scan(&conditions, indexes, self.context)? {
            return Ok(access);
        }
        conditions.retain(|condition| condition.text().is_some());
        match self.unions(&conditions, indexes)?.into_iter().next() {
            Some((_, access)) => Ok(access),
            None => fail!(
                Code::NO_QUERY_EXECUTION_PLANS,
                "an $or with $text needs indexes for all branches"
            ),
        }
    }

    fn by_id(&self, ranges: Vec<KeyRange>) -> Access {
        let order = self.sort.and_then(|sort| sort.id_direction(self.context));
        Access { is_sorted: order.is_some(), ..Access::of_ids(ranges, order.unwrap_or_default()) }
    }

    fn by_index(&self, available: &Available, scanner: &Scanner<'_>, scan: Scan) -> Access {
        let order = self.sort.and_then(|sort| scanner.order(sort, &scan));
        let distinct = self.distinct.filter(|_| self.sort.is_none() || order.is_some());
        let seeks = scanner.seeks(&scan, distinct);
        Access {
            legs: vec![Leg { seeks, ..Leg::new(Some(available.id), scan.ranges) }],
            direction: order.unwrap_or(Direction::Ascending),
            is_sorted: order.is_some(),
            repeats: scan.repeats,
            ..self.coverage_by(available)
        }
    }

    /// Returns an access without legs, which says what the entries of an index have of the query.
    fn coverage_by(&self, Available { index, arrays, .. }: &Available) -> Access {
        let is_copied = |path: &Path| index.copies(path.top());
        let is_tested = |leaf: &&Node| matches!(leaf, Node::Field(path, _) if is_copied(path));
        let covers_filter = arrays.0 == 0
            && self.sort.is_none_or(|sort| sort.fields().iter().all(|(path, _)| is_copied(path)))
            && self.filter.root().leaves().iter().all(is_tested);
        let has_outputs =
            self.outputs.is_some_and(|all| all.iter().all(|name| index.copies(name.as_bytes())));
        Access { covers_filter, is_covered: covers_filter && has_outputs, ..Access::default() }
    }

    /// Returns the scans of one index each that narrow `conditions` or provide the sort.
    fn single_scans(
        &self,
        conditions: &[&Node],
        indexes: &[Available],
    ) -> Result<Vec<(Promise, Access)>> {
        if let Some(access) = text::scan(conditions, indexes, self.context)? {
            return Ok(vec![(Promise::default(), access)]);
        }
        let id = ranges::Field { path: None, is_collated: self.context.collation().is_some() };
        let id_steps: usize = conditions.iter().map(|node| ranges::steps(node, id)).sum();
        self.context.charge(id_steps + INDEX_STEPS * (1 + indexes.len()))?;
        let ids = ranges::of_conditions(conditions.iter().copied(), id);
        let is_lookup = ids.len() <= 1 && ids.iter().all(|range| range.as_point().is_some());
        let bounded = usize::from(!ids.iter().any(KeyRange::is_all));
        let mut all = vec![(Promise { is_lookup, fixed: 0, bounded }, self.by_id(ids))];
        for available in indexes.iter().filter(|it| !it.index.is_for_search()) {
            let (scanner, mut choice, mut choices) = (Scanner::new(available, self.context), 0, 1);
            while choice < choices {
                let scan = scanner.scan(conditions, choice)?;
                (choice, choices) = (choice + 1, scan.choices.min(CHOICES_MAX));
                if scan.is_complete {
                    all.push((
                        Promise::of(available, &scan),
                        self.by_index(available, &scanner, scan),
                    ));
                }
            }
        }
        let skips_repeats = |it: &Access| it.is_covered && it.legs[0].seeks.distinct_fields > 0;
        all.retain(|(promise, access)| {
            promise.bounded > 0 || access.is_sorted || skips_repeats(access)
        });
        Ok(all)
    }
}

impl Promise {
    fn of(Available { index, .. }: &Available, &Scan { fixed, bounded, .. }: &Scan) -> Self {
        Self { is_lookup: index.is_unique() && fixed == index.fields.len(), fixed, bounded }
    }
}
