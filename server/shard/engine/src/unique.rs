//! Keeps an index unique across the shards of a collection that is split by `_id`.
//!
//! ```text
//!   claim the key here -> probe all other shards -> stage the change -> drop the claim
//! ```
//!
//! Of two writes of one key, at least one finds the claim or the change of the other, as in Dekker's
//! algorithm. One that finds a claim drops its own, and tries again after a random pause. A claim is
//! only in the leader's memory: a write that loses it can no longer commit.
//!
//! A shard that lacks the index answers that the key is free. It probes all its own keys before its
//! index is ready.

use crate::{
    execution::Execution,
    failure::Result,
    index_tree::IndexTree,
    isolation::{self, Blocked},
    key_holders::{Holder, check_former_owners, holder_of, keys_of},
    locks::{Guard, Resource},
};
use bytes::Bytes;
use millpond_bson::Document;
use millpond_runtime::Rt;
use millpond_shard::{
    Response,
    indexes::Definition,
    indexes::Phase,
    transaction::{Membership, View, write_conflict},
    unique::{KeyUses, ProbeKeys},
};
use std::{collections::BTreeMap, rc::Rc, time::Duration};

/// Limits of the keys in one probe.
pub(crate) const PROBE_KEYS_MAX: usize = 2048;
pub(crate) const PROBE_BYTES_MAX: usize = 256 << 10;
/// The longest pause after a probe has found contention, in microseconds.
const PAUSE_MICROS_MAX: u64 = 50_000;
/// The pauses after which a transaction fails: about one second.
const TRANSACTION_PAUSES_MAX: u32 = 45;

/// The result of a claim.
pub(crate) enum Claimed {
    Granted(Vec<Guard>),
    /// A document of another shard has this key.
    Taken(Bytes),
    Contended(Blocked),
}

/// Claims the keys of many new documents with one probe for each index. It leaves those that are not
/// free to [`claim`].
pub(crate) async fn claim_ahead(shard: &Execution<'_>, documents: &[&Document]) -> Result<()> {
    let set = shard.indexes_for_write().await?;
    for (definition, _) in set.iter().filter(|(index, _)| index.checks_duplicates()) {
        let (mut keys, mut bytes) = (Vec::new(), 0);
        for document in documents {
            for key in keys_of(shard, definition, Some(document)).await? {
                bytes += key.len();
                keys.extend(
                    (bytes <= PROBE_BYTES_MAX && keys.len() < PROBE_KEYS_MAX)
                        .then(|| Bytes::from(key)),
                );
            }
            shard.rt().yield_if_needed().await;
        }
        let claims = keys.iter().map(|key| Resource::Claim(definition.id, key.clone()));
        let mut marked =
            BTreeMap::from_iter(claims.map(|it| (it.clone(), shard.leader.locks().mark(it))));
        let (taken, contended) = probe(shard, definition, &keys).await?;
        for key in taken.into_iter().chain(contended) {
            marked.remove(&Resource::Claim(definition.id, key));
        }
        shard.claims.granted.borrow_mut().append(&mut marked);
    }
    Ok(())
}

/// Claims the keys that a change adds to an index.
pub(crate) async fn claim(
    shard: &Execution<'_>,
    definition: &Definition,
    keys: &[Bytes],
) -> Result<Claimed> {
    let (mut guards, mut unknown) = (Vec::new(), Vec::new());
    for key in keys {
        let claim = Resource::Claim(definition.id, key.clone());
        let granted = shard.claims.granted.borrow_mut().remove(&claim);
        unknown.extend(granted.is_none().then(|| key.clone()));
        guards.push(granted.unwrap_or_else(|| shard.leader.locks().mark(claim)));
    }
    let (mut taken, mut contended) = probe(shard, definition, &unknown).await?;
    Ok(match (taken.pop(), contended.pop()) {
        (Some(key), _) => Claimed::Taken(key),
        (None, Some(key)) => Claimed::Contended(Blocked(Resource::Claim(definition.id, key))),
        (None, None) => Claimed::Granted(guards),
    })
}

/// Lets the other write go first. The caller has dropped its own claims.
pub(crate) async fn give_way(shard: &Execution<'_>) -> Result<()> {
    shard.claims.release();
    let pauses = shard.claims.pauses.replace(shard.claims.pauses.get() + 1);
    if shard.membership.get().is_some() && pauses >= TRANSACTION_PAUSES_MAX {
        return Err(write_conflict("another transaction is changing a unique key").into());
    }
    let longest = PAUSE_MICROS_MAX.min(500 << pauses.min(8));
    shard.rt().sleep(Duration::from_micros(1 + shard.rt().rand() % longest)).await;
    shard.leader.pending(|_| ())
}

/// Returns the keys that other shards have taken, and those that they contend for.
pub(crate) async fn probe(
    shard: &Execution<'_>,
    definition: &Definition,
    keys: &[Bytes],
) -> Result<(Vec<Bytes>, Vec<Bytes>)> {
    let (mut taken, mut contended) = (Vec::new(), Vec::new());
    for keys in keys.chunks(PROBE_KEYS_MAX) {
        let (index, transaction) = (definition.index.name().into(), shard.membership.get());
        let probe = ProbeKeys { index, keys: keys.to_vec(), transaction, beside: None };
        let key_at = |position: &u32| keys.get(*position as usize).cloned();
        for uses in shard.host.probe_others(shard.partition.group, probe).await? {
            // No snapshot may see the new holder of a key beside the former one.
            shard.await_clocks(uses.time.next()).await;
            taken.extend(uses.taken.iter().filter_map(key_at));
            contended.extend(uses.contended.iter().filter_map(key_at));
        }
    }
    Ok((taken, contended))
}

/// Responds to the probe of another shard.
pub(crate) async fn respond(shard: &Execution<'_>, probe: ProbeKeys) -> Result<Response> {
    if let Some(own @ Membership { view, .. }) = probe.transaction {
        if view.time < shard.life.born {
            return Err(
                write_conflict("the shards have changed since the transaction began").into()
            );
        }
        let view = View { is_pinned: true, ..view };
        shard.membership.set(Some(Membership { view, has_joined: false, ..own }));
    }
    let (set, mut uses, mut has_met_any) =
        (shard.indexes_for_write().await?, KeyUses::default(), false);
    if let Some((definition, _)) = set.iter().find(|(it, _)| it.index.name() == probe.index)
        && let Some(tree) = tree_of(shard, definition).await?
    {
        for (position, key) in (0..).zip(&probe.keys) {
            shard.rt().yield_if_needed().await;
            // A write drops its claim only after it has staged the key, so this comes first.
            let is_claimed =
                shard.leader.locks().is_used(&Resource::Claim(definition.id, key.clone()));
            if is_claimed || !isolation::is_free(shard, &Resource::Key(definition.id, key.clone()))
            {
                uses.contended.push(position);
                continue;
            }
            let holder = holder_of(shard, definition, &tree, key, &[]).await?;
            has_met_any |= !matches!(holder, Ok(Holder::None));
            match (holder, probe.transaction) {
                (Err(_), _) => uses.contended.push(position),
                (Ok(Holder::Present), _) => uses.taken.push(position),
                (Ok(_), Some(own)) => check_former_owners(shard, &tree, key, own.view.time).await?,
                (Ok(_), None) => {}
            }
        }
    }
    uses.time = shard.leader.pending(|pending| pending.state().time)?;
    if has_met_any {
        // The response must not rest on a change that could still be lost.
        shard.leader.wait_visible(shard.leader.pending(|pending| pending.state().end)?).await?;
    }
    shard.confirm_leadership().await.map(|()| Response::KeyUses(uses))
}

/// Returns the entries of an index, unless this shard is still to probe its own keys.
async fn tree_of(shard: &Execution<'_>, definition: &Definition) -> Result<Option<Rc<IndexTree>>> {
    if definition.phase == Phase::Building {
        Ok(None)
    } else {
        shard.built_tree(definition.id).await
    }
}
