//! Executes requests for a shard on its owning core. [`crate::shard`] has the parts.

use crate::{
    core::Core,
    cursors::Charge,
    error::NodeError,
    partition::CAPACITY_WAIT,
    shard::{
        changes, close,
        commit::{self, Overdue},
        execution::{Execution, Host, Tenure},
        failure::{of_partition, unavailable},
        index_commands, isolation,
        local_commit::LocalCommit,
        read, reduce,
        write::Writer,
    },
};
use futures_lite::future::or;
use millpond_batch::Header;
use millpond_log::{DiskUse, LogError};
use millpond_runtime::{GroupId, Rt};
use millpond_shard::{
    CommitTime, Error, ErrorKind, Operation, Request, Response, ShardId, TransactionId,
    transaction::{Command, Events, Manifest, Membership, Status},
};
use std::{
    pin::{Pin, pin},
    time::Duration,
};

impl Core {
    /// Executes a request for a shard that this core owns and leads.
    ///
    /// The future may be dropped at any time. A write may then take effect in part.
    pub fn execute_on_shard(
        &self,
        group: GroupId,
        request: Request,
    ) -> Pin<Box<dyn Future<Output = Result<Response, Error>> + '_>> {
        Box::pin(execute(self, group, request))
    }

    /// Returns the transactions of a shard that their routers may have abandoned. Fails unless this
    /// core leads it.
    pub(crate) async fn overdue_transactions(
        &self,
        group: GroupId,
    ) -> Result<Vec<(TransactionId, Overdue)>, ErrorKind> {
        Ok(commit::overdue(&begin(self, group, None).await?))
    }

    /// Returns the time of this core's hybrid clock.
    #[must_use]
    pub fn cluster_time(&self) -> CommitTime {
        self.shards.resources().clock.now(self.physical_ms())
    }

    /// Returns the physical part of commit times, in milliseconds since 1970.
    pub(crate) fn cluster_ms(&self) -> i64 {
        self.physical_ms()
    }

    /// Advances the hybrid clock to a time from a client or a peer, unless that is too far ahead.
    pub fn observe_cluster_time(&self, time: CommitTime) {
        self.shards.resources().clock.observe(time, self.physical_ms());
    }
}

async fn execute(core: &Core, group: GroupId, request: Request) -> Result<Response, Error> {
    // A change must be later than all that its sender has seen, at any shard.
    let is_write = matches!(request.operation, Operation::Write(_));
    core.observe_cluster_time(if is_write {
        request.cluster_time.next()
    } else {
        request.cluster_time
    });
    // A request that never waits starts no timer.
    let timeout = Duration::from_millis(request.timeout_ms.into());
    let mut timer = pin!(async { core.rt.sleep(timeout).await });
    match &request.operation {
        Operation::Publish(batch) => {
            return Ok(or(Box::pin(publish(core, group, batch)), expire(timer)).await?);
        }
        Operation::StableOffset => return Ok(or(stable_offset(core, group), expire(timer)).await?),
        Operation::Transaction(id, Command::CommitLocally(after, manifest)) => {
            let commit = Box::pin(commit_locally(core, *id, *after, manifest));
            return Ok(Response::Transaction(or(commit, expire(timer)).await?));
        }
        _ => {}
    }
    let shard = or(begin(core, group, request.membership), expire(&mut timer)).await?;
    let response = match request.operation {
        Operation::Publish(_) | Operation::StableOffset => unreachable!("they need no store"),
        Operation::Transaction(id, command) => {
            Ok(or(Box::pin(commit::execute(&shard, id, command)), expire(timer)).await?)
        }
        Operation::Scan(scan) => Ok(or(read::scan(&shard, scan), expire(timer)).await?),
        Operation::Stats(concern) => Ok(or(read::stats(&shard, concern), expire(timer)).await?),
        Operation::Plan(query) => {
            Ok(or(Box::pin(read::plan(&shard, *query)), expire(timer)).await?)
        }
        Operation::Indexes(command) => {
            Ok(or(Box::pin(index_commands::execute(&shard, command)), expire(timer)).await?)
        }
        Operation::Reduce(scan, reduction) => {
            Ok(or(Box::pin(reduce::reduce(&shard, scan, reduction)), expire(timer)).await?)
        }
        Operation::Changes(request) => {
            Ok(or(Box::pin(changes::read(&shard, request)), expire(timer)).await?)
        }
        Operation::Close { generation, only_if_empty } => {
            let closed = Box::pin(close::close(&shard, generation, only_if_empty));
            Ok(or(closed, expire(timer)).await?)
        }
        Operation::AwaitTransactions => {
            Ok(or(Box::pin(close::await_transactions(&shard)), expire(timer)).await?)
        }
        Operation::CheckUnexecuted { retry_id, first, count } => {
            let check =
                close::check_unexecuted(&shard, retry_id, first..first.saturating_add(count));
            Ok(or(Box::pin(check), expire(timer)).await?)
        }
        Operation::Write(write) => {
            let mut writer = Writer::new(&shard, &write);
            let result = or(writer.run(), expire(timer)).await;
            result.map_err(|kind| Error { kind, maybe_applied: writer.maybe_applied() })
        }
    };
    // A read that has missed its transaction's own changes must not be returned.
    response.and_then(|response| Ok(isolation::check_joined(&shard).map(|()| response)?))
}

/// Begins a request at a shard that this core owns and leads.
pub(crate) async fn begin(
    core: &Core,
    group: GroupId,
    membership: Option<Membership>,
) -> Result<Execution<'_>, ErrorKind> {
    let found = core.shards.directory(group).zip(core.partition(group));
    let (directory, partition) = found.ok_or(ErrorKind::UnknownShard)?;
    let (evaluator, resources) = (core.evaluator(), core.shards.resources());
    let shard =
        Execution::begin(core, evaluator, resources, directory, partition, membership).await?;
    if !shard.is_restored() {
        Box::pin(commit::restore(&shard)).await?;
    }
    Ok(shard)
}

/// Commits a transaction with one sync, unless one of its partitions is elsewhere.
async fn commit_locally(
    core: &Core,
    id: TransactionId,
    after: CommitTime,
    Manifest { participants, outputs }: &Manifest,
) -> Result<Status, ErrorKind> {
    let mut shards = Vec::new();
    for group in participants {
        let Ok(shard) = begin(core, *group, None).await else { return Ok(Status::Declined) };
        shards.push(shard);
    }
    let with_partition = |events| {
        let &Events { topic_id, partition: number, .. } = events;
        let group = core.group_of(ShardId { topic_id, number })?;
        Some((core.partition(group).filter(|it| !it.log.is_collection(group))?, events))
    };
    match outputs.events.iter().map(with_partition).collect() {
        Some(topics) if !shards.is_empty() && outputs.offsets.is_empty() => {
            let status = LocalCommit { id, shards, topics }.run(after).await?;
            for events in outputs.events.iter().filter(|_| status != Status::Declined) {
                core.counters.borrow_mut().count_batch(events.records.len() as u64);
            }
            Ok(status)
        }
        _ => Ok(Status::Declined),
    }
}

async fn stable_offset(core: &Core, group: GroupId) -> Result<Response, ErrorKind> {
    let partition = core.partition(group).ok_or(ErrorKind::UnknownShard)?;
    Box::pin(partition.confirm()).await.map_err(of_partition)?;
    Ok(Response::Offset(partition.state().map_err(of_partition)?.stable_offset))
}

/// Appends the events of a transaction to a plain topic, unless they are there already.
async fn publish(core: &Core, group: GroupId, batch: &[u8]) -> Result<Response, ErrorKind> {
    let plain = core.partition(group).filter(|it| !it.log.is_collection(group));
    let partition = plain.ok_or(ErrorKind::UnknownShard)?;
    if !partition.log.admits() {
        partition.log.wait_turn(CAPACITY_WAIT).await;
    }
    let header = Header::parse(batch).map_err(unavailable)?;
    if partition.find_published(&header).await.map_err(of_partition)?.is_some() {
        return Ok(Response::Transaction(Status::Done));
    }
    partition.serves().map_err(of_partition)?;
    if partition.regional.role().is_some_and(|role| !role.writes()) {
        return Err(unavailable("another region writes to the partition"));
    }
    // The transaction has committed, so no limit of the topic may refuse its events.
    match partition.append_with(batch.into(), header, core.record_ms(), DiskUse::Reserve) {
        Ok(mut appended) => {
            if !appended.result().duplicate {
                core.counters.borrow_mut().count_batch(header.count.into());
            }
            appended.wait_durable(&partition.log).await.map_err(of_partition)?;
        }
        Err(NodeError::Log(LogError::ProducerFenced { .. })) => {}
        Err(error) => return Err(of_partition(error)),
    }
    Ok(Response::Transaction(Status::Done))
}

async fn expire<T>(timer: impl Future<Output = ()>) -> Result<T, ErrorKind> {
    timer.await;
    Err(ErrorKind::TimedOut)
}

impl Host for Core {
    fn agreed_ms(&self) -> Option<i64> {
        self.clock.cluster_ms().or_else(|| self.peers.is_empty().then(|| self.rt.wall_ms()))
    }

    fn now_ms(&self) -> i64 {
        self.record_ms()
    }

    fn tenure(&self, group: GroupId) -> Option<Tenure> {
        let catalog = self.catalog.borrow();
        let (topic, _) = catalog.partition_of(group).filter(|(topic, _)| !topic.is_dropped())?;
        let since = CommitTime(topic.renamed.as_ref().map_or(0, |renamed| renamed.time));
        Some(Tenure { generation: topic.generation(), since })
    }

    fn has_lease(&self) -> bool {
        self.has_region_lease()
    }

    fn query_memory(&self) -> Charge {
        // A shard does not know the user, so all writes count as those of one user.
        self.router.query_memory.charge(&"writes".into())
    }

    fn namespace(&self, group: GroupId) -> String {
        let catalog = self.catalog.borrow();
        let collection =
            catalog.partition_of(group).and_then(|(topic, _)| topic.collection.as_ref());
        collection.map(|collection| collection.namespace.to_string()).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests;
