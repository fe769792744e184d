//! Operations on [pins](crate::pins).

use crate::{log::Log, pins::Restraint};
use millpond_runtime::{GroupId, Offset};

impl Log {
    /// Turns pinning on or off. Turning it off forgets all pins.
    pub fn set_pinning(&self, is_on: bool) {
        self.log_dir.pins.set_on(is_on);
    }

    /// Keeps the records of a group from `offset` on, while pinning is on.
    pub fn pin(&self, group: GroupId, offset: Offset) {
        self.log_dir.pins.set(group, offset);
    }

    /// Replaces the restraint on the compaction of a group. It is kept in memory.
    pub fn restrain(&self, group: GroupId, restraint: Restraint) {
        self.log_dir.pins.restrain(group, restraint);
    }

    /// Forgets the pins of the groups that no longer exist.
    pub fn prune_pins(&self) {
        let groups = self.log_dir.groups.borrow();
        self.log_dir.pins.retain(|group| groups.get(group).is_some());
    }

    /// Whether a pin protects any record before `offset`.
    #[must_use]
    pub fn is_pinned_before(&self, group: GroupId, offset: Offset) -> bool {
        self.log_dir.pins.limit(group) < offset
    }

    /// Returns the number of compactions that have gone beyond the group's pin.
    #[must_use]
    pub fn pin_breaches(&self, group: GroupId) -> u64 {
        self.log_dir.pins.get(group).breaches
    }

    /// Returns an offset from which compaction has removed no record.
    #[must_use]
    pub fn compacted_end(&self, group: GroupId) -> Offset {
        let sealed = self.log_dir.store.get(group).ok().flatten().map(|it| it.sealed());
        let last = sealed.iter().flatten().rev().find(|segment| segment.is_clean());
        last.map_or(Offset(0), |segment| segment.next_offset)
    }
}
