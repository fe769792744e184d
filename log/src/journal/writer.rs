//! Group commit: one task writes the appends of all groups, one batch and one sync at a time.
//!
//! The next batch fills while a commit is in flight. After a sync, the writer updates the
//! accounting, runs the callbacks, then wakes waiters in LSN order. A failed write or sync stops
//! the journal and the node: the disk's contents are unknown, and a second sync would not restore
//! lost data.

use super::{
    Buf, State,
    batch::{AfterSync, JournalBatch, Touched},
    file::JournalFile,
    layout::Class,
};
use crate::{config::LogConfig, log::Advance, log_dir::LogDir};
use millpond_runtime::{File, Rt, limits::BLOCK_BYTES};
use std::{rc::Rc, task::Waker};

/// Below this batch size the writer yields once, so that runnable tasks can append.
const SMALL_BATCH_BYTES: usize = 64 << 10;

/// Commits up to this size are written and synced in one operation, saving an event loop iteration.
/// Larger ones are faster in two (by half at 1 MiB).
const ONE_OPERATION_BYTES: u64 = 128 << 10;

/// Writes until the journal is closed or broken.
pub(crate) async fn run<R: Rt>(log_dir: Rc<LogDir<R>>) {
    loop {
        if log_dir
            .journal
            .state
            .borrow()
            .open
            .as_ref()
            .is_some_and(|g| g.body_len() < SMALL_BATCH_BYTES)
        {
            log_dir.rt.yield_now().await;
            delay_commit(&log_dir).await;
        }
        let next = take_next(&mut log_dir.journal.state.borrow_mut(), log_dir.config());
        match next {
            Some((batch, file)) => commit(&log_dir, batch, file).await,
            None if log_dir.journal.state.borrow().closing => break,
            None => log_dir.journal.work.notified().await,
        }
    }
    log_dir.journal.stop("closed");
}

/// Waits briefly for more appends if the commit delay calls for it.
async fn delay_commit<R: Rt>(log_dir: &LogDir<R>) {
    let journal = &log_dir.journal;
    let entries = || journal.state.borrow().open.as_ref().map_or(0, |open| open.entries);
    let before = entries();
    let wait = {
        let mut state = journal.state.borrow_mut();
        let may_wait = state.sealed.is_empty() && before > 0 && !state.closing;
        let bytes = state.open.as_ref().map_or(0, JournalBatch::body_len);
        if may_wait { state.commit_delay.wait(bytes) } else { None }
    };
    if let Some(wait) = wait {
        futures_lite::future::or(log_dir.rt.sleep(wait), journal.batch_complete.notified()).await;
        let now = entries();
        journal.state.borrow_mut().commit_delay.waited(before, now.max(before));
    }
}

/// Writes pending batches and any due sync marker. Called before the tasks start.
pub(crate) async fn write_pending<R: Rt>(log_dir: &Rc<LogDir<R>>) {
    loop {
        let next = take_next(&mut log_dir.journal.state.borrow_mut(), log_dir.config());
        let Some((batch, file)) = next else { return };
        commit(log_dir, batch, file).await;
    }
}

type Next<R> = (JournalBatch<Buf<R>>, Rc<JournalFile<R>>);

fn take_next<R: Rt>(state: &mut State<R>, config: &LogConfig) -> Option<Next<R>> {
    if state.stopped.is_some() {
        return None;
    }
    if state.sealed.is_empty() {
        if state.open.is_none() && (state.mark_wanted || state.closing) && !state.marked {
            begin_mark(state, config);
        }
        state.seal();
    }
    let batch = state.sealed.pop_front()?;
    let live = state.live.iter().rev().find(|live| live.file.header.file_seq == batch.file_seq);
    let file = live.expect("a file stays live until all of its batches are written").file.clone();
    Some((batch, file))
}

/// Queues a sync marker if it fits in the current file without using the space reserved for
/// reclaiming.
fn begin_mark<R: Rt>(state: &mut State<R>, config: &LogConfig) {
    state.mark_wanted = false;
    if !state.layout(config).fits_at(state.position, BLOCK_BYTES as u64, Class::Control) {
        return;
    }
    let hint = state.capacity_hint;
    state.begin_in(BLOCK_BYTES);
    state.seal();
    state.capacity_hint = hint;
}

async fn commit<R: Rt>(
    log_dir: &Rc<LogDir<R>>,
    batch: JournalBatch<Buf<R>>,
    file: Rc<JournalFile<R>>,
) {
    let commit_seq = log_dir.journal.state.borrow().commit_seq;
    let prev_crc = log_dir.journal.state.borrow().prev_crc;
    let (position, disk_len, is_mark) = (batch.position, batch.disk_len(), batch.body_len() == 0);
    let mut done = Completion {
        last_lsn: batch.last_lsn,
        entry_bytes: batch.entry_bytes,
        entries: batch.entries,
        touched: Vec::new(),
        after_sync: Vec::new(),
    };
    let mut batch = batch;
    std::mem::swap(&mut done.touched, &mut batch.touched);
    std::mem::swap(&mut done.after_sync, &mut batch.after_sync);
    let (buf, crc) = batch.finish(commit_seq, prev_crc);
    let began = log_dir.rt.mono();
    log_dir.store.read_limiter().throttle();
    let written = if disk_len <= ONE_OPERATION_BYTES {
        file.file.write_synced_at(position, buf).await
    } else {
        match file.file.write_at(position, buf).await {
            Ok(()) => file.file.sync().await,
            Err(error) => Err(error),
        }
    };
    if let Err(error) = written {
        let why = format!(
            "journal: {error}; a failed write or sync is not retried, since data may have been lost"
        );
        log_dir.journal.stop(&why);
        log_dir.rt.halt(&why);
    }
    {
        let mut state = log_dir.journal.state.borrow_mut();
        state.commit_seq += 1;
        state.prev_crc = crc;
        state.marked = is_mark;
        let took_us = (log_dir.rt.mono() - began) / 1000;
        state.stats.record_sync(took_us);
        if done.entries > 0 {
            state.commit_delay.synced(done.entries, took_us);
        }
        state.stats.marks += u64::from(is_mark);
        state.stats.bytes_journaled += disk_len;
    }
    complete(log_dir, done);
}

/// Bookkeeping to apply once a commit is synced.
struct Completion {
    last_lsn: crate::lsn::Lsn,
    entry_bytes: usize,
    entries: u64,
    touched: Vec<super::batch::Touched>,
    after_sync: Vec<AfterSync>,
}

fn complete<R: Rt>(log_dir: &Rc<LogDir<R>>, done: Completion) {
    let advances: Vec<Advance> = {
        let mut groups = log_dir.groups.borrow_mut();
        let threshold_bytes = log_dir.journal.config.flush_threshold_bytes;
        let advance = |t: &Touched| {
            Some(Advance { group: t.group, high_watermark: groups.synced(t, threshold_bytes)? })
        };
        let mut advances: Vec<Advance> = done.touched.iter().filter_map(advance).collect();
        for then in &done.after_sync {
            match *then {
                AfterSync::Flushed(group, index, segment) => groups.release(group, index, segment),
                AfterSync::Trimmed(group, start) => groups.trim(group, start),
                AfterSync::Dropped(group) => groups.forget(group),
                AfterSync::Truncated(file_seq) => groups.unpin(file_seq),
                AfterSync::Installed(group, file_seq) => {
                    advances.extend(
                        groups
                            .installed(group, threshold_bytes)
                            .map(|high_watermark| Advance { group, high_watermark }),
                    );
                    if let Some(file_seq) = file_seq {
                        groups.unpin(file_seq);
                    }
                }
                AfterSync::Checkpointed(file_seq) => log_dir.journal.checkpointed(file_seq),
            }
        }
        let cache_max =
            log_dir.journal.config.tail_bytes_max.saturating_sub(groups.unflushed_bytes());
        groups.evict_to(cache_max);
        advances
    };
    let (wakers, idle): (Vec<Waker>, bool) = {
        let mut state = log_dir.journal.state.borrow_mut();
        state.synced_lsn = done.last_lsn;
        state.unsynced_bytes -= done.entry_bytes;
        state.stats.entries_synced += done.entries;
        let idle = !state.marked && state.sealed.is_empty() && state.open.is_none();
        (state.waiters.take(done.last_lsn).collect(), idle)
    };
    if !advances.is_empty() {
        log_dir.advanced(&advances);
    }
    wakers.into_iter().for_each(Waker::wake);
    if idle {
        log_dir.journal.idle.notify_one();
    }
    log_dir.after_commit(!done.after_sync.is_empty());
}

/// Requests a sync marker once the journal has been idle for `mark_after`.
pub(crate) async fn run_marker<R: Rt>(log_dir: Rc<LogDir<R>>) {
    loop {
        log_dir.journal.idle.notified().await;
        loop {
            let before = log_dir.journal.state.borrow().commit_seq;
            log_dir.sleep_or_close(log_dir.journal.config.mark_after).await;
            let mut state = log_dir.journal.state.borrow_mut();
            if state.closing || state.stopped.is_some() {
                return;
            }
            if state.commit_seq == before {
                state.mark_wanted = true;
                drop(state);
                log_dir.journal.work.notify_one();
                break;
            }
        }
    }
}
