//! Commits a transaction with one sync, if its shards and topics are unreplicated and share a journal.
//!
//! A journal commit is atomic. So the changes and the events are appended as ordinary records, and
//! nothing is prepared. Whatever prevents this leaves the transaction to the steps in
//! [`super::commit`].

use super::{
    append,
    commit::{self, commit_at_once},
    execution::Execution,
    failure::{Result, of_log, unavailable},
    workspace::Workspace,
};
use crate::partition::Partition;
use bytes::BytesMut;
use millpond_log::{DiskUse, Lsn};
use millpond_runtime::{GroupId, Rt};
use millpond_shard::{
    CommitTime, TransactionId,
    pending::Pending,
    transaction::{Event, Events, Status},
};
use std::rc::Rc;

/// A transaction whose partitions all belong to this core.
pub(crate) struct LocalCommit<'a, R: Rt> {
    pub(crate) id: TransactionId,
    /// The participants; at least one.
    pub(crate) shards: Vec<Execution<'a, R>>,
    pub(crate) topics: Vec<(Rc<Partition<R>>, &'a Events)>,
}

impl<R: Rt> LocalCommit<'_, R> {
    /// Commits at a time after `after`, and waits until all shards show the changes. Returns
    /// [`Status::Done`] if it has left the transaction as it was.
    pub(crate) async fn run(&self, after: CommitTime) -> Result<Status> {
        if !self.is_possible() {
            return Ok(Status::Done);
        }
        // No other task runs between the check and the append.
        let appended = self.append(after);
        for Execution { partition, leader, .. } in &self.shards {
            match &appended {
                Ok(lsn) => append::follow(partition, leader, *lsn),
                Err(cause) => leader.end(cause.clone()),
            }
        }
        appended?;
        let mut status = Status::Done;
        for shard in &self.shards {
            status = commit::status(shard, self.id).await?;
        }
        Ok(status)
    }

    /// Whether one journal commit can take the transaction now. Appends what other writes have staged.
    fn is_possible(&self) -> bool {
        let first = &self.shards[0];
        let log = &first.partition.log;
        let shards = self.shards.iter().map(|shard| &shard.partition);
        let mut partitions = shards.chain(self.topics.iter().map(|(partition, _)| partition));
        let is_local = |it: &Rc<Partition<R>>| !it.is_replica() && log.state(it.group).is_some();
        let is_ready = |shard: &Execution<'_, R>| {
            shard.check_unsealed().is_ok() && append::try_all(&shard.partition, &shard.leader)
        };
        let fits = |bytes| {
            bytes <= commit::one_entry_bytes_max(first)
                && log.has_capacity_after(first.partition.group, 1, bytes)
        };
        partitions.all(is_local)
            && !first.directory.is_disk_low()
            && self.shards.iter().all(is_ready)
            && log.admits()
            && self.bytes().is_some_and(fits)
    }

    /// Returns the size of the changes and the events, unless a shard has closed the transaction.
    fn bytes(&self) -> Option<usize> {
        let of_shard = |shard: &Execution<'_, R>| {
            let leader = &shard.leader;
            leader
                .workspaces(|all| all.get(&self.id).filter(|it| it.is_open()).map(Workspace::bytes))
        };
        let events = self.topics.iter().flat_map(|(_, events)| &events.records);
        let changes: usize = self.shards.iter().map(of_shard).sum::<Option<_>>()?;
        Some(changes + events.map(Event::bytes_max).sum::<usize>())
    }

    /// Stages the changes at all shards with one commit time, and appends them with the events.
    fn append(&self, after: CommitTime) -> Result<Lsn> {
        let first = &self.shards[0];
        let mut time = first.now().max(after.next());
        for shard in &self.shards {
            time = shard.leader.pending(|pending| pending.next_time(time))?;
        }
        let staged = self.shards.iter().map(|shard| self.stage(shard, time));
        let mut batches = staged.collect::<Result<Vec<_>>>()?;
        let now_ms = first.host.now_ms();
        for (partition, events) in &self.topics {
            let mut batch = events.plain_batch(time);
            partition.stamp_append_time(&mut batch, now_ms);
            batches.push((partition.group, batch));
        }
        first.partition.log.append_atomically(batches, now_ms, DiskUse::Reserve).map_err(of_log)
    }

    /// Stages the changes of one shard, and returns their batch.
    fn stage(&self, shard: &Execution<'_, R>, time: CommitTime) -> Result<(GroupId, BytesMut)> {
        commit_at_once(shard, self.id, time)?;
        let batch = shard.leader.pending(Pending::take_batch)?.expect("the commit is staged");
        append::check_continues(&shard.partition, &shard.leader, &batch)?;
        Ok((shard.partition.group, batch.records.build(None).map_err(unavailable)?))
    }
}
