//! Tests of whole stores in the simulator, and what they share.

mod caching;
mod costs;
mod faults;
mod formats;
mod inline_or_offset;
mod model;
mod obsolete;
mod picking;
mod queues;
mod simulation;

use crate::{Batch, Incarnation, Progress, Result, Row, Scan, Store, StoreConfig, Time, Tree};
use bytes::Bytes;
use millpond_runtime::{
    NodeId, Rt, Runtime,
    sim::{ScheduleRng, Sim, SimDisk},
};
use std::{ops::Bound, path::PathBuf, rc::Rc, time::Duration};

const NODE: NodeId = NodeId(1);
const DIR: &str = "/store";
const TREE: Tree = Tree(0);

/// A simulated node without random faults.
struct Node {
    rt: Runtime,
    disk: SimDisk,
}

impl Node {
    async fn open(&self, config: StoreConfig) -> Result<Store> {
        Store::open(&self.rt, DIR.as_ref(), config).await
    }

    /// Lets all background work finish.
    async fn idle(&self) {
        self.rt.sleep(Duration::from_secs(100)).await;
    }

    fn tables(&self) -> Vec<PathBuf> {
        let paths = self.disk.files().into_iter().map(|(path, _)| path);
        paths.filter(|path| path.extension().is_some_and(|end| end == "tbl")).collect()
    }
}

fn simulate<T: 'static>(test: impl AsyncFnOnce(Node) -> Result<T> + 'static) -> T {
    let sim = Sim::new(1);
    let disk = sim.node(NODE).disk();
    let result = sim.block_on(NODE, |rt| async move { test(Node { rt, disk }).await });
    result.expect("the simulation ends").expect("the store returns no error")
}

fn random_bytes(rng: &mut ScheduleRng, len: usize) -> Vec<u8> {
    std::iter::repeat_with(|| rng.bits().to_le_bytes()).flatten().take(len).collect()
}

/// Writes or deletes each key at a new time, and keeps no history.
async fn write_all(
    store: &Store,
    incarnation: Incarnation,
    keys: impl IntoIterator<Item = u64>,
    value: Option<&[u8]>,
) -> Result<()> {
    let mut time = store.incarnation(incarnation)?.progress.time;
    for key in keys {
        time.0 += 1;
        let mut batch = Batch::new(incarnation);
        match value {
            Some(value) => batch.put(TREE, &key.to_be_bytes(), time, value)?,
            None => batch.delete(TREE, &key.to_be_bytes(), time)?,
        }
        store.ready().await?;
        store.write(&batch, Progress { horizon: time, ..Progress::default() })?;
    }
    Ok(())
}

async fn contains(store: &Store, incarnation: Incarnation, key: u64) -> Result<bool> {
    Ok(store.get(incarnation, TREE, &key.to_be_bytes(), Time::LATEST).await?.is_some())
}

async fn scan_all(store: &Store, mut scan: Scan) -> Result<Vec<Row>> {
    let mut rows = Vec::new();
    loop {
        let page = store.scan(&scan).await?;
        assert!(page.rows.len() <= scan.rows_max);
        rows.extend(page.rows);
        let Some(key) = page.resume else { return Ok(rows) };
        scan.resume_after(key);
    }
}

/// Returns the keys and values of a whole tree. Takes them from kept values, and keeps the others.
async fn scan_through_cache(store: &Store, scan: Scan) -> Result<Vec<(Bytes, Bytes)>> {
    type Kept = (Vec<(Bytes, Bytes)>, Bytes);
    let (mut all, mut start, end) = (Vec::new(), Bytes::new(), [255; 400]);
    while *start < *end.as_slice() {
        let kept = match store.kept(scan.incarnation, scan.tree, &start, scan.at) {
            Some(kept) => kept.downcast::<Kept>().expect("the tests keep one type"),
            None => {
                let rest = Scan { lower: Bound::Included(start.clone()), ..scan.clone() };
                let (page, copy) = (store.scan_packed(&rest, &end).await?, Bytes::copy_from_slice);
                let rows = (0..page.len()).map(|row| (copy(page.key(row)), copy(page.value(row))));
                let kept = Rc::new((Vec::from_iter(rows), copy(page.end())));
                store.keep(&page, kept.clone(), 8);
                kept
            }
        };
        all.extend(kept.0.iter().filter(|(key, _)| *key >= start).cloned());
        start = kept.1.clone();
    }
    Ok(all)
}

/// Returns the numbers below `count` in a scattered order.
fn scattered(count: u64) -> impl Iterator<Item = u64> {
    (0..count).map(move |n| n * 2_654_435_761 % count)
}
