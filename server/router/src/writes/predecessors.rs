//! Keeps a retryable write from taking effect in two collections that have had its name.
//!
//! A shard remembers the statements that it has executed, and a server cannot tell a retry from a
//! first attempt. So after a name has changed hands, the first write of each session also asks the
//! former holders. The session's later writes began after that, and cannot have reached them.

use super::Writes;
use crate::{error::Result, target::Target};
use millpond_metadata::catalog::{DROPPED, Departure, Namespace};
use millpond_runtime::{GroupId, rt::timeout};
use millpond_shard::{CommitTime, ShardId, TransactionId, Write, call::CheckUnexecuted};
use std::time::Duration;

/// How long after a departure, and for how many of one name, retries are recognised. Drivers retry
/// as soon as they have a server, and give up after 30 seconds without one.
pub(super) const RETRY_MS_MAX: i64 = 10 * 60_000;
const PREDECESSORS_MAX: usize = 16;
/// How long a write waits for a dropped collection. If that had executed it, the effect is dropped too.
const DROPPED_WAIT: Duration = Duration::from_secs(5);
/// The most results that a core remembers. It then forgets all, and asks again.
pub(super) const REMEMBERED_MAX: usize = 4096;

impl Writes<'_> {
    /// Fails if a collection that had `name` before `present` has executed some of the write.
    pub(super) async fn check_predecessors(
        self,
        name: &Namespace,
        present: Option<&Target>,
        write: &Write,
    ) -> Result<()> {
        let Some(retry_id) = write.retry_id else { return Ok(()) };
        for (departure, group) in self.unasked(name, present, retry_id) {
            let check = CheckUnexecuted(retry_id, write);
            while let Some(holder) = self.target_with(group) {
                let is_dropped = holder.collection.namespace.database() == DROPPED;
                let oldest = CommitTime::from_ms(self.cluster().cluster_ms() - RETRY_MS_MAX);
                let sealed = holder.collection.shards.sealed_after(oldest.0).into_iter();
                let sealed = sealed
                    .map(|it| ShardId { topic_id: holder.topic_id, number: it.number }.into());
                let shards = Vec::from_iter(holder.shards().chain(sealed));
                let asked = Box::pin(self.shards().at_shards(shards, &check));
                let is_answered = match is_dropped {
                    true => timeout(&self.router.rt, DROPPED_WAIT, asked)
                        .await
                        .map_or(Ok(true), |responses| responses.map(|it| it.is_some()))?,
                    false => asked.await?.is_some(),
                };
                if is_answered {
                    break;
                }
            }
            let mut asked = self.router.asked_predecessors.borrow_mut();
            if asked.len() >= REMEMBERED_MAX {
                asked.clear();
            }
            asked.entry((departure, retry_id.session)).or_insert(retry_id.number);
        }
        Ok(())
    }

    /// Returns the departures that the write may precede, each with the group of its collection.
    fn unasked(
        self,
        name: &Namespace,
        present: Option<&Target>,
        TransactionId { session, number }: TransactionId,
    ) -> Vec<(u64, GroupId)> {
        let (catalog, asked) =
            (self.router.catalog.borrow(), self.router.asked_predecessors.borrow());
        let is_recent = |(_, it): &(u64, &Departure)| {
            self.cluster().cluster_ms() - CommitTime(it.time).ms() <= RETRY_MS_MAX
        };
        // A collection that was dropped without being closed may never respond.
        let is_due = |(id, it): &(u64, &Departure)| {
            it.is_exact
                && asked.get(&(*id, session)).is_none_or(|first| number <= *first)
                && present
                    .and_then(|it| Some(catalog.topic_by_id(it.topic_id)?.partitions[0].group))
                    != Some(it.group)
        };
        let recent = catalog.departures_from(name).rev().take(PREDECESSORS_MAX);
        recent.take_while(is_recent).filter(is_due).map(|(id, it)| (id, it.group)).collect()
    }

    /// Returns the collection that has a group, under its present name.
    fn target_with(self, group: GroupId) -> Option<Target> {
        Target::of(self.router.catalog.borrow().partition_of(group)?.0)
    }
}
