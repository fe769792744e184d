//! Merges the changes of another region into a shard, as ordinary records of its log.
//!
//! Each change is decided under the lock of its document. Its conflict is recorded before the change
//! is staged, so a crash repeats a conflict and never loses one. Validators and unique indexes do
//! not apply: the region that took the write has enforced them.

use super::{
    append,
    execution::Execution,
    failure::{Result, disk_full, unavailable},
    index_check::IndexKeys,
    isolation, versions,
    write::memory_for,
};
use crate::{budget::MemoryPermit, partition::regional::Role};
use bytes::Bytes;
use millpond_batch::HEADER_BYTES;
use millpond_bson::{Document, doc, key};
use millpond_runtime::Rt;
use millpond_shard::{
    entry::Entry,
    record::{Change, Provenance},
    shipping::{Action, Shipped, Standing, decide, kind_of},
    time::UNAWAITED_MS_MAX,
    version::{Conflict, Versioned},
};
use std::rc::Rc;

/// Merges changes in their order, and waits until they are committed. Returns false if the home has
/// yet to decide on one of them.
///
/// `record` makes a conflict of the document with this `{_id: ...}` durable.
pub(crate) async fn merge<R: Rt>(
    shard: &Execution<'_, R>,
    role: &Rc<Role>,
    changes: Vec<Shipped>,
    record: impl AsyncFn(&Document, Conflict) -> Result<()>,
) -> Result<bool> {
    let mut is_complete = true;
    for shipped in changes {
        shard.rt().yield_if_needed().await;
        is_complete = merge_one(shard, role, shipped, &record).await?;
        if !is_complete {
            break;
        }
    }
    settle(shard).await.map(|()| is_complete)
}

/// Waits until the log has all changes that were accepted so far, also those of transactions.
pub(crate) async fn drain<R: Rt>(shard: &Execution<'_, R>) -> Result<()> {
    let _drained = isolation::drain(shard).await?;
    settle(shard).await
}

async fn settle<R: Rt>(shard: &Execution<'_, R>) -> Result<()> {
    shard.leader.wait_applied(shard.leader.pending(|pending| pending.state().end)?).await
}

async fn merge_one<R: Rt>(
    shard: &Execution<'_, R>,
    role: &Rc<Role>,
    shipped: Shipped,
    record: &impl AsyncFn(&Document, Conflict) -> Result<()>,
) -> Result<bool> {
    let named = shipped.state.document.as_ref().or(shipped.deleted_id.as_ref());
    let id =
        named.and_then(|it| it.get("_id")).ok_or_else(|| unavailable("a change has no _id"))?;
    let (key, id) = (Bytes::from(key::encode(id)), doc! {"_id": id});
    let (entry, _lock) = isolation::begin_change(shard, &key).await?;
    let (version, remote) = (versions::newest(shard, role, &key).await?, &shipped.state.version);
    if version.as_ref().is_some_and(|it| it.covers(remote) && !remote.covers(it)) {
        return Ok(true);
    }
    let before = match &entry {
        Some(entry) => Some(shard.examine(entry).await?.0),
        None => None,
    };
    let local = version.map(|version| Versioned { version, document: before.clone() });
    let (action, conflict) = decide_on(shard, role, local, &shipped).await?;
    if let Some(conflict) = conflict {
        record(&id, conflict).await?;
    }
    let mut change = match action {
        Action::Keep => return Ok(true),
        Action::Defer => return Ok(false),
        Action::Adopt => copy_of(role, key, before.as_ref(), shipped),
        Action::Author(state) => change_to(role, key, before.is_some(), state, None),
    };
    change.deleted_id = change.document.is_none().then_some(id);
    stage(shard, role, change, entry).await.map(|()| true)
}

async fn decide_on<R: Rt>(
    shard: &Execution<'_, R>,
    role: &Role,
    local: Option<Versioned>,
    Shipped { state: remote, source, .. }: &Shipped,
) -> Result<(Action, Option<Conflict>)> {
    let standing = match role.writer {
        Some(_) if role.writes() => Standing::Home(versions::stamp(shard, role)?),
        Some(home) if [role.me, source.via].contains(&home) => Standing::Follower,
        Some(_) => Standing::Bystander(role.epoch),
        None => {
            let (policy, remote) = (shard.partition.regional.policy(), remote.clone());
            let bytes = remote.document.as_ref().map_or(0, Document::byte_len);
            let is_costly = local.as_ref().is_some_and(|it| !remote.version.covers(&it.version))
                && (bytes > versions::INLINE_BYTES_MAX || policy.name() == "rule");
            let merge = move || Ok(decide(Standing::Peer(&policy), local.as_ref(), &remote));
            return Ok(if is_costly { shard.evaluator.on_pool(merge).await } else { merge() }?);
        }
    };
    Ok(decide(standing, local.as_ref(), remote))
}

/// Returns the record that adopts a change. It is an update only if it replaces the same document
/// as the original did.
fn copy_of(role: &Role, key: Bytes, before: Option<&Document>, shipped: Shipped) -> Change {
    let fits = |(base, _): &(u32, Document)| before.map(versions::checksum) == Some(*base);
    let description = shipped.description.filter(fits);
    let mut change = change_to(role, key, before.is_some(), shipped.state, description);
    change.provenance.iter_mut().for_each(|it| it.copied = Some(shipped.source));
    // With the session, a retry at the next home is recognised.
    Change { origin: shipped.origin.filter(|_| role.writer.is_some()), ..change }
}

fn change_to(
    role: &Role,
    key: Bytes,
    exists: bool,
    Versioned { version, document }: Versioned,
    description: Option<(u32, Document)>,
) -> Change {
    let kind = kind_of(exists, document.as_ref(), description.is_some());
    let (base_checksum, description) = description.filter(|_| document.is_some()).unzip();
    let base_checksum = base_checksum.unwrap_or(0);
    let provenance = Provenance { stream: role.stream, version, base_checksum, copied: None };
    // The copy does not keep the whole page in memory.
    let document = document.map(|document| document.detach());
    Change {
        document,
        description,
        provenance: Some(Box::new(provenance)),
        ..Change::new(kind, key)
    }
}

async fn stage<R: Rt>(
    shard: &Execution<'_, R>,
    role: &Rc<Role>,
    change: Change,
    replaced: Option<Entry>,
) -> Result<()> {
    let (memory, index_keys) = prepare(shard, &change).await?;
    if !shard.partition.regional.has_role(role) {
        return Err(unavailable("its home has moved"));
    } else if change.document.is_some() && shard.directory.is_disk_low() {
        return Err(disk_full());
    } else if HEADER_BYTES + change.bytes_max() > shard.partition.log.entry_bytes_max() {
        return Err(unavailable("a document is too large for the journal files of this server"));
    }
    let (now, copied) = (shard.now(), change.provenance.as_ref().and_then(|it| it.copied));
    let latest_ms = shard.host.physical_ms() + UNAWAITED_MS_MAX;
    shard.leader.pending(|pending| {
        // A copy commits after its original, unless local writes would then wait for the clock.
        if let Some(original) = copied.filter(|it| it.time.ms() <= latest_ms) {
            pending.observe(original.time);
        }
        pending.stage(change, replaced.as_ref(), now, Some(memory));
        pending.stage_index_keys(index_keys.map(IndexKeys::into_keys).unwrap_or_default());
    })?;
    append::start(&shard.partition, &shard.leader);
    Ok(())
}

/// Returns the memory of a change, and its keys in the current indexes.
async fn prepare<R: Rt>(
    shard: &Execution<'_, R>,
    change: &Change,
) -> Result<(MemoryPermit, Option<IndexKeys>)> {
    loop {
        let keys = match &change.document {
            Some(after) => Some(IndexKeys::of(shard, &change.key, after).await?),
            None => None,
        };
        let bytes = memory_for(change.bytes_max()) + keys.as_ref().map_or(0, |keys| keys.bytes);
        let memory = shard.resources.pending.take(bytes).await;
        if keys.as_ref().map_or(Ok(true), |keys| keys.are_current(shard))? {
            return Ok((memory, keys));
        }
    }
}
