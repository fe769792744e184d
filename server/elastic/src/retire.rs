//! Lets sealed shards fade at the end of their collection's history, and drops them a day later.

use millpond_metadata::catalog::{Hold, ShardChange, ShardStep};
use millpond_node::Core;
use millpond_partition::Partition;
use millpond_router::Caller;
use millpond_runtime::{Offset, Rt};
use millpond_shard::CommitTime;
use std::{rc::Rc, time::Duration};

/// The shortest time for which a sealed shard is kept. Retries of writes need it for so long.
const HISTORY_MS_MIN: i64 = 10 * 60_000;
/// How long a faded shard is kept, unless the history is shorter. A consumer that has begun to read it
/// needs its deletes.
const FADED_MS: i64 = 24 * 3_600_000;
/// The part of the disk beyond which the sealed shards of a node are kept only for the shortest times.
const DISK_SHARE: u64 = 10;
const CHECK_INTERVAL: Duration = Duration::from_secs(30);

/// Retires a sealed shard, and those before it, once it is due. Ends when this core no longer leads it.
pub(crate) async fn run(core: Rc<Core>, partition: Rc<Partition>) {
    while partition.serves().is_ok() && !core.lifecycle.is_stopping() {
        let sealed = core.catalog.borrow().shard_of(partition.group).and_then(|(topic, shard)| {
            let seal =
                shard.seal.filter(|_| topic.shards().is_some_and(|it| !it.is_retired(shard)))?;
            Some((topic.topic_id, seal.time, shard.faded_ms, topic.settings.documents?.history_ms))
        });
        let Some((topic_id, time, faded_ms, history_ms)) = sealed else { return };
        let (now_ms, history_ms) =
            (core.clock.expiry_ms().unwrap_or(0), history_ms.min(i64::MAX as u64) as i64);
        let (step, age_ms, kept_ms) = match faded_ms {
            Some(since_ms) => {
                (ShardStep::Retire(time), now_ms - since_ms, history_ms.min(FADED_MS))
            }
            None => (ShardStep::Fade(time, now_ms), now_ms - CommitTime(time).ms(), history_ms),
        };
        let may_end = age_ms >= HISTORY_MS_MIN && partition.hold.get() == Hold::None;
        if may_end && (age_ms >= kept_ms || is_disk_short(&core).await) {
            let change = ShardChange { topic_id, step };
            if let Err(error) =
                core.documents(&Caller::default()).metadata().change_shards(change).await
            {
                tracing::warn!(topic_id, %error, "failed to retire a sealed shard, will retry");
            }
        }
        core.rt.sleep(CHECK_INTERVAL).await;
    }
}

/// Whether the sealed shards of this node take more than their share of its disk, or of what is free.
async fn is_disk_short(core: &Rc<Core>) -> bool {
    let (sizes, space) = (core.sizes_here().await, core.disk_space().await);
    let catalog = core.catalog.borrow();
    let is_sealed = |group| catalog.shard_of(group).is_some_and(|(_, it)| it.seal.is_some());
    let log_bytes: u64 = sizes.into_iter().filter(|it| is_sealed(it.0)).map(|it| it.1).sum();
    // Their stores are about as large as their logs.
    2 * log_bytes > (space.total_bytes / DISK_SHARE).min(space.free_bytes)
}

/// Frees the local replica of a partition's first shard, which is retired. Its order records stay.
pub(crate) fn trim(core: &Core, partition: &Partition) {
    let group = partition.group;
    let seal = core.catalog.borrow().shard_of(group).and_then(|(_, shard)| shard.seal);
    let Some((end, state)) = seal.map(|it| Offset(it.offset)).zip(partition.state().ok()) else {
        return;
    };
    let is_due = state.start_offset < end && end <= state.high_watermark;
    if is_due
        && partition.hold.get() != Hold::Locked
        && let Err(error) = partition.log.trim(group, end)
    {
        tracing::debug!(group = group.0, %error, "failed to trim a retired shard, will retry");
    }
    if let Some(directory) = core.shards.directory(group) {
        directory.forget_trimmed(group);
    }
}
