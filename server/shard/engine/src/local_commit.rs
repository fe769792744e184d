//! Commits a transaction with one sync, if its shards and topics are unreplicated and share a journal.
//!
//! A journal commit is atomic. So the changes and the events are appended as ordinary records, and
//! nothing is prepared. Whatever prevents this leaves the transaction to the steps in
//! [`crate::commit`].

use crate::{
    append,
    commit::{self, commit_at_once},
    execution::Execution,
    failure::{Result, of_log, unavailable},
    workspace::Workspace,
};
use bytes::BytesMut;
use millpond_log::{DiskUse, Lsn};
use millpond_partition::Partition;
use millpond_runtime::GroupId;
use millpond_shard::{
    CommitTime, TransactionId,
    pending::Pending,
    transaction::{Event, Events, Status},
};
use std::rc::Rc;

/// A transaction whose partitions all belong to this core.
pub(crate) struct LocalCommit<'a> {
    pub(crate) id: TransactionId,
    /// The participants; at least one.
    pub(crate) shards: Vec<Execution<'a>>,
    pub(crate) topics: Vec<(Rc<Partition>, &'a Events)>,
}

impl LocalCommit<'_> {
    /// Commits at a time after `after`, and waits until all shards show the changes. Returns
    /// [`Status::Declined`] if it has left the transaction as it was.
    pub(crate) async fn run(&self, after: CommitTime) -> Result<Status> {
        if !(self.shares_journal() && self.append_earlier_writes() && self.fits()) {
            return Ok(Status::Declined);
        }
        // No other task runs between the check and the append.
        let (lsn, time) = self.append(after).inspect_err(|cause| {
            self.shards.iter().for_each(|shard| shard.leader.end(cause.clone()));
        })?;
        let follow = |shard: &Execution<'_>| append::follow(&shard.partition, &shard.leader, lsn);
        let ends = self.shards.iter().map(follow).collect::<Result<Vec<_>>>()?;
        for (shard, end) in self.shards.iter().zip(ends) {
            shard.leader.wait_visible(end).await?;
        }
        self.shards[0].await_clocks(time).await;
        Ok(Status::Committed(time))
    }

    fn shares_journal(&self) -> bool {
        let log = &self.shards[0].partition.log;
        let shards = self.shards.iter().map(|shard| &shard.partition);
        let mut partitions = shards.chain(self.topics.iter().map(|(partition, _)| partition));
        partitions.all(|it| !it.is_replica() && log.state(it.group).is_some())
    }

    /// Appends what other writes have staged. Returns whether all shards accept a further batch.
    fn append_earlier_writes(&self) -> bool {
        self.shards.iter().all(|shard| {
            shard.check_open().is_ok()
                && crate::versions::check_commit(shard, self.id, &<_>::default()).is_ok()
                && append::try_all(&shard.partition, &shard.leader)
        })
    }

    /// Whether the transaction is open and small, and the log accepts it now.
    fn fits(&self) -> bool {
        let first = &self.shards[0];
        let (log, group) = (&first.partition.log, first.partition.group);
        let is_small = |bytes: &usize| *bytes <= commit::one_entry_bytes_max(first);
        !first.directory.is_disk_low()
            && log.admits()
            && self.bytes().filter(is_small).is_some_and(|it| log.has_capacity_after(group, 1, it))
    }

    /// Returns the size of the changes and the events, unless a shard has closed the transaction.
    fn bytes(&self) -> Option<usize> {
        let of_shard = |shard: &Execution<'_>| {
            let leader = &shard.leader;
            leader
                .workspaces(|all| all.get(&self.id).filter(|it| it.is_open()).map(Workspace::bytes))
        };
        let events = self.topics.iter().flat_map(|(_, events)| &events.records);
        let changes: usize = self.shards.iter().map(of_shard).sum::<Option<_>>()?;
        Some(changes + events.map(Event::bytes_max).sum::<usize>())
    }

    /// Stages the changes at all shards with one commit time, and appends them with the events.
    fn append(&self, after: CommitTime) -> Result<(Lsn, CommitTime)> {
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
        let appended = first.partition.log.append_atomically(batches, now_ms, DiskUse::Reserve);
        Ok((appended.map_err(of_log)?, time))
    }

    /// Stages the changes of one shard, and returns their batch.
    fn stage(&self, shard: &Execution<'_>, time: CommitTime) -> Result<(GroupId, BytesMut)> {
        shard.partition.regional.note_commit();
        commit_at_once(shard, self.id, time)?;
        let batch = shard.leader.pending(Pending::take_batch)?.expect("the commit is staged");
        append::check_continues(&shard.partition, &shard.leader, &batch)?;
        Ok((shard.partition.group, batch.records.build(None).map_err(unavailable)?))
    }
}
