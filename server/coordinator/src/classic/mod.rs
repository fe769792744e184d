//! Kafka's classic group protocol (since 0.9), in which the clients compute the assignment.
//!
//! A *generation* starts when all members have joined (JoinGroup). The leader then sends the
//! assignment (SyncGroup), which the coordinator forwards as opaque bytes. Kafka Connect and others
//! assign resources other than partitions in the same way. The rules follow Kafka's
//! `GroupCoordinator`, including static membership (KIP-345) and required member ids (KIP-394).
//! Cooperative rebalancing is handled by the clients.
//!
//! A generation is persisted before any member receives its assignment, so members survive a
//! coordinator failover without rejoining.
//!
//! JoinGroup waits for the other members, and SyncGroup for the leader. Responses arrive through a
//! channel. While awaiting one, the node calls [`Coordinator::tick`] at the time given by
//! [`Coordinator::due_ms`].

mod group;
mod member;
mod requests;
mod stored;
#[cfg(test)]
mod tests;

pub use group::INITIAL_DELAY_MS;
pub use requests::{
    Described, DescribedMember, Join, Joined, JoinedMember, LeavingMember, MemberRef, Protocol,
    Refused, Sync, Synced,
};

pub(crate) use group::{Group, unknown};

use crate::{
    Coordinator, Expired, NAME_BYTES_MAX, SESSION_MS_MAX, SESSION_MS_MIN,
    records::{self, classic::StoredGroup},
};
use bytes::Bytes;
use millpond_metadata::keyed::Record;
use prost::Message;
use tokio::sync::oneshot::Receiver;

/// Maximum number of protocols that a member may list.
pub const PROTOCOLS_MAX: usize = 100;
/// Longest record of a group, in bytes: it must fit into one batch.
pub const GROUP_RECORD_BYTES_MAX: usize = 768 * 1024;
/// Minimum and maximum rebalance timeout, in ms.
const REBALANCE_MS: (u32, u32) = (1, SESSION_MS_MAX);

/// A JoinGroup or SyncGroup request in progress.
///
/// The caller must append `records` as one batch before any other coordinator call, and sync and
/// apply them before awaiting the response.
#[must_use = "a generation takes effect only when its records are synced and applied"]
#[derive(Debug)]
pub struct PendingResponse<T> {
    /// Records to append; at most one.
    pub records: Vec<Record>,
    /// Receives the response. Closed without one if the coordinator is dropped.
    pub response: Receiver<Result<T, Refused>>,
}

impl Coordinator {
    /// Handles JoinGroup. A new member gets `new_id`, which must never have been used.
    pub fn join(
        &mut self,
        now_ms: u64,
        mut join: Join,
        new_id: String,
    ) -> Result<PendingResponse<Joined>, Refused> {
        check_group(&join.group)?;
        if !(SESSION_MS_MIN..=SESSION_MS_MAX).contains(&join.session_timeout_ms) {
            return Err(Refused::SessionTimeout { requested: join.session_timeout_ms });
        }
        at_most("the member id", join.member.len(), NAME_BYTES_MAX)?;
        at_most(
            "the group instance id",
            join.instance.as_ref().map_or(0, String::len),
            NAME_BYTES_MAX,
        )?;
        at_most("the client id", join.client_id.len(), NAME_BYTES_MAX)?;
        at_most("the protocol type", join.protocol_type.len(), NAME_BYTES_MAX)?;
        if join.protocols.len() > PROTOCOLS_MAX {
            return Err(Refused::Full { what: "protocols per member", max: PROTOCOLS_MAX });
        }
        join.protocols
            .iter()
            .try_for_each(|p| at_most("a protocol name", p.name.len(), NAME_BYTES_MAX))?;
        if self.consumer.contains_key(&join.group) {
            // The group uses a protocol with server-side assignment.
            return Err(Refused::Inconsistent { protocol_type: String::new() });
        }
        let known = self.classic.get(&join.group);
        if known.is_none() && !join.member.is_empty() {
            return Err(unknown(&join.member));
        }
        if join.member.is_empty() {
            self.check_capacity(&join.group)?;
        }
        if known.is_none_or(|group| group.grows_by_join(&join)) {
            self.check_memory(&join.group)?;
        }
        let (min, max) = REBALANCE_MS;
        join.rebalance_timeout_ms = join.rebalance_timeout_ms.clamp(min, max);
        let pending =
            self.classic.entry(join.group.clone()).or_default().join(now_ms, &join, new_id);
        self.remove_if_dead(&join.group);
        Ok(PendingResponse {
            records: self.record_generation(&join.group, pending.write),
            response: pending.response,
        })
    }

    /// Handles SyncGroup. The leader's request carries the assignment.
    pub fn sync(&mut self, now_ms: u64, sync: &Sync) -> Result<PendingResponse<Synced>, Refused> {
        if self.classic_group(&sync.identity)?.grows_by_sync(sync) {
            self.check_memory(&sync.identity.group)?;
        }
        let group = self.classic_group(&sync.identity)?;
        let pending = group.sync(now_ms, sync);
        if pending.write.as_ref().is_some_and(|group| group.encoded_len() > GROUP_RECORD_BYTES_MAX)
        {
            group.on_write_failed(now_ms);
            return Err(Refused::TooLong {
                what: "the group assignment",
                max: GROUP_RECORD_BYTES_MAX,
            });
        }
        Ok(PendingResponse {
            records: self.record_generation(&sync.identity.group, pending.write),
            response: pending.response,
        })
    }

    /// Handles a heartbeat from a member of a classic group.
    pub fn heartbeat_classic(&mut self, now_ms: u64, identity: &MemberRef) -> Result<(), Refused> {
        self.classic_group(identity)?.heartbeat(now_ms, identity)
    }

    /// Handles LeaveGroup and returns one result per member.
    pub fn leave_classic(
        &mut self,
        now_ms: u64,
        group: &str,
        leaving: &[LeavingMember],
    ) -> Result<Vec<Result<(), Refused>>, Refused> {
        check_group(group)?;
        if let Some(left) = self.remove_consumers(group, leaving) {
            return Ok(left);
        }
        let Some(here) = self.classic.get_mut(group) else {
            return Ok(leaving.iter().map(|one| Err(unknown(&one.member))).collect());
        };
        let left = leaving.iter().map(|one| here.leave(now_ms, one)).collect();
        self.remove_if_dead(group);
        Ok(left)
    }

    /// Starts a new rebalance because the group's record could not be written.
    pub fn on_write_failed(&mut self, now_ms: u64, group: &str) {
        if let Some(group) = self.classic.get_mut(group) {
            group.on_write_failed(now_ms);
        }
    }

    /// Processes the timeouts of one group, if it exists, and returns the expired members.
    pub fn tick(&mut self, now_ms: u64, group: &str) -> Vec<Expired> {
        let gone = self.classic.get_mut(group).map(|here| here.tick(now_ms)).unwrap_or_default();
        self.remove_if_dead(group);
        gone.into_iter().map(|member| Expired { group: group.to_owned(), member }).collect()
    }

    /// Returns when [`Coordinator::tick`] must next run for the group's pending requests, if at
    /// all.
    #[must_use]
    pub fn due_ms(&self, group: &str) -> Option<u64> {
        self.classic.get(group).and_then(Group::due_ms)
    }

    /// Describes a classic group; `None` if it has no members.
    #[must_use]
    pub fn described(&self, group: &str) -> Option<Described> {
        self.classic.get(group).map(Group::described)
    }

    /// Queues groups that have lost persisted members for [`Coordinator::write_changed`].
    ///
    /// Call this periodically rather than per departure, because each record contains the whole
    /// group.
    pub fn note_departures(&mut self) {
        let departed = self
            .classic
            .iter_mut()
            .filter_map(|(name, group)| group.take_departed().then(|| name.clone()));
        self.classic_changed.extend(departed);
    }

    /// Returns one batch of records for the changed groups, in name order, and the number of groups
    /// covered.
    pub(crate) fn classic_to_write(&self) -> (usize, Vec<Record>) {
        let (mut count, mut records, mut bytes) = (0, Vec::new(), 0);
        for name in &self.classic_changed {
            // If the group is new and not yet persisted, the record of its predecessor with the
            // same name gets a tombstone.
            let remaining = self
                .classic
                .get(name)
                .filter(|group| group.is_written())
                .and_then(Group::remaining);
            if remaining.as_ref().is_some_and(|group| group.encoded_len() > GROUP_RECORD_BYTES_MAX)
            {
                // Member metadata has outgrown the record limit. Skip the group: its next
                // generation is written or rejected as a whole.
                count += 1;
                continue;
            }
            let record = records::write_group(name, remaining.as_ref());
            bytes += record.key.len() + record.value.as_ref().map_or(0, Bytes::len);
            if !records.is_empty() && bytes > GROUP_RECORD_BYTES_MAX {
                break;
            }
            records.push(record);
            count += 1;
        }
        (count, records)
    }

    /// Applies a classic group record.
    pub(crate) fn apply_group(&mut self, name: String, stored: Option<StoredGroup>) {
        if self.is_loaded {
            // This coordinator wrote the record, so the in-memory group is at least as new.
            if let (Some(group), Some(stored)) = (self.classic.get_mut(&name), stored) {
                group.on_written(stored);
            }
            return;
        }
        match stored {
            Some(stored) => self.classic.insert(name, Group::restore(stored)),
            None => self.classic.remove(&name),
        };
    }

    pub(crate) fn expire_classic(&mut self, now_ms: u64) -> Vec<Expired> {
        let names: Vec<String> = self.classic.keys().cloned().collect();
        names.iter().flat_map(|name| self.tick(now_ms, name)).collect()
    }

    fn classic_group(&mut self, identity: &MemberRef) -> Result<&mut Group, Refused> {
        check_group(&identity.group)?;
        self.classic.get_mut(&identity.group).ok_or_else(|| unknown(&identity.member))
    }

    /// Builds the record of a generation, which supersedes any queued write for the group.
    fn record_generation(&mut self, group: &str, write: Option<StoredGroup>) -> Vec<Record> {
        let Some(stored) = write else { return Vec::new() };
        self.classic_changed.remove(group);
        vec![records::write_group(group, Some(&stored))]
    }

    fn remove_if_dead(&mut self, group: &str) {
        if !self.classic.get(group).is_some_and(Group::is_dead) {
            return;
        }
        let Some(gone) = self.classic.remove(group) else { return };
        if gone.is_written() {
            self.classic_changed.insert(group.to_owned());
        }
        if gone.generation() > 0 {
            self.note_emptied(group);
        }
    }
}

pub(crate) fn check_group(name: &str) -> Result<(), Refused> {
    if name.is_empty() || name.len() > NAME_BYTES_MAX { Err(Refused::GroupName) } else { Ok(()) }
}

fn at_most(what: &'static str, len: usize, max: usize) -> Result<(), Refused> {
    if len > max { Err(Refused::TooLong { what, max }) } else { Ok(()) }
}
