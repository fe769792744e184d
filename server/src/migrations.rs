//! Turns the records of migrations into metrics, at the node that leads the catalog.

use millpond_bson::{
    Document,
    json::{self, Mode},
};
use millpond_metadata::catalog::{META_GROUP, Namespace};
use millpond_migration::{MIGRATIONS, Migration, Phase, Status};
use millpond_node::Core;
use millpond_router::Caller;
use millpond_runtime::{CoreId, Rt, SchedulingClass};
use std::{rc::Rc, time::Duration};

const INTERVAL: Duration = Duration::from_secs(5);

/// Starts the task, on core 0.
pub(crate) fn start(core: &Rc<Core>) {
    if core.id() != CoreId(0) {
        return;
    }
    let (rt, weak) = (core.rt.clone(), Rc::downgrade(core));
    core.rt.spawn("count migrations", SchedulingClass::Background, async move {
        loop {
            rt.sleep(INTERVAL).await;
            let Some(core) = weak.upgrade().filter(|it| !it.lifecycle.is_stopping()) else {
                return;
            };
            // The gauges keep their values while the records cannot be read.
            let Some(all) = Box::pin(unfinished(&core)).await else { continue };
            let now_ms = rt.wall_ms();
            let is_failing = |it: &&Status| it.is_stopped(now_ms) || it.problem.is_some();
            let lag_ms = all.iter().filter_map(|it| it.lag_ms(now_ms)).max().unwrap_or(0);
            core.shards.resources().count(|it| {
                it.migrations = all.len() as u64;
                it.migrations_failing = all.iter().filter(is_failing).count() as u64;
                it.migration_lag_s = lag_ms as u64 / 1000;
            });
        }
    });
}

async fn unfinished(core: &Core) -> Option<Vec<Status>> {
    let namespace = Namespace::parse(MIGRATIONS).ok()?;
    let leads = core.partition(META_GROUP).is_some_and(|meta| meta.serves().is_ok());
    if !leads || core.catalog.borrow().collection(&namespace).is_none() {
        return Some(Vec::new());
    }
    let caller = Caller { user: "migrations".into(), ..Caller::default() };
    let all =
        core.documents(&caller).queries().read_stored(&namespace, Document::new()).await.ok()?;
    let parse = |it| serde_json::from_str::<Migration>(&json::to_string(it, Mode::Relaxed)).ok();
    let statuses = all.iter().filter_map(parse).map(|it| it.status);
    Some(statuses.filter(|it| it.phase != Phase::Done).collect())
}
