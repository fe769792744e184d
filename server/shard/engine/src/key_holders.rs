//! Finds the documents of a shard that have, or have had, a key of a unique index.

use crate::{
    cursor::Cursor,
    execution::Execution,
    failure::Result,
    index_tree::IndexTree,
    indexes::entries_of,
    isolation::{self, Blocked},
    locks::Resource,
};
use bytes::Bytes;
use millpond_bson::{Document, key::Direction};
use millpond_query::plan::prefix_range;
use millpond_shard::{CommitTime, indexes::Definition};
use millpond_store::Time;

/// Which other document has a key.
pub(crate) enum Holder {
    None,
    /// One whose newest version has given it up.
    Former,
    Present,
}

/// Looks for a document with a key, other than that with the key `own`.
pub(crate) async fn holder_of(
    shard: &Execution<'_>,
    definition: &Definition,
    tree: &IndexTree,
    key: &Bytes,
    own: &[u8],
) -> Result<Result<Holder, Blocked>> {
    // Staged keys come first: they are forgotten only once the store has them.
    let range = prefix_range(key.to_vec());
    let mut staged: Vec<Bytes> =
        shard.leader.pending(|pending| pending.ids_in(definition.id, &range).cloned().collect())?;
    if shard.membership.get().is_some() {
        // A transaction that probes a shard may not have joined it.
        let written = shard.workspace(|it| it.keys_in(Some(definition.id), &range));
        staged.extend(written.into_iter().flatten().map(|(_, id)| id));
    }
    let storage = shard.replica.storage();
    let mut stored = Cursor::new(storage, vec![range], Direction::Ascending, Time::LATEST, 2)
        .in_index(tree.incarnation);
    let mut found = Holder::None;
    loop {
        let id = match staged.pop() {
            Some(id) => id,
            None => match stored.next_entry(shard.rt()).await? {
                Some((_, entry)) => entry.id,
                None => return Ok(Ok(found)),
            },
        };
        if id == own {
            continue;
        }
        found = Holder::Former;
        // A transaction may be about to remove the key.
        let owner = Resource::Document(id.clone());
        if !isolation::is_free(shard, &owner) {
            return Ok(Err(Blocked(owner)));
        }
        if let Some(newest) = shard.newest(&id).await? {
            let (document, _memory) = shard.examine(&newest).await?;
            if keys_of(shard, definition, Some(&document)).await?.iter().any(|its| its == key) {
                return isolation::check_visible(shard, &id).await.map(|()| Ok(Holder::Present));
            }
        }
    }
}

/// Keeps a transaction from seeing two owners of a key that is free now, and was not in its snapshot.
pub(crate) async fn check_former_owners(
    shard: &Execution<'_>,
    tree: &IndexTree,
    key: &Bytes,
    snapshot: CommitTime,
) -> Result<()> {
    if shard.leader.pending(|pending| pending.state().time)? <= snapshot {
        return Ok(());
    }
    let (storage, ranges) = (shard.replica.storage(), vec![prefix_range(key.to_vec())]);
    let pinned = storage.pin_index(tree.incarnation, snapshot)?;
    let mut owners = Cursor::new(storage, ranges, Direction::Ascending, pinned.time(), 2)
        .in_index(tree.incarnation);
    while let Some((_, owner)) = owners.next_entry(shard.rt()).await? {
        isolation::require_newest(shard, &owner.id).await?;
    }
    Ok(())
}

pub(crate) async fn keys_of(
    shard: &Execution<'_>,
    definition: &Definition,
    version: Option<&Document>,
) -> Result<Vec<Vec<u8>>> {
    let Some(document) = version else { return Ok(Vec::new()) };
    Ok(entries_of(&shard.evaluator, &definition.index, document).await?.unwrap_or_default().keys)
}
