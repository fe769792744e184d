//! Prepares journal files in advance, retains old ones for the backlog, and recycles those whose
//! contents are no longer needed.
//!
//! Zero-filling a new file costs as much I/O as thousands of commits and is rarely urgent. It is
//! throttled to a low rate or to the fill rate of the current file, to limit its effect on write
//! latency. The throttle is lifted when the journal is out of space. Bulk load ends the fill.

use super::{
    checkpoint,
    oldest_file::{self, OldestFile},
};
use crate::{
    error::{LogError, Result},
    journal::{
        file::{self, JournalFile, ZEROS_AT_ONCE},
        index,
        prepare::Want,
    },
    log_dir::LogDir,
    types::DiskUse,
};
use millpond_runtime::{GroupId, Nanos, Rt, SchedulingClass, limits::block_up};
use std::{rc::Rc, time::Duration};

/// Base zero-fill rate, in bytes per second.
const FILL_BYTES_PER_SECOND: u64 = 32 << 20;
/// Zero-filling may exceed the base rate up to this multiple of the bytes in the current file.
const FILL_AHEAD_FACTOR: u64 = 4;
/// Interval at which a throttled zero-fill checks whether it has become urgent.
const FILL_POLL_INTERVAL: Duration = Duration::from_millis(10);
/// Retry delay after a disk-full error.
const RETRY_AFTER: Duration = Duration::from_secs(1);

/// Retires and prepares files until the journal stops.
pub(crate) async fn run(log_dir: Rc<LogDir>) {
    let mut checkpointer = Some(checkpoint::run(log_dir.clone()));
    while !log_dir.stopping() {
        if oldest_file::wants_checkpoint(&log_dir) {
            match checkpointer.take() {
                Some(task) => log_dir.start("checkpoint", SchedulingClass::Background, task),
                None => log_dir.wake_checkpointer.notify_one(),
            }
        }
        match step(&log_dir).await {
            Ok(true) => log_dir.rt.yield_if_needed().await,
            Ok(false) => log_dir.journal.files.notified().await,
            Err(error) if error.is_disk_full() => {
                log_dir.journal.state.borrow_mut().lacks_file = true;
                log_dir.wake_flusher.notify_one();
                log_dir.wake_backlog.notify_one();
                log_dir.check_disk_space().await;
                log_dir.rt.sleep(RETRY_AFTER).await;
            }
            Err(LogError::Stopped { .. }) => return,
            Err(error) => log_dir.fail(&format!("journal files: {error}")),
        }
    }
}

/// Retires, retains or prepares one file. Returns false if there was nothing to do.
async fn step(log_dir: &LogDir) -> Result<bool> {
    // A long run of free files must not leave bulk appends without the next file.
    let is_urgent = {
        let state = log_dir.journal.state.borrow();
        state.prepared.is_empty() && !state.spares.is_empty() && !state.lacks_file
    };
    if is_urgent && prepare(log_dir).await? {
        return Ok(true);
    }
    match release(log_dir).await {
        Ok(false) => prepare(log_dir).await,
        // The frames that free disk space need the next file.
        Err(error) if error.is_disk_full() => prepare(log_dir).await.and(Err(error)),
        released => released,
    }
}

/// Retires a file that is no longer needed, or retains the oldest live file.
async fn release(log_dir: &LogDir) -> Result<bool> {
    if log_dir.journal.state.borrow().retiring.is_some() || take_free_retained(log_dir) {
        return retire(log_dir).await.map(|()| true);
    }
    let Some(oldest) = log_dir.journal.oldest_if_superseded() else { return Ok(false) };
    match oldest_file::state(log_dir) {
        OldestFile::Needed => return Ok(false),
        OldestFile::Retain(holders) => retain(log_dir, &oldest, holders).await?,
        OldestFile::Free => {
            {
                let mut state = log_dir.journal.state.borrow_mut();
                state.live.pop_front();
                state.retiring = Some(oldest.header);
            }
            file::close(oldest).await?;
            retire(log_dir).await?;
        }
    }
    // The next file may have other groups to flush.
    log_dir.wake_flusher.notify_one();
    Ok(true)
}

/// Makes a retained file whose entries are all flushed or removed the retiring file, if any.
fn take_free_retained(log_dir: &LogDir) -> bool {
    let (groups, mut state) = (log_dir.groups.borrow(), log_dir.journal.state.borrow_mut());
    let needs_file = |group, file_seq| groups.needs_file(group, file_seq);
    let free = state.retained.find_free(groups.pinned_file(), needs_file);
    state.retiring = free.and_then(|file_seq| state.retained.remove(file_seq));
    state.retiring.is_some()
}

/// Writes the index of the oldest live file, which makes it a retained file.
async fn retain(log_dir: &LogDir, oldest: &JournalFile, holders: Vec<GroupId>) -> Result<()> {
    let encoded = {
        let (groups, seq) = (log_dir.groups.borrow(), oldest.header.file_seq);
        let run = |id: &GroupId| Some((*id, groups.get(*id)?.tail.in_files(seq, seq)));
        index::encode(&oldest.header, holders.iter().filter_map(run))
    };
    // The index proves that its entries are committed. It must not become durable before the frames
    // that applying them has appended, such as a change of members.
    log_dir.journal.synced(log_dir.journal.last_lsn()).await?;
    index::write(oldest, &encoded).await?;
    log_dir.journal.retain_oldest(holders);
    log_dir.backlog.record_retained();
    log_dir.wake_backlog.notify_one();
    Ok(())
}

/// Keeps the retiring file as a spare, or deletes it if there are enough. Can be repeated after an
/// error.
async fn retire(log_dir: &LogDir) -> Result<()> {
    let journal = &log_dir.journal;
    let Some(header) = journal.state.borrow().retiring else { return Ok(()) };
    let keep = header.file_len == journal.config.journal_file_bytes
        && journal.state.borrow().files() < journal.config.journal_files_max;
    let seq = file::retire(&log_dir.rt, &journal.dir, header).await?;
    journal.state.borrow_mut().retiring = None;
    if keep {
        journal.state.borrow_mut().spares.insert(seq);
    } else {
        // The rename replaced any spare file of the same number left by a disk-full error.
        journal.state.borrow_mut().spares.remove(&seq);
        log_dir.store.cache().trash().take_all(&journal.dir, [file::spare_name(seq)]).await?;
    }
    Ok(())
}

/// Prepares the next file from a spare or a new one, if another is wanted.
async fn prepare(log_dir: &LogDir) -> Result<bool> {
    let journal = &log_dir.journal;
    let spare = match journal.wanted(log_dir.rt.mono()) {
        Want::Nothing => return Ok(false),
        Want::Reuse(spare) => {
            journal.state.borrow_mut().stats.files_recycled += 1;
            spare
        }
        Want::Make { extra } => {
            let seq = journal.state.borrow().next_file_seq;
            // The disk reserve may be used to drain the journal.
            let reserve = if extra { 0 } else { journal.config.disk_reserve_bytes };
            log_dir.ensure_disk_space(block_up(journal.config.journal_file_bytes), reserve).await?;
            let began = log_dir.rt.mono();
            let may_fill = async |made| throttle_fill(log_dir, began, made).await;
            let is_filled = file::make_spare(
                &log_dir.rt,
                &journal.dir,
                seq,
                journal.config.journal_file_bytes,
                may_fill,
            )
            .await?;
            let mut state = journal.state.borrow_mut();
            state.spares.insert(seq);
            state.stats.files_made += 1;
            state.stats.files_unfilled += u64::from(!is_filled);
            state.stats.files_extra += u64::from(extra);
            seq
        }
    };
    journal.prepare_next(&log_dir.rt, spare).await?;
    log_dir.capacity_changed();
    Ok(true)
}

/// Waits until the zero-fill started at `began`, with `made` bytes written, is within its rate
/// limit and the budget. Returns false if bulk load ends the fill.
async fn throttle_fill(log_dir: &LogDir, began: Nanos, made: u64) -> bool {
    let is_bulk = || log_dir.journal.state.borrow().load.is_bulk(log_dir.rt.mono());
    let is_urgent = || {
        made <= log_dir.journal.state.borrow().position.saturating_mul(FILL_AHEAD_FACTOR)
            || !log_dir.journal.has_capacity_after(0, 0, DiskUse::Normal)
            || log_dir.stopping()
            || is_bulk()
    };
    let due = u128::from(made) * 1_000_000_000 / u128::from(FILL_BYTES_PER_SECOND);
    let due = began.saturating_add(Nanos::try_from(due).unwrap_or(Nanos::MAX));
    while log_dir.rt.mono() < due && !is_urgent() {
        let left = Duration::from_nanos(due.saturating_sub(log_dir.rt.mono()));
        log_dir.sleep_or_close(left.min(FILL_POLL_INTERVAL)).await;
    }
    log_dir.budget().spend(ZEROS_AT_ONCE, is_urgent).await;
    !is_bulk()
}
