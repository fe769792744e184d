//! The changes that a leader has decided and not applied yet.
//!
//! *Staging* a change gives it the next offset and time, makes it visible to later writes, and adds
//! it to a batch that all writes of the shard share. A change may rest on any change before it, so
//! the batches must reach the log in order, at their offsets and in one term. If one does not, the
//! leader discards its whole [`Pending`].

use crate::{
    entry::{Entry, INLINE_BYTES_MAX},
    fence::Fence,
    indexes::RECORD_KEY,
    order::{self, Run},
    record::{Backlog, Change, ChangeKind, Committed, Provenance},
    response::Totals,
    state::State,
    time::CommitTime,
    transaction::{SessionId, TransactionId},
};
use bytes::Bytes;
use millpond_batch::{Builder, Compression, HEADER_BYTES};
use millpond_bson::Document;
use millpond_query::{KeyRange, index::IndexId};
use millpond_runtime::Offset;
use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    ops::Bound,
};

/// Size limit of a batch with more than one record.
const BATCH_BYTES_MAX: usize = 64 * 1024;
/// The same, if the batch has a large document: each read of that document reads the whole batch.
const SHARED_BYTES_MAX: usize = 16 * 1024;
/// A version with more index keys keeps them in a [`KeyList`].
const MAPPED_KEYS_MAX: usize = 1024;

/// Staged changes for one log entry.
#[derive(Debug)]
pub struct Batch {
    /// The records.
    pub records: Builder,
    /// The offset that the first record must get.
    pub base_offset: Offset,
    /// Whether a record carries a document. Otherwise the batch may use the reserve of a full disk.
    pub has_documents: bool,
    bytes_max: usize,
}

/// An index, and a key in it that ends with the key of an `_id`.
type IndexKey = (IndexId, Bytes);

/// The index keys of one staged version. Staging cannot yield, and it would take too long to add
/// so many to a map.
#[derive(Debug)]
struct KeyList {
    offset: Offset,
    id: Bytes,
    /// Ascending, and without `id` at their end.
    keys: Vec<(IndexId, Bytes)>,
}

impl KeyList {
    fn has_key_in(&self, index: IndexId, range: &KeyRange) -> bool {
        let is_below = |key: &Bytes, bound: &[u8]| key.iter().chain(&self.id).lt(bound);
        let first = self.keys.partition_point(|(of, key)| {
            *of < index || *of == index && is_below(key, &range.start)
        });
        self.keys.get(first).is_some_and(|(of, key)| *of == index && is_below(key, &range.end))
    }
}

#[derive(Debug)]
struct Staged<M> {
    offset: Offset,
    key: Bytes,
    session: Option<SessionId>,
    index_keys: Vec<IndexKey>,
    provenance: Option<Box<Provenance>>,
    _memory: Option<M>,
}

/// The staged changes of one leader. Each may hold an `M`, the caller's permit for its memory.
#[derive(Debug)]
pub struct Pending<M> {
    state: State,
    /// No further change gets this time or an earlier one.
    closed: CommitTime,
    staged: VecDeque<Staged<M>>,
    /// The last change of each key: its offset, and the version unless it is a delete.
    versions: BTreeMap<Bytes, (Offset, Option<Entry>)>,
    /// The last change of each session.
    sessions: BTreeMap<SessionId, Offset>,
    /// The index keys of the staged versions, each with its last change: its offset and its key.
    index_keys: BTreeMap<IndexKey, (Offset, Bytes)>,
    /// The keys that are not in `index_keys`, in the order of their changes.
    key_lists: VecDeque<KeyList>,
    batches: VecDeque<Batch>,
    /// Whether all records join the last batch, whatever its size.
    is_atomic: bool,
    /// The number of prepared transactions, and the times of those that are not resolved.
    prepared: u32,
    unresolved: BTreeSet<CommitTime>,
}

impl<M> Pending<M> {
    /// Begins after `state`, which must be that of the leader's whole log. The caller reports the
    /// unresolved ones of the `prepared` transactions by [`Pending::set_unresolved`].
    #[must_use]
    pub fn new(state: State, prepared: u32) -> Self {
        Self {
            state,
            closed: state.time.max(state.ceiling),
            staged: VecDeque::new(),
            versions: BTreeMap::new(),
            sessions: BTreeMap::new(),
            index_keys: BTreeMap::new(),
            key_lists: VecDeque::new(),
            batches: VecDeque::new(),
            is_atomic: false,
            prepared,
            unresolved: BTreeSet::new(),
        }
    }

    /// The state after all staged changes.
    #[must_use]
    pub fn state(&self) -> State {
        self.state
    }

    /// Returns the time that the next change gets if the clock shows `now`.
    #[must_use]
    pub fn next_time(&self, now: CommitTime) -> CommitTime {
        now.max(self.closed.next())
    }

    /// Returns the newest version of a key that has a staged change; `Some(None)` after a delete.
    #[must_use]
    pub fn version(&self, key: &[u8]) -> Option<Option<Entry>> {
        self.versions.get(key).map(|(_, version)| version.clone())
    }

    /// Returns the provenance of the last staged change of a key, if that has one.
    #[must_use]
    pub fn provenance(&self, key: &[u8]) -> Option<&Provenance> {
        let (offset, _) = self.versions.get(key)?;
        let at = self.staged.binary_search_by_key(offset, |staged| staged.offset).ok()?;
        self.staged[at].provenance.as_deref()
    }

    /// Returns the keys in `range` that have a staged change, in ascending order.
    pub fn keys<'a>(&'a self, range: &'a KeyRange) -> impl Iterator<Item = &'a Bytes> {
        let from = (Bound::Included(&range.start[..]), Bound::Unbounded);
        let keys = self.versions.range::<[u8], _>(from).map(|(key, _)| key);
        keys.take_while(|key| range.contains(key))
    }

    /// Returns the keys of the documents that have a staged version with a key in `range` of an
    /// index. A document may occur several times, and its newest version may have no such key.
    pub fn ids_in<'a>(
        &'a self,
        index: IndexId,
        range: &'a KeyRange,
    ) -> impl Iterator<Item = &'a Bytes> {
        let entries = self.index_keys.range((index, Bytes::copy_from_slice(&range.start))..);
        let within = entries.take_while(move |((of, key), _)| *of == index && range.contains(key));
        let lists = self.key_lists.iter().filter(move |list| list.has_key_in(index, range));
        within.map(|(_, (_, id))| id).chain(lists.map(|list| &list.id))
    }

    /// Returns the offset after the last staged change of a session.
    #[must_use]
    pub fn session_end(&self, session: &SessionId) -> Option<Offset> {
        self.sessions.get(session).map(|offset| offset.plus(1))
    }

    /// Stages the change of a document whose newest version is `replaced`. Returns its offset.
    pub fn stage(
        &mut self,
        mut change: Change,
        replaced: Option<&Entry>,
        now: CommitTime,
        memory: Option<M>,
    ) -> Offset {
        let offset = self.state.end;
        let position = replaced.map_or(change.position.map(|_| offset), |entry| entry.position);
        change.position = position;
        let version = change.document.clone().map(|document| Entry {
            offset,
            bytes: document.byte_len(),
            document: Some(document),
            position,
        });
        change.time = self.next_time(now);
        change.previous = replaced.map(|entry| entry.offset);
        change.totals = replace(self.state.totals, replaced, version.as_ref());
        self.push(&mut change);
        let session = change.origin.map(|origin| origin.transaction.session);
        self.sessions.extend(session.map(|session| (session, offset)));
        self.versions.insert(change.key.clone(), (offset, version));
        self.staged.push_back(Staged {
            offset,
            key: change.key,
            session,
            index_keys: Vec::new(),
            provenance: change.provenance,
            _memory: memory,
        });
        offset
    }

    /// Records the index keys of the version that was staged last. Those of each index ascend.
    pub fn stage_index_keys(&mut self, mut keys: Vec<(IndexId, Bytes)>) {
        let Some(last) = self.staged.back_mut() else { return };
        if keys.len() > MAPPED_KEYS_MAX {
            keys.sort_by_key(|(index, _)| *index);
            self.key_lists.push_back(KeyList { offset: last.offset, id: last.key.clone(), keys });
            return;
        }
        for (index, key) in keys {
            let entry = (index, Bytes::from([&key[..], &last.key].concat()));
            self.index_keys.insert(entry.clone(), (last.offset, last.key.clone()));
            last.index_keys.push(entry);
        }
    }

    /// Stages new definitions of the indexes. Returns the offset after their record.
    pub fn stage_indexes(&mut self, definitions: Document, now: CommitTime) -> Offset {
        self.push(&mut Change {
            document: Some(definitions),
            time: self.next_time(now),
            previous: self.state.indexes_offset,
            totals: self.state.totals,
            ..Change::new(ChangeKind::Indexes, Bytes::from_static(RECORD_KEY))
        });
        self.state.end
    }

    /// Gives all further changes a time after `time`, and stages a ceiling if the log would not
    /// bind later leaders to that. The state at `time` is final once all staged changes commit.
    pub fn close_time(&mut self, time: CommitTime) {
        self.closed = self.closed.max(time);
        if time > self.state.time.max(self.state.ceiling) {
            self.push(&mut Change {
                time: self.closed.next(),
                previous: self.state.ceiling_offset,
                totals: self.state.totals,
                ..Change::new(ChangeKind::Ceiling, Bytes::new())
            });
        }
    }

    /// Stages a fence, unless the generation is closed. The caller stages no change of a generation
    /// for which [`State::fence_of`] returns one.
    pub fn stage_fence(&mut self, generation: u64, now: CommitTime) {
        if self.state.fence_of(generation).is_none() {
            let (time, totals) = (self.next_time(now), self.state.totals);
            self.push(&mut Change { time, totals, ..Change::fence(generation) });
        }
    }

    /// Stages a freeze, unless the generation has one, or a later generation is closed.
    pub fn stage_freeze(&mut self, generation: u64, now: CommitTime) {
        let holds = |fence: Fence| self.state.is_frozen || fence.generation > generation;
        if !self.state.fence_of(generation).is_some_and(holds) {
            let (time, totals) = (self.next_time(now), self.state.totals);
            self.push(&mut Change { time, totals, ..Change::freeze(generation) });
        }
    }

    /// Stages an order record with 1 to [`order::OFFSETS_MAX`] offsets. Returns the offset after it.
    pub fn stage_order(&mut self, runs: &[Run], time: CommitTime) -> Offset {
        let record = Change { totals: self.state.totals, ..order::record(runs, time) };
        let (base_offset, skipped) = (self.state.end, order::span(runs) - 1);
        let mut records = Builder::new(Compression::None, HEADER_BYTES + record.bytes_max());
        records.skip_offsets(skipped as u32);
        record.append_to(&mut records);
        self.batches.push_back(Batch { records, base_offset, has_documents: false, bytes_max: 0 });
        self.state.advance(base_offset.plus(skipped), &record);
        self.state.end
    }

    /// Gives all further records a time after `time`. Unlike [`Pending::close_time`], this does
    /// not bind later leaders until one of them is in the log.
    pub fn observe(&mut self, time: CommitTime) {
        self.closed = self.closed.max(time);
    }

    /// Calls `stage`, and puts all records that it stages into one batch.
    pub fn atomically(&mut self, stage: impl FnOnce(&mut Self)) {
        let records = Builder::new(Compression::None, 0);
        if self.batches.back().is_none_or(|last| last.records.len() >= SHARED_BYTES_MAX) {
            let (base_offset, bytes_max) = (self.state.end, BATCH_BYTES_MAX);
            self.batches.push_back(Batch { records, base_offset, has_documents: false, bytes_max });
        }
        self.is_atomic = true;
        stage(self);
        self.is_atomic = false;
    }

    /// Stages the record that [prepares](Change::preparing) a transaction. Returns its offset and
    /// its time.
    pub fn stage_prepare(
        &mut self,
        record: Change,
        has_changes: bool,
        now: CommitTime,
    ) -> (Offset, CommitTime) {
        let (offset, time) = (self.state.end, self.next_time(now));
        self.prepared += 1;
        self.set_unresolved(time, has_changes);
        self.push(&mut Change { time, totals: self.state.totals, ..record });
        (offset, time)
    }

    /// Sets whether the transaction that was prepared at `time` has changes that are not staged.
    pub fn set_unresolved(&mut self, time: CommitTime, is_unresolved: bool) {
        if is_unresolved {
            self.unresolved.insert(time);
        } else {
            self.unresolved.remove(&time);
        }
    }

    /// Stages the record by which a session remembers the commit of its transaction.
    pub fn stage_commit(&mut self, committed: Committed, now: CommitTime) {
        self.push(&mut Change {
            time: self.next_time(now),
            totals: self.state.totals,
            committed: Some(committed),
            ..Change::about(ChangeKind::Commit, committed.transaction)
        });
    }

    /// Stages the removal of the transaction that was prepared at this offset and time.
    pub fn stage_end(&mut self, id: TransactionId, at: (Offset, CommitTime), now: CommitTime) {
        self.prepared = self.prepared.saturating_sub(1);
        self.set_unresolved(at.1, false);
        self.push(&mut Change {
            time: self.next_time(now),
            previous: Some(at.0),
            totals: self.state.totals,
            ..Change::about(ChangeKind::End, id)
        });
    }

    fn push(&mut self, change: &mut Change) {
        let unresolved_since = self.unresolved.first().copied();
        change.backlog = Backlog { count: self.prepared, unresolved_since };
        let (offset, bytes) = (self.state.end, change.bytes_max());
        // A transaction has checked the disk before its commit, which must not fail afterwards.
        let has_documents = change.document.is_some()
            && change.kind.changes_document()
            && change.committed.is_none();
        let is_large = change.document.as_ref().is_some_and(|d| d.byte_len() > INLINE_BYTES_MAX);
        let bytes_max = if is_large { SHARED_BYTES_MAX } else { BATCH_BYTES_MAX };
        let fits = |batch: &mut Batch| {
            self.is_atomic || batch.records.len() + bytes <= batch.bytes_max.min(bytes_max)
        };
        let mut batch = self.batches.pop_back_if(fits).unwrap_or_else(|| Batch {
            records: Builder::new(Compression::None, HEADER_BYTES + bytes),
            base_offset: offset,
            has_documents,
            bytes_max,
        });
        change.append_to(&mut batch.records);
        batch.has_documents |= has_documents;
        batch.bytes_max = batch.bytes_max.min(bytes_max);
        self.batches.push_back(batch);
        self.closed = change.time;
        self.state.advance(offset, change);
    }

    /// Returns the oldest batch that is not in the log yet.
    #[must_use]
    pub fn next_batch(&self) -> Option<&Batch> {
        self.batches.front()
    }

    /// Removes and returns [`Pending::next_batch`].
    pub fn take_batch(&mut self) -> Option<Batch> {
        self.batches.pop_front()
    }

    /// Forgets the changes before `applied`, which the store now has.
    pub fn release(&mut self, applied: Offset) {
        while self.key_lists.pop_front_if(|list| list.offset < applied).is_some() {}
        while let Some(staged) = self.staged.pop_front_if(|staged| staged.offset < applied) {
            if self.versions.get(&staged.key).is_some_and(|(last, _)| *last == staged.offset) {
                self.versions.remove(&staged.key);
            }
            for key in &staged.index_keys {
                if self.index_keys.get(key).is_some_and(|(last, _)| *last == staged.offset) {
                    self.index_keys.remove(key);
                }
            }
            if let Some(session) = staged.session
                && self.sessions.get(&session) == Some(&staged.offset)
            {
                self.sessions.remove(&session);
            }
        }
    }
}

/// Returns the totals after `new` has replaced `old`.
fn replace(totals: Totals, old: Option<&Entry>, new: Option<&Entry>) -> Totals {
    let size = |entry: Option<&Entry>| entry.map_or(0, |entry| entry.bytes as u64);
    Totals {
        documents: (totals.documents + u64::from(new.is_some()))
            .saturating_sub(u64::from(old.is_some())),
        bytes: (totals.bytes + size(new)).saturating_sub(size(old)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use millpond_bson::doc;

    fn put(pending: &mut Pending<()>, key: &'static str, bytes: usize) {
        let document = Some(doc! { "a": "x".repeat(bytes - 13) });
        let change = Change { document, ..Change::new(ChangeKind::Replace, key.into()) };
        let replaced = pending.version(key.as_bytes()).flatten();
        pending.stage(change, replaced.as_ref(), CommitTime::default(), Some(()));
    }

    #[test]
    fn version_stays_until_its_own_change_is_applied() {
        let mut pending = Pending::new(State::default(), 0);
        put(&mut pending, "a", 100);
        put(&mut pending, "a", 30);
        assert_eq!(pending.state().totals, Totals { documents: 1, bytes: 30 });
        pending.release(Offset(1));
        assert_eq!(pending.version(b"a").flatten().map(|entry| entry.offset), Some(Offset(1)));
        pending.release(Offset(2));
        assert_eq!(pending.version(b"a"), None);
    }

    #[test]
    fn few_and_many_index_keys_are_found_until_they_are_applied() {
        let key = |number: u16| number.to_be_bytes().to_vec();
        for count in [10, 2 * MAPPED_KEYS_MAX as u16] {
            let mut pending = Pending::new(State::default(), 0);
            put(&mut pending, "a", 100);
            let even = (0..count).map(|number| (IndexId(1), Bytes::from(key(2 * number))));
            pending.stage_index_keys(even.collect());
            let has = |pending: &Pending<()>, index: u32, number: u16| {
                let range = KeyRange { start: key(number), end: key(number + 1) };
                pending.ids_in(IndexId(index), &range).count() > 0
            };
            let found = [(1, 0), (1, 4), (1, 5), (1, 2 * count), (0, 4), (2, 4)]
                .map(|(index, number)| has(&pending, index, number));
            assert_eq!(found, [true, true, false, false, false, false]);
            pending.release(Offset(1));
            assert!(!has(&pending, 1, 4));
        }
    }

    #[test]
    fn fence_closes_its_generation_and_all_earlier_ones() {
        let mut pending = Pending::<()>::new(State::default(), 0);
        pending.stage_fence(7, CommitTime(5));
        pending.stage_fence(6, CommitTime(6));
        let times = [6, 7, 8].map(|it| pending.state().fence_of(it).map(|fence| fence.time.0));
        assert_eq!((times, pending.state().end), ([Some(5), Some(5), None], Offset(1)));
    }

    #[test]
    fn large_documents_get_small_batches() {
        let mut pending = Pending::new(State::default(), 0);
        let sizes = [[4_000; 10].as_slice(), &[7_000, 7_000, 4_000, 1 << 20, 20]].concat();
        sizes.into_iter().for_each(|bytes| put(&mut pending, "a", bytes));
        let batches = std::iter::from_fn(|| pending.take_batch());
        assert_eq!(
            batches.map(|batch| batch.records.count()).collect::<Vec<_>>(),
            [10, 2, 1, 1, 1]
        );
    }

    #[test]
    fn one_ceiling_covers_a_second_and_binds_the_next_leader() {
        let (mut pending, slow_clock) = (Pending::<()>::new(State::default(), 0), CommitTime(0));
        let [first, last] = [5_000, 5_900].map(CommitTime::from_ms);
        pending.close_time(first);
        pending.close_time(last);
        assert_eq!(pending.state().end, Offset(1));
        assert_eq!(pending.next_time(slow_clock), last.next());
        assert!(Pending::<()>::new(pending.state(), 0).next_time(slow_clock) > last);
    }
}
