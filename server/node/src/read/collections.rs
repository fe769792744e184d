//! Rewrites what a fetch has read from collections into their `documents.format`.
//!
//! This runs on the connection's core, after the last read. The limits of the fetch apply again to
//! the rewritten records; those that no longer fit are left for the next fetch.

use super::PartitionFetch;
use crate::core::partitions::CollectionRoute;
use bytes::Bytes;
use millpond_batch::Header;
use millpond_log::LogError;
use millpond_metadata::catalog::settings::DocumentFormat;
use millpond_partition::{CoreStopped, NodeError};
use millpond_resources::{MemoryPlan, plan::FETCH_BYTES_MAX};
use millpond_runtime::{Rt, Runtime, SchedulingClass, limits::FRAME_BYTES_MAX};
use millpond_shard::view::{Format, Limit, RECORD_BYTES_MAX, Rewriter, Rewritten};
use std::mem;
use tokio::sync::oneshot;

const _: () = assert!(FETCH_BYTES_MAX + RECORD_BYTES_MAX + (1 << 20) <= FRAME_BYTES_MAX);

/// A rewritten record is in memory twice while it is copied into its batch.
const COPIES: usize = 2;

/// Returns the size limit at which a fetch needs no more memory than one without collections.
pub(super) fn bytes_max(parts: &[PartitionFetch], plan: &MemoryPlan) -> usize {
    let has_collection = parts.iter().any(|part| part.collection.is_some());
    if has_collection { plan.fetch_bytes_max() / (1 + COPIES) } else { usize::MAX }
}

/// Returns the memory that [`rewrite`] needs besides the stored batches, as far as they are read.
pub(super) fn memory_needed(parts: &[PartitionFetch], bytes_max: usize) -> usize {
    let mut needed = 0;
    for part in parts {
        let Some(route) = &part.collection else { continue };
        needed = COPIES * bytes_max;
        if part.bytes > 0 {
            let limit = Limit { bytes: bytes_max, at_least_one: true };
            let first =
                Rewriter::new(format(route), part.batches.clone(), part.fetch_offset, limit);
            return needed.max(COPIES * first.next_record_bytes_max());
        }
    }
    needed
}

/// Replaces the stored batches of all collections, and returns the number of records in `parts`.
///
/// Only the first record of the first collection may exceed `bytes_max`.
pub(super) async fn rewrite(
    rt: &Runtime,
    parts: &mut [PartitionFetch],
    bytes_max: usize,
    class: SchedulingClass,
) -> u64 {
    let plain_bytes =
        parts.iter().filter(|part| part.collection.is_none()).map(|part| part.bytes).sum();
    let mut left = Limit {
        bytes: bytes_max.saturating_sub(plain_bytes),
        at_least_one: plain_bytes <= FETCH_BYTES_MAX,
    };
    for part in parts.iter_mut().filter(|part| part.bytes > 0) {
        let Some(route) = &part.collection else { continue };
        let limit = Limit { bytes: left.bytes.min(part.bytes_max), ..left };
        let rewriter =
            Rewriter::new(format(route), mem::take(&mut part.batches), part.fetch_offset, limit);
        part.reset();
        match run(rt, rewriter, class).await {
            Ok(Rewritten { batches, next }) => (part.batches, part.next) = (batches, next),
            Err(error) => part.error = Some(error),
        }
        part.bytes = part.batches.iter().map(Bytes::len).sum();
        left = Limit { bytes: left.bytes.saturating_sub(part.bytes), at_least_one: false };
    }
    let batches = parts.iter().flat_map(|part| &part.batches);
    batches.flat_map(|batch| Header::parse(batch)).map(|header| u64::from(header.count)).sum()
}

/// Runs all steps in the given scheduling class.
async fn run(
    rt: &Runtime,
    rewriter: Rewriter,
    class: SchedulingClass,
) -> Result<Rewritten, NodeError> {
    if class == SchedulingClass::Serve {
        return run_steps(rt, rewriter).await;
    }
    let (reply, reply_rx) = oneshot::channel();
    let task_rt = rt.clone();
    rt.spawn("replay documents", class, async move {
        // The caller may have dropped the receiver.
        let _ = reply.send(run_steps(&task_rt, rewriter).await);
    });
    reply_rx.await.map_err(|_| CoreStopped)?
}

async fn run_steps(rt: &Runtime, mut rewriter: Rewriter) -> Result<Rewritten, NodeError> {
    while !rewriter.is_done() {
        if rewriter.next_step_is_long() {
            let step = move || {
                rewriter.step();
                rewriter
            };
            rewriter = rt.offload("rewrite a document", step).await.map_err(LogError::from)?;
        } else {
            rewriter.step();
            rt.yield_if_needed().await;
        }
    }
    let damaged =
        |error| LogError::BadBatch { what: format!("a stored change cannot be read: {error}") };
    Ok(rewriter.finish().map_err(damaged)?)
}

fn format(route: &CollectionRoute) -> Format {
    let namespace = &route.collection.namespace;
    match route.format {
        DocumentFormat::Json => Format::Json,
        DocumentFormat::Bson => Format::Bson,
        DocumentFormat::Debezium => Format::Debezium {
            database: namespace.database().to_owned(),
            collection: namespace.collection().to_owned(),
        },
    }
}

#[cfg(test)]
mod tests;
