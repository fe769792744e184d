//! Pins: offsets from which retention and compaction leave a log alone, for a backup to read it.
//!
//! Pins are kept in memory. While pinning is on, a group without a pin is pinned as a whole. Pins
//! yield while disk space is short, so that a backup that has stalled never stops writes.

use millpond_runtime::{GroupId, Offset};
use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    ops::Range,
};

/// Interval between checks of a group that a pin holds back, in milliseconds.
pub(crate) const POLL_MS: i64 = 1000;

#[derive(Clone, Copy, Default)]
pub(crate) struct Pin {
    offset: Offset,
    /// The compactions that have gone beyond it.
    pub(crate) breaches: u64,
}

/// What the replication between regions needs of a log. Unlike a pin, it never yields.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Restraint {
    /// Compaction ignores the records from this offset on, since a failover may yet void them.
    pub unconfirmed: Option<Offset>,
    /// The tombstones from this offset on do not expire.
    pub unreceived: Option<Offset>,
    /// The records at these offsets replace no earlier ones.
    pub hidden: Vec<Range<u64>>,
}

/// The pins of a log directory.
#[derive(Default)]
pub(crate) struct Pins {
    is_on: Cell<bool>,
    is_disk_short: Cell<bool>,
    pins: RefCell<BTreeMap<GroupId, Pin>>,
    restraints: RefCell<BTreeMap<GroupId, Restraint>>,
}

impl Pins {
    pub(crate) fn set_disk_short(&self, is_short: bool) {
        self.is_disk_short.set(is_short);
    }

    /// Returns the offset from which no record may be removed now.
    pub(crate) fn limit(&self, group: GroupId) -> Offset {
        if self.is_on.get() && !self.is_disk_short.get() {
            return self.get(group).offset;
        }
        Offset(u64::MAX)
    }

    /// Returns the offset from which compaction may neither remove records, nor rely on them.
    pub(crate) fn compaction_limit(&self, group: GroupId) -> Offset {
        let unconfirmed = self.restraints.borrow().get(&group).and_then(|it| it.unconfirmed);
        self.limit(group).min(unconfirmed.unwrap_or(Offset(u64::MAX)))
    }

    pub(crate) fn restraint(&self, group: GroupId) -> Restraint {
        self.restraints.borrow().get(&group).cloned().unwrap_or_default()
    }

    pub(crate) fn restrain(&self, group: GroupId, restraint: Restraint) {
        let mut all = self.restraints.borrow_mut();
        if restraint == Restraint::default() {
            all.remove(&group)
        } else {
            all.insert(group, restraint)
        };
    }

    /// Notes that a compaction of the records before `end` begins.
    pub(crate) fn note_compaction(&self, group: GroupId, end: Offset) {
        if self.is_on.get() && end > self.get(group).offset {
            self.pins.borrow_mut().entry(group).or_default().breaches += 1;
        }
    }

    pub(crate) fn get(&self, group: GroupId) -> Pin {
        self.pins.borrow().get(&group).copied().unwrap_or_default()
    }

    pub(crate) fn set_on(&self, is_on: bool) {
        if self.is_on.replace(is_on) != is_on {
            self.pins.take();
        }
    }

    pub(crate) fn set(&self, group: GroupId, offset: Offset) {
        self.pins.borrow_mut().entry(group).or_default().offset = offset;
    }

    pub(crate) fn retain(&self, keep: impl Fn(GroupId) -> bool) {
        self.pins.borrow_mut().retain(|group, _| keep(*group));
    }
}
