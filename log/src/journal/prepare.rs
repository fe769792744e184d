//! Moves journal files between spare, prepared and live, for [`crate::tasks::journal_files`].

use super::{
    Journal,
    file::{self, JournalFile},
    format::FileHeader,
};
use crate::error::Result;
use millpond_runtime::Rt;
use std::rc::Rc;

/// Number of prepared files to keep ready.
const PREPARED_TARGET: usize = 1;

impl<R: Rt> Journal<R> {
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

    /// Takes the oldest live file if all its entries are flushed or removed and recovery can start
    /// from a later file.
    pub(crate) fn take_free(&self, needed: Option<u64>) -> Option<Rc<JournalFile<R>>> {
        let mut state = self.state.borrow_mut();
        let seq = state.live.front()?.file.header.file_seq;
        let base = state.live.iter().rev().find(|live| live.checkpointed)?.file.header.file_seq;
        if seq < base && needed.is_none_or(|needed| seq < needed) {
            return state.live.pop_front().map(|live| live.file);
        }
        None
    }

    /// Whether only the lack of a newer checkpoint keeps the oldest file live.
    pub(crate) fn wants_checkpoint(&self, needed: Option<u64>) -> bool {
        let state = self.state.borrow();
        let oldest = state.live.front().map_or(state.file_seq, |live| live.file.header.file_seq);
        state.in_steps
            && oldest < needed.unwrap_or(state.file_seq)
            && !state.live.iter().skip(1).any(|live| live.checkpointed)
    }

    /// Prepares the next file from a spare one.
    pub(crate) async fn prepare_next(&self, rt: &R, spare: u64) -> Result<()> {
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
    pub(crate) fn wanted(&self) -> Want {
        let state = self.state.borrow();
        // Allow an extra file when space for control frames runs out; otherwise the journal could
        // never be drained.
        let starved = state.prepared.is_empty()
            && state.file_len - state.position < self.config.control_reserve_bytes() / 2;
        if state.prepared.len() >= PREPARED_TARGET {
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
