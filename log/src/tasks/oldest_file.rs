//! Decides how the oldest live journal file leaves the files that recovery replays.
//!
//! Each group with unflushed entries in that file gets a [`Verdict`], and each verdict has one task
//! that acts on it. The file therefore never waits for nothing.

use crate::{group::Group, log_dir::LogDir};
use millpond_runtime::GroupId;

/// What happens to a group's entries in the oldest live file under file pressure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    /// [`super::journal_files`] retains the file for them.
    Retain,
    /// [`super::flusher`] flushes them, or rewrites them if they are not committed.
    Flush,
    /// The backlog is full, so [`super::backlog`] is flushing the group's earlier entries.
    WaitForBacklog,
}

/// State of the oldest live file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum OldestFile {
    /// It has entries that must be flushed first, or whose removal is not synced.
    Needed,
    /// It has no unflushed entries.
    Free,
    /// It can be retained for the entries of these groups.
    Retain(Vec<GroupId>),
}

/// Returns the verdict for a group with unflushed entries in the oldest live file or before it.
pub(super) fn verdict(log_dir: &LogDir, group: &Group) -> Verdict {
    let oldest = log_dir.journal.state.borrow().oldest_live();
    if !log_dir.groups.borrow().is_deferred(group) || !group.is_durable_through(oldest) {
        Verdict::Flush
    } else if log_dir.may_retain() || group.flush_blocker().is_some() {
        // A blocked group refuses appends, so it exceeds the limit by at most the live files.
        Verdict::Retain
    } else if group.tail.needed_file() < Some(oldest) {
        Verdict::WaitForBacklog
    } else {
        Verdict::Flush
    }
}

/// Returns the state of the oldest live file. Acting on it also needs a newer checkpoint.
pub(super) fn state(log_dir: &LogDir) -> OldestFile {
    let (groups, oldest) = (log_dir.groups.borrow(), log_dir.journal.state.borrow().oldest_live());
    if groups.pinned_file().is_some_and(|pinned| pinned <= oldest) {
        return OldestFile::Needed;
    }
    // Without pressure, the entries may still be flushed in time.
    let is_due = log_dir.pressure().files;
    let mut holders = Vec::new();
    for id in groups.needing_file(oldest) {
        match groups.get(id) {
            Some(group) if group.tail.in_files(oldest, oldest).next().is_none() => {}
            Some(group) if is_due && verdict(log_dir, group) == Verdict::Retain => holders.push(id),
            // A dropped group is listed until its drop is synced.
            Some(_) | None => return OldestFile::Needed,
        }
    }
    if holders.is_empty() { OldestFile::Free } else { OldestFile::Retain(holders) }
}

/// Whether only the lack of a newer checkpoint keeps the oldest file live.
pub(super) fn wants_checkpoint(log_dir: &LogDir) -> bool {
    log_dir.journal.lacks_checkpoint() && state(log_dir) != OldestFile::Needed
}
