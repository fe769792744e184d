//! Per-user limits on groups, members and memory, so that one user cannot starve the others.
//!
//! There is no limit until half of a resource is in use. Beyond that, a user with a quarter or more
//! of it gets no more, whether for new or for existing groups. Requests that add nothing, such as
//! heartbeats and commits that overwrite an offset, keep working.
//!
//! A group belongs to the first user that used it since the coordinator started. Groups without a
//! known user count together as one user. Without authentication there are no per-user limits.

use crate::{
    Coordinator, Full, GROUPS_MAX, MEMBERS_MAX,
    classic::Refused,
    offsets::{GROUP_BYTES, offset_bytes},
};
use std::{cell::RefCell, collections::BTreeMap};

/// Minimum number of owners at which those of removed groups are pruned.
const PRUNE_AT_MIN: usize = 64;
/// A resource is recounted when its total has changed by one in this many of its limit.
const RECOUNT_PART: usize = 128;
/// Maximum age of a count, in ms.
const RECOUNT_MS: u64 = 10_000;
/// The user that groups without a known owner are charged to. Real user names are never empty.
const UNKNOWN_USER: &str = "";

/// A limited resource of the coordinator.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Resource {
    /// Groups with members.
    Groups,
    Members,
    Bytes,
}

/// The use of one resource when it was last counted.
#[derive(Debug, Default)]
struct Count {
    total: usize,
    by_user: BTreeMap<String, usize>,
}

/// Per-user accounting of groups.
#[derive(Debug, Default)]
pub(crate) struct Shares {
    /// The user of each group. Empty only if no authenticated user has sent a request.
    owners: BTreeMap<String, String>,
    /// Size of `owners` at which it is next pruned.
    prune_at: usize,
    /// A cache, because counting visits every group.
    counts: RefCell<BTreeMap<Resource, Count>>,
    /// Time at which `counts` is next cleared, in monotonic ms.
    recount_ms: u64,
}

impl Shares {
    /// Drops old counts: use can shift between users while the total stays the same.
    pub(crate) fn expire(&mut self, now_ms: u64) {
        if now_ms >= self.recount_ms {
            self.recount_ms = now_ms.saturating_add(RECOUNT_MS);
            self.counts.get_mut().clear();
        }
    }
}

impl Coordinator {
    /// Makes `user` the owner of `group` unless it has one. Fails if the group is new and the user
    /// is over a limit.
    pub fn check_share(&mut self, user: &str, group: &str) -> Result<(), Refused> {
        if !self.knows_group(group) {
            self.check_user_share(user, Resource::Groups)?;
            self.check_user_share(user, Resource::Bytes)?;
        } else if self.shares.owners.contains_key(group) {
            return Ok(());
        }
        if self.shares.owners.len() >= self.shares.prune_at {
            let mut owners = std::mem::take(&mut self.shares.owners);
            owners.retain(|group, _| self.knows_group(group));
            self.shares.prune_at = PRUNE_AT_MIN.max(2 * owners.len());
            self.shares.owners = owners;
        }
        self.shares.owners.insert(group.to_owned(), user.to_owned());
        Ok(())
    }

    /// Checks that the owner of `group` may take more of `resource`.
    pub(crate) fn check_owner_share(&self, group: &str, resource: Resource) -> Result<(), Full> {
        let owner = self.shares.owners.get(group).map_or(UNKNOWN_USER, String::as_str);
        self.check_user_share(owner, resource)
    }

    fn check_user_share(&self, user: &str, resource: Resource) -> Result<(), Full> {
        if self.shares.owners.is_empty() {
            return Ok(());
        }
        let (what, total, max) = match (resource, self.bytes_max) {
            (Resource::Groups, _) => ("groups of one user", self.groups_with_members(), GROUPS_MAX),
            (Resource::Members, _) => ("members of one user", self.members(), MEMBERS_MAX),
            (Resource::Bytes, Some(max)) => ("bytes for the groups of one user", self.bytes(), max),
            (Resource::Bytes, None) => return Ok(()),
        };
        if total <= max / 2 {
            return Ok(());
        }
        let mut counts = self.shares.counts.borrow_mut();
        let count = counts.entry(resource).or_default();
        if count.total.abs_diff(total) > max / RECOUNT_PART {
            *count = self.count(resource, total);
        }
        match count.by_user.get(user) {
            Some(used) if *used >= max / 4 => Err(Full { what, max: max / 4 }),
            _ => Ok(()),
        }
    }

    fn count(&self, resource: Resource, total: usize) -> Count {
        let mut by_user = BTreeMap::<String, usize>::new();
        for (group, user) in &self.shares.owners {
            *by_user.entry(user.clone()).or_default() += match resource {
                Resource::Groups => usize::from(self.members_of(group) > 0),
                Resource::Members => self.members_of(group),
                Resource::Bytes => self.bytes_of(group),
            };
        }
        let unowned = total.saturating_sub(by_user.values().sum());
        by_user.insert(UNKNOWN_USER.to_owned(), unowned);
        Count { total, by_user }
    }

    /// Returns the estimated memory use of a group, in bytes.
    fn bytes_of(&self, group: &str) -> usize {
        let offsets = self.offsets.get(group).map_or(0, |all| {
            all.values().map(|value| offset_bytes(value)).sum::<usize>() + GROUP_BYTES
        });
        let pending = self.pending.get(group).into_iter().flat_map(BTreeMap::values);
        let pending: usize = pending.map(|pending| offset_bytes(&pending.value)).sum();
        let classic = self.classic.get(group).map_or(0, |group| group.bytes);
        let consumer = self.consumer.get(group).map_or(0, |group| group.bytes);
        offsets + pending + classic + consumer
    }
}
