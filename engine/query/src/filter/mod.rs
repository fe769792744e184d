//! Filters: the query operators.
//!
//! `parse` turns a specification into the [`Node`]s of `tree`, `evaluate` runs them on a document,
//! and `ranges` derives the `_id` keys that a scan has to visit.

mod bits;
mod evaluate;
mod parse;
pub(crate) mod ranges;
mod report;
mod schema;
mod set;
mod text;
mod tree;
mod types;

use crate::{
    Context, Error, Fields, Path, Result, dependencies::Uses, geo::Near, metadata::TEXT_SCORE,
};
use millpond_bson::{Document, ValueRef, key};

pub use self::{
    bits::BitTest,
    parse::{has_near, refuse_searches},
    ranges::KeyRange,
    report::report,
    schema::Schema,
    set::ValueSet,
    text::has_text,
    tree::{Comparison, Node, Predicate, RegexTest},
    types::TypeSet,
};
pub(crate) use self::{
    evaluate::Matcher,
    parse::{Parser, is_value_condition},
};

/// The work up to which [`Filter::id_key`] examines a condition.
const ID_KEY_STEPS_MAX: usize = 1000;

/// A parsed filter. The default matches every document.
#[derive(Debug)]
pub struct Filter {
    root: Node,
    is_collated: bool,
    has_text: bool,
    /// The seed of [`Filter::repeatable`], if the filter draws random numbers.
    seed: Option<u64>,
}

impl Default for Filter {
    fn default() -> Self {
        Self { root: Node::TRUE, is_collated: false, has_text: false, seed: None }
    }
}

impl Filter {
    /// Parses a filter. Refuses `$where`.
    pub fn parse(spec: &Document, context: &Context) -> Result<Self> {
        let _evaluation = context.begin();
        let has_text = has_text(spec.view())?;
        let (root, uses) = context.noting(|| Parser::new(context).filter(spec.view()));
        let root = root?;
        if uses.has_any(Uses::NEAR) {
            let count = root.leaves().iter().filter_map(|leaf| leaf.as_near()).count();
            if count > 1 || has_text || !root.conjuncts().iter().any(|it| it.as_near().is_some()) {
                let rule = "a filter can have one $near, not below $or or $not, and not with $text";
                return Err(Error::bad_value(rule));
            }
        }
        if has_text {
            context.note(Uses::TEXT);
            context.metadata().set_score(TEXT_SCORE, 0.0);
        }
        Ok(Self { root, is_collated: context.collator().is_some(), has_text, seed: None })
    }

    /// Parses a filter that may not have `$expr`, `$jsonSchema` or `$text`.
    pub(crate) fn parse_restricted(spec: &Document, context: &Context) -> Result<Self> {
        let _evaluation = context.begin();
        let root = Parser::restricted(context).filter(spec.view())?;
        Ok(Self { root, is_collated: context.collator().is_some(), has_text: false, seed: None })
    }

    /// Makes `$sampleRate` and `$rand` depend only on `seed` and on the `_id` of the document, so
    /// that a document can be matched more than once. `context` is the one that parsed the filter.
    #[must_use]
    pub fn repeatable(self, seed: u64, context: &Context) -> Self {
        Self { seed: context.uses().has_any(Uses::RANDOM).then_some(seed), ..self }
    }

    /// Calls `evaluate` with the random numbers for `document`.
    fn seeded<T>(&self, document: &Document, context: &Context, evaluate: impl FnOnce() -> T) -> T {
        let Some((seed, id)) = self.seed.and_then(|seed| Some((seed, document.get("_id")?))) else {
            return evaluate();
        };
        context.with_seed(xxhash_rust::xxh3::xxh3_64_with_seed(&key::encode(id), seed), evaluate)
    }

    /// Returns whether `document` matches. Fails if `$expr` fails or a budget is exceeded.
    pub fn matches(&self, document: &Document, context: &Context) -> Result<bool> {
        let _evaluation = context.begin();
        if self.has_text {
            context.metadata().set_score(TEXT_SCORE, 0.0);
        }
        self.seeded(document, context, || {
            Matcher::new(context).matches(&self.root, document.into())
        })
    }

    /// Returns false only if no document matches that has the top-level fields of `part` for which
    /// `is_known` holds, and lacks the other such fields.
    pub(crate) fn may_match(
        &self,
        part: &Document,
        is_known: &dyn Fn(&[u8]) -> bool,
        context: &Context,
    ) -> Result<bool> {
        let _evaluation = context.begin();
        Matcher::new(context).may_match(&self.root, part.into(), is_known)
    }

    /// Returns whether the filter has no condition.
    pub fn is_empty(&self) -> bool {
        matches!(&self.root, Node::And(nodes) if nodes.is_empty())
    }

    /// Returns the path and the argument of its `$near`, which also orders the matches.
    pub fn near(&self) -> Option<(&Path, &Near)> {
        self.root.conjuncts().iter().find_map(Node::as_near)
    }

    /// Returns how far a document is from the point of [`near`](Self::near), if within its limits.
    pub fn distance(&self, document: &Document, context: &Context) -> Result<Option<f64>> {
        let Some((path, near)) = self.near() else { return Ok(None) };
        Ok(near.measure(document, path, context)?.map(|(distance, _)| distance))
    }

    /// Returns the conditions.
    pub fn root(&self) -> &Node {
        &self.root
    }

    /// Returns the filter that also requires `others`, which were parsed with the same context.
    pub(crate) fn and(mut self, others: impl Iterator<Item = Self>) -> Self {
        let mut nodes = vec![self.root];
        for other in others {
            self.has_text |= other.has_text;
            nodes.push(other.root);
        }
        Self { root: Node::all(nodes), ..self }
    }

    /// Adds the fields that the verdict depends on.
    pub(crate) fn add_reads(&self, fields: &mut Fields) {
        for leaf in self.root.leaves() {
            match leaf {
                Node::Field(path, _) => fields.insert_path(path),
                Node::Expr(expression, _) => expression.add_reads(fields),
                Node::Sample(_) => {}
                _ => *fields = Fields::ALL,
            }
        }
    }

    /// Returns whether an `$expr` can refuse a document. Any filter can exceed a budget.
    pub(crate) fn may_fail(&self) -> bool {
        self.root.leaves().iter().any(|leaf| matches!(leaf, Node::Expr(it, _) if it.may_fail()))
    }

    /// Returns sorted, disjoint ranges that hold the `_id` key of every matching document.
    ///
    /// They may hold other keys too. Keys have no collation, so under a collation a condition on a
    /// string selects all strings.
    pub fn id_ranges(&self, context: &Context) -> Result<Vec<KeyRange>> {
        self.ranges_of(None, context)
    }

    /// As [`Self::id_ranges`], for keys that begin with the value of another field. That is never an
    /// array, and counts as null if it is missing.
    pub fn leading_ranges(&self, path: &Path, context: &Context) -> Result<Vec<KeyRange>> {
        let mut all = self.ranges_of(Some(path), context)?;
        // A range that ends just behind a value must include the further fields.
        let ends = all.iter_mut().filter_map(|range| range.end.last_mut());
        ends.filter(|last| **last == 0).for_each(|last| *last = 0xFF);
        Ok(ranges::union(all))
    }

    fn ranges_of(&self, path: Option<&Path>, context: &Context) -> Result<Vec<KeyRange>> {
        let (_evaluation, field) =
            (context.begin(), ranges::Field { path, is_collated: self.is_collated });
        context.charge(ranges::steps(&self.root, field))?;
        Ok(ranges::of_conditions([&self.root], field))
    }

    /// Returns the only `_id` key that can match, if the short conditions leave only one.
    pub fn id_key(&self) -> Option<Vec<u8>> {
        let id = ranges::Field { path: None, is_collated: self.is_collated };
        let is_short = |node: &&Node| ranges::steps(node, id) <= ID_KEY_STEPS_MAX;
        let short = self.root.conjuncts().iter().filter(is_short);
        let [range] = ranges::of_conditions(short, id).try_into().ok()?;
        range.as_point().is_some().then_some(range.start)
    }

    /// Returns whether the filter matches exactly the document with one `_id` key.
    pub fn is_id_lookup(&self) -> bool {
        let is_exact = |id: ValueRef<'_>| !(self.is_collated && ranges::may_hold_text(id));
        self.root.as_equality().is_some_and(|(path, id)| path.is_id() && is_exact(id.view()))
    }

    /// Returns the index of the array item through which `document` matches: the positional `$`.
    pub(crate) fn position(&self, document: &Document, context: &Context) -> Result<Option<usize>> {
        self.seeded(document, context, || {
            Matcher::new(context).position(&self.root, document.into())
        })
    }
}
