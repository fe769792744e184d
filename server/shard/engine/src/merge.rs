//! Merges the changes of another region into a shard, as ordinary records of its log.
//!
//! Each change is decided under the lock of its document. In active mode, its conflict is recorded
//! before the change is staged, so a crash repeats a conflict and never loses one. The changes of a
//! home are *replayed*: the later stamp wins. Validators and unique indexes do not apply: the
//! region that took the write has enforced them.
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
    isolation,
    locks::Resource,
    versions,
    write::memory_for,
};
use bytes::Bytes;
use millpond_batch::HEADER_BYTES;
use millpond_bson::{Document, doc, key};
use millpond_partition::regional::Role;
use millpond_query::{Code, Error};
use millpond_resources::MemoryPermit;
use millpond_runtime::Rt;
use millpond_shard::{
    ErrorKind, Response, Written,
    entry::Entry,
    indexes::IndexCommand,
    record::{Change, Provenance},
    shipping::{Replay, Shipped, kind_of},
    time::UNAWAITED_MS_MAX,
    version::{Conflict, Merge, Versioned},
};
use std::rc::Rc;

/// An index of this region refuses a document, which has this key.
struct Refused(Bytes, Document);

/// Merges the changes of an active collection in their order, and waits until they are committed.
///
/// `record` makes a conflict of the document with this `{_id: ...}` durable. Its last argument is
/// the error of an index that has refused the loser.
pub async fn merge(
    shard: &Execution<'_>,
    role: &Rc<Role>,
    changes: Vec<Shipped>,
    record: impl AsyncFn(&Document, Conflict, Option<String>) -> Result<()>,
) -> Result<()> {
    for shipped in &changes {
        shard.rt().yield_if_needed().await;
        while let Err(Refused(key, document)) = merge_one(shard, role, shipped, &record).await? {
            Box::pin(drop_refusing(shard, role, &key, &document)).await?;
        }
    }
    settle(shard).await
}

/// Executes a [`Replay`].
pub(crate) async fn replay(shard: &Execution<'_>, request: Replay) -> Result<Response> {
    let role =
        shard.partition.regional.role().filter(|it| it.stream == request.stream && !it.writes());
    let role = role.ok_or_else(|| unavailable("its home has moved"))?;
    let membership = shard.membership.get();
    if let Some(membership) = membership {
        isolation::join(shard, membership).await?;
    }
    for shipped in request.changes {
        shard.rt().yield_if_needed().await;
        if let Err(Refused(key, document)) = replay_one(shard, &role, shipped).await? {
            // An index is not dropped while a transaction is open.
            membership.inspect(|it| shard.leader.forget(&it.id));
            Box::pin(drop_refusing(shard, &role, &key, &document)).await?;
            let message = "an index has refused a document of the home";
            return Err(Error::new(Code::WRITE_CONFLICT, message).into());
        }
    }
    let joined = membership.map(|it| isolation::leave(shard, it)).transpose()?;
    // What it has passed over may be staged only.
    settle(shard).await?;
    Ok(Response::Written(Written { joined, ..Written::default() }))
}

async fn replay_one(
    shard: &Execution<'_>,
    role: &Rc<Role>,
    shipped: Shipped,
) -> Result<Result<(), Refused>> {
    let key = key_of(&shipped)?;
    let resource = Resource::Document(key.clone());
    let _lock = isolation::lock(shard, resource.clone()).await?;
    let (local, stamp) = (versions::newest(shard, role, &key).await?, shipped.state.version.stamp);
    // Before the replication, all changes of a transaction had the same stamp, with the epoch 0.
    if local.is_some_and(|it| it.stamp > stamp || it.stamp == stamp && stamp.epoch > 0) {
        return Ok(Ok(()));
    }
    let (entry, deleted_id) = (shard.newest(&key).await?, shipped.deleted_id.clone());
    let mut before = None;
    if let Some(entry) = entry.as_ref().filter(|_| shipped.description.is_some()) {
        before = Some(shard.examine(entry).await?.0);
    }
    let change = copy_of(role, key, entry.is_some(), before.as_ref(), shipped);
    let change = Change { deleted_id, ..change };
    let (memory, keys) = match (prepare(shard, &change).await, &change.document) {
        (Err(ErrorKind::Failed(_)), Some(it)) => return Ok(Err(Refused(change.key, it.clone()))),
        (prepared, _) => prepared?,
    };
    let Some(membership) = shard.membership.get() else {
        return stage(shard, role, change, entry, (memory, keys)).map(Ok);
    };
    admit(shard, role, &change)?;
    shard.leader.workspaces(|all| all.grant(membership.id, resource));
    let keys = keys.map(IndexKeys::into_keys).unwrap_or_default();
    isolation::buffer(shard, change, entry.as_ref(), keys).map(Ok)
}

fn key_of(shipped: &Shipped) -> Result<Bytes> {
    Ok(key::encode(shipped.id().ok_or_else(|| unavailable("a change has no _id"))?).into())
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

async fn settle(shard: &Execution<'_>) -> Result<()> {
    shard.leader.wait_applied(shard.leader.pending(|pending| pending.state().end)?).await
}

async fn merge_one(
    shard: &Execution<'_>,
    role: &Rc<Role>,
    shipped: &Shipped,
    record: &impl AsyncFn(&Document, Conflict, Option<String>) -> Result<()>,
) -> Result<Result<(), Refused>> {
    let (key, id) = (key_of(shipped)?, doc! {"_id": shipped.id()});
    let (entry, _lock) = isolation::begin_change(shard, &key).await?;
    let (version, remote) = (versions::newest(shard, role, &key).await?, &shipped.state.version);
    if version.as_ref().is_some_and(|it| it.covers(remote) && !remote.covers(it)) {
        return Ok(Ok(()));
    }
    let before = match &entry {
        Some(entry) => Some(shard.examine(entry).await?.0),
        None => None,
    };
    let local = version.map(|version| Versioned { version, document: before.clone() });
    let mut change = match decide(shard, local, shipped.state.clone()).await? {
        Merge::Keep => return Ok(Ok(())),
        Merge::Adopt => copy_of(role, key, before.is_some(), before.as_ref(), shipped.clone()),
        Merge::Combine { result, conflict } => {
            if let Some(conflict) = conflict {
                record(&id, conflict, None).await?;
            }
            change_to(role, key, before.is_some(), result, None)
        }
    };
    let mut may_reject = role.home == role.me;
    loop {
        change.deleted_id = change.document.is_none().then(|| id.clone());
        let (refusal, document) = match (prepare(shard, &change).await, &change.document) {
            (Err(ErrorKind::Failed(refusal)), Some(document)) => (refusal, document.clone()),
            (prepared, _) => {
                return stage(shard, role, change, entry, prepared?).map(Ok);
            }
        };
        let Some(refused) = change.provenance.filter(|_| std::mem::take(&mut may_reject)) else {
            return Ok(Err(Refused(change.key, document)));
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

async fn decide(
    shard: &Execution<'_>,
    local: Option<Versioned>,
    remote: Versioned,
) -> Result<Merge> {
    let policy = shard.partition.regional.policy();
    let bytes = remote.document.as_ref().map_or(0, Document::byte_len);
    let is_costly = local.as_ref().is_some_and(|it| !remote.version.covers(&it.version))
        && (bytes > versions::INLINE_BYTES_MAX || policy.name() == "rule");
    let merge = move || Ok(policy.merge(local.as_ref(), &remote));
    Ok(if is_costly { shard.evaluator.on_pool(merge).await } else { merge() }?)
}

/// Returns the record that adopts a change. It is an update only if it replaces the same document
/// as the original did.
fn copy_of(
    role: &Role,
    key: Bytes,
    exists: bool,
    before: Option<&Document>,
    shipped: Shipped,
) -> Change {
    let fits = |(base, _): &(u32, Document)| before.map(versions::checksum) == Some(*base);
    let description = shipped.description.filter(fits);
    let mut change = change_to(role, key, exists, shipped.state, description);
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
    admit(shard, role, &change)?;
    let now = shard.now();
    shard.leader.pending(|pending| {
        pending.stage(change, replaced.as_ref(), now, Some(memory));
        pending.stage_index_keys(index_keys.map(IndexKeys::into_keys).unwrap_or_default());
    })?;
    append::start(&shard.partition, &shard.leader);
    Ok(())
}

/// Fails unless the shard takes a change now.
fn admit(shard: &Execution<'_>, role: &Rc<Role>, change: &Change) -> Result<()> {
    if !shard.partition.regional.has_role(role) {
        return Err(unavailable("its home has moved"));
    } else if change.document.is_some() && shard.directory.is_disk_low() {
        return Err(disk_full());
    } else if HEADER_BYTES + change.bytes_max() > shard.partition.log.entry_bytes_max() {
        let message = "a document is too large for the journal files of this server";
        return Err(Error::new(Code::BSON_OBJECT_TOO_LARGE, message).into());
    }
    // A copy commits after its original, unless local writes would then wait for the clock.
    let latest_ms = shard.host.physical_ms() + UNAWAITED_MS_MAX;
    let copied = change.provenance.as_ref().and_then(|it| it.copied);
    let original = copied.map(|it| it.time).filter(|time| time.ms() <= latest_ms);
    shard.leader.pending(|pending| pending.observe(original.unwrap_or_default()))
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
