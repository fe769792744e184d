//! Evaluation of a filter on raw BSON. Only `$expr`, `$jsonSchema` and a long `$all` allocate.

use std::{cell::RefCell, collections::BTreeSet};

use millpond_bson::{ArrayRef, Number, Str, ValueRef};

use super::{Comparison, Node, Predicate, RegexTest};
use crate::{
    Context, Result,
    fallible::{all, any},
    metadata::TEXT_SCORE,
    path::array_index,
};

/// One evaluation of a condition.
#[derive(Clone, Copy)]
pub(crate) struct Matcher<'a> {
    context: &'a Context,
    /// The leading names of each path that stand for the subject itself.
    bound_names: usize,
    /// The index of the matching item in the outermost array.
    position: Option<usize>,
    /// The members of a [`Predicate::All`] that were found so far.
    found: Option<&'a RefCell<BTreeSet<usize>>>,
}

impl<'a> Matcher<'a> {
    pub(crate) fn new(context: &'a Context) -> Self {
        Self { context, bound_names: 0, position: None, found: None }
    }

    /// Returns a matcher for paths whose first name stands for the subject, as in array filters.
    pub(crate) fn with_placeholder(context: &'a Context) -> Self {
        Self { bound_names: 1, ..Self::new(context) }
    }

    pub(crate) fn matches(mut self, node: &Node, subject: ValueRef<'_>) -> Result<bool> {
        self.node(node, subject)
    }

    /// Returns the index of the array item through which `subject` matches.
    pub(crate) fn position(mut self, node: &Node, subject: ValueRef<'_>) -> Result<Option<usize>> {
        Ok(if self.node(node, subject)? { self.position } else { None })
    }

    /// Tests the values at `rest` below `top`, the value of the field with which a path begins. The
    /// predicate is not [`Predicate::All`].
    pub(crate) fn matches_below(
        mut self,
        top: Option<ValueRef<'_>>,
        rest: &[Str],
        predicate: &Predicate,
    ) -> Result<bool> {
        self.context.charge(1)?;
        match top {
            Some(value) => self.follow(value, rest, predicate),
            None => self.test_missing(predicate),
        }
    }

    /// Takes each condition on a field for true that is not [known](super::Filter::may_match).
    pub(crate) fn may_match(
        self,
        node: &Node,
        part: ValueRef<'_>,
        is_known: &dyn Fn(&[u8]) -> bool,
    ) -> Result<bool> {
        let is_decided = |node: &Node| matches!(node, Node::Field(path, _) if is_known(path.top()));
        self.context.charge(1)?;
        match node {
            Node::And(nodes) => all(nodes, |node| self.may_match(node, part, is_known)),
            Node::Or(nodes) => any(nodes, |node| self.may_match(node, part, is_known)),
            Node::Not(inner) if is_decided(inner) => self.matches(node, part),
            _ if is_decided(node) => self.matches(node, part),
            _ => Ok(true),
        }
    }

    fn node(&mut self, node: &Node, subject: ValueRef<'_>) -> Result<bool> {
        self.context.charge(1)?;
        match node {
            Node::And(nodes) => all(nodes, |node| self.node(node, subject)),
            // These two evaluate on a copy of the matcher, so they give no position.
            Node::Or(nodes) => any(nodes, |node| self.matches(node, subject)),
            Node::Not(node) => Ok(!self.matches(node, subject)?),
            Node::Field(path, predicate @ Predicate::All(_)) => {
                let found = RefCell::default();
                let mut matcher = Matcher { found: Some(&found), ..*self };
                let matches = matcher.follow(subject, &path.parts()[self.bound_names..], predicate);
                self.position = matcher.position;
                matches
            }
            Node::Field(path, predicate) => {
                self.follow(subject, &path.parts()[self.bound_names..], predicate)
            }
            Node::Item(predicate) => self.test(predicate, subject),
            Node::Bound(..) => Ok(true),
            Node::Expr(expression, _) => {
                let root = subject.as_document().unwrap_or_default().to_document();
                expression.is_true(&root, self.context)
            }
            Node::Schema(schema) => schema.accepts(subject, self.context),
            Node::Sample(rate) => Ok(self.context.random_fraction() < *rate),
            Node::Text(search) => {
                let score =
                    search.score(subject.as_document().unwrap_or_default(), self.context)?;
                self.context.metadata().set_score(TEXT_SCORE, score.unwrap_or(0.0));
                Ok(score.is_some())
            }
        }
    }

    /// Returns whether any value at `path` below `value` satisfies the predicate.
    fn follow(
        &mut self,
        mut value: ValueRef<'_>,
        path: &[Str],
        predicate: &Predicate,
    ) -> Result<bool> {
        for (depth, name) in path.iter().enumerate() {
            let child = match value {
                ValueRef::Document(document) => self.context.field(document, name)?,
                ValueRef::Array(items) => {
                    return self.follow_items(items, &path[depth..], predicate);
                }
                _ => None,
            };
            let Some(child) = child else { return self.test_missing(predicate) };
            value = child;
        }
        if let ValueRef::Array(items) = value
            && !matches!(
                predicate,
                Predicate::Size(_) | Predicate::AnyItem(_) | Predicate::AnyDocument(_)
            )
            && self.find_item(items, |mut matcher, item| matcher.test(predicate, item))?
        {
            return Ok(true);
        }
        self.test(predicate, value)
    }

    /// Continues in every document of an array, and in the item whose index is the next name.
    fn follow_items(
        &mut self,
        items: ArrayRef<'_>,
        path: &[Str],
        predicate: &Predicate,
    ) -> Result<bool> {
        let in_document = |mut matcher: Self, item: ValueRef<'_>| {
            Ok(item.as_document().is_some() && matcher.follow(item, path, predicate)?)
        };
        if self.find_item(items, in_document)? {
            return Ok(true);
        }
        match (array_index(&path[0]).and_then(|index| items.get(index)), &path[1..]) {
            (Some(item), []) => self.test(predicate, item),
            (Some(item @ (ValueRef::Document(_) | ValueRef::Array(_))), rest) => {
                self.follow(item, rest, predicate)
            }
            _ => Ok(false),
        }
    }

    /// Returns whether `accepts` holds for an item, and records the position of the first.
    fn find_item(
        &mut self,
        items: ArrayRef<'_>,
        mut accepts: impl FnMut(Self, ValueRef<'_>) -> Result<bool>,
    ) -> Result<bool> {
        for (index, (name, item)) in items.as_document().iter().enumerate() {
            self.context.charge_skip(&name, item)?;
            if accepts(Self { bound_names: 0, ..*self }, item)? {
                self.position = Some(index);
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn test_missing(&mut self, predicate: &Predicate) -> Result<bool> {
        let compares =
            matches!(predicate, Predicate::Compare(..) | Predicate::In(..) | Predicate::All(_));
        Ok(compares && self.test(predicate, ValueRef::Null)?)
    }

    fn test(&mut self, predicate: &Predicate, value: ValueRef<'_>) -> Result<bool> {
        let items = || value.as_array().unwrap_or_default();
        Ok(match predicate {
            Predicate::Compare(comparison, operand) => {
                self.compare(value, *comparison, operand.view())?
            }
            Predicate::In(set, regexes) => {
                set.find(value, self.context)?.is_some()
                    || any(regexes, |regex| self.search(regex, value))?
            }
            Predicate::All(set) => {
                let mut found = self.found.expect("a long $all has a path").borrow_mut();
                found.extend(set.find(value, self.context)?);
                found.len() == set.values().len()
            }
            Predicate::Regex(regex) => self.search(regex, value)?,
            Predicate::Exists => true,
            Predicate::Type(types) => types.contains(value.kind()),
            Predicate::Mod { divisor, remainder } => {
                let dividend = value.as_number().and_then(Number::truncate_to_i64);
                dividend.is_some_and(|dividend| dividend.wrapping_rem(*divisor) == *remainder)
            }
            Predicate::Bits(bits) => bits.matches(value, self.context)?,
            Predicate::Geo(test) => test.matches(value, self.context)?,
            Predicate::Size(size) => {
                self.context.charge(items().byte_len() / 16)?;
                value.as_array().is_some() && items().iter().take(size + 1).count() == *size
            }
            Predicate::AnyItem(node) => {
                self.find_item(items(), |matcher, item| matcher.matches(node, item))?
            }
            Predicate::AnyDocument(node) => {
                self.find_item(items(), |matcher, item| match item {
                    ValueRef::Document(_) => matcher.matches(node, item),
                    ValueRef::Array(nested) => matcher.matches(node, nested.as_document().into()),
                    _ => Ok(false),
                })?
            }
        })
    }

    /// Compares within one type rank. MinKey and MaxKey compare with all, and NaN only with itself.
    fn compare(
        &self,
        value: ValueRef<'_>,
        comparison: Comparison,
        operand: ValueRef<'_>,
    ) -> Result<bool> {
        let is_nan = |value: ValueRef<'_>| value.as_number().is_some_and(Number::is_nan);
        let is_comparable = matches!(operand, ValueRef::MinKey | ValueRef::MaxKey)
            || value.kind().rank() == operand.kind().rank() && is_nan(value) == is_nan(operand);
        Ok(is_comparable && comparison.accepts(self.context.compare_charged(value, operand)?))
    }

    fn search(&self, regex: &RegexTest, value: ValueRef<'_>) -> Result<bool> {
        self.context.charge(1)?;
        match value {
            ValueRef::String(text) | ValueRef::Symbol(text) => {
                regex.pattern.is_match(&text, self.context)
            }
            ValueRef::Regex { pattern, options } => {
                Ok(regex.source == pattern && regex.options == options)
            }
            _ => Ok(false),
        }
    }
}
