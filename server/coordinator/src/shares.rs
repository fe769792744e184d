//! Per-user limit on group capacity, so that one user cannot starve the others.
//!
//! A group belongs to the first user that used it since the coordinator started. There is no limit
//! until half of the memory or of the maximum group count is in use. Beyond that, a user with a
//! quarter or more of either cannot create groups. Existing groups keep working, because their
//! members must be able to commit.

use crate::{Coordinator, GROUP_BYTES, GROUPS_MAX, classic::Refused, offsets::offset_bytes};
use std::collections::{BTreeMap, BTreeSet};

/// Minimum number of new groups between recounts of per-user usage.
const NEW_GROUPS_MIN: usize = 50;
/// New groups must also make up one in this many of all groups, which amortizes the cost of a
/// recount.
const NEW_GROUPS_PART: usize = 64;
/// Interval between recounts while a user is over the limit, in ms.
const RECOUNT_MS: u64 = 10_000;

/// Per-user accounting of groups.
#[derive(Debug, Default)]
pub(crate) struct Shares {
    /// The user of each group.
    owners: BTreeMap<String, String>,
    /// Users that can create no more groups.
    exceeded: BTreeSet<String>,
    /// Number of new groups since the last recount.
    uncounted: usize,
    /// Time of the next recount while a user is over the limit, in monotonic ms.
    recount_ms: u64,
}

impl Coordinator {
    /// Checks that `user` may use `group`. Fails if that would create the group and the user is
    /// over the limit.
    pub fn check_share(&mut self, user: &str, group: &str) -> Result<(), Refused> {
        if !self.knows_group(group) {
            self.shares.uncounted += 1;
            if self.shares.uncounted
                >= NEW_GROUPS_MIN.max(self.shares.owners.len() / NEW_GROUPS_PART)
            {
                self.count_shares();
            }
            if self.shares.exceeded.contains(user) {
                return Err(Refused::Full { what: "groups of one user", max: GROUPS_MAX / 4 });
            }
        }
        if !self.shares.owners.contains_key(group) {
            self.shares.owners.insert(group.to_owned(), user.to_owned());
        }
        Ok(())
    }

    /// Periodically recounts usage to unblock users that have dropped below the limit.
    pub(crate) fn review_shares(&mut self, now_ms: u64) {
        if !self.shares.exceeded.is_empty() && now_ms >= self.shares.recount_ms {
            self.shares.recount_ms = now_ms + RECOUNT_MS;
            self.count_shares();
        }
    }

    /// Finds out which users can create no more groups.
    fn count_shares(&mut self) {
        let mut shares = std::mem::take(&mut self.shares);
        shares.uncounted = 0;
        shares.exceeded.clear();
        shares.owners.retain(|group, _| self.knows_group(group));
        let bytes_max = self.bytes_max.unwrap_or(usize::MAX);
        if self.bytes() > bytes_max / 2 || self.groups_with_members() > GROUPS_MAX / 2 {
            let mut used = BTreeMap::<&str, (usize, usize)>::new();
            for (group, user) in &shares.owners {
                let (groups, bytes) = used.entry(user).or_default();
                *groups += usize::from(self.has_members(group));
                *bytes += self.bytes_of(group);
            }
            let exceeded = used.into_iter().filter(|(_, (groups, bytes))| {
                *groups >= GROUPS_MAX / 4 || *bytes >= bytes_max / 4
            });
            shares.exceeded = exceeded.map(|(user, _)| user.to_owned()).collect();
        }
        self.shares = shares;
    }

    /// Returns the estimated memory use of a group, in bytes.
    fn bytes_of(&self, group: &str) -> usize {
        let offsets = self.offsets.get(group).map_or(0, |all| {
            all.values().map(|value| offset_bytes(value)).sum::<usize>() + GROUP_BYTES
        });
        let classic = self.classic.get(group).map_or(0, |group| group.bytes);
        let consumer = self.consumer.get(group).map_or(0, |group| group.bytes);
        offsets + classic + consumer + self.groups.get(group).map_or(0, |group| group.bytes)
    }
}
