//! Computes basic arithmetic for many rows at once.
//!
//! It gives up where the evaluator of single rows would fail, and on operands other than numbers.

use millpond_bson::{Number, Str, ValueRef};

use super::{
    Expression,
    tree::{Node, Variable},
};

/// The most operands and operators. This bounds the time for a batch.
const NODES_MAX: usize = 16;

/// An operator with two operands. Returns `None` if it fails.
type Arithmetic = fn(Number, Number) -> Option<Number>;
/// Returns the value of a top-level field in each row, unless it is not known.
type Operands<'a, 'v> = &'a dyn Fn(&Str) -> Option<Vec<ValueRef<'v>>>;

impl Expression {
    /// Whether [`for_rows`](Self::for_rows) can succeed.
    pub(crate) fn takes_columns(&self) -> bool {
        count_nodes(&self.root).is_some_and(|nodes| nodes <= NODES_MAX)
    }

    /// Returns the result for each of so many rows, unless it gives up. A result of `None` is null.
    pub(crate) fn for_rows(
        &self,
        rows: usize,
        field: Operands<'_, '_>,
    ) -> Option<Vec<Option<Number>>> {
        numbers(&self.root, rows, field)
    }
}

/// Returns the size of a tree that has only top-level fields, numbers and basic arithmetic.
fn count_nodes(node: &Node) -> Option<usize> {
    match node {
        Node::Constant(Some(value)) => value.view().is_number().then_some(1),
        Node::Field(Variable::Root, path) => (path.len() == 1).then_some(1),
        _ => as_arithmetic(node).and_then(|(_, a, b)| Some(1 + count_nodes(a)? + count_nodes(b)?)),
    }
}

fn as_arithmetic(node: &Node) -> Option<(Arithmetic, &Node, &Node)> {
    let Node::Operation(operation) = node else { return None };
    let [left, right] = &operation.operands[..] else { return None };
    let apply: Arithmetic = match operation.operator.name {
        // A sum starts with zero, and so is never a negative zero.
        "$add" => |a, b| Some(Number::Int32(0) + a + b),
        "$subtract" => |a, b| Some(a - b),
        "$multiply" => |a, b| Some(a * b),
        "$divide" => |a, b| (!b.is_zero()).then(|| a / b),
        _ => return None,
    };
    Some((apply, left, right))
}

/// Returns the result for each row. Within it, `None` stands for null or a missing value.
fn numbers(node: &Node, rows: usize, field: Operands<'_, '_>) -> Option<Vec<Option<Number>>> {
    let operand = |value: ValueRef<'_>| match value {
        ValueRef::Null => Some(None),
        ValueRef::Int32(_) | ValueRef::Int64(_) | ValueRef::Double(_) => Some(value.as_number()),
        _ => None,
    };
    match node {
        Node::Constant(Some(value)) => Some(vec![operand(value.view())?; rows]),
        Node::Field(Variable::Root, path) if let [name] = &path[..] => {
            field(name)?.into_iter().map(operand).collect()
        }
        _ => {
            let (apply, left, right) = as_arithmetic(node)?;
            let mut results = numbers(left, rows, field)?;
            for (left, right) in results.iter_mut().zip(numbers(right, rows, field)?) {
                *left = match left.zip(right) {
                    Some((left, right)) => Some(apply(left, right)?),
                    None => None,
                };
            }
            Some(results)
        }
    }
}
