//! Transaction requests, on the transaction coordinator's core and on the participants.
//!
//! - A partition leader or group coordinator checks with the transaction coordinator before
//!   accepting a transactional write ([`Core::join_transaction`]). The write is then part of the
//!   transaction even if the caller fails.
//! - The outcome is decided once it is written. It is then sent to every partition and group
//!   ([`Core::end_transaction_here`]) until all have applied it. Only then does the producer get
//!   its response and may start the next transaction. After a failover the new coordinator resumes
//!   this work.

use super::{Core, classic::GroupResult};
use crate::{core::coordinators::CoordinatorRef, internal_topic::await_capacity};
use millpond_batch::Marker;
use millpond_coordinator::{
    Coordinator, Part,
    classic::MemberRef,
    partition_of, to_wire,
    transactions::{DescribedTransaction, Ending, ProducerIdAndEpoch, Step, Times},
};
use millpond_log::ProducerView;
use millpond_metadata::catalog::OFFSETS;
use millpond_partition::{CAPACITY_WAIT, NodeError, Partition, failure::not_owner};
use millpond_runtime::{CoreId, NodeId, Rt, SchedulingClass};
use millpond_wire::messages::{
    Code, CommitOffsetsReply, DisownTransaction, DisownTransactionReply, EndTransaction,
    EndTransactionReply, Failure, InitProducer, JoinTransaction, JoinTransactionReply, Kind,
    Position, TopicPartitions, TransactionRefusal as Refusal,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    future::{Future, poll_fn},
    pin::Pin,
    rc::Rc,
    sync::Arc,
    task::Poll,
    time::Duration,
};

/// Maximum time a producer waits for its transaction to complete on all participants.
const END_WAIT: Duration = Duration::from_secs(5);
/// Poll interval during that wait.
const END_POLL: Duration = Duration::from_millis(50);
/// Initial backoff after a failure to end a transaction; doubles up to the maximum.
const END_BACKOFF: Duration = Duration::from_millis(10);
const END_BACKOFF_MAX: Duration = Duration::from_secs(1);
/// Maximum attempts of an offset commit to verify its transaction while others end concurrently.
const COMMIT_TRIES: usize = 16;

/// Result of a transaction request: the outer error is a node failure, the inner one a protocol
/// error.
type TxnResult<T> = Result<Result<T, Refusal>, Failure>;

impl Core {
    pub(super) fn times(&self) -> Times {
        let is_certain = self.clock.expiry_ms().is_some();
        Times { mono_ms: self.now_ms(), wall_ms: self.record_ms(), is_wall_trusted: is_certain }
    }

    /// Initializes a producer for a transactional id, aborting any transaction that is open under
    /// that id.
    pub async fn init_transactions(
        self: &Rc<Self>,
        id: String,
        timeout_ms: u32,
        known: Option<ProducerIdAndEpoch>,
    ) -> TxnResult<ProducerIdAndEpoch> {
        let name = id.clone();
        self.decide(id, move |c, now, fresh| {
            c.init_transactions(now, &name, timeout_ms, known, fresh)
        })
        .await
    }

    /// Commits or aborts a transaction. Returns the producer id and epoch to use next.
    pub async fn end_transaction(
        self: &Rc<Self>,
        id: String,
        producer: ProducerIdAndEpoch,
        commit: bool,
        begins_epoch: bool,
    ) -> TxnResult<ProducerIdAndEpoch> {
        let (name, tenure) = (id.clone(), self.catalog.borrow().tenure());
        let reach = if commit { self.reach_of(&id).await? } else { <_>::default() };
        let admission = self.router.commits.admit(&self.rt, reach.has_home).await;
        let decided = self.decide(id, move |c, now, fresh| {
            c.end_transaction(now, &name, producer, commit, begins_epoch, fresh)
        });
        let decided = decided.await?;
        drop(admission);
        if decided.is_ok() && reach.needs_majority {
            self.home.await_majority(tenure).await?;
        }
        Ok(decided)
    }

    /// Runs a coordinator operation until it completes, allocating a new producer id or waiting for
    /// an ending transaction as needed.
    async fn decide(
        self: &Rc<Self>,
        id: String,
        operation: impl Fn(&mut Coordinator, Times, Option<u64>) -> Result<Step, Refusal>
        + Clone
        + Send
        + 'static,
    ) -> TxnResult<ProducerIdAndEpoch> {
        let until = self.rt.mono() + END_WAIT.as_nanos() as u64;
        let mut fresh = None;
        loop {
            let (name, operation) = (id.clone(), operation.clone());
            let decided = self.with_group(&id, move |core, handle, partition| async move {
                let here = core.offsets(partition)?;
                await_capacity(&core.rt, &here.log, CAPACITY_WAIT).await;
                let decided = operation(&mut handle.coordinator.borrow_mut(), core.times(), fresh);
                handle.coordinator.borrow_mut().date_commit(&name, core.cluster_time().ms());
                core.note_decision(&handle, &here, &name);
                handle.persist_changes(&here).await?;
                if decided == Ok(Step::Wait) {
                    core.await_end(partition, &handle, &here, &name, until).await?;
                }
                Ok(decided)
            });
            match decided.await? {
                Ok(Step::Done(producer)) => return Ok(Ok(producer)),
                Ok(Step::NeedsId) => {
                    let here = self.init_producer().await;
                    fresh = Some(
                        self.peers
                            .or_forward(Kind::InitProducer, &InitProducer {}, here)
                            .await?
                            .producer_id,
                    );
                }
                Ok(Step::Wait) if self.rt.mono() >= until => return Ok(Err(Refusal::Concurrent)),
                Ok(Step::Wait) => {}
                Err(refusal) => return Ok(Err(refusal)),
            }
        }
    }

    /// Adds partitions and groups to a transaction, or verifies that they are in it, forwarding to
    /// the coordinator's node if needed.
    pub async fn join_transaction(
        self: &Rc<Self>,
        request: &JoinTransaction,
    ) -> Result<JoinTransactionReply, Failure> {
        let here = self.join_transaction_here(request.clone()).await;
        self.peers.or_forward(Kind::JoinTransaction, request, here).await
    }

    /// Adds or verifies participants of a transaction that this node coordinates.
    pub async fn join_transaction_here(
        self: &Rc<Self>,
        request: JoinTransaction,
    ) -> Result<JoinTransactionReply, Failure> {
        let id = request.transactional_id.clone();
        self.with_group(&id, move |core, handle, partition| async move {
            let here = core.offsets(partition)?;
            await_capacity(&core.rt, &here.log, CAPACITY_WAIT).await;
            let JoinTransaction { transactional_id, producer_id, epoch, partitions, groups, add } =
                request;
            let producer = (producer_id, i16::try_from(epoch).unwrap_or(i16::MAX));
            let joined = handle.coordinator.borrow_mut().join_transaction(
                core.times(),
                &transactional_id,
                producer,
                (&partitions, &groups),
                add,
            );
            handle.persist_changes(&here).await?;
            Ok(match joined {
                Ok(number) => JoinTransactionReply { refusal: Refusal::None.into(), number },
                Err(refusal) => JoinTransactionReply { refusal: refusal.into(), number: 0 },
            })
        })
        .await
    }

    /// Commits a group's offsets within a transaction and returns once they are durable.
    pub async fn commit_in_transaction(
        self: &Rc<Self>,
        join: JoinTransaction,
        member: MemberRef,
        offsets: Vec<Position>,
    ) -> GroupResult<Result<CommitOffsetsReply, Refusal>> {
        let group = member.group.clone();
        self.with_group(&group, move |core, handle, partition| async move {
            let here = core.offsets(partition)?;
            for _ in 0..COMMIT_TRIES {
                let ends = handle.coordinator.borrow().ends();
                let JoinTransactionReply { refusal, number } = core.join_transaction(&join).await?;
                match Refusal::try_from(refusal) {
                    Ok(Refusal::None) => {}
                    refusal => return Ok(Ok(Err(refusal.unwrap_or(Refusal::Invalid)))),
                }
                await_capacity(&core.rt, &here.log, CAPACITY_WAIT).await;
                // No await from here until the offsets are appended, so the transaction cannot end
                // in between.
                if handle.coordinator.borrow().ends() != ends {
                    continue;
                }
                let commit = handle.coordinator.borrow_mut().commit_in_transaction(
                    core.times(),
                    &member,
                    offsets,
                    join.producer_id,
                    number,
                );
                return match commit {
                    Ok(commit) => {
                        handle.write_offset_commit(&here, commit).await.map(|reply| Ok(Ok(reply)))
                    }
                    Err(refused) => Ok(Err(refused)),
                };
            }
            Ok(Ok(Err(Refusal::Concurrent)))
        })
        .await
    }

    /// Ends a transaction in the listed partitions and groups that this node leads. Returns those
    /// where it did not end.
    pub async fn end_transaction_here(
        self: &Rc<Self>,
        request: EndTransaction,
    ) -> EndTransactionReply {
        let EndTransaction { producer_id, epoch, number, commit, partitions, groups, commit_ms } =
            request;
        let epoch = i16::try_from(epoch).unwrap_or(i16::MAX);
        let marker = Marker { commit, number: i32::try_from(number).unwrap_or(i32::MAX) };
        // A collection has refused the transaction's batches, so there is nothing to end in it.
        let is_plain =
            |part: &Part| self.route(&part.topic).is_none_or(|route| route.collection.is_none());
        let all: Vec<Part> = partitions.iter().flat_map(from_wire).filter(is_plain).collect();
        // Transactions never write to internal topics, whatever the request claims.
        let is_internal = |topic: &str| self.route(topic).is_some_and(|route| route.internal);
        let mut left: BTreeSet<&Part> =
            all.iter().filter(|part| is_internal(&part.topic)).collect();
        let requested: Vec<&Part> = all.iter().filter(|part| !left.contains(part)).collect();
        let end = move |partition: Rc<Partition>, ()| async move {
            partition.end_transaction(producer_id, epoch, marker, commit_ms).await
        };
        let ended = self
            .at_partitions(requested.iter().map(|part| (&*part.topic, part.partition, ())), end)
            .await;
        for (part, ended) in requested.into_iter().zip(ended) {
            if let Err(failure) = ended {
                tracing::debug!(
                    %part,
                    producer_id,
                    failure = failure.to_string(),
                    "failed to write transaction marker, will retry"
                );
                left.insert(part);
            }
        }
        let mut left = EndTransactionReply { partitions: to_wire(left), groups: Vec::new() };
        for group in groups {
            let name = group.clone();
            let ended = self.with_group(&group, move |core, handle, partition| async move {
                core.end_in_group(
                    &handle,
                    partition,
                    &name,
                    producer_id,
                    number,
                    (commit, commit_ms),
                )
                .await
            });
            if let Err(failure) = ended.await {
                tracing::debug!(
                    group,
                    producer_id,
                    failure = failure.message,
                    "failed to end transaction in group, will retry"
                );
                left.groups.push(group);
            }
        }
        left
    }

    async fn end_in_group(
        self: &Rc<Self>,
        handle: &CoordinatorRef,
        partition: u32,
        group: &str,
        producer_id: u64,
        number: u32,
        outcome: (bool, i64),
    ) -> Result<(), Failure> {
        let here = self.offsets(partition)?;
        loop {
            await_capacity(&self.rt, &here.log, CAPACITY_WAIT).await;
            // Apply earlier appends first.
            handle.wait_applied(&here).await?;
            let records = handle.coordinator.borrow_mut().end_in_group(
                group,
                producer_id,
                number,
                outcome,
                super::RECORDS_PER_BATCH,
            );
            if records.is_empty() {
                return Ok(here.confirm_in(handle.term()).await?);
            }
            handle.append(&here, records)?;
        }
    }

    /// Waits until an ending transaction has completed or the deadline `until` passes.
    async fn await_end(
        self: &Rc<Self>,
        partition: u32,
        handle: &CoordinatorRef,
        here: &Partition,
        id: &str,
        until: u64,
    ) -> Result<(), Failure> {
        self.spawn_completion(partition, handle, id);
        loop {
            let mut ended = std::pin::pin!(handle.completion_ended());
            ended.as_mut().enable();
            if handle.coordinator.borrow().ending(id).is_none() {
                return handle.wait_applied(here).await;
            }
            if self.lifecycle.is_stopping() || !handle.is_current(here) {
                return Err(not_owner(None));
            }
            if self.rt.mono() >= until {
                return Ok(());
            }
            futures_lite::future::or(ended, self.rt.sleep(END_POLL)).await;
        }
    }

    /// Spawns a task that completes a transaction on all participants, unless one is running.
    pub(super) fn spawn_completion(
        self: &Rc<Self>,
        partition: u32,
        handle: &CoordinatorRef,
        id: &str,
    ) {
        if !handle.begin_completion(id) {
            return;
        }
        let (core, handle, id) = (Rc::clone(self), Rc::clone(handle), id.to_owned());
        self.rt.spawn("end a transaction", SchedulingClass::Serve, async move {
            if let Err(failure) = core.finish(partition, &handle, &id).await {
                tracing::debug!(
                    transactional_id = id,
                    failure = failure.message,
                    "a transaction is left to another coordinator"
                );
            }
            handle.end_completion(&id);
        });
    }

    async fn finish(
        self: &Rc<Self>,
        partition: u32,
        handle: &CoordinatorRef,
        id: &str,
    ) -> Result<(), Failure> {
        let here = self.offsets(partition)?;
        let Some(whole) = handle.coordinator.borrow().ending(id) else { return Ok(()) };
        // The decision must be durable before any marker is sent.
        while let Err(failure) = handle.persist_changes(&here).await {
            if self.lifecycle.is_stopping() || !handle.is_current(&here) {
                return Err(failure);
            }
            self.rt.sleep(END_BACKOFF).await;
        }
        let (mut left, mut backoff) = (whole.clone(), END_BACKOFF);
        loop {
            left = self.end_everywhere(left).await;
            if left.partitions.is_empty() && left.groups.is_empty() {
                break;
            }
            self.rt.sleep(backoff).await;
            backoff = (backoff * 2).min(END_BACKOFF_MAX);
            if self.lifecycle.is_stopping() || !handle.is_current(&here) {
                return Err(not_owner(None));
            }
        }
        handle.coordinator.borrow_mut().complete_transaction(self.times(), id, &whole);
        handle.persist_changes(&here).await
    }

    /// Sends the end request to all participating nodes concurrently. Returns the participants that
    /// remain.
    async fn end_everywhere(self: &Rc<Self>, ending: Ending) -> Ending {
        // The local catalog may be stale: catch up before treating an unknown topic as deleted.
        let is_unknown = |(part, id): (&Part, &u64)| {
            self.catalog.borrow().topic(&part.topic).is_none_or(|topic| topic.topic_id != *id)
        };
        if ending.partitions.iter().any(is_unknown) && self.catch_up().await.is_err() {
            return ending;
        }
        let mut left =
            Ending { partitions: BTreeMap::new(), groups: BTreeSet::new(), ..ending.clone() };
        let mut by_node: BTreeMap<NodeId, (BTreeSet<&Part>, Vec<String>)> = BTreeMap::new();
        {
            let (catalog, mut places) = (self.catalog.borrow(), Vec::new());
            for (part, topic_id) in &ending.partitions {
                // Skip deleted topics.
                let topic = catalog.topic(&part.topic).filter(|topic| topic.topic_id == *topic_id);
                let Some(at) =
                    topic.and_then(|topic| topic.partitions.get(part.partition as usize))
                else {
                    continue;
                };
                by_node.entry(self.leaders.leader_or_preferred(at)).or_default().0.insert(part);
                places.push(at);
            }
            let offsets = catalog.topic(OFFSETS).map(|topic| &topic.partitions);
            for group in &ending.groups {
                let at =
                    offsets.and_then(|all| all.get(partition_of(group, all.len() as u32) as usize));
                match at.map(|at| self.leaders.leader_or_preferred(at)) {
                    Some(node) => by_node.entry(node).or_default().1.push(group.clone()),
                    None => drop(left.groups.insert(group.clone())),
                }
                places.extend(at);
            }
            self.follow_leaders(places);
        }
        let one = async |node: NodeId, request: EndTransaction| {
            if node.0 == self.identity.node_id {
                return self.end_transaction_here(request).await;
            }
            match self.peers.call(node, Kind::EndTransaction, &request).await {
                Ok(left) => left,
                Err(failure) => {
                    tracing::debug!(
                        node = node.0,
                        failure = failure.message,
                        "failed to end transaction on peer, will retry"
                    );
                    EndTransactionReply { partitions: request.partitions, groups: request.groups }
                }
            }
        };
        let request = |(node, (parts, groups)): (NodeId, (BTreeSet<&Part>, Vec<String>))| {
            let (producer_id, epoch) =
                (ending.producer.0, u32::try_from(ending.producer.1).unwrap_or(0));
            let (number, commit, partitions) = (ending.number, ending.commit, to_wire(parts));
            let commit_ms = ending.commit_ms;
            one(
                node,
                EndTransaction {
                    producer_id,
                    epoch,
                    number,
                    commit,
                    partitions,
                    groups,
                    commit_ms,
                },
            )
        };
        for reply in join_all(by_node.into_iter().map(request).collect()).await {
            let still: BTreeSet<Part> = reply.partitions.iter().flat_map(from_wire).collect();
            left.partitions.extend(
                ending
                    .partitions
                    .iter()
                    .filter(|(part, _)| still.contains(part))
                    .map(|(part, id)| (part.clone(), *id)),
            );
            left.groups.extend(reply.groups);
        }
        left
    }

    /// Aborts a hanging transaction: one that is open in a partition led by this node and that no
    /// coordinator will end. `seen` is the producer state observed in the partition.
    ///
    /// A coordinator that has the transaction open or is ending it refuses, which preserves
    /// atomicity. Otherwise it reserves a transaction number that none of its markers uses; later
    /// transactions get higher ones. Nothing is aborted if the producer advances in the partition
    /// meanwhile.
    pub async fn abort_hanging(
        self: &Rc<Self>,
        part: &Part,
        producer_id: u64,
        seen: ProducerView,
    ) -> TxnResult<()> {
        let ended = u32::try_from(seen.ended).unwrap_or(0);
        let request = DisownTransaction {
            producer_id,
            topic: part.topic.to_string(),
            partition: part.partition,
            ended,
        };
        let number = match self.disown_transaction(&request).await? {
            Ok(number) => i32::try_from(number).unwrap_or(i32::MAX),
            Err(refusal) => return Ok(Err(refusal)),
        };
        let end = move |partition: Rc<Partition>, ()| async move {
            partition.abort_hanging(producer_id, seen, number).await
        };
        let ended = self.at_partitions([(&*part.topic, part.partition, ())], end).await.pop();
        let is_ended = ended.unwrap_or(Err(NodeError::NoLeader))?;
        tracing::info!(%part, producer_id, number, is_ended, "aborting hanging transaction");
        Ok(if is_ended { Ok(()) } else { Err(Refusal::Concurrent) })
    }

    /// Queries all coordinators: a transaction is hanging only if none of them claims it.
    async fn disown_transaction(self: &Rc<Self>, request: &DisownTransaction) -> TxnResult<u32> {
        self.catch_up().await?;
        let mut by_node: BTreeMap<NodeId, BTreeSet<u32>> = BTreeMap::new();
        for (n, at) in self
            .catalog
            .borrow()
            .topic(OFFSETS)
            .iter()
            .flat_map(|topic| topic.partitions.iter().enumerate())
        {
            self.follow_leaders([at]);
            by_node.entry(self.leaders.leader_or_preferred(at)).or_default().insert(n as u32);
        }
        let one = async |(node, requested): (NodeId, BTreeSet<u32>)| {
            let reply: DisownTransactionReply = if node.0 == self.identity.node_id {
                self.disown_transaction_here(request.clone()).await
            } else {
                self.peers.call(node, Kind::DisownTransaction, request).await?
            };
            Ok::<_, Failure>((requested, reply))
        };
        let mut number = request.ended + 1;
        for response in join_all(by_node.into_iter().map(one).collect()).await {
            let (mut missing, reply) = response?;
            match Refusal::try_from(reply.refusal) {
                Ok(Refusal::None) => number = number.max(reply.number),
                refusal => return Ok(Err(refusal.unwrap_or(Refusal::Invalid))),
            }
            missing.retain(|coordinator| !reply.coordinators.contains(coordinator));
            if let Some(coordinator) = missing.first() {
                let message = format!("the coordinator of {OFFSETS}-{coordinator} is unavailable");
                return Err(Failure::new(Code::Unavailable, message, "retry").retry_after(100));
            }
        }
        Ok(Ok(number))
    }

    /// Checks that no coordinator on this node claims the transaction, and reserves a number for
    /// its abort marker.
    pub async fn disown_transaction_here(
        self: &Rc<Self>,
        request: DisownTransaction,
    ) -> DisownTransactionReply {
        let route = self.route(OFFSETS);
        let places = route
            .iter()
            .flat_map(|route| route.partitions.iter().enumerate())
            .filter(|(_, place)| place.is_local);
        let one = |(n, core): (u32, CoreId)| {
            let request = request.clone();
            let requested =
                self.with_coordinator(n, core, move |core, handle, partition| async move {
                    let here = core.offsets(partition)?;
                    await_capacity(&core.rt, &here.log, CAPACITY_WAIT).await;
                    let DisownTransaction { producer_id, topic, partition, ended } = request;
                    let number = handle.coordinator.borrow_mut().reserve_abort_marker(
                        core.times(),
                        producer_id,
                        (&topic, partition),
                        ended,
                    );
                    handle.persist_changes(&here).await?;
                    Ok(number)
                });
            async move { (n, requested.await) }
        };
        let requested =
            join_all(places.map(|(n, place)| one((n as u32, place.core))).collect()).await;
        let mut reply = DisownTransactionReply::default();
        for (coordinator, response) in requested {
            match response {
                Ok(Ok(number)) => reply.number = reply.number.max(number.unwrap_or(0)),
                Ok(Err(refusal)) => reply.refusal = refusal.into(),
                Err(failure) => {
                    tracing::debug!(
                        coordinator,
                        failure = failure.message,
                        "failed to query a producer's transactions"
                    );
                    continue;
                }
            }
            reply.coordinators.push(coordinator);
        }
        reply
    }

    /// Aborts timed-out transactions and resumes those that are ending.
    pub(super) fn expire_transactions(self: &Rc<Self>, partition: u32, handle: &CoordinatorRef) {
        let ending = handle.coordinator.borrow_mut().expire_transactions(self.times());
        for id in ending {
            self.spawn_completion(partition, handle, &id);
        }
    }

    /// Describes a transactional id that this node coordinates.
    pub async fn described_transaction(
        self: &Rc<Self>,
        id: String,
    ) -> Result<Option<DescribedTransaction>, Failure> {
        let name = id.clone();
        self.with_group(&name, move |core, handle, partition| async move {
            let here = core.offsets(partition)?;
            handle.wait_applied(&here).await?;
            Ok(handle.coordinator.borrow().described_transaction(&id))
        })
        .await
    }

    /// Lists all transactional ids that this node coordinates.
    pub async fn transactions_here(
        self: &Rc<Self>,
    ) -> Result<Vec<(String, DescribedTransaction)>, Failure> {
        let mut every = Vec::new();
        for core in self.core_ids() {
            let here = self.at(core, |core| async move {
                let handles: Vec<CoordinatorRef> = core.coordinators.handles();
                handles
                    .iter()
                    .flat_map(|handle| handle.coordinator.borrow().all_transactions())
                    .collect::<Vec<_>>()
            });
            every.extend(here.await?);
        }
        Ok(every)
    }
}

/// The partitions of a topic, one by one.
fn from_wire(of: &TopicPartitions) -> impl Iterator<Item = Part> + use<> {
    let topic: Arc<str> = of.topic.as_str().into();
    of.partitions
        .clone()
        .into_iter()
        .map(move |partition| Part { topic: Arc::clone(&topic), partition })
}

/// Runs futures concurrently and returns their outputs in completion order.
async fn join_all<T>(futures: Vec<impl Future<Output = T>>) -> Vec<T> {
    let mut running: Vec<Pin<Box<_>>> = futures.into_iter().map(Box::pin).collect();
    let mut done = Vec::with_capacity(running.len());
    poll_fn(move |cx| {
        running.retain_mut(|one| match one.as_mut().poll(cx) {
            Poll::Ready(output) => {
                done.push(output);
                false
            }
            Poll::Pending => true,
        });
        if running.is_empty() { Poll::Ready(std::mem::take(&mut done)) } else { Poll::Pending }
    })
    .await
}
