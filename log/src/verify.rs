//! Verifies segments and reports damaged replicas. [`crate::damage`] describes the consequences.

use crate::{
    error::{LogError, Result},
    log::Log,
};
use millpond_runtime::{GroupId, Rt};

impl<R: Rt> Log<R> {
    /// Verifies every block of a group's segments, including trimmed ones that a flush may still
    /// need.
    ///
    /// # Errors
    ///
    /// If a block is unreadable or corrupt.
    pub async fn verify(&self, group: GroupId) -> Result<()> {
        match self.log_dir.store.get(group)? {
            Some(segments) => segments.verify().await,
            None => Ok(()),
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
