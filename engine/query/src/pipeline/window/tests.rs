use millpond_bson::{Array, Document, Value, array, doc};

use crate::{
    Context, Pipeline,
    pipeline::{Step, YIELD_STEPS},
};

fn parse(stages: Array) -> Pipeline {
    Pipeline::parse(stages.view(), Context::default()).expect("the pipeline is valid")
}

/// Returns the field `out` of each result.
fn outputs(pipeline: &mut Pipeline, input: &[Document]) -> Vec<Value> {
    let (mut input, mut outputs) = (input.iter().cloned(), Vec::new());
    loop {
        let work_before = pipeline.context().work_done();
        match pipeline.step().expect("the pipeline succeeds") {
            Step::Document(result) => outputs.extend(result.get("out").map(|out| out.detach())),
            Step::NeedsInput => match input.next() {
                Some(document) => pipeline.push(document),
                None => pipeline.finish(),
            },
            Step::Done => return outputs,
            _ => {}
        }
        assert!(pipeline.context().work_done() - work_before < YIELD_STEPS + 1000);
    }
}

fn window(function: &Document, window: Document) -> Pipeline {
    let out: Document = function.iter().chain(&doc! {"window": window}).collect();
    parse(array![{"$setWindowFields": {"sortBy": {"t": 1}, "output": {"out": out}}}])
}

#[test]
fn each_window_has_the_result_of_a_group_of_its_documents() {
    let values = array![3, null, 1.5, 7, "x", 3, (-2_i64), 0.25, 7, 4];
    let times = [0_i32, 1, 1, 2, 5, 6, 6, 9, 10, 20];
    let document = |(t, v)| doc! {"t": t, "v": v, "a": [v, t]};
    let input: Vec<Document> = times.into_iter().zip(values.iter()).map(document).collect();
    let two = doc! {"input": "$v", "n": 2};
    let best = doc! {"output": "$t", "sortBy": {"v": 1}, "n": 2};
    let functions = doc! {
        "$sum": "$v", "$avg": "$v", "$min": "$v", "$max": "$v", "$first": "$v", "$last": "$v",
        "$push": "$v", "$addToSet": "$v", "$concatArrays": "$a", "$setUnion": "$a", "$count": {},
        "$firstN": two, "$lastN": two, "$minN": two, "$maxN": two, "$topN": best, "$bottomN": best,
        "$median": {"input": "$v", "method": "approximate"},
    };
    let bound =
        |distance: i32| if distance.abs() > 50 { "unbounded".into() } else { distance.into() };
    for function in functions.iter().map(|(name, argument)| doc! {(name): argument}) {
        for (lower, upper) in [(-99, 99), (-99, -1), (0, 99), (-1, 1), (-4, -2), (2, 3)] {
            for axis in ["documents", "range"] {
                let bounds: [Value; 2] = [bound(lower), bound(upper)];
                let actual = outputs(&mut window(&function, doc! {(axis): bounds}), &input);
                let at = |index: usize| if axis == "range" { times[index] } else { index as i32 };
                for (current, actual) in actual.iter().enumerate() {
                    let members = (0..input.len())
                        .filter(|index| (lower..=upper).contains(&(at(*index) - at(current))));
                    let members: Vec<_> = members.map(|index| input[index].clone()).collect();
                    let mut group = parse(array![{"$group": {"_id": 0, "out": function}}]);
                    if let [expected] = &outputs(&mut group, &members)[..] {
                        assert_eq!(
                            actual, expected,
                            "{function}, {axis} {lower}..{upper}, {current}"
                        );
                    }
                }
                assert_eq!(actual.len(), input.len());
            }
        }
    }
}

#[test]
fn work_does_not_grow_with_the_window() {
    let input: Vec<_> = (0..2000).map(|t| doc! {"t": t}).collect();
    for name in ["$sum", "$max", "$stdDevPop", "$last"] {
        let [narrow, wide] = [1, 2000].map(|width| {
            let mut pipeline = window(&doc! {(name): "$t"}, doc! {"documents": [0, width]});
            outputs(&mut pipeline, &input);
            pipeline.context().work_done()
        });
        assert!(wide < 2 * narrow, "{name}: {wide} steps against {narrow}");
    }
}

#[test]
fn cumulative_window_does_not_hold_its_partition() {
    let input: Vec<_> = (0..2000).map(|t| doc! {"t": t}).collect();
    let mut pipeline = parse(array![{"$setWindowFields": {"output": {"out": {"$locf": "$t"}}}}]);
    pipeline.set_memory_limit(1000);
    assert_eq!(outputs(&mut pipeline, &input).last(), Some(&1999.into()));
}
