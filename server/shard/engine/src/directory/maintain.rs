//! Follows the flushes of the store, rebuilds it after damage, and releases idle shards.

use super::{Directory, owner::Owner};
use futures_lite::future::or;
use millpond_log::Floor;
use millpond_runtime::{GroupId, Nanos, Rt, SchedulingClass, Term};
use millpond_shard::{Wire, record::previous_version};
use millpond_store::{IncarnationInfo, StoreError};
use std::{rc::Rc, time::Duration};

/// Interval of the maintenance while any shard is in use.
const TICK: Duration = Duration::from_millis(500);
/// Interval between flushes of the store while disk space is short. The log compacts only what the
/// store has flushed.
const FLUSH_WHEN_SHORT_NS: Nanos = 5_000_000_000;

impl Directory {
    /// The task that reacts to the store's flushes and to damage, until the store is closed.
    pub(super) async fn watch_store(self: Rc<Self>) {
        loop {
            match or(async { Err(self.store.damaged().await) }, self.store.flushed()).await {
                Ok(flushed) => flushed.iter().for_each(|stored| self.raise_floor(stored)),
                Err(StoreError::Closed) => return,
                Err(damage) => self.rebuild(&damage).await,
            }
            self.rt().yield_if_needed().await;
        }
    }

    /// Lets the log compact the records that an incarnation holds durably.
    pub(super) fn raise_floor(&self, stored: &IncarnationInfo) {
        if let (Ok(owner), Some(flushed)) = (Owner::decode(stored.owner.clone()), &stored.flushed) {
            let (offset, installs) = (flushed.applied, owner.installs);
            self.log.set_floor(owner.group, Floor { offset, installs, previous: previous_version });
        }
    }

    /// Empties the store and applies the log of every shard again.
    async fn rebuild(self: &Rc<Self>, damage: &StoreError) {
        tracing::error!(%damage, "the document store is damaged; rebuilding it from the log");
        self.is_damaged.set(true);
        let groups: Vec<GroupId> = self.incarnations.borrow().keys().copied().collect();
        for group in groups {
            self.remove(group);
            self.log.clear_floor(group).await;
            self.rt().yield_if_needed().await;
        }
        self.store.reset();
        self.is_damaged.set(false);
        self.rebuilds.set(self.rebuilds.get() + 1);
        for group in self.log.groups() {
            self.resume(group);
            self.rt().yield_if_needed().await;
        }
    }

    /// The task that checks the disk and the shards in use.
    pub(super) async fn maintain(self: Rc<Self>) {
        let (mut flushed_records, mut next_flush) = (0, 0);
        loop {
            while self.active.borrow().is_empty() && !self.is_disk_low.get() {
                self.activated.notified().await;
            }
            let is_short = self.check_disk().await;
            let (records, now) = (self.records_applied.get(), self.rt().mono());
            if is_short && records > flushed_records && now >= next_flush {
                (flushed_records, next_flush) = (records, now + FLUSH_WHEN_SHORT_NS);
                let store = self.store.clone();
                // The store reports its failures to `watch_store`.
                let flush = async move { drop(store.flush().await) };
                self.rt().spawn("flush the store", SchedulingClass::Background, flush);
            }
            self.rt().sleep(TICK).await;
            let groups: Vec<GroupId> = self.active.borrow().keys().copied().collect();
            for group in groups {
                self.tick(group);
                self.rt().yield_if_needed().await;
            }
        }
    }

    /// Keeps space for compactions free. A small store needs no more than its own size. Returns
    /// whether less than the reserve is left for documents.
    async fn check_disk(&self) -> bool {
        let settings = &self.settings;
        let Ok(space) = self.rt().space(&settings.path).await else { return false };
        let working_bytes = settings.working_disk_bytes.min(self.store.stats().disk_bytes);
        let (reserve, log_dirs) =
            (settings.disk_reserve_bytes, u64::from(settings.log_dirs.max(1)));
        let spare = space.free.checked_sub(reserve.saturating_add(working_bytes));
        self.is_disk_low.set(spare.is_none());
        self.log.set_working_bytes(working_bytes);
        self.pace.set_space(spare.unwrap_or(0) / log_dirs, reserve / log_dirs);
        spare.is_none_or(|spare| spare < reserve)
    }

    /// Ends a leadership that is over, retries a failed replica, and releases an idle one.
    fn tick(&self, group: GroupId) {
        let mut active = self.active.borrow_mut();
        let Some(replica) = active.get(&group) else { return };
        replica.note_term(match self.driver.status(group) {
            Some(status) => status.serves.then_some(status.term),
            None => (!self.log.is_replica(group)).then_some(Term(0)),
        });
        if replica.has_transactions() {
            self.with_transactions.push(group);
        }
        if replica.has_failed() {
            self.advanced.push(group);
        } else if replica.tick() {
            if replica.indexes().trees.is_empty() {
                self.index_trees.borrow_mut().remove(&group);
            }
            active.remove(&group);
        }
    }
}
