//! What the planner can conclude from a compiled expression.

use millpond_bson::{Str, Value};

use super::tree::{Node, Variable};
use crate::Fields;

/// The operators that accept any operands.
const INFALLIBLE: [&str; 9] = ["$and", "$or", "$not", "$eq", "$ne", "$gt", "$gte", "$lt", "$lte"];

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

pub(super) fn add_equalities<'a>(node: &'a Node, found: &mut Vec<(&'a [Str], &'a Value)>) {
    let Node::Operation(call) = node else { return };
    match (call.operator.name, &call.operands[..]) {
        ("$and", all) => all.iter().for_each(|operand| add_equalities(operand, found)),
        (
            "$eq",
            [Node::Field(Variable::Root, path), Node::Constant(Some(value))]
            | [Node::Constant(Some(value)), Node::Field(Variable::Root, path)],
        ) if !path.is_empty() => found.push((path, value)),
        _ => {}
    }
}
