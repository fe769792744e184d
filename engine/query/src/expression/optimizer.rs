//! Folds the constant parts of an expression, and lets operators prepare their constant operands.
//!
//! As in MongoDB, a constant part that fails is an error even in a branch that is never taken.

use millpond_bson::{Document, Value};

use super::{
    syntax::Syntax,
    tree::{Call, Node, Operation, Prepared, Scope},
};
use crate::{Context, Result};

pub(super) fn optimize(node: &mut Node, context: &Context) -> Result<()> {
    let is_constant = match node {
        Node::Omitted | Node::Constant(_) | Node::Field(..) => return Ok(()),
        Node::Array(items) => optimize_all(items, context)?,
        Node::Document(fields) => optimize_all(fields.iter_mut().map(|(_, node)| node), context)?,
        Node::Operation(operation) => {
            let is_constant = optimize_all(&mut operation.operands, context)?;
            match prepare(operation, context)? {
                Prepared::Result(value) => {
                    *node = Node::Constant(Some(value));
                    return Ok(());
                }
                prepared => operation.prepared = prepared,
            }
            is_constant && !matches!(operation.operator.syntax, Syntax::Random)
        }
    };
    if is_constant { fold(node, context) } else { Ok(()) }
}

/// Returns whether all of `nodes` have become constants.
fn optimize_all<'a>(
    nodes: impl IntoIterator<Item = &'a mut Node>,
    context: &Context,
) -> Result<bool> {
    let mut is_constant = true;
    for node in nodes {
        optimize(node, context)?;
        is_constant &= node.constant().is_some();
    }
    Ok(is_constant)
}

fn prepare(operation: &Operation, context: &Context) -> Result<Prepared> {
    (operation.operator.prepare)(&Call::new(operation, &Scope::new(&Document::new(), context)))
}

fn fold(node: &mut Node, context: &Context) -> Result<()> {
    let value = Scope::new(&Document::new(), context).evaluate_briefly(node)?;
    context.reserve(value.as_ref().map_or(0, Value::byte_len))?;
    *node = Node::Constant(value);
    Ok(())
}
