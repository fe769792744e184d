//! Verifies segments and reports corruption. [`crate::damage`] describes the consequences.

use crate::{
    error::{LogError, Result},
    log::Log,
    spill,
};
use millpond_runtime::{GroupId, Index};
use std::collections::BTreeMap;

/// Bytes of spilled entries that are verified at once.
const VERIFY_BYTES: usize = 1 << 20;

impl Log {
    /// Verifies every block of a group's segments, including trimmed ones that a flush may still
    /// need, and its spilled entries. [`Log::all_damage`] reflects the result.
    ///
    /// # Errors
    ///
    /// If a block is unreadable or corrupt.
    pub async fn verify(&self, group: GroupId) -> Result<()> {
        self.verify_paced(group, &async |_| ()).await
    }

    /// Like [`Log::verify`], but awaits `pace` with the bytes of each read.
    pub async fn verify_paced(&self, group: GroupId, pace: &impl AsyncFn(u64)) -> Result<()> {
        let verified = async {
            if let Some(segments) = self.log_dir.store.get(group)? {
                segments.verify(pace).await?;
            }
            self.verify_spilled(group, pace).await
        };
        let result = verified.await;
        match &result {
            Ok(()) => self.log_dir.store.damage.clear_finding(group),
            Err(error) if error.is_damage() => self.log_dir.add_finding(group, error),
            Err(_) => {}
        }
        result
    }

    async fn verify_spilled(&self, group: GroupId, pace: &impl AsyncFn(u64)) -> Result<()> {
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
            pace(loaded.into_iter().map(|entry| entry.payload.len() as u64).sum()).await;
        }
    }

    /// Records damage that [`Log::verify`] found in a replica's segments.
    pub fn note_damage(&self, group: GroupId, error: &LogError) {
        if self.is_replica(group) {
            self.log_dir.store.damage.mark_damaged(group, error);
        }
    }

    /// Records that the damage which [`Log::verify`] found in a replica is in the group's only
    /// copy. It stays in service, and reads of the damaged blocks fail as in an unreplicated group.
    pub fn note_only_copy(&self, group: GroupId) {
        self.log_dir.store.damage.mark_only_copy(group);
    }

    /// Whether [`Log::note_only_copy`] was called since the group last passed a verification.
    #[must_use]
    pub fn is_only_copy(&self, group: GroupId) -> bool {
        self.log_dir.store.damage.is_only_copy(group)
    }

    /// Returns all groups with corrupt data, in service or not, each with a description.
    #[must_use]
    pub fn all_damage(&self) -> BTreeMap<GroupId, String> {
        self.log_dir.store.damage.all()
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
