//! The part of a shard in a handover: what it serves in each stage of its life, how a source freezes,
//! and how a target adopts copies. The crate `millpond-elastic` has the steps.
//!
//! A frozen source cannot know whether its targets serve already. So it serves nothing until its
//! catalog shows it as sealed, or has begun another generation.

use crate::{
    append,
    close::{WRITES_END_WITHIN, within},
    execution::{Execution, Life, Stage},
    failure::{Result, disk_full, snapshot_too_old, unavailable},
    isolation,
    locks::Resource,
    write::memory_for,
};
use millpond_bson::{Document, key};
use millpond_query::{Code, Error, index::Index};
use millpond_runtime::{Rt, rt::timeout};
use millpond_shard::{
    ErrorKind, Operation, ReadConcern, Request, Response,
    handover::{Adopt, LogEnd, Transfer},
    indexes::{Definitions, Phase},
    record::Change,
    shipping::kind_of,
};

/// The disk space that a shard needs for each byte of its documents: in its log and in its store.
const DISK_FACTOR: u64 = 2;

/// Fails unless a shard serves a request in its stage of life.
pub(crate) fn admit(shard: &Execution<'_>, request: &Request) -> Result<()> {
    let concern = match &request.operation {
        Operation::Transaction(..)
        | Operation::AwaitTransactions
        | Operation::Freeze(_)
        | Operation::Adopt(_) => return Ok(()),
        Operation::ProbeKeys(probe)
            if shard.life.stage == Stage::Serving
                && shard.tenure.is_some_and(|it| probe.beside == Some(it.generation)) =>
        {
            return Ok(());
        }
        Operation::Scan(scan) => scan.concern,
        Operation::Plan(query) => query.concern,
        _ => ReadConcern::Committed,
    };
    let (Life { stage, born, .. }, knows_seal) = (&shard.life, request.knows_seal);
    match (*stage, concern) {
        (Stage::Filling, _) => Err(unavailable("its shard does not serve yet")),
        (_, ReadConcern::At(time)) if time < *born => Err(ErrorKind::Moved),
        (Stage::Serving, _) => shard.check_unfrozen(),
        (Stage::Sealed(seal), ReadConcern::At(time)) if time <= seal.time => Ok(()),
        (Stage::Retired, ReadConcern::At(_)) if knows_seal => Err(snapshot_too_old()),
        (_, ReadConcern::At(_)) => Err(ErrorKind::Moved),
        _ if !knows_seal => Err(ErrorKind::Moved),
        (Stage::Sealed(_), _) => Ok(()),
        (Stage::Retired, _) => {
            let is_stream = matches!(request.operation, Operation::Changes(_));
            let code =
                if is_stream { Code::CHANGE_STREAM_HISTORY_LOST } else { Code::QUERY_PLAN_KILLED };
            Err(Error::new(code, "the shard was replaced, and has left the history").into())
        }
    }
}

/// Lets the transactions and the running writes of a source end, and closes a generation.
pub(crate) async fn freeze(shard: &Execution<'_>, generation: u64) -> Result<Response> {
    let leader = &shard.leader;
    let _drained = within(shard, isolation::drain(shard)).await?;
    let _held = leader.hold_writes();
    let writes_end = leader.wait_until(|| !leader.has_running_writes());
    let busy = || Error::new(Code::CONFLICTING_OPERATION_IN_PROGRESS, "a long write is running");
    timeout(shard.rt(), WRITES_END_WITHIN, writes_end).await.map_err(|_| busy())??;
    if shard.life.stage != Stage::Serving {
        return Err(ErrorKind::Moved);
    }
    leader.pending(|pending| pending.stage_freeze(generation, shard.now()))?;
    append::start(&shard.partition, leader);
    committed_end(shard).await
}

/// Adds the copies that the log of a target lacks.
pub(crate) async fn adopt(shard: &Execution<'_>, request: Adopt) -> Result<Response> {
    let Adopt { from, copies, after, expected_bytes } = request;
    let (leader, needed_bytes) = (&shard.leader, expected_bytes.saturating_mul(DISK_FACTOR));
    if needed_bytes > 0 && shard.directory.spare_bytes().await.is_some_and(|it| it < needed_bytes) {
        let message = format!("the new shard needs {needed_bytes} bytes, which its disk lacks");
        return Err(Error::new(Code::OUT_OF_DISK_SPACE, message).into());
    }
    let _alone = leader.locks().lock(Resource::Search).await;
    let end = leader.pending(|pending| {
        pending.observe(after);
        pending.state().end
    })?;
    let known = end.0.checked_sub(from.0).ok_or_else(|| unavailable("copies are missing"))?;
    for copy in copies.into_iter().skip(known as usize) {
        if shard.life.stage != Stage::Filling {
            return Err(ErrorKind::Moved);
        }
        match copy {
            Transfer::Indexes(specs) => stage_indexes(shard, &specs)?,
            Transfer::Document(document) => stage(shard, document, true).await?,
            Transfer::Deletion(id) => stage(shard, id, false).await?,
        }
        append::start(&shard.partition, leader);
        shard.rt().yield_if_needed().await;
    }
    committed_end(shard).await
}

/// The indexes are ready at once, because the shard has no documents yet.
fn stage_indexes(shard: &Execution<'_>, specs: &[Document]) -> Result<()> {
    let mut indexes = Definitions::default();
    for spec in specs {
        indexes.add(Index::parse_listed(spec)?)?;
    }
    indexes.all.iter_mut().for_each(|index| index.phase = Phase::Ready);
    shard.leader.pending(|pending| pending.stage_indexes(indexes.encode(), shard.now())).map(drop)
}

/// Stages a document or, unless it `exists`, the delete of its `_id`.
async fn stage(shard: &Execution<'_>, document: Document, exists: bool) -> Result<()> {
    let id = document.get("_id").ok_or_else(|| Error::bad_value("a copy has no _id"))?;
    let key = key::encode(id);
    shard.directory.await_pace().await;
    let replaced = shard.newest(&key).await?;
    let (document, deleted_id) =
        if exists { (Some(document), None) } else { (None, Some(document)) };
    let kind = kind_of(replaced.is_some(), document.as_ref(), false);
    let change = Change { document, deleted_id, ..Change::new(kind, key.into()) };
    let memory = shard.resources.pending.take(memory_for(change.bytes_max())).await;
    if shard.directory.is_disk_low() {
        return Err(disk_full());
    }
    shard.directory.note_written(&change);
    let now = shard.now();
    shard
        .leader
        .pending(|pending| pending.stage(change, replaced.as_ref(), now, Some(memory)))
        .map(drop)
}

/// Waits until all that is staged is committed.
async fn committed_end(shard: &Execution<'_>) -> Result<Response> {
    let state = shard.leader.pending(|pending| pending.state())?;
    shard.leader.wait_visible(state.end).await?;
    Ok(Response::LogEnd(LogEnd {
        offset: state.end,
        time: state.time,
        documents: state.totals.documents,
    }))
}
