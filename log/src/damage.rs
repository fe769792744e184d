//! Tracks confirmed and suspected segment corruption.
//!
//! Corruption in an unreplicated group stops its log directory, because no other copy exists.
//! Corruption in a replica does not. Once it is confirmed, the replica's segments are no longer
//! read, flushed to or compacted, and the journal keeps the unflushed entries. A higher layer
//! eventually drops the group and rebuilds it from the other replicas.

use crate::{
    error::{LogError, Result},
    log::Log,
};
use millpond_runtime::{GroupId, Rt};
use std::{
    cell::RefCell,
    collections::{BTreeMap, BTreeSet},
};

/// Groups with confirmed or suspected segment corruption.
#[derive(Default)]
pub(crate) struct DamageTracker {
    known: RefCell<BTreeMap<GroupId, String>>,
    /// Damaged groups not yet returned by `take_damaged`.
    unreported: RefCell<BTreeSet<GroupId>>,
    suspects: RefCell<BTreeSet<GroupId>>,
}

impl DamageTracker {
    /// Records that a group's segments are damaged.
    pub(crate) fn mark_damaged(&self, group: GroupId, error: &LogError) {
        tracing::error!(group = group.0, %error, "a replica's segments are damaged");
        self.suspects.borrow_mut().remove(&group);
        self.known.borrow_mut().entry(group).or_insert_with(|| error.to_string());
        self.unreported.borrow_mut().insert(group);
    }

    /// Returns the description of a group's damage, if any.
    pub(crate) fn of(&self, group: GroupId) -> Option<String> {
        let known = self.known.borrow();
        if known.is_empty() { None } else { known.get(&group).cloned() }
    }

    /// Fails if the group is known to be damaged.
    pub(crate) fn ensure_intact(&self, group: GroupId) -> Result<()> {
        self.of(group).map_or(Ok(()), |what| Err(LogError::Damaged { group, what }))
    }

    /// Returns the number of damaged groups.
    pub(crate) fn len(&self) -> usize {
        self.known.borrow().len()
    }

    /// Records a read error that may indicate corruption.
    pub(crate) fn suspect(&self, group: GroupId) {
        if !self.known.borrow().contains_key(&group) {
            self.suspects.borrow_mut().insert(group);
        }
    }

    /// Removes the state of a dropped group.
    pub(crate) fn forget(&self, group: GroupId) {
        self.known.borrow_mut().remove(&group);
        self.unreported.borrow_mut().remove(&group);
        self.suspects.borrow_mut().remove(&group);
    }
}

/// Whether the error means that segment data is permanently unreadable. Not valid for segments that
/// may have been changed or deleted concurrently.
pub(crate) fn is_permanent(error: &LogError) -> bool {
    error.is_damage() || matches!(error, LogError::Io(error) if error.is_not_found())
}

impl<R: Rt> Log<R> {
    /// Returns the known damage to a group's segments. Segments of a damaged group are no longer
    /// read.
    #[must_use]
    pub fn damaged(&self, group: GroupId) -> Option<String> {
        self.log_dir.store.damage.of(group)
    }

    /// Returns the replicas found damaged since the last call, each with a description.
    #[must_use]
    pub fn take_damaged(&self) -> Vec<(GroupId, String)> {
        let damage = &self.log_dir.store.damage;
        let news = std::mem::take(&mut *damage.unreported.borrow_mut());
        news.into_iter().filter_map(|group| Some((group, damage.of(group)?))).collect()
    }

    /// Returns the replicas with suspected corruption since the last call. Confirm with
    /// [`Log::verify`].
    #[must_use]
    pub fn take_suspects(&self) -> Vec<GroupId> {
        std::mem::take(&mut *self.log_dir.store.damage.suspects.borrow_mut()).into_iter().collect()
    }

    /// Records damage that [`Log::verify`] found in a replica's segments.
    pub fn note_damage(&self, group: GroupId, error: &LogError) {
        if self.is_replica(group) {
            self.log_dir.store.damage.mark_damaged(group, error);
        }
    }

    /// Passes a read result through, marking a replica as suspect if the error indicates
    /// corruption.
    pub(crate) fn record_read_error<T>(&self, group: GroupId, read: Result<T>) -> Result<T> {
        read.map_err(|error| {
            if !error.is_damage() || !self.is_replica(group) {
                return error;
            }
            self.log_dir.store.damage.suspect(group);
            match error {
                LogError::Damaged { .. } => error,
                error => LogError::Damaged { group, what: error.to_string() },
            }
        })
    }
}
