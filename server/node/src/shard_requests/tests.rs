//! One unreplicated shard in the simulator. `server/tests/simulated` covers clusters and faults.

use crate::{
    Core,
    meta::Change,
    startup::tests::{NODE, core},
};
use futures_lite::future::zip;
use millpond_bson::{Document, doc, key::Direction};
use millpond_metadata::catalog::{Collection, CollectionChange, Namespace};
use millpond_query::{Context, Filter, pipeline::ShardStages};
use millpond_resources::Activity;
use millpond_runtime::{GroupId, Rt, SchedulingClass, sim::Sim};
use millpond_shard::*;
use std::{rc::Rc, time::Duration};
use tokio::sync::oneshot;

#[derive(Clone)]
struct Shard {
    core: Rc<Core>,
    group: GroupId,
}

/// Starts the node, runs `test` on its collection, and cuts the power.
fn run<T: 'static>(sim: &Sim, test: impl AsyncFnOnce(Shard) -> T + 'static) -> T {
    let result = sim.block_on(NODE, |rt| async move {
        let core = core(rt).await.expect("the node starts");
        let namespace = Namespace::parse("shop.orders").expect("a valid name");
        if core.catalog.borrow().collection(&namespace).is_none() {
            let new = Collection::new(namespace, [1; 16], bytes::Bytes::new(), None);
            core.change(Change::Collection(CollectionChange::Create(new))).await.expect("created");
        }
        let (_, group) = core.locate("shop.orders", 0).expect("the collection exists");
        test(Shard { core, group }).await
    });
    sim.crash(NODE);
    sim.restart(NODE);
    result.expect("the test ends")
}

impl Shard {
    async fn execute(&self, operation: Operation) -> Result<Response, Error> {
        // Every request carries a hostile time.
        let request = Request {
            operation,
            timeout_ms: 30_000,
            cluster_time: CommitTime(u64::MAX),
            membership: None,
            knows_seal: false,
            stale_ms_max: None,
        };
        self.core.execute_on_shard(self.group, request).await
    }

    async fn write(&self, write: Write) -> Vec<Outcome> {
        match self.execute(Operation::Write(write)).await {
            Ok(Response::Written(written)) => written.outcomes,
            other => panic!("{other:?}"),
        }
    }

    async fn one(&self, statement: impl Into<Statement>) -> Outcome {
        self.write(write([statement.into()])).await.remove(0)
    }

    async fn page(&self, scan: Scan) -> Scanned {
        match self.execute(Operation::Scan(scan)).await {
            Ok(Response::Scanned(page)) => page,
            other => panic!("{other:?}"),
        }
    }

    async fn all(&self) -> Vec<Document> {
        self.page(scan(doc! {})).await.documents
    }

    async fn failure_code(&self, operation: Operation) -> i32 {
        match self.execute(operation).await {
            Err(Error { kind: ErrorKind::Failed(error), maybe_applied: false }) => error.code.0,
            other => panic!("{other:?}"),
        }
    }

    /// Executes `times` copies of a write at once.
    async fn race(&self, times: usize, write: Write) -> Vec<Vec<Outcome>> {
        let spawn = |write| {
            let (shard, (sender, receiver)) = (self.clone(), oneshot::channel());
            let task = async move { drop(sender.send(shard.write(write).await)) };
            self.core.rt.spawn("write", SchedulingClass::Serve, task);
            receiver
        };
        let mut outcomes = Vec::new();
        for receiver in std::iter::repeat_n(write, times).map(spawn).collect::<Vec<_>>() {
            outcomes.push(receiver.await.expect("the write ends"));
        }
        outcomes
    }

    /// Commits of the journal, without the empty ones that it writes when it is idle.
    fn journal_syncs(&self) -> u64 {
        self.core.log_dirs.logs().map(|log| log.stats().syncs - log.stats().marks).sum()
    }

    async fn sleep(&self, seconds: u64) {
        self.core.rt.sleep(Duration::from_secs(seconds)).await;
    }
}

fn write(statements: impl IntoIterator<Item = Statement>) -> Write {
    Write { statements: statements.into_iter().collect(), ..Write::default() }
}

fn inserts(ids: impl IntoIterator<Item = i32>) -> Write {
    write(ids.into_iter().map(|id| Statement::Insert(doc! { "_id": id, "n": -id })))
}

fn update(filter: Document, update: Document, upsert: bool) -> Modify {
    let update = update.into();
    Modify::new(filter, Action::Update { update, array_filters: vec![], constants: None, upsert })
}

fn increment(filter: Document) -> Modify {
    update(filter, doc! { "$inc": { "n": 1 } }, true)
}

fn scan(filter: Document) -> Scan {
    let context = Context::default();
    let ranges = Filter::parse(&filter, &context).and_then(|parsed| parsed.id_ranges(&context));
    Scan {
        order: millpond_shard::Order::Keys,
        index: None,
        is_covered: false,
        seeks: <_>::default(),
        merge: None,
        dropped: 0,
        ranges: ranges.expect("a valid filter"),
        direction: Direction::Ascending,
        resume_after: None,
        stages: Some(ShardStages { stages: vec![doc! { "$match": filter }], ..Default::default() }),
        documents_max: u32::MAX,
        bytes_max: u32::MAX,
        concern: ReadConcern::Committed,
    }
}

fn int(document: &Document, name: &str) -> i32 {
    document.get(name).and_then(|value| value.as_i32()).expect("an integer field")
}

#[test]
fn write_path_syncs_only_the_journal() {
    run(&Sim::new(1), async |shard| {
        shard.sleep(1).await;
        let before = shard.journal_syncs();
        for id in 0..100 {
            shard.one(increment(doc! { "_id": id % 10 })).await;
        }
        assert_eq!(shard.journal_syncs() - before, 100);
        assert_eq!(shard.core.shards.snapshot().store_syncs, 0);
        shard.sleep(70).await;
        let idle = shard.core.shards.snapshot();
        assert!(idle.store_syncs > 0, "the counter counts the flush in the background");
        assert_eq!((idle.writes, idle.records_applied, idle.shards_active), (100, 100, 0));
    });
}

#[test]
fn hot_counter_and_insert_many_share_syncs() {
    run(&Sim::new(2), async |shard| {
        let before = shard.journal_syncs();
        shard.race(500, write([increment(doc! { "_id": 0 }).into()])).await;
        assert_eq!(shard.all().await, [doc! { "_id": 0, "n": 500 }]);
        shard.write(inserts(1..=500)).await;
        let syncs = shard.journal_syncs() - before;
        assert!(syncs <= 50, "{syncs} syncs for 1,000 changes");
    });
}

#[test]
fn concurrent_workers_claim_each_job_once() {
    for (sort, first) in [(None, 0), (Some(doc! { "_id": -1 }), 10), (Some(doc! { "n": 1 }), 10)] {
        run(&Sim::new(3), async move |shard| {
            shard.write(inserts(0..30)).await;
            let claim = update(doc! { "taken": null }, doc! { "$set": { "taken": 1 } }, false);
            let claim = Modify { sort, returns: Some(Image::After), ..claim };
            let outcomes = shard.race(20, write([claim.into()])).await.concat();
            let jobs = outcomes.iter().flat_map(|outcome| &outcome.document);
            let mut ids: Vec<i32> = jobs.map(|job| int(job, "_id")).collect();
            ids.sort_unstable();
            assert_eq!(ids, Vec::from_iter(first..first + 20));
        });
    }
}

#[test]
fn concurrent_upserts_without_an_id_insert_one_document() {
    run(&Sim::new(4), async |shard| {
        shard.race(20, write([increment(doc! { "name": "a" }).into()])).await;
        assert_eq!(shard.all().await.iter().map(|d| int(d, "n")).collect::<Vec<_>>(), [20]);
    });
}

#[test]
fn statements_see_the_staged_changes_before_them() {
    run(&Sim::new(5), async |shard| {
        shard.write(inserts([1, 3, 5])).await;
        let mut all = inserts([2, 2, 6]);
        all.statements.push(Modify::new(doc! { "n": -3 }, Action::Delete).into());
        all.statements.push(Modify { multi: true, ..increment(doc! {}) }.into());
        let outcomes = shard.write(all.clone()).await;
        assert_eq!(outcomes.iter().map(|o| o.count).collect::<Vec<_>>(), [1, 0, 1, 1, 4]);
        assert_eq!(outcomes[1].error.as_ref().map(|error| error.code.0), Some(11000));
        assert_eq!(shard.write(Write { ordered: true, ..all }).await.len(), 1);
        let stats = shard.execute(Operation::Stats(ReadConcern::Linearizable)).await;
        assert!(matches!(stats, Ok(Response::Stats(Totals { documents: 4, bytes: 84 }, _))));
    });
}

#[test]
fn retry_repeats_the_outcomes_in_a_race_and_after_a_restart() {
    let attempt = |user, number| {
        let returning = |image| Modify { returns: Some(image), ..increment(doc! { "_id": 1 }) };
        let mut all = inserts([1, 2]);
        let upsert = increment(doc! { "name": "a" });
        all.statements
            .extend([returning(Image::Before), returning(Image::After), upsert].map(Into::into));
        let session = SessionId { uuid: [7; 16], user: [user; 8] };
        Write { retry_id: Some(TransactionId { session, number }), ..all }
    };
    let sim = Sim::new(6);
    let raced = run(&sim, async move |shard| shard.race(3, attempt(1, 5)).await);
    run(&sim, async move |shard| {
        assert_eq!(raced, vec![shard.write(attempt(1, 5)).await; 3]);
        assert_eq!(shard.all().await[0], doc! { "_id": 1, "n": 1 });
        assert_eq!(shard.failure_code(Operation::Write(attempt(1, 4))).await, 225);
        shard.write(attempt(2, 5)).await;
        assert_eq!(shard.all().await[0], doc! { "_id": 1, "n": 3 }, "another user's session");
    });
}

#[test]
fn pages_of_groups_and_sorts_share_one_parse_and_copy_nothing() {
    run(&Sim::new(7), async |shard| {
        shard.write(inserts(0..100)).await;
        let group = vec![doc! { "$group": { "_id": null, "n": { "$min": "$n" } } }];
        for stages in [group, vec![doc! { "$sort": { "n": 1 } }, doc! { "$limit": 1 }]] {
            let (before, counts) = (shard.core.shards.snapshot(), vec![1; stages.len()]);
            let stages = Some(ShardStages { stages, ..ShardStages::default() });
            let mut next = Scan { stages, bytes_max: 1, ..scan(doc! {}) };
            for id in 0..100 {
                let page = shard.page(next.clone()).await;
                assert_eq!(Vec::from_iter(page.documents.iter().map(|it| int(it, "n"))), [-id]);
                assert_eq!(page.stage_counts, counts);
                next.resume_after = page.resume_after;
            }
            let after = shard.core.shards.snapshot();
            assert_eq!((after.stages_parsed, after.copied), (before.stages_parsed + 1, 0));
        }
    });
}

#[test]
fn pages_resume_in_both_directions() {
    run(&Sim::new(7), async |shard| {
        shard.write(inserts(0..10)).await;
        let filter = doc! { "$or": [{ "_id": { "$in": [1, 3] } }, { "_id": { "$gt": 5 }, "n": { "$ne": -8 } }] };
        for (direction, expected) in
            [(Direction::Ascending, [1, 3, 6, 7, 9]), (Direction::Descending, [9, 7, 6, 3, 1])]
        {
            let mut next = Scan { direction, documents_max: 1, ..scan(filter.clone()) };
            let mut ids = Vec::new();
            while ids.is_empty() || next.resume_after.is_some() {
                let page = shard.page(next.clone()).await;
                ids.extend(page.documents.iter().map(|document| int(document, "_id")));
                next.resume_after = page.resume_after;
            }
            assert_eq!(ids, expected);
        }
    });
}

#[test]
fn page_reads_little_beyond_its_first_match() {
    run(&Sim::new(7), async |shard| {
        shard.write(inserts(0..2000)).await;
        let page = shard.page(Scan { documents_max: 50, ..scan(doc! { "n": -500 }) }).await;
        assert_eq!((page.documents.len(), page.examined), (1, 700));
        assert!(page.resume_after.is_some());
    });
}

#[test]
fn page_returns_the_matches_before_a_document_that_fails_the_filter() {
    run(&Sim::new(7), async |shard| {
        shard.write(inserts(-2..2)).await;
        let first = scan(doc! { "$expr": { "$divide": [1, "$n"] } });
        let Scanned { documents, resume_after, examined, .. } = shard.page(first.clone()).await;
        assert_eq!((documents.len(), examined), (2, 2));
        let next = Operation::Scan(Scan { resume_after, ..first });
        assert_eq!(shard.failure_code(next).await, 2);
    });
}

#[test]
fn page_of_a_slow_filter_ends_early() {
    run(&Sim::new(7), async |shard| {
        shard.write(inserts(1..4)).await;
        let range = doc! { "$range": [0, { "$add": [200_000, "$n"] }] };
        let zero = doc! { "input": range, "initialValue": 0, "in": { "$abs": "$$value" } };
        let filter = doc! { "$match": { "$expr": { "$reduce": zero } } };
        for stages in [vec![filter.clone()], vec![filter, doc! { "$count": "n" }]] {
            let stages = Some(ShardStages { stages, ..ShardStages::default() });
            // The first evaluation takes a second, because it waits for the pool.
            let turn = shard.core.shared.evaluation_turn.lock().await;
            let release = async {
                shard.sleep(1).await;
                drop(turn);
            };
            let (page, ()) = zip(shard.page(Scan { stages, ..scan(doc! {}) }), release).await;
            assert_eq!((page.examined, page.resume_after.is_some()), (1, true));
        }
    });
}

#[test]
fn snapshot_survives_a_restart_with_the_clock_set_back() {
    let (sim, read) = (Sim::new(8), |concern| Scan { concern, ..scan(doc! {}) });
    let first = run(&sim, async move |shard| {
        shard.one(Statement::Insert(doc! { "_id": 1, "large": "x".repeat(20_000) })).await;
        shard.sleep(5).await;
        shard.page(read(ReadConcern::Snapshot)).await;
        shard.core.rt.sleep(Duration::from_millis(500)).await;
        shard.page(read(ReadConcern::Snapshot)).await
    });
    let again = read(ReadConcern::At(first.time));
    let (late, documents) = (again.clone(), first.documents.clone());
    sim.node(NODE).jump_wall(-3_600_000);
    run(&sim, async move |shard| {
        assert_eq!(shard.one(increment(doc! { "_id": 1 })).await.modified, 1);
        assert_eq!(shard.page(again).await, first);
        let hostile = read(ReadConcern::At(CommitTime(u64::MAX)));
        assert_eq!(shard.failure_code(Operation::Scan(hostile)).await, 72);
    });
    sim.node(NODE).jump_wall(2 * 3_600_000);
    run(&sim, async move |shard| {
        shard.one(increment(doc! { "_id": 1 })).await;
        // The store no longer has that time, but the log does.
        assert_eq!(shard.page(late).await.documents, documents);
    });
}

#[test]
fn restart_replays_only_unflushed_records_unless_the_store_is_damaged() {
    let sim = Sim::new(9);
    let documents = run(&sim, async |shard| {
        shard.write(inserts(0..50)).await;
        shard.sleep(70).await;
        shard.write(inserts(50..53)).await;
        shard.all().await
    });
    let replayed = || {
        let (all, replayed) = run(&sim, async |shard| {
            // The read that finds the damage fails.
            let _ = shard.execute(Operation::Scan(scan(doc! {}))).await;
            shard.sleep(70).await;
            (shard.all().await, shard.core.shards.snapshot().records_applied)
        });
        assert_eq!(all, documents);
        replayed
    };
    assert_eq!(replayed(), 3);
    for (kind, position) in [(".tbl", 20), ("manifest", 10)] {
        let disk = sim.node(NODE).disk();
        for (path, _) in disk.files() {
            if path.to_string_lossy().contains(kind) {
                disk.flip(&path, position, 1).expect("the file exists");
            }
        }
        assert_eq!(replayed(), 53, "a damaged {kind}");
    }
}

#[test]
fn write_larger_than_its_memory_pool_completes() {
    run(&Sim::new(10), async |shard| {
        shard.write(inserts(0..40)).await;
        let grow = update(doc! {}, doc! { "$set": { "large": "x".repeat(100_000) } }, false);
        assert_eq!(shard.one(Modify { multi: true, ..grow }).await.modified, 40);
        assert!(shard.all().await.iter().all(|document| document.byte_len() > 100_000));
        assert!(shard.core.shards.snapshot().memory_bytes < 1 << 20, "the store has only offsets");
    });
}

#[test]
fn nearly_full_disk_refuses_documents_and_accepts_deletes() {
    let sim = Sim::new(11);
    let disk = sim.node(NODE).disk();
    run(&sim, async move |shard| {
        shard.write(inserts(0..2_000)).await;
        shard.sleep(70).await;
        disk.set_quota(Some(disk.files().iter().map(|(_, bytes)| bytes).sum::<u64>() + 4096));
        shard.all().await;
        shard.sleep(1).await;
        let mut both = inserts([-1]);
        both.statements.push(Modify::new(doc! {}, Action::Delete).into());
        let outcomes = shard.write(both).await;
        assert_eq!(outcomes[0].error.as_ref().map(|error| error.code.0), Some(14031));
        assert_eq!(outcomes[1].count, 1);
        disk.set_quota(None);
        shard.sleep(1).await;
        assert_eq!(shard.write(inserts([-1])).await[0].count, 1);
    });
}

#[test]
fn purged_collection_leaves_nothing_in_the_store() {
    run(&Sim::new(12), async |shard| {
        shard.write(inserts(0..50)).await;
        shard.sleep(70).await;
        assert!(shard.core.shards.snapshot().store_bytes > 0);
        let (caller, name) = (Default::default(), Namespace::parse("shop.orders").expect("valid"));
        assert_eq!(
            shard.core.documents(&caller).namespaces().drop_collection(&name).await,
            Ok(true)
        );
        let late = shard.execute(Operation::Write(inserts([1]))).await;
        let Ok(Response::Written(late)) = late else { panic!("{late:?}") };
        assert_eq!((late.outcomes[0].count, late.outcomes[0].error.is_some()), (0, true));
        let documents = shard.core.documents(&caller);
        let dropped = documents.namespaces().dropped().await.expect("a single node is available");
        assert_eq!(documents.namespaces().purge(&dropped, false).await, Ok(()));
        let late = shard.execute(Operation::Write(inserts([1]))).await;
        assert_eq!(late, Err(ErrorKind::UnknownShard.into()));
        shard.sleep(70).await;
        assert_eq!(shard.core.shards.snapshot().store_bytes, 0);
    });
}

#[test]
fn retry_changes_nothing_before_the_last_recorded_statement() {
    run(&Sim::new(13), async |shard| {
        let part = |first_statement, statements: Vec<Statement>| Write {
            retry_id: Some(TransactionId { session: SessionId::default(), number: 1 }),
            first_statement,
            ..write(statements)
        };
        let insert = |id| Statement::Insert(doc! { "_id": id });
        let delete = |id| Modify::new(doc! { "_id": id }, Action::Delete).into();
        let first = part(0, vec![delete(1), insert(1), insert(1), delete(7)]);
        let outcomes = shard.write(first.clone()).await;
        assert_eq!(shard.write(first.clone()).await, outcomes);
        shard.write(part(5_000, vec![insert(7), delete(1)])).await;
        assert_eq!(shard.write(first).await, outcomes);
        assert_eq!(shard.all().await, [doc! { "_id": 7 }]);
    });
}

#[test]
fn variables_and_parsed_statements_are_charged_to_query_memory() {
    run(&Sim::new(14), async |shard| {
        let plain = write([Modify::new(doc! {}, Action::Delete).into()]);
        let large =
            Write { variables: Some(doc! { "a": { "$range": [0, 100_000] } }), ..plain.clone() };
        let parsed =
            Modify::new(doc! { "n": { "$in": Vec::from_iter(0..30_000) } }, Action::Delete);
        assert_eq!(shard.write(large.clone()).await, [Outcome::default()]);
        assert_eq!(shard.core.router.query_memory.used(), 0);
        let _other_users = ["a", "b", "c"].map(|user| {
            let mut charge = shard.core.router.query_memory.charge(&user.into());
            charge.resize(charge.limit(Activity::Running), Activity::Running).expect("it fits");
            charge
        });
        assert_eq!(shard.failure_code(Operation::Write(large)).await, 146);
        assert_eq!(shard.one(parsed).await.error.map(|error| error.code.0), Some(146));
        assert_eq!(shard.write(plain).await, [Outcome::default()]);
    });
}

#[test]
fn sorted_write_searches_again_if_its_candidate_has_moved() {
    run(&Sim::new(15), async |shard| {
        shard.write(inserts(0..200)).await;
        let (sort, returns) = (Some(doc! { "n": -1 }), Some(Image::Before));
        let take = shard.one(Modify { sort, returns, ..Modify::new(doc! {}, Action::Delete) });
        let demote = async {
            while shard.core.shards.snapshot().examined == 0 {
                shard.core.rt.yield_now().await;
            }
            shard.one(update(doc! { "_id": 0 }, doc! { "n": -999 }, false)).await
        };
        let (taken, _) = futures_lite::future::zip(take, demote).await;
        assert_eq!(taken.document, Some(doc! { "_id": 1, "n": -1 }));
    });
}

/// So many other transactions are unfinished that the partition forgets the first publisher.
#[test]
fn events_are_appended_once_after_their_publisher_is_forgotten() {
    use millpond_shard::transaction::{Event, Events, Publisher};
    const OTHERS: u64 = millpond_log::producers::PRODUCERS_MAX as u64;
    let sim = Sim::new(1);
    let topic = async |shard: &Shard| {
        let (name, if_not_exists) = ("events".into(), true);
        let request =
            millpond_wire::messages::CreateTopic { name, if_not_exists, ..<_>::default() };
        shard.core.change(Change::Create(request)).await.expect("created");
        let (_, group) = shard.core.locate("events", 0).expect("the topic exists");
        Shard { group, ..shard.clone() }
    };
    let publish = async |topic: &Shard, number: u64, time: CommitTime| {
        let (publisher, records) = (Publisher::new(number << 8), vec![Event::default()]);
        let batch = Events { topic_id: 0, partition: 0, publisher, records }.batch(time);
        topic.execute(Operation::Publish(batch)).await.expect("published");
        topic.core.partition(topic.group).and_then(|it| it.state().ok()).expect("open").end_offset.0
    };
    let time = run(&sim, async move |shard| {
        let (topic, time) = (topic(&shard).await, shard.core.cluster_time());
        for number in 0..=OTHERS {
            publish(&topic, number, time).await;
        }
        assert_eq!(publish(&topic, 0, time).await, OTHERS + 1);
        time
    });
    run(&sim, async move |shard| {
        let topic = topic(&shard).await;
        assert_eq!(publish(&topic, 1, time).await, OTHERS + 1, "after a restart");
        assert_eq!(publish(&topic, OTHERS + 1, time).await, OTHERS + 2, "these events are new");
    });
}

#[test]
fn random_filter_of_a_write_draws_once_for_each_document() {
    let below_half = doc! { "$expr": { "$lt": [{ "$rand": {} }, 0.5] } };
    for filter in [doc! { "$sampleRate": 0.5 }, below_half] {
        run(&Sim::new(1), async move |shard| {
            shard.write(inserts(0..400)).await;
            let delete = Modify { multi: true, ..Modify::new(filter, Action::Delete) };
            let deleted = [shard.one(delete.clone()).await.count, shard.one(delete).await.count];
            assert!(matches!(deleted, [160..=240, 70..=130]), "{deleted:?}");
        });
    }
}

#[test]
fn id_is_unique_under_the_collation_of_the_collection() {
    let sim = Sim::new(1);
    let insert = |id: &str| Write {
        rules: rules::select(doc! { "collation": { "locale": "en", "strength": 2 } }, false),
        ..write([Statement::Insert(doc! { "_id": id })])
    };
    let code = |outcomes: Vec<Outcome>| outcomes[0].error.as_ref().map(|error| error.code.0);
    run(&sim, async move |shard| {
        // An earlier release has written these.
        shard.write(write(["a", "A"].map(|id| Statement::Insert(doc! { "_id": id })))).await;
        assert_eq!(code(shard.write(insert("ann")).await), None);
        assert_eq!(code(shard.write(insert("ANN")).await), Some(11000));
    });
    run(&sim, async move |shard| {
        assert_eq!(code(shard.write(insert("Ann")).await), Some(11000));
        assert_eq!(shard.one(Modify::new(doc! { "_id": "ann" }, Action::Delete)).await.count, 1);
        assert_eq!(code(shard.write(insert("ANN")).await), None);
        let listed = shard.execute(Operation::Indexes(indexes::IndexCommand::List)).await;
        assert!(matches!(listed, Ok(Response::Indexes(list)) if list.indexes.is_empty()));
    });
}
