//! Folds the constant parts of an expression, and lets operators prepare their constant operands.
//!
//! As in MongoDB, a constant part that fails is an error even in a branch that no document takes.

use millpond_bson::{Document, Value};

use super::{
    syntax::Syntax,
    tree::{Call, Node, Operation, Prepared, Scope},
};
use crate::{Code, Context, Error, Result};

pub(super) fn optimize(node: &mut Node, context: &Context) -> Result<()> {
    match fold(node, context) {
        Err(error) if context.defers_failures() && !is_about_budget(&error) => Ok(()),
        result => result,
    }
}

fn is_about_budget(error: &Error) -> bool {
    error.is_deferred()
        || [Code::OPERATION_FAILED, Code::EXCEEDED_MEMORY_LIMIT].contains(&error.code)
}

fn fold(node: &mut Node, context: &Context) -> Result<()> {
    let reserved_before = context.reserved_bytes();
    let is_constant = match node {
        Node::Omitted | Node::Constant(_) | Node::Field(..) => return Ok(()),
        Node::Array(items) => optimize_all(items, context)?,
        Node::Document(fields) => optimize_all(fields.iter_mut().map(|(_, node)| node), context)?,
        Node::Operation(operation) => {
            let is_constant = match operation.operator.syntax {
                Syntax::Switch => optimize_switch(&mut operation.operands, context)?,
                _ => optimize_all(&mut operation.operands, context)?,
            };
            match prepare(operation, context)? {
                Prepared::Result(value) => {
                    *node = Node::Constant(Some(value));
                    return Ok(());
                }
                Prepared::Varying => return Ok(()),
                prepared => operation.prepared = prepared,
            }
            is_constant && !matches!(operation.operator.syntax, Syntax::Random)
        }
    };
    if is_constant {
        let value = Scope::new(&Document::new(), context).evaluate_briefly(node)?;
        // The value takes the place of its folded operands.
        let freed_bytes = context.reserved_bytes() - reserved_before;
        context.reserve(value.as_ref().map_or(0, Value::byte_len).saturating_sub(freed_bytes))?;
        *node = Node::Constant(value);
    }
    Ok(())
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

/// Like [`optimize_all`], but first removes the branches that constant conditions rule out.
fn optimize_switch(operands: &mut [Node], context: &Context) -> Result<bool> {
    let (branches, default) = operands.as_chunks_mut::<2>();
    let (mut is_constant, mut is_decided) = (true, false);
    for [case, then] in branches {
        if is_decided {
            *case = Node::Omitted;
        }
        optimize(case, context)?;
        match case.constant() {
            None => is_constant = false,
            Some(Some(value)) if value.is_truthy() => is_decided = true,
            Some(_) => *then = Node::Omitted,
        }
        is_constant &= optimize_all([then], context)?;
    }
    Ok(optimize_all(default, context)? && is_constant)
}
