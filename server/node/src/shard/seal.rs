//! Closes an empty shard to writes for ever, so that another collection can take its place.
//!
//! The seal is a record of the log. It is ordered with all writes and binds later leaders: a write
//! is either before it, and prevents it, or is refused.

use super::{append, execution::Execution, failure::Result, isolation};
use millpond_runtime::Rt;
use millpond_shard::Response;

/// Seals the shard unless it has documents. Returns its totals, which show the outcome.
pub(crate) async fn seal<R: Rt>(shard: &Execution<'_, R>) -> Result<Response> {
    let _drained = isolation::drain(shard).await?;
    let state = shard.leader.pending(|pending| {
        pending.seal_if_empty(shard.now());
        pending.state()
    })?;
    append::start(&shard.partition, &shard.leader);
    shard.leader.wait_visible(state.end).await?;
    shard.confirm_leadership().await?;
    Ok(Response::Stats(state.totals, state.time))
}
