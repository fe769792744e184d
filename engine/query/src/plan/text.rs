//! The scan of a text index for a `$text` query.

use millpond_bson::key;

use super::{Access, Available, Leg, partial::Implication, prefix_range};
use crate::{
    Code, Context, Result,
    error::fail,
    filter::{Node, ranges::may_hold_text},
    index::Search,
};

/// Returns the scan for the `$text` among `conditions`, if there is one. All matches satisfy them.
pub(super) fn scan(
    conditions: &[&Node],
    indexes: &[Available],
    context: &Context,
) -> Result<Option<Access>> {
    let Some(Node::Text(search)) = conditions.iter().find(|it| matches!(it, Node::Text(_))) else {
        return Ok(None);
    };
    let found = indexes.iter().find_map(|available| match &available.index.search {
        Some(Search::Text(text)) => Some((available, text)),
        _ => None,
    });
    let Some((Available { id, index, .. }, text)) = found else {
        fail!(Code::NO_QUERY_EXECUTION_PLANS, "the text index is hidden, or too new for the read");
    };
    if let Some(partial) = &index.partial
        && !(Implication { query: context, index: &index.context() })
            .holds(conditions, partial.root())?
    {
        fail!(Code::NO_QUERY_EXECUTION_PLANS, "the partial text index may lack some matches");
    }
    let mut prefix = Vec::new();
    for path in text.prefix() {
        context.charge(conditions.len())?;
        let mut equalities = conditions.iter().filter_map(|condition| condition.as_equality());
        let value = equalities.find(|(other, _)| *other == path).map(|(_, value)| value.view());
        match value.filter(|value| context.collator().is_none() || !may_hold_text(*value)) {
            Some(value) => key::append(&mut prefix, value),
            None => fail!(Code::NO_QUERY_EXECUTION_PLANS, "$text needs an equality on '{path}'"),
        }
    }
    let ranges: Vec<_> = search.keys(&prefix, context)?.into_iter().map(prefix_range).collect();
    let repeats = ranges.len() > 1;
    let legs = vec![Leg::new(Some(*id), ranges)];
    Ok(Some(Access { legs, repeats, ..Access::default() }))
}
