//! Merges the logs that a shard has in the other regions, and copies the indexes of its home.

use crate::{
    cursor::Cursor,
    messages::{Call, Result, caller, unavailable, unpack},
    worker::Worker,
};
use futures_lite::future::zip;
use millpond_bson::Document;
use millpond_metadata::catalog::regions::RegionId;
use millpond_partition::regional::Role;
use millpond_router::concurrent::try_join_all;
use millpond_runtime::Rt;
use millpond_shard::{ErrorKind, shipping::Shipped};
use millpond_shard_engine::merge::merge;
use millpond_wire::messages::Failure;
use std::{convert::Infallible, time::Duration};

/// Interval at which a shard looks whether a region is reachable again.
const REACHABLE_POLL: Duration = Duration::from_millis(100);
/// Interval at which a copy requests the indexes of its home.
const INDEXES_POLL: Duration = Duration::from_secs(1);

impl Worker {
    /// Plays the role of a shard. Returns once nothing is left to do in it.
    pub(crate) async fn run_shard(&self) {
        if let Some(former) = self.former_home() {
            return self.take_over(former, async |source| _ = self.drain(source).await).await;
        }
        if self.role.writes() {
            self.partition.regional.set_ready(self.term);
        }
        let follow = async |source: &RegionId| {
            self.follow(*source).await;
            Ok::<_, Infallible>(())
        };
        let merges = try_join_all(&self.core.rt, self.role.peers.iter().map(follow));
        let (Ok(_), ()) = zip(merges, self.follow_indexes()).await;
    }

    /// Merges what a region has of earlier homes, and returns the position after it.
    ///
    /// That is not saved here: a takeover passes over void writes, which the home must reject
    /// later.
    async fn drain(&self, source: RegionId) -> Cursor {
        let mut cursor = self.load_cursor(source).await;
        while !self.persist(async || self.merge_page(&mut cursor, true).await).await {}
        cursor
    }

    /// Merges the log of a region. Never returns.
    async fn follow(&self, source: RegionId) {
        let mut cursor = if self.role.writes() && self.role.failover_epoch > 0 {
            let cursor = self.drain(source).await;
            // `committed_end` confirms that the role is still current.
            let end = self.persist(async || self.committed_end().await).await;
            self.partition.regional.note_judged(source, end);
            cursor
        } else {
            self.load_cursor(source).await
        };
        loop {
            self.persist(async || self.merge_page(&mut cursor, false).await).await;
            self.save_cursor(&mut cursor);
        }
    }

    /// Merges one page. Returns whether it was the last of a takeover.
    async fn merge_page(&self, cursor: &mut Cursor, is_takeover: bool) -> Result<bool> {
        // The status reports a region that is unreachable once, and not for each shard.
        while !self.regions.contacts.get(cursor.source).is_reachable(self.core.rt.mono()) {
            self.core.rt.sleep(REACHABLE_POLL).await;
        }
        let (page, _memory) = self.pull(cursor.source, cursor.next, is_takeover).await?;
        let changes: Vec<Shipped> = unpack(&page.packed)?;
        if !changes.is_empty() {
            let policy = self.partition.regional.policy();
            let record = async |id: &Document, conflict, refusal| {
                let recorded =
                    self.regions.record_conflict(&self.role, &policy, id, conflict, refusal).await;
                recorded.map_err(|failure| ErrorKind::Unavailable(failure.message))
            };
            let shard = self
                .core
                .shards
                .begin(&*self.core, self.partition.group)
                .await
                .map_err(unavailable)?;
            if !Box::pin(merge(&shard, &self.role, changes, record)).await.map_err(unavailable)? {
                return Err(unavailable("the home has not decided on a write of a former home"));
            }
        }
        self.check_current()?;
        cursor.next = page.next;
        self.partition.regional.note_merged(cursor.source, page.next);
        Ok(page.is_last)
    }

    /// Gives a copy the indexes that its home has. The worker of the first shard does that for all.
    async fn follow_indexes(&self) {
        let Role { number, home, me, former_home, .. } = *self.role;
        if number > 0 || home == me || former_home.is_some() {
            return;
        }
        let adopt = async || {
            self.core.rt.sleep(INDEXES_POLL).await;
            let failed = |why: Failure| {
                unavailable(format_args!("cannot copy the indexes: {}", why.message))
            };
            Box::pin(self.adopt_indexes()).await.map_err(failed)
        };
        loop {
            self.persist(&adopt).await;
        }
    }

    async fn adopt_indexes(&self) -> Result<()> {
        let (core, caller) = (&self.core, caller());
        let topic =
            core.catalog.borrow().topic(&self.role.topic).and_then(|it| it.collection.clone());
        let is_reachable = self.regions.contacts.get(self.role.home).is_reachable(core.rt.mono());
        let Some(collection) = topic.filter(|_| is_reachable) else { return Ok(()) };
        let call = Call::Indexes(collection.namespace.to_string());
        let specs = self.regions.call_region(self.role.home, call).await?.decode()?;
        self.check_current()?;
        core.documents(&caller)
            .indexes()
            .adopt_indexes(&collection.namespace, specs)
            .await
            .map_err(unavailable)
    }
}
