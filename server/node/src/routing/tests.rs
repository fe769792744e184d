//! Long evaluations and the cost of change streams and transactions, on one node in the simulator.

use crate::{
    core::Core,
    meta::Change,
    startup::tests::{NODE, core},
};
use millpond_bson::{Document, array, doc, key::Direction};
use millpond_metadata::catalog::Namespace;
use millpond_query::{
    KeyRange,
    pipeline::{Find, ShardStages},
};
use millpond_router::{
    Caller, CursorOptions, DocumentError, Documents, ReadOptions, Result, concurrent::try_join_all,
};
use millpond_runtime::{Rt, rt::timeout, sim::Sim};
use millpond_shard::{
    Action, Image, Modify, Operation, ReadConcern, Request, Response, Scan, ShardId, Statement,
    Write, transaction::Event,
};
use millpond_wire::messages::CreateTopic;
use std::{ops::Deref, rc::Rc, time::Duration};

/// A node, and its documents as the default caller uses them.
#[derive(Clone, Copy)]
struct Docs<'a> {
    core: &'a Rc<Core>,
    documents: Documents<'a>,
}

impl<'a> Docs<'a> {
    fn new(core: &'a Rc<Core>, caller: &'a Caller) -> Self {
        Self { core, documents: core.documents(caller) }
    }
}

impl<'a> Deref for Docs<'a> {
    type Target = Documents<'a>;

    fn deref(&self) -> &Documents<'a> {
        &self.documents
    }
}

/// Runs `test` on a collection with the document `{_id: 1, n: 400}`.
fn run(test: impl AsyncFnOnce(Docs<'_>) + 'static) {
    let done = Sim::new(1).block_on(NODE, |rt| async move {
        let (core, caller) = (core(rt).await.expect("the node starts"), Caller::default());
        let docs = Docs::new(&core, &caller);
        assert_eq!(execute(docs, write(Statement::Insert(doc! {"_id": 1, "n": 400}))).await, Ok(1));
        Box::pin(test(docs)).await;
    });
    done.expect("the test ends");
}

fn orders() -> Namespace {
    Namespace::parse("shop.orders").expect("a valid name")
}

/// Returns an expression that counts to `n * n`.
fn square(n: impl Into<millpond_bson::Value>) -> Document {
    let range = doc! {"$range": [0, n.into()]};
    let inner = doc! {"input": range, "initialValue": "$$value", "in": {"$add": ["$$value", 1]}};
    doc! {"$reduce": {"input": range, "initialValue": 0, "in": {"$reduce": inner}}}
}

fn write(statement: impl Into<Statement>) -> Write {
    Write { statements: vec![statement.into()], ..Write::default() }
}

fn upsert(filter: Document, fields: Document) -> Modify {
    let update = array![{"$set": fields}].into();
    Modify::new(
        filter,
        Action::Update { update, array_filters: vec![], constants: None, upsert: true },
    )
}

async fn execute(docs: Docs<'_>, write: Write) -> Result<u64> {
    Ok(docs.writes().write(&orders(), write, true).await?.outcomes[0].count)
}

async fn aggregate(docs: Docs<'_>, stage: Document, variables: Document) -> Result<Vec<Document>> {
    let options = ReadOptions { variables: Some(variables), ..ReadOptions::default() };
    let query =
        docs.queries().aggregate("shop", Some(&orders()), array![stage].view(), &options).await?;
    Ok(docs.queries().open(query, CursorOptions::default()).await?.documents)
}

/// Asserts that `work` waits for its turn on the pool, while an ordinary query does not.
async fn off_core<T>(docs: Docs<'_>, work: impl Future<Output = Result<T>>) -> T {
    let (turn, mut work) = (docs.core.shared.evaluation_turn.lock().await, Box::pin(work));
    let early = timeout(&docs.core.rt, Duration::from_secs(1), &mut work).await;
    assert!(early.is_err(), "the work was done on the core");
    aggregate(docs, doc! {"$match": {"n": 400}}, doc! {}).await.expect("it is served");
    drop(turn);
    work.await.expect("the work succeeds")
}

/// Adds the documents `{_id: n, n: n % 10}` for `n` from 1000 to 2999.
async fn insert_numbers(docs: Docs<'_>) {
    let statements =
        (1000..3000).map(|n| Statement::Insert(doc! {"_id": n, "n": n % 10})).collect();
    docs.writes()
        .write(&orders(), Write { statements, ..Write::default() }, true)
        .await
        .expect("written");
}

#[test]
fn scan_of_100_pages_parses_its_filter_once_and_copies_only_matches() {
    run(async |docs| {
        insert_numbers(docs).await;
        let before = docs.core.shards.snapshot();
        let find = Find { filter: doc! {"n": 9}, ..Find::default() };
        let query =
            docs.queries().find(&orders(), &find, &ReadOptions::default()).await.expect("planned");
        let options = CursorOptions { batch_size: Some(2), ..CursorOptions::default() };
        let mut batch = docs.queries().open(query, options).await.expect("the query starts");
        let mut results = batch.documents.clone();
        while batch.cursor != 0 {
            batch = docs
                .queries()
                .get_more(batch.cursor, "shop.orders", Some(2))
                .await
                .expect("it goes on");
            results.extend_from_slice(&batch.documents);
        }
        let expected = (1009..3000).step_by(10).map(|id| doc! {"_id": id, "n": 9});
        assert_eq!(results, Vec::from_iter(expected));
        let after = docs.core.shards.snapshot();
        // One read is the request for the plan. Cached columns serve most pages, which then copy nothing.
        assert_eq!((after.reads - before.reads, after.examined - before.examined), (101, 2001));
        assert_eq!((after.stages_parsed, after.copied), (1, 5));
    });
}

#[test]
fn read_of_one_id_is_one_request_without_stages() {
    run(async |docs| {
        for projection in [doc! {}, doc! {"n": 1}] {
            let (before, options) = (docs.core.shards.snapshot(), ReadOptions::default());
            let is_plain = projection.is_empty();
            let find = Find { filter: doc! {"_id": 1}, projection, ..Find::default() };
            let query = docs.queries().find(&orders(), &find, &options).await.expect("planned");
            assert_eq!(query.source().is_none(), is_plain, "a plain read has no pipeline");
            let batch =
                docs.queries().open(query, CursorOptions::default()).await.expect("it is read");
            assert_eq!(batch.documents, [doc! {"_id": 1, "n": 400}]);
            let after = docs.core.shards.snapshot();
            assert_eq!((after.reads - before.reads, after.stages_parsed, after.copied), (1, 0, 0));
        }
    });
}

#[test]
fn explain_counts_each_stage_and_its_subqueries() {
    run(async |docs| {
        insert_numbers(docs).await;
        let join = doc! {"from": "orders", "localField": "_id", "foreignField": "_id", "as": "j"};
        let stages = array![{"$lookup": &join}, {"$match": {"n": 9}}, {"$count": "all"}];
        let options = ReadOptions { explains: true, ..ReadOptions::default() };
        let query =
            docs.queries().aggregate("shop", Some(&orders()), stages.view(), &options).await;
        let explained =
            docs.queries().explain(query.expect("planned"), true).await.expect("executed");
        let subqueries =
            doc! {"count": 8, "collectionScans": 0, "keysExamined": 0, "docsExamined": 200};
        let expected = doc! {
            "rules": ["early_filters", "scan_filter", "filter_at_shard"],
            "scan": {"ids": "all", "filter": {"n": 9}, "keysExamined": 0, "docsExamined": 2001},
            "atShard": [{"$match": {"n": 9}, "nReturned": 200}],
            "atRouter": [
                {"$lookup": join, "nReturned": 200, "subqueries": subqueries},
                {"$count": "all", "nReturned": 1},
            ],
        };
        assert_eq!((explained.outline, explained.examined), (Some(expected), 2201));
    });
}

#[test]
fn condition_beside_an_expression_guards_it() {
    run(async |docs| {
        let quotient = doc! {"$divide": [1, {"$subtract": ["$n", 400]}]};
        let stage = doc! {"$match": {"$expr": quotient, "n": {"$ne": 400}}};
        assert_eq!(aggregate(docs, stage, doc! {}).await, Ok(Vec::new()));
    });
}

#[test]
fn long_reads_leave_the_core() {
    run(async |docs| {
        for (result, variables) in [
            (doc! {"v": square("$n")}, doc! {}),
            (doc! {"v": square(400)}, doc! {}),
            (doc! {"v": "$$v"}, doc! {"v": square(400)}),
        ] {
            let results = aggregate(docs, doc! {"$replaceWith": result}, variables);
            assert_eq!(off_core(docs, results).await, [doc! {"v": 160_000}]);
        }
        let scan = Operation::Scan(Scan {
            index: None,
            is_covered: false,
            seeks: <_>::default(),
            merge: None,
            dropped: 0,
            ranges: vec![KeyRange::all()],
            direction: Direction::Ascending,
            resume_after: None,
            stages: Some(ShardStages {
                stages: vec![doc! {"$match": {"$expr": square("$n")}}],
                ..ShardStages::default()
            }),
            documents_max: 1,
            bytes_max: 1,
            concern: ReadConcern::Committed,
            order: millpond_shard::Order::Keys,
        });
        let shard = ShardId {
            topic_id: docs.metadata().lookup(&orders()).expect("it exists").topic_id,
            number: 0,
        };
        // The router would keep a filter that can fail.
        let cluster_time = docs.core.cluster_time();
        let request = Request {
            operation: scan,
            timeout_ms: u32::MAX,
            cluster_time,
            membership: None,
            knows_seal: false,
            stale_ms_max: None,
        };
        let scanned = async { Ok(super::execute(Rc::clone(docs.core), shard, request).await?) };
        let page = off_core(docs, scanned).await;
        assert!(matches!(page, Response::Scanned(page) if page.documents.len() == 1));
    });
}

#[test]
fn long_writes_leave_the_core_and_apply_once() {
    run(async |docs| {
        let add =
            |filter, term: Document| write(upsert(filter, doc! {"v": {"$sum": ["$v", term]}}));
        let variables = Some(doc! {"v": square(400)});
        for write in [
            add(doc! {"_id": 1}, square("$n")),
            add(doc! {"_id": 1}, square(400)),
            Write { variables, ..add(doc! {"_id": 1}, doc! {"$abs": "$$v"}) },
            add(doc! {"$expr": square("$n")}, doc! {"$abs": 1}),
            add(doc! {"_id": 2, "n": 400}, square("$n")),
        ] {
            assert_eq!(off_core(docs, execute(docs, write)).await, 1);
        }
        let all = aggregate(docs, doc! {"$unset": ["_id", "n"]}, doc! {}).await;
        assert_eq!(all, Ok(vec![doc! {"v": 480_001}, doc! {"v": 160_000}]));
    });
}

#[test]
fn long_merge_variables_and_returned_fields_leave_the_core() {
    run(async |docs| {
        let (name, fields) = (orders(), doc! {"v": square("$n")});
        let merge = doc! {"into": "orders", "let": fields, "whenMatched": [{"$set": {"n": 401}}]};
        off_core(docs, aggregate(docs, doc! {"$merge": merge}, doc! {})).await;
        let delete =
            Modify { returns: Some(Image::Before), ..Modify::new(doc! {}, Action::Delete) };
        let found =
            off_core(docs, docs.writes().find_and_modify(&name, write(delete), &fields, false))
                .await;
        assert_eq!(found.outcomes[0].document, Some(doc! {"_id": 1, "v": 160_801}));
    });
}

#[test]
fn time_limit_ends_the_wait_for_the_pool() {
    run(async |Docs { core, .. }| {
        let _turn = core.shared.evaluation_turn.lock().await;
        for value in [square("$n"), square(400)] {
            let caller =
                Caller { deadline: Some(core.rt.mono() + 1_000_000_000), ..Caller::default() };
            let results = aggregate(Docs::new(core, &caller), doc! {"$set": {"v": value}}, doc! {});
            assert_eq!(results.await, Err(DocumentError::TimedOut));
        }
    });
}

#[test]
fn reads_of_the_log_do_not_depend_on_the_number_of_change_streams() {
    const WRITES: usize = 10;
    run(async |docs| {
        let log_dir =
            docs.core.catalog.borrow().collection(&orders()).map(|it| it.partitions[0].log_dir);
        let log = docs.core.log_dirs.log(log_dir.expect("it exists")).expect("it is local");
        let reads = || log.stats().reads_tail + log.stats().reads_segments;
        let (stages, mut counts) = (array![{"$changeStream": {}}], Vec::new());
        for watchers in [1, 100, 1000] {
            let mut cursors = Vec::new();
            for _ in 0..watchers {
                let (name, options) = (orders(), ReadOptions::default());
                let query =
                    docs.queries().aggregate("shop", Some(&name), stages.view(), &options).await;
                let first = docs
                    .queries()
                    .open(query.expect("it is valid"), CursorOptions::default())
                    .await;
                cursors.push(first.expect("the stream opens").cursor);
            }
            let before = reads();
            for _ in 0..WRITES {
                assert_eq!(execute(docs, write(Statement::Insert(doc! {}))).await, Ok(1));
            }
            for cursor in cursors {
                let batch =
                    docs.queries().get_more(cursor, "shop.orders", None).await.expect("it is open");
                assert_eq!(batch.documents.len(), WRITES);
            }
            counts.push(reads() - before);
        }
        assert_eq!(counts, [WRITES as u64; 3], "each write is read once, to be applied");
    });
}

#[test]
fn commit_of_two_collections_and_an_event_waits_for_one_sync() {
    run(async |docs| {
        let (core, stock) = (docs.core, Namespace::parse("shop.stock").expect("a valid name"));
        let topic = CreateTopic { name: "placed".into(), partitions: 1, ..CreateTopic::default() };
        core.change(Change::Create(topic)).await.expect("it is created");
        let log_dir =
            core.catalog.borrow().collection(&orders()).map(|it| it.partitions[0].log_dir);
        let log = core.log_dirs.log(log_dir.expect("it exists")).expect("it is local");
        let place = async |session| {
            let caller = Caller { session: Some([session; 16]), ..Caller::default() };
            let id = caller.transaction_id(1).expect("it has a session");
            let step = docs.transactions().start_transaction(id, ReadConcern::Committed)?;
            let within = step.caller(&caller);
            let docs = core.documents(&within);
            for collection in [&orders(), &stock] {
                docs.writes().write(collection, write(Statement::Insert(doc! {})), true).await?;
            }
            docs.transactions().add_event(
                docs.transactions().destination("placed").await?,
                None,
                Event::default(),
            )?;
            core.documents(&caller).transactions().commit_transaction(id, step.succeed()).await
        };
        // Marks are the empty commits that an idle journal writes.
        let count = || log.stats().syncs - log.stats().marks;
        let syncs = async || {
            core.rt.sleep(Duration::from_millis(200)).await;
            count()
        };
        place(0).await.expect("it commits");

        let before = syncs().await;
        place(1).await.expect("it commits");
        assert_eq!(count() - before, 1, "before the reply");
        let alone = syncs().await - before;
        assert!(
            alone <= 4,
            "with its resolution, its event and its end, it has caused {alone} syncs"
        );

        let before = syncs().await;
        try_join_all(&core.rt, (2..18).map(place)).await.expect("they commit");
        let shared = syncs().await - before;
        assert!(shared <= 8, "16 concurrent transactions have caused {shared} syncs");
    });
}
