//! The transactions that a leader takes part in: their changes, and the locks that these hold.
//!
//! A lock here lasts until its transaction ends. Those of [`crate::locks`] last for one statement,
//! and a statement takes that kind first.

use crate::locks::Resource;
use bytes::Bytes;
use millpond_bson::DOCUMENT_BYTES_MAX;
use millpond_query::{
    Code, Error, KeyRange,
    index::{ArrayFields, IndexId},
};
use millpond_resources::{Activity, Charge};
use millpond_runtime::{Nanos, NodeId, Offset};
use millpond_shard::{
    CommitTime, TransactionId,
    entry::Entry,
    pending::Pending,
    record::{Change, Committed},
    transaction::{Intent, Manifest},
};
use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    ops::Bound,
};

/// Memory of the changes of one transaction at one shard. It admits the largest document.
const BYTES_MAX: usize = 2 * DOCUMENT_BYTES_MAX;
/// Memory of a workspace, of a change, of a lock and of an index key, besides their bytes.
const OVERHEAD_BYTES: usize = 192;

/// How far a transaction has come at this shard.
#[derive(Debug)]
pub(crate) enum Phase {
    /// It accepts statements from this router, and began at this time.
    Open(NodeId, CommitTime),
    /// Its changes are staged in one batch, which ends before this offset.
    Committing(Offset, CommitTime),
    Prepared(Preparation),
}

/// A transaction whose [`millpond_shard::record::ChangeKind::Prepare`] record is staged.
#[derive(Debug)]
pub(crate) struct Preparation {
    /// The offset and the time of that record.
    pub(crate) offset: Offset,
    pub(crate) time: CommitTime,
    pub(crate) manifest: Manifest,
    /// The offset after the last of its changes that was staged.
    pub(crate) staged_end: Offset,
    /// Whether its session still has to remember the commit. It must not once a later transaction
    /// of the session has committed.
    pub(crate) owes_commit: bool,
}

/// A change with what staging it needs.
pub(crate) struct Buffered {
    pub(crate) intent: Intent,
    /// The version that it replaces, without the document, unless that is the transaction's own.
    pub(crate) replaced: Option<Entry>,
    /// The index keys of the new version, without the `_id` at their end.
    pub(crate) index_keys: Vec<(IndexId, Bytes)>,
}

impl Buffered {
    fn version(&self) -> Option<Entry> {
        let document = self.intent.after()?.clone();
        let (offset, bytes) = (Offset(u64::MAX), document.byte_len());
        Some(Entry { offset, bytes, document: Some(document), position: None })
    }

    fn index_entries(&self) -> impl Iterator<Item = (IndexId, Bytes)> {
        let id = &self.intent.key;
        self.index_keys.iter().map(|(index, key)| (*index, [&key[..], id].concat().into()))
    }

    fn bytes(&self) -> usize {
        let Intent { key, document, description, .. } = &self.intent;
        let of_key = |(_, of): &(_, Bytes)| OVERHEAD_BYTES + 2 * of.len() + key.len();
        OVERHEAD_BYTES
            + document.byte_len()
            + description.as_ref().map_or(0, |it| it.byte_len())
            + self.intent.provenance.as_ref().map_or(0, |it| it.bytes_max())
            + self.index_keys.iter().map(of_key).sum::<usize>()
    }
}

/// One transaction at one shard.
pub(crate) struct Workspace {
    pub(crate) phase: Phase,
    /// When this leader began to wait for the end of the phase.
    pub(crate) since: Nanos,
    /// The changes that are not staged, in the order of their statements.
    changes: VecDeque<Buffered>,
    /// The number of changes before these. It is the *step* of the first.
    staged: u32,
    /// The step of the last change of each document.
    last_steps: BTreeMap<Bytes, u32>,
    /// The versions that it has staged and will replace, without their documents.
    intermediate: BTreeMap<Bytes, Option<Entry>>,
    /// The index entries of the last changes, each with the key of its document.
    index_entries: BTreeMap<(IndexId, Bytes), Bytes>,
    /// The fields of each index in which its changes have had arrays.
    arrays: BTreeMap<IndexId, u32>,
    locks: BTreeSet<Resource>,
    bytes: usize,
    memory: Charge,
}

impl Workspace {
    pub(crate) fn new(phase: Phase, since: Nanos, memory: Charge) -> Self {
        Self {
            phase,
            since,
            changes: VecDeque::new(),
            staged: 0,
            last_steps: BTreeMap::new(),
            intermediate: BTreeMap::new(),
            index_entries: BTreeMap::new(),
            arrays: BTreeMap::new(),
            locks: BTreeSet::new(),
            bytes: OVERHEAD_BYTES,
            memory,
        }
    }

    pub(crate) fn is_open(&self) -> bool {
        matches!(self.phase, Phase::Open(..))
    }

    /// Whether all its changes have their places in the log.
    pub(crate) fn has_staged_all(&self) -> bool {
        !self.is_open() && self.changes.is_empty()
    }

    pub(crate) fn holds(&self, lock: &Resource) -> bool {
        self.locks.contains(lock)
    }

    pub(crate) fn holds_locks(&self) -> bool {
        !self.locks.is_empty()
    }

    /// The memory of its changes and locks.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Charges the memory. Fails if the transaction has become too large, and must be aborted.
    pub(crate) fn charge(&mut self) -> Result<(), Error> {
        if self.bytes > BYTES_MAX {
            return Err(too_large());
        }
        match self.memory.resize(self.bytes, Activity::Idle) {
            Err(error) if self.memory.budget().is_large_part(self.bytes) => {
                Err(Error { code: Code::TRANSACTION_TOO_LARGE, ..error })
            }
            result => result,
        }
    }

    fn last_change(&self, key: &[u8]) -> Option<&Buffered> {
        self.changes.get(self.last_steps.get(key)?.checked_sub(self.staged)? as usize)
    }

    /// Returns its version of a document that it has changed; `Some(None)` after a delete.
    pub(crate) fn version(&self, key: &[u8]) -> Option<Option<Entry>> {
        self.last_change(key).map(Buffered::version)
    }

    /// Returns its last change of a document.
    pub(crate) fn intent(&self, key: &[u8]) -> Option<&Intent> {
        self.last_change(key).map(|change| &change.intent)
    }

    /// Returns its keys in a range of `_id` or of an index, each with the key of its document.
    pub(crate) fn keys_in(&self, index: Option<IndexId>, range: &KeyRange) -> Vec<(Bytes, Bytes)> {
        let Some(index) = index else {
            let from = (Bound::Included(&range.start[..]), Bound::Unbounded);
            let keys = self.last_steps.range::<[u8], _>(from).map(|(key, _)| key);
            let within = keys.take_while(|key| range.contains(key));
            let kept = within.filter(|key| self.intent(key).and_then(Intent::after).is_some());
            return kept.map(|key| (key.clone(), key.clone())).collect();
        };
        let entries = self.index_entries.range((index, Bytes::copy_from_slice(&range.start))..);
        let within = entries.take_while(|((of, key), _)| *of == index && range.contains(key));
        within.map(|((_, key), id)| (key.clone(), id.clone())).collect()
    }

    pub(crate) fn arrays(&self, index: IndexId) -> ArrayFields {
        ArrayFields(self.arrays.get(&index).copied().unwrap_or(0))
    }

    pub(crate) fn note_arrays(&mut self, index: IndexId, fields: ArrayFields) {
        *self.arrays.entry(index).or_default() |= fields.0;
    }

    /// Adds a change. Each becomes a record, also if a later one undoes it.
    pub(crate) fn buffer(&mut self, change: Buffered) {
        let key = change.intent.key.clone();
        let earlier = self.last_change(&key).into_iter().flat_map(Buffered::index_entries);
        Vec::from_iter(earlier).iter().for_each(|entry| drop(self.index_entries.remove(entry)));
        self.bytes += change.bytes();
        self.index_entries.extend(change.index_entries().map(|entry| (entry, key.clone())));
        self.last_steps.insert(key, self.staged + self.changes.len() as u32);
        self.changes.push_back(change);
    }

    /// Counts a change that an earlier leader has put into the log. These precede all others.
    pub(crate) fn skip_change(&mut self) {
        self.staged += 1;
    }

    /// Returns the changes that are not staged.
    pub(crate) fn intents(&self) -> impl ExactSizeIterator<Item = &Intent> {
        self.changes.iter().map(|change| &change.intent)
    }

    /// Stages the next change, and returns whether there was one. Its memory stays charged until
    /// the transaction ends.
    pub(crate) fn stage_change<M>(
        &mut self,
        pending: &mut Pending<M>,
        committed: Committed,
        now: CommitTime,
    ) -> bool {
        let Some(Buffered { intent, replaced, index_keys }) = self.changes.pop_front() else {
            return false;
        };
        let (key, step) = (intent.key.clone(), self.staged);
        let replaced = self.intermediate.remove(&key).unwrap_or(replaced);
        let change = Change {
            committed: Some(committed),
            step: matches!(self.phase, Phase::Prepared(_)).then_some(step),
            ..intent.into()
        };
        pending.stage(change, replaced.as_ref(), now, None);
        pending.stage_index_keys(index_keys);
        self.staged += 1;
        if self.last_change(&key).is_some() {
            let version = pending.version(&key).flatten();
            self.intermediate.insert(key, version.map(|entry| Entry { document: None, ..entry }));
        }
        true
    }

    /// Returns its preparation if the store, whose records end at `applied`, lacks its changes.
    fn hidden(&self, applied: Offset) -> Option<&Preparation> {
        let Phase::Prepared(prepared) = &self.phase else { return None };
        (!self.changes.is_empty() || applied < prepared.staged_end).then_some(prepared)
    }

    fn locks_document_in(&self, range: &KeyRange) -> bool {
        let first = self.locks.range(Resource::Document(range.start.clone().into())..).next();
        matches!(first, Some(Resource::Document(key)) if range.contains(key))
    }
}

/// The transactions of a leader.
#[derive(Default)]
pub(crate) struct Workspaces {
    all: BTreeMap<TransactionId, Workspace>,
    holders: BTreeMap<Resource, TransactionId>,
    /// The transactions in [`Phase::Committing`], by the ends of their batches.
    committing: BTreeMap<Offset, TransactionId>,
}

impl Workspaces {
    pub(crate) fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&TransactionId, &Workspace)> {
        self.all.iter()
    }

    pub(crate) fn get(&self, id: &TransactionId) -> Option<&Workspace> {
        self.all.get(id)
    }

    pub(crate) fn get_mut(&mut self, id: &TransactionId) -> Option<&mut Workspace> {
        self.all.get_mut(id)
    }

    /// Adds a transaction, unless it is known.
    pub(crate) fn add(&mut self, id: TransactionId, new: impl FnOnce() -> Workspace) {
        self.all.entry(id).or_insert_with(new);
    }

    /// Returns the transaction that holds a lock.
    pub(crate) fn holder(&self, lock: &Resource) -> Option<(TransactionId, &Workspace)> {
        let id = self.holders.get(lock)?;
        Some((*id, self.all.get(id)?))
    }

    /// Gives a transaction a lock that no other holds.
    pub(crate) fn grant(&mut self, id: TransactionId, lock: Resource) {
        let Some(workspace) = self.all.get_mut(&id) else { return };
        if workspace.locks.insert(lock.clone()) {
            workspace.bytes += OVERHEAD_BYTES + lock.key_bytes();
            self.holders.insert(lock, id);
        }
    }

    /// Removes a transaction, and releases its locks.
    pub(crate) fn remove(&mut self, id: &TransactionId) {
        for lock in self.all.remove(id).into_iter().flat_map(|workspace| workspace.locks) {
            self.holders.remove(&lock);
        }
    }

    /// Keeps the locks of a transaction that has committed at `time` until `end` is applied.
    pub(crate) fn set_committing(&mut self, id: TransactionId, end: Offset, time: CommitTime) {
        if let Some(workspace) = self.all.get_mut(&id) {
            workspace.phase = Phase::Committing(end, time);
            self.committing.insert(end, id);
        }
    }

    /// Removes the transactions whose only batch ends at or before `applied`.
    pub(crate) fn release(&mut self, applied: Offset) {
        while let Some(first) = self.committing.first_entry().filter(|it| *it.key() <= applied) {
            let id = first.remove();
            self.remove(&id);
        }
    }

    /// Notes that the session remembers the commit of `id`, and so of none before it.
    pub(crate) fn note_commit(&mut self, id: TransactionId) {
        for (_, workspace) in self.all.range_mut(TransactionId { number: 0, ..id }..=id) {
            if let Phase::Prepared(prepared) = &mut workspace.phase {
                prepared.owes_commit = false;
            }
        }
    }

    /// Returns the prepared transactions that `counts` accepts and whose changes the store lacks.
    /// With `ids`, only those that have locked a document in these ranges.
    pub(crate) fn hiding(
        &self,
        applied: Offset,
        ids: Option<&[KeyRange]>,
        counts: impl Fn(&Preparation) -> bool,
    ) -> Vec<TransactionId> {
        let hides = |workspace: &Workspace| {
            workspace.hidden(applied).is_some_and(&counts)
                && ids.is_none_or(|ids| ids.iter().any(|it| workspace.locks_document_in(it)))
        };
        self.all.iter().filter(|(_, workspace)| hides(workspace)).map(|(id, _)| *id).collect()
    }

    /// Whether a transaction is prepared, and the store lacks its changes.
    pub(crate) fn is_hiding(&self, id: &TransactionId, applied: Offset) -> bool {
        self.all.get(id).is_some_and(|workspace| workspace.hidden(applied).is_some())
    }
}

/// Returns the error of a transaction whose changes exceed the limit of one shard.
pub(crate) fn too_large() -> Error {
    let message = "the documents that its statements write to one shard, and the events, exceed \
                   16 MiB: divide the transaction";
    Error::new(Code::TRANSACTION_TOO_LARGE, message)
}
