//! Merges the changes of another region into a shard, as ordinary records of its log.
//!
//! Each change is decided under the lock of its document. Its conflict is recorded before the change
//! is staged, so a crash repeats a conflict and never loses one. Validators and unique indexes do
//! not apply: the region that took the write has enforced them.
//!
//! A document without valid keys in an index must neither stop the merge nor be missing from the
//! index. In active mode, the home rejects it by writing its own version again. Any other region
//! drops its copy of the index, and builds it again once the home has rejected the document.

use crate::{
    append,
    execution::Execution,
    failure::{Result, disk_full, unavailable},
    index_check::IndexKeys,
    index_commands,
    indexes::entries_of,
    isolation, versions,
    write::memory_for,
};
use bytes::Bytes;
use millpond_batch::HEADER_BYTES;
use millpond_bson::{Document, doc, key};
use millpond_partition::regional::Role;
use millpond_resources::MemoryPermit;
use millpond_runtime::Rt;
use millpond_shard::{
    ErrorKind,
    entry::Entry,
    indexes::IndexCommand,
    record::{Change, Provenance},
    shipping::{Action, Shipped, Standing, decide, kind_of},
    time::UNAWAITED_MS_MAX,
    version::{Conflict, Versioned},
};
use std::rc::Rc;

/// The result of an attempt to merge one change.
enum Merged {
    Done,
    /// The home has yet to decide on it.
    Deferred,
    /// An index of this region refuses the resulting document, which has this key.
    Refused(Bytes, Document),
}

/// Merges changes in their order, and waits until they are committed. Returns false if the home has
/// yet to decide on one of them.
///
/// `record` makes a conflict of the document with this `{_id: ...}` durable. Its last argument is
/// the error of an index that has refused the loser.
pub async fn merge(
    shard: &Execution<'_>,
    role: &Rc<Role>,
    changes: Vec<Shipped>,
    record: impl AsyncFn(&Document, Conflict, Option<String>) -> Result<()>,
) -> Result<bool> {
    let mut rest = &changes[..];
    while let [shipped, later @ ..] = rest {
        shard.rt().yield_if_needed().await;
        match merge_one(shard, role, shipped, &record).await? {
            Merged::Done => rest = later,
            Merged::Deferred => break,
            Merged::Refused(key, document) => {
                Box::pin(drop_refusing(shard, role, &key, &document)).await?;
            }
        }
    }
    settle(shard).await.map(|()| rest.is_empty())
}

/// Drops the indexes in which a document has no valid keys, or all if it has too many keys.
async fn drop_refusing(
    shard: &Execution<'_>,
    role: &Role,
    key: &Bytes,
    document: &Document,
) -> Result<()> {
    let (set, mut all, mut refusing) = (shard.indexes_for_write().await?, Vec::new(), Vec::new());
    for (definition, _) in set.iter() {
        all.push(definition.index.name().to_owned());
        if entries_of(&shard.evaluator, &definition.index, document).await?.is_err() {
            refusing.push(definition.index.name().to_owned());
        }
    }
    // Otherwise the index was dropped meanwhile.
    let has_too_many = refusing.is_empty()
        && matches!(IndexKeys::of(shard, key, document).await, Err(ErrorKind::Failed(_)));
    let indexes = if has_too_many { all } else { refusing };
    tracing::warn!(
        topic = role.topic,
        ?indexes,
        "dropping copies of indexes that refuse a document of another region"
    );
    index_commands::execute(shard, IndexCommand::Drop(indexes)).await.map(drop)
}

/// Waits until the log has all changes that were accepted so far, also those of transactions.
pub async fn drain(shard: &Execution<'_>) -> Result<()> {
    let _drained = isolation::drain(shard).await?;
    settle(shard).await
}

async fn settle(shard: &Execution<'_>) -> Result<()> {
    shard.leader.wait_applied(shard.leader.pending(|pending| pending.state().end)?).await
}

async fn merge_one(
    shard: &Execution<'_>,
    role: &Rc<Role>,
    shipped: &Shipped,
    record: &impl AsyncFn(&Document, Conflict, Option<String>) -> Result<()>,
) -> Result<Merged> {
    let named = shipped.state.document.as_ref().or(shipped.deleted_id.as_ref());
    let id =
        named.and_then(|it| it.get("_id")).ok_or_else(|| unavailable("a change has no _id"))?;
    let (key, id) = (Bytes::from(key::encode(id)), doc! {"_id": id});
    let (entry, _lock) = isolation::begin_change(shard, &key).await?;
    let (version, remote) = (versions::newest(shard, role, &key).await?, &shipped.state.version);
    if version.as_ref().is_some_and(|it| it.covers(remote) && !remote.covers(it)) {
        return Ok(Merged::Done);
    }
    let before = match &entry {
        Some(entry) => Some(shard.examine(entry).await?.0),
        None => None,
    };
    let local = version.map(|version| Versioned { version, document: before.clone() });
    let (action, conflict) = decide_on(shard, role, local, shipped).await?;
    if let Some(conflict) = conflict {
        record(&id, conflict, None).await?;
    }
    let mut change = match action {
        Action::Keep => return Ok(Merged::Done),
        Action::Defer => return Ok(Merged::Deferred),
        Action::Adopt => copy_of(role, key, before.as_ref(), shipped.clone()),
        Action::Author(state) => change_to(role, key, before.is_some(), state, None),
    };
    let mut may_reject = role.writer.is_none() && role.home == role.me;
    loop {
        change.deleted_id = change.document.is_none().then(|| id.clone());
        let (refusal, document) = match (prepare(shard, &change).await, &change.document) {
            (Err(ErrorKind::Failed(refusal)), Some(document)) => (refusal, document.clone()),
            (prepared, _) => {
                return stage(shard, role, change, entry, prepared?).map(|()| Merged::Done);
            }
        };
        let Some(refused) = change.provenance.filter(|_| std::mem::take(&mut may_reject)) else {
            return Ok(Merged::Refused(change.key, document));
        };
        // To the other regions, this is a client's write that has seen the refused one.
        let loser = Versioned { version: refused.version, document: Some(document) };
        let (policy, stamp) = (shard.partition.regional.policy(), versions::stamp(shard, role)?);
        let version = policy.written(Some(&loser), before.as_ref(), stamp);
        let winner = Versioned { version, document: before.clone() };
        change = change_to(role, change.key, before.is_some(), winner.clone(), None);
        let conflict = Conflict { winner, loser, fields: Vec::new() };
        record(&id, conflict, Some(refusal.message.to_string())).await?;
    }
}

async fn decide_on(
    shard: &Execution<'_>,
    role: &Role,
    local: Option<Versioned>,
    Shipped { state: remote, source, .. }: &Shipped,
) -> Result<(Action, Option<Conflict>)> {
    let standing = match role.writer {
        Some(_) if role.writes() => Standing::Home(versions::stamp(shard, role)?),
        Some(home) if home == role.me => Standing::Heir(role.failover_epoch),
        Some(home) if home == source.via => Standing::Follower,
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

fn stage(
    shard: &Execution<'_>,
    role: &Rc<Role>,
    change: Change,
    replaced: Option<Entry>,
    (memory, index_keys): (MemoryPermit, Option<IndexKeys>),
) -> Result<()> {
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

/// Returns the memory of a change, and its keys in the current indexes. No await may separate this
/// from [`stage`].
async fn prepare(
    shard: &Execution<'_>,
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
