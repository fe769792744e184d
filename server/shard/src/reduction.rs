//! The stages of a query that run at the shards of a sharded collection.
//!
//! A shard keeps nothing between pages, so it reduces each page by itself, like a combiner in
//! MapReduce. The router's pipeline accepts any number of such partial results.

use millpond_bson::{Array, ArrayRef, Document, DocumentBuilder, DocumentRef, ValueRef, doc};

/// Larger stages are not worth sending and parsing for every page.
const STAGES_BYTES_MAX: usize = 16 << 10;
/// A page rarely has more documents, so a higher limit would remove none.
const TOP_MAX: u64 = 10_000;
/// Words of stages whose results may differ between the router and a shard.
const ROUTER_ONLY: [&str; 6] =
    ["$rand", "$sampleRate", "$meta", "$text", "$$CLUSTER_TIME", "$$USER_ROLES"];
/// Stages that treat each document by itself.
const STREAMING: [&str; 8] = [
    "$match",
    "$project",
    "$set",
    "$addFields",
    "$unset",
    "$unwind",
    "$replaceRoot",
    "$replaceWith",
];

/// Returns stages that drop the documents which cannot pass the sort and the limit at the start of
/// a valid pipeline. The others stay whole and in the order of `_id`, and the pipeline unchanged.
#[must_use]
pub fn top(stages: ArrayRef<'_>) -> Option<Vec<Document>> {
    let stages = named(stages)?;
    let sort = stages.iter().position(|stage| stage.name != "$match")?;
    if stages[sort].name != "$sort" {
        return None;
    }
    let mut count = 0_u64;
    for stage in &stages[sort + 1..] {
        match stage.name {
            "$skip" | "$limit" => {
                count = count.checked_add(stage.argument.as_i64()?.try_into().ok()?)?
            }
            "$project" | "$set" | "$addFields" | "$unset" => {}
            _ => return None,
        }
        if stage.name == "$limit" {
            let kept = [doc! { "$limit": count as i64 }, doc! { "$sort": { "_id": 1 } }];
            let all = stages[..=sort].iter().map(Stage::document).chain(kept);
            return portable(all.collect()).filter(|_| (1..=TOP_MAX).contains(&count));
        }
    }
    None
}

/// A pipeline in two parts.
#[derive(Debug)]
pub struct Split {
    /// Computes partial groups, whose order does not matter.
    pub at_shards: Vec<Document>,
    /// Merges them, and continues with the further stages.
    pub at_router: Array,
}

/// Splits a valid pipeline at its first group, if that does not depend on the order of its input.
#[must_use]
pub fn groups(stages: ArrayRef<'_>) -> Option<Split> {
    let stages = named(stages)?;
    let at = stages.iter().position(|stage| !STREAMING.contains(&stage.name))?;
    let Stage { name, argument } = stages[at];
    let (partial, merge) = match name {
        "$group" => split_group(argument.as_document()?).map(|(a, b)| (a, vec![b]))?,
        "$sortByCount" => {
            let (partial, merge) =
                split_group(doc! { "_id": argument, "count": { "$sum": 1 } }.view())?;
            (partial, vec![merge, doc! { "$sort": { "count": -1 } }])
        }
        "$count" => {
            let sum = doc! { "$group": { "_id": null, (argument.as_str()?): { "$sum": "$n" } } };
            (doc! { "$count": "n" }, vec![sum, doc! { "$unset": "_id" }])
        }
        _ => return None,
    };
    let (before, after) = (&stages[..at], &stages[at + 1..]);
    Some(Split {
        at_shards: portable(before.iter().map(Stage::document).chain([partial]).collect())?,
        at_router: merge.into_iter().chain(after.iter().map(Stage::document)).collect(),
    })
}

/// Returns the `$group` for the shards and that for the router.
fn split_group(group: DocumentRef<'_>) -> Option<(Document, Document)> {
    let (mut partial, mut merge) = (DocumentBuilder::new(), DocumentBuilder::new());
    partial.append("_id", group.get("_id")?);
    merge.append("_id", "$_id");
    for (index, (name, call)) in group.iter().filter(|(name, _)| name != "_id").enumerate() {
        let (operator, input) = call.as_document()?.first()?;
        let (first, input, second) = match operator.as_str()? {
            "$count" => ("$sum", ValueRef::Int32(1), "$sum"),
            "$sum" => ("$_partialSum", input, "$_mergeSums"),
            "$avg" => ("$_partialSum", input, "$_mergeAverages"),
            "$addToSet" => ("$addToSet", input, "$setUnion"),
            same @ ("$min" | "$max") => (same, input, same),
            _ => return None,
        };
        partial.append(format!("p{index}"), doc! { (first): input });
        merge.append(name, doc! { (second): format!("$p{index}") });
    }
    Some((doc! { "$group": partial.finish() }, doc! { "$group": merge.finish() }))
}

#[derive(Clone, Copy)]
struct Stage<'a> {
    name: &'a str,
    argument: ValueRef<'a>,
}

impl Stage<'_> {
    fn document(&self) -> Document {
        doc! { (self.name): self.argument }
    }
}

/// Returns the stages of a pipeline that is small enough to be divided.
fn named(stages: ArrayRef<'_>) -> Option<Vec<Stage<'_>>> {
    if stages.byte_len() > STAGES_BYTES_MAX {
        return None;
    }
    let fields = stages.iter().map(|stage| stage.as_document()?.first());
    fields.map(|field| Some(Stage { name: field?.0.as_str()?, argument: field?.1 })).collect()
}

fn portable(stages: Vec<Document>) -> Option<Vec<Document>> {
    let mentions = |stage: &Document, word: &str| {
        stage.as_bytes().windows(word.len()).any(|bytes| bytes == word.as_bytes())
    };
    let stays = |stage: &Document| ROUTER_ONLY.iter().any(|word| mentions(stage, word));
    (!stages.iter().any(stays)).then_some(stages)
}

#[cfg(test)]
mod tests {
    use super::*;
    use millpond_bson::array;
    use millpond_query::{Context, Pipeline, pipeline::Step};

    fn run(stages: &Array, input: &[Document]) -> Vec<Document> {
        let mut pipeline = Pipeline::parse(stages.view(), Context::default()).expect("valid");
        input.iter().for_each(|document| pipeline.push(document.clone()));
        pipeline.finish();
        let mut output = Vec::new();
        loop {
            match pipeline.step().expect("succeeds") {
                Step::Document(document) => output.push(document),
                Step::Done => return output,
                _ => {}
            }
        }
    }

    fn run_in_pages(stages: Vec<Document>, input: &[Document]) -> Vec<Document> {
        let stages = stages.into_iter().collect();
        input.chunks(3).flat_map(|page| run(&stages, page)).collect()
    }

    fn input() -> Vec<Document> {
        let values = array![1e16, 1.0, "a", 0.1, null, (-1e16), (i64::MAX), (i64::MAX), (i64::MIN)];
        values.iter().zip(0..).map(|(v, id)| doc! { "_id": id, "g": id / 6, "v": v }).collect()
    }

    #[test]
    fn partial_groups_give_the_same_results() {
        for stages in [
            array![{ "$group": { "_id": "$g", "s": { "$sum": "$v" }, "a": { "$avg": "$v" } } }],
            array![{ "$group": { "_id": {}, "m": { "$min": "$v" }, "s": { "$addToSet": "$g" } } }],
            array![{ "$match": { "g": 0 } }, { "$count": "all" }, { "$set": { "a": 1 } }],
            array![{ "$match": { "g": 9 } }, { "$count": "all" }],
            array![{ "$sortByCount": "$v" }],
        ] {
            let Split { at_shards, at_router } = groups(stages.view()).expect("it splits");
            assert_eq!(run(&at_router, &run_in_pages(at_shards, &input())), run(&stages, &input()));
        }
        let ordered = array![{ "$group": { "_id": null, "first": { "$first": "$v" } } }];
        assert!(groups(ordered.view()).is_none());
    }

    #[test]
    fn top_keeps_what_the_limit_needs() {
        let stages = array![{ "$sort": { "v": -1 } }, { "$skip": 1 }, { "$limit": 1 }];
        let kept = run_in_pages(top(stages.view()).expect("it has a limit"), &input());
        assert_eq!((kept.len(), run(&stages, &kept)), (6, run(&stages, &input())));
        assert_eq!(
            top(array![{ "$sort": { "v": 1 } }, { "$unwind": "$v" }, { "$limit": 1 }].view()),
            None
        );
    }
}
