//! Tracks confirmed and suspected segment corruption.
//!
//! Corruption in an unreplicated group stops its log directory, because no other copy exists.
//! Corruption in a replica does not. Once it is confirmed, the replica's segments are no longer
//! read, flushed to or compacted, and the journal keeps the unflushed entries. A higher layer
//! eventually drops the group and rebuilds it from the other replicas.
//!
//! A spilled entry that a flush cannot read twice in a row damages a replica too. An unreplicated
//! group with such an entry stays readable around it, but is not flushed and refuses appends until
//! a trim removes the entry ([`crate::group::Group::flush_blocker`]).

use crate::error::{LogError, Result};
use millpond_runtime::GroupId;
use std::{
    cell::RefCell,
    collections::{BTreeMap, BTreeSet},
};

/// Groups with confirmed or suspected segment corruption.
#[derive(Default)]
pub(crate) struct DamageTracker {
    known: RefCell<BTreeMap<GroupId, String>>,
    /// Damaged groups not yet returned by `take_unreported`.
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

    /// Returns the groups marked as damaged since the last call, each with a description.
    pub(crate) fn take_unreported(&self) -> Vec<(GroupId, String)> {
        let groups = self.unreported.take();
        groups.into_iter().filter_map(|group| Some((group, self.of(group)?))).collect()
    }

    /// Returns the groups marked as suspect since the last call.
    pub(crate) fn take_suspects(&self) -> Vec<GroupId> {
        self.suspects.take().into_iter().collect()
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
