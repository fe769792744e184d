//! The parsed form of a filter.
//!
//! The tree is normalized: an `And` or `Or` has no child of its own kind and never exactly one
//! child; `$ne`, `$nin`, `$nor` and `$exists: false` are a `Not`; a short `$all` is an `And`.

use std::{
    cmp::Ordering,
    hash::{Hash, Hasher},
    mem::discriminant,
};

use millpond_bson::{Str, Value};

use super::{BitTest, Schema, TypeSet, ValueSet};
use crate::{
    Expression, Path, Pattern,
    geo::{GeoTest, Near},
    text::TextSearch,
};

/// A condition on a document or, inside `$elemMatch`, on an array item.
#[derive(Debug)]
pub enum Node {
    /// All conditions hold.
    And(Vec<Node>),
    /// At least one condition holds.
    Or(Vec<Node>),
    /// The condition does not hold.
    Not(Box<Node>),
    /// Any of the values at the path satisfies the predicate.
    Field(Path, Predicate),
    /// The array item itself satisfies the predicate. Occurs only in [`Predicate::AnyItem`].
    Item(Predicate),
    /// `$expr`, and a condition of [`Node::Bound`]s that it implies.
    Expr(Box<Expression>, Box<Node>),
    /// The value at the path compares so in an expression: whatever its type, and an array as a
    /// whole. It is only for the planner, and is never evaluated.
    Bound(Path, Comparison, Value),
    /// `$jsonSchema`.
    Schema(Schema),
    /// `$sampleRate`: holds with this probability.
    Sample(f64),
    /// `$text`. It leaves the score of a match in the context.
    Text(Box<TextSearch>),
}

/// A condition on one value, which may be missing.
#[derive(Debug)]
pub enum Predicate {
    /// A comparison with a value of the same type rank. A missing value counts as null.
    Compare(Comparison, Value),
    /// `$in`: the value is in the set or matches one of the regular expressions.
    In(ValueSet, Vec<RegexTest>),
    /// A long `$all`: this value and the earlier ones at the path include the whole set.
    All(ValueSet),
    /// `$regex`.
    Regex(Box<RegexTest>),
    /// `$exists`.
    Exists,
    /// `$type`.
    Type(TypeSet),
    /// `$mod`.
    Mod {
        /// The divisor, which is not zero.
        divisor: i64,
        /// The expected remainder.
        remainder: i64,
    },
    /// `$bitsAllSet` and its three relatives.
    Bits(BitTest),
    /// A geospatial operator.
    Geo(Box<GeoTest>),
    /// `$size`.
    Size(usize),
    /// `$elemMatch` with operators on the item itself.
    AnyItem(Box<Node>),
    /// `$elemMatch` with conditions on the item's fields.
    AnyDocument(Box<Node>),
}

/// A comparison operator.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Comparison {
    /// `$eq`.
    Eq,
    /// `$lte`.
    Lte,
    /// `$lt`.
    Lt,
    /// `$gt`.
    Gt,
    /// `$gte`.
    Gte,
}

impl Comparison {
    /// Returns whether the operator holds for a value that compares with the operand as `order`.
    pub fn accepts(self, order: Ordering) -> bool {
        match self {
            Self::Eq => order.is_eq(),
            Self::Lte => order.is_le(),
            Self::Lt => order.is_lt(),
            Self::Gt => order.is_gt(),
            Self::Gte => order.is_ge(),
        }
    }
}

/// A regular expression in a filter. It matches strings, and a stored copy of itself.
#[derive(Debug)]
pub struct RegexTest {
    pub(super) source: Str,
    pub(super) options: Str,
    pub(super) pattern: Pattern,
}

impl RegexTest {
    /// Returns ASCII text, possibly empty, with which every matching string starts.
    pub fn prefix(&self) -> &[u8] {
        let is_simple = self.options.is_empty() && !self.source.contains(&b'|');
        let Some(rest) = self.source.strip_prefix(b"^").filter(|_| is_simple) else { return &[] };
        let is_literal = |byte: &u8| byte.is_ascii_alphanumeric() || b" #,-/:=@_".contains(byte);
        // What follows the literals may make the last one optional.
        let end = rest.iter().position(|byte| !is_literal(byte));
        end.map_or(rest, |end| &rest[..end.saturating_sub(1)])
    }
}

impl Node {
    pub(super) const TRUE: Self = Self::And(Vec::new());
    pub(super) const FALSE: Self = Self::Or(Vec::new());

    /// Returns the conditions that must all hold.
    pub fn conjuncts(&self) -> &[Self] {
        if let Self::And(nodes) = self { nodes } else { std::slice::from_ref(self) }
    }

    /// Returns the conditions that must all hold, with what each `$expr` implies in its place.
    pub(crate) fn conditions(&self) -> Vec<&Self> {
        let mut all = Vec::new();
        for node in self.conjuncts() {
            match node {
                Self::Expr(_, implied) => all.extend(implied.conjuncts()),
                _ => all.push(node),
            }
        }
        all
    }

    /// Returns the path and value of a test for equality.
    pub fn as_equality(&self) -> Option<(&Path, &Value)> {
        match self {
            Self::Field(path, Predicate::Compare(Comparison::Eq, value)) => Some((path, value)),
            _ => None,
        }
    }

    /// Returns the path and the argument of a `$near`.
    pub fn as_near(&self) -> Option<(&Path, &Near)> {
        match self {
            Self::Field(path, Predicate::Geo(test)) if let GeoTest::Near(near) = &**test => {
                Some((path, near))
            }
            _ => None,
        }
    }

    /// Returns all conditions below the logical operators.
    pub fn leaves(&self) -> Vec<&Self> {
        let (mut leaves, mut pending) = (Vec::new(), vec![self]);
        while let Some(node) = pending.pop() {
            match node {
                Self::And(nodes) | Self::Or(nodes) => pending.extend(nodes),
                Self::Not(node) => pending.push(node),
                leaf => leaves.push(leaf),
            }
        }
        leaves
    }

    /// Hashes the operators and paths, and none of the values.
    pub(crate) fn shape(&self) -> u64 {
        let hasher = &mut xxhash_rust::xxh3::Xxh3Default::new();
        discriminant(self).hash(hasher);
        match self {
            Self::And(nodes) | Self::Or(nodes) => {
                // A sum does not depend on the order.
                nodes.iter().map(Self::shape).fold(0, u64::wrapping_add).hash(hasher);
            }
            Self::Not(node) | Self::Expr(_, node) => node.shape().hash(hasher),
            Self::Bound(path, comparison, _) => {
                path.parts().iter().for_each(|name| name.as_bytes().hash(hasher));
                discriminant(comparison).hash(hasher);
            }
            Self::Field(path, predicate) => {
                path.parts().iter().for_each(|name| name.as_bytes().hash(hasher));
                discriminant(predicate).hash(hasher);
                if let Predicate::Compare(comparison, _) = predicate {
                    discriminant(comparison).hash(hasher);
                }
            }
            _ => {}
        }
        hasher.finish()
    }

    /// Returns the `$text` among the [`leaves`](Self::leaves).
    pub fn text(&self) -> Option<&TextSearch> {
        match self {
            Self::Text(search) => Some(search),
            Self::And(nodes) | Self::Or(nodes) => nodes.iter().find_map(Self::text),
            Self::Not(node) => node.text(),
            _ => None,
        }
    }

    pub(super) fn all(nodes: Vec<Self>) -> Self {
        Self::single_or(nodes, |nodes| {
            let parts = |node| if let Self::And(nodes) = node { nodes } else { vec![node] };
            let mut nodes: Vec<Self> = nodes.into_iter().flat_map(parts).collect();
            nodes.sort_by_key(Self::evaluation_order);
            Self::single_or(nodes, Self::And)
        })
    }

    pub(super) fn any(nodes: Vec<Self>) -> Self {
        let parts = |node| if let Self::Or(nodes) = node { nodes } else { vec![node] };
        Self::single_or(nodes.into_iter().flat_map(parts).collect(), Self::Or)
    }

    pub(super) fn negated(self) -> Self {
        Self::Not(Box::new(self))
    }

    fn single_or(nodes: Vec<Self>, combine: fn(Vec<Self>) -> Self) -> Self {
        <[Self; 1]>::try_from(nodes).map_or_else(combine, |[node]| node)
    }

    /// Orders the children of an `And`. The last one that matches an item gives the positional `$`.
    fn evaluation_order(&self) -> u8 {
        match self {
            Self::Field(_, Predicate::AnyItem(_) | Predicate::AnyDocument(_)) => 0,
            Self::Field(_, Predicate::Compare(comparison, _)) => 1 + *comparison as u8,
            Self::Field(..) => u8::MAX - 2,
            // The other conditions spare it the documents on which it would fail.
            Self::Expr(..) => u8::MAX,
            _ => u8::MAX - 1,
        }
    }
}
