//! What the planner can conclude from a compiled expression.

use millpond_bson::{Str, ValueRef};

use super::tree::{Node, Variable};
use crate::Fields;

/// The operators that accept any operands.
const INFALLIBLE: [&str; 9] = ["$and", "$or", "$not", "$eq", "$ne", "$gt", "$gte", "$lt", "$lte"];
/// The largest list of an `$in` whose items become conditions.
const LIST_BYTES_MAX: usize = 64 << 10;

pub(super) fn add_reads(node: &Node, fields: &mut Fields) {
    match node {
        Node::Field(Variable::Root, path) => match path.first() {
            Some(name) => fields.insert(name),
            None => *fields = Fields::ALL,
        },
        Node::Omitted | Node::Constant(_) | Node::Field(..) => {}
        Node::Array(items) => items.iter().for_each(|item| add_reads(item, fields)),
        Node::Document(all) => all.iter().for_each(|(_, value)| add_reads(value, fields)),
        Node::Operation(call) => call.operands.iter().for_each(|it| add_reads(it, fields)),
    }
}

pub(super) fn may_fail(node: &Node) -> bool {
    match node {
        Node::Omitted | Node::Constant(_) | Node::Field(..) => false,
        Node::Array(_) | Node::Document(_) => true,
        Node::Operation(call) => {
            !INFALLIBLE.contains(&call.operator.name) || call.operands.iter().any(may_fail)
        }
    }
}

/// Comparisons of fields with constants, which hold wherever an expression is true.
pub(crate) enum Implied<'a> {
    All(Vec<Self>),
    Any(Vec<Self>),
    /// A path, a constant, and whether the value at the path may be less, equal and greater.
    Compare(&'a [Str], ValueRef<'a>, [bool; 3]),
}

pub(super) fn implied(node: &Node) -> Implied<'_> {
    let nothing = Implied::All(Vec::new());
    let Node::Operation(call) = node else { return nothing };
    let mut orders = match call.operator.name {
        "$and" => return Implied::All(call.operands.iter().map(implied).collect()),
        "$or" => return Implied::Any(call.operands.iter().map(implied).collect()),
        "$lt" => [true, false, false],
        "$lte" => [true, true, false],
        "$eq" | "$in" => [false, true, false],
        "$gte" => [false, true, true],
        "$gt" => [false, false, true],
        _ => return nothing,
    };
    let is_list = call.operator.name == "$in";
    let (path, value) = match &call.operands[..] {
        [Node::Field(Variable::Root, path), Node::Constant(Some(value))] => (path, value.view()),
        [Node::Constant(Some(value)), Node::Field(Variable::Root, path)] if !is_list => {
            orders.reverse();
            (path, value.view())
        }
        _ => return nothing,
    };
    let compare = |value| Implied::Compare(path, value, orders);
    match value.as_array() {
        _ if !is_list => compare(value),
        Some(items) if items.byte_len() <= LIST_BYTES_MAX => {
            Implied::Any(items.iter().map(compare).collect())
        }
        _ => nothing,
    }
}
