//! Commits transactions, and completes those whose routers have failed.
//! [`millpond_shard::transaction`] describes the steps.

use super::{
    Transactions,
    start::{RecoveryToken, unknown},
};
use crate::{
    concurrent::try_join_all,
    error::{DocumentError, Result},
    messages::Control,
    op::Caller,
    retry::Retries,
    router::Router,
    transaction::{Effects, Phase, Transaction},
};
use futures_lite::future::zip;
use millpond_metadata::catalog::regions::Mode;
use millpond_query::{Code, Error};
use millpond_runtime::{GroupId, NodeId, Rt, SchedulingClass, rt::timeout};
use millpond_shard::{
    CommitTime, ShardId, TransactionId,
    call::{ForTransaction, Publish},
    transaction::{
        Command, Decision, Events, Manifest, Outputs, Overdue, Publisher, Status, decide,
        no_such_transaction,
    },
};
use std::{rc::Rc, sync::Arc, time::Duration};
use tokio::sync::oneshot;

/// How long a shard certainly remembers a commit: the shortest history of its log.
const REMEMBERED_MS: i64 = 10 * 60_000;
/// Interval at which a repeated commit looks whether the first has finished.
const COMMIT_POLL: Duration = Duration::from_millis(5);
/// How long a shard waits for a router to confirm that a transaction is still open.
const ROUTER_WITHIN: Duration = Duration::from_secs(1);
/// How long a response waits for [`Effects::awaits_changes`].
const CHANGES_WAIT: Duration = Duration::from_secs(5);

impl Transactions<'_> {
    /// Commits a transaction, and returns its commit time. It can be repeated, on any node.
    ///
    /// # Errors
    /// [`DocumentError::Failed`] if it was aborted. After any other error the outcome is unknown.
    pub async fn commit_transaction(
        self,
        id: TransactionId,
        token: Option<RecoveryToken>,
    ) -> Result<CommitTime> {
        let Some(transaction) = self.router.find_transaction(id)? else {
            return self.recover_outcome(id, token).await;
        };
        let exists = |effects: &Effects| self.check_recipients(effects);
        let begun = transaction.begin_commit(exists).inspect_err(|why| {
            self.router.abort(&transaction, why.clone());
        });
        if let Some(effects) = begun? {
            let (decided, decision) = oneshot::channel();
            // The commit goes on if the client leaves.
            let commit = Rc::clone(self.router).commit(Arc::clone(&transaction), effects, decided);
            self.router.rt.spawn("commit a transaction", SchedulingClass::Serve, commit);
            return self.until_deadline(async { decision.await.map_err(|_| in_doubt())? }).await;
        }
        self.until_deadline(self.repeat_commit(&transaction)).await
    }

    /// Fails if a collection or a topic that a transaction has written to no longer exists.
    fn check_recipients(self, effects: &Effects) -> Result<(), Error> {
        if effects.participants.iter().any(|shard| self.shard_of(*shard).is_none()) {
            return Err(no_such_transaction("one of its collections was dropped"));
        }
        let catalog = self.router.catalog.borrow();
        if effects.events.keys().any(|(topic_id, _)| catalog.topic_by_id(*topic_id).is_none()) {
            return Err(no_such_transaction("one of its topics was deleted"));
        }
        let is_watched = |shard: &GroupId| self.router.home_mode_of(*shard).is_some();
        if self.router.event_modes(effects).next().is_some()
            && effects.carrier.is_none()
            && !effects.participants.iter().any(is_watched)
        {
            return Err(no_such_transaction("the replication of one of its topics has begun"));
        }
        Ok(())
    }

    async fn repeat_commit(self, transaction: &Transaction) -> Result<CommitTime> {
        loop {
            match transaction.phase() {
                Phase::Open | Phase::Committing => self.router.rt.sleep(COMMIT_POLL).await,
                Phase::Committed(time) => return self.check_kept(transaction.tenure, time).await,
                Phase::Aborted(why) => return Err(why.into()),
                Phase::InDoubt => {
                    let token = self.router.token_of(transaction);
                    return self.recover_outcome(transaction.id, token).await;
                }
            }
        }
    }

    /// Finds out from its shards whether a transaction has committed. An open one is aborted.
    pub(super) async fn recover_outcome(
        self,
        id: TransactionId,
        token: Option<RecoveryToken>,
    ) -> Result<CommitTime> {
        let RecoveryToken { shard, began, region } = token.ok_or_else(unknown)?;
        let me = self.router.catalog.borrow().regions().me();
        if region.zip(me).is_some_and(|((region, _), me)| region != me) {
            return Err(forgotten("the transaction ran in another region").into());
        }
        let status = self.command(shard, id, Command::Query).await?;
        let decision = match status {
            Status::Prepared(_, manifest) => self.query(id, &manifest.participants).await?,
            status => decide([status]),
        };
        match decision {
            Decision::Resolve(time, _) | Decision::Committed(time) => {
                self.check_kept(region.map_or(0, |(_, tenure)| tenure), time).await
            }
            Decision::Aborted(_) if self.cluster().cluster_ms() - began.ms() > REMEMBERED_MS => {
                Err(forgotten("the transaction began more than ten minutes ago").into())
            }
            Decision::Aborted(why) => Err(why.into()),
        }
    }

    /// Returns the time of an earlier commit, unless a failover may have left it behind, or may
    /// still do so in quorum mode.
    async fn check_kept(self, tenure: u32, time: CommitTime) -> Result<CommitTime> {
        if self.router.catalog.borrow().tenure() != tenure {
            let why = "the region has failed over; the transaction is either in the data or in \
                       config.conflicts";
            return Err(forgotten(why).into());
        } else if self.router.catalog.borrow().doubts_commits() {
            self.cluster()
                .await_majority(tenure)
                .await
                .map_err(|it| unknown_outcome(&it.into()))?;
        }
        Ok(time)
    }

    /// Decides a transaction that a shard has prepared.
    async fn query(self, id: TransactionId, participants: &[GroupId]) -> Result<Decision> {
        let queries = participants.iter().map(|shard| self.command(*shard, id, Command::Query));
        Ok(decide(try_join_all(&self.router.rt, queries).await?))
    }

    /// Commits a transaction with one sync if its partitions share an unreplicated journal. Returns
    /// the commit time, or `None` if the transaction must be prepared.
    async fn commit_locally(
        self,
        id: TransactionId,
        after: CommitTime,
        manifest: &Manifest,
    ) -> Result<Option<CommitTime>> {
        if manifest.has_one_part() || !self.shares_journal(manifest) {
            return Ok(None);
        }
        let commit = Command::CommitLocally(after, manifest.clone());
        Ok(match self.command(manifest.participants[0], id, commit).await? {
            Status::Committed(time) => Some(time),
            _ => None,
        })
    }

    /// Whether all that a transaction changes is unreplicated, and in one log directory.
    fn shares_journal(self, Manifest { participants, outputs }: &Manifest) -> bool {
        let catalog = self.router.catalog.borrow();
        let shards = participants.iter().map(|group| catalog.partition_of(*group));
        let topic_of = |it: &Events| catalog.topic_by_id(it.topic_id).zip(Some(it.partition));
        let mut log_dirs = shards.chain(outputs.events.iter().map(topic_of)).map(|found| {
            let (topic, number) = found?;
            let partition = topic.partitions.get(number as usize)?;
            // Only the ordinary append checks that this region is still the home of a topic.
            let is_direct = topic.collection.is_some() || catalog.home_mode_of(topic).is_none();
            (is_direct && partition.replicas.is_none()).then_some(partition.log_dir)
        });
        let first = log_dirs.next().flatten();
        outputs.offsets.is_empty() && first.is_some() && log_dirs.all(|other| other == first)
    }

    /// Prepares a transaction at all participants. Only the first receives the outputs.
    async fn prepare(
        self,
        id: TransactionId,
        after: CommitTime,
        Manifest { participants, mut outputs }: Manifest,
    ) -> Result<Decision> {
        let prepare = |shard: &GroupId| {
            let (participants, outputs) = (participants.clone(), std::mem::take(&mut outputs));
            self.command(*shard, id, Command::Prepare(after, Manifest { participants, outputs }))
        };
        Ok(decide(try_join_all(&self.router.rt, participants.iter().map(prepare)).await?))
    }

    /// Carries out a decision at all participants, topics and groups.
    async fn complete(
        self,
        id: TransactionId,
        shards: &[GroupId],
        decision: &Decision,
    ) -> Result<()> {
        if let Decision::Resolve(time, Outputs { events, offsets }) = decision {
            let rt = &self.router.rt;
            let resolves = shards.iter().map(|it| self.command(*it, id, Command::Resolve(*time)));
            let appends = events.iter().map(|events| self.publish(events, *time));
            let advances = offsets.iter().map(|it| {
                let here =
                    async move || self.advance_offset(it.clone(), *time).await.map(|()| true);
                self.at_coordinator(
                    &it.group,
                    Control::AdvanceOffset(it.clone(), Some(*time)),
                    here,
                )
            });
            let outputs = zip(try_join_all(rt, appends), try_join_all(rt, advances));
            let (resolved, (published, advanced)) = zip(try_join_all(rt, resolves), outputs).await;
            resolved.and(published).and(advanced)?;
        }
        self.end_at(id, shards).await
    }

    /// Makes shards forget a transaction.
    pub(super) async fn end_at(self, id: TransactionId, shards: &[GroupId]) -> Result<()> {
        let ends = shards.iter().map(|shard| self.command(*shard, id, Command::End));
        try_join_all(&self.router.rt, ends).await.map(drop)
    }

    /// Appends events, unless their topic was deleted.
    async fn publish(self, events: &Events, time: CommitTime) -> Result<()> {
        let partition = ShardId { topic_id: events.topic_id, number: events.partition };
        let (batch, mut retries) = (events.batch(time), Retries::default());
        while let Some(published) = self.cluster().publish_at_home(partition, batch.clone()).await {
            let Err(why) = published else { return Ok(()) };
            retries
                .pause(self.router, DocumentError::Unavailable { why, maybe_applied: true })
                .await?;
        }
        let append = Publish(batch);
        if self.shards().at_shard(partition, &append).await?.is_none() {
            self.metadata().catch_up().await?;
            if self.shards().at_shard(partition, &append).await?.is_none() {
                let (topic_id, count) = (events.topic_id, events.records.len());
                tracing::warn!(topic_id, count, "discarding committed events of a deleted topic");
            }
        }
        Ok(())
    }

    /// Executes a command at a shard, whatever its name is.
    ///
    /// A purge waits until the shard has no transactions. So a purged shard has either never prepared
    /// this one, or has ended it after all participants had resolved it. Nothing is left to resolve in
    /// both cases, but the client cannot learn which it was.
    pub(crate) async fn command(
        self,
        group: GroupId,
        id: TransactionId,
        command: Command,
    ) -> Result<Status> {
        let operation = ForTransaction(id, command);
        loop {
            if self.shard_of(group).is_none() {
                self.metadata().catch_up().await?;
            }
            let Some(shard) = self.shard_of(group) else {
                return Ok(Status::Aborted(forgotten(
                    "a collection of the transaction was dropped",
                )));
            };
            if let Some(status) = self.shards().at_shard(shard, &operation).await? {
                return Ok(status);
            }
        }
    }

    fn shard_of(self, group: GroupId) -> Option<ShardId> {
        let catalog = self.router.catalog.borrow();
        let (topic, shard) = catalog.shard_of(group)?;
        Some(ShardId { topic_id: topic.topic_id, number: shard.number })
    }

    /// Aborts an open transaction at a shard, unless its router confirms that it is in use.
    async fn check_router(self, group: GroupId, id: TransactionId, router: NodeId) -> Result<()> {
        let is_alive = self
            .calls()
            .at_node(router, Control::IsAlive(id), async { Ok(self.is_transaction_alive(id)) });
        if timeout(&self.router.rt, ROUTER_WITHIN, is_alive).await != Ok(Ok(true)) {
            self.command(group, id, Command::Query).await?;
        }
        Ok(())
    }

    async fn recover(self, group: GroupId, id: TransactionId, overdue: Overdue) -> Result<()> {
        match overdue {
            Overdue::Open(router) => self.check_router(group, id, router).await,
            Overdue::Prepared(participants) => {
                let decision = self.query(id, &participants).await?;
                self.complete(id, &participants, &decision).await?;
                self.cluster().count_recovered_transaction();
                Ok(())
            }
        }
    }
}

fn in_doubt() -> DocumentError {
    DocumentError::Unavailable { why: "the server is stopping".into(), maybe_applied: true }
}

fn forgotten(why: &str) -> Error {
    Error::new(Code::INCOMPLETE_TRANSACTION_HISTORY, format!("the outcome is unknown: {why}"))
}

impl Router {
    /// The task that commits a transaction. In quorum mode, it waits for the other regions.
    async fn commit(
        self: Rc<Self>,
        transaction: Arc<Transaction>,
        effects: Effects,
        decided: oneshot::Sender<Result<CommitTime>>,
    ) {
        let modes = effects.participants.iter().filter_map(|shard| self.home_mode_of(*shard));
        let modes =
            Vec::from_iter(modes.chain(self.event_modes(&effects)).filter(|_| !effects.is_replay));
        let is_watched = !modes.is_empty()
            || effects.carrier.is_some() && self.catalog.borrow().regions().me().is_some();
        let mut decided = Some(decided);
        let mut report = |outcome: Result<CommitTime>| {
            transaction.set_phase(match &outcome {
                Ok(time) => Phase::Committed(*time),
                Err(DocumentError::Failed(why)) => Phase::Aborted(why.clone()),
                Err(_) => Phase::InDoubt,
            });
            // The client may have left.
            decided.take().map(|decided| decided.send(outcome));
        };
        let admission = self.commits.admit(&self.rt, is_watched).await;
        let (needs_majority, mut local) = (modes.contains(&Mode::Quorum), None);
        let note = |outcome: Result<CommitTime>| match outcome {
            Ok(time) if needs_majority => local = Some(time),
            outcome => report(outcome),
        };
        self.commit_here(transaction.id, effects, note).await;
        drop(admission);
        if let Some(time) = local {
            let confirmed = self.cluster().await_majority(transaction.tenure).await;
            report(confirmed.map(|()| time).map_err(|failure| unknown_outcome(&failure.into())));
        }
    }

    /// Commits a transaction in this region. Calls `report` as soon as the outcome is durable.
    async fn commit_here(
        self: &Rc<Self>,
        id: TransactionId,
        effects: Effects,
        report: impl FnOnce(Result<CommitTime>),
    ) {
        let caller = Caller::default();
        let (documents, after) = (Transactions::new(self, &caller), effects.view.time);
        let publisher = (!effects.events.is_empty()).then(|| self.take_publisher());
        let awaits_changes = effects.awaits_changes;
        // After a failover, only the record of its preparation shows all that it has written to.
        let has_home = |shard: &GroupId| self.home_mode_of(*shard).is_some();
        let must_prepare = !effects.is_replay && effects.participants.iter().any(has_home);
        let (manifest, _memory) = self.manifest_of(id, effects, publisher);
        let (shards, has_one_part) = (manifest.participants.clone(), manifest.has_one_part());
        if shards.is_empty() {
            return report(Ok(after));
        }
        let local = if must_prepare {
            Ok(None)
        } else {
            documents.commit_locally(id, after, &manifest).await
        };
        match local {
            Ok(None) => {}
            Ok(Some(time)) => {
                self.cluster().observe_cluster_time(time);
                self.publishers.borrow_mut().extend(publisher);
                return report(Ok(time));
            }
            Err(error) => return report(Err(unknown_outcome(&error))),
        }
        let decision = match documents.prepare(id, after, manifest).await {
            Ok(decision) => decision,
            Err(error) => return report(Err(unknown_outcome(&error))),
        };
        let time = match &decision {
            Decision::Resolve(time, _) | Decision::Committed(time) => *time,
            Decision::Aborted(why) => {
                self.release_in_background(id, shards);
                return report(Err(why.clone().into()));
            }
        };
        self.cluster().observe_cluster_time(time);
        let is_complete = matches!(decision, Decision::Committed(_)) && has_one_part;
        let respond = async {
            if awaits_changes && !is_complete {
                let ids = shards.iter().filter_map(|group| documents.shard_of(*group));
                // That also moves the clock past them. The transaction has committed in any case.
                let _ =
                    timeout(&self.rt, CHANGES_WAIT, Box::pin(documents.shards().common_time(ids)))
                        .await;
            }
            report(Ok(time));
        };
        let complete =
            async { !is_complete && documents.complete(id, &shards, &decision).await.is_ok() };
        // After a failure the shards complete the transaction, which may still need its publisher.
        if zip(respond, complete).await.1 {
            self.publishers.borrow_mut().extend(publisher.and_then(Publisher::next));
        }
    }

    /// Returns the mode of a shard's collection, if that has a home.
    pub(super) fn home_mode_of(&self, shard: GroupId) -> Option<Mode> {
        let catalog = self.catalog.borrow();
        catalog.regions().me()?;
        catalog.home_mode_of(catalog.partition_of(shard)?.0)
    }

    /// Returns the modes of those topics of a transaction's events that have a home.
    fn event_modes(&self, effects: &Effects) -> impl Iterator<Item = Mode> {
        effects.events.keys().filter_map(|(topic_id, _)| {
            let catalog = self.catalog.borrow();
            catalog.home_mode_of(catalog.topic_by_id(*topic_id)?)
        })
    }

    fn take_publisher(&self) -> Publisher {
        self.publishers.borrow_mut().pop().unwrap_or_else(|| Publisher::new(self.rt.rand()))
    }

    /// Chooses the participants of a commit, and releases the transaction's other shards.
    fn manifest_of(
        self: &Rc<Self>,
        id: TransactionId,
        effects: Effects,
        publisher: Option<Publisher>,
    ) -> (Manifest, impl Sized + use<>) {
        let has_home = self.event_modes(&effects).next().is_some();
        let Effects { mut participants, mut unconfirmed, carrier, events, offsets, memory, .. } =
            effects;
        // The first has the outputs, and must be one that the cuts of a region watch.
        match participants.iter().position(|shard| self.home_mode_of(*shard).is_some()) {
            Some(watched) => participants.swap(0, watched),
            None if has_home || participants.is_empty() => drop(participants.splice(..0, carrier)),
            None => {}
        }
        unconfirmed.extend(carrier);
        unconfirmed.retain(|shard| !participants.contains(shard));
        self.release_in_background(id, unconfirmed);
        let events = events.into_iter().filter_map(|((topic_id, partition), outbox)| {
            Some(Events { topic_id, partition, publisher: publisher?, records: outbox.records })
        });
        (Manifest { participants, outputs: Outputs { events: events.collect(), offsets } }, memory)
    }

    /// Spawns a task for each overdue transaction of a shard that has none.
    pub fn recover_overdue(self: &Rc<Self>, group: GroupId, all: Vec<(TransactionId, Overdue)>) {
        for (id, overdue) in all {
            if !self.recovering.borrow_mut().insert((group, id)) {
                continue;
            }
            let router = Rc::clone(self);
            self.rt.spawn("recover a transaction", SchedulingClass::Serve, async move {
                let caller = Caller::default();
                if let Err(error) = Transactions::new(&router, &caller).recover(group, id, overdue).await {
                    tracing::warn!(group = group.0, %error, "failed to complete a transaction, will retry");
                }
                router.recovering.borrow_mut().remove(&(group, id));
            });
        }
    }
}

/// Converts the failure of a step of a commit, after which the shards may still complete it.
fn unknown_outcome(error: &DocumentError) -> DocumentError {
    DocumentError::Unavailable { why: error.to_string(), maybe_applied: true }
}
