//! Point lookups: the memtables, then each run from the newest, until a version is found.

use crate::{
    disk::{BoxFuture, Pacer},
    entry::{self, Entry, SortKey},
    error::Result,
    filter::KeyHash,
    levels::overlapping,
    shared::Shared,
    types::{Incarnation, Time, Tree, Version},
};
use bytes::Bytes;
use futures_lite::future::poll_once;
use std::{future::poll_fn, task::Poll};

/// Lookups of one call that wait for the disk at the same time.
const CONCURRENT_LOOKUPS: usize = 16;
/// The cost of a cached lookup, in bytes that take as long to process.
const LOOKUP_WORK: usize = 1024;

/// The tree and the time in which keys are looked up.
#[derive(Clone, Copy)]
pub(crate) struct Lookup<'a> {
    pub(crate) shared: &'a Shared,
    pub(crate) incarnation: Incarnation,
    pub(crate) tree: Tree,
    pub(crate) at: Time,
}

impl Lookup<'_> {
    pub(crate) async fn get(self, key: &[u8]) -> Result<Option<Version>> {
        let Self { shared, incarnation, tree, at } = self;
        shared.status.check_open()?;
        let (horizon, _) = shared.incarnations.borrow().check_readable(incarnation, at)?;
        let key = [&entry::prefix(incarnation, tree), key].concat();
        let found = shared.record_damage(find(shared, SortKey::new(&key, at)).await)?;
        Ok(found.filter(|version| version.time >= shared.config.expired_before(tree, horizon)))
    }

    pub(crate) async fn get_many(self, keys: &[&[u8]]) -> Result<Vec<Option<Version>>> {
        let mut versions = vec![None; keys.len()];
        let (mut waiting, mut pacer) = (Vec::new(), Pacer::new(&*self.shared.disk));
        for (key, version) in keys.iter().zip(&mut versions) {
            let mut lookup: BoxFuture<'_, Result<()>> =
                Box::pin(async move { self.get(key).await.map(|found| *version = found) });
            match poll_once(&mut lookup).await {
                Some(result) => result?,
                None => waiting.push(lookup),
            }
            finish_until(&mut waiting, CONCURRENT_LOOKUPS - 1).await?;
            pacer.tick(LOOKUP_WORK + key.len()).await;
        }
        finish_until(&mut waiting, 0).await?;
        drop(waiting);
        Ok(versions)
    }
}

/// Polls all lookups until at most `left` of them are unfinished.
async fn finish_until(lookups: &mut Vec<BoxFuture<'_, Result<()>>>, left: usize) -> Result<()> {
    poll_fn(|context| {
        for index in (0..lookups.len()).rev() {
            if lookups[index].as_mut().poll(context)?.is_ready() {
                drop(lookups.swap_remove(index));
            }
        }
        if lookups.len() <= left { Poll::Ready(Ok(())) } else { Poll::Pending }
    })
    .await
}

async fn find(shared: &Shared, target: SortKey<'_>) -> Result<Option<Version>> {
    let hash = KeyHash::of(target.key);
    for memtable in shared.memtables.borrow().iter() {
        if let Some(entry) = memtable.borrow().get(target, hash) {
            return Ok(version_of(entry));
        }
    }
    let levels = shared.levels();
    for (_, run) in levels.runs() {
        let tables = &run[overlapping(run, target.key, target.key)];
        if tables.is_empty() {
            continue;
        }
        let table = &tables[shared.reader.find(tables, target).await?];
        if let Some(block) = shared.reader.candidate_block(table, target, hash).await?
            && let Some(entry) = block.seek(target).filter(|entry| entry.key == target.key)
        {
            return Ok(version_of(entry));
        }
    }
    Ok(None)
}

/// Copies the value, because a slice would keep a whole block alive outside the cache's budget.
fn version_of(entry: Entry<'_>) -> Option<Version> {
    Some(Version { time: entry.time, value: Bytes::copy_from_slice(entry.value?) })
}
