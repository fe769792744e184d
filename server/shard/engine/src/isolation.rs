//! Keeps transactions apart from each other, and from other reads and writes.
//!
//! - A write waits for the lock of a document or of a unique key that a transaction holds.
//! - A transaction fails if a document that it changes is not the version of its snapshot.
//! - A read waits for the prepared transactions that it may have to see. It never waits for an open
//!   one.

use crate::{
    append,
    execution::{Execution, Stage},
    failure::Result,
    leader::Counted,
    locks::{Guard, Resource},
    workspace::{Buffered, Phase, Preparation, Workspace},
};
use bytes::Bytes;
use millpond_query::{Code, Error, KeyRange, index::IndexId};
use millpond_runtime::{Offset, Rt, rt::timeout};
use millpond_shard::{
    CommitTime,
    entry::Entry,
    record::Change,
    time::{AHEAD_MS_MAX, FUTURE_MS_MAX},
    transaction::{Joined, Membership, View, write_conflict},
};
use millpond_store::Time;
use std::time::Duration;

/// How long a transaction waits for a lock of another one that is open, or is committing.
const OPEN_WAIT: Duration = Duration::from_secs(1);
const COMMIT_WAIT: Duration = Duration::from_secs(5);
/// The same if it holds locks itself, and the other is open and older. Every deadlock has such a
/// wait, so none lasts longer.
const DEADLOCK_WAIT: Duration = Duration::from_millis(20);
/// The most ranges for which a read looks for the transactions that concern it.
const RANGES_MAX: usize = 16;

/// The documents that a read examines: those with an `_id` in these ranges, or any.
pub(crate) type Scope<'a> = Option<&'a [KeyRange]>;

/// A resource that another transaction holds. The write releases its own locks and its memory, waits
/// with [`await_free`], and then starts again on its document.
pub(crate) struct Blocked(pub(crate) Resource);

/// Waits for the lock of a statement, and until no other transaction holds the resource.
pub(crate) async fn lock(shard: &Execution<'_>, resource: Resource) -> Result<Guard> {
    loop {
        let guard = shard.leader.locks().lock(resource.clone()).await;
        if is_free(shard, &resource) {
            return Ok(guard);
        }
        drop(guard);
        Box::pin(await_free(shard, &resource)).await?;
    }
}

/// Whether no transaction but the request's own holds a resource.
pub(crate) fn is_free(shard: &Execution<'_>, resource: &Resource) -> bool {
    let own = shard.membership.get().map(|membership| membership.id);
    shard.leader.workspaces(|all| all.holder(resource).is_none_or(|(id, _)| Some(id) == own))
}

/// Waits until a resource [is free](is_free). A transaction fails if that takes too long.
pub(crate) async fn await_free(shard: &Execution<'_>, resource: &Resource) -> Result<()> {
    drop(shard.search_lock.take());
    let free = || shard.leader.wait_until(|| is_free(shard, resource));
    let Some(waiter) = shard.membership.get() else { return free().await };
    let holds_locks = waiter.holds_locks || shard.workspace(|own| own.holds_locks())?;
    let patience = || {
        shard.leader.workspaces(|all| match all.holder(resource) {
            Some((id, Workspace { phase: Phase::Open(_, began), .. })) => {
                let is_younger = (waiter.began, waiter.id) > (*began, id);
                if holds_locks && is_younger { DEADLOCK_WAIT } else { OPEN_WAIT }
            }
            _ => COMMIT_WAIT,
        })
    };
    // The holder and its phase change meanwhile.
    let began = shard.rt().mono();
    while Duration::from_nanos(shard.rt().mono() - began) < patience() {
        if let Ok(result) = timeout(shard.rt(), DEADLOCK_WAIT, free()).await {
            return result;
        }
    }
    Err(in_use().into())
}

fn in_use() -> Error {
    write_conflict("another transaction is changing the document")
}

/// Begins the change of a document. Returns the version to evaluate, and any lock on it.
///
/// A transaction with a pinned snapshot reads that version, and locks it only in [`lock_unchanged`].
/// Any other write locks the newest one.
pub(crate) async fn begin_change(
    shard: &Execution<'_>,
    key: &Bytes,
) -> Result<(Option<Entry>, Option<Guard>)> {
    let resource = Resource::Document(key.clone());
    let Some(Membership { id, view, .. }) = shard.membership.get() else {
        let guard = lock(shard, resource).await?;
        return Ok((shard.newest(key).await?, Some(guard)));
    };
    if view.is_pinned {
        Box::pin(settle(shard, view.time, Some(&[KeyRange::point(key.to_vec())]))).await?;
        return Ok((shard.visible(key).await?, None));
    }
    let _guard = lock(shard, resource.clone()).await?;
    if !shard.workspace(|own| own.holds(&resource))? {
        shard.leader.workspaces(|all| all.grant(id, resource));
        Box::pin(advance_to_newest(shard, key, view.time)).await?;
    }
    Ok((shard.newest(key).await?, None))
}

/// Advances a snapshot at `time` that is not pinned, unless it has the newest version of a document.
///
/// All that the transaction has read is locked, and so is the same at the later time.
async fn advance_to_newest(shard: &Execution<'_>, key: &[u8], time: CommitTime) -> Result<()> {
    let storage = shard.replica.storage();
    if let Some(end) = shard.leader.pending(|it| it.version(key).map(|_| it.state().end))? {
        shard.leader.wait_applied(end).await?;
    }
    if time >= storage.state().time {
        return Ok(());
    }
    // A document that is absent now and at `time` may have existed in between.
    if shard.newest(key).await?.is_none() || !is_newest_at(shard, key, time).await? {
        shard.set_view(View { time: storage.state().time, is_pinned: false });
    }
    Ok(())
}

async fn is_newest_at(shard: &Execution<'_>, key: &[u8], at: CommitTime) -> Result<bool> {
    let then = shard.replica.storage().get(key, Time(at.0)).await?;
    Ok(shard.newest(key).await?.map(|it| it.offset) == then.map(|it| it.offset))
}

/// Gives the request's transaction the lock of a document that it is about to change. Fails if the
/// document has changed since the snapshot.
pub(crate) async fn lock_unchanged(
    shard: &Execution<'_>,
    Membership { id, view, .. }: Membership,
    key: &Bytes,
) -> Result<()> {
    let resource = Resource::Document(key.clone());
    if shard.workspace(|own| own.holds(&resource))? {
        return Ok(());
    }
    let _guard = lock(shard, resource.clone()).await?;
    if !is_newest_at(shard, key, view.time).await? {
        return Err(changed_since_snapshot().into());
    }
    shard.leader.workspaces(|all| all.grant(id, resource));
    Ok(())
}

/// Fails if the request's transaction must not see the newest version of a document.
pub(crate) async fn check_visible(shard: &Execution<'_>, key: &[u8]) -> Result<()> {
    let Some(view) = shard.membership.get().map(|it| it.view).filter(|view| view.is_pinned) else {
        return Ok(());
    };
    if shard.own_version(key).is_some() || is_newest_at(shard, key, view.time).await? {
        return Ok(());
    }
    Err(changed_since_snapshot().into())
}

/// Makes sure that the request's transaction does not see an earlier version of a document than the
/// newest. Advances its snapshot, or fails if that is pinned.
pub(crate) async fn require_newest(shard: &Execution<'_>, key: &[u8]) -> Result<()> {
    match shard.membership.get().map(|it| it.view) {
        Some(View { time, is_pinned: false }) => advance_to_newest(shard, key, time).await,
        _ => check_visible(shard, key).await,
    }
}

fn changed_since_snapshot() -> Error {
    write_conflict("the document has changed since the transaction began")
}

/// Adds a change to the request's transaction, which holds the lock of its document.
pub(crate) fn buffer(
    shard: &Execution<'_>,
    change: Change,
    replaced: Option<&Entry>,
    index_keys: Vec<(IndexId, Bytes)>,
) -> Result<()> {
    let write_number = shard.membership.get().map_or(0, |it| it.write_number);
    let intent = change.into_intent(replaced.map(|entry| entry.offset), write_number);
    let replaced = replaced.map(|entry| Entry { document: None, ..*entry });
    Ok(shard.workspace(|own| {
        own.buffer(Buffered { intent, replaced, index_keys });
        own.charge()
    })??)
}

/// Prepares a search for the documents that a write changes. Returns the time at which it reads;
/// `None` for the newest versions.
pub(crate) async fn begin_search(shard: &Execution<'_>) -> Result<Option<CommitTime>> {
    let Some(Membership { view, .. }) = shard.membership.get() else {
        return await_acknowledged(shard, None).await.map(|()| None);
    };
    shard.set_view(View { is_pinned: true, ..view });
    settle(shard, view.time, None).await.map(|()| Some(view.time))
}

/// Gives a transaction a workspace at this shard, unless it has one.
pub(crate) async fn join(shard: &Execution<'_>, membership: Membership) -> Result<()> {
    let Membership { id, began, router, has_joined, .. } = membership;
    if !has_joined {
        let leader = &shard.leader;
        leader.wait_until(|| !leader.is_draining()).await?;
        shard.check_open()?;
        check_age(shard, membership)?;
        let (phase, now) = (Phase::Open(router, began), shard.rt().mono());
        leader.workspaces(|all| {
            all.add(id, || Workspace::new(phase, now, shard.host.query_memory()))
        });
    }
    Ok(shard.workspace(Workspace::charge)??)
}

/// Fails if the shard is younger than the snapshot of a transaction, and so lacks the versions of that
/// time. A snapshot on which nothing depends is advanced instead.
fn check_age(
    shard: &Execution<'_>,
    Membership { view, holds_locks, .. }: Membership,
) -> Result<()> {
    if view.time >= shard.life.born {
        return Ok(());
    } else if view.is_pinned || holds_locks {
        return Err(write_conflict("the shards have changed since the transaction began").into());
    }
    shard.set_view(View { time: shard.life.born, ..view });
    Ok(())
}

/// Ends a write of a transaction. One that has locked nothing does not become a participant.
pub(crate) fn leave(shard: &Execution<'_>, membership: Membership) -> Result<Joined> {
    let holds_locks = membership.has_joined || shard.workspace(|own| own.holds_locks())?;
    if holds_locks {
        shard.workspace(Workspace::charge)??;
    } else {
        shard.leader.forget(&membership.id);
    }
    Ok(Joined { view: membership.view, holds_locks })
}

/// Fails if the request's transaction has lost its changes at this shard.
pub(crate) fn check_joined(shard: &Execution<'_>) -> Result<()> {
    match shard.membership.get() {
        Some(membership) if membership.has_joined => shard.workspace(|_| ()),
        _ => Ok(()),
    }
}

/// Waits until the shard has no transactions. Aborts those that stay open for too long. New ones
/// wait until the result is dropped.
pub(crate) async fn drain<'a>(shard: &'a Execution<'_>) -> Result<Counted<'a>> {
    drain_until(shard, |_| false).await
}

/// As [`drain`], but does not wait for the transactions that `may_remain` accepts.
pub(crate) async fn drain_until<'a>(
    shard: &'a Execution<'_>,
    may_remain: fn(&Workspace) -> bool,
) -> Result<Counted<'a>> {
    let (leader, held) = (&shard.leader, shard.leader.hold_transactions());
    let is_drained = || leader.workspaces(|all| all.iter().all(|(_, it)| may_remain(it)));
    if timeout(shard.rt(), OPEN_WAIT, leader.wait_until(is_drained)).await.is_err() {
        let open = leader.workspaces(|all| {
            Vec::from_iter(all.iter().filter(|(_, it)| it.is_open()).map(|(id, _)| *id))
        });
        open.iter().for_each(|id| leader.forget(id));
    }
    leader.wait_until(is_drained).await.map(|()| held)
}

/// Waits until the store has the changes of the transactions whose clients may have their reply.
pub(crate) async fn await_acknowledged(shard: &Execution<'_>, scope: Scope<'_>) -> Result<()> {
    let applied = shard.replica.applied();
    await_prepared(shard, scope, |offset, _| offset < applied).await
}

/// Waits until the store has the changes of the prepared transactions that `counts` accepts by the
/// offset and the time of their records, or until these are aborted.
pub(crate) async fn await_prepared(
    shard: &Execution<'_>,
    scope: Scope<'_>,
    counts: impl Fn(Offset, CommitTime) -> bool,
) -> Result<()> {
    let (leader, replica) = (&shard.leader, &shard.replica);
    let scope = scope.filter(|ranges| ranges.len() <= RANGES_MAX);
    let counts = |it: &Preparation| counts(it.offset, it.time);
    for id in leader.workspaces(|all| all.hiding(replica.applied(), scope, counts)) {
        leader
            .wait_until(|| !leader.workspaces(|all| all.is_hiding(&id, replica.applied())))
            .await?;
    }
    Ok(())
}

/// Waits until the state of some documents at `time` is final, and the store has it.
pub(crate) async fn settle(
    shard: &Execution<'_>,
    time: CommitTime,
    scope: Scope<'_>,
) -> Result<()> {
    close(shard, time, scope).await?;
    await_prepared(shard, scope, |_, prepared| prepared <= time).await
}

/// The error for a shard whose times are in the future. A read at the present would miss its changes.
fn ahead_of_clock(ahead_ms: i64) -> Error {
    let message = format!(
        "the collection was written by a clock that was {} s ahead: transactions, snapshots and \
         change streams work again after that time, or in a copy that you export and import",
        ahead_ms / 1000
    );
    Error::new(Code::INVALID_OPTIONS, message)
}

/// Waits until no further record gets `time` or an earlier one, under this leader and all later
/// ones, and until the store has those of `scope`.
///
/// Fails while the collection is losing its name: at that time, another one may have had the name.
pub(crate) async fn close(shard: &Execution<'_>, time: CommitTime, scope: Scope<'_>) -> Result<()> {
    let state = shard.replica.storage().state();
    if shard.life.stage != Stage::Serving {
        // Its changes have ended.
        return Ok(());
    } else if time <= state.time {
        let plausible_ms = shard.host.physical_ms() + FUTURE_MS_MAX;
        if state.time.ms() > plausible_ms && time.ms() <= plausible_ms {
            return Err(ahead_of_clock(state.time.ms() - shard.host.physical_ms()).into());
        }
        return shard.check_unfenced();
    }
    while time > state.ceiling && !shard.resources.clock.observe(time, shard.host.physical_ms()) {
        let ahead_ms = time.ms() - shard.host.physical_ms();
        if ahead_ms > FUTURE_MS_MAX {
            let message = format!("atClusterTime {time} is later than the cluster time");
            return Err(Error::new(Code::INVALID_OPTIONS, message).into());
        }
        shard.rt().sleep(Duration::from_millis((ahead_ms - AHEAD_MS_MAX).max(1) as u64)).await;
    }
    shard.check_unfenced()?;
    let scope = scope.filter(|ranges| ranges.len() <= RANGES_MAX && time <= state.ceiling);
    let end = shard.leader.pending(|pending| {
        pending.close_time(time);
        let is_staged = |range| pending.keys(range).next().is_some();
        scope.is_none_or(|ranges| ranges.iter().any(is_staged)).then(|| pending.state().end)
    })?;
    append::start(&shard.partition, &shard.leader);
    shard.leader.wait_applied(end.unwrap_or_default()).await
}
