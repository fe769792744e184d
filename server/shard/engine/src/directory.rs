//! The shards of one log directory, which share a log, a Raft driver and a store.
//!
//! A directory has four tasks, whatever the number of its shards, and none before the first one:
//! two in [`apply`] and two in [`maintain`]. A shard with indexes has a further one while it has
//! work, in [`indexing`].

mod apply;
mod indexing;
mod maintain;
mod owner;
mod pace;
mod queue;

use crate::{
    failure::{Result, of_store, unavailable},
    index_tree::IndexTrees,
    indexes::Indexes,
    recent::Recent,
    replica::Replica,
    storage::Storage,
};
use millpond_log::Log;
use millpond_raft::Driver;
use millpond_resources::evaluator::Turn;
use millpond_runtime::{FxHashMap, GroupId, Offset, Rt, Runtime, SchedulingClass};
use millpond_shard::{Changed, ErrorKind, Totals, Wire, record::Change};
use millpond_store::{Incarnation, IncarnationInfo, Store};
use millpond_telemetry::metrics::DocumentSnapshot;
use owner::Owner;
use queue::GroupQueue;
use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    path::PathBuf,
    rc::Rc,
    time::Duration,
};
use tokio::sync::{Notify, Semaphore};

/// The shards that may work on their indexes at the same time. Each holds records and documents.
const INDEXING_TURNS: usize = 4;

/// Settings of a [`Directory`].
pub struct Settings {
    /// The path of the log directory.
    pub path: PathBuf,
    /// How long the store keeps replaced versions.
    pub snapshot_window: Duration,
    /// The free disk space at which the log stops inserts.
    pub disk_reserve_bytes: u64,
    /// The disk space that the compaction of a large store needs.
    pub working_disk_bytes: u64,
    /// The number of the node's log directories, which share the disk.
    pub log_dirs: u16,
    /// The node's right to generate the keys of large documents on the worker pool.
    pub turn: Turn,
}

/// The shards of one log directory.
pub struct Directory {
    log: Log,
    driver: Driver,
    store: Store,
    settings: Settings,
    /// The shards that have been used.
    incarnations: RefCell<FxHashMap<GroupId, Incarnation>>,
    /// The stored indexes of the shards that have any, or are in use.
    index_trees: RefCell<BTreeMap<GroupId, Rc<IndexTrees>>>,
    indexing_turns: Semaphore,
    /// The shards that are in use.
    active: RefCell<BTreeMap<GroupId, Rc<Replica>>>,
    activated: Notify,
    /// Shards with records to apply, and those of them whose records are no longer in memory.
    advanced: GroupQueue,
    behind: GroupQueue,
    /// Shards that had transactions at the last maintenance tick.
    with_transactions: GroupQueue,
    recent: RefCell<Recent>,
    has_tasks: Cell<bool>,
    /// Whether the store is damaged and not reset yet.
    is_damaged: Cell<bool>,
    is_disk_low: Cell<bool>,
    pace: pace::Pace,
    records_applied: Cell<u64>,
    rebuilds: Cell<u64>,
    writes_slowed: Cell<u64>,
}

impl Directory {
    /// Matches a recovered store with its log, and starts to apply the records that it lacks.
    pub fn start(log: Log, driver: Driver, store: Store, settings: Settings) -> Rc<Self> {
        let this = Rc::new(Self {
            log,
            driver,
            store,
            settings,
            incarnations: RefCell::default(),
            index_trees: RefCell::default(),
            indexing_turns: Semaphore::new(INDEXING_TURNS),
            active: RefCell::default(),
            activated: Notify::new(),
            advanced: GroupQueue::default(),
            behind: GroupQueue::default(),
            with_transactions: GroupQueue::default(),
            recent: RefCell::default(),
            has_tasks: Cell::new(false),
            is_damaged: Cell::new(false),
            is_disk_low: Cell::new(false),
            pace: pace::Pace::default(),
            records_applied: Cell::new(0),
            rebuilds: Cell::new(0),
            writes_slowed: Cell::new(0),
        });
        let (indexes, shards): (Vec<_>, Vec<_>) = this
            .store
            .incarnations()
            .into_iter()
            .partition(|it| IndexTrees::owner_of(it).is_some());
        shards.iter().for_each(|found| this.recover(found));
        this.recover_indexes(&indexes);
        this.log.groups().into_iter().for_each(|group| this.resume(group));
        let weak = Rc::downgrade(&this);
        this.log.on_advance(move |advances| {
            let Some(this) = weak.upgrade() else { return };
            advances.iter().for_each(|advance| this.wake(advance.group));
        });
        this
    }

    /// Keeps an incarnation if it was built from the log that its group has now.
    fn recover(self: &Rc<Self>, found: &IncarnationInfo) {
        let is_current = |owner: &Owner| {
            self.owner(owner.group) == Some(*owner)
                && self
                    .log
                    .end_of(owner.group)
                    .is_some_and(|(_, end)| found.progress.applied <= end)
        };
        let Some(owner) = Owner::decode(found.owner.clone()).ok().filter(is_current) else {
            return self.store.drop_incarnation(found.incarnation);
        };
        self.remove(owner.group);
        self.incarnations.borrow_mut().insert(owner.group, found.incarnation);
        self.raise_floor(found);
        self.spawn_tasks();
    }

    /// Keeps the incarnations of the indexes whose shards were kept.
    fn recover_indexes(&self, all: &[IncarnationInfo]) {
        let groups: FxHashMap<Incarnation, GroupId> =
            self.incarnations.borrow().iter().map(|(group, shard)| (*shard, *group)).collect();
        for found in all {
            let owner = IndexTrees::owner_of(found);
            match owner.and_then(|(shard, id)| Some((*groups.get(&shard)?, shard, id))) {
                Some((group, shard, id)) => self.trees_of(group, shard).recover(id, found),
                None => self.store.drop_incarnation(found.incarnation),
            }
        }
    }

    fn trees_of(&self, group: GroupId, shard: Incarnation) -> Rc<IndexTrees> {
        let new = || Rc::new(IndexTrees::new(self.store.clone(), shard));
        Rc::clone(self.index_trees.borrow_mut().entry(group).or_insert_with(new))
    }

    /// Returns the shards whose leaders have periodic work on indexes.
    pub fn to_sweep(&self) -> Vec<GroupId> {
        let all = self.index_trees.borrow();
        all.iter().filter(|(_, trees)| trees.needs_sweep()).map(|(group, _)| *group).collect()
    }

    /// Starts to apply the committed records that the store lacks. Until then the shard is building.
    fn resume(self: &Rc<Self>, group: GroupId) {
        let progress = self.stored(group).map(|stored| stored.progress).unwrap_or_default();
        if self.holds(group) && progress.applied < self.high_watermark(group) {
            self.driver.set_building(group, true);
            self.wake(group);
        } else if Storage::has_backlog(&progress)
            || self.index_trees.borrow().get(&group).is_some_and(|trees| !trees.are_built())
        {
            self.wake(group);
        }
    }

    /// Queues a group whose log has changed, if it is a shard. Does not call the Raft driver.
    pub fn wake(self: &Rc<Self>, group: GroupId) {
        if self.holds(group) {
            self.spawn_tasks();
            self.advanced.push(group);
        }
    }

    fn spawn_tasks(self: &Rc<Self>) {
        if !self.has_tasks.replace(true) {
            let (rt, class) = (self.rt(), SchedulingClass::Serve);
            rt.spawn("apply documents", class, Rc::clone(self).apply_from_memory());
            rt.spawn("replay documents", class, Rc::clone(self).apply_from_segments());
            rt.spawn("watch store", class, Rc::clone(self).watch_store());
            rt.spawn("maintain shards", class, Rc::clone(self).maintain());
        }
    }

    fn rt(&self) -> &Runtime {
        self.driver.rt()
    }

    /// Returns the store of the log directory.
    pub fn store(&self) -> &Store {
        &self.store
    }

    /// Returns a record of a watched shard, if it was applied recently.
    pub fn recent(&self, group: GroupId, offset: Offset) -> Option<Changed> {
        self.recent.borrow().get(group, offset)
    }

    /// Waits for a shard that has transactions. Each is returned about twice a second.
    pub async fn next_with_transactions(&self) -> GroupId {
        self.with_transactions.pop().await
    }

    /// Whether a group is a shard in this directory.
    pub fn holds(&self, group: GroupId) -> bool {
        self.log.is_collection(group)
    }

    /// Whether the remaining disk space is reserved for deletes, flushes and compactions.
    pub(crate) fn is_disk_low(&self) -> bool {
        self.is_disk_low.get() || self.log.admit(0).is_err_and(|error| error.is_disk_full())
    }

    /// Counts a change towards the rate at which documents may fill the disk.
    pub(crate) fn note_written(&self, change: &Change) {
        if change.document.is_some() {
            self.pace.note_written(change.bytes_max(), self.rt().mono());
        }
    }

    /// Waits until that rate allows a further document, or the disk refuses it anyway.
    pub(crate) async fn await_pace(&self) {
        while let Some(delay) = self.pace.delay(self.rt().mono()).filter(|_| !self.is_disk_low()) {
            self.writes_slowed.update(|count| count + 1);
            Box::pin(self.rt().sleep(delay)).await;
        }
    }

    /// Whether the store has a shard's whole log, and nothing is staged or prepared.
    pub(crate) fn is_settled(&self, group: GroupId) -> bool {
        let end = self.log.state(group).map_or(Offset(0), |state| state.end_offset);
        if let Some(replica) = self.active.borrow().get(&group) {
            return replica.applied() == end
                && !replica.has_transactions()
                && !replica.has_staged();
        }
        let progress = self.stored(group).map(|stored| stored.progress).unwrap_or_default();
        progress.applied == end && !Storage::has_backlog(&progress)
    }

    /// Returns the number and the size of a shard's documents. Does not wake an idle one.
    pub fn totals(&self, group: GroupId) -> Totals {
        let active = self.active.borrow().get(&group).map(|it| it.storage().state());
        let state = active.or_else(|| Storage::state_of(&self.stored(group)?.progress));
        state.map(|state| state.totals).unwrap_or_default()
    }

    fn high_watermark(&self, group: GroupId) -> Offset {
        self.log.state(group).map_or(Offset(0), |state| state.high_watermark)
    }

    fn owner(&self, group: GroupId) -> Option<Owner> {
        Owner::of(&self.log, group, || self.driver.stored_replica_id(group))
    }

    fn stored(&self, group: GroupId) -> Option<IncarnationInfo> {
        self.store.incarnation(*self.incarnations.borrow().get(&group)?).ok()
    }

    /// Returns the replica of a shard. After a snapshot has replaced the log, that is an empty one.
    pub(crate) fn replica(self: &Rc<Self>, group: GroupId) -> Result<Rc<Replica>> {
        if self.is_damaged.get() {
            return Err(unavailable("its store is damaged, and is about to be rebuilt"));
        }
        if let Some(replica) = self.active.borrow().get(&group)
            && self.log.installs(group) == Some(replica.installs())
        {
            replica.note_used();
            return Ok(Rc::clone(replica));
        }
        let owner = self.owner(group).ok_or(ErrorKind::UnknownShard)?;
        let incarnation = match self.stored(group) {
            Some(stored) if stored.owner == owner.encode() => stored.incarnation,
            _ => self.create(owner)?,
        };
        let storage =
            Storage::open(self.store.clone(), incarnation, self.settings.snapshot_window)?;
        let indexes = Indexes::new(self.trees_of(group, incarnation));
        let replica = Rc::new(Replica::new(storage, indexes, owner.installs));
        self.active.borrow_mut().insert(group, Rc::clone(&replica));
        self.spawn_tasks();
        self.activated.notify_one();
        Ok(replica)
    }

    /// Gives a shard an empty incarnation in place of the one that it has.
    fn create(&self, owner: Owner) -> Result<Incarnation> {
        self.remove(owner.group);
        let incarnation = self.store.create(&owner.encode()).map_err(of_store)?;
        self.incarnations.borrow_mut().insert(owner.group, incarnation);
        if owner.installs > 0 {
            self.driver.set_building(owner.group, true);
            self.advanced.push(owner.group);
        }
        Ok(incarnation)
    }

    /// Drops what the store has of a group, and fails the requests that are under way.
    pub fn remove(&self, group: GroupId) {
        if let Some(replica) = self.active.borrow_mut().remove(&group) {
            replica.note_term(None);
        }
        if let Some(incarnation) = self.incarnations.borrow_mut().remove(&group) {
            self.store.drop_incarnation(incarnation);
        }
        if let Some(trees) = self.index_trees.borrow_mut().remove(&group) {
            trees.retain(|_, _| false);
        }
    }

    /// Drops the documents of a retired shard, if its log was trimmed since they were stored.
    pub fn forget_trimmed(self: &Rc<Self>, group: GroupId) {
        let current = self.owner(group).map(|owner| owner.encode());
        if self.stored(group).zip(current).is_some_and(|(stored, owner)| stored.owner != owner) {
            self.remove(group);
            self.wake(group);
        }
    }

    /// Returns the free disk space beyond the reserve; `None` if it cannot be measured.
    pub(crate) async fn spare_bytes(&self) -> Option<u64> {
        let space = self.rt().space(&self.settings.path).await.ok()?;
        Some(space.free.saturating_sub(self.settings.disk_reserve_bytes))
    }

    /// Adds this directory's metrics to those of the core.
    pub fn report(&self, snapshot: &mut DocumentSnapshot) {
        snapshot.records_applied += self.records_applied.get();
        snapshot.writes_slowed += self.writes_slowed.get();
        snapshot.store_rebuilds += self.rebuilds.get();
        snapshot.shards_active += self.active.borrow().len() as u64;
        let store = self.store.stats();
        snapshot.memory_bytes += store.memory_bytes;
        snapshot.column_bytes += store.derived_bytes;
        snapshot.store_cache_hits += store.cache_hits;
        snapshot.store_cache_misses += store.cache_misses;
        snapshot.store_syncs += store.syncs;
        snapshot.store_written_bytes += store.bytes_written;
        snapshot.store_read_bytes += store.bytes_read;
        snapshot.store_bytes += store.disk_bytes;
        snapshot.store_flushes += store.flushes;
        snapshot.store_compactions += store.compactions;
        snapshot.store_stalls += store.write_stalls;
    }

    /// Offers the caches of the store memory that no other component uses at the moment.
    pub(crate) fn set_idle_memory(&self, bytes: usize) {
        self.store.set_idle_memory(bytes);
    }
}
