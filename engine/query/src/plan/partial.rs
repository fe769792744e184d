//! Decides whether a partial index holds every match of a query.

use super::bounds::Subject;
use crate::{
    Context, Result,
    fallible::{all, any},
    filter::{Node, Predicate},
};

/// The contexts of a query and of an index.
#[derive(Clone, Copy)]
pub(super) struct Implication<'a> {
    pub(super) query: &'a Context,
    pub(super) index: &'a Context,
}

impl Implication<'_> {
    /// Returns true only if each document that satisfies all `conditions` satisfies `partial`.
    pub(super) fn holds(self, conditions: &[&Node], partial: &Node) -> Result<bool> {
        self.query.charge(1 + conditions.len())?;
        let by_itself = match partial {
            Node::And(parts) => return all(parts, |part| self.holds(conditions, part)),
            Node::Or(parts) => any(parts, |part| self.holds(conditions, part))?,
            _ => self.holds_for_field(conditions, partial)?,
        };
        let in_branch = |branch: &Node| self.holds(&branch.conditions(), partial);
        Ok(by_itself
            || any(conditions, |condition| match condition {
                Node::Or(branches) => all(branches, in_branch),
                _ => Ok(false),
            })?)
    }

    fn holds_for_field(self, conditions: &[&Node], partial: &Node) -> Result<bool> {
        let Node::Field(path, required) = partial else { return Ok(false) };
        let Self { query, index } = self;
        let subject = Subject { path: path.parts(), has_arrays: true, query, index };
        any(conditions, |condition| {
            let given = match condition {
                Node::Field(other, given) if other == path => given,
                _ => return Ok(false),
            };
            Ok(match (given, required) {
                (Predicate::Type(given), Predicate::Type(required)) => given == required,
                (Predicate::Type(_), Predicate::Exists) => true,
                (_, Predicate::Exists) => {
                    subject.constrain(&[*condition])?.is_some_and(|found| found.is_present)
                }
                _ => match subject.exact(given)?.zip(subject.exact(required)?) {
                    Some((given, required)) => given.lies_within(required),
                    None => false,
                },
            })
        })
    }
}
