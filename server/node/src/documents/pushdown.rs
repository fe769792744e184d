//! What a scan may conclude from the text of a query. Every answer errs on the safe side.

use super::{
    error::Result,
    resolve::{Target, shard_key_of},
};
use millpond_bson::{Array, ArrayRef, Document, DocumentRef, ValueRef, doc};
use millpond_query::{Context, Pipeline, pipeline::Find};
use millpond_shard::{ScanFilter, ShardId, key::ShardKey};

/// A larger filter is not worth sending and parsing for every page.
const FILTER_BYTES_MAX: usize = 8 << 10;

/// Returns a filter for a shard on another node. The pipeline applies it again, so it must give
/// the same verdict twice: it has no random numbers, variables or times, and needs no index.
pub(super) fn scan_filter(
    filter: DocumentRef<'_>,
    collation: Option<Document>,
    context: &Context,
) -> Option<ScanFilter> {
    let is_pushed = !filter.is_empty()
        && filter.byte_len() <= FILTER_BYTES_MAX
        && !mentions(filter, "$text")
        && !mentions(filter, "$expr")
        && !mentions(filter, "$sampleRate");
    let now_ms = context.now_ms();
    is_pushed.then(|| ScanFilter {
        filter: filter.to_document().detach(),
        collation,
        variables: None,
        now_ms,
    })
}

/// Returns the shards that can have input for a pipeline. There is at least one.
pub(super) fn shards_for(target: &Target, pipeline: &Pipeline) -> Result<Vec<ShardId>> {
    let Some((pattern, filter)) = shard_key_of(&target.collection).zip(pipeline.leading_filter())
    else {
        return Ok(target.shards().collect());
    };
    let (key, count) = (ShardKey::parse(&pattern)?, target.collection.shard_count());
    let numbers = key.shards_for(filter, pipeline.context(), count);
    Ok(numbers.into_iter().map(|number| target.shard(number)).collect())
}

/// Returns the stages of a find that a shard could execute: those of a sort with a limit.
pub(super) fn stages_of(find: &Find) -> Array {
    let count = find.limit.and_then(|limit| i64::try_from(limit.checked_add(find.skip)?).ok());
    let Some(count) = count.filter(|_| !find.sort.is_empty()) else { return Array::new() };
    [doc! { "$match": &find.filter }, doc! { "$sort": &find.sort }, doc! { "$limit": count }]
        .into_iter()
        .collect()
}

/// Returns the filter of a pipeline's first stage; an empty one if that is not a `$match`.
pub(super) fn leading_match(stages: ArrayRef<'_>) -> DocumentRef<'_> {
    let filter = || stages.get(0)?.as_document()?.get("$match")?.as_document();
    filter().unwrap_or_default()
}

/// Whether each result has the `_id` of its input, so that a `$merge` into the collection that is
/// being read writes only behind the scan.
pub(super) fn keeps_ids(stages: ArrayRef<'_>) -> bool {
    let keeps = |stage: DocumentRef<'_>| match stage.first().map(|(name, _)| name.as_bytes()) {
        Some(b"$match" | b"$sort" | b"$skip" | b"$limit" | b"$merge") => true,
        Some(b"$set" | b"$addFields" | b"$unset" | b"$project") => {
            stage.byte_len() <= FILTER_BYTES_MAX && !mentions(stage, "_id")
        }
        _ => false,
    };
    stages.iter().all(|stage: ValueRef<'_>| stage.as_document().is_some_and(keeps))
}

fn mentions(spec: DocumentRef<'_>, word: &str) -> bool {
    spec.as_bytes().windows(word.len()).any(|bytes| bytes == word.as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;
    use millpond_bson::array;

    #[test]
    fn only_repeatable_filters_go_to_the_shard() {
        let is_pushed = |filter: Document| {
            let stages = array![{ "$match": filter }];
            scan_filter(leading_match(stages.view()), None, &Context::default()).is_some()
        };
        assert!(is_pushed(doc! { "a": { "$gt": 1 } }));
        assert!(!is_pushed(doc! { "$or": [{ "$sampleRate": 0.5 }] }));
        assert!(!is_pushed(doc! { "$expr": { "$rand": {} } }));
    }

    #[test]
    fn stages_that_may_change_ids_are_recognised() {
        assert!(keeps_ids(array![{ "$match": { "_id": 1 } }, { "$set": { "a": 1 } }].view()));
        assert!(!keeps_ids(array![{ "$unset": "_id" }].view()));
        assert!(!keeps_ids(array![{ "$replaceWith": "$a" }].view()));
    }
}
