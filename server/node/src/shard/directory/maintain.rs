//! Follows the flushes of the store, rebuilds it after damage, and releases idle shards.

use super::{Directory, owner::Owner};
use futures_lite::future::or;
use millpond_log::Floor;
use millpond_runtime::{GroupId, Rt, Term};
use millpond_shard::{Wire, record::previous_version};
use millpond_store::{IncarnationInfo, StoreError};
use std::{rc::Rc, time::Duration};

/// Interval of the maintenance while any shard is in use.
const TICK: Duration = Duration::from_millis(500);

impl<R: Rt> Directory<R> {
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
        loop {
            while self.active.borrow().is_empty() && !self.is_disk_low.get() {
                self.activated.notified().await;
            }
            self.check_disk().await;
            self.rt().sleep(TICK).await;
            let groups: Vec<GroupId> = self.active.borrow().keys().copied().collect();
            for group in groups {
                self.tick(group);
                self.rt().yield_if_needed().await;
            }
        }
    }

    /// Keeps space for compactions free. A small store needs no more than its own size.
    async fn check_disk(&self) {
        let settings = &self.settings;
        if let Ok(space) = self.rt().space(&settings.path).await {
            let working_bytes = settings.working_disk_bytes.min(self.store.stats().disk_bytes);
            self.is_disk_low.set(space.free < settings.disk_reserve_bytes + working_bytes);
        }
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
