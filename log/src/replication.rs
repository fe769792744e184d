//! Raft storage API of the log: entries, hard state, membership and commit index.
//!
//! Writes become durable in order, so a hard state never survives a crash without the entries
//! before it. Callers must not acknowledge a write before [`Log::synced`] returns for its LSN.

use crate::{
    config::GroupConfig,
    entry::{Entry, EntryKind},
    error::{LogError, Result},
    group::Group,
    journal::{
        batch::AfterSync,
        format::{FrameHead, FrameKind},
        layout::Class,
    },
    log::{Advance, Log, SEGMENT_TRIES, config_bytes},
    lsn::Lsn,
    producers::check_producer,
    replica::{HardState, MEMBERS_BYTES_MAX, Members, Replica},
};
use bytes::Bytes;
use millpond_batch::Header;
use millpond_runtime::{GroupId, Index, Offset, Rt, Term};

/// State of a replica as needed by Raft.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplicaState {
    /// Hard state recorded in the journal, possibly not yet synced.
    pub hard: HardState,
    /// Group membership.
    pub members: Members,
    /// The last entry known to be committed.
    pub committed: Index,
    /// The last entry.
    pub last_index: Index,
    /// Its term; 0 without entries.
    pub last_term: Term,
}

impl<R: Rt> Log<R> {
    /// Creates a replica, like [`Log::create_group`]. `members` is the initial membership, at most
    /// [`MEMBERS_BYTES_MAX`] bytes.
    pub fn create_replica(
        &self,
        group: GroupId,
        config: GroupConfig,
        members: Bytes,
    ) -> Result<Lsn> {
        self.ensure_id_free(group)?;
        let replica = Replica::new(check_members(group, members)?);
        let mut payload = config_bytes(&config);
        replica.members.encode(&mut payload);
        let head = FrameHead { variant: 1, ..FrameHead::control(FrameKind::GroupCreate, group) };
        let lsn = self.log_dir.put_control_with(Class::Control, head, &payload, None)?;
        let group = Group { replica: Some(Box::new(replica)), ..Group::new(group, config) };
        self.log_dir.groups.borrow_mut().insert(group);
        Ok(lsn)
    }

    /// Converts an unreplicated group to a replica with `members` (at most [`MEMBERS_BYTES_MAX`]
    /// bytes).
    ///
    /// Existing entries are committed once synced. Afterwards only Raft may append.
    pub fn replicate(&self, group: GroupId, members: Bytes) -> Result<Lsn> {
        let members = check_members(group, members)?;
        {
            let groups = self.log_dir.groups.borrow();
            let g = groups.get(group).ok_or(LogError::UnknownGroup { group })?;
            if g.replica.is_some() {
                return Err(LogError::Replica { group, what: "already a replica".into() });
            }
        }
        let mut payload = Vec::with_capacity(64);
        Members { index: Index(0), bytes: members.clone() }.encode(&mut payload);
        let lsn = self.log_dir.put_control(
            Class::Control,
            FrameKind::Replicate,
            group,
            &payload,
            None,
        )?;
        if let Some(g) = self.log_dir.groups.borrow_mut().get_mut(group) {
            g.replicate(members).expect("checked above, with no await in between");
        }
        Ok(lsn)
    }

    /// Whether the group is a replica. False if it is unreplicated or unknown.
    #[must_use]
    pub fn is_replica(&self, group: GroupId) -> bool {
        self.log_dir.groups.borrow().get(group).is_some_and(|g| g.replica.is_some())
    }

    /// Returns a replica's Raft state; `None` if the group is unknown or unreplicated.
    #[must_use]
    pub fn replica(&self, group: GroupId) -> Option<ReplicaState> {
        let groups = self.log_dir.groups.borrow();
        let g = groups.get(group)?;
        let replica = g.replica.as_ref()?;
        Some(ReplicaState {
            hard: replica.hard,
            members: replica.members.clone(),
            committed: replica.committed,
            last_index: g.last_index,
            last_term: replica.terms.last().unwrap_or_default(),
        })
    }

    /// Returns a group's last index and end offset; `None` if the group is unknown.
    #[must_use]
    pub fn end_of(&self, group: GroupId) -> Option<(Index, Offset)> {
        self.log_dir.groups.borrow().get(group).map(|g| (g.last_index, g.end_offset))
    }

    /// Returns the commit index; `None` if the group has no local replica.
    #[must_use]
    pub fn committed_of(&self, group: GroupId) -> Option<Index> {
        self.log_dir
            .groups
            .borrow()
            .get(group)
            .and_then(|g| g.replica.as_ref())
            .map(|replica| replica.committed)
    }

    /// Returns the term of an entry: 0 for index 0, `None` past the end or if no longer known.
    #[must_use]
    pub fn term_of(&self, group: GroupId, index: Index) -> Option<Term> {
        let groups = self.log_dir.groups.borrow();
        let g = groups.get(group)?;
        match index {
            Index(0) => Some(Term(0)),
            index if index > g.last_index => None,
            index => g.replica.as_ref()?.terms.of(index),
        }
    }

    /// Entries from `from` up to `upto` (included), at least one and about `bytes_max` bytes of
    /// them, if they are in memory.
    #[must_use]
    pub fn entries_in_memory(
        &self,
        group: GroupId,
        from: Index,
        upto: Index,
        bytes_max: usize,
    ) -> Option<Vec<Entry>> {
        let groups = self.log_dir.groups.borrow();
        let g = groups.get(group)?;
        g.tail.entry(from)?;
        let before = Index(from.0.checked_sub(1)?);
        Some(g.tail.range(before, upto, bytes_max).map(|e| e.entry.clone()).collect())
    }

    /// Entries from `from` on, at least one and about `bytes_max` bytes of them, from memory or
    /// from a segment. `None` if they are not here any more: trimmed, or compacted.
    pub async fn read_entries(
        &self,
        group: GroupId,
        from: Index,
        bytes_max: usize,
    ) -> Result<Option<Vec<Entry>>> {
        let mut tries = SEGMENT_TRIES;
        loop {
            if let Some(entries) = self.entries_in_memory(group, from, Index(u64::MAX), bytes_max) {
                return Ok(Some(entries));
            }
            let Some(segments) = self.log_dir.store.get(group)? else { return Ok(None) };
            match self.record_read_error(group, segments.read_entries(from, bytes_max).await) {
                // The segment was trimmed or compacted concurrently.
                Err(LogError::Io(error)) if error.is_not_found() && tries > 0 => tries -= 1,
                out => return out,
            }
        }
    }

    /// Returns the first index in memory, or the next index if the tail is empty. `None` if the
    /// group is unknown.
    #[must_use]
    pub fn first_in_memory(&self, group: GroupId) -> Option<Index> {
        let groups = self.log_dir.groups.borrow();
        let g = groups.get(group)?;
        Some(g.tail.first_index().unwrap_or(g.last_index.next()))
    }

    /// Returns the offset of an idempotent batch that is already in the log, committed or not. A
    /// leader checks this before proposing. Rejects invalid sequences like [`Log::append`].
    pub fn find_duplicate(
        &self,
        group: GroupId,
        batch: &Header,
        now_ms: i64,
    ) -> Result<Option<Offset>> {
        let groups = self.log_dir.groups.borrow();
        let g = groups.get(group).ok_or(LogError::UnknownGroup { group })?;
        g.producers.check(batch, self.log_dir.arrival_ms(now_ms), g.config.producer_expiry_ms)
    }

    /// Appends an entry at its index, first truncating any entries from that index on. These must
    /// be uncommitted.
    ///
    /// A batch must be stamped with the resulting end offset. A Raft entry may use the control
    /// frame reserve: without it a new leader could commit nothing, and a full log could never
    /// drain.
    ///
    /// # Errors
    /// [`LogError::Replica`] if the entry is invalid at its index, which is a bug. If the log has
    /// no capacity, the truncation may still have happened.
    pub fn append_entry(&self, group: GroupId, entry: Entry, now_ms: i64) -> Result<Lsn> {
        let header = self.check_entry(group, &entry)?;
        // Truncate first: the replaced entries may be the only space that can be freed.
        self.truncate(group, Index(entry.index.0 - 1))?;
        if entry.kind == EntryKind::Batch {
            self.admit(entry.payload.len())?;
        }
        self.put_entry(group, entry.term, entry.payload, header.as_ref(), now_ms)
    }

    /// Checks that an entry is valid at its index. Returns the header if it is a batch.
    fn check_entry(&self, group: GroupId, entry: &Entry) -> Result<Option<Header>> {
        let groups = self.log_dir.groups.borrow();
        let g = groups.get(group).ok_or(LogError::UnknownGroup { group })?;
        let refuse = |what: String| LogError::Replica {
            group,
            what: format!("entry {} in term {}: {what}", entry.index, entry.term),
        };
        let Some(replica) = &g.replica else {
            return Err(refuse("the group is unreplicated".into()));
        };
        if entry.index <= replica.committed || entry.index > g.last_index.next() {
            return Err(refuse(format!(
                "the log is committed up to {} and ends with {}",
                replica.committed, g.last_index
            )));
        }
        let before = Index(entry.index.0 - 1);
        if replica.terms.of(before).is_some_and(|term| term > entry.term) {
            return Err(refuse(format!(
                "entry {before} is of term {:?}",
                replica.terms.of(before)
            )));
        }
        if entry.kind == EntryKind::Raft {
            return Ok(None);
        }
        let header = Header::parse(&entry.payload)
            .map_err(|e| LogError::BadBatch { what: e.to_string() })?;
        let end = if before == g.last_index {
            Some(g.end_offset)
        } else {
            replica.truncation(before).map(|truncation| truncation.end_offset)
        };
        if header.batch_len != entry.payload.len()
            || end.map(|end| end.0) != Some(header.base_offset)
            || entry.base_offset.0 != header.base_offset
        {
            return Err(refuse(format!(
                "a batch at offset {}, where the log ends at {end:?}",
                header.base_offset
            )));
        }
        check_producer(&header).map_err(|what| LogError::BadBatch { what })?;
        Ok(Some(header))
    }

    /// Removes all entries after `index`.
    fn truncate(&self, group: GroupId, index: Index) -> Result<()> {
        let log_dir = &self.log_dir;
        let (truncation, file) = {
            let groups = log_dir.groups.borrow();
            let g = groups.get(group).ok_or(LogError::UnknownGroup { group })?;
            if index >= g.last_index {
                return Ok(());
            }
            let truncation = g
                .replica
                .as_ref()
                .and_then(|replica| replica.truncation(index))
                .zip(g.tail.needed_file());
            truncation.ok_or_else(|| LogError::Replica {
                group,
                what: format!("entries after {index} cannot be truncated"),
            })?
        };
        let mut payload = Vec::with_capacity(64);
        truncation.encode(&mut payload);
        log_dir.put_control(
            Class::Control,
            FrameKind::Truncate,
            group,
            &payload,
            Some(AfterSync::Truncated(file)),
        )?;
        log_dir.groups.borrow_mut().truncate(group, &truncation, file);
        Ok(())
    }

    /// Records the hard state. Entries up to its commit index must already be appended.
    ///
    /// # Errors
    /// [`LogError::Replica`] if it changes a vote, lowers the term or commit index, or commits past
    /// the log end.
    pub fn set_hard_state(&self, group: GroupId, hard: HardState) -> Result<Lsn> {
        {
            let groups = self.log_dir.groups.borrow();
            let g = groups.get(group).ok_or(LogError::UnknownGroup { group })?;
            g.check_hard(&hard).map_err(|what| LogError::Replica { group, what })?;
        }
        let mut payload = Vec::with_capacity(24);
        hard.encode(&mut payload);
        let lsn =
            self.log_dir.put_control(Class::Control, FrameKind::Hard, group, &payload, None)?;
        if let Some(g) = self.log_dir.groups.borrow_mut().get_mut(group) {
            g.apply_hard(hard);
        }
        Ok(lsn)
    }

    /// Records the group membership.
    pub fn set_members(&self, group: GroupId, members: Members) -> Result<Lsn> {
        if !self.is_replica(group) {
            return Err(LogError::Replica {
                group,
                what: "cannot set the members of an unreplicated or unknown group".into(),
            });
        }
        let members = Members { bytes: check_members(group, members.bytes)?, ..members };
        let mut payload = Vec::with_capacity(64);
        members.encode(&mut payload);
        let lsn =
            self.log_dir.put_control(Class::Control, FrameKind::Members, group, &payload, None)?;
        if let Some(replica) =
            self.log_dir.groups.borrow_mut().get_mut(group).and_then(|g| g.replica.as_mut())
        {
            replica.members = members;
        }
        Ok(lsn)
    }

    /// Commits entries up to `index`, making the synced ones readable. Only `set_hard_state`
    /// persists the commit index.
    pub fn commit(&self, group: GroupId, index: Index) {
        let moved = self.log_dir.groups.borrow_mut().commit(
            group,
            index,
            self.log_dir.config().flush_threshold_bytes,
        );
        if let Some(high_watermark) = moved {
            self.log_dir.advanced(&[Advance { group, high_watermark }]);
            self.log_dir.after_commit(false);
        }
    }
}

fn check_members(group: GroupId, members: Bytes) -> Result<Bytes> {
    if members.len() > MEMBERS_BYTES_MAX {
        return Err(LogError::Replica {
            group,
            what: format!(
                "membership of {} bytes exceeds the limit of {MEMBERS_BYTES_MAX}",
                members.len()
            ),
        });
    }
    Ok(members)
}
