//! The keys of one field that the conditions of a filter allow.
//!
//! Bounds may hold more than the matches, never less: a query applies its whole filter to what it
//! reads. More bytes follow a field in an index key, so a range ends at the [`successor`] of a key.

use millpond_bson::{Number, Str, Type, ValueRef, key};

use crate::{
    Context, KeyRange, Result,
    filter::{
        Comparison, Node, Predicate, RegexTest,
        ranges::{compared, intersection, may_hold_text, of_regex, union},
    },
    path::array_index,
};

/// Further conditions on a field do not narrow its bounds, which keeps the work linear.
const INTERSECTIONS_MAX: usize = 8;

/// Ascending keys, in order and without overlap.
#[derive(Clone, Debug)]
pub(super) enum Bounds {
    Points(Vec<Vec<u8>>),
    Ranges(Vec<KeyRange>),
}

/// Returns the first byte string after all that begin with `prefix`. No key begins with 0xFF.
pub(super) fn successor(prefix: &[u8]) -> Vec<u8> {
    let Some(last) = prefix.iter().rposition(|byte| *byte != 0xFF) else { return vec![0xFF] };
    [&prefix[..last], &[prefix[last] + 1]].concat()
}

/// Returns the range of all byte strings that begin with `prefix`.
pub fn prefix_range(prefix: Vec<u8>) -> KeyRange {
    KeyRange { end: successor(&prefix), start: prefix }
}

impl Bounds {
    fn points(mut keys: Vec<Vec<u8>>) -> Self {
        keys.sort_unstable();
        keys.dedup();
        Self::Points(keys)
    }

    pub(super) fn into_ranges(self) -> Vec<KeyRange> {
        match self {
            Self::Points(keys) => keys.into_iter().map(prefix_range).collect(),
            Self::Ranges(ranges) => ranges,
        }
    }

    /// Returns whether the bounds hold a value of this type.
    pub(super) fn has_type(&self, kind: Type) -> bool {
        let all = KeyRange::of_type(kind);
        match self {
            Self::Points(keys) => keys.iter().any(|key| all.contains(key)),
            Self::Ranges(ranges) => !intersection(ranges, &[all]).is_empty(),
        }
    }

    pub(super) fn lies_within(self, other: Self) -> bool {
        let ours = self.into_ranges();
        intersection(&ours, &union(other.into_ranges())) == ours
    }

    fn intersect(self, other: Self) -> Self {
        match (self, other) {
            (Self::Ranges(a), Self::Ranges(b)) => Self::Ranges(intersection(&a, &b)),
            (Self::Points(mut keys), other) | (other, Self::Points(mut keys)) => {
                let ranges = other.into_ranges();
                keys.retain(|key| {
                    let next = ranges.partition_point(|range| range.end <= *key);
                    ranges.get(next).is_some_and(|range| range.contains(key))
                });
                Self::Points(keys)
            }
        }
    }

    /// Returns the bounds that hold those of all `parts`.
    fn unite(parts: Vec<Self>) -> Self {
        if parts.iter().any(|it| matches!(it, Self::Ranges(_))) {
            return Self::Ranges(union(parts.into_iter().flat_map(Self::into_ranges).collect()));
        }
        Self::points(parts.into_iter().flat_map(Self::into_ranges).map(|it| it.start).collect())
    }

    pub(super) fn count(&self) -> usize {
        match self {
            Self::Points(keys) => keys.len(),
            Self::Ranges(ranges) => ranges.len(),
        }
    }

    pub(super) fn is_all(&self) -> bool {
        matches!(self, Self::Ranges(ranges) if ranges.iter().any(KeyRange::is_all))
    }

    fn complement(self) -> Self {
        let (mut gaps, mut rest) = (Vec::new(), KeyRange::all());
        for range in self.into_ranges() {
            let start = std::mem::replace(&mut rest.start, range.end);
            gaps.push(KeyRange { start, end: range.start });
        }
        gaps.push(rest);
        Self::Ranges(union(gaps))
    }
}

/// The conclusions from a filter about one field.
pub(super) struct Constraint {
    pub(super) bounds: Bounds,
    /// Whether every match has a value in the field.
    pub(super) is_present: bool,
}

/// A field of an index, as a query sees it.
#[derive(Clone, Copy)]
pub(super) struct Subject<'a> {
    pub(super) path: &'a [Str],
    /// Whether a document can have several keys. Each condition may then hold for another one.
    pub(super) has_arrays: bool,
    /// The context of the query.
    pub(super) query: &'a Context,
    /// The context with the collation of the index.
    pub(super) index: &'a Context,
}

impl Subject<'_> {
    /// Returns what conditions that must all hold imply for the field.
    pub(super) fn constrain(self, conditions: &[&Node]) -> Result<Option<Constraint>> {
        let all = self.of_each(conditions)?.into_iter().map(|(_, one)| one);
        Ok(all.take(if self.has_arrays { 1 } else { INTERSECTIONS_MAX }).reduce(|a, b| {
            Constraint {
                bounds: a.bounds.intersect(b.bounds),
                is_present: a.is_present || b.is_present,
            }
        }))
    }

    /// Returns the conditions that constrain the field, each with what it implies, the best first.
    pub(super) fn of_each<'n>(
        self,
        conditions: &[&'n Node],
    ) -> Result<Vec<(&'n Node, Constraint)>> {
        let mut all = Vec::new();
        for condition in conditions {
            if all.len() < INTERSECTIONS_MAX {
                all.extend(self.of_node(condition)?.map(|one| (*condition, one)));
            }
        }
        // A filter takes an item without a field named like an array index as null; a key does not.
        if self.has_arrays && self.has_positions() {
            all.retain(|(_, one)| !one.bounds.has_type(Type::Null));
        }
        all.sort_by_key(|(_, one)| match &one.bounds {
            Bounds::Points(keys) => keys.len(),
            ranges => usize::MAX - usize::from(!ranges.is_all()),
        });
        Ok(all)
    }

    /// Returns what holds if any of the branches does.
    fn of_branches(self, branches: &[Node]) -> Result<Option<Constraint>> {
        let (mut parts, mut is_present) = (Vec::new(), true);
        for branch in branches {
            let Some(one) = self.constrain(&branch.conditions())? else { return Ok(None) };
            is_present &= one.is_present;
            parts.push(one.bounds);
        }
        Ok(Some(Constraint { bounds: Bounds::unite(parts), is_present }))
    }

    /// Returns what a comparison in an expression implies. It takes a missing value for less than null.
    fn of_bound(self, comparison: Comparison, value: ValueRef<'_>) -> Result<Option<Constraint>> {
        let is_equality = comparison == Comparison::Eq;
        let has_keys = !self.has_arrays || is_equality && value.kind() != Type::Array;
        let Some(key) = self.key(value)?.filter(|_| has_keys) else { return Ok(None) };
        let bounds = if is_equality {
            Bounds::Points(vec![key])
        } else {
            let missing =
                comparison.accepts(std::cmp::Ordering::Less).then(|| KeyRange::of_type(Type::Null));
            let present = compared(comparison, prefix_range(key), KeyRange::all());
            Bounds::Ranges(union(missing.into_iter().chain([present]).collect()))
        };
        Ok(Some(Constraint { is_present: is_equality && !bounds.has_type(Type::Null), bounds }))
    }

    fn of_node(self, node: &Node) -> Result<Option<Constraint>> {
        self.query.charge(2)?;
        let is_ours = |path: &crate::Path| path.parts() == self.path;
        let bounds = match node {
            Node::Field(path, Predicate::Exists) if is_ours(path) => {
                let bounds = Bounds::Ranges(vec![KeyRange::all()]);
                return Ok(Some(Constraint { bounds, is_present: true }));
            }
            Node::Or(branches) => return self.of_branches(branches),
            Node::Bound(path, comparison, value) if is_ours(path) => {
                return self.of_bound(*comparison, value.view());
            }
            Node::Field(path, Predicate::AnyItem(inner)) if is_ours(path) => self.of_item(inner)?,
            Node::Field(path, predicate) if is_ours(path) => self.of_predicate(predicate)?,
            Node::Field(path, Predicate::AnyDocument(inner)) => {
                return match self.path.strip_prefix(path.parts()) {
                    Some(rest) if !self.has_positions() => {
                        let conditions: Vec<_> = inner.conjuncts().iter().collect();
                        let found = Self { path: rest, ..self }.constrain(&conditions)?;
                        // An item that is an array matches as a document, but its key is null.
                        Ok(found.filter(|found| found.is_present))
                    }
                    _ => Ok(None),
                };
            }
            Node::Not(inner) if !self.has_arrays => match &**inner {
                Node::Field(path, predicate) if is_ours(path) => self.of_negation(predicate)?,
                _ => None,
            },
            _ => None,
        };
        Ok(bounds.map(|bounds| Constraint { is_present: !bounds.has_type(Type::Null), bounds }))
    }

    pub(super) fn has_positions(self) -> bool {
        self.path.iter().any(|name| array_index(name).is_some())
    }

    /// Returns the bounds of conditions that hold for one and the same array item.
    fn of_item(self, node: &Node) -> Result<Option<Bounds>> {
        let mut all = Vec::new();
        for condition in node.conjuncts().iter().take(INTERSECTIONS_MAX) {
            if let (Node::Item(predicate), false) = (condition, self.has_positions()) {
                all.extend(Self { has_arrays: false, ..self }.of_predicate(predicate)?);
            }
        }
        Ok(all.into_iter().reduce(Bounds::intersect))
    }

    fn of_negation(self, predicate: &Predicate) -> Result<Option<Bounds>> {
        Ok(match predicate {
            Predicate::Exists => Some(Bounds::Points(vec![key::encode(ValueRef::Null)])),
            _ => self.exact(predicate)?.map(Bounds::complement),
        })
    }

    /// Returns bounds that hold exactly the single values which satisfy a predicate.
    pub(super) fn exact(self, predicate: &Predicate) -> Result<Option<Bounds>> {
        match predicate {
            Predicate::In(_, regexes) if !regexes.is_empty() => Ok(None),
            Predicate::In(..) | Predicate::Compare(..) => {
                Self { has_arrays: false, ..self }.of_predicate(predicate)
            }
            _ => Ok(None),
        }
    }

    fn of_predicate(self, predicate: &Predicate) -> Result<Option<Bounds>> {
        Ok(match predicate {
            Predicate::Compare(Comparison::Eq, value) => self.of_values([value.view()])?,
            Predicate::Compare(comparison, value) => self.of_order(*comparison, value.view())?,
            Predicate::All(set) => self.of_values(set.values().iter().take(1).map(|v| v.view()))?,
            Predicate::In(set, regexes) => {
                let points = self.of_values(set.values().iter().map(|value| value.view()))?;
                points.map(|points| match &regexes[..] {
                    [] => points,
                    _ => self.with_regexes(points.into_ranges(), regexes),
                })
            }
            Predicate::Regex(regex) => Some(self.with_regexes(Vec::new(), [&**regex])),
            Predicate::Mod { .. } => Some(Bounds::Ranges(vec![KeyRange::of_type(Type::Double)])),
            // The keys of an array are those of its items.
            Predicate::Type(types) if !types.contains(Type::Array) => {
                Some(Bounds::Ranges(union(types.iter().map(KeyRange::of_type).collect())))
            }
            _ => None,
        })
    }

    /// Returns the key of an operand, unless the index orders it otherwise than the query.
    fn key(self, value: ValueRef<'_>) -> Result<Option<Vec<u8>>> {
        self.query.charge(30)?;
        self.query.charge_for(value)?;
        let has_text = may_hold_text(value) || value.kind() == Type::Array;
        let is_alike = !has_text || self.query.collation() == self.index.collation();
        Ok(is_alike.then(|| self.index.key(value)))
    }

    fn of_values<'v>(
        self,
        values: impl IntoIterator<Item = ValueRef<'v>>,
    ) -> Result<Option<Bounds>> {
        let mut keys = Vec::new();
        for value in values {
            // A field that equals an array has keys for the items, and none for the whole.
            let items = value.as_array().filter(|_| self.has_arrays);
            let first = items.map(|items| items.get(0).unwrap_or(ValueRef::Undefined));
            for value in [value].into_iter().chain(first) {
                let Some(key) = self.key(value)? else { return Ok(None) };
                keys.push(key);
            }
        }
        Ok(Some(Bounds::points(keys)))
    }

    fn of_order(self, comparison: Comparison, value: ValueRef<'_>) -> Result<Option<Bounds>> {
        let kind = value.kind();
        let is_unbounded = matches!(kind, Type::MinKey | Type::MaxKey | Type::Array);
        let Some(key) = self.key(value)?.filter(|_| !is_unbounded) else { return Ok(None) };
        if value.as_number().is_some_and(Number::is_nan) {
            let is_inclusive = comparison.accepts(std::cmp::Ordering::Equal);
            return Ok(Some(Bounds::Points(Vec::from_iter(is_inclusive.then_some(key)))));
        }
        let mut all = KeyRange::of_type(kind);
        if kind.is_number() {
            all.start = successor(&key::encode(ValueRef::Double(f64::NAN)));
        }
        Ok(Some(Bounds::Ranges(union(vec![compared(comparison, prefix_range(key), all)]))))
    }

    fn with_regexes<'r>(
        self,
        mut ranges: Vec<KeyRange>,
        regexes: impl IntoIterator<Item = &'r RegexTest>,
    ) -> Bounds {
        ranges.extend(regexes.into_iter().map(|regex| match self.index.collation() {
            Some(_) => KeyRange::of_type(Type::String),
            None => of_regex(regex),
        }));
        // A pattern also matches a stored copy of itself.
        ranges.push(KeyRange::of_type(Type::Regex));
        Bounds::Ranges(union(ranges))
    }
}
