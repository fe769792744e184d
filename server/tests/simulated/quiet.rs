//! The same queries and writes examine the same keys and documents after time has passed: two quiet
//! minutes, a restart, and a clock that has moved by eight days. All periods have their defaults.

use crate::{
    nodes::{CLIENTS, Nodes},
    schedule::{Fault, Schedule},
    wait::Wait,
};
use millpond_bson::{Document, array, doc};
use millpond_metadata::catalog::{Namespace, STAGING};
use millpond_node::Core;
use millpond_projections::{Definition, Projections};
use millpond_query::{index::Index, pipeline::Find, plan::Hint};
use millpond_router::{Caller, DocumentError, ReadOptions};
use millpond_runtime::{NodeId, Rt, SchedulingClass};
use millpond_shard::{Action, Modify, ReadConcern, Statement, TransactionId, Write};
use std::{rc::Rc, time::Duration};

const NODE: NodeId = NodeId(1);
const QUIET: Duration = Duration::from_secs(120);

pub(crate) type Result<T> = std::result::Result<T, DocumentError>;

fn users() -> Namespace {
    Namespace::parse("shop.users").unwrap()
}

/// Runs `work` on the first core, once all partitions have leaders.
pub(crate) fn on_node<T: 'static>(
    nodes: &Nodes,
    work: impl AsyncFnOnce(Rc<Core>) -> Result<T> + 'static,
) -> T {
    let serving = || nodes.health(|it| it.leaderless.is_empty()).map(|()| nodes.cores.all());
    let (_, core) = nodes.until("the node serves", serving).remove(0);
    let (rt, (sender, receiver)) = (core.rt.clone(), tokio::sync::oneshot::channel());
    rt.spawn("test", SchedulingClass::Serve, async move { drop(sender.send(work(core).await)) });
    nodes.sim.block_on(CLIENTS, |_| receiver).unwrap().unwrap().unwrap()
}

async fn fill(core: Rc<Core>) -> Result<()> {
    let (caller, user) =
        (Caller::default(), |n: i32| doc! {"_id": n, "a": n, "b": n % 10, "c": -n});
    let documents = core.documents(&caller);
    let statements = (0..2_000).map(user).map(Statement::Insert).collect();
    documents.writes().write(&users(), Write { statements, ..Write::default() }, true).await?;
    let specs = [doc! {"name": "a", "key": {"a": 1}}, doc! {"name": "bc", "key": {"b": 1, "c": 1}}];
    let indexes = specs.map(|spec| Index::parse(&spec, None).unwrap());
    documents.indexes().create_indexes(&users(), &indexes).await.map(drop)
}

/// Returns the results, the keys and the documents of each query.
async fn costs(core: Rc<Core>, concern: ReadConcern) -> Result<Vec<[u64; 3]>> {
    let (caller, mut all) = (Caller::default(), Vec::new());
    let documents = core.documents(&caller);
    let find = |filter| Find { filter, ..Find::default() };
    for query in [
        find(doc! {"a": 50}),
        find(doc! {"a": {"$lt": 5}, "b": 3}),
        find(doc! {"$or": [{"a": 1}, {"b": 2, "c": -2}]}),
        Find { sort: doc! {"c": 1}, limit: Some(4), ..find(doc! {"b": 3}) },
    ] {
        let options = ReadOptions { concern, ..ReadOptions::default() };
        let plan = documents
            .queries()
            .explain(documents.queries().find(&users(), &query, &options).await?, true)
            .await?;
        all.push([plan.returned, plan.keys, plan.examined]);
    }
    Ok(all)
}

/// Updates the matches of a filter, and returns their number and the documents that it examined.
async fn update(core: Rc<Core>, filter: Document) -> Result<(u64, u64)> {
    let (update, array_filters) = (doc! {"$inc": {"n": 1}}.into(), Vec::new());
    let action = Action::Update { update, array_filters, constants: None, upsert: false };
    let statements = vec![Modify { multi: true, ..Modify::new(filter, action) }.into()];
    let (caller, before) = (Caller::default(), core.shards.snapshot().examined);
    let write = Write { statements, ..Write::default() };
    let outcome =
        core.documents(&caller).writes().write(&users(), write, false).await?.outcomes.remove(0);
    assert_eq!(outcome.error, None);
    Ok((outcome.modified, core.shards.snapshot().examined - before))
}

/// Starts a single node with one core.
pub(crate) fn start_empty() -> Nodes {
    let (nodes, steps) = (vec![NODE], Vec::new());
    let schedule = Schedule { seed: 1, nodes, cores: 1, partitions: 0, leases: false, steps };
    let nodes = Nodes::new(&schedule, |_| ());
    nodes.boot(NODE);
    nodes
}

fn start() -> Nodes {
    let nodes = start_empty();
    on_node(&nodes, fill);
    nodes
}

#[test]
fn costs_do_not_change_with_time() {
    let nodes = start();
    let expected = on_node(&nodes, |core| costs(core, ReadConcern::Committed));
    assert!(expected.iter().flatten().all(|count| (1..10).contains(count)), "{expected:?}");
    let week = Fault::JumpClock(NODE, 8 * 24 * 3_600_000);
    for faults in [vec![], vec![Fault::Crash(NODE), Fault::UpAll], vec![week]] {
        for concern in [ReadConcern::Committed, ReadConcern::Linearizable, ReadConcern::Snapshot] {
            faults.iter().for_each(|fault| nodes.perform(fault));
            nodes.run_for(QUIET);
            assert_eq!(on_node(&nodes, move |core| costs(core, concern)), expected, "{faults:?}");
        }
        nodes.run_for(QUIET);
        let (modified, examined) = on_node(&nodes, |core| update(core, doc! {"a": 7}));
        assert!(modified == 1 && examined < 5, "an update has examined {examined} documents");
    }
}

/// A query that has begun before that write reads at the time of the last one, as this snapshot does.
#[test]
fn first_write_after_a_pause_leaves_the_state_before_it_readable() {
    let nodes = start();
    let read = |time| {
        on_node(&nodes, async move |core| {
            update(Rc::clone(&core), doc! {"_id": 7}).await?;
            let hints = Some(Hint::Name("a".into())).into();
            let options = ReadOptions { concern: ReadConcern::At(time), hints, ..<_>::default() };
            let (caller, find) = (Caller::default(), Find::default());
            let query = core.documents(&caller).queries().find(&users(), &find, &options).await?;
            Ok(core
                .documents(&caller)
                .queries()
                .explain(query, true)
                .await
                .map(|plan| plan.keys)
                .ok())
        })
    };
    let last_write = on_node(&nodes, async |core| {
        let (caller, find) = (Caller::default(), Find::default());
        Ok(core.documents(&caller).queries().count(&users(), &find, &<_>::default()).await?.time)
    });
    nodes.run_for(QUIET);
    assert_eq!(read(last_write), Some(2_000));
    nodes.run_for(QUIET);
    assert_eq!(read(last_write), None, "the store keeps old versions for ever");
}

#[test]
fn snapshot_is_refused_while_its_shard_is_ahead_of_the_clock() {
    let nodes = start();
    let reads = || {
        on_node(&nodes, async |core| {
            update(Rc::clone(&core), doc! {"_id": 7}).await?;
            Ok(costs(Rc::clone(&core), ReadConcern::At(core.cluster_time())).await.is_ok())
        })
    };
    nodes.perform(&Fault::JumpClock(NODE, -200_000));
    nodes.run_for(QUIET);
    assert!(!reads(), "the snapshot lacks an acknowledged update");
    nodes.run_for(QUIET);
    assert!(reads());
}

/// The new name is vacant, so no shard makes the snapshots wait.
#[test]
fn snapshots_during_a_rename_repeat_or_fail() {
    on_node(&start(), async |core| {
        let (caller, name) = (Caller::default(), || Namespace::parse("shop.people").unwrap());
        let count = async |time| {
            let options = ReadOptions { concern: ReadConcern::At(time), ..ReadOptions::default() };
            let counted =
                core.documents(&caller).queries().count(&name(), &<_>::default(), &options).await;
            counted.map(|it| it.value).ok()
        };
        let renamer = Rc::clone(&core);
        core.rt.spawn("rename", SchedulingClass::Serve, async move {
            renamer
                .documents(&Caller::default())
                .namespaces()
                .rename(&users(), &name(), false)
                .await
                .unwrap();
        });
        let mut empty_at = Vec::new();
        while let time = core.cluster_time()
            && count(time).await == Some(0)
        {
            empty_at.push(time);
            core.rt.sleep(Duration::from_micros(100)).await;
        }
        assert!(!empty_at.is_empty());
        for time in empty_at {
            assert_eq!(count(time).await.unwrap_or(0), 0, "the snapshot at {time} has changed");
        }
        assert_eq!(count(core.cluster_time()).await, Some(2_000));
        Ok(())
    });
}

#[test]
fn wrong_clock_neither_purges_a_dropped_collection_nor_blocks_its_name() {
    let (nodes, week_ms) = (start(), 7 * 24 * 3_600_000);
    let drop_users = async |core: Rc<Core>| {
        core.documents(&Caller::default()).namespaces().drop_collection(&users()).await
    };
    on_node(&nodes, drop_users);
    nodes.run_for(QUIET);
    for jump_ms in [week_ms, -week_ms] {
        nodes.perform(&Fault::Kill(NODE));
        nodes.perform(&Fault::JumpClock(NODE, jump_ms));
        on_node(&nodes, drop_users);
        on_node(&nodes, fill);
        nodes.run_for(QUIET);
    }
    on_node(&nodes, async |core| {
        assert_eq!(core.documents(&Caller::default()).namespaces().dropped().await?.len(), 2);
        costs(Rc::clone(&core), ReadConcern::At(core.cluster_time())).await
    });
}

#[test]
fn out_fails_instead_of_discarding_an_index_that_is_created_meanwhile() {
    on_node(&start(), async |core| {
        let (caller, name) = (Caller::default(), || Namespace::parse("shop.copy").unwrap());
        let (documents, other) = (core.documents(&caller), Rc::clone(&core));
        let statements = vec![Statement::Insert(doc! {"_id": 0})];
        documents.writes().write(&name(), Write { statements, ..Write::default() }, true).await?;
        core.rt.spawn("create an index", SchedulingClass::Serve, async move {
            while other.catalog.borrow().collections_of(STAGING, None).next().is_none() {
                other.rt.sleep(Duration::from_micros(100)).await;
            }
            let index = Index::parse(&doc! {"name": "n", "key": {"n": 1}}, None).unwrap();
            other
                .documents(&Caller::default())
                .indexes()
                .create_indexes(&name(), &[index])
                .await
                .unwrap();
        });
        let (stages, options) = (
            array![{"$set": {"n": {"$range": [0, 10]}}}, {"$unwind": "$n"}, {"$unset": "_id"}, {"$out": "copy"}],
            ReadOptions::default(),
        );
        let query =
            documents.queries().aggregate("shop", Some(&users()), stages.view(), &options).await?;
        let result = documents.queries().open(query, <_>::default()).await;
        assert!(
            matches!(&result, Err(DocumentError::Failed(it)) if it.code.0 == 125),
            "{result:?}"
        );
        Ok(())
    });
}

#[test]
fn retry_takes_effect_once_across_restarts_with_a_clock_far_ahead() {
    let nodes = start();
    // Returns the counter after an attempt to increment it.
    let increment = || {
        on_node(&nodes, async |core| {
            // This write brings the shard to the time of the clock.
            update(Rc::clone(&core), doc! {"_id": 8}).await?;
            let (update, array_filters) = (doc! {"$inc": {"n": 1}}.into(), Vec::new());
            let action = Action::Update { update, array_filters, constants: None, upsert: false };
            let statements = vec![Modify::new(doc! {"_id": 7}, action).into()];
            let retry_id = Some(TransactionId { session: <_>::default(), number: 1 });
            let (caller, write) =
                (Caller::default(), Write { statements, retry_id, ..Write::default() });
            core.documents(&caller).writes().write(&users(), write, false).await?;
            let find = Find { filter: doc! {"_id": 7}, ..Find::default() };
            let query =
                core.documents(&caller).queries().find(&users(), &find, &<_>::default()).await?;
            let found =
                core.documents(&caller).queries().open(query, <_>::default()).await?.documents;
            Ok(found[0].get("n").and_then(|n| n.as_i64()))
        })
    };
    assert_eq!(increment(), Some(1));
    for jump_ms in [8 * 24 * 3_600_000, 0] {
        nodes.perform(&Fault::Kill(NODE));
        nodes.perform(&Fault::JumpClock(NODE, jump_ms));
        assert_eq!(increment(), Some(1));
    }
}

#[test]
fn projection_that_a_wrong_clock_stops_is_counted_as_failing() {
    let nodes = start();
    on_node(&nodes, async |core| {
        let definition = Definition::parse("shop", &doc! {"source": {"collection": "users"}})?;
        let (caller, name) = (Caller::default(), Namespace::parse("shop.copy").unwrap());
        Projections::new(&core, &caller).create_projection(&name, &definition, |_| Ok(())).await
    });
    let has_failed = |jump_ms| {
        nodes.perform(&Fault::Kill(NODE));
        nodes.perform(&Fault::JumpClock(NODE, jump_ms));
        for _ in 0..3 {
            on_node(&nodes, async |core| update(core, doc! {"_id": 7}).await);
            nodes.run_for(QUIET);
        }
        on_node(&nodes, async |core| Ok(core.shards.snapshot().projection_failures > 0))
    };
    assert!(!has_failed(0));
    assert!(!has_failed(8 * 24 * 3_600_000));
    assert!(has_failed(-8 * 24 * 3_600_000));
}
