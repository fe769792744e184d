//! Writes the checkpoint of many groups in steps, between the appends of clients.
//!
//! A checkpoint starts only when it would free a journal file. [`crate::journal::checkpoint`]
//! describes the frames.

use super::oldest_file::wants_checkpoint;
use crate::{
    error::{LogError, Result},
    flush::RETRY_AFTER,
    journal::{
        batch::AfterSync,
        format::{FrameHead, FrameKind},
        layout::Class,
    },
    log_dir::LogDir,
};
use millpond_runtime::{GroupId, Index, Rt};
use std::rc::Rc;

/// A step grows by one group for this many bytes appended during the previous step, so that the
/// checkpoint keeps up with the journal.
const APPENDED_BYTES_PER_GROUP: u64 = 1024;
/// A step has at least [`crate::LogConfig::checkpoint_groups_max`] groups divided by this.
const STEP_DIVISOR: usize = 16;

/// Writes checkpoints until the log stops.
pub(crate) async fn run(log_dir: Rc<LogDir>) {
    let mut ended_in = 0;
    while !log_dir.stopping() {
        // A checkpoint that ended in a new file must not cause the next one.
        let may_start = log_dir.journal.file_seq() > ended_in || log_dir.pressure().files;
        if !may_start || !wants_checkpoint(&log_dir) {
            log_dir.wake_checkpointer.notified().await;
            continue;
        }
        match write(&log_dir).await {
            Ok(()) => ended_in = log_dir.journal.file_seq(),
            // Only a stopped log fails.
            Err(_) => return,
        }
    }
}

/// Lists every group that has no state in the current or a later file, then ends the checkpoint.
async fn write(log_dir: &LogDir) -> Result<()> {
    let journal = &log_dir.journal;
    let (first_file, groups) = (journal.file_seq(), log_dir.groups.borrow().unordered_ids());
    let appended = || journal.state.borrow().stats.bytes_appended;
    let step_min = (log_dir.config().checkpoint_groups_max / STEP_DIVISOR).max(1);
    let (mut rest, mut before) = (&groups[..], appended());
    while !rest.is_empty() {
        let more = (appended() - before) / APPENDED_BYTES_PER_GROUP;
        let (step, later) = rest.split_at(rest.len().min(step_min + more as usize));
        (rest, before) = (later, appended());
        for &group in step {
            retry(log_dir, &|| log_dir.list_group(group, first_file, 0, Class::Reclaim).map(drop))
                .await?;
            log_dir.rt.yield_if_needed().await;
        }
        journal.synced(journal.last_lsn()).await?;
    }
    retry(log_dir, &|| put_end(log_dir, first_file)).await?;
    journal.synced(journal.last_lsn()).await?;
    journal.state.borrow_mut().stats.checkpoints_in_steps += 1;
    Ok(())
}

fn put_end(log_dir: &LogDir, first_file: u64) -> Result<()> {
    let head = FrameHead {
        index: Index(first_file),
        ..FrameHead::control(FrameKind::StepsEnd, GroupId(0))
    };
    let groups = (log_dir.groups.borrow().len() as u64).to_le_bytes();
    let then = Some(AfterSync::Checkpointed(first_file));
    log_dir.put_control_with(Class::Reclaim, head, &groups, then).map(drop)
}

/// Repeats `put` while the journal is full.
async fn retry(log_dir: &LogDir, put: &dyn Fn() -> Result<()>) -> Result<()> {
    while !log_dir.stopping() {
        match put() {
            Err(LogError::Full { .. } | LogError::DiskFull { .. }) => {
                log_dir.sleep_or_close(RETRY_AFTER).await
            }
            done => return done,
        }
    }
    Err(LogError::Stopped { why: "closing".into() })
}
