//! Creates, changes and drops the indexes of a shard, while writes go on.
//!
//! A command reads the definitions and stages their replacement without an await in between, so
//! commands need no lock. Each step is in the log, so any later leader can complete a creation.

use crate::{
    append,
    cursor::Cursor,
    execution::Execution,
    failure::{Result, disk_full, unavailable},
    index_check::duplicate_key,
    isolation,
    key_holders::{Holder, holder_of},
    unique::{self, PROBE_BYTES_MAX, PROBE_KEYS_MAX},
};
use bytes::Bytes;
use millpond_bson::{Document, doc, key::Direction};
use millpond_query::{
    Code, Error, KeyRange,
    index::{ID_INDEX, Index, IndexId},
};
use millpond_shard::{
    ErrorKind, Response,
    indexes::Definition,
    indexes::{Definitions, IndexCommand, IndexList, IndexStatus, Phase},
    key::check_shard_key,
};
use std::{
    collections::BTreeMap,
    mem::{replace, take},
    sync::Arc,
};

const INDEX_BUILD_ABORTED: i32 = 276;
const CANNOT_CONVERT_INDEX_TO_UNIQUE: i32 = 359;
/// Entries of the first page that the search for duplicates reads.
const ROWS_EXPECTED: usize = 1024;

/// Executes a command, and returns the indexes after it.
pub(crate) async fn execute(shard: &Execution<'_>, command: IndexCommand) -> Result<Response> {
    let plans = &shard.replica.indexes().trees.plans;
    match command {
        IndexCommand::List => {}
        IndexCommand::Create(specs) => create(shard, &specs).await?,
        IndexCommand::Resume => {
            for (definition, _) in shard.indexes_for_write().await?.iter() {
                complete(shard, &[definition.id]).await?;
            }
        }
        IndexCommand::Drop(names) => {
            let keeps = |index: &Index| !names.iter().any(|name| name == index.name());
            edit(shard, |indexes| {
                indexes.all.retain(|definition| keeps(&definition.index));
                Ok(())
            })
            .await?;
        }
        IndexCommand::Alter(name, options) => alter(shard, &name, &options, false).await?,
        IndexCommand::Try(name, options) => alter(shard, &name, &options, true).await?,
        IndexCommand::ClearPlans(shape) => plans.borrow_mut().clear(shape),
        IndexCommand::SetFilter(filter) => plans.borrow_mut().set_filter(filter)?,
        IndexCommand::ClearFilters(shape) => plans.borrow_mut().clear_filters(shape),
    }
    shard.confirm_leadership().await?;
    let (set, mut indexes) = (shard.indexes_for_write().await?, Vec::new());
    for (definition, tree) in set.iter().filter(|(it, _)| !it.index.is_id()) {
        let (accesses, since_ms) = tree.count_accesses(0, shard.host.now_ms());
        let (spec, is_ready) = (definition.index.spec().clone(), definition.phase == Phase::Ready);
        indexes.push(IndexStatus { spec, is_ready, bytes: tree.state().bytes, accesses, since_ms });
    }
    let (filters, time) = (plans.borrow().filters().to_vec(), shard.replica.storage().state().time);
    Ok(Response::Indexes(IndexList { indexes, filters, time }))
}

/// Creates the index that keeps `_id` unique under a collation, unless it is ready. Duplicates that
/// the collection already has stay.
pub(crate) async fn ensure_id_index(shard: &Execution<'_>, collation: &Document) -> Result<()> {
    let set = shard.indexes_for_write().await?;
    let is_ready = set.iter().any(|(it, _)| it.index.is_id() && it.phase == Phase::Ready);
    // A full disk accepts only deletes, which must not fail here.
    if is_ready || shard.directory.is_disk_low() {
        return Ok(());
    }
    create(shard, &[doc! {"key": {"_id": 1}, "name": ID_INDEX, "collation": collation}]).await
}

/// Changes the definitions, and waits until the change is applied. Transactions end before it,
/// because their changes were checked against the old ones.
async fn edit<T>(
    shard: &Execution<'_>,
    change: impl Fn(&mut Definitions) -> Result<T>,
) -> Result<T> {
    let mut _drained;
    loop {
        let set = shard.indexes_for_write().await?;
        let mut definitions = set.definitions.clone();
        let output = change(&mut definitions)?;
        // The router may have checked them against an earlier shard key.
        let shard_key = shard.host.shard_key(shard.partition.group);
        definitions.all.iter().try_for_each(|it| check_shard_key(shard_key.as_ref(), &it.index))?;
        let record = definitions.encode();
        if record == set.definitions.encode() {
            return Ok(output);
        } else if shard.leader.has_transactions() {
            _drained = isolation::drain(shard).await?;
            continue;
        }
        shard.check_open()?;
        let end = shard.leader.pending(|pending| pending.stage_indexes(record, shard.now()))?;
        append::start(&shard.partition, &shard.leader);
        shard.leader.wait_applied(end).await?;
        shard.replica.indexes().trees.plans.borrow_mut().clear(None);
        return Ok(output);
    }
}

async fn create(shard: &Execution<'_>, specs: &[Document]) -> Result<()> {
    let add = |indexes: &mut Definitions| {
        let (count, mut ids) = (indexes.all.len(), Vec::new());
        for spec in specs {
            ids.push(indexes.add(Index::parse_listed(spec)?)?);
        }
        let is_refused = indexes.all.len() > count && shard.directory.is_disk_low();
        if is_refused { Err(disk_full()) } else { Ok(ids) }
    };
    complete(shard, &edit(shard, add).await?).await
}

/// Makes all of these indexes ready. If one of them fails, drops those that are not.
async fn complete(shard: &Execution<'_>, ids: &[IndexId]) -> Result<()> {
    let mut result = Ok(());
    for id in ids {
        if result.is_ok() {
            result = validate(shard, *id).await;
        }
    }
    match result {
        Ok(()) => advance(shard, ids, Phase::Ready).await,
        Err(failed @ ErrorKind::Failed(_)) => {
            edit(shard, |indexes| {
                indexes.all.retain(|it| it.phase == Phase::Ready || !ids.contains(&it.id));
                Ok(())
            })
            .await?;
            Err(failed)
        }
        other => other,
    }
}

/// Waits for the build of an index. Fails if a document has no valid keys, or a duplicate.
async fn validate(shard: &Execution<'_>, id: IndexId) -> Result<()> {
    let tree = shard.built_tree(id).await?.ok_or_else(aborted)?;
    let set = shard.indexes_for_write().await?;
    let (definition, _) = set.get(id).ok_or_else(aborted)?;
    if definition.phase == Phase::Ready {
        return Ok(());
    } else if let Some(failure) = tree.state().failure.clone() {
        return Err(failure.into());
    }
    if definition.index.is_unique() {
        // From here on writes add no duplicates, so the search finds all that there are.
        advance(shard, &[id], Phase::Validating).await?;
        check_unique(shard, definition, &definition.index).await?;
    }
    Ok(())
}

async fn advance(shard: &Execution<'_>, ids: &[IndexId], phase: Phase) -> Result<()> {
    edit(shard, |indexes| {
        for id in ids {
            let found = indexes.all.iter_mut().find(|it| it.id == *id).ok_or_else(aborted)?;
            found.phase = found.phase.max(phase);
        }
        Ok(())
    })
    .await
}

fn aborted() -> ErrorKind {
    Error::new(INDEX_BUILD_ABORTED, "the index was dropped while it was being built").into()
}

/// Fails if a document has the same key as another one, of any shard.
async fn check_unique(
    shard: &Execution<'_>,
    definition: &Definition,
    index: &Arc<Index>,
) -> Result<()> {
    let tree = shard.built_tree(definition.id).await?.ok_or_else(aborted)?;
    let storage = shard.replica.storage();
    let time = storage.state().time;
    let (snapshot, _entries) = (storage.pin(time)?, storage.pin_index(tree.incarnation, time)?);
    let (all, at) = (vec![KeyRange::all()], snapshot.time());
    let mut entries = Cursor::new(storage, all, Direction::Ascending, at, ROWS_EXPECTED)
        .in_index(tree.incarnation);
    let (mut last, mut unprobed, mut bytes) = (Bytes::new(), BTreeMap::new(), 0);
    let (key, id) = loop {
        let next = entries.next_entry(shard.rt()).await?;
        if next.is_none() || unprobed.len() == PROBE_KEYS_MAX || bytes >= PROBE_BYTES_MAX {
            bytes = 0;
            if let Some(taken) = taken_elsewhere(shard, definition, take(&mut unprobed)).await? {
                break taken;
            }
        }
        let Some((_, entry)) = next else { return Ok(()) };
        if replace(&mut last, entry.key.clone()) == entry.key {
            break (entry.key, entry.id);
        } else if shard.life.ids.is_some() {
            bytes += entry.key.len();
            unprobed.insert(entry.key, entry.id);
        }
    };
    let version = storage.get(&id, at).await?;
    let version = version.ok_or_else(|| unavailable("an index entry has no document"))?;
    let (document, _memory) = shard.examine(&version).await?;
    Err(duplicate_key(shard, index, &document, &key).await)
}

/// Returns one of some keys, with that of its document, if both this and another shard have it.
async fn taken_elsewhere(
    shard: &Execution<'_>,
    definition: &Definition,
    ids: BTreeMap<Bytes, Bytes>,
) -> Result<Option<(Bytes, Bytes)>> {
    let tree = shard.built_tree(definition.id).await?.ok_or_else(aborted)?;
    let mut keys = Vec::from_iter(ids.keys().cloned());
    while !keys.is_empty() {
        let (taken, contended) = unique::probe(shard, definition, &keys).await?;
        keys = contended;
        for key in taken {
            // The key may have moved since the snapshot.
            match holder_of(shard, definition, &tree, &key, &[]).await? {
                Ok(Holder::Present) => return Ok(ids.get(&key).cloned().map(|id| (key, id))),
                Ok(Holder::None | Holder::Former) => {}
                Err(_) => keys.push(key),
            }
        }
        if !keys.is_empty() {
            unique::give_way(shard).await?;
        }
    }
    Ok(None)
}

async fn alter(
    shard: &Execution<'_>,
    name: &str,
    options: &Document,
    is_dry_run: bool,
) -> Result<()> {
    let not_found = || Error::new(Code::INDEX_NOT_FOUND, format!("no ready index is named {name}"));
    let set = shard.indexes_for_write().await?;
    let ready = set.definitions.all.iter().filter(|definition| definition.phase == Phase::Ready);
    let old = { ready }.find(|it| it.index.name() == name).ok_or_else(not_found)?;
    let new = Arc::new(old.index.with_options(options)?);
    if new.is_unique() && !old.index.is_unique() {
        if !old.checks_duplicates() {
            let message = "set 'prepareUnique' on the index before making it unique";
            return Err(Error::new(Code::INVALID_OPTIONS, message).into());
        }
        check_unique(shard, old, &new).await.map_err(|error| match error {
            ErrorKind::Failed(error) if error.code == Code::DUPLICATE_KEY => {
                Error::new(CANNOT_CONVERT_INDEX_TO_UNIQUE, error.message).into()
            }
            other => other,
        })?;
    }
    if is_dry_run {
        return Ok(());
    } else if let Some((_, tree)) =
        set.get(old.id).filter(|_| new.is_hidden() != old.index.is_hidden())
    {
        tree.reset_accesses();
    }
    edit(shard, |indexes| {
        let found = indexes.all.iter_mut().find(|it| it.id == old.id).ok_or_else(not_found)?;
        if found.index.spec() != old.index.spec() {
            return Err(unavailable("another command has changed the index"));
        }
        found.index = Arc::clone(&new);
        Ok(())
    })
    .await
}
