//! Applies the records of a shard with indexes, and builds new indexes.
//!
//! An index needs the version that a change replaces, so this work waits for the disk. Each such
//! shard therefore gets a task while it has work. The task alternates between records and steps of
//! the build, so neither sees the other half done.

use super::Directory;
use crate::{
    cursor::Cursor,
    failure::{Result, of_log, of_store, unavailable},
    index_tree::{IndexTree, TreeWriter},
    indexes::{IndexSet, entries_of},
    replica::Replica,
};
use bytes::Bytes;
use millpond_bson::{Document, key::Direction};
use millpond_query::{KeyRange, index::Entries};
use millpond_resources::evaluator::Evaluator;
use millpond_runtime::{GroupId, Offset, Rt, SchedulingClass};
use millpond_shard::{
    CommitTime,
    entry::Entry,
    indexes::{Definition, Phase},
    record::Change,
};
use millpond_store::Time;
use std::{collections::BTreeMap, rc::Rc};

/// The documents and the bytes at which a step of the build ends if other work waits.
const STEP_DOCUMENTS: usize = 256;
const STEP_BYTES: usize = 256 << 10;
/// Otherwise it is so many times as long: more entries are then sorted at once.
const LONG_STEP_FACTOR: usize = 64;
/// Unapplied records above which the build waits. It would only add work to each of them.
const BUILD_LAG_RECORDS_MAX: u64 = 10_000;

/// A change of a document, as an index sees it.
struct Transition<'a> {
    id: &'a [u8],
    time: CommitTime,
    before: Option<&'a Document>,
    after: Option<&'a Document>,
}

/// Returns the time of a change in an index. The build may have added the replaced version after
/// the commit time of a transaction, and the times of a key must not decrease.
fn time_in(tree: &IndexTree, change: &Change) -> CommitTime {
    let built_before = tree.state().built_at.filter(|built| *built < change.time);
    built_before.map_or(change.time, |built| built.max(change.commit_time()))
}

impl Directory {
    /// Spawns the shard's own task, unless it is running.
    pub(super) fn start_indexing(self: &Rc<Self>, group: GroupId, replica: &Rc<Replica>) {
        if replica.indexes().set_has_task(true) {
            return;
        }
        let (this, replica) = (Rc::clone(self), Rc::clone(replica));
        self.rt().spawn("index documents", SchedulingClass::Serve, async move {
            let mut result = Ok(());
            while result.is_ok()
                && this.has_work(group, &replica)
                && !this.is_replaced(group, &replica)
            {
                let _turn = this.indexing_turns.acquire().await;
                result = this.indexing_turn(group, &replica).await;
                this.rt().yield_if_needed().await;
            }
            replica.indexes().set_has_task(false);
            this.end_turn(group, &replica, result);
        });
    }

    async fn indexing_turn(&self, group: GroupId, replica: &Replica) -> Result<()> {
        if replica.applied() < self.high_watermark(group) {
            let Some(read) = self.read_next(group, replica).await? else { return Ok(()) };
            for batch in &read.batches {
                self.apply_with_indexes(group, replica, batch).await?;
                self.rt().yield_if_needed().await;
            }
            replica.storage().skip_to(read.next)?;
        }
        let set = replica.indexes().current(replica.storage()).await?;
        if set.iter().any(|(index, tree)| index.phase == Phase::Ready && !tree.is_built()) {
            self.driver.set_building(group, true);
        }
        if self.high_watermark(group) <= replica.applied().plus(BUILD_LAG_RECORDS_MAX)
            && let Some((definition, tree)) = set.iter().find(|(_, tree)| !tree.is_built())
        {
            self.build_step(group, replica, definition, tree).await?;
        }
        Ok(())
    }

    async fn apply_with_indexes(
        &self,
        group: GroupId,
        replica: &Replica,
        batch: &Bytes,
    ) -> Result<()> {
        let storage = replica.storage();
        let set = replica.indexes().current(storage).await?;
        let changes = storage.new_changes(batch)?;
        if !self.update_indexes(group, replica, &set, &changes).await? {
            tracing::info!(
                group = group.0,
                "a replaced document was compacted; rebuilding indexes"
            );
            replica.indexes().discard();
        }
        self.store.ready().await.map_err(of_store)?;
        self.apply_changes(group, replica, &changes)
    }

    /// Writes the index entries of changes that are about to be applied. Returns false if a version
    /// that they replace is no longer in the log, which happens only while a store is rebuilt.
    async fn update_indexes(
        &self,
        group: GroupId,
        replica: &Replica,
        set: &IndexSet,
        changes: &[(Offset, Change)],
    ) -> Result<bool> {
        let writer = |(_, tree)| TreeWriter::new(&replica.indexes().trees, Rc::as_ref(tree));
        let mut writers = set.iter().map(writer).collect::<Result<Vec<_>>>()?;
        let mut in_batch = BTreeMap::new();
        for (_, change) in changes.iter().filter(|(_, change)| change.kind.changes_document()) {
            let (id, after) = (&change.key[..], change.document.as_ref());
            if !set.iter().any(|(_, tree)| tree.has_reached(id)) {
                continue;
            }
            let before = match in_batch.insert(id, after) {
                Some(earlier) => earlier.cloned(),
                // After a gap in the log, even an insert may meet a version whose delete is gone.
                None if change.previous.is_none() && !replica.storage().has_gap() => None,
                None => match replica.storage().get(id, Time::LATEST).await? {
                    Some(entry) => match self.document_of(group, entry).await? {
                        None => return Ok(false),
                        found => found,
                    },
                    None => None,
                },
            };
            for ((definition, tree), writer) in set.iter().zip(&mut writers) {
                if tree.has_reached(id) {
                    let (time, before) = (time_in(tree, change), before.as_ref());
                    self.update_index(definition, writer, &Transition { id, time, before, after })
                        .await?;
                }
            }
        }
        for writer in writers {
            writer.finish().await?;
        }
        Ok(true)
    }

    /// Adds the next documents to an index.
    async fn build_step(
        &self,
        group: GroupId,
        replica: &Replica,
        definition: &Definition,
        tree: &IndexTree,
    ) -> Result<()> {
        let (storage, mut rest) = (replica.storage(), KeyRange::all());
        if let Some(last) = tree.position() {
            rest.start = KeyRange::point(last).end;
        }
        let mut documents =
            Cursor::new(storage, vec![rest], Direction::Ascending, Time::LATEST, STEP_DOCUMENTS);
        let mut writer = TreeWriter::sorting(&replica.indexes().trees, tree)?;
        let others_wait = || {
            replica.applied() < self.high_watermark(group)
                || self.indexing_turns.available_permits() == 0
        };
        let (time, mut parts, mut count, mut bytes) = (storage.state().time, 0, 0, 0);
        while let Some((id, entry)) = documents.next(self.rt()).await? {
            (count, bytes) = (count + 1, bytes + entry.bytes);
            let after = self.document_of(group, entry).await?;
            let transition = Transition { id: &id, time, before: None, after: after.as_ref() };
            self.update_index(definition, &mut writer, &transition).await?;
            if count < STEP_DOCUMENTS && bytes < STEP_BYTES {
                continue;
            }
            (parts, count, bytes) = (parts + 1, 0, 0);
            if parts == LONG_STEP_FACTOR || others_wait() {
                return writer.advance(self.rt(), Some(Bytes::copy_from_slice(&id)), time).await;
            }
        }
        replica.indexes().trees.plans.borrow_mut().clear(None);
        writer.advance(self.rt(), None, time).await
    }

    async fn update_index(
        &self,
        definition: &Definition,
        writer: &mut TreeWriter<'_>,
        &Transition { id, time, before, after }: &Transition<'_>,
    ) -> Result<()> {
        self.rt().yield_if_needed().await;
        let evaluator = Evaluator { rt: self.rt(), turn: &self.settings.turn };
        let entries = async |version: Option<&Document>| match version {
            Some(document) => entries_of(&evaluator, &definition.index, document).await,
            None => Ok(Ok(Entries::default())),
        };
        // Only documents from before the definition can lack valid keys. They fail its creation.
        let (old, new) = (entries(before).await?, entries(after).await?);
        let new = new.inspect_err(|error| writer.note_failure(error)).unwrap_or_default();
        writer.replace(self.rt(), (id, time), &old.unwrap_or_default(), &new).await
    }

    /// Returns the document of a version, unless log compaction has removed it.
    async fn document_of(&self, group: GroupId, entry: Entry) -> Result<Option<Document>> {
        if entry.document.is_some() {
            return Ok(entry.document);
        }
        let record = Box::pin(self.log.read_record(group, entry.offset)).await.map_err(of_log)?;
        let value = record.map(|record| record.value.ok_or_else(|| unavailable("an empty record")));
        Ok(value.transpose()?.map(Document::from_trusted))
    }
}
