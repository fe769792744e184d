//! Golden plans, and random queries on simulated shards with each rule switched off.

use std::collections::BTreeMap;

use millpond_bson::{Array, Document, Value, array, doc, json, key, key::Direction};

use super::*;
use crate::{
    Effort, Fields, Pipeline,
    batch::Batch,
    pipeline::{
        LogicalStage, MergeOrder, Outline, Remaining, ScanKind, ScanOrder, ShardPipeline,
        ShardStages, StageCounts, Step, Work,
    },
    request::{Page, Request, Response},
};

const NO_RULES: Rules = Rules { disabled: u64::MAX };
const PAGE_DOCUMENTS: usize = 3;

fn list(text: &str) -> Array {
    match json::parse(text) {
        Ok(Value::Array(items)) => items,
        other => panic!("{text}: {other:?}"),
    }
}

fn context() -> Context {
    let mut context = Context::new(1000, Default::default(), 0);
    context.set_variable("v", Some(1.into()));
    context.with_search_indexes(Some(vec![doc! {"key": {"c": "text"}}]))
}

/// What the shards of a test offer.
#[derive(Clone, Copy, Debug)]
struct Cluster {
    shards: usize,
    /// Whether an index has the order of any sort.
    sorts: bool,
    repeats: bool,
}

impl Cluster {
    fn plan(self, stages: &Array, rules: Rules, context: &Context) -> Result<Planned> {
        let mut plan = rules.optimize(LogicalPlan::aggregate(stages.view(), context)?, context)?;
        let order = match plan.scan().id_direction(context) {
            Some(direction) if self.sorts => ScanOrder::Id(direction),
            _ if self.sorts && plan.scan().sort.is_some() => ScanOrder::Sorted,
            _ => ScanOrder::Natural(Direction::Ascending),
        };
        let shards = if *plan.source() == Source::Collection { self.shards } else { 0 };
        let is_indexed = order == ScanOrder::Sorted || plan.scan().filter.contains_key("$text");
        let kind = if is_indexed { ScanKind::Index } else { ScanKind::Documents };
        let (ranges, layout) =
            (plan.take_id_ranges(), Layout { shards, order, repeats: self.repeats, kind });
        Ok(Planned { plan: rules.place(plan, layout, context)?, ranges, layout })
    }
}

struct Planned {
    plan: PhysicalPlan,
    ranges: Vec<crate::KeyRange>,
    layout: Layout,
}

impl Planned {
    /// Returns what a shard reads of its documents: no more than the plan requests.
    fn scan(&self, stored: &[Document], context: &Context) -> Result<Vec<Document>> {
        let scan = &self.plan.scan;
        let in_range = |it: &&Document| self.ranges.iter().any(|range| range.contains(&id_key(it)));
        let mut found: Vec<_> = stored.iter().filter(in_range).cloned().collect();
        if scan.filter.contains_key("$text") {
            found.retain(|it| {
                it.get("c").and_then(|c| c.as_str()).is_some_and(|c| c.contains("pond"))
            });
        }
        if let Some(sort) = scan.sort.as_ref().filter(|_| !self.is_natural()) {
            found.sort_by_cached_key(|document| sort.key(document, context).expect("it has a key"));
        }
        if let Some(path) =
            scan.distinct.as_ref().filter(|_| scan.sort.is_none() || !self.is_natural())
        {
            let (filter, mut seen) = (crate::Filter::parse(&scan.filter, context)?, Vec::new());
            found.retain(|document| {
                let Ok(true) = filter.matches(document, context) else { return true };
                let value = key::encode(document.get(path.top()).unwrap_or_default());
                !seen.contains(&value) && {
                    seen.push(value);
                    true
                }
            });
        }
        let Some(names) = scan.fields.names() else { return Ok(found) };
        let covered = |document: &Document| {
            let is_read = |name: &[u8]| name == b"_id" || names.iter().any(|it| it == name);
            document.iter().filter(|(name, _)| is_read(name)).collect()
        };
        Ok(found.iter().map(covered).collect())
    }

    fn is_natural(&self) -> bool {
        matches!(self.layout.order, ScanOrder::Natural(_))
    }

    /// Executes the plan. One parsed form of the shards' stages serves all pages.
    fn run(self, stored: &[Document], context: Context) -> Result<Vec<Document>> {
        let request = self.plan.at_shard.as_ref();
        let mut at_shard = request.map(|it| ShardPipeline::parse(it, Effort::Full)).transpose()?;
        let mut merged = Vec::new();
        for shard in 0..self.layout.shards {
            let own =
                Vec::from_iter(stored.iter().skip(shard).step_by(self.layout.shards).cloned());
            for page in self.scan(&own, &context)?.chunks(PAGE_DOCUMENTS) {
                let Some(mut stages) = at_shard.take() else {
                    merged.extend_from_slice(page);
                    continue;
                };
                let results = run_page(&mut stages, page, shard % 2 == 0)?;
                assert_eq!(stages.counts(results.len()).last(), Some(&(results.len() as u64)));
                merged.extend(results);
                at_shard = Some(stages.restart().expect("the stages of a shard can run again"));
            }
        }
        match &self.plan.merge {
            None => {}
            Some(MergeOrder::Any) => merged.reverse(),
            Some(MergeOrder::Natural(direction) | MergeOrder::Id(direction)) => {
                merged.sort_by_key(id_key);
                if *direction == Direction::Descending {
                    merged.reverse();
                }
            }
            Some(MergeOrder::Sort(sort, context)) => {
                merged.sort_by_cached_key(|it| (sort.key(it, context).ok(), id_key(it)));
            }
        }
        drain(&mut Pipeline::new(self.plan, context), merged)
    }
}

/// Returns the results of a shard's stages for a page, which has batches of up to 50 documents if it
/// `uses_batches` and they can serve.
fn run_page(
    stages: &mut ShardPipeline,
    page: &[Document],
    uses_batches: bool,
) -> Result<Vec<Document>> {
    let (names, mut results) =
        (stages.columns().filter(|_| uses_batches).map(<[_]>::to_vec), Vec::new());
    for documents in page.chunks(50) {
        let views = Vec::from_iter(documents.iter().map(Document::view));
        let batch = names.as_ref().map(|names| Batch::of(names, &views));
        let selected = batch.as_ref().and_then(|it| Some((it, stages.select(it, 0..views.len())?)));
        stages.context().set_effort(Effort::Full);
        match selected.map(|(batch, rows)| stages.take(batch, rows)).transpose()? {
            Some(Remaining::Documents(all)) => results.extend(all),
            Some(Remaining::Rows(rows)) => {
                results.extend(rows.into_iter().map(|row| documents[usize::from(row)].clone()))
            }
            None => {
                for document in documents {
                    results.extend(stages.accepts(document)?.then(|| document.clone()));
                }
            }
        }
    }
    drain(stages.rest(), results)
}

fn id_key(document: &Document) -> Vec<u8> {
    key::encode(document.get("_id").unwrap_or_default())
}

/// Runs a pipeline to its end. Each subquery returns the same two documents.
fn drain(pipeline: &mut Pipeline, input: Vec<Document>) -> Result<Vec<Document>> {
    input.into_iter().for_each(|document| pipeline.push(document));
    pipeline.finish();
    let mut results = Vec::new();
    loop {
        match pipeline.step()? {
            Step::Document(result) => results.push(result),
            Step::Done => return Ok(results),
            Step::NeedsInput | Step::Yield => {}
            Step::Request => {
                let Some((requester, Request::Query(_))) = pipeline.take_request() else {
                    panic!("only joins make requests")
                };
                pipeline.count_subqueries(Work { subqueries: 1, documents: 2, ..Work::default() });
                let documents = vec![doc! {"c": 0}, doc! {"c": 1}];
                pipeline.respond(requester, Response::Page(Page { documents, ..Page::default() }));
            }
        }
    }
}

#[test]
fn golden_plans_are_current_and_cover_each_rule() {
    let golden = include_str!("plans.txt");
    let (mut actual, mut covered, mut section) = (String::new(), Vec::new(), None);
    for line in golden.lines().filter(|line| !line.starts_with(' ')) {
        actual += &format!("{line}\n");
        section = line.strip_prefix("== ").or(section);
        let Some((layout, stages)) = line.split_once(": [") else { continue };
        let cluster = Cluster {
            shards: layout[..1].parse().expect("a case begins with its shards"),
            sorts: layout.ends_with("sorted"),
            repeats: layout.ends_with("repeating"),
        };
        let planned = cluster.plan(&list(&format!("[{stages}")), Rules::ALL, &context());
        let plan = planned.expect("the stages are valid").plan;
        covered.extend(section.take().filter(|rule| plan.applied.contains(rule)));
        for (part, value) in &Outline::of(&plan).to_document(None) {
            match value.as_array().filter(|_| part != "rules") {
                Some(all) => all.iter().for_each(|it| actual += &format!("    {part} {it}\n")),
                None => actual += &format!("    {part} {value}\n"),
            }
        }
    }
    assert_eq!(covered, RULES.map(|Rule(name, _)| name));
    if std::env::var_os("UPDATE").is_some() {
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/src/pipeline/rules/plans.txt");
        #[expect(clippy::disallowed_methods, reason = "a developer updates the golden file")]
        return std::fs::write(path, actual).expect("the file is writable");
    }
    assert!(actual == golden, "plans.txt differs; run with UPDATE=1 and review:\n{actual}");
}

const DOCUMENTS: &str = r#"[
    {"a": 1, "b": [1, 2], "c": 1e16}, {"a": [1, 0], "b": {"c": 1}, "c": 0.5}, {},
    {"a": 0, "b": [{"c": 1}], "c": -1e16}, {"a": null, "b": 1, "c": "x"}, {"b": [], "a": 2},
    {"a": 1, "b": 2, "c": 9223372036854775807}, {"c": 0.1, "a": "x", "b": [2, 2, 0]},
    {"c": "a pond"}, {"a": 1, "c": "mill pond"}]"#;

const FILTERS: &str = r#"[
    {}, {"a": 1}, {"a": null, "b": 1}, {"_id": {"$lt": 9}}, {"_id": 3}, {"b.c": 1}, {"j.c": 1},
    {"_id": {"$in": [1, 4, 20]}, "a": {"$exists": true}}, {"$or": [{"a": 0}, {"b": 2}]},
    {"$and": [{"a": {"$ne": 0}}, {"c": {"$ne": 0.5}}], "$comment": "x"}, {"n": {"$gt": 1}},
    {"$expr": {"$eq": ["$a", 1]}}, {"$expr": {"$eq": ["$b.c", 1]}}, {"$expr": {"$eq": ["$a", null]}},
    {"$expr": {"$eq": ["$$v", "$a"]}}, {"$expr": {"$eq": ["$b", [1, 2]]}}, {"$expr": {"$and": []}},
    {"$expr": {"$and": [{"$gt": ["$_id", 1]}, {"$ne": ["$b", "$a"]}]}},
    {"$expr": {"$and": [{"$isNumber": "$a"}, {"$add": ["$a", 1]}]}, "b": {"$ne": 1}},
    {"$expr": {"$gt": [{"$bsonSize": "$$ROOT"}, 30]}}, {"$jsonSchema": {"required": ["c"]}},
    {"$text": {"$search": "ponds"}, "a": {"$ne": 1}}, {"$text": {"$search": "pond -mill"}},
    {"$expr": {"$lt": ["$$NOW", {"$date": {"$numberLong": "1"}}]}},
    {"$expr": {"$gt": [{"$dateAdd": {"startDate": "$$NOW", "unit": "second", "amount": 1}},
        {"$date": {"$numberLong": "1500"}}]}}]"#;

const STAGES: &str = r#"[
    {"$sort": {"_id": -1}}, {"$sort": {"a": 1}}, {"$sort": {"c": -1, "a": 1}}, {"$sort": {"b.c": 1}},
    {"$limit": 2}, {"$limit": 7}, {"$limit": 12}, {"$skip": 1}, {"$skip": 3},
    {"$unwind": "$b"}, {"$unwind": {"path": "$b", "includeArrayIndex": "a"}}, {"$unwind": "$j"},
    {"$unset": ["b.c"]}, {"$unset": "a"}, {"$set": {"a": 1}}, {"$set": {"b.c": "$a"}},
    {"$set": {"c": "$$v"}}, {"$project": {"a": 1}}, {"$project": {"a": 0}}, {"$project": {"_id": 0}},
    {"$project": {"_id": 1}}, {"$project": {"_id": "$a", "b.c": 1}},
    {"$project": {"a": "$b", "_id": 0}}, {"$project": {"b": {"c": 0}}},
    {"$replaceWith": {"a": "$c", "b": "$b"}}, {"$fill": {"output": {"a": {"value": 1}}}},
    {"$redact": {"$cond": [{"$eq": ["$c", 1]}, "$$PRUNE", "$$DESCEND"]}},
    {"$lookup": {"from": "f", "pipeline": [], "as": "j"}},
    {"$lookup": {"from": "f", "pipeline": [], "as": "b"}}, {"$count": "n"}, {"$sortByCount": "$a"},
    {"$group": {"_id": "$a", "c": {"$sum": "$c"}, "b": {"$avg": "$c"}, "n": {"$count": {}}}},
    {"$group": {"_id": {}, "a": {"$min": "$a"}, "c": {"$max": "$c"}, "b": {"$addToSet": "$b"}}},
    {"$group": {"_id": "$b", "a": {"$first": "$a"}, "c": {"$push": "$c"}}},
    {"$group": {"_id": null, "a": {"$top": {"sortBy": {"c": 1}, "output": "$a"}}}},
    {"$group": {"_id": "$a"}}, {"$group": {"_id": "$c", "a": {"$first": "$a"}}}, {"$set": {"a": "$b"}},
    {"$bucket": {"groupBy": "$a", "boundaries": [0, 1, 2], "default": -1}},
    {"$setWindowFields": {"sortBy": {"_id": -1}, "output": {"n": {"$documentNumber": {}}}}}]"#;

#[test]
fn random_queries_give_the_same_results_with_each_rule_switched_off() {
    let (bodies, filters, stages) = (list(DOCUMENTS), list(FILTERS), list(STAGES));
    let random = Context::new(0, Default::default(), 47);
    let below = |count: usize| random.random() as usize % count;
    let pick = |all: &Array| {
        all.get(below(all.len())).and_then(|it| it.as_document()).map(|it| it.to_document())
    };
    let (mut changed, mut with_results) = (BTreeMap::<_, u32>::new(), 0);
    for _ in 0..4000 {
        let stored = (0..14).map(|id| {
            let (id, body) = (doc! {"_id": id}, pick(&bodies).expect("a document"));
            id.iter().chain(body.iter()).collect()
        });
        let stored: Vec<Document> = stored.collect();
        let stage = |_| match below(3) {
            0 => doc! {"$match": pick(&filters)},
            _ => pick(&stages).expect("a stage"),
        };
        // Some rules apply only to two stages in a row, which chance rarely gives.
        let with_next = |stage: Document| {
            let unwinds = stage.contains_key("$lookup") && below(3) == 0;
            [stage].into_iter().chain(unwinds.then(|| doc! {"$unwind": "$j"}))
        };
        let query: Array = (0..=below(5)).map(stage).flat_map(with_next).collect();
        let run = |cluster: Cluster, rules| {
            let context = context();
            let planned = cluster.plan(&query, rules, &context)?;
            let applied = planned.plan.applied.clone();
            planned.run(&stored, context).map(|results| (results, applied))
        };
        let plain = Cluster { shards: 1, sorts: false, repeats: false };
        // A rule may spare a stage the document on which it fails.
        let Ok((expected, _)) = run(plain, NO_RULES) else { continue };
        with_results += u32::from(!expected.is_empty());
        let cluster = Cluster { shards: 1 + below(3), sorts: below(3) == 0, repeats: false };
        let check = |rules: Rules| {
            let (results, applied) =
                run(cluster, rules).unwrap_or_else(|it| panic!("{query}: {it}"));
            // A group has any of the equal values as its `_id`, such as 1 or a long 1.
            let keys = |all: &[Document]| Vec::from_iter(all.iter().map(key::encode));
            let has_groups =
                query.iter().any(|it| it.as_document().is_some_and(|it| it.contains_key("$group")));
            if !has_groups || keys(&results) != keys(&expected) {
                assert_eq!(results, expected, "{query} on {cluster:?} with {applied:?}");
            }
            applied
        };
        check(Rules::ALL).into_iter().for_each(|name| *changed.entry(name).or_default() += 1);
        for (row, Rule(name, _)) in RULES.iter().enumerate() {
            assert!(!check(Rules { disabled: 1 << row }).contains(name));
        }
    }
    assert!(with_results > 2000, "{with_results}");
    for Rule(name, _) in RULES {
        assert!(changed.get(name) >= Some(&5), "{name} is hardly tested: {changed:?}");
    }
}

fn parse_stage(stage: Document) -> LogicalStage {
    let plan = LogicalPlan::aggregate(array![stage].view(), &context());
    plan.expect("the stage is valid").stages.remove(0)
}

#[test]
fn stages_report_their_properties() {
    let fields = |names: &[&str]| names.iter().map(|name| (*name).into()).collect();
    let random_join = doc! {"from": "f", "pipeline": [{"$sample": {"size": 1}}], "as": "_id.j"};
    // The flags: deterministic, per document, keeps `_id`.
    for (stage, reads, flags) in [
        (doc! {"$match": {"a.b": "$rand", "$expr": "$c"}}, fields(&["a", "c"]), "dpk"),
        (doc! {"$match": {"$sampleRate": 0.5}}, Fields::NONE, "pk"),
        (doc! {"$set": {"user_id": "$_id"}}, fields(&["_id"]), "dpk"),
        (doc! {"$set": {"a": ["$$ROOT", {"$rand": {}}]}}, Fields::ALL, "pk"),
        (doc! {"$unset": "_id"}, Fields::NONE, "dp"),
        (doc! {"$project": {"a.b": 1}}, fields(&["_id", "a"]), "dpk"),
        (doc! {"$replaceWith": "$a"}, fields(&["a"]), "dp"),
        (doc! {"$unwind": "$a.b"}, fields(&["a"]), "dpk"),
        (doc! {"$sort": {"b": 1, "a": 1}}, fields(&["a", "b"]), "dk"),
        (doc! {"$group": {"_id": "$_id", "s": {"$sum": "$a"}}}, fields(&["_id", "a"]), "d"),
        (doc! {"$lookup": random_join}, Fields::ALL, "p"),
    ] {
        let it = parse_stage(stage.clone());
        let all = [(it.is_deterministic(), 'd'), (it.is_per_document(), 'p'), (it.keeps_id(), 'k')];
        let found: String = all.iter().filter(|(holds, _)| *holds).map(|(_, flag)| flag).collect();
        assert_eq!((it.reads(), found.as_str()), (reads, flags), "{stage}");
    }
}

#[test]
fn counts_belong_to_the_stages_of_the_plan() {
    // With stages, each document has its own subquery.
    let join = doc! {
        "from": "f", "localField": "n", "foreignField": "c", "pipeline": [{"$limit": 2}], "as": "j",
    };
    let stages = array![
        {"$match": {"n": {"$lt": 4}}}, {"$lookup": join}, {"$unwind": "$j"},
        {"$bucketAuto": {"groupBy": "$n", "buckets": 2}}, {"$limit": 1}, {"$out": "o"},
    ];
    let (context, cluster) = (context(), Cluster { shards: 0, sorts: false, repeats: false });
    let plan = cluster.plan(&stages, Rules::ALL, &context).expect("the stages are valid").plan;
    let mut pipeline = Pipeline::counting(plan, context);
    drain(&mut pipeline, (0..10).map(|n| doc! {"n": n}).collect()).expect("the query succeeds");
    let summary =
        |it: StageCounts| (it.returned, it.subqueries.subqueries, it.subqueries.documents);
    let counts = Vec::from_iter(pipeline.counts().into_iter().map(summary));
    assert_eq!(counts, [(4, 0, 0), (8, 4, 8), (1, 0, 0), (1, 0, 0), (1, 0, 0)]);
}

#[test]
fn nested_pipeline_is_sent_with_its_conditions_first() {
    let (own, other) = (doc! {"$eq": ["$a", "$$p"]}, doc! {"$gt": ["$b", 0]});
    let nested = array![{"$set": {"b": 1}}, {"$match": {"$expr": {"$and": [&other, &own]}}}];
    let stages = array![{"$lookup": {"from": "f", "let": {"p": 5}, "pipeline": nested, "as": "j"}}];
    let mut pipeline = Pipeline::parse(stages.view(), context()).expect("the stages are valid");
    pipeline.push(doc! {});
    assert_eq!(pipeline.step(), Ok(Step::Request));
    let Some((_, Request::Query(subquery))) = pipeline.take_request() else { panic!("no query") };
    let first = doc! {"$match": {"$and": [{"a": {"$eq": 5}}, {"$expr": own}]}};
    assert_eq!(subquery.stages, array![first, {"$set": {"b": 1}}, {"$match": {"$expr": other}}]);
}

/// Values of which a column takes several kinds, so that typed and mixed columns both occur.
const KINDS_OF_VALUES: &str = r#"[
    [0, 1, 2, -3, 2147483647], [0.5, -0.0, 1.0, 1e300, {"$numberDouble": "-Infinity"}], [null],
    [{"$numberLong": "1"}, {"$numberLong": "9007199254740992"}], [{"$numberDouble": "NaN"}],
    [{"$numberLong": "9007199254740993"}, {"$numberDecimal": "1"}], ["", "x", "X", "xy"],
    [{"$date": {"$numberLong": "1"}}, {"$date": {"$numberLong": "-2"}}],
    [[], [1, "x"], [null], [{"n": 1}, {"n": [0, 2]}], {"n": 1}, {"n": null}, {}],
    [true, {"$undefined": true}, {"$minKey": 1}, {"$maxKey": 1}]]"#;

#[test]
fn batches_give_the_results_of_single_rows() {
    let (kinds, random) = (list(KINDS_OF_VALUES), Context::new(0, Default::default(), 49));
    let kinds = Vec::from_iter(kinds.iter().filter_map(|it| it.as_array()).map(Vec::from_iter));
    let below = |count: usize| random.random() as usize % count;
    let value_of = |kind: usize| kinds[kind][below(kinds[kind].len())];
    let value = || value_of(below(kinds.len()));
    let path = || ["a", "b", "c", "a", "b", "a.n", "b.0"][below(7)];
    let field = || format!("${}", path());
    let condition = || match below(9) {
        0 => doc! {(path()): {"$in": [value(), value()]}},
        1 => doc! {(path()): {"$exists": below(2) == 0}},
        2 => doc! {(path()): {"$type": "number"}},
        3 => doc! {"$expr": {"$lt": [field(), field()]}},
        _ => doc! {(path()): {(["$eq", "$ne", "$lt", "$lte", "$gt", "$gte"][below(6)]): value()}},
    };
    let (mut compared, mut with_results) = (0, 0);
    for _ in 0..400 {
        let mixes =
            ["a", "b", "c"].map(|name| (name, [0; 3].map(|_| below(kinds.len()).min(below(12)))));
        let document = |id: i32| {
            let fields = mixes
                .iter()
                .filter(|_| below(6) > 0)
                .map(|(name, mix)| (*name, value_of(mix[below(3)])));
            [("_id", id.into())].into_iter().chain(fields).collect()
        };
        let page = Vec::<Document>::from_iter((0..120).map(document));
        for _ in 0..25 {
            let logic = ["$and", "$or", "$nor"][below(3)];
            let filter = [doc! {}, condition(), doc! {(logic): [condition(), condition()]}]
                [below(3)]
            .clone();
            let id = [Value::Null, field().into(), doc! {"x": field(), "y": field()}.into()]
                [below(3)]
            .clone();
            let operator = ["$sum", "$avg", "$min", "$max", "$addToSet"][below(5)];
            let order = |name| (name, 1 - 2 * below(2) as i32);
            let sort =
                Document::from_iter([path(), "_id"].into_iter().take(1 + below(2)).map(order));
            let rest = match below(4) {
                0 => vec![],
                1 => vec![
                    doc! {"$group": {"_id": id, "n": {"$count": {}}, "v": {(operator): field()}}},
                ],
                2 => vec![doc! {"$sort": sort}, doc! {"$limit": 1 + below(60) as i32}],
                _ => vec![doc! {"$count": "n"}],
            };
            let stages = [doc! {"$match": filter}].into_iter().chain(rest).collect();
            let collation = (below(5) == 0).then(|| doc! {"locale": "en", "strength": 2});
            let request = ShardStages { stages, collation, now_ms: 0 };
            let run = |uses_batches| {
                run_page(&mut ShardPipeline::parse(&request, Effort::Full)?, &page, uses_batches)
            };
            let Ok(expected) = run(false) else { continue };
            let (found, context) = (run(true).expect("batches do not fail"), context());
            // Of equal values, such as 1 and 1.0, a group may keep any.
            let context = context.with_collator(
                request.collation.as_ref().and_then(|it| crate::Collator::parse(it).ok()?),
            );
            let keys = |all: &[Document]| Vec::from_iter(all.iter().map(|it| context.key(it)));
            assert!(keys(&found) == keys(&expected), "{request:?}: {found:?} for {expected:?}");
            (compared, with_results) = (compared + 1, with_results + u32::from(!found.is_empty()));
        }
    }
    assert!(compared > 9000 && with_results > 6000, "{compared} {with_results}");
}
