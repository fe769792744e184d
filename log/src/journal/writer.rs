//! Writes and syncs journal commits. This is where an appended record becomes durable.
//!
//! Called by [`crate::tasks::journal_writer`]. A failed write or sync stops the journal and the
//! node: the disk's contents are unknown, and a second sync would not restore lost data.

use super::{
    Buf, Journal, State,
    batch::{AfterSync, JournalBatch, Touched},
    file::JournalFile,
    layout::Class,
};
use crate::{config::LogConfig, lsn::Lsn, types::JournalPosition};
use millpond_runtime::{File, Rt, Runtime, budget::Budget, limits::BLOCK_BYTES};
use std::rc::Rc;

/// Below this batch size the writer yields once, so that runnable tasks can append.
const SMALL_BATCH_BYTES: usize = 64 << 10;

/// A sealed batch and the file that it is written to.
pub(crate) struct NextCommit {
    batch: JournalBatch<Buf>,
    file: Rc<JournalFile>,
}

/// Bookkeeping to apply once a commit is synced.
pub(crate) struct Completion {
    pub(crate) last_lsn: Lsn,
    pub(crate) entry_bytes: usize,
    pub(crate) entries: u64,
    pub(crate) touched: Vec<Touched>,
    pub(crate) after_sync: Vec<AfterSync>,
}

impl Journal {
    /// Waits briefly for more appends if the open batch is small.
    pub(crate) async fn delay_commit(&self, rt: &Runtime) {
        if self.state.borrow().open.as_ref().is_none_or(|open| open.body_len() >= SMALL_BATCH_BYTES)
        {
            return;
        }
        rt.yield_now().await;
        let entries = || self.state.borrow().open.as_ref().map_or(0, |open| open.entries);
        let before = entries();
        let wait = {
            let mut state = self.state.borrow_mut();
            let may_wait = state.sealed.is_empty() && before > 0 && !state.closing;
            let bytes = state.open.as_ref().map_or(0, JournalBatch::body_len);
            if may_wait { state.commit_delay.wait(bytes) } else { None }
        };
        if let Some(wait) = wait {
            futures_lite::future::or(rt.sleep(wait), self.batch_complete.notified()).await;
            let now = entries();
            self.state.borrow_mut().commit_delay.waited(before, now.max(before));
        }
    }

    /// Takes the oldest unwritten batch, or a sync marker if one is due.
    pub(crate) fn take_next(&self) -> Option<NextCommit> {
        let state = &mut *self.state.borrow_mut();
        if state.stopped.is_some() {
            return None;
        }
        if state.sealed.is_empty() {
            if state.open.is_none() && (state.mark_wanted || state.closing) && !state.marked {
                begin_mark(state, &self.config);
            }
            state.seal();
        }
        let batch = state.sealed.pop_front()?;
        let live = state.live.iter().rev().find(|live| live.file.header.file_seq == batch.file_seq);
        let file =
            live.expect("a file stays live until all of its batches are written").file.clone();
        Some(NextCommit { batch, file })
    }

    /// Writes a batch and returns once it is on stable media. Halts the node on an I/O error.
    /// Reports the duration to `budget`.
    pub(crate) async fn write_and_sync(
        &self,
        rt: &Runtime,
        next: NextCommit,
        budget: &Budget,
    ) -> Completion {
        let NextCommit { mut batch, file } = next;
        let commit_seq = self.state.borrow().commit_seq;
        let prev_crc = self.state.borrow().prev_crc;
        let (position, disk_len, is_mark) =
            (batch.position, batch.disk_len(), batch.body_len() == 0);
        let done = Completion {
            last_lsn: batch.last_lsn,
            entry_bytes: batch.entry_bytes,
            entries: batch.entries,
            touched: std::mem::take(&mut batch.touched),
            after_sync: std::mem::take(&mut batch.after_sync),
        };
        let (buf, crc) = batch.finish(commit_seq, prev_crc);
        let began = rt.mono();
        if let Err(error) = file.file.write_synced_at(position, buf).await {
            let why = format!(
                "journal: {error}; a failed write or sync is not retried, since data may have \
                 been lost"
            );
            self.stop(&why);
            rt.halt(&why);
        }
        {
            let mut state = self.state.borrow_mut();
            state.commit_seq += 1;
            state.prev_crc = crc;
            state.marked = is_mark;
            state.synced_end =
                JournalPosition { file_seq: file.header.file_seq, position: position + disk_len };
            let now = rt.mono();
            let (took, took_us) = (now - began, (now - began) / 1000);
            budget.record_commit(disk_len, took);
            if disk_len >= self.config.bulk_commit_bytes() {
                state.load.record(now, took);
            }
            state.stats.record_sync(took_us);
            if done.entries > 0 {
                state.commit_delay.synced(done.entries, took_us);
            }
            state.stats.marks += u64::from(is_mark);
            state.stats.bytes_journaled += disk_len;
        }
        done
    }
}

/// Queues a sync marker if it fits in the current file without using the space reserved for
/// reclaiming.
fn begin_mark(state: &mut State, config: &LogConfig) {
    state.mark_wanted = false;
    if !state.layout(config).fits_at(state.position, BLOCK_BYTES as u64, Class::Control) {
        return;
    }
    let hint = state.capacity_hint;
    state.begin_in(BLOCK_BYTES);
    state.seal();
    state.capacity_hint = hint;
}
