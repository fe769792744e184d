//! Random operations against the model, with crashes, disk faults and reopening.
//!
//! `SEEDS` sets the number of runs.

use super::{
    DIR, NODE, TREE,
    model::{Change, EXPIRY, Model, Shard},
    random_bytes, scan_all, scan_through_cache,
};
use crate::{
    Batch, Direction, Incarnation, Progress, Result, Scan, Snapshot, Store, StoreConfig,
    StoreError, Time, Tree, inspect, table::BOUND_BYTES_MAX,
};
use bytes::Bytes;
use millpond_runtime::{
    CoreId, Rt, Runtime, SchedulingClass,
    sim::{DiskFault, FaultPlan, ScheduleRng, Sim, for_seeds},
};
use std::{cell::RefCell, ops::Bound, path::Path, rc::Rc, time::Duration};

const RESTARTS: usize = 12;
/// The tree that is always written at time zero.
const UNVERSIONED: Tree = Tree(u16::MAX);
const TREES: [Tree; 3] = [TREE, EXPIRY.tree, UNVERSIONED];

#[derive(Clone)]
struct Run {
    model: Rc<RefCell<Model>>,
    config: StoreConfig,
    keys: u64,
    /// Whether the disk may lose synced data. Otherwise any reported damage is a bug.
    corrupts: bool,
}

struct Workload {
    run: Run,
    rt: Runtime,
    store: Store,
    rng: ScheduleRng,
    snapshots: Vec<(Incarnation, Snapshot)>,
}

impl Workload {
    async fn open(run: Run, rt: Runtime) -> Self {
        let store = loop {
            match Store::open(&rt, DIR.as_ref(), run.config.clone()).await {
                Ok(store) => break store,
                Err(StoreError::Io(_)) => {}
                Err(error) => {
                    assert!(run.corrupts && error.is_damage(), "{error}");
                    Store::destroy(&rt, DIR.as_ref()).await.expect("files can be removed");
                }
            }
        };
        if run.corrupts && store.incarnations().is_empty() {
            run.model.borrow_mut().shards.clear();
        }
        run.model.borrow_mut().recover(&store.incarnations());
        let (model, watched) = (Rc::clone(&run.model), store.clone());
        rt.spawn("flushed", SchedulingClass::Serve, async move {
            while let Ok(infos) = watched.flushed().await {
                let offsets = infos.into_iter().map(|i| i.flushed.expect("it is flushed").applied);
                let mut model = model.borrow_mut();
                model.durable = offsets.fold(model.durable, Ord::max);
            }
        });
        Self { rng: ScheduleRng::new(rt.rand()), run, rt, store, snapshots: Vec::new() }
    }

    async fn work(&mut self, steps: usize) {
        let result = self.check_everything().await;
        self.reset_if_damaged(result);
        for _ in 0..steps {
            let result = self.step().await;
            self.reset_if_damaged(result);
        }
    }

    fn reset_if_damaged(&mut self, result: Result<()>) {
        let Err(error) = result else { return };
        assert!(self.run.corrupts && error.is_damage(), "{error}");
        self.store.reset();
        self.live().into_iter().for_each(|incarnation| self.record_drop(incarnation));
    }

    fn live(&self) -> Vec<Incarnation> {
        self.run.model.borrow().live()
    }

    fn shard<T>(&self, incarnation: Incarnation, read: impl FnOnce(&Shard) -> T) -> T {
        read(&self.run.model.borrow().shards[&incarnation])
    }

    async fn step(&mut self) -> Result<()> {
        let live = self.live();
        if live.is_empty() || live.len() < 4 && self.rng.one_in(30) {
            return self.create();
        }
        // The oldest incarnation gets the most operations, so that it fills several levels.
        let incarnation = if self.rng.one_in(2) { live[0] } else { self.rng.any(&live) };
        match self.rng.below(100) {
            0..3 if incarnation != live[0] || self.rng.one_in(100) => {
                self.store.drop_incarnation(incarnation);
                self.record_drop(incarnation);
            }
            3 => self.store.request_flush(),
            4 => self.flush(incarnation).await?,
            5..8 => self.take_snapshot(incarnation)?,
            8..10 => self.scan_concurrently(incarnation)?,
            10..15 => self.rt.sleep(Duration::from_millis(self.rng.below(20))).await,
            15..30 => self.check_gets(incarnation).await?,
            30..35 => {
                let scan = self.random_scan(incarnation);
                self.check_scan(scan).await?;
            }
            35..39 => self.delete_and_scan(incarnation).await?,
            _ => {
                self.store.ready().await?;
                self.write(incarnation)?;
            }
        }
        Ok(())
    }

    fn create(&mut self) -> Result<()> {
        let owner = Bytes::from(random_bytes(&mut self.rng, 8));
        let (incarnation, mut model) = (self.store.create(&owner)?, self.run.model.borrow_mut());
        let shard = Shard { owner, created: model.next_offset(), ..Shard::default() };
        assert!(model.shards.insert(incarnation, shard).is_none());
        Ok(())
    }

    fn record_drop(&self, incarnation: Incarnation) {
        let mut model = self.run.model.borrow_mut();
        model.shard(incarnation).dropped = Some(model.next_offset());
    }

    async fn flush(&self, incarnation: Incarnation) -> Result<()> {
        self.store.flush().await?;
        let flushed = self.store.incarnation(incarnation)?.flushed;
        assert_eq!(flushed, Some(self.shard(incarnation, Shard::progress)));
        Ok(())
    }

    /// Returns keys that are often prefixes of each other, hot, or longer than a table's bounds.
    fn random_key(&mut self) -> Bytes {
        let count = self.rng.any(&[3, self.run.keys, self.run.keys]);
        let mut number = self.rng.below(count);
        let mut key = if number % 7 == 2 { vec![1; BOUND_BYTES_MAX] } else { Vec::new() };
        while number > 0 {
            key.push([0, 1, 255][(number - 1) as usize % 3]);
            number = (number - 1) / 3;
        }
        key.into()
    }

    fn random_tree(&mut self) -> Tree {
        if self.rng.one_in(2) { TREE } else { self.rng.any(&TREES) }
    }

    fn write(&mut self, incarnation: Incarnation) -> Result<()> {
        let mut changes = Vec::new();
        for _ in 0..self.rng.below(8) {
            let (tree, key, len) = (self.random_tree(), self.random_key(), self.rng.below(5) * 20);
            let value = (!self.rng.one_in(4)).then(|| random_bytes(&mut self.rng, len as usize));
            changes.push((tree, key, value));
        }
        self.apply(incarnation, changes)
    }

    /// Deletes the first rows of a range, as a queue does, and scans it at several times.
    async fn delete_and_scan(&mut self, incarnation: Incarnation) -> Result<()> {
        let scan = Scan { at: Time::LATEST, ..self.random_scan(incarnation) };
        let rows = self.shard(incarnation, |shard| shard.scan(&scan));
        let deletes = rows.into_iter().take(self.rng.below(12) as usize);
        self.store.ready().await?;
        self.apply(incarnation, deletes.map(|row| (scan.tree, row.key, None)).collect())?;
        for _ in 0..3 {
            let Scan { direction, at, .. } = self.random_scan(incarnation);
            self.check_scan(Scan { direction, at, ..scan.clone() }).await?;
        }
        Ok(())
    }

    fn apply(
        &mut self,
        incarnation: Incarnation,
        changes: Vec<(Tree, Bytes, Option<Vec<u8>>)>,
    ) -> Result<()> {
        let mut progress = self.shard(incarnation, Shard::progress);
        progress.applied = self.run.model.borrow_mut().next_offset();
        progress.time.0 += 1;
        progress.state = random_bytes(&mut self.rng, 40).into();
        let mut batch = Batch::new(incarnation);
        for (tree, key, value) in changes {
            progress.time.0 += self.rng.below(2);
            let time = if tree == UNVERSIONED { Time::ZERO } else { progress.time };
            match &value {
                Some(value) => batch.put(tree, &key, time, value)?,
                None => batch.delete(tree, &key, time)?,
            }
            let change = Change { applied: progress.applied, time, value: value.map(Bytes::from) };
            let mut model = self.run.model.borrow_mut();
            model.shard(incarnation).keys.entry((tree, key)).or_default().push(change);
        }
        if self.rng.one_in(15) {
            let horizon = progress.time.0.saturating_sub(self.rng.any(&[0, 10, 200]));
            progress.horizon = progress.horizon.max(Time(horizon));
        }
        self.run.model.borrow_mut().shard(incarnation).writes.push(progress.clone());
        self.store.write(&batch, progress)
    }

    fn readable_time(&mut self, incarnation: Incarnation) -> Time {
        let Progress { time, horizon, .. } = self.shard(incarnation, Shard::progress);
        let between = Time(horizon.0 + self.rng.below(time.0 - horizon.0 + 1));
        let pinned = self.snapshots.iter().filter(|(of, _)| *of == incarnation);
        let times = pinned.map(|(_, s)| s.time()).chain([Time::LATEST, horizon, between]);
        self.rng.any(&times.collect::<Vec<_>>())
    }

    fn take_snapshot(&mut self, incarnation: Incarnation) -> Result<()> {
        let at = self.readable_time(incarnation);
        self.snapshots.push((incarnation, self.store.snapshot(incarnation, at)?));
        if self.snapshots.len() > 3 {
            self.snapshots.swap_remove(self.rng.below(4) as usize);
        }
        Ok(())
    }

    async fn check_gets(&mut self, incarnation: Incarnation) -> Result<()> {
        let (tree, at) = (self.random_tree(), self.readable_time(incarnation));
        let keys: Vec<_> = (0..self.rng.below(6)).map(|_| self.random_key()).collect();
        let slices: Vec<_> = keys.iter().map(|key| &key[..]).collect();
        let found = self.store.get_many(incarnation, tree, &slices, at).await?;
        let expected = |key| self.shard(incarnation, |shard| shard.get(tree, key, at));
        assert_eq!(found, keys.iter().map(expected).collect::<Vec<_>>(), "{keys:?} at {at:?}");
        Ok(())
    }

    fn random_scan(&mut self, incarnation: Incarnation) -> Scan {
        let mut bound = || match self.rng.below(3) {
            0 => Bound::Unbounded,
            1 => Bound::Included(self.random_key()),
            _ => Bound::Excluded(self.random_key()),
        };
        Scan {
            lower: bound(),
            upper: bound(),
            direction: self.rng.any(&[Direction::Forward, Direction::Reverse]),
            at: self.readable_time(incarnation),
            rows_max: self.rng.any(&[1, 7, 1000, 1000]),
            bytes_max: self.rng.any(&[1000, 1 << 20]),
            is_bulk: self.rng.one_in(2),
            ..Scan::all(incarnation, self.random_tree())
        }
    }

    async fn check_scan(&self, scan: Scan) -> Result<()> {
        let expected = self.shard(scan.incarnation, |shard| shard.scan(&scan));
        assert!(scan_all(&self.store, scan.clone()).await? == expected, "{scan:?}");
        let whole = Scan { at: scan.at, ..Scan::all(scan.incarnation, scan.tree) };
        let rows = self.shard(scan.incarnation, |shard| shard.scan(&whole));
        let kept = scan_through_cache(&self.store, Scan { rows_max: 7, ..whole }).await?;
        assert!(kept.into_iter().eq(rows.into_iter().map(|it| (it.key, it.value))), "{scan:?}");
        Ok(())
    }

    /// Scans a snapshot while the workload goes on writing.
    fn scan_concurrently(&mut self, incarnation: Incarnation) -> Result<()> {
        let scan = self.random_scan(incarnation);
        let snapshot = self.store.snapshot(incarnation, scan.at)?;
        let scan = Scan { tree: TREE, at: snapshot.time(), ..scan };
        let expected = self.shard(incarnation, |shard| shard.scan(&scan));
        let (store, corrupts) = (self.store.clone(), self.run.corrupts);
        self.rt.spawn("scan", SchedulingClass::Serve, async move {
            match scan_all(&store, scan.clone()).await {
                Ok(rows) => assert!(rows == expected, "concurrent {scan:?}"),
                Err(StoreError::UnknownIncarnation { .. } | StoreError::Closed) => {}
                Err(error) => assert!(corrupts && error.is_damage(), "{error}"),
            }
            drop(snapshot);
        });
        Ok(())
    }

    async fn check_everything(&self) -> Result<()> {
        for incarnation in self.live() {
            for tree in TREES {
                self.check_scan(Scan::all(incarnation, tree)).await?;
            }
            let at = self.shard(incarnation, Shard::progress).horizon;
            self.check_scan(Scan { at, ..Scan::all(incarnation, TREE) }).await?;
        }
        Ok(())
    }
}

fn faults(corrupts: bool) -> FaultPlan {
    let plan = FaultPlan { write_error: 0.01, sync_error: 0.002, ..FaultPlan::survivable() };
    if corrupts {
        FaultPlan { read_error: 0.0005, bit_rot: 0.5, lost_name: 0.1, ..plan }
    } else {
        plan
    }
}

/// Runs the workload until the node fails, and restarts the node.
fn run_until_crash(sim: &Sim, run: Run) {
    let node = sim.node(NODE);
    if run.corrupts && sim.below(4) == 0 {
        node.disk().inject(".tbl", DiskFault::Misdirected { blocks: 1 });
    }
    if sim.below(3) == 0 {
        node.disk().inject([".tbl", "manifest"][sim.below(2) as usize], DiskFault::NoSpace);
    }
    // An early failure interrupts recovery.
    let poll = 1 + sim.below(if sim.below(4) == 0 { 30 } else { 5000 });
    if sim.below(3) == 0 {
        sim.kill_at_poll(NODE, poll)
    } else {
        sim.crash_at_poll(NODE, poll)
    }
    node.start(CoreId(0), |rt| async move {
        loop {
            let mut workload = Workload::open(run.clone(), rt.clone()).await;
            workload.work(400).await;
            workload.store.close().await;
        }
    });
    sim.run_until(|| !node.is_up(), Duration::from_secs(3600)).expect("the workload runs");
    sim.restart(NODE);
}

/// Checks that exactly the tables of the manifest exist, and that they pass the inspection.
fn check_files(sim: &Sim) {
    let disk = sim.node(NODE).disk();
    let read = |name: &str| disk.read(&Path::new(DIR).join(name), 0, 1 << 20).expect("it exists");
    let tables = inspect::listed_tables(&read("manifest")).expect("the manifest is intact");
    assert_eq!(disk.files().len(), tables.len() + 1);
    for name in tables {
        let text = inspect::describe(&name, &read(&name), false).expect("it is a table");
        assert!(!text.contains("DAMAGED"), "{text}");
    }
}

#[test]
fn store_matches_the_model_across_crashes_and_disk_faults() {
    let seeds = std::env::var("SEEDS").map_or(8, |text| text.parse().expect("SEEDS is a number"));
    for_seeds(seeds, |seed| {
        let (sim, mut rng, corrupts) = (Sim::new(seed), ScheduleRng::new(seed), seed % 4 == 3);
        let config = StoreConfig {
            memtable_bytes: rng.any(&[1 << 10, 2 << 10, 8 << 10]),
            table_bytes: rng.any(&[512, 2 << 10, 8 << 10]),
            cache_bytes: rng.any(&[2 << 10, 64 << 10, 1 << 20]),
            expiry: vec![EXPIRY],
            ..StoreConfig::tiny()
        };
        let run = Run { model: Rc::default(), config, keys: rng.any(&[30, 300, 2000]), corrupts };
        sim.set_faults(faults(corrupts));
        (0..RESTARTS).for_each(|_| run_until_crash(&sim, run.clone()));

        sim.set_faults(FaultPlan::none());
        let finish = |rt: Runtime| async move {
            let mut workload = Workload::open(run, rt.clone()).await;
            workload.work(50).await;
            rt.sleep(Duration::from_secs(60)).await;
            workload.work(0).await;
        };
        sim.block_on(NODE, finish).expect("the workload ends");
        if !corrupts {
            check_files(&sim);
        }
    });
}
