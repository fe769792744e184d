//! Verifies segments and reports damaged replicas. [`crate::damage`] describes the consequences.

use crate::{
    error::{LogError, Result},
    log::Log,
    spill,
};
use millpond_runtime::{GroupId, Index, Rt};

/// Bytes of spilled entries that are verified at once.
const VERIFY_BYTES: usize = 1 << 20;

impl<R: Rt> Log<R> {
    /// Verifies every block of a group's segments, including trimmed ones that a flush may still
    /// need, and its spilled entries.
    ///
    /// # Errors
    ///
    /// If a block is unreadable or corrupt.
    pub async fn verify(&self, group: GroupId) -> Result<()> {
        if let Some(segments) = self.log_dir.store.get(group)? {
            segments.verify().await?;
        }
        let Some(end) = self.first_in_memory(group) else { return Ok(()) };
        let mut from = Index(0);
        loop {
            let first =
                self.log_dir.groups.borrow().get(group).and_then(|g| g.tail.first_unflushed());
            from = from.max(first.unwrap_or(end));
            let spilled = self.spilled_entries(group, from, VERIFY_BYTES);
            if spilled.is_empty() || from >= end {
                return Ok(());
            }
            let loaded = spill::load(&self.log_dir, group, &spilled).await?;
            from = loaded.last().map_or(from, |last| last.index.next());
        }
    }

    /// Records damage that [`Log::verify`] found in a replica's segments.
    pub fn note_damage(&self, group: GroupId, error: &LogError) {
        if self.is_replica(group) {
            self.log_dir.store.damage.mark_damaged(group, error);
        }
    }

    /// Returns the known damage to a group's segments. Segments of a damaged group are no longer
    /// read.
    #[must_use]
    pub fn damaged(&self, group: GroupId) -> Option<String> {
        self.log_dir.store.damage.of(group)
    }

    /// Returns the replicas found damaged since the last call, each with a description.
    #[must_use]
    pub fn take_damaged(&self) -> Vec<(GroupId, String)> {
        self.log_dir.store.damage.take_unreported()
    }

    /// Returns the replicas with suspected corruption since the last call. Confirm with
    /// [`Log::verify`].
    #[must_use]
    pub fn take_suspects(&self) -> Vec<GroupId> {
        self.log_dir.store.damage.take_suspects()
    }
}
