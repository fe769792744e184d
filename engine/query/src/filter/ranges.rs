//! The ranges of `_id` keys that a filter implies. An `_id` is never missing and never an array.

use crate::Path;
use millpond_bson::{StrRef, Type, ValueRef, key};

use super::{Comparison, Node, Predicate, RegexTest};

/// Further conditions of an `And` do not narrow the ranges, which keeps the work linear.
const INTERSECTIONS_MAX: usize = 8;
/// The work of making one range and sorting it among the others.
const RANGE_STEPS: usize = 16;

/// A range of keys, as [`key::encode`] makes them. The bounds need not be keys themselves.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct KeyRange {
    /// The inclusive lower bound.
    pub start: Vec<u8>,
    /// The exclusive upper bound.
    pub end: Vec<u8>,
}

impl KeyRange {
    /// Returns the range of all keys.
    pub fn all() -> Self {
        Self { start: Vec::new(), end: vec![0xFF] }
    }

    /// Returns the range that holds only `key`.
    pub fn point(key: impl Into<Vec<u8>>) -> Self {
        let start = key.into();
        Self { end: [&start[..], &[0]].concat(), start }
    }

    /// Returns the key if the range holds only one.
    pub fn as_point(&self) -> Option<&[u8]> {
        self.end.strip_suffix(&[0]).filter(|key| *key == self.start)
    }

    /// Returns whether this is the range of all keys.
    pub fn is_all(&self) -> bool {
        self.start.is_empty() && self.end == [0xFF]
    }

    /// Returns whether `key` is in the range.
    pub fn contains(&self, key: &[u8]) -> bool {
        *self.start <= *key && *key < *self.end
    }

    pub(crate) fn of_type(kind: Type) -> Self {
        let range = key::type_range(kind);
        Self { start: range.start.into(), end: range.end.into() }
    }
}

/// Returns whether a collation can change how `value` compares with an `_id`.
pub(crate) fn may_hold_text(value: ValueRef<'_>) -> bool {
    matches!(value.kind(), Type::String | Type::Symbol | Type::Document | Type::CodeWithScope)
}

/// The field whose ranges are derived, and whether strings compare under a collation.
#[derive(Clone, Copy)]
pub(crate) struct Field<'a> {
    /// `None` for `_id`. No other may be an array, and it counts as null if it is missing.
    pub(crate) path: Option<&'a Path>,
    pub(crate) is_collated: bool,
}

impl Field<'_> {
    fn is(self, path: &Path) -> bool {
        self.path.map_or_else(|| path.is_id(), |own| own == path)
    }

    /// Whether the ranges of a predicate hold all its matches. Only `_id` is never a regular expression.
    fn can_bound(self, predicate: &Predicate) -> bool {
        self.path.is_none()
            || matches!(predicate, Predicate::Compare(..))
            || matches!(predicate, Predicate::In(_, regexes) if regexes.is_empty())
    }
}

/// Estimates the work of deriving the ranges of a condition.
pub(crate) fn steps(node: &Node, field: Field<'_>) -> usize {
    match node {
        Node::And(nodes) | Node::Or(nodes) => nodes.iter().map(|node| steps(node, field)).sum(),
        Node::Field(path, Predicate::In(set, regexes)) if field.is(path) => {
            RANGE_STEPS * (set.values().len() + regexes.len())
        }
        Node::Field(path, _) | Node::Bound(path, ..) if field.is(path) => RANGE_STEPS,
        Node::Expr(_, implied) => steps(implied, field),
        _ => 1,
    }
}

/// Returns `None` if the condition allows every key.
fn of_node(node: &Node, field: Field<'_>) -> Option<Vec<KeyRange>> {
    let is_collated = field.is_collated;
    let ranges = match node {
        Node::And(nodes) => of_all(nodes, field)?,
        Node::Or(nodes) => {
            let branches = nodes.iter().map(|node| of_node(node, field));
            union(branches.collect::<Option<Vec<_>>>()?.into_iter().flatten().collect())
        }
        Node::Field(path, predicate) if field.is(path) && field.can_bound(predicate) => {
            of_predicate(predicate, is_collated)?
        }
        Node::Expr(_, implied) => of_node(implied, field)?,
        Node::Bound(path, comparison, value) if field.path.is_none() && path.is_id() => {
            let has_text = may_hold_text(value.view()) || value.view().kind() == Type::Array;
            let point = (!is_collated || !has_text).then(|| KeyRange::point(key::encode(value)))?;
            union(vec![compared(*comparison, point, KeyRange::all())])
        }
        _ => return None,
    };
    Some(ranges).filter(|ranges| !ranges.first().is_some_and(KeyRange::is_all))
}

/// Returns the ranges of conditions that must all hold. The caller counts their [`steps`].
pub(crate) fn of_conditions<'a>(
    nodes: impl IntoIterator<Item = &'a Node>,
    field: Field<'_>,
) -> Vec<KeyRange> {
    of_all(nodes, field).unwrap_or_else(|| vec![KeyRange::all()])
}

fn of_all<'a>(
    nodes: impl IntoIterator<Item = &'a Node>,
    field: Field<'_>,
) -> Option<Vec<KeyRange>> {
    nodes
        .into_iter()
        .filter_map(|node| of_node(node, field))
        .take(INTERSECTIONS_MAX)
        .reduce(|a, b| intersection(&a, &b))
}

fn of_predicate(predicate: &Predicate, is_collated: bool) -> Option<Vec<KeyRange>> {
    let ranges = match predicate {
        Predicate::Compare(comparison, value) => {
            vec![of_comparison(*comparison, value.view(), is_collated)]
        }
        Predicate::In(set, regexes) => {
            let values = set.values().iter();
            let points = values.map(|id| of_comparison(Comparison::Eq, id.view(), is_collated));
            points.chain(regexes.iter().map(of_regex)).collect()
        }
        Predicate::Regex(regex) => vec![of_regex(regex)],
        _ => return None,
    };
    Some(union(ranges))
}

fn of_comparison(comparison: Comparison, value: ValueRef<'_>, is_collated: bool) -> KeyRange {
    if comparison == Comparison::Eq && !(is_collated && may_hold_text(value)) {
        return KeyRange::point(key::encode(value));
    }
    let comparable = || match value.kind() {
        Type::MinKey | Type::MaxKey => KeyRange::all(),
        kind => KeyRange::of_type(kind),
    };
    if is_collated && may_hold_text(value) {
        return comparable();
    }
    compared(comparison, KeyRange::point(key::encode(value)), comparable())
}

/// Returns the keys of `all` that compare so with those of `equal`.
pub(crate) fn compared(comparison: Comparison, equal: KeyRange, all: KeyRange) -> KeyRange {
    match comparison {
        Comparison::Eq => equal,
        Comparison::Lt => KeyRange { end: equal.start, ..all },
        Comparison::Lte => KeyRange { end: equal.end, ..all },
        Comparison::Gt => KeyRange { start: equal.end, ..all },
        Comparison::Gte => KeyRange { start: equal.start, ..all },
    }
}

pub(crate) fn of_regex(regex: &RegexTest) -> KeyRange {
    let Some((last, rest)) = regex.prefix().split_last() else {
        return KeyRange::of_type(Type::String);
    };
    let key_of = |text: &[u8]| key::encode(StrRef::from(text));
    KeyRange { start: key_of(regex.prefix()), end: key_of(&[rest, &[last + 1]].concat()) }
}

pub(crate) fn union(mut ranges: Vec<KeyRange>) -> Vec<KeyRange> {
    ranges.retain(|range| range.start < range.end);
    ranges.sort();
    ranges.dedup_by(|next, merged| {
        let touches = next.start <= merged.end;
        if touches && next.end > merged.end {
            merged.end = std::mem::take(&mut next.end);
        }
        touches
    });
    ranges
}

pub(crate) fn intersection(mut left: &[KeyRange], mut right: &[KeyRange]) -> Vec<KeyRange> {
    let mut common = Vec::new();
    while let ([a, left_rest @ ..], [b, right_rest @ ..]) = (left, right) {
        let (start, end) = ((&a.start).max(&b.start), (&a.end).min(&b.end));
        if start < end {
            common.push(KeyRange { start: start.clone(), end: end.clone() });
        }
        if a.end < b.end { left = left_rest } else { right = right_rest }
    }
    common
}
