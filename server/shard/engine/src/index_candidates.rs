//! Finds the documents that a filtered write may change, through indexes.
//!
//! The search sees the staged keys and the stored ones of one moment. Keys that the write itself
//! adds are later, so it never meets a document that it has moved ahead of its own position.
//! A transaction searches its snapshot in this way, also by `_id`.

use crate::{execution::Execution, failure::Result, legs::Legs};
use bytes::Bytes;
use millpond_query::plan::Access;
use millpond_resources::{Activity, Charge, SeenIds};
use millpond_runtime::{Offset, Rt};
use millpond_shard::entry::Entry;

/// Rows of the first page that a search reads.
const ROWS_EXPECTED: usize = 16;
/// Memory of the ids that counts as part of the request.
const UNCHARGED_BYTES_MAX: usize = 16 << 10;

/// A search that returns the documents with staged keys first, then those of the indexes.
pub(crate) struct IndexCandidates<'a> {
    shard: &'a Execution<'a>,
    staged: Vec<Bytes>,
    legs: Legs<'a>,
    /// The offset of the first record that the scans do not see.
    end: Offset,
    is_sorted: bool,
    repeats: bool,
    reads_indexes: bool,
    seen: SeenIds,
    memory: Charge,
}

impl<'a> IndexCandidates<'a> {
    pub(crate) async fn new(shard: &'a Execution<'a>, access: Access) -> Result<Self> {
        let (state, mut staged) = (shard.replica.storage().state(), Vec::new());
        let snapshot = shard.membership.get().map(|membership| membership.view.time);
        shard.leader.pending(|pending| {
            for leg in access.legs.iter().filter(|_| snapshot.is_none()) {
                for range in &leg.ranges {
                    match leg.index {
                        Some(index) => staged.extend(pending.ids_in(index, range).cloned()),
                        None => staged.extend(pending.keys(range).cloned()),
                    }
                }
            }
        })?;
        let mut seen = SeenIds::default();
        staged.retain(|id| seen.insert(id));
        staged.reverse();
        let (is_sorted, repeats) = (access.is_sorted, access.repeats);
        let reads_indexes = access.id_ranges().is_none();
        let legs = Legs::open(shard, access, snapshot.unwrap_or(state.time), ROWS_EXPECTED).await?;
        let memory = shard.host.query_memory();
        let end = state.end;
        Ok(Self { shard, staged, legs, end, is_sorted, repeats, reads_indexes, seen, memory })
    }

    /// Returns the key of the next document, with its visible version unless it is deleted.
    pub(crate) async fn next_key(&mut self) -> Result<Option<(Bytes, Option<Entry>)>> {
        let Some(id) = self.next_id().await? else { return Ok(None) };
        let version = self.shard.visible(&id).await?;
        Ok(Some((id, version)))
    }

    /// Whether all further documents come after this version, which was returned last, in the order
    /// of the statement's sort.
    pub(crate) fn is_in_order(&self, version: &Entry) -> bool {
        self.is_sorted && version.offset < self.end
    }

    /// Returns the number of index entries that it has read.
    pub(crate) fn keys(&self) -> u64 {
        if self.reads_indexes { self.legs.keys } else { 0 }
    }

    async fn next_id(&mut self) -> Result<Option<Bytes>> {
        if let Some(id) = self.staged.pop() {
            self.shard.rt().yield_if_needed().await;
            return Ok(Some(id));
        }
        while let Some(found) = self.legs.next().await? {
            if found.is_excluded || self.seen.contains(&found.id) {
                continue;
            } else if self.repeats
                && self.seen.insert(&found.id)
                && self.seen.memory_bytes() > UNCHARGED_BYTES_MAX
            {
                self.memory.resize(self.seen.memory_bytes(), Activity::Running)?;
            }
            return Ok(Some(found.id));
        }
        Ok(None)
    }
}
