//! The versions of a replicated collection's documents, and the checks of a client's write to one.

use crate::{
    execution::Execution,
    failure::{Result, of_log, unavailable},
};
use millpond_bson::Document;
use millpond_partition::regional::Role;
use millpond_query::{Code, Error};
use millpond_runtime::{Offset, Rt};
use millpond_shard::{
    TransactionId,
    record::{Change, Provenance},
    transaction::{Intent, Outputs, no_such_transaction},
    version::{Stamp, Version, Versioned},
};
use std::time::Duration;

/// Size of a document above which a policy runs off the core.
pub(crate) const INLINE_BYTES_MAX: usize = 64 << 10;

/// Interval at which a commit looks whether its leader is ready, and how often.
const READY_POLL: Duration = Duration::from_millis(10);
const READY_POLLS: usize = 20;

/// Fails if this region must not accept the request's write at the moment.
pub(crate) fn check_writable(shard: &Execution<'_>) -> Result<()> {
    let obstacle =
        shard.partition.regional.obstacle(shard.leader.term(), || shard.host.has_lease());
    obstacle.map_or(Ok(()), |why| Err(unavailable(why)))
}

/// Waits briefly for a new leader to confirm its role, if [`check_commit`] would fail without that.
pub(crate) async fn await_ready(shard: &Execution<'_>, outputs: &Outputs) {
    let regional = &shard.partition.regional;
    let is_needed = || match regional.role() {
        Some(role) => role.writes(),
        None => outputs.events.iter().any(|it| shard.host.is_home_of(it.topic_id) == Some(true)),
    };
    for _ in 0..READY_POLLS {
        if regional.is_ready(shard.leader.term()) || !is_needed() {
            return;
        }
        shard.rt().sleep(READY_POLL).await;
    }
}

/// Aborts a client's transaction unless this region is still the home of what it changes.
pub(crate) fn check_commit(
    shard: &Execution<'_>,
    id: TransactionId,
    outputs: &Outputs,
) -> Result<()> {
    let is_copy = |it: &Intent| it.provenance.as_ref().is_some_and(|it| it.copied.is_some());
    if shard.leader.workspaces(|all| all.get(&id).is_some_and(|it| it.intents().any(is_copy))) {
        return Ok(());
    }
    let (regional, term) = (&shard.partition.regional, shard.leader.term());
    let homes = outputs.events.iter().filter_map(|it| shard.host.is_home_of(it.topic_id));
    let of_events = homes.reduce(|a, b| a && b).and_then(|is_home| match is_home {
        false => Some("the home of one of its topics is moving, or is another region"),
        // Until then, the catalog of this node may be behind.
        true if !regional.is_ready(term) => Some("its leader is confirming the home"),
        true if !shard.host.has_lease() => Some("this region has no contact with a majority"),
        true => None,
    });
    let obstacle = regional.obstacle(term, || shard.host.has_lease()).or(of_events);
    obstacle.map_or(Ok(()), |why| Err(no_such_transaction(why).into()))
}

/// Fails if the record at `offset`, of an earlier attempt of a write, may have become a conflict.
///
/// A home keeps its own writes and those that it has taken over. It does not know what the homes
/// between an older write and itself have decided.
pub(crate) async fn check_recallable(shard: &Execution<'_>, offset: Offset) -> Result<()> {
    let partition = &shard.partition;
    let Some(role) = partition.regional.role().filter(|role| role.epoch > 2) else { return Ok(()) };
    let record = partition.log.read_record(partition.group, offset).await.map_err(of_log)?;
    let change = record.as_ref().map(Change::decode).transpose().map_err(unavailable)?;
    let provenance = change.and_then(|it| it.provenance).filter(|it| it.stream == role.stream);
    if provenance.is_some_and(|it| it.version.stamp.epoch >= role.epoch - 1) {
        return Ok(());
    }
    let message = "the write was executed, but the home has moved twice since then; it is either \
                   in the collection or in config.conflicts";
    Err(Error::new(Code::INCOMPLETE_TRANSACTION_HISTORY, message).into())
}

/// Returns the stamp of a change that is made now.
pub(crate) fn stamp(shard: &Execution<'_>, role: &Role) -> Result<Stamp> {
    let time = shard.leader.pending(|pending| pending.next_time(shard.now()))?;
    Ok(Stamp { epoch: role.epoch, time, region: role.me })
}

/// Returns the version of a document whose lock the caller holds; `None` if it never existed.
pub(crate) async fn newest(
    shard: &Execution<'_>,
    role: &Role,
    key: &[u8],
) -> Result<Option<Version>> {
    let (leader, storage) = (&shard.leader, shard.replica.storage());
    let own = shard.membership.get().and_then(|membership| {
        leader.workspaces(|all| all.get(&membership.id)?.intent(key)?.provenance.clone())
    });
    let staged = leader.pending(|pending| pending.provenance(key).cloned())?;
    let mut found = own.map(|own| *own).or(staged);
    if found.is_none() {
        if let Some(end) = leader.pending(|it| it.version(key).map(|_| it.state().end))? {
            leader.wait_applied(end).await?;
        }
        found = storage.provenance(key).await?;
    }
    Ok(match found.filter(|it| it.stream == role.stream) {
        Some(provenance) => Some(provenance.version),
        None => storage.time_of(key).await?.map(|time| Version::implicit(role.me, time)),
    })
}

/// Returns the provenance of a client's change of the document `before`.
pub(crate) async fn of_write(
    shard: &Execution<'_>,
    role: &Role,
    before: Option<&Document>,
    change: &Change,
) -> Result<Provenance> {
    let base_checksum = before.filter(|_| change.description.is_some()).map_or(0, checksum);
    let before = newest(shard, role, &change.key)
        .await?
        .map(|version| Versioned { version, document: before.cloned() });
    let (policy, after) = (shard.partition.regional.policy(), change.document.clone());
    let is_costly = change.bytes_max() > INLINE_BYTES_MAX && policy.name() == "fields";
    let stamp = stamp(shard, role)?;
    let written = move || Ok(policy.written(before.as_ref(), after.as_ref(), stamp));
    let version = if is_costly { shard.evaluator.on_pool(written).await } else { written() }?;
    Ok(Provenance { stream: role.stream, version, base_checksum, copied: None })
}

/// Returns the value of [`Provenance::base_checksum`] for a document.
pub(crate) fn checksum(document: &Document) -> u32 {
    crc32c::crc32c(document.as_bytes())
}
