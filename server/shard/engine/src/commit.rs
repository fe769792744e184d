//! The part of one shard in the commit of a transaction. [`millpond_shard::transaction`] describes
//! the steps.
//!
//! Only an open workspace can be prepared, and it exists only in the memory of one leader. So a
//! leader that is confirmed, and has neither a workspace nor a record of the transaction, knows that
//! the shard will never prepare it.

use crate::{
    append,
    execution::Execution,
    failure::{Result, disk_full, lost_workspace, unavailable},
    index_check::IndexKeys,
    isolation,
    locks::Resource,
    versions,
    workspace::{Buffered, Phase, Preparation, Workspace, too_large},
};
use millpond_query::{Code, Error};
use millpond_runtime::{Nanos, Offset, Rt};
use millpond_shard::{
    CommitTime, ErrorKind, Response, TransactionId,
    entry::Entry,
    record::{Change, Committed, decode_prepared},
    transaction::{Command, Intent, Manifest, Overdue, Prepared, Status},
};
use millpond_store::Time;

/// The largest workspace that is committed in one log entry. Staging it cannot yield.
const ONE_ENTRY_BYTES_MAX: usize = 256 << 10;
/// Bytes of a log entry besides the intents and the events in it, generously.
const ENTRY_OVERHEAD_BYTES: usize = 256;
/// Bytes by which an intent grows when another region replays it.
const COPY_OVERHEAD_BYTES: usize = 16;
/// How long a transaction stays in one phase before the shard itself looks after it.
const OVERDUE_NS: Nanos = 1_000_000_000;

/// Executes a command.
pub(crate) async fn execute(
    shard: &Execution<'_>,
    id: TransactionId,
    command: Command,
) -> Result<Response> {
    if let Command::Prepare(_, manifest) = &command {
        versions::await_ready(shard, &manifest.outputs).await;
    }
    let is_open = shard.leader.workspaces(|all| all.get(&id).is_some_and(Workspace::is_open));
    let status = match command {
        Command::Join => {
            let membership = shard.membership.get().ok_or_else(lost_workspace)?;
            isolation::join(shard, membership).await.map(|()| Status::Done)?
        }
        Command::Prepare(after, manifest) if is_open => match prepare(shard, id, after, manifest) {
            Err(ErrorKind::Failed(why)) => {
                shard.leader.forget(&id);
                Status::Aborted(why)
            }
            Err(error) => return Err(error),
            Ok(()) => status(shard, id).await?,
        },
        Command::Prepare(..) | Command::Query => {
            if is_open {
                shard.leader.forget(&id);
            }
            status(shard, id).await?
        }
        Command::Resolve(time) => {
            resolve(shard, Committed { transaction: id, time }).await.map(|()| Status::Done)?
        }
        Command::End => end(shard, id).await.map(|()| Status::Done)?,
        Command::CommitLocally(..) => unreachable!("it is a request for several shards"),
    };
    Ok(Response::Transaction(status))
}

/// Stages an open transaction: its changes if they can commit at once, or else a record of them.
fn prepare(
    shard: &Execution<'_>,
    id: TransactionId,
    after: CommitTime,
    manifest: Manifest,
) -> Result<()> {
    let (leader, now) = (&shard.leader, shard.now());
    shard.check_open()?;
    versions::check_commit(shard, id, &manifest.outputs)?;
    shard.partition.regional.note_commit();
    leader.pending(|pending| pending.observe(after))?;
    let describe = |it: &Workspace| (it.bytes(), it.intents().any(|it| it.after().is_some()));
    let found = leader.workspaces(|all| all.get(&id).map(describe));
    let (bytes, has_documents) = found.ok_or_else(lost_workspace)?;
    if (has_documents || !manifest.outputs.is_empty()) && shard.directory.is_disk_low() {
        return Err(disk_full());
    }
    if manifest.has_one_part() && bytes <= one_entry_bytes_max(shard) {
        commit_at_once(shard, id, now)?;
    } else {
        stage_prepare(shard, id, manifest, now)?;
    }
    append::start(&shard.partition, leader);
    Ok(())
}

/// Returns the size of the largest transaction that is committed without a prepare.
pub(crate) fn one_entry_bytes_max(shard: &Execution<'_>) -> usize {
    ONE_ENTRY_BYTES_MAX.min(shard.partition.log.entry_bytes_max() / 4)
}

fn stage_prepare(
    shard: &Execution<'_>,
    id: TransactionId,
    manifest: Manifest,
    now: CommitTime,
) -> Result<()> {
    let leader = &shard.leader;
    leader.workspaces(|all| {
        let workspace = all.get_mut(&id).ok_or_else(lost_workspace)?;
        let prepared = Prepared { id, manifest, intents: workspace.intents().cloned().collect() };
        let record = Change::preparing(&prepared);
        let is_original =
            |it: &&Intent| it.provenance.as_ref().is_some_and(|it| it.copied.is_none());
        let copy_bytes = COPY_OVERHEAD_BYTES * prepared.intents.iter().filter(is_original).count();
        if ENTRY_OVERHEAD_BYTES + record.bytes_max() + copy_bytes
            > shard.partition.log.entry_bytes_max()
        {
            return Err(too_large().into());
        }
        let has_changes = !prepared.intents.is_empty();
        let (offset, time) = leader.pending(|it| it.stage_prepare(record, has_changes, now))?;
        let (manifest, staged_end) = (prepared.manifest, Offset(0));
        let preparation = Preparation { offset, time, manifest, staged_end, owes_commit: true };
        (workspace.phase, workspace.since) = (Phase::Prepared(preparation), shard.rt().mono());
        Ok(())
    })
}

/// Stages all changes and the commit in one batch, at `now` or the shard's next time after that.
pub(crate) fn commit_at_once(
    shard: &Execution<'_>,
    transaction: TransactionId,
    now: CommitTime,
) -> Result<()> {
    let leader = &shard.leader;
    leader.workspaces(|all| {
        let workspace = all.get_mut(&transaction).ok_or_else(lost_workspace)?;
        let (end, time) = leader.pending(|pending| {
            let committed = Committed { transaction, time: pending.next_time(now) };
            pending.atomically(|pending| {
                while workspace.stage_change(pending, committed, now) {}
                pending.stage_commit(committed, now);
            });
            (pending.state().end, committed.time)
        })?;
        all.set_committing(transaction, end, time);
        all.note_commit(transaction);
        Ok(())
    })
}

/// Returns the status of a transaction that is not open, once that is durable.
async fn status(shard: &Execution<'_>, id: TransactionId) -> Result<Status> {
    let staged = shard.leader.workspaces(|all| match &all.get(&id)?.phase {
        Phase::Open(..) => None,
        Phase::Committing(end, time) => Some((*end, *time, Status::Committed(*time))),
        Phase::Prepared(Preparation { offset, time, manifest, .. }) => {
            Some((offset.plus(1), *time, Status::Prepared(*time, manifest.clone())))
        }
    });
    if let Some((end, time, status)) = staged {
        shard.leader.wait_visible(end).await?;
        shard.await_clocks(time).await;
        return Ok(status);
    }
    await_current(shard).await?;
    Ok(match shard.replica.storage().last_commit(&id.session).await? {
        Some(last) if last.transaction == id => Status::Committed(last.time),
        Some(last) if last.transaction > id => {
            let message = "the session has committed a later transaction";
            Status::Aborted(Error::new(Code::TRANSACTION_TOO_OLD, message))
        }
        _ => Status::Aborted(lost_workspace()),
    })
}

/// Waits until the store has all that is staged, and confirms that no other leader has more.
async fn await_current(shard: &Execution<'_>) -> Result<()> {
    shard.leader.wait_applied(shard.leader.pending(|pending| pending.state().end)?).await?;
    shard.confirm_leadership().await
}

/// Stages the changes of a prepared transaction, and waits until the store has them.
///
/// Any number of requests may do this at once, and may be cancelled: each takes the next change.
async fn resolve(shard: &Execution<'_>, committed: Committed) -> Result<()> {
    let leader = &shard.leader;
    if leader.workspaces(|all| all.get(&committed.transaction).is_none()) {
        return await_current(shard).await;
    }
    leader.pending(|pending| pending.observe(committed.time))?;
    while stage_next(shard, committed)? {
        append::start(&shard.partition, leader);
        shard.rt().yield_if_needed().await;
    }
    leader.wait_applied(leader.pending(|pending| pending.state().end)?).await
}

/// Stages the next record of a resolution. Returns false if none is left.
fn stage_next(shard: &Execution<'_>, committed: Committed) -> Result<bool> {
    let (leader, id, now) = (&shard.leader, committed.transaction, shard.now());
    leader.workspaces(|all| {
        let Some(workspace) = all.get_mut(&id).filter(|it| !it.is_open()) else { return Ok(false) };
        let Phase::Prepared(Preparation { time, owes_commit, .. }) = workspace.phase else {
            return Ok(false);
        };
        let left = workspace.intents().len();
        if left > 0 {
            let end = leader.pending(|pending| {
                pending.set_unresolved(time, left > 1);
                workspace.stage_change(pending, committed, now);
                pending.state().end
            })?;
            if let Phase::Prepared(prepared) = &mut workspace.phase {
                prepared.staged_end = end;
            }
        } else if owes_commit {
            leader.pending(|pending| pending.stage_commit(committed, now))?;
            all.note_commit(id);
        } else {
            return Ok(false);
        }
        Ok(true)
    })
}

/// Forgets a transaction, and waits until no later leader can find it prepared.
async fn end(shard: &Execution<'_>, id: TransactionId) -> Result<()> {
    let leader = &shard.leader;
    let prepared = leader.workspaces(|all| match all.get(&id).map(|it| &it.phase) {
        Some(Phase::Prepared(prepared)) => Ok(Some((prepared.offset, prepared.time))),
        Some(Phase::Committing(..)) => Err(unavailable("the transaction is committing")),
        Some(Phase::Open(..)) | None => Ok(None),
    })?;
    leader.forget(&id);
    let Some(at) = prepared else { return await_current(shard).await };
    let end = leader.pending(|pending| {
        pending.stage_end(id, at, shard.now());
        pending.state().end
    })?;
    append::start(&shard.partition, leader);
    leader.wait_visible(end).await
}

/// Waits until all that is staged is applied, and the transactions prepared up to `time` have ended.
pub(crate) async fn await_ended(shard: &Execution<'_>, time: CommitTime) -> Result<()> {
    let leader = &shard.leader;
    let is_early = |it: &Workspace| matches!(&it.phase, Phase::Prepared(it) if it.time <= time);
    leader.wait_until(|| !leader.workspaces(|all| all.iter().any(|(_, it)| is_early(it)))).await?;
    leader.wait_applied(leader.pending(|pending| pending.state().end)?).await
}

/// Returns the transactions that their routers may have abandoned.
pub(crate) fn overdue(shard: &Execution<'_>) -> Vec<(TransactionId, Overdue)> {
    let now = shard.rt().mono();
    let describe = |(id, workspace): (&TransactionId, &Workspace)| match &workspace.phase {
        _ if now < workspace.since + OVERDUE_NS => None,
        Phase::Open(router, _) => Some((*id, Overdue::Open(*router))),
        Phase::Prepared(it) => Some((*id, Overdue::Prepared(it.manifest.participants.clone()))),
        Phase::Committing(..) => None,
    };
    shard.leader.workspaces(|all| all.iter().filter_map(describe).collect())
}

/// Gives a new leader the transactions that its log has prepared. No request may run before this.
pub(crate) async fn restore(shard: &Execution<'_>) -> Result<()> {
    let leader = &shard.leader;
    let _once = leader.locks().lock(Resource::Restore).await;
    if leader.is_restored() {
        return Ok(());
    }
    let mut restored = Vec::new();
    for (entry, time) in shard.replica.storage().prepared().await? {
        restored.push(load(shard, &entry, time).await?);
    }
    for Restored { id, time, workspace, locks } in restored {
        let has_changes = workspace.intents().next().is_some();
        leader.pending(|pending| pending.set_unresolved(time, has_changes))?;
        leader.workspaces(|all| {
            all.add(id, || workspace);
            locks.into_iter().for_each(|lock| all.grant(id, lock));
        });
    }
    leader.set_restored();
    Ok(())
}

struct Restored {
    id: TransactionId,
    time: CommitTime,
    workspace: Workspace,
    locks: Vec<Resource>,
}

/// Reads a prepared transaction. An earlier leader may have resolved some or all of it.
async fn load(shard: &Execution<'_>, entry: &Entry, time: CommitTime) -> Result<Restored> {
    let record = decode_prepared(shard.examine(entry).await?.0);
    let Prepared { id, manifest, intents } = record.map_err(unavailable)?;
    let last = shard.replica.storage().last_commit(&id.session).await?;
    let owes_commit = last.is_none_or(|last| last.transaction < id);
    let prepared =
        Preparation { offset: entry.offset, time, manifest, staged_end: Offset(0), owes_commit };
    // It is overdue at once. Its memory was granted by the earlier leader, and is not charged again.
    let since = shard.rt().mono().saturating_sub(OVERDUE_NS);
    let mut workspace = Workspace::new(Phase::Prepared(prepared), since, shard.host.query_memory());
    let (storage, mut locks) = (shard.replica.storage(), Vec::new());
    let resolved = storage.resolved_steps(id).await?;
    for (step, intent) in (0..).zip(intents) {
        shard.rt().yield_if_needed().await;
        locks.push(Resource::Document(intent.key.clone()));
        locks.extend(intent.origin.map(|origin| Resource::Session(origin.transaction.session)));
        let stored = storage.get(&intent.key, Time::LATEST).await?;
        // Releases that numbered no writes had one change of each document, and logged no steps.
        let is_unnumbered = intent.write_number == 0;
        if step < resolved
            || (is_unnumbered && stored.as_ref().map(|entry| entry.offset) != intent.previous)
        {
            workspace.skip_change();
            continue;
        }
        let mut index_keys = Vec::new();
        if let Some(after) = intent.after() {
            let keys = IndexKeys::of(shard, &intent.key, after).await?;
            locks.extend(keys.unique());
            index_keys = keys.into_keys();
        }
        let replaced = stored.map(|entry| Entry { document: None, ..entry });
        workspace.buffer(Buffered { intent, replaced, index_keys });
    }
    Ok(Restored { id, time, workspace, locks })
}
