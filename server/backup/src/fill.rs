//! A core's part in a restore or a drill: works on the logs that it leads, a few at a time.
//!
//! The end of a log shows how far it is restored. So any leader continues where another stopped.

use crate::{
    compare::compare,
    local::{name_of, open, unavailable},
    messages::{Fill, Filled, Job, Reply},
    replay::{Replay, build, unreadable},
};
use bytes::BytesMut;
use futures_lite::future::or;
use millpond_batch::{Builder, Compression, Header};
use millpond_log::{DiskUse, LogError};
use millpond_metadata::catalog::{Hold, Location};
use millpond_node::Core;
use millpond_partition::{CAPACITY_WAIT, NodeError, Partition, empty_batch};
use millpond_repository::{Error, Manifest, Moment, Repository, Result, show_time};
use millpond_runtime::{GroupId, Offset, Rt, SchedulingClass, Term, rt::timeout};
use millpond_shard::{
    CommitTime,
    record::{Change, ChangeKind},
};
use std::{
    cell::{Cell, RefCell},
    collections::{BTreeMap, VecDeque},
    rc::Rc,
    time::Duration,
};
use tokio::sync::{Mutex, watch};

/// The logs that a core works on at once. Each holds up to two extents.
const WORKERS: usize = 3;
/// The pause after a failure, and between checks of a log or a store that is busy.
const RETRY: Duration = Duration::from_millis(500);
const POLL: Duration = Duration::from_millis(10);
/// Workers end when the leader of the catalog has not called for so long.
const ABANDONED: Duration = Duration::from_secs(30);

/// The restore and the drill of a core. Dropping a sender ends the workers.
type Slots = RefCell<[Option<(Rc<Work>, watch::Sender<()>)>; 2]>;

/// A repository, and the moment of a job in it.
struct Source {
    repository: Repository,
    manifest: Manifest,
    moment: Moment,
}

/// One job on one core.
#[derive(Default)]
struct Work {
    job: Job,
    source: Mutex<Option<Rc<Source>>>,
    waiting: RefCell<VecDeque<Fill>>,
    /// The logs that are under way or done.
    progress: RefCell<BTreeMap<GroupId, Filled>>,
    workers: Cell<usize>,
    problem: RefCell<Option<String>>,
    fatal: RefCell<Option<String>>,
}

/// Sets the logs that a job still needs, and reports on those that this core has worked on.
pub(crate) fn poll(core: &Rc<Core>, job: Job, logs: Vec<Fill>) -> Reply {
    let slots = core.extensions.get::<Slots>();
    let slot = &mut slots.borrow_mut()[usize::from(job.is_drill)];
    slot.take_if(|(work, _)| work.job.id != job.id || logs.is_empty());
    if logs.is_empty() {
        return Reply::default();
    }
    let new = || (Rc::new(Work { job, ..Work::default() }), watch::Sender::new(()));
    let (work, calls) = slot.get_or_insert_with(new);
    calls.send_replace(());
    let filled =
        logs.iter().filter_map(|log| work.progress.borrow().get(&log.group).copied()).collect();
    let is_due = |log: &Fill| {
        let is_led = core.partition(log.group).is_some_and(|partition| partition.leads().is_ok());
        is_led && !work.progress.borrow().contains_key(&log.group)
    };
    work.waiting.replace(logs.into_iter().filter(is_due).collect());
    for _ in work.workers.get()..WORKERS.min(work.workers.get() + work.waiting.borrow().len()) {
        let (core, work, mut calls) = (Rc::clone(core), Rc::clone(work), calls.subscribe());
        work.workers.update(|count| count + 1);
        core.rt.clone().spawn("restore logs", SchedulingClass::Background, async move {
            let is_wanted = async {
                while let Ok(Ok(())) = timeout(&core.rt, ABANDONED, calls.changed()).await {}
                // The logs that were under way begin again if the job goes on.
                let slots = core.extensions.get::<Slots>();
                slots.borrow_mut()[usize::from(job.is_drill)]
                    .take_if(|(it, _)| Rc::ptr_eq(it, &work));
            };
            or(is_wanted, Box::pin(work.run(&core))).await;
            work.workers.update(|count| count - 1);
        });
    }
    Reply {
        filled,
        problem: work.problem.take(),
        fatal: work.fatal.borrow().clone(),
        ..Reply::default()
    }
}

impl Work {
    async fn run(&self, core: &Rc<Core>) {
        let next =
            || self.waiting.borrow_mut().pop_front().filter(|_| !core.lifecycle.is_stopping());
        while let Some(log) = next() {
            self.report(Filled { group: log.group, ..Filled::default() });
            let mut result = self.work_on(core, log).await;
            while let Err(Error::Missing(name)) = result.clone() {
                // Its extents may have moved since the manifest was read.
                *self.source.lock().await = None;
                result = self.work_on(core, log).await;
                if result == Err(Error::Missing(name)) {
                    break;
                }
            }
            match result {
                Ok(records) => {
                    let bytes = self.progress.borrow().get(&log.group).map_or(0, |it| it.bytes);
                    self.report(Filled { group: log.group, is_done: true, bytes, records });
                }
                Err(Error::Unavailable(why)) => {
                    self.problem.replace(Some(why));
                    core.rt.sleep(RETRY).await;
                    self.progress.borrow_mut().remove(&log.group);
                }
                Err(error) => drop(self.fatal.replace(Some(error.to_string()))),
            }
        }
    }

    fn report(&self, filled: Filled) {
        self.progress.borrow_mut().insert(filled.group, filled);
    }

    fn location(&self, core: &Core) -> Option<Location> {
        let catalog = core.catalog.borrow();
        if self.job.is_drill {
            return Some(catalog.backup()?.location.clone());
        }
        let restore = catalog.restore().filter(|it| it.id == self.job.id && it.is_running())?;
        Some(restore.request.location.clone())
    }

    async fn source(&self, core: &Core) -> Result<Rc<Source>> {
        let mut known = self.source.lock().await;
        if let Some(source) = &*known {
            return Ok(Rc::clone(source));
        }
        let location =
            self.location(core).ok_or_else(|| unavailable("a node lags behind the catalog"))?;
        let on_node = |error| match error {
            Error::Refused(why) => {
                Error::Refused(format!("on node {}: {why}", core.identity.node_id))
            }
            other => other,
        };
        let repository = open(core, &location).await.map_err(on_node)?;
        let (manifest, _) = repository.load_readable().await?;
        let moment = manifest.moment_until(self.job.time_ms, self.job.cut)?;
        Ok(Rc::clone(known.insert(Rc::new(Source { repository, manifest, moment }))))
    }

    /// Restores or compares a log. Returns the number of records that it has compared.
    async fn work_on(&self, core: &Rc<Core>, log: Fill) -> Result<u64> {
        let (source, group) = (self.source(core).await?, log.group);
        let partition =
            core.partition(group).ok_or_else(|| unavailable("a partition has moved"))?;
        let expired =
            || Error::Refused("the time has expired from the repository meanwhile".into());
        let generation = log
            .source
            .map(|(group, number)| source.manifest.generation(group, number).ok_or_else(expired));
        let (generation, empty) = (generation.transpose()?, <_>::default());
        let (term, end) = (partition.leads().map_err(unavailable)?, end_of(&partition)?);
        let from = if self.job.is_drill { 0 } else { end };
        let mut replay = Replay::new(
            (&core.rt, &source.repository),
            generation.unwrap_or(&empty),
            source.moment,
            partition.log.is_collection(group),
            (from, log.consumed),
        );
        if self.job.is_drill {
            return compare(core, &partition, replay).await;
        }
        let writer = Writer { core, partition: &partition, term };
        while let Some(batches) = replay.next().await? {
            if replay.is_in_doubt
                && self.job.is_exact
                && let Some(around) = source.manifest.points_around(self.job.time_ms)
            {
                let (name, [before, after]) = (name_of(core, group), around.map(show_time));
                return Err(Error::Refused(format!(
                    "{name} has commit times from a clock that was ahead: choose {before} or {after}, or accept an incomplete restore"
                )));
            }
            for batch in batches {
                writer.append(batch).await?;
            }
            self.report(Filled { group, bytes: replay.blocks.done_bytes, ..Filled::default() });
        }
        writer.finish(&self.job, log.next_offset, &replay).await.map(|()| 0)
    }
}

fn end_of(partition: &Partition) -> Result<u64> {
    Ok(partition.state().map_err(unavailable)?.end_offset.0)
}

/// Appends to a locked partition, in one term.
struct Writer<'a> {
    core: &'a Rc<Core>,
    partition: &'a Partition,
    term: Term,
}

impl Writer<'_> {
    /// Appends a batch at its base offset, unless the log has it.
    async fn append(&self, batch: BytesMut) -> Result<()> {
        let base = Header::parse(&batch).map_err(unreadable)?.base_offset;
        self.extend_to(base).await?;
        if end_of(self.partition)? == base { self.push(batch).await } else { Ok(()) }
    }

    async fn extend_to(&self, offset: u64) -> Result<()> {
        while let missing @ 1.. = offset.saturating_sub(end_of(self.partition)?) {
            self.push(empty_batch(missing)).await?;
        }
        Ok(())
    }

    async fn push(&self, batch: BytesMut) -> Result<()> {
        let (partition, header) = (self.partition, Header::parse(&batch).map_err(unreadable)?);
        self.core.rt.yield_if_needed().await;
        loop {
            if !partition.log.admits() {
                partition.log.wait_turn(CAPACITY_WAIT).await;
            }
            self.check_current()?;
            match partition.append_unchanged(
                batch.clone(),
                header,
                self.core.record_ms(),
                DiskUse::Normal,
            ) {
                Err(NodeError::ReplicaBusy | NodeError::Log(LogError::Full { .. })) => {
                    self.core.rt.sleep(POLL).await
                }
                Err(NodeError::Log(why @ LogError::BadBatch { .. })) => {
                    return Err(unreadable(why));
                }
                appended => return appended.map(drop).map_err(unavailable),
            }
        }
    }

    fn check_current(&self) -> Result<()> {
        let is_locked = self.partition.hold.get() == Hold::Locked;
        if is_locked && self.partition.leads().is_ok_and(|term| term == self.term) {
            return Ok(());
        }
        Err(unavailable("a partition has another leader"))
    }

    /// Ends the log where it continues, and waits until it is durable and ready for clients.
    async fn finish(&self, job: &Job, next_offset: Option<u64>, replay: &Replay) -> Result<()> {
        let (partition, group) = (self.partition, self.partition.group);
        match replay.shard_state().zip(next_offset) {
            // A change stream that starts after this record need not look into the gap. The record
            // reserves the second after its time.
            Some(((totals, last), next_offset)) => {
                let time = last.next().max(CommitTime::from_ms(job.started_ms - 1000));
                let mut batch = Builder::new(Compression::None, 0);
                Change { time, totals, ..Change::new(ChangeKind::Ceiling, <_>::default()) }
                    .append_to(&mut batch);
                self.append(build(batch, next_offset - 1)?).await?;
            }
            None => self.extend_to(next_offset.unwrap_or(0).max(replay.start)).await?,
        }
        partition.wait_high_watermark(Offset(end_of(partition)?)).await.map_err(unavailable)?;
        self.check_current()?;
        if replay.start > 0 {
            let trimmed = partition.log.trim(group, Offset(replay.start)).map_err(unavailable)?;
            partition.log.synced(trimmed).await.map_err(unavailable)?;
            self.core.replicate_start_offset(group).await.map_err(unavailable)?;
        }
        while !self.core.shards.is_settled(group) {
            self.core.rt.sleep(POLL).await;
            self.check_current()?;
        }
        Ok(())
    }
}
