//! Group commit: one task writes the appends of all groups, one batch and one sync at a time.
//!
//! The next batch fills while a commit is in flight. After a sync, the task updates the groups,
//! runs the callbacks, then wakes waiters in LSN order. The I/O is in [`crate::journal::writer`].

use crate::{
    journal::{
        batch::{AfterSync, Touched},
        writer::{Completion, NextCommit},
    },
    log_dir::LogDir,
    spill::spill,
    types::Advance,
};
use std::{rc::Rc, task::Waker};

/// Writes until the journal is closed or broken.
pub(crate) async fn run(log_dir: Rc<LogDir>) {
    loop {
        log_dir.journal.delay_commit(&log_dir.rt).await;
        match log_dir.journal.take_next() {
            Some(next) => commit(&log_dir, next).await,
            None if log_dir.journal.state.borrow().closing => break,
            None => log_dir.journal.work.notified().await,
        }
    }
    log_dir.journal.stop("closed");
}

/// Writes pending batches and any due sync marker. Called before the tasks start.
pub(crate) async fn write_pending(log_dir: &LogDir) {
    while let Some(next) = log_dir.journal.take_next() {
        commit(log_dir, next).await;
    }
}

/// Makes one batch durable and applies its effects.
async fn commit(log_dir: &LogDir, next: NextCommit) {
    log_dir.store.read_limiter().throttle();
    let done = log_dir.journal.write_and_sync(&log_dir.rt, next, log_dir.budget()).await;
    complete(log_dir, done);
}

/// Advances high watermarks, frees memory and wakes the tasks that wait for a synced commit.
fn complete(log_dir: &LogDir, done: Completion) {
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
    spill(log_dir);
    let unflushed = log_dir.groups.borrow().usage().unflushed_memory();
    log_dir.groups.borrow_mut().evict_to(log_dir.tail_bytes_max.get().saturating_sub(unflushed));
    if idle {
        log_dir.journal.idle.notify_one();
    }
    log_dir.after_commit(!done.after_sync.is_empty());
}

/// Requests a sync marker once the journal has been idle for `mark_after`.
pub(crate) async fn run_marker(log_dir: Rc<LogDir>) {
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
