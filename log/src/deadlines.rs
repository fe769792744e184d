//! Per-group deadlines ordered by time, so that idle groups cost nothing. No I/O.
//!
//! Each group also stores its deadline (see [`crate::group::Group`]), so an append can detect an
//! earlier one without a lookup.

use millpond_runtime::GroupId;
use std::collections::BTreeSet;

/// A deadline that has always passed.
pub const IMMEDIATELY: i64 = 0;
/// No deadline.
pub const NEVER: i64 = i64::MAX;

/// Deadlines of many groups, in milliseconds since 1970.
#[derive(Debug, Default)]
pub struct Deadlines(BTreeSet<(i64, GroupId)>);

impl Deadlines {
    /// Replaces the deadline of a group. `at` is where the group keeps it.
    pub fn set(&mut self, group: GroupId, at: &mut i64, to: i64) {
        if *at != NEVER {
            self.0.remove(&(*at, group));
        }
        if to != NEVER {
            self.0.insert((to, group));
        }
        *at = to;
    }

    /// Brings the deadline of a group forward, if it is later than `to`.
    pub fn no_later(&mut self, group: GroupId, at: &mut i64, to: i64) {
        if to < *at {
            self.set(group, at, to);
        }
    }

    /// Returns the most overdue group.
    #[must_use]
    pub fn due(&self, now_ms: i64) -> Option<GroupId> {
        self.0.first().filter(|(at, _)| *at <= now_ms).map(|(_, group)| *group)
    }

    /// Groups with a deadline.
    #[must_use]
    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// Whether no group has a deadline.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}
