//! Checks a change against the indexes before it is staged: its keys must be valid, and unique.
//!
//! A write locks the keys that it adds to unique indexes, looks for other documents with them, and
//! keeps the locks until it has staged the change. Staged keys are visible to later writes.

use crate::{
    execution::Execution,
    failure::Result,
    indexes::{IndexSet, entries_of},
    isolation::{self, Blocked},
    key_holders::{Holder, check_former_owners, holder_of, keys_of},
    locks::{Guard, Resource},
    unique::{self, Claimed},
};
use bytes::Bytes;
use millpond_bson::{Document, doc};
use millpond_query::{
    Code, Error,
    index::{Index, IndexId},
};
use millpond_runtime::Rt;
use millpond_shard::ErrorKind;
use std::{rc::Rc, sync::Arc};

/// Memory of a staged key besides its bytes.
const KEY_OVERHEAD_BYTES: usize = 160;
/// Memory of one document's keys in all indexes.
const KEYS_BYTES_MAX: usize = 32 << 20;

/// The keys of a new version of a document.
pub(crate) struct IndexKeys {
    set: Rc<IndexSet>,
    id: Bytes,
    /// In the order of the indexes, and ascending within each.
    keys: Vec<(IndexId, Bytes)>,
    /// The memory that staging them takes.
    pub(crate) bytes: usize,
}

impl IndexKeys {
    /// Generates the keys of the document with the key `id`. Fails if an index refuses it.
    pub(crate) async fn of(shard: &Execution<'_>, id: &Bytes, document: &Document) -> Result<Self> {
        let (set, mut keys, mut bytes) = (shard.indexes_for_write().await?, Vec::new(), 0);
        for (definition, _) in set.iter() {
            shard.rt().yield_if_needed().await;
            let entries = entries_of(&shard.evaluator, &definition.index, document).await??;
            if shard.membership.get().is_some() && entries.arrays.0 != 0 {
                // This fails only for the keys of another transaction, which is being restored.
                let _ = shard.workspace(|own| own.note_arrays(definition.id, entries.arrays));
            }
            for key in entries.keys {
                bytes += key.len() + id.len() + KEY_OVERHEAD_BYTES;
                keys.push((definition.id, key.into()));
            }
            if bytes > KEYS_BYTES_MAX {
                return Err(Error::new(17280, "the document has too many index keys").into());
            }
        }
        Ok(Self { set, id: id.clone(), keys, bytes })
    }

    /// Locks the unique keys that `after` has and `before` lacks. Fails if another document has one.
    pub(crate) async fn lock_unique(
        &self,
        shard: &Execution<'_>,
        before: Option<&Document>,
        after: &Document,
    ) -> Result<Result<Vec<Guard>, Blocked>> {
        let mut locks = Vec::new();
        for (definition, _) in self.set.iter().filter(|(index, _)| index.checks_duplicates()) {
            let Some(tree) = shard.built_tree(definition.id).await? else { continue };
            let kept = keys_of(shard, definition, before).await?;
            let own = self.keys.iter().filter(|(index, _)| *index == definition.id).map(|it| &it.1);
            let added =
                own.filter(|key| kept.binary_search_by(|other| other[..].cmp(key)).is_err());
            if shard.life.ids.is_some() {
                let keys = Vec::from_iter(added.clone().cloned());
                match Box::pin(unique::claim(shard, definition, &keys)).await? {
                    Claimed::Granted(claims) => locks.extend(claims),
                    Claimed::Taken(key) => {
                        return Err(duplicate_key(shard, &definition.index, after, &key).await);
                    }
                    Claimed::Contended(blocked) => {
                        drop(locks);
                        return Box::pin(unique::give_way(shard)).await.map(|()| Err(blocked));
                    }
                }
            }
            for key in added {
                let resource = Resource::Key(definition.id, key.clone());
                locks.push(shard.leader.locks().lock(resource.clone()).await);
                if !isolation::is_free(shard, &resource) {
                    return Ok(Err(Blocked(resource)));
                }
                match holder_of(shard, definition, &tree, key, &self.id).await? {
                    Ok(Holder::Present) => {
                        return Err(duplicate_key(shard, &definition.index, after, key).await);
                    }
                    Ok(Holder::None | Holder::Former) => {}
                    Err(blocked) => return Ok(Err(blocked)),
                }
                if let Some(membership) = shard.membership.get() {
                    shard.leader.workspaces(|all| all.grant(membership.id, resource));
                    check_former_owners(shard, &tree, key, membership.view.time).await?;
                }
            }
        }
        Ok(Ok(locks))
    }

    /// Whether no other definitions were staged since the keys were generated.
    pub(crate) fn are_current(&self, shard: &Execution<'_>) -> Result<bool> {
        shard.leader.pending(|pending| pending.state().indexes_offset == self.set.offset)
    }

    /// Returns the keys that no other document may have.
    pub(crate) fn unique(&self) -> impl Iterator<Item = Resource> {
        let is_unique = |id| self.set.get(id).is_some_and(|(index, _)| index.checks_duplicates());
        let unique = self.keys.iter().filter(move |(index, _)| is_unique(*index));
        unique.map(|(index, key)| Resource::Key(*index, key.clone()))
    }

    pub(crate) fn into_keys(self) -> Vec<(IndexId, Bytes)> {
        self.keys
    }
}

/// Returns the error for a document whose `key` another one has. Applications parse its message.
pub(crate) async fn duplicate_key(
    shard: &Execution<'_>,
    index: &Arc<Index>,
    document: &Document,
    key: &Bytes,
) -> ErrorKind {
    let namespace = shard.host.namespace(shard.partition.group);
    let (index, document, key) = (Arc::clone(index), document.clone(), key.clone());
    let describe = move |effort| {
        let (context, name) = (index.context(), index.name());
        context.set_effort(effort);
        let values = index.values_of(&document, &key, &context)?;
        let message = format!(
            "E11000 duplicate key error collection: {namespace} index: {name} dup key: {values}"
        );
        let details = doc! {"keyPattern": index.pattern(), "keyValue": values};
        Ok(Error::new(Code::DUPLICATE_KEY, message).with_details(details))
    };
    shard.evaluator.parse(describe).await.unwrap_or_else(|error| error).into()
}
