//! Processes the partitions that a core leads, one transaction for each batch of records.
//!
//! The transaction first advances the stored offset from the one at which the batch began. So if two
//! workers process a partition, as after an election, only one of them commits each batch.
//!
//! A batch that fails for its contents is halved until it has one record. That is quarantined.
//! This includes a record that needs too much memory, unless other queries have taken most of that.

use crate::{
    Projections,
    definition::{Definition, Source, Start},
    input::{Fetched, Inputs},
    version::{Feed, Progress, Version, progress_namespace},
};
use millpond_bson::{Document, Value, doc, json, key, value};
use millpond_node::{Core, meta::Change, ordered};
use millpond_partition::{NodeError, OffsetTarget, Partition};
use millpond_query::{Code, Error};
use millpond_resources::{Activity, bytes_of};
use millpond_router::{Caller, DocumentError, Documents, Recipient, Result};
use millpond_runtime::{
    Offset, Rt, SchedulingClass,
    rt::{timeout, to_next},
};
use millpond_shard::{
    Action, CommitTime, Image, Modify, Outcome, ReadConcern, SessionId, ShardId, Statement,
    TransactionId, Write,
    time::FUTURE_MS_MAX,
    transaction::{Event, no_such_transaction},
};
use millpond_wire::messages::{CreateTopic, Kind, TopicReply};
use std::{cell::RefCell, collections::BTreeSet, rc::Rc, sync::Arc, time::Duration};
use tokio::sync::{Notify, Semaphore};

/// Interval at which a core looks for new work, and a worker whether its work has ended.
const POLL: Duration = Duration::from_millis(500);
const CONFLICT_PAUSE: Duration = Duration::from_millis(10);
/// The batches that a core processes at a time.
const TURNS: usize = 4;
/// Limits of a batch: the bytes that are read, the records, and the size of its results.
const READ_BYTES: usize = 256 << 10;
const RECORDS_MAX: usize = 2_000;
const RESULT_BYTES_MAX: usize = 8 << 20;
/// Errors that do not depend on the records, and may pass.
const TRANSIENT: [Code; 14] = [
    Code::INTERNAL_ERROR,
    Code::ILLEGAL_OPERATION,
    Code::NAMESPACE_NOT_FOUND,
    Code::INVALID_OPTIONS,
    Code::WRITE_CONFLICT,
    Code::EXCEEDED_MEMORY_LIMIT,
    Code::QUERY_PLAN_KILLED,
    Code::SNAPSHOT_TOO_OLD,
    Code::NO_SUCH_TRANSACTION,
    Code::TRANSACTION_TOO_OLD,
    Code::INCOMPLETE_TRANSACTION_HISTORY,
    Code::TOO_MANY_LOGICAL_SESSIONS,
    Code::OUT_OF_DISK_SPACE,
    Code::DATA_CORRUPTION_DETECTED,
];

/// What the workers of a core share.
struct Workers {
    /// The feeds that have a worker, each with the topic id of its version.
    running: RefCell<BTreeSet<(u64, Feed)>>,
    turns: Semaphore,
}

/// Starts the task that gives each partition which this core leads a worker for each projection.
pub fn start(core: &Rc<Core>) {
    let (rt, weak) = (core.rt.clone(), Rc::downgrade(core));
    let workers = Rc::new(Workers { running: RefCell::default(), turns: Semaphore::new(TURNS) });
    core.rt.spawn("find projections", SchedulingClass::Background, async move {
        let (mut known, mut versions) = (None, Vec::new());
        loop {
            rt.sleep(to_next(&rt, POLL)).await;
            let Some(core) = weak.upgrade().filter(|it| !it.lifecycle.is_stopping()) else {
                return;
            };
            if known.replace(core.catalog.version()) != Some(core.catalog.version()) {
                let catalog = core.catalog.borrow();
                let topics = catalog.topics().filter(|topic| topic.restored_by == 0);
                versions = topics.filter_map(Version::of_topic).map(Arc::new).collect();
            }
            for version in versions.iter().filter(|version| !version.controls.is_paused) {
                start_workers(&core, &workers, version);
                rt.yield_if_needed().await;
            }
        }
    });
}

fn start_workers(core: &Rc<Core>, workers: &Rc<Workers>, version: &Arc<Version>) {
    if !version.runs_here(&core.catalog.borrow()) {
        return;
    }
    for feed in version.feeds(&core.catalog.borrow()) {
        let shard = ShardId { topic_id: feed.topic_id, number: feed.partition };
        let led = core.router.group_of(shard).and_then(|group| core.partition(group));
        let Some(partition) = led.filter(|partition| partition.serves().is_ok()) else {
            continue;
        };
        if workers.running.borrow_mut().insert((version.target.topic_id, feed)) {
            let (core, workers, version) =
                (Rc::clone(core), Rc::clone(workers), Arc::clone(version));
            let (caller, records_max) =
                (Caller { user: "projections".into(), ..<_>::default() }, RECORDS_MAX);
            let session = SessionId {
                uuid: core.documents(&caller).new_uuid(),
                user: SessionId::PROJECTIONS,
            };
            let id = TransactionId { session, number: 0 };
            let worker = Worker {
                core,
                workers,
                caller,
                version,
                feed,
                partition,
                id,
                records_max,
                refusal: None,
            };
            worker.core.rt.clone().spawn(
                "run a projection",
                SchedulingClass::Background,
                worker.run(),
            );
        }
    }
}

/// The processing of one feed.
struct Worker {
    core: Rc<Core>,
    workers: Rc<Workers>,
    caller: Caller,
    version: Arc<Version>,
    feed: Feed,
    partition: Rc<Partition>,
    /// The last transaction.
    id: TransactionId,
    /// The records of the next batch, at most.
    records_max: usize,
    /// The offset of a record that has failed by itself, and its error.
    refusal: Option<(Offset, String)>,
}

impl Worker {
    async fn run(mut self) {
        let (mut known, log) = (None, self.log());
        while self.partition.serves().is_ok()
            && self.version.runs_here(&self.core.catalog.borrow())
            && self.log() == log
            && self.version.is_current(&self.core.catalog.borrow())
            && self.core.catalog.borrow().topic_by_id(self.feed.topic_id).is_some()
            && !self.core.lifecycle.is_stopping()
        {
            match Box::pin(self.step(known.take())).await {
                Ok(progress) => known = Some(progress),
                Err(DocumentError::Failed(error)) if error.code == Code::WRITE_CONFLICT => {
                    self.core.rt.sleep(CONFLICT_PAUSE).await;
                }
                Err(error) => self.report(&error).await,
            }
        }
        self.workers.running.borrow_mut().remove(&(self.version.target.topic_id, self.feed));
    }

    /// Returns the [`Progress::log`] of the feed. Each home of a collection has other offsets.
    fn log(&self) -> u64 {
        let catalog = self.core.catalog.borrow();
        let source = catalog.topic_by_id(self.feed.topic_id).filter(|_| !self.feed.is_retry);
        let stream = source.and_then(|it| catalog.stream_of(it)).filter(|it| it.author().is_some());
        stream.map_or(0, |it| {
            it.id ^ u64::from(it.definition.collection.as_ref().map_or(0, |_| it.opening.epoch))
        })
    }

    fn projections(&self) -> Projections<'_> {
        Projections::new(&self.core, &self.caller)
    }

    fn documents(&self) -> Documents<'_> {
        self.core.documents(&self.caller)
    }

    /// Processes one batch, or waits a while for one. Returns the progress afterwards.
    async fn step(&mut self, known: Option<Progress>) -> Result<Progress> {
        let before = match known {
            Some(progress) => progress,
            None => self.load_progress().await?,
        };
        let (grown, controls) = (Rc::new(Notify::new()), self.version.controls);
        self.partition.wait_on(&grown);
        let state = self.partition.state().map_err(unavailable)?;
        let limit = Offset(if self.feed.is_retry { controls.retry_end } else { u64::MAX });
        if before.next >= state.stable_offset.min(limit) {
            // Timing out is the usual outcome.
            let _ = timeout(&self.core.rt, POLL, grown.notified()).await;
            return Ok(before);
        }
        let workers = Rc::clone(&self.workers);
        let _turn = workers.turns.acquire().await;
        let mut inputs = self.read(&before, limit).await?;
        // The marker of a producer's transaction may follow what was read.
        self.pass(inputs.commit_ms.max(self.partition.marker_ms.get())).await;
        if before.next < before.repeated_end && self.refusal.is_none() {
            Box::pin(self.refresh(&mut inputs)).await?;
        }
        let count = inputs.count;
        let had_memory = self.has_memory();
        let results = self.evaluate(&mut inputs).await;
        let is_costly =
            results.as_ref().is_err_and(lacks_memory) && had_memory && self.has_memory();
        let since_ms = self.core.record_ms() - before.updated_ms;
        let after = Progress {
            rate: count as u64 * 1000 / since_ms.clamp(1, 1000) as u64,
            updated_ms: self.core.record_ms(),
            error: None,
            ..inputs.progress
        };
        let committed = match results {
            Ok(statements) => self.commit(&before, &after, statements, inputs.quarantined).await,
            Err(error) => Err(error),
        };
        match committed {
            Ok(()) => self.records_max = RECORDS_MAX.min(2 * self.records_max),
            Err(DocumentError::Failed(error))
                if (is_costly || !TRANSIENT.contains(&error.code)) && count > 0 =>
            {
                self.narrow(before.next, count, error)?;
                return Ok(before);
            }
            Err(error) => {
                // A smaller batch needs less memory, and holds its locks more briefly.
                self.records_max = (count / 2).max(1);
                return Err(error);
            }
        }
        Ok(after)
    }

    /// Brings the clock to the commit time of the records that were read, which another clock may
    /// have given. Otherwise a restore could have their results without them.
    async fn pass(&self, commit_ms: i64) {
        let time = CommitTime::from_ms(commit_ms);
        self.core.observe_cluster_time(time);
        // A time that is further ahead comes from a wrong clock.
        if let ahead_ms @ 1..=FUTURE_MS_MAX = time.ms() - self.core.cluster_time().ms() {
            self.core.rt.sleep(Duration::from_millis(ahead_ms as u64)).await;
            self.core.observe_cluster_time(time);
        }
    }

    /// Whether most of the core's memory for queries is free.
    fn has_memory(&self) -> bool {
        let memory = &self.core.router.query_memory;
        !memory.is_large_part(memory.used())
    }

    /// Makes the next batch smaller after `count` records from `from` have failed, or else marks the
    /// one record for quarantine. Fails if even that has failed.
    fn narrow(&mut self, from: Offset, count: usize, error: Error) -> Result<()> {
        self.records_max = (count / 2).max(1);
        if count == 1
            && self.refusal.replace((from, error.message.clone())).is_some_and(|it| it.0 == from)
        {
            return Err(error.into());
        }
        Ok(())
    }

    /// Returns the stored progress, after storing that of the start if there is none.
    async fn load_progress(&self) -> Result<Progress> {
        let (documents, id) = (self.documents(), self.version.progress_id(self.feed));
        loop {
            if let Some(stored) = self.projections().read_progress(doc! {"_id": &id}).await?.pop() {
                return self.adopt(Progress::of(&stored)).await;
            }
            let state = self.partition.state().map_err(unavailable)?;
            let next = match self.version.definition.start {
                _ if self.feed.is_retry => Offset(0),
                Start::Offset(offset) => Offset(offset),
                Start::Time(ms) => {
                    let found = self.partition.offset_for(OffsetTarget::Time(ms), true, None);
                    let found = found.await.map_err(unavailable)?;
                    ordered::refine(&self.core, &self.partition, found, ms)
                        .await
                        .map_err(unavailable)?
                        .offset
                }
            };
            let (next, first_end) = (next.max(state.start_offset), state.stable_offset);
            let first = Progress { next, first_end, log: self.log(), ..Progress::default() };
            let statements = vec![Statement::Insert(first.to_document(&id))];
            let write = Write { statements, ..Write::default() };
            let written = documents.writes().write(&progress_namespace(), write, true).await?;
            match checked(written.outcomes) {
                Err(DocumentError::Failed(error)) if error.code == Code::DUPLICATE_KEY => {}
                result => drop(result?),
            }
        }
    }

    /// Returns the progress in the log of this region, given one that another may have stored.
    async fn adopt(&self, stored: Progress) -> Result<Progress> {
        let mut progress = Progress { log: self.log(), ..stored.clone() };
        if stored.log == progress.log {
            return Ok(stored);
        }
        let is_first_home = self.partition.regional.role().is_some_and(|role| role.epoch <= 1);
        match self.version.definition.source {
            _ if stored.log == 0 && is_first_home => {}
            Source::Collection(_) => {
                let state = self.partition.state().map_err(unavailable)?;
                (progress.next, progress.first_end) = (state.start_offset, state.stable_offset);
                progress.repeated_end = state.stable_offset;
            }
            Source::Topic(_) if stored.log == 0 || progress.log == 0 => {}
            Source::Topic(_) => {
                return Err(DocumentError::failed(
                    Code::NAMESPACE_NOT_FOUND,
                    "its source was deleted",
                ));
            }
        }
        let id = self.version.progress_id(self.feed);
        let filter = doc! {"_id": &id, "next": stored.next.0 as i64};
        self.projections().update_progress(filter, progress.to_document(&id)).await?;
        Ok(progress)
    }

    /// Replaces the changes of a collection with the current states of their documents. The result
    /// of an old change must not replace a later one.
    async fn refresh(&self, inputs: &mut Inputs) -> Result<()> {
        let Source::Collection(namespace) = &self.version.definition.source else { return Ok(()) };
        let filter = doc! {"_id": {"$in": Vec::from_iter(inputs.changed.values().cloned())}};
        inputs.documents = self.documents().queries().read_stored(namespace, filter).await?;
        Ok(())
    }

    /// Reads and decodes the next records.
    async fn read(&self, before: &Progress, end: Offset) -> Result<Inputs> {
        let (partition, mut progress) = (&self.partition, before.clone());
        progress.first_end = before.first_end.max(Offset(self.version.controls.restored_end));
        progress.next = before.next.max(partition.state().map_err(unavailable)?.start_offset);
        progress.missed += progress.next.0 - before.next.0;
        let read = match self.version.definition.source {
            Source::Collection(_) if !self.feed.is_retry => {
                ordered::read(&self.core, partition, progress.next, READ_BYTES, false).await
            }
            _ => partition.read(progress.next, READ_BYTES, false, true).await,
        };
        let read = read.map_err(unavailable)?;
        let refusal = self.refusal.clone().filter(|(offset, _)| *offset == before.next);
        let fetched = Fetched {
            aborted: partition.log.aborted(partition.group, progress.next, read.next),
            read,
            partition: self.feed.partition,
            is_retry: self.feed.is_retry,
            records_max: if refusal.is_some() { 1 } else { self.records_max },
            end,
            refusal: refusal.map(|(_, why)| why),
        };
        let version = Arc::clone(&self.version);
        let decode = move || fetched.decode(&version.definition, progress);
        Ok(self.core.evaluator().on_pool(decode).await?)
    }

    /// Runs the stages on the inputs. Returns the writes, in the order in which all workers lock.
    async fn evaluate(&self, inputs: &mut Inputs) -> Result<Vec<Statement>> {
        let (documents, definition) = (self.documents(), &self.version.definition);
        let (database, list) =
            (self.version.name.database(), std::mem::take(&mut inputs.documents));
        let query = documents
            .queries()
            .aggregate_list(database, definition.stages.view(), list.into())
            .await?;
        let (mut writes, mut memory, mut bytes) = (Vec::new(), documents.charge(), 0);
        let mut without_result = inputs.changed.clone();
        let add = async |result: &Document| {
            bytes += bytes_of(result);
            if bytes > RESULT_BYTES_MAX.max(bytes_of(result)) {
                return Err(DocumentError::failed(
                    Code::TRANSACTION_TOO_LARGE,
                    "the results are too large",
                ));
            }
            memory.resize(bytes, Activity::Running)?;
            let id = result.get("_id").ok_or_else(|| Error::bad_value("the result has no _id"))?;
            let key = key::encode(id);
            if matches!(definition.source, Source::Collection(_))
                && !inputs.changed.contains_key(&key)
            {
                return Err(Error::bad_value("the result must keep the _id of its document").into());
            }
            without_result.remove(&key);
            writes.push((key, write_of(definition, id.to_value(), Some(result))));
            Ok(())
        };
        documents.queries().for_each(query, add).await?;
        writes.extend(
            without_result.into_iter().map(|(key, id)| (key, write_of(definition, id, None))),
        );
        writes.sort_by(|a, b| a.0.cmp(&b.0));
        Ok(writes.into_iter().map(|(_, statement)| statement).collect())
    }

    /// Commits the progress, the results and the events of a batch together.
    async fn commit(
        &mut self,
        before: &Progress,
        after: &Progress,
        statements: Vec<Statement>,
        quarantined: Vec<Event>,
    ) -> Result<()> {
        self.id.number += 1;
        let (outside, version) = (self.documents(), &self.version);
        if !quarantined.is_empty() {
            Projections::new(&self.core, &self.caller).create_quarantine(version).await?;
            let is_replicated =
                |name: &str| self.core.route(name).is_some_and(|it| it.stream.is_some());
            if is_replicated(&version.namespace().topic()) && !is_replicated(&version.quarantine())
            {
                return Err(
                    no_such_transaction("the regions are agreeing on its quarantine").into()
                );
            }
        }
        let step = outside.transactions().start_transaction(self.id, ReadConcern::Committed)?;
        let caller = step.caller(&self.caller);
        let (documents, id) = (self.core.documents(&caller), version.progress_id(self.feed));
        let filter = doc! {"_id": &id, "next": before.next.0 as i64};
        let projections = Projections::new(&self.core, &caller);
        if projections.update_progress(filter, after.to_document(&id)).await? == 0 {
            return Err(DocumentError::failed(
                Code::WRITE_CONFLICT,
                "another worker has the partition",
            ));
        }
        let is_delete =
            |it: &Statement| matches!(it, Statement::Modify(it) if it.action == Action::Delete);
        let are_deletes = Vec::from_iter(statements.iter().map(is_delete));
        let write = Write { statements, ..Write::default() };
        let outcomes = checked(
            documents.writes().write_to(Recipient::Exactly(&version.target), write).await?.outcomes,
        )?;
        if let Some(topic) = &version.definition.emit {
            projections
                .add_events(topic, outcomes.into_iter().zip(are_deletes).filter_map(event_of))
                .await?;
        }
        if !quarantined.is_empty() {
            projections.add_events(&version.quarantine(), quarantined).await?;
        }
        outside.transactions().commit_transaction(self.id, step.succeed()).await.map(drop)
    }

    /// Logs an error, stores it for those who describe the projection, and pauses.
    async fn report(&self, error: &DocumentError) {
        let (name, partition) = (self.version.namespace(), self.feed.partition);
        if let DocumentError::Failed(failed) = error
            && failed.code != Code::NO_SUCH_TRANSACTION
        {
            tracing::warn!(projection = %name, partition, %error, "failed to process records, will retry");
            self.core.shards.resources().count(|counters| counters.projection_failures += 1);
            let filter = doc! {"_id": self.version.progress_id(self.feed)};
            let update = doc! {"$set": {"error": error.to_string()}};
            // The log has the error in any case.
            let _ = self.projections().update_progress(filter, update).await;
        }
        self.core.rt.sleep(POLL).await;
    }
}

impl Projections<'_> {
    /// Returns the number of matches.
    async fn update_progress(self, filter: Document, update: Document) -> Result<u64> {
        let (update, array_filters) = (update.into(), Vec::new());
        let action = Action::Update { update, array_filters, constants: None, upsert: false };
        let write =
            Write { statements: vec![Modify::new(filter, action).into()], ..Write::default() };
        let written = self.documents.writes().write(&progress_namespace(), write, false).await?;
        Ok(checked(written.outcomes)?.iter().map(|outcome| outcome.count).sum())
    }

    /// Creates the quarantine topic of a version, unless it exists.
    async fn create_quarantine(self, version: &Version) -> Result<()> {
        let name = version.quarantine();
        if self.core.route(&name).is_none() {
            let request =
                CreateTopic { name, partitions: 1, if_not_exists: true, ..<_>::default() };
            let here = self.core.change(Change::Create(request.clone())).await;
            let here = here.map(|_| TopicReply::default());
            self.core.peers.or_forward(Kind::CreateTopic, &request, here).await?;
        }
        Ok(())
    }

    async fn add_events(self, topic: &str, events: impl IntoIterator<Item = Event>) -> Result<()> {
        let destination = self.documents.transactions().destination(topic).await?;
        for event in events {
            self.documents.transactions().add_event(destination, None, event)?;
            self.core.rt.yield_if_needed().await;
        }
        Ok(())
    }
}

/// Returns the statement that stores a result, or that deletes the one with `id`.
fn write_of(definition: &Definition, id: Value, result: Option<&Document>) -> Statement {
    let upsert = |update: Value, constants| Action::Update {
        update,
        array_filters: Vec::new(),
        constants,
        upsert: true,
    };
    let (action, image) = match (result, &definition.merge) {
        (None, _) => (Action::Delete, Image::Before),
        (Some(new), Some(merge)) => {
            (upsert(merge.clone().into(), Some(doc! {"new": new})), Image::After)
        }
        // A replacement could be taken for operators.
        (Some(new), None) => {
            (upsert(value!([{"$replaceWith": "$$new"}]), Some(doc! {"new": new})), Image::After)
        }
    };
    let returns = definition.emit.as_ref().map(|_| image);
    Modify { returns, ..Modify::new(doc! {"_id": {"$eq": id}}, action) }.into()
}

/// Returns the event for a write that has changed a result: the result, or a tombstone.
fn event_of((outcome, is_delete): (Outcome, bool)) -> Option<Event> {
    let has_changed = is_delete || outcome.modified > 0 || outcome.upserted.is_some();
    let result = outcome.document.filter(|_| has_changed)?;
    let key = Some(json::to_string(result.get("_id")?, json::Mode::Normalized).into());
    let value = || json::to_string(&Definition::visible(&result), json::Mode::Relaxed).into();
    Some(Event { key, value: (!is_delete).then(value), headers: Vec::new() })
}

/// Fails with the first error of a statement.
fn checked(outcomes: Vec<Outcome>) -> Result<Vec<Outcome>> {
    let error = outcomes.iter().find_map(|outcome| outcome.error.as_deref().cloned());
    error.map_or(Ok(outcomes), |error| Err(error.into()))
}

fn lacks_memory(error: &DocumentError) -> bool {
    matches!(error, DocumentError::Failed(error) if error.code == Code::EXCEEDED_MEMORY_LIMIT)
}

fn unavailable(error: NodeError) -> DocumentError {
    DocumentError::Unavailable { why: error.to_string(), maybe_applied: false }
}
