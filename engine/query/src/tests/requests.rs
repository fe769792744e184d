//! Joins and spilling, with a caller that keeps the foreign collection and the blocks in memory.

use std::collections::BTreeMap;

use bytes::Bytes;
use millpond_bson::{Array, Document, Value, ValueRef, array, doc, value};

use crate::{
    Context, Effort, Pipeline, bind_variables,
    pipeline::Step,
    request::{BlockId, Page, Request, Response, Subquery},
};

#[derive(Default)]
pub(super) struct Caller {
    foreign: Vec<Document>,
    /// Whether subqueries are reported as scans.
    is_scan: bool,
    memory_limit: Option<usize>,
    /// The stages of each subquery of the collection.
    queries: Vec<Array>,
    blocks: Vec<Option<Bytes>>,
    memory_peak: usize,
    /// The number of results after which the others are spooled, and the memory once they are.
    spools_after: Option<usize>,
    spooled_memory: Option<usize>,
    /// The work of each turn on the core: up to a yield, a request, a deferral or the end.
    pub(super) turns: Vec<u64>,
    /// The work of the steps that were deferred.
    pub(super) pool_steps: u64,
}

impl Caller {
    pub(super) fn scanning(foreign: Vec<Document>, memory_limit: usize) -> Self {
        Self { foreign, is_scan: true, memory_limit: Some(memory_limit), ..Self::default() }
    }

    pub(super) fn has_spilled(&self) -> bool {
        !self.blocks.is_empty()
    }

    pub(super) fn run(&mut self, stages: &Array, input: &[Document]) -> Result<Vec<Document>, i32> {
        self.run_in(Context::default().with_disk_use(true), stages, input)
    }

    fn run_in(
        &mut self,
        context: Context,
        stages: &Array,
        input: &[Document],
    ) -> Result<Vec<Document>, i32> {
        let mut pipeline = Pipeline::parse(stages.view(), context).map_err(|error| error.code.0)?;
        self.memory_limit.into_iter().for_each(|bytes| pipeline.set_memory_limit(bytes));
        let (mut input, mut results, mut open) = (input.iter(), Vec::new(), BTreeMap::new());
        let mut turn_began = pipeline.context().work_done();
        loop {
            if self.spools_after == Some(results.len()) {
                pipeline.spool();
                if !pipeline.is_spooling() {
                    self.spooled_memory.get_or_insert(pipeline.memory_bytes());
                }
            }
            pipeline.context().set_effort(Effort::Brief);
            let mut step = pipeline.step();
            if !matches!(step, Ok(Step::Document(_) | Step::NeedsInput)) {
                self.turns.push(pipeline.context().work_done() - turn_began);
                turn_began = pipeline.context().work_done();
            }
            if step.as_ref().is_err_and(|error| error.is_deferred()) {
                pipeline.context().set_effort(Effort::Full);
                step = pipeline.step();
                self.pool_steps += pipeline.context().work_done() - turn_began;
                turn_began = pipeline.context().work_done();
            }
            self.memory_peak = self.memory_peak.max(pipeline.memory_bytes());
            match step.map_err(|error| error.code.0)? {
                Step::Document(result) => results.push(result),
                Step::NeedsInput => match input.next() {
                    Some(document) => pipeline.push(document.clone()),
                    None => pipeline.finish(),
                },
                Step::Yield => {}
                Step::Done => return Ok(results),
                Step::Request => {
                    let (requester, request) = pipeline.take_request().expect("there is a request");
                    let unread = open.entry(requester).or_default();
                    let response = self.execute(request, unread, pipeline.context().nesting())?;
                    pipeline.respond(requester, response);
                }
            }
        }
    }

    fn execute(
        &mut self,
        request: Request,
        unread: &mut Vec<Document>,
        nesting: u8,
    ) -> Result<Response, i32> {
        match request {
            Request::Write(block) => {
                self.blocks.push(Some(block));
                return Ok(Response::Written(BlockId(self.blocks.len() as u32 - 1)));
            }
            Request::Read(BlockId(index)) => {
                let block = self.blocks[index as usize].take().expect("a block is read once");
                return Ok(Response::Block(block));
            }
            Request::Query(Subquery { collection, stages, variables }) => {
                let mut context = Context::default().with_nesting(nesting + 1);
                bind_variables(&variables, &mut context).expect("the variables are valid");
                self.queries.extend(collection.map(|_| stages.clone()));
                *unread = self.run_in(context, &stages, &self.foreign.clone())?;
            }
            Request::More => {}
        }
        let documents = unread.drain(..unread.len().min(3)).collect();
        Ok(Response::Page(Page { documents, has_more: !unread.is_empty(), is_scan: self.is_scan }))
    }
}

fn numbered(field: &str, values: &Array) -> Vec<Document> {
    let present = values.iter().zip(1..).map(|(value, id)| doc! {"_id": id, (field): value});
    present.chain([doc! {"_id": 0}]).collect()
}

#[test]
fn table_finds_what_subqueries_find() {
    let regex = Value::regex("a", "");
    let scalars = array![1, 1.0, 2, null, "a", regex, [], [1, 2], [[1]], [null], [regex, 2]];
    let shapes = |value: ValueRef<'_>| {
        [value.to_value(), value!({"b": value}), value!([{"b": value}, {}]), value!([value, 7])]
    };
    let values: Array = scalars.iter().flat_map(shapes).collect();
    let (input, foreign) = (numbered("v", &values), numbered("a", &values));
    for path in ["a", "a.b", "a.0", "a.0.b"] {
        let equal = doc! {"$eq": ["$$v", (format!("${path}"))]};
        let correlated = |filter: Document| {
            let pipeline = array![{"$match": {"$expr": filter}}];
            array![{"$lookup": {"from": "f", "let": {"v": "$v"}, "pipeline": pipeline, "as": "m"}}]
        };
        let by_fields =
            array![{"$lookup": {"from": "f", "localField": "v", "foreignField": path, "as": "m"}}];
        let run = |stages: &Array, is_scan| {
            let mut caller = Caller { foreign: foreign.clone(), is_scan, ..Caller::default() };
            (caller.run(stages, &input).expect("the join succeeds"), caller.queries.len())
        };
        let (expected, queries) = run(&by_fields, false);
        assert_eq!(queries, input.len());
        assert_eq!(run(&by_fields, true), (expected, 2), "{path}");

        let (expected, _) = run(&correlated(doc! {"$or": [equal]}), false);
        for is_scan in [false, true] {
            assert_eq!(run(&correlated(equal.clone()), is_scan).0, expected, "{path}");
        }
    }
}

#[test]
fn equality_with_a_variable_becomes_a_condition_for_indexes() {
    let filter = doc! {"$expr": {"$and": [{"$eq": ["$a", "$$v.w"]}]}};
    let stages = array![
        {"$lookup": {"from": "f", "let": {"v": "$v"}, "pipeline": [{"$match": filter}], "as": "m"}},
    ];
    let mut caller = Caller::default();
    caller.run(&stages, &[doc! {"v": {"w": 5}}]).expect("the join succeeds");
    assert_eq!(caller.queries, [array![{"$match": {"$and": [{"a": {"$eq": 5}}, filter]}}]]);
}

#[test]
fn table_that_outgrows_its_memory_is_given_up() {
    let foreign: Vec<_> = (0..100).map(|n| doc! {"a": n}).collect();
    let stages = array![
        {"$lookup": {"from": "f", "localField": "a", "foreignField": "a", "as": "m"}},
        {"$replaceWith": {"$first": "$m"}},
    ];
    let mut caller = Caller { foreign: foreign.clone(), is_scan: true, ..Caller::default() };
    caller.memory_limit = Some(10_000);
    assert_eq!(caller.run(&stages, &foreign), Ok(foreign));
    assert_eq!(caller.queries.len(), 101);
}

#[test]
fn unwound_matches_never_form_an_array() {
    let foreign = vec![doc! {"text": "x".repeat(1000)}; 100];
    let mut caller = Caller { foreign, memory_limit: Some(20_000), ..Caller::default() };
    let join = doc! {"$lookup": {"from": "f", "pipeline": [], "as": "m"}};
    let unwind = doc! {"$unwind": {"path": "$m", "includeArrayIndex": "i"}};
    let last = doc! {"$group": {"_id": {"$type": "$m"}, "i": {"$last": "$i"}}};
    let input = [doc! {}];
    assert_eq!(caller.run(&array![join], &input), Err(146));
    let expected = vec![doc! {"_id": "object", "i": 99_i64}];
    assert_eq!(caller.run(&array![join, unwind, last], &input), Ok(expected));
}

#[test]
fn graph_search_ends_on_cycles_and_reports_the_least_depth() {
    let foreign: Vec<_> = (0..4).map(|n| doc! {"_id": n, "next": [((n + 1) % 4), 2]}).collect();
    let stages = array![
        {"$graphLookup": {
            "from": "f", "startWith": "$start", "connectFromField": "next", "connectToField": "_id",
            "depthField": "depth", "as": "m",
        }},
        {"$project": {"ids": "$m._id", "depths": "$m.depth"}},
    ];
    for is_scan in [false, true] {
        let mut caller = Caller { foreign: foreign.clone(), is_scan, ..Caller::default() };
        let expected = doc! {"ids": [0, 1, 2, 3], "depths": [0_i64, 1_i64, 1_i64, 2_i64]};
        assert_eq!(caller.run(&stages, &[doc! {"start": 0}]), Ok(vec![expected]));
    }
}

#[test]
fn spilled_stages_return_the_same_results_in_bounded_memory() {
    const MEMORY_BYTES: usize = 600 << 10;
    let text = |n: usize| "x".repeat(if n == 77 { 70_000 } else { n % 700 });
    let document =
        |n: usize| doc! {"n": (n as i32), "k": ((n * 7919 % 1009) as i32), "text": (text(n))};
    let input: Vec<_> = (0..5000).map(document).collect();
    for stages in [
        array![{"$sort": {"k": -1}}],
        array![{"$sort": {"k": 1}}, {"$limit": 3000}],
        array![{"$sample": {"size": 3000}}],
        array![{"$group": {"_id": "$k", "all": {"$push": "$text"}, "first": {"$first": "$n"}}}],
        array![{"$group": {"_id": "$n", "top": {"$top": {"sortBy": {"k": 1}, "output": "$text"}}}}],
    ] {
        let expected = Caller::default().run(&stages, &input).expect("the memory suffices");
        let mut spooling = Caller { spools_after: Some(5), ..Caller::default() };
        assert!(spooling.run(&stages, &input).as_ref() == Ok(&expected), "{stages}");
        assert!(spooling.spooled_memory.is_some_and(|bytes| bytes < 4096), "{stages}");
        let mut caller = Caller { memory_limit: Some(MEMORY_BYTES), ..Caller::default() };
        assert!(caller.run(&stages, &input) == Ok(expected), "{stages}");
        assert!(caller.blocks.len() > 30, "{stages} needs several passes");
        assert!(caller.memory_peak < 2 * MEMORY_BYTES, "{stages}: {}", caller.memory_peak);
        assert_eq!(caller.run_in(Context::default(), &stages, &input), Err(292), "{stages}");
    }
}

#[test]
fn sort_of_large_documents_holds_one_at_a_time() {
    const DOCUMENT_BYTES: usize = 1 << 20;
    let document = |n: usize| {
        let text = "x".repeat(if n.is_multiple_of(3) { n } else { DOCUMENT_BYTES - n });
        doc! {"k": ((n * 7 % 12) as i32), "text": text}
    };
    let input: Vec<_> = (0..12).map(document).collect();
    for stages in [array![{"$sort": {"k": -1}}], array![{"$sort": {"k": 1}}, {"$limit": 5}]] {
        let expected = Caller::default().run(&stages, &input).expect("the memory suffices");
        let mut caller = Caller { memory_limit: Some(2 * DOCUMENT_BYTES), ..Caller::default() };
        assert!(caller.run(&stages, &input) == Ok(expected), "{stages}");
        assert!(caller.memory_peak < DOCUMENT_BYTES + 4096, "{stages}: {}", caller.memory_peak);
    }
}

#[test]
fn sort_with_a_limit_keeps_only_its_large_documents_on_disk() {
    let input: Vec<_> = (0..40).map(|k| doc! {"k": k, "text": ("x".repeat(100_000))}).collect();
    for (direction, written) in [(1, 3), (-1, 40)] {
        let stages = array![{"$sort": {"k": direction}}, {"$limit": 3}];
        let mut caller = Caller { memory_limit: Some(300_000), ..Caller::default() };
        assert!(caller.run(&stages, &input) == Caller::default().run(&stages, &input));
        assert_eq!(caller.blocks.len(), 2 * written);
        assert!(caller.blocks.iter().flatten().count() <= 2, "displaced documents stay on disk");
    }
}
