//! The append path.
//!
//! 1. [`Log::append`] (an unreplicated group) or [`Log::append_entry`] (a replica) validates the
//!    entry and checks the limits in [`crate::backpressure`].
//! 2. `put_entry` adds it to the group's tail and to the open journal batch, without I/O.
//! 3. [`crate::tasks::journal_writer`] writes and syncs that batch. The entry is now durable.
//! 4. [`Log::synced`] returns for the entry's LSN, and the caller may acknowledge it.
//!
//! Readers see the entry once it is synced and committed. [`crate::flush`] later copies it to a
//! segment.

use crate::{
    entry::{Entry, EntryKind},
    error::{LogError, Result},
    group::{Group, TERM, epoch_of},
    journal::{
        batch::{AfterSync, Touched},
        format::{FRAME_HEAD_BYTES, FrameHead, FrameKind},
        layout::Class,
    },
    log::Log,
    log_dir::LogDir,
    lsn::Lsn,
    producers::check_producer,
    types::DiskUse,
};
use bytes::{Bytes, BytesMut};
use millpond_batch::Header;
use millpond_runtime::{GroupId, Index, Offset, Term};

/// Result of an append. Readers see the records once `lsn` is synced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Appended {
    /// The batch was appended.
    New {
        /// Offset of its first record.
        base_offset: Offset,
        /// Await with [`Log::synced`] before acknowledging.
        lsn: Lsn,
    },
    /// The same batch of the same producer was appended before; nothing was appended now.
    Duplicate {
        /// Offset that its first record has.
        base_offset: Offset,
        /// Must still be awaited: the original may not be synced yet.
        lsn: Lsn,
    },
}

impl Log {
    /// Appends one batch that the caller has checked, with its header: a client's with
    /// [`millpond_batch::validate`], one of the server with `millpond_batch::check`. Checks the
    /// producer's sequence and writes the base offset into the batch. For a group without replicas:
    /// the entries of a replica come from Raft.
    pub fn append(
        &self,
        group: GroupId,
        batch: BytesMut,
        header: &Header,
        now_ms: i64,
    ) -> Result<Appended> {
        self.append_with(group, batch, header, now_ms, DiskUse::Normal)
    }

    /// Appends like [`Log::append`], within the disk space of `disk`.
    pub fn append_with(
        &self,
        group: GroupId,
        mut batch: BytesMut,
        header: &Header,
        now_ms: i64,
        disk: DiskUse,
    ) -> Result<Appended> {
        let log_dir = &self.log_dir;
        let base_offset = {
            let groups = log_dir.groups.borrow();
            let g = groups.get(group).ok_or(LogError::UnknownGroup { group })?;
            if g.replica.is_some() {
                return Err(bypasses_raft(group));
            }
            ensure_flushable(g)?;
            if let Some(base_offset) = g.producers.check(
                header,
                log_dir.clock.arrival_ms(now_ms),
                g.config.producer_expiry_ms,
            )? {
                let mut state = log_dir.journal.state.borrow_mut();
                state.stats.duplicates += 1;
                return Ok(Appended::Duplicate { base_offset, lsn: state.last_lsn });
            }
            g.end_offset
        };
        if batch.len() != header.batch_len {
            return Err(LogError::BadBatch {
                what: format!("{} bytes, its header says {}", batch.len(), header.batch_len),
            });
        }
        self.admit_with(batch.len(), disk)?;
        millpond_batch::stamp(&mut batch, base_offset.0, epoch_of(TERM));
        let lsn = self.reserve_and_put(group, TERM, batch.freeze(), Some(header), now_ms)?;
        Ok(Appended::New { base_offset, lsn })
    }

    /// Appends batches to unreplicated groups in one journal commit: after an error or a crash,
    /// either all of them are in the log or none is. They must have no producer id, and together
    /// they must not exceed the size limit of one batch.
    pub fn append_atomically(
        &self,
        batches: Vec<(GroupId, BytesMut)>,
        now_ms: i64,
        disk: DiskUse,
    ) -> Result<Lsn> {
        let check = |(group, batch): &(GroupId, BytesMut)| self.check_plain(*group, batch);
        let headers = batches.iter().map(check).collect::<Result<Vec<_>>>()?;
        let len = batches.iter().map(|(_, batch)| FRAME_HEAD_BYTES + batch.len()).sum();
        self.admit_with(len, disk)?;
        self.log_dir.reserve_for_all(batches.iter().map(|(group, _)| *group), len)?;
        for ((group, mut batch), header) in batches.into_iter().zip(headers) {
            let base_offset = self.state(group).expect("the group was checked").end_offset;
            millpond_batch::stamp(&mut batch, base_offset.0, epoch_of(TERM));
            self.log_dir
                .put_entry(group, TERM, batch.freeze(), Some(&header), now_ms, None)
                .expect("the group was checked");
        }
        Ok(self.log_dir.journal.last_lsn())
    }

    /// Returns the header of a batch if it has no producer, and its group is unreplicated.
    fn check_plain(&self, group: GroupId, batch: &[u8]) -> Result<Header> {
        let groups = self.log_dir.groups.borrow();
        let g = groups.get(group).ok_or(LogError::UnknownGroup { group })?;
        if g.replica.is_some() {
            return Err(bypasses_raft(group));
        }
        ensure_flushable(g)?;
        let header =
            Header::parse(batch).map_err(|e| LogError::BadBatch { what: e.to_string() })?;
        if header.batch_len != batch.len() || header.producer_id >= 0 {
            let what = "an atomic append needs whole batches without a producer id".into();
            return Err(LogError::BadBatch { what });
        }
        Ok(header)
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
            self.admit_with(entry.payload.len(), self.replica_disk_use(group))?;
        }
        self.reserve_and_put(group, entry.term, entry.payload, header.as_ref(), now_ms)
    }

    /// Returns when everything up to `lsn` is on stable media; fails only if the journal has
    /// stopped.
    pub async fn synced(&self, lsn: Lsn) -> Result<()> {
        self.log_dir.journal.synced(lsn).await
    }

    /// Returns the last durable LSN.
    #[must_use]
    pub fn synced_lsn(&self) -> Lsn {
        self.log_dir.journal.state.borrow().synced_lsn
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
        g.producers.check(batch, self.log_dir.clock.arrival_ms(now_ms), g.config.producer_expiry_ms)
    }

    /// Prepares the append of a batch that another log has accepted, whatever sequence its producer
    /// has here. Returns false if the append would still be refused.
    pub fn adopt_sequence(&self, group: GroupId, batch: &Header) -> bool {
        self.log_dir.groups.borrow_mut().get_mut(group).is_some_and(|g| g.producers.yield_to(batch))
    }

    /// Appends a validated and admitted entry: a stamped batch with its header, or a Raft entry.
    fn reserve_and_put(
        &self,
        group: GroupId,
        term: Term,
        payload: Bytes,
        header: Option<&Header>,
        now_ms: i64,
    ) -> Result<Lsn> {
        let log_dir = &self.log_dir;
        let class = if header.is_some() { Class::Entry } else { Class::Control };
        log_dir.reserve(group, payload.len(), class)?;
        log_dir.put_entry(group, term, payload, header, now_ms, None)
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
}

/// Fails if a corrupt entry blocks the group's flush: new entries could never leave the journal.
fn ensure_flushable(g: &Group) -> Result<()> {
    g.flush_blocker().map_or(Ok(()), |corrupt| Err(corrupt.error()))
}

fn bypasses_raft(group: GroupId) -> LogError {
    LogError::Replica { group, what: "direct append to a replica bypasses Raft".into() }
}

impl LogDir {
    /// Appends the next entry of a group: a stamped batch with its header, or a Raft entry. The
    /// caller has reserved journal space.
    pub(crate) fn put_entry(
        &self,
        group: GroupId,
        term: Term,
        payload: Bytes,
        header: Option<&Header>,
        now_ms: i64,
        then: Option<AfterSync>,
    ) -> Result<Lsn> {
        let now_ms = self.clock.arrival_ms(now_ms);
        let location = self.journal.next_location(payload.len());
        let mut groups = self.groups.borrow_mut();
        let g = groups.push(group, |g| g.push(term, payload.clone(), header, location, now_ms));
        let g = g.ok_or(LogError::UnknownGroup { group })?;
        let kind = if header.is_some() { EntryKind::Batch } else { EntryKind::Raft };
        let head = FrameHead {
            kind: FrameKind::Entry,
            variant: kind as u8,
            group,
            index: g.last_index,
            term,
        };
        let lsn = self.journal.put(&head, &payload, then);
        let touched =
            Touched { group, index: g.last_index, end: g.end_offset, incarnation: g.incarnation() };
        self.journal.touch(touched, payload.len(), &mut g.slot);
        Ok(lsn)
    }
}
