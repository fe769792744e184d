//! State machine of one classic group: its generation, members and rebalance phase.
//!
//! ```text
//!            a member joins                    all have joined, or timeout
//!   Empty ------------------> Preparing ----------------------------------------> Completing
//!     ^                        |     ^  ^                                             |
//!     |   no member left       |     |  | a member joins, leaves or times out         | assignment
//!     +------------------------+     |  +---------------------------------------------+ persisted
//!                                    +--------------------- Stable <------------------+
//! ```
//!
//! Two rules keep a partition from having two consumers. A generation starts only when every
//! previous member has rejoined, and thus stopped consuming its revoked partitions, or has been
//! removed. Only members of the current generation can commit offsets.

mod admission;

use self::admission::Admitted;
use super::{
    member::{Member, protocols_bytes, respond},
    requests::{Described, Join, Joined, LeavingMember, MemberRef, Refused, Sync, Synced},
};
use crate::records::classic::{StoredGroup, StoredMember};
use bytes::Bytes;
use millpond_kafka::consumer;
use millpond_wire::messages::MemberInfo;
use std::collections::{BTreeMap, BTreeSet};
use tokio::sync::oneshot::{Receiver, channel};

/// Time that a previously empty group waits for more members before its first generation, in ms.
/// The delay repeats if a member joined during it.
pub const INITIAL_DELAY_MS: u64 = 500;

/// Placeholder deadline of a rebalance restored from the log, replaced at the next tick.
const DEADLINE_UNSET: u64 = u64::MAX;

/// Size of a member's metadata or assignment that is accepted even at a memory limit, in bytes, so
/// that ordinary groups can still rebalance.
const SMALL_BYTES: usize = 256;

/// Protocol type of groups that assign partitions.
const CONSUMER: &str = "consumer";

/// A request in progress: state to persist as one batch before awaiting the response.
#[must_use = "a generation takes effect only once it is persisted"]
pub(super) struct PendingResponse<T> {
    /// The group state to persist.
    pub(super) write: Option<StoredGroup>,
    /// Receives the response. Closed without one if the group is dropped.
    pub(super) response: Receiver<Result<T, Refused>>,
}

/// Rebalance phase of a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Phase {
    /// The group has no members.
    Empty,
    /// Waiting until `until_ms` for all members to join.
    Preparing { until_ms: u64, first: Option<InitialDelay> },
    /// Waiting for the leader's assignment and for it to be persisted.
    Completing { written: bool },
    /// No rebalance is in progress.
    Stable,
}

/// State of the initial rebalance delay of a previously empty group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct InitialDelay {
    /// Time by which the delay can still be extended, in ms.
    pub(super) left_ms: u64,
    /// Whether a member joined during the current delay.
    pub(super) grown: bool,
}

/// State of one classic group.
#[derive(Debug)]
pub(crate) struct Group {
    pub(super) phase: Phase,
    pub(super) generation: i32,
    pub(super) protocol_type: String,
    /// Empty between generations.
    pub(super) protocol: String,
    /// Member id of the leader; empty if the group has no members.
    pub(super) leader: String,
    pub(crate) members: BTreeMap<String, Member>,
    /// Member ids of static members, by group instance id.
    pub(super) instances: BTreeMap<String, String>,
    /// Member ids that were issued but have not joined yet (KIP-394), with their deadlines.
    pub(super) pending_members: BTreeMap<String, u64>,
    /// Deadline for SyncGroup. Members that miss it are removed.
    pub(super) sync_by_ms: Option<u64>,
    /// Whether a record of the group was ever written.
    is_written: bool,
    /// Whether members listed in the group's record have left.
    has_departed: bool,
    /// Estimated memory use, in bytes.
    pub(crate) bytes: usize,
}

impl Default for Group {
    fn default() -> Self {
        Self {
            phase: Phase::Empty,
            generation: 0,
            protocol_type: String::new(),
            protocol: String::new(),
            leader: String::new(),
            members: BTreeMap::new(),
            instances: BTreeMap::new(),
            pending_members: BTreeMap::new(),
            sync_by_ms: None,
            is_written: false,
            has_departed: false,
            bytes: 0,
        }
    }
}

impl Group {
    /// Handles JoinGroup. A new member gets the id `new_id`.
    pub(super) fn join(
        &mut self,
        now_ms: u64,
        join: &Join,
        new_id: String,
    ) -> PendingResponse<Joined> {
        let (sender, receiver) = channel();
        let mut waiting = Some(sender);
        let mut write = None;
        match self.admit(now_ms, join, new_id) {
            Err(refused) => respond(&mut waiting, Err(refused)),
            Ok(Admitted::Now(joined)) => respond(&mut waiting, Ok(joined)),
            Ok(Admitted::OnceWritten(joined)) => {
                write = Some(self.stored(|member| member.assignment.clone()));
                self.set_written();
                respond(&mut waiting, Ok(joined));
            }
            Ok(Admitted::Waits(id)) => {
                let member = self.members.get_mut(&id).expect("the member was admitted");
                // A retry supersedes the member's earlier request.
                respond(&mut member.joining, Err(Refused::Rebalance));
                member.joining = waiting;
                self.complete_if_all_joined(now_ms);
            }
        }
        self.estimate_memory();
        PendingResponse { write, response: receiver }
    }

    /// Handles SyncGroup. The leader's request carries the assignment.
    pub(super) fn sync(&mut self, now_ms: u64, sync: &Sync) -> PendingResponse<Synced> {
        let (sender, receiver) = channel();
        let mut waiting = Some(sender);
        let mut write = None;
        match self.may_sync(now_ms, sync) {
            Err(refused) => respond(&mut waiting, Err(refused)),
            Ok(()) => {
                let member =
                    self.members.get_mut(&sync.identity.member).expect("the member was validated");
                member.has_synced = true;
                respond(&mut member.syncing, Err(Refused::Rebalance));
                if self.phase == Phase::Stable {
                    respond(&mut waiting, Ok(self.synced(&sync.identity.member)));
                } else {
                    member.syncing = waiting;
                }
            }
        }
        if self.phase == (Phase::Completing { written: false })
            && self.members.get(&self.leader).is_some_and(|m| m.has_synced)
        {
            self.phase = Phase::Completing { written: true };
            let assignments: BTreeMap<&str, &Bytes> =
                sync.assignments.iter().map(|(id, part)| (id.as_str(), part)).collect();
            let mut stored = self.stored(|_| Bytes::new());
            for member in &mut stored.members {
                member.assignment = assignments
                    .get(member.id.as_str())
                    .map(|part| (*part).clone())
                    .unwrap_or_default();
            }
            write = Some(stored);
            self.set_written();
        }
        if self.members.values().all(|m| m.has_synced) {
            self.sync_by_ms = None;
        }
        PendingResponse { write, response: receiver }
    }

    /// Returns whether a JoinGroup request adds a member or enlarges its metadata.
    pub(super) fn grows_by_join(&self, join: &Join) -> bool {
        self.members.get(&join.member).is_none_or(|member| {
            protocols_bytes(&join.protocols) > protocols_bytes(&member.protocols).max(SMALL_BYTES)
        })
    }

    /// Returns whether a SyncGroup request enlarges the group's assignment.
    pub(super) fn grows_by_sync(&self, sync: &Sync) -> bool {
        let new: usize = sync.assignments.iter().map(|(_, assignment)| assignment.len()).sum();
        let allowed = self.members.values().map(|m| m.assignment.len().max(SMALL_BYTES));
        new > 0 && new > allowed.sum::<usize>()
    }

    /// Handles a heartbeat.
    pub(super) fn heartbeat(&mut self, now_ms: u64, identity: &MemberRef) -> Result<(), Refused> {
        self.validate_member(identity)?.extend_session(now_ms);
        match self.phase {
            Phase::Preparing { .. } => Err(Refused::Rebalance),
            _ => Ok(()),
        }
    }

    /// Removes a member, at its own or an administrator's request.
    pub(super) fn leave(&mut self, now_ms: u64, leaving: &LeavingMember) -> Result<(), Refused> {
        if self.pending_members.remove(&leaving.member).is_some() {
            self.complete_if_all_joined(now_ms);
            return Ok(());
        }
        let id = match &leaving.instance {
            Some(instance) if leaving.member.is_empty() => self.instances.get(instance).cloned(),
            instance => self.resolve_member_id(&leaving.member, instance.as_deref()).map(Some)?,
        };
        let id = id
            .filter(|id| self.members.contains_key(id))
            .ok_or_else(|| unknown(&leaving.member))?;
        self.remove(now_ms, &id);
        Ok(())
    }

    /// Decides whether a client may commit offsets for this group, as Kafka does. A commit that is
    /// not part of a transaction also extends the member's session.
    pub(crate) fn may_commit(
        &mut self,
        now_ms: u64,
        identity: &MemberRef,
        in_transaction: bool,
    ) -> Result<(), Refused> {
        let phase = self.phase;
        if phase == Phase::Empty && identity.generation < 0 {
            return Ok(());
        }
        let member = self.validate_member(identity)?;
        if in_transaction {
            return Ok(());
        }
        if matches!(phase, Phase::Completing { .. }) {
            return Err(Refused::Rebalance);
        }
        member.extend_session(now_ms);
        Ok(())
    }

    /// Starts a new rebalance because the group's record could not be written.
    pub(super) fn on_write_failed(&mut self, now_ms: u64) {
        // The previous record may list members that have left.
        self.has_departed = true;
        self.prepare(now_ms);
        self.complete_if_all_joined(now_ms);
    }

    /// Completes the rebalance once its record is persisted, and sends the members their
    /// assignments.
    pub(super) fn on_written(&mut self, stored: StoredGroup) {
        if stored.rebalancing
            || self.phase != (Phase::Completing { written: true })
            || stored.generation != self.generation
        {
            // A newer rebalance has started in the meantime.
            return;
        }
        self.phase = Phase::Stable;
        let mut assignments: BTreeMap<String, Bytes> =
            stored.members.into_iter().map(|m| (m.id, m.assignment)).collect();
        let ids: Vec<String> = self.members.keys().cloned().collect();
        for id in ids {
            let member = self.members.get_mut(&id).expect("the ids come from the member map");
            member.assignment = assignments.remove(&id).unwrap_or_default();
            let mut waiting = member.syncing.take();
            if waiting.is_some() {
                respond(&mut waiting, Ok(self.synced(&id)));
            }
        }
        self.estimate_memory();
    }

    /// Marks all members as included in the record that is about to be appended.
    fn set_written(&mut self) {
        self.members.values_mut().for_each(|member| member.is_written = true);
        (self.is_written, self.has_departed) = (true, false);
    }

    /// Returns whether persisted members have left since the last call. If so, [`Group::remaining`]
    /// must be written.
    pub(crate) fn take_departed(&mut self) -> bool {
        std::mem::take(&mut self.has_departed)
    }

    /// Returns a record of the persisted members that remain, or `None` if there are none.
    ///
    /// The record is marked as rebalancing, so that a new coordinator starts the next generation
    /// without waiting for departed members.
    pub(crate) fn remaining(&self) -> Option<StoredGroup> {
        let mut stored = self.stored(|member| member.assignment.clone());
        stored
            .members
            .retain(|member| self.members.get(&member.id).is_some_and(|member| member.is_written));
        stored.rebalancing = true;
        Some(stored).filter(|stored| !stored.members.is_empty())
    }

    /// Restores a group from its record.
    pub(super) fn restore(stored: StoredGroup) -> Self {
        let mut group = Self {
            phase: match stored.members.is_empty() {
                true => Phase::Empty,
                false if stored.rebalancing => {
                    Phase::Preparing { until_ms: DEADLINE_UNSET, first: None }
                }
                false => Phase::Stable,
            },
            generation: stored.generation,
            protocol_type: stored.protocol_type,
            protocol: stored.protocol,
            leader: stored.leader,
            is_written: true,
            ..Self::default()
        };
        for member in stored.members {
            let (id, member) = member.restore();
            if let Some(instance) = member.instance.clone() {
                group.instances.insert(instance, id.clone());
            }
            group.members.insert(id, member);
        }
        if !group.members.contains_key(&group.leader) {
            group.leader = group.members.keys().next().cloned().unwrap_or_default();
        }
        group.estimate_memory();
        group
    }

    /// Processes session, join and sync timeouts. Returns the removed members.
    pub(super) fn tick(&mut self, now_ms: u64) -> Vec<String> {
        let mut gone: Vec<String> = self
            .members
            .iter_mut()
            .filter_map(|(id, m)| m.is_overdue(now_ms).then(|| id.clone()))
            .collect();
        gone.iter().for_each(|id| self.remove(now_ms, id));
        let pending = self.pending_members.len();
        self.pending_members.retain(|_, until_ms| *until_ms > now_ms);
        if self.pending_members.len() != pending {
            self.complete_if_all_joined(now_ms);
        }
        match self.phase {
            Phase::Preparing { until_ms: DEADLINE_UNSET, .. } => self.wait_for_all(now_ms),
            Phase::Preparing { until_ms, first: Some(InitialDelay { left_ms, grown: true }) }
                if until_ms <= now_ms && left_ms > 0 =>
            {
                let more = INITIAL_DELAY_MS.min(left_ms);
                let first = Some(InitialDelay { left_ms: left_ms - more, grown: false });
                self.phase = Phase::Preparing { until_ms: now_ms.saturating_add(more), first };
            }
            Phase::Preparing { until_ms, .. } if until_ms <= now_ms => {
                gone.extend(self.complete(now_ms))
            }
            Phase::Completing { .. } | Phase::Stable
                if self.sync_by_ms.is_some_and(|by| by <= now_ms) =>
            {
                let late: Vec<String> = self
                    .members
                    .iter()
                    .filter(|(_, m)| !m.has_synced)
                    .map(|(id, _)| id.clone())
                    .collect();
                late.iter().for_each(|id| self.remove(now_ms, id));
                gone.extend(late);
            }
            _ => {}
        }
        gone
    }

    /// Returns the deadline of the current rebalance phase, if any.
    pub(super) fn due_ms(&self) -> Option<u64> {
        match self.phase {
            Phase::Preparing { until_ms, .. } => Some(until_ms),
            Phase::Completing { .. } => self.sync_by_ms,
            Phase::Empty | Phase::Stable => None,
        }
    }

    /// Returns whether the group has neither members nor pending members.
    pub(crate) fn is_dead(&self) -> bool {
        self.members.is_empty() && self.pending_members.is_empty()
    }

    /// Returns whether the group has a record that needs a tombstone when the group is removed.
    pub(crate) fn is_written(&self) -> bool {
        self.is_written
    }

    /// Returns the number of members, including pending ones.
    pub(crate) fn member_count(&self) -> usize {
        self.members.len() + self.pending_members.len()
    }

    /// Returns the name of the group's state.
    pub(crate) fn state(&self) -> &'static str {
        match self.phase {
            Phase::Empty => "empty",
            Phase::Preparing { .. } => "preparing-rebalance",
            Phase::Completing { .. } => "completing-rebalance",
            Phase::Stable => "stable",
        }
    }

    /// Returns whether a rebalance is in progress.
    pub(crate) fn is_rebalancing(&self) -> bool {
        matches!(self.phase, Phase::Preparing { .. } | Phase::Completing { .. })
    }

    pub(crate) fn protocol_type(&self) -> &str {
        &self.protocol_type
    }

    pub(crate) fn generation(&self) -> i64 {
        i64::from(self.generation)
    }

    /// Returns whether the protocol type is `consumer`.
    pub(crate) fn has_consumers(&self) -> bool {
        self.protocol_type == CONSUMER
    }

    /// Returns the subscribed topics; `None` if the members are not consumers or their metadata
    /// cannot be parsed.
    pub(crate) fn subscribed(&self) -> Option<BTreeSet<String>> {
        let mut topics = BTreeSet::new();
        for protocol in self.members.values().flat_map(|m| &m.protocols) {
            topics.extend(consumer::subscribed(&protocol.metadata).ok()?);
        }
        self.has_consumers().then_some(topics)
    }

    /// Describes the members for the native protocol, decoding the assignments of consumers.
    pub(crate) fn infos(&self) -> impl Iterator<Item = MemberInfo> {
        self.members.iter().map(|(id, m)| {
            let is_consumer = self.has_consumers();
            let assignments = if is_consumer {
                consumer::assigned(&m.assignment).unwrap_or_default()
            } else {
                Vec::new()
            };
            MemberInfo {
                member_id: id.clone(),
                client_id: m.client_id.clone(),
                host: m.host.clone(),
                epoch: self.generation(),
                owned: assignments.clone(),
                assigned: assignments,
            }
        })
    }

    pub(super) fn described(&self) -> Described {
        Described {
            state: self.state(),
            generation: self.generation,
            protocol_type: self.protocol_type.clone(),
            protocol: self.protocol.clone(),
            members: self.members.iter().map(|(id, m)| m.described(id, &self.protocol)).collect(),
        }
    }

    /// Returns the member id after checking that it matches the group instance id, if one is given.
    pub(super) fn resolve_member_id(
        &self,
        member: &str,
        instance: Option<&str>,
    ) -> Result<String, Refused> {
        match instance {
            Some(instance) => match self.instances.get(instance) {
                None => Err(unknown(member)),
                Some(id) if id != member => Err(Refused::Fenced { instance: instance.to_owned() }),
                Some(id) => Ok(id.clone()),
            },
            None => Ok(member.to_owned()),
        }
    }

    /// Returns the member after validating its identity and generation.
    fn validate_member(&mut self, identity: &MemberRef) -> Result<&mut Member, Refused> {
        let id = self.resolve_member_id(&identity.member, identity.instance.as_deref())?;
        let member = self.members.get_mut(&id).ok_or_else(|| unknown(&identity.member))?;
        if identity.generation != self.generation {
            return Err(Refused::Generation {
                current: self.generation,
                received: identity.generation,
            });
        }
        Ok(member)
    }

    fn may_sync(&mut self, now_ms: u64, sync: &Sync) -> Result<(), Refused> {
        self.validate_member(&sync.identity)?.extend_session(now_ms);
        let differs = |requested: &Option<String>, actual: &str| {
            requested.as_ref().is_some_and(|requested| requested != actual)
        };
        if matches!(self.phase, Phase::Preparing { .. }) {
            return Err(Refused::Rebalance);
        }
        if differs(&sync.protocol_type, &self.protocol_type)
            || differs(&sync.protocol, &self.protocol)
        {
            return Err(Refused::Inconsistent { protocol_type: self.protocol_type.clone() });
        }
        Ok(())
    }

    /// Starts a rebalance, which requires all members to rejoin.
    pub(super) fn prepare(&mut self, now_ms: u64) {
        if matches!(self.phase, Phase::Preparing { .. }) {
            return;
        }
        let completing = matches!(self.phase, Phase::Completing { .. });
        let mut most_ms = 0;
        for member in self.members.values_mut() {
            most_ms = most_ms.max(member.rebalance_timeout_ms);
            if completing {
                member.assignment = Bytes::new();
            }
            respond(&mut member.syncing, Err(Refused::Rebalance));
            member.extend_session(now_ms);
        }
        self.sync_by_ms = None;
        self.phase =
            Phase::Preparing { until_ms: now_ms.saturating_add(u64::from(most_ms)), first: None };
    }

    fn complete_if_all_joined(&mut self, now_ms: u64) {
        let Phase::Preparing { first, .. } = self.phase else { return };
        let all = self.pending_members.is_empty()
            && first.is_none()
            && self.members.values().all(|m| m.joining.is_some());
        if all || self.members.is_empty() {
            let removed = self.complete(now_ms);
            assert!(removed.is_empty(), "no member is removed if all have joined");
        }
    }

    /// Starts the next generation. Removes and returns the dynamic members that have not rejoined.
    fn complete(&mut self, now_ms: u64) -> Vec<String> {
        let late = self.members.extract_if(.., |_, m| m.joining.is_none() && m.instance.is_none());
        let gone: Vec<(String, bool)> = late.map(|(id, member)| (id, member.is_written)).collect();
        self.has_departed |= gone.iter().any(|(_, is_written)| *is_written);
        let gone: Vec<String> = gone.into_iter().map(|(id, _)| id).collect();
        let mut joining =
            self.members.iter().filter(|(_, m)| m.joining.is_some()).map(|(id, _)| id);
        if !self.members.is_empty()
            && self.members.get(&self.leader).is_none_or(|m| m.joining.is_none())
        {
            let Some(first) = joining.next() else {
                // Only static members that have not rejoined remain. Wait until their sessions
                // expire.
                self.wait_for_all(now_ms);
                return gone;
            };
            self.leader = first.clone();
        }
        self.generation = self.generation.checked_add(1).unwrap_or(1);
        if self.members.is_empty() {
            self.phase = Phase::Empty;
            self.protocol.clear();
            self.leader.clear();
        } else {
            self.protocol = self.select_protocol();
            self.phase = Phase::Completing { written: false };
            self.sync_by_ms = self
                .members
                .values()
                .map(|m| now_ms.saturating_add(u64::from(m.rebalance_timeout_ms)))
                .max();
        }
        let ids: Vec<String> = self.members.keys().cloned().collect();
        for id in ids {
            let joined = self.joined(&id);
            let member = self.members.get_mut(&id).expect("the ids come from the member map");
            member.has_synced = false;
            if member.joining.is_some() {
                member.extend_session(now_ms);
            }
            respond(&mut member.joining, Ok(joined));
        }
        self.estimate_memory();
        gone
    }

    /// Sets the join deadline from the longest rebalance timeout of any member.
    fn wait_for_all(&mut self, now_ms: u64) {
        let most_ms =
            self.members.values().map(|m| m.rebalance_timeout_ms).max().unwrap_or_default();
        self.phase =
            Phase::Preparing { until_ms: now_ms.saturating_add(u64::from(most_ms)), first: None };
    }

    fn remove(&mut self, now_ms: u64, id: &str) {
        let Some(mut gone) = self.members.remove(id) else { return };
        self.has_departed |= gone.is_written;
        gone.refuse(&unknown(id));
        if let Some(instance) = &gone.instance {
            self.instances.remove(instance);
        }
        if self.leader == id {
            self.leader = self.members.keys().next().cloned().unwrap_or_default();
        }
        self.prepare(now_ms);
        self.complete_if_all_joined(now_ms);
        self.estimate_memory();
    }

    /// Selects the protocol that all members support and most prefer. The leader's preference
    /// breaks ties.
    pub(super) fn select_protocol(&self) -> String {
        let leader = self.members.get(&self.leader).or_else(|| self.members.values().next());
        let common = |name: &str| self.members.values().all(|member| member.supports(name));
        let common: Vec<&str> = leader
            .into_iter()
            .flat_map(|m| &m.protocols)
            .map(|p| p.name.as_str())
            .filter(|name| common(name))
            .collect();
        let vote = |member: &Member| {
            member.protocols.iter().find_map(|p| common.iter().position(|name| *name == p.name))
        };
        let mut votes = vec![0_usize; common.len()];
        self.members.values().filter_map(vote).for_each(|chosen| votes[chosen] += 1);
        let most = votes.iter().max();
        let chosen = votes.iter().position(|n| Some(n) == most);
        chosen.map(|chosen| common[chosen].to_owned()).unwrap_or_default()
    }

    /// Builds the JoinGroup response for a member.
    pub(super) fn joined(&self, id: &str) -> Joined {
        let leads = id == self.leader;
        let members = self
            .members
            .iter()
            .filter(|_| leads)
            .map(|(id, m)| m.joined(id, &self.protocol))
            .collect();
        Joined {
            generation: self.generation,
            protocol_type: self.protocol_type.clone(),
            protocol: self.protocol.clone(),
            leader: self.leader.clone(),
            member: id.to_owned(),
            skip_assignment: false,
            members,
        }
    }

    fn synced(&self, id: &str) -> Synced {
        let assignment = self.members.get(id).map(|m| m.assignment.clone()).unwrap_or_default();
        Synced {
            protocol_type: self.protocol_type.clone(),
            protocol: self.protocol.clone(),
            assignment,
        }
    }

    fn stored(&self, assignment: impl Fn(&Member) -> Bytes) -> StoredGroup {
        StoredGroup {
            generation: self.generation,
            protocol_type: self.protocol_type.clone(),
            protocol: self.protocol.clone(),
            leader: self.leader.clone(),
            members: self
                .members
                .iter()
                .map(|(id, m)| StoredMember::new(id, m, &self.protocol, assignment(m)))
                .collect(),
            rebalancing: false,
        }
    }

    fn estimate_memory(&mut self) {
        self.bytes = self.members.values().map(Member::bytes).sum::<usize>()
            + self.pending_members.keys().map(|id| 128 + id.len()).sum::<usize>();
    }

    /// Panics if an invariant is broken.
    pub(crate) fn check(&self) {
        let waits = |m: &Member| m.joining.is_some();
        match self.phase {
            Phase::Empty => assert!(self.members.is_empty(), "an empty group has no members"),
            Phase::Preparing { first, .. } => {
                assert!(!self.members.is_empty(), "a rebalancing group has members");
                let all = first.is_none()
                    && self.pending_members.is_empty()
                    && self.members.values().all(waits);
                assert!(!all, "the join phase ends once all members have joined");
                assert!(
                    self.members.values().all(|m| m.syncing.is_none()),
                    "no SyncGroup is pending during the join phase"
                );
            }
            Phase::Completing { .. } | Phase::Stable => {
                assert!(
                    !self.members.values().any(waits),
                    "no JoinGroup is pending after the join phase"
                );
                assert!(
                    self.members.values().all(|m| m.supports(&self.protocol)),
                    "all members support the selected protocol"
                );
            }
        }
        if self.phase == Phase::Stable {
            assert!(
                self.members.values().all(|m| m.syncing.is_none()),
                "no SyncGroup is pending in a stable group"
            );
        }
        assert_eq!(
            self.members.contains_key(&self.leader),
            !self.members.is_empty(),
            "the leader is a member"
        );
        let named =
            self.members.iter().filter_map(|(id, m)| Some((m.instance.clone()?, id.clone())));
        assert_eq!(
            named.collect::<BTreeMap<_, _>>(),
            self.instances,
            "instance ids match the static members"
        );
        assert!(
            self.pending_members.keys().all(|id| !self.members.contains_key(id)),
            "a pending member id is not in use"
        );
    }
}

pub(crate) fn unknown(member: &str) -> Refused {
    Refused::UnknownMember { member: member.to_owned() }
}
