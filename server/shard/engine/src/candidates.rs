//! Finds the documents that a filtered write may change, among stored and staged versions.
//!
//! The search takes no document locks. Each version that it sees was the newest at some moment
//! after it began, so the write evaluates a candidate again under its lock.

use crate::{
    cursor::Cursor, execution::Execution, failure::Result, index_candidates::IndexCandidates,
};
use bytes::Bytes;
use millpond_bson::key::Direction;
use millpond_query::{KeyRange, plan::Access};
use millpond_resources::evaluator::Movable;
use millpond_runtime::Rt;
use millpond_shard::{Examined, entry::Entry, evaluate::Plan};
use millpond_store::Time;

/// Rows of the first page that a search reads.
const ROWS_EXPECTED: usize = 16;

/// A document that matched. The derived order is that of the statement's sort.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Candidate {
    pub(crate) rank: Vec<u8>,
    pub(crate) key: Bytes,
}

/// A search for the matches of a statement.
pub(crate) struct Candidates<'a> {
    shard: &'a Execution<'a>,
    source: Source<'a>,
    is_sorted: bool,
    documents: u64,
}

enum Source<'a> {
    Ids(ById<'a>),
    Indexes(IndexCandidates<'a>),
}

impl<'a> Candidates<'a> {
    pub(crate) async fn new(shard: &'a Execution<'a>, mut access: Access) -> Result<Self> {
        let is_sorted = access.is_sorted;
        let source = if access.id_ranges().is_some() && shard.membership.get().is_none() {
            Source::Ids(ById::new(shard, access.legs.remove(0).ranges, access.direction)?)
        } else {
            Source::Indexes(IndexCandidates::new(shard, access).await?)
        };
        Ok(Self { shard, source, is_sorted, documents: 0 })
    }

    /// Returns the next match, and whether all further ones follow it in the statement's sort.
    pub(crate) async fn next(
        &mut self,
        plan: &mut Movable<Plan>,
    ) -> Result<Option<(Candidate, bool)>> {
        while let Some((key, version)) = self.next_key().await? {
            let Some(entry) = version else { continue };
            self.documents += 1;
            let (document, _memory) = self.shard.examine(&entry).await?;
            let rank = self.shard.evaluator.apply(plan, &document, |plan, found| plan.rank(found));
            if let Some(rank) = rank.await? {
                let is_in_order = match &self.source {
                    Source::Ids(_) => self.is_sorted,
                    Source::Indexes(search) => search.is_in_order(&entry),
                };
                // The key must not keep the store's page in memory.
                return Ok(Some((
                    Candidate { rank, key: Bytes::copy_from_slice(&key) },
                    is_in_order,
                )));
            }
        }
        Ok(None)
    }

    /// Returns the match that is first in the order of the statement's sort.
    pub(crate) async fn best(&mut self, plan: &mut Movable<Plan>) -> Result<Option<Candidate>> {
        let mut best: Option<Candidate> = None;
        while let Some((candidate, is_in_order)) = self.next(plan).await? {
            best = best.into_iter().chain([candidate]).min();
            if is_in_order {
                break;
            }
        }
        Ok(best)
    }

    /// Adds what the search has read so far.
    pub(crate) fn count_in(&self, examined: &mut Examined) {
        let keys = if let Source::Indexes(search) = &self.source { search.keys() } else { 0 };
        examined.count(keys, self.documents);
    }

    async fn next_key(&mut self) -> Result<Option<(Bytes, Option<Entry>)>> {
        match &mut self.source {
            Source::Ids(search) => search.next_key().await,
            Source::Indexes(search) => search.next_key().await,
        }
    }
}

/// A search in the order of `_id`.
struct ById<'a> {
    shard: &'a Execution<'a>,
    direction: Direction,
    stored: Cursor<'a>,
    next_stored: Option<(Bytes, Entry)>,
    /// The keys that had staged changes when the search began, the next one last.
    staged: Vec<Bytes>,
}

impl<'a> ById<'a> {
    fn new(shard: &'a Execution<'a>, ranges: Vec<KeyRange>, direction: Direction) -> Result<Self> {
        let mut staged: Vec<Bytes> = shard.leader.pending(|pending| {
            ranges.iter().flat_map(|range| pending.keys(range)).cloned().collect()
        })?;
        if direction == Direction::Ascending {
            staged.reverse();
        }
        let storage = shard.replica.storage();
        let stored = Cursor::new(storage, ranges, direction, Time::LATEST, ROWS_EXPECTED);
        Ok(Self { shard, direction, stored, next_stored: None, staged })
    }

    /// Returns the next key that is stored or staged, with its version unless it is deleted.
    async fn next_key(&mut self) -> Result<Option<(Bytes, Option<Entry>)>> {
        if self.next_stored.is_none() {
            self.next_stored = self.stored.next(self.shard.rt()).await?;
        }
        let is_next = |staged: &mut Bytes| {
            self.next_stored.as_ref().is_none_or(|(stored, _)| match self.direction {
                Direction::Ascending => *staged <= *stored,
                Direction::Descending => *staged >= *stored,
            })
        };
        let Some(key) = self.staged.pop_if(is_next) else {
            return Ok(self.next_stored.take().map(|(key, entry)| (key, Some(entry))));
        };
        self.next_stored.take_if(|(stored, _)| *stored == key);
        self.shard.rt().yield_if_needed().await;
        let version = self.shard.newest(&key).await?;
        Ok(Some((key, version)))
    }
}
