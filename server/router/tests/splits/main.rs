//! A router on a fake cluster whose shards split: no result may change.
//!
//! Each test runs its command once without a split, and then with one before each of its requests.

mod fake;

use fake::{Fake, Fault, orders};
use millpond_bson::{Array, Document, array, doc};
use millpond_router::{Caller, CursorOptions, DocumentError, Documents, ReadOptions, Result};
use millpond_runtime::sim::Sim;
use millpond_shard::{Action, Modify, Outcome, Statement, Write};
use std::{collections::BTreeSet, fmt::Debug, rc::Rc};

const COUNT: i32 = 60;

/// The index on `n` has the documents in another order than that of their `_id`.
fn order(id: i32) -> Document {
    doc! {"_id": id, "n": id * 37 % 101, "kind": id % 4}
}

/// Runs a command on so many shards. Returns its result, the stored documents, and the cluster.
fn run<T: 'static>(
    shards: u32,
    faults: Vec<(usize, Fault)>,
    command: impl AsyncFnOnce(Documents<'_>) -> T + 'static,
) -> (T, Vec<Document>, Rc<Fake>) {
    let done = Sim::new(1).block_on(fake::NODE, |rt| async move {
        let fake = Fake::new(rt, shards, (0..COUNT).map(order), faults);
        let result = Box::pin(command(fake.router.documents(&caller()))).await;
        (result, fake.documents(), fake)
    });
    done.expect("the command ends")
}

fn caller() -> Caller {
    Caller { session: Some([1; 16]), ..Caller::default() }
}

/// Checks that splits at any point leave the result and the stored documents as they are.
fn check<T: PartialEq + Debug + 'static>(
    splits: &[Fault],
    command: impl AsyncFn(Documents<'_>) -> T + Clone + 'static,
) -> (T, Vec<Document>) {
    let (expected, stored, _) = run(1, Vec::new(), command.clone());
    for shards in [1, 3] {
        let requests = run(shards, Vec::new(), command.clone()).2.requests();
        for (at, &split) in (0..requests).flat_map(|at| splits.iter().map(move |it| (at, it))) {
            // The second split meets a part of the first, or another shard.
            for faults in [vec![(at, split)], vec![(at, split), (at + 2, split)]] {
                let (result, documents, fake) = run(shards, faults.clone(), command.clone());
                assert_eq!(
                    (&result, &documents),
                    (&expected, &stored),
                    "{shards} shards, {faults:?}"
                );
                assert!(fake.splits() > 0, "no shard was split: {faults:?}");
            }
        }
    }
    (expected, stored)
}

/// Returns all results of a pipeline, in batches of seven.
async fn aggregate(documents: Documents<'_>, stages: &Array) -> Result<Vec<Document>> {
    let (queries, name, options) = (documents.queries(), orders(), ReadOptions::default());
    let query = queries.aggregate("shop", Some(&name), stages.view(), &options).await?;
    let first = CursorOptions { batch_size: Some(7), ..CursorOptions::default() };
    let (mut batch, mut all) = (queries.open(query, first).await?, Vec::new());
    loop {
        all.append(&mut batch.documents);
        if batch.cursor == 0 {
            return Ok(all);
        }
        batch = queries.get_more(batch.cursor, name.as_str(), Some(7)).await?;
    }
}

fn check_query(stages: Array) -> Vec<Document> {
    let query = async move |documents: Documents<'_>| aggregate(documents, &stages).await;
    check(&[Fault::Split], query).0.expect("the query succeeds")
}

#[test]
fn sorted_scan_keeps_its_order() {
    // By `_id`, by the index, and by a sort at the router.
    for sort in [
        doc! {"_id": 1},
        doc! {"_id": -1},
        doc! {"n": 1},
        doc! {"n": -1},
        doc! {"absent": 1, "n": 1},
    ] {
        let (field, sign) = sort.iter().last().expect("it has a field");
        let rank = |it: &Document| Some(it.get(field)?.as_i32()? * sign.as_i32()?);
        let mut expected = Vec::from_iter((0..COUNT).filter(|id| id % 4 != 3).map(order));
        expected.sort_by_key(rank);
        let stages = array![{"$match": {"kind": {"$lt": 3}}}, {"$sort": &sort}];
        assert_eq!(check_query(stages), expected, "{sort}");
    }
}

#[test]
fn scan_without_a_sort_returns_each_document_once() {
    assert_eq!(check_query(array![]), Vec::from_iter((0..COUNT).map(order)));
}

#[test]
fn group_counts_each_document_once() {
    let group = doc! {"_id": "$kind", "count": {"$sum": 1}, "sum": {"$sum": "$_id"}};
    let expected = (0..4).map(|kind| doc! {"_id": kind, "count": 15, "sum": 420 + 15 * kind});
    assert_eq!(
        check_query(array![{"$group": group}, {"$sort": {"_id": 1}}]),
        Vec::from_iter(expected)
    );
}

fn increment(filter: Document) -> Modify {
    let update = doc! {"$inc": {"v": 1}}.into();
    Modify::new(
        filter,
        Action::Update { update, array_filters: Vec::new(), constants: None, upsert: false },
    )
}

async fn write(documents: Documents<'_>, write: Write) -> Result<Vec<Outcome>> {
    Ok(documents.writes().write(&orders(), write, false).await?.outcomes)
}

fn incremented(stored: &[Document]) -> Vec<i32> {
    stored.iter().filter_map(|it| it.get("v")?.as_i32()).collect()
}

#[test]
fn retried_write_executes_each_statement_once() {
    for ordered in [true, false] {
        let pair = |id| [increment(doc! {"_id": id}).into(), Statement::Insert(order(COUNT + id))];
        let statements = (0..12).flat_map(pair).collect();
        let all =
            Write { statements, ordered, retry_id: caller().transaction_id(1), ..Write::default() };
        // The client repeats the whole write too, as if its own response had been lost.
        let twice = async move |documents: Documents<'_>| {
            (write(documents, all.clone()).await, write(documents, all.clone()).await)
        };
        let ((first, second), stored) = check(&[Fault::Split, Fault::LoseResponseAndSplit], twice);
        assert_eq!(first, Ok(vec![Outcome { count: 1, ..Outcome::default() }; 24]));
        assert_eq!(second, first);
        assert_eq!((stored.len(), incremented(&stored)), (72, vec![1; 12]));
    }
}

/// Runs an unordered, retryable write on three shards.
fn run_unordered(statements: Vec<Statement>, faults: Vec<(usize, Fault)>) -> Rc<Fake> {
    let retry_id = caller().transaction_id(1);
    let all = Write { statements, ordered: false, retry_id, ..Write::default() };
    let (result, _, fake) = run(3, faults, async move |documents| write(documents, all).await);
    result.expect("the write succeeds");
    fake
}

/// Stores of earlier releases have these ids, and a shard needs a row for each gap between them.
#[test]
fn statements_of_a_round_have_consecutive_ids_at_each_shard() {
    let rounds = [100..130, 130..160];
    let [first, second] = rounds.clone().map(|ids| ids.map(order).map(Statement::Insert));
    let at_all_shards = increment(doc! {"kind": 1});
    let statements = first.chain([at_all_shards.into()]).chain(second).collect();
    let fake = run_unordered(statements, Vec::new());
    for (shard, ids) in (0..).zip(fake.statement_ids(3)) {
        let is_here = |id: &i32| fake.owner_of(&order(*id)) == shard;
        let [first, second] = rounds.clone().map(|ids| ids.filter(is_here).count() as u32);
        assert_eq!(ids, BTreeSet::from_iter((0..first).chain(30..31 + second)));
    }
}

#[test]
fn split_changes_no_statement_id() {
    // Some of the updates concern one shard, and both of its parts.
    let both = |id: i32| increment(doc! {"_id": {"$in": [id, id + 1]}});
    let pair = |id| [Statement::Insert(order(COUNT + id)), both(id).into()];
    let statements = Vec::from_iter((0..30).flat_map(pair));
    let unsplit = run_unordered(statements.clone(), Vec::new());
    for at in 0..unsplit.requests() {
        let split = run_unordered(statements.clone(), vec![(at, Fault::Split)]);
        assert_eq!(split.statement_ids(3), unsplit.statement_ids(3), "split at request {at}");
    }
}

#[test]
fn update_of_many_changes_each_document_once() {
    let statement = Modify { multi: true, ..increment(doc! {"kind": 1}) };
    let many = Write { statements: vec![statement.into()], ..Write::default() };
    let update = async move |documents: Documents<'_>| write(documents, many.clone()).await;
    let (outcomes, stored) = check(&[Fault::Split], update);
    assert_eq!((outcomes.expect("it succeeds")[0].count, incremented(&stored)), (15, vec![1; 15]));
}

#[test]
fn write_without_a_retry_id_is_not_repeated_after_a_lost_response() {
    let one = Write { statements: vec![increment(doc! {"_id": 1}).into()], ..Write::default() };
    let update = async move |documents: Documents<'_>| write(documents, one).await;
    let (result, stored, _) = run(1, vec![(0, Fault::LoseResponseAndSplit)], update);
    assert!(matches!(result, Err(DocumentError::Unavailable { maybe_applied: true, .. })));
    assert_eq!(incremented(&stored), [1]);
}
