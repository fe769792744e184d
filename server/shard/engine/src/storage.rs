//! One shard's part of a store: its documents, its sessions, and how far they reflect the log.

use crate::{
    failure::{Result, of_store, unavailable},
    index_tree::ENTRIES,
};
use bytes::Bytes;
use millpond_batch::{DecompressLimits, records};
use millpond_bson::Document;
use millpond_query::KeyRange;
use millpond_runtime::Offset;
use millpond_shard::{
    CommitTime, Malformed, SessionId, TransactionId, Wire,
    authors::Authors,
    entry::{Entry, INLINE_BYTES_MAX, position_key},
    indexes::RECORD_KEY,
    record::{Backlog, Change, ChangeKind, Committed, Provenance},
    session::{self, History, Run},
    state::State,
};
use millpond_store::{
    Batch, Expiry, Incarnation, Page, Progress, Row, Scan, Snapshot, Store, StoreError, Time, Tree,
};
use std::{
    cell::{Cell, RefCell},
    ops::{Bound, Range},
    time::Duration,
};

const DOCUMENTS: Tree = Tree(0);
const SESSIONS: Tree = Tree(1);
/// The keys of a capped collection by their positions.
const POSITIONS: Tree = Tree(u16::MAX);
/// Holds one key: the definitions of the indexes.
const DEFINITIONS: Tree = Tree(2);
/// The records of the prepared transactions, by their keys: the time, and an [`Entry`].
const PREPARED: Tree = Tree(3);
/// The provenance of the last change of each document, also of a deleted one, if it has any.
const PROVENANCES: Tree = Tree(4);
/// For each prepared transaction that has records in the log: their number.
const RESOLVED: Tree = Tree(5);
/// The flags of the stored progress. Versions before regions have stored no authors.
const HAS_GAP: u8 = 1;
const HAS_AUTHORS: u8 = 2;
const HAS_FENCE: u8 = 4;
const IS_FROZEN: u8 = 8;
const HAS_ORDER: u8 = 16;
/// One second of commit time.
const SECOND: u64 = 1 << 32;
/// The times of sessions are rounded down to this, so that a write replaces the entry of the one
/// before instead of adding a version.
const SESSION_TIME_STEP: u64 = 64 * SECOND;

/// Returns the lifetime of sessions: the 30 minutes that drivers expect, and a margin for commit
/// times that jump because a clock was wrong. After a longer jump they last for one more snapshot
/// window, because the store expires them by [`Storage::horizon`].
pub fn session_expiry() -> Expiry {
    Expiry { tree: SESSIONS, after: 3 * 3600 * SECOND }
}

/// All that a replica stores, without older versions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Contents {
    /// The state after the applied records.
    pub state: State,
    /// The entries of the documents.
    pub documents: Vec<Row>,
    /// The runs of the sessions.
    pub sessions: Vec<Row>,
    /// The number of prepared transactions.
    pub prepared: usize,
    /// The specification and the entries of each index.
    pub indexes: Vec<(Document, Vec<Row>)>,
}

/// The incarnation of one shard.
pub(crate) struct Storage {
    store: Store,
    incarnation: Incarnation,
    snapshot_window: Duration,
    state: Cell<State>,
    backlog: Cell<Backlog>,
    authors: RefCell<Authors>,
    /// Whether log compaction had removed a record, and its successor may not be applied yet. The
    /// states that the store then passes through never existed, so it keeps no history.
    has_gap: Cell<bool>,
    /// The times of the records before and after the last long pause in the writes.
    last_pause: Cell<(CommitTime, CommitTime)>,
}

impl Storage {
    pub(crate) fn open(
        store: Store,
        incarnation: Incarnation,
        snapshot_window: Duration,
    ) -> Result<Self> {
        let progress = store.incarnation(incarnation).map_err(of_store)?.progress;
        let (state, has_gap, authors, backlog) =
            decode_progress(progress.state).map_err(unavailable)?;
        let (state, has_gap, backlog) = (Cell::new(state), Cell::new(has_gap), Cell::new(backlog));
        let authors = RefCell::new(authors);
        // A pause may have held the horizon back when the node stopped.
        let last_pause = Cell::new((CommitTime(progress.horizon.0), CommitTime(progress.time.0)));
        Ok(Self {
            store,
            incarnation,
            snapshot_window,
            state,
            backlog,
            authors,
            has_gap,
            last_pause,
        })
    }

    pub(crate) fn store(&self) -> &Store {
        &self.store
    }

    /// The state after the applied records.
    pub(crate) fn state(&self) -> State {
        self.state.get()
    }

    /// The prepared transactions after the applied records.
    pub(crate) fn backlog(&self) -> Backlog {
        self.backlog.get()
    }

    /// The summary of the applied records by their authors.
    pub(crate) fn authors(&self) -> Authors {
        self.authors.borrow().clone()
    }

    /// The state of a stored incarnation.
    pub(crate) fn state_of(progress: &Progress) -> Option<State> {
        decode_progress(progress.state.clone()).ok().map(|(state, ..)| state)
    }

    /// Whether the shard of a stored incarnation has prepared transactions.
    pub(crate) fn has_backlog(progress: &Progress) -> bool {
        decode_progress(progress.state.clone()).is_ok_and(|(.., backlog)| backlog.count > 0)
    }

    /// Whether the store may hold versions whose successors log compaction has removed.
    pub(crate) fn has_gap(&self) -> bool {
        self.has_gap.get()
    }

    /// Decodes the records of a committed batch that are not applied yet.
    pub(crate) fn new_changes(&self, batch: &Bytes) -> Result<Vec<(Offset, Change)>> {
        let (mut end, mut changes) = (self.state().end, Vec::new());
        for record in records(batch, DecompressLimits::default()).map_err(unavailable)? {
            let record = record.map_err(unavailable)?;
            let offset = Offset(record.offset);
            if offset >= end {
                let change = Change::decode(&record).map_err(unavailable)?;
                self.has_gap.update(|had| had || offset > end && change.kind != ChangeKind::Order);
                changes.push((offset, change));
                end = offset.plus(1);
            }
        }
        Ok(changes)
    }

    /// Applies [`Storage::new_changes`] atomically.
    pub(crate) fn apply_changes(&self, changes: &[(Offset, Change)]) -> Result<()> {
        let mut state = self.state();
        changes.iter().for_each(|(offset, change)| state.advance(*offset, change));
        self.note_authors(changes, state);
        let backlog = changes.last().map_or(self.backlog(), |(_, last)| last.backlog);
        self.write(&self.entries(changes).map_err(of_store)?, state, backlog)
    }

    /// Extends the summary by changes that lead to `state`. A repetition has no further effect.
    fn note_authors(&self, changes: &[(Offset, Change)], state: State) {
        let mut authors = self.authors.borrow_mut();
        for (_, change) in changes.iter().filter(|(_, change)| change.kind.changes_document()) {
            let copied = change.provenance.as_ref().and_then(|it| it.copied);
            let authored = copied.map_or(change.time, |it| it.time);
            authors.add(copied.map(|it| it.author), authored, change.commit_time());
        }
        if self.has_gap.get() {
            authors.note_incomplete(state.time);
        }
    }

    /// Passes over the offsets before `end`, whose records log compaction has removed.
    pub(crate) fn skip_to(&self, end: Offset) -> Result<()> {
        if end <= self.state().end {
            return Ok(());
        }
        self.has_gap.set(true);
        self.write(&Batch::new(self.incarnation), State { end, ..self.state() }, self.backlog())
    }

    /// Notes that every committed record is applied, so that history is kept from here on.
    pub(crate) fn note_complete(&self) {
        self.has_gap.set(false);
    }

    fn entries(&self, changes: &[(Offset, Change)]) -> Result<Batch, StoreError> {
        let bytes =
            changes.iter().map(|(_, change)| change.bytes_max().min(INLINE_BYTES_MAX)).sum();
        let (mut batch, mut value) = (Batch::with_capacity(self.incarnation, bytes), Vec::new());
        for (offset, change) in changes {
            match (change.position.map(position_key), &change.document) {
                (Some(at), Some(_)) => {
                    batch.put(POSITIONS, &at, Time(change.time.0), &change.key)?
                }
                (Some(at), None) => batch.delete(POSITIONS, &at, Time(change.time.0))?,
                (None, _) => {}
            }
            let time = Time(change.commit_time().0);
            if let Some(provenance) = &change.provenance {
                batch.put(PROVENANCES, &change.key, time, &provenance.encode())?;
            }
            if let Some((committed, step)) = change.committed.zip(change.step) {
                let key = Change::about(ChangeKind::End, committed.transaction).key;
                batch.put(RESOLVED, &key, time, &step.saturating_add(1).encode())?;
            }
            value.clear();
            match (change.kind, &change.document, change.committed) {
                (ChangeKind::Indexes, Some(definitions), _) => {
                    batch.put(DEFINITIONS, RECORD_KEY, time, definitions.as_bytes())?
                }
                (ChangeKind::Prepare, Some(transaction), _) => {
                    change.time.put(&mut value);
                    Entry::encode(*offset, None, transaction, &mut value);
                    batch.put(PREPARED, &change.key, time, &value)?;
                }
                (ChangeKind::End, ..) => {
                    batch.delete(PREPARED, &change.key, time)?;
                    batch.delete(RESOLVED, &change.key, time)?;
                }
                (ChangeKind::Commit, _, Some(committed)) => {
                    let key = session::commit_key(&committed.transaction.session);
                    batch.put(SESSIONS, &key, session_time(change), &committed.encode())?;
                }
                (ChangeKind::Order, ..) => {}
                (ChangeKind::Delete, ..) => batch.delete(DOCUMENTS, &change.key, time)?,
                (_, Some(document), _) => {
                    Entry::encode(*offset, change.position, document, &mut value);
                    batch.put(DOCUMENTS, &change.key, time, &value)?;
                }
                (_, None, _) => {}
            }
        }
        for (key, run, first) in session::runs(changes) {
            value.clear();
            run.put(&mut value);
            batch.put(SESSIONS, &key, session_time(first), &value)?;
        }
        Ok(batch)
    }

    /// Returns the earliest time that stays readable once a record at `time` is applied.
    ///
    /// A read of the newest state has the time of the last record, however old that is. So the first
    /// write after a pause must not end that time: the reads that are running still use it.
    fn horizon(&self, time: CommitTime) -> CommitTime {
        if self.has_gap.get() {
            return time;
        }
        let (last, window) = (self.state().time, self.snapshot_window.as_secs() * SECOND);
        if time.0.saturating_sub(last.0) > window / 2 {
            self.last_pause.set((last, time));
        }
        let (before, after) = self.last_pause.get();
        let horizon = CommitTime(time.0.saturating_sub(window));
        if horizon < after { horizon.min(before) } else { horizon }
    }

    fn write(&self, batch: &Batch, state: State, backlog: Backlog) -> Result<()> {
        let mut encoded = Vec::with_capacity(256);
        state.put(&mut encoded);
        let flag = |flag, is_set| if is_set { flag } else { 0 };
        encoded.push(
            HAS_AUTHORS
                | flag(HAS_GAP, self.has_gap.get())
                | flag(HAS_FENCE, state.fence.is_some())
                | flag(IS_FROZEN, state.is_frozen)
                | flag(HAS_ORDER, state.ordered_until.is_some()),
        );
        self.authors.borrow().put(&mut encoded);
        state.fence.iter().for_each(|fence| fence.put(&mut encoded));
        state.ordered_until.iter().for_each(|time| time.put(&mut encoded));
        if backlog.count > 0 {
            backlog.put(&mut encoded);
        }
        let progress = Progress {
            applied: state.end,
            time: Time(state.time.0),
            horizon: Time(self.horizon(state.time).0),
            state: encoded.into(),
        };
        self.store.write(batch, progress).map_err(of_store)?;
        self.state.set(state);
        self.backlog.set(backlog);
        Ok(())
    }

    /// Keeps the versions of a time readable.
    pub(crate) fn pin(&self, time: CommitTime) -> Result<Snapshot> {
        self.store.snapshot(self.incarnation, Time(time.0)).map_err(of_store)
    }

    /// As [`Storage::pin`], but returns `None` if the versions of the time are no longer kept.
    pub(crate) fn try_pin(&self, time: CommitTime) -> Result<Option<Snapshot>> {
        match self.store.snapshot(self.incarnation, Time(time.0)) {
            Err(StoreError::TooOld { .. }) => Ok(None),
            pinned => pinned.map(Some).map_err(of_store),
        }
    }

    /// Whether writes at `now` may end the versions of `time`.
    pub(crate) fn is_outside_window(&self, time: CommitTime, now: CommitTime) -> bool {
        now.ms() - time.ms() > self.snapshot_window.as_millis() as i64
    }

    /// Keeps the entries that an index had at a time readable.
    pub(crate) fn pin_index(&self, index: Incarnation, time: CommitTime) -> Result<Snapshot> {
        self.store.snapshot(index, Time(time.0)).map_err(of_store)
    }

    /// Returns the value of the last record that has defined the indexes.
    pub(crate) async fn index_definitions(&self) -> Result<Option<Document>> {
        if self.state().indexes_offset.is_none() {
            return Ok(None);
        }
        let found = self.store.get(self.incarnation, DEFINITIONS, RECORD_KEY, Time::LATEST).await;
        let record = found.map_err(of_store)?.map(|version| Document::from_bytes(version.value));
        record.transpose().map_err(unavailable)
    }

    /// Returns the encoded version of a document at a time.
    pub(crate) async fn value(&self, key: &[u8], at: Time) -> Result<Option<Bytes>> {
        let found = self.store.get(self.incarnation, DOCUMENTS, key, at).await;
        Ok(found.map_err(of_store)?.map(|version| version.value))
    }

    /// Returns the version of a document at a time.
    pub(crate) async fn get(&self, key: &[u8], at: Time) -> Result<Option<Entry>> {
        self.value(key, at).await?.map(Entry::decode).transpose().map_err(unavailable)
    }

    /// Returns the commit time of a document's newest version, if it exists.
    pub(crate) async fn time_of(&self, key: &[u8]) -> Result<Option<CommitTime>> {
        let found = self.store.get(self.incarnation, DOCUMENTS, key, Time::LATEST).await;
        Ok(found.map_err(of_store)?.map(|version| CommitTime(version.time.0)))
    }

    /// Returns the provenance of the last change of a document that had one.
    pub(crate) async fn provenance(&self, key: &[u8]) -> Result<Option<Provenance>> {
        let found = self.store.get(self.incarnation, PROVENANCES, key, Time::LATEST).await;
        let decoded = found.map_err(of_store)?.map(|version| Provenance::decode(version.value));
        decoded.transpose().map_err(unavailable)
    }

    /// Returns a forward scan of the newest documents in a range.
    pub(crate) fn documents_in(&self, range: KeyRange) -> Scan {
        self.scan_of(DOCUMENTS, range)
    }

    /// Returns a forward scan of the keys of a capped collection, in the order of their inserts.
    pub(crate) fn positions(&self) -> Scan {
        Scan::all(self.incarnation, POSITIONS)
    }

    /// Whether [`Storage::positions`] has this row at a time.
    pub(crate) async fn has_position(&self, position: &[u8], at: Time) -> Result<bool> {
        let found = self.store.get(self.incarnation, POSITIONS, position, at).await;
        Ok(found.map_err(of_store)?.is_some())
    }

    fn scan_of(&self, tree: Tree, range: KeyRange) -> Scan {
        Scan {
            lower: Bound::Included(range.start.into()),
            upper: Bound::Excluded(range.end.into()),
            ..Scan::all(self.incarnation, tree)
        }
    }

    pub(crate) async fn page(&self, scan: &Scan) -> Result<Page> {
        self.store.scan(scan).await.map_err(of_store)
    }

    async fn for_each(
        &self,
        mut scan: Scan,
        mut visit: impl FnMut(Row) -> Result<()>,
    ) -> Result<()> {
        loop {
            let page = self.page(&scan).await?;
            page.rows.into_iter().try_for_each(&mut visit)?;
            let Some(key) = page.resume else { return Ok(()) };
            scan.resume_after(key);
        }
    }

    /// Returns what `statements` of a write have changed. Fails if its session has a newer write.
    pub(crate) async fn history(
        &self,
        transaction: &TransactionId,
        statements: Range<u32>,
    ) -> Result<History> {
        let decode = |value| Run::decode(value).map_err(unavailable);
        let (key, mut history) = (session::first_key(&transaction.session), History::default());
        let first = self.store.get(self.incarnation, SESSIONS, &key, Time::LATEST).await;
        if let Some(first) =
            first.map_err(of_store)?.map(|first| decode(first.value)).transpose()?
            && first.is_retried_by(transaction)?
        {
            history.add(transaction, first);
            let key = session::last_key(&transaction.session);
            let last = self.store.get(self.incarnation, SESSIONS, &key, Time::LATEST).await;
            if let Some(last) = last.map_err(of_store)? {
                history.add(transaction, decode(last.value)?);
            }
            let runs =
                self.scan_of(SESSIONS, session::later_keys(&transaction.session, statements));
            let add = |row: Row| decode(row.value).map(|run| history.add(transaction, run));
            self.for_each(runs, add).await?;
        }
        Ok(history)
    }

    /// Returns the newest transaction of a session that has committed in this shard.
    pub(crate) async fn last_commit(&self, session: &SessionId) -> Result<Option<Committed>> {
        let key = session::commit_key(session);
        let found = self.store.get(self.incarnation, SESSIONS, &key, Time::LATEST).await;
        found
            .map_err(of_store)?
            .map(|it| Committed::decode(it.value))
            .transpose()
            .map_err(unavailable)
    }

    /// Returns how many changes of a prepared transaction are applied.
    pub(crate) async fn resolved_steps(&self, id: TransactionId) -> Result<u32> {
        let key = Change::about(ChangeKind::End, id).key;
        let found = self.store.get(self.incarnation, RESOLVED, &key, Time::LATEST).await;
        found.map_err(of_store)?.map_or(Ok(0), |it| u32::decode(it.value).map_err(unavailable))
    }

    /// Returns the records of the prepared transactions, each with its time.
    pub(crate) async fn prepared(&self) -> Result<Vec<(Entry, CommitTime)>> {
        let mut all = Vec::new();
        let add = |mut row: Row| {
            let time = CommitTime::take(&mut row.value).map_err(unavailable)?;
            all.push((Entry::decode(row.value).map_err(unavailable)?, time));
            Ok(())
        };
        self.for_each(Scan::all(self.incarnation, PREPARED), add).await.map(|()| all)
    }

    pub(crate) async fn contents(&self, trees: Vec<(Document, Incarnation)>) -> Result<Contents> {
        let state = self.state();
        let rows_of = async |incarnation, tree| {
            let (scan, mut rows) = (Scan::all(incarnation, tree), Vec::new());
            let add = |row| {
                rows.push(row);
                Ok(())
            };
            self.for_each(Scan { at: Time(state.time.0), ..scan }, add).await.map(|()| rows)
        };
        let documents = rows_of(self.incarnation, DOCUMENTS).await?;
        let (sessions, mut indexes) = (rows_of(self.incarnation, SESSIONS).await?, Vec::new());
        for (spec, incarnation) in trees {
            indexes.push((spec, rows_of(incarnation, ENTRIES).await?));
        }
        let prepared = rows_of(self.incarnation, PREPARED).await?.len();
        Ok(Contents { state, documents, sessions, prepared, indexes })
    }
}

fn session_time(change: &Change) -> Time {
    Time(change.time.0 - change.time.0 % SESSION_TIME_STEP)
}

/// Decodes what [`Storage::write`] keeps with the progress. A new incarnation has nothing there.
fn decode_progress(mut encoded: Bytes) -> Result<(State, bool, Authors, Backlog), Malformed> {
    if encoded.is_empty() {
        return Ok(Default::default());
    }
    let (mut state, flags): (State, u8) = Wire::take(&mut encoded)?;
    let authors = match flags & !(HAS_GAP | HAS_FENCE | IS_FROZEN | HAS_ORDER) {
        0 => Authors::local_until(state.time),
        HAS_AUTHORS => Authors::take(&mut encoded)?,
        _ => return Err(Malformed("progress: it has an unknown flag")),
    };
    state.fence = (flags & HAS_FENCE != 0).then(|| Wire::take(&mut encoded)).transpose()?;
    state.ordered_until = (flags & HAS_ORDER != 0).then(|| Wire::take(&mut encoded)).transpose()?;
    state.is_frozen = flags & IS_FROZEN != 0;
    let backlog = if encoded.is_empty() { Backlog::default() } else { Backlog::decode(encoded)? };
    Ok((state, flags & HAS_GAP != 0, authors, backlog))
}
