//! The parsed form of a projection.

use std::collections::BTreeMap;

use millpond_bson::{DEPTH_MAX, Str};

use crate::{Code, Context, Expression, Fields, Result, error::fail, filter};

/// An estimate of the memory of a rule, without its name.
const RULE_BYTES: usize = 256;
/// An estimate of the memory of a tree with one rule.
const TREE_BYTES: usize = 1024;

/// The treatment of fields that have no rule.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Mode {
    DropOthers,
    KeepOthers,
}

/// The treatment of one field.
#[derive(Debug)]
pub(super) enum Rule {
    Include,
    Exclude,
    Compute(Box<Expression>),
    /// A part of an array. A negative `skip` counts from the end.
    Slice {
        skip: i64,
        limit: usize,
    },
    /// The first item that matches. The condition is on the whole document.
    ElemMatch(Box<filter::Node>),
    /// The item that the query's filter matched.
    Positional,
    Nested(Tree),
}

impl Rule {
    /// Returns whether the rule can write a field without an input at its place.
    pub(super) fn computes(&self) -> bool {
        match self {
            Self::Nested(tree) => tree.computes,
            _ => matches!(self, Self::Compute(_) | Self::ElemMatch(_)),
        }
    }

    /// Adds the fields that the rule reads from the root of the document.
    pub(super) fn add_computed_reads(&self, fields: &mut Fields) {
        match self {
            Self::Compute(expression) => expression.add_reads(fields),
            Self::Nested(tree) => tree.rules.iter().for_each(|it| it.1.add_computed_reads(fields)),
            Self::Positional => *fields = Fields::ALL,
            Self::Include | Self::Exclude | Self::Slice { .. } | Self::ElemMatch(_) => {}
        }
    }

    /// Returns whether the field is on the path of the positional `$`.
    pub(super) fn is_positional(&self) -> bool {
        match self {
            Self::Nested(tree) => tree.is_positional,
            _ => matches!(self, Self::Positional),
        }
    }
}

/// The rules for the fields of one document, nested at most 200 deep.
#[derive(Debug, Default)]
pub(super) struct Tree {
    rules: Vec<(Str, Rule)>,
    index_by_name: BTreeMap<Str, usize>,
    computes: bool,
    is_positional: bool,
}

impl Tree {
    /// Returns the rules in the order of the specification.
    pub(super) fn rules(&self) -> &[(Str, Rule)] {
        &self.rules
    }

    /// Returns the rule for `name` with its index in [`rules`](Self::rules).
    pub(super) fn find(&self, name: &[u8]) -> Option<(usize, &Rule)> {
        self.index_by_name.get(name).map(|&index| (index, &self.rules[index].1))
    }

    pub(super) fn computes(&self) -> bool {
        self.computes
    }

    pub(super) fn is_positional(&self) -> bool {
        self.is_positional
    }

    /// Adds a rule. Fails if its path and that of another rule are equal or one starts the other.
    pub(super) fn insert(&mut self, path: &[Str], rule: Rule, context: &Context) -> Result<()> {
        let Some((name, rest)) = path.split_first().filter(|_| path.len() <= DEPTH_MAX) else {
            fail!(Code::OVERFLOW, "a field path must have 1 to {DEPTH_MAX} parts");
        };
        context.charge(4 + name.len() / 64)?;
        self.computes |= rule.computes();
        self.is_positional |= rule.is_positional();
        let index = match self.index_by_name.get(name) {
            Some(_) if rest.is_empty() => fail!(31250, "path collision at '{name}'"),
            Some(index) => *index,
            None if rest.is_empty() => return self.push(name, rule, context).map(drop),
            None => self.push(name, Rule::Nested(Self::default()), context)?,
        };
        match &mut self.rules[index].1 {
            Rule::Nested(tree) => tree.insert(rest, rule, context),
            _ => fail!(31249, "path collision below '{name}'"),
        }
    }

    fn push(&mut self, name: &Str, rule: Rule, context: &Context) -> Result<usize> {
        let index = self.rules.len();
        context.reserve(name.len() + if index == 0 { TREE_BYTES } else { RULE_BYTES })?;
        self.index_by_name.insert(name.clone(), index);
        self.rules.push((name.clone(), rule));
        Ok(index)
    }
}
