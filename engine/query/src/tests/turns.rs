//! No hostile query holds a core for more than 10 ms of simulated work at a time.
//!
//! Work that is not counted would pass any bound. So each case must also count more than the bound
//! in total, or be deferred.

use std::sync::Arc;

use millpond_bson::{Array, Document, Value, doc, json};

use super::requests::Caller;
use crate::{
    Context, Effort, Filter, Result, Sort,
    index::{ArrayFields, Index, IndexId},
    plan::{Available, Hints, Query},
};

/// The steps that stand for 10 ms. `docs/queries.md` has the calibration.
const TURN_STEPS_MAX: u64 = 200_000;
const MEMORY_BYTES: usize = 16 << 20;

fn collection() -> Vec<Document> {
    (0..1000).map(|n| doc! {"_id": n, "a": n * 7 % 1000, "s": "x".repeat(64)}).collect()
}

/// Runs stages on the collection, asserts the bound, and returns the error code if there is one.
fn run_in_turns(stages: &str, caller: &mut Caller) -> Option<i32> {
    let Ok(Value::Array(parsed)) = json::parse(&format!("[{stages}]")) else { panic!("{stages}") };
    let code = caller.run(&parsed, &collection()).err();
    let (longest, total) = (caller.turns.iter().max(), caller.turns.iter().sum::<u64>());
    assert!(longest <= Some(&TURN_STEPS_MAX), "{stages}: a turn has {longest:?} steps");
    assert!(total + caller.pool_steps > TURN_STEPS_MAX, "{stages}: only {total} steps are counted");
    code
}

/// Asserts that `work` is deferred within the bound, and succeeds when it is repeated.
#[track_caller]
fn assert_deferred<T>(context: &Context, work: impl Fn() -> Result<T>) -> T {
    let before = context.work_done();
    context.set_effort(Effort::Brief);
    assert!(work().is_err_and(|error| error.is_deferred()), "the work stays on the core");
    assert!(context.work_done() - before <= TURN_STEPS_MAX);
    context.set_effort(Effort::Full);
    work().expect("the full effort suffices")
}

/// Stages that turn the collection into 6,000 documents.
const MANY: &str = r#"{"$set": {"b": {"$range": [0, 6]}}}, {"$unwind": "$b"}"#;

#[test]
fn stages_beyond_memory_work_in_short_turns() {
    for stage in [r#"{"$sort": {"b": 1, "a": 1}}"#, r#"{"$group": {"_id": ["$b", "$a"]}}"#] {
        let mut caller = Caller::scanning(Vec::new(), 1 << 20);
        assert_eq!(run_in_turns(&format!("{MANY}, {stage}"), &mut caller), None);
        assert!(caller.has_spilled(), "{stage}");
    }
}

#[test]
fn blocking_stages_work_in_short_turns() {
    for stage in [
        r#"{"$sort": {"a": 1}}"#,
        r#"{"$group": {"_id": 0, "all": {"$push": "$s"}, "set": {"$addToSet": {"k": "$_id"}}}}"#,
        r#"{"$facet": {"sorted": [{"$sort": {"a": 1}}], "counted": [{"$count": "n"}]}}"#,
        r#"{"$bucketAuto": {"groupBy": "$a", "buckets": 2}}"#,
        r#"{"$setWindowFields": {"sortBy": {"a": 1}, "output": {"n": {"$sum": "$b"}}}}"#,
    ] {
        let mut caller = Caller::scanning(Vec::new(), MEMORY_BYTES);
        assert_eq!(run_in_turns(&format!("{MANY}, {stage}"), &mut caller), None, "{stage}");
    }
}

#[test]
fn joins_and_generated_documents_work_in_short_turns() {
    let cross = r#"{"$lookup": {"from": "f", "pipeline": [], "as": "j"}}"#;
    for stages in [
        &format!(r#"{cross}, {{"$unwind": "$j"}}, {{"$skip": 30000}}, {{"$limit": 1}}"#),
        &format!(r#"{{"$limit": 50}}, {cross}"#),
        r#"{"$limit": 50},
           {"$lookup": {"from": "f", "localField": "s", "foreignField": "s", "as": "j"}}"#,
        r#"{"$limit": 10}, {"$graphLookup": {"from": "f", "startWith": "$s",
           "connectFromField": "s", "connectToField": "s", "as": "j"}}"#,
        r#"{"$limit": 1},
           {"$densify": {"field": "a", "range": {"step": 1, "bounds": [0, 40000]}}}"#,
    ] {
        let mut caller = Caller::scanning(collection(), MEMORY_BYTES);
        assert_eq!(run_in_turns(stages, &mut caller), None, "{stages}");
    }
}

#[test]
fn costly_conditions_work_in_short_turns() {
    let branches = vec![r#"{"a": -1, "s": ""}"#; 100].join(",");
    for (filter, code) in [
        (r#"{"s": {"$regex": "(x|xx)+\\1[^x]"}}"#, Some(51156)),
        (r#"{"s": {"$regex": "^(x|xx){1,7}\\1[^x]"}}"#, None),
        (r#"{"$expr": {"$in": [-1, {"$range": ["$a", 600]}]}}"#, None),
        (&format!(r#"{{"$or": [{branches}]}}"#), None),
    ] {
        let stage = format!(r#"{{"$match": {filter}}}"#);
        assert_eq!(run_in_turns(&stage, &mut Caller::default()), code, "{filter}");
    }
}

fn available() -> Result<[Available; 1]> {
    let index = Arc::new(Index::parse(&doc! {"key": {"a": 1}, "name": "a"}, None)?);
    Ok([Available { id: IndexId(1), index, arrays: ArrayFields::default() }])
}

#[test]
fn long_lists_are_parsed_and_planned_on_the_pool() -> Result<()> {
    let (indexes, hints) = (available()?, &Hints::default());
    let values: Array = (0..100_000).collect();
    let branches: Vec<_> = (0..10_000).map(|n| doc! {"a": n, "b": n}).collect();
    for spec in [doc! {"a": {"$in": values}}, doc! {"_id": {"$in": values}}, doc! {"$or": branches}]
    {
        let context = &Context::default();
        let filter = &assert_deferred(context, || Filter::parse(&spec, context));
        let query = Query::new(filter, None, hints, context);
        assert_deferred(context, || query.candidates(&indexes));
        if spec.contains_key("_id") {
            assert_eq!(assert_deferred(context, || filter.id_ranges(context)).len(), 100_000);
        }
    }
    Ok(())
}

#[test]
fn keys_of_a_huge_array_are_made_on_the_pool() -> Result<()> {
    let (document, context) = (doc! {"a": Vec::from_iter(0..30_000)}, &Context::default());
    let (sort, [Available { index, .. }]) = (Sort::parse(&doc! {"a": 1})?, available()?);
    assert_deferred(context, || sort.key(&document, context));
    assert_deferred(context, || index.entries(&document, context));
    Ok(())
}
