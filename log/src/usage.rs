//! Memory accounting of tails, for one group or for all groups of a log directory. No I/O.

use crate::{group::Group, tail::ENTRY_OVERHEAD_BYTES};

/// Bytes of tail entries, by state. See [`crate::tail`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    /// Memory of cached entries.
    pub cached: usize,
    /// Memory of resident entries that only a flush can free.
    pub pinned: usize,
    /// Memory of resident entries of deferred groups, which can be spilled once they are committed.
    pub spillable: usize,
    /// Memory that spilled entries still use.
    pub spilled_overhead: usize,
    /// Payloads of spilled entries, which use no memory.
    pub spilled: usize,
}

impl Usage {
    /// Returns the usage of one group. `entry_bytes_min` is that of [`Group::is_deferred`].
    pub(crate) fn of(group: &Group, entry_bytes_min: usize) -> Self {
        let tail = &group.tail;
        let (spilled_overhead, spilled) =
            (tail.spilled() * ENTRY_OVERHEAD_BYTES, tail.spilled_bytes());
        let resident = tail.unflushed_bytes() - spilled_overhead - spilled;
        let spillable = if group.is_deferred(entry_bytes_min) { resident } else { 0 };
        Self {
            cached: tail.cached_bytes(),
            pinned: resident - spillable,
            spillable,
            spilled_overhead,
            spilled,
        }
    }

    /// Returns the memory of unflushed entries.
    #[must_use]
    pub fn unflushed_memory(&self) -> usize {
        self.pinned + self.spillable + self.spilled_overhead
    }

    /// Updates a total for a group whose usage has changed from `before` to `after`.
    pub(crate) fn replace(&mut self, before: Self, after: Self) {
        self.cached = self.cached - before.cached + after.cached;
        self.pinned = self.pinned - before.pinned + after.pinned;
        self.spillable = self.spillable - before.spillable + after.spillable;
        self.spilled_overhead =
            self.spilled_overhead - before.spilled_overhead + after.spilled_overhead;
        self.spilled = self.spilled - before.spilled + after.spilled;
    }
}
