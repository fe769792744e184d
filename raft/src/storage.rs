//! Raft's view of a replica's log, and the conversion between Raft entries and log entries.
//!
//! No call blocks. Unapplied entries are never flushed, so they stay in memory. Entries that a
//! follower needs from segments become a [`CatchUpRead`]: the driver reads them and Raft retries. A
//! large in-memory backlog ([`Storage::lags`]) takes the same path, so that the driver can throttle
//! it. For deleted entries the driver takes a snapshot, and Raft retries as well. Raft never stores
//! a snapshot itself; see `driver/snapshot_receive.rs`.

use crate::{
    catch_up::{CATCH_UP_BYTES_MAX, Progress},
    members::{BadMembers, Membership},
};
use bytes::{BufMut, BytesMut};
use millpond_log::{self as log, EntryKind, Log, ReplicaState};
use millpond_runtime::{GroupId, Index, Nanos, Offset, Term};
use raft::{
    Error, GetEntriesContext, RaftState, Result, StorageError,
    eraftpb::{ConfState, Entry, EntryType, HardState, Snapshot},
};
use std::{cell::RefCell, collections::BTreeSet};

/// Maximum number of concurrent catch-up reads per group; further reads are retried later.
const FETCHES_MAX: usize = 4;
/// Size of a catch-up read if Raft gives no limit.
const FETCH_BYTES: usize = 1 << 20;

/// Implementation of `raft::Storage` for one replica.
pub struct Storage {
    log: Log,
    group: GroupId,
    state: RaftState,
    catch_up: RefCell<CatchUp>,
}

/// A request to read entries for a lagging follower.
pub(crate) struct CatchUpRead {
    /// Index of the first entry.
    pub(crate) low: Index,
    /// Approximate size limit.
    pub(crate) bytes_max: usize,
    /// Context to pass back to Raft with the result.
    pub(crate) context: GetEntriesContext,
}

/// A snapshot available to followers.
pub(crate) struct Offer {
    /// Id of the snapshot.
    pub(crate) number: u64,
    /// Its last entry.
    pub(crate) index: Index,
    /// Term of the last entry.
    pub(crate) term: Term,
    /// Membership as of the last entry.
    pub(crate) conf: ConfState,
}

impl Offer {
    fn has(&self, id: u64) -> bool {
        [&self.conf.voters, &self.conf.learners, &self.conf.voters_outgoing]
            .iter()
            .any(|list| list.contains(&id))
    }
}

/// Catch-up state for lagging followers.
#[derive(Default)]
struct CatchUp {
    wanted: Vec<CatchUpRead>,
    /// Tracks which followers gain on the log end.
    progress: Progress,
    /// Start indexes of the reads in flight.
    in_flight: BTreeSet<u64>,
    /// Result of a read, kept while it is delivered to Raft.
    fetched: Vec<Entry>,
    /// Highest index known to be deleted.
    compacted: u64,
    /// The available snapshot, if any.
    offer: Option<Offer>,
    wants_snapshot: bool,
}

impl Storage {
    /// Creates the storage for the replica state `found`, and returns it with the initial
    /// membership and commit index.
    pub fn new(
        log: Log,
        group: GroupId,
        found: &ReplicaState,
    ) -> std::result::Result<(Self, Membership, Index), OpenError> {
        let members = Membership::decode(&found.members.bytes)?;
        if found.members.index > found.last_index {
            let what = format!(
                "the membership is from entry {}, but the log ends at {}",
                found.members.index, found.last_index
            );
            return Err(BadMembers(what).into());
        }
        // The membership is stored when its entry is applied, possibly ahead of the hard state.
        // That entry must not be applied twice.
        let committed = found.committed.max(found.members.index);
        log.commit(group, committed);
        let hard = HardState {
            term: found.hard.term.0,
            vote: found.hard.vote,
            commit: committed.0,
            ..HardState::default()
        };
        let state = RaftState::new(hard, members.conf.clone());
        Ok((Self { log, group, state, catch_up: RefCell::default() }, members, committed))
    }

    /// Takes the catch-up reads requested since the last call.
    pub(crate) fn take_catch_up_reads(&self) -> Vec<CatchUpRead> {
        std::mem::take(&mut self.catch_up.borrow_mut().wanted)
    }

    /// Stores the entries read from `low` on. `None` means that they were deleted.
    pub(crate) fn fetched(&self, low: Index, entries: Option<Vec<log::Entry>>) {
        let catch_up = &mut *self.catch_up.borrow_mut();
        match entries {
            Some(entries) => catch_up.fetched = entries.into_iter().map(to_raft).collect(),
            None => catch_up.compacted = catch_up.compacted.max(low.0),
        }
    }

    /// See [`Progress::gains`].
    pub(crate) fn gains(&self, now: Nanos, chunk: (Index, u64), bytes: u64, written: u64) -> bool {
        self.catch_up.borrow_mut().progress.gains(now, chunk, bytes, written)
    }

    /// Returns whether a follower has needed a new snapshot since the last call.
    pub(crate) fn wants_snapshot(&self) -> bool {
        std::mem::take(&mut self.catch_up.borrow_mut().wants_snapshot)
    }

    /// Sets or clears the available snapshot.
    pub(crate) fn offer(&self, offer: Option<Offer>) {
        self.catch_up.borrow_mut().offer = offer;
    }

    /// Ends the read at `low` after it was delivered to Raft or failed.
    pub(crate) fn finish_read(&self, low: Index) {
        let catch_up = &mut *self.catch_up.borrow_mut();
        catch_up.in_flight.remove(&low.0);
        catch_up.fetched = Vec::new();
    }

    /// Returns whether more than one chunk from `low` on is committed, so that no write waits for
    /// this follower.
    ///
    /// Such a backlog is throttled even if it is in memory: sending tens of megabytes at once would
    /// take disk and CPU from the replicas that writes do wait for.
    fn lags(&self, low: u64) -> bool {
        let Some(committed) =
            self.log.committed_of(self.group).filter(|committed| low <= committed.0)
        else {
            return false;
        };
        let chunk =
            self.log.entries_in_memory(self.group, Index(low), committed, CATCH_UP_BYTES_MAX);
        chunk.is_some_and(|chunk| chunk.last().is_some_and(|last| last.index < committed))
    }

    /// Returns the entries of a completed catch-up read, or requests such a read.
    fn catch_up_entries(
        &self,
        low: u64,
        high: u64,
        max_size: Option<u64>,
        context: GetEntriesContext,
    ) -> Result<Vec<Entry>> {
        let catch_up = &mut *self.catch_up.borrow_mut();
        if low <= catch_up.compacted {
            return Err(Error::Store(StorageError::Compacted));
        }
        if let Some(at) = catch_up.fetched.iter().position(|entry| entry.index == low) {
            return Ok(catch_up.fetched[at..]
                .iter()
                .take_while(|entry| entry.index < high)
                .cloned()
                .collect());
        }
        if !context.can_async() {
            return Err(Error::Store(StorageError::Unavailable));
        }
        if catch_up.in_flight.len() < FETCHES_MAX && catch_up.in_flight.insert(low) {
            let bytes_max =
                max_size.and_then(|max| usize::try_from(max).ok()).unwrap_or(FETCH_BYTES);
            catch_up.wanted.push(CatchUpRead { low: Index(low), bytes_max, context });
        }
        Err(Error::Store(StorageError::LogTemporarilyUnavailable))
    }
}

/// Error opening a replica.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// The log has no replica of this group.
    #[error("the group has no replica on this node")]
    Unknown,
    /// The stored membership is invalid.
    #[error(transparent)]
    Members(#[from] BadMembers),
    /// Raft rejected the stored state.
    #[error("Raft rejected the replica's state: {0}")]
    Raft(#[from] Error),
}

/// Converts a log entry to a Raft entry. An unknown type becomes a normal entry, like a leader's
/// initial no-op.
fn to_raft(entry: log::Entry) -> Entry {
    let mut out = Entry { term: entry.term.0, index: entry.index.0, ..Entry::default() };
    match entry.kind {
        EntryKind::Batch => out.data = entry.payload,
        EntryKind::Raft => {
            out.set_entry_type(match entry.payload.first() {
                Some(1) => EntryType::EntryConfChange,
                Some(2) => EntryType::EntryConfChangeV2,
                _ => EntryType::EntryNormal,
            });
            out.data = entry.payload.slice(entry.payload.len().min(1)..);
        }
    }
    out
}

/// Converts a Raft entry to a log entry. Record batches are stored unchanged; other entries are
/// prefixed with a type byte.
#[must_use]
pub fn to_log(entry: Entry) -> log::Entry {
    let (index, term, kind) = (Index(entry.index), Term(entry.term), entry.get_entry_type());
    if kind == EntryType::EntryNormal && !entry.data.is_empty() {
        let base_offset =
            millpond_batch::Header::parse(&entry.data).map_or(Offset(0), |h| Offset(h.base_offset));
        return log::Entry {
            index,
            term,
            kind: EntryKind::Batch,
            base_offset,
            payload: entry.data,
        };
    }
    let mut payload = BytesMut::with_capacity(1 + entry.data.len());
    payload.put_u8(kind as u8);
    payload.put_slice(&entry.data);
    log::Entry {
        index,
        term,
        kind: EntryKind::Raft,
        base_offset: Offset(0),
        payload: payload.freeze(),
    }
}

impl raft::Storage for Storage {
    fn initial_state(&self) -> Result<RaftState> {
        Ok(self.state.clone())
    }

    fn entries(
        &self,
        low: u64,
        high: u64,
        max_size: impl Into<Option<u64>>,
        context: GetEntriesContext,
    ) -> Result<Vec<Entry>> {
        let max_size = max_size.into();
        let is_on_disk = self.log.first_in_memory(self.group).is_some_and(|first| low < first.0);
        if is_on_disk || (context.can_async() && self.lags(low)) {
            return self.catch_up_entries(low, high, max_size, context);
        }
        let bytes_max =
            max_size.map_or(usize::MAX, |max| usize::try_from(max).unwrap_or(usize::MAX));
        let found = self.log.entries_in_memory(self.group, Index(low), Index(high - 1), bytes_max);
        found
            .map(|entries| entries.into_iter().map(to_raft).collect())
            .ok_or(Error::Store(StorageError::Unavailable))
    }

    fn term(&self, index: u64) -> Result<u64> {
        // A follower that installed the offered snapshot resumes after its last entry, which the
        // leader may have deleted since. Without that entry's term, the same snapshot would be
        // offered forever.
        let offered = || {
            self.catch_up
                .borrow()
                .offer
                .as_ref()
                .filter(|offer| offer.index.0 == index)
                .map(|offer| offer.term)
        };
        let term = self
            .log
            .term_of(self.group, Index(index))
            .or_else(offered)
            .ok_or(Error::Store(StorageError::Unavailable))?;
        Ok(term.0)
    }

    fn first_index(&self) -> Result<u64> {
        Ok(self.catch_up.borrow().compacted + 1)
    }

    fn last_index(&self) -> Result<u64> {
        Ok(self.log.end_of(self.group).map_or(0, |(last, _)| last.0))
    }

    fn snapshot(&self, _: u64, to: u64) -> Result<Snapshot> {
        let catch_up = &mut *self.catch_up.borrow_mut();
        // The recipient must be a member as of the snapshot's last entry, and all later entries
        // must still exist.
        let fits = |offer: &&Offer| offer.index.0 >= catch_up.compacted && offer.has(to);
        let Some(offer) = catch_up.offer.as_ref().filter(fits) else {
            catch_up.wants_snapshot = true;
            return Err(Error::Store(StorageError::SnapshotTemporarilyUnavailable));
        };
        let mut snapshot =
            Snapshot { data: offer.number.to_le_bytes().to_vec().into(), ..Snapshot::default() };
        let of = snapshot.mut_metadata();
        (of.index, of.term) = (offer.index.0, offer.term.0);
        Ok(snapshot)
    }
}
