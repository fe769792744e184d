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
    journal::{
        batch::{AfterSync, Touched},
        format::{FRAME_HEAD_BYTES, FrameHead, FrameKind},
        layout::Class,
    },
    log::checkpoint,
    log_dir::LogDir,
    lsn::Lsn,
    replica::Truncation,
    tail::ENTRY_OVERHEAD_BYTES,
};
use bytes::Bytes;
use millpond_batch::Header;
use millpond_runtime::{GroupId, Index, Rt, Term};

/// Uncommitted entries to rewrite.
struct Rewrite {
    truncation: Truncation,
    /// Journal file that holds the first entry.
    file: u64,
    entries: Vec<Entry>,
}

impl<R: Rt> LogDir<R> {
    /// Rewrites a replica's uncommitted entries if they pin the oldest journal file and that file
    /// is far behind the newest. Returns false if there is nothing to rewrite.
    pub(crate) fn rewrite_uncommitted(&self, group: GroupId) -> Result<bool> {
        let Some(Rewrite { truncation: gone, file, entries }) = self.plan_rewrite(group) else {
            return Ok(false);
        };
        let mut note = Vec::with_capacity(64);
        gone.encode(&mut note);
        let frames: usize =
            entries.iter().map(|entry| FRAME_HEAD_BYTES + entry.payload.len()).sum();
        self.journal.reserve(note.len() + frames, Class::Reclaim, || checkpoint(self))?;
        self.journal.put(&FrameHead::control(FrameKind::Truncate, group), &note, None);
        self.groups.borrow_mut().truncate(group, &gone, file);
        let (last, now_ms) = (entries.len() - 1, self.rt.wall_ms());
        for (n, entry) in entries.into_iter().enumerate() {
            let header = (entry.kind == EntryKind::Batch).then(|| {
                Header::parse(&entry.payload).expect("it was parsed when it was appended")
            });
            let then = (n == last).then_some(AfterSync::Truncated(file));
            self.put_entry(group, entry.term, entry.payload, header.as_ref(), now_ms, then)?;
        }
        if let Some(g) = self.groups.borrow_mut().get_mut(group) {
            // The entries remain durable in the old file until the new copy is synced.
            (g.synced_index, g.synced_offset) = (g.last_index, g.end_offset);
        }
        self.journal.state.borrow_mut().stats.uncommitted_rewrites += 1;
        Ok(true)
    }

    /// Selects the entries for `rewrite_uncommitted`.
    fn plan_rewrite(&self, group: GroupId) -> Option<Rewrite> {
        let groups = self.groups.borrow();
        let g = groups.get(group)?;
        let committed = g.replica.as_ref()?.committed;
        // Committed entries must be flushed first. In-flight entries must be synced first, because
        // they may be acknowledged as soon as they are.
        if g.flushed.index != committed || g.synced_index != g.last_index {
            return None;
        }
        let file = g.tail.entry(committed.next())?.file_seq;
        {
            let state = self.journal.state.borrow();
            let oldest = state.live.front()?.file.header.file_seq;
            if file != oldest
                || state.file_seq - oldest < (self.config().journal_files_max / 2) as u64
            {
                return None;
            }
        }
        let gone = g.replica.as_ref()?.truncation(committed)?;
        let entries =
            g.tail.range(committed, Index(u64::MAX), usize::MAX).map(|e| e.entry.clone()).collect();
        Some(Rewrite { truncation: gone, file, entries })
    }

    /// Appends the next entry of a group: a stamped batch with its header, or a Raft entry. The
    /// caller has reserved journal space.
    pub(crate) fn put_entry(
        &self,
        group: GroupId,
        term: Term,
        payload: Bytes,
        header: Option<&Header>,
        now_ms: i64,
        then: Option<AfterSync>,
    ) -> Result<Lsn> {
        let now_ms = self.arrival_ms(now_ms);
        let cost = payload.len() + ENTRY_OVERHEAD_BYTES;
        let file_seq = self.journal.file_seq();
        let mut groups = self.groups.borrow_mut();
        let g =
            groups.push(group, cost, |g| g.push(term, payload.clone(), header, file_seq, now_ms));
        let g = g.ok_or(crate::LogError::UnknownGroup { group })?;
        let kind = if header.is_some() { EntryKind::Batch } else { EntryKind::Raft };
        let head = FrameHead {
            kind: FrameKind::Entry,
            variant: kind as u8,
            group,
            index: g.last_index,
            term,
        };
        let lsn = self.journal.put(&head, &payload, then);
        let touched =
            Touched { group, index: g.last_index, end: g.end_offset, incarnation: g.incarnation() };
        self.journal.touch(touched, payload.len(), &mut g.slot);
        Ok(lsn)
    }
}
