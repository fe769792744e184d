//! Carries out a handover. Runs on the core that leads its first source.
//!
//! The progress of the copy is only in memory. So one task claims the handover in the catalog, and any
//! other that finds it claimed undoes it.

use crate::copy::{Copier, refuse};
use futures_lite::future::or;
use millpond_metadata::catalog::{Collection, HandoverFailure, ShardChange, ShardStep, Topic};
use millpond_node::Core;
use millpond_query::Code;
use millpond_router::{Caller, DocumentError, Result, options_of};
use millpond_runtime::{GroupId, Rt, rt::timeout};
use millpond_shard::time::FUTURE_MS_MAX;
use std::{rc::Rc, time::Duration};

/// The sources freeze once a round of the catch-up has taken no longer, or after so many that have
/// reached the ends of their logs.
const CLOSE_NS: u64 = 10_000_000;
const CLOSE_ROUNDS: u32 = 8;
/// How long the targets may fail to reach those ends, and a source may be too busy to freeze.
const CATCH_UP_NS: u64 = 10 * 60 * 1_000_000_000;
/// The first pause after a source was too busy to freeze. It doubles, because each try holds writes up.
const BUSY_PAUSE: Duration = Duration::from_secs(2);
/// How long sources stay frozen before the handover is undone.
const FROZEN_MAX: Duration = Duration::from_secs(5);
/// The pause after the catalog could not be changed.
const RETRY: Duration = Duration::from_millis(200);

/// Commits or undoes the handover with this id, unless the catalog is unavailable.
pub(crate) async fn run(core: Rc<Core>, source: GroupId, id: u64) {
    let task = Task { core: &core, source, id };
    let (began, changes) = (core.rt.mono(), core.catalog.changes());
    let ends_elsewhere = async {
        loop {
            let changed = changes.notified();
            if task.topic().is_none() {
                return Ok(());
            }
            changed.await;
        }
    };
    let result = or(Box::pin(task.commit()), ends_elsewhere).await;
    let Some(topic) = task.topic() else {
        core.shards
            .resources()
            .count(|counters| counters.handovers += u64::from(task.has_committed()));
        return tracing::info!(
            id,
            ms = (core.rt.mono() - began) / 1_000_000,
            "a handover has ended"
        );
    };
    let error =
        result.err().unwrap_or_else(|| interrupted("another command has changed the collection"));
    let is_transient = is_transient(&error);
    core.shards.resources().count(|counters| counters.handovers_undone += 1);
    tracing::warn!(topic = topic.name, id, %error, "undoing a handover");
    let failure = HandoverFailure { why: error.to_string(), is_transient };
    if task.change(&topic, ShardStep::Abort { id, failure }).await.is_err() {
        core.rt.sleep(RETRY).await;
    }
}

/// Whether another attempt of a handover may succeed soon.
pub(crate) fn is_transient(error: &DocumentError) -> bool {
    let passing = [Code::QUERY_PLAN_KILLED, Code::CONFLICTING_OPERATION_IN_PROGRESS];
    !matches!(error, DocumentError::Failed(it) if !passing.contains(&it.code))
}

/// Fails if the options of a collection need all its documents in one place.
pub(crate) fn check_options(collection: &Collection) -> Result<()> {
    let options = options_of(collection);
    let kinds = [
        ("viewOn", "a view"),
        ("capped", "capped"),
        ("timeseries", "a time series"),
        ("collation", "collated, and must keep its _id unique under that collation"),
    ];
    match kinds.iter().find(|(name, _)| options.get(*name).is_some_and(|it| it.is_truthy())) {
        Some((_, kind)) => Err(refuse(format!("{} is {kind}", collection.namespace))),
        None => Ok(()),
    }
}

struct Task<'a> {
    core: &'a Core,
    source: GroupId,
    id: u64,
}

impl Task<'_> {
    /// Returns the topic of the collection while the handover is under way.
    fn topic(&self) -> Option<Topic> {
        let catalog = self.core.catalog.borrow();
        let (topic, _) = catalog.partition_of(self.source)?;
        topic.shards()?.handover().filter(|it| it.id == self.id).map(|_| topic.clone())
    }

    fn has_committed(&self) -> bool {
        let catalog = self.core.catalog.borrow();
        let map = catalog.partition_of(self.source).and_then(|(topic, _)| topic.shards());
        map.is_some_and(|map| {
            map.outcomes().iter().any(|it| it.id == self.id && it.failure.is_none())
        })
    }

    async fn change(&self, topic: &Topic, step: ShardStep) -> Result<()> {
        let change = ShardChange { topic_id: topic.topic_id, step };
        self.core.documents(&Caller::default()).metadata().change_shards(change).await
    }

    /// Returns the topic once this task has the handover to itself.
    async fn claim(&self) -> Result<Topic> {
        let (id, runner) = (self.id, self.core.rt.rand().max(1));
        let lost = || interrupted("the node or the leader of its source has changed");
        self.change(&self.topic().ok_or_else(lost)?, ShardStep::Claim { id, runner }).await?;
        let is_own = |topic: &Topic| topic.shards()?.handover().map(|it| it.runner == runner);
        self.topic().filter(|topic| is_own(topic) == Some(true)).ok_or_else(lost)
    }

    /// Proposes the commit. Only the catalog shows whether that has had an effect.
    async fn commit(&self) -> Result<()> {
        let (rt, topic) = (&self.core.rt, self.claim().await?);
        let mut copier = Copier::new(self.core, &topic)?;
        copier.begin().await?;
        copier.copy_documents().await?;
        let (until, mut pause) = (rt.mono() + CATCH_UP_NS, BUSY_PAUSE);
        let topic = loop {
            catch_up(&mut copier, self.core, until).await?;
            // The commit has no effect if the options change after this.
            let topic = self.topic().ok_or_else(|| interrupted("it was undone"))?;
            topic.collection.iter().try_for_each(|it| check_options(it))?;
            match copier.freeze(topic.generation()).await {
                Err(DocumentError::Failed(busy))
                    if busy.code == Code::CONFLICTING_OPERATION_IN_PROGRESS
                        && copier.has_one_source()
                        && rt.mono() < until =>
                {
                    rt.sleep(pause).await;
                    pause *= 2;
                }
                frozen => break frozen.map(|()| topic)?,
            }
        };
        let finish = async {
            while !copier.follow_logs().await? {}
            let (time, ends) = copier.ends()?;
            if time.ms() > self.core.cluster_time().ms() + FUTURE_MS_MAX {
                return Err(refuse("the collection was written by a clock that was ahead"));
            }
            let (id, generation) = (self.id, topic.generation());
            self.change(&topic, ShardStep::Commit { id, generation, time: time.0, ends }).await
        };
        let finished = timeout(rt, FROZEN_MAX, finish).await;
        finished.map_err(|_| interrupted("a node did not respond while writes were waiting"))?
    }
}

/// Follows the logs of the sources until the targets are close behind.
async fn catch_up(copier: &mut Copier<'_>, core: &Core, until: u64) -> Result<()> {
    let mut complete_rounds = 0;
    while core.rt.mono() < until {
        let began = core.rt.mono();
        if copier.follow_logs().await? {
            complete_rounds += 1;
            if core.rt.mono() - began <= CLOSE_NS || complete_rounds >= CLOSE_ROUNDS {
                return Ok(());
            }
        }
    }
    Err(refuse("the collection is written faster than it can be copied"))
}

fn interrupted(why: &str) -> DocumentError {
    DocumentError::Unavailable { why: format!("it was interrupted: {why}"), maybe_applied: false }
}
