//! Prepares journal files in advance and recycles the oldest once their contents are no longer
//! needed.
//!
//! Zero-filling a new file costs as much I/O as thousands of commits and is rarely urgent. It is
//! throttled to a low rate or to the fill rate of the current file, to limit its effect on write
//! latency. The throttle is lifted when the journal is out of space.

use super::checkpoint;
use crate::{
    error::Result,
    journal::{file, prepare::Want},
    log_dir::LogDir,
    types::DiskUse,
};
use millpond_runtime::{Nanos, Rt, SchedulingClass, limits::block_up};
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
pub(crate) async fn run<R: Rt>(log_dir: Rc<LogDir<R>>) {
    let mut checkpointer = Some(checkpoint::run(log_dir.clone()));
    while !log_dir.stopping() {
        if log_dir.journal.wants_checkpoint(log_dir.groups.borrow().needed_file()) {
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
                log_dir.check_disk_space().await;
                log_dir.rt.sleep(RETRY_AFTER).await;
            }
            Err(error) => log_dir.fail(&format!("journal files: {error}")),
        }
    }
}

/// Retires or prepares one file. Returns false if there was nothing to do.
async fn step<R: Rt>(log_dir: &LogDir<R>) -> Result<bool> {
    let journal = &log_dir.journal;
    let needed = log_dir.groups.borrow().needed_file();
    if let Some(free) = journal.take_free(needed) {
        // The one being freed is no longer counted.
        let keep = free.header.file_len == journal.config.journal_file_bytes
            && journal.state.borrow().files() < journal.config.journal_files_max;
        let seq = file::retire(&log_dir.rt, &journal.dir, free).await?;
        if keep {
            journal.state.borrow_mut().spares.insert(seq);
        } else {
            // The rename replaced any spare file of the same number left by a disk-full error.
            journal.state.borrow_mut().spares.remove(&seq);
            log_dir.store.cache().trash().take_all(&journal.dir, [file::spare_name(seq)]).await?;
        }
        return Ok(true);
    }
    let spare = match journal.wanted() {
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
            let throttle = async |made| throttle_fill(log_dir, began, made).await;
            file::make_spare(
                &log_dir.rt,
                &journal.dir,
                seq,
                journal.config.journal_file_bytes,
                throttle,
            )
            .await?;
            let mut state = journal.state.borrow_mut();
            state.spares.insert(seq);
            state.stats.files_made += 1;
            state.stats.files_extra += u64::from(extra);
            seq
        }
    };
    journal.prepare_next(&log_dir.rt, spare).await?;
    log_dir.capacity_changed();
    Ok(true)
}

/// Waits until the zero-fill started at `began`, with `made` bytes written, is within its rate
/// limit.
async fn throttle_fill<R: Rt>(log_dir: &LogDir<R>, began: Nanos, made: u64) {
    loop {
        let (passed, written) =
            (log_dir.rt.mono() - began, log_dir.journal.state.borrow().position);
        let due = u128::from(made) * 1_000_000_000 / u128::from(FILL_BYTES_PER_SECOND);
        let due = Nanos::try_from(due).unwrap_or(Nanos::MAX);
        if due <= passed
            || made <= written.saturating_mul(FILL_AHEAD_FACTOR)
            || !log_dir.journal.has_capacity_after(0, 0, DiskUse::Normal)
            || log_dir.stopping()
        {
            return;
        }
        log_dir.sleep_or_close(Duration::from_nanos(due - passed).min(FILL_POLL_INTERVAL)).await;
    }
}
