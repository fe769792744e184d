//! Tracks confirmed and suspected segment corruption.
//!
//! A *finding* is corruption in a group that stays in service: only reads of the damaged block
//! fail. It lasts until a verification of the group passes. A group without another copy never gets
//! further than that, unless recovery or a flush needs the block, which stops its log directory.
//!
//! A replica that can be rebuilt is marked as *damaged*. Its segments are no longer read, flushed
//! to or compacted, and the journal keeps the unflushed entries. A higher layer eventually drops
//! the group and rebuilds it from the other replicas.
//!
//! A spilled entry that a flush cannot read twice in a row damages a replica too. An unreplicated
//! group with such an entry stays readable around it, but is not flushed and refuses appends until
//! a trim removes the entry ([`crate::group::Group::flush_blocker`]).

use crate::error::{LogError, Result};
use millpond_runtime::GroupId;
use std::{
    cell::{Cell, RefCell},
    collections::{BTreeMap, BTreeSet},
};

/// Corruption in a group that stays in service.
struct Finding {
    what: String,
    /// Whether the group is a replica that no other one could stand in for.
    is_only_copy: bool,
}

/// Groups with confirmed or suspected segment corruption.
#[derive(Default)]
pub(crate) struct DamageTracker {
    known: RefCell<BTreeMap<GroupId, String>>,
    /// Damaged groups not yet returned by `take_unreported`.
    unreported: RefCell<BTreeSet<GroupId>>,
    suspects: RefCell<BTreeSet<GroupId>>,
    findings: RefCell<BTreeMap<GroupId, Finding>>,
    /// Times that corruption was found in a group that had none.
    found: Cell<u64>,
}

impl DamageTracker {
    /// Records that a group's segments are damaged.
    pub(crate) fn mark_damaged(&self, group: GroupId, error: &LogError) {
        tracing::error!(group = group.0, %error, "a replica's segments are damaged");
        self.suspects.borrow_mut().remove(&group);
        let is_new =
            self.findings.borrow_mut().remove(&group).is_none() && self.of(group).is_none();
        self.found.update(|found| found + u64::from(is_new));
        self.known.borrow_mut().entry(group).or_insert_with(|| error.to_string());
        self.unreported.borrow_mut().insert(group);
    }

    /// Records and logs a finding, unless the group has one or is damaged.
    pub(crate) fn add_finding(&self, group: GroupId, error: &LogError) {
        let mut findings = self.findings.borrow_mut();
        if self.of(group).is_none() && !findings.contains_key(&group) {
            tracing::error!(group = group.0, %error, "a partition has damaged data");
            findings.insert(group, Finding { what: error.to_string(), is_only_copy: false });
            self.found.update(|found| found + 1);
        }
    }

    /// Removes the finding of a group that has passed a verification.
    pub(crate) fn clear_finding(&self, group: GroupId) {
        if self.findings.borrow_mut().remove(&group).is_some() {
            tracing::info!(group = group.0, "a partition's data is intact again");
        }
    }

    /// Records that a replica with a finding is the only copy of its group.
    pub(crate) fn mark_only_copy(&self, group: GroupId) {
        self.findings.borrow_mut().entry(group).and_modify(|it| it.is_only_copy = true);
    }

    /// Whether [`Self::mark_only_copy`] was called for the group's finding.
    pub(crate) fn is_only_copy(&self, group: GroupId) -> bool {
        self.findings.borrow().get(&group).is_some_and(|finding| finding.is_only_copy)
    }

    /// Returns the groups that have a finding or are damaged, each with a description.
    pub(crate) fn all(&self) -> BTreeMap<GroupId, String> {
        let mut all = self.known.borrow().clone();
        all.extend(self.findings.borrow().iter().map(|(group, it)| (*group, it.what.clone())));
        all
    }

    /// Returns how often corruption was found in a group that had none.
    pub(crate) fn found(&self) -> u64 {
        self.found.get()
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
        self.findings.borrow_mut().remove(&group);
        self.unreported.borrow_mut().remove(&group);
        self.suspects.borrow_mut().remove(&group);
    }
}

/// Whether the error means that segment data is permanently unreadable. Not valid for segments that
/// may have been changed or deleted concurrently.
pub(crate) fn is_permanent(error: &LogError) -> bool {
    error.is_damage() || matches!(error, LogError::Io(error) if error.is_not_found())
}
