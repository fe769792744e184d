//! The journal of a core: one write-ahead log for all its groups.
//!
//! ```text
//!   append -> open batch  -> sealed batches -> writer: one write, one sync -> callbacks, waiters
//!             (fills up)     (in order)        (one at a time)
//! ```
//!
//! A journal batch gets its file and position when it is opened. The checkpoint of a new file is
//! therefore taken exactly at the frame where the file begins, long before it is written. Files are
//! prepared in advance. If none is ready, appends are rejected, while control frames (all frames
//! other than entries) that record flushes can still use the reserve.
//!
//! - [`mod@format`]: on-disk layout
//! - [`sector`]: checksum and stamp of each 512-byte sector
//! - [`walk`]: distinguishing torn writes from corruption
//! - [`checkpoint`]: encoding of group state
//! - `layout`: space accounting
//! - `batch`: assembling a commit
//! - `commit_delay`: waiting for more appends
//! - [`mod@file`]: file names and lifecycle
//! - `writer`: writing and syncing a commit
//! - `prepare`: preallocating and recycling files
//! - [`retained`], [`index`]: files that are kept for their unflushed entries
//! - `read`: reading spilled entries
//! - `load`: measuring bulk load
//! - [`replay`]: rebuilding groups from frames
//! - [`recovery`]: reading the journal at startup
//! - `synced`, `waiters`: tasks waiting for a sync

pub(crate) mod batch;
pub mod checkpoint;
mod commit_delay;
pub mod file;
pub mod format;
pub mod index;
pub(crate) mod layout;
mod load;
pub(crate) mod prepare;
pub(crate) mod read;
pub mod recovery;
pub mod replay;
pub mod retained;
pub mod sector;
mod synced;
mod waiters;
pub mod walk;
pub(crate) mod writer;

use crate::{
    config::LogConfig,
    error::{LogError, Result},
    lsn::Lsn,
    stats::LogStats,
    types::{DiskUse, JournalPosition, Location},
};
use batch::{AfterSync, JournalBatch, Touched};
use commit_delay::CommitDelay;
use file::JournalFile;
use format::{FIRST_COMMIT, FRAME_HEAD_BYTES, FileHeader, FrameHead, FrameKind, commit_disk_len};
use layout::{Class, Fit, Layout};
use load::Load;
use millpond_runtime::{AnyBuf, File, limits::BLOCK_BYTES};
use recovery::RecoveredJournal;
use retained::Retained;
use sector::{Seal, Stamps};
use std::{
    cell::RefCell,
    collections::{BTreeSet, VecDeque},
    path::PathBuf,
    rc::Rc,
    task::Waker,
};
use tokio::sync::Notify;
use waiters::Waiters;

/// I/O buffer type of the runtime.
pub(crate) type Buf = AnyBuf;

/// A journal file that recovery would replay.
pub(crate) struct Live {
    pub(crate) file: Rc<JournalFile>,
    /// Whether its checkpoint is complete and synced: recovery may begin with it.
    pub(crate) checkpointed: bool,
}

/// Write-ahead log shared by all groups of a log directory.
pub(crate) struct Journal {
    pub(crate) dir: PathBuf,
    pub(crate) config: LogConfig,
    pub(crate) state: RefCell<State>,
    /// Wakes the writer to write or stop.
    pub(crate) work: Notify,
    /// Files may be needed, or may have become free.
    pub(crate) files: Notify,
    /// Signalled when a commit finishes and no other is pending.
    pub(crate) idle: Notify,
    /// Signalled when all appends that the commit delay waits for have arrived.
    pub(crate) batch_complete: Notify,
}

/// Mutable state of the journal.
pub(crate) struct State {
    pub(crate) open: Option<JournalBatch<Buf>>,
    pub(crate) sealed: VecDeque<JournalBatch<Buf>>,
    /// File in which the next batch starts, at `position`.
    pub(crate) file_seq: u64,
    pub(crate) position: u64,
    pub(crate) file_len: u64,
    /// Oldest first; the last one is being written.
    pub(crate) live: VecDeque<Live>,
    pub(crate) retained: Retained,
    pub(crate) prepared: VecDeque<Rc<JournalFile>>,
    pub(crate) spares: BTreeSet<u64>,
    /// A file that is no longer live or retained, and not yet a spare.
    pub(crate) retiring: Option<FileHeader>,
    pub(crate) next_file_seq: u64,
    /// Sequence number of the next commit; `prev_crc` is the header CRC of the previous one.
    pub(crate) commit_seq: u64,
    pub(crate) prev_crc: u32,
    /// Source of sector stamps for future commits.
    pub(crate) stamps: Stamps,
    pub(crate) last_lsn: Lsn,
    pub(crate) synced_lsn: Lsn,
    /// End of the last synced commit.
    pub(crate) synced_end: JournalPosition,
    pub(crate) load: Load,
    /// Batch counter, used to detect whether the open batch has already touched a group.
    pub(crate) batch_no: u64,
    pub(crate) unsynced_bytes: usize,
    /// On-disk size of the last checkpoint, as an estimate for the next one.
    pub(crate) checkpoint_bytes: u64,
    /// Whether the current file has its checkpoint in steps.
    pub(crate) in_steps: bool,
    /// Whether the disk has no space for the next file.
    pub(crate) lacks_file: bool,
    /// Buffer size hint for the next batch: the size of the last one.
    pub(crate) capacity_hint: usize,
    pub(crate) waiters: Waiters,
    pub(crate) commit_delay: CommitDelay,
    /// Whether a sync marker for the last commit is due.
    pub(crate) mark_wanted: bool,
    /// Whether the last commit was a sync marker or needs none.
    pub(crate) marked: bool,
    pub(crate) closing: bool,
    /// Reason the journal stopped, if it has.
    pub(crate) stopped: Option<String>,
    /// Free disk bytes at the last check, if they are too few for appends.
    pub(crate) disk_low: Option<u64>,
    pub(crate) stats: LogStats,
}

impl State {
    /// Returns the state that continues a recovered journal.
    fn new(found: RecoveredJournal, stamps: Stamps) -> Self {
        let live: VecDeque<Live> = found
            .live
            .into_iter()
            .map(|(file, checkpointed)| Live { file, checkpointed })
            .collect();
        let header = live.back().map(|live| live.file.header);
        let last_seq = found
            .prepared
            .last()
            .map(|f| f.header.file_seq)
            .or(header.map(|h| h.file_seq))
            .unwrap_or(0);
        Self {
            open: None,
            sealed: VecDeque::new(),
            file_seq: header.map_or(0, |h| h.file_seq),
            position: found.position,
            file_len: header.map_or(FIRST_COMMIT, |h| h.file_len),
            live,
            retained: Retained::new(found.retained),
            prepared: found.prepared.into(),
            spares: found.spares,
            retiring: None,
            next_file_seq: last_seq + 1,
            commit_seq: found.chain.next_seq,
            prev_crc: found.chain.prev_crc.unwrap_or(0),
            stamps,
            last_lsn: Lsn(0),
            synced_lsn: Lsn(0),
            synced_end: JournalPosition {
                file_seq: header.map_or(0, |h| h.file_seq),
                position: found.position,
            },
            load: Load::default(),
            batch_no: 0,
            unsynced_bytes: 0,
            checkpoint_bytes: 0,
            in_steps: found.in_steps,
            lacks_file: false,
            capacity_hint: 0,
            waiters: Waiters::default(),
            commit_delay: CommitDelay::default(),
            mark_wanted: true,
            marked: false,
            closing: false,
            stopped: None,
            disk_low: None,
            stats: LogStats::default(),
        }
    }

    /// Returns the free disk bytes if they are too few for an append.
    pub(crate) fn too_low_for(&self, disk: DiskUse, config: &LogConfig) -> Option<u64> {
        self.disk_low
            .filter(|free| disk == DiskUse::Normal || *free < config.disk_reserve_bytes / 2)
    }

    /// Returns the number of the oldest live file.
    pub(crate) fn oldest_live(&self) -> u64 {
        self.live.front().map_or(self.file_seq, |live| live.file.header.file_seq)
    }

    /// Returns the number of journal files, without the retained ones.
    pub(crate) fn files(&self) -> usize {
        self.live.len() + self.prepared.len() + self.spares.len()
    }

    pub(crate) fn layout(&self, config: &LogConfig) -> Layout {
        let prepared = self
            .prepared
            .iter()
            .map(|f| file::usable(f.header.file_len).saturating_sub(self.checkpoint_bytes))
            .sum();
        let extra = self.files().saturating_sub(config.journal_files_max) as u64
            * config.journal_file_bytes;
        Layout {
            position: self.position,
            file_len: self.file_len,
            prepared,
            reserve: config.control_reserve_bytes(),
            extra,
        }
    }

    /// Seals the open batch and advances the write position past it.
    pub(crate) fn seal(&mut self) {
        if let Some(batch) = self.open.take() {
            self.position = batch.position + batch.disk_len();
            self.capacity_hint = batch.body_len();
            self.sealed.push_back(batch);
        }
    }

    fn begin(&mut self, need: usize, config: &LogConfig) {
        let capacity = self
            .capacity_hint
            .next_power_of_two()
            .clamp(4 * BLOCK_BYTES, config.commit_bytes_max.max(4 * BLOCK_BYTES));
        self.begin_in(capacity.max(commit_disk_len(need) as usize).next_multiple_of(BLOCK_BYTES));
    }

    /// Opens a batch with a buffer of `capacity` bytes.
    pub(crate) fn begin_in(&mut self, capacity: usize) {
        let live =
            self.live.back().expect("a journal has a live file from the moment it is opened");
        let buf = live.file.file.buf(capacity);
        let seal = Seal { nonce: live.file.header.nonce, stamp: self.stamps.next_stamp() };
        self.batch_no += 1;
        self.open = Some(JournalBatch::new(buf, seal, self.file_seq, self.position, self.last_lsn));
    }

    /// Switches to the next prepared file and starts it with the checkpoint.
    fn roll(&mut self, checkpoint: Vec<(FrameHead, Vec<u8>)>, config: &LogConfig) {
        let file = self.prepared.pop_front().expect("the layout found a prepared file");
        self.file_seq = file.header.file_seq;
        self.file_len = file.header.file_len;
        self.position = FIRST_COMMIT;
        self.live.push_back(Live { file, checkpointed: false });
        self.in_steps =
            checkpoint.first().is_some_and(|(head, _)| head.kind == FrameKind::StepsBegin);
        let last_lsn = self.last_lsn;
        for (head, payload) in checkpoint {
            let need = FRAME_HEAD_BYTES + payload.len();
            if self.open.as_ref().is_some_and(|open| {
                open.disk_len_with(payload.len()) > config.commit_bytes_max as u64
            }) {
                self.seal();
            }
            if self.open.is_none() {
                self.begin(need, config);
            }
            self.put_frame(&head, &payload, last_lsn);
        }
        let file_seq = self.file_seq;
        if let Some(open) = self.open.as_mut().filter(|_| !self.in_steps) {
            open.after_sync.push(AfterSync::Checkpointed(file_seq));
        }
        self.checkpoint_bytes =
            self.open.as_ref().map_or(self.position, |open| open.position + open.disk_len())
                - FIRST_COMMIT;
        // Later frames may share the checkpoint's last commit.
    }

    fn put_frame(&mut self, head: &FrameHead, payload: &[u8], lsn: Lsn) {
        let need = FRAME_HEAD_BYTES + payload.len();
        let open = self.open.as_mut().expect("space was reserved, so a batch is open");
        let total = commit_disk_len(open.body_len() + need) as usize;
        if total > open.capacity() {
            let live =
                self.live.back().expect("a journal has a live file from the moment it is opened");
            open.grow(live.file.file.buf(total.next_power_of_two()));
        }
        open.put(head, payload, lsn);
    }
}

impl Journal {
    /// Continues a recovered journal in `dir`.
    pub(crate) fn new(
        dir: PathBuf,
        config: LogConfig,
        found: RecoveredJournal,
        stamps: Stamps,
    ) -> Self {
        Self {
            dir,
            config,
            state: RefCell::new(State::new(found, stamps)),
            work: Notify::new(),
            files: Notify::new(),
            idle: Notify::new(),
            batch_complete: Notify::new(),
        }
    }

    /// Returns the LSN of the last frame, synced or not.
    pub(crate) fn last_lsn(&self) -> Lsn {
        self.state.borrow().last_lsn
    }

    /// Reserves space for the next frame, with `payload_len` bytes of payload. Changes nothing on
    /// error.
    ///
    /// Rolls to the next file if necessary; `checkpoint` then supplies the state of the groups
    /// before the frame.
    pub(crate) fn reserve(
        &self,
        payload_len: usize,
        class: Class,
        checkpoint: impl FnOnce() -> Vec<(FrameHead, Vec<u8>)>,
    ) -> Result<()> {
        let mut state = self.state.borrow_mut();
        let state = &mut *state;
        if let Some(why) = &state.stopped {
            return Err(LogError::Stopped { why: why.clone() });
        }
        let need = FRAME_HEAD_BYTES + payload_len;
        let layout = state.layout(&self.config);
        if let Some(open) = &state.open {
            let len = open.disk_len_with(payload_len);
            if len <= self.config.commit_bytes_max as u64
                && layout.fits_at(open.position, len, class)
            {
                return Ok(());
            }
        }
        // The open batch would be sealed, so check the space after it.
        let position =
            state.open.as_ref().map_or(state.position, |open| open.position + open.disk_len());
        match (Layout { position, ..layout }).fit(commit_disk_len(need), class) {
            Fit::Here => {
                state.seal();
                state.begin(need, &self.config);
                Ok(())
            }
            Fit::Next => {
                let frames = checkpoint();
                let len = commit_disk_len(
                    frames.iter().map(|(_, payload)| FRAME_HEAD_BYTES + payload.len()).sum(),
                );
                let commits = len / self.config.commit_bytes_max as u64 + 2;
                let len = len + commits * (2 * BLOCK_BYTES) as u64 + commit_disk_len(need);
                let usable = state.prepared.front().map_or(0, |f| file::usable(f.header.file_len));
                if len > usable {
                    return Err(LogError::Full {
                        what: "journal file, which must hold a checkpoint of all groups and \
                               an entry",
                        used: len,
                        bound: usable,
                    });
                }
                state.seal();
                state.roll(frames, &self.config);
                self.files.notify_one();
                let open = state.open.as_ref().expect("a checkpoint ends with an open batch");
                if open.disk_len_with(payload_len) > self.config.commit_bytes_max as u64 {
                    state.seal();
                    state.begin(need, &self.config);
                }
                Ok(())
            }
            Fit::No => Err(self.full(state, &layout)),
        }
    }

    fn full(&self, state: &State, layout: &Layout) -> LogError {
        self.files.notify_one();
        match state.disk_low {
            Some(free) => LogError::DiskFull {
                dir: self.dir.clone(),
                free,
                reserve: self.config.disk_reserve_bytes,
            },
            None => {
                let bound = self.config.journal_file_bytes * self.config.journal_files_max as u64;
                LogError::Full { what: "journal", used: bound.saturating_sub(layout.left()), bound }
            }
        }
    }

    /// Adds a frame to the open batch. The caller has just called `reserve`.
    pub(crate) fn put(&self, head: &FrameHead, payload: &[u8], then: Option<AfterSync>) -> Lsn {
        let mut state = self.state.borrow_mut();
        let lsn = state.last_lsn.next();
        state.last_lsn = lsn;
        state.put_frame(head, payload, lsn);
        if let (Some(then), Some(open)) = (then, &mut state.open) {
            open.after_sync.push(then);
        }
        drop(state);
        self.work.notify_one();
        lsn
    }

    /// Returns the location of the next frame, for which the caller has just called `reserve`.
    pub(crate) fn next_location(&self, payload_len: usize) -> Location {
        let state = self.state.borrow();
        let open = state.open.as_ref().expect("space was reserved, so a batch is open");
        open.next_location(payload_len)
    }

    /// Accounts for the entry just added and updates `slot`, the group's position in the batch.
    pub(crate) fn touch(&self, touched: Touched, bytes: usize, slot: &mut (u64, usize)) {
        let mut state = self.state.borrow_mut();
        state.unsynced_bytes += bytes;
        state.stats.bytes_appended += bytes as u64;
        let number = state.batch_no;
        if let Some(open) = &mut state.open {
            open.entry_bytes += bytes;
            open.entries += 1;
            let existing = (slot.0 == number).then_some(slot.1);
            *slot = (number, open.touch(touched, existing));
        }
        if state.commit_delay.on_append() {
            self.batch_complete.notify_waiters();
        }
    }

    /// The file that the next frame goes to.
    pub(crate) fn file_seq(&self) -> u64 {
        self.state.borrow().file_seq
    }

    /// Whether the journal could take an entry of the maximum size after `entries` more entries
    /// totalling `bytes`.
    pub(crate) fn has_capacity_after(&self, entries: usize, bytes: usize, disk: DiskUse) -> bool {
        let state = self.state.borrow();
        let layout = state.layout(&self.config);
        let position =
            state.open.as_ref().map_or(state.position, |open| open.position + open.disk_len());
        let need = commit_disk_len(
            (entries + 1) * FRAME_HEAD_BYTES + bytes + self.config.entry_bytes_max(),
        );
        state.stopped.is_some()
            || (state.unsynced_bytes + bytes < self.config.unsynced_bytes_max
                && state.too_low_for(disk, &self.config).is_none()
                && (Layout { position, ..layout }).fit(need, Class::Entry) != Fit::No)
    }

    /// Whether the only file has no room for a batch, and the disk none for a second.
    pub(crate) fn is_exhausted(&self) -> bool {
        let state = self.state.borrow();
        let need = commit_disk_len(FRAME_HEAD_BYTES + self.config.entry_bytes_max());
        state.lacks_file
            && state.live.len() == 1
            && state.retained.bytes() == 0
            && state.layout(&self.config).fit(need, Class::Entry) == Fit::No
    }

    /// Starts the first file of a new journal with an empty checkpoint.
    pub(crate) fn begin_first(&self, checkpoint: Vec<(FrameHead, Vec<u8>)>) {
        self.state.borrow_mut().roll(checkpoint, &self.config);
    }

    /// Asserts the invariants.
    pub(crate) fn check(&self) {
        let state = self.state.borrow();
        assert!(state.synced_lsn <= state.last_lsn, "synced past the last frame");
        assert!(state.position <= state.file_len, "the journal writes past the end of its file");
        let seqs: Vec<u64> = state
            .live
            .iter()
            .map(|l| &l.file)
            .chain(&state.prepared)
            .map(|f| f.header.file_seq)
            .collect();
        for pair in seqs.windows(2) {
            assert!(
                pair[1] == pair[0] + 1,
                "journal files {} and {} do not follow each other",
                pair[0],
                pair[1]
            );
        }
        assert!(
            state.live.back().is_none_or(|l| l.file.header.file_seq == state.file_seq),
            "the journal writes to another file than the last"
        );
        assert!(
            seqs.last().is_none_or(|last| last + 1 == state.next_file_seq),
            "the next file's number does not follow the last one's"
        );
    }

    /// Stops the journal and wakes all waiters.
    pub(crate) fn stop(&self, why: &str) {
        let mut state = self.state.borrow_mut();
        state.stopped.get_or_insert_with(|| why.to_owned());
        let wakers: Vec<Waker> = state.waiters.take_all().collect();
        drop(state);
        wakers.into_iter().for_each(Waker::wake);
        self.work.notify_one();
        self.files.notify_one();
        self.idle.notify_one();
    }
}
