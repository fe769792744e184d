//! Evaluates a filter on columns.
//!
//! Only the comparisons of numbers and dates have loops of their own. All other conditions call the
//! evaluator of single rows, so that they mean the same in both.

use super::Batch;
use crate::{
    Context, Result,
    expression::writer::COPY_BYTES_PER_STEP,
    filter::{Matcher, Node, Predicate},
};

/// Clears the rows of `mask` that do not satisfy a condition. The batch has all fields that it reads.
pub(super) fn narrow(
    batch: &Batch,
    node: &Node,
    mask: &mut [bool],
    context: &Context,
) -> Result<()> {
    context.charge(1 + mask.len() / 32)?;
    let clear = |mask: &mut [bool], rows: &[bool]| {
        mask.iter_mut().zip(rows).for_each(|(keeps, is_listed)| *keeps &= !is_listed);
    };
    let satisfying = |node, mask: &[bool]| {
        let mut rows = mask.to_vec();
        narrow(batch, node, &mut rows, context).map(|()| rows)
    };
    match node {
        Node::And(nodes) => {
            return nodes.iter().try_for_each(|node| narrow(batch, node, mask, context));
        }
        Node::Or(nodes) => {
            let mut refused = mask.to_vec();
            for node in nodes {
                let accepted = satisfying(node, &refused)?;
                clear(&mut refused, &accepted);
            }
            clear(mask, &refused);
        }
        Node::Not(node) => {
            let refused = satisfying(node, mask)?;
            clear(mask, &refused);
        }
        Node::Field(path, predicate)
            if !matches!(predicate, Predicate::All(_))
                && let Some(column) = batch.column(path.top()) =>
        {
            let rest = &path.parts()[1..];
            if let (Predicate::Compare(by, operand), []) = (predicate, rest)
                && column.compare(mask, *by, operand.view())
            {
                return Ok(());
            }
            column.retain(mask, |top| Matcher::new(context).matches_below(top, rest, predicate))?;
        }
        _ => {
            context.charge(batch.memory_bytes() / COPY_BYTES_PER_STEP)?;
            let rows = Vec::from_iter(super::selected(mask));
            for (row, document) in rows.iter().zip(batch.documents(&rows)) {
                mask[usize::from(*row)] =
                    Matcher::new(context).matches(node, (&document).into())?;
            }
        }
    }
    Ok(())
}
