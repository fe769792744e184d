//! Queries that together need more than the memory of their node wait or spill, and none fails.

use crate::quiet::{Result, on_node, start_empty};
use millpond_bson::{Document, doc};
use millpond_metadata::catalog::Namespace;
use millpond_node::Core;
use millpond_query::pipeline::Find;
use millpond_router::{Batch, Caller, CursorOptions, ReadOptions};
use millpond_runtime::{Rt, SchedulingClass};
use millpond_shard::{Action, Modify, ReadConcern, Statement, Write};
use std::{rc::Rc, time::Duration};

fn items() -> Namespace {
    Namespace::parse("shop.items").unwrap()
}

/// Runs `work` on all inputs at the same time.
async fn together<I: 'static, T: 'static>(
    core: &Rc<Core>,
    inputs: Vec<I>,
    work: impl AsyncFn(&Rc<Core>, I) -> Result<T> + Copy + 'static,
) -> Result<Vec<T>> {
    let start = |input| {
        let (own, (sender, receiver)) = (Rc::clone(core), tokio::sync::oneshot::channel());
        let task = async move { drop(sender.send(work(&own, input).await)) };
        core.rt.spawn("test", SchedulingClass::Serve, task);
        receiver
    };
    let mut results = Vec::new();
    for receiver in Vec::from_iter(inputs.into_iter().map(start)) {
        results.push(receiver.await.unwrap()?);
    }
    Ok(results)
}

async fn write(core: &Rc<Core>, statements: Vec<Statement>) -> Result<()> {
    let (caller, write) = (Caller::default(), Write { statements, ..Write::default() });
    let written = core.documents(&caller).writes().write(&items(), write, true).await?;
    assert!(written.outcomes.iter().all(|outcome| outcome.error.is_none()));
    Ok(())
}

async fn open(core: &Rc<Core>, find: Find, concern: ReadConcern) -> Result<Batch> {
    let (caller, options) = (Caller::default(), ReadOptions { concern, ..ReadOptions::default() });
    let query = core.documents(&caller).queries().find(&items(), &find, &options).await?;
    let batch = core.documents(&caller).queries().open(query, CursorOptions::default()).await?;
    Ok(Batch { permit: None, ..batch })
}

async fn open_now(core: &Rc<Core>, find: Find) -> Result<Batch> {
    open(core, find, ReadConcern::Committed).await
}

/// Returns the `_id` of each result.
async fn drain(core: &Rc<Core>, mut batch: Batch) -> Result<Vec<i32>> {
    let (caller, mut ids) = (Caller::default(), Vec::new());
    loop {
        let (id, cursor) = (|it: &Document| it.get("_id")?.as_i32(), batch.cursor);
        ids.extend(batch.documents.iter().filter_map(id));
        drop(batch);
        if cursor == 0 {
            return Ok(ids);
        }
        batch = core.documents(&caller).queries().get_more(cursor, items().as_str(), None).await?;
    }
}

#[test]
fn concurrent_sorts_and_their_open_cursors_all_succeed() {
    on_node(&start_empty(), async |core| {
        let item = |n: i32| doc! {"_id": n, "rank": -n, "text": ("x".repeat(2_000))};
        write(&core, (0..400).map(item).map(Statement::Insert).collect()).await?;
        let find = Find { sort: doc! {"rank": 1}, ..Find::default() };
        let results =
            together(&core, together(&core, vec![find; 60], open_now).await?, drain).await?;
        assert!(results.into_iter().all(|ids| ids.into_iter().eq((0..400).rev())));
        Ok(())
    });
}

#[test]
fn large_filters_take_turns() {
    on_node(&start_empty(), async |core| {
        write(&core, vec![Statement::Insert(doc! {"_id": 1, "k": 7})]).await?;
        let filter = doc! {"k": {"$in": (Vec::from_iter(0..30_000))}};
        let find = Find { filter, ..Find::default() };
        let found = together(&core, vec![find; 8], open_now).await?;
        assert!(found.iter().all(|batch| batch.documents.len() == 1));
        Ok(())
    });
}

/// The changed keys need several times the memory of queries.
#[test]
fn time_travel_reads_more_changed_documents_than_fit_in_memory() {
    const COUNT: i32 = 4_000;
    let nodes = start_empty();
    let id = |n: i32| doc! {"n": n, "padding": ("x".repeat(2_000))};
    let before = on_node(&nodes, async move |core| {
        for part in 0..4 {
            let numbers = (0..COUNT).filter(|n| n % 4 == part);
            let item = |n| Statement::Insert(doc! {"_id": (id(n)), "n": n});
            write(&core, numbers.map(item).collect()).await?;
        }
        let before = open(&core, Find::default(), ReadConcern::Snapshot).await?.time;
        let filter = doc! {"n": {"$not": {"$mod": [100, 0]}}};
        let delete = Modify { multi: true, ..Modify::new(filter, Action::Delete) };
        write(&core, vec![delete.into(), Statement::Insert(doc! {"_id": (id(-1))})]).await?;
        Ok(before)
    });
    nodes.run_for(Duration::from_secs(120));
    on_node(&nodes, async |core| write(&core, vec![Statement::Insert(doc! {"_id": 0})]).await);
    nodes.run_for(Duration::from_secs(120));
    on_node(&nodes, async move |core| {
        for direction in [1, -1] {
            let projection = doc! {"_id": "$_id.n"};
            let find = Find { sort: doc! {"_id": direction}, projection, ..Find::default() };
            let mut ids = drain(&core, open(&core, find, ReadConcern::At(before)).await?).await?;
            if direction == -1 {
                ids.reverse();
            }
            assert!(ids.into_iter().eq(0..COUNT), "direction {direction}");
        }
        Ok(())
    });
}

#[test]
fn concurrent_sorts_of_large_documents_all_succeed() {
    on_node(&start_empty(), async |core| {
        for n in 0..30 {
            let item = doc! {"_id": n, "rank": -n, "text": ("x".repeat(250_000))};
            write(&core, vec![Statement::Insert(item)]).await?;
        }
        let sort = async |core: &Rc<Core>, find| drain(core, open_now(core, find).await?).await;
        let find = Find { sort: doc! {"rank": 1}, ..Find::default() };
        let results = together(&core, vec![find; 8], sort).await?;
        assert!(results.into_iter().all(|ids| ids.into_iter().eq((0..30).rev())));
        Ok(())
    });
}
