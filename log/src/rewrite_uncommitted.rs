//! Rewrites a replica's uncommitted entries into the newest journal file.
//!
//! Uncommitted entries cannot be flushed, and a replica without a quorum commits nothing. Its
//! entries would pin the oldest journal file and stall all groups of the core until the quorum
//! returns.
//!
//! One journal commit holds a truncation frame (as written by [`crate::Log::append_entry`])
//! followed by the same entries. A journal commit is atomic, so recovery sees both or neither. The
//! source file stays pinned until that commit is synced.

use crate::{
    entry::{Entry, EntryKind},
    error::Result,
    groups::Groups,
    journal::{
        Journal,
        batch::AfterSync,
        format::{FRAME_HEAD_BYTES, FrameHead, FrameKind},
        layout::Class,
    },
    log_dir::LogDir,
    replica::Truncation,
    tail::TailEntry,
};
use millpond_batch::Header;
use millpond_runtime::{GroupId, Index, Rt};

/// Uncommitted entries to rewrite.
struct Rewrite {
    truncation: Truncation,
    /// Journal file that holds the first entry.
    file: u64,
    entries: Vec<Entry>,
}

/// Rewrites a replica's uncommitted entries if they pin the oldest journal file and that file
/// is far behind the newest. Returns false if there is nothing to rewrite.
pub(crate) fn rewrite_uncommitted(log_dir: &LogDir, group: GroupId) -> Result<bool> {
    let plan = plan_rewrite(&log_dir.journal, &log_dir.groups.borrow(), group);
    let Some(Rewrite { truncation, file, entries }) = plan else {
        return Ok(false);
    };
    let mut payload = Vec::with_capacity(64);
    truncation.encode(&mut payload);
    let frames: usize = entries.iter().map(|entry| FRAME_HEAD_BYTES + entry.payload.len()).sum();
    log_dir.reserve(group, payload.len() + frames, Class::Reclaim)?;
    log_dir.journal.put(&FrameHead::control(FrameKind::Truncate, group), &payload, None);
    log_dir.groups.borrow_mut().truncate(group, &truncation, file);
    let (last, now_ms) = (entries.len() - 1, log_dir.rt.wall_ms());
    for (n, entry) in entries.into_iter().enumerate() {
        let header = (entry.kind == EntryKind::Batch)
            .then(|| Header::parse(&entry.payload).expect("it was parsed when it was appended"));
        let then = (n == last).then_some(AfterSync::Truncated(file));
        log_dir.put_entry(group, entry.term, entry.payload, header.as_ref(), now_ms, then)?;
    }
    if let Some(g) = log_dir.groups.borrow_mut().get_mut(group) {
        // The entries remain durable in the old file until the new copy is synced.
        (g.synced_index, g.synced_offset) = (g.last_index, g.end_offset);
    }
    log_dir.journal.state.borrow_mut().stats.uncommitted_rewrites += 1;
    Ok(true)
}

/// Selects the entries for `rewrite_uncommitted`.
fn plan_rewrite(journal: &Journal, groups: &Groups, group: GroupId) -> Option<Rewrite> {
    let g = groups.get(group)?;
    let committed = g.replica.as_ref()?.committed;
    // Committed entries must be flushed first, unless they can stay in a retained file. In-flight
    // entries must be synced first, because they may be acknowledged as soon as they are.
    if (g.flushed.index != committed && !groups.is_deferred(g)) || g.synced_index != g.last_index {
        return None;
    }
    let file = g.tail.entry(committed.next())?.location.file_seq;
    {
        let state = journal.state.borrow();
        let oldest = state.live.front()?.file.header.file_seq;
        if file != oldest || state.file_seq - oldest < (journal.config.journal_files_max / 2) as u64
        {
            return None;
        }
    }
    let truncation = g.replica.as_ref()?.truncation(committed)?;
    let uncommitted = g.tail.range(committed, Index(u64::MAX), usize::MAX);
    let entries = uncommitted.map(TailEntry::resident).collect::<Option<_>>()?;
    Some(Rewrite { truncation, file, entries })
}
