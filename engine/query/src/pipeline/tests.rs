use millpond_bson::{Array, Value, array, doc, json};

use super::*;
use crate::Effort;

fn parse(stages: Array) -> Pipeline {
    Pipeline::parse(stages.view(), Context::default()).expect("the pipeline is valid")
}

/// Pushes the input one document at a time, and returns the results or the error code.
fn run(pipeline: &mut Pipeline, mut input: impl Iterator<Item = Document>) -> Result<Array, i32> {
    let mut results = Vec::new();
    loop {
        match pipeline.step().map_err(|error| error.code.0)? {
            Step::Document(document) => results.push(document),
            Step::NeedsInput => match input.next() {
                Some(document) => pipeline.push(document),
                None => pipeline.finish(),
            },
            Step::Yield => {}
            Step::Request => panic!("the pipeline needs I/O"),
            Step::Done => return Ok(results.into_iter().collect()),
        }
    }
}

fn numbers() -> impl Iterator<Item = Document> {
    (0..5000).map(|n| doc! {"n": n})
}

#[test]
fn pipelines_give_the_listed_results() {
    let array = |text| match json::parse(text) {
        Ok(Value::Array(items)) => items,
        other => panic!("{text}: {other:?}"),
    };
    let (mut input, mut failures) = (Vec::new(), String::new());
    for line in include_str!("cases.txt").lines().filter(|line| line.starts_with(['{', '['])) {
        let Some((stages, expected)) = line.split_once(" => ") else {
            input.push(json::parse_document(line).expect("the input is a document"));
            continue;
        };
        let expected = match expected.strip_prefix("error ") {
            Some(code) => Err(code.parse().expect("the code is a number")),
            None => Ok(array(expected)),
        };
        let actual = Pipeline::parse(array(stages).view(), Context::default())
            .map_err(|error| error.code.0)
            .and_then(|mut pipeline| run(&mut pipeline, input.iter().cloned()));
        if actual != expected {
            failures += &format!("{line}\n  found {actual:?}\n");
        }
    }
    assert!(failures.is_empty(), "{failures}");
}

#[test]
fn limit_ends_the_input_early() {
    let (mut pipeline, mut input) = (parse(array![{"$limit": 3}, {"$count": "c"}]), numbers());
    assert_eq!(run(&mut pipeline, &mut input), Ok(array![{"c": 3}]));
    assert_eq!(input.next(), Some(doc! {"n": 3}));
}

#[test]
fn blocking_stages_keep_to_the_memory_limit_and_return_their_memory() {
    for stage in [
        doc! {"$sort": {"n": -1}},
        doc! {"$sample": {"size": 4000}},
        doc! {"$group": {"_id": "$n"}},
        doc! {"$group": {"_id": null, "all": {"$push": "$n"}}},
        doc! {"$group": {"_id": null, "all": {"$setUnion": {"$range": ["$n", 5000, 2500]}}}},
        doc! {"$setWindowFields": {"output": {"sum": {"$sum": "$n"}}}},
        doc! {"$bucketAuto": {"groupBy": "$n", "buckets": 2}},
        doc! {"$facet": {"all": [], "sorted": [{"$sort": {"n": -1}}]}},
    ] {
        let mut limited = parse(array![stage]);
        limited.set_memory_limit(10_000);
        assert_eq!(run(&mut limited, numbers()), Err(292), "{stage}");
        assert!((10_000..14_000).contains(&limited.memory_bytes()), "{stage}");

        let mut unlimited = parse(array![stage]);
        let before = unlimited.memory_bytes();
        assert!(run(&mut unlimited, numbers()).is_ok(), "{stage}");
        assert_eq!(unlimited.memory_bytes(), before, "{stage}");
    }
}

#[test]
fn sort_before_a_limit_holds_only_the_best_documents() {
    let find = Find { sort: doc! {"n": -1}, skip: 2, limit: Some(1), ..Find::default() };
    let mut pipeline = Pipeline::find(&find, Context::default()).expect("the query is valid");
    pipeline.set_memory_limit(1000);
    assert_eq!(run(&mut pipeline, numbers()), Ok(array![{"n": 4997}]));
}

#[test]
fn cross_product_yields_after_bounded_work() {
    let range = doc! {"$range": [0, 1000]};
    let mut pipeline = parse(array![
        {"$documents": [{"a": range, "b": range, "c": range}]},
        {"$unwind": "$a"}, {"$unwind": "$b"}, {"$unwind": "$c"}, {"$count": "n"},
    ]);
    for round in 1..5 {
        assert_eq!(pipeline.step(), Ok(Step::Yield));
        assert!(pipeline.context().work_done() < round * (YIELD_STEPS + 1000));
    }
}

#[test]
fn results_are_limited_in_size_and_depth() {
    let input = std::iter::once(doc! {"text": "x".repeat(9 << 20)});
    assert_eq!(run(&mut parse(array![{"$set": {"copy": "$text"}}]), input), Err(10334));
    for stage in [doc! {"$project": {"a": "$$ROOT"}}, doc! {"$group": {"_id": "$$ROOT"}}] {
        let mut pipeline = parse(std::iter::repeat_n(stage, 1000).collect());
        assert_eq!(run(&mut pipeline, numbers().take(1)), Err(15));
    }
}

#[test]
fn merge_passes_its_variables_as_literals() {
    let pipeline = parse(array![{"$merge": {"into": "t", "let": {"v": "$a"}, "whenMatched": []}}]);
    let Some(Sink::Merge(merge)) = pipeline.sink() else { panic!("the sink is not a merge") };
    let expected = doc! {"new": {"$literal": {"a": "$b"}}, "v": {"$literal": "$b"}};
    assert_eq!(merge.variables(&doc! {"a": "$b"}, pipeline.context()), Ok(expected));
}

/// Runs a pipeline that has all its input. Returns its results, and how many steps were deferred.
fn run_briefly(pipeline: &mut Pipeline) -> (Array, usize) {
    let (mut results, mut deferred) = (Vec::new(), 0);
    loop {
        pipeline.context().set_effort(Effort::Brief);
        let step = pipeline.step().or_else(|error| {
            assert!(error.is_deferred(), "{error}");
            deferred += 1;
            pipeline.context().set_effort(Effort::Full);
            pipeline.step()
        });
        match step.expect("the full effort suffices") {
            Step::Document(document) => results.push(document),
            Step::Done => return (results.into_iter().collect(), deferred),
            Step::NeedsInput | Step::Yield => {}
            Step::Request => panic!("the pipeline needs I/O"),
        }
    }
}

#[test]
fn deferred_steps_change_no_result() {
    let costly = doc! {"$regexMatch": {"input": "$text", "regex": "x".repeat(100)}};
    let random = doc! {"$rand": {}};
    let texts = [1, 2].map(|n| doc! {"n": n, "text": "x".repeat(30_000)}).to_vec();
    let both = doc! {"n": {"$sum": 1}, "a": {"$push": costly}};
    let long = vec![doc! {"a": vec![0; 300_000]}];
    let fields: Document = (0..30_000).map(|n| (n.to_string(), n)).collect();
    let wide = std::iter::repeat_n(("b", Value::Null), 260_000);
    let wide: Document = [("a", array![1, 2].into())].into_iter().chain(wide).collect();
    for (input, stage) in [
        (&texts, doc! {"$match": {"$expr": costly}}),
        (&texts, doc! {"$set": {"a": [random, costly, random]}}),
        (&texts, doc! {"$set": {"a": {"$convert": {"input": costly, "to": "int", "onError": 7}}}}),
        (&texts, doc! {"$group": {"_id": random, "n": {"$sum": "$n"}, "a": {"$push": costly}}}),
        (&long, doc! {"$group": {"_id": 0, "n": {"$sum": 1}, "a": {"$concatArrays": "$a"}}}),
        (&long, doc! {"$sort": {"a": 1}}),
        (
            &texts,
            doc! {"$facet": {"a": [{"$count": "n"}], "b": [{"$set": {"a": [random, costly]}}]}},
        ),
        (&texts, doc! {"$redact": {"$cond": [costly, "$$DESCEND", "$$PRUNE"]}}),
        (&texts, doc! {"$setWindowFields": {"output": {"n": {"$sum": 1}, "a": {"$push": costly}}}}),
        (&texts, doc! {"$bucketAuto": {"groupBy": "$n", "buckets": 1, "output": both}}),
        (&vec![fields], doc! {"$group": {"_id": 0, "a": {"$mergeObjects": "$$ROOT"}}}),
        (&vec![wide], doc! {"$unwind": "$a"}),
    ] {
        let [mut brief, mut full] = [(); 2].map(|()| {
            let mut pipeline = parse(array![stage]);
            input.iter().for_each(|document| pipeline.push(document.clone()));
            pipeline.finish();
            pipeline
        });
        let (results, deferred) = run_briefly(&mut brief);
        assert!(deferred > 0, "{stage} is not deferred");
        assert!(Ok(results) == run(&mut full, std::iter::empty()), "{stage}");
        assert_eq!(brief.memory_bytes(), full.memory_bytes(), "{stage}");
    }
}
