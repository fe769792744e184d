//! The filter with which a query starts, and the fields that it needs of the matches.

use millpond_bson::{ArrayRef, Document, DocumentRef, ValueRef};

/// The most fields that are worth listing for a covered query. An index has no more.
const OUTPUTS_MAX: usize = 33;

/// The text of a query's start, as a shard needs it.
pub(super) struct Selection {
    pub(super) filter: Document,
    pub(super) collation: Option<Document>,
    /// [`millpond_shard::PlanRequest::outputs`].
    pub(super) outputs: Option<Vec<String>>,
}

/// Returns the top-level fields that a projection reads, if it only includes fields.
pub(super) fn outputs_of_projection(projection: DocumentRef<'_>) -> Option<Vec<String>> {
    let mut outputs = Vec::new();
    for (path, rule) in projection {
        let is_plain = (rule.is_number() || rule.as_bool().is_some()) && !path.contains(&b'$');
        match (path.as_str()?, rule.is_truthy()) {
            _ if !is_plain || outputs.len() == OUTPUTS_MAX => return None,
            ("_id", false) => {}
            (_, false) => return None,
            (path, true) => outputs.push(path.split('.').next()?.to_owned()),
        }
    }
    (!outputs.is_empty()).then_some(outputs)
}

/// Returns the top-level fields that a pipeline reads after its leading `$match` and `$sort`, if it
/// then only counts or includes fields.
pub(super) fn outputs_of_stages(stages: ArrayRef<'_>) -> Option<Vec<String>> {
    let is_constant = |value: ValueRef<'_>| value.is_number() || value.is_null();
    let counts = |(_, value): (_, ValueRef<'_>)| {
        is_constant(value)
            || value.as_document().and_then(|sum| sum.get("$sum")).is_some_and(is_constant)
    };
    let mut stages = stages.iter().map_while(|stage| stage.as_document()?.first()).peekable();
    for leading in ["$match", "$sort"] {
        stages.next_if(|(name, _)| *name == leading);
    }
    let (name, spec) = stages.find(|(name, _)| *name != "$skip" && *name != "$limit")?;
    match name.as_bytes() {
        b"$count" => Some(Vec::new()),
        b"$group" => spec.as_document()?.iter().all(counts).then(Vec::new),
        b"$project" => outputs_of_projection(spec.as_document()?),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use millpond_bson::{Array, array};

    #[test]
    fn only_counts_and_inclusions_limit_the_fields() {
        let outputs = |stages: Array| outputs_of_stages(stages.view());
        let count = array![{"$match": {"a": 1}}, {"$group": {"_id": 1, "n": {"$sum": 1}}}];
        assert_eq!(outputs(count), Some(Vec::new()));
        assert_eq!(outputs(array![{"$project": {"_id": 0, "a.b": 1}}]), Some(vec!["a".to_owned()]));
        assert_eq!(outputs(array![{"$project": {"_id": 0}}]), None);
        assert_eq!(outputs(array![{"$group": {"_id": "$a"}}]), None);
        assert_eq!(
            outputs(array![{"$sort": {"a": 1}}, {"$match": {"b": 1}}, {"$count": "n"}]),
            None
        );
    }
}
