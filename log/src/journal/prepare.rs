//! Moves journal files between spare, prepared and live, for [`crate::tasks::journal_files`].

use super::{
    Journal,
    file::{self, JournalFile},
    format::FileHeader,
};
use crate::error::Result;
use millpond_runtime::{Nanos, Rt, Runtime};
use std::rc::Rc;

/// Under bulk load, the maximum number of files divided by this is kept prepared, instead of one.
const BULK_PREPARED_DIVISOR: usize = 5;

impl Journal {
    /// Records that a live file's checkpoint is complete and synced.
    pub(crate) fn checkpointed(&self, file_seq: u64) {
        let mut state = self.state.borrow_mut();
        if let Some(live) = state.live.iter_mut().find(|live| live.file.header.file_seq == file_seq)
        {
            live.checkpointed = true;
        }
        drop(state);
        self.files.notify_one();
    }

    /// Returns the oldest live file if recovery can start from a later one.
    pub(crate) fn oldest_if_superseded(&self) -> Option<Rc<JournalFile>> {
        let state = self.state.borrow();
        let is_superseded = state.live.iter().skip(1).any(|live| live.checkpointed);
        state.live.front().filter(|_| is_superseded).map(|live| live.file.clone())
    }

    /// Whether the oldest live file is complete, and needs a newer checkpoint to be superseded.
    pub(crate) fn lacks_checkpoint(&self) -> bool {
        let is_complete = {
            let state = self.state.borrow();
            state.in_steps && state.live.len() > 1
        };
        is_complete && self.oldest_if_superseded().is_none()
    }

    /// Prepares the next file from a spare one.
    pub(crate) async fn prepare_next(&self, rt: &Runtime, spare: u64) -> Result<()> {
        let file_seq = self.state.borrow().next_file_seq;
        let header = FileHeader {
            cluster_id: self.config.cluster_id,
            node_id: self.config.node_id,
            log_dir: self.config.log_dir,
            file_seq,
            nonce: rt.rand(),
            file_len: self.config.journal_file_bytes,
        };
        let file = file::prepare(rt, &self.dir, spare, header).await?;
        let mut state = self.state.borrow_mut();
        state.spares.remove(&spare);
        state.next_file_seq += 1;
        state.lacks_file = false;
        state.prepared.push_back(Rc::new(file));
        Ok(())
    }

    /// Whether another file is to be prepared, and where from.
    pub(crate) fn wanted(&self, now: Nanos) -> Want {
        let state = self.state.borrow();
        let for_bulk = self.config.journal_files_max / BULK_PREPARED_DIVISOR;
        let target = if state.load.is_bulk(now) { for_bulk.max(1) } else { 1 };
        // Allow an extra file when space for control frames runs out; otherwise the journal could
        // never be drained.
        let starved = state.prepared.is_empty()
            && state.file_len - state.position < self.config.control_reserve_bytes() / 2;
        if state.prepared.len() >= target {
            Want::Nothing
        } else if let Some(spare) = state.spares.first() {
            Want::Reuse(*spare)
        } else if state.files() < self.config.journal_files_max {
            Want::Make { extra: false }
        } else if starved {
            Want::Make { extra: true }
        } else {
            Want::Nothing
        }
    }
}

/// Source of the next prepared file. An `extra` file exceeds `journal_files_max`.
pub(crate) enum Want {
    Nothing,
    Reuse(u64),
    Make { extra: bool },
}
