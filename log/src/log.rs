//! Public API of one log directory and its groups, on one core.

use crate::{
    config::{GroupConfig, LogConfig},
    epochs::epoch_of,
    error::{LogError, Result},
    group::{Group, TERM},
    journal::{
        batch::AfterSync,
        checkpoint::{encode_config, encode_group},
        format::{FrameHead, FrameKind},
        layout::Class,
    },
    log_dir::LogDir,
    lsn::Lsn,
    producers::{Aborted, ProducerView},
    start,
    stats::LogStats,
};
use bytes::{Bytes, BytesMut};
use millpond_batch::Header;
use millpond_runtime::{GroupId, Index, Offset, Rt, Term};
use std::{
    path::PathBuf,
    pin::Pin,
    rc::Rc,
    task::{Context, Poll},
};

/// Retries of a read whose segment file was removed just before it was opened.
pub(crate) const SEGMENT_TRIES: u32 = 8;

/// Current offsets and size of a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GroupState {
    /// First offset that is retained.
    pub start_offset: Offset,
    /// Offset that the next appended record gets.
    pub end_offset: Offset,
    /// Offset after the last synced and committed record. In an unreplicated group, synced implies
    /// committed.
    pub high_watermark: Offset,
    /// Last stable offset, which bounds `read_committed` consumers. At most the high watermark.
    pub stable_offset: Offset,
    /// Index of the last appended entry; 0 if there is none.
    pub last_index: Index,
    /// Bytes of the group's segments plus its unflushed entries.
    pub bytes: u64,
    /// Largest timestamp of the appended records, in milliseconds since 1970; `None` without
    /// records.
    pub max_timestamp: Option<i64>,
}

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

/// Limits of a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReadLimits {
    /// Maximum bytes; at least one batch is returned regardless.
    pub bytes_max: usize,
    /// End offset (exclusive), capped at the high watermark.
    pub end: Offset,
}

/// Result of a read: whole stamped batches in offset order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReadOut {
    /// Whole batches. The first may begin before the offset asked for, the last may end after the
    /// limit's end.
    pub batches: Vec<Bytes>,
    /// Offset for the next read.
    pub next: Offset,
}

/// A group's high watermark has moved.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Advance {
    /// The group.
    pub group: GroupId,
    /// Offset after its last synced record.
    pub high_watermark: Offset,
}

/// Summary of recovery, for the startup log line.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Recovered {
    /// Whether the log directory was empty.
    pub fresh: bool,
    /// Groups.
    pub groups: usize,
    /// Live journal files read.
    pub files: usize,
    /// Journal commits read.
    pub commits: u64,
    /// Entries read that are not in segments yet.
    pub entries: u64,
    /// Bytes of the journal read.
    pub bytes: u64,
    /// End of the journal: the file and byte position of the next commit.
    pub end: Option<(PathBuf, u64)>,
    /// The torn commit that was discarded, if any.
    pub torn: Option<TornTail>,
    /// Whether the last journal file was discarded for an incomplete checkpoint.
    pub discarded_file: bool,
    /// How long it took, in microseconds.
    pub took_us: u64,
}

/// A journal commit whose sync never completed. Nothing in it was acknowledged.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TornTail {
    /// The journal file.
    pub file: PathBuf,
    /// Byte position of the commit.
    pub position: u64,
    /// Its length, in bytes, as far as known.
    pub len: u64,
}

/// One log directory (`core-NN`) with all its groups. Cheap to clone; confined to one core.
pub struct Log<R: Rt> {
    pub(crate) log_dir: Rc<LogDir<R>>,
}

impl<R: Rt> Clone for Log<R> {
    fn clone(&self) -> Self {
        Self { log_dir: self.log_dir.clone() }
    }
}

impl<R: Rt> Log<R> {
    /// Opens and recovers the log directory, or initializes it if empty or absent. All recovered
    /// data is durable on return.
    pub async fn open(rt: R, dir: PathBuf, config: LogConfig) -> Result<(Self, Recovered)> {
        let (log_dir, recovered) = start::open(rt, dir, config).await?;
        Ok((Self { log_dir }, recovered))
    }

    /// Returns the ids of all groups, in order.
    #[must_use]
    pub fn groups(&self) -> Vec<GroupId> {
        self.log_dir.groups.borrow().ids()
    }

    /// Returns a group's offsets and size.
    #[must_use]
    pub fn state(&self, group: GroupId) -> Option<GroupState> {
        let groups = self.log_dir.groups.borrow();
        let g = groups.get(group)?;
        Some(GroupState {
            start_offset: g.start_offset,
            end_offset: g.end_offset,
            high_watermark: g.high_watermark(),
            stable_offset: g.stable_offset(),
            last_index: g.last_index,
            bytes: self.log_dir.store.bytes(group) + g.unflushed_bytes() as u64,
            max_timestamp: g.max_timestamp,
        })
    }

    /// The first offset that a group retains.
    #[must_use]
    pub fn start_offset(&self, group: GroupId) -> Option<Offset> {
        self.log_dir.groups.borrow().get(group).map(|g| g.start_offset)
    }

    /// Returns the aborted transactions that overlap `from..end`.
    #[must_use]
    pub fn aborted(&self, group: GroupId, from: Offset, end: Offset) -> Vec<Aborted> {
        self.log_dir
            .groups
            .borrow()
            .get(group)
            .map_or_else(Vec::new, |g| g.producers.aborted(from, end))
    }

    /// Returns the state of one producer in a group.
    #[must_use]
    pub fn producer(&self, group: GroupId, id: i64) -> Option<ProducerView> {
        self.log_dir.groups.borrow().get(group)?.producers.view(id)
    }

    /// Returns the state of all producers in a group.
    #[must_use]
    pub fn producers(&self, group: GroupId) -> Vec<(i64, ProducerView)> {
        self.log_dir.groups.borrow().get(group).map_or_else(Vec::new, |g| g.producers.views())
    }

    /// A group's settings.
    #[must_use]
    pub fn config(&self, group: GroupId) -> Option<GroupConfig> {
        self.log_dir.groups.borrow().get(group).map(|g| g.config.clone())
    }

    /// Creates a group. Reusing an id fails with [`LogError::Dropping`] until the previous group's
    /// files are deleted.
    pub fn create_group(&self, group: GroupId, config: GroupConfig) -> Result<Lsn> {
        self.ensure_id_free(group)?;
        let lsn = self.log_dir.put_control(
            Class::Control,
            FrameKind::GroupCreate,
            group,
            &config_bytes(&config),
            None,
        )?;
        self.log_dir.groups.borrow_mut().insert(Group::new(group, config));
        Ok(lsn)
    }

    /// Changes a group's settings.
    pub fn alter_group(&self, group: GroupId, config: GroupConfig) -> Result<Lsn> {
        self.ensure_exists(group)?;
        let lsn = self.log_dir.put_control(
            Class::Control,
            FrameKind::GroupAlter,
            group,
            &config_bytes(&config),
            None,
        )?;
        let mut groups = self.log_dir.groups.borrow_mut();
        if let Some(g) = groups.get_mut(group) {
            g.config = config;
            groups.retain_by(group, 0);
            groups.compact_by(group, 0);
        }
        Ok(lsn)
    }

    /// Drops a group. Its files are deleted once the drop is synced.
    pub fn drop_group(&self, group: GroupId) -> Result<Lsn> {
        self.ensure_exists(group)?;
        let lsn = self.log_dir.put_control(
            Class::Reclaim,
            FrameKind::GroupDrop,
            group,
            &[],
            Some(AfterSync::Dropped(group)),
        )?;
        self.log_dir.groups.borrow_mut().remove(group);
        self.log_dir.store.dropped(group, lsn);
        Ok(lsn)
    }

    /// Fails if the id belongs to an existing group or one still being deleted.
    pub(crate) fn ensure_id_free(&self, group: GroupId) -> Result<()> {
        if self.log_dir.groups.borrow().get(group).is_some() {
            return Err(LogError::GroupExists { group });
        }
        if self.log_dir.store.is_dropping(group) {
            Err(LogError::Dropping { group })
        } else {
            Ok(())
        }
    }

    fn ensure_exists(&self, group: GroupId) -> Result<()> {
        self.log_dir.groups.borrow().get(group).map(|_| ()).ok_or(LogError::UnknownGroup { group })
    }

    /// Appends one batch that the caller has checked, with its header: a client's with
    /// [`millpond_batch::validate`], one of the server with `millpond_batch::check`. Checks the
    /// producer's sequence and writes the base offset into the batch. For a group without replicas:
    /// the entries of a replica come from Raft.
    pub fn append(
        &self,
        group: GroupId,
        mut batch: BytesMut,
        header: &Header,
        now_ms: i64,
    ) -> Result<Appended> {
        let log_dir = &self.log_dir;
        let base_offset = {
            let groups = log_dir.groups.borrow();
            let g = groups.get(group).ok_or(LogError::UnknownGroup { group })?;
            if g.replica.is_some() {
                return Err(LogError::Replica {
                    group,
                    what: "direct append to a replica bypasses Raft".into(),
                });
            }
            if let Some(base_offset) = g.producers.check(
                header,
                log_dir.arrival_ms(now_ms),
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
        self.admit(batch.len())?;
        millpond_batch::stamp(&mut batch, base_offset.0, epoch_of(TERM));
        let lsn = self.put_entry(group, TERM, batch.freeze(), Some(header), now_ms)?;
        Ok(Appended::New { base_offset, lsn })
    }

    /// Appends a validated and admitted entry: a stamped batch with its header, or a Raft entry.
    pub(crate) fn put_entry(
        &self,
        group: GroupId,
        term: Term,
        payload: Bytes,
        header: Option<&Header>,
        now_ms: i64,
    ) -> Result<Lsn> {
        let log_dir = &self.log_dir;
        let class = if header.is_some() { Class::Entry } else { Class::Control };
        log_dir.journal.reserve(payload.len(), class, || checkpoint(log_dir))?;
        log_dir.put_entry(group, term, payload, header, now_ms, None)
    }

    /// Fails if a batch of `len` bytes would exceed a limit; the error names the limit.
    pub fn admit(&self, len: usize) -> Result<()> {
        let config = self.log_dir.config();
        let max = config.entry_bytes_max();
        if len > max {
            return Err(LogError::BadBatch {
                what: format!("{len} bytes exceed the journal's limit of {max}"),
            });
        }
        let used = self.log_dir.groups.borrow().unflushed_bytes();
        let state = self.log_dir.journal.state.borrow();
        if let Some(why) = &state.stopped {
            return Err(LogError::Stopped { why: why.clone() });
        }
        if state.closing {
            return Err(LogError::Stopped { why: "closing".into() });
        }
        if let Some(free) = state.disk_low {
            return Err(LogError::DiskFull {
                dir: self.log_dir.dir.clone(),
                free,
                reserve: config.disk_reserve_bytes,
            });
        }
        if used + len > config.tail_bytes_max {
            return Err(LogError::Full {
                what: "tail",
                used: used as u64,
                bound: config.tail_bytes_max as u64,
            });
        }
        if state.unsynced_bytes > config.unsynced_bytes_max {
            let (used, bound) = (state.unsynced_bytes as u64, config.unsynced_bytes_max as u64);
            return Err(LogError::Full { what: "disk write queue", used, bound });
        }
        Ok(())
    }

    /// Returns when everything up to `lsn` is on stable media; fails only if the journal has
    /// stopped.
    pub async fn synced(&self, lsn: Lsn) -> Result<()> {
        self.log_dir.synced(lsn).await
    }

    /// Returns the last durable LSN.
    #[must_use]
    pub fn synced_lsn(&self) -> Lsn {
        self.log_dir.journal.state.borrow().synced_lsn
    }

    /// Whether the log can accept another batch.
    #[must_use]
    pub fn has_capacity(&self) -> bool {
        self.log_dir.has_capacity()
    }

    /// Whether the log can accept another batch after `entries` more entries totalling `bytes`.
    #[must_use]
    pub fn has_capacity_after(&self, entries: usize, bytes: usize) -> bool {
        self.log_dir.has_capacity_after(entries, bytes)
    }

    /// Waits until the log has capacity or the journal stops.
    pub async fn wait_for_capacity(&self) {
        self.log_dir.wait_for_capacity().await;
    }

    /// Reads whole batches from `from` on, from memory or from segments. Empty at the high
    /// watermark.
    pub async fn read(&self, group: GroupId, from: Offset, limits: ReadLimits) -> Result<ReadOut> {
        let (mut from, end) = self.readable(group, from)?;
        let limits = ReadLimits { end: limits.end.min(end), ..limits };
        if from >= limits.end {
            return Ok(ReadOut { batches: Vec::new(), next: from });
        }
        if let Some(out) = self.read_tail(group, from, limits) {
            return Ok(out);
        }
        let mut tries = SEGMENT_TRIES;
        loop {
            let Some(segments) = self.log_dir.store.get(group)? else {
                return Err(LogError::UnknownGroup { group });
            };
            let out = self.record_read_error(group, segments.read(from, limits).await);
            // The log may have been trimmed, dropped or compacted during the read.
            let before = from;
            (from, _) = self.readable(group, before)?;
            match out {
                Err(LogError::Io(error)) if error.is_not_found() && tries > 0 => tries -= 1,
                Ok(out) if out.next <= before && before < from => {
                    // The range was trimmed: continue at the new log start offset.
                    if from >= limits.end {
                        return Ok(ReadOut { batches: Vec::new(), next: from });
                    }
                }
                out => {
                    self.log_dir.journal.state.borrow_mut().stats.reads_segments += 1;
                    return out;
                }
            }
        }
    }

    /// Reads like `read`, but only from memory. Returns `None` if the tail cannot serve the read.
    #[must_use]
    pub fn read_tail(&self, group: GroupId, from: Offset, limits: ReadLimits) -> Option<ReadOut> {
        let groups = self.log_dir.groups.borrow();
        let g = groups.get(group)?;
        if from < g.start_offset || from > g.high_watermark() || from < g.compacted {
            return None;
        }
        let end = limits.end.min(g.high_watermark());
        if from >= end {
            return Some(ReadOut { batches: Vec::new(), next: from });
        }
        let out = g.tail.read(from, end, limits.bytes_max)?;
        self.log_dir.journal.state.borrow_mut().stats.reads_tail += 1;
        Some(out)
    }

    /// Returns the start offset of a read from `from`, and the high watermark.
    fn readable(&self, group: GroupId, from: Offset) -> Result<(Offset, Offset)> {
        let groups = self.log_dir.groups.borrow();
        let g = groups.get(group).ok_or(LogError::UnknownGroup { group })?;
        let (start, end) = (g.start_offset, g.high_watermark());
        let out_of_range = LogError::OffsetOutOfRange { group, start, end, asked: from };
        g.readable_from(from, self.log_dir.rt.wall_ms()).map(|from| (from, end)).ok_or(out_of_range)
    }

    /// Verifies every block of a group's segments, including trimmed ones that a flush may still
    /// need.
    ///
    /// # Errors
    ///
    /// If a block is unreadable or corrupt.
    pub async fn verify(&self, group: GroupId) -> Result<()> {
        match self.log_dir.store.get(group)? {
            Some(segments) => segments.verify().await,
            None => Ok(()),
        }
    }

    /// The first synced record whose timestamp is at least `ms`: its offset and timestamp.
    pub async fn offset_for_time(&self, group: GroupId, ms: i64) -> Result<Option<(Offset, i64)>> {
        self.record_read_error(group, self.log_dir.offset_for_time(group, ms).await)
    }

    /// Advances the log start offset to `before`, at most to the high watermark. Never moves it
    /// back.
    pub fn trim(&self, group: GroupId, before: Offset) -> Result<Lsn> {
        if let Some(g) = self.log_dir.groups.borrow_mut().get_mut(group) {
            g.former_start = None;
        }
        self.log_dir.trim(group, before, Class::Control)
    }

    /// Sets the clock for retention and compaction, and selects the groups that this node applies
    /// retention to.
    ///
    /// `clock_ms` returns Unix milliseconds, or `None` to suspend age-based decisions. Retention by
    /// age or size runs only while `decides` returns true; followers are trimmed by their leader
    /// through [`Log::trim`]. Neither closure may call into the log except to read state.
    pub fn set_retention_rules(
        &self,
        clock_ms: impl Fn() -> Option<i64> + 'static,
        decides: impl Fn(GroupId) -> bool + 'static,
    ) {
        self.log_dir.set_retention_rules(Box::new(clock_ms), Box::new(decides));
    }

    /// Registers a callback that runs when a high watermark advances, before sync waiters wake. It
    /// must not call into the log except to read state.
    pub fn on_advance(&self, callback: impl Fn(&[Advance]) + 'static) {
        self.log_dir.on_advance(Rc::new(callback));
    }

    /// Counters.
    #[must_use]
    pub fn stats(&self) -> LogStats {
        let groups = self.log_dir.groups.borrow();
        let state = self.log_dir.journal.state.borrow();
        LogStats {
            tail_unflushed_bytes: groups.unflushed_bytes() as u64,
            tail_cached_bytes: groups.cached_bytes() as u64,
            unsynced_bytes: state.unsynced_bytes as u64,
            files_live: state.live.len() as u64,
            files_in_trash: self.log_dir.store.cache().trash().len() as u64,
            files_prepared: (state.prepared.len() + state.spares.len()) as u64,
            groups: groups.len() as u64,
            ..state.stats.clone()
        }
    }

    /// Asserts all in-memory invariants. Expensive; for tests and simulation.
    pub fn check(&self) {
        self.log_dir.groups.borrow().check();
        self.log_dir.journal.check();
    }

    /// Writes and syncs what was appended, and stops the tasks. Appends fail from here on.
    pub async fn close(&self) {
        self.log_dir.close().await;
    }
}

pub(crate) fn config_bytes(config: &GroupConfig) -> Vec<u8> {
    let mut out = Vec::new();
    encode_config(config, &mut out);
    out
}

/// Encodes the current state of all groups as checkpoint frames.
pub(crate) fn checkpoint<R: Rt>(log_dir: &LogDir<R>) -> Vec<(FrameHead, Vec<u8>)> {
    let groups = log_dir.groups.borrow();
    let mut frames = Vec::with_capacity(groups.len() + 1);
    for group in groups.ids().into_iter().filter_map(|id| groups.get(id)) {
        let mut out = Vec::new();
        encode_group(group, &mut out);
        frames.push((FrameHead::control(FrameKind::CheckpointGroup, group.id), out));
    }
    frames.push((
        FrameHead::control(FrameKind::CheckpointEnd, GroupId(0)),
        (groups.len() as u64).to_le_bytes().to_vec(),
    ));
    frames
}

/// Future that waits for a sync. Deregisters its waker when dropped.
pub(crate) struct Synced<'a, R: Rt> {
    log_dir: &'a LogDir<R>,
    lsn: Lsn,
    ticket: Option<u64>,
}

impl<'a, R: Rt> Synced<'a, R> {
    pub(crate) fn new(log_dir: &'a LogDir<R>, lsn: Lsn) -> Self {
        Self { log_dir, lsn, ticket: None }
    }
}

impl<R: Rt> Future for Synced<'_, R> {
    type Output = Result<()>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let mut state = self.log_dir.journal.state.borrow_mut();
        if state.synced_lsn >= self.lsn {
            return Poll::Ready(Ok(()));
        }
        if let Some(why) = &state.stopped {
            return Poll::Ready(Err(LogError::Stopped { why: why.clone() }));
        }
        let ticket = state.waiters.register(self.lsn, self.ticket, cx.waker());
        drop(state);
        self.ticket = Some(ticket);
        Poll::Pending
    }
}

impl<R: Rt> Drop for Synced<'_, R> {
    fn drop(&mut self) {
        if let Some(ticket) = self.ticket {
            self.log_dir.journal.state.borrow_mut().waiters.withdraw(self.lsn, ticket);
        }
    }
}
