//! The part of a shard when its collection is dropped, renamed or replaced.
//! The router has the steps in its module `close`.

use crate::{
    append,
    execution::Execution,
    failure::{Result, unavailable},
    isolation, read,
    workspace::Workspace,
};
use millpond_query::{Code, Error};
use millpond_runtime::rt::timeout;
use millpond_shard::{Response, TransactionId, transaction::Status};
use std::{ops::Range, time::Duration};

/// How long a request waits for the outcome of prepared transactions.
const TRANSACTIONS_END_WITHIN: Duration = Duration::from_secs(4);
/// How long the running writes may go on. Those that take longer fail at their next change.
pub(crate) const WRITES_END_WITHIN: Duration = Duration::from_secs(1);

/// Closes a generation. Returns the totals, and a time that none of its changes exceeds.
///
/// A committed transaction may still have to end, which it can do under any later name.
pub(crate) async fn close(
    shard: &Execution<'_>,
    generation: u64,
    only_if_empty: bool,
) -> Result<Response> {
    let leader = &shard.leader;
    let drained = isolation::drain_until(shard, Workspace::has_staged_all);
    let _drained = within(shard, drained).await?;
    let _held = leader.hold_writes();
    let writes_end = leader.wait_until(|| !leader.has_running_writes());
    timeout(shard.rt(), WRITES_END_WITHIN, writes_end).await.unwrap_or(Ok(()))?;
    let state = leader.pending(|pending| {
        if !only_if_empty || pending.state().totals.documents == 0 {
            pending.stage_fence(generation, shard.now());
        }
        pending.state()
    })?;
    append::start(&shard.partition, leader);
    leader.wait_visible(state.end).await?;
    shard.confirm_leadership().await?;
    let time = state.fence_of(generation).map_or(state.time, |fence| fence.time);
    Ok(Response::Stats(state.totals, time))
}

/// Waits until no transaction needs a dropped shard any more.
pub(crate) async fn await_transactions(shard: &Execution<'_>) -> Result<Response> {
    within(shard, isolation::drain(shard)).await?;
    // The records that end them may only be staged.
    shard.leader.wait_visible(shard.leader.pending(|pending| pending.state().end)?).await?;
    shard.confirm_leadership().await?;
    Ok(Response::Transaction(Status::Done))
}

/// Fails if the shard has executed one of the statements of a retryable write.
pub(crate) async fn check_unexecuted(
    shard: &Execution<'_>,
    retry_id: TransactionId,
    mut statements: Range<u32>,
) -> Result<Response> {
    read::catch_up(shard).await?;
    let history = shard.replica.storage().history(&retry_id, statements.clone()).await?;
    if statements.any(|id| history.find(id).is_some()) {
        let message = "an earlier attempt of the write has taken effect, and its collection was \
                       then dropped, renamed or replaced; the write is not repeated";
        return Err(Error::new(Code::INCOMPLETE_TRANSACTION_HISTORY, message).into());
    }
    Ok(Response::Transaction(Status::Done))
}

/// Returns the id of the last statement of a retryable write that has changed a document.
pub(crate) async fn last_executed(
    shard: &Execution<'_>,
    retry_id: TransactionId,
) -> Result<Response> {
    let history = shard.replica.storage().history(&retry_id, 0..0).await?;
    Ok(Response::Statement(history.last_statement()))
}

pub(crate) async fn within<T>(
    shard: &Execution<'_>,
    drain: impl Future<Output = Result<T>>,
) -> Result<T> {
    let drained = timeout(shard.rt(), TRANSACTIONS_END_WITHIN, drain).await;
    drained.unwrap_or_else(|_| Err(unavailable("one of its transactions waits for another node")))
}
