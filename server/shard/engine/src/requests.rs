//! Selects the code that executes a request, and applies its time limit.

use crate::{
    changes, close, commit,
    execution::{Execution, Host},
    failure::{of_partition, unavailable},
    follower, handover, index_commands, isolation,
    local_commit::LocalCommit,
    order, read, reduce,
    shards::Shards,
    unique,
    write::Writer,
};
use futures_lite::future::or;
use millpond_batch::Header;
use millpond_log::{DiskUse, LogError};
use millpond_partition::{
    CAPACITY_WAIT, NodeError,
    usage::{EXAMINED_NS, REQUEST_NS},
};
use millpond_runtime::{GroupId, LocalBoxFuture, Rt};
use millpond_shard::{
    CommitTime, Error, ErrorKind, Operation, Request, Response, ShardId, TransactionId,
    transaction::{Command, Events, Manifest, Membership, Overdue, Status},
};
use std::{pin::pin, time::Duration};

/// How long a request waits at a shard for the catalog to decide its handover, and how often it looks.
/// Its call holds memory meanwhile, which the handover may need.
const DECISION_WAIT: Duration = Duration::from_millis(50);
const DECISION_POLL: Duration = Duration::from_millis(1);

impl Shards {
    /// Executes a request for a shard that this core owns and leads.
    ///
    /// The future may be dropped at any time. A write may then take effect in part.
    pub fn execute<'a>(
        &'a self,
        host: &'a dyn Host,
        group: GroupId,
        request: Request,
    ) -> LocalBoxFuture<'a, Result<Response, Error>> {
        Box::pin(execute(self, host, group, request))
    }

    /// Begins a request at a shard that this core owns and leads, outside any transaction.
    pub fn begin<'a>(
        &'a self,
        host: &'a dyn Host,
        group: GroupId,
    ) -> LocalBoxFuture<'a, Result<Execution<'a>, ErrorKind>> {
        Box::pin(begin(self, host, group, (None, None)))
    }

    /// Waits until the changes that a shard has staged are applied, and the transactions that it
    /// has prepared up to `time` have ended. Does not wake an idle shard, and accepts any group.
    pub async fn settle(
        &self,
        host: &dyn Host,
        group: GroupId,
        time: CommitTime,
    ) -> Result<(), Error> {
        if !self.is_settled(group) {
            commit::await_ended(&self.begin(host, group).await?, time).await?;
        }
        Ok(())
    }

    /// Returns the transactions of a shard that their routers may have abandoned. Fails unless this
    /// core leads it.
    pub async fn overdue(
        &self,
        host: &dyn Host,
        group: GroupId,
    ) -> Result<Vec<(TransactionId, Overdue)>, ErrorKind> {
        Ok(commit::overdue(&self.begin(host, group).await?))
    }
}

async fn execute(
    shards: &Shards,
    host: &dyn Host,
    group: GroupId,
    request: Request,
) -> Result<Response, Error> {
    // A change must be later than all that its sender has seen, at any shard.
    let is_write = matches!(request.operation, Operation::Write(_));
    shards.resources().clock.observe(
        if is_write { request.cluster_time.next() } else { request.cluster_time },
        host.physical_ms(),
    );
    // A request that never waits starts no timer.
    let timeout = Duration::from_millis(request.timeout_ms.into());
    let mut timer = pin!(async { host.evaluator().rt.sleep(timeout).await });
    match &request.operation {
        Operation::Publish(batch) => {
            return Ok(or(Box::pin(publish(host, group, batch)), expire(timer)).await?);
        }
        Operation::StableOffset => return Ok(or(stable_offset(host, group), expire(timer)).await?),
        Operation::ReadLog(read) => {
            let read = Box::pin(order::read_log(shards, host, group, *read));
            return Ok(or(read, expire(timer)).await?);
        }
        Operation::Transaction(id, Command::CommitLocally(after, manifest)) => {
            let commit = Box::pin(commit_locally(shards, host, *id, *after, manifest));
            return Ok(Response::Transaction(or(commit, expire(timer)).await?));
        }
        _ => {}
    }
    let shard = or(admit(shards, host, group, &request), expire(&mut timer)).await?;
    let is_scattered = match &request.operation {
        Operation::Scan(scan) => scan.index.is_some(),
        other => matches!(other, Operation::Plan(_) | Operation::ProbeKeys(_)),
    };
    let response = match request.operation {
        Operation::ProbeKeys(probe) => {
            Ok(or(Box::pin(unique::respond(&shard, *probe)), expire(timer)).await?)
        }
        Operation::Publish(_) | Operation::StableOffset | Operation::ReadLog(_) => {
            unreachable!("they need no store")
        }
        Operation::LastExecuted(id) => {
            Ok(or(Box::pin(close::last_executed(&shard, id)), expire(timer)).await?)
        }
        Operation::Freeze(generation) => {
            Ok(or(Box::pin(handover::freeze(&shard, generation)), expire(timer)).await?)
        }
        Operation::Adopt(copies) => {
            Ok(or(Box::pin(handover::adopt(&shard, copies)), expire(timer)).await?)
        }
        Operation::Replay(request) => {
            Ok(or(Box::pin(crate::merge::replay(&shard, request)), expire(timer)).await?)
        }
        Operation::ReadTimes(read) => {
            Ok(or(Box::pin(order::read_times(&shard, read)), expire(timer)).await?)
        }
        Operation::Transaction(id, command) => {
            Ok(or(Box::pin(commit::execute(&shard, id, command)), expire(timer)).await?)
        }
        Operation::Scan(mut scan) => Ok(Response::Scanned(match scan.stages.take() {
            None => or(read::scan(&shard, scan, None), expire(timer)).await?,
            Some(stages) => or(Box::pin(reduce::scan(&shard, scan, stages)), expire(timer)).await?,
        })),
        Operation::Stats(concern) => Ok(or(read::stats(&shard, concern), expire(timer)).await?),
        Operation::Plan(query) => {
            Ok(or(Box::pin(read::plan(&shard, *query)), expire(timer)).await?)
        }
        Operation::Indexes(command) => {
            Ok(or(Box::pin(index_commands::execute(&shard, command)), expire(timer)).await?)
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
    let examined = match &response {
        Ok(Response::Scanned(page)) => page.examined.max(page.keys),
        Ok(Response::Written(written)) => written.examined.as_ref().map_or(0, |it| it.documents),
        _ => 0,
    };
    shard.partition.usage.add(examined * EXAMINED_NS + if is_scattered { 0 } else { REQUEST_NS });
    if is_scattered {
        shard.partition.usage.add_scattered(REQUEST_NS);
    }
    // A read that has missed its transaction's own changes must not be returned.
    response.and_then(|response| Ok(isolation::check_joined(&shard).map(|()| response)?))
}

/// Begins a request once the shard serves it. Waits briefly for the decision on a handover.
async fn admit<'a>(
    shards: &'a Shards,
    host: &'a dyn Host,
    group: GroupId,
    request: &Request,
) -> Result<Execution<'a>, ErrorKind> {
    let mut waited = Duration::ZERO;
    loop {
        let shard =
            begin(shards, host, group, (request.membership, follower::Read::of(request))).await?;
        match handover::admit(&shard, request) {
            Err(ErrorKind::Closed(_) | ErrorKind::Unavailable(_)) if waited < DECISION_WAIT => {}
            admitted => return admitted.map(|()| shard),
        }
        drop(shard);
        Box::pin(host.evaluator().rt.sleep(DECISION_POLL)).await;
        waited += DECISION_POLL;
    }
}

/// Begins a request at a shard that this core owns and leads.
async fn begin<'a>(
    shards: &'a Shards,
    host: &'a dyn Host,
    group: GroupId,
    sender: (Option<Membership>, Option<follower::Read>),
) -> Result<Execution<'a>, ErrorKind> {
    let found = shards.directory(group).zip(host.partition(group));
    let (directory, partition) = found.ok_or(ErrorKind::UnknownShard)?;
    let (evaluator, resources) = (host.evaluator(), shards.resources());
    let shard = Execution::begin(host, evaluator, resources, directory, partition, sender).await?;
    if !shard.is_restored() {
        Box::pin(commit::restore(&shard)).await?;
    }
    Ok(shard)
}

/// Commits a transaction with one sync, unless one of its partitions is elsewhere.
async fn commit_locally(
    all: &Shards,
    host: &dyn Host,
    id: TransactionId,
    after: CommitTime,
    Manifest { participants, outputs }: &Manifest,
) -> Result<Status, ErrorKind> {
    let mut shards = Vec::new();
    for group in participants {
        let Ok(shard) = begin(all, host, *group, (None, None)).await else {
            return Ok(Status::Declined);
        };
        shards.push(shard);
    }
    let with_partition = |events| {
        let &Events { topic_id, partition: number, .. } = events;
        let group = host.group_of(ShardId { topic_id, number })?;
        Some((host.partition(group).filter(|it| !it.log.is_collection(group))?, events))
    };
    match outputs.events.iter().map(with_partition).collect() {
        Some(topics) if !shards.is_empty() && outputs.offsets.is_empty() => {
            let status = LocalCommit { id, shards, topics }.run(after).await?;
            for events in outputs.events.iter().filter(|_| status != Status::Declined) {
                host.count_batch(events.records.len() as u64);
            }
            Ok(status)
        }
        _ => Ok(Status::Declined),
    }
}

async fn stable_offset(host: &dyn Host, group: GroupId) -> Result<Response, ErrorKind> {
    let partition = host.partition(group).ok_or(ErrorKind::UnknownShard)?;
    Box::pin(partition.confirm()).await.map_err(of_partition)?;
    Box::pin(partition.await_order()).await.map_err(of_partition)?;
    Ok(Response::Offset(partition.state().map_err(of_partition)?.stable_offset))
}

/// Appends the events of a transaction to a plain topic, unless they are there already.
async fn publish(host: &dyn Host, group: GroupId, batch: &[u8]) -> Result<Response, ErrorKind> {
    let plain = host.partition(group).filter(|it| !it.log.is_collection(group));
    let partition = plain.ok_or(ErrorKind::UnknownShard)?;
    if !partition.log.admits() {
        partition.log.wait_turn(CAPACITY_WAIT).await;
    }
    let header = Header::parse(batch).map_err(unavailable)?;
    if partition.find_published(&header).await.map_err(of_partition)?.is_some() {
        return Ok(Response::Transaction(Status::Done));
    }
    if !partition.regional.accepts_events(partition.serves().map_err(of_partition)?) {
        return Err(unavailable("the home of the partition is moving"));
    }
    // The transaction has committed, so no limit of the topic may refuse its events.
    match partition.append_with(batch.into(), header, host.now_ms(), DiskUse::Reserve) {
        Ok(mut appended) => {
            if !appended.result().duplicate {
                host.count_batch(header.count.into());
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
