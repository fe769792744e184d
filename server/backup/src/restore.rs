//! Carries out a restore. Runs on the core that leads the catalog, once for each of its states.
//!
//! Each step can be repeated, so the next leader begins the state again.

use crate::{
    calls::{self, broadcast},
    local::{change, local, of_failure, open, unavailable},
    messages::{Call, Encoded, Fill, Job, Reply, Step},
    plan::{Plan, Planned, Planner},
    replay::Blocks,
    status::Progress,
};
use millpond_metadata::catalog::{BackupChange, Restore, RestoreState, Topic};
use millpond_node::Core;
use millpond_repository::{Error, Generation, Manifest, Moment, Reader, Repository, Result};
use millpond_router::concurrent::try_join_all;
use millpond_runtime::{GroupId, NodeId, Rt};
use millpond_wire::messages::{Code, CommitOffsets, Position};
use std::{cell::RefCell, collections::BTreeMap, rc::Rc, sync::Arc, time::Duration};

/// The pause after a failure.
const RETRY: Duration = Duration::from_millis(500);
/// Interval between calls to the nodes that fill logs, and the time for one.
const POLL: Duration = Duration::from_millis(100);
const CALL_WAIT: Duration = Duration::from_secs(2);
/// The logs in one such call.
const LOGS_MAX: usize = 2048;
/// The logs that are verified at once.
const VERIFIERS: usize = 3;
/// The offsets of one commit. With the largest metadata they still fit into a batch.
const OFFSETS_MAX: usize = 100;

/// Brings a restore from its present state to the next.
pub(crate) async fn run(core: &Rc<Core>, restore: &Restore) {
    let (local, mut missing) = (local(core), None);
    loop {
        let next = match step(core, restore).await {
            Ok(next) => next,
            // Its extents may have moved since the manifest was read.
            Err(Error::Missing(name)) if missing.replace(name.clone()).as_ref() != Some(&name) => {
                continue;
            }
            Err(Error::Unavailable(why)) => {
                local.restore.borrow_mut().problem = Some(why);
                core.rt.sleep(RETRY).await;
                continue;
            }
            Err(error) => RestoreState::Aborting(error.to_string()),
        };
        tracing::info!(state = ?next, "the restore has reached another state");
        if change(core, BackupChange::Advance(restore.id, restore.state.clone(), next))
            .await
            .is_ok()
        {
            return;
        }
        core.rt.sleep(RETRY).await;
    }
}

/// Does the work of the present state, and returns the next.
async fn step(core: &Rc<Core>, restore: &Restore) -> Result<RestoreState> {
    let Restore { id, time_ms, cut, groups_end, started_ms, .. } = *restore;
    let is_exact = restore.request.time_ms.is_some() && !restore.request.allows_incomplete;
    let job = Job { id, is_drill: false, time_ms, cut, started_ms, is_exact };
    if let RestoreState::Aborting(why) = &restore.state {
        broadcast(core, calls::nodes(core), Step::Fill(job, Vec::new()), CALL_WAIT).await;
        while change(core, BackupChange::Discard(id)).await.map_err(|it| unavailable(it.message))? {
        }
        return Ok(RestoreState::Failed(why.clone()));
    }
    let repository = open(core, &restore.request.location).await?;
    let (manifest, _) = repository.load_readable().await?;
    let moment = Moment { groups_end, ..manifest.moment_until(time_ms, cut)? };
    let planner =
        Planner { core, repository: &repository, manifest: &manifest, request: &restore.request };
    let plan = planner.plan(&moment).await?;
    let sources = plan.topics.iter().flat_map(|it| it.logs.iter().flatten());
    let sources =
        Vec::from_iter(sources.filter_map(|(group, number)| manifest.generation(*group, *number)));
    let total_bytes =
        sources.iter().map(|it| Reader::new(&repository, it, 0).until(cut).bytes()).sum();
    let progress = &local(core).restore;
    progress.replace(Progress { began: core.rt.mono(), total_bytes, ..Progress::default() });
    // From now on, no client can take the names.
    let logs = create_topics(core, restore, &plan, &manifest).await?;
    if restore.state == RestoreState::Verifying {
        verify(core, &repository, &sources, cut, progress).await?;
        return Ok(RestoreState::Copying);
    }

    let count = logs.len();
    if fill(core, job, logs, progress).await?.0 < count as u64 {
        return Err(unavailable("a topic was deleted while it was restored"));
    }
    for (group, offsets) in &plan.offsets {
        for some in offsets.chunks(OFFSETS_MAX) {
            commit(core, group, some).await?;
        }
    }
    let grant = || BackupChange::Grant(id, Box::new(plan.catalog.clone()));
    while restore.request.name.is_none() && change(core, grant()).await.map_err(of_failure)? {}
    Ok(RestoreState::Done)
}

/// Reads and authenticates each block that a restore needs.
async fn verify(
    core: &Core,
    repository: &Repository,
    sources: &[&Generation],
    cut: u64,
    progress: &RefCell<Progress>,
) -> Result<()> {
    let waiting = RefCell::new(sources.iter());
    let next = || waiting.borrow_mut().next();
    let verifier = async |_| {
        while let Some(source) = next() {
            let (mut blocks, mut counted) = (Blocks::new(&core.rt, repository, source, 0, cut), 0);
            while patiently(core, &mut blocks, progress).await? {
                progress.borrow_mut().done_bytes += blocks.done_bytes - counted;
                counted = blocks.done_bytes;
            }
        }
        Ok(())
    };
    try_join_all(&core.rt, (0..VERIFIERS).map(verifier)).await.map(drop)
}

/// Reads the next block, however often that fails. Returns whether there was one.
async fn patiently(core: &Core, blocks: &mut Blocks, progress: &RefCell<Progress>) -> Result<bool> {
    loop {
        match blocks.next().await {
            Err(Error::Unavailable(why)) => progress.borrow_mut().problem = Some(why),
            block => {
                progress.borrow_mut().problem = None;
                return Ok(block?.is_some());
            }
        }
        core.rt.sleep(RETRY).await;
    }
}

/// Creates the topics of a restore, and returns their logs.
async fn create_topics(
    core: &Rc<Core>,
    restore: &Restore,
    plan: &Plan,
    manifest: &Manifest,
) -> Result<Vec<Fill>> {
    let create = async |topics: Vec<Topic>| {
        while change(core, BackupChange::Create(restore.id, topics.clone()))
            .await
            .map_err(of_failure)?
        {}
        Ok::<_, Error>(())
    };
    // A client may have seen any offset of the backup. A collection skips one more, so that a change
    // stream which has seen later changes than the backup notices their loss.
    let next_offset = |old: &Topic, number: usize| {
        let ends = manifest.generations_of(old.partitions[number].group.0).map(|it| it.end);
        let skipped = if old.collection.is_some() { 2 } else { 0 };
        ends.max().unwrap_or(0) + restore.request.offset_gap + skipped
    };
    let new_source = |old_id| {
        let old = plan.catalog.topic_by_id(old_id)?;
        let end =
            (0..old.public_partitions().len()).map(|number| next_offset(old, number)).max()?;
        Some((
            core.catalog
                .borrow()
                .topic(&old.name)
                .filter(|it| it.restored_by == restore.id)?
                .topic_id,
            end,
        ))
    };
    let mut waiting = Vec::new();
    for Planned { source, target, .. } in &plan.topics {
        let options = || millpond_projections::restored_options(source, new_source);
        let mut target = target.clone();
        if restore.request.name.is_none() && options().is_some() {
            // A projection names its source by the id, which that gets first.
            create(std::mem::take(&mut waiting)).await?;
            if let Some((collection, options)) = target.collection.as_mut().zip(options()) {
                Arc::make_mut(collection).options = options;
            }
        }
        waiting.push(target);
    }
    create(waiting).await?;

    let (catalog, mut all) = (core.catalog.borrow(), Vec::new());
    for Planned { source: old, target: Topic { name, .. }, logs } in &plan.topics {
        let created = catalog.topic(name).filter(|it| it.restored_by == restore.id);
        let created = created.ok_or_else(|| unavailable(format_args!("{name} was deleted")))?;
        for (number, (partition, source)) in (0..).zip(created.partitions.iter().zip(logs)) {
            let consumed = plan.consumed.get(&(old.name.clone(), number)).copied().unwrap_or(0);
            // The shard map and the order records of a split collection name offsets.
            let keeps_ends = old.name == *name || old.shards().is_some_and(|it| it.has_handovers());
            let next_offset = keeps_ends.then(|| next_offset(old, number as usize));
            all.push(Fill { group: partition.group, source: *source, consumed, next_offset });
        }
    }
    Ok(all)
}

/// Has the leaders of logs work on them until each is done or deleted. Returns the number of those
/// that are done, and of the records that were compared.
pub(crate) async fn fill(
    core: &Rc<Core>,
    job: Job,
    mut logs: Vec<Fill>,
    progress: &RefCell<Progress>,
) -> Result<(u64, u64)> {
    let (mut read, mut done) = (BTreeMap::<GroupId, u64>::new(), BTreeMap::new());
    loop {
        let exists = |log: &Fill| core.catalog.borrow().partition_of(log.group).is_some();
        logs.retain(|log| !done.contains_key(&log.group) && exists(log));
        let step = Step::Fill(job, logs[..logs.len().min(LOGS_MAX)].to_vec());
        let replies = broadcast(core, calls::nodes(core), step, CALL_WAIT).await;
        let Reply { filled, problem, fatal, .. } =
            replies.into_values().fold(Reply::default(), Reply::add);
        if let Some(why) = fatal {
            return Err(Error::Refused(why));
        } else if logs.is_empty() {
            return Ok((done.len() as u64, done.values().sum()));
        }
        let mut gained = 0;
        for filled in filled {
            let known = read.entry(filled.group).or_default();
            gained += filled.bytes.saturating_sub(*known);
            *known = filled.bytes.max(*known);
            done.extend(filled.is_done.then_some((filled.group, filled.records)));
        }
        progress.borrow_mut().done_bytes += gained;
        if gained > 0 || problem.is_some() {
            progress.borrow_mut().problem = problem;
        }
        core.rt.sleep(POLL).await;
    }
}

/// Commits offsets at the coordinator of their group.
async fn commit(core: &Rc<Core>, group: &str, offsets: &[Position]) -> Result<()> {
    let committed = match core.advance_offsets(group.into(), offsets.to_vec(), 0).await {
        Err(refused) if refused.code() == Code::NotOwner && refused.node_id != 0 => {
            let commit =
                CommitOffsets { group: group.into(), offsets: offsets.to_vec(), ..<_>::default() };
            calls::send(core, NodeId(refused.node_id), &Call::Offsets(Encoded(commit)))
                .await
                .map(drop)
        }
        here => here,
    };
    committed
        .map_err(|failure| unavailable(format_args!("the offsets of {group}: {}", failure.message)))
}
